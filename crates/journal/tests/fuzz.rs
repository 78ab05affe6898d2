//! Runs the fuzz target on the blocks of the golden files, and on random mutations of them.

use crate::mutate;
use plinth_journal::disk::fuzz::block;

fn corpus() -> Vec<Vec<u8>> {
    let mut blocks: Vec<Vec<u8>> = Vec::new();
    let files = [
        include_str!("../../../tests/format/journal_disk.hex"),
        include_str!("../../../tests/format/journal_stop_table.hex"),
    ];
    for line in files.concat().lines() {
        match line.split_once(' ').unwrap() {
            ("#", _) => blocks.push(Vec::new()),
            (offset, digits) => {
                let block = blocks.last_mut().unwrap();
                block.resize(usize::from_str_radix(offset, 16).unwrap(), 0);
                block.extend(plinth_tests::from_hex(digits));
            }
        }
    }
    blocks
}

#[test]
fn golden_blocks_are_read_and_changed_ones_never_panic() {
    let corpus = corpus();
    assert!(corpus.len() > 8 && corpus.iter().all(|sample| block(sample) && !block(&sample[1..])));
    mutate::each_change(&corpus, 400, |bytes| _ = block(bytes));
}
