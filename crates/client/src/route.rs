//! Sends metadata commands and queries to the leader of a Raft group. Retries of a command carry the same request id,
//! so that the group applies it only once.

pub(crate) mod axis;
mod dates;
pub(crate) mod group_times;
mod jumps;
pub(crate) mod majority;
mod ranges;
mod room;

use crate::client::Client;
use crate::cluster::view::ClusterView;
use crate::counters::Timed;
use bytes::Bytes;
use plinth_env::Backoff;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    ClientToken, Command, GroupQuery, ImportCommand, MetaRequest, Mutation, ObjectCommand, Outcome, Query, RefusalKind,
    Reply, TimedReply,
};
use plinth_protocol::packs::PackCommand;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId, HybridTime, Method, NodeId, RequestId, WriterId};
use plinth_transport::{Call, Peer};
use std::ops::Range;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Longest wait for one voter's answer before another voter is asked.
const TRY_MAX: Duration = Duration::from_millis(1500);
/// Pauses after all voters of a group have been asked in vain. Its bounds also hold for the pause that a busy leader names.
const BACKOFF: Backoff = Backoff { first_ms: 10, max_ms: 250 };
/// Most hints that are followed without a pause: two nodes that name each other must not spin.
const HINTS_MAX: u32 = 3;
/// How long a refresh of the map may take.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request must have looked in vain for a group before the group counts as away: longer than an election.
const AWAY_AFTER: Duration = Duration::from_secs(4);
/// How long a group counts as away after the last request that looked in vain.
const AWAY_FOR: Duration = Duration::from_secs(10);
/// How long a request looks for a group that is away, so that requests do not pile up behind one that answers nobody.
const AWAY_PATIENCE: Duration = Duration::from_millis(1500);
/// Shortest time between two refreshes of the map that requests cause.
const REFRESH_GAP: Duration = Duration::from_millis(200);

/// Returns a new request's id: the time in the upper 48 bits, in milliseconds since 1970, random bits in the lower 80.
/// A group keeps what it remembers by this id, so new ones stand side by side, and so do those that go. A clock that
/// errs costs this order, nothing else.
fn fresh_request(now_ms: u64, random: u128) -> RequestId {
    RequestId(u128::from(now_ms) << 80 | random >> 48)
}

impl Client {
    /// Changes a group: sends the command to the leader, again and again under one request id,
    /// until an answer comes or `deadline` passes.
    ///
    /// A command for keys that the group has given away goes to their shards. One for a part of a bucket is refused as `WrongShard`.
    ///
    /// Decided refusals are outcomes, not errors, but for a fenced writer: that is `Fenced`, and
    /// the stripes must be written anew. Fails with `Unknown` where the command may yet take effect.
    pub async fn mutate(
        &self,
        group: GroupId,
        command: Command,
        token: Option<ClientToken>,
        deadline: Instant,
    ) -> Result<Outcome, Failure> {
        let Some(conversion) = self.conversion() else {
            return self.mutate_stamped(group, command, token, deadline).await;
        };
        let client = self.in_stamps();
        let outcome = Box::pin(client.mutate_stamped(group, conversion.inward(command), token, deadline)).await?;
        Ok(conversion.outward(outcome))
    }

    async fn mutate_stamped(
        &self,
        group: GroupId,
        command: Command,
        token: Option<ClientToken>,
        deadline: Instant,
    ) -> Result<Outcome, Failure> {
        let writer = writer_of(&command);
        let request = fresh_request((self.inner.config.clock)(), self.inner.rng.u128());
        let issued = self.issue_time(group, deadline).await?;
        let seen = self.seen();
        let actor = self.actor_of(&command);
        let mut mutation =
            Mutation { group, request, writer, token, command, issued, seen, actor, is_room_sought: false };
        let (mut outcome, mut alone) = self.ask_outcome(&mut mutation, deadline).await?;
        if is_out_of_time(&outcome) && alone {
            // Nothing of this request is under way any more: it may be issued anew, in the time that came with the answer.
            mutation.issued = self.inner.times.now(mutation.group);
            (outcome, _) = self.ask_outcome(&mut mutation, deadline).await?;
        }
        while is_under_old_kek(&outcome) && Box::pin(self.renew_keys(&mut mutation.command)).await? {
            mutation.request = fresh_request((self.inner.config.clock)(), self.inner.rng.u128());
            mutation.issued = self.inner.times.now(mutation.group);
            (outcome, alone) = self.ask_outcome(&mut mutation, deadline).await?;
        }
        if let Outcome::Refused(refusal) = &outcome {
            match refusal.kind {
                RefusalKind::Expired | RefusalKind::IssuedInFuture => {
                    let kind = if alone { FailureKind::Unavailable } else { FailureKind::Unknown };
                    return Err(Failure::new(kind, refusal.text.clone()));
                }
                RefusalKind::WriterFenced => {
                    self.retire_writer(writer);
                    return Err(Failure::new(FailureKind::Fenced, refusal.text.clone()));
                }
                RefusalKind::NoSuchBucket => self.inner.buckets.clear(),
                _ => {}
            }
        }
        Ok(outcome)
    }

    /// Asks a group's leader at a read index: what was committed before the call is seen. A query for a key that the group
    /// has given away goes to its shard.
    pub async fn query(&self, group: GroupId, query: Query, deadline: Instant) -> Result<Reply, Failure> {
        // All clones share the map.
        let conversion = self.conversion().filter(|_| !matches!(query, Query::Map(_) | Query::MapChanges(_)));
        let query = match &conversion {
            Some(conversion) => conversion.inward(query),
            None => query,
        };
        let mut request = MetaRequest::Query(GroupQuery { group, query, seen: self.seen() });
        let mut asked = group;
        let reply = loop {
            let Answered { reply, child, .. } = self.ask(asked, &request, deadline).await?;
            let MetaRequest::Query(GroupQuery { group, query, .. }) = &mut request else { break reply };
            match query.key() {
                Some(key) if reply == Reply::Absent(RefusalKind::WrongShard) => {
                    asked = Box::pin(self.reroute(asked, key, deadline)).await?;
                    *group = asked;
                    continue;
                }
                None if self.lacks(child) => Box::pin(self.await_shard(child, deadline)).await?,
                _ => {}
            }
            break reply;
        };
        if reply == Reply::Absent(RefusalKind::NoSuchBucket) {
            self.inner.buckets.clear();
        }
        Ok(match conversion {
            Some(conversion) => conversion.outward(reply),
            None => reply,
        })
    }

    /// Returns whether the cluster's level has a feature.
    pub(crate) fn has_feature(&self, feature: Feature) -> bool {
        self.view().map.has(feature)
    }

    /// Returns what a request says of the times seen; nothing where the answer would tell none.
    fn seen(&self) -> Option<HybridTime> {
        self.has_feature(Feature::IssueTimes).then(|| self.inner.times.highest())
    }

    /// Returns the time at which a request to a group is issued now, asking the group where it has never answered yet.
    /// Nothing where its voters do not tell their time.
    async fn issue_time(&self, group: GroupId, deadline: Instant) -> Result<Option<HybridTime>, Failure> {
        self.learn_time(group, deadline).await?;
        Ok(self.inner.times.now(group))
    }

    /// Asks a group that has never answered yet for its time.
    pub async fn learn_time(&self, group: GroupId, deadline: Instant) -> Result<(), Failure> {
        if self.has_feature(Feature::IssueTimes) && !self.inner.times.knows(group) {
            self.ping(group, deadline).await?;
        }
        Ok(())
    }

    /// Sends a group a cheap query, for the time and the state of room that come with every answer.
    async fn ping(&self, group: GroupId, deadline: Instant) -> Result<(), Failure> {
        let query = match group {
            GROUP_SYSTEM => self.view().map_query(),
            _ => Query::ShardStat,
        };
        self.query(group, query, deadline).await.map(drop)
    }

    /// Wraps what a command carries under the newest KEK. Returns whether anything has changed.
    async fn renew_keys(&self, command: &mut Command) -> Result<bool, Failure> {
        match command {
            Command::Iam(command) => self.renew_secrets(command).await,
            command => self.renew_envelopes(command).await,
        }
    }

    /// Sends a mutation, and returns its outcome and whether the answer is to the only try that may have had an effect.
    async fn ask_outcome(&self, mutation: &mut Mutation, deadline: Instant) -> Result<(Outcome, bool), Failure> {
        let first = self.ask_once(mutation, deadline).await?;
        if ranges::is_undecided(&first.0) { self.pursue(mutation, first, deadline).await } else { Ok(first) }
    }

    /// The same, but the outcome may only say where or when to ask again.
    async fn ask_once(&self, mutation: &Mutation, deadline: Instant) -> Result<(Outcome, bool), Failure> {
        let Answered { reply, alone, child } =
            self.ask(mutation.group, &MetaRequest::Mutate(mutation.clone()), deadline).await?;
        // It was answered, so it may have taken effect.
        let unknown = |text: &str| Failure::new(FailureKind::Unknown, text);
        let mut has_keys = false;
        mutation.command.each_key(|_, _| has_keys = true);
        if !has_keys && self.lacks(child) {
            Box::pin(self.await_shard(child, deadline)).await.map_err(|failure| unknown(&failure.text))?;
        }
        match reply {
            Reply::Outcome(outcome) => Ok((outcome, alone)),
            _ => Err(unknown("a mutation was answered as a query")),
        }
    }

    /// Sends a request to the leader of a group until it is answered.
    async fn ask(&self, group: GroupId, request: &MetaRequest, deadline: Instant) -> Result<Answered, Failure> {
        let asked = std::pin::pin!(async {
            let _place = self.inner.meta_calls.acquire(&self.tenant, 1).await;
            self.inner.meta_turns.in_turn(&self.tenant, 1, self.ask_now(group, request, deadline)).await
        });
        let is_mutation = matches!(request, MetaRequest::Mutate(_));
        let kind = if is_mutation { FailureKind::Unknown } else { FailureKind::Unavailable };
        self.unless_cut_off(majority::META_PATIENCE, kind, asked).await
    }

    async fn ask_now(&self, group: GroupId, request: &MetaRequest, deadline: Instant) -> Result<Answered, Failure> {
        let header = request.to_bytes();
        let is_timed = match request {
            MetaRequest::Mutate(mutation) => mutation.seen.is_some(),
            // The node answers these, not the group: that its answer has no time says nothing.
            MetaRequest::Query(query) => {
                query.seen.is_some() && !matches!(query.query, Query::Kek(_) | Query::SealedKek(_) | Query::Location)
            }
        };
        let mut search = Search::new(self.leader(group), matches!(request, MetaRequest::Mutate(_)));
        let came = Instant::now();
        let deadline = if self.is_away(group) { deadline.min(came + AWAY_PATIENCE) } else { deadline };
        let mut alone = true;
        loop {
            let view = self.view();
            let Some(peer) = search.next_peer(self, &view, group) else {
                return Err(Failure::new(FailureKind::Unavailable, format!("no voter of {group} is known")));
            };
            let now = Instant::now();
            if now >= deadline {
                if !search.is_busy {
                    self.note_silence(group, came);
                }
                return Err(search.give_up(group));
            }
            let failure = match self.ask_peer(&peer, header.clone(), TRY_MAX.min(deadline - now)).await {
                Ok((reply, timed)) => {
                    let (time, child) = (timed.as_ref().map(|it| it.time), timed.as_ref().and_then(|it| it.child));
                    if let Some(timed) = timed.as_ref().filter(|_| group == plinth_protocol::GROUP_SYSTEM) {
                        self.inner.times.note_wall(timed.time, timed.wall_ms);
                    }
                    if is_timed {
                        self.inner.times.note(group, time, timed.is_some_and(|it| it.no_room == Some(true)));
                    }
                    self.set_leader(group, peer.node);
                    self.note_answer(group);
                    return Ok(Answered { reply, alone, child });
                }
                Err(failure) => failure,
            };
            alone &= matches!(failure.kind, FailureKind::NotLeader | FailureKind::Busy);
            self.inner.counters.meta_retries.add(1);
            match search.judge(failure, peer.node)? {
                Step::Next => {}
                Step::Pause(pause) => {
                    let pause = self.inner.rng.jitter(pause);
                    tokio::time::sleep_until((Instant::now() + pause).min(deadline)).await;
                    self.hint_map_changed(group);
                }
            }
        }
    }

    /// Asks one peer; returns its reply, and what it has told of its group.
    async fn ask_peer(
        &self,
        peer: &Peer,
        header: Bytes,
        deadline: Duration,
    ) -> Result<(Reply, Option<TimedReply>), Failure> {
        let started = Instant::now();
        let call = Call { method: Method::Meta, header, payload: Vec::new(), deadline };
        let reply = self.inner.link.call(peer, call).await?;
        self.inner.counters.times[Timed::Meta as usize].note(started.elapsed());
        // Whatever it says, it is an answer: what was asked may have taken effect.
        let unreadable = |error| Failure::new(FailureKind::Unknown, format!("an answer that can't be read: {error}"));
        match Reply::decode(&reply.header).map_err(unreadable)? {
            Reply::Timed(timed) => {
                let reply = Reply::decode(&timed.reply).map_err(unreadable)?;
                Ok((reply, Some(timed)))
            }
            reply => Ok((reply, None)),
        }
    }

    fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.inner.leaders.read().unwrap_or_else(PoisonError::into_inner).get(&group).copied()
    }

    fn set_leader(&self, group: GroupId, node: NodeId) {
        if self.leader(group) != Some(node) {
            self.inner.leaders.write().unwrap_or_else(PoisonError::into_inner).insert(group, node);
        }
    }

    /// Whether requests have lately looked for the group in vain.
    fn is_away(&self, group: GroupId) -> bool {
        let away = self.inner.away.read().unwrap_or_else(PoisonError::into_inner);
        away.get(&group).is_some_and(|at| at.elapsed() < AWAY_FOR)
    }

    /// Notes that a request that came then has not found anybody who answers for the group.
    fn note_silence(&self, group: GroupId, came: Instant) {
        let mut away = self.inner.away.write().unwrap_or_else(PoisonError::into_inner);
        let was_away = away.get(&group).is_some_and(|at| at.elapsed() < AWAY_FOR);
        if was_away || came.elapsed() >= AWAY_AFTER {
            away.insert(group, Instant::now());
        }
    }

    fn note_answer(&self, group: GroupId) {
        let was_away = self.inner.away.read().unwrap_or_else(PoisonError::into_inner).contains_key(&group);
        if was_away {
            self.inner.away.write().unwrap_or_else(PoisonError::into_inner).remove(&group);
        }
    }

    /// Has the map refreshed in the background: a group does not answer, its voters may have changed.
    fn hint_map_changed(&self, group: GroupId) {
        if group != GROUP_SYSTEM {
            self.refresh_map_soon();
        }
    }

    /// Starts a refresh of the map in the background, unless one is under way.
    pub(crate) fn refresh_map_soon(&self) {
        if self.inner.refreshing.try_lock().is_ok() {
            let client = self.clone();
            tokio::spawn(async move { client.refresh_old_map().await });
        }
    }

    /// Brings the map up to everything that was committed before the call. Concurrent calls share one query. A failure
    /// leaves the map as it is.
    pub async fn refresh_map(&self) -> Result<(), Failure> {
        let called = Instant::now();
        self.refresh_map_unless(|last| last.start > called).await
    }

    /// Refreshes the map unless that was done within [`REFRESH_GAP`]: for paths that any request may take, and that
    /// decide nothing by the map's age.
    pub(crate) async fn refresh_old_map(&self) -> Result<(), Failure> {
        self.refresh_map_unless(|last| last.end.elapsed() < REFRESH_GAP).await
    }

    async fn refresh_map_unless(&self, suffices: impl FnOnce(&Range<Instant>) -> bool) -> Result<(), Failure> {
        let mut last = self.inner.refreshing.lock().await;
        if last.as_ref().is_some_and(suffices) {
            return Ok(());
        }
        let began = Instant::now();
        self.fetch_map(began + REFRESH_TIMEOUT).await?;
        *last = Some(began..Instant::now());
        Ok(())
    }
}

/// Whether a group neither decided a request nor remembers it, because of when it was issued.
fn is_out_of_time(outcome: &Outcome) -> bool {
    let kinds = [RefusalKind::Expired, RefusalKind::IssuedInFuture];
    matches!(outcome, Outcome::Refused(refusal) if kinds.contains(&refusal.kind))
}

fn is_under_old_kek(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(refusal) if refusal.kind == RefusalKind::KekTooOld)
}

/// A leader's answer.
struct Answered {
    reply: Reply,
    /// Whether no try before this one may have reached a leader.
    alone: bool,
    /// The last shard that was split from the group.
    child: Option<GroupId>,
}

/// What to do after a voter failed to answer.
enum Step {
    Next,
    Pause(Duration),
}

/// Whom to ask next, and where that is in case the map does not know the node yet.
struct Hint {
    node: NodeId,
    address: Option<String>,
}

/// The search for the leader that answers one request.
struct Search {
    /// Whom to ask next: the cached leader or one that was named.
    hint: Option<Hint>,
    hints_followed: u32,
    /// Voters asked since the last pause.
    asked: usize,
    /// Position of the next voter to ask.
    cursor: Option<usize>,
    voters: usize,
    /// Rounds in which all voters have been asked in vain.
    rounds: u32,
    /// Somebody answers for the group, if only that its queue is full.
    is_busy: bool,
    /// Whether the request changes anything.
    is_mutation: bool,
    /// Whether an earlier try may have taken effect: no later answer but the request's own outcome takes that back.
    unknown: bool,
    last: Option<Failure>,
}

impl Hint {
    /// The map's word goes first. A leader that has joined or moved since the map was taken is found by the address that
    /// came with its name; its certificate proves that it is the node that was named.
    fn peer(self, client: &Client, view: &ClusterView) -> Option<Arc<Peer>> {
        let Hint { node, address } = self;
        address.iter().for_each(|address| client.inner.link.learn_address(node, address));
        let named = || address.map(|address| Arc::new(Peer { node, incarnation: None, address }));
        client.find_peer(view, node).or_else(named)
    }
}

impl Search {
    fn new(leader: Option<NodeId>, is_mutation: bool) -> Self {
        let hint = leader.map(|node| Hint { node, address: None });
        Search {
            hint,
            hints_followed: 0,
            asked: 0,
            cursor: None,
            voters: 0,
            rounds: 0,
            is_busy: false,
            is_mutation,
            unknown: false,
            last: None,
        }
    }

    fn next_peer(&mut self, client: &Client, view: &ClusterView, group: GroupId) -> Option<Arc<Peer>> {
        let voters = view.voters(group);
        let bootstrap = voters.is_empty() && group == GROUP_SYSTEM;
        self.voters = if bootstrap { client.inner.bootstrap.len() } else { voters.len() };
        if let Some(peer) = self.hint.take().and_then(|hint| hint.peer(client, view)) {
            return Some(peer);
        }
        if self.voters == 0 {
            return None;
        }
        let cursor = self.cursor.get_or_insert_with(|| client.inner.rng.below(self.voters as u64) as usize);
        *cursor = (*cursor + 1) % self.voters;
        self.asked += 1;
        if bootstrap {
            return Some(client.inner.bootstrap[*cursor].clone());
        }
        client.find_peer(view, voters[*cursor])
    }

    /// Decides how to go on; failures that no other voter would answer differently are returned.
    fn judge(&mut self, failure: Failure, asked: NodeId) -> Result<Step, Failure> {
        let busy = failure.retry_after_ms.unwrap_or(0);
        match failure.kind {
            FailureKind::NotLeader => {
                if let Some(node) = failure.leader.filter(|&leader| leader != asked && self.hints_followed < HINTS_MAX)
                {
                    self.hint = Some(Hint { node, address: failure.leader_address });
                    self.hints_followed += 1;
                    return Ok(Step::Next);
                }
            }
            FailureKind::Unavailable => {}
            FailureKind::Busy => {
                self.is_busy = true;
                // The same node again: it leads, but its queue is full.
                self.hint = Some(Hint { node: asked, address: None });
                return Ok(Step::Pause(Duration::from_millis(busy.clamp(BACKOFF.first_ms, BACKOFF.max_ms))));
            }
            FailureKind::Unknown => self.unknown = self.is_mutation,
            // This voter is not well; another one, or this one later, has the outcome of the try before.
            FailureKind::NotFound | FailureKind::Corrupt | FailureKind::Internal if self.unknown => {}
            _ if self.unknown => {
                let text = format!("an earlier try may have taken effect; the last one: {failure}");
                return Err(Failure::new(FailureKind::Unknown, text));
            }
            _ => return Err(failure),
        }
        self.last = Some(failure);
        if self.asked < self.voters {
            return Ok(Step::Next);
        }
        self.asked = 0;
        self.hints_followed = 0;
        self.rounds += 1;
        Ok(Step::Pause(BACKOFF.pause(self.rounds - 1)))
    }

    /// Says what is known at the deadline.
    fn give_up(self, group: GroupId) -> Failure {
        let text = match &self.last {
            Some(last) => format!("{group} did not answer in time; last: {last}"),
            None => format!("no time left to ask {group}"),
        };
        let kind = if self.unknown { FailureKind::Unknown } else { FailureKind::Unavailable };
        Failure::new(kind, text).with_cause(self.last.as_ref().and_then(Failure::cause))
    }
}

/// Returns the writer whose stripes a command refers to. Where an object's stripes are of several
/// writers, the oldest counts: a fence that refuses any of them must refuse the command.
fn writer_of(command: &Command) -> Option<WriterId> {
    let body = match command {
        Command::Object(ObjectCommand::PutObject(put)) => &put.body.body,
        Command::Object(ObjectCommand::PutPart(put)) => &put.part.body,
        Command::Job(plinth_protocol::meta::JobCommand::Repack(repack)) => &repack.body,
        Command::Job(plinth_protocol::meta::JobCommand::Reseal(reseal)) => &reseal.content.body,
        Command::Job(plinth_protocol::meta::JobCommand::Pack(PackCommand::Create(create))) => &create.body,
        Command::Import(ImportCommand::ReplaceLost(repack)) => &repack.body,
        Command::Import(ImportCommand::ImportPart(import)) => &import.part.body,
        Command::Import(ImportCommand::Import(import)) => {
            let bodies = import.versions.iter().filter_map(|version| version.body.as_ref());
            return bodies.flat_map(|body| body.body.stripes()).map(|stripe| stripe.stripe.writer()).min();
        }
        _ => return None,
    };
    body.stripes().iter().map(|stripe| stripe.stripe.writer()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_follow_the_clock_and_differ_by_chance() {
        let (early, late) = (fresh_request(1_700_000_000_000, u128::MAX), fresh_request(1_700_000_000_001, 0));
        assert!(early < late);
        assert_eq!(early.0 >> 80, 1_700_000_000_000);
        assert_ne!(fresh_request(5, 1 << 48), fresh_request(5, 2 << 48));
        assert_eq!(fresh_request(u64::MAX, 0).0 >> 80, (1 << 48) - 1, "a clock that errs");
    }
}
