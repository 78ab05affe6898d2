//! Tests of the listing of rows that refer to stripes, which a census uses, and of the size of its pages.

use super::*;
use std::collections::BTreeMap;

/// Large enough to stand in stripes.
const BYTES: u64 = 60_000;

/// Asks for everything in a range; returns the rows and how many pages they took.
fn all(shard: &Replica<MemoryStore>, from: StripeId, to: Option<StripeId>) -> (Vec<StripesRow>, usize) {
    let (mut rows, mut pages, mut after) = (Vec::new(), 0, None);
    loop {
        let Reply::Stripes(page) = shard.query(Query::Stripes(StripesQuery { after, from, to, groups: Vec::new() }))
        else {
            panic!("a page of stripes")
        };
        pages += 1;
        rows.extend(page.rows);
        match page.next {
            Some(next) => after = Some(next),
            None => return (rows, pages),
        }
        assert!(pages < 100, "the pages end");
    }
}

fn holders(rows: &[StripesRow]) -> BTreeMap<StripeId, (StripeHolder, String, Option<u16>)> {
    let of_row = |row: &StripesRow| {
        let held = (row.holder, row.key.clone(), row.part);
        row.stripes.iter().map(move |stripe| (stripe.stripe, held.clone())).collect::<Vec<_>>()
    };
    rows.iter().flat_map(of_row).collect()
}

fn id(sequence: u64) -> StripeId {
    stripe(sequence, BYTES).stripe
}

/// A shard with objects `k0` to `k6`, of which `k3` is deleted; a small one; and an upload with parts 1 and 2.
fn with_rows() -> Replica<MemoryStore> {
    let mut shard = shard();
    for number in 0..7 {
        let put = put_stripes(&format!("k{number}"), vec![stripe(2 * number, BYTES), stripe(2 * number + 1, BYTES)]);
        shard.run(Command::Object(ObjectCommand::PutObject(put)));
    }
    shard.run(Command::Object(ObjectCommand::PutObject(put_inline("small", b"bytes"))));
    shard.run(Command::Object(ObjectCommand::DeleteObject(delete("k3"))));
    let upload = UploadId(9);
    let create = CreateUpload {
        bucket: BUCKET,
        key: "u".into(),
        upload,
        headers: headers(),
        algorithm: None,
        kind: None,
        acl: None,
        initiator: None,
        lock: None,
        tags: Vec::new(),
        envelope: None,
        replica: None,
        class: Default::default(),
    };
    shard.run(Command::Object(ObjectCommand::CreateUpload(create)));
    for number in 1..=2u16 {
        let part = PartRow {
            size_bytes: BYTES,
            md5: [0; 16],
            modified: HybridTime(0),
            checksum: None,
            body: Body::Stripes(vec![stripe(100 + u64::from(number), BYTES)]),
            request: RequestId(0),
            compression: None,
            envelope: None,
        };
        let put = PutPart { bucket: BUCKET, key: "u".into(), upload, number, part };
        shard.run(Command::Object(ObjectCommand::PutPart(put)));
    }
    shard
}

#[test]
fn every_row_with_stripes_is_shown_once_over_all_pages() {
    let shard = with_rows();
    let (rows, pages) = all(&shard, StripeId(0), None);
    assert!(pages > 3, "a bounded number of rows at a time");
    assert_eq!(rows.len(), 6 + 2 + 1, "objects, parts, a deferred delete; none of the small object");
    let held = holders(&rows);
    assert_eq!(held.len(), 16);
    assert_eq!(held[&id(0)], (StripeHolder::Object, "k0".into(), None));
    assert_eq!(held[&id(7)], (StripeHolder::Deleted, "k3".into(), None));
    assert_eq!(held[&id(102)], (StripeHolder::Part, "u".into(), Some(2)));
    let part = rows.iter().find(|row| row.part == Some(2)).unwrap();
    assert_eq!((part.bucket, part.upload), (BUCKET, Some(UploadId(9))));
}

#[test]
fn only_stripes_of_the_range_are_shown() {
    let shard = with_rows();
    let (rows, _) = all(&shard, id(5), Some(id(8)));
    assert_eq!(holders(&rows).into_keys().collect::<Vec<_>>(), [id(5), id(6), id(7)]);
    assert_eq!(all(&shard, id(103), None).0, []);
}

#[test]
fn pages_of_large_deletes_fit_into_a_reply() {
    let mut shard = shard();
    for number in 0..40 {
        let stripes = (0..500).map(|sequence| stripe(number * 1_000 + sequence, BYTES)).collect();
        shard.run(Command::Object(ObjectCommand::PutObject(put_stripes(&format!("k{number}"), stripes))));
        shard.run(Command::Object(ObjectCommand::DeleteObject(delete(&format!("k{number}")))));
    }
    let (mut after, mut rows) = (None, 0);
    loop {
        let query = DueQuery { before: HybridTime(u64::MAX), after, limit: 64, age_ms: None, lane: None };
        let reply = shard.query(Query::DueDeletes(query));
        assert!(reply.to_wire().len() < REPLY_BYTES_MAX, "{} bytes", reply.to_wire().len());
        let Reply::DueDeletes(page) = reply else { panic!("a page of deletes") };
        rows += page.rows.len();
        after = page.rows.last().map(|row| row.row.clone());
        if !page.more {
            break;
        }
    }
    assert_eq!(rows, 40);
}
