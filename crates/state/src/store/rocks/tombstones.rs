//! Compacts the ranges that hold more tombstones than rows.
//!
//! A deleted row costs every later listing about a microsecond, until a compaction takes its tombstone to the lowest level.
//! RocksDB compacts by size, and tombstones are small, so it would keep them for days. Its trigger for files with many
//! deletions misses those in write buffers, and has no bound on its rate.
//!
//! Such ranges are found in two ways. A sample of the deleted keys is probed a few seconds later, so that no listing has to be
//! slow first. Cursors report the rest, such as the tombstones from before a restart.

use crate::store::{Family, KeyRange};
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, PerfContext, PerfMetric, ReadOptions};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// Tombstones from which a cursor's range is compacted. Fewer cost less than the rest of a request.
const TOMBSTONES_MIN: u64 = 1000;
/// Ranges of one database that wait. A further one is left to the next cursor that meets it.
const WAITING_MAX: usize = 16;
/// Shortest pause of a database after a compaction, each of which may flush all its families.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// The pause is so many times as long as the compaction, which thus takes at most a tenth of the time.
const PAUSE_FACTOR: u32 = 9;
/// One in so many deleted keys is probed. It is a prime, so that deletes which alternate between families are sampled in each.
const SAMPLE_EVERY: u64 = 997;
/// Sampled keys of one database that wait, each of about 1 KiB at most.
const SAMPLES_MAX: usize = 1024;
/// Delay of a probe, in which a mass delete can go on.
const PROBE_DELAY: Duration = Duration::from_secs(5);
/// Rows that a probe reads before it expects more tombstones than rows.
const PROBE_ROWS_MIN: u64 = 100;

thread_local! {
    /// RocksDB counts for each thread, and does so by default.
    static COUNTERS: PerfContext = PerfContext::default();
}

/// Returns how many tombstones all cursors of this thread have stepped over.
fn tombstones_of_thread() -> u64 {
    COUNTERS.with(|counters| counters.metric(PerfMetric::InternalDeleteSkippedCount))
}

/// Whether clients list a family. The queues have a trigger of their own.
fn is_listed(family: Family) -> bool {
    matches!(family, Family::Objects | Family::Versions)
}

/// The tombstones that one cursor has stepped over.
pub(super) struct Tally {
    family: Family,
    /// Contains all of them.
    range: KeyRange,
    tombstones: u64,
    moves: u64,
}

impl Tally {
    /// Begins to count for a cursor, if clients list its family.
    pub(super) fn new(family: Family, range: &KeyRange) -> Option<Self> {
        is_listed(family).then(|| Tally { family, range: range.clone(), tombstones: 0, moves: 0 })
    }

    /// Runs one move of the cursor: a seek to a key, or else a step.
    pub(super) fn count(&mut self, sought: Option<&[u8]>, advance: impl FnOnce()) {
        if let Some(key) = sought.filter(|_| self.tombstones == 0) {
            key.clone_into(&mut self.range.start);
        }
        let before = tombstones_of_thread();
        advance();
        self.tombstones += tombstones_of_thread().saturating_sub(before);
        self.moves += 1;
    }

    /// Returns the range to compact, if any, for a cursor that has stopped at a key or else at its end.
    pub(super) fn finish(self, stopped_at: Option<&[u8]>) -> Option<(Family, KeyRange)> {
        // A scan of a whole shard meets many tombstones too, but far more rows.
        if self.tombstones < TOMBSTONES_MIN.max(self.moves) {
            return None;
        }
        let range = KeyRange { start: self.range.start, end: stopped_at.map(<[u8]>::to_vec).or(self.range.end) };
        range.contains(&range.start).then_some((self.family, range))
    }
}

/// Walks from a deleted key for as long as tombstones outnumber rows. Returns that range, if it is worth a compaction.
fn probe(db: &DB, family: Family, key: Vec<u8>) -> Option<KeyRange> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let mut rows = db.raw_iterator_cf_opt(db.cf_handle(family.name())?, options);
    let mut tally = Tally::new(family, &KeyRange { start: key.clone(), end: None })?;
    tally.count(None, || rows.seek(&key));
    // The range ends at the last row that follows a tombstone.
    let (mut end, mut moves) = (rows.key().map(<[u8]>::to_vec), tally.moves);
    while rows.valid() && tally.moves < PROBE_ROWS_MIN.max(tally.tombstones).min(moves + PROBE_ROWS_MIN) {
        let before = tally.tombstones;
        tally.count(None, || rows.next());
        if tally.tombstones > before {
            (end, moves) = (rows.key().map(<[u8]>::to_vec), tally.moves);
        }
    }
    // An error is left to the next read, which meets it too.
    rows.status().ok()?;
    Tally { moves, ..tally }.finish(end.as_deref()).map(|(_, range)| range)
}

/// Compacts ranges of one database, one at a time, on a thread that starts with the first range or sample.
#[derive(Default)]
pub(super) struct Compactor {
    deletes: AtomicU64,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    /// Oldest first. A range stays while it is compacted, so that the listings of that time do not queue it again.
    waiting: Vec<(Family, KeyRange)>,
    samples: BTreeSet<(Family, Vec<u8>)>,
    thread: Option<JoinHandle<()>>,
    is_stopped: bool,
}

impl Queue {
    /// Adds a range, joined with those that it overlaps: the pages of one listing need one compaction.
    fn add(&mut self, family: Family, mut range: KeyRange) {
        let reaches = |one: &KeyRange, other: &KeyRange| one.end.as_ref().is_none_or(|end| *end >= other.start);
        while let Some(at) = self
            .waiting
            .iter()
            .position(|(of, other)| *of == family && reaches(&range, other) && reaches(other, &range))
        {
            let (_, other) = self.waiting.remove(at);
            let end = range.end.zip(other.end).map(|(one, other)| one.max(other));
            range = KeyRange { start: range.start.min(other.start), end };
        }
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push((family, range));
        }
    }
}

impl Compactor {
    /// Queues a range. It never waits for the database.
    pub(super) fn request(self: &Arc<Self>, db: &Arc<DB>, family: Family, range: KeyRange) {
        let mut queue = self.lock();
        queue.add(family, range);
        self.wake(db, queue);
    }

    /// Notes a deleted key. It never waits for the database.
    pub(super) fn note_delete(self: &Arc<Self>, db: &Arc<DB>, family: Family, key: &[u8]) {
        if is_listed(family) && (self.deletes.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(SAMPLE_EVERY) {
            let mut queue = self.lock();
            if queue.samples.len() < SAMPLES_MAX {
                queue.samples.insert((family, key.to_vec()));
            }
            self.wake(db, queue);
        }
    }

    fn wake(self: &Arc<Self>, db: &Arc<DB>, mut queue: MutexGuard<'_, Queue>) {
        if queue.thread.is_none() {
            let (compactor, db) = (Arc::clone(self), Arc::clone(db));
            // If the system has no thread now, the next request tries again.
            queue.thread = Builder::new().name("tombstones".into()).spawn(move || compactor.run(&db)).ok();
        }
        self.changed.notify_one();
    }

    /// Ends the thread, if there is one, so that the database can close. `cancel` must end a running compaction.
    pub(super) fn stop(&self, cancel: impl FnOnce()) {
        let mut queue = self.lock();
        queue.is_stopped = true;
        let Some(thread) = queue.thread.take() else { return };
        drop(queue);
        self.changed.notify_one();
        cancel();
        // A thread that has panicked has released the database too.
        drop(thread.join());
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a pause and then for a range, and probes the samples meanwhile. Returns nothing once it is stopped.
    fn next_after(&self, db: &DB, pause: Duration) -> Option<(Family, KeyRange)> {
        let paused = self.changed.wait_timeout_while(self.lock(), pause, |queue| !queue.is_stopped);
        let (mut queue, _) = paused.unwrap_or_else(PoisonError::into_inner);
        let has_no_range = |queue: &mut Queue| !queue.is_stopped && queue.waiting.is_empty();
        while has_no_range(&mut queue) {
            let woken = self.changed.wait_while(queue, |queue| has_no_range(queue) && queue.samples.is_empty());
            queue = woken.unwrap_or_else(PoisonError::into_inner);
            let delayed = self.changed.wait_timeout_while(queue, PROBE_DELAY, has_no_range);
            (queue, _) = delayed.unwrap_or_else(PoisonError::into_inner);
            let samples = std::mem::take(&mut queue.samples);
            drop(queue);
            self.probe_all(db, samples);
            queue = self.lock();
        }
        queue.waiting.first().filter(|_| !queue.is_stopped).cloned()
    }

    /// Queues the ranges that samples lead to. In the order of keys, one probe covers all samples of a range.
    fn probe_all(&self, db: &DB, samples: BTreeSet<(Family, Vec<u8>)>) {
        for (family, key) in samples {
            let queue = self.lock();
            let is_known = queue.waiting.iter().any(|(of, range)| *of == family && range.contains(&key));
            if queue.is_stopped || queue.waiting.len() == WAITING_MAX {
                return;
            }
            drop(queue);
            if !is_known && let Some(range) = probe(db, family, key) {
                self.lock().add(family, range);
            }
        }
    }

    // The clock only paces RocksDB, which the simulator does not run.
    #[allow(clippy::disallowed_methods)]
    fn run(&self, db: &DB) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // A file that overlaps no other is moved to the lowest level as it is, with its tombstones.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let mut pause = Duration::ZERO;
        while let Some(next) = self.next_after(db, pause) {
            let ((family, range), began) = (&next, Instant::now());
            let handle = db.cf_handle(family.name()).expect("all families were opened with the database");
            // It flushes first if a write buffer overlaps the range. An error is left to the next write, which meets it too.
            db.compact_range_cf_opt(handle, Some(&range.start), range.end.as_ref(), &options);
            self.lock().waiting.retain(|other| *other != next);
            pause = PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Batch, Cursor, Store, View};
    use crate::{RocksMemory, RocksStore, patiently};
    use std::ops::Range;

    fn key(number: u32) -> Vec<u8> {
        number.to_be_bytes().into()
    }

    fn range(numbers: Range<u32>) -> KeyRange {
        KeyRange { start: key(numbers.start), end: Some(key(numbers.end)) }
    }

    /// Writes the rows with these numbers, or deletes them.
    fn write(store: &RocksStore, family: Family, numbers: impl Iterator<Item = u32>, is_delete: bool) {
        for numbers in Vec::from_iter(numbers).chunks(1000) {
            let mut batch = Batch::new();
            for &number in numbers {
                if is_delete { batch.delete(family, key(number)) } else { batch.put(family, key(number), vec![1; 60]) }
            }
            patiently(&|| false, || store.write(&batch)).unwrap();
        }
    }

    /// Deletes rows without a sample of them, as if the node had restarted since.
    fn delete_unsampled(store: &RocksStore, family: Family, numbers: impl Iterator<Item = u32>) {
        let mut options = rocksdb::WriteOptions::default();
        options.disable_wal(true);
        numbers.for_each(|number| store.db.delete_cf_opt(store.family(family), key(number), &options).unwrap());
    }

    /// Returns the rows of a range, and the tombstones between them.
    fn list(store: &RocksStore, family: Family, numbers: Range<u32>) -> (u64, u64) {
        let (view, before, mut rows) = (store.view(), tombstones_of_thread(), 0);
        let mut cursor = view.cursor(family, &range(numbers)).unwrap();
        while cursor.item().is_some() {
            rows += 1;
            cursor.step().unwrap();
        }
        (rows, tombstones_of_thread() - before)
    }

    fn await_compactions(store: &RocksStore) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !store.compactor.lock().waiting.is_empty() {
            assert!(Instant::now() < deadline, "the range still waits");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn one_listing_after_a_mass_delete_rids_the_next_of_all_tombstones() {
        const KEYS: u32 = 100_000;
        // The tombstones are in a write buffer or in a file, and lie in one run or between the rows that stay.
        for (family, is_flushed, kept_every) in [(Family::Objects, false, KEYS), (Family::Versions, true, 100)] {
            let folder = tempfile::tempdir().unwrap();
            let store = RocksStore::open(folder.path(), &RocksMemory::default()).unwrap();
            write(&store, family, 0..KEYS, false);
            if is_flushed {
                store.flush().unwrap();
            }
            delete_unsampled(&store, family, (0..KEYS).filter(|number| !number.is_multiple_of(kept_every)));
            if is_flushed {
                store.flush().unwrap();
            }
            let kept = u64::from(KEYS / kept_every);
            assert_eq!(list(&store, family, 0..KEYS), (kept, u64::from(KEYS) - kept));
            await_compactions(&store);
            assert_eq!(list(&store, family, 0..KEYS), (kept, 0));
        }
    }

    #[test]
    fn a_mass_delete_is_compacted_before_any_listing() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), &RocksMemory::default()).unwrap();
        write(&store, Family::Objects, 0..60_000, false);
        write(&store, Family::Objects, 5000..55_000, true);
        // A plain iterator, since a cursor would ask for the compaction itself.
        let tombstones = || {
            let before = tombstones_of_thread();
            assert_eq!(
                store.db.iterator_cf(store.family(Family::Objects), rocksdb::IteratorMode::Start).count(),
                10_000
            );
            tombstones_of_thread() - before
        };
        let deadline = Instant::now() + Duration::from_secs(60);
        while tombstones() >= TOMBSTONES_MIN {
            assert!(Instant::now() < deadline, "{} tombstones are left", tombstones());
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    #[test]
    fn a_probe_finds_dense_tombstones_and_ends_behind_them() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), &RocksMemory::default()).unwrap();
        write(&store, Family::Objects, 0..30_000, false);
        let dense = (15_000..20_000u32).filter(|number| !number.is_multiple_of(10));
        delete_unsampled(&store, Family::Objects, (0..10_000).step_by(5).chain(dense).chain(28_000..30_000));
        let found = |number| probe(&store.db, Family::Objects, key(number));
        assert_eq!(found(5), None);
        assert_eq!(found(15_001), Some(range(15_001..20_000)));
        assert_eq!(found(28_500), Some(KeyRange { start: key(28_500), end: None }));
        assert_eq!(found(29_500), None);
    }

    #[test]
    fn few_or_sparse_tombstones_start_no_compaction() {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), &RocksMemory::default()).unwrap();
        write(&store, Family::Objects, 0..10_000, false);
        delete_unsampled(&store, Family::Objects, (0..10_000).step_by(5).chain(10_000..10_900));
        assert_eq!(list(&store, Family::Objects, 0..10_000), (8000, 2000));
        assert_eq!(list(&store, Family::Objects, 10_000..10_900), (0, 900));
        assert!(store.compactor.lock().thread.is_none());
    }

    #[test]
    fn a_range_waits_during_the_pause_and_the_database_still_closes() {
        let (folder, memory) = (tempfile::tempdir().unwrap(), RocksMemory::default());
        let store = RocksStore::open(folder.path(), &memory).unwrap();
        delete_unsampled(&store, Family::Objects, 0..2000);
        list(&store, Family::Objects, 0..2000);
        await_compactions(&store);
        delete_unsampled(&store, Family::Objects, 0..3000);
        for page in [0..1500, 1500..3000] {
            assert_eq!(list(&store, Family::Objects, page), (0, 1500));
        }
        assert_eq!(store.compactor.lock().waiting, [(Family::Objects, range(0..3000))]);
        drop(store);
        RocksStore::open(folder.path(), &memory).unwrap();
    }
}
