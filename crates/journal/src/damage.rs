//! The findings of a journal recovery: damage to durable data, and the torn tail that a crash leaves.

use crate::disk::{DiskError, SegmentIndex};
use crate::record::{Generation, Position, Sequence, Stream};
use crate::superblock::COPY_OFFSETS;
use std::fmt;

/// Damage at or below the durable floor: something that was durable is not what it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Both heads of a segment are damaged; its records are not looked at.
    SegmentHead {
        /// Which.
        segment: SegmentIndex,
    },
    /// A segment that a later one follows is not there in the life that it should have.
    SegmentLost {
        /// Which.
        segment: SegmentIndex,
        /// The life that is missing.
        generation: Generation,
    },
    /// No readable record where there must be one; recovery goes on at the next that verifies.
    Stretch {
        /// Where the last readable record ends.
        from: Position,
        /// Where the next readable record starts, or where the segment ends.
        until: u32,
        /// Last readable record before.
        after: Sequence,
        /// First readable record after, where there is one.
        before: Option<Sequence>,
    },
    /// The head verifies, the body does not.
    Body {
        /// Which record.
        sequence: Sequence,
        /// Where.
        position: Position,
    },
    /// The head verifies, the payload does not.
    Payload {
        /// Which record.
        sequence: Sequence,
        /// Where.
        position: Position,
    },
    /// The stream ends before a record that is known to have been durable.
    Missing {
        /// Which stream.
        stream: Stream,
        /// The last record that verifies.
        last: Sequence,
        /// The record that must be there.
        floor: Sequence,
    },
    /// The superblock is older than records that it should know: it was rolled back.
    SuperblockBehind {
        /// The highest mount that a record or slot names.
        mount: u32,
    },
    /// The device refused to read.
    Unreadable {
        /// Where.
        position: Position,
        /// How.
        error: DiskError,
    },
}

/// A damaged copy of something that the disk has more than once. The others are whole, and the next mount goes by them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamagedCopy {
    /// One of the four copies of the superblock, from 0. A crash in the middle of an update leaves such a copy, too.
    Superblock(u8),
    /// One of the two floor slots, from 0.
    FloorSlot(u8),
    /// One of the two heads of a segment.
    SegmentHead {
        /// Which segment.
        segment: SegmentIndex,
        /// 0: the one in its first block, 1: the one in its last block.
        copy: u8,
    },
}

impl fmt::Display for DamagedCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DamagedCopy::Superblock(copy) => {
                write!(f, "copy {} of {} of the superblock is damaged", copy + 1, COPY_OFFSETS.len())
            }
            DamagedCopy::FloorSlot(slot) => write!(f, "floor slot {} of 2 is damaged", slot + 1),
            DamagedCopy::SegmentHead { segment, copy } => {
                write!(f, "head {} of 2 of segment {segment} is damaged", copy + 1)
            }
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Damage::SegmentHead { segment } => write!(f, "segment {segment} has no whole head"),
            Damage::SegmentLost { segment, generation } => {
                write!(f, "segment {segment} is missing in its life {generation}")
            }
            Damage::Stretch { from, until, .. } => write!(f, "{from}: no readable record up to offset {until}"),
            Damage::Body { position, .. } => write!(f, "{position}: the record's body fails its checksum"),
            Damage::Payload { position, .. } => write!(f, "{position}: the record's payload fails its checksum"),
            Damage::Missing { stream, last, floor } => {
                write!(f, "the {stream:?} stream ends with record {last}, but record {floor} was durable")
            }
            Damage::SuperblockBehind { mount } => {
                write!(f, "the superblock is older than what was written after it, by mount {mount}")
            }
            Damage::Unreadable { position, error } => write!(f, "{position}: {error}"),
        }
    }
}

/// A torn tail: what an unfinished batch left behind. Nothing of it was acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The last record that is kept.
    pub kept: Sequence,
    /// Records after it whose heads verify, dropped.
    pub records: u32,
}
