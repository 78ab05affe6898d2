//! Reports a storage node's disks to the system group periodically, and acts on the replies, such as the refusal of a
//! disk.

use super::{
    Memory, Obstacle, REPORT_TIME_MAX, ReportRequest, Starts, add_command, blocking, folder, lock, replace_command,
    wipe, wiped,
};
use crate::stopping::unless_stopped;
use plinth_client::Client;
use plinth_iam::secret::draw;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, Feature, State};
use plinth_protocol::meta::{ClusterCommand, Command, Outcome, Refusal, RefusalKind, SetDiskState, WipeRequest};
use plinth_protocol::storage::DiskStat;
use plinth_protocol::{DiskId, Failure, FailureKind, GROUP_SYSTEM, NodeId};
use plinth_storage::{DiskMetrics, StorageNode};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// How often a storage node reports its disks to the system group.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// After so long a stall a disk is reported as down, so that it can be declared lost. It is no longer read then, although a frozen
/// file system could be, so this is longer than a snapshot takes.
const DOWN_AFTER_STALL: Duration = Duration::from_secs(60);

/// What a storage node tells the system group, again and again.
pub struct Reporter {
    /// The node's client.
    pub client: Client,
    /// Its disks.
    pub storage: StorageNode,
    /// What it knows of them.
    pub memory: Arc<Memory>,
    /// Its id.
    pub node: NodeId,
    /// Its name, in front of its disks' names.
    pub name: String,
}

impl Reporter {
    /// Registers disks and reports how full they are, until the node stops.
    pub async fn run(self, mut requests: mpsc::Receiver<ReportRequest>, mut stop: watch::Receiver<bool>) {
        let mut request: Option<oneshot::Sender<BTreeSet<DiskId>>> = None;
        let (mut reported, mut starts) = (BTreeSet::new(), Starts::new(u64::from_le_bytes(draw())));
        while let Some(result) = unless_stopped(&mut stop, self.report(&mut reported, &mut starts)).await {
            match result {
                // An operator that no longer waits is not told.
                Ok(()) => drop(request.take().map(|request| request.send(reported.clone()))),
                Err(failure) => tracing::warn!(%failure, "disk report failed"),
            }
            let next = tokio::select! {
                () = tokio::time::sleep(REPORT_EVERY) => None,
                Some(next) = requests.recv() => Some(next),
                _ = stop.wait_for(|stop| *stop) => return,
            };
            request = match next {
                None => None,
                Some(ReportRequest::Report(request)) => Some(request),
                Some(ReportRequest::Wipe(request, reply)) => {
                    // An operator that no longer waits is not told.
                    let _ = reply.send(self.wipe(&request).await);
                    None
                }
            };
        }
    }

    /// Tells the system group of each disk; one that is refused, a copy or an old image say, silences no other. Fails
    /// where the cluster can't be asked at all.
    pub(super) async fn report(&self, reported: &mut BTreeSet<DiskId>, starts: &mut Starts) -> Result<(), Failure> {
        let deadline = Instant::now() + REPORT_TIME_MAX;
        let mut map = ClusterMap::clone(&*self.client.current_map(deadline).await?);
        self.memory.note_map(&map);
        for (position, stat) in &self.disks_in_order() {
            // Voters of an older version can't read a start.
            if map.has(Feature::DiskHistory) && !self.record_start(starts, stat, deadline).await {
                continue;
            }
            let is_first = !reported.contains(&stat.disk);
            let Some(command) = self.judge(&map, *position, stat, is_first) else {
                reported.insert(stat.disk);
                continue;
            };
            if let Command::Cluster(ClusterCommand::RegisterDisk(record)) = &command {
                // The next disk's name is chosen against this one's.
                map.disks.push(record.clone());
            }
            match self.send(command, deadline).await {
                Ok(()) => drop(reported.insert(stat.disk)),
                Err(failure) => tracing::warn!(disk = %stat.disk, %failure, "disk report refused"),
            }
        }
        // Whatever the node itself remembers: a disk that group 0 has here and that is not here is not up.
        let here: BTreeSet<DiskId> = self.storage.disks().iter().map(|stat| stat.disk).collect();
        let own = map.disks.iter().filter(|record| record.node == self.node).map(|record| record.disk);
        let gone: BTreeSet<DiskId> =
            own.chain(self.memory.missing(&self.storage)).filter(|disk| !here.contains(disk)).collect();
        for disk in gone {
            if map.disk(disk).is_some_and(|record| record.node == self.node && record.state == State::Up) {
                tracing::error!(%disk, "disk is missing");
                let down = SetDiskState { disk, state: Some(State::Down), used_bytes: None, quarantined: None };
                if let Err(failure) = self.send(Command::Cluster(ClusterCommand::SetDiskState(down)), deadline).await {
                    tracing::warn!(%disk, %failure, "disk report refused");
                }
            }
        }
        Ok(())
    }

    /// Returns the disks in service with the positions of their folders in `storage.disks`, in that order. Disks that were
    /// added by command have no position, and come last.
    fn disks_in_order(&self) -> Vec<(Option<usize>, DiskStat)> {
        let open = self.storage.metrics();
        let configured = lock(&self.memory.configured).clone();
        let position = |stat: &DiskStat| {
            let path = &open.iter().find(|open| open.disk == stat.disk)?.path;
            configured.iter().position(|folder| folder == path)
        };
        let mut disks = Vec::from_iter(self.storage.disks().into_iter().map(|stat| (position(&stat), stat)));
        disks.sort_by_key(|(position, _)| position.unwrap_or(usize::MAX));
        disks
    }

    /// Destroys what is on a disk, where the newest map needs nothing of it.
    async fn wipe(&self, request: &WipeRequest) -> Result<String, Failure> {
        let failed = |text: String| Failure::new(FailureKind::Internal, text);
        let deadline = Instant::now() + REPORT_TIME_MAX;
        let map = self.client.current_map(deadline).await?;
        let known = map.disk(request.disk).filter(|disk| disk.node == self.node);
        let (Some(disk), Some(details)) = (known, self.memory.describe(&self.storage, request.disk)) else {
            return Err(Failure::new(FailureKind::NotFound, format!("{} has no disk {}", self.name, request.disk)));
        };
        wipe::check(&map, disk)?;
        let path = PathBuf::from(&details.path);
        let what = format!("{} ({}) at {} on {}", disk.name, request.disk, details.path, self.name);
        if request.dry_run {
            return Ok(format!("{what} can be wiped: the cluster needs nothing of it. Nothing was changed"));
        }
        if map.security().holds_back_wipe(request.disk, self.client.now().millis()) {
            let text = format!("to wipe {what} takes a second person. Nothing was changed");
            return Err(Failure::new(FailureKind::Denied, text));
        }
        let was_open = self.storage.close_disk(request.disk).await;
        if !was_open {
            // Somebody may have mounted another one there.
            let (host, folder) = (self.storage.host().clone(), path.clone());
            let found = blocking(move || folder::disk_in(&host, &folder)).await;
            let found = found.map_err(|error| failed(format!("{what}: {error}. Nothing was changed")))?;
            if let Some(other) = found.filter(|found| *found != request.disk) {
                let text = format!("{} holds disk {other} by now. Nothing was changed", details.path);
                return Err(Failure::new(FailureKind::Conflict, text));
            }
        }
        let removed = blocking(move || folder::remove_disk(&path)).await;
        if removed.map_err(|error| failed(format!("{what}: {error}")))? == 0 && !was_open {
            let text = format!("{what} is not there: it was wiped before, or is not mounted. Nothing was changed");
            return Err(Failure::new(FailureKind::NotFound, text));
        }
        tracing::warn!(event = "disk_wiped", disk = %request.disk, path = details.path, "disk wiped by order");
        let memory = self.memory.clone();
        let id = request.disk;
        let path = PathBuf::from(&details.path);
        let mut text = format!("{what} is wiped; to use the folder again: {}", add_command(&self.name, &path));
        let noted = blocking(move || memory.note_wiped(id, &path).map(|()| wiped::mapping_of(&path).is_some())).await;
        if noted.map_err(|error| failed(format!("{what} is wiped, but: {}", error.text)))? {
            let folder = plinth_diagnostics::wording::shell_word(&details.path);
            text += &format!(
                "\nTo retire its drive, as root on its machine: plinth disk erase {folder} --node {}",
                self.name
            );
        }
        Ok(text)
    }

    /// Has the system group record a disk's start, or how far its log has got. Returns whether the disk may be
    /// reported: one that is refused is closed.
    async fn record_start(&self, starts: &mut Starts, stat: &DiskStat, deadline: Instant) -> bool {
        let Some(open) = self.storage.metrics().into_iter().find(|open| open.disk == stat.disk) else { return false };
        let Some(boot) = starts.due(self.node, stat, &open, Instant::now()) else { return true };
        let command = Command::Cluster(ClusterCommand::RecordDisk(boot.clone()));
        match self.client.mutate(GROUP_SYSTEM, command, None, deadline).await {
            Ok(Outcome::Refused(refusal))
                if matches!(refusal.kind, RefusalKind::OutdatedDisk | RefusalKind::ForeignDisk) =>
            {
                self.close_refused(&open, &refusal).await;
                false
            }
            Ok(Outcome::Refused(refusal)) => {
                tracing::warn!(disk = %stat.disk, reason = refusal.text, "start of a disk refused");
                false
            }
            Ok(_) => {
                starts.note_told(&boot, Instant::now());
                true
            }
            // The voters' version is an older one of the same level.
            Err(failure) if failure.kind == FailureKind::Invalid => true,
            Err(failure) => {
                tracing::warn!(disk = %stat.disk, %failure, "start of a disk not recorded yet; retrying");
                false
            }
        }
    }

    /// Closes a disk that the cluster refuses, and marks it where no later start may be accepted.
    async fn close_refused(&self, open: &DiskMetrics, refusal: &Refusal) {
        let (disk, path) = (open.disk, open.path.clone());
        let why = format!("the cluster refuses it: {}", refusal.text);
        tracing::error!(event = "disk_refused", %disk, path = %path.display(), reason = why, "disk closed");
        let next = match refusal.kind {
            RefusalKind::ForeignDisk => {
                let add = add_command(&self.name, &path);
                format!("take it back to its node, or empty its folder and then: {add}")
            }
            _ => {
                let (folder, text) = (path.clone(), why.clone());
                if let Err(error) = blocking(move || folder::mark_refused(&folder, &text)).await {
                    tracing::warn!(%disk, %error, "the refusal can't be written down on the disk");
                }
                replace_command(disk)
            }
        };
        self.memory.note_obstacle(&path, Obstacle { why, next: Some(next) });
        self.storage.close_disk(disk).await;
    }

    /// Decides what is to be said of a disk, if anything: exact figures at a process's first report,
    /// later on only what is worth a commit.
    fn judge(&self, map: &ClusterMap, position: Option<usize>, stat: &DiskStat, is_first: bool) -> Option<Command> {
        let wanted = if stat.fenced.is_some() { State::Failed } else { State::Up };
        let open = self.storage.metrics().into_iter().find(|open| open.disk == stat.disk);
        let class = open.map(|open| open.class).filter(|_| map.has(Feature::Pools));
        let write_stop_bytes = stat.write_stop_bytes.map(|bytes| self.memory.crowding.limit(stat.disk, bytes));
        let record = |name: String| DiskRecord {
            disk: stat.disk,
            node: self.node,
            incarnation: stat.incarnation,
            state: wanted,
            name,
            size_bytes: stat.size_bytes,
            used_bytes: Some(stat.used_bytes),
            quarantined: Some(stat.quarantined),
            write_stop_bytes: write_stop_bytes.filter(|_| map.has(Feature::WriteStop)),
            leaving: false,
            marks: vec![],
            class,
            pool: Default::default(),
        };
        let Some(known) = map.disk(stat.disk) else {
            let name = free_name(map, &self.name, position, lock(&self.memory.configured).len());
            return Some(Command::Cluster(ClusterCommand::RegisterDisk(record(name))));
        };
        if wanted == State::Up && self.hangs(stat.disk) {
            let down = SetDiskState { disk: stat.disk, state: Some(State::Down), used_bytes: None, quarantined: None };
            return (known.state == State::Up).then_some(Command::Cluster(ClusterCommand::SetDiskState(down)));
        }
        let is_back = matches!(known.state, State::Suspect | State::Down);
        let figures = (Some(stat.used_bytes), Some(stat.quarantined));
        // Whether the largest fragment fits is told at once, however little that changes.
        let now = record(known.name.clone());
        let is_news = (is_first && (known.used_bytes, known.quarantined) != figures)
            || (class.is_some() && class != known.class)
            || (now.write_stop_bytes.is_some() && now.write_stop_bytes != known.write_stop_bytes);
        let fragment_bytes = map.striping(known.pool).fragment_bytes_max;
        let turns = known.takes(fragment_bytes) != now.takes(fragment_bytes);
        if wanted == State::Up && (is_back || is_news || turns) {
            // New processes know their disks better than the map does.
            return Some(Command::Cluster(ClusterCommand::RegisterDisk(now)));
        }
        // A restarted process has a healthy ring again, but only an operator brings a failed disk back.
        let state = (wanted == State::Failed && known.state == State::Up).then_some(State::Failed);
        if state.is_none() && !known.misleads(stat.used_bytes, stat.quarantined) {
            return None;
        }
        let (used_bytes, quarantined) = figures;
        Some(Command::Cluster(ClusterCommand::SetDiskState(SetDiskState {
            disk: stat.disk,
            state,
            used_bytes,
            quarantined,
        })))
    }

    /// Returns whether a disk's drive has been stalled for so long that the cluster should do without it.
    fn hangs(&self, disk: DiskId) -> bool {
        self.storage.stalled_disks().into_iter().any(|(stalled, time)| stalled == disk && time >= DOWN_AFTER_STALL)
    }

    async fn send(&self, command: Command, deadline: Instant) -> Result<(), Failure> {
        match self.client.mutate(GROUP_SYSTEM, command, None, deadline).await? {
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Ok(()),
        }
    }
}

/// Returns a name that no disk of the map has: by the position of the disk's folder, or else the first free number behind
/// all configured folders. So a replacement never takes the number of a folder that is not mounted yet.
fn free_name(map: &ClusterMap, base: &str, position: Option<usize>, configured_count: usize) -> String {
    let mut names = position.into_iter().chain(configured_count..).map(|number| format!("{base}/d{number}"));
    names.find(|name| map.disks.iter().all(|disk| disk.name != *name)).expect("there are more numbers than disks")
}
