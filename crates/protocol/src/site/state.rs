//! The state of a pair that the system group stores: the progress of replication, the changes that wait for an
//! operator's acceptance, and the last drill.

use crate::ids::{BucketId, HybridTime, VersionId};
use crate::keys::selector::Selector;
use crate::object::lock::LockRule;
use crate::replication::is_pointer;
use crate::site::SiteRow;
use crate::site::gaps::{GAPS_BYTES_MAX, Gap};
use crate::wire::{Wire, WireError};
use crate::{Failure, FailureCause, FailureKind, choice, record};
use bytes::Bytes;

/// Most bytes of the list of waiting changes. Changes that don't fit are listed once earlier ones have left the list.
pub const CHANGES_BYTES_MAX: usize = 384 << 10;
/// Most bytes of a report without such a list. The stored names of unsent versions have the same limit.
pub const SITE_REPORT_BYTES_MAX: usize = 2 * GAPS_BYTES_MAX;
/// The beginning of [`SiteProgress::error`] while neither site accepts writes. Below feature level 20, it is the only sign.
const NOBODY_WRITES: &str = "neither site takes writes";
/// The beginning of the reason of an erasure or a shred that was accepted from the peer. It keeps such an erasure from
/// being sent back to the peer.
pub const ORDERED_BY_PEER: &str = "ordered at the other site: ";

/// Makes the failure of an exchange that finds that neither site accepts writes. `rest` continues the sentence.
pub fn nobody_writes(rest: &str) -> Failure {
    let text = format!("{NOBODY_WRITES}{rest}");
    Failure::new(FailureKind::Conflict, text).with_cause(Some(FailureCause::NoSiteAcceptsWrites))
}

/// Returns the line with which `plinth site status` lists a version that was hidden after a failover, or a delete
/// marker that was removed.
pub fn unsent_name(bucket: &str, key: &str, id: VersionId, is_marker: bool) -> String {
    let kind = match is_marker {
        true => "delete marker",
        false if is_pointer(key) => "pointer",
        false if crate::replication::commit_folder(key).is_some() => "commit",
        false => "version",
    };
    let id = if id == VersionId::NULL { "null".into() } else { id.to_string() };
    format!("{kind}: {bucket}/{key}?versionId={id}")
}

record! {
    /// The progress of replication to the standby, as the active site last measured it.
    #[derive(Default)]
    pub struct SiteProgress {
        /// The standby has every write that was acknowledged before this time, except for the gaps.
        1 => complete_ms: Option<u64>,
        2 => buckets: u64,
        /// Buckets whose existing versions are still being copied.
        3 => copying: u64,
        /// Versions that wait.
        4 => pending: u64,
        5 => pending_bytes: u64,
        6 => gaps: Vec<Gap>,
        /// Why the last exchange has failed.
        7 => error: Option<String>,
        /// The accounts that this progress covers. From feature level 20 on.
        8 -> accounts: Vec<String>,
        /// The error says why neither site accepts writes. From feature level 20 on.
        9 -> are_writes_stopped: bool,
        /// The level of the profile that the standby says it enforces, or 0 for none. From feature level 22 at both sites on.
        10 -> standby_profile: Option<u8>,
    }
}

impl SiteProgress {
    /// Returns why neither site accepts writes, if the last exchange has found that.
    pub fn why_writes_are_stopped(&self) -> Option<&str> {
        self.error.as_deref().filter(|error| self.are_writes_stopped || error.starts_with(NOBODY_WRITES))
    }
}

choice! {
    /// A kind of change at the peer that could destroy versions if the standby applied it.
    pub enum Destruction {
        /// New lifecycle rules, in their encoded form, which expire versions.
        1 => Expiry(Bytes),
        /// A weaker default retention for new versions.
        2 => Lock(LockRule),
        /// The bucket's deletion.
        3 => Deletion,
        /// An erasure at the peer: its id, and the keys that it selects.
        4 => Erasure((u64, Vec<Selector>)),
        /// A shred at the peer, by its id.
        5 => Shred(u64),
        /// The peer's deletions of current versions by their ids: the number of keys, and when the last one was recorded here.
        6 => Removal((u64, HybridTime)),
    }
}

impl Destruction {
    /// Returns whether this is an *order*: an erasure or a shred. The operator who accepts an order starts it, whereas
    /// the gateways apply the other changes.
    pub fn is_order(&self) -> bool {
        matches!(self, Destruction::Erasure(_) | Destruction::Shred(_))
    }

    /// Returns whether it is a deletion of versions by their ids.
    pub fn is_removal(&self) -> bool {
        matches!(self, Destruction::Removal(_))
    }
}

record! {
    /// A change at the source that waits for the standby's operator.
    pub struct WaitingChange {
        /// The system group assigns the id, and sets `is_accepted`.
        1 => id: u64,
        2 => bucket: BucketId,
        /// The bucket's name.
        3 => name: String,
        4 => what: Destruction,
        5 => is_accepted: bool,
        /// For an erasure: the peer still has the versions that were written after this time. From feature level 20 on.
        6 -> until: Option<HybridTime>,
    }
}

impl WaitingChange {
    /// Makes a change that has no id yet, because it has not been reported.
    pub fn new(bucket: BucketId, name: &str, what: Destruction) -> Self {
        WaitingChange { id: 0, bucket, name: name.into(), what, is_accepted: false, until: None }
    }
}

record! {
    /// A comparison of both sites.
    #[derive(Default)]
    pub struct Drill {
        1 => started_ms: u64,
        2 => ended_ms: Option<u64>,
        3 => buckets: u64,
        /// Versions and delete markers that were compared.
        4 => versions: u64,
        /// Versions that were not compared, because they are still being replicated.
        5 => waiting: u64,
        /// Versions that were not compared, because an operator has given up on replicating them.
        6 => given_up: u64,
        7 => missing: u64,
        8 => different: u64,
        /// Identities, buckets and their settings that differ.
        9 => settings: u64,
        /// The first buckets with missing or different versions.
        10 => faulty: Vec<String>,
        /// The operator has asked for all bytes to be read. From feature level 20 on.
        11 -> reads_all: bool,
        /// Absent unless both sites have feature level 20.
        12 -> contents: Option<DrillContents>,
        /// Absent unless this site has feature level 22, and the other one at least 20.
        13 -> tables: Option<DrillTables>,
    }
}

record! {
    /// What a drill has found by reading tables.
    #[derive(Default)]
    pub struct DrillTables {
        /// Iceberg tables whose files were looked for at both sites.
        1 => checked: u64,
        /// Those that lack a file at either site.
        2 => broken: u64,
        /// Tables of other formats, and those that could not be read.
        3 => unchecked: u64,
        /// For the first buckets with broken tables, and with tables that were not checked: how many, and why. The lines name
        /// no table, because not every role may see keys.
        4 => broken_in: Vec<String>,
        5 => unchecked_in: Vec<String>,
    }
}

record! {
    /// What a drill has found by comparing current versions, and by reading bytes.
    #[derive(Default, Copy)]
    pub struct DrillContents {
        /// Keys for which the sites serve different versions.
        1 => different_current: u64,
        /// Versions of which both sites were asked to read some or all bytes.
        2 => read_versions: u64,
        3 => read_bytes: u64,
        /// Those that one of the sites could not read.
        4 => unreadable: u64,
        /// Those whose bytes differ.
        5 => different_bytes: u64,
        /// The stripes that the standby knows to be lost.
        6 => lost_stripes: u64,
        /// Noncurrent versions that only the active site still has. The standby once had them, and its clients or its
        /// lifecycle rules may have deleted them.
        7 => surplus_here: u64,
    }
}

record! {
    /// Identifies a copy of the accounts. A later copy has a greater stamp.
    #[derive(Default, Copy, PartialOrd, Ord)]
    pub struct CopyStamp {
        1 => generation: u64,
        /// When the source has read it.
        2 => read_ms: u64,
    }
}

record! {
    /// The part of a pair's state that changes often. It is stored apart from the [`SiteRow`].
    #[derive(Default)]
    pub struct SiteState {
        1 => progress: SiteProgress,
        /// When the sites last had contact. Before the first contact, it is the time of pairing.
        2 => heard_ms: u64,
        /// The latest copy that the standby has begun to apply. Changes from earlier copies are refused.
        3 => copy: CopyStamp,
        4 => changes: Vec<WaitingChange>,
        5 => last_change: u64,
        /// How many changes operators have accepted.
        6 => accepted: u64,
        /// The names of the table commits that this site hid after failovers, and of the delete markers that it
        /// removed, as far as they fit.
        7 => unsent: Vec<String>,
        /// The number of hidden commits and removed markers, including those that `unsent` has no room for.
        8 => unsent_count: u64,
        9 => drill: Option<Drill>,
        /// The `paired_s` of the peer, once it has answered.
        10 => peer_paired_s: Option<u64>,
        /// The gaps that a standby has found by itself. It knows them also while the other site is down.
        11 -> own_gaps: Vec<Gap>,
        /// The last id among the changes of the first list since this site began to follow. The peer may have ordered those before
        /// a return that has hidden its commits. From feature level 22 on.
        12 -> last_inherited: Option<u64>,
    }
}

record! {
    /// A cluster's pair, without its secret.
    #[derive(Default)]
    pub struct SiteView {
        1 => site: Option<SiteRow>,
        2 => state: SiteState,
    }
}

choice! {
    /// A gateway's change of the [`SiteState`].
    pub enum SiteReport {
        1 => Progress(SiteProgress),
        /// Begins to apply a copy. It is refused unless the site follows in the copy's generation, and has begun no
        /// later copy.
        2 => BeginCopy(CopyStamp),
        /// Replaces the changes that wait. Those that stay keep their ids and their acceptance.
        3 => Changes((CopyStamp, Vec<WaitingChange>)),
        4 => Unsent(Vec<String>),
        /// Refused unless this drill is running.
        5 => Drill(Drill),
        /// Records when the peer was paired, at the first contact with it.
        6 => Met(u64),
        /// Replaces the gaps that a standby has found itself, and the deletions of versions that wait for its operator.
        /// Refused unless the site follows.
        7 => Own((Vec<Gap>, Vec<WaitingChange>)),
    }
}

impl SiteReport {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), WireError> {
        let more = if matches!(self, SiteReport::Changes(_) | SiteReport::Own(_)) { CHANGES_BYTES_MAX } else { 0 };
        (self.to_wire().len() <= SITE_REPORT_BYTES_MAX + more).then_some(()).ok_or(WireError::OutOfRange("report"))
    }

    /// Removes the fields of feature level 20. Older voters would drop them, and their rows would differ from the others'.
    pub fn remove_newer_fields(&mut self) {
        match self {
            SiteReport::Progress(progress) => {
                progress.accounts.clear();
                progress.are_writes_stopped = false;
                for gap in &mut progress.gaps {
                    gap.kind = None;
                    gap.count = None;
                }
            }
            SiteReport::Changes((_, changes)) => changes.iter_mut().for_each(|change| change.until = None),
            _ => {}
        }
    }
}
