//! Evens out the bytes of rows between the sets. The leader of the system group plans one move at a time.

use super::members::is_fit;
use crate::node::questions::{self, Question};
use crate::node::splits::decide;
use crate::node::voter::Inner;
use crate::raft::message::Change;
use futures_util::future::join_all;
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::cluster::sets::{MetaSet, PlanMove, SET_NODES_MIN};
use plinth_protocol::{Failure, GROUP_SYSTEM, GroupId};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// A shard moves only if another set has less by more than this share of what its own has, in percent.
const DIFFERENCE_PERCENT: u64 = 20;
/// For how long a shard stays where it has moved, whoever has sent it there.
const REST: Duration = Duration::from_secs(10 * 60);

/// A shard as the decision needs it.
#[derive(Clone, Copy)]
struct Weighed {
    group: GroupId,
    set: u32,
    bytes: u64,
    may_move: bool,
}

/// Returns a shard, and which of the sets that take shards it should go to.
fn choose(shards: &[Weighed], takers: &[u32], bytes_min: u64) -> Option<(GroupId, u32)> {
    let mut totals: BTreeMap<u32, u64> = BTreeMap::new();
    shards.iter().for_each(|shard| *totals.entry(shard.set).or_default() += shard.bytes);
    let (least, to) = takers.iter().map(|set| (totals.get(set).copied().unwrap_or(0), *set)).min()?;
    let gain = |shard: &Weighed| {
        let (total, difference) = (totals[&shard.set], totals[&shard.set].checked_sub(least)?);
        let is_uneven = difference >= bytes_min && difference * 100 > total * DIFFERENCE_PERCENT;
        // Sizes are estimates: a shard of nearly the whole difference would come back.
        let helps = shard.bytes > 0 && shard.bytes <= difference / 4 * 3;
        (shard.may_move && is_uneven && helps).then(|| (total, shard.bytes.min(difference - shard.bytes)))
    };
    shards.iter().filter_map(|shard| Some((gain(shard)?, shard.group))).max().map(|(_, group)| (group, to))
}

/// Where each shard was last seen, and until when it stays there.
#[derive(Default)]
struct Stays(BTreeMap<GroupId, (u32, Instant)>);

impl Stays {
    fn note(&mut self, shards: &[ShardRecord], now: Instant) {
        for shard in shards {
            let stay = self.0.entry(shard.group).or_insert((shard.set(), now));
            if stay.0 != shard.set() || shard.moving.is_some() {
                *stay = (shard.set(), now + REST);
            }
        }
    }

    fn is_over(&self, group: GroupId, now: Instant) -> bool {
        self.0.get(&group).is_some_and(|(_, until)| *until <= now)
    }
}

/// Balances whenever this node leads the system group, for as long as it lives.
pub(crate) async fn run(node: Weak<Inner>) {
    let mut stays = Stays::default();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(inner) = node.upgrade() else { return };
        if inner.own_sets().len() < 2 {
            continue;
        }
        // Followers take note too, since one of them leads next.
        stays.note(&inner.own_shards(), Instant::now());
        if let Err(failure) = look(&inner, &stays).await {
            tracing::debug!(%failure, "the sets are not balanced now");
        }
    }
}

async fn look(inner: &Arc<Inner>, stays: &Stays) -> Result<(), Failure> {
    let (system, bytes_min) = (inner.group(GROUP_SYSTEM)?, inner.config.limits.balance_bytes);
    if !system.raft.is_leader() {
        return Ok(());
    }
    // The log would be kept for the nodes that the recovery of a set has given up.
    for node in system.raft.status().learners.into_iter().filter(|node| inner.voter_registry.is_lost(*node)) {
        system.raft.change(Change::Remove(node)).await?;
    }
    let map = inner.cluster_map().await?;
    if bytes_min == 0 || map.shards.iter().any(|shard| shard.moving.is_some()) {
        return Ok(());
    }
    let sizes = map.shards.iter().map(|shard| questions::ask::<u64>(inner, shard.group, Question::Bytes(shard.group)));
    let (sizes, mut shards) = (join_all(sizes).await, Vec::new());
    for (shard, bytes) in map.shards.iter().zip(sizes) {
        let may_move = shard.split.is_none() && stays.is_over(shard.group, Instant::now());
        shards.push(Weighed { group: shard.group, set: shard.set(), bytes: bytes?, may_move });
    }
    let takes =
        |set: &MetaSet| set.nodes.len() >= SET_NODES_MIN && set.nodes.iter().all(|node| is_fit(inner, &map, *node));
    let takers: Vec<u32> = map.all_sets().into_iter().filter(takes).map(|set| set.number).collect();
    if let Some((group, set)) = choose(&shards, &takers, bytes_min) {
        let reason = format!("set {set} has the fewest rows");
        decide(inner, ShardCommand::PlanMove(PlanMove { group, set, reason })).await?;
        tracing::info!(event = "shard_moves", %group, set, "a shard goes to the set that has the fewest rows");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_first_set(sizes: impl IntoIterator<Item = u64>) -> Vec<Weighed> {
        sizes
            .into_iter()
            .zip(1..)
            .map(|(bytes, id)| Weighed { group: GroupId(id), set: 1, bytes, may_move: true })
            .collect()
    }

    #[test]
    fn four_sets_end_within_a_fifth_and_no_shard_moves_twice() {
        let mut shards = on_first_set((0..300).map(|number| (8 << 30) + number * 27_000_000));
        let mut moved = std::collections::BTreeSet::new();
        while let Some((group, set)) = choose(&shards, &[1, 2, 3, 4], 1 << 30) {
            assert!(moved.insert(group), "{group} moves again");
            shards[group.0 as usize - 1].set = set;
        }
        let total = |set| shards.iter().filter(|shard| shard.set == set).map(|shard| shard.bytes).sum::<u64>();
        let mut totals = [1, 2, 3, 4].map(total);
        totals.sort_unstable();
        assert!(totals[0] * 100 >= totals[3] * 80, "{totals:?}");
    }

    #[test]
    fn nothing_moves_that_would_not_help() {
        assert_eq!(choose(&on_first_set([900, 0]), &[1, 2], 1), None, "the other set would be as uneven");
        assert_eq!(choose(&on_first_set([400, 400]), &[1, 2], 801), None, "the difference is small");
        assert_eq!(choose(&on_first_set([400, 400]), &[1], 1), None, "no other set takes shards");
        let mut shards = on_first_set([100, 400, 300]);
        assert_eq!(choose(&shards, &[1, 2], 1), Some((GroupId(2), 2)));
        shards[1].may_move = false;
        assert_eq!(choose(&shards, &[1, 2], 1), Some((GroupId(3), 2)));
    }
}
