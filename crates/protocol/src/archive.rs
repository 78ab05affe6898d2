//! What a group gives to a backup: its rows, and how each log entry has changed them (decision 114).
//!
//! Changes of rows are archived, not commands: every later version replays them alike.

use crate::ids::HybridTime;
use crate::record;
use bytes::Bytes;

record! {
    /// A row as it is stored, or its removal.
    pub struct RowChange {
        /// The number of its column family.
        1 => family: u8,
        2 => key: Bytes,
        /// Absent if the row is removed.
        3 => value: Option<Bytes>,
    }
}

record! {
    /// The changes that one log entry has made to the rows that are backed up.
    pub struct ArchivedEntry {
        /// Counts the group's archived entries without a gap.
        1 => number: u64,
        /// The entry's time. It never goes back within a group.
        2 => time: HybridTime,
        3 => changes: Vec<RowChange>,
    }
}
