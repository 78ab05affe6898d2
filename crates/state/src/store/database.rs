//! `Database`: a replica's store, either RocksDB or in memory. The code that starts the voter chooses which.

use super::memory::{MemoryCursor, MemoryView};
use super::rocks::{self, RocksCursor, RocksView};
use crate::store::file_system::Files;
use crate::{Batch, Cursor, Family, Fault, KeyRange, MemoryStore, RocksMemory, RocksStore, StateError, Store, View};
use plinth_protocol::meta::{Mutation, Outcome};
use plinth_protocol::{GroupId, HybridTime};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// How long a step waits for a database that asks for time before it is tried again.
const STALL_PAUSE: Duration = Duration::from_millis(5);

/// Takes a step; where the database asks for time, again a little later, unless `is_stopped`. Blocks the thread meanwhile.
pub fn patiently<R>(
    is_stopped: &dyn Fn() -> bool,
    mut step: impl FnMut() -> Result<R, StateError>,
) -> Result<R, StateError> {
    let (never, pause) = (Mutex::new(()), Condvar::new());
    loop {
        match step() {
            Err(StateError::Stalled) if !is_stopped() => {
                // The database has no event to wait for.
                let held = never.lock().unwrap_or_else(PoisonError::into_inner);
                drop(pause.wait_timeout(held, STALL_PAUSE));
            }
            taken => return taken,
        }
    }
}

/// Opens the databases of a process.
pub trait Databases: Send + Sync + 'static {
    /// Opens the database in a folder, or makes one there.
    fn open(&self, folder: &Path) -> Result<Database, StateError>;

    /// Opens the database in a folder, as its last flush has left it, to look at it. Nothing in the folder changes.
    fn open_read_only(&self, folder: &Path) -> Result<Database, StateError>;

    /// Compares all files of a folder that [`Store::checkpoint`] made with their checksums.
    fn verify_checkpoint(&self, folder: &Path) -> Result<(), StateError>;

    /// Is shown each batch of mutations that a replica has applied. The simulator compares them with models; nobody else
    /// looks.
    fn note_applied(&self, _applied: &AppliedBatch<'_>) {}
}

/// The mutations of one log entry, what they came to, and the rows after them.
pub struct AppliedBatch<'a> {
    /// The group whose log it is.
    pub group: GroupId,
    /// The entry's place in the log.
    pub index: u64,
    /// The time at which the entry was decided.
    pub time: HybridTime,
    /// The mutations in their order.
    pub mutations: &'a [Mutation],
    /// An outcome for each.
    pub outcomes: &'a [Outcome],
    /// The rows.
    pub rows: &'a Database,
}

/// The rows of one replica.
pub enum Database {
    /// In a folder of RocksDB.
    Rocks(RocksStore),
    /// In memory, with the last flush in a file.
    Memory(MemoryStore),
}

/// Opens databases of RocksDB that share cache and write buffers.
pub struct RocksDatabases {
    cache_bytes: usize,
    buffers_bytes: usize,
    /// Made with the first database: a process may have none.
    memory: OnceLock<RocksMemory>,
}

impl RocksDatabases {
    /// Bounds the cache and the rows not yet flushed, in bytes, over all databases.
    pub fn new(cache_bytes: usize, buffers_bytes: usize) -> Self {
        RocksDatabases { cache_bytes, buffers_bytes, memory: OnceLock::new() }
    }
}

impl Default for RocksDatabases {
    fn default() -> Self {
        RocksDatabases::new(rocks::CACHE_BYTES, rocks::WRITE_BUFFERS_BYTES)
    }
}

impl Databases for RocksDatabases {
    fn open(&self, folder: &Path) -> Result<Database, StateError> {
        let memory = self.memory.get_or_init(|| RocksMemory::new(self.cache_bytes, self.buffers_bytes));
        Ok(Database::Rocks(RocksStore::open(folder, memory)?))
    }

    fn open_read_only(&self, folder: &Path) -> Result<Database, StateError> {
        Ok(Database::Rocks(RocksStore::open_read_only(folder)?))
    }

    fn verify_checkpoint(&self, folder: &Path) -> Result<(), StateError> {
        RocksStore::verify_checkpoint(folder)
    }
}

/// Opens databases that live in memory, each with its last flush in a file.
pub struct MemoryDatabases {
    files: Arc<dyn Files>,
}

impl MemoryDatabases {
    /// Keeps flushes in these files.
    pub fn new(files: Arc<dyn Files>) -> Self {
        MemoryDatabases { files }
    }
}

impl Databases for MemoryDatabases {
    fn open(&self, folder: &Path) -> Result<Database, StateError> {
        Ok(Database::Memory(MemoryStore::open(self.files.clone(), folder)?))
    }

    fn open_read_only(&self, folder: &Path) -> Result<Database, StateError> {
        // Nothing is written before a flush.
        self.open(folder)
    }

    fn verify_checkpoint(&self, folder: &Path) -> Result<(), StateError> {
        MemoryStore::open(self.files.clone(), folder).map(drop)
    }
}

/// Calls the same method of either store.
macro_rules! either {
    ($kind:ident: $database:expr, $inner:ident => $call:expr) => {
        match $database {
            $kind::Rocks($inner) => $call,
            $kind::Memory($inner) => $call,
        }
    };
}

impl Database {
    /// Returns for how long, at least, [`patiently`] has been repeating a write.
    pub fn stalled_for(&self) -> Duration {
        match self {
            Database::Rocks(store) => STALL_PAUSE * store.stalls(),
            Database::Memory(_) => Duration::ZERO,
        }
    }

    /// Returns why the database should be used no longer, where that has shown.
    pub fn fault(&self) -> Option<&Fault> {
        match self {
            Database::Rocks(store) => store.fault(),
            Database::Memory(_) => None,
        }
    }
}

impl Store for Database {
    type View<'a> = DatabaseView<'a>;

    fn view(&self) -> DatabaseView<'_> {
        match self {
            Database::Rocks(store) => DatabaseView::Rocks(store.view()),
            Database::Memory(store) => DatabaseView::Memory(store.view()),
        }
    }

    fn view_in_memory(&self) -> DatabaseView<'_> {
        match self {
            Database::Rocks(store) => DatabaseView::Rocks(store.view_in_memory()),
            Database::Memory(store) => DatabaseView::Memory(store.view_in_memory()),
        }
    }

    fn write(&self, batch: &Batch) -> Result<(), StateError> {
        either!(Database: self, store => store.write(batch))
    }

    fn flush(&self) -> Result<(), StateError> {
        either!(Database: self, store => store.flush())
    }

    fn get_flushed(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        either!(Database: self, store => store.get_flushed(family, key))
    }

    fn checkpoint(&self, folder: &Path) -> Result<(), StateError> {
        either!(Database: self, store => store.checkpoint(folder))
    }

    fn get_in_checkpoint(&self, folder: &Path, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        either!(Database: self, store => store.get_in_checkpoint(folder, family, key))
    }

    fn verify(&self) -> Result<(), StateError> {
        either!(Database: self, store => store.verify())
    }
}

/// The rows of one moment.
pub enum DatabaseView<'a> {
    /// Of a [`RocksStore`].
    Rocks(RocksView<'a>),
    /// Of a [`MemoryStore`].
    Memory(MemoryView),
}

impl View for DatabaseView<'_> {
    type Cursor<'b>
        = DatabaseCursor<'b>
    where
        Self: 'b;

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        either!(DatabaseView: self, view => view.get(family, key))
    }

    fn cursor(&self, family: Family, range: &KeyRange) -> Result<DatabaseCursor<'_>, StateError> {
        Ok(match self {
            DatabaseView::Rocks(view) => DatabaseCursor::Rocks(view.cursor(family, range)?),
            DatabaseView::Memory(view) => DatabaseCursor::Memory(view.cursor(family, range)?),
        })
    }
}

/// A walk over one family's rows.
pub enum DatabaseCursor<'a> {
    /// Of a [`RocksStore`].
    Rocks(RocksCursor<'a>),
    /// Of a [`MemoryStore`].
    Memory(MemoryCursor<'a>),
}

impl Cursor for DatabaseCursor<'_> {
    fn item(&self) -> Option<(&[u8], &[u8])> {
        either!(DatabaseCursor: self, cursor => cursor.item())
    }

    fn step(&mut self) -> Result<(), StateError> {
        either!(DatabaseCursor: self, cursor => cursor.step())
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), StateError> {
        either!(DatabaseCursor: self, cursor => cursor.seek(key))
    }
}
