//! `Machine`: applies a group's log entries to its rows, and returns the outcome of each mutation.
//!
//! An entry becomes one batch: the rows that its mutations change, the outcomes to remember, the
//! counters, and the applied position. A crash between two entries leaves the state after the
//! first; the second is applied again from the log.

pub(crate) mod apply;
pub mod commands;
pub(crate) mod decide;
pub(crate) mod deduplication;
pub mod log_entry;
pub(crate) mod paging;
pub(crate) mod query;
pub mod rights;
pub(crate) mod validation;

use super::store::{Cursor, Family, KeyRange, Store, View};
use super::{Batch, StateError};
use crate::store::row_keys;
use crate::store::rows::{self, AppliedRow, LogPosition, MapHeader, ShardRow, WriterRow};
use crate::{OwnRows, ranges};
use apply::Apply;
use bytes::Bytes;
use plinth_env::{InjectedFault, injected};
use plinth_protocol::PgId;
use plinth_protocol::cluster::map::{ShardRecord, ShardStart};
use plinth_protocol::cluster::ranges::{ShardRange, Split};
use plinth_protocol::meta::{Mutation, Outcome, Query, Reply};
use plinth_protocol::{BucketId, Failure, GroupId, HybridTime, WriterId};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The longest step of time between two entries that is taken for granted: 24 h, in milliseconds. A leader writes an
/// entry every hour though nobody asks, so a longer step means that all voters were down, or that a majority of their
/// clocks is wrong; only a person can tell which.
pub(crate) const TIME_GAP_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// How far a replica's rows have come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The last entry applied; none on an empty replica.
    pub position: Option<LogPosition>,
    /// The Raft membership as last given, in the caller's own bytes.
    pub membership: Option<Bytes>,
    /// The time of the last command, 0 before the first; the leader stamps later ones.
    pub time: HybridTime,
}

/// What a shard's leader has to see to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Background {
    /// The rules that the shard decides by.
    pub rules: u32,
    /// Dropped uploads and buckets that wait to be taken apart.
    pub discards: u64,
    /// Whether deletes or holds wait for the safe point to move on.
    pub has_garbage: bool,
    /// The moves of slots that the shard knows of.
    pub moves: u64,
    /// Whether rows wait to be looked through since.
    pub searches: bool,
    /// Whether the index of stripes has all rows.
    pub is_indexed: bool,
    /// The writer below which the shard takes no commits.
    pub fence: WriterId,
}

/// A shard's part of the keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardPart {
    /// Absent until it has been told.
    pub range: Option<ShardRange>,
    /// Whether it still has rows that a split has given to the other half.
    pub is_trimming: bool,
}

/// What every request needs to know of the range. It is raised before the rows change, so no view is ahead of it.
#[derive(Default)]
struct RangeHint {
    is_narrow: AtomicBool,
    child: AtomicU64,
}

impl RangeHint {
    fn note(&self, range: Option<&ShardRange>) {
        if let Some(range) = range.filter(|range| !range.is_whole()) {
            self.is_narrow.store(true, Ordering::SeqCst);
            self.child.store(range.child.map_or(0, |child| child.0), Ordering::SeqCst);
        }
    }

    fn own_rows<V: View>(&self, view: V) -> Result<OwnRows<V>, StateError> {
        OwnRows::new(view, self.is_narrow.load(Ordering::SeqCst))
    }
}

/// The state machine of one replica of one group. Applying takes the machine alone; reading goes
/// on meanwhile through [`Reader`]s.
pub struct Machine<S: Store> {
    store: Arc<S>,
    group: GroupId,
    hint: Arc<RangeHint>,
    position: Option<LogPosition>,
    time: HybridTime,
    stopped: Option<String>,
    rows_changed: usize,
}

impl<S: Store> Machine<S> {
    /// Takes up the rows of a store where its last batch left them.
    pub fn open(store: S, group: GroupId) -> Result<Self, StateError> {
        let row = store.view().get(Family::State, row_keys::APPLIED)?;
        let applied: Option<AppliedRow> = row.map(|row| rows::decode(Family::State, &row)).transpose()?;
        let (position, time) = match applied {
            Some(row) => (Some(row.position), row.time),
            None => (None, HybridTime(0)),
        };
        let (shard, hint): (Option<ShardRow>, Arc<RangeHint>) =
            (paging::read(&store.view(), Family::State, row_keys::SHARD)?, Arc::default());
        hint.note(shard.and_then(|shard| shard.range).as_deref());
        Ok(Machine { store: Arc::new(store), group, hint, position, time, stopped: None, rows_changed: 0 })
    }

    /// The group whose log is applied here.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The last applied entry.
    pub fn position(&self) -> Option<&LogPosition> {
        self.position.as_ref()
    }

    /// The time of the last command. The leader stamps the next one later.
    pub fn time(&self) -> HybridTime {
        self.time
    }

    /// How many rows the last entry has changed.
    pub fn rows_changed(&self) -> usize {
        self.rows_changed
    }

    /// Returns a handle for queries, for any thread.
    pub fn reader(&self) -> Reader<S> {
        Reader { store: self.store.clone(), group: self.group, hint: self.hint.clone() }
    }

    /// The store, for checkpoints and tests.
    pub fn store(&self) -> &Arc<S> {
        &self.store
    }

    /// Returns the split that an entry makes of this shard. The new replica must be made first, from a copy of the rows that
    /// applies the same entry.
    pub fn child_of<'a>(&self, mutations: &'a [Mutation]) -> Result<Option<&'a Split>, StateError> {
        let Some(split) = ranges::split::of_entry(mutations) else { return Ok(None) };
        Ok(self.reader().part()?.range.filter(|range| range.splits_at(&split.at)).map(|_| split))
    }

    /// Applies the mutations of one entry in their order, in one atomic batch with the position,
    /// and returns an outcome for each. An error is final: the replica must stop.
    ///
    /// # Panics
    /// If `at` is not after the last applied entry.
    pub fn apply(
        &mut self,
        at: LogPosition,
        now: HybridTime,
        mutations: &[Mutation],
    ) -> Result<Vec<Outcome>, StateError> {
        self.apply_at_pace(None, at, now, mutations)
    }

    /// As [`Machine::apply`], for whoever cannot wait: an entry that would change more than `rows_max` rows fails with
    /// [`StateError::Large`], one that needs rows from a disk with [`StateError::Stalled`], and nothing has happened.
    ///
    /// # Panics
    /// If `at` is not after the last applied entry.
    pub fn apply_within(
        &mut self,
        rows_max: usize,
        at: LogPosition,
        now: HybridTime,
        mutations: &[Mutation],
    ) -> Result<Vec<Outcome>, StateError> {
        self.apply_at_pace(Some(rows_max), at, now, mutations)
    }

    fn apply_at_pace(
        &mut self,
        rows_max: Option<usize>,
        at: LogPosition,
        now: HybridTime,
        mutations: &[Mutation],
    ) -> Result<Vec<Outcome>, StateError> {
        // A new leader's clock may be behind the last one's: time still moves on.
        let now = now.max(self.time.next());
        let gap_ms = now.millis() - self.time.millis();
        let jumped = self.time != HybridTime(0) && gap_ms > TIME_GAP_MS_MAX;
        let group = self.group;
        self.advance(rows_max, at, now, |apply| {
            if jumped && apply.holds_expiry()? {
                let hours = gap_ms / 3_600_000;
                tracing::error!(event = "time_gap", %group, hours, "time jumped: nothing expires for as long, until `plinth clock confirm`");
                apply.hold_expiry(gap_ms);
            }
            apply.note_gap(gap_ms);
            apply.remember_gap(gap_ms);
            // No remembered outcome may stand in for it: the new shard is made before the entry is applied here.
            if let Some(split) = ranges::split::of_entry(mutations) {
                return Ok(vec![apply.split(split)?]);
            }
            let outcomes = mutations.iter().map(|mutation| apply.decide(mutation)).collect::<Result<_, _>>()?;
            apply.forget_expired(mutations.len())?;
            Ok(outcomes)
        })
    }

    /// Passes over an entry without commands.
    pub fn apply_blank(&mut self, at: LogPosition) -> Result<(), StateError> {
        self.advance(None, at, self.time, |_| Ok(()))
    }

    /// Records a Raft membership, in the caller's own bytes, with the entry that carries it.
    pub fn apply_membership(&mut self, at: LogPosition, membership: &[u8]) -> Result<(), StateError> {
        self.advance(None, at, self.time, |apply| {
            apply.batch.put(Family::State, row_keys::MEMBERSHIP.to_vec(), membership.to_vec());
            Ok(())
        })
    }

    fn advance<R>(
        &mut self,
        rows_max: Option<usize>,
        at: LogPosition,
        now: HybridTime,
        body: impl FnOnce(&mut Apply<'_, OwnRows<S::View<'_>>>) -> Result<R, StateError>,
    ) -> Result<R, StateError> {
        if let Some(reason) = &self.stopped {
            return Err(StateError::Stopped(reason.clone()));
        }
        assert!(
            self.position.as_ref().is_none_or(|last| last.index < at.index),
            "entry {at:?} is not after the applied one {:?}",
            self.position
        );
        let done = self.commit(rows_max, &at, now, body);
        match &done {
            Ok((_, rows)) => (self.position, self.time, self.rows_changed) = (Some(at), now, *rows),
            Err(StateError::Stalled | StateError::Large(_)) => {}
            Err(error) => self.stopped = Some(error.to_string()),
        }
        done.map(|(result, _)| result)
    }

    fn commit<R>(
        &self,
        rows_max: Option<usize>,
        at: &LogPosition,
        now: HybridTime,
        body: impl FnOnce(&mut Apply<'_, OwnRows<S::View<'_>>>) -> Result<R, StateError>,
    ) -> Result<(R, usize), StateError> {
        let view = if rows_max.is_some() { self.store.view_in_memory() } else { self.store.view() };
        let view = self.hint.own_rows(view)?;
        let mut apply = Apply::begin(&view, self.group, at.index, now)?;
        let result = body(&mut apply)?;
        apply.note_map_changes()?;
        if apply.shard.record.range != apply.shard_before.range {
            self.hint.note(apply.shard.record.range.as_deref());
        }
        let mut batch: Batch = apply.finish();
        let applied = AppliedRow { position: at.clone(), time: now };
        // The injected fault forgets the position of every other entry.
        if !(injected(InjectedFault::ApplyWithoutIndex) && at.index.is_multiple_of(2)) {
            batch.put(Family::State, row_keys::APPLIED.to_vec(), rows::encode(&applied));
        }
        drop(view);
        if let Some(rows_max) = rows_max.filter(|max| batch.rows() > *max) {
            return Err(StateError::Large(rows_max));
        }
        self.store.write(&batch)?;
        Ok((result, batch.rows()))
    }

    /// Answers a query from the state after the last applied entry.
    pub fn query(&self, query: &Query) -> Result<Reply, Failure> {
        self.reader().query(query)
    }

    /// Makes everything applied so far survive a crash, and returns the position up to which the
    /// log may be purged.
    pub fn flush(&self) -> Result<Option<LogPosition>, StateError> {
        self.reader().flush()
    }
}

/// A handle on a replica's rows for reading, cheap to clone. Each call sees the state after some
/// entry, never the middle of one.
pub struct Reader<S: Store> {
    store: Arc<S>,
    group: GroupId,
    hint: Arc<RangeHint>,
}

impl<S: Store> Clone for Reader<S> {
    fn clone(&self) -> Self {
        Reader { store: self.store.clone(), group: self.group, hint: self.hint.clone() }
    }
}

impl<S: Store> Reader<S> {
    /// Answers a query from the state after the last applied entry.
    pub fn query(&self, query: &Query) -> Result<Reply, Failure> {
        query::answer(&self.own_rows()?, self.group, query)
    }

    /// Answers a query in wire form: `Reply`'s bytes. Listings are copied row by row without being
    /// taken apart, and end early once `is_late` says so.
    pub fn query_encoded(&self, query: &Query, is_late: &dyn Fn() -> bool, out: &mut Vec<u8>) -> Result<(), Failure> {
        query::answer_encoded(&self.own_rows()?, self.group, query, is_late, out)
    }

    fn own_rows(&self) -> Result<OwnRows<S::View<'_>>, StateError> {
        self.hint.own_rows(self.store.view())
    }

    /// The shard's part of the keys.
    pub fn part(&self) -> Result<ShardPart, StateError> {
        let shard: Option<ShardRow> = paging::read(&self.store.view(), Family::State, row_keys::SHARD)?;
        let part =
            |shard: ShardRow| ShardPart { range: shard.range.map(|range| *range), is_trimming: shard.trim.is_some() };
        Ok(shard.map(part).unwrap_or_default())
    }

    /// The last shard that was split from this one. No earlier answer was given by a narrower range.
    pub fn child(&self) -> Option<GroupId> {
        Some(GroupId(self.hint.child.load(Ordering::SeqCst))).filter(|child| child.0 != 0)
    }

    /// The shards in the order of their ranges, from the system group's rows.
    pub fn shards(&self) -> Result<Vec<ShardRecord>, StateError> {
        query::shards(&self.store.view())
    }

    /// All sets of metadata nodes, from the system group's rows; none before its founding.
    pub fn sets(&self) -> Result<Vec<plinth_protocol::cluster::sets::MetaSet>, StateError> {
        let header: Option<MapHeader> = paging::read(&self.store.view(), Family::Registry, &row_keys::header())?;
        Ok(header.map_or(Vec::new(), |map| plinth_protocol::cluster::sets::all_sets(&map.voters, &map.sets)))
    }

    /// Whether another reader or a machine keeps the database open.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.store) > 1
    }

    /// Estimates the bytes of the rows in a shard's range.
    pub fn row_bytes(&self, range: &ShardRange) -> Result<u64, StateError> {
        Ok(ranges::middle::weights(&self.own_rows()?, range)?.into_values().fold(0, u64::saturating_add))
    }

    /// Returns a place that halves them, if there is one. It may read all keys of a bucket.
    pub fn middle(&self, range: &ShardRange) -> Result<Option<ShardStart>, StateError> {
        Ok(ranges::middle::middle(&self.own_rows()?, range)?.filter(|at| range.splits_at(at)))
    }

    /// Returns the last place up to a key at which a shard can be split.
    pub fn place(&self, bucket: BucketId, key: &str) -> Result<ShardStart, StateError> {
        ranges::middle::place(&self.store.view(), bucket, key)
    }

    /// Returns the rows as they stand, those of the other half of a split among them.
    pub(crate) fn view(&self) -> S::View<'_> {
        self.store.view()
    }

    /// What a shard's leader has to see to.
    pub fn background(&self) -> Result<Background, StateError> {
        let row = self.store.view().get(Family::State, row_keys::SHARD)?;
        let shard: Option<ShardRow> = row.map(|row| rows::decode(Family::State, &row)).transpose()?;
        Ok(Background {
            rules: shard.as_ref().and_then(|row| row.rules).unwrap_or(0),
            discards: shard.as_ref().and_then(|row| row.discards).unwrap_or(0),
            has_garbage: shard.as_ref().is_some_and(|row| {
                row.deferred_deletes > 0 || row.safe_point.as_ref().is_some_and(|point| point.holds > 0)
            }),
            moves: shard.as_ref().and_then(|row| row.moves).unwrap_or(0),
            fence: shard.as_ref().map_or(WriterId(0), |row| row.fence),
            is_indexed: shard.as_ref().is_some_and(|row| row.is_indexed == Some(true)),
            searches: shard.is_some_and(|row| row.searches),
        })
    }

    /// Returns the writer below which all were handed out at least so many milliseconds ago, from the system group's
    /// rows. Those below `known` are passed over: they are known to be that old.
    ///
    /// It goes by the time of the last entry that was applied here, so a replica that is behind answers with an earlier
    /// writer, never with a later one. A jump of time that nobody has confirmed makes no writer old.
    pub fn writers_older_than(&self, age_ms: u64, known: WriterId) -> Result<WriterId, StateError> {
        let view = self.store.view();
        let header = view.get(Family::Registry, &row_keys::header())?;
        let header: Option<MapHeader> = header.map(|row| rows::decode(Family::Registry, &row)).transpose()?;
        let Some(next) = header.map(|header| header.next_writer).filter(|next| *next > known) else {
            return Ok(known);
        };
        let shard = view.get(Family::State, row_keys::SHARD)?;
        let shard: Option<ShardRow> = shard.map(|row| rows::decode(Family::State, &row)).transpose()?;
        let held_ms = shard.and_then(|shard| shard.expiry_held_ms).unwrap_or(0);
        let latest = applied_of(|key| view.get(Family::State, key))?.time.before(held_ms).before(age_ms);
        let range = KeyRange { start: row_keys::writer(known), end: Some(row_keys::writer(next)) };
        let mut cursor = view.cursor(Family::Registry, &range)?;
        while let Some((place, row)) = cursor.item() {
            let row: WriterRow = rows::decode(Family::Registry, row)?;
            if row.at > latest {
                return row_keys::parse_writer(place).map_err(rows::unreadable(Family::Registry));
            }
            cursor.step()?;
        }
        Ok(next)
    }

    /// Returns the last note that a leader has made about the group's time.
    pub fn clock_note(&self) -> Result<Option<plinth_protocol::cluster::calendar::ClockNote>, StateError> {
        let shard: Option<ShardRow> = paging::read(&self.store.view(), Family::State, row_keys::SHARD)?;
        Ok(shard.and_then(|shard| shard.clock).map(|clock| clock.note))
    }

    /// Returns whether the archive is to be trimmed, or a backup agent dropped, at the group's present time.
    pub fn has_archive_work(&self, now: impl FnOnce() -> HybridTime) -> Result<bool, StateError> {
        crate::backup::grants::has_work(&self.store.view(), now)
    }

    /// The moves of slots that a shard has settled.
    pub fn settled_moves(&self) -> Result<Option<u64>, StateError> {
        let shard: Option<ShardRow> = paging::read(&self.store.view(), Family::State, row_keys::SHARD)?;
        Ok(shard.and_then(|shard| shard.settled))
    }

    /// Returns those of these placement groups that no row of this shard refers to, and that it has sealed if that is asked.
    pub fn unused_groups(&self, groups: &[PgId], sealed: bool) -> Result<Vec<PgId>, StateError> {
        crate::repair::empty_groups::unused(&self.own_rows()?, groups, sealed)
    }

    /// Removes from `rebuilt` the slots in which a stripe of this shard lacks a fragment, or may lack one.
    pub fn keep_rebuilt(&self, rebuilt: &mut crate::repair::rebuilt::Rebuilt) -> Result<(), StateError> {
        rebuilt.check_shard(&self.own_rows()?)
    }

    /// The cluster's feature level, from the system group's rows; 0 before its founding.
    pub fn feature_level(&self) -> Result<u32, StateError> {
        let row = self.store.view().get(Family::Registry, &row_keys::header())?;
        let header: Option<MapHeader> = row.map(|row| rows::decode(Family::Registry, &row)).transpose()?;
        Ok(header.map_or(0, |header| header.feature_level))
    }

    /// Returns a row of the system group's registry, if it can be read.
    pub fn registry_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.store.view().get(Family::Registry, key).ok().flatten()
    }

    /// How far the rows have come.
    pub fn applied(&self) -> Result<Applied, StateError> {
        let view = self.store.view();
        applied_of(|key| view.get(Family::State, key))
    }

    /// How far the rows would have come after a crash at this moment.
    pub fn flushed(&self) -> Result<Applied, StateError> {
        applied_of(|key| self.store.get_flushed(Family::State, key))
    }

    /// Makes everything applied so far survive a crash, and returns the position up to which the
    /// log may be purged.
    pub fn flush(&self) -> Result<Option<LogPosition>, StateError> {
        let before = self.applied()?.position;
        self.store.flush()?;
        Ok(before)
    }

    /// Writes a durable copy of the rows into a new folder, and tells which state it holds. Entries
    /// may be applied meanwhile.
    pub fn checkpoint(&self, folder: &Path) -> Result<Applied, StateError> {
        self.store.checkpoint(folder)?;
        applied_of(|key| self.store.get_in_checkpoint(folder, Family::State, key))
    }

    /// Calls `look` with the key and the value of every row of a family, in order.
    pub fn each_row(&self, family: Family, mut look: impl FnMut(&[u8], &[u8])) -> Result<(), StateError> {
        let view = self.store.view();
        let mut cursor = view.cursor(family, &KeyRange::default())?;
        while let Some((key, row)) = cursor.item() {
            look(key, row);
            cursor.step()?;
        }
        Ok(())
    }

    /// Reads all rows from the device and compares them with their checksums.
    pub fn verify(&self) -> Result<(), StateError> {
        self.store.verify()
    }

    /// Returns whether the index of stripes agrees with the objects and parts. It reads all of them.
    pub fn index_equals_rows(&self) -> Result<bool, StateError> {
        crate::census::index_equals_rows(&self.own_rows()?)
    }

    /// The store itself.
    pub fn store(&self) -> &Arc<S> {
        &self.store
    }
}

fn applied_of(get: impl Fn(&[u8]) -> Result<Option<Vec<u8>>, StateError>) -> Result<Applied, StateError> {
    let row: Option<AppliedRow> = get(row_keys::APPLIED)?.map(|row| rows::decode(Family::State, &row)).transpose()?;
    let membership = get(row_keys::MEMBERSHIP)?.map(Bytes::from);
    Ok(match row {
        Some(row) => Applied { position: Some(row.position), membership, time: row.time },
        None => Applied { position: None, membership, time: HybridTime(0) },
    })
}
