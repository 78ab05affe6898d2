//! Implements openraft's state machine interface on Plinth's state machine: applies entries, and builds and installs
//! snapshots, which are folders.

use super::applier::{Answer, Applier, Step, Work};
use super::child::Nursery;
use super::snapshot::{FolderGuard, ShardFolder};
use super::words::{
    Config, Membership, RaftLeaderId, SnapshotMeta, StoredMembership, decode_stored, encode_stored, from_raft, to_raft,
};
use crate::log::LogId;
use crate::mutex::lock;
use crate::{Env, MetaError};
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use plinth_env::{RarePath, reached};
use plinth_protocol::meta::{ClusterCommand, Command, Mutation, Outcome};
use plinth_protocol::{GROUP_SYSTEM, GroupId, HybridTime};
use plinth_state::machine::log_entry::decode_batch;
use plinth_state::{
    Applied, AppliedBatch, Database, LogPosition, Machine, Reader, StateError, patiently, row_operations,
};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

/// Most entries that go to the applying thread at once.
const ENTRIES_PER_TURN_MAX: usize = 64;
/// Most entries of one turn that are applied where they come up, without the hop to the thread and back.
const ENTRIES_HERE_MAX: usize = 4;
/// Most rows that such an entry changes, and is estimated to: a millisecond or two, as a page of a listing takes. One that
/// displaces more, which only apply finds out, goes to the thread.
const ROWS_HERE_MAX: usize = 500;
/// Most bytes of such an entry.
const BYTES_HERE_MAX: usize = 256 << 10;

/// A snapshot with what it holds.
pub(crate) type RaftSnapshot = openraft::Snapshot<RaftLeaderId, Membership, SnapshotFolder>;

/// What a snapshot is, from the moment it is made to the moment it is installed.
pub(crate) enum SnapshotFolder {
    /// What the database has flushed: nothing to send, only to know how far the log may go.
    Flushed,
    /// A folder of files: a checkpoint to be sent, or a snapshot received and durable.
    Files(FolderGuard),
}

/// Called after commands of the system group have changed voters or the map.
pub(crate) type RegistryHook = Arc<dyn Fn(&Reader<Database>) + Send + Sync>;

/// What a replica's machine shares with its readers and its maintenance.
pub(crate) struct Shard {
    pub(crate) group: GroupId,
    pub(super) env: Env,
    folder: Mutex<ShardFolder>,
    reader: Mutex<Reader<Database>>,
    /// Set once openraft runs: before, a snapshot is asked for only by its position.
    running: AtomicBool,
    /// Bytes and entries applied since the last flush began.
    pub(crate) unflushed_bytes: AtomicU64,
    pub(crate) unflushed_entries: AtomicU64,
    /// The last position that a flush has made durable.
    flushed: Mutex<Option<LogId>>,
    /// The log must keep what it has: the rows are about to be a peer's.
    is_log_held: AtomicBool,
    /// The time of the last command applied.
    time: AtomicU64,
    hook: Option<RegistryHook>,
    /// Set before the replica applies anything.
    pub(crate) nursery: OnceLock<Arc<Nursery>>,
}

impl Shard {
    /// Opens the database that counts, and returns its machine.
    pub(crate) fn open(
        group: GroupId,
        env: Env,
        folder: PathBuf,
        hook: Option<RegistryHook>,
    ) -> Result<(Arc<Shard>, ShardMachine), MetaError> {
        let folder = ShardFolder::open(env.files.clone(), folder).map_err(|error| match error {
            MetaError::Corrupt(reason) => MetaError::DatabaseDamaged { group, reason },
            other => other,
        })?;
        let machine = open_machine(group, &folder.database(), &env)?;
        let flushed = machine.position().map(log_id_of);
        let reader = machine.reader();
        let time = AtomicU64::new(machine.time().0);
        if let Some(hook) = &hook {
            hook(&reader);
        }
        let shard = Arc::new(Shard {
            group,
            env,
            folder: Mutex::new(folder),
            reader: Mutex::new(reader),
            running: AtomicBool::new(false),
            unflushed_bytes: AtomicU64::new(0),
            unflushed_entries: AtomicU64::new(0),
            flushed: Mutex::new(flushed),
            is_log_held: AtomicBool::new(false),
            time,
            hook,
            nursery: OnceLock::new(),
        });
        // The thread keeps no database open that nobody else uses.
        let applying = Arc::downgrade(&shard);
        let apply = move |machine: &mut _, step, is_stopped: &dyn Fn() -> bool| match applying.upgrade() {
            Some(shard) => shard.apply(machine, step, is_stopped),
            None => Err(MetaError::Stopped("the replica has been closed".into())),
        };
        let applier = Applier::start(group, &shard.env, apply)?;
        Ok((shard.clone(), ShardMachine { shard, machine: Some(machine), applier }))
    }

    /// Returns a reader of the rows as they stand now.
    pub(crate) fn reader(&self) -> Reader<Database> {
        lock(&self.reader).clone()
    }

    /// Returns the last shard that was split from this one.
    pub(crate) fn child(&self) -> Option<GroupId> {
        lock(&self.reader).child()
    }

    /// Returns the time of the last command applied.
    pub(crate) fn time(&self) -> HybridTime {
        HybridTime(self.time.load(Ordering::Acquire))
    }

    /// Tells that openraft runs: from now on a snapshot that is asked for will be sent.
    pub(crate) fn set_running(&self) {
        self.running.store(true, Ordering::Release);
    }

    /// Returns the position up to which the log may go.
    pub(crate) fn flushed(&self) -> Option<LogId> {
        *lock(&self.flushed)
    }

    /// Sets whether the log must keep all that it has.
    pub(crate) fn hold_log(&self, is_held: bool) {
        self.is_log_held.store(is_held, Ordering::Release);
    }

    /// Returns whether the log must keep all that it has.
    pub(crate) fn is_log_held(&self) -> bool {
        self.is_log_held.load(Ordering::Acquire)
    }

    /// Returns the bytes of the database's files.
    pub(crate) fn database_bytes(&self) -> u64 {
        let path = lock(&self.folder).database();
        self.env.files.size_bytes(&path).unwrap_or(0)
    }

    /// Applies a small entry of a shard where it comes up, and answers for it: never long, and without waiting for the
    /// database. Gives back any other, unapplied.
    fn apply_here(&self, machine: &mut Machine<Database>, step: Step) -> Result<Option<Step>, MetaError> {
        let Work::Batch(payload) = &step.work else { return Ok(Some(step)) };
        if self.group == GROUP_SYSTEM || payload.len() > BYTES_HERE_MAX {
            return Ok(Some(step));
        }
        let (time, mutations) = decode_batch(payload)?;
        let estimated: usize = mutations.iter().map(|mutation| row_operations(&mutation.command)).sum();
        if estimated > ROWS_HERE_MAX {
            return Ok(Some(step));
        }
        match machine.apply_within(ROWS_HERE_MAX, step.at.clone(), time, &mutations) {
            Ok(outcomes) => {
                self.show_applied(machine, &mutations, &outcomes);
                self.applied(machine, payload.len(), step.answer, outcomes);
                Ok(None)
            }
            Err(StateError::Stalled | StateError::Large(_)) => Ok(Some(step)),
            Err(error) => Err(error.into()),
        }
    }

    /// Applies one entry and answers for it. Blocks.
    fn apply(
        &self,
        machine: &mut Machine<Database>,
        step: Step,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(), MetaError> {
        let Step { at, work, answer } = step;
        let mut bytes = 0;
        let mut outcomes = Vec::new();
        match work {
            Work::Blank => patiently(is_stopped, || machine.apply_blank(at.clone()))?,
            Work::Membership(stored) => patiently(is_stopped, || machine.apply_membership(at.clone(), &stored))?,
            Work::Batch(payload) => {
                bytes = payload.len();
                let (time, mutations) = decode_batch(&payload)?;
                let nursery = self.nursery.get();
                let child = machine.child_of(&mutations)?.zip(nursery);
                if let Some((split, nursery)) = &child {
                    let copy = (self.copy_path(), || Ok(self.checkpoint()?.1));
                    nursery.make(&self.env, split, copy, (&at, time, &mutations), is_stopped)?;
                }
                outcomes = patiently(is_stopped, || machine.apply(at.clone(), time, &mutations))?;
                if let Some((split, nursery)) = child {
                    // A voter that is stopping opens it at its next start.
                    let _ = nursery.made.send(split.clone());
                }
                self.show_applied(machine, &mutations, &outcomes);
                if let Some(hook) = &self.hook
                    && mutations.iter().any(changes_registry)
                {
                    hook(&self.reader());
                }
            }
        }
        self.applied(machine, bytes, answer, outcomes);
        Ok(())
    }

    fn show_applied(&self, machine: &Machine<Database>, mutations: &[Mutation], outcomes: &[Outcome]) {
        let (group, time, rows) = (self.group, machine.time(), machine.store().as_ref());
        let index = machine.position().map_or(0, |position| position.index);
        self.env.databases.note_applied(&AppliedBatch { group, index, time, mutations, outcomes, rows });
    }

    /// Counts an entry that has been applied, and answers whoever waits for it.
    fn applied(&self, machine: &Machine<Database>, bytes: usize, answer: Option<Answer>, outcomes: Vec<Outcome>) {
        self.time.fetch_max(machine.time().0, Ordering::AcqRel);
        self.unflushed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.unflushed_entries.fetch_add(1, Ordering::Relaxed);
        if let Some(answer) = answer {
            answer(outcomes);
        }
    }

    /// Makes everything applied durable, and returns what that is. Blocks.
    pub(crate) fn flush(&self) -> Result<SnapshotMeta, MetaError> {
        self.unflushed_bytes.store(0, Ordering::Relaxed);
        self.unflushed_entries.store(0, Ordering::Relaxed);
        let reader = self.reader();
        reader.flush()?;
        let meta = meta_of(&reader.flushed()?)?;
        let position = meta.last_log_id.as_ref().map(from_raft);
        let mut flushed = lock(&self.flushed);
        *flushed = (*flushed).max(position);
        Ok(meta)
    }

    /// Returns a name in the group's folder for something that the next start may remove.
    fn copy_path(&self) -> PathBuf {
        lock(&self.folder).copy_path()
    }

    /// Makes a checkpoint for sending. Blocks.
    pub(super) fn checkpoint(&self) -> Result<(SnapshotMeta, FolderGuard), MetaError> {
        let guard = FolderGuard::new(self.env.files.clone(), self.copy_path());
        let applied = self.reader().checkpoint(guard.path())?;
        Ok((meta_of(&applied)?, guard))
    }

    /// Puts a peer's database in the place of the present one, which no replica uses any more, and returns the old one's
    /// folder. The next replica opens it. Blocks.
    pub(crate) fn replace(&self, meta: &SnapshotMeta, received: FolderGuard) -> Result<FolderGuard, MetaError> {
        let adopted = lock(&self.folder).adopt(received)?;
        check_received(self.group, &self.env, meta, &adopted)?;
        lock(&self.folder).switch(adopted)
    }

    /// As [`Shard::replace`], for a database that can't be opened. Blocks.
    pub(crate) fn replace_damaged(
        group: GroupId,
        env: &Env,
        folder: PathBuf,
        meta: &SnapshotMeta,
        received: FolderGuard,
    ) -> Result<(), MetaError> {
        let mut folder = ShardFolder::open_damaged(env.files.clone(), folder)?;
        let adopted = folder.adopt(received)?;
        check_received(group, env, meta, &adopted)?;
        // The folder of a shard that has moved here is new.
        folder.sync_parents()?;
        folder.name(adopted)
    }

    /// Puts a received database in the place of the present one, and returns its machine. Blocks.
    fn install(&self, meta: &SnapshotMeta, received: FolderGuard) -> Result<Installed, MetaError> {
        reached(RarePath::SnapshotInstalled);
        let adopted = lock(&self.folder).adopt(received)?;
        let machine = open_machine(self.group, adopted.path(), &self.env)?;
        let (found, expected) = (machine.position().map(log_id_of), meta.last_log_id.as_ref().map(from_raft));
        if found != expected {
            return Err(MetaError::Corrupt(format!("snapshot holds {found:?}, not {expected:?}")));
        }
        let old = lock(&self.folder).switch(adopted)?;
        *lock(&self.reader) = machine.reader();
        *lock(&self.flushed) = found;
        self.time.fetch_max(machine.time().0, Ordering::AcqRel);
        if let Some(hook) = &self.hook {
            hook(&machine.reader());
        }
        Ok(Installed { machine, old })
    }
}

/// A new database in service, and the folder of the old one, which goes with it.
struct Installed {
    machine: Machine<Database>,
    old: FolderGuard,
}

fn open_machine(group: GroupId, path: &std::path::Path, env: &Env) -> Result<Machine<Database>, MetaError> {
    let opened = env.databases.open(path).and_then(|store| Machine::open(store, group));
    opened.map_err(|error| match error {
        StateError::Damaged(reason) => MetaError::DatabaseDamaged { group, reason },
        other => other.into(),
    })
}

/// Opens a peer's database once, and compares where it ends with what the peer said.
fn check_received(group: GroupId, env: &Env, meta: &SnapshotMeta, adopted: &FolderGuard) -> Result<(), MetaError> {
    let machine = open_machine(group, adopted.path(), env)?;
    let (found, expected) = (machine.position().map(log_id_of), meta.last_log_id.as_ref().map(from_raft));
    match found == expected {
        true => Ok(()),
        false => Err(MetaError::Corrupt(format!("the peer's rows end at {found:?}, not at {expected:?}"))),
    }
}

fn log_id_of(position: &LogPosition) -> LogId {
    LogId { term: position.term, leader: position.leader, index: position.index }
}

fn position_of(id: LogId) -> LogPosition {
    LogPosition { term: id.term, leader: id.leader, index: id.index }
}

fn meta_of(applied: &Applied) -> Result<SnapshotMeta, MetaError> {
    Ok(SnapshotMeta {
        last_log_id: applied.position.as_ref().map(|position| to_raft(log_id_of(position))),
        last_membership: membership_of(applied)?,
    })
}

fn membership_of(applied: &Applied) -> Result<StoredMembership, MetaError> {
    match &applied.membership {
        Some(bytes) => Ok(decode_stored(bytes)?),
        None => Ok(StoredMembership::default()),
    }
}

/// The state machine of one replica, as openraft drives it.
pub(crate) struct ShardMachine {
    shard: Arc<Shard>,
    /// Absent while entries are applied.
    machine: Option<Machine<Database>>,
    applier: Applier,
}

impl ShardMachine {
    fn machine(&mut self) -> Result<&mut Machine<Database>, io::Error> {
        self.machine.as_mut().ok_or_else(machine_lost)
    }

    /// Applies an entry without content, for tests that need rows up to a place.
    #[cfg(test)]
    pub(crate) fn apply_blank(&mut self, id: LogId) {
        self.machine().unwrap().apply_blank(position_of(id)).unwrap();
    }

    /// Applies entries without Raft, for a recovery.
    pub(crate) async fn apply_offline(&mut self, entries: Vec<crate::log::record::LogEntry>) -> Result<(), MetaError> {
        let steps = entries.into_iter().map(|entry| Ok(step_of((super::words::from_log_entry(entry)?, None))));
        let steps = steps.collect::<Result<_, MetaError>>()?;
        self.take_turn(steps).await.map_err(|error| MetaError::Stopped(error.to_string()))
    }

    /// Applies a run of entries: a few small ones here, the others on the replica's own thread.
    async fn take_turn(&mut self, mut steps: Vec<Step>) -> Result<(), io::Error> {
        if steps.len() <= ENTRIES_HERE_MAX {
            steps = self.take_small(steps)?;
        }
        if steps.is_empty() {
            return Ok(());
        }
        let machine = self.machine.take().ok_or_else(machine_lost)?;
        let (machine, taken) = self.applier.apply(machine, steps).await?;
        self.machine = Some(machine);
        Ok(taken?)
    }

    /// Applies entries up to the first that is not small, and returns those from there on.
    fn take_small(&mut self, steps: Vec<Step>) -> Result<Vec<Step>, io::Error> {
        let machine = self.machine.as_mut().ok_or_else(machine_lost)?;
        let mut steps = steps.into_iter();
        while let Some(step) = steps.next() {
            if let Some(left) = self.shard.apply_here(machine, step)? {
                return Ok(std::iter::once(left).chain(steps).collect());
            }
        }
        Ok(Vec::new())
    }
}

fn machine_lost() -> io::Error {
    io::Error::other("the replica lost its database while entries were applied")
}

/// Makes a step of an entry.
fn step_of((entry, responder): EntryResponder<Config>) -> Step {
    let work = match entry.payload {
        EntryPayload::Blank => Work::Blank,
        EntryPayload::Normal(batch) => Work::Batch(batch.0),
        EntryPayload::Membership(membership) => {
            Work::Membership(encode_stored(&StoredMembership::new(Some(entry.log_id), membership)))
        }
    };
    let answer = responder.map(|responder| {
        let answer: Answer = Box::new(move |outcomes| responder.send(outcomes));
        answer
    });
    Step { at: position_of(from_raft(&entry.log_id)), work, answer }
}

/// Whether voters, names, addresses or the calendar may differ after this mutation.
fn changes_registry(mutation: &Mutation) -> bool {
    mutation.group == GROUP_SYSTEM
        && matches!(
            mutation.command,
            Command::Cluster(ClusterCommand::Found(_))
                | Command::Cluster(ClusterCommand::RegisterNode(_))
                | Command::Cluster(ClusterCommand::AdmitNode(_))
                | Command::Cluster(ClusterCommand::AnnounceAddress(_))
                | Command::Cluster(ClusterCommand::CorrectTime(_))
                | Command::Cluster(ClusterCommand::RecordVoter(_))
                | Command::Cluster(ClusterCommand::SetVoters(_))
                | Command::Cluster(ClusterCommand::Recover(_))
                | Command::Shard(plinth_protocol::cluster::ranges::ShardCommand::RecoverSet(_))
        )
}

impl RaftStateMachine<Config> for ShardMachine {
    type SnapshotData = SnapshotFolder;
    type SnapshotBuilder = Flusher;

    async fn applied_state(&mut self) -> Result<(Option<super::words::RaftLogId>, StoredMembership), io::Error> {
        let applied = self.machine()?.reader().applied().map_err(MetaError::from)?;
        let meta = meta_of(&applied)?;
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Config>, io::Error>> + Unpin + OptionalSend,
    {
        // Openraft's stream must not be asked again once it has ended.
        let mut entries = entries.fuse();
        while let Some(first) = entries.try_next().await? {
            let mut steps = vec![step_of(first)];
            // What is there already goes along; nothing is waited for.
            let mut broken = None;
            while steps.len() < ENTRIES_PER_TURN_MAX && broken.is_none() {
                match entries.next().now_or_never().flatten() {
                    Some(Ok(entry)) => steps.push(step_of(entry)),
                    Some(Err(error)) => broken = Some(error),
                    None => break,
                }
            }
            self.take_turn(steps).await?;
            if let Some(error) = broken {
                return Err(error);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        Flusher { shard: self.shard.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFolder) -> Result<(), io::Error> {
        let SnapshotFolder::Files(folder) = snapshot else {
            return Err(io::Error::other("the database already holds what it has flushed"));
        };
        // Let go of the old database only when the new one stands: a failure leaves the old one in service.
        let (shard, meta) = (self.shard.clone(), meta.clone());
        let Installed { machine, old } = self.shard.env.blocking(move || shard.install(&meta, folder)).await?;
        // The old database closes, unless a reader still uses it; then its files go.
        let replaced = self.machine.replace(machine);
        Ok(self.shard.env.drop_away((replaced, old)).await?)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        if self.machine()?.position().is_none() {
            return Ok(None);
        }
        let shard = self.shard.clone();
        if !shard.running.load(Ordering::Acquire) {
            let meta = meta_of(&shard.reader().flushed().map_err(MetaError::from)?)?;
            if meta.last_log_id.is_none() {
                return Ok(None);
            }
            return Ok(Some(RaftSnapshot { meta, snapshot: SnapshotFolder::Flushed }));
        }
        let (meta, folder) = self.shard.env.blocking(move || shard.checkpoint()).await?;
        Ok(Some(RaftSnapshot { meta, snapshot: SnapshotFolder::Files(folder) }))
    }
}

/// Makes what is applied durable, so that the log may go: our way to build a snapshot.
pub(crate) struct Flusher {
    shard: Arc<Shard>,
}

impl RaftSnapshotBuilder<Config> for Flusher {
    type SnapshotData = SnapshotFolder;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let shard = self.shard.clone();
        let meta = self.shard.env.blocking(move || shard.flush()).await?;
        Ok(RaftSnapshot { meta, snapshot: SnapshotFolder::Flushed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::words::Batch;
    use plinth_protocol::{HybridTime, NodeId, RequestId};
    use plinth_state::machine::log_entry::{BatchBuilder, encode_mutation};
    use std::sync::mpsc::{channel, sync_channel};
    use std::time::Duration;

    fn mutation(command: Command) -> Mutation {
        let request = RequestId(1);
        Mutation {
            group: GROUP_SYSTEM,
            request,
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        }
    }

    fn env() -> Env {
        Env::system(Arc::new(|| 0), 1 << 20)
    }

    fn step(group: GroupId, index: u64, mutations: usize) -> Step {
        let mut batch = BatchBuilder::with_capacity(0);
        for request in 0..mutations as u64 {
            let request = RequestId(u128::from(index * 1_000 + request));
            batch.push(&encode_mutation(&Mutation {
                group,
                request,
                ..mutation(Command::Cluster(ClusterCommand::ConfirmTime))
            }));
        }
        let at = position_of(LogId { term: 1, leader: NodeId(1), index });
        Step { at, work: Work::Batch(batch.finish(HybridTime(index))), answer: None }
    }

    #[test]
    fn small_entries_of_shards_alone_are_applied_where_they_come_up() {
        let folder = tempfile::tempdir().unwrap();
        let open = |group: GroupId| Shard::open(group, env(), folder.path().join(group.0.to_string()), None).unwrap();
        let (shard, mut machine) = open(GroupId(1));
        let machine = machine.machine().unwrap();
        assert!(shard.apply_here(machine, step(GroupId(1), 1, 3)).unwrap().is_none());
        assert_eq!(machine.position().unwrap().index, 1);
        // 51 mutations of 10 rows each are estimated.
        let left = shard.apply_here(machine, step(GroupId(1), 2, 51)).unwrap().expect("left to the thread");
        assert_eq!((machine.position().unwrap().index, left.at.index), (1, 2));
        shard.apply(machine, left, &|| false).unwrap();
        assert_eq!(machine.position().unwrap().index, 2);

        let (system, mut machine) = open(GROUP_SYSTEM);
        assert!(system.apply_here(machine.machine().unwrap(), step(GROUP_SYSTEM, 1, 1)).unwrap().is_some());
    }

    #[test]
    fn a_node_that_moves_is_told_to_the_registry() {
        let address = plinth_protocol::meta::NodeAddress { node: NodeId(1), address: "10.0.0.9:7000".into() };
        assert!(changes_registry(&mutation(Command::Cluster(ClusterCommand::AnnounceAddress(address)))));
        assert!(!changes_registry(&mutation(Command::Cluster(ClusterCommand::ConfirmTime))));
    }

    /// On a runtime of one worker, as in the smallest node: an entry that takes as long as it likes holds up no task.
    #[tokio::test]
    async fn heartbeats_go_on_while_an_entry_is_applied() {
        let folder = tempfile::tempdir().unwrap();
        let (applying, seen) = channel();
        let (go_on, gate) = sync_channel(0);
        let gate = Mutex::new(gate);
        let hook: RegistryHook = Arc::new(move |_| {
            // The first call opens the database; the next ones are in the middle of an entry.
            applying.send(()).unwrap();
            let _ = lock(&gate).recv_timeout(Duration::from_secs(10));
        });
        let path = folder.path().join("0");
        let open = tokio::task::spawn_blocking(move || Shard::open(GROUP_SYSTEM, env(), path, Some(hook)));
        seen.recv().unwrap();
        go_on.send(()).unwrap();
        let (_shard, mut machine) = open.await.unwrap().unwrap();
        let command = Command::Cluster(ClusterCommand::SetVoters(plinth_protocol::meta::SetVoters {
            shard: plinth_protocol::cluster::map::ShardRecord {
                group: GroupId(1),
                start: plinth_protocol::cluster::map::ShardStart {
                    bucket: plinth_protocol::BucketId(0),
                    key: String::new(),
                },
                voters: vec![NodeId(1)],
                parent: None,
                split: None,
                set: None,
                moving: None,
            },
        }));
        let mutation = mutation(command);
        let mut batch = BatchBuilder::with_capacity(0);
        batch.push(&encode_mutation(&mutation));
        let id = to_raft(LogId { term: 1, leader: NodeId(1), index: 1 });
        let entry = openraft::Entry { log_id: id, payload: EntryPayload::Normal(Batch(batch.finish(HybridTime(1)))) };
        let apply = tokio::spawn(async move {
            // As openraft's own, the stream panics when it is asked after its end.
            let entries = futures_util::stream::unfold(Some(entry), |left| async { Some((Ok((left?, None)), None)) });
            machine.apply(Box::pin(entries)).await.unwrap();
            machine
        });
        // This task is the heartbeat: it runs on the same worker, and only it lets the entry go on.
        let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
        while seen.try_recv().is_err() {
            assert!(tokio::time::Instant::now() < deadline, "the entry is being applied");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(!apply.is_finished());
        go_on.send(()).unwrap();
        let mut machine = apply.await.unwrap();
        assert_eq!(machine.machine().unwrap().position().unwrap().index, 1);
    }
}
