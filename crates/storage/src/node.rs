//! `StorageNode`: the async interface to all disks of a node, each of which has its own thread and io_uring.
//!
//! A request costs one message to its disk's thread and one reply. A request names a disk and its incarnation; a
//! mismatch is refused before the request reaches a thread.

use crate::engine::{Answer, Command, Engine, EngineOptions, Opened, RecoveryReport, Request, Responder};
use crate::error::StorageError;
use crate::index::SEGMENT_BYTES_MAX;
use crate::stats::{DiskStats, DiskStatsSnapshot};
use bytes::Bytes;
use plinth_env::Ended;
use plinth_env::{InjectedFault, injected};
use plinth_journal::event_loop::{QueueBounds, SendRefused, spawn};
use plinth_journal::{DiskIdentity, Format, Handle, Host, JournalError, Recovery};
use plinth_journal::{STALL_CHECK_EVERY, StallDetector};
use plinth_memory::budget::{Budget, Permit};
use plinth_memory::buffer::into_aligned;
use plinth_memory::pool::BufferPool;
use plinth_wire::ids::{ClusterId, DiskId, Incarnation};
use plinth_wire::storage::{DeviceClass, DiskStat, StorageAction, StorageReply, StorageRequest};
use plinth_wire::{Failure, FailureKind};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, RwLock};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Most bytes in flight: payloads of puts from arrival to durable, and of reads from arrival until
/// the transport has let go of them. Leaves half of a storage process's 300 MiB to index and code.
pub const BYTES_IN_FLIGHT_MAX: u64 = 128 << 20;
/// What each rotating disk adds to that: a read and a write queue of a few whole fragments, for a tenth of a second.
pub const BYTES_IN_FLIGHT_ROTATING: u64 = 32 << 20;
/// What each flash drive adds, beyond the first [`FLASH_DRIVES_INCLUDED`].
const BYTES_IN_FLIGHT_FLASH: u64 = 16 << 20;
const FLASH_DRIVES_INCLUDED: u64 = 4;
/// Bytes in flight take at most one part in so many of the machine's memory.
const MEMORY_PARTS: u64 = 8;
/// What a request counts beside its payload: its own structures and header.
const REQUEST_BYTES: usize = 4096;
// Frames are written to devices as they arrive.
const _: () = assert!(plinth_wire::frame::BLOCK_BYTES == plinth_memory::buffer::BLOCK_BYTES);
/// Most requests on their way to one disk's thread.
pub const REQUESTS_MAX: usize = 4096;
/// What a caller is told to wait, in milliseconds, where the node or the way to a thread is full.
const BUSY_RETRY_MS: u64 = 20;

/// A disk that the node shall serve.
#[derive(Clone, Debug)]
pub struct DiskConfig {
    /// The disk's folder.
    pub path: PathBuf,
    /// Which disk it must be; anything else is refused. `None` takes whatever was formatted there.
    pub expected: Option<(DiskId, Incarnation)>,
    /// The kind of its drive.
    pub class: DeviceClass,
}

/// What a node needs to start.
#[derive(Clone, Debug)]
pub struct StorageConfig {
    /// The cluster: disks of another one are refused.
    pub cluster: ClusterId,
    /// The disks.
    pub disks: Vec<DiskConfig>,
    /// Bounds and habits of every disk's engine.
    pub engine: EngineOptions,
    /// Most bytes in flight, all disks together.
    pub bytes_in_flight_max: u64,
    /// Opens the disks and drives them.
    pub host: Host,
}

impl StorageConfig {
    /// Makes a configuration with the default bounds.
    pub fn new(cluster: ClusterId, disks: Vec<DiskConfig>, host: Host) -> Self {
        let engine = EngineOptions::default();
        StorageConfig { cluster, disks, engine, bytes_in_flight_max: BYTES_IN_FLIGHT_MAX, host }
    }

    /// Raises the bytes in flight for the disks, as far as a machine with so much memory allows.
    pub fn fit_memory(&mut self, memory_bytes: u64) {
        self.bytes_in_flight_max = bytes_in_flight_for(self.disks.iter().map(|disk| disk.class), memory_bytes);
        self.engine.journal.pool = BufferPool::for_bytes_in_flight(self.bytes_in_flight_max as usize);
    }
}

/// Returns the bytes in flight of a node with drives of these classes and so much memory.
pub fn bytes_in_flight_for(drives: impl IntoIterator<Item = DeviceClass>, memory_bytes: u64) -> u64 {
    let (rotating, flash): (Vec<_>, Vec<_>) = drives.into_iter().partition(|class| *class == DeviceClass::Hdd);
    let for_rotating = rotating.len() as u64 * BYTES_IN_FLIGHT_ROTATING;
    let for_flash = (flash.len() as u64).saturating_sub(FLASH_DRIVES_INCLUDED) * BYTES_IN_FLIGHT_FLASH;
    (BYTES_IN_FLIGHT_MAX + for_rotating + for_flash).min(memory_bytes / MEMORY_PARTS).max(BYTES_IN_FLIGHT_MAX)
}

/// What a fresh disk shall be. Ids and stamp are drawn by the caller.
#[derive(Clone, Debug)]
pub struct FormatConfig {
    /// The disk's folder: empty, or absent.
    pub path: PathBuf,
    /// The cluster that it becomes part of.
    pub cluster: ClusterId,
    /// Its id, drawn at random.
    pub disk: DiskId,
    /// Its incarnation, 1 for a new disk.
    pub incarnation: Incarnation,
    /// Bytes of a segment: 256 MiB by default, 64 MiB embedded.
    pub segment_bytes: u32,
    /// Most bytes that the disk may use; rounded down to whole segments.
    pub size_bytes: u64,
    /// A random number, in every record of the disk.
    pub stamp: u64,
}

/// Makes a folder a disk. Refuses one that carries anything, and sizes that no disk can have. Blocks while the
/// first segment is written.
pub fn format_disk(host: &Host, config: &FormatConfig) -> Result<(), StorageError> {
    let fail = |source| StorageError::Journal { path: config.path.display().to_string(), source };
    let segment_count_max = u32::try_from(config.size_bytes / u64::from(config.segment_bytes.max(1)));
    let segment_count_max = segment_count_max.unwrap_or(u32::MAX);
    if config.segment_bytes > SEGMENT_BYTES_MAX {
        return Err(fail(JournalError::Invalid(format!("a segment has at most {SEGMENT_BYTES_MAX} bytes"))));
    }
    let least = crate::space::SEGMENTS_APART + 3;
    if u64::from(segment_count_max) < least {
        return Err(fail(JournalError::Invalid(format!("a disk needs room for {least} segments"))));
    }
    let format = Format {
        identity: DiskIdentity { cluster: config.cluster, disk: config.disk, incarnation: config.incarnation },
        segment_bytes: config.segment_bytes,
        segment_count_max,
        segment_count_initial: 1,
        fill: plinth_journal::Fill::Allocated,
        stamp: config.stamp,
    };
    let mut disk = host.disks.create(&config.path).map_err(fail)?;
    plinth_journal::format(&mut disk, &format).map_err(fail)
}

/// The way back to an asynchronous caller. Holds the request's share of the budget.
struct Caller {
    sender: oneshot::Sender<Answer>,
    permit: Permit,
    _held: Option<HeldPut>,
}

/// Counts the payload of a put as held by its disk, until it is dropped.
struct HeldPut {
    held_bytes: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for HeldPut {
    fn drop(&mut self) {
        self.held_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

impl Responder for Caller {
    fn is_cancelled(&self) -> bool {
        self.sender.is_closed()
    }

    fn reserve(&mut self, bytes: u64) -> bool {
        self.permit.grow(bytes as usize)
    }

    fn answer(self, answer: Answer) {
        let answer = answer.map(|(reply, bytes)| {
            let bytes = if bytes.is_empty() { bytes } else { self.permit.guard(bytes) };
            (reply, bytes)
        });
        // A caller that has gone is not told.
        let _ = self.sender.send(answer);
    }
}

/// A disk in service.
struct Port {
    path: PathBuf,
    class: DeviceClass,
    identity: DiskIdentity,
    handle: Handle<Command<Caller>>,
    boot: u64,
    log_end: u64,
    stats: Arc<DiskStats>,
    /// Set while the disk is failing.
    refuses_puts: AtomicBool,
    /// Set while the disk may get no new data. It then counts as full.
    is_barred: AtomicBool,
    /// The payloads of the puts that its thread has not answered yet.
    held_bytes: Arc<AtomicUsize>,
    detector: Mutex<StallDetector>,
    ended: Mutex<Option<Ended>>,
}

struct Shared {
    cluster: ClusterId,
    engine: EngineOptions,
    budget: Arc<Budget>,
    bytes_in_flight_max: u64,
    host: Host,
    ports: RwLock<BTreeMap<DiskId, Arc<Port>>>,
}

/// The counters of one disk, for metrics.
#[derive(Clone, Debug)]
pub struct DiskMetrics {
    /// The disk.
    pub disk: DiskId,
    /// Its folder.
    pub path: PathBuf,
    /// The kind of its drive.
    pub class: DeviceClass,
    /// Counts its starts, this one included.
    pub boot: u64,
    /// The last sequence number that its log had when it was opened.
    pub log_end: u64,
    /// Its counters.
    pub stats: DiskStatsSnapshot,
}

/// What a disk said when it was opened.
#[derive(Debug)]
pub struct OpenedDisk {
    /// The disk.
    pub disk: DiskId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// What its start-up found.
    pub report: RecoveryReport,
}

/// A storage node. Cheap to clone; the disks stop when the last clone is gone.
#[derive(Clone)]
pub struct StorageNode {
    shared: Arc<Shared>,
}

impl StorageNode {
    /// Opens all disks, side by side. A disk that cannot be opened does not hinder the others: it is
    /// logged, and missing in [`StorageNode::disks`]. Fails only where none of them can be opened.
    pub async fn open(config: StorageConfig) -> Result<StorageNode, StorageError> {
        let shared = Shared {
            cluster: config.cluster,
            engine: config.engine,
            budget: Arc::new(Budget::new(config.bytes_in_flight_max as usize)),
            bytes_in_flight_max: config.bytes_in_flight_max,
            host: config.host,
            ports: RwLock::default(),
        };
        let node = StorageNode { shared: Arc::new(shared) };
        let opening: Vec<_> = config.disks.into_iter().map(|disk| tokio::spawn(node.clone().open_disk(disk))).collect();
        let (mut opened, mut failed) = (0, None);
        for disk in opening {
            match disk.await.unwrap_or(Err(StorageError::ShuttingDown)) {
                Ok(_) => opened += 1,
                Err(error) => {
                    tracing::error!(%error, "disk not in service");
                    failed = Some(error);
                }
            }
        }
        match failed {
            Some(error) if opened == 0 => Err(error),
            _ => Ok(node),
        }
    }

    /// Takes another disk into service while the node runs.
    pub async fn add_disk(&self, disk: DiskConfig) -> Result<OpenedDisk, StorageError> {
        self.clone().open_disk(disk).await
    }

    async fn open_disk(self, config: DiskConfig) -> Result<OpenedDisk, StorageError> {
        let shared = self.shared.clone();
        let opening = self.shared.host.executor.run(move || {
            let path = config.path.clone();
            let opened = open_port(&shared, config);
            opened.map_err(|error| error.at(&path))
        });
        let (port, report) = opening.await.unwrap_or(Err(StorageError::ShuttingDown))?;
        let DiskIdentity { disk, incarnation, .. } = port.identity;
        let mut ports = self.shared.ports.write().unwrap_or_else(|poisoned| poisoned.into_inner());
        if ports.contains_key(&disk) {
            return Err(StorageError::Duplicate(disk));
        }
        ports.insert(disk, Arc::new(port));
        Ok(OpenedDisk { disk, incarnation, report })
    }

    fn port(&self, disk: DiskId) -> Option<Arc<Port>> {
        self.ports_now().get(&disk).cloned()
    }

    fn ports_now(&self) -> std::sync::RwLockReadGuard<'_, BTreeMap<DiskId, Arc<Port>>> {
        self.shared.ports.read().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Serves a request until `deadline`. The payload of a put should be block-aligned: otherwise it
    /// is copied once.
    ///
    /// Fails with `Unavailable` where the disk is not here under this incarnation, with `Busy` where
    /// too much is in flight, with `Conflict` where a put names a deleted fragment, and as the disk's
    /// engine decides.
    pub async fn handle(
        &self,
        request: StorageRequest,
        payload: Bytes,
        deadline: Instant,
    ) -> Result<(StorageReply, Vec<Bytes>), Failure> {
        let StorageRequest { disk, incarnation, class, action } = request;
        let Some(port) = self.port(disk) else {
            return Err(Failure::new(FailureKind::Unavailable, format!("disk {disk} is not in service here")));
        };
        if port.identity.incarnation != incarnation {
            let here = port.identity.incarnation;
            let text = format!("disk {disk} is {here} here, not {incarnation}");
            return Err(Failure::new(FailureKind::Unavailable, text));
        }
        if matches!(action, StorageAction::Disk) {
            return Ok((StorageReply::Disk(port.stat()), Vec::new()));
        }
        if matches!(action, StorageAction::Put(_)) && port.refuses_puts.load(Relaxed) {
            return Err(Failure::new(FailureKind::Unavailable, format!("disk {disk} is failing, and takes no writes")));
        }
        if matches!(action, StorageAction::Put(_)) && port.is_barred.load(Relaxed) {
            return Err(Failure::new(FailureKind::Full, format!("disk {disk} may get no new data")));
        }
        // Writers probe with a stat whether they may skip a disk, and the index would answer it from memory.
        if matches!(action, StorageAction::Stat(_)) && port.stall().is_some() {
            return Err(stalled(disk));
        }
        let held = match action {
            StorageAction::Put(_) => Some(self.hold_put(&port, payload.len())?),
            _ => None,
        };
        let changes = matches!(action, StorageAction::Put(_) | StorageAction::Delete(_));
        // A read takes the memory for its frames when it begins: only its disk knows how many there are.
        let bytes = REQUEST_BYTES + payload.len();
        let Some(permit) = self.shared.budget.take(bytes) else {
            return Err(busy("too many bytes are in flight in this process"));
        };
        if injected(InjectedFault::LeakBytesInFlight) {
            let _leaked = std::mem::ManuallyDrop::new(self.shared.budget.take(1));
        }
        let (sender, answer) = oneshot::channel();
        let request = Request {
            class,
            action,
            payload: into_aligned(payload),
            arrived: Instant::now().into_std(),
            deadline: deadline.into_std(),
            responder: Caller { sender, permit, _held: held },
        };
        match port.handle.send(Command::Serve(request), bytes) {
            Ok(()) => {}
            Err(SendRefused::Busy(_)) => return Err(busy("the way to the disk's thread is full")),
            Err(SendRefused::Gone(_)) => return Err(ended()),
        }
        match tokio::time::timeout_at(deadline, answer).await {
            Ok(Ok(answer)) => answer.map(|(reply, bytes)| {
                let parts = if bytes.is_empty() { Vec::new() } else { vec![bytes] };
                (reply, parts)
            }),
            Ok(Err(_)) => Err(if changes { unknown("the disk's thread ended") } else { ended() }),
            Err(_) if changes => Err(unknown("time ran out")),
            Err(_) => Err(Failure::new(FailureKind::Unavailable, "time ran out")),
        }
    }

    /// Counts a put as held by its disk. A hung drive never gives that memory back, so a disk gets no more once it holds more
    /// than is left for the others.
    fn hold_put(&self, port: &Port, bytes: usize) -> Result<HeldPut, Failure> {
        let free_bytes = self.bytes_in_flight_max().saturating_sub(self.bytes_in_flight());
        if port.held_bytes.load(Relaxed) as u64 > free_bytes && self.ports_now().len() > 1 {
            return Err(match port.stall() {
                Some(_) => stalled(port.identity.disk),
                None => busy("the disk has its share of the bytes in flight"),
            });
        }
        port.held_bytes.fetch_add(bytes, Relaxed);
        Ok(HeldPut { held_bytes: port.held_bytes.clone(), bytes })
    }

    /// Has a sound disk count as full, or as what it is again.
    pub fn bar(&self, disk: DiskId, is_barred: bool) {
        if let Some(port) = self.port(disk) {
            port.is_barred.store(is_barred, Relaxed);
        }
    }

    /// Returns the disks that are barred.
    pub fn barred(&self) -> Vec<DiskId> {
        self.ports_now().iter().filter(|(_, port)| port.is_barred.load(Relaxed)).map(|(disk, _)| *disk).collect()
    }

    /// Has a disk refuse all puts, or take them again. Reads and deletes go on.
    pub fn refuse_puts(&self, disk: DiskId, refuses: bool) {
        if let Some(port) = self.port(disk) {
            port.refuses_puts.store(refuses, Relaxed);
        }
    }

    /// Watches whether the drives finish writes, for [`StorageNode::stalled_disks`]. Never returns.
    pub async fn watch_writes(&self) {
        loop {
            tokio::time::sleep(STALL_CHECK_EVERY).await;
            for port in self.ports_now().values() {
                let mut detector = port.detector.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
                if detector.handle_look(port.stats.finished_writes.load(Relaxed)) {
                    // A full queue has work that counts as well.
                    let _ = port.handle.send(Command::Probe, 0);
                }
            }
        }
    }

    /// Returns the disks whose drives finish no writes, and for how long. A disk that has failed a write is not among them.
    pub fn stalled_disks(&self) -> Vec<(DiskId, std::time::Duration)> {
        self.ports_now().iter().filter_map(|(disk, port)| Some((*disk, port.stall()?))).collect()
    }

    /// Returns what the disks run on.
    pub fn host(&self) -> &Host {
        &self.shared.host
    }

    /// Returns sizes and counters of all disks in service.
    pub fn disks(&self) -> Vec<DiskStat> {
        self.ports_now().values().map(|port| port.stat()).collect()
    }

    /// Returns the counters of all disks in service, for metrics.
    pub fn metrics(&self) -> Vec<DiskMetrics> {
        let ports = self.ports_now();
        let metrics = ports.iter().map(|(&disk, port)| DiskMetrics {
            disk,
            path: port.path.clone(),
            class: port.class,
            boot: port.boot,
            log_end: port.log_end,
            stats: port.stats.snapshot(),
        });
        metrics.collect()
    }

    /// Returns the bytes of requests in flight, all disks together.
    pub fn bytes_in_flight(&self) -> u64 {
        self.shared.budget.used_bytes() as u64
    }

    /// Returns their bound.
    pub fn bytes_in_flight_max(&self) -> u64 {
        self.shared.bytes_in_flight_max
    }

    /// Takes one disk out of service, as [`StorageNode::shutdown`] does with all. Returns whether it was in service.
    pub async fn close_disk(&self, disk: DiskId) -> bool {
        let port = self.shared.ports.write().unwrap_or_else(|poisoned| poisoned.into_inner()).remove(&disk);
        let was_open = port.is_some();
        stop(port.into_iter().collect()).await;
        was_open
    }

    /// Stops all disks: what was begun is finished, a checkpoint written, every disk let go of.
    /// Requests that come later are refused.
    pub async fn shutdown(self) {
        let ports = {
            let mut ports = self.shared.ports.write().unwrap_or_else(|poisoned| poisoned.into_inner());
            std::mem::take(&mut *ports)
        };
        stop(ports.into_values().collect()).await;
    }
}

/// Stops disks side by side and waits until all of them are let go of.
async fn stop(ports: Vec<Arc<Port>>) {
    for port in &ports {
        // A full queue is drained by the thread: the shutdown must get in.
        while let Err(SendRefused::Busy(_)) = port.handle.send(Command::Shutdown, 0) {
            tokio::task::yield_now().await;
        }
    }
    for port in ports {
        let ended = port.ended.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).take();
        drop(port);
        if let Some(ended) = ended {
            // It never says more than that it has ended.
            let _ = ended.await;
        }
    }
}

impl Port {
    /// Returns for how long the drive has finished no write, unless it has failed one.
    fn stall(&self) -> Option<std::time::Duration> {
        let stall = self.detector.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).stall();
        stall.filter(|_| self.stats.fenced.get().is_none())
    }

    fn stat(&self) -> DiskStat {
        let write_stop_bytes = if self.is_barred.load(Relaxed) { 0 } else { self.stats.write_stop_bytes.load(Relaxed) };
        DiskStat {
            disk: self.identity.disk,
            incarnation: self.identity.incarnation,
            size_bytes: self.stats.size_bytes.load(Relaxed),
            used_bytes: self.stats.used_bytes.load(Relaxed),
            fragments: self.stats.fragments.load(Relaxed),
            fenced: self.stats.fenced.get().cloned(),
            quarantined: self.stats.quarantined.load(Relaxed),
            write_stop_bytes: Some(write_stop_bytes),
        }
    }
}

fn busy(text: &str) -> Failure {
    Failure { retry_after_ms: Some(BUSY_RETRY_MS), ..Failure::new(FailureKind::Busy, text) }
}

fn stalled(disk: DiskId) -> Failure {
    Failure::new(FailureKind::Unavailable, format!("the drive of disk {disk} finishes no writes"))
}

fn ended() -> Failure {
    Failure::new(FailureKind::Unavailable, "the disk's thread has ended")
}

fn unknown(text: &str) -> Failure {
    Failure::new(FailureKind::Unknown, format!("{text} while the change was in flight"))
}

/// Why a disk's thread did not come up.
enum OpenError {
    Journal(JournalError),
    Thread(std::io::Error),
}

impl From<std::io::Error> for OpenError {
    fn from(error: std::io::Error) -> Self {
        OpenError::Thread(error)
    }
}

impl OpenError {
    fn at(self, path: &Path) -> StorageError {
        let path = path.display().to_string();
        match self {
            OpenError::Journal(source) => StorageError::Journal { path, source },
            OpenError::Thread(source) => StorageError::Thread { path, source },
        }
    }
}

/// Starts the thread of a disk, which opens, recovers and then serves it.
fn open_port(shared: &Shared, config: DiskConfig) -> Result<(Port, RecoveryReport), OpenError> {
    let DiskConfig { path, expected, class } = config;
    let (cluster, options, disks) =
        (shared.cluster, EngineOptions { class, ..shared.engine.clone() }, shared.host.disks.clone());
    let folder = path.clone();
    let open = move || {
        let disk = disks.open(&folder).map_err(OpenError::Journal)?;
        let expected = expected.map(|(disk, incarnation)| DiskIdentity { cluster, disk, incarnation });
        let start = if class == DeviceClass::Hdd { Recovery::start_quickly } else { Recovery::start };
        let recovery = start(disk, expected).map_err(OpenError::Journal)?;
        let identity = recovery.superblock().identity;
        if identity.cluster != cluster {
            return Err(OpenError::Journal(JournalError::Foreign {
                found_cluster: identity.cluster,
                found_disk: identity.disk,
                found_incarnation: identity.incarnation,
            }));
        }
        let Opened { engine, disk, report } =
            Engine::<Caller>::recover(Instant::now().into_std(), recovery, options).map_err(OpenError::Journal)?;
        let stats = engine.stats();
        Ok((engine, disk, (identity, stats, report)))
    };
    let bounds = QueueBounds { requests_max: REQUESTS_MAX, bytes_max: BYTES_IN_FLIGHT_MAX as usize };
    let name = path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    let executor = shared.host.executor.as_ref();
    let (handle, (identity, stats, report), ended) = spawn(executor, &format!("disk-{name}"), bounds, open)?;
    tracing::info!(disk = %identity.disk, fragments = report.fragments, replayed = report.replayed, "disk in service");
    let (boot, log_end) = (report.boot, report.log_end);
    Ok((
        Port {
            path,
            class,
            identity,
            handle,
            boot,
            log_end,
            stats,
            refuses_puts: false.into(),
            is_barred: false.into(),
            held_bytes: Arc::default(),
            detector: Mutex::default(),
            ended: Mutex::new(Some(ended)),
        },
        report,
    ))
}
