//! What a run has reached, measured from the log entries that its groups have applied. A refused command does not count.

mod commands;
mod operations;

pub(crate) use commands::kind;
pub use commands::{Mark, command_kinds};
pub use operations::{EXEMPT_OPERATIONS, EXEMPT_PAIRS, ExemptOperations};

use crate::feature::Feature;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::{Command, ImportCommand, JobCommand, KeyCommand, ObjectCommand, Outcome};
use plinth_protocol::packs::PackCommand;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{BucketId, StripeId};
use plinth_sim::Trace;
use plinth_state::AppliedBatch;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A job has given a key other stripes for the same bytes.
#[derive(Debug, Clone)]
pub(crate) struct Rewrite {
    pub(crate) at_ms: u64,
    pub(crate) by: Feature,
    pub(crate) bytes: u64,
}

/// What the logs of one run have applied.
#[derive(Default)]
pub(crate) struct Applied {
    /// The entries that some replica has applied already, by group, index and time.
    entries: BTreeSet<(u64, u64, u64)>,
    pub(crate) kinds: BTreeSet<&'static str>,
    /// The times of the first and the last entry of each feature, until the clean-up begins.
    spans: BTreeMap<Feature, (u64, u64)>,
    stirs: BTreeMap<Feature, u64>,
    pub(crate) is_cleaning_up: bool,
    buckets: BTreeMap<String, BucketId>,
    narrow_stripes: BTreeSet<StripeId>,
    rewrites: Vec<Rewrite>,
    /// When KEK versions were added.
    added_keks: Vec<(u64, KekScope)>,
    /// The parity of each key's stripes, by the stripe.
    parities: BTreeMap<StripeId, u8>,
    /// The rewrites that have left a key with less redundancy.
    pub(crate) weaker_rewrites: Vec<String>,
    /// How many restores have begun.
    pub(crate) restores: u64,
    /// How many restores have been announced.
    pub(crate) announcements: u64,
    /// When KEK versions were condemned.
    condemned_keks: Vec<(u64, KekScope)>,
    /// When keys got other stripes or a place in a pack.
    rewritten_keys: Vec<(u64, String)>,
    /// When a job other than packing replaced the stripes of keys.
    restriped_keys: Vec<(u64, String)>,
    /// When a shard last learned that a census had checked a recovery.
    checked_ms: u64,
}

/// Follows the logs. Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Logs(Arc<Mutex<Applied>>);

impl Logs {
    /// Follows the logs of a cluster from now on.
    pub(crate) fn follow(&self, trace: &Trace, clock: plinth_env::WallClock) {
        let logs = self.clone();
        trace.listen(move |batch| logs.applied().note(batch, clock()));
    }

    pub(crate) fn applied(&self) -> MutexGuard<'_, Applied> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Applied {
    fn note(&mut self, batch: &AppliedBatch, now_ms: u64) {
        if !self.entries.insert((batch.group.0, batch.index, batch.time.0)) {
            return;
        }
        for (mutation, outcome) in batch.mutations.iter().zip(batch.outcomes) {
            match outcome {
                Outcome::Refused(_) | Outcome::Replayed(_) => continue,
                Outcome::Bucket(row) if !self.is_cleaning_up => _ = self.buckets.insert(row.name.clone(), row.bucket),
                _ => {}
            }
            self.kinds.insert(commands::kind(&mutation.command));
            if let Command::Import(ImportCommand::BeginRestore(row)) = &mutation.command {
                self.restores += u64::from(!row.is_announcement);
                self.announcements += u64::from(row.is_announcement);
            }
            if self.is_cleaning_up {
                continue;
            }
            if let Command::Key(KeyCommand::AddKek(add)) = &mutation.command {
                self.added_keks.push((now_ms, add.scope));
            }
            self.judge_parity(&mutation.command, outcome);
            self.note_rescue(&mutation.command, now_ms);
            if let Some(feature) = self.feature_of(&mutation.command) {
                self.note_stir(feature);
                self.spans.entry(feature).or_insert((now_ms, now_ms)).1 = now_ms;
                self.note_effects(&mutation.command, feature, now_ms);
            }
        }
    }

    fn note_rescue(&mut self, command: &Command, now_ms: u64) {
        match command {
            Command::Job(JobCommand::Repack(it)) => {
                self.rewritten_keys.push((now_ms, it.owner.key.clone()));
                self.restriped_keys.push((now_ms, it.owner.key.clone()));
            }
            Command::Job(JobCommand::Reseal(it)) => self.restriped_keys.push((now_ms, it.key.clone())),
            Command::Job(JobCommand::Pack(PackCommand::Switch(it))) => {
                self.rewritten_keys.extend(it.members.iter().map(|member| (now_ms, member.key.clone())))
            }
            Command::Job(JobCommand::SettleRecovery(_)) => self.checked_ms = now_ms,
            _ => {}
        }
    }

    /// Returns whether the check of a recovery gave a key its bytes back after some time. No other rewrite runs until its end.
    pub(crate) fn was_rescued_after(&self, key: &str, after_ms: u64) -> bool {
        self.rewritten_keys.iter().any(|(at_ms, of)| of == key && (after_ms..=self.checked_ms).contains(at_ms))
    }

    /// Demands that a rewrite commits only whole stripes, with no less parity than those that it replaces.
    fn judge_parity(&mut self, command: &Command, outcome: &Outcome) {
        let (new, old): (&[StripeRef], &[StripeId]) = match command {
            Command::Object(ObjectCommand::PutObject(put)) => (put.body.body.stripes(), &[]),
            Command::Job(JobCommand::Repack(it)) if it.transition.is_none() => (it.body.stripes(), &it.old),
            Command::Job(JobCommand::Repack(it)) => (it.body.stripes(), &[]),
            Command::Job(JobCommand::Reseal(it)) => (it.content.body.stripes(), &[]),
            _ => return,
        };
        let parity = old.iter().filter_map(|stripe| self.parities.get(stripe)).copied().min().unwrap_or(0);
        let is_rewrite = matches!((command, outcome), (Command::Job(_), Outcome::Changed(1)));
        for stripe in new {
            self.parities.insert(stripe.stripe, stripe.code.m);
            if is_rewrite && (stripe.code.m < parity || stripe.missing.is_some_and(|missing| missing != 0)) {
                self.weaker_rewrites.push(format!("a rewrite has replaced {old:?}, of parity {parity}, by {stripe:?}"));
            }
        }
    }

    fn note_effects(&mut self, command: &Command, by: Feature, at_ms: u64) {
        let mut rewrite = |bytes| self.rewrites.push(Rewrite { at_ms, by, bytes });
        match command {
            Command::Job(JobCommand::Repack(it)) | Command::Import(ImportCommand::ReplaceLost(it)) => {
                rewrite(it.size_bytes)
            }
            Command::Job(JobCommand::Reseal(it)) => rewrite(it.size_bytes),
            Command::Job(JobCommand::Pack(PackCommand::Switch(it))) => {
                rewrite(it.members.iter().map(|member| member.bytes).sum())
            }
            Command::Key(KeyCommand::CondemnKeks(it)) => self.condemned_keks.push((at_ms, it.scope)),
            _ => self.narrow_stripes.extend(commands::narrow_stripes(command)),
        }
    }

    /// Returns the feature that a command belongs to.
    pub(crate) fn feature_of(&self, command: &Command) -> Option<Feature> {
        commands::feature(command, &self.narrow_stripes)
    }

    /// Notes that a feature is at work.
    pub(crate) fn note_stir(&mut self, feature: Feature) {
        *self.stirs.entry(feature).or_default() += 1;
    }

    /// Returns how often a feature has had a log entry or a held request.
    pub(crate) fn stirs(&self, feature: Feature) -> u64 {
        self.stirs.get(&feature).copied().unwrap_or(0)
    }

    /// Returns the pairs of features that have overlapped: each had an entry before the other's last one.
    pub(crate) fn pairs(&self) -> BTreeSet<(Feature, Feature)> {
        let overlap = |(one, other): &(Feature, Feature)| {
            let spans = self.spans.get(one).zip(self.spans.get(other));
            spans.is_some_and(|(one, other)| one.0 <= other.1 && other.0 <= one.1)
        };
        Feature::pairs().into_iter().filter(overlap).collect()
    }

    /// Returns the id that a bucket got last.
    pub(crate) fn bucket_id(&self, name: &str) -> Option<BucketId> {
        self.buckets.get(name).copied()
    }

    /// Returns the keys whose stripes a job other than packing has replaced within some time.
    pub(crate) fn restriped_between(&self, from_ms: u64, to_ms: u64) -> BTreeSet<String> {
        let within = self.restriped_keys.iter().filter(|(at_ms, _)| (from_ms..to_ms).contains(at_ms));
        within.map(|(_, key)| key.clone()).collect()
    }

    /// Returns the rewrites since a time.
    pub(crate) fn rewrites_since(&self, since_ms: u64) -> impl Iterator<Item = &Rewrite> {
        self.rewrites.iter().filter(move |rewrite| rewrite.at_ms >= since_ms)
    }

    /// Returns whether the KEK of a bucket, or any KEK, has got a new version since a time.
    pub(crate) fn was_kek_added(&self, bucket: Option<&str>, since_ms: u64) -> bool {
        let is_meant = |scope| bucket.is_none_or(|name| self.bucket_id(name).map(KekScope::Bucket) == Some(scope));
        self.added_keks.iter().any(|(at_ms, scope)| *at_ms >= since_ms && is_meant(*scope))
    }

    /// Returns whether a KEK version of a bucket was condemned within some time.
    pub(crate) fn was_kek_condemned(&self, bucket: &str, (from_ms, to_ms): (u64, u64)) -> bool {
        let scope = self.bucket_id(bucket).map(KekScope::Bucket);
        self.condemned_keks.iter().any(|(at_ms, of)| Some(*of) == scope && (from_ms..=to_ms).contains(at_ms))
    }
}
