//! A crash-safe, append-only log on one disk. Fragments and the Raft log become durable through it.
//!
//! A journal owns one disk: recycled segments of fixed size and a superblock. Consumers append records (a kind, a body,
//! and optionally a block-aligned payload). All queued records go to the disk as one batch and are made durable by one
//! sync; only then is any of them reported as durable. An error of a write or a sync fences the journal for good.
//!
//! [`Disk`] is the I/O interface: [`UringDisk`] is a folder of O_DIRECT files behind one io_uring, and [`SimDisk`] is
//! an in-memory disk that simulates crashes. [`Journal`] holds the logic and does no I/O. [`Recovery`] opens a disk as
//! a journal and yields its records. [`event_loop`] is the event loop of a disk's thread, which storage and the Raft
//! log share. DESIGN.md has the crash argument; the byte layouts are in [`record`], [`segment`] and [`superblock`].

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod batch;
mod blocking;
mod damage;
pub mod disk;
mod error;
pub mod event_loop;
mod folder;
mod host;
mod journal;
mod little_endian;
mod mount;
mod open_segments;
pub mod record;
mod recovery;
mod ring;
pub mod segment;
mod segment_table;
pub mod sim;
mod staging;
mod stop_table;
pub mod superblock;
mod tail;
mod uring;
mod walk;

pub use batch::{Append, BATCH_RECORDS_MAX};
pub use damage::{Cut, Damage, DamagedCopy};
pub use disk::stall::{STALL_CHECK_EVERY, StallDetector};
pub use disk::{
    Action, Area, Completion, Disk, DiskError, Done, Fill, OpId, Operation, SUPER_BYTES, SegmentIndex, Waker,
};
pub use error::{JournalError, Refused};
pub use event_loop::{Engine, Handle};
pub use folder::is_disk;
pub use host::{Disks, Host, UringDisks};
pub use journal::{Event, Journal, JournalOptions, JournalStats, NewSegments, Placed, ReadToken};
pub use record::{
    BODY_BYTES_MAX, Generation, HEAD_BYTES, KIND_CONSUMER_MIN, PAYLOAD_BYTES_MAX, Position, Sequence, Stream,
    head_and_body_bytes, record_bytes,
};
pub use recovery::{Recovered, Recovery, format, inspect};
pub use ring::try_io_uring;
pub use segment_table::{SegmentInfo, SegmentState};
pub use sim::SimDisk;
pub use superblock::{Checkpoint, DiskIdentity, Format, Mark, NOTE_BYTES_MAX, StreamEnd, Superblock};
pub use uring::UringDisk;
