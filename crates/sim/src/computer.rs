//! A simulated machine: the disks, files and clock that outlast a node's process and a power failure.

use crate::disk::{FOLDER, SimDisks, Speed};
use crate::executor::Inline;
use crate::run_log::Trace;
use plinth_journal::Host;
use plinth_journal::sim::SeededRng;
use plinth_meta::{Env, Fate, Files, SimFiles};
use plinth_state::{AppliedBatch, Database, Databases, MemoryDatabases, MemoryStore, StateError};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A wall clock that can be wrong, over one that is right.
#[derive(Default)]
pub(crate) struct WrongClock {
    /// Milliseconds by which it is ahead.
    skew_ms: AtomicI64,
    /// How much it gains, in parts per million.
    drift_ppm: AtomicI64,
    /// Since when it has gained.
    since_ms: AtomicU64,
}

impl WrongClock {
    /// Sets it ahead by so many milliseconds, or behind.
    pub(crate) fn jump(&self, ms: i64) {
        self.skew_ms.store(ms, Ordering::Relaxed);
    }

    /// Has it gain, or lose, so many parts per million from now on.
    pub(crate) fn drift(&self, now_ms: u64, ppm: i64) {
        self.since_ms.store(now_ms, Ordering::Relaxed);
        self.drift_ppm.store(ppm, Ordering::Relaxed);
    }

    fn read(&self, now_ms: u64) -> u64 {
        let elapsed_ms = now_ms.saturating_sub(self.since_ms.load(Ordering::Relaxed)) as i64;
        let gained_ms = elapsed_ms.saturating_mul(self.drift_ppm.load(Ordering::Relaxed)) / 1_000_000;
        now_ms.saturating_add_signed(self.skew_ms.load(Ordering::Relaxed) + gained_ms)
    }
}

/// Opens databases in memory and lets the invariants look into them.
struct WatchedDatabases {
    databases: MemoryDatabases,
    open: Arc<Mutex<OpenRows>>,
    trace: Trace,
}

/// The open databases of a machine, by the folder of their replica.
type OpenRows = BTreeMap<PathBuf, MemoryStore>;

impl Databases for WatchedDatabases {
    fn open(&self, folder: &Path) -> Result<Database, StateError> {
        let database = self.databases.open(folder)?;
        if let (Database::Memory(rows), Some(replica)) = (&database, folder.parent()) {
            lock(&self.open).insert(replica.to_owned(), rows.clone());
        }
        Ok(database)
    }

    fn open_read_only(&self, folder: &Path) -> Result<Database, StateError> {
        self.databases.open_read_only(folder)
    }

    fn verify_checkpoint(&self, folder: &Path) -> Result<(), StateError> {
        self.databases.verify_checkpoint(folder)
    }

    fn note_applied(&self, applied: &AppliedBatch<'_>) {
        self.trace.follow(applied);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What stays of a node.
pub(crate) struct Machine {
    pub(crate) disks: SimDisks,
    pub(crate) clock: Arc<WrongClock>,
    files: Arc<SimFiles>,
    open: Arc<Mutex<OpenRows>>,
    starts: AtomicU64,
    pub(crate) trace: Trace,
}

/// What a stopped machine stores, as the image of a virtual machine has it.
pub struct Image {
    disks: BTreeMap<PathBuf, plinth_journal::sim::SimDisk>,
    files: plinth_meta::FilesImage,
}

impl Machine {
    pub(crate) fn new(seed: u64, speed: Speed, trace: Trace) -> Machine {
        let files = Arc::new(SimFiles::default());
        let made = files.create_folder(Path::new(FOLDER)).and_then(|()| files.sync_folder(Path::new("/")));
        made.expect("an empty file system takes a folder");
        Machine {
            disks: SimDisks::new(files.clone(), seed, speed, trace.clone()),
            clock: Arc::default(),
            files,
            open: Arc::default(),
            starts: AtomicU64::new(0),
            trace,
        }
    }

    pub(crate) fn host(&self) -> Host {
        Host { disks: Arc::new(self.disks.clone()), executor: Arc::new(Inline) }
    }

    /// Returns the world of a process on this machine; `now_ms` is the true time.
    pub(crate) fn env(&self, now_ms: &Arc<AtomicU64>) -> Env {
        let (now_ms, clock) = (now_ms.clone(), self.clock.clone());
        Env {
            clock: Arc::new(move || clock.read(now_ms.load(Ordering::Relaxed))),
            host: self.host(),
            files: self.files.clone(),
            databases: Arc::new(WatchedDatabases {
                databases: MemoryDatabases::new(self.files.clone()),
                open: self.open.clone(),
                trace: self.trace.clone(),
            }),
        }
    }

    /// Counts a start of the machine's process; returns how many there were before.
    pub(crate) fn count_start(&self) -> u64 {
        self.starts.fetch_add(1, Ordering::Relaxed)
    }

    /// Cuts the power: of what is not durable any part survives.
    pub(crate) fn lose_power(&self, rng: &mut SeededRng) {
        lock(&self.open).clear();
        self.disks.crash();
        self.files.crash(|| [Fate::Lost, Fate::Kept, Fate::Torn][rng.below(3) as usize]);
    }

    /// Returns a copy of all that the machine stores.
    pub(crate) fn image(&self) -> Image {
        Image { disks: self.disks.image(), files: self.files.image() }
    }

    /// Replaces all that the machine stores by an earlier copy.
    pub(crate) fn set_back(&self, image: Image) {
        self.disks.set_back(image.disks);
        self.files.set_back(image.files);
    }

    /// Ends the process: the machine keeps what it has taken.
    pub(crate) fn kill(&self) {
        lock(&self.open).clear();
        self.disks.kill();
    }

    /// Returns the rows of each running replica, by its folder.
    pub(crate) fn rows(&self) -> BTreeMap<PathBuf, MemoryStore> {
        let mut open = lock(&self.open);
        // The replica of a shard that has moved away is dropped with its folder.
        open.retain(|folder, _| self.files.list(folder).is_ok_and(|names| !names.is_empty()));
        open.clone()
    }
}
