//! Brings the replica of a shard that moves to this node, and drops that of one which has moved away.
//!
//! A dropped replica must never come back empty: with an old voter that has missed the move it would elect a second leader. So the
//! voter file lists the shard as *absent*, with an entry that is later than all which the replica has promised. An absent shard
//! takes no part in Raft until a copy of its rows has reached that entry. Its vote stays in the log.

use crate::MetaError;
use crate::log::LogId;
use crate::mutex::lock;
use crate::node::questions::{self, Members, Question};
use crate::node::repair::damaged;
use crate::node::voter::{Inner, OpenGroup, Transit};
use crate::node::{groups, voter_file};
use crate::raft::fetch::{Progress, Taker};
use crate::raft::machine::Shard;
use crate::raft::words::to_raft;
use plinth_env::{RarePath, reached};
use plinth_protocol::cluster::sets::set_of;
use plinth_protocol::{Failure, GroupId, NodeId};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Pause between two looks for replicas to drop, and before a copy that has failed is begun again.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Pause between two looks whether the last reader has let go of a database.
const RELEASE_PAUSE: Duration = Duration::from_millis(10);

/// Returns whether a shard needs a copy of its rows before it takes part here.
pub(crate) fn needs_copy(inner: &Inner, group: GroupId) -> bool {
    let own = inner.config.node;
    let is_coming = || {
        let shards = inner.own_shards();
        let shard = shards.iter().find(|shard| shard.group == group);
        shard.is_some_and(|shard| !shard.voters.contains(&own) && shard.hosts().any(|node| node == own))
    };
    inner.is_absent(group) || is_coming()
}

/// Begins to copy a shard from the leader that has called, unless the replica is in transit already.
pub(crate) fn begin_copy(inner: &Arc<Inner>, group: GroupId, leader: NodeId) {
    // After a recovery that has missed a move, the leader of the abandoned copy goes on calling until its own replica is dropped.
    let own = set_of(&inner.own_sets(), inner.config.node);
    if own.is_some_and(|own| inner.own_shards().iter().any(|shard| shard.group == group && !shard.concerns(own))) {
        return;
    }
    let progress = Arc::new(Progress::new(inner.config.limits.move_bytes_per_s));
    if !inner.begin_transit(group, Transit::Arriving(progress.clone())) {
        return;
    }
    let node = inner.clone();
    let copying = tokio::spawn(async move {
        if let Err(error) = copy(&node, group, leader, progress).await {
            tracing::warn!(%group, %leader, %error, "a shard could not be copied; retrying at its next message");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        lock(&node.transit).remove(&group);
    });
    let mut background = lock(&inner.background);
    background.retain(|task| !task.is_finished());
    background.push(copying);
}

async fn copy(inner: &Arc<Inner>, group: GroupId, leader: NodeId, progress: Arc<Progress>) -> Result<(), MetaError> {
    let (floor, purged) = {
        let log = inner.log.lock().await;
        let Some(log) = log.as_ref().filter(|_| inner.group(group).is_err()) else { return Ok(()) };
        // Absent from here on, so that a crash leaves no folder that would open as an empty replica.
        (*lock(&inner.absent).entry(group).or_default(), log.group(group).with_view(|view| view.purged))
    };
    record(inner, group, Some(floor)).await?;
    clear(inner, group).await?;
    let (env, folder) = (&inner.wires.env, groups::make_folder(inner, group).await?);
    let taker = Taker { wires: inner.wires.clone(), group, folder: folder.clone(), progress: Some(progress) };
    let address = inner.voter_registry.address(leader).unwrap_or_default();
    let fetched = taker.fetch(leader, address).await;
    let (meta, received) = fetched.map_err(|failure| MetaError::Stopped(failure.text))?;
    // After a recovery that has missed a move, this log may end with another entry at the copy's index. No replica opens on that.
    let contradicts =
        |purged: LogId| meta.last_log_id.is_some_and(|id| id.index == purged.index && id != to_raft(purged));
    if meta.last_log_id.map(|id| id.index) < Some(floor).max(purged.map(|purged| purged.index))
        || purged.is_some_and(contradicts)
    {
        env.drop_away(received).await?;
        return Err(MetaError::Stopped("its rows are older than those that this node has had".into()));
    }
    let installing = env.clone();
    env.blocking(move || Shard::replace_damaged(group, &installing, folder, &meta, received)).await?;
    record(inner, group, None).await?;
    reached(RarePath::ShardCopied);
    open(inner, group).await;
    Ok(())
}

/// Opens a replica that is absent no more.
async fn open(inner: &Arc<Inner>, group: GroupId) {
    lock(&inner.absent).remove(&group);
    damaged::restore(Arc::downgrade(inner), group, false).await;
}

/// Writes into the voter file from which entry on an absent shard may return, or that it is not absent.
async fn record(inner: &Inner, group: GroupId, floor: Option<u64>) -> Result<(), MetaError> {
    let (files, folder, nursery) = (inner.config.env.files.clone(), inner.config.folder.clone(), inner.nursery.clone());
    let write = move || {
        let _alone = lock(&nursery.making);
        let gone = || MetaError::Corrupt("the voter file is gone".into());
        let mut voter = voter_file::find(files.as_ref(), &folder)?.ok_or_else(gone)?;
        voter.absent.retain(|(known, _)| *known != group);
        voter.absent.extend(floor.map(|floor| (group, floor)));
        voter_file::rewrite(files.as_ref(), &folder, &voter)
    };
    inner.config.env.blocking(write).await
}

/// Removes the entries and the rows of a shard that the voter file lists as absent.
async fn clear(inner: &Inner, group: GroupId) -> Result<(), MetaError> {
    let Some(log) = inner.log.lock().await.as_ref().map(|log| log.group(group)) else { return Ok(()) };
    if let (purged, true) = log.with_view(|view| (view.purged, view.size().0 > 0)) {
        log.set_committed(purged);
        log.truncate_after(purged).await?;
    }
    inner.wires.retention.forget(group);
    let (files, nursery) = (inner.config.env.files.clone(), inner.nursery.clone());
    let remove = move || {
        let removed = files.remove(&nursery.groups.join(group.0.to_string()));
        removed.and_then(|()| files.sync_folder(&nursery.groups)).map_err(MetaError::io(format!("remove {group}")))
    };
    inner.config.env.blocking(remove).await
}

/// Drops the replicas of shards that live on another set, for as long as the node lives.
pub(crate) async fn run(node: Weak<Inner>) {
    let mut is_first = true;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(inner) = node.upgrade() else { return };
        let sets = inner.own_sets();
        // A crash or a late split may have left something of an absent shard.
        let has_rest = |group: &GroupId| is_first || groups::has_folder(&inner.config, *group);
        let absent: Vec<GroupId> = lock(&inner.absent).keys().copied().collect();
        let mut gone: Vec<GroupId> = absent.into_iter().filter(has_rest).collect();
        if let Some(own) = set_of(&sets, inner.config.node).filter(|_| sets.len() > 1) {
            let shards = inner.own_shards();
            let foreign = shards.iter().filter(|shard| !shard.concerns(own));
            gone.extend(foreign.map(|shard| shard.group).filter(|group| inner.group(*group).is_ok()));
        }
        for group in gone {
            if lock(&inner.conditions).contains_key(&group) || !inner.begin_transit(group, Transit::Leaving) {
                continue;
            }
            let dropped = match inner.group(group) {
                Ok(open) => drop_replica(&inner, open).await,
                Err(_) if inner.is_absent(group) => clear(&inner, group).await.map_err(Into::into),
                Err(_) => Ok(()),
            };
            if let Err(failure) = dropped {
                tracing::debug!(%group, %failure, "the replica of a shard that has moved stays for now");
            }
            lock(&inner.transit).remove(&group);
        }
        is_first = false;
    }
}

/// Returns an entry at which this node was no member of a shard, by the word of its leader; nothing if it is one.
async fn left_at(inner: &Arc<Inner>, group: GroupId) -> Result<Option<u64>, Failure> {
    let members: Members = questions::ask(inner, group, Question::Members(group)).await?;
    Ok((!members.nodes.contains(&inner.config.node)).then_some(members.applied))
}

async fn drop_replica(inner: &Arc<Inner>, replica: Arc<OpenGroup>) -> Result<(), Failure> {
    let group = replica.raft.group;
    if left_at(inner, group).await?.is_none() {
        return Ok(());
    }
    // Until the voter file says more, no copy is late enough.
    lock(&inner.absent).insert(group, u64::MAX);
    inner.close(group).await;
    let rows = replica.raft.shard().reader();
    inner.config.env.drop_away(replica).await?;
    while rows.is_shared() {
        tokio::time::sleep(RELEASE_PAUSE).await;
    }
    inner.config.env.drop_away(rows).await?;
    // Only this answer counts: the shard may have been sent back before the replica was closed.
    let recorded = async {
        let floor = left_at(inner, group).await.ok()??;
        record(inner, group, Some(floor)).await.ok().map(|()| floor)
    };
    let Some(floor) = recorded.await else {
        // A write that has failed may still have reached the file.
        while record(inner, group, None).await.is_err() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        open(inner, group).await;
        return Ok(());
    };
    lock(&inner.absent).insert(group, floor);
    reached(RarePath::ReplicaDropped);
    tracing::info!(event = "replica_dropped", %group, "the replica of a shard that has moved is dropped");
    Ok(clear(inner, group).await?)
}
