//! The part of the oracle of claims that looks into the drives. It stops nothing, so it can judge every few seconds, also in
//! the middle of incidents and jobs.

use crate::commands::text;
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::scene::{NOTICE_TIME, Scene};
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, State};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, FragmentId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Pause between two looks at the machines. No outage is as near to the next one.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// One look in so many is followed by a question to the cluster.
const ASK_ONE_IN: u64 = 4;
/// After what time a wrong claim is asked for again. Damage takes a moment from the disk to its record.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The stripes that rows refer to, and the disks that have their fragments.
pub(crate) struct Drives {
    pub(crate) stripes: Vec<StripeRef>,
    /// Those of packs that no object names. They have only copies, so their loss is no loss of data.
    unused: BTreeSet<plinth_protocol::StripeId>,
    holders: BTreeMap<FragmentId, Vec<DiskRecord>>,
}

impl Drives {
    /// Looks at the disks of a map.
    pub(crate) async fn of(scene: &Scene, map: &ClusterMap) -> Drives {
        let (stripes, unused, stored) = scene
            .site
            .with_world(|world| (world.live_stripes(), world.unused_pack_stripes(), world.stored_fragments()))
            .await;
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        for (disk, fragment) in stored {
            holders.entry(fragment).or_default().extend(map.disk(disk).cloned());
        }
        Drives { stripes, unused, holders }
    }

    /// Returns how many fragments of a stripe are on none of the disks that count.
    pub(crate) fn lacking(&self, stripe: &StripeRef, counts: impl Fn(&DiskRecord) -> bool) -> usize {
        let is_held = |index: &u8| self.holders.get(&stripe.fragment(*index)).is_some_and(|it| it.iter().any(&counts));
        stripe.indexes().filter(|index| !is_held(index)).count()
    }

    /// Returns whether a stripe can be read from the disks that count.
    fn is_readable(&self, stripe: &StripeRef, counts: impl Fn(&DiskRecord) -> bool) -> bool {
        self.lacking(stripe, counts) <= usize::from(stripe.code.m)
    }

    /// Returns a stripe that can be read from the disks that count, but not without some of them.
    pub(crate) fn needing(
        &self,
        counts: impl Fn(&DiskRecord) -> bool,
        is_taken: impl Fn(&DiskRecord) -> bool,
    ) -> Option<&StripeRef> {
        let is_left = |disk: &DiskRecord| counts(disk) && !is_taken(disk);
        self.stripes.iter().find(|it| self.is_readable(it, &counts) && !self.is_readable(it, is_left))
    }

    /// Returns a stripe with a fragment that only this disk has.
    pub(crate) fn only_on(&self, disk: DiskId) -> Option<&StripeRef> {
        self.stripes.iter().find(|it| self.lacking(it, |other| other.disk != disk) > self.lacking(it, |_| true))
    }
}

/// What the watcher knows of the machines.
#[derive(Default)]
struct Watcher {
    /// Since when nodes have not been running.
    stopped: BTreeMap<NodeId, Instant>,
    /// The sound disks that were being drained at the last look.
    draining: BTreeSet<DiskId>,
}

/// Judges the cluster's claims from time to time, until the clean-up or a recovery of the metadata. That forgets damage.
pub(crate) async fn watch(scene: &Scene, dice: Dice) {
    let mut watcher = Watcher::default();
    let may_judge = || !scene.logs.applied().is_cleaning_up && scene.forgotten_ms.get().is_none();
    while may_judge() {
        sleep(LOOK_EVERY).await;
        watcher.look(scene).await;
        if !dice.one_in(ASK_ONE_IN) {
            continue;
        }
        watcher.judge_drains(scene).await;
        if !scene.is_active.get() || scene.has_uncounted_fragments.get() {
            continue;
        }
        let all = Vec::from_iter(scene.site.map.nodes.iter().map(|node| node.node));
        let nodes = BTreeSet::from_iter((0..dice.below(4)).filter_map(|_| dice.choose(&all)));
        if watcher.wrong_claim(scene, &nodes).await.is_some() {
            sleep(ASK_AGAIN_AFTER).await;
            if let Some(text) = watcher.wrong_claim(scene, &nodes).await.filter(|_| may_judge()) {
                scene.find(Oracle::Claims, text);
            }
        }
    }
}

impl Watcher {
    /// Notes which nodes run.
    async fn look(&mut self, scene: &Scene) {
        let missing = scene.site.with_world(|world| world.missing_nodes()).await;
        self.stopped.retain(|node, _| missing.contains(node));
        missing.into_iter().for_each(|node| _ = self.stopped.entry(node).or_insert_with(Instant::now));
    }

    /// Returns whether a node has been down for so long that the cluster must know.
    fn is_down(&self, node: NodeId) -> bool {
        self.stopped.get(&node).is_some_and(|since| since.elapsed() >= NOTICE_TIME)
    }

    /// Demands that a disk which a drain has retired has nothing that the others lack.
    async fn judge_drains(&mut self, scene: &Scene) {
        let Some(map) = &scene.site.with_world(|world| world.current_map()).await else { return };
        for disk in map.disks.iter().filter(|disk| disk.state == State::Retired && self.draining.contains(&disk.disk)) {
            if let Some(stripe) = Drives::of(scene, map).await.only_on(disk.disk).filter(|_| !scene.has_dead_drives()) {
                let text =
                    format!("{} is drained, but has the only copy of a fragment of {}", disk.name, stripe.stripe);
                scene.find(Oracle::Claims, text);
            }
        }
        let is_draining = |disk: &&DiskRecord| disk.leaving && disk.state == State::Up && !disk.is_failing();
        self.draining = map.disks.iter().filter(is_draining).map(|disk| disk.disk).collect();
    }

    /// Asks `stop-check` about some nodes, or `status` if there are none. Returns what is not true of the answer.
    async fn wrong_claim(&mut self, scene: &Scene, nodes: &BTreeSet<NodeId>) -> Option<String> {
        let names = Vec::from_iter(nodes.iter().map(|node| scene.site.name(*node))).join(" ");
        let line = if nodes.is_empty() { "status".into() } else { format!("node stop-check {names}") };
        let down = BTreeSet::from_iter(self.stopped.keys().copied().filter(|node| self.is_down(*node)));
        let answer = scene.site.plinth(&line).await.ok()?.json;
        if answer["safe_to_stop"] == false || answer["authoritative"] == false || scene.has_dead_drives() {
            return None;
        }
        self.look(scene).await;
        let map = scene.site.with_world(|world| world.current_map()).await?;
        let is_up = |node: NodeId| !(down.contains(&node) && self.is_down(node));
        let counts = |disk: &DiskRecord| is_up(disk.node) && disk.state != State::Retired;
        let spare_voters = map.all_sets().into_iter().filter_map(|set| {
            let has_groups = set.number == 1 || map.shards.iter().any(|shard| shard.set() == set.number);
            let running = set.nodes.iter().filter(|node| is_up(**node) && !nodes.contains(node)).count();
            let is_touched = nodes.is_empty() || set.nodes.iter().any(|node| nodes.contains(node) && is_up(*node));
            (has_groups && is_touched).then(|| running as i64 - (set.nodes.len() / 2 + 1) as i64)
        });
        let (spare_voters, drives) = (spare_voters.min().unwrap_or(0), Drives::of(scene, &map).await);
        if !nodes.is_empty() {
            // A node that has stopped already takes nothing more with it.
            let is_taken = |disk: &DiskRecord| nodes.contains(&disk.node) && !self.stopped.contains_key(&disk.node);
            let needing = drives.needing(counts, is_taken).map(|it| it.stripe.to_string());
            let harm = needing.or((spare_voters < 0).then(|| "a majority of voters".into()))?;
            return Some(format!("stop-check allows {names} ({}), but {harm} needs them", text(&answer, "reason")));
        }
        if answer["can_lose"].as_i64() > Some(spare_voters.max(0)) {
            return Some(format!(
                "the status says that {} voters may be lost, but {spare_voters} may",
                answer["can_lose"]
            ));
        }
        let claimed = &answer["stripes"];
        let unreadable =
            drives.stripes.iter().find(|it| !drives.is_readable(it, counts) && !drives.unused.contains(&it.stripe));
        if let Some(stripe) = unreadable.filter(|_| claimed["complete"] == true && claimed["lost"] == 0) {
            return Some(format!("the status counts no lost stripe, but {} can't be read", stripe.stripe));
        }
        let is_old = |stripe: &&StripeRef| drives.lacking(stripe, counts) > drives.lacking(stripe, |_| true);
        let hurt = drives.stripes.iter().find(is_old).filter(|_| answer["health"] == "OK")?;
        Some(format!("the status is OK, but {} has a fragment on a disk that is out of service", hurt.stripe))
    }
}
