//! Simulated disks, with latency and faults. Their contents survive a crash of their machine.

use crate::rotating::{Counts, Spinning};
use crate::run_log::Trace;
use plinth_journal::sim::{SeededRng, SimFaults};
use plinth_journal::{
    Action, Area, Completion, Disk, Disks, JournalError, Operation, Recovery, SegmentIndex, SimDisk, Waker,
};
use plinth_meta::{Files, SimFiles};
use plinth_protocol::storage::DeviceClass;
use plinth_storage::{Answer, Engine, EngineOptions, Opened, Place, Responder};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Where each machine has its files.
pub const FOLDER: &str = "/plinth";

/// Most segments of a simulated disk.
const SEGMENTS_MAX: u32 = 64;

/// The file that stands in a disk's folder for all that the disk holds.
const MARK: &str = "disk";

/// How fast a disk is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Speed {
    /// Time of an operation without its bytes.
    pub operation: Duration,
    /// Bytes a second.
    pub bytes_per_second: u64,
    /// What its node takes it for.
    pub class: DeviceClass,
    /// Whether the model of a rotating drive decides the times instead. A crash then tears no write.
    pub spins: bool,
}

impl Speed {
    /// A hard disk: 8 ms and 150 MB/s.
    pub const HARD_DISK: Speed = Speed {
        operation: Duration::from_millis(8),
        bytes_per_second: 150_000_000,
        class: DeviceClass::Hdd,
        spins: false,
    };
    /// The model of a rotating drive.
    pub const ROTATING: Speed = Speed { spins: true, ..Speed::HARD_DISK };
    /// A flash disk: 0.1 ms and 2 GB/s.
    pub const FLASH: Speed = Speed {
        operation: Duration::from_micros(100),
        bytes_per_second: 2_000_000_000,
        class: DeviceClass::Nvme,
        spins: false,
    };

    /// Returns the time of an operation; one that goes on where the last one ended takes that of its bytes alone.
    fn time_of(&self, operation: Option<&Extent>, last: Option<&Extent>) -> Duration {
        let bytes = operation.map_or(0, |extent| extent.bytes);
        let goes_on = operation.zip(last).is_some_and(|(next, last)| last.reaches(next));
        let start = if goes_on { Duration::ZERO } else { self.operation };
        start + Duration::from_micros(bytes * 1_000_000 / self.bytes_per_second)
    }
}

/// What an operation reads or writes.
#[derive(Debug, Clone, Copy)]
struct Extent {
    area: Area,
    offset: u64,
    bytes: u64,
}

impl Extent {
    fn of(action: &Action) -> Option<Extent> {
        let (area, offset, bytes) = match action {
            Action::Write { area, offset, parts, .. } => (area, offset, parts.iter().map(bytes::Bytes::len).sum()),
            Action::Read { area, offset, buffer } => (area, offset, buffer.len()),
            Action::Sync { .. } | Action::Create { .. } | Action::Remove { .. } => return None,
        };
        Some(Extent { area: *area, offset: *offset, bytes: bytes as u64 })
    }

    /// Whether `next` begins at the end of this one, or so near that a disk has read it already.
    fn reaches(&self, next: &Extent) -> bool {
        let end = self.offset + self.bytes;
        self.area == next.area && (end..=end + READ_AHEAD_BYTES).contains(&next.offset)
    }
}

/// How far ahead a disk reads by itself.
const READ_AHEAD_BYTES: u64 = 128 << 10;

/// What is wrong with the disks of a machine, until it ends or the process does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ailment {
    /// Each operation takes 50 times as long.
    Slow,
    /// No further segment fits.
    Full,
    /// One read in ten fails.
    ReadErrors,
    /// One write or sync in ten fails.
    WriteErrors,
    /// No operation ends, and none fails.
    Hung,
}

/// By how much an operation of a slow disk takes longer.
const SLOWER: u32 = 50;
/// Operations that fail on a sick disk, per million.
const ERRORS: u32 = 100_000;

/// What a disk is made of; it stays when the machine crashes.
struct Medium {
    disk: SimDisk,
    is_open: bool,
    is_slow: bool,
    is_hung: bool,
    /// Whether writes may be on their way.
    is_writing: bool,
}

impl Medium {
    /// Makes the disk as it is without any ailment, then sick.
    fn set_ailment(&mut self, ailment: Option<Ailment>) {
        let faults = match ailment {
            Some(Ailment::ReadErrors) => SimFaults { read_error: ERRORS, ..SimFaults::default() },
            Some(Ailment::WriteErrors) => SimFaults { write_error: ERRORS, sync_error: ERRORS, ..SimFaults::default() },
            _ => SimFaults::default(),
        };
        self.disk.set_faults(faults);
        self.is_slow = ailment == Some(Ailment::Slow);
        self.is_hung = ailment == Some(Ailment::Hung);
        let segments = self.disk.segments().len() as u32;
        self.disk.set_segments_max(if ailment == Some(Ailment::Full) { segments } else { SEGMENTS_MAX });
    }
}

/// The disks of one simulated machine, by folder. Clones are the same disks.
#[derive(Clone)]
pub struct SimDisks {
    media: Arc<Mutex<BTreeMap<PathBuf, Arc<Mutex<Medium>>>>>,
    /// Show which folders hold a disk.
    files: Arc<SimFiles>,
    seed: u64,
    pub(crate) speed: Speed,
    trace: Trace,
    /// What those have done that spin.
    pub(crate) counts: Arc<Mutex<Counts>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SimDisks {
    /// Makes a machine without disks; those that it makes are this fast and draw their faults from the seed.
    pub fn new(files: Arc<SimFiles>, seed: u64, speed: Speed, trace: Trace) -> Self {
        SimDisks { media: Arc::default(), files, seed, speed, trace, counts: Arc::default() }
    }

    /// Cuts the power of all disks: of what is not durable yet any part survives.
    pub fn crash(&self) {
        self.each(|medium| medium.disk.crash());
    }

    /// Ends the process that uses the disks: they keep what they have taken.
    pub fn kill(&self) {
        self.each(|medium| medium.disk.kill());
    }

    /// Returns the folders of the storage disks, which lie directly in the machine's folder.
    pub(crate) fn folders(&self) -> Vec<PathBuf> {
        let is_storage = |folder: &&PathBuf| folder.parent() == Some(Path::new(FOLDER));
        lock(&self.media).keys().filter(is_storage).cloned().collect()
    }

    /// Returns a copy of each disk.
    pub(crate) fn image(&self) -> BTreeMap<PathBuf, SimDisk> {
        lock(&self.media).iter().map(|(folder, medium)| (folder.clone(), lock(medium).disk.clone())).collect()
    }

    /// Replaces the disks by earlier copies. One that was added since stays as it is.
    pub(crate) fn set_back(&self, image: BTreeMap<PathBuf, SimDisk>) {
        for (folder, disk) in image {
            if let Some(medium) = lock(&self.media).get(&folder) {
                lock(medium).disk = disk;
            }
        }
    }

    /// Destroys all disks.
    pub(crate) fn destroy(&self) {
        lock(&self.media).clear();
    }

    /// Whether a disk has taken a write that has not completed yet.
    pub(crate) fn are_writing(&self) -> bool {
        lock(&self.media).values().any(|medium| lock(medium).is_writing)
    }

    /// Whether the disks hang.
    pub(crate) fn are_hung(&self) -> bool {
        lock(&self.media).values().any(|medium| lock(medium).is_hung)
    }

    /// Has all disks suffer from this, and from nothing else.
    pub fn set_ailment(&self, ailment: Option<Ailment>) {
        self.each(|medium| medium.set_ailment(ailment));
    }

    /// Flips one bit in the frames of a fragment; `drawn` decides which.
    pub(crate) fn rot(&self, place: Place, drawn: u64) {
        let frames = place.payload_range();
        let offset = frames.start + (drawn >> 3) % (frames.end - frames.start);
        self.each(|medium| medium.disk.rot(Area::Segment(SegmentIndex(place.segment)), offset, drawn as u8));
    }

    fn each(&self, change: impl Fn(&mut Medium)) {
        for medium in lock(&self.media).values() {
            change(&mut lock(medium));
        }
    }

    /// Starts an engine on a copy of a storage node's disk, as a power cut at this moment would leave it at worst.
    ///
    /// # Panics
    /// If the folder holds no disk.
    pub fn engine_after_power_cut(&self, folder: &Path) -> Result<Recovered, JournalError> {
        let medium = lock(&self.media)[folder].clone();
        let mut copy = lock(&medium).disk.clone();
        copy.crash_with(&[]);
        copy.set_shuffle(false);
        let now = tokio::time::Instant::now().into_std();
        Engine::recover(now, Recovery::start(copy, None)?, EngineOptions::default())
    }

    /// Shows durably that a folder holds a disk.
    fn mark(&self, folder: &Path) -> io::Result<()> {
        self.files.create_folder(folder)?;
        self.files.write_at(&folder.join(MARK), 0, b"disk")?;
        self.files.sync_file(&folder.join(MARK))?;
        folder.ancestors().try_for_each(|above| self.files.sync_folder(above))
    }

    fn attach(&self, medium: Arc<Mutex<Medium>>) -> Result<Box<dyn Disk>, JournalError> {
        if std::mem::replace(&mut lock(&medium).is_open, true) {
            return Err(JournalError::Locked);
        }
        let (speed, trace) = (self.speed, self.trace.clone());
        let disk = Attached { medium, speed, trace, busy_until: None, last: None, in_flight: 0 };
        let clock = Box::new(|| tokio::time::Instant::now().into_std());
        Ok(if speed.spins {
            Box::new(Spinning::open(disk, SEGMENTS_MAX, clock, self.counts.clone()))
        } else {
            Box::new(disk)
        })
    }
}

impl Disks for SimDisks {
    fn open(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError> {
        let failed = |source| JournalError::Folder { what: format!("open {}", folder.display()), source };
        let medium = match self.files.read(&folder.join(MARK)).map_err(failed)? {
            Some(_) => lock(&self.media).get(folder).cloned(),
            None => None,
        };
        self.attach(medium.ok_or_else(|| failed(io::ErrorKind::NotFound.into()))?)
    }

    fn open_read_only(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError> {
        // It writes only what it is told to write.
        self.open(folder)
    }

    fn create(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError> {
        let failed = |source| JournalError::Folder { what: format!("make {}", folder.display()), source };
        if let Some(name) = self.files.list(folder).map_err(failed)?.pop() {
            return Err(JournalError::Occupied(name));
        }
        self.mark(folder).map_err(failed)?;
        let mut media = lock(&self.media);
        let seed = SeededRng::new(self.seed ^ media.len() as u64).draw();
        let disk = SimDisk::new(seed, SEGMENTS_MAX);
        let medium =
            Arc::new(Mutex::new(Medium { disk, is_open: false, is_slow: false, is_hung: false, is_writing: false }));
        media.insert(folder.to_owned(), medium.clone());
        drop(media);
        self.attach(medium)
    }
}

/// Says in a few words what a disk is to do.
fn describe(action: &Action) -> String {
    match action {
        Action::Write { area, offset, parts, .. } => {
            format!("write {area:?} {offset} {}", parts.iter().map(bytes::Bytes::len).sum::<usize>())
        }
        Action::Read { area, offset, buffer } => format!("read {area:?} {offset} {}", buffer.len()),
        Action::Sync { area } => format!("sync {area:?}"),
        Action::Create { segment, .. } => format!("create {segment:?}"),
        Action::Remove { segment } => format!("remove {segment:?}"),
    }
}

/// An engine that was started on a copy of a disk, to see what that holds.
pub type Recovered = Opened<Unasked, SimDisk>;

/// The responder of an engine that nobody asks anything.
pub struct Unasked;

impl Responder for Unasked {
    fn is_cancelled(&self) -> bool {
        true
    }

    fn reserve(&mut self, _: u64) -> bool {
        false
    }

    fn answer(self, _: Answer) {}
}

/// A disk in use. Dropping it frees the medium.
struct Attached {
    medium: Arc<Mutex<Medium>>,
    speed: Speed,
    trace: Trace,
    /// When what is in flight will have ended.
    busy_until: Option<Instant>,
    /// Where the last read or write was.
    last: Option<Extent>,
    in_flight: usize,
}

impl Disk for Attached {
    fn segments(&self) -> Vec<(SegmentIndex, u64)> {
        lock(&self.medium).disk.segments()
    }

    fn room(&self) -> usize {
        lock(&self.medium).disk.room()
    }

    fn submit(&mut self, operation: Operation) {
        let now = tokio::time::Instant::now().into_std();
        let start = self.busy_until.map_or(now, |until| until.max(now));
        let mut medium = lock(&self.medium);
        let slower = if medium.is_slow { SLOWER } else { 1 };
        let extent = Extent::of(&operation.action);
        self.busy_until = Some(start + self.speed.time_of(extent.as_ref(), self.last.as_ref()) * slower);
        self.last = extent.or(self.last);
        self.in_flight += 1;
        self.trace.note(format_args!("disk {}", describe(&operation.action)));
        medium.is_writing |= matches!(operation.action, Action::Write { .. });
        medium.disk.submit(operation);
    }

    /// Whoever waits in here, as recovery does, gets its answer at once: no simulated time passes inside a call.
    fn reap(&mut self, timeout: Option<Duration>, completions: &mut Vec<Completion>) {
        let now = tokio::time::Instant::now().into_std();
        let is_due = self.next_completion().is_some_and(|until| until <= now);
        if self.in_flight == 0 || (timeout == Some(Duration::ZERO) && !is_due) {
            return;
        }
        let before = completions.len();
        let mut medium = lock(&self.medium);
        medium.disk.reap(Some(Duration::ZERO), completions);
        self.in_flight -= completions.len() - before;
        medium.is_writing &= self.in_flight > 0;
        // What the disk has put off takes another moment.
        self.busy_until = (self.in_flight > 0).then(|| now + self.speed.operation);
    }

    fn waker(&self) -> Waker {
        // Nobody waits in `reap`.
        Waker::new(|| {})
    }

    fn next_completion(&self) -> Option<Instant> {
        self.busy_until.filter(|_| self.in_flight > 0 && !lock(&self.medium).is_hung)
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        let mut medium = lock(&self.medium);
        (medium.is_open, medium.is_writing) = (false, false);
    }
}
