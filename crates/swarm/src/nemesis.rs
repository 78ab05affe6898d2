//! Carries out the incidents of a plan, one after the other, and has the oracle of claims try the longer ones.

mod disasters;
pub(crate) mod machines;
mod stops;

use crate::agents::Agents;
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::oracle::claims::{self, in_good_weather};
use crate::plan::{Incident, Woe};
use crate::scene::{NOTICE_TIME, Scene};
use plinth_protocol::NodeId;
use plinth_protocol::cluster::map::State;
use plinth_sim::{Ailment, Fault};
use std::time::Duration;
use stops::stop_if_allowed;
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
                let before = scene.written_bytes.get();
                tokio::join!(suffer(scene, &dice, Fault::PowerCutOfRack(rack), lasts), load);
                // A narrow stripe takes a third more, and lies on two racks of three: their disks fill twice as fast.
                scene.written_bytes.update(|bytes| bytes + (bytes - before));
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
    scene.drives_woke_ms.set(scene.now_ms());
    scene.site.with_world(move |world| world.end(fault)).await;
}
