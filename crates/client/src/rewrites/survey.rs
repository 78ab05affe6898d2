//! Decides whether a rewrite may begin, without I/O. Gateways admit rewrites by it, and `plinth status` explains waits by it.

use super::purpose::Purpose;
use super::room::{PoolRoom, disk_bytes};
use super::wait::Wait;
use plinth_protocol::backup::backlog::{Backlogs, Holding};
use plinth_protocol::cluster::map::{ClusterMap, State};
use plinth_protocol::cluster::pools::{PoolId, Striping};
use plinth_protocol::meta::{JobKind, JobRow, JobState, ShardStat};
use plinth_protocol::storage::IoClass;
use plinth_protocol::{GroupId, HybridTime, Role};
use std::collections::{BTreeMap, BTreeSet};

/// A batch of rewrites has at most one part in so many of a backup agent's limit on deleted data.
const HOLD_PARTS: u64 = 4;

/// The request for a permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rewrite {
    /// Why the bytes are rewritten.
    pub purpose: Purpose,
    /// The shard whose row loses its stripes.
    pub group: GroupId,
    /// The pool of the new stripes.
    pub pool: PoolId,
    /// The stored bytes, without parity.
    pub bytes: u64,
}

/// The rewrites that were admitted, and that a survey may not show.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Admitted {
    /// The bytes that they write to the disks of each pool.
    pub written: BTreeMap<PoolId, u64>,
    /// The bytes that they replace in each shard.
    pub replaced: Holding,
}

/// What the admission knows of a cluster.
#[derive(Debug, Clone)]
pub struct Survey {
    pools: BTreeMap<PoolId, PoolFacts>,
    /// What a recovery still needs.
    recovery: Option<Wait>,
    is_garbage_paused: bool,
    urgent: BTreeSet<JobKind>,
    /// The gateways that are up. None sees what the others have in flight, so each takes only its share.
    gateways: u64,
    /// How many shards the map had. The survey knows nothing of the agents of a later one.
    pub(super) shards: usize,
    backlogs: Option<Backlogs>,
}

#[derive(Debug, Clone)]
struct PoolFacts {
    name: String,
    striping: Striping,
    room: PoolRoom,
    /// The bytes on its disks that await garbage collection or a switch, at most.
    doomed_bytes: u64,
}

/// Estimates the bytes that await garbage collection or a switch, if they were all in one pool. Shards don't count them by pools.
/// Only a running pack job switches packs. Without one, nothing will free their room, so they are just used bytes.
fn doomed_bytes(striping: Striping, shards: &[ShardStat], pending_bytes: u64, is_packing: bool) -> u64 {
    let deletes = shards.iter().map(|shard| shard.deferred_deletes.saturating_sub(shard.condemned.unwrap_or(0)));
    let deletes = deletes.fold(0, u64::saturating_add).max(1);
    let garbage = disk_bytes(striping, pending_bytes / deletes).saturating_mul(deletes);
    let counts = shards.iter().filter_map(|shard| shard.packs).filter(|_| is_packing);
    let unswitched = counts.map(|it| (it.packs.disk_bytes / it.packs.count.max(1)).saturating_mul(it.unswitched));
    unswitched.fold(garbage, u64::saturating_add)
}

impl Survey {
    /// Joins the answers of a cluster. `pending_bytes` is the sum of the shards' garbage, and `now` the system group's time.
    pub fn new(
        map: &ClusterMap,
        (jobs, now): (&[JobRow], HybridTime),
        shards: &[ShardStat],
        pending_bytes: u64,
        backlogs: Option<Backlogs>,
    ) -> Survey {
        let is_packing = jobs.iter().any(|job| job.kind == JobKind::Pack && job.state == JobState::Running);
        let gateways = map.nodes.iter().filter(|node| node.state == State::Up && node.roles.contains(&Role::Gateway));
        let facts = |pool| {
            let striping = map.striping(pool);
            let used = map.disks.iter().filter(|disk| disk.pool == pool).filter_map(|disk| disk.used_bytes);
            let doomed_bytes =
                doomed_bytes(striping, shards, pending_bytes, is_packing).min(used.fold(0, u64::saturating_add));
            let name = map.pools().name(pool).to_string();
            (pool, PoolFacts { name, striping, room: PoolRoom::of(map, pool), doomed_bytes })
        };
        Survey {
            pools: BTreeSet::from_iter(map.pgs.iter().map(|pg| pg.pool)).into_iter().map(facts).collect(),
            recovery: Wait::after_recovery(shards),
            is_garbage_paused: jobs.iter().any(|job| job.kind == JobKind::Garbage && job.state == JobState::Paused),
            urgent: jobs
                .iter()
                .filter(|job| !job.state.is_finished() && job.is_urgent(now))
                .map(|it| it.kind)
                .collect(),
            gateways: gateways.count().max(1) as u64,
            shards: map.shards.len(),
            backlogs,
        }
    }

    /// Returns the grants of all groups, if the cluster has any.
    pub fn backlogs(&self) -> Option<&Backlogs> {
        self.backlogs.as_ref()
    }

    /// Returns the most bytes that a job may treat as one batch. Such a batch never has to wait for more than one backup.
    pub fn batch_bytes_max(&self) -> u64 {
        self.backlogs().and_then(Backlogs::hold_bytes_min).map_or(u64::MAX, |bytes| (bytes / HOLD_PARTS).max(1))
    }

    /// Returns how many gateways may be admitting rewrites of a purpose at the same time. The pack job runs on one.
    fn sharers(&self, purpose: Purpose) -> u64 {
        if matches!(purpose, Purpose::Pack | Purpose::Switch) { 1 } else { self.gateways }
    }

    /// Returns the bytes on disks that a rewrite counts for.
    pub(super) fn written_bytes(&self, Rewrite { purpose, pool, bytes, .. }: Rewrite) -> u64 {
        let pool = self.pools.get(&pool).filter(|_| purpose != Purpose::Switch);
        pool.map_or(0, |pool| disk_bytes(pool.striping, bytes)).saturating_mul(self.sharers(purpose))
    }

    /// Returns the bytes that a rewrite counts for against the limits of agents.
    pub(super) fn replaced_bytes(&self, Rewrite { purpose, bytes, .. }: Rewrite) -> u64 {
        if purpose == Purpose::Pack { 0 } else { bytes.saturating_mul(self.sharers(purpose)) }
    }

    /// Returns the class of a rewrite's writes if it may begin. An urgent job waits only for a recovery, disks and room.
    pub fn judge(&self, rewrite: Rewrite, admitted: &Admitted) -> Result<IoClass, Wait> {
        if let Some(wait) = &self.recovery {
            return Err(wait.clone());
        }
        let is_urgent = self.urgent.contains(&rewrite.purpose.job());
        if self.is_garbage_paused && !is_urgent {
            return Err(Wait::Resumption);
        }
        if rewrite.purpose != Purpose::Pack && !is_urgent {
            self.judge_agents(rewrite, admitted)?;
        }
        // A switch, or the rewrite of bytes that are in their row, writes no stripe.
        if rewrite.purpose == Purpose::Switch || rewrite.bytes == 0 {
            return Ok(IoClass::Write);
        }
        self.judge_room(rewrite, admitted, is_urgent)
    }

    /// Leaves half of each agent's limits to clients.
    fn judge_agents(&self, rewrite: Rewrite, admitted: &Admitted) -> Result<(), Wait> {
        let (Rewrite { purpose, group, .. }, bytes) = (rewrite, self.replaced_bytes(rewrite));
        let Some(backlogs) = &self.backlogs else { return Ok(()) };
        if let Some(grant) = backlogs.of_shard(group).find(|grant| bytes > grant.limits.hold_bytes / 2) {
            return Err(Wait::Limit(purpose, grant.name.clone(), bytes.saturating_mul(2)));
        }
        let mut added = admitted.replaced.clone();
        let in_shard = added.entry(group).or_default();
        *in_shard = in_shard.saturating_add(bytes);
        backlogs.beyond_half(group, &added).map_or(Ok(()), |grant| Err(Wait::Backup(purpose, grant.name.clone())))
    }

    /// Leaves clients their headroom, and as much room as waits to be freed.
    fn judge_room(&self, rewrite: Rewrite, admitted: &Admitted, is_urgent: bool) -> Result<IoClass, Wait> {
        let unknown = || Wait::Answer("the map has no placement group of the pool".into());
        let PoolFacts { name, striping, room, doomed_bytes } = self.pools.get(&rewrite.pool).ok_or_else(unknown)?;
        if !room.has_whole_group {
            return Err(Wait::Disks(name.clone(), striping.code));
        }
        let taken = admitted.written.get(&rewrite.pool).copied().unwrap_or(0);
        let bytes = self.written_bytes(rewrite);
        let left = room.free_bytes.checked_sub(taken.saturating_add(bytes));
        let doomed = doomed_bytes.saturating_add(taken);
        match (rewrite.purpose, left) {
            (Purpose::Widening | Purpose::Transition, Some(_)) => Ok(IoClass::Write),
            // Widening is what frees the room that an outage has taken, so a row may be larger than the reserve.
            (Purpose::Widening, None) if taken < room.widening_bytes => Ok(IoClass::Repair),
            (_, Some(left)) if is_urgent || doomed <= left => Ok(IoClass::Write),
            (_, Some(_)) => Err(Wait::Garbage(rewrite.purpose, name.clone())),
            (_, None) => Err(Wait::Room(name.clone())),
        }
    }
}
