//! The table of segments that a clean stop leaves, so that the next start need not read the heads of every segment.
//!
//! It lies in the blocks of the super area that hold neither a superblock nor a floor slot, in their order. It counts only
//! under the mount that wrote it, and every version raises that number before it changes a segment. Integers are
//! little-endian.
//!
//! | offset | bytes | content                                                                   |
//! |--------|-------|---------------------------------------------------------------------------|
//! | 0      | 4     | CRC-32 of all further bytes                                               |
//! | 4      | 8     | magic `PLNSTOP1`                                                          |
//! | 12     | 4     | mount                                                                     |
//! | 16     | 8     | stamp of the disk                                                         |
//! | 24     | 8     | the last durable sequence                                                 |
//! | 32     | 4     | number of rows                                                            |
//! | 36     | 6 each| row i is segment i: generation × 8 + state (0 absent, 1 free, 2 + stream) |

use crate::disk::{SUPER_BYTES, SegmentIndex};
use crate::little_endian::{u32_at, u64_at};
use crate::record::{Generation, STREAM_COUNT, Sequence, Stream};
use crate::segment::{Found, HeadBlock, SegmentHead};
use crate::segment_table::{SegmentInfo, SegmentState};
use crate::superblock::{COPY_OFFSETS, SLOT_OFFSETS, Superblock};
use bytes::Bytes;
use plinth_memory::buffer::{AlignedBuf, BLOCK_BYTES, round_up_to_block};
use std::collections::BTreeMap;
use std::ops::Range;

const MAGIC: [u8; 8] = *b"PLNSTOP1";
const HEAD_BYTES: usize = 36;
const ROW_BYTES: usize = 6;
const STATE_BITS: u32 = 3;

/// Returns the free stretches of the super area. They hold 170,000 rows: 45 TB in segments of 256 MiB.
fn stretches() -> Vec<Range<usize>> {
    let mut taken: Vec<usize> = COPY_OFFSETS.into_iter().chain(SLOT_OFFSETS).map(|offset| offset as usize).collect();
    taken.push(SUPER_BYTES as usize);
    taken.sort_unstable();
    taken.windows(2).map(|pair| pair[0] + BLOCK_BYTES..pair[1]).collect()
}

/// Returns the writes that store the table, each with its offset. None if it does not fit, or a segment is damaged.
pub(crate) fn encode(
    superblock: &Superblock,
    durable: Sequence,
    segments: impl Iterator<Item = SegmentInfo>,
) -> Option<Vec<(u64, Bytes)>> {
    let (mut table, room) = (vec![0; HEAD_BYTES], stretches().iter().map(Range::len).sum());
    for SegmentInfo { segment, generation, state, .. } in segments {
        let state = match state {
            SegmentState::Free => 1,
            SegmentState::Open(stream) | SegmentState::Finished(stream) => 2 + stream as u64,
            SegmentState::Creating | SegmentState::Releasing | SegmentState::Quarantined => return None,
        };
        let at = HEAD_BYTES + segment.0 as usize * ROW_BYTES;
        if at + ROW_BYTES > room || generation.0 >> (8 * ROW_BYTES as u32 - STATE_BITS) > 0 {
            return None;
        }
        table.resize(at, 0);
        table.extend_from_slice(&(generation.0 << STATE_BITS | state).to_le_bytes()[..ROW_BYTES]);
    }
    let rows = ((table.len() - HEAD_BYTES) / ROW_BYTES) as u32;
    let (mount, stamp) = (superblock.mount.to_le_bytes(), superblock.stamp.to_le_bytes());
    let head = [&MAGIC[..], &mount, &stamp, &durable.0.to_le_bytes(), &rows.to_le_bytes()].concat();
    table[4..HEAD_BYTES].copy_from_slice(&head);
    let crc = crc32fast::hash(&table[4..]);
    table[..4].copy_from_slice(&crc.to_le_bytes());
    let mut left = &table[..];
    let write = |stretch: Range<usize>| {
        let part = left.split_off(..left.len().min(stretch.len())).filter(|part| !part.is_empty())?;
        let mut blocks = AlignedBuf::zeroed(round_up_to_block(part.len()));
        blocks[..part.len()].copy_from_slice(part);
        Some((stretch.start as u64, blocks.freeze()))
    };
    Some(stretches().into_iter().map_while(write).collect())
}

/// Reads the table of this mount from the super area: the last durable sequence, and what the segments' heads would say.
pub(crate) fn decode(area: &[u8], superblock: &Superblock) -> Option<(Sequence, BTreeMap<SegmentIndex, Found>)> {
    let table: Vec<u8> = stretches().into_iter().flat_map(|stretch| &area[stretch]).copied().collect();
    decode_table(&table, superblock)
}

/// Returns the length that a table's head states.
pub(crate) fn length(table: &[u8]) -> usize {
    HEAD_BYTES + u32_at(table, 32) as usize * ROW_BYTES
}

/// As [`decode`], from the joined stretches.
pub(crate) fn decode_table(table: &[u8], superblock: &Superblock) -> Option<(Sequence, BTreeMap<SegmentIndex, Found>)> {
    let table = table.get(..length(table))?;
    let is_valid = table[4..12] == MAGIC
        && u32_at(table, 0) == crc32fast::hash(&table[4..])
        && (u32_at(table, 12), u64_at(table, 16)) == (superblock.mount, superblock.stamp);
    if !is_valid {
        return None;
    }
    let mut found = BTreeMap::new();
    for (row, segment) in table[HEAD_BYTES..].chunks(ROW_BYTES).zip((0..).map(SegmentIndex)) {
        let row = row.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let block = match (row & ((1 << STATE_BITS) - 1)) as u8 {
            0 => continue,
            1 => HeadBlock::Blank,
            state => HeadBlock::Head(SegmentHead {
                used: true,
                stream: Stream::from_number(state - 2)?,
                segment,
                segment_bytes: superblock.segment_bytes,
                mount: 0,
                stamp: superblock.stamp,
                generation: Generation(row >> STATE_BITS),
                prior: None,
                floors: [Sequence(0); STREAM_COUNT],
            }),
        };
        found.insert(segment, Found { block, is_split: false, damaged_head: None });
    }
    Some((Sequence(u64_at(table, 24)), found))
}

/// Returns a segment's stream and generation while it is in use.
pub(crate) fn life(found: &Found) -> Option<(Stream, Generation)> {
    match found.block {
        HeadBlock::Head(head) if head.used => Some((head.stream, head.generation)),
        _ => None,
    }
}

/// Returns the segments that a later mount would have written first: the newest of each stream, and the first free one.
pub(crate) fn next_written(found: &BTreeMap<SegmentIndex, Found>) -> Vec<SegmentIndex> {
    let newest = |stream| {
        let lives = found.iter().filter_map(|(segment, found)| Some((life(found)?, *segment)));
        lives.filter(|((of, _), _)| *of == stream).max_by_key(|((_, generation), _)| *generation).map(|(_, it)| it)
    };
    let free = found.iter().find(|(_, found)| life(found).is_none()).map(|(segment, _)| *segment);
    Stream::ALL.into_iter().filter_map(newest).chain(free).collect()
}
