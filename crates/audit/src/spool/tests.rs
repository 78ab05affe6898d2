//! Tests of the spool on real files, and in memory.

use super::*;
use crate::chain::Link;
use crate::verify::Verifier;

const STREAM: &str = "node-1-00000001";

async fn fill(spool: &Spool, records: usize) {
    let detail = "x".repeat(300);
    for _ in 0..records.div_ceil(100) {
        (0..100).for_each(|_| spool.add(&Entry { detail: &detail, ..Entry::default() }));
        spool.flush().await;
    }
}

fn first_after(spool: &Spool, after: u64) -> Option<u64> {
    chain::lines(&spool.read(after).unwrap().lines).next().map(|line| Link::read(line).unwrap().head.number)
}

fn check_whole(spool: &Spool, last: u64) {
    let mut verifier = Verifier::new(Box::new(|_, _| true), false);
    verifier.expect_records(STREAM, 0, last);
    while verifier.reached(STREAM) < last {
        let page = spool.read(verifier.reached(STREAM)).unwrap();
        assert!(!page.lines.is_empty());
        verifier.handle_records(&page.lines, 0);
    }
    assert_eq!(verifier.finish().1, []);
}

#[tokio::test]
async fn records_are_found_by_number_until_they_are_trimmed() {
    let folder = tempfile::tempdir().unwrap();
    for place in [Some(folder.path()), None] {
        let (spool, _) = Spool::open(place, STREAM, 8 << 20).unwrap();
        fill(&spool, 3_000).await;
        assert!((0..3_000).step_by(37).all(|after| first_after(&spool, after) == Some(after + 1)));
        assert_eq!(first_after(&spool, 3_000), None);
        check_whole(&spool, 3_000);
        spool.trim(2_000).unwrap();
        let trimmed = spool.state().trimmed;
        assert!((1..=2_000).contains(&trimmed));
        assert_eq!(first_after(&spool, 0), Some(trimmed + 1));
        spool.close();
    }
}

#[tokio::test]
async fn the_chain_goes_on_after_a_crash_at_any_byte_of_a_line() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("00000000000000000001.jsonl");
    let (spool, _) = Spool::open(Some(folder.path()), STREAM, 8 << 20).unwrap();
    for _ in 0..2 {
        assert!(spool.add_durably(&Entry::default()).await);
    }
    spool.close();
    let whole = std::fs::read(&file).unwrap();
    for kept in (0..whole.len()).step_by(13) {
        std::fs::write(&file, &whole[..kept]).unwrap();
        let (spool, _) = Spool::open(Some(folder.path()), "another", 8 << 20).unwrap();
        assert!(spool.add_durably(&Entry::default()).await);
        check_whole(&spool, 1 + u64::from(kept >= whole.len() / 2));
        spool.close();
    }
}

#[tokio::test]
async fn a_full_spool_says_so_until_it_is_trimmed_and_counts_what_it_loses() {
    let (spool, _) = Spool::open(None, STREAM, 1 << 20).unwrap();
    while spool.has_room() {
        fill(&spool, 100).await;
    }
    assert_eq!(spool.lost(), 0);
    fill(&spool, 1_000).await;
    assert!(spool.lost() > 0 && spool.state().held_bytes < 5 << 18);
    spool.trim(u64::MAX).unwrap();
    assert!(spool.has_room());
    spool.close();
}

#[tokio::test]
async fn a_spool_that_has_lost_its_end_uses_no_number_twice() {
    let (spool, _) = Spool::open(None, STREAM, 1 << 20).unwrap();
    spool.resume_after(Head { number: 50, hash: [1; 32] });
    assert!(spool.add_durably(&Entry::default()).await);
    assert_eq!(first_after(&spool, 0), Some(51));
    spool.close();
}
