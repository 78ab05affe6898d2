//! The disks of a storage node: remembering, opening and closing them, and reporting them to the cluster (`reporter`).
//!
//! A node records every disk that it has ever opened, with its folder, in `disks.toml` in its data folder. If a
//! recorded folder is empty, its file system is not mounted or its drive was exchanged. The folder is then not
//! formatted: the disk is reported as down, and the others serve. Only an operator's `plinth disk add` makes such a
//! folder a new disk. Disks that were added by command are opened at every start, like those in the configuration.
//!
//! The cluster refuses a disk that is an old image, a copy or another node's (`starts`), and the node closes it. Old
//! images and copies get a file `refused` in their folder and are not opened again: each start would raise their start
//! counter, until they looked newer than they are.

mod class;
mod crowding;
pub mod drive;
mod folder;
mod hung;
mod late;
pub(crate) mod list;
pub(crate) mod plain;
mod reporter;
pub mod smart;
mod starts;
mod watch;
mod wipe;
pub mod wiped;

pub use late::await_late;
pub use list::KnownDisk;
pub use reporter::Reporter;
pub use starts::Starts;
pub use watch::Watch;

use class::class_of;
use list::{DiskFile, FILE, FILE_VERSION};

use crate::certificates::peers::PeerCheck;
use crate::config::Config;
use crate::service::ProcessControl;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_iam::secret::draw;
use plinth_journal::Host;
use plinth_local::files;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, State};
use plinth_protocol::meta::{AdminReply, AdminRequest, DiskDetails, DiskFolder, NodeReason, WipeRequest};
use plinth_protocol::storage::DiskStat;
use plinth_protocol::{DiskId, Failure, FailureKind, Incarnation};
use plinth_storage::{DiskConfig, FormatConfig, StorageConfig, StorageError, StorageNode};
use plinth_transport::{BoxFuture, Identity};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// How long one report of all disks may take.
const REPORT_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a disk may still be held by the process that served it last.
const LOCK_TIME_MAX: Duration = Duration::from_secs(10);
/// Pause before such a disk is tried again.
const LOCK_PAUSE: Duration = Duration::from_millis(100);
/// Reports that operators wait for at once.
const WAITING_MAX: usize = 16;
/// Why a disk is not in service.
#[derive(Debug, Clone)]
struct Obstacle {
    why: String,
    /// What to do, where that is not to make its folder a new disk.
    next: Option<String>,
}

/// What a node knows of its disks over restarts.
pub struct Memory {
    file: PathBuf,
    disks: Mutex<Vec<KnownDisk>>,
    /// The feature level in the file; 0 for none. Changed only while `disks` is locked.
    level: AtomicU32,
    /// Why disks are not in service, by folder.
    obstacles: Mutex<BTreeMap<PathBuf, Obstacle>>,
    /// Disks of which the cluster needs nothing any more: that they are missing is no news.
    released: Mutex<BTreeSet<DiskId>>,
    /// Disks that the cluster has declared lost or retired, whether or not other disks have their places yet.
    declared_lost: Mutex<BTreeSet<DiskId>>,
    /// What the drives of the disks in service say of themselves.
    pub(crate) drives: smart::Drives,
    /// The disks whose file systems are nearly full.
    pub(crate) crowding: crowding::Crowding,
    /// Disks whose folders were empty or absent at the start.
    unmounted: Mutex<Vec<KnownDisk>>,
    /// The writes that had not ended at the start. Nothing else touches their folders until they have.
    probes: Mutex<Vec<hung::Probe>>,
    /// The folders of `storage.disks`. A new disk is named by the position of its folder.
    configured: Mutex<Vec<PathBuf>>,
    /// Held while a disk is added: two requests for one folder must not format it at once.
    adding: tokio::sync::Mutex<()>,
}

impl Memory {
    /// Reads what the node knows; nothing at its first start.
    pub fn load(data: &Path) -> Result<Memory, Error> {
        let file = data.join(FILE);
        let content = DiskFile::load(&file)?;
        let level = content.needs_feature_level.unwrap_or(0);
        if level > plinth_protocol::cluster::map::FEATURE_LEVEL {
            let own = plinth_diagnostics::inspection::facts::Version::own();
            let text = format!("the cluster's upgrade to feature level {level} is final, and this program is {own}");
            return Err(Error::new(ErrorCode::TooOld, text));
        }
        Ok(Memory { level: level.into(), ..Memory::new(file, content.disk) })
    }

    /// Returns the memory of a simulated node, which has no file and knows of no earlier disk.
    pub fn blank() -> Memory {
        Memory::new(PathBuf::new(), Vec::new())
    }

    fn new(file: PathBuf, disks: Vec<KnownDisk>) -> Memory {
        let (obstacles, released, declared_lost) = Default::default();
        Memory {
            file,
            disks: Mutex::new(disks),
            level: 0.into(),
            obstacles,
            released,
            declared_lost,
            drives: Default::default(),
            crowding: crowding::Crowding::default(),
            unmounted: Default::default(),
            probes: Default::default(),
            configured: Default::default(),
            adding: Default::default(),
        }
    }

    fn at(&self, path: &Path) -> Option<KnownDisk> {
        self.lock().iter().find(|disk| disk.path == path).cloned()
    }

    fn hangs(&self, path: &Path) -> bool {
        lock(&self.probes).iter().any(|probe| probe.folder == path && probe.hangs())
    }

    /// Returns the folders of disks that were added by command.
    fn added(&self) -> Vec<PathBuf> {
        self.lock().iter().filter(|disk| disk.added).map(|disk| disk.path.clone()).collect()
    }

    /// Writes down what stands at a folder now. Waits for the file: for blocking threads.
    fn remember(&self, disk: KnownDisk) -> Result<(), Error> {
        let mut disks = self.lock();
        drive::remember(&self.drives_file(), &disk.id, &disk.path);
        let mut changed = disks.clone();
        match changed.iter_mut().find(|known| known.path == disk.path) {
            Some(known) if *known == disk => return Ok(()),
            Some(known) => *known = disk,
            None => changed.push(disk),
        }
        self.write(&changed, self.level())?;
        // Only now: what is not in the file must be written by the next try.
        *disks = changed;
        Ok(())
    }

    fn drives_file(&self) -> PathBuf {
        self.file.with_file_name(drive::FILE)
    }

    /// Remembers the encrypted drive of a disk that was wiped, for `plinth disk erase`. Blocks.
    fn note_wiped(&self, disk: DiskId, folder: &Path) -> Result<(), Error> {
        wiped::note(self.file.parent().unwrap_or(Path::new(".")), disk, folder)
    }

    fn write(&self, disks: &[KnownDisk], level: u32) -> Result<(), Error> {
        let needs_feature_level = Some(level).filter(|level| *level > 0);
        let content = DiskFile { version: FILE_VERSION, needs_feature_level, disk: disks.to_vec() };
        let text = toml::to_string_pretty(&content).expect("the file's types all have a TOML form");
        files::write_secret(&self.file, text.as_bytes()).map_err(|error| file_error(&self.file, error))
    }

    /// Returns the feature level that a program must know to start here; 0 for any.
    pub(crate) fn level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    /// Writes down that level. Waits for the file: for blocking threads.
    pub(crate) fn remember_level(&self, level: u32) -> Result<(), Error> {
        let disks = self.lock();
        self.write(&disks, level).inspect(|()| self.level.store(level, Ordering::Relaxed))
    }

    /// Writes down every disk in service.
    fn remember_all(&self, storage: &StorageNode) -> Result<(), Error> {
        for metrics in storage.metrics() {
            let Some(stat) = storage.disks().into_iter().find(|stat| stat.disk == metrics.disk) else { continue };
            let added = self.at(&metrics.path).is_some_and(|known| known.added);
            self.remember(known_disk(metrics.path, &stat, added))?;
        }
        Ok(())
    }

    /// Returns the disks that the node has had and that are not in service.
    fn missing(&self, storage: &StorageNode) -> Vec<DiskId> {
        self.missing_disks(storage).iter().filter_map(KnownDisk::identity).map(|(disk, _)| disk).collect()
    }

    fn missing_disks(&self, storage: &StorageNode) -> Vec<KnownDisk> {
        let here: Vec<DiskId> = storage.disks().iter().map(|stat| stat.disk).collect();
        let is_missing = |known: &&KnownDisk| known.identity().is_none_or(|(disk, _)| !here.contains(&disk));
        self.lock().iter().filter(is_missing).cloned().collect()
    }

    /// Says which disks the node named `name` has had and does not serve, why, and what to do.
    pub fn reasons(&self, storage: &StorageNode, name: &str) -> Vec<NodeReason> {
        let released = lock(&self.released).clone();
        let missing = self.missing_disks(storage);
        let is_needed = |known: &&KnownDisk| known.identity().is_none_or(|(disk, _)| !released.contains(&disk));
        let obstacles = lock(&self.obstacles);
        let known = missing.iter().filter(is_needed).map(|known| {
            let obstacle = obstacles.get(&known.path);
            let why = obstacle.map_or("the node's log says why", |obstacle| obstacle.why.as_str());
            let what = format!("disk {} at {}", known.id, known.path.display());
            (&known.path, what, why, obstacle.and_then(|obstacle| obstacle.next.clone()))
        });
        // A folder without a disk of its own: a copy of one that is in service, say.
        let in_service: Vec<PathBuf> = storage.metrics().into_iter().map(|open| open.path).collect();
        let is_apart = |path: &PathBuf| !in_service.contains(path) && missing.iter().all(|known| known.path != *path);
        let apart = obstacles.iter().filter(|(path, obstacle)| obstacle.next.is_some() && is_apart(path));
        let apart = apart.map(|(path, obstacle)| {
            (path, format!("the disk at {}", path.display()), obstacle.why.as_str(), obstacle.next.clone())
        });
        let reason = |(path, what, why, next): (&PathBuf, String, &str, Option<String>)| NodeReason {
            code: "D201".into(),
            text: format!("{what} is not in service: {why}"),
            next: next.unwrap_or_else(|| add_command(name, path)),
        };
        known.chain(apart).map(reason).collect()
    }

    fn note_error(&self, path: &Path, text: &str) {
        self.note_obstacle(path, Obstacle { why: text.to_owned(), next: None });
    }

    fn note_copy(&self, node: &str, path: &Path, of: DiskId) {
        let why = format!("it is a copy of disk {of}, which is in another folder of this node");
        let next = format!("unmount the one that is not to be used, and start {node} again");
        self.note_obstacle(path, Obstacle { why, next: Some(next) });
    }

    fn note_obstacle(&self, path: &Path, obstacle: Obstacle) {
        lock(&self.obstacles).insert(path.to_owned(), obstacle);
    }

    /// Takes note of which missing disks the cluster still needs.
    fn note_map(&self, map: &ClusterMap) {
        let is_declared_lost = |disk: &&DiskRecord| matches!(disk.state, State::Failed | State::Retired);
        let declared_lost = || map.disks.iter().filter(is_declared_lost).map(|disk| disk.disk);
        *lock(&self.released) = declared_lost().filter(|disk| map.groups_of(*disk) == 0).collect();
        *lock(&self.declared_lost) = declared_lost().collect();
    }

    /// Returns what is known here of a disk; none where it is not this node's.
    pub fn describe(&self, storage: &StorageNode, disk: DiskId) -> Option<DiskDetails> {
        let known = self.lock().iter().find(|known| known.identity().is_some_and(|(id, _)| id == disk)).cloned();
        let Some(open) = storage.metrics().into_iter().find(|open| open.disk == disk) else {
            let path = known?.path;
            let obstacle = lock(&self.obstacles).get(&path).map(|obstacle| obstacle.why.clone());
            return Some(DiskDetails {
                obstacle: Some(obstacle.unwrap_or_else(|| "the node's log says why".into())),
                path: path.display().to_string(),
                stat: None,
                boot: 0,
                device_errors: 0,
                checksum_errors: 0,
                scrub_corruptions: 0,
                oldest_unverified_seconds: 0,
            });
        };
        Some(DiskDetails {
            path: open.path.display().to_string(),
            stat: storage.disks().into_iter().find(|stat| stat.disk == disk),
            obstacle: None,
            boot: open.boot,
            device_errors: open.stats.errors_eio,
            checksum_errors: open.stats.errors_checksum,
            scrub_corruptions: open.stats.scrub_corruptions,
            oldest_unverified_seconds: open.stats.scrub_oldest_unverified_seconds,
        })
    }

    /// Whether the node has had a disk.
    fn had_disks(&self) -> bool {
        !self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<KnownDisk>> {
        lock(&self.disks)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the request that makes a folder a new disk.
fn add_command(node: &str, path: &Path) -> String {
    format!("plinth disk add {node} {}", path.display())
}

/// Returns the request that declares a disk lost, by its id.
fn replace_command(disk: impl std::fmt::Display) -> String {
    format!("plinth disk replace {disk}")
}

fn known_disk(path: PathBuf, stat: &DiskStat, added: bool) -> KnownDisk {
    KnownDisk { path, id: stat.disk.to_string(), incarnation: stat.incarnation.0, added }
}

/// Prepares the disks of the configuration and those that were added by command. A disk that is not where
/// it was is left out, loudly; a node that has had disks goes on without any, so that it can be told which to open. Fails
/// where a new node has none.
pub fn prepare(host: &Host, config: &Config, identity: &Identity, memory: &Memory) -> Result<Vec<DiskConfig>, Error> {
    lock(&memory.configured).clone_from(&config.storage.disks);
    let mut paths: Vec<PathBuf> = Vec::new();
    for path in config.storage.disks.iter().cloned().chain(memory.added()) {
        // A disk that was added by command may stand in the configuration by now.
        if !paths.contains(&path) {
            paths.push(path);
        }
    }
    let (mut disks, mut last) = (Vec::new(), None);
    for path in paths {
        if memory.hangs(&path) {
            lock(&memory.unmounted).extend(memory.at(&path));
            let why = "its drive has finished no write since the node's start. It is opened once it does".to_owned();
            tracing::error!(path = %path.display(), reason = why, "disk not in service");
            memory.note_obstacle(&path, Obstacle { why, next: Some("plinth disk list".into()) });
            continue;
        }
        match prepare_known(host, config, identity, memory, path.clone()) {
            Ok(disk) => disks.push(disk),
            Err(error) => {
                lock(&memory.unmounted).extend(memory.at(&path).filter(|_| error.code != ErrorCode::DiskRefused));
                // Only a folder that can be used as it is can become a new disk.
                let is_unusable = error.code == ErrorCode::DiskRefused || !can_be_added(&path);
                let next = memory.at(&path).filter(|_| is_unusable);
                let next = next.map(|known| replace_command(&known.id));
                memory.note_obstacle(&path, Obstacle { why: error.text.clone(), next });
                tracing::error!(path = %path.display(), reason = error.text, "disk not in service");
                last = Some(error);
            }
        }
    }
    match last {
        Some(error) if disks.is_empty() && !memory.had_disks() => Err(error),
        _ => Ok(without_copies(host, &config.node.name, memory, disks)),
    }
}

/// Whether `plinth disk add` could make a disk in a folder.
fn can_be_added(path: &Path) -> bool {
    files::list(path).is_ok() && files::is_writable(path)
}

/// Leaves out copies of disks that are still in their own folders. A copy must not even be mounted: each start makes it
/// look newer.
fn without_copies(host: &Host, node: &str, memory: &Memory, disks: Vec<DiskConfig>) -> Vec<DiskConfig> {
    let found: Vec<_> =
        disks.into_iter().map(|disk| (folder::disk_in(host, &disk.path).ok().flatten(), disk)).collect();
    let last_at = |disk: &DiskConfig| memory.at(&disk.path)?.identity().map(|(id, _)| id);
    // A folder that can't be read is taken to hold what it held: the last process may not have let go of it yet.
    let unchanged = found.iter().filter(|(id, disk)| id.is_none() || *id == last_at(disk));
    let in_place: BTreeSet<DiskId> = unchanged.filter_map(|(_, disk)| last_at(disk)).collect();
    let mut originals = Vec::new();
    for (id, disk) in found {
        match id.filter(|id| in_place.contains(id) && last_at(&disk) != Some(*id)) {
            Some(id) => memory.note_copy(node, &disk.path, id),
            None => originals.push(disk),
        }
    }
    originals
}

fn prepare_known(
    host: &Host,
    config: &Config,
    identity: &Identity,
    memory: &Memory,
    path: PathBuf,
) -> Result<DiskConfig, Error> {
    let Some(known) = memory.at(&path) else { return prepare_new(host, config, identity, path) };
    let entries = files::device_of(&path).and_then(|_| files::list(&path)).map_err(|error| file_error(&path, error))?;
    if files::is_blank(&entries) {
        folder::require_mounted(&path)?;
        let text = format!(
            "{} is empty and held disk {}: mount its file system, or make it a new disk: {}",
            path.display(),
            known.id,
            add_command(&config.node.name, &path)
        );
        return Err(Error::new(ErrorCode::DiskGone, text));
    }
    folder::require_accepted(&path)?;
    // A disk is known by its id: disks that were swapped are used where they are.
    Ok(DiskConfig { class: class_of(&config.storage, &path), path, expected: None })
}

/// Formats an empty disk folder; leaves one that carries a disk as it is.
fn prepare_new(host: &Host, config: &Config, identity: &Identity, path: PathBuf) -> Result<DiskConfig, Error> {
    let entries = files::list(&path).map_err(|error| file_error(&path, error))?;
    if !files::is_blank(&entries) {
        folder::require_disk(&path, &entries)?;
        folder::require_accepted(&path)?;
    } else {
        folder::require_mounted(&path)?;
        let capacity = match config.storage.capacity_bytes {
            0 => files::space_bytes(&path).map_err(|error| file_error(&path, error))?,
            bytes => bytes,
        };
        let disk = DiskId(u128::from_le_bytes(draw()));
        let format = FormatConfig {
            path: path.clone(),
            cluster: identity.cluster,
            disk,
            incarnation: Incarnation(1),
            segment_bytes: config.storage.segment_bytes as u32,
            size_bytes: capacity,
            stamp: u64::from_le_bytes(draw()),
        };
        plinth_storage::format_disk(host, &format).map_err(|error| Error::new(ErrorCode::Start, error.to_string()))?;
        tracing::info!(%disk, "empty disk folder formatted");
    }
    Ok(DiskConfig { class: class_of(&config.storage, &path), path, expected: None })
}

/// Returns the classes of a node's disks: those in its settings, and those that were added by command. Blocks.
pub(crate) fn classes(config: &Config) -> Result<Vec<plinth_protocol::storage::DeviceClass>, Error> {
    let added = Memory::load(&config.node.data)?.added();
    let folders = BTreeSet::from_iter(config.storage.disks.iter().chain(&added));
    Ok(folders.into_iter().map(|folder| class_of(&config.storage, folder)).collect())
}

/// Opens the disks of a storage node and writes down which they are.
pub async fn open(
    host: &Host,
    config: &Config,
    identity: &Identity,
    memory: &Arc<Memory>,
) -> Result<StorageNode, Error> {
    let known = Vec::from_iter(memory.lock().iter().map(|disk| disk.path.clone()));
    let probes = hung::find(known).await;
    *lock(&memory.probes) = probes;
    let preparing = (host.clone(), config.clone(), identity.clone(), memory.clone());
    let disks = blocking(move || prepare(&preparing.0, &preparing.1, &preparing.2, &preparing.3)).await?;
    let deadline = Instant::now() + LOCK_TIME_MAX;
    let storage_config = |disks| {
        let mut storage = StorageConfig::new(identity.cluster, disks, host.clone());
        storage.engine.scrub_every = Duration::from_secs(config.scrub.every_seconds);
        storage.fit_memory(crate::machine_facts::memory_bytes());
        storage
    };
    let storage = loop {
        match StorageNode::open(storage_config(disks.clone())).await {
            Err(error) if error.is_locked() && Instant::now() < deadline => tokio::time::sleep(LOCK_PAUSE).await,
            // Each disk's error is logged. A node that has had disks stays up to be told of another.
            Err(error) if !error.is_locked() && memory.had_disks() => {
                for disk in &disks {
                    memory.note_error(&disk.path, &error.to_string());
                }
                let none = StorageNode::open(storage_config(Vec::new())).await;
                break none.map_err(|error| Error::new(ErrorCode::Start, error.to_string()))?;
            }
            opened => break opened.map_err(|error| Error::new(ErrorCode::Start, error.to_string()))?,
        }
    };
    for disk in disks {
        open_late(&storage, memory, &config.node.name, disk, deadline).await;
    }
    let (memory, opened) = (memory.clone(), storage.clone());
    blocking(move || memory.remember_all(&opened)).await?;
    Ok(storage)
}

/// Does what formats, writes and syncs where nothing else waits for it: a disk's first segment takes seconds.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => never_done(error).await,
    }
}

/// Never returns: the work panicked, and so does this, or the process ends and the runtime gives up what waits in it.
async fn never_done<T>(error: tokio::task::JoinError) -> T {
    match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => std::future::pending().await,
    }
}

/// Opens a disk that the last process still held: a killed process's ring ends a moment after the process.
async fn open_late(storage: &StorageNode, memory: &Memory, node: &str, disk: DiskConfig, deadline: Instant) {
    while !storage.metrics().iter().any(|open| open.path == disk.path) {
        match storage.add_disk(disk.clone()).await {
            Ok(opened) => tracing::info!(disk = %opened.disk, "disk is free and in service"),
            Err(error) if error.is_locked() && Instant::now() < deadline => tokio::time::sleep(LOCK_PAUSE).await,
            Err(StorageError::Duplicate(id)) => return memory.note_copy(node, &disk.path, id),
            // Said when the disks were opened together.
            Err(_) => return,
        }
    }
}

/// What the task that reports to the system group is asked for meanwhile.
pub enum ReportRequest {
    /// To report all disks now; answered with all that the system group has taken so far.
    Report(oneshot::Sender<BTreeSet<DiskId>>),
    /// To wipe a disk; answered with what was done.
    Wipe(WipeRequest, oneshot::Sender<Result<String, Failure>>),
}

/// Makes the way on which reports are requested.
pub fn report_requests() -> (mpsc::Sender<ReportRequest>, mpsc::Receiver<ReportRequest>) {
    mpsc::channel(WAITING_MAX)
}

/// Requests that a storage node carries out for itself.
pub struct OwnControl {
    /// The node's disks.
    pub storage: StorageNode,
    /// What it knows of them.
    pub memory: Arc<Memory>,
    /// Its configuration.
    pub config: Config,
    /// Its identity.
    pub identity: Identity,
    /// What it knows of the cluster's profile.
    pub peers: PeerCheck,
    /// The way to its reports.
    pub reports: mpsc::Sender<ReportRequest>,
}

impl ProcessControl for OwnControl {
    fn control(&self, request: AdminRequest) -> BoxFuture<'static, Result<AdminReply, Failure>> {
        let (storage, memory) = (self.storage.clone(), self.memory.clone());
        let (config, identity, reports) = (self.config.clone(), self.identity.clone(), self.reports.clone());
        let has_profile = self.peers.security().profile.is_some();
        Box::pin(async move {
            let unknown = || Failure::new(FailureKind::NotFound, "this node has no such disk");
            let describe = |disk| memory.describe(&storage, disk).ok_or_else(unknown);
            let folder = match request {
                AdminRequest::AddDisk(path) => DiskFolder { path, create: false },
                AdminRequest::AddDiskFolder(folder) => folder,
                AdminRequest::DescribeDisk(disk) => return Ok(AdminReply::Disk(Box::new(describe(disk)?))),
                AdminRequest::LocateDisk(disk) => {
                    let (file, details) = (memory.drives_file(), describe(disk)?);
                    let place = blocking(move || drive::find(&file, &disk.to_string(), &details));
                    return Ok(AdminReply::Place(place.await));
                }
                AdminRequest::WipeDisk(request) => {
                    let (reply, wiped) = oneshot::channel();
                    let busy = |_| Failure::new(FailureKind::Busy, "the node waits for the cluster; try again");
                    reports.try_send(ReportRequest::Wipe(request, reply)).map_err(busy)?;
                    let stopped = |_| Failure::new(FailureKind::Unavailable, "the node is stopping");
                    return wiped.await.map_err(stopped)?.map(AdminReply::Done);
                }
                _ => {
                    return Err(Failure::new(
                        FailureKind::Invalid,
                        "only a demo stops and starts its nodes by command",
                    ));
                }
            };
            let path = PathBuf::from(folder.path);
            if has_profile {
                require_encrypted(&config, &path).await?;
            }
            if at(&storage, &path).is_some() {
                // The disk there may have been declared lost a moment ago.
                report_now(&reports).await;
            }
            let disk = add(&storage, &memory, &config, &identity, &path, folder.create).await?;
            let registered = match report_now(&reports).await {
                Some(taken) if taken.contains(&disk) => "registered",
                Some(_) => "not registered yet: the node's log says why",
                None => "not registered yet: the cluster did not answer",
            };
            Ok(AdminReply::Done(format!(
                "{} is disk {disk}, {registered}; the node opens it at every start. To use it: plinth layout plan",
                path.display()
            )))
        })
    }
}

/// Has all disks reported by the newest map; returns those that the system group has taken, if it answers.
pub async fn report_now(reports: &mpsc::Sender<ReportRequest>) -> Option<BTreeSet<DiskId>> {
    let (request, reported) = oneshot::channel();
    reports.try_send(ReportRequest::Report(request)).ok()?;
    tokio::time::timeout(REPORT_TIME_MAX, reported).await.ok()?.ok()
}

/// Closes the disk that a folder held before a new drive was mounted there. Refuses while the cluster counts on that disk:
/// its open files may have the only copies of some fragments.
async fn close_predecessor(storage: &StorageNode, memory: &Memory, path: &Path) -> Result<(), Failure> {
    let Some(old) = at(storage, path) else { return Ok(()) };
    let folder = path.to_path_buf();
    let is_blank =
        blocking(move || !files::exists(&folder) || files::list(&folder).is_ok_and(|all| files::is_blank(&all)));
    let (is_blank, is_declared_lost) =
        (is_blank.await, old.fenced.is_some() || lock(&memory.declared_lost).contains(&old.disk));
    let (path, disk) = (path.display(), old.disk);
    let text = match (is_blank, is_declared_lost) {
        (true, true) => {
            storage.close_disk(disk).await;
            return Ok(());
        }
        (false, false) => return Ok(()),
        (true, false) => format!(
            "{path} is empty, but the cluster still reads disk {disk} from the files that were there: add another \
             folder to take its place, or declare it lost first: {}",
            replace_command(disk)
        ),
        (false, true) => format!(
            "{path} still holds disk {disk}, which was declared lost: mount the new drive there, or empty it: plinth \
             disk wipe {disk}"
        ),
    };
    Err(Failure::new(FailureKind::Conflict, text))
}

async fn add(
    storage: &StorageNode,
    memory: &Arc<Memory>,
    config: &Config,
    identity: &Identity,
    path: &Path,
    create: bool,
) -> Result<DiskId, Failure> {
    let invalid = |text: String| Failure::new(FailureKind::Invalid, text);
    if !path.is_absolute() {
        return Err(invalid(format!("{}: name the folder from the root of the node's file system", path.display())));
    }
    if !create {
        require_folder(path, &config.node.name)?;
    }
    let _alone = memory.adding.lock().await;
    close_predecessor(storage, memory, path).await?;
    let added = !config.storage.disks.iter().any(|known| known == path);
    let known = match at(storage, path) {
        // In service, but not in the file: writing it failed when the disk was added, and is made up for now.
        Some(stat) if memory.at(path).is_none_or(|known| known.id != stat.disk.to_string()) => {
            known_disk(path.to_path_buf(), &stat, added)
        }
        Some(_) => {
            return Err(Failure::new(FailureKind::Conflict, format!("{} is in service already", path.display())));
        }
        None => {
            let (host, config, identity, path) =
                (storage.host().clone(), config.clone(), identity.clone(), path.to_path_buf());
            let disk = blocking(move || {
                files::make_folder(&path).map_err(|error| file_error(&path, error))?;
                prepare_new(&host, &config, &identity, path)
            });
            let disk = disk.await.map_err(|error| match error.exit() {
                Exit::Conflict => Failure::new(FailureKind::Conflict, error.text),
                _ => invalid(error.text),
            })?;
            let path = disk.path.clone();
            let opened = storage.add_disk(disk).await.map_err(|error| invalid(error.to_string()))?;
            KnownDisk { path, id: opened.disk.to_string(), incarnation: opened.incarnation.0, added }
        }
    };
    let (memory, (disk, _)) = (memory.clone(), known.identity().expect("made from a disk's own id"));
    let remembered = blocking(move || memory.remember(known)).await;
    remembered.map_err(|error| Failure::new(FailureKind::Internal, error.text))?;
    Ok(disk)
}

/// Refuses a drive that an enforced profile forbids.
async fn require_encrypted(config: &Config, path: &Path) -> Result<(), Failure> {
    let config = config.clone();
    let path = path.to_path_buf();
    blocking(move || crate::compliance::check_drive(&config, &path)).await.map_err(|why| {
        let text = format!("the cluster enforces a profile: {why}. See --encrypt in plinth disk prepare --help");
        Failure::new(FailureKind::Conflict, text)
    })
}

/// Refuses a path that does not exist: a folder made in its place would lie on the root disk.
fn require_folder(path: &Path, node: &str) -> Result<(), Failure> {
    if files::exists(path) {
        return Ok(());
    }
    let text = format!(
        "{} does not exist on {node}: mount the disk there, or add --create to make the folder on the file system that \
         is there now",
        path.display()
    );
    Err(Failure::new(FailureKind::NotFound, text))
}

/// Returns the disk in service at a folder.
fn at(storage: &StorageNode, path: &Path) -> Option<DiskStat> {
    let open = storage.metrics().into_iter().find(|disk| disk.path == path)?;
    storage.disks().into_iter().find(|stat| stat.disk == open.disk)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    mod refusals;

    use super::*;
    use crate::service;
    use plinth_protocol::NodeId;
    use plinth_protocol::meta::{ClusterCommand, Command, Outcome};

    /// A node's configuration with disks of these names; all its folders are there, and empty.
    fn config(folder: &Path, disks: &[&str]) -> Config {
        let file = folder.join("plinth.toml");
        files::write_public(&file, crate::config::default_text().as_bytes()).unwrap();
        let mut config = Config::load(&file, &[]).unwrap();
        config.storage.segment_bytes = 16 << 20;
        config.storage.capacity_bytes = 16 * (16 << 20);
        config.storage.disks = disks.iter().map(|name| folder.join(name)).collect();
        for path in config.storage.disks.iter().chain([&config.node.data]) {
            files::make_folder(path).unwrap();
        }
        config
    }

    fn identity() -> Identity {
        let roles = vec![plinth_protocol::Role::Storage];
        let cluster = plinth_protocol::ClusterId(7);
        Identity { cluster, node: NodeId(1), roles, incarnation: Incarnation(1) }
    }

    fn load(config: &Config) -> Arc<Memory> {
        Arc::new(Memory::load(&config.node.data).unwrap())
    }

    async fn open(config: &Config, identity: &Identity, memory: &Arc<Memory>) -> Result<StorageNode, Error> {
        super::open(&Host::system(), config, identity, memory).await
    }

    #[tokio::test]
    async fn work_that_the_end_of_the_process_cancels_is_no_panic() {
        let aborted = tokio::spawn(std::future::pending::<()>());
        aborted.abort();
        let mut waiting = std::pin::pin!(never_done::<()>(aborted.await.unwrap_err()));
        let polled = std::future::poll_fn(|task| std::task::Poll::Ready(waiting.as_mut().poll(task))).await;
        assert!(polled.is_pending(), "the end of the process is waited for");
    }

    #[tokio::test]
    async fn an_empty_folder_that_held_a_disk_is_not_formatted() {
        let folder = tempfile::tempdir().unwrap();
        let (config, identity) = (config(folder.path(), &["first"]), identity());
        let (first, second) = (config.storage.disks[0].clone(), folder.path().join("extra"));
        let memory = load(&config);
        let storage = open(&config, &identity, &memory).await.unwrap();
        let added = add(&storage, &memory, &config, &identity, &second, true).await.unwrap();
        storage.shutdown().await;

        // As after a reboot without this mount.
        files::remove_tree(&first).unwrap();
        files::make_folder(&first).unwrap();
        let memory = load(&config);
        let storage = open(&config, &identity, &memory).await.unwrap();
        assert_eq!(storage.disks().iter().map(|stat| stat.disk).collect::<Vec<_>>(), [added], "the added one is back");
        assert!(files::list(&first).unwrap().is_empty(), "nothing was written where a disk was");
        assert_eq!(memory.missing(&storage).len(), 1);

        // Only a request that names the folder makes it a new disk.
        add(&storage, &memory, &config, &identity, &first, true).await.unwrap();
        assert_eq!(storage.disks().len(), 2);
        assert_eq!(memory.missing(&storage), []);
        storage.shutdown().await;
        let memory = load(&config);
        let storage = open(&config, &identity, &memory).await.unwrap();
        assert_eq!(storage.disks().len(), 2);
        storage.shutdown().await;
    }

    #[tokio::test]
    async fn swapped_disks_are_used_where_they_are() {
        let folder = tempfile::tempdir().unwrap();
        let (config, identity) = (config(folder.path(), &["one", "two"]), identity());
        let [one, two, aside] = ["one", "two", "aside"].map(|name| folder.path().join(name));
        let memory = load(&config);
        open(&config, &identity, &memory).await.unwrap().shutdown().await;
        let before = (memory.at(&one).unwrap().id, memory.at(&two).unwrap().id);
        for (from, to) in [(&one, &aside), (&two, &one), (&aside, &two)] {
            std::fs::rename(from, to).unwrap();
        }
        let memory = load(&config);
        let storage = open(&config, &identity, &memory).await.unwrap();
        assert_eq!((storage.disks().len(), memory.missing(&storage)), (2, vec![]));
        assert_eq!((memory.at(&two).unwrap().id, memory.at(&one).unwrap().id), before);
        storage.shutdown().await;
    }

    #[tokio::test]
    async fn disks_that_the_last_process_still_holds_are_waited_for() {
        let folder = tempfile::tempdir().unwrap();
        let (config, identity) = (config(folder.path(), &["one", "two"]), identity());
        let [one, two] = ["one", "two"].map(|name| folder.path().join(name));
        let memory = load(&config);
        open(&config, &identity, &memory).await.unwrap().shutdown().await;
        // First one disk is held, then both.
        for held in [vec![two.clone()], vec![one.clone(), two.clone()]] {
            let disks = held
                .into_iter()
                .map(|path| DiskConfig { path, expected: None, class: plinth_protocol::storage::DeviceClass::Nvme })
                .collect();
            let last = StorageNode::open(StorageConfig::new(identity.cluster, disks, Host::system())).await.unwrap();
            let ending = tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(300)).await;
                last.shutdown().await;
            });
            let storage = open(&config, &identity, &memory).await.unwrap();
            assert_eq!(storage.disks().len(), 2);
            ending.await.unwrap();
            storage.shutdown().await;
        }
    }

    #[tokio::test]
    async fn a_folder_is_added_once_and_by_its_whole_path() {
        let folder = tempfile::tempdir().unwrap();
        let (config, identity) = (config(folder.path(), &["d1"]), identity());
        let memory = load(&config);
        let storage = open(&config, &identity, &memory).await.unwrap();
        let again = add(&storage, &memory, &config, &identity, &config.storage.disks[0], true).await.unwrap_err();
        assert_eq!(again.kind, FailureKind::Conflict);
        let relative = add(&storage, &memory, &config, &identity, Path::new("d9"), true).await.unwrap_err();
        assert_eq!(relative.kind, FailureKind::Invalid);
        storage.shutdown().await;
    }

    #[tokio::test]
    async fn a_path_that_does_not_exist_or_holds_other_files_is_refused_with_what_to_do() {
        let folder = tempfile::tempdir().unwrap();
        let (config, identity) = (config(folder.path(), &["d1"]), identity());
        let memory = load(&config);
        let storage = open(&config, &identity, &memory).await.unwrap();
        let typo = folder.path().join("mnt/dsik");
        let refused = add(&storage, &memory, &config, &identity, &typo, false).await.unwrap_err();
        assert_eq!(refused.kind, FailureKind::NotFound);
        assert!(refused.text.contains("--create") && !files::exists(&typo), "{}", refused.text);
        let dirty = folder.path().join("dirty");
        files::make_folder(&dirty).unwrap();
        files::write_public(&dirty.join("holiday.jpg"), b"x").unwrap();
        for create in [false, true] {
            let refused = add(&storage, &memory, &config, &identity, &dirty, create).await.unwrap_err();
            assert!(refused.text.contains("holds no Plinth disk (it has holiday.jpg)"), "{}", refused.text);
            assert_eq!(refused.kind, FailureKind::Conflict);
        }
        // As mkfs.ext4 leaves a new file system.
        let fresh = folder.path().join("fresh");
        files::make_folder(&fresh.join("lost+found")).unwrap();
        add(&storage, &memory, &config, &identity, &fresh, false).await.unwrap();
        storage.shutdown().await;
    }

    #[tokio::test]
    async fn a_disk_that_could_not_be_written_down_is_by_the_next_request() {
        let folder = tempfile::tempdir().unwrap();
        let (config, identity) = (config(folder.path(), &["d1"]), identity());
        let extra = folder.path().join("extra");
        let memory = load(&config);
        let storage = open(&config, &identity, &memory).await.unwrap();
        // As a full file system: the draft can't be made.
        let draft = config.node.data.join(FILE).with_extension("draft");
        files::make_folder(&draft).unwrap();
        let failed = add(&storage, &memory, &config, &identity, &extra, true).await.unwrap_err();
        assert_eq!(failed.kind, FailureKind::Internal);
        files::remove_tree(&draft).unwrap();
        let added = add(&storage, &memory, &config, &identity, &extra, true).await.unwrap();
        let again = add(&storage, &memory, &config, &identity, &extra, true).await.unwrap_err();
        assert_eq!(again.kind, FailureKind::Conflict);
        storage.shutdown().await;
        let memory = load(&config);
        assert_eq!(memory.added(), [extra]);
        let storage = open(&config, &identity, &memory).await.unwrap();
        assert!(storage.disks().iter().any(|stat| stat.disk == added));
        storage.shutdown().await;
    }

    #[tokio::test]
    async fn a_disk_that_was_added_and_is_configured_later_is_opened_once() {
        let folder = tempfile::tempdir().unwrap();
        let (mut config, identity) = (config(folder.path(), &["d1"]), identity());
        let [extra, other] = ["extra", "other"].map(|name| folder.path().join(name));
        for path in [&extra, &other] {
            files::make_folder(path).unwrap();
        }
        let memory = load(&config);
        let storage = open(&config, &identity, &memory).await.unwrap();
        add(&storage, &memory, &config, &identity, &extra, true).await.unwrap();
        storage.shutdown().await;
        config.storage.disks.extend([extra.clone(), other]);
        let disks = prepare(&Host::system(), &config, &identity, &load(&config)).unwrap();
        assert_eq!(disks.into_iter().map(|disk| disk.path).collect::<Vec<_>>(), config.storage.disks);
    }

    #[tokio::test]
    async fn a_disk_that_the_cluster_refuses_silences_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let (config, identity) = (config(folder.path(), &["one", "two", "gone"]), identity());
        let gone = folder.path().join("gone");
        open(&config, &identity, &load(&config)).await.unwrap().shutdown().await;
        files::remove_tree(&gone).unwrap();
        files::make_folder(&gone).unwrap();
        let memory = load(&config);
        let storage = open(&config, &identity, &memory).await.unwrap();
        let missing = memory.missing(&storage)[0];
        let known = DiskRecord {
            disk: missing,
            node: service::fake::ASKER,
            incarnation: Incarnation(1),
            state: State::Up,
            name: "s1/d9".into(),
            size_bytes: 1 << 30,
            used_bytes: None,
            quarantined: None,
            write_stop_bytes: None,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        };
        // Whichever comes first is another node's, as a copy would be.
        let stats = storage.disks();
        let (copy, sound) = (stats[0].disk, stats[1].disk);
        let heard = Arc::new(Mutex::new(Vec::new()));
        let taken = heard.clone();
        let client = service::fake::client(vec![known], move |command| {
            let told = match command {
                Command::Cluster(ClusterCommand::RegisterDisk(record)) if record.disk == copy => {
                    return Err(Failure::new(FailureKind::Denied, "another node's"));
                }
                Command::Cluster(ClusterCommand::RegisterDisk(record)) => (record.disk, record.state),
                Command::Cluster(ClusterCommand::SetDiskState(set)) => (set.disk, set.state.unwrap()),
                Command::Cluster(ClusterCommand::RecordDisk(_)) => return Ok(Outcome::Done),
                other => panic!("{other:?}"),
            };
            taken.lock().unwrap().push(told);
            Ok(Outcome::Done)
        });
        let client = client.await;
        let node = service::fake::ASKER;
        let reporter = Reporter { client, storage: storage.clone(), memory, node, name: "s1".into() };
        let mut reported = BTreeSet::new();
        reporter.report(&mut reported, &mut Starts::new(1)).await.unwrap();
        assert_eq!(*heard.lock().unwrap(), [(sound, State::Up), (missing, State::Down)]);
        assert_eq!(reported, BTreeSet::from([sound]), "the refused one is told again");
        storage.shutdown().await;
    }
}
