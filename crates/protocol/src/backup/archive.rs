//! The messages between a Raft group and a backup agent (`domain` in the code): the agent's grant, pages of the group's
//! rows, and the archive, which logs the row changes of each log entry.
//!
//! The archive holds row changes, not commands, so that every later version replays it with the same result.

use super::span::SpanName;
use crate::cluster::map::{ClusterMap, Feature};
use crate::cluster::membership::OPERATOR_NODE_MIN;
use crate::ids::{HybridTime, NodeId};
use crate::keys::encryption::WRAPPED_KEY_BYTES;
use crate::object::lock::DAY_MS;
use crate::rpc::{OPERATOR_NAME_BYTES_MAX, Role};
use crate::text::REASON_BYTES_MAX;
use crate::wire::WireError;
use crate::{choice, record};
use bytes::Bytes;

/// Most grants of a cluster.
pub const GRANTS_MAX: usize = 256;
/// Most grants of a cluster that lacks [`Feature::BackupRanges`].
pub const EARLY_GRANTS_MAX: usize = 16;
/// Most periods in a [`RepositoryReport`].
pub const PERIODS_MAX: usize = 8;
/// How full a repository is when the cluster and the agent begin to warn.
pub const REPOSITORY_WARNING_PERCENT: u8 = 75;
/// By default, all agents together may keep deleted data in one part in so many of the disks.
const HELD_PARTS: u64 = 10;
/// Mean bytes of a run of rows.
const RUN_BYTES_MEAN: u64 = 128 << 10;
/// A run ends at this many bytes, whatever its last row is.
const RUN_BYTES_MAX: u64 = 16 * RUN_BYTES_MEAN;

/// The family and the key of a row. Rows are read in this order.
pub type RowPlace = (u8, Bytes);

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

impl RowChange {
    /// Returns the bytes of its key and its value.
    pub fn bytes(&self) -> u64 {
        (self.key.len() + self.value.as_ref().map_or(0, Bytes::len)) as u64
    }

    /// Returns the row's family and key.
    pub fn place(&self) -> RowPlace {
        (self.family, self.key.clone())
    }
}

/// Cuts the rows of a group into runs. A group and a backup agent cut at the same rows, so a digest can stand for a
/// run.
///
/// A hash of a row's key decides whether the row ends a run, with a probability that grows with the row's size. So the
/// cuts don't depend on page boundaries or on distant rows: a change alters one run, seldom two.
#[derive(Default)]
pub struct Cutter {
    rows: Vec<RowChange>,
    bytes: u64,
}

impl Cutter {
    /// Adds the next row. Returns the finished run if the row ends one.
    pub fn push(&mut self, row: RowChange) -> Option<Vec<RowChange>> {
        self.bytes += row.bytes();
        let is_last = hash(&row.key) % RUN_BYTES_MEAN < row.bytes() || self.bytes >= RUN_BYTES_MAX;
        self.rows.push(row);
        is_last.then(|| self.finish()).flatten()
    }

    /// Returns the rows that are left, if there are any.
    pub fn finish(&mut self) -> Option<Vec<RowChange>> {
        Some(std::mem::take(self).rows).filter(|rows| !rows.is_empty())
    }
}

/// FNV-1a, followed by the finaliser of SplitMix64 because keys differ in few bits. Changing the hash costs one new
/// copy of all rows.
fn hash(key: &[u8]) -> u64 {
    let mut hash =
        key.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
    hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ hash >> 31
}

record! {
    /// The changes that one log entry has made to the rows that are backed up. A large entry is split into several of
    /// these, with the same time.
    pub struct ArchivedEntry {
        /// Counts the group's archived entries without a gap.
        1 => number: u64,
        /// The entry's time. It never goes back within a group.
        2 => time: HybridTime,
        3 => changes: Vec<RowChange>,
    }
}

record! {
    /// Limits on the data that a group retains for a backup agent, and the thresholds for warnings about the agent.
    #[derive(Copy)]
    pub struct GrantLimits {
        /// The group drops an agent whose copy watermark is older than this.
        1 => hold_ms: u64,
        /// A shard drops an agent that holds back its safe point once this many bytes have been deleted since.
        2 => hold_bytes: u64,
        /// The group drops an agent that has not confirmed this many bytes of the archive.
        3 => archive_bytes: u64,
        /// The cluster warns when the archive lag is longer.
        4 => lag_ms: u64,
        /// The cluster warns when the last successful restore drill is older than this.
        5 => drill_ms: u64,
        /// An operator has chosen `hold_bytes`, so no limit over all shards applies beside it.
        6 => is_hold_chosen: bool,
    }
}

impl GrantLimits {
    /// The limits of a grant that names none.
    pub const DEFAULT: GrantLimits = GrantLimits {
        hold_ms: 3 * DAY_MS,
        hold_bytes: 1 << 40,
        archive_bytes: 8 << 30,
        lag_ms: DAY_MS + DAY_MS / 12,
        drill_ms: 31 * DAY_MS,
        is_hold_chosen: false,
    };

    /// Returns the bytes of deleted objects that all agents together may hold over all shards by default.
    pub fn default_hold_bytes(map: &ClusterMap) -> u64 {
        let disks = map.disks.iter().map(|disk| disk.size_bytes).fold(0, u64::saturating_add);
        disks / map.code.width() as u64 * u64::from(map.code.k) / HELD_PARTS
    }
}

impl Default for GrantLimits {
    fn default() -> Self {
        GrantLimits::DEFAULT
    }
}

record! {
    /// An operator's permission to back the cluster up, or to restore into it. The system group has a copy,
    /// and so has every shard of its range.
    pub struct Grant {
        /// The node id in the agent's certificates.
        1 => domain: NodeId,
        2 => name: String,
        /// [`Role::Backup`] or [`Role::Restore`].
        3 => role: Role,
        4 => limits: GrantLimits,
        /// The X25519 public key that KEKs are sealed to for this agent. A command without one keeps the current key.
        5 => recipient: Option<[u8; 32]>,
        /// The shards that the agent backs up; absent for all of them. An older agent ignores the field. It asks every
        /// shard for its grant, so it makes either a backup of the whole cluster or none.
        6 -> shards: Option<SpanName>,
        /// The agent gives up the shards outside its range at once, and does not wait for another agent to have them.
        7 -> skips_handover: bool,
    }
}

record! {
    /// Sets the recipient key of a grant. Refused as `AlreadyExists` if the grant has another one, which only an
    /// operator may change.
    pub struct BindGrant {
        1 => domain: NodeId,
        2 => recipient: [u8; 32],
    }
}

record! {
    /// A version of a KEK that only the private key of a grant's recipient opens.
    pub struct SealedKek {
        /// An X25519 key that was drawn for this answer.
        1 => sender: [u8; 32],
        2 => wrapped: [u8; WRAPPED_KEY_BYTES],
    }
}

record! {
    /// A group's running totals for the time in which backup agents followed it.
    #[derive(Copy, Default)]
    pub struct ArchiveTotals {
        1 => archived_bytes: u64,
        /// Bytes of the stripes that were queued for deletion, without parity.
        2 => deleted_bytes: u64,
    }
}

record! {
    /// The extent of a group's archive.
    #[derive(Copy, Default)]
    pub struct ArchiveState {
        /// The oldest entry that has not been removed.
        1 => first_entry: u64,
        2 => next_entry: u64,
        3 => totals: ArchiveTotals,
        /// The oldest entry that some agent needs. Absent if no agent follows; nothing is archived then.
        4 => needed: Option<u64>,
        /// The earliest copy watermark of the following agents. The safe point does not pass it.
        5 => copied: Option<HybridTime>,
    }
}

record! {
    /// A backup agent's progress through a group's archive.
    #[derive(Copy)]
    pub struct Following {
        /// No change since this time was left out of the archive.
        1 => since: HybridTime,
        /// The first entry that the agent has not confirmed.
        2 => next_entry: u64,
        /// The group's totals before that entry.
        3 => totals: ArchiveTotals,
        /// The copy watermark: the agent has copied every stripe that it needs among those deleted before this time.
        4 => copied: HybridTime,
    }
}

/// How the reason of a backup's [`Setback`] begins if the backup lacks stripes. Grants store this text.
pub const BACKUP_INCOMPLETE: &str = "it lacks";

record! {
    /// The time and the reason of a failure.
    pub struct Setback {
        1 => at: HybridTime,
        2 => reason: String,
    }
}

record! {
    /// The latest results of an agent's backups, or of its restore drills.
    #[derive(Default)]
    pub struct Attempts {
        1 => succeeded: Option<HybridTime>,
        /// The last failure, unless a success has followed.
        2 => failed: Option<Setback>,
    }
}

record! {
    /// A range of shards, and the times to which a repository can restore it.
    #[derive(Copy)]
    pub struct SavedPeriod {
        1 => shards: SpanName,
        2 => earliest: HybridTime,
        3 => latest: HybridTime,
    }
}

record! {
    /// What a backup agent says about its repository. The cluster can't verify it.
    #[derive(Default)]
    pub struct RepositoryReport {
        /// The newest periods, at most [`PERIODS_MAX`]. The last one has the newest backup.
        1 => periods: Vec<SavedPeriod>,
        /// How near the repository is to a limit. It is 100 if the repository has refused a backup as too large.
        2 => used_percent: Option<u8>,
        /// Whether the agent's keys are on dm-crypt. Absent below feature level 22.
        3 -> is_encrypted: Option<bool>,
        /// The copies, prunes and verifications of its schedule whose last runs have failed. A report without it changes
        /// nothing, and an empty one ends the warning. Absent below feature level 22.
        4 -> routine_failure: Option<String>,
    }
}

record! {
    /// A grant as one group knows it.
    pub struct GrantRow {
        1 => grant: Grant,
        2 => granted: HybridTime,
        3 => following: Option<Following>,
        /// The time of the agent's last mark. A backup that reaches further belongs to a history that the group has
        /// lost.
        4 => marked: Option<HybridTime>,
        /// Why the group has dropped the agent. Kept until the agent confirms a backup again.
        5 => dropped: Option<Setback>,
        /// The results that the agent has reported. Only the system group stores them.
        6 => backups: Attempts,
        7 => drills: Attempts,
        /// The highest feature level that the agent's program supports. Agents report it to the system group from level 20 on.
        8 -> level: Option<u32>,
        /// The agent's last report about its repository. Only the system group stores it, from level 20 on.
        9 -> repository: Option<RepositoryReport>,
        /// When the grant was last given another range.
        10 -> range_changed: Option<HybridTime>,
    }
}

impl GrantRow {
    /// Returns whether the agent makes backups, and may be too old to read narrow stripes. None are written then.
    pub fn prevents_narrow_stripes(&self) -> bool {
        self.following.is_some() && self.level.unwrap_or(0) < Feature::NarrowStripes.level()
    }

    /// Returns whether the agent makes backups, and may be too old to read packs. No object is packed then.
    pub fn prevents_packs(&self) -> bool {
        self.following.is_some() && self.level.unwrap_or(0) < Feature::Packs.level()
    }
}

record! {
    /// All grants, and the archive of one group.
    pub struct Grants {
        1 => rows: Vec<GrantRow>,
        2 => archive: ArchiveState,
    }
}

record! {
    /// A place in a group's archive.
    #[derive(Copy)]
    pub struct ArchiveMark {
        1 => next_entry: u64,
        /// All entries that are earlier than this time come before `next_entry`.
        2 => time: HybridTime,
    }
}

record! {
    /// Confirms that an agent has stored all entries before a mark, with their stripes.
    pub struct ConfirmCopy {
        1 => domain: NodeId,
        2 => mark: ArchiveMark,
    }
}

record! {
    /// Reports the result of a backup or a restore drill. The cluster can't verify it.
    pub struct BackupReport {
        1 => domain: NodeId,
        /// The report is of a drill: a restore whose result was compared with the backup.
        2 => is_drill: bool,
        /// At most [`REASON_BYTES_MAX`] bytes.
        3 => failure: Option<String>,
    }
}

choice! {
    /// A change of a group's backup grants, or of an agent's progress.
    ///
    /// An agent without a grant is refused as `NoSuchNode`, and one that has to start over as `StaleAttempt`.
    pub enum ArchiveCommand {
        /// Makes a grant, or changes its limits.
        340 => Grant(Grant),
        341 => RevokeGrant(NodeId),
        /// The agent follows the archive from here on, and needs no earlier entry. The outcome is a mark.
        342 => FollowArchive(NodeId),
        /// The outcome is the end of the archive. It is a commit, so that its time advances in an idle group too.
        343 => MarkArchive(NodeId),
        344 => ConfirmCopy(ConfirmCopy),
        345 => ReportBackup(BackupReport),
        /// Drops the agents that exceed their limits, and removes some entries that no agent needs.
        346 => TrimArchive,
        347 => BindGrant(BindGrant),
        /// Drops an agent that holds more than so many bytes over all shards, if it holds this shard's safe point back.
        823 => DropAgent((NodeId, u64)),
        /// Records the highest feature level that an agent's program supports.
        881 => ReportLevel((NodeId, u32)),
        /// Records what an agent's repository can restore, and how full it is.
        895 => ReportRepository((NodeId, RepositoryReport)),
    }
}

impl ArchiveCommand {
    /// Returns the only agent that may send the command.
    pub const fn sender(&self) -> Option<NodeId> {
        match self {
            ArchiveCommand::FollowArchive(domain) | ArchiveCommand::MarkArchive(domain) => Some(*domain),
            ArchiveCommand::ReportLevel((domain, _)) | ArchiveCommand::ReportRepository((domain, _)) => Some(*domain),
            ArchiveCommand::ConfirmCopy(confirm) => Some(confirm.domain),
            ArchiveCommand::ReportBackup(report) => Some(report.domain),
            ArchiveCommand::BindGrant(bind) => Some(bind.domain),
            ArchiveCommand::Grant(_)
            | ArchiveCommand::RevokeGrant(_)
            | ArchiveCommand::TrimArchive
            | ArchiveCommand::DropAgent(_) => None,
        }
    }

    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        let (is_sound, field) = match self {
            ArchiveCommand::Grant(Grant { domain, name, role, shards, skips_handover, .. }) => {
                let is_named = (1..=OPERATOR_NAME_BYTES_MAX).contains(&name.len())
                    && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_@".contains(&byte));
                let has_sound_range = if shards.is_some() { *role == Role::Backup } else { !skips_handover };
                (is_named && has_sound_range && role.is_granted() && domain.0 >= OPERATOR_NODE_MIN, "grant")
            }
            ArchiveCommand::ReportBackup(report) => {
                (report.failure.as_ref().is_none_or(|text| text.len() <= REASON_BYTES_MAX), "failure")
            }
            ArchiveCommand::ReportRepository((_, report)) => {
                let is_short = report.routine_failure.as_ref().is_none_or(|text| text.len() <= REASON_BYTES_MAX);
                (is_short && report.periods.len() <= PERIODS_MAX && report.used_percent <= Some(100), "repository")
            }
            _ => return Ok(()),
        };
        is_sound.then_some(()).ok_or(WireError::OutOfRange(field))
    }
}

record! {
    /// A page of the rows that are backed up, in the order of families and keys.
    pub struct RowsQuery {
        /// The last row of the page before.
        1 => after: Option<RowPlace>,
        /// The inclusive upper bound of the rows.
        2 => last: Option<RowPlace>,
    }
}

record! {
    /// Rows from one consistent view. There is at least one if more follow.
    pub struct RowsPage {
        1 => rows: Vec<RowChange>,
        2 => more: bool,
    }
}

record! {
    /// The digest of one run: the rows after the previous run, up to a given row.
    pub struct RunDigest {
        1 => last: RowPlace,
        /// SHA-256 of a [`RowsPage`] that has these rows, and after which no more follow.
        2 => hash: [u8; 32],
    }
}

record! {
    /// The runs that a [`Cutter`] makes of the rows of one moment. There is at least one if more follow.
    pub struct DigestsPage {
        1 => runs: Vec<RunDigest>,
        2 => more: bool,
    }
}

record! {
    /// A page of the archive.
    pub struct ArchiveQuery {
        1 => from: u64,
        /// The first entry that is not wanted.
        2 => to: u64,
    }
}

record! {
    /// Consecutive entries, starting at the requested one. Empty if that entry has been removed.
    pub struct ArchivePage {
        1 => entries: Vec<ArchivedEntry>,
    }
}

record! {
    /// A cluster's location, and the places to which its data may be copied.
    #[derive(Default)]
    pub struct Location {
        1 => place: Option<String>,
        /// Data may go only to `allowed_places`.
        2 => is_restricted: bool,
        3 => allowed_places: Vec<String>,
    }
}

impl Location {
    /// Leaves allowed only the places that lie within a list too.
    pub fn narrow(&mut self, places: &[String]) {
        use crate::sharing::is_within_any;
        let own = self.allowed_places.iter().filter(|own| is_within_any(own, places));
        let new = places.iter().filter(|new| !self.is_restricted || is_within_any(new, &self.allowed_places));
        let both: std::collections::BTreeSet<String> = own.chain(new).cloned().collect();
        (self.allowed_places, self.is_restricted) = (both.into_iter().collect(), true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(numbers: impl Iterator<Item = u32>) -> Vec<Vec<RowChange>> {
        let (mut cutter, value) = (Cutter::default(), Some(Bytes::from(vec![0; 300])));
        let row = |number| RowChange { family: 0, key: format!("key{number:06}").into(), value: value.clone() };
        let mut runs: Vec<_> = numbers.filter_map(|number| cutter.push(row(number))).collect();
        runs.extend(cutter.finish());
        runs
    }

    #[test]
    fn a_row_that_goes_changes_one_run_of_many() {
        let before = runs(0..40_000);
        assert!((60..150).contains(&before.len()), "{}", before.len());
        assert_eq!(before.iter().map(Vec::len).sum::<usize>(), 40_000);
        let after = runs((0..40_000).filter(|number| *number != 17));
        assert_eq!(after.iter().filter(|run| !before.contains(run)).count(), 1);
    }
}
