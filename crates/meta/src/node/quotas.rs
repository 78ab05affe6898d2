//! The task by which a shard's leader copies quotas, and the usage in other shards, into the shard's log.
//! `state/bucket/quota_plan.rs` computes the commands.

use super::questions::{self, Buckets, Question, Usage};
use super::voter::Inner;
use crate::mutex::lock;
use futures_util::future::join_all;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{BucketCommand, Command, JobCommand, Mutation, Outcome};
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, GroupId};
use plinth_state::bucket::quota_plan::ToldUsage;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two rounds. It bounds by how much an account with buckets in several shards exceeds its quota.
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// The pause between two questions to a shard of another set. It adds to that bound.
const ASK_PAUSE: Duration = Duration::from_millis(500);
/// After a round a voter rests at least so many times as long as it has read.
const REST_FACTOR: u32 = 4;
/// How long a command may take.
const COMMAND_MAX: Duration = Duration::from_secs(5);
/// Commands that are proposed at a time.
const COMMANDS_MAX: usize = 256;

/// Keeps the shards that this node leads informed, for as long as it lives.
pub(super) async fn run(node: Weak<Inner>) {
    let mut pause = ROUND_PAUSE;
    loop {
        tokio::time::sleep(std::mem::replace(&mut pause, ROUND_PAUSE)).await;
        let Some(inner) = node.upgrade() else { return };
        let led = inner.open_groups().into_iter().filter(|open| open.raft.is_leader()).map(|open| open.raft.group);
        match tell(&inner, &led.filter(|group| *group != GROUP_SYSTEM).collect::<Vec<_>>(), None).await {
            Ok(read_for) => pause = pause.max(read_for * REST_FACTOR),
            Err(failure) => tracing::debug!(%failure, "quotas not told yet; retrying"),
        }
    }
}

/// Asks the leaders of the shards that have no replica here for the usage that the plans need, for as long as the node lives.
pub(super) async fn ask_other_sets(node: Weak<Inner>) {
    loop {
        tokio::time::sleep(ASK_PAUSE).await;
        let Some(inner) = node.upgrade() else { return };
        if inner.own_sets().len() < 2 {
            continue;
        }
        // A plan may hold the lock for long.
        let (inner, planner) = (&inner, Arc::clone(&inner.quotas));
        let take = move || Ok(std::mem::take(&mut lock(&planner).wanted));
        let Ok(wanted) = inner.wires.env.blocking(take).await else { continue };
        let ask = |(group, ids): (GroupId, std::collections::BTreeSet<BucketId>)| async move {
            let question = Question::Usage(Buckets { ids: ids.iter().copied().collect() });
            let Usage { child, parts } = questions::ask(inner, group, question).await.ok()?;
            Some((group, ToldUsage { child, parts: ids.into_iter().zip(parts).collect() }))
        };
        let (told, planner) = (join_all(wanted.into_iter().map(ask)).await, Arc::clone(&inner.quotas));
        // A shard that does not answer takes no writes either, so its last answer holds.
        let keep = move || {
            lock(&planner).told.extend(told.into_iter().flatten());
            Ok(())
        };
        drop(inner.wires.env.blocking(keep).await);
    }
}

/// Puts a bucket that a mutation has opened under its quotas. It becomes visible only after that mutation's answer.
pub(super) async fn cover_opened(inner: &Inner, mutation: &Mutation, outcome: &Outcome) -> Result<(), Failure> {
    let (Command::Bucket(BucketCommand::OpenAttempt(change)), Outcome::Done) = (&mutation.command, outcome) else {
        return Ok(());
    };
    let told = Box::pin(tell(inner, &[mutation.group], Some(change.bucket))).await;
    // The sender repeats the request.
    told.map(drop).map_err(|failure| Failure::new(FailureKind::Unknown, failure.text))
}

/// Tells these shards about all accounts, or about the owner of one bucket. Returns how long the replicas were read.
async fn tell(inner: &Inner, shards: &[GroupId], bucket: Option<BucketId>) -> Result<Duration, Failure> {
    if shards.is_empty() || inner.level() < Feature::Quotas.level() {
        return Ok(Duration::ZERO);
    }
    let sound = inner.open_groups().into_iter().filter(|open| !open.is_fenced.load(Ordering::Acquire));
    // The replica of a shard that has moved away gets no more entries.
    let records = if inner.own_sets().len() > 1 { inner.own_shards() } else { Arc::default() };
    let has_left = |group| records.iter().any(|it| it.group == group && !it.hosts().any(|it| it == inner.config.node));
    let sound = sound.filter(|open| shards.contains(&open.raft.group) || !has_left(open.raft.group));
    let replicas = sound.map(|open| (open.raft.group, open.raft.shard().reader())).collect();
    let (planner, began) = (Arc::clone(&inner.quotas), Instant::now());
    let plan = move || match bucket {
        Some(bucket) => Ok(lock(&planner).plan_bucket(&replicas, bucket)),
        None => Ok(lock(&planner).plan_all(&replicas)),
    };
    let mut plan = inner.wires.env.blocking(plan).await??;
    let read_for = began.elapsed();
    plan.retain(|(group, _)| shards.contains(group));
    for part in plan.chunks(COMMANDS_MAX) {
        let commands = part
            .iter()
            .map(|(group, learn)| inner.command(*group, JobCommand::LearnQuotas(learn.clone()).into(), COMMAND_MAX));
        for outcome in join_all(commands).await {
            if let Outcome::Refused(refusal) = outcome? {
                return Err(Failure::new(FailureKind::Unavailable, refusal.text));
            }
        }
    }
    Ok(read_for)
}
