//! Stops the nodes that `plinth node stop-check` lets go, and tries its claim.

use crate::commands::text;
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::oracle::claims::{self, in_good_weather};
use crate::oracle::drives::Drives;
use crate::scene::Scene;
use plinth_protocol::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// Asks `stop-check` about a few nodes until it allows some, and stops those.
pub(super) async fn stop_if_allowed(scene: &Scene, dice: &Dice, lasts: Duration) {
    let all = scene.site.with_world(|world| world.nodes()).await;
    for count in (1..=dice.within(1..5)).rev() {
        let nodes = BTreeSet::from_iter((0..count).filter_map(|_| dice.choose(&all)));
        let names = Vec::from_iter(nodes.iter().map(|node| scene.site.name(*node)));
        let layout_changes = scene.layout_changes.get();
        let checked = scene.site.plinth(&format!("node stop-check {}", names.join(" "))).await;
        let Some(checked) = checked.ok().filter(|checked| checked.json["safe_to_stop"] == true) else { continue };
        let damage = (hides_damage(scene, &nodes).await, claims::failing_disks(scene).await);
        let stopped = nodes.clone();
        scene.site.with_world(move |world| stopped.into_iter().for_each(|node| world.kill(node))).await;
        sleep(lasts).await;
        remove_voter_hastily(scene, dice, &nodes).await;
        let verdict = text(&checked.json, "reason");
        in_good_weather(scene, claims::try_stop(scene, dice, verdict, layout_changes, damage)).await;
        return scene.site.with_world(|world| nodes.into_iter().for_each(|node| world.restart(node))).await;
    }
}

/// Tries to remove one of three voters while another one is stopped. That would leave no majority.
async fn remove_voter_hastily(scene: &Scene, dice: &Dice, stopped: &BTreeSet<NodeId>) {
    let Ok(map) = scene.site.operator().map().await else { return };
    for set in map.all_sets().iter().filter(|set| set.nodes.len() == 3) {
        let running = Vec::from_iter(set.nodes.iter().filter(|node| !stopped.contains(node)));
        let has_groups = set.number == 1 || map.shards.iter().any(|shard| shard.set() == set.number);
        let Some(name) = dice.choose(&running).map(|node| scene.site.name(*node)) else { continue };
        if running.len() == 2 && has_groups && scene.site.plinth(&format!("raft remove {name}")).await.is_ok() {
            scene.find(Oracle::Claims, format!("raft remove takes {name}, which the majority needs"));
        }
    }
}

/// Returns whether bits have flipped, and no stripe needs these nodes because of damage that has been found.
async fn hides_damage(scene: &Scene, nodes: &BTreeSet<NodeId>) -> bool {
    let map = scene.site.with_world(|world| world.current_map().filter(|_| world.rotten_fragments > 0)).await;
    let Some(map) = map else { return false };
    Drives::of(scene, &map).await.needing(|_| true, |disk| nodes.contains(&disk.node)).is_none()
}
