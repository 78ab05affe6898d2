//! Lifecycle configurations (S3 User Guide, "Lifecycle configuration elements"), and when their rules fall due.

pub use crate::bucket::filter_form::FilterForm;
use crate::ids::{BucketId, HybridTime, UploadId};
use crate::object::class::StorageClass;
use crate::object::versions::Expiry;
use crate::object::{ObjectRow, Tags};
use crate::{choice, record};

/// Most rules of a bucket (S3).
pub const LIFECYCLE_RULES_MAX: usize = 1000;
/// Smaller objects don't change their class, unless a rule's filter names sizes (S3).
pub const TRANSITION_BYTES_MIN: u64 = 128 << 10;

record! {
    /// The document of the kind `Lifecycle`.
    pub struct Lifecycle {
        1 => rules: Vec<LifecycleRule>,
        /// The minimum size of transitions is `varies_by_storage_class`. Only stored and shown: it concerns classes
        /// that need a restore.
        2 => minimum_varies: bool,
    }
}

record! {
    /// A lifecycle rule: a filter, and the actions for the objects and uploads that it selects.
    pub struct LifecycleRule {
        1 => id: String,
        2 => enabled: bool,
        3 => filter: LifecycleFilter,
        4 => expiration: Option<Expiration>,
        5 => noncurrent: Option<NoncurrentExpiration>,
        /// Open uploads are aborted this many days after they began.
        6 => abort_days: Option<u32>,
        /// At most one for each class.
        7 => transitions: Vec<CurrentTransition>,
        8 => noncurrent_transitions: Vec<NoncurrentTransition>,
    }
}

record! {
    /// When current versions go to a colder class.
    pub struct CurrentTransition {
        1 => class: StorageClass,
        /// Days or a date.
        2 => due: Expiration,
    }
}

record! {
    /// When noncurrent versions go to a colder class.
    pub struct NoncurrentTransition {
        1 => class: StorageClass,
        2 => due: NoncurrentExpiration,
    }
}

record! {
    /// A version that lifecycle rules send to a colder class. The shard checks version and rules as it does for an expiry.
    pub struct Transition {
        1 => bucket: BucketId,
        /// The revision that the rules belong to.
        2 => revision: u64,
        3 => version: Expiry,
        4 => class: StorageClass,
    }
}

record! {
    /// Conditions that must all hold.
    pub struct LifecycleFilter {
        1 => form: FilterForm,
        2 => prefix: Option<String>,
        3 => tags: Tags,
        /// Bounds of the size in bytes, both exclusive.
        4 => larger_than: Option<u64>,
        5 => smaller_than: Option<u64>,
    }
}

choice! {
    /// When current versions expire.
    pub enum Expiration {
        /// This many days after they were written.
        1 => Days(u32),
        /// From this time on, in milliseconds since 1970.
        2 => Date(u64),
        /// Never. If true, a delete marker is removed once its key has no other version.
        3 => Markers(bool),
    }
}

record! {
    /// When noncurrent versions expire.
    #[derive(Copy)]
    pub struct NoncurrentExpiration {
        /// This many days after their successor was written.
        1 => days: u32,
        /// Only if this many newer noncurrent versions remain.
        2 => newer: Option<u32>,
    }
}

/// Returns the first midnight that is more than `days` after a time, in milliseconds since 1970.
pub fn due_ms(since: HybridTime, days: u32, day_ms: u64) -> u64 {
    (since.millis() / day_ms + u64::from(days) + 1).saturating_mul(day_ms)
}

impl LifecycleFilter {
    /// Returns the prefix; without one, that of all keys.
    pub fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Returns whether the filter selects a version. A delete marker has no bytes and no tags.
    pub fn selects(&self, key: &str, row: &ObjectRow) -> bool {
        key.starts_with(self.prefix())
            && self.larger_than.is_none_or(|bytes| row.size_bytes > bytes)
            && self.smaller_than.is_none_or(|bytes| row.size_bytes < bytes)
            && self.tags.iter().all(|tag| row.tags.contains(tag))
    }
}

impl Expiration {
    /// Returns when it is due for a current version, in milliseconds since 1970.
    pub fn due_ms(&self, row: &ObjectRow, day_ms: u64) -> Option<u64> {
        match *self {
            Expiration::Days(days) => Some(due_ms(row.modified, days, day_ms)),
            Expiration::Date(at_ms) => Some(at_ms),
            Expiration::Markers(removes) => (removes && row.marker).then_some(0),
        }
    }
}

impl LifecycleRule {
    /// Returns whether the rule's transitions concern a version. A link has no bytes of its own.
    pub fn may_move(&self, key: &str, row: &ObjectRow) -> bool {
        let names_sizes = self.filter.larger_than.or(self.filter.smaller_than).is_some();
        (names_sizes || row.size_bytes >= TRANSITION_BYTES_MIN)
            && !row.marker
            && row.link.is_none()
            && self.filter.selects(key, row)
    }

    /// Returns whether the rule expires current objects that have no tags, as the files of tables are.
    pub fn expires_untagged(&self) -> bool {
        matches!(self.expiration, Some(Expiration::Days(_) | Expiration::Date(_))) && self.filter.tags.is_empty()
    }

    /// Returns whether the rule has a transition.
    pub fn moves(&self) -> bool {
        !self.transitions.is_empty() || !self.noncurrent_transitions.is_empty()
    }
}

/// The words with which the result of a lifecycle job counts failed transitions. Release 0.4.0 matches them, and below
/// feature level 20 they are the only sign.
pub const UNMOVED_TEXT: &str = "versions keep their class until the next job";

/// The words after which the result of a lifecycle job names the warehouses whose tables its rules would break.
pub const WAREHOUSES_TEXT: &str = "a lifecycle rule expires current files of Iceberg tables in ";

impl Lifecycle {
    /// Returns the lifecycle rules with which a standby empties a bucket whose deletion its operator has accepted.
    /// Object locks still apply.
    pub fn emptying() -> Self {
        let rule = |id: &str, expiration| LifecycleRule {
            id: id.into(),
            enabled: true,
            filter: LifecycleFilter {
                form: FilterForm::RulePrefix,
                prefix: Some(String::new()),
                tags: Vec::new(),
                larger_than: None,
                smaller_than: None,
            },
            expiration: Some(expiration),
            noncurrent: Some(NoncurrentExpiration { days: 1, newer: None }),
            abort_days: Some(1),
            transitions: Vec::new(),
            noncurrent_transitions: Vec::new(),
        };
        let rules = vec![
            rule("deleted at the source", Expiration::Days(1)),
            rule("deleted at the source: markers", Expiration::Markers(true)),
        ];
        Lifecycle { rules, minimum_varies: false }
    }

    /// Returns the rules that are enabled.
    pub fn enabled(&self) -> impl Iterator<Item = &LifecycleRule> {
        self.rules.iter().filter(|rule| rule.enabled)
    }

    /// Returns when a current version expires, and the first of the rules that say so.
    pub fn expiry(&self, key: &str, row: &ObjectRow, day_ms: u64) -> Option<(u64, &LifecycleRule)> {
        // Without its catalog, a warehouse would lose the names of all tables.
        if key == crate::replication::CATALOG_KEY && !row.marker && *self != Lifecycle::emptying() {
            return None;
        }
        let due = |rule: &LifecycleRule| rule.expiration.as_ref()?.due_ms(row, day_ms);
        let rules = self.enabled().filter_map(|rule| Some((due(rule)?, rule)));
        rules.filter(|(_, rule)| rule.filter.selects(key, row)).min_by_key(|(at_ms, _)| *at_ms)
    }

    /// Returns when an open upload is aborted, and the first of the rules that say so.
    pub fn abort(&self, key: &str, initiated: HybridTime, day_ms: u64) -> Option<(u64, &LifecycleRule)> {
        let rules = self.enabled().filter_map(|rule| Some((due_ms(initiated, rule.abort_days?, day_ms), rule)));
        rules.filter(|(_, rule)| key.starts_with(rule.filter.prefix())).min_by_key(|(at_ms, _)| *at_ms)
    }
}

record! {
    /// The cursor of a job's bucket scan, which visits buckets in name order.
    #[derive(Default)]
    pub struct BucketScanCursor {
        /// Limits the scan to one bucket, at an operator's request.
        1 => only: Option<String>,
        /// The bucket that is being worked on, or the last one.
        2 => bucket: Option<String>,
        3 => is_inside: bool,
        /// Object counts from the shards' counters: those that are done, those of all buckets, and the rest of this
        /// bucket.
        4 => done: u64,
        5 => total: Option<u64>,
        6 => left: u64,
        /// In a part of a job: the scan ends with the bucket of this name.
        7 => last: Option<String>,
    }
}

record! {
    /// The cursor of a lifecycle job.
    #[derive(Default)]
    pub struct LifecycleCursor {
        1 => bucket_scan: BucketScanCursor,
        2 => place: LifecyclePlace,
        /// Versions and delete markers that have expired, and uploads that have been aborted.
        3 => expired: u64,
        4 => aborted: u64,
        /// Buckets that were left unfinished: expiry is held in their shard, or their configuration kept changing.
        5 => held: u64,
        6 => unsteady: u64,
        /// Versions that have changed their class, their bytes, and those that wait for the next job.
        7 => moved: Option<u64>,
        8 => moved_bytes: Option<u64>,
        9 => unmoved: Option<u64>,
        /// In a part of a job that begins or ends inside a bucket: the key before its first one, and its last one.
        10 => after: Option<PartBound>,
        11 => upto: Option<PartBound>,
        /// What the last of the unmoved versions that were not admitted waits for.
        12 -> awaited: Option<String>,
        /// The first warehouses in which a rule expires the files of tables.
        13 -> warehouses: Option<Vec<String>>,
    }
}

record! {
    /// The key at which two parts of a job meet.
    pub struct PartBound {
        1 => bucket: String,
        2 => key: String,
        /// The objects of this bucket that the part has.
        3 => objects: u64,
    }
}

record! {
    /// The position of a lifecycle job within a bucket.
    #[derive(Default)]
    pub struct LifecyclePlace {
        /// The versions are done.
        1 => at_uploads: bool,
        /// The last prefix of a rule whose keys are done.
        2 => prefix: Option<String>,
        /// The last version that was evaluated.
        3 => version: Option<JudgedVersion>,
        /// The last upload.
        4 => upload: Option<(String, UploadId)>,
        /// How often the configuration has changed between an evaluation and its commit.
        5 => changes: u32,
    }
}

record! {
    /// The facts about a key's newer versions that are needed to evaluate its older ones.
    pub struct JudgedVersion {
        1 => key: String,
        2 => modified: HybridTime,
        /// The time of the oldest version that is kept.
        3 => kept: HybridTime,
        /// How many noncurrent versions are kept, without delete markers.
        4 => newer: u32,
        /// When the version was evaluated, in milliseconds of the shard's time.
        5 => judged_ms: u64,
        /// When the version arrived, if that was later than `modified`: the next version has been noncurrent since
        /// then.
        6 -> arrived: Option<HybridTime>,
    }
}
