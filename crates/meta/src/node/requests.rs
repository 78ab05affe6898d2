//! A voter's request path: commits mutations and answers queries, for clients and for the voter itself.

use super::gc::fences;
use super::proposer;
use super::repair::replica_health;
use super::voter::{Inner, OpenGroup};
use crate::stats::ReplicaState;
use bytes::Bytes;
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::meta::{ClusterCommand, Command, Mutation, Outcome, Query, RULES_STRICT, Reply};
use plinth_protocol::wire::MESSAGE_BYTES_USUAL;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId, HybridTime, RequestId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Time after which a page of a listing ends with the keys that it has.
const LIST_TIME_MAX: Duration = Duration::from_millis(250);
/// How long the system group may take to answer with the cluster map.
const MAP_MAX: Duration = Duration::from_secs(5);
/// Retention of deleted data where the asker does not tell its own, as gateways before this field did not.
const RETENTION_MS_UNTOLD: u64 = 60_000;

impl Inner {
    /// Decides a mutation in its group. `seen` is the highest time that its sender has seen anywhere.
    pub(crate) async fn mutate(
        &self,
        mutation: &Mutation,
        seen: Option<HybridTime>,
        deadline: Instant,
    ) -> Result<Outcome, Failure> {
        let group = self.asked_group(mutation.group)?;
        let moment = group.raft.moment();
        if moment.state != ReplicaState::Leader {
            return Err(proposer::asked_elsewhere(&group.raft, moment.leader));
        }
        self.ensure_rules(&group, deadline).await?;
        if let Command::Object(_) = mutation.command {
            mutation.command.each_key(|bucket, key| group.load.note(bucket, key));
        }
        let fitted = self.fit_level(mutation)?;
        let mutation = fitted.as_ref().unwrap_or(mutation);
        let marked = self.fit_audit(mutation);
        let mutation = marked.as_ref().unwrap_or(mutation);
        fences::check_condemned(self, mutation)?;
        if let Command::Cluster(ClusterCommand::EndMoves(moves)) = mutation.command {
            Box::pin(super::cluster::settling::check_end(self, moves)).await?;
        }
        if plinth_state::grows(&mutation.command)
            && let Err(full) = self.check_growth(&group)
            && !self.is_of_audit_bucket(&mutation.command)
        {
            return Err(full);
        }
        if seen.is_some() {
            group.proposer.now(seen);
        }
        group.proposer.mutate(mutation, deadline).await
    }

    /// Decides a command of this node's own.
    pub(crate) async fn command(&self, group: GroupId, command: Command, wait: Duration) -> Result<Outcome, Failure> {
        self.mutate(&self.own_mutation(group, command), None, Instant::now() + wait).await
    }

    /// Has a new shard take the strict rules before any other mutation. Without them it would miss a jump of time.
    async fn ensure_rules(&self, open: &OpenGroup, deadline: Instant) -> Result<(), Failure> {
        if open.raft.group == GROUP_SYSTEM || open.proposer.is_ruled.load(Ordering::Relaxed) {
            return Ok(());
        }
        match open.raft.shard().reader().background().map(|background| background.rules) {
            Ok(RULES_STRICT..) => open.proposer.is_ruled.store(true, Ordering::Relaxed),
            Ok(_) if self.level() == 0 => {
                return Err(Failure::new(FailureKind::Unavailable, "this voter does not know the feature level yet"));
            }
            Ok(_) if self.level() >= Feature::StrictRules.level() => {
                let rules = plinth_state::machine::commands::rules_at(self.level());
                let raise = self.own_mutation(open.raft.group, ClusterCommand::RaiseRules(rules).into());
                // Whatever becomes of this command, the caller's own has not been proposed.
                let raised = open.proposer.mutate(&raise, deadline).await;
                raised.map_err(|failure| Failure::new(FailureKind::Unavailable, failure.text))?;
            }
            // Voters of the first level can't read the command; a damaged replica is found by the mutation itself.
            Ok(_) | Err(_) => {}
        }
        Ok(())
    }

    fn own_mutation(&self, group: GroupId, command: Command) -> Mutation {
        let count = self.requests.fetch_add(1, Ordering::Relaxed);
        // The time first, as clients do: what is remembered and forgotten next stands side by side.
        let own = u128::from(self.config.seed) << 16 | u128::from(count as u16);
        let request = RequestId(u128::from((self.config.env.clock)()) << 80 | own);
        // Never repeated: each has an id of its own, so nothing depends on when it was issued.
        let actor = super::audit::OPERATOR.try_with(Clone::clone).ok();
        Mutation {
            group,
            request,
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor,
            is_room_sought: false,
        }
    }

    /// Returns the cluster map as it stands; fails with `NotLeader` where this node does not lead the system group.
    pub(super) async fn cluster_map(&self) -> Result<ClusterMap, Failure> {
        match self.query(GROUP_SYSTEM, Query::Map(None), Instant::now() + MAP_MAX).await? {
            Reply::Map(map) => Ok(map),
            _ => Err(Failure::new(FailureKind::Unavailable, "the cluster has not been founded")),
        }
    }

    /// Returns the replica that a request is for. Another voter may have it before this one does: a split has just made the group.
    fn asked_group(&self, group: GroupId) -> Result<Arc<OpenGroup>, Failure> {
        self.check_closed(group)?;
        let open = self.group(group).map_err(|failure| Failure::new(FailureKind::Unavailable, failure.text))?;
        // A replica that waits for its drive may never learn that it no longer leads.
        if self.steps_back_from(&open) { Err(proposer::not_leader(None)) } else { Ok(open) }
    }

    /// Returns a group that may be asked, once it has applied everything that was committed before the call.
    pub(super) async fn readable(&self, group: GroupId, deadline: Instant) -> Result<Arc<OpenGroup>, Failure> {
        let open = self.asked_group(group)?;
        if open.is_fenced.load(Ordering::Acquire) {
            return Err(replica_health::fenced());
        }
        open.reads.ready(deadline).await?;
        Ok(open)
    }

    /// Answers a query at a read index.
    pub(crate) async fn query(&self, group: GroupId, query: Query, deadline: Instant) -> Result<Reply, Failure> {
        let open = self.readable(group, deadline).await?;
        let query = by_own_time(query, open.proposer.now(None), self.config.limits.retention_ms);
        let reader = open.raft.shard().reader();
        let answer = match walks(&query) {
            true => self.wires.env.blocking(move || Ok(reader.query(&query))).await?,
            false => reader.query(&query),
        };
        replica_health::judge_read(self, &open, answer)
    }

    /// As [`Inner::query`], with the reply's bytes.
    pub(super) async fn query_encoded(
        &self,
        group: GroupId,
        query: Query,
        deadline: Instant,
    ) -> Result<Bytes, Failure> {
        let open = self.readable(group, deadline).await?;
        let query = by_own_time(query, open.proposer.now(None), self.config.limits.retention_ms);
        query.key().into_iter().for_each(|(bucket, key)| open.load.note(bucket, key));
        let reader = open.raft.shard().reader();
        let walks = walks(&query);
        let answer = move || {
            let mut out = Vec::with_capacity(MESSAGE_BYTES_USUAL);
            let begun = walks.then(Instant::now);
            let is_late = || begun.is_some_and(|begun| begun.elapsed() >= LIST_TIME_MAX);
            reader.query_encoded(&query, &is_late, &mut out).map(|()| Bytes::from(out))
        };
        let answer = match walks {
            true => self.wires.env.blocking(move || Ok(answer())).await?,
            false => answer(),
        };
        replica_health::judge_read(self, &open, answer)
    }
}

/// Holds the age of rows that are asked for to the group's own time: no sender's clock makes deleted data old.
fn by_own_time(mut query: Query, now: HybridTime, retention_ms: u64) -> Query {
    match &mut query {
        Query::DueDeletes(due) => {
            // Also where the shard has no safe point yet.
            let age_ms = due.age_ms.unwrap_or(RETENTION_MS_UNTOLD).max(retention_ms);
            due.before = due.before.min(now.before(age_ms).next());
        }
        Query::FillIns(due) | Query::Exposed(due) => {
            due.before = due.before.min(now.before(due.age_ms.unwrap_or(0)).next())
        }
        _ => {}
    }
    query
}

/// Whether a query may walk over many rows: those leave the tasks' threads.
fn walks(query: &Query) -> bool {
    !matches!(
        query,
        Query::Object(_)
            | Query::Upload(_)
            | Query::Fit(_)
            | Query::Home(_)
            | Query::Bucket(_)
            | Query::AccessKey(_)
            | Query::KekRing(_)
            | Query::Map(_)
            | Query::MapChanges(_)
            | Query::Voters
            | Query::Disk(_)
    )
}
