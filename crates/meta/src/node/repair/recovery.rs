//! Automatic recovery of failed replicas, without a restart of the node.
//!
//! - **Damaged** database: the replica stops answering reads and transfers leadership, so that another replica answers.
//!   It fetches a peer's rows, switches databases, and continues from its own log. Its votes and entries are not
//!   touched, so it takes part in Raft meanwhile, as long as its own rows allow.
//! - Database **out of space**: the replica is closed, and reopened once there is space. The Raft log has the entries
//!   that the database lost.
//!
//! Any other failure of a replica, such as a failing device under the Raft log, needs a restart of the node.

use super::damaged::{self, RETRY, reopen};
use crate::MetaError;
use crate::node::voter::{Condition, Fenced, Inner, OpenGroup};
use crate::raft::machine::SnapshotFolder;
use crate::raft::words::SnapshotMeta;
use crate::stats::ReplicaState;
use plinth_protocol::{GroupId, NodeId};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;

/// How often a damaged replica looks whether it leads.
const LEAD_LOOK: Duration = Duration::from_millis(100);

/// Brings back every replica that is fenced, for as long as the node lives.
pub(crate) async fn run(node: Weak<Inner>, mut fenced: UnboundedReceiver<Fenced>) {
    while let Some(replica) = fenced.recv().await {
        match replica {
            Fenced::Damaged(group) => tokio::spawn(rebuild(node.clone(), group)),
            Fenced::NoSpace(group) => tokio::spawn(resume(node.clone(), group)),
        };
    }
}

/// Opens a replica again that has stopped for want of space, once there is some.
async fn resume(node: Weak<Inner>, group: GroupId) {
    loop {
        let Some(inner) = node.upgrade() else { return };
        if inner.group(group).is_ok() {
            inner.close(group).await;
        }
        let folder = inner.config.folder.clone();
        let free_bytes = inner.wires.env.files.free_bytes(&folder).unwrap_or(0);
        if free_bytes >= inner.config.limits.room_bytes_min / 2 {
            match reopen(&inner, group).await {
                Ok(()) => return,
                // What was cut off left damage behind.
                Err(MetaError::DatabaseDamaged { .. }) => {
                    drop(inner);
                    return damaged::restore(node, group, false).await;
                }
                Err(error) => tracing::warn!(%group, %error, "replica can't be opened yet; retrying"),
            }
        }
        drop(inner);
        tokio::time::sleep(RETRY).await;
    }
}

/// Rebuilds a damaged replica from a peer.
async fn rebuild(node: Weak<Inner>, group: GroupId) {
    loop {
        let Some(inner) = node.upgrade() else { return };
        let replaced = replace(&inner, group).await;
        let still_open = inner.group(group).ok();
        drop(inner);
        match (replaced, still_open) {
            (Ok(()), _) => return damaged::restore(node, group, false).await,
            (Err(error), Some(open)) => {
                tracing::warn!(%group, %error, "rebuild of the replica failed; retrying");
                // What is kept for rows that did not come must not fill the log.
                open.raft.shard().hold_log(false);
            }
            // It is closed already: the rows came and could not take their place.
            (Err(error), None) => {
                tracing::warn!(%group, %error, "rebuilt replica can't be used; rebuilding again");
                return damaged::restore(node, group, true).await;
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Fetches a peer's rows, closes the replica, and puts them in the place of its own.
async fn replace(inner: &Arc<Inner>, group: GroupId) -> Result<(), MetaError> {
    let open = inner.group(group).map_err(|failure| MetaError::Stopped(failure.text))?;
    // From now on the log must keep what follows the peer's rows.
    open.raft.shard().hold_log(true);
    let (meta, folder) = tokio::select! {
        fetched = fetch_from_any(inner, &open) => fetched?,
        never = refuse_to_lead(&open) => match never {},
    };
    let SnapshotFolder::Files(folder) = folder else {
        return Err(MetaError::Stopped("a peer sent no files".into()));
    };
    let (purged, found) = (open.raft.log().with_view(|view| view.purged), meta.last_log_id.map(|id| id.index));
    if purged.is_some_and(|purged| found.is_none_or(|found| found < purged.index)) {
        return Err(MetaError::Stopped("the peer's rows are older than what the log was purged to".into()));
    }
    let text = "its database was damaged; the copy of a peer takes its place".to_owned();
    inner.set_condition(group, Condition { text, is_fenced: true, is_closed: true });
    inner.close(group).await;
    let shard = open.raft.shard().clone();
    drop(open);
    let env = &inner.wires.env;
    let old = env.blocking(move || shard.replace(&meta, folder)).await?;
    env.drop_away(old).await
}

/// Fetches the rows of the leader, or else of any other voter.
async fn fetch_from_any(inner: &Inner, open: &OpenGroup) -> Result<(SnapshotMeta, SnapshotFolder), MetaError> {
    let status = open.raft.status();
    let own = open.raft.node();
    // The shard may have moved while the replica was stopped.
    let mapped = damaged::peers(inner, status.group).into_iter().map(|(node, _)| node);
    let others = mapped.filter(|node| !status.voters.contains(node));
    let mut peers: Vec<NodeId> = status.voters.iter().copied().chain(others).filter(|voter| *voter != own).collect();
    peers.sort_by_key(|peer| Some(*peer) != status.leader);
    let mut last = MetaError::Stopped("there is no other voter".into());
    for peer in peers {
        match open.raft.fetch(peer).await {
            Ok(fetched) => return Ok(fetched),
            Err(failure) => {
                tracing::warn!(group = %open.raft.group, %peer, %failure, "rows could not be fetched");
                last = MetaError::Stopped(format!("{peer}: {failure}"));
            }
        }
    }
    Err(last)
}

/// Gives leadership away whenever it comes here.
async fn refuse_to_lead(open: &OpenGroup) -> std::convert::Infallible {
    loop {
        if open.raft.moment().state == ReplicaState::Leader {
            open.raft.give_away().await;
        }
        tokio::time::sleep(LEAD_LOOK).await;
    }
}
