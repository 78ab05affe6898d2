//! The state that all parts of a voter share: its settings, its log, its open groups, and the condition of unavailable
//! replicas.

use super::proposer::Proposer;
use super::reads::Reads;
use super::repair::scrubbed::Scrubbed;
use crate::log::handle::NodeLog;
use crate::mutex::lock;
use crate::raft::fetch::Progress;
use crate::raft::group::RaftGroup;
use crate::raft::network::Wires;
use crate::voter_registry::VoterRegistry;
use crate::{MetaConfig, MetaError};
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::cluster::sets::MetaSet;
use plinth_protocol::{Failure, GROUP_SYSTEM, GroupId};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, RwLock};
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;

/// One open group with its queues and tasks.
pub(crate) struct OpenGroup {
    pub(crate) raft: RaftGroup,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) leader_changes: Arc<AtomicU64>,
    /// The database is damaged or has stopped: no reads are answered.
    pub(crate) is_fenced: AtomicBool,
    /// The last scrub has found that the index of stripes differs from the rows.
    pub(crate) index_differs: AtomicBool,
    pub(crate) load: super::splits::load::Load,
    /// When the bytes of the database's files were last counted, and that count.
    pub(super) size: std::sync::Mutex<Option<(tokio::time::Instant, u64)>>,
    pub(super) tasks: Vec<JoinHandle<()>>,
}

/// One voter.
pub(crate) struct Inner {
    pub(crate) config: MetaConfig,
    pub(crate) wires: Arc<Wires>,
    pub(crate) voter_registry: Arc<VoterRegistry>,
    pub(super) log: tokio::sync::Mutex<Option<NodeLog>>,
    pub(super) groups: RwLock<BTreeMap<GroupId, Arc<OpenGroup>>>,
    /// Replicas that are being brought back.
    pub(super) conditions: Mutex<BTreeMap<GroupId, Condition>>,
    /// Shards that must not be opened without a new copy of their rows (`sets/replicas.rs`).
    pub(super) absent: Mutex<BTreeMap<GroupId, u64>>,
    pub(super) transit: Mutex<BTreeMap<GroupId, Transit>>,
    /// The shards by the own replica of the system group, with the entry that it had applied.
    pub(super) shards: Mutex<Option<(u64, Arc<[ShardRecord]>)>>,
    /// Takes fenced replicas to `recovery`. Each open one goes once, so no more wait than there are groups.
    pub(super) fenced: UnboundedSender<Fenced>,
    pub(super) nursery: Arc<crate::raft::child::Nursery>,
    pub(super) background: Mutex<Vec<JoinHandle<()>>>,
    pub(super) scrubbed: Mutex<Scrubbed>,
    pub(super) quotas: Arc<Mutex<plinth_state::bucket::quota_plan::QuotaPlanner>>,
    pub(super) requests: AtomicU64,
    /// Held while voters change: of two requests at once each would write the map that it read first.
    pub(super) voters: tokio::sync::Mutex<()>,
    /// Whether the node is stopping.
    pub(super) leaving: AtomicBool,
    /// The cluster's feature level as last seen in the rows; it never falls.
    pub(super) level: AtomicU32,
}

/// Why a replica is not what it should be, although it comes back by itself.
#[derive(Debug, Clone)]
pub(crate) struct Condition {
    pub(crate) text: String,
    /// Whether the replica answers no reads meanwhile.
    pub(crate) is_fenced: bool,
    /// Whether it is closed, so that it does not take part in Raft either.
    pub(crate) is_closed: bool,
}

/// What is being done with the replica of a shard that moves.
pub(crate) enum Transit {
    Arriving(Arc<Progress>),
    Leaving,
}

/// A replica that answers no reads until it has been brought back, and why.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Fenced {
    /// Its database is damaged.
    Damaged(GroupId),
    /// Its database has stopped for want of space.
    NoSpace(GroupId),
}

impl Inner {
    /// Returns an open group.
    pub(crate) fn group(&self, group: GroupId) -> Result<Arc<OpenGroup>, Failure> {
        let groups = self.groups.read().unwrap_or_else(|e| e.into_inner());
        groups.get(&group).cloned().ok_or_else(|| MetaError::NoGroup(group).into())
    }

    /// Closes a replica as it is.
    pub(crate) async fn close(&self, group: GroupId) {
        let open = self.groups.write().unwrap_or_else(|e| e.into_inner()).remove(&group);
        if let Some(open) = open {
            // The tasks first: openraft logs an error for each proposal to a replica that has ended.
            open.tasks.iter().for_each(JoinHandle::abort);
            open.raft.end().await;
        }
    }

    /// Returns whether a shard must not be opened.
    pub(crate) fn is_absent(&self, group: GroupId) -> bool {
        lock(&self.absent).contains_key(&group)
    }

    /// Claims a replica; returns false if it is in transit already.
    pub(crate) fn begin_transit(&self, group: GroupId, transit: Transit) -> bool {
        let mut all = lock(&self.transit);
        !all.contains_key(&group) && all.insert(group, transit).is_none()
    }

    /// Returns the shards as this node's replica of the system group has them; none if it can't tell.
    pub(crate) fn own_shards(&self) -> Arc<[ShardRecord]> {
        // Each shard's leader asks several times a second, so they are read once for each entry.
        let read = || {
            let rows = self.group(GROUP_SYSTEM).ok()?.raft.shard().reader();
            let (applied, mut known) = (rows.applied().ok()?.position?.index, lock(&self.shards));
            if known.as_ref().is_none_or(|(at, _)| *at != applied) {
                *known = Some((applied, rows.shards().ok()?.into()));
            }
            known.as_ref().map(|(_, shards)| shards.clone())
        };
        read().unwrap_or_default()
    }

    /// Returns all sets as this node's replica of the system group has them; none if it can't tell.
    pub(crate) fn own_sets(&self) -> Vec<MetaSet> {
        let system = self.group(GROUP_SYSTEM).ok();
        system.and_then(|open| open.raft.shard().reader().sets().ok()).unwrap_or_default()
    }

    /// Returns all open groups.
    pub(crate) fn open_groups(&self) -> Vec<Arc<OpenGroup>> {
        self.groups.read().unwrap_or_else(|e| e.into_inner()).values().cloned().collect()
    }
}
