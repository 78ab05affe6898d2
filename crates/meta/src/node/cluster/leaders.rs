//! Evens out the leaders of object shards among the voters. A leader does all reads of its shard, and after restarts one voter
//! often leads them all.
//!
//! Each voter decides for the shards that it leads, because only a leader knows which followers are in step. It hands over
//! one shard at a time, to the voter that leads fewest. The system group is neither moved nor counted.

use crate::node::voter::Inner;
use plinth_protocol::meta::RaftGroupStatus;
use plinth_protocol::{GROUP_SYSTEM, GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks: longer than a handover or an election takes.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// A voter that has been silent for longer is not in step.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Entries that the next leader may lack. The shard takes no writes until it has them.
const LAG_ENTRIES_MAX: u64 = 16;
/// A voter hands over only if another one leads fewer shards by more than this share of its own, in percent.
const DIFFERENCE_PERCENT: usize = 20;
/// For how long a shard that was handed over stays, and a voter that did not take it over is left out.
const REST: Duration = Duration::from_secs(10 * 60);

/// The decisions of one voter.
struct Balancer {
    own: NodeId,
    /// For how long a voter must have been in step.
    steady_for: Duration,
    /// From when each voter that is in step may be handed a shard.
    ready_at: BTreeMap<NodeId, Instant>,
    /// Since when this voter has led each of its shards.
    led_since: BTreeMap<GroupId, Instant>,
    /// Until when shards and voters are left alone.
    resting_shards: BTreeMap<GroupId, Instant>,
    resting_voters: BTreeMap<NodeId, Instant>,
    last: Option<(GroupId, NodeId)>,
}

impl Balancer {
    fn new(own: NodeId, steady_for: Duration) -> Self {
        let (ready_at, led_since, resting_shards, resting_voters) = Default::default();
        Balancer { own, steady_for, ready_at, led_since, resting_shards, resting_voters, last: None }
    }

    /// Takes this voter's view of the shards, and says which voters are heard and have room. Returns a shard to hand over,
    /// and to whom.
    fn handle_look(
        &mut self,
        now: Instant,
        shards: &[RaftGroupStatus],
        is_fit: impl Fn(NodeId) -> bool,
    ) -> Option<(GroupId, NodeId)> {
        if let Some((group, to)) = self.last.take()
            && !shards.iter().any(|shard| shard.group == group && shard.leader == Some(to))
        {
            // Each further try would stop a shard for an election.
            self.resting_voters.insert(to, now + REST);
        }
        self.resting_shards.retain(|_, until| *until > now);
        self.resting_voters.retain(|_, until| *until > now);
        let led_by = |node| shards.iter().filter(move |shard| shard.leader == Some(node));
        let own = self.own;
        let since = |group| self.led_since.get(&group).copied().unwrap_or(now);
        self.led_since = led_by(own).map(|shard| (shard.group, since(shard.group))).collect();
        let followers = led_by(own).flat_map(|shard| shard.voters.iter().filter(|node| is_in_step(shard, **node)));
        let fit: BTreeSet<NodeId> = followers.copied().filter(|node| *node != own && is_fit(*node)).collect();
        self.ready_at.retain(|node, _| fit.contains(node));
        for node in fit {
            self.ready_at.entry(node).or_insert(now + self.steady_for);
        }
        let ready = self.ready_at.iter().filter(|(node, at)| **at <= now && !self.resting_voters.contains_key(node));
        let (fewest, to) = ready.map(|(node, _)| (led_by(*node).count(), *node)).min()?;
        let count = led_by(own).count();
        let is_uneven = count > fewest + 1 && (count - fewest) * 100 > count * DIFFERENCE_PERCENT;
        // During an election the counts are not known.
        if !is_uneven || shards.iter().any(|shard| shard.leader.is_none()) {
            return None;
        }
        // A shard that has just come stays: its giver must see it here, or takes the handover for a failure.
        let has_stayed = |group| self.led_since[&group] + self.steady_for / 2 <= now;
        let may_go = |group| has_stayed(group) && !self.resting_shards.contains_key(&group);
        let shard = led_by(own).find(|shard| is_in_step(shard, to) && may_go(shard.group))?;
        self.resting_shards.insert(shard.group, now + REST);
        self.last = Some((shard.group, to));
        self.last
    }
}

fn is_in_step(shard: &RaftGroupStatus, node: NodeId) -> bool {
    let is_close = |(peer, matched): &(NodeId, u64)| *peer == node && matched + LAG_ENTRIES_MAX >= shard.last_log;
    shard.voters.contains(&node) && shard.matched.iter().any(is_close)
}

/// Hands shards over whenever this voter leads too many, for as long as it lives.
pub(crate) async fn run(node: Weak<Inner>) {
    let mut balancer = None;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(inner) = node.upgrade().filter(|inner| !inner.leaving.load(Ordering::Acquire)) else { return };
        let steady_for = Duration::from_millis(inner.config.limits.balance_after_ms);
        let balancer = balancer.get_or_insert_with(|| Balancer::new(inner.config.node, steady_for));
        let groups = inner.open_groups().into_iter().filter(|open| open.raft.group != GROUP_SYSTEM);
        let shards: Vec<RaftGroupStatus> = groups.map(|open| open.raft.status()).collect();
        let is_fit = |voter| {
            inner.voter_registry.silence(voter).is_some_and(|silence| silence <= SILENCE_MAX)
                && inner.voter_registry.refusal_of(voter).is_none()
                && !inner.wires.room.is_peer_short(voter)
                && !inner.wires.stalls.is_peer_unsteady(voter)
        };
        if let Some((group, to)) = balancer.handle_look(Instant::now(), &shards, is_fit)
            && let Ok(open) = inner.group(group)
        {
            tracing::info!(event = "leader_handover", %group, %to, "a shard goes to a voter that leads fewer");
            open.raft.give_away_to(|voter| voter == to).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEADY: Duration = Duration::from_secs(30);
    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Returns shards of which each voter leads so many.
    fn shards(counts: [u64; 3]) -> Vec<RaftGroupStatus> {
        let leaders = VOTERS.iter().zip(counts).flat_map(|(node, count)| (0..count).map(move |_| *node));
        let shard = |(number, leader)| RaftGroupStatus {
            group: GroupId(number),
            leader: Some(leader),
            term: 1,
            last_log: 100,
            applied: 100,
            voters: VOTERS.to_vec(),
            learners: Vec::new(),
            matched: VOTERS.map(|node| (node, 100)).to_vec(),
            stopped: None,
            condition: None,
            is_shortage: None,
        };
        (1..).zip(leaders).map(shard).collect()
    }

    /// Lets all voters look for an hour. Returns the handovers, each with its time, and how many shards each leads then.
    fn balance(
        mut shards: Vec<RaftGroupStatus>,
        is_fit: fn(NodeId) -> bool,
        takes_over: fn(NodeId) -> bool,
    ) -> (Vec<Duration>, [usize; 3]) {
        let (start, mut moves) = (Instant::now(), Vec::new());
        let mut balancers = VOTERS.map(|node| Balancer::new(node, STEADY));
        for time in (0..1200).map(|look| LOOK_EVERY * look) {
            // All decide on the same view, as if at the same moment.
            let decided = balancers.each_mut().map(|balancer| balancer.handle_look(start + time, &shards, is_fit));
            for (group, to) in decided.into_iter().flatten() {
                moves.push(time);
                if takes_over(to) {
                    shards[group.0 as usize - 1].leader = Some(to);
                }
            }
        }
        (moves, VOTERS.map(|node| shards.iter().filter(|shard| shard.leader == Some(node)).count()))
    }

    #[test]
    fn leaders_even_out_once_and_then_stay() {
        for counts in [[4, 0, 0], [2, 2, 0], [0, 9, 3], [75, 0, 0], [38, 37, 0], [16, 16, 0]] {
            let (moves, leads) = balance(shards(counts), |_| true, |_| true);
            let (most, fewest) = (leads.iter().max().unwrap(), leads.iter().min().unwrap());
            assert!(most - fewest <= 1.max(most / 5), "{counts:?} became {leads:?}");
            assert!(moves[0] >= STEADY && moves[moves.len() - 1] < Duration::from_secs(200), "{counts:?}: {moves:?}");
        }
    }

    /// Voters look at different moments, so one may get a shard and look before its giver does again.
    #[test]
    fn leaders_even_out_in_whatever_order_the_voters_look() {
        let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        for (first, order, late) in (0..=6)
            .flat_map(|first| orders.into_iter().flat_map(move |order| (0..4).map(move |late| (first, order, late))))
        {
            let (start, mut shards) = (Instant::now(), shards([first, 6 - first, 0]));
            shards.reverse();
            let mut balancers = VOTERS.map(|node| Balancer::new(node, STEADY));
            for (look, voter) in (0..30).flat_map(|look| order.map(|voter| (look, voter))) {
                let is_fit = |node| node != VOTERS[2] || look >= late;
                if let Some((group, to)) = balancers[voter].handle_look(start + LOOK_EVERY * look, &shards, is_fit) {
                    shards.iter_mut().find(|shard| shard.group == group).unwrap().leader = Some(to);
                }
            }
            let leads = VOTERS.map(|node| shards.iter().filter(|shard| shard.leader == Some(node)).count());
            assert_eq!(leads, [2, 2, 2], "the first led {first}, order {order:?}, the third came {late} looks late");
        }
    }

    #[test]
    fn small_differences_move_nothing() {
        for counts in [[1, 0, 0], [2, 1, 1], [27, 24, 24]] {
            assert_eq!(balance(shards(counts), |_| true, |_| true).0.len(), 0, "{counts:?}");
        }
    }

    #[test]
    fn a_voter_that_is_silent_or_behind_gets_no_shard() {
        assert_eq!(balance(shards([6, 0, 0]), |node| node != VOTERS[2], |_| true).1, [3, 3, 0]);
        let mut behind = shards([6, 0, 0]);
        behind.iter_mut().for_each(|shard| shard.matched[1].1 = 50);
        assert_eq!(balance(behind, |_| true, |_| true).1, [3, 0, 3]);
    }

    #[test]
    fn a_voter_that_does_not_take_over_is_tried_once_in_ten_minutes() {
        let (moves, leads) = balance(shards([20, 0, 0]), |node| node != VOTERS[2], |_| false);
        assert_eq!((moves.len(), leads), (6, [20, 0, 0]));
    }
}
