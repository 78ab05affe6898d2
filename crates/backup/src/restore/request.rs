//! The request for a restore (`RestoreRequest`), and the forecast and progress that a restore reports.

use crate::replay::Keys;
use crate::repository::BackupId;
use plinth_protocol::backup::joint::JointRestore;
use plinth_protocol::backup::restored_ids::derived_id;
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::{BucketId, ClusterId, HybridTime};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

/// What is restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// Everything, into a cluster that has nothing yet.
    Cluster {
        /// The source lives on: the target does not take its place, and neither replicates nor sends events.
        is_beside: bool,
    },
    /// An account with its identities and buckets.
    Account(String),
    /// A bucket, or some of its keys.
    Bucket {
        /// Its name in the backup.
        name: String,
        /// Absent: all keys, and its configuration.
        keys: Option<Keys>,
        /// Its name in the target, if that is another one.
        new_name: Option<String>,
        /// Its owner there, likewise.
        new_owner: Option<String>,
    },
}

/// The time that is restored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum When {
    /// That of an unfinished restore with the same order. Else `Latest`, or `BeforeDeletes` for what is gone by then.
    #[default]
    Unsaid,
    /// The end of the newest backup.
    Latest,
    /// The moment before the deletions that have followed the last write. Only for a bucket or its keys.
    BeforeDeletes,
    /// All that was committed up to this date.
    At(HybridTime),
}

impl When {
    /// Returns all of a millisecond: within one, the times of two shards have no order.
    pub fn at_ms(date_ms: u64) -> When {
        When::At(HybridTime(HybridTime::from_millis(date_ms + 1).0 - 1))
    }
}

/// Describes a scope. The cluster shows that to operators, so it has no key. [`RestoreRow`](plinth_protocol::meta::RestoreRow) reads these words.
fn subject(scope: &Scope) -> String {
    match scope {
        Scope::Cluster { is_beside: false } => "the cluster".into(),
        Scope::Cluster { is_beside: true } => "a copy of the cluster".into(),
        Scope::Account(name) => format!("the account {name}"),
        Scope::Bucket { name, keys: None, .. } => format!("the bucket {name}"),
        Scope::Bucket { name, .. } => format!("keys of the bucket {name}"),
    }
}

/// Describes a scope with the name that it gets in the target.
pub(super) fn recorded_subject(scope: &Scope) -> String {
    match scope {
        Scope::Bucket { new_name: Some(name), .. } => format!("{} as {name}", subject(scope)),
        scope => subject(scope),
    }
}

/// Returns the id of a restore. It tells how the time was named, since `now` means another one after the next backup.
pub(super) fn request_id(source: ClusterId, scope: &Scope, when: When) -> u128 {
    let time = match when {
        When::Unsaid | When::At(_) => "",
        When::Latest => " to now",
        When::BeforeDeletes => " to before deletes",
    };
    let cluster = source.0.to_le_bytes();
    let subject = subject(scope) + time;
    let Scope::Bucket { keys, new_name, new_owner, .. } = scope else {
        return derived_id(&[&cluster, subject.as_bytes()]);
    };
    let Keys { prefix, is_exact } = keys.clone().unwrap_or_default();
    let [name, owner] = [new_name, new_owner].map(|text| text.as_deref().unwrap_or_default().as_bytes());
    derived_id(&[&cluster, subject.as_bytes(), prefix.as_bytes(), &[is_exact.into()], name, owner])
}

/// What an operator has asked for.
#[derive(Debug, Clone)]
pub struct RestoreRequest {
    /// What is restored.
    pub scope: Scope,
    /// The time that it goes back to.
    pub when: When,
    /// Only this backup is used.
    pub backup: Option<BackupId>,
    /// The name of the living bucket or account that is written over.
    pub confirm: Option<String>,
    /// Living keys and identities stay although the backup lacks them.
    pub keeps_new: bool,
    /// Only the data that living versions have lost is written. Nothing that clients see changes, so nothing is
    /// confirmed.
    pub only_lost: bool,
    /// Versions come back although they were erased since.
    pub includes_erased: bool,
    /// Every needed stripe is read and verified before the target is touched.
    pub reads_first: bool,
    /// The number of versions and access keys that the operator knows to be lost.
    pub accepted_loss: u64,
    /// Ends a joint restore although ranges are missing. This agent must have restored its own range before.
    pub accepts_missing: bool,
    /// Most bytes a second that are read of stripes.
    pub bytes_per_s: Option<u64>,
    /// A drill: only a sample of the objects, which this number chooses, and no rules that act.
    pub sample_seed: Option<u64>,
    /// A joint restore that has finished is done once more, over what clients have written since.
    pub is_again: bool,
    /// It is only checked, so the target gets no announcement of it.
    pub is_dry_run: bool,
    /// How it belongs to the other parts that the same process restores. [`Several`](super::Several) sets it.
    pub company: Option<Company>,
}

/// The place of one agent's part in a restore from several repositories.
#[derive(Debug, Clone)]
pub enum Company {
    /// All parts have the same time.
    Equal,
    /// It has another time than the leading part, which writes the accounts and buckets. It only adds its objects.
    Follower {
        /// The leading part's time, as a stamp of the source.
        at: HybridTime,
        /// The source's buckets that the leading part restores.
        buckets: BTreeSet<BucketId>,
    },
}

impl RestoreRequest {
    /// Returns the request with all defaults.
    pub fn new(scope: Scope) -> RestoreRequest {
        RestoreRequest {
            scope,
            when: When::Unsaid,
            backup: None,
            confirm: None,
            keeps_new: false,
            only_lost: false,
            includes_erased: false,
            reads_first: true,
            accepted_loss: 0,
            accepts_missing: false,
            bytes_per_s: None,
            sample_seed: None,
            is_again: false,
            is_dry_run: false,
            company: None,
        }
    }

    pub(super) fn is_follower(&self) -> bool {
        matches!(self.company, Some(Company::Follower { .. }))
    }

    /// Returns the time in the target's record of a restore to `own`.
    pub(super) fn recorded_time(&self, own: HybridTime) -> HybridTime {
        if let Some(Company::Follower { at, .. }) = self.company { at } else { own }
    }

    /// Returns whether the request needs the other agents if the backup has only a part of its scope. A repair and a
    /// drill concern only the shards of this agent.
    pub(super) fn is_joint_if_shared(&self) -> bool {
        !self.only_lost && self.sample_seed.is_none()
    }
}

/// A count that grows while others read it.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    /// Returns it.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }
}

/// How far a restore has come.
#[derive(Debug, Default)]
pub struct Progress {
    /// Versions of the backup that have been checked.
    pub checked: Count,
    /// Versions for which the target has been searched for lost data.
    pub searched: Count,
    /// Living versions whose lost data was written again.
    pub repaired: Count,
    /// Living versions whose data is lost, and that this backup can't repair.
    pub unrepaired: Count,
    /// Some of them, each with the reason.
    pub unrepaired_names: Mutex<Vec<String>>,
    /// Versions that the target has by now, or does not need.
    pub done: Count,
    /// Versions that were written.
    pub written: Count,
    /// The bytes that were stored for them.
    pub bytes: Count,
    /// Living objects that the backup lacks, and that were deleted or got a delete marker.
    pub removed: Count,
    /// The Iceberg tables among them that a catalog may still name, each as `BUCKET/FOLDER/`.
    pub removed_tables: Mutex<Vec<String>>,
    /// How many identities and access rules were changed during the check, and so are not rolled back.
    pub spared: Count,
    /// Some of them.
    pub spared_names: Mutex<Vec<String>>,
    /// Living objects that were public at the restored time, and keep their present ACL.
    pub kept_private: Count,
    /// Why the repository could not record that the target replaces its cluster.
    pub unrecorded: OnceLock<String>,
    /// Set when this agent has done its part of a joint restore. The restore as a whole may be unfinished.
    pub joint: OnceLock<JointOutcome>,
}

/// Spared entities that are named.
const SPARED_NAMES_MAX: usize = 20;

impl Progress {
    pub(super) fn note_spared(&self, name: String) {
        self.spared.add(1);
        let mut names = self.spared_names.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() < SPARED_NAMES_MAX {
            names.push(name);
        }
    }
}

/// The state of a joint restore after one agent has done its part.
#[derive(Debug, Clone)]
pub struct JointOutcome {
    /// The target's record, which says what is missing.
    pub record: JointRestore,
    /// The controls and rules are restored, and the restore takes no more ranges.
    pub has_ended: bool,
    /// Another agent's repository knows later erasures, so this agent cannot bring all erasures back.
    pub lacks_erasures: bool,
    /// Some agent did not leave out the versions of all erasures that the others know.
    pub may_have_erased: bool,
}

impl JointOutcome {
    /// Returns whether the restore has ended with every range.
    pub fn is_complete(&self) -> bool {
        self.has_ended && self.record.missing().is_empty()
    }
}

/// What a restore is going to do.
#[derive(Debug, Clone, Default)]
pub struct Forecast {
    /// Accounts that are written.
    pub accounts: u64,
    /// Buckets that are written.
    pub buckets: u64,
    /// Versions and delete markers in them.
    pub versions: u64,
    /// The bytes of these.
    pub bytes: u64,
    /// What the buckets that it creates need at least on the target's disks, without parity.
    pub new_stripe_bytes: u64,
    /// Versions and access keys that can't be restored.
    pub lost: u64,
    /// Some of them, each with the reason.
    pub lost_names: Vec<String>,
    /// Keys that were deleted shortly before a time that the restore has chosen itself, and the time before most of
    /// them.
    pub left_out: Option<(u64, HybridTime)>,
    /// The restore has chosen its time itself, and another agent may have deletions or writes that would change that time.
    pub is_time_in_doubt: bool,
    /// Versions and delete markers that are left out because they were erased.
    pub erased: u64,
    /// Old versions and delete markers that are left out because the existing bucket has no versioning.
    pub dropped: u64,
    /// The kinds of state that no such restore brings back.
    pub not_restored: Vec<&'static str>,
    /// The Iceberg tables that it touches, each as `BUCKET/FOLDER/`.
    pub tables: Vec<String>,
    /// Those of them that it may leave unreadable.
    pub tables_in_doubt: Vec<String>,
    /// What is left out on purpose.
    pub notes: Vec<String>,
    /// The name that must be confirmed, because something living is written over.
    pub over: Option<String>,
    /// It goes on with one that was not finished.
    pub resumes: bool,
    /// The range of the backup, if it lacks some shards of the cluster. The counts are for this range.
    pub shards: Option<ShardSpan>,
    /// For a joint restore: its record before this agent writes.
    pub joint: Option<JointRestore>,
}
