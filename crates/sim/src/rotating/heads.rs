//! A medium that keeps only the heads of fragments, so that a full drive fits into memory. Every fragment holds zeros,
//! and its frames are made again when it is read.

use plinth_journal::disk::OPERATIONS_MAX;
use plinth_journal::record::Head;
use plinth_journal::{Action, Area, Completion, Disk, Done, HEAD_BYTES, Operation, SegmentIndex, Waker};
use plinth_protocol::frame::{FRAME_BYTES, write_trailer};
use plinth_protocol::stripe::FragmentHeader;
use plinth_protocol::wire::Wire;
use plinth_storage::tombstone::KIND_FRAGMENT;
use std::collections::BTreeMap;
use std::time::Duration;

const BLOCK_BYTES: usize = 4096;

/// Blocks by their offsets, without the zeros at their ends.
type Blocks = BTreeMap<usize, Box<[u8]>>;

/// The medium. What is written is durable at once.
#[derive(Default)]
pub(super) struct Heads {
    segments: BTreeMap<SegmentIndex, u64>,
    areas: BTreeMap<Area, Blocks>,
    done: Vec<Completion>,
}

/// Returns the head of a block that begins the record of a fragment.
fn fragment_head(block: &[u8]) -> Option<Head> {
    Head::decode(block).ok().filter(|head| head.kind == KIND_FRAGMENT)
}

fn write(blocks: &mut Blocks, mut offset: usize, parts: &[bytes::Bytes]) {
    let end = offset + parts.iter().map(bytes::Bytes::len).sum::<usize>();
    blocks.extract_if(offset..end, |_, _| true).for_each(drop);
    let mut frames_end = 0;
    for part in parts {
        let mut at = frames_end.max(offset) - offset;
        while let Some(block) = part.get(at..at + BLOCK_BYTES) {
            let head = fragment_head(block);
            let length = match &head {
                Some(head) => HEAD_BYTES + head.body_bytes as usize,
                None => block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1),
            };
            if length > 0 {
                blocks.insert(offset + at, block[..length].into());
            }
            at += BLOCK_BYTES + head.map_or(0, |head| head.payload_bytes as usize);
            frames_end = offset + at;
        }
        offset += part.len();
    }
}

fn read(blocks: &Blocks, offset: usize, out: &mut [u8]) {
    out.fill(0);
    for (at, block) in blocks.range(..offset).next_back().into_iter().chain(blocks.range(offset..offset + out.len())) {
        if let Some(within) = at.checked_sub(offset) {
            out[within..][..block.len()].copy_from_slice(block);
        }
        let Some(head) = fragment_head(block).filter(|_| at + BLOCK_BYTES < offset + out.len()) else { continue };
        let fragment = FragmentHeader::decode(&block[HEAD_BYTES..]).expect("the header was written whole").fragment;
        let end = at + BLOCK_BYTES + head.payload_bytes as usize;
        for (start, number) in (at + BLOCK_BYTES..end).step_by(FRAME_BYTES).zip(0..).filter(|it| it.0 >= offset) {
            let Some(frame) = out.get_mut(start - offset..end.min(start + FRAME_BYTES) - offset) else { break };
            write_trailer(frame, fragment, number);
        }
    }
}

impl Disk for Heads {
    fn segments(&self) -> Vec<(SegmentIndex, u64)> {
        self.segments.iter().map(|(segment, bytes)| (*segment, *bytes)).collect()
    }

    fn room(&self) -> usize {
        OPERATIONS_MAX - self.done.len()
    }

    fn submit(&mut self, Operation { id, action }: Operation) {
        let done = match action {
            Action::Write { area, offset, parts, .. } => {
                write(self.areas.entry(area).or_default(), offset as usize, &parts);
                Done::Written
            }
            Action::Read { area, offset, mut buffer } => {
                read(self.areas.entry(area).or_default(), offset as usize, &mut buffer);
                Done::Read(buffer)
            }
            Action::Sync { .. } => Done::Synced,
            Action::Create { segment, bytes, .. } => {
                self.segments.insert(segment, bytes);
                Done::Created
            }
            Action::Remove { segment } => {
                self.segments.remove(&segment);
                self.areas.remove(&Area::Segment(segment));
                Done::Removed
            }
        };
        self.done.push(Completion { id, result: Ok(done) });
    }

    fn reap(&mut self, _: Option<Duration>, completions: &mut Vec<Completion>) {
        completions.append(&mut self.done);
    }

    fn waker(&self) -> Waker {
        Waker::new(|| {})
    }
}
