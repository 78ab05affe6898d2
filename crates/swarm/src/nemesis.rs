//! Carries out the incidents of a plan, one after the other, and has the oracle of claims try the longer ones.

mod disasters;

use crate::agents::Agents;
use crate::commands::text;
use crate::dice::Dice;
use crate::oracle::claims::{self, NOTICE_TIME, in_good_weather};
use crate::plan::{Incident, Woe};
use crate::scene::Scene;
use plinth_sim::{Ailment, Fault};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How long an incident waits for a log entry of its feature, and how often it looks.
const AWAIT_MAX: Duration = Duration::from_secs(20);
const AWAIT_LOOK_EVERY: Duration = Duration::from_millis(8);

/// Does all incidents. Their times count from `start`.
pub(crate) async fn strike(scene: &Scene, agents: &Agents, start: Instant) {
    for incident in &scene.plan.incidents {
        let dice = Dice::new(scene.plan.seed, 1_000 + incident.number as u64);
        sleep_until(start + incident.begins).await;
        await_feature(scene, incident).await;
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
            Woe::DeadDisk(node) => disasters::lose_drive(scene, &dice, node, lasts).await,
            Woe::LostVoter(node) => disasters::lose_voter(scene, node, lasts).await,
            Woe::LostDisks => disasters::lose_drives(scene, agents, &dice, lasts).await,
            Woe::LostMajority(node) => disasters::lose_majority(scene, node, lasts).await,
        }
        scene.calm_since_ms.set(scene.now_ms());
    }
}

async fn await_feature(scene: &Scene, incident: &Incident) {
    let Some(feature) = incident.awaits.filter(|feature| scene.plan.has(*feature)) else { return };
    let last_ms = || scene.logs.applied().last_ms(feature);
    let (before, end) = (last_ms(), Instant::now() + AWAIT_MAX);
    while last_ms() == before && Instant::now() < end {
        sleep(AWAIT_LOOK_EVERY).await;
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
        let stopped = nodes.clone();
        scene.site.with_world(move |world| stopped.into_iter().for_each(|node| world.kill(node))).await;
        sleep(lasts).await;
        in_good_weather(scene, claims::try_stop(scene, dice, text(&checked.json, "reason"), layout_changes)).await;
        return scene.site.with_world(|world| nodes.into_iter().for_each(|node| world.restart(node))).await;
    }
}
