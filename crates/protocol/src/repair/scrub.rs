//! Reports of scrub findings, and the demo's request to corrupt stored data so that a scrub has something to find.

use crate::{numbered, record};

numbered! {
    /// A kind of stored bytes that is verified.
    pub enum ScrubPart {
        /// Fragments on a disk.
        Fragment = 1,
        /// The checkpoint of a disk's index.
        Index = 2,
        /// The copies of the superblock of a disk or of a Raft log.
        Superblock = 3,
        /// The files of a group's database.
        Database = 4,
        /// The records of a Raft log.
        Log = 5,
    }
}

impl ScrubPart {
    /// Returns the name that commands and metrics use.
    pub const fn name(self) -> &'static str {
        match self {
            ScrubPart::Fragment => "fragment",
            ScrubPart::Index => "index",
            ScrubPart::Superblock => "superblock",
            ScrubPart::Database => "database",
            ScrubPart::Log => "log",
        }
    }
}

record! {
    /// Damage of one kind since a node's start.
    pub struct ScrubCount {
        1 => part: ScrubPart,
        /// Damage found by the scrub, by a read or at start-up.
        2 => found: u64,
        3 => repaired: u64,
    }
}

record! {
    /// The scrub of one disk, or of one node's metadata, since the node's start.
    pub struct ScrubReport {
        1 => verified_bytes: u64,
        2 => oldest_unverified_seconds: u64,
        3 => damage: Vec<ScrubCount>,
    }
}

record! {
    /// A request to damage stored data in a demo.
    pub struct CorruptRequest {
        /// A disk, or a metadata node.
        1 => name: String,
        2 => part: ScrubPart,
        /// How many fragments; of the other parts one is damaged.
        3 => count: u16,
    }
}
