//! `RaftGroup`: one running replica of a Raft group, with its log, state machine and peers. It hides openraft's types
//! from the rest of the crate.

mod members;
mod rounds;

use super::ending::Ending;
use super::fetch::{Giver, Taker};
use super::log_store::LogStore;
use super::machine::{Shard, ShardMachine, SnapshotFolder};
use super::message::{
    AppendReply, AppendWords, BallotReply, BallotWords, COUNT_MAX, Change, FetchBegin, LogPair, RaftCall,
    SnapshotBegin, TransferReply, TransferWords, VotePair, check_term, nothing, open,
};
use super::network::{Factory, Wires};
use super::receiver::Receiver;
use super::words::{
    Batch, Callback, Config, RaftEntry, Runtime, SnapshotMeta, from_log_entry, from_raft, from_raft_vote, stopped,
    to_raft, to_raft_vote,
};
use crate::log::group_log::GroupView;

use crate::log::LogId;
use crate::log::handle::GroupLog;
use crate::log::record::{ENTRY_HEAD_BYTES, LogEntry, VoteWords, decode_entry_head};
use crate::stats::ReplicaState;
use crate::{MetaError, MetaLimits};
use bytes::Bytes;
use openraft::async_runtime::watch::{Watch, WatchReceiver};
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError};
use openraft::impls::BasicNode;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest};
use openraft::{AsyncRuntime, ChangeMembers, ReadPolicy, ServerState, SnapshotPolicy};
use plinth_protocol::meta::{Outcome, RaftGroupStatus};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

type Raft = openraft::Raft<Config, ShardMachine>;

/// Milliseconds that a removed leader goes on to lead, so that followers hear of its removal.
const STEP_DOWN_MS: u64 = 150;
/// Most milliseconds by which news of a commit may be late: of its removal, too.
const COMMIT_DELAY_MS_MAX: u64 = STEP_DOWN_MS / 3;
/// Bytes that a flush needs beside the rows: manifests, filters, indexes.
const FLUSH_ROOM_BYTES: u64 = 16 << 20;
/// How long a new learner may be silent before it is given up.
const LEARNER_SILENCE_MAX: Duration = Duration::from_secs(10);
/// How often is looked at how far it is.
const LEARNER_LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long a snapshot may take on its way, all pieces together.
const SNAPSHOT_TIME_MS: u64 = 6 * 3600 * 1000;

/// Why a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProposeError {
    /// Another node leads; nothing was proposed.
    NotLeader(Option<NodeId>),
    /// This node leads but may not take proposals at this moment; nothing was proposed.
    NotYet,
    /// It may or may not be decided: leadership went over meanwhile.
    Unknown,
    /// The replica has stopped; it may or may not be decided.
    Stopped(String),
}

/// One replica of one group. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RaftGroup {
    pub(crate) group: GroupId,
    node: NodeId,
    raft: Raft,
    shard: Arc<Shard>,
    log: GroupLog,
    wires: Arc<Wires>,
    folder: PathBuf,
    receiver: Arc<Receiver>,
    giver: Arc<Giver>,
    ending: Ending,
}

/// What a replica answers to a peer's call.
pub(crate) struct Answer {
    /// The reply's own record.
    pub(crate) body: Bytes,
    /// Bytes beside it.
    pub(crate) payload: Vec<Bytes>,
}

/// What a group's metrics show at one moment.
pub(crate) struct GroupMoment {
    pub(crate) state: ReplicaState,
    pub(crate) leader: Option<NodeId>,
    pub(crate) term: u64,
}

impl RaftGroup {
    /// Starts the replica: recovers log and state, then takes part.
    pub(crate) async fn start(
        group: GroupId,
        node: NodeId,
        wires: Arc<Wires>,
        log: GroupLog,
        shard: Arc<Shard>,
        machine: ShardMachine,
        folder: PathBuf,
    ) -> Result<RaftGroup, MetaError> {
        let config = Arc::new(raft_config(group, &wires.limits)?);
        // A follower writes an append as one record, which must fit into a segment of its log.
        let append_bytes_max = wires.limits.append_bytes_max.min(wires.limits.log_segment_bytes as usize / 2);
        let store = LogStore::new(log.clone(), append_bytes_max);
        let factory = Factory { wires: wires.clone(), group };
        let running = shard.clone();
        let starting = async {
            let raft = Raft::build(node.0, config, factory, store, machine).await?;
            running.set_running();
            raft.run();
            Ok(raft)
        };
        let started: Result<Raft, RaftError<Config, openraft::ConfigError>> =
            Runtime::scope(wires.seed ^ group.0, starting).await;
        let raft = started.map_err(|fatal| MetaError::Stopped(format!("{group}: {fatal}")))?;
        let ending = Ending::default();
        let receiver = Arc::new(Receiver::new(group, raft.clone(), ending.clone(), wires.env.clone(), folder.clone()));
        let giver = Arc::new(Giver::new(shard.clone()));
        Ok(RaftGroup { group, node, raft, shard, log, wires, folder, receiver, giver, ending })
    }

    /// Founds the group with these voters, where it has not been founded. Every founding voter may call it.
    pub(crate) async fn initialize(&self, voters: &BTreeMap<NodeId, String>) -> Result<(), MetaError> {
        let members: BTreeMap<u64, BasicNode> =
            voters.iter().map(|(node, address)| (node.0, BasicNode::new(address))).collect();
        let founded = self.ending.guard(pin!(self.raft.initialize(members))).await;
        match founded.map_err(|failure| MetaError::Stopped(failure.to_string()))? {
            // An error of the interface means: the log is not empty, so the group has been founded.
            Ok(()) | Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(MetaError::Invalid(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(MetaError::Stopped(fatal.to_string())),
        }
    }

    /// Returns the node that the replica is on.
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the replica's rows.
    pub(crate) fn shard(&self) -> &Arc<Shard> {
        &self.shard
    }

    /// Returns the group's part of the log.
    pub(crate) fn log(&self) -> &GroupLog {
        &self.log
    }

    /// Proposes a batch; `take` is called with the outcomes once it is applied here, or with why not.
    pub(crate) async fn propose(
        &self,
        batch: Bytes,
        take: impl FnOnce(Result<Vec<Outcome>, ProposeError>) + Send + 'static,
    ) {
        // Openraft drops the responder without a word when it stops: the guard still answers.
        let mut guard = Some(TakeOnce(Some(take)));
        let responder = Callback::new(move |result: openraft::raft::ClientWriteResult<Config>| {
            if let Some(take) = guard.take() {
                take.call(match result {
                    Ok(response) => Ok(response.data),
                    Err(error) => Err(propose_error(&error)),
                });
            }
        });
        // Where openraft has stopped it drops the responder, and the guard answers.
        let _ = self.ending.guard(pin!(self.raft.client_write_ff(Batch(batch), Some(responder)))).await;
    }

    /// Confirms that this node leads and has applied everything committed before the call.
    pub(crate) async fn read_index(&self) -> Result<(), Failure> {
        self.ending.guard(pin!(self.confirm_lead())).await?
    }

    async fn confirm_lead(&self) -> Result<(), Failure> {
        if self.confirm_with_others().await {
            return Ok(());
        }
        let linearizer = match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => linearizer,
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(self.not_leader(&forward));
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(error))) => {
                return Err(Failure::new(FailureKind::Unavailable, error.to_string()));
            }
            Err(RaftError::Fatal(fatal)) => return Err(stopped(&fatal)),
        };
        linearizer.await_ready(&self.raft).await.map(drop).map_err(|fatal| stopped(&fatal))
    }

    fn not_leader(&self, forward: &ForwardToLeader<Config>) -> Failure {
        let leader = forward.leader_id.map(NodeId).filter(|leader| *leader != self.node);
        let mut failure = Failure::new(FailureKind::NotLeader, format!("{} is led elsewhere", self.group));
        failure.leader = leader;
        failure
    }

    /// Returns who leads, what this replica is, and the term.
    pub(crate) fn moment(&self) -> GroupMoment {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let state = match (&metrics.running_state, metrics.state) {
            (Err(_), _) | (_, ServerState::Shutdown) => ReplicaState::Stopped,
            (_, ServerState::Learner) => ReplicaState::Learner,
            (_, ServerState::Follower) => ReplicaState::Follower,
            (_, ServerState::Candidate) => ReplicaState::Candidate,
            (_, ServerState::Leader) => ReplicaState::Leader,
        };
        GroupMoment { state, leader: metrics.current_leader.map(NodeId), term: metrics.current_term }
    }

    /// Returns why the replica has stopped, where it has.
    pub(crate) fn failure(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // Stopped is what an orderly shutdown leaves behind: no failure.
        metrics.running_state.as_ref().err().filter(|fatal| !matches!(fatal, Fatal::Stopped)).map(ToString::to_string)
    }

    /// Returns the way to be told of any change of the replica's state.
    pub(crate) fn changes(&self) -> GroupChanges {
        GroupChanges(self.raft.metrics())
    }

    /// Returns whether this node leads the group.
    pub(crate) fn is_leader(&self) -> bool {
        self.moment().state == ReplicaState::Leader
    }

    /// Returns the replica's view of the group.
    pub(crate) fn status(&self) -> RaftGroupStatus {
        let stopped = self.failure();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let matched = metrics.replication.iter().flatten();
        // Openraft names a leader before the vote for it is durable. If that write fails, the replica never followed it.
        let durable = from_raft_vote(&metrics.vote);
        let is_followed = |leader: &NodeId| (durable.term, durable.node) == (metrics.current_term, *leader);
        RaftGroupStatus {
            group: self.group,
            leader: metrics.current_leader.map(NodeId).filter(is_followed),
            term: metrics.current_term,
            last_log: metrics.last_log_index.unwrap_or(0),
            applied: metrics.last_applied.as_ref().map_or(0, |id| id.index),
            voters: membership.voter_ids().map(NodeId).collect::<BTreeSet<_>>().into_iter().collect(),
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
            matched: matched.map(|(node, id)| (NodeId(*node), id.as_ref().map_or(0, |id| id.index))).collect(),
            stopped,
            condition: None,
            is_shortage: None,
        }
    }

    /// Flushes the database and purges the log, where enough has been applied or enough time has gone by.
    pub(crate) async fn keep(&self, since_flush: Duration) -> bool {
        let limits = self.wires.limits.shared_by(self.log.group_count());
        let bytes = self.shard.unflushed_bytes.load(Ordering::Relaxed);
        let entries = self.shard.unflushed_entries.load(Ordering::Relaxed);
        let old = entries > 0 && since_flush >= Duration::from_millis(limits.flush_ms);
        let due = bytes >= limits.flush_bytes || entries >= limits.flush_entries || old;
        let due = due && self.may_flush(bytes);
        if due {
            // An error means that the replica has stopped, which its metrics tell.
            let _ = self.ending.guard(pin!(self.raft.trigger().snapshot())).await;
        }
        if let Err(failure) = self.giver.drop_offer(None).await {
            tracing::debug!(group = %self.group, %failure, "an unused checkpoint goes later");
        }
        if let Some(upto) = self.purge_upto(&limits) {
            let _ = self.ending.guard(pin!(self.raft.trigger().purge_log(upto))).await;
        }
        due
    }

    /// Flushes, and purges all that was flushed before, whoever lacks it: a member that lags behind gets a snapshot.
    pub(crate) async fn shorten_log(&self) {
        // An error means that the replica has stopped, which its metrics tell.
        if self.may_flush(self.shard.unflushed_bytes.load(Ordering::Relaxed)) {
            let _ = self.ending.guard(pin!(self.raft.trigger().snapshot())).await;
        }
        if let Some(flushed) = self.shard.flushed().filter(|_| !self.shard.is_log_held()) {
            let _ = self.ending.guard(pin!(self.raft.trigger().purge_log(flushed.index))).await;
        }
    }

    /// Whether a flush finds room: one that does not would stop the database.
    fn may_flush(&self, unflushed_bytes: u64) -> bool {
        let needed_bytes = unflushed_bytes.saturating_mul(2).saturating_add(FLUSH_ROOM_BYTES);
        match self.wires.env.files.free_bytes(&self.folder) {
            Ok(free_bytes) if free_bytes < needed_bytes => {
                tracing::warn!(group = %self.group, free_bytes, needed_bytes, "flush waits for room");
                false
            }
            // Where the file system does not say, the flush finds out.
            _ => true,
        }
    }

    /// Returns up to where the log may go: flushed, and beyond what is kept for followers that lag.
    fn purge_upto(&self, limits: &MetaLimits) -> Option<u64> {
        if self.shard.is_log_held() {
            return None;
        }
        let flushed = self.shard.flushed()?.index;
        let wires = &self.wires;
        if let Some(keep_from) = self.first_lacked() {
            wires.retention.set_keep_from(self.group, Some(keep_from));
        }
        self.log.with_view(|view| wires.retention.purge_upto(self.group, view, flushed, limits))
    }

    /// Returns the first entry that some member lacks, on the leader.
    fn first_lacked(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?;
        // One of which nothing is known lacks everything; who is alone lacks nothing.
        Some(matched.values().map(|id| id.as_ref().map_or(0, |id| id.index + 1)).min().unwrap_or(u64::MAX))
    }

    /// Changes the membership; only on the leader.
    pub(crate) async fn change(&self, change: Change) -> Result<(), Failure> {
        self.ending.guard(pin!(self.change_members(change))).await?
    }

    async fn change_members(&self, change: Change) -> Result<(), Failure> {
        let changed = match change {
            Change::AddLearner(learner) => {
                let node = learner.node;
                let added = self.raft.add_learner(node.0, BasicNode::new(learner.address), false).await;
                if added.is_ok() {
                    return self.wait_for_learner(node).await;
                }
                added.map(drop)
            }
            Change::Promote(node) => {
                let voters = ChangeMembers::AddVoterIds(BTreeSet::from([node.0]));
                self.raft.change_membership(voters, true).await.map(drop)
            }
            Change::Remove(node) => {
                let nodes = BTreeSet::from([node.0]);
                let voters: BTreeSet<u64> = self.raft.voter_ids().collect();
                let change = match voters.contains(&node.0) {
                    true => ChangeMembers::RemoveVoters(nodes),
                    false => ChangeMembers::RemoveNodes(nodes),
                };
                self.raft.change_membership(change, false).await.map(drop)
            }
            Change::Transfer(node) => return self.transfer(node).await,
        };
        match changed {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => Err(self.not_leader(&forward)),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(Failure::new(FailureKind::Conflict, error.to_string()))
            }
            Err(RaftError::APIError(error)) => Err(Failure::new(FailureKind::Unknown, error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(stopped(&fatal)),
        }
    }

    /// Waits until a learner has what the log held at the call, for as long as it answers.
    async fn wait_for_learner(&self, node: NodeId) -> Result<(), Failure> {
        let (started, goal) = (Instant::now(), self.status().last_log);
        loop {
            let status = self.status();
            if status.leader != Some(self.node) {
                return Err(Failure::new(FailureKind::NotLeader, format!("{} is led elsewhere now", self.group)));
            }
            if status.matched.iter().any(|(peer, matched)| *peer == node && *matched >= goal) {
                return Ok(());
            }
            let silence = self.wires.voter_registry.silence(node).unwrap_or(Duration::MAX).min(started.elapsed());
            if silence >= LEARNER_SILENCE_MAX {
                let seconds = LEARNER_SILENCE_MAX.as_secs();
                let text = format!("it has not taken part in {} for {seconds} s", self.group);
                return Err(Failure::new(FailureKind::Unavailable, text));
            }
            tokio::time::sleep(LEARNER_LOOK_EVERY).await;
        }
    }

    /// Calls for votes now, instead of after a time without a leader.
    pub(crate) async fn stand_for_election(&self) {
        // An error means that the replica has stopped, which its metrics tell.
        let _ = self.ending.guard(pin!(self.raft.trigger().elect(true))).await;
    }

    async fn transfer(&self, node: NodeId) -> Result<(), Failure> {
        self.ending.guard(pin!(self.raft.trigger().transfer_leader(node.0))).await?.map_err(|fatal| stopped(&fatal))
    }

    /// Gives leadership to the voter whose log is longest, where this node leads and there is another.
    pub(crate) async fn give_away(&self) {
        self.give_away_to(|_| true).await;
    }

    /// As [`RaftGroup::give_away`], to one of the voters that `may` lead.
    pub(crate) async fn give_away_to(&self, may: impl Fn(NodeId) -> bool) {
        if !self.is_leader() {
            return;
        }
        let status = self.status();
        let others = status.matched.iter().filter(|(node, _)| *node != self.node && status.voters.contains(node));
        let others = others.filter(|(node, _)| may(*node));
        if let Some((node, _)) = others.max_by_key(|(_, matched)| *matched) {
            // Where it fails an election follows; nothing is lost but time.
            let _ = self.transfer(*node).await;
        }
    }

    /// Fetches a peer's rows into a folder beside the database, durable and verified on return.
    pub(crate) async fn fetch(&self, peer: NodeId) -> Result<(SnapshotMeta, SnapshotFolder), Failure> {
        let address = self.wires.voter_registry.address(peer).unwrap_or_default();
        let taker = Taker { wires: self.wires.clone(), group: self.group, folder: self.folder.clone(), progress: None };
        let (meta, folder) = taker.fetch(peer, address).await?;
        Ok((meta, SnapshotFolder::Files(folder)))
    }

    /// Stops the replica. Its database is flushed first, so that the next start has little to apply.
    pub(crate) async fn stop(&self) {
        let shard = self.shard.clone();
        if let Err(error) = self.wires.env.blocking(move || shard.flush()).await {
            tracing::warn!(group = %self.group, %error, "flush before the stop failed");
        }
        self.end().await;
    }

    /// Stops the replica as it is: what its database has not flushed, the log has.
    pub(crate) async fn end(&self) {
        self.ending.begin();
        // An error says that the core task has panicked, which the panic hook has reported.
        let _ = self.raft.shutdown().await;
    }
}

/// Answering the calls of other voters.
impl RaftGroup {
    /// Answers a call. The caller's identity has been checked.
    pub(crate) async fn handle(&self, call: RaftCall, body: &Bytes, payload: Bytes) -> Result<Answer, Failure> {
        let body = match call {
            RaftCall::FetchPiece => {
                let piece = self.giver.handle_piece(open(body)?).await?;
                return Ok(Answer { body: nothing(), payload: vec![piece] });
            }
            RaftCall::Append => self.handle_append(open(body)?, payload).await,
            RaftCall::Vote | RaftCall::PreVote => self.handle_ballot(call, open(body)?).await,
            RaftCall::Transfer => self.handle_transfer(open(body)?).await,
            RaftCall::SnapshotBegin => {
                let begin: SnapshotBegin = open(body)?;
                let standing = self.standing_vote(&begin.vote);
                self.receiver.handle_begin(begin, standing).await
            }
            RaftCall::SnapshotChunk => self.receiver.handle_chunk(open(body)?, payload).await,
            RaftCall::SnapshotEnd => self.receiver.handle_end(open(body)?).await,
            RaftCall::Change => self.change(open(body)?).await.map(|()| nothing()),
            RaftCall::FetchBegin => self.giver.handle_begin(open(body)?).await,
            RaftCall::FetchEnd => {
                let end: FetchBegin = open(body)?;
                self.giver.drop_offer(Some(end.transfer)).await.map(|()| nothing())
            }
            RaftCall::Reach | RaftCall::Shard | RaftCall::Ask | RaftCall::Confirm => {
                Err(Failure::new(FailureKind::Invalid, "this call is for no group"))
            }
        };
        Ok(Answer { body: body?, payload: Vec::new() })
    }

    /// Returns whether an append shows that its sender has committed entries as a leader whom this replica has not followed.
    pub(crate) fn shows_other_reign(&self, sender: NodeId, body: &[u8]) -> bool {
        let Some(theirs) = AppendWords::decode(body).ok().and_then(|words| words.committed) else { return false };
        let is_other = |view: &GroupView| {
            view.id_at(theirs.index).map_or(view.purged.is_none_or(|it| it.index < theirs.index), |own| own != theirs)
        };
        theirs.leader == sender && self.log.with_view(is_other)
    }

    async fn handle_append(&self, words: AppendWords, payload: Bytes) -> Result<Bytes, Failure> {
        check_term(words.vote.term)?;
        if words.keep_from.is_some() {
            self.wires.retention.set_keep_from(self.group, words.keep_from);
        }
        let mut entries = Vec::with_capacity(words.heads.len() / ENTRY_HEAD_BYTES);
        let mut at = 0;
        for head in words.heads.chunks(ENTRY_HEAD_BYTES) {
            let (id, kind, length) = decode_entry_head(head)?;
            if length > payload.len() - at {
                return Err(Failure::new(FailureKind::Corrupt, "entries are cut short"));
            }
            check_next(entries.last().map(|entry: &RaftEntry| from_raft(&entry.log_id)).or(words.previous), id)?;
            let entry = LogEntry { id, kind, payload: payload.slice(at..at + length) };
            entries.push(from_log_entry(entry)?);
            at += length;
        }
        let ids = words.previous.into_iter().chain(entries.iter().map(|entry| from_raft(&entry.log_id)));
        // After a recovery, a learner may have more than the survivor. Every setback of a voter shows in the system group too, but a
        // shard's leader may call first.
        if self.log.with_view(|view| view.is_contradicted_by(&words.vote, ids))
            && self.status().voters.contains(&self.node)
        {
            return Err(self.wires.voter_registry.note_fork(words.vote.node));
        }
        let request = AppendEntriesRequest {
            vote: to_raft_vote(&words.vote),
            prev_log_id: words.previous.map(to_raft),
            entries,
            leader_commit: words.committed.map(to_raft),
        };
        let reply = match self.ending.guard(pin!(self.raft.append_entries(request))).await?.map_err(fatal_of)? {
            // A follower takes all entries of a request, or none.
            Ok(_) => AppendReply::Success,
            Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(from_raft_vote(&vote)),
        };
        Ok(reply.to_bytes())
    }

    async fn handle_ballot(&self, call: RaftCall, words: BallotWords) -> Result<Bytes, Failure> {
        check_term(words.vote.term)?;
        let mut request = VoteRequest::new(to_raft_vote(&words.vote), words.last.map(to_raft));
        // The message does not say which leader has handed over, so it overrides any lease. That is safe, since no read relies on one.
        request.leadership_transfer_from = words.transfer.then(|| to_raft_vote(&self.standing_vote(&words.vote)));
        let response = match call {
            RaftCall::PreVote => self.ending.guard(pin!(self.raft.pre_vote(request))).await?,
            _ => self.ending.guard(pin!(self.raft.vote(request))).await?,
        }
        .map_err(fatal_of)?;
        let reply = BallotReply {
            vote: from_raft_vote(&response.vote),
            granted: response.vote_granted,
            last: response.last_log_id.as_ref().map(from_raft),
        };
        Ok(reply.to_bytes())
    }

    async fn handle_transfer(&self, words: TransferWords) -> Result<Bytes, Failure> {
        check_term(words.from.term)?;
        let request = TransferLeaderRequest::new(to_raft_vote(&words.from), words.to.0, words.last.map(to_raft));
        let taken = self.ending.guard(pin!(self.raft.handle_transfer_leader(request))).await?;
        let reply = match taken.map_err(|fatal| stopped(&fatal))? {
            Ok(()) => TransferReply::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => TransferReply::VoteChanged(VotePair {
                expected: from_raft_vote(&expected),
                actual: from_raft_vote(&actual),
            }),
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => TransferReply::NotFlushed(LogPair {
                expected: expected.as_ref().map(from_raft),
                actual: actual.as_ref().map(from_raft),
            }),
        };
        Ok(reply.to_bytes())
    }

    fn standing_vote(&self, asked: &VoteWords) -> VoteWords {
        self.log.with_view(|view| view.vote.clone()).unwrap_or_else(|| asked.clone())
    }
}

/// Tells of changes of a replica's state.
pub(crate) struct GroupChanges(Metrics);

type Metrics = <<Runtime as AsyncRuntime>::Watch as Watch>::Receiver<openraft::RaftMetrics<Config>>;

impl GroupChanges {
    /// Waits for the next change; false once the replica is gone.
    pub(crate) async fn next(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

/// Calls a closure once: with what it is given, or, when dropped unused, with `Unknown`.
struct TakeOnce<F: FnOnce(Result<Vec<Outcome>, ProposeError>)>(Option<F>);

impl<F: FnOnce(Result<Vec<Outcome>, ProposeError>)> TakeOnce<F> {
    fn call(mut self, result: Result<Vec<Outcome>, ProposeError>) {
        if let Some(take) = self.0.take() {
            take(result);
        }
    }
}

impl<F: FnOnce(Result<Vec<Outcome>, ProposeError>)> Drop for TakeOnce<F> {
    fn drop(&mut self) {
        if let Some(take) = self.0.take() {
            take(Err(ProposeError::Stopped("the replica has stopped".into())));
        }
    }
}

fn propose_error(error: &ClientWriteError<Config>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) if forward.reason == ForwardReason::LeaseExpired => {
            ProposeError::NotYet
        }
        ClientWriteError::ForwardToLeader(forward) => ProposeError::NotLeader(forward.leader_id.map(NodeId)),
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown,
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => ProposeError::Unknown,
    }
}

fn fatal_of(error: RaftError<Config>) -> Failure {
    Failure::new(FailureKind::Unavailable, error.to_string())
}

/// Checks that an entry follows the one before it, as openraft takes for granted.
fn check_next(before: Option<LogId>, id: LogId) -> Result<(), Failure> {
    let follows = before.is_none_or(|before| before.index.checked_add(1) == Some(id.index) && before.term <= id.term);
    match follows && id.index < COUNT_MAX && id.term < COUNT_MAX {
        true => Ok(()),
        false => Err(Failure::new(FailureKind::Invalid, format!("entry {id} does not follow {before:?}"))),
    }
}

/// Openraft's settings. Snapshots and purging are ordered by [`RaftGroup::keep`], never by its own policy.
fn raft_config(group: GroupId, limits: &MetaLimits) -> Result<openraft::Config, MetaError> {
    if limits.commit_delay_ms > COMMIT_DELAY_MS_MAX {
        let text = format!("commit_delay_ms is {}, at most {COMMIT_DELAY_MS_MAX}", limits.commit_delay_ms);
        return Err(MetaError::Invalid(text));
    }
    let config = openraft::Config {
        cluster_name: format!("plinth-{group}"),
        election_timeout_min: limits.election_ms_min,
        election_timeout_max: limits.election_ms_max,
        heartbeat_interval: limits.heartbeat_ms,
        // `RaftGroup::beat` is the timer of heartbeats. Elections have their own.
        enable_tick: false,
        // Under load appends prove liveness as well.
        heartbeat_min_interval: Some(limits.heartbeat_ms / 2),
        install_snapshot_timeout: SNAPSHOT_TIME_MS,
        max_payload_entries: limits.append_entries_max,
        replication_lag_threshold: limits.snapshot_lag_entries,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(true),
        removed_leader_step_down: openraft::StepDownPolicy::After(STEP_DOWN_MS),
        allow_log_reversion: Some(false),
        // A former leader that starts waits like any follower: its election would depose the leader that has followed it.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    config.validate().map_err(|error| MetaError::Invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_limits_suit_openraft() {
        raft_config(GroupId(1), &MetaLimits::default()).unwrap();
    }
}
