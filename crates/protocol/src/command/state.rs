//! Records about the states of disks and nodes: the reasons for changes, and the marks and cordons of disks that serve
//! but are avoided.

use crate::cluster::map::{DiskMark, State};
use crate::ids::{DiskId, HybridTime, NodeId};
use crate::{choice, record};

pub use crate::text::REASON_BYTES_MAX;

choice! {
    /// A disk or a node.
    #[derive(Copy)]
    pub enum Member {
        1 => Disk(DiskId),
        2 => Node(NodeId),
    }
}

record! {
    /// A state that the leader of the system group has decided on.
    pub struct DecideState {
        1 => member: Member,
        2 => state: State,
        3 => reason: String,
    }
}

record! {
    /// A gateway's report that a disk keeps stalling or failing while the others answer.
    pub struct DiskHint {
        /// The gateway.
        1 => node: NodeId,
        2 => disk: DiskId,
        /// Requests fail, and are not merely late.
        3 => fails: bool,
    }
}

record! {
    /// An operator's command to keep new stripes off a node's disks, or to allow them again.
    pub struct Cordon {
        1 => node: NodeId,
        /// Who requests it and why; absent to end it.
        2 => reason: Option<String>,
    }
}

/// The longest time of a [`Restrict`]: 30 days.
pub const RESTRICTION_MS_MAX: u64 = 30 * 24 * 3_600_000;

record! {
    /// An operator's command to cordon or deny a node for a limited time. A [`Cordon`] or a `DenyNode` replaces it.
    pub struct Restrict {
        1 => node: NodeId,
        /// Who requests a cordon and why; absent for a denial.
        2 => cordon: Option<String>,
        /// From 1 to [`RESTRICTION_MS_MAX`].
        3 => lasts_ms: u64,
    }
}

record! {
    /// When something happened, in the time of the system group, and why.
    pub struct Cause {
        1 => at: HybridTime,
        2 => reason: String,
    }
}

record! {
    /// The last time that a disk was marked as slow or suspect.
    pub struct Ejection {
        1 => mark: DiskMark,
        /// How long the mark lasts after a hint.
        2 => hold_ms: u64,
        /// When it ends without another hint.
        3 => until: HybridTime,
    }
}

record! {
    /// The system group's record of a disk's or node's state, outside the cluster map.
    #[derive(Default)]
    pub struct StateNote {
        /// The last change; absent if there was none since the group keeps these rows.
        1 -> changed: Option<Cause>,
        /// Present while the node is cordoned.
        2 -> cordon: Option<Cause>,
        /// The disk's last slow or suspect mark; kept after the mark has ended.
        3 -> ejection: Option<Ejection>,
        /// When the node's cordon ends by itself.
        4 -> cordon_ends: Option<HybridTime>,
        /// When the node's denial ends by itself.
        5 -> denial_ends: Option<HybridTime>,
    }
}

record! {
    /// A disk that is to leave the cluster for good.
    pub struct RetireRequest {
        1 => disk: DiskId,
        /// Only check whether the disk may leave.
        2 => dry_run: bool,
    }
}

record! {
    /// The device behind a disk, as far as the operating system reports it.
    #[derive(Default)]
    pub struct DiskPlace {
        1 => path: String,
        2 => mount_point: Option<String>,
        3 => device: Option<String>,
        4 => model: Option<String>,
        /// The serial number, or else the World Wide Identifier.
        5 => serial: Option<String>,
    }
}

record! {
    /// How fast the number of stripes with missing fragments has fallen lately, over all object shards.
    #[derive(Copy)]
    pub struct RepairPace {
        1 => stripes: u64,
        2 => within_ms: u64,
    }
}
