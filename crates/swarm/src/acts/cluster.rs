//! The operator's steps on jobs, shards, codes and disks.

use super::actor::{Actor, Told};
use crate::advice::add_disk;
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::oracle::claims;
use crate::oracle::drives::Drives;
use crate::scene::Scene;
use plinth_protocol::cluster::map::{DiskRecord, State};
use plinth_protocol::stripe::Code;
use plinth_protocol::{GroupId, NodeId};

/// Pauses a kind of job for a while, or throttles or cancels it.
pub(super) async fn steer(actor: &Actor, job: &str) {
    let (before, after) = match (job, actor.dice.below(4)) {
        ("gc", _) => ("gc pause --reason drawn".into(), "gc resume".into()),
        (_, 0) => return drop(actor.give(&format!("job cancel {job} --reason drawn")).await),
        (_, 1) => (format!("job throttle {job} 256KiB"), format!("job throttle {job} none")),
        _ => (format!("job pause {job} --reason drawn"), format!("job resume {job}")),
    };
    let lasts = actor.dice.seconds(2..35);
    match actor.give(&before).await {
        Told::Done(_) if job == "gc" => {
            tokio::select! {
                biased;
                // The status advises to resume it.
                () = actor.scene.until_healing() => {}
                () = claims::demand_no_destruction(&actor.scene, lasts, "garbage collection is paused") => {}
            }
        }
        _ => tokio::time::sleep(lasts).await,
    }
    actor.give(&after).await;
}

/// Splits a shard where a bucket begins, or at one of its keys.
pub(super) async fn split(actor: &Actor) {
    let Some(bucket) = actor.dice.choose(&actor.scene.shadow.open()) else { return };
    let key = actor.dice.choose(&bucket.entries(actor.dice.pick(["", "k/"]))).filter(|_| !actor.dice.one_in(5));
    let key = key.map(|entry| format!(" --key {}", entry.key)).unwrap_or_default();
    actor.give(&format!("shard split --bucket {}{key}", bucket.name)).await;
}

async fn draw_shard(actor: &Actor) -> Option<GroupId> {
    actor.dice.choose(&actor.scene.site.operator().map().await.ok()?.shards).map(|shard| shard.group)
}

/// Moves a shard to one of the sets of metadata nodes.
pub(super) async fn move_shard(actor: &Actor) {
    if let Some(shard) = draw_shard(actor).await.filter(|_| !actor.scene.plan.second_set.is_empty()) {
        actor.give(&format!("shard move {shard} --to {}", actor.dice.pick([1, 2]))).await;
    }
}

pub(super) async fn reindex(actor: &Actor) {
    if let Some(shard) = draw_shard(actor).await {
        actor.give(&format!("shard reindex {shard}")).await;
    }
}

/// Gives the cluster the one of its two codes that it does not have.
pub(super) async fn repack(actor: &Actor) {
    let plan = &actor.scene.plan;
    let is_first = actor.scene.site.operator().map().await.is_ok_and(|map| map.code == plan.shape.code);
    let code = if is_first { plan.other_code } else { plan.shape.code };
    actor.give(&format!("layout plan --code {code} --less-redundancy --repack --apply")).await;
}

fn draw_node(actor: &Actor) -> &str {
    actor.scene.site.name(actor.dice.choose(&actor.scene.plan.storage_nodes()).expect("a cluster has storage nodes"))
}

/// Adds a disk, and moves data to it.
pub(super) async fn rebalance(actor: &Actor) {
    add_disk(&actor.scene, draw_node(actor), &format!("step-{}", actor.number)).await;
    actor.give("layout plan --rebalance --apply").await;
}

/// Drains the first disk of a node. Most nodes get another one before, because the code may need them.
pub(super) async fn drain(actor: &Actor) {
    let node = draw_node(actor);
    if !actor.dice.one_in(3) {
        add_disk(&actor.scene, node, &format!("step-{}", actor.number)).await;
    }
    let Told::Done(disks) = actor.give("disk list").await else { return };
    let Some(disk) = disks.list("items").iter().find(|disk| disk["node"] == node) else { return };
    actor.scene.take_disk();
    actor.give(&format!("disk drain {}", crate::commands::text(disk, "name"))).await;
}

/// Cordons a node for a while.
pub(super) async fn cordon(actor: &Actor) {
    let (node, seconds) = (draw_node(actor), actor.dice.within(3..20));
    actor.scene.take_disk();
    let expires = actor.dice.one_in(2);
    actor
        .give(&format!("node cordon {node} {}", if expires { format!("--for {seconds}s") } else { String::new() }))
        .await;
    if !expires {
        tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
        actor.give(&format!("node uncordon {node}")).await;
    }
}

/// Tries a command that would cost redundancy.
pub(super) async fn be_hasty(actor: &Actor) {
    let Actor { scene, dice, .. } = actor;
    let Some(node) = dice.choose(&scene.plan.storage_nodes()) else { return };
    let Ok(map) = scene.site.operator().map().await else { return };
    let Code { k, m, .. } = map.code;
    if m > 1 && dice.one_in(3) {
        // Only a plan, because another step may have lowered the parity meanwhile.
        let (line, changes) = (format!("layout plan --code {}", Code::new(k, m - 1)), scene.layout_changes.get());
        let is_alone = changes.is_multiple_of(2);
        if scene.site.plinth(&line).await.is_ok() && is_alone && changes == scene.layout_changes.get() {
            scene.find(Oracle::Claims, format!("{line} lowers the parity without --less-redundancy"));
        }
    } else {
        give_up_hastily(scene, dice, node).await;
    }
}

/// Tries to retire a disk of a node, or to remove the node. What the cluster lets go must not be needed.
pub(crate) async fn give_up_hastily(scene: &Scene, dice: &Dice, node: NodeId) {
    let Ok(map) = scene.site.operator().map().await else { return };
    let mut disks = Vec::from_iter(map.disks.iter().filter(|disk| disk.node == node && disk.state != State::Retired));
    // A step that has added a disk is about to use it.
    let is_used = |disk: &&DiskRecord| map.groups_of(disk.disk) > 0 || disk.state == State::Failed;
    let Some(disk) = dice.choose(&Vec::from_iter(disks.iter().copied().filter(is_used))) else { return };
    let line = if disk.state == State::Up && dice.one_in(2) {
        format!("node remove {}", scene.site.name(node))
    } else {
        disks = vec![disk];
        format!("disk retire {0} --confirm {0}", disk.name)
    };
    if scene.site.plinth(&line).await.is_err() || scene.forgotten_ms.get().is_some() {
        return;
    }
    scene.take_disk();
    let drives = Drives::of(scene, &map).await;
    let needing =
        drives.needing(|disk| disk.state != State::Retired, |it| disks.iter().any(|disk| disk.disk == it.disk));
    let in_service = disks.iter().filter(|disk| disk.state == State::Up);
    if let Some(stripe) = in_service.filter_map(|disk| drives.only_on(disk.disk)).chain(needing).next() {
        scene.find(Oracle::Claims, format!("{line} succeeds, although {} needs that", stripe.stripe));
    }
}
