//! `MetaNode`: one Raft voter, with its groups, their maintenance tasks and its request handlers.

mod admin;
mod archive;
mod audit;
mod calendar;
pub(crate) mod cluster;
pub mod fsck;
pub(crate) mod gc;
mod groups;
mod hung_drive;
mod maintenance;
mod proposer;
mod questions;
mod quotas;
mod reads;
pub(crate) mod repair;
mod requests;
mod sets;
mod splits;
pub mod survivor;
mod voter;
mod voter_file;

pub use crate::node::cluster::leaving_disks::named as named_disks;
pub use crate::node::cluster::lost_disks::{groups_that_need, mass_failure, serves};
pub use crate::node::cluster::plans::map_after_plan;
pub use crate::node::cluster::rebalancing::obstacle as rebalance_obstacle;

use crate::mutex::lock;
use crate::node::cluster::settling;
use crate::node::repair::{damaged, recovery, scrub};
use crate::raft::group::Answer;
use crate::raft::message::{Leaderships, Learner, RaftCall, RaftHeader, RaftReply};
use crate::stats::{GroupStats, MetaStats};
use crate::{MetaConfig, MetaError};
use bytes::Bytes;
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL};
use plinth_protocol::meta::{
    AdminReply, AdminRequest, GroupQuery, MetaRequest, Mutation, Query, RaftStatus, Reply, TimedReply, VoterSight,
};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Epoch, Failure, FailureKind, GROUP_SYSTEM, GroupId, HybridTime, NodeId};
use plinth_transport::{BoxFuture, Link, Response};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use voter::{Inner, OpenGroup};

/// How long a stopping voter waits for another to take over its groups.
const HAND_OVER_MAX: Duration = Duration::from_millis(1_500);
/// For how long a count of a database's bytes serves: it takes a system call for each file.
const SIZE_AGE_MAX: Duration = Duration::from_secs(10);
/// How long it waits for calls in flight to let go of the log.
const CLOSE_MAX: Duration = Duration::from_secs(10);

/// The metadata of one node: a voter of the system group and of object shards. Cheap to clone.
///
/// The methods that lead into openraft return boxed futures. The body of an `async fn` is compiled again in each crate
/// that awaits it, which would compile openraft there too.
#[derive(Clone)]
pub struct MetaNode {
    inner: Arc<Inner>,
}

/// What a voter knows; nothing of it was confirmed by a majority.
#[derive(Debug, Clone)]
pub struct VoterReport {
    /// Its groups.
    pub raft: RaftStatus,
    /// The other voters as it hears them.
    pub voters: Vec<VoterSight>,
    /// Voters that refuse to hear this one, each with why.
    pub refused_by: Vec<(NodeId, String)>,
}

impl MetaNode {
    /// Opens the voter's log and databases, and takes part in its groups from then on. Returns without waiting for
    /// a leader. Fails with `Damaged` where the voter must not vote again.
    pub fn start(config: MetaConfig, link: Arc<dyn Link>) -> BoxFuture<'static, Result<MetaNode, MetaError>> {
        Box::pin(async move {
            let (fenced, to_recover) = mpsc::unbounded_channel();
            let (made, to_open) = mpsc::unbounded_channel();
            let (inner, groups) = groups::open_node(config, link, fenced, made).await?;
            tokio::spawn(recovery::run(Arc::downgrade(&inner), to_recover));
            damaged::open_all(&inner, groups).await?;
            let leader = tokio::spawn(maintenance::run(Arc::downgrade(&inner)));
            let room = tokio::spawn(maintenance::watch_room(Arc::downgrade(&inner)));
            let settling = tokio::spawn(settling::run(Arc::downgrade(&inner)));
            let quotas = tokio::spawn(quotas::run(Arc::downgrade(&inner)));
            let leaders = tokio::spawn(cluster::leaders::run(Arc::downgrade(&inner)));
            let children = tokio::spawn(splits::children::open(Arc::downgrade(&inner), to_open));
            lock(&inner.background).extend([leader, room, settling, quotas, leaders, children]);
            lock(&inner.background).extend([
                tokio::spawn(sets::run(Arc::downgrade(&inner))),
                tokio::spawn(sets::replicas::run(Arc::downgrade(&inner))),
                tokio::spawn(sets::balance::run(Arc::downgrade(&inner))),
                tokio::spawn(cluster::empty_groups::run(Arc::downgrade(&inner))),
                tokio::spawn(quotas::ask_other_sets(Arc::downgrade(&inner))),
            ]);
            let drive = inner.log.lock().await.as_ref().map(|log| log.drive());
            lock(&inner.background)
                .extend(drive.map(|drive| tokio::spawn(hung_drive::watch(Arc::downgrade(&inner), drive))));
            lock(&inner.background).extend(scrub::start(&inner));
            Ok(MetaNode { inner })
        })
    }

    /// Decides a mutation or answers a query. Fails with `NotLeader` where another node leads the group, with
    /// `Busy` where too much waits, with `Unknown` where a mutation may or may not have been decided: ask again
    /// with the same request id.
    pub async fn handle_meta(&self, request: MetaRequest, deadline: Instant) -> Result<Reply, Failure> {
        let (group, seen) = seen_by(&request);
        let answer = match request {
            MetaRequest::Mutate(mutation) => {
                // What the sender has seen is not part of what is decided.
                let mutation = Mutation { seen: None, ..mutation };
                let outcome = self.inner.mutate(&mutation, seen, deadline).await?;
                quotas::cover_opened(&self.inner, &mutation, &outcome).await?;
                Ok(Reply::Outcome(outcome))
            }
            MetaRequest::Query(GroupQuery { group, query, .. }) => self.inner.query(group, query, deadline).await,
        };
        let reply = answer.map_err(|failure| self.inner.with_address(failure))?;
        match seen {
            Some(_) => self.inner.timed(group, reply.to_bytes()),
            None => Ok(reply),
        }
    }

    /// Returns whether this node leads a group, as far as it knows.
    pub fn leads(&self, group: GroupId) -> bool {
        self.inner.group(group).is_ok_and(|open| open.raft.is_leader())
    }

    /// Returns the node's id.
    pub fn node(&self) -> NodeId {
        self.inner.config.node
    }

    /// Decides a command of this node's own, in a group that it leads.
    pub async fn command(
        &self,
        group: plinth_protocol::GroupId,
        command: plinth_protocol::meta::Command,
        deadline: Instant,
    ) -> Result<plinth_protocol::meta::Outcome, Failure> {
        let outcome = self.inner.command(group, command, deadline.saturating_duration_since(Instant::now())).await;
        outcome.map_err(|failure| self.inner.with_address(failure))
    }

    /// As [`MetaNode::handle_meta`], with the reply's bytes; listings are not taken apart on the way.
    pub async fn handle_meta_encoded(&self, request: MetaRequest, deadline: Instant) -> Result<Bytes, Failure> {
        match request {
            MetaRequest::Query(GroupQuery { group, query, seen }) => {
                let answer = self.inner.query_encoded(group, query, deadline).await;
                let reply = answer.map_err(|failure| self.inner.with_address(failure))?;
                match seen {
                    Some(_) => Ok(self.inner.timed(group, reply)?.to_bytes()),
                    None => Ok(reply),
                }
            }
            mutate => Ok(self.handle_meta(mutate, deadline).await?.to_bytes()),
        }
    }

    /// Answers a message of another voter, after its identity has been checked against group 0's record.
    pub fn handle_raft(&self, from: NodeId, header: Bytes, payload: Bytes) -> BoxFuture<'_, Result<Response, Failure>> {
        Box::pin(async move {
            let header = RaftHeader::decode(&header)?;
            if header.from.node != from {
                return Err(Failure::new(FailureKind::Denied, format!("{from} speaks for {}", header.from.node)));
            }
            let voter_registry = &self.inner.voter_registry;
            voter_registry.admit(&header.from).map_err(|refusal| {
                // A voter that is refused here can still have been elected by those that don't know better.
                let is_append = header.call == RaftCall::Append && header.group == GROUP_SYSTEM;
                let has_led =
                    || self.inner.group(GROUP_SYSTEM).is_ok_and(|it| it.raft.shows_other_reign(from, &header.body));
                match is_append && voter_registry.is_set_back(&header.from) && has_led() {
                    true => voter_registry.note_fork(from),
                    false => refusal,
                }
            })?;
            voter_registry.check_addressee(from, header.expected)?;
            voter_registry.note_standing(from, header.refused.as_deref());
            voter_registry.note_level(from, header.level);
            if let Some(address) = &header.address {
                self.inner.wires.link.learn_address(from, address);
            }
            let clock = &self.inner.wires.clock;
            clock.note(from, header.wall_ms);
            let Answer { body, payload } = match header.call {
                RaftCall::Reach => {
                    admin::reach(&self.inner, &Learner::decode(&header.body)?).await?;
                    Answer { body: Bytes::new(), payload: Vec::new() }
                }
                RaftCall::Shard => {
                    splits::decide(&self.inner, Wire::decode(&header.body)?).await?;
                    Answer { body: Bytes::new(), payload: Vec::new() }
                }
                RaftCall::Ask => {
                    let body = questions::answer(&self.inner, header.group, Wire::decode(&header.body)?).await?;
                    Answer { body, payload: Vec::new() }
                }
                RaftCall::Confirm => {
                    let mut asked = Leaderships::decode(&header.body)?;
                    asked.votes.retain(|group, vote| self.inner.group(*group).is_ok_and(|it| it.raft.has_vote(vote)));
                    Answer { body: asked.to_bytes(), payload: Vec::new() }
                }
                call => {
                    let group = self.inner.group_for(header.group, call, from).await?;
                    if let Some(time) = header.time.filter(|_| call == RaftCall::Append && !group.raft.is_leader()) {
                        clock.follow(header.group, time);
                    }
                    group.raft.handle(call, &header.body, payload).await?
                }
            };
            let no_room = self.inner.wires.room.is_short();
            let wall_ms = Some(clock.wall_ms());
            let time = clock.told(header.group);
            let (from, level) = (self.inner.voter_registry.identity(), Some(FEATURE_LEVEL));
            let stalled_ago_ms = self.inner.wires.stalls.own_ago_ms();
            let reply = RaftReply { from, body, no_room, wall_ms, time, level, stalled_ago_ms };
            Ok(Response { header: reply.to_bytes(), payload })
        })
    }

    /// Answers an operator. Changes of membership must reach the leader of the system group.
    pub fn handle_admin(&self, request: AdminRequest) -> BoxFuture<'_, Result<AdminReply, Failure>> {
        Box::pin(async move { admin::handle(&self.inner, request).await })
    }

    /// Has the commands that some work sends through this voter recorded as the acts of an operator.
    pub fn for_operator<F: Future>(operator: plinth_protocol::iam::Actor, work: F) -> impl Future<Output = F::Output> {
        audit::OPERATOR.scope(operator, work)
    }

    /// Returns what the voter knows of its groups and of the other voters, at once and from its own replicas.
    pub fn report(&self) -> VoterReport {
        let voter_registry = &self.inner.voter_registry;
        VoterReport {
            raft: self.inner.raft_status(),
            voters: voter_registry.sights(),
            refused_by: voter_registry.refused_by(),
        }
    }

    /// Returns the warnings about the replicas that take part.
    pub fn warnings(&self) -> Vec<plinth_protocol::meta::NodeReason> {
        self.inner.warnings()
    }

    /// Returns the cluster map of this node's own replica, where newer than `known`. Others may have gone on since.
    pub fn own_map(&self, known: Epoch) -> Option<ClusterMap> {
        let group = self.inner.group(GROUP_SYSTEM).ok()?;
        match group.raft.shard().reader().query(&Query::Map(None)) {
            Ok(Reply::Map(map)) if map.epoch > known => Some(map),
            _ => None,
        }
    }

    /// Ends the leader's watch over the nodes: this one is stopping, and shall not call itself up again.
    pub fn leave(&self) {
        self.inner.leaving.store(true, Ordering::Release);
    }

    /// Returns what has been verified of the log and the databases, and what was damaged.
    pub fn scrub_report(&self) -> plinth_protocol::repair::scrub::ScrubReport {
        let groups = self.inner.open_groups();
        lock(&self.inner.scrubbed).report(Instant::now(), groups.iter().map(|open| open.raft.group))
    }

    /// Returns the voter's counters.
    pub async fn stats(&self) -> MetaStats {
        let log = match &*self.inner.log.lock().await {
            Some(log) => log.stat().await.unwrap_or_default(),
            None => Default::default(),
        };
        // The sizes of the databases' files are asked of the file system.
        let (groups, now) = (self.inner.open_groups(), tokio::time::Instant::now());
        let counting = move || Ok(groups.iter().map(|group| group_stats(group, now)).collect());
        let counted = self.inner.wires.env.blocking(counting);
        MetaStats {
            groups: counted.await.unwrap_or_default(),
            log_batches: log.journal.batches,
            log_records: log.journal.records,
            log_bytes_written: log.journal.bytes,
            log_syncs: log.journal.syncs,
            log_free_bytes: log.free_bytes,
            log_size_bytes: log.size_bytes,
            no_room: self.inner.wires.room.shortage(),
            recovering: self.inner.recovering(),
            log_damaged: log.damaged as u64,
            refused_messages: self.inner.voter_registry.refused(),
        }
    }

    /// Gives leadership away, as far as others take it over within a moment; the node goes on serving.
    pub async fn hand_over(&self) {
        self.inner.hand_over().await;
    }

    /// Gives leadership away, flushes, and closes log and databases.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            for task in lock(&self.inner.background).drain(..) {
                task.abort();
            }
            self.inner.hand_over().await;
            // Without the log no message opens a group behind our back.
            let log = self.inner.log.lock().await.take();
            let groups = std::mem::take(&mut *self.inner.groups.write().unwrap_or_else(|e| e.into_inner()));
            for group in groups.values() {
                group.raft.stop().await;
                group.tasks.iter().for_each(JoinHandle::abort);
            }
            drop(groups);
            if let Some(log) = log {
                // A call that is still being answered may hold on to the log.
                if tokio::time::timeout(CLOSE_MAX, log.close()).await.is_err() {
                    tracing::warn!("raft log was left open: calls are still in flight");
                }
            }
        })
    }
}

impl Inner {
    /// Returns the group that a message is for; one that this node is to join is opened.
    async fn group_for(
        self: &Arc<Self>,
        group: GroupId,
        call: RaftCall,
        from: NodeId,
    ) -> Result<Arc<OpenGroup>, Failure> {
        match self.group(group) {
            Ok(open) => Ok(open),
            Err(_) if lock(&self.conditions).get(&group).is_some_and(|condition| condition.is_closed) => {
                self.check_closed(group)?;
                self.group(group)
            }
            Err(_) if sets::replicas::needs_copy(self, group) => {
                if matches!(call, RaftCall::Append | RaftCall::SnapshotBegin) {
                    sets::replicas::begin_copy(self, group, from);
                }
                Err(Failure::new(FailureKind::Unavailable, format!("this node has no copy of {group}")))
            }
            Err(_) if splits::may_open(self, group, call) => {
                // A task of its own: the caller's deadline must not end it halfway, with the database still locked.
                let inner = self.clone();
                let joining = tokio::spawn(async move { groups::join(&inner, group).await });
                joining
                    .await
                    .map_err(|error| Failure::new(FailureKind::Unavailable, error.to_string()))?
                    .map_err(Into::into)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Fails with `Full` if too few voters of a group have room for growth.
    fn check_growth(&self, open: &OpenGroup) -> Result<(), Failure> {
        // A voter whose drive hangs answers, but stores as little as a silent one.
        let silence = |voter| self.voter_registry.silence(voter).filter(|_| !self.wires.stalls.is_peer_slow(voter));
        self.wires.room.check_growth(self.config.node, || open.raft.status().voters, silence)
    }

    /// Puts a reply beside the group's time, and says whether the group takes no growth, and how it has split.
    fn timed(&self, group: GroupId, reply: Bytes) -> Result<Reply, Failure> {
        // Without the replica nothing tells whether the reply was for the whole range that its asker knows.
        let open = self.group(group).map_err(|failure| Failure::new(FailureKind::Unknown, failure.text))?;
        let time = self.wires.clock.peek(group).unwrap_or(HybridTime(0));
        let no_room = self.check_growth(&open).is_err();
        let lead_ms = if group == GROUP_SYSTEM { open.proposer.lead_ms() } else { None };
        let lead_ms = lead_ms.filter(|lead_ms| lead_ms.unsigned_abs() > plinth_protocol::meta::CLOCK_BOUND_MS);
        let wall_ms = lead_ms.map(|lead_ms| time.millis().saturating_add_signed(-lead_ms));
        let child = open.raft.shard().child();
        Ok(Reply::Timed(TimedReply { time, reply, no_room: no_room.then_some(true), child, wall_ms }))
    }

    /// Says where the leader is that a failure names.
    fn with_address(&self, failure: Failure) -> Failure {
        let leader_address = failure.leader.and_then(|leader| self.voter_registry.address(leader));
        Failure { leader_address, ..failure }
    }

    /// Waits a little for others to lead the groups that this node leads.
    async fn hand_over(&self) {
        let groups = self.open_groups();
        for group in &groups {
            group.raft.give_away().await;
        }
        let handed = async {
            for group in &groups {
                let mut changes = group.raft.changes();
                let alone = group.raft.status().voters.len() < 2;
                while !alone && group.raft.is_leader() && changes.next().await {}
            }
        };
        // Where nobody takes over in time, an election follows.
        let _ = tokio::time::timeout(HAND_OVER_MAX, handed).await;
    }
}

/// Returns the group that a request is for, and what its sender has seen.
fn seen_by(request: &MetaRequest) -> (GroupId, Option<HybridTime>) {
    match request {
        MetaRequest::Mutate(mutation) => (mutation.group, mutation.seen),
        MetaRequest::Query(query) => (query.group, query.seen),
    }
}

fn group_stats(open: &OpenGroup, now: tokio::time::Instant) -> GroupStats {
    let known = lock(&open.size).filter(|(counted, _)| now < *counted + SIZE_AGE_MAX);
    let size = known.unwrap_or_else(|| (now, open.raft.shard().database_bytes()));
    *lock(&open.size) = Some(size);
    let status = open.raft.status();
    let moment = open.raft.moment();
    let proposals = &open.proposer.stats;
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let (log_entries, log_bytes) = open.raft.log().with_view(|view| view.size());
    GroupStats {
        group: status.group,
        state: moment.state,
        leader: moment.leader,
        leader_changes: count(&open.leader_changes),
        term: moment.term,
        last_log: status.last_log,
        applied: status.applied,
        commit_buckets: std::array::from_fn(|at| count(&proposals.commit_buckets[at])),
        commit_us_total: count(&proposals.commit_us_total),
        mutations: count(&proposals.mutations),
        entries: count(&proposals.entries),
        failed_proposals: count(&proposals.failed),
        reads: count(&open.reads.answered),
        read_rounds: count(&open.reads.rounds),
        peer_lag: status.matched.iter().map(|(node, at)| (*node, status.last_log.saturating_sub(*at))).collect(),
        database_bytes: size.1,
        log_entries: log_entries as u64,
        log_bytes,
        clock_stray_ms: open.proposer.stray_ms(),
    }
}
