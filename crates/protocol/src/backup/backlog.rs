//! The limits on what a cluster retains for its backup agents. The same functions decide when an agent is dropped, and when
//! a rewrite of stored data waits so that it is not.

use super::archive::{ArchiveTotals, Following, Grant, GrantLimits, Grants};
use crate::ids::{GroupId, NodeId};
use std::collections::BTreeMap;

/// Bytes of deleted objects in each shard, without parity.
pub type Holding = BTreeMap<GroupId, u64>;

impl Following {
    /// Returns what waits for the agent in a group that has these totals.
    pub fn backlog(&self, totals: ArchiveTotals) -> ArchiveTotals {
        ArchiveTotals {
            archived_bytes: totals.archived_bytes.saturating_sub(self.totals.archived_bytes),
            deleted_bytes: totals.deleted_bytes.saturating_sub(self.totals.deleted_bytes),
        }
    }
}

impl GrantLimits {
    /// Returns why a group drops an agent that has copied nothing for `lag_ms`, and has this backlog.
    pub fn excess(&self, lag_ms: u64, backlog: ArchiveTotals) -> Option<String> {
        if lag_ms > self.hold_ms {
            Some(format!("it had copied nothing for more than {} s", self.hold_ms / 1000))
        } else if backlog.archived_bytes > self.archive_bytes {
            Some(format!("more than {} bytes of the archive waited for it", self.archive_bytes))
        } else if backlog.deleted_bytes > self.hold_bytes {
            Some(format!("more than {} bytes of deleted objects waited for it", self.hold_bytes))
        } else {
            None
        }
    }

    /// Returns whether the limit that all agents share over all shards applies. Older grants don't record that their limit
    /// was chosen, but no default is larger than the shared one.
    fn shares(&self, shared_bytes_max: u64) -> bool {
        !self.is_hold_chosen && self.hold_bytes <= shared_bytes_max
    }
}

/// The grants of the system group and of the shards, from which the backlog of every agent follows.
#[derive(Debug, Clone)]
pub struct Backlogs {
    /// The answer of the system group.
    pub system: Grants,
    /// The answers of the shards.
    pub shards: Vec<(GroupId, Grants)>,
    /// The limit that all agents share: [`GrantLimits::default_hold_bytes`].
    pub shared_bytes_max: u64,
}

fn total_bytes(holding: &Holding) -> u64 {
    holding.values().copied().fold(0, u64::saturating_add)
}

impl Backlogs {
    /// Returns each shard in which an agent follows, with its grant and its backlog there.
    fn each(&self) -> impl Iterator<Item = (GroupId, &Grant, ArchiveTotals)> {
        self.shards.iter().flat_map(|(group, grants)| {
            let rows = grants.rows.iter();
            rows.filter_map(|row| Some((*group, &row.grant, row.following?.backlog(grants.archive.totals))))
        })
    }

    /// Returns the agents for which the shared limit has no room. Those that hold the least get their room first.
    pub fn beyond_shared_limit(&self, mut by_agent: BTreeMap<NodeId, Holding>) -> Vec<(NodeId, Holding)> {
        for row in self.system.rows.iter().filter(|row| !row.grant.limits.shares(self.shared_bytes_max)) {
            by_agent.remove(&row.grant.domain);
        }
        let mut agents = Vec::from_iter(by_agent);
        agents.sort_by_cached_key(|(_, holding)| total_bytes(holding));
        let mut admitted = Holding::new();
        let mut excessive = Vec::new();
        for (domain, holding) in agents {
            // Two agents in one shard hold the same deleted objects, so only the larger amount counts.
            let mut together = admitted.clone();
            for (group, bytes) in &holding {
                let held = together.entry(*group).or_default();
                *held = (*held).max(*bytes);
            }
            if total_bytes(&together) <= self.shared_bytes_max {
                admitted = together;
            } else {
                excessive.push((domain, holding));
            }
        }
        excessive
    }

    /// Returns an agent of the shard `group` that would be beyond half of a limit on bytes, if the shards deleted `added`
    /// too. The limit on time is left out, because deletions don't bring an agent nearer to it.
    pub fn beyond_half(&self, group: GroupId, added: &Holding) -> Option<&Grant> {
        let mut by_agent: BTreeMap<NodeId, Holding> = BTreeMap::new();
        for (shard, grant, backlog) in self.each() {
            let deleted_bytes = backlog.deleted_bytes.saturating_add(added.get(&shard).copied().unwrap_or(0));
            let doubled = ArchiveTotals {
                archived_bytes: backlog.archived_bytes.saturating_mul(2),
                deleted_bytes: deleted_bytes.saturating_mul(2),
            };
            if shard == group && grant.limits.excess(0, doubled).is_some() {
                return Some(grant);
            }
            by_agent.entry(grant.domain).or_default().insert(shard, doubled.deleted_bytes);
        }
        // Any agent that shares the limit can crowd another one out.
        let is_shared = self.of_shard(group).any(|grant| grant.limits.shares(self.shared_bytes_max));
        let (domain, _) = self.beyond_shared_limit(by_agent).pop().filter(|_| is_shared)?;
        self.each().map(|(_, grant, _)| grant).find(|grant| grant.domain == domain)
    }

    /// Returns the agents that follow a shard.
    pub fn of_shard(&self, group: GroupId) -> impl Iterator<Item = &Grant> {
        self.each().filter(move |(shard, ..)| *shard == group).map(|(_, grant, _)| grant)
    }

    /// Returns the smallest limit on deleted bytes that any agent has.
    pub fn hold_bytes_min(&self) -> Option<u64> {
        self.each().map(|(_, grant, _)| grant.limits.hold_bytes).min()
    }
}
