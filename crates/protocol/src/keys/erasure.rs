//! Records of an erasure: the deletion of all versions of some object keys, and then of the KEK versions that could open their
//! fragments. Whatever the cluster may not or cannot erase stays in the row as a [`Remnant`].

pub use super::selector::Selector;
use crate::ids::{BucketId, HybridTime};
use crate::jobs::{JOB_TEXT_BYTES_MAX, JobChange};
use crate::object::check_key;
use crate::wire::WireError;
use crate::{numbered, record};

/// Most keys and prefixes of one erasure.
pub const SELECTORS_MAX: usize = 100;
/// Most buckets of one erasure: a bucket and its clones.
pub const ERASURE_BUCKETS_MAX: usize = 100;
/// Most erasures that are not done.
pub const ERASURES_OPEN_MAX: usize = 1000;
/// Most remnants of one kind that a row names. The others are counted.
pub const REMNANTS_MAX: usize = 50;
/// Most backup agents that a row names from feature level 20 on: all that can exist, and as many that were revoked.
pub const BACKUP_REMNANTS_MAX: usize = 2 * crate::backup::archive::GRANTS_MAX;
/// Most tables that one erasure touches. Each must be named, so that a person can confirm it.
pub const ERASURE_TABLES_MAX: usize = REMNANTS_MAX;
/// Longest name of a remnant, in bytes: a bucket, a key and a version.
const REMNANT_BYTES_MAX: usize = 1200;

record! {
    /// What a selector matches.
    #[derive(Default, Copy)]
    pub struct Matches {
        /// Without delete markers.
        1 => versions: u64,
        2 => uploads: u64,
        /// There may be more: a shard counts one page.
        3 => is_partial: bool,
    }
}

impl Matches {
    /// Returns whether nothing matches.
    pub fn is_empty(self) -> bool {
        self == Matches::default()
    }

    /// Adds other matches.
    pub fn add(&mut self, other: Matches) {
        self.versions = self.versions.saturating_add(other.versions);
        self.uploads = self.uploads.saturating_add(other.uploads);
        self.is_partial |= other.is_partial;
    }
}

record! {
    /// The counts of one selector of an erasure, over all its buckets.
    #[derive(Default, Copy)]
    pub struct EntryCounts {
        /// At the start.
        1 => found: Matches,
        2 => deleted: Matches,
        /// Some version had to stay.
        3 => has_kept: bool,
    }
}

record! {
    /// Requests an erasure. The outcome is `Changed` with its id.
    pub struct StartErasure {
        /// The bucket, and then its clones.
        1 => buckets: Vec<BucketId>,
        2 => selectors: Vec<Selector>,
        3 => reason: String,
        /// For each selector. The metadata node sets it.
        4 -> found: Vec<Matches>,
        /// Versions that were written after this time stay. A standby sets it when it repeats an erasure of its source.
        5 => until: Option<HybridTime>,
        /// The tables that have selected keys among their files, each as `BUCKET/FOLDER/`. The metadata node sets it.
        6 => tables: Vec<String>,
    }
}

numbered! {
    /// What can still hold a copy after an erasure.
    pub enum RemnantKind {
        /// A version that a retention, a legal hold or a snapshot keeps, or that an accepted erasure spares in doubt.
        Version = 1,
        Snapshot = 2,
        /// The snapshot that the bucket is a clone of.
        Source = 3,
        /// A bucket in another location.
        Replica = 4,
        /// The repositories of a backup agent.
        Backup = 5,
        /// Free space of disks, where versions were not encrypted or their KEK was under a shared key of the KMS.
        Disks = 6,
        /// A bucket into which a restore has written versions from before the erasure.
        Restored = 7,
        /// Keys that look like selected ones, but have other bytes.
        Spelling = 8,
        /// A table whose manifests or log may keep the least and greatest values of an erased file.
        Table = 9,
    }
}

impl RemnantKind {
    /// Returns the name by which operators know it.
    pub fn name(self) -> &'static str {
        ["version", "snapshot", "source", "replica", "backup", "disks", "restored", "spelling", "table"]
            [self as usize - 1]
    }

    /// Returns whether only a person can know that such a copy is gone. For the others, a new erasure finds out.
    pub fn is_attested(self) -> bool {
        self >= RemnantKind::Replica
    }
}

record! {
    /// Something that still holds a copy.
    pub struct Remnant {
        1 => kind: RemnantKind,
        2 => name: String,
        3 => why: String,
        /// Who has stated that the copy is gone.
        4 => confirmed: Option<JobChange>,
    }
}

impl Remnant {
    /// Makes one that nobody has confirmed.
    pub fn new(kind: RemnantKind, name: impl Into<String>, why: impl Into<String>) -> Self {
        Remnant { kind, name: name.into(), why: why.into(), confirmed: None }
    }

    /// Returns the name of a version that stays.
    pub fn version_name(bucket: &str, key: &str, id: Option<crate::ids::VersionId>) -> String {
        format!("{bucket}/{key}?versionId={}", id.map_or("null".into(), |id| id.to_string()))
    }

    /// Returns how commands name it, such as `backup:vault`.
    pub fn id(&self) -> String {
        format!("{}:{}", self.kind.name(), self.name)
    }
}

record! {
    /// What an erasure has deleted and found.
    #[derive(Default)]
    pub struct Findings {
        /// Deleted versions, without delete markers.
        1 => versions: u64,
        2 => bytes: u64,
        3 => uploads: u64,
        4 => remnants: Vec<Remnant>,
        /// Remnants beyond [`REMNANTS_MAX`] or [`BACKUP_REMNANTS_MAX`].
        5 => unnamed: u64,
    }
}

impl Findings {
    /// Adds a remnant, unless it is known.
    pub fn note(&mut self, new: Remnant) {
        self.note_up_to(REMNANTS_MAX, new);
    }

    /// Adds the repositories of a backup agent or of an earlier cluster, unless they are known. `has_ranges` says
    /// whether the cluster has [`BackupRanges`](crate::cluster::map::Feature::BackupRanges).
    pub fn note_backup(&mut self, name: String, why: &str, has_ranges: bool) {
        let named_max = if has_ranges { BACKUP_REMNANTS_MAX } else { REMNANTS_MAX };
        self.note_up_to(named_max, Remnant::new(RemnantKind::Backup, name, why));
    }

    fn note_up_to(&mut self, named_max: usize, new: Remnant) {
        let alike = || self.remnants.iter().filter(|known| known.kind == new.kind);
        match alike().count() {
            _ if alike().any(|known| known.name == new.name) => {}
            count if count >= named_max => self.unnamed = self.unnamed.saturating_add(1),
            _ => self.remnants.push(new),
        }
    }

    /// Adds other findings.
    pub fn add(&mut self, other: Findings) {
        self.versions = self.versions.saturating_add(other.versions);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.uploads = self.uploads.saturating_add(other.uploads);
        self.unnamed = self.unnamed.saturating_add(other.unnamed);
        other.remnants.into_iter().for_each(|remnant| self.note(remnant));
    }
}

record! {
    /// Where the deletion goes on.
    #[derive(Default)]
    pub struct ErasurePlace {
        /// Counts through each selector of each bucket.
        1 => turn: u32,
        /// The last key that is done.
        2 => after: Option<String>,
    }
}

record! {
    /// A step of the deletion. Refused unless the erasure stands at `from`.
    pub struct ReportErasure {
        1 => id: u64,
        2 => from: ErasurePlace,
        3 => to: ErasurePlace,
        4 => findings: Findings,
    }
}

record! {
    /// A person's statement that a copy outside the cluster's reach is gone.
    pub struct ConfirmErasure {
        1 => id: u64,
        /// As [`Remnant::id`].
        2 => remnant: String,
        3 => reason: String,
    }
}

record! {
    /// A bucket of an erasure.
    pub struct ErasedBucket {
        1 => bucket: BucketId,
        2 => name: String,
        /// After the deletion: the versions of its KEK below this one must be destroyed.
        3 => keks_below: u32,
        /// When the erasure may next request a rotation, by the key clock.
        4 => rotation_due_ms: u64,
    }
}

record! {
    /// An erasure. It is kept for ever: its certificate is made from it.
    pub struct ErasureRow {
        1 => id: u64,
        2 => account: String,
        3 => buckets: Vec<ErasedBucket>,
        4 => selectors: Vec<Selector>,
        5 => ordered: JobChange,
        6 => place: ErasurePlace,
        7 => findings: Findings,
        /// When the deletion had ended.
        8 => deleted: Option<HybridTime>,
        /// Once the old KEK versions are destroyed: when their last lease ends, by the key clock.
        9 => leases_end_ms: Option<u64>,
        10 => done: Option<HybridTime>,
        /// The cluster in which it was ordered, if a restore has brought it here.
        11 => restored_from: Option<String>,
        /// For each selector. Empty if it was ordered before `Feature::CountedErasures`.
        12 -> counts: Vec<EntryCounts>,
        13 -> approved_by: Option<String>,
        /// As in [`StartErasure`].
        14 => until: Option<HybridTime>,
    }
}

impl ErasureRow {
    /// Validates the fields of a restored row that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        let buckets = self.buckets.iter().map(|of| of.bucket).collect();
        StartErasure {
            buckets,
            selectors: self.selectors.clone(),
            reason: self.ordered.reason.clone(),
            found: Vec::new(),
            until: self.until,
            tables: Vec::new(),
        }
        .check()
    }

    /// Returns the bucket and the selector of the deletion's next step.
    pub fn turn(&self) -> Option<(&ErasedBucket, &Selector)> {
        let (turn, each) = (self.place.turn as usize, self.selectors.len().max(1));
        self.buckets.get(turn / each).zip(self.selectors.get(turn % each))
    }
}

record! {
    /// Asks for erasures from an id on. An empty page is the last.
    pub struct ErasuresQuery {
        1 => from: u64,
        /// Only those that are not done.
        2 => is_open: bool,
    }
}

impl StartErasure {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        self.selectors.iter().try_for_each(|selector| check_key(&selector.key))?;
        let is_sound = (1..=SELECTORS_MAX).contains(&self.selectors.len())
            && (1..=ERASURE_BUCKETS_MAX).contains(&self.buckets.len())
            && [0, self.selectors.len()].contains(&self.found.len())
            && self.tables.len() <= ERASURE_TABLES_MAX
            && self.tables.iter().all(|name| name.len() <= REMNANT_BYTES_MAX)
            && self.reason.len() <= JOB_TEXT_BYTES_MAX;
        is_sound.then_some(()).ok_or(WireError::OutOfRange("erasure"))
    }
}

impl ReportErasure {
    /// Validates the fields that need no state. A gateway confirms nothing.
    pub fn check(&self) -> Result<(), WireError> {
        self.to.after.as_deref().map_or(Ok(()), check_key)?;
        let fits = |it: &Remnant| {
            it.name.len() <= REMNANT_BYTES_MAX && it.why.len() <= JOB_TEXT_BYTES_MAX && it.confirmed.is_none()
        };
        self.findings.remnants.iter().all(fits).then_some(()).ok_or(WireError::OutOfRange("remnants"))
    }
}
