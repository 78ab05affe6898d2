//! A fuzz target for the journal's decoders. It panics if an invariant is broken. The ordinary tests run it on mutations of the
//! golden files, and `make fuzz` under libFuzzer.
//!
//! Changed bytes would nearly always fail a checksum, and reach nothing behind it. So the target makes each checksum fit.

use crate::little_endian::{put, put_crc, u32_at, u64_at};
use crate::record::{self, HEAD_BYTES, Head, verify_record};
use crate::segment::{self, HeadBlock, SegmentHead};
use crate::superblock::{self, FloorSlot, Superblock};
use crate::{SegmentIndex, stop_table};
use plinth_memory::buffer::BLOCK_BYTES;

/// Returns the input as a block whose checksum at an offset fits.
fn sealed(data: &[u8], crc_offset: usize) -> Vec<u8> {
    let mut block = data.to_vec();
    block.resize(BLOCK_BYTES, 0);
    put_crc(&mut block, crc_offset);
    block
}

/// Reads bytes as each kind of block. Returns whether they were one.
pub fn block(data: &[u8]) -> bool {
    record(data) | segment_head(data) | superblock(data) | floor_slot(data) | table_of_stop(data)
}

fn record(data: &[u8]) -> bool {
    let mut bytes = sealed(data, record::HEAD_CRC_OFFSET);
    let Ok(head) = Head::decode(&bytes) else { return false };
    let mut again = [0; HEAD_BYTES];
    head.encode(&mut again);
    assert_eq!(Head::decode(&again).ok(), Some(head));
    bytes.extend(data.iter().skip(BLOCK_BYTES));
    if let Ok(view) = verify_record(&bytes, head.position, head.generation, head.stamp) {
        assert_eq!([view.body.len(), view.payload.len()], [head.body_bytes, head.payload_bytes].map(|it| it as usize));
    }
    true
}

fn segment_head(data: &[u8]) -> bool {
    let block = sealed(data, segment::CRC_OFFSET);
    let decode = |bytes: &[u8]| SegmentHead::decode(bytes, SegmentIndex(u32_at(&block, 12)), u64_at(&block, 24));
    let HeadBlock::Head(head) = decode(&block) else { return false };
    let mut again = vec![0; BLOCK_BYTES];
    head.encode(&mut again);
    assert_eq!(decode(&again), HeadBlock::Head(head));
    true
}

fn superblock(data: &[u8]) -> bool {
    let block = sealed(data, superblock::CRC_OFFSET);
    let Some(read) = Superblock::decode(&block, block[10]) else { return false };
    let _ = read.check(None);
    assert_eq!(Superblock::decode(&read.encode(0), 0), Some(read));
    true
}

fn floor_slot(data: &[u8]) -> bool {
    let block = sealed(data, superblock::SLOT_CRC_OFFSET);
    let Some(slot) = FloorSlot::decode(&block, u64_at(&block, 16)) else { return false };
    assert_eq!(FloorSlot::decode(&slot.encode(), slot.stamp), Some(slot));
    true
}

fn table_of_stop(data: &[u8]) -> bool {
    let mut table = data.to_vec();
    table.resize(BLOCK_BYTES, 0);
    let length = stop_table::length(&table);
    let Some(content) = table.get(4..length) else { return false };
    let crc = crc32fast::hash(content);
    put(&mut table, 0, crc.to_le_bytes());
    let Some(mut superblock) = Superblock::decode(&blank_superblock(), 0) else { return false };
    (superblock.mount, superblock.stamp) = (u32_at(&table, 12), u64_at(&table, 16));
    stop_table::decode_table(&table, &superblock).is_some()
}

fn blank_superblock() -> Vec<u8> {
    let mut block = vec![0; BLOCK_BYTES];
    put(&mut block, 0, superblock::MAGIC);
    put(&mut block, 8, superblock::VERSION.to_le_bytes());
    sealed(&block, superblock::CRC_OFFSET)
}
