//! Records of garbage collection: a shard's safe point (data deleted before it may be destroyed), the holds of slow
//! readers, and deletes that wait for a disk.

use crate::ids::{BucketId, DiskId, HybridTime, NodeId};
use crate::record;
use bytes::Bytes;

/// How long deleted data is kept by default, in milliseconds.
pub const RETENTION_MS: u64 = 15 * 60 * 1000;
/// How long a read outlives its object at most, in milliseconds.
pub const HOLD_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// The initial cursor of a census that may condemn any number of orphans. Only an operator sets it.
pub const ANY_ORPHANS: &[u8] = b"any orphans";
/// The initial cursor of a census that ends the check of a recovery, although the disks may have last copies.
pub const ACCEPT_LOSSES: &[u8] = b"accept losses";

record! {
    /// How long a shard keeps deleted and condemned stripes.
    pub struct GarbagePeriods {
        /// By how much the safe point stays behind the shard's time.
        1 => retention_ms: u64,
        /// How long a condemned stripe waits before that.
        2 => condemned_ms: u64,
    }
}

record! {
    /// A read that keeps one version of an object from being destroyed.
    pub struct ReadHold {
        1 => bucket: BucketId,
        2 => key: String,
        /// When that version was committed.
        3 => version: HybridTime,
        /// The gateway, and a number that it has drawn for the read.
        4 => node: NodeId,
        5 => read: u128,
        /// A time of the shard at which the key still had that version, or an earlier time.
        6 => since: HybridTime,
    }
}

record! {
    /// Deferred deletes that a disk has not acknowledged.
    pub struct ParkDeletes {
        1 => disk: DiskId,
        /// By their rows' keys, at most [`FINISHED_DELETES_MAX`](crate::meta::FINISHED_DELETES_MAX).
        2 => rows: Vec<Bytes>,
    }
}

record! {
    /// A page of the deletes that wait for a disk.
    pub struct ParkedQuery {
        1 => disk: DiskId,
        /// Row key after which the page starts.
        2 => after: Option<Bytes>,
        3 => limit: u32,
        /// Only the deletes of this lane. Older shards send all.
        4 -> lane: Option<DeleteLane>,
    }
}

record! {
    /// One of several equal shares of a queue of deletes, so that gateways get different rows.
    #[derive(Copy)]
    pub struct DeleteLane {
        /// From 0.
        1 => index: u8,
        2 => count: u8,
    }
}

impl DeleteLane {
    /// Returns whether the row under a key belongs to the lane.
    pub fn has(self, key: &[u8]) -> bool {
        let count = u64::from(self.count.max(1));
        let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (key.iter().fold(0, mix) >> 32) % count == u64::from(self.index) % count
    }
}

record! {
    /// The state of garbage collection in a shard: its safe point, holds and pending deletes.
    pub struct GarbageStat {
        /// Data deleted before this time may be destroyed, unless it is held. Absent until the shard has set its first
        /// safe point.
        1 => safe_point: Option<HybridTime>,
        2 => retention_ms: Option<u64>,
        /// Bytes of deleted objects that are not yet gone from all disks, without parity.
        3 => pending_bytes: u64,
        /// How many holds there are, and the first few in the order of their keys.
        4 => holds: u64,
        5 => first_holds: Vec<ReadHold>,
        /// How many deletes wait for which disk.
        6 => parked: Vec<(DiskId, u64)>,
    }
}
