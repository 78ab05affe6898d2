//! The cache, write buffers and background threads that the databases of a process share.
//!
//! Above 7/8 of the bound on write buffers, RocksDB flushes the database of each write, however little that holds. So the bound
//! grows with the databases, and the largest ones are flushed before it is reached.

use crate::store::Family;
use librocksdb_sys as ffi;
use rocksdb::{AsColumnFamilyRef, AsRawPtr, Cache, DB, Env, WriteBufferManager, properties};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// Default bytes of cached blocks, over all databases that share a [`RocksMemory`].
pub const CACHE_BYTES: usize = 64 << 20;
/// Default bytes of rows not yet flushed, over all databases that share a [`RocksMemory`].
pub const WRITE_BUFFERS_BYTES: usize = 64 << 20;
/// Leaves it to the cache to learn how large its entries are.
const ENTRY_BYTES_UNKNOWN: usize = 0;
/// What each database adds to the bound for its filters, and for the first block of each family.
const OVERHEAD_BYTES: usize = 1 << 20;
/// The unflushed rows that each database may have on average, as far as the node's memory allows.
const ROWS_BYTES: usize = 4 << 20;
/// The most databases that share a thread that flushes, or one that compacts.
const DATABASES_PER_THREAD: usize = 32;
/// Compactions may keep one in so many processors busy.
const PROCESSORS_PER_THREAD: usize = 4;
/// Written bytes between two looks at the write buffers.
const LOOK_EVERY_BYTES: usize = 256 << 10;

/// Cache and write buffers that the databases of a process share. Cheap to clone.
#[derive(Clone)]
pub struct RocksMemory {
    pub(super) cache: Cache,
    pub(super) buffers: WriteBufferManager,
    rows_bytes_max: usize,
    open: Arc<Mutex<Vec<Arc<DB>>>>,
    written_bytes: Arc<AtomicUsize>,
}

/// Returns how many threads compact the databases of a process. As many flush them. A database uses one of each at a time.
fn compaction_threads(databases: usize, processors: usize) -> usize {
    compaction_threads_for(processors).min(databases).max(databases.div_ceil(DATABASES_PER_THREAD))
}

/// Returns how many threads the compactions get on a machine with so many processors, if it has as many databases.
pub fn compaction_threads_for(processors: usize) -> usize {
    (processors / PROCESSORS_PER_THREAD).max(1)
}

impl RocksMemory {
    /// Makes a cache and a bound for unflushed rows, in bytes. Few databases use no more than [`WRITE_BUFFERS_BYTES`] of that.
    pub fn new(cache_bytes: usize, rows_bytes_max: usize) -> Self {
        RocksMemory {
            // Reads take no lock. What was read twice outlives what flushes and compactions leave there; bodies that
            // stand apart go first. RocksDB's header allows no blob cache of this kind, but their keys are of the one
            // form that it needs, and its own stress test runs it so.
            cache: Cache::new_hyper_clock_cache(cache_bytes, ENTRY_BYTES_UNKNOWN),
            buffers: WriteBufferManager::new_write_buffer_manager(rows_bytes_max, false),
            rows_bytes_max,
            open: Arc::default(),
            written_bytes: Arc::default(),
        }
    }

    pub(super) fn join(&self, db: &Arc<DB>) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.push(db.clone());
        self.resize(open.len());
        let threads = compaction_threads(open.len(), plinth_env::processors()) as i32;
        if threads > 1
            && let Ok(mut of_process) = Env::new()
        {
            of_process.set_high_priority_background_threads(threads);
            of_process.set_low_priority_background_threads(threads);
        }
    }

    pub(super) fn leave(&self, db: &Arc<DB>) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|other| !Arc::ptr_eq(other, db));
        self.resize(open.len());
    }

    fn resize(&self, databases: usize) {
        let rows = (databases * ROWS_BYTES).max(WRITE_BUFFERS_BYTES).min(self.rows_bytes_max);
        self.buffers.set_buffer_size(rows + databases * OVERHEAD_BYTES);
    }

    /// Begins to flush the largest databases while the write buffers take more than 3/4 of their bound. It never waits.
    pub(super) fn make_room(&self, write_bytes: usize) {
        if self.written_bytes.fetch_add(write_bytes, Ordering::Relaxed) % LOOK_EVERY_BYTES + write_bytes
            < LOOK_EVERY_BYTES
        {
            return;
        }
        let bytes_max = self.buffers.get_buffer_size() / 4 * 3;
        let Some(open) = self.open.try_lock().ok().filter(|_| self.buffers.get_usage() > bytes_max) else { return };
        // The manager's own figure includes the buffers that are being flushed.
        let mut sizes = Vec::from_iter(open.iter().map(|db| (active_bytes(db), db)));
        sizes.sort_unstable_by_key(|(bytes, _)| *bytes);
        while sizes.iter().map(|(bytes, _)| bytes).sum::<usize>() > bytes_max
            && let Some((_, largest)) = sizes.pop()
        {
            begin_flush(largest);
        }
    }
}

impl Default for RocksMemory {
    fn default() -> Self {
        RocksMemory::new(CACHE_BYTES, WRITE_BUFFERS_BYTES)
    }
}

fn families(db: &DB) -> [&rocksdb::ColumnFamily; crate::store::FAMILIES] {
    Family::ALL.map(|family| db.cf_handle(family.name()).expect("all families were opened with the database"))
}

fn active_bytes(db: &DB) -> usize {
    let bytes = |family| db.property_int_value_cf(family, properties::CUR_SIZE_ACTIVE_MEM_TABLE).ok().flatten();
    families(db).into_iter().filter_map(bytes).sum::<u64>() as usize
}

/// An error is left to the database's next write, which meets it too.
fn begin_flush(db: &DB) {
    let (mut handles, mut error) = (families(db).map(|family| family.inner()), std::ptr::null_mut());
    // SAFETY: the database and its families are open while `db` is borrowed. The options and the error are freed once.
    unsafe {
        let options = ffi::rocksdb_flushoptions_create();
        ffi::rocksdb_flushoptions_set_wait(options, 0);
        ffi::rocksdb_flushoptions_set_allow_write_stall(options, 1);
        ffi::rocksdb_flush_cfs(db.as_raw_ptr(), options, handles.as_mut_ptr(), handles.len() as i32, &mut error);
        ffi::rocksdb_flushoptions_destroy(options);
        ffi::rocksdb_free(error.cast());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Batch, RocksStore, Store, patiently};

    #[test]
    fn threads_follow_the_processors_as_far_as_there_are_databases() {
        let machines = [(9, 2), (9, 32), (3, 64), (128, 2), (128, 64)];
        assert_eq!(machines.map(|(databases, processors)| compaction_threads(databases, processors)), [1, 8, 3, 4, 16]);
    }

    #[test]
    fn the_largest_database_is_flushed_and_not_the_one_that_is_written() {
        let (folder, memory) = (tempfile::tempdir().unwrap(), RocksMemory::new(1 << 20, 14 << 20));
        let [large, small] =
            ["large", "small"].map(|name| RocksStore::open(&folder.path().join(name), &memory).unwrap());
        for (store, rows) in [(&large, 1000u32), (&small, 450)] {
            for number in 0..rows {
                let mut batch = Batch::new();
                batch.put(Family::Bodies, number.to_be_bytes().into(), vec![1; 10 << 10]);
                patiently(&|| false, || store.write(&batch)).unwrap();
            }
        }
        assert!(active_bytes(&large.db) < 1 << 20 && active_bytes(&small.db) > 4 << 20);
    }
}
