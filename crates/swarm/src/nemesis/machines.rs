//! Accidents of whole machines: clocks that are wrong at boot, and copies that take a node's place for a while.

use super::disasters;
use super::stops::stop_if_allowed;
use crate::clients::{self, Writer};
use crate::commands::{Printed, text};
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::oracle::claims::{self, in_good_weather};
use crate::plan::{RETENTION, VOTERS, WrongClocks};
use crate::scene::{NOTICE_TIME, Scene};
use crate::shadow::key::CLOCK_SLACK_MS;
use plinth_protocol::{NodeId, Role};
use std::time::Duration;
use tokio::time::sleep;

/// How long the voters may take to notice that their clocks have changed.
const CLOCK_NOTICE_TIME: Duration = Duration::from_secs(8);
/// How long a storage node takes to start and to report its disks.
const RESTART_TIME: Duration = Duration::from_secs(2);
/// The changes that clients make in each phase of a wrong time.
const CHANGES: usize = 12;
/// A longer jump is not counted until it is confirmed.
const HELD_JUMP: Duration = Duration::from_secs(24 * 60 * 60);

fn has_reason(status: &Printed, code: &str) -> bool {
    status.list("reasons").iter().any(|reason| reason["code"] == code)
}

/// Restarts the voters with clocks that are ahead, corrects the clocks, and follows the status's advice. The oracles of the later
/// phases judge the dates, because they know only the true time.
pub(crate) async fn boot_with_wrong_clocks(scene: &Scene, dice: &Dice, wrong: WrongClocks) {
    let site = &scene.site;
    site.trace.note(format_args!("the voters start with {wrong:?}"));
    // A jump of less than a day can't be told from an outage, so it ends the retention of what the set-up has deleted.
    sleep(RETENTION * 2).await;
    let mut voters = site.with_world(|world| world.nodes_with(Role::Meta)).await;
    voters.retain(|node| node.0 <= VOTERS || !wrong.spares_second_set);
    let nodes = voters.clone();
    let ahead_ms = wrong.ahead.as_millis() as i64;
    site.with_world(move |world| {
        nodes.iter().for_each(|node| world.crash(*node));
        nodes.iter().for_each(|node| world.set_skew(*node, ahead_ms));
        nodes.iter().for_each(|node| world.restart(*node));
    })
    .await;
    sleep(CLOCK_NOTICE_TIME).await;
    // Until their clocks are corrected, the voters refuse a short retention as past, unless the jump waits for its confirmation.
    if wrong.ahead > HELD_JUMP && !wrong.spares_second_set {
        change_objects(scene, dice).await;
    }
    site.with_world(move |world| voters.iter().for_each(|node| world.set_skew(*node, 0))).await;
    sleep(CLOCK_NOTICE_TIME).await;
    // Shards that have missed the jump have no proper dates until the correction.
    if !wrong.spares_second_set {
        change_objects(scene, dice).await;
    }
    claims::try_status(scene, dice).await;
    correct_time(scene, wrong).await;
    site.attributes.borrow().forget_dates();
}

async fn change_objects(scene: &Scene, dice: &Dice) {
    for _ in 0..CHANGES {
        let Some(bucket) = dice.choose(&scene.shadow.open()) else { return };
        let mut entries = bucket.entries("");
        entries.retain(|entry| !crate::names::is_ballast(&entry.key) && clients::may_change(entry));
        let Some(entry) = dice.choose(&entries) else { continue };
        let _turn = entry.turn.lock().await;
        clients::change(&Writer { scene, dice, entry: &entry }, &bucket).await;
    }
}

async fn correct_time(scene: &Scene, wrong: WrongClocks) {
    let complain = |text: String| scene.find(Oracle::Claims, text);
    let Ok(status) = scene.site.insist("status").await else { return complain("status fails".into()) };
    // A set that has gone on running may have kept the time.
    if !wrong.spares_second_set && !has_reason(&status, "M120") {
        return complain("the status does not say that the cluster's time is ahead".into());
    }
    if let Some(reason) = status.list("reasons").iter().find(|reason| reason["code"] == "M120")
        && let Err(error) = scene.site.insist(text(reason, "next").trim_start_matches("plinth ")).await
    {
        return scene.find(Oracle::WayOut, format!("the advice of M120 fails: {error}"));
    }
    sleep(CLOCK_NOTICE_TIME).await;
    if scene.site.insist("status").await.is_ok_and(|it| has_reason(&it, "M120") || has_reason(&it, "M111")) {
        scene.find(Oracle::WayOut, "the status warns of the time after its correction".into());
    }
    let Ok(client) = scene.site.operator_client().await else { return };
    for group in client.each_shard() {
        let _ = client.learn_time(group, tokio::time::Instant::now() + NOTICE_TIME).await;
        let error_ms = client.group_date_ms(group).map_or(0, |date_ms| date_ms.abs_diff(scene.now_ms()));
        if error_ms > CLOCK_SLACK_MS {
            complain(format!("the time of {group} is wrong by {error_ms} ms, with all advice followed"));
        }
    }
}

/// Has a copy of a node run in its place, and then starts the original, which lacks all that the copy has done.
async fn displace(scene: &Scene, node: NodeId, lasts: Duration) {
    let stop_and_copy = move |world: &mut plinth_sim::World| {
        world.crash(node);
        let original = world.image(node);
        world.restart(node);
        original
    };
    let original = scene.site.with_world(stop_and_copy).await;
    sleep(lasts).await;
    scene.site.with_world(move |world| world.set_back(node, original)).await;
}

/// Displaces a storage node, whose disks are then refused, and tries what the status and `stop-check` claim. The operator either
/// replaces the disks, or starts the node once more: a simulated disk can't remember its refusal.
pub(super) async fn displace_storage_node(scene: &Scene, dice: &Dice, node: NodeId, lasts: Duration) {
    if !disasters::await_redundancy(scene).await {
        return;
    }
    scene.take_disk();
    displace(scene, node, lasts).await;
    // The drives of the copy go with it.
    scene.drives_died_ms.set(scene.now_ms());
    sleep(NOTICE_TIME).await;
    // With one parity fragment, a write that was acknowledged without it has no other copy.
    crate::advice::note_lost(scene).await;
    let is_restarted = dice.one_in(2);
    if is_restarted {
        scene.site.with_world(move |world| world.crash(node)).await;
        scene.site.with_world(move |world| world.restart(node)).await;
        sleep(RESTART_TIME).await;
    }
    in_good_weather(scene, claims::try_status(scene, dice)).await;
    stop_if_allowed(scene, dice, NOTICE_TIME).await;
    if !is_restarted {
        let name = scene.site.name(node);
        crate::advice::add_disk(scene, name, "replacement").await;
        let _ = scene.site.insist(&format!("disk replace {name}")).await;
    }
    disasters::await_redundancy(scene).await;
}

/// Displaces a voter. It must be refused, and is then replaced as the status advises.
pub(super) async fn displace_voter(scene: &Scene, dice: &Dice, node: NodeId, lasts: Duration) {
    displace(scene, node, lasts).await;
    sleep(NOTICE_TIME).await;
    let check = async {
        if scene.site.insist("status").await.is_ok_and(|status| !has_reason(&status, "M110")) {
            scene.find(Oracle::Claims, format!("{} was set back, but is not refused", scene.site.name(node)));
        }
        claims::try_status(scene, dice).await;
    };
    in_good_weather(scene, check).await;
    stop_if_allowed(scene, dice, NOTICE_TIME).await;
    disasters::lose_voter(scene, node, Duration::ZERO).await;
}
