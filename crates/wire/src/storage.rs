//! Requests to a storage node's disks, and their replies. The payload of a put and of a read reply is a run of frames.

use crate::ids::{DiskId, FragmentId, Incarnation, PgId};
use crate::stripe::FragmentHeader;
use crate::{choice, numbered, record};

/// Share of a disk's size, in percent, at which writes stop where the disk does not say otherwise.
pub const WRITE_STOP_PERCENT: u64 = 85;
numbered! {
    /// The class of a disk request: each has its own bounded queue and share.
    pub enum IoClass {
        /// A client waits for bytes.
        Read = 1,
        /// A client waits for durability.
        Write = 2,
        /// A client waits for a rebuilt range.
        DegradedRead = 3,
        /// Fill-in and rebuild.
        Repair = 4,
        /// Verification.
        Scrub = 5,
        /// Deletion and space reclaim.
        Background = 6,
    }
}

record! {
    /// A request to one disk. The disk answers only under the incarnation that was addressed.
    pub struct StorageRequest {
        1 => disk: DiskId,
        2 => incarnation: Incarnation,
        3 => class: IoClass,
        4 => action: StorageAction,
    }
}

choice! {
    /// The operation that a disk is asked for. A put is the common case: boxing it would cost more than the others'
    /// size.
    #[allow(clippy::large_enum_variant)]
    pub enum StorageAction {
        /// Store a fragment durably; the RPC's payload is its frames. Repeating it is harmless.
        1 => Put(FragmentHeader),
        /// Return frames of a fragment as the RPC's payload, each verified before it leaves.
        2 => Read(ReadFrames),
        /// Delete fragments durably; absent ones are counted, not an error.
        3 => Delete(DeleteFragments),
        /// List fragments in id order.
        4 => List(ListFragments),
        /// Describe one fragment: its header.
        5 => Stat(FragmentId),
        /// Describe the disk: its sizes and counters.
        6 => Disk,
        /// List quarantined fragments in id order, each with its header where that is whole.
        7 => Damaged(ListDamaged),
        /// Verify this many bytes at full speed, from the scrub's position; at most the whole disk. Answered at once,
        /// so 0 only asks for the progress.
        8 => Verify(u64),
    }
}

record! {
    /// A run of frames of one fragment.
    pub struct ReadFrames {
        1 => fragment: FragmentId,
        2 => first: u16,
        3 => count: u16,
    }
}

record! {
    /// Fragments to delete, at most [`DELETE_FRAGMENTS_MAX`].
    pub struct DeleteFragments {
        1 => fragments: Vec<FragmentId>,
        /// If some fragments are old copies of live stripes: their placement groups, each with the generation in which
        /// the copies are not needed. In any other generation the disk's node refuses the request with `Conflict`.
        24 -> generations: Vec<(PgId, u32)>,
    }
}

/// Most fragments in one delete request.
pub const DELETE_FRAGMENTS_MAX: usize = 256;
/// Most fragments in one list reply.
pub const LIST_FRAGMENTS_MAX: u32 = 4096;

record! {
    /// A page of the fragment index.
    pub struct ListFragments {
        1 => after: Option<FragmentId>,
        2 => limit: u32,
    }
}

/// Most fragments in one page of damaged ones: the disk reads a header for each.
pub const DAMAGED_FRAGMENTS_MAX: u32 = 32;

record! {
    /// A page of the quarantined fragments.
    pub struct ListDamaged {
        1 => after: Option<FragmentId>,
        2 => limit: u32,
    }
}

choice! {
    /// The reply's header; frames of a read travel as payload.
    #[allow(clippy::large_enum_variant)]
    pub enum StorageReply {
        1 => Stored,
        2 => Frames,
        3 => Deleted(DeletedFragments),
        4 => Fragments(FragmentPage),
        5 => Header(FragmentHeader),
        6 => Disk(DiskStat),
        7 => Damaged(DamagedPage),
        8 => Verification(Verification),
    }
}

record! {
    /// A page of the quarantined fragments; `more` tells whether another follows.
    pub struct DamagedPage {
        1 => fragments: Vec<DamagedFragment>,
        2 => more: bool,
    }
}

record! {
    /// A fragment that its disk keeps as damaged.
    pub struct DamagedFragment {
        1 => fragment: FragmentId,
        /// The fragment's header, if that is intact.
        2 => header: Option<FragmentHeader>,
    }
}

record! {
    /// How many fragments a delete found.
    pub struct DeletedFragments {
        1 => found: u32,
    }
}

record! {
    /// A page of the fragment index; `more` tells whether another follows.
    pub struct FragmentPage {
        1 => fragments: Vec<FragmentEntry>,
        2 => more: bool,
    }
}

record! {
    /// A fragment as the index knows it.
    pub struct FragmentEntry {
        1 => fragment: FragmentId,
        /// Bytes of frames on disk.
        2 => bytes: u32,
    }
}

numbered! {
    /// The kind of drive under a disk. It decides how the disk is read, and how long its answers are waited for.
    pub enum DeviceClass {
        /// Flash of any kind, and whatever is not known to rotate.
        Nvme = 1,
        /// A rotating drive: each seek costs milliseconds.
        Hdd = 2,
    }
}

impl DeviceClass {
    /// Returns its name in settings, commands and metrics.
    pub fn name(self) -> &'static str {
        match self {
            DeviceClass::Nvme => "nvme",
            DeviceClass::Hdd => "hdd",
        }
    }
}

impl std::str::FromStr for DeviceClass {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        DeviceClass::ALL.iter().copied().find(|class| class.name() == name).ok_or("expected hdd or nvme")
    }
}

record! {
    /// Sizes in bytes and counters of one disk.
    pub struct DiskStat {
        1 => disk: DiskId,
        2 => incarnation: Incarnation,
        /// Bytes of all segments, free ones included.
        3 => size_bytes: u64,
        /// Bytes of live records.
        4 => used_bytes: u64,
        5 => fragments: u64,
        /// Why the disk takes no more writes until an operator acts: a write or sync has failed. A full
        /// disk is not fenced.
        6 => fenced: Option<String>,
        /// Fragments that failed a check and are kept aside, and other damage found on the disk.
        7 => quarantined: u64,
        /// The used bytes at which puts are refused.
        8 -> write_stop_bytes: Option<u64>,
    }
}

record! {
    /// The progress of a disk's full-speed verification.
    pub struct Verification {
        1 => is_running: bool,
        /// Fragments that the disk has quarantined since its start.
        2 => found: u64,
    }
}
