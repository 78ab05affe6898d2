//! Carries out the incidents of a plan, one after the other, and has the oracle of claims try the longer ones.

mod disasters;
pub(crate) mod machines;

use crate::agents::Agents;
use crate::commands::text;
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::oracle::claims::{self, in_good_weather};
use crate::oracle::drives::Drives;
use crate::plan::{Incident, Woe};
use crate::scene::{NOTICE_TIME, Scene};
use plinth_protocol::NodeId;
use plinth_protocol::cluster::map::State;
use plinth_sim::{Ailment, Fault};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The manual promises that a hung drive is noticed, and its leader replaced, within this time.
const HANG_NOTICE_TIME: Duration = Duration::from_secs(10);

/// Does all incidents. Their times count from `start`.
pub(crate) async fn strike(scene: &Scene, agents: &Agents, start: Instant) {
    for incident in &scene.plan.incidents {
        let dice = Dice::new(scene.plan.seed, 1_000 + incident.number as u64);
        sleep_until(start + incident.begins).await;
        if let Some(feature) = incident.awaits.filter(|feature| scene.plan.has(*feature)) {
            scene.await_entry(feature).await;
        }
        scene.site.trace.note(format_args!("incident {}: {:?}", incident.number, incident.woe));
        scene.calm_since_ms.set(u64::MAX);
        let Incident { lasts, woe, .. } = *incident;
        match woe {
            Woe::Fault(fault) => suffer(scene, &dice, fault, lasts).await,
            Woe::RackOutage(rack) => {
                let load = async {
                    sleep(lasts / 3).await;
                    let (bytes, sizes) =
                        (scene.plan.room_bytes() * dice.within(2..20) / 100, crate::clients::buckets::LARGE_BYTES);
                    crate::clients::buckets::load(scene, &dice, bytes, sizes).await;
                };
                tokio::join!(suffer(scene, &dice, Fault::PowerCutOfRack(rack), lasts), load);
            }
            Woe::KmsOutage => {
                scene.site.with_world(|world| world.kms.set_down(true)).await;
                sleep(lasts).await;
                scene.site.with_world(|world| world.kms.set_down(false)).await;
            }
            Woe::CheckedStop => stop_if_allowed(scene, &dice, lasts).await,
            Woe::HungDrive(node) => stop_beside_hung_drive(scene, &dice, node, lasts).await,
            Woe::DisplacedStorage(node) => machines::displace_storage_node(scene, &dice, node, lasts).await,
            Woe::DisplacedVoter(node) => machines::displace_voter(scene, &dice, node, lasts).await,
            Woe::DeadDisk(node) => disasters::lose_drive(scene, &dice, node, lasts).await,
            Woe::LostVoter(node) => disasters::lose_voter(scene, node, lasts).await,
            Woe::WideOutage => disasters::outlast_haste(scene, &dice, lasts).await,
            Woe::LostDisks => disasters::lose_drives(scene, agents, &dice, lasts).await,
            Woe::LostMajority(node) => disasters::lose_majority(scene, node, lasts).await,
        }
        scene.calm_since_ms.set(scene.now_ms());
    }
}

async fn suffer(scene: &Scene, dice: &Dice, fault: Fault, lasts: Duration) {
    let is_outage =
        matches!(fault, Fault::PowerCut(_) | Fault::Kill(_) | Fault::PowerCutOfRack(_)) && lasts >= NOTICE_TIME;
    // Such a disk may be given up, and its share goes to the others.
    if is_outage && scene.plan.gives_disks_up
        || matches!(fault, Fault::SickDisk(_, Ailment::WriteErrors | Ailment::ReadErrors) | Fault::BitRot(_))
    {
        scene.take_disk();
    }
    scene.site.with_world(move |world| world.begin(fault, lasts)).await;
    sleep(lasts).await;
    if is_outage {
        in_good_weather(scene, claims::try_status(scene, dice)).await;
    }
    scene.site.with_world(move |world| world.end(fault)).await;
    if let Fault::PowerCut(node) | Fault::Kill(node) = fault
        && is_outage
        && dice.one_in(2)
    {
        let _ = scene.site.plinth(&format!("disk return {}", scene.site.name(node))).await;
    }
}

/// Has the drives of a node hang. Demands that the status tells of it, and then tries what it claims and what
/// `stop-check` allows.
async fn stop_beside_hung_drive(scene: &Scene, dice: &Dice, node: NodeId, lasts: Duration) {
    let fault = Fault::SickDisk(node, Ailment::Hung);
    let name = scene.site.name(node);
    scene.take_disk();
    scene.site.with_world(move |world| world.begin(fault, lasts)).await;
    sleep(HANG_NOTICE_TIME).await;
    let check = async {
        let Ok(map) = scene.site.operator().map().await else { return };
        let has_disk = map.disks.iter().any(|disk| disk.node == node && disk.state == State::Up);
        let is_needed = has_disk || map.set_of(node).is_some();
        if is_needed && scene.site.plinth("status").await.is_ok_and(|status| status.json["health"] == "OK") {
            scene.find(Oracle::Claims, format!("the status is OK, but the drives of {name} hang"));
        }
        claims::try_status(scene, dice).await;
    };
    in_good_weather(scene, check).await;
    stop_if_allowed(scene, dice, lasts).await;
    scene.site.with_world(move |world| world.end(fault)).await;
}

/// Asks `stop-check` about a few nodes until it allows some, and stops those.
async fn stop_if_allowed(scene: &Scene, dice: &Dice, lasts: Duration) {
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
