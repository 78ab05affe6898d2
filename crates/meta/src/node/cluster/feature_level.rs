//! Enforces the cluster's feature level, which limits the commands in the Raft log to those that older voters
//! understand.
//!
//! An entry that a voter can't read stops that voter, and an entry that it applies differently makes replicas diverge.
//! So a leader keeps features above the cluster's level out of the log. An operator can raise the level once every
//! voter has announced in its Raft messages that it knows the next one. The level is a row of the system group, so the
//! next leader uses the same level, and so does a node that hears nothing from an absent voter.
//!
//! From level 6 on, raising the level waits for all nodes, not only voters. An older storage node would store fragments
//! without their version id, and an older gateway would open a bucket without its object lock.

use crate::node::voter::Inner;
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, Feature};
use plinth_protocol::meta::{Mutation, RULES_STRICT};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, NodeId};
use plinth_state::machine::commands::rule;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

impl Inner {
    /// Returns the cluster's feature level; 0 before its founding.
    pub(crate) fn level(&self) -> u32 {
        let known = self.level.load(Ordering::Relaxed);
        if known >= FEATURE_LEVEL {
            return known;
        }
        let system = self.group(GROUP_SYSTEM).ok();
        let found = system.and_then(|open| open.raft.shard().reader().feature_level().ok()).unwrap_or(0);
        self.level.fetch_max(found, Ordering::Relaxed).max(found)
    }

    /// Returns the level that a mutation's group is known to be at: the strict rules of a shard tell it, too, where
    /// the system group's replica here is not open.
    fn level_for(&self, mutation: &Mutation) -> u32 {
        let level = self.level();
        let is_ruled = || {
            let group = self.group(mutation.group).ok();
            let background = group.and_then(|open| open.raft.shard().reader().background().ok());
            background.is_some_and(|background| background.rules >= RULES_STRICT)
        };
        if level < Feature::StrictRules.level() && mutation.group != GROUP_SYSTEM && is_ruled() {
            Feature::StrictRules.level()
        } else {
            level
        }
    }

    /// Fits a mutation to the cluster's level: returns it without what voters below could not read, where it has that.
    /// Fails with `Conflict` where nothing would be left of it.
    pub(crate) fn fit_level(&self, mutation: &Mutation) -> Result<Option<Mutation>, Failure> {
        let wanted = rule(&mutation.command).level;
        if wanted < Feature::IssueTimes.level() && mutation.issued.is_none() {
            return Ok(None);
        }
        let level = self.level_for(mutation);
        if wanted > level.max(1) {
            if self.level() == 0 {
                return Err(Failure::new(FailureKind::Unavailable, "this voter does not know the feature level yet"));
            }
            let text = "the cluster is still at an older version: upgrade all nodes, then run plinth upgrade finalize";
            return Err(Failure::new(FailureKind::Conflict, text));
        }
        let is_older = level < Feature::IssueTimes.level() && mutation.issued.is_some();
        Ok(is_older.then(|| Mutation { issued: None, ..mutation.clone() }))
    }

    /// Returns the level that the cluster may rise to, given those that its nodes have answered a ping with.
    pub(crate) fn next_level(&self, map: &ClusterMap, mut pinged: impl Iterator<Item = u32>) -> Option<u32> {
        if map.feature_level >= FEATURE_LEVEL {
            return None;
        }
        let status = self.open_groups().into_iter().map(|group| group.raft.status());
        let members = status.flat_map(|status| status.voters.into_iter().chain(status.learners));
        let recorded = map.voters.iter().chain(map.shards.iter().flat_map(|shard| &shard.voters)).copied();
        let members: BTreeSet<NodeId> = members.chain(recorded).collect();
        let voters_know = members.iter().all(|node| self.voter_registry.knows_level(*node, FEATURE_LEVEL));
        // Of voters too: one that is away may have been given the older program since it last told.
        let others_know = pinged.all(|level| level >= FEATURE_LEVEL);
        // A node that is gone for good must not keep the cluster from the levels that it takes to remove it.
        Some(if others_know { FEATURE_LEVEL } else { Feature::UpgradeByVoters.level() })
            .filter(|next| voters_know && *next > map.feature_level)
    }
}
