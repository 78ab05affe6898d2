//! Restores a replica whose database is too damaged to open, when the voter starts or the replica is reopened.
//!
//! The replica stays closed while a peer's rows are fetched to replace its own. It is then opened on its own log, like
//! a replica that was found damaged while running. Its votes and entries are in the log, which is intact, so no Raft
//! promise is lost. If the system group's database is damaged, the other groups wait for it: it records the position
//! that this voter's log must have reached, and no group takes part before that has been checked.

use crate::MetaError;
use crate::mutex::lock;
use crate::node::groups;
use crate::node::voter::{Condition, Inner};
use crate::raft::fetch::Taker;
use crate::raft::machine::Shard;
use crate::raft::snapshot::FolderGuard;
use crate::raft::words::SnapshotMeta;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::{GROUP_SYSTEM, GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Pause between two tries to bring a replica back.
pub(crate) const RETRY: Duration = Duration::from_secs(1);

/// Opens the groups of a voter that starts. One whose database is damaged is rebuilt while the voter runs, where peers are
/// known that may have its rows.
pub(crate) async fn open_all(inner: &Arc<Inner>, all: BTreeSet<GroupId>) -> Result<(), MetaError> {
    let mut damaged = Vec::new();
    let mut waiting = Vec::new();
    // The system group comes first: it holds what this voter's log must have reached.
    for group in all {
        if damaged.first() == Some(&GROUP_SYSTEM) {
            note(inner, group, "it waits for the system group, whose database is being rebuilt from a peer".into());
            waiting.push(group);
            continue;
        }
        match groups::join(inner, group).await {
            Ok(_) => {}
            Err(MetaError::DatabaseDamaged { reason, .. }) if !peers(inner, group).is_empty() => {
                note_damage(inner, group, &reason);
                damaged.push(group);
            }
            Err(error) => return Err(error),
        }
    }
    if !damaged.is_empty() {
        tokio::spawn(restore_all(Arc::downgrade(inner), damaged, waiting));
    }
    Ok(())
}

async fn restore_all(node: Weak<Inner>, damaged: Vec<GroupId>, waiting: Vec<GroupId>) {
    if damaged.first() == Some(&GROUP_SYSTEM) {
        restore(node.clone(), GROUP_SYSTEM, true).await;
    }
    for group in damaged.into_iter().filter(|group| *group != GROUP_SYSTEM) {
        tokio::spawn(restore(node.clone(), group, true));
    }
    for group in waiting {
        tokio::spawn(restore(node.clone(), group, false));
    }
}

/// Opens a closed replica, however long it takes; where its database is damaged, on the rows of a peer.
pub(crate) async fn restore(node: Weak<Inner>, group: GroupId, mut is_damaged: bool) {
    loop {
        let Some(inner) = node.upgrade() else { return };
        let tried = match is_damaged {
            true => replace(&inner, group).await,
            false => Ok(()),
        };
        let opened = match tried {
            Ok(()) => reopen(&inner, group).await,
            Err(error) => Err(error),
        };
        match opened {
            Ok(()) => return,
            // A copy that is damaged itself is told as damage of this group, too.
            Err(MetaError::DatabaseDamaged { reason, .. }) => {
                note_damage(&inner, group, &reason);
                is_damaged = true;
            }
            Err(error) => {
                tracing::warn!(%group, %error, "replica can't be opened yet; retrying");
                if !is_damaged {
                    note(&inner, group, format!("it can't be opened: {error}"));
                }
            }
        }
        drop(inner);
        tokio::time::sleep(RETRY).await;
    }
}

/// Opens a closed replica again.
pub(crate) async fn reopen(inner: &Arc<Inner>, group: GroupId) -> Result<(), MetaError> {
    let log = match &*inner.log.lock().await {
        Some(log) => log.group(group),
        // The node is stopping.
        None => return Ok(()),
    };
    // What the last life's replica appended must be durable before another one counts on it.
    log.settle().await?;
    groups::join(inner, group).await?;
    lock(&inner.conditions).remove(&group);
    lock(&inner.scrubbed).note_opened(group, tokio::time::Instant::now());
    tracing::info!(%group, "replica is back in service");
    Ok(())
}

fn note(inner: &Inner, group: GroupId, text: String) {
    lock(&inner.conditions).insert(group, Condition { text, is_fenced: true, is_closed: true });
}

fn note_damage(inner: &Inner, group: GroupId, reason: &str) {
    lock(&inner.scrubbed).note_damaged(group);
    tracing::error!(%group, reason, "database can't be opened: the replica is rebuilt from a peer");
    note(inner, group, format!("its database is damaged and is being rebuilt from a peer: {reason}"));
}

/// Puts a peer's rows in the place of a closed replica's own.
async fn replace(inner: &Arc<Inner>, group: GroupId) -> Result<(), MetaError> {
    let folder = groups::groups_folder(&inner.config).join(group.0.to_string());
    let taker = Taker { wires: inner.wires.clone(), group, folder: folder.clone(), progress: None };
    let (meta, received) = fetch_from_any(&taker, peers(inner, group)).await?;
    let purged = match &*inner.log.lock().await {
        Some(log) => log.group(group).with_view(|view| view.purged),
        None => return Err(MetaError::Stopped("the voter is stopping".into())),
    };
    let found = meta.last_log_id.map(|id| id.index);
    if purged.is_some_and(|purged| found.is_none_or(|found| found < purged.index)) {
        return Err(MetaError::Stopped("the peer's rows are older than what the log was purged to".into()));
    }
    let env = inner.wires.env.clone();
    inner.wires.env.blocking(move || Shard::replace_damaged(group, &env, folder, &meta, received)).await
}

async fn fetch_from_any(taker: &Taker, peers: Vec<(NodeId, String)>) -> Result<(SnapshotMeta, FolderGuard), MetaError> {
    let mut last = MetaError::Stopped("there is no other voter".into());
    for (peer, address) in peers {
        match taker.fetch(peer, address).await {
            Ok(fetched) => return Ok(fetched),
            Err(failure) => {
                tracing::warn!(group = %taker.group, %peer, %failure, "rows could not be fetched");
                last = MetaError::Stopped(format!("{peer}: {failure}"));
            }
        }
    }
    Err(last)
}

/// Returns the other voters that may have a group's rows: by the map, or else those that the node last knew.
pub(super) fn peers(inner: &Inner, group: GroupId) -> Vec<(NodeId, String)> {
    let own = inner.config.node;
    let known: BTreeMap<NodeId, String> = match own_map(inner) {
        Some(map) => voters_of(&map, group),
        None => {
            let founders = inner.config.found.as_ref().map(|found| voters_of(&found.map, group)).unwrap_or_default();
            founders.into_iter().chain(inner.config.peers.iter().cloned()).collect()
        }
    };
    known.into_iter().filter(|(node, _)| *node != own).collect()
}

fn own_map(inner: &Inner) -> Option<ClusterMap> {
    let system = inner.group(GROUP_SYSTEM).ok()?;
    match system.raft.shard().reader().query(&Query::Map(None)) {
        Ok(Reply::Map(map)) => Some(map),
        _ => None,
    }
}

fn voters_of(map: &ClusterMap, group: GroupId) -> BTreeMap<NodeId, String> {
    let shard = map.shards.iter().find(|shard| shard.group == group);
    let voters = shard.map_or(map.voters.clone(), |shard| shard.hosts().collect());
    let address = |node: &NodeId| map.node(*node).map(|record| record.address.clone()).unwrap_or_default();
    voters.iter().map(|node| (*node, address(node))).collect()
}
