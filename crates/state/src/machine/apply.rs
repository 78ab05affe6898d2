//! `Apply`: the working state while one log entry is applied. It holds the rows before the entry, the changes so far,
//! and the counters.
//!
//! Command handlers check first and change afterwards. A refusal leaves no change behind, so the batch never holds half
//! a command.

use crate::StateError;
use crate::store::row_keys;
use crate::store::rows::{self, Kept, OpenBucketRow, ShardRow};
use crate::store::{Batch, Cursor, Family, KeyRange, View};
use plinth_env::{InjectedFault, RarePath, injected, reached};
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::bucket::quotas::RoomWanted;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::events::{Event, QueueName};
use plinth_protocol::meta::{Outcome, RULES_REWRITES, RULES_STRICT, Refusal, RefusalKind};
use plinth_protocol::object::lock::ObjectLock;
use plinth_protocol::wire::{Record, Wire};
use plinth_protocol::{BucketId, GROUP_SYSTEM, GroupId, HybridTime, WriterId};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;

/// One log entry while it is applied to a view.
pub(crate) struct Apply<'a, V: View> {
    /// The rows before the entry.
    pub(crate) view: &'a V,
    pub(crate) group: GroupId,
    pub(crate) index: u64,
    pub(crate) now: HybridTime,
    /// What `now` is for everything that expires: earlier by the jumps of time that nobody has confirmed.
    pub(crate) expiry_now: HybridTime,
    pub(crate) batch: Batch,
    pub(crate) shard: Kept<ShardRow>,
    pub(crate) shard_before: ShardRow,
    buckets: BTreeMap<BucketId, Bucket>,
    /// Deferred deletes queued so far by this entry: part of their keys.
    pub(crate) deferred: u32,
    /// Changes of buckets numbered so far by this entry.
    pub(crate) attempts: u64,
    /// Row operations of this entry that took something apart.
    pub(crate) taken_apart: usize,
    /// The version of the object that is losing its rows, within [`Apply::displacing`].
    pub(crate) displaced: Option<HybridTime>,
    /// The lock that it had.
    pub(crate) displaced_lock: Option<ObjectLock>,
    /// Part rows that the entry's Completes have looked at.
    pub(crate) parts_read: usize,
    /// Events of the present command, until it is decided.
    pub(crate) raised: Vec<(QueueName, Event)>,
    /// Events that the entry has written.
    pub(crate) events: u32,
    /// The operator who has sent the present command.
    pub(crate) person: Option<String>,
    /// The second person of that command.
    pub(crate) approver: Option<String>,
    /// Whether its sender has looked for room in the other shards of its bucket.
    pub(crate) is_room_sought: bool,
    /// What it lacks, if not.
    pub(crate) room_wanted: Option<RoomWanted>,
    /// Rows that go without an entry in the archive, because another shard has them.
    pub(crate) unarchived_deletes: Vec<(Family, Vec<u8>)>,
}

/// The changes of an entry up to some moment.
pub(crate) struct Savepoint {
    batch: Batch,
    shard: Kept<ShardRow>,
    buckets: BTreeMap<BucketId, Bucket>,
}

/// An open bucket's row, before the entry and now; none where the bucket is closed.
#[derive(Clone)]
struct Bucket {
    before: Option<Kept<OpenBucketRow>>,
    now: Option<Kept<OpenBucketRow>>,
    /// Its rules, once they have been needed.
    rules: Option<Rc<BucketRules>>,
}

/// Returns a decided refusal.
pub(crate) fn refuse(kind: RefusalKind, text: impl Into<String>) -> Outcome {
    Outcome::Refused(refusal(kind, text))
}

/// Returns a refusal that is not an outcome yet.
pub(crate) fn refusal(kind: RefusalKind, text: impl Into<String>) -> Refusal {
    Refusal { kind, text: text.into() }
}

/// Raises a counter. Counters stay at their bound instead of failing: what they count has been decided.
pub(crate) fn count_up(counter: &mut u64, by: u64) {
    *counter = match injected(InjectedFault::OverflowInApply) {
        true => *counter + by,
        false => counter.saturating_add(by),
    };
}

/// Lowers a counter. One that a sum beyond its bound has spoilt stays at zero.
pub(crate) fn count_down(counter: &mut u64, by: u64) {
    *counter = counter.saturating_sub(by);
}

/// What a handler says: an outcome, or a refusal found on the way.
pub(crate) type Decided<T> = Result<Result<T, Refusal>, StateError>;

/// Leaves a handler early with a refusal.
macro_rules! decided {
    ($decided:expr) => {
        match $decided? {
            Ok(value) => value,
            Err(refusal) => return Ok(Outcome::Refused(refusal)),
        }
    };
}
pub(crate) use decided;

impl<'a, V: View> Apply<'a, V> {
    pub(crate) fn begin(view: &'a V, group: GroupId, index: u64, now: HybridTime) -> Result<Self, StateError> {
        let shard = match view.get(Family::State, row_keys::SHARD)? {
            Some(row) => Kept::decode(Family::State, &row)?,
            None => Kept::new(EMPTY_SHARD),
        };
        let (shard_before, buckets, batch) = (shard.record.clone(), BTreeMap::new(), Batch::new());
        let expiry_now = now.before(shard.record.expiry_held_ms.unwrap_or(0));
        Ok(Apply {
            view,
            group,
            index,
            now,
            expiry_now,
            batch,
            shard,
            shard_before,
            buckets,
            deferred: 0,
            attempts: 0,
            taken_apart: 0,
            displaced: None,
            displaced_lock: None,
            parts_read: 0,
            raised: Vec::new(),
            events: 0,
            person: None,
            approver: None,
            is_room_sought: false,
            room_wanted: None,
            unarchived_deletes: Vec::new(),
        })
    }

    /// Copies the changes so far, which costs as much as they did.
    pub(crate) fn savepoint(&self) -> Savepoint {
        Savepoint { batch: self.batch.clone(), shard: self.shard.clone(), buckets: self.buckets.clone() }
    }

    /// Undoes all changes since a savepoint.
    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        Savepoint { batch: self.batch, shard: self.shard, buckets: self.buckets } = savepoint;
    }

    /// Puts the counters into the batch and hands it over.
    pub(crate) fn finish(mut self) -> Batch {
        for (bucket, row) in std::mem::take(&mut self.buckets) {
            match row.now {
                now if now == row.before => {}
                Some(now) => self.batch.put(Family::State, row_keys::open_bucket(bucket), now.encode()),
                None => self.batch.delete(Family::State, row_keys::open_bucket(bucket)),
            }
        }
        self.archive_changes();
        for (family, key) in self.unarchived_deletes {
            self.batch.delete(family, key);
        }
        if self.shard.record != self.shard_before {
            self.batch.put(Family::State, row_keys::SHARD.to_vec(), self.shard.encode());
        }
        self.batch
    }

    /// Lets expiry wait for so long: time has jumped further than any idle group's log does.
    pub(crate) fn hold_expiry(&mut self, gap_ms: u64) {
        let held = self.shard.record.expiry_held_ms.unwrap_or(0).saturating_add(gap_ms);
        self.shard.record.expiry_held_ms = Some(held);
        self.expiry_now = self.now.before(held);
    }

    /// Whether all voters let expiry wait after a jump of time: those of an older version do not know of that, and their
    /// rows would differ.
    pub(crate) fn holds_expiry(&self) -> Result<bool, StateError> {
        match self.group {
            GROUP_SYSTEM => self.has_feature(Feature::StrictRules),
            _ => Ok(self.follows(RULES_STRICT)),
        }
    }

    pub(crate) fn confirm_time(&mut self) -> Outcome {
        self.shard.record.expiry_held_ms = None;
        self.shard.record.recovered = None;
        self.expiry_now = self.now;
        Outcome::Done
    }

    pub(crate) fn raise_fence(&mut self, writer: WriterId) -> Outcome {
        let fence = &mut self.shard.record.fence;
        *fence = (*fence).max(writer);
        Outcome::Done
    }

    /// Decides by later rules from the next mutation on. Entries before it keep theirs, so that a
    /// replica that applies an old log again decides as those that have flushed it long ago.
    pub(crate) fn raise_rules(&mut self, rules: u32) -> Outcome {
        if rules > RULES_REWRITES {
            return refuse(RefusalKind::Invalid, format!("rules {rules} are not known here"));
        }
        let known = &mut self.shard.record.rules;
        *known = (*known).max(Some(rules));
        Outcome::Done
    }

    /// Whether the group has been told to decide by these rules.
    pub(crate) fn follows(&self, rules: u32) -> bool {
        self.shard.record.rules.unwrap_or(0) >= rules
    }

    /// Refuses a writer that is below the shard's fence.
    pub(crate) fn check_fence(&self, writer: WriterId) -> Result<(), Refusal> {
        let fence = self.shard.record.fence;
        if writer < fence && !injected(InjectedFault::IgnoreFence) {
            reached(RarePath::WriterFenced);
            return Err(refusal(RefusalKind::WriterFenced, format!("{writer} is below the fence {fence}")));
        }
        Ok(())
    }

    /// Returns the value under a key as the entry's changes so far leave it.
    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        match self.batch.get(family, key) {
            Some(change) => Ok(change.map(<[u8]>::to_vec)),
            None => self.view.get(family, key),
        }
    }

    /// Reads the record under a key.
    pub(crate) fn read<T: Wire>(&self, family: Family, key: &[u8]) -> Result<Option<T>, StateError> {
        self.get(family, key)?.map(|row| rows::decode(family, &row)).transpose()
    }

    /// Reads the record under a key, to be rewritten in place.
    pub(crate) fn read_kept<T: Record>(&self, family: Family, key: &[u8]) -> Result<Option<Kept<T>>, StateError> {
        self.get(family, key)?.map(|row| Kept::decode(family, &row)).transpose()
    }

    /// Puts a record under a key.
    pub(crate) fn put<T: Wire>(&mut self, family: Family, key: Vec<u8>, record: &T) {
        self.batch.put(family, key, rows::encode(record));
    }

    /// Returns up to `limit` rows of a range as the entry's changes so far leave them.
    pub(crate) fn scan(&self, family: Family, range: &KeyRange, limit: usize) -> Result<Vec<Row>, StateError> {
        let mut found = Vec::new();
        self.each(family, range, |key, value| {
            if found.len() < limit {
                found.push((key.to_vec(), value.to_vec()));
            }
            Ok(found.len() < limit)
        })?;
        Ok(found)
    }

    /// Shows the rows of a range as the entry's changes so far leave them, for as long as `visit` wants more.
    pub(crate) fn each(
        &self,
        family: Family,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, StateError>,
    ) -> Result<(), StateError> {
        let mut cursor = self.view.cursor(family, range)?;
        let in_range = |key: &&Vec<u8>| range.end.as_ref().is_none_or(|end| *key < end);
        let mut changes = self.batch.family(family).range(range.start.clone()..);
        let mut change = changes.next().filter(|(key, _)| in_range(key));
        let mut more = true;
        while more {
            let (changed, replaces) = match (change, cursor.item()) {
                (None, None) => break,
                (Some((key, value)), Some((at, _))) if key.as_slice() <= at => (Some((key, value)), key == at),
                (Some((key, value)), None) => (Some((key, value)), false),
                (_, Some((at, value))) => {
                    more = visit(at, value)?;
                    (None, true)
                }
            };
            if let Some((key, value)) = changed {
                if let Some(value) = value {
                    more = visit(key, value)?;
                }
                change = changes.next().filter(|(key, _)| in_range(key));
            }
            if replaces {
                cursor.step()?;
            }
        }
        Ok(())
    }

    /// Returns the open bucket's row, to be changed; the refusal where the shard does not serve it.
    pub(crate) fn bucket(&mut self, bucket: BucketId) -> Decided<&mut Kept<OpenBucketRow>> {
        let row = &mut self.load_bucket(bucket)?.now;
        Ok(row.as_mut().ok_or_else(|| refusal(RefusalKind::NoSuchBucket, format!("bucket {bucket} is not open here"))))
    }

    fn load_bucket(&mut self, bucket: BucketId) -> Result<&mut Bucket, StateError> {
        if let Entry::Vacant(place) = self.buckets.entry(bucket) {
            let row = self.view.get(Family::State, &row_keys::open_bucket(bucket))?;
            let before = row.map(|row| Kept::decode(Family::State, &row)).transpose()?;
            place.insert(Bucket { now: before.clone(), before, rules: None });
        }
        Ok(self.buckets.get_mut(&bucket).expect("put there in the lines above"))
    }

    /// Opens a bucket or, with none, closes it.
    pub(crate) fn set_bucket(&mut self, bucket: BucketId, row: Option<OpenBucketRow>) -> Result<(), StateError> {
        let entry = self.load_bucket(bucket)?;
        let before = std::mem::replace(&mut entry.now, row.map(Kept::new));
        entry.rules = None;
        if before.is_some_and(|before| before.record.has_rules) {
            self.batch.delete(Family::State, row_keys::bucket_rules(bucket));
        }
        Ok(())
    }

    /// Returns the rules of a bucket. Only one that has been configured costs a read.
    pub(crate) fn rules(&mut self, bucket: BucketId) -> Result<Rc<BucketRules>, StateError> {
        let entry = self.load_bucket(bucket)?;
        if let Some(rules) = &entry.rules {
            return Ok(rules.clone());
        }
        let has_rules = entry.now.as_ref().is_some_and(|row| row.record.has_rules);
        let rules = if has_rules { self.read(Family::State, &row_keys::bucket_rules(bucket))? } else { None };
        Ok(self.load_bucket(bucket)?.rules.insert(Rc::new(rules.unwrap_or_default())).clone())
    }

    /// Replaces the rules of an open bucket.
    pub(crate) fn set_rules(&mut self, bucket: BucketId, rules: &BucketRules) -> Result<(), StateError> {
        let entry = self.load_bucket(bucket)?;
        entry.rules = None;
        entry.now.iter_mut().for_each(|row| row.record.has_rules = true);
        self.put(Family::State, row_keys::bucket_rules(bucket), rules);
        Ok(())
    }
}

/// A row's key and value.
pub(crate) type Row = (Vec<u8>, Vec<u8>);

pub(crate) const EMPTY_SHARD: ShardRow = ShardRow {
    fence: WriterId(0),
    objects: 0,
    object_bytes: 0,
    uploads: 0,
    deferred_deletes: 0,
    fill_ins: 0,
    requests: 0,
    tokens: 0,
    finished_uploads: 0,
    requests_due: None,
    tokens_due: None,
    uploads_due: None,
    rules: None,
    discards: None,
    forgotten: None,
    expiry_held_ms: None,
    moves: None,
    searches: false,
    exposed: None,
    lost: None,
    away: None,
    degraded: None,
    searched: None,
    unsettled: None,
    settled: None,
    left_at: None,
    safe_point: None,
    recovered: None,
    unchecked_recovery_ms: None,
    clock: None,
    indexes_skipped: None,
    condemned: None,
    damaged: None,
    damaged_lost: None,
    jumped_ms: None,
    archive: None,
    is_indexed: None,
    is_index_wrong: false,
    range: None,
    trim: None,
    has_sealed: false,
    narrow: None,
    packing: None,
};
