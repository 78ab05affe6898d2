//! Accidents that need the operator, each with the remedy that the manual gives.

use crate::advice::{self, add_disk};
use crate::agents::Agents;
use crate::dice::Dice;
use crate::findings::{Exemption, Oracle};
use crate::oracle::claims::{self, in_good_weather};
use crate::oracle::data;
use crate::oracle::drives::Drives;
use crate::plan::{RETENTION, VOTERS};
use crate::scene::{NOTICE_TIME, Scene};
use crate::shadow::key::CLOCK_SLACK_MS;
use crate::shadow::{Bucket, Standing};
use plinth_protocol::cluster::map::{DiskRecord, State};
use plinth_protocol::{NodeId, PgId, StripeId};
use plinth_sim::Fault;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// How long a voter may take to catch up.
const CATCH_UP_TIME: Duration = Duration::from_secs(6);
/// How often the operator looks whether a repair is done, and the pause between two looks.
const LOOKS_MAX: usize = 30;
const LOOK_PAUSE: Duration = Duration::from_secs(2);

/// Waits until no stripe lacks a fragment, so that the next accident is one that the code tolerates.
pub(super) async fn await_redundancy(scene: &Scene) -> bool {
    for _ in 0..LOOKS_MAX {
        let queue = scene.site.plinth("repair queue").await;
        if queue.is_ok_and(|queue| queue.json["stripes"]["complete"] == true && queue.list("items").is_empty()) {
            return true;
        }
        sleep(LOOK_PAUSE).await;
    }
    false
}

async fn destroy_drives(scene: &Scene, node: NodeId) {
    scene.drives_died_ms.set(scene.now_ms());
    scene.site.with_world(move |world| world.destroy_drives(node)).await;
}

/// Draws one storage node more than the code tolerates.
fn draw_too_many(scene: &Scene, dice: &Dice) -> BTreeSet<NodeId> {
    let (all, mut nodes) = (scene.plan.storage_nodes(), BTreeSet::new());
    while nodes.len() <= usize::from(scene.plan.shape.code.m) {
        nodes.extend(dice.choose(&all));
    }
    nodes
}

/// Stops more nodes than the code tolerates. A hasty operator tries to give their disks up, and then the nodes return.
pub(super) async fn outlast_haste(scene: &Scene, dice: &Dice, lasts: Duration) {
    let nodes = draw_too_many(scene, dice);
    scene.take_disk();
    for node in nodes.clone() {
        scene.site.with_world(move |world| world.crash(node)).await;
    }
    sleep(lasts).await;
    in_good_weather(scene, claims::try_status(scene, dice)).await;
    for node in &nodes {
        replace_hastily(scene, *node, &nodes).await;
        crate::acts::give_up_hastily(scene, dice, *node).await;
    }
    for node in nodes.clone() {
        scene.site.with_world(move |world| world.restart(node)).await;
    }
    for node in &nodes {
        let _ = scene.site.insist(&format!("disk return {}", scene.site.name(*node))).await;
    }
    await_redundancy(scene).await;
}

/// Tries to declare the disks of a node lost. That must be refused if a stripe that can't be read now has a fragment there.
async fn replace_hastily(scene: &Scene, node: NodeId, down: &BTreeSet<NodeId>) {
    let line = format!("disk replace {}", scene.site.name(node));
    let Ok(map) = scene.site.operator().map().await else { return };
    let drives = Drives::of(scene, &map).await;
    let is_up = |disk: &DiskRecord| disk.state != State::Retired && !down.contains(&disk.node);
    let is_own = |disk: &DiskRecord| disk.node == node && ![State::Failed, State::Retired].contains(&disk.state);
    let needing = drives.needing(|disk| is_up(disk) || is_own(disk), is_own).map(|stripe| stripe.stripe);
    if scene.site.plinth(&line).await.is_ok()
        && let Some(stripe) = needing
        && scene.site.with_world(move |world| world.live_stripes().iter().any(|it| it.stripe == stripe)).await
    {
        scene.find(Oracle::Claims, format!("{line} succeeds, although {stripe} needs that"));
    }
}

/// Destroys the drives of a node, and replaces them.
pub(super) async fn lose_drive(scene: &Scene, dice: &Dice, node: NodeId, lasts: Duration) {
    if !await_redundancy(scene).await {
        return;
    }
    scene.take_disk();
    destroy_drives(scene, node).await;
    sleep(lasts).await;
    if lasts >= NOTICE_TIME {
        in_good_weather(scene, claims::try_status(scene, dice)).await;
    }
    // With one parity fragment, a write that was acknowledged without it has no other copy.
    advice::note_lost(scene).await;
    let name = scene.site.name(node);
    add_disk(scene, name, "replacement").await;
    let _ = scene.site.insist(&format!("disk replace {name}")).await;
    await_redundancy(scene).await;
}

/// Loses a voter for good, and puts a spare node in its place.
pub(super) async fn lose_voter(scene: &Scene, node: NodeId, lasts: Duration) {
    scene.site.with_world(move |world| world.lose(node)).await;
    sleep(lasts).await;
    add_voter(scene, scene.plan.spares[0], 1).await;
    remove_voter(scene, node).await;
}

/// Adds a voter. That is refused while a shard is being split or moved, or while the set's recovery is being recorded.
async fn add_voter(scene: &Scene, node: NodeId, set: u32) {
    let line = format!("raft add {} --set {set}", scene.site.name(node));
    for _ in 0..LOOKS_MAX {
        let Err(refusal) = scene.site.insist(&line).await else { return };
        // A move that waits for the lost voter never ends, and the refusal names the command that cancels it.
        if let Some((_, advice)) = refusal.to_string().split_once("Cancel the move with plinth ") {
            let _ = scene.site.plinth(advice.split('.').next().unwrap_or_default()).await;
        }
        sleep(LOOK_PAUSE).await;
    }
}

async fn remove_voter(scene: &Scene, node: NodeId) {
    for command in ["raft remove", "node remove"] {
        let _ = scene.site.insist(&format!("{command} {}", scene.site.name(node))).await;
    }
}

/// Destroys the drives of more nodes than the code tolerates. Whatever is unreadable then must be named as lost.
pub(super) async fn lose_drives(scene: &Scene, agents: &Agents, dice: &Dice, lasts: Duration) {
    let mut nodes = draw_too_many(scene, dice);
    scene.take_disk();
    let all = nodes.clone();
    let returning = if dice.one_in(3) { nodes.pop_first() } else { None };
    if let Some(node) = returning {
        give_up_unrepaired(scene, node).await;
    }
    let struck = stripes_on(scene, all).await;
    for node in &nodes {
        destroy_drives(scene, *node).await;
    }
    sleep(lasts.max(NOTICE_TIME)).await;
    if let Some(node) = returning {
        take_last_fragments_back(scene, dice, node).await;
    }
    let check = async {
        claims::try_status(scene, dice).await;
        let live = scene.site.with_world(|world| world.live_stripes()).await;
        scene.struck_stripes.borrow_mut().extend(struck.iter().filter(|id| live.iter().all(|it| it.stripe != **id)));
        if advice::note_lost(scene).await.is_some() {
            let sound = Vec::from_iter(
                scene.shadow.open_entries().into_iter().filter(|it| !it.was_lost.get() && dice.one_in(3)),
            );
            data::demand(scene, sound, Oracle::Data, "repair queue --below 0 does not name it").await;
        }
    };
    in_good_weather(scene, check).await;
    for node in &nodes {
        add_disk(scene, scene.site.name(*node), "replacement").await;
    }
    let _ = scene.site.insist("layout plan --skip-down --apply").await;
    // An operator whose lost objects are locked repairs the others first.
    if dice.one_in(3) {
        for node in &nodes {
            let _ = scene.site.insist(&format!("disk replace {} --accept-losses", scene.site.name(*node))).await;
        }
        let _ = scene.site.plinth("census run --accept-losses --wait").await;
    }
    advice::restore_or_delete_lost(scene, agents).await;
    for node in &nodes {
        let _ = scene.site.insist(&format!("disk replace {}", scene.site.name(*node))).await;
    }
    if await_redundancy(scene).await {
        scene.has_uncounted_fragments.set(false);
    }
}

/// Returns the stripes that have a fragment on these nodes.
async fn stripes_on(scene: &Scene, nodes: BTreeSet<NodeId>) -> BTreeSet<StripeId> {
    let (map, stored) = scene.site.with_world(|world| (world.current_map(), world.stored_fragments())).await;
    let is_there = |disk| map.as_ref().and_then(|map| map.disk(disk)).is_some_and(|disk| nodes.contains(&disk.node));
    stored.into_iter().filter(|(disk, _)| is_there(*disk)).map(|(_, fragment)| fragment.stripe).collect()
}

/// Stops a node, and declares its disks lost while repair is paused.
async fn give_up_unrepaired(scene: &Scene, node: NodeId) {
    let _ = scene.site.insist("job pause repair --reason drawn").await;
    scene.site.with_world(move |world| world.crash(node)).await;
    sleep(NOTICE_TIME).await;
    let _ = scene.site.insist(&format!("disk replace {}", scene.site.name(node))).await;
}

/// Brings such a node back, after a hasty operator has tried to retire its disks. They have the last fragments of some stripes.
async fn take_last_fragments_back(scene: &Scene, dice: &Dice, node: NodeId) {
    // The cluster counts those fragments only once a census has found them.
    scene.has_uncounted_fragments.set(true);
    crate::acts::give_up_hastily(scene, dice, node).await;
    scene.site.with_world(move |world| world.restart(node)).await;
    let _ = scene.site.insist(&format!("disk return {}", scene.site.name(node))).await;
    let _ = scene.site.insist("job resume repair").await;
    sleep(NOTICE_TIME).await;
    let _ = scene.site.insist("census run").await;
}

/// Stops a voter for a while, loses the others of its set, and recovers from it.
pub(super) async fn lose_majority(scene: &Scene, survivor: NodeId, lasts: Duration) {
    let site = &scene.site;
    // The survivor catches up after an earlier incident, so that it is known what it can have missed.
    sleep(CATCH_UP_TIME).await;
    let is_second = scene.plan.second_set.contains(&survivor);
    let set = if is_second { scene.plan.second_set.clone() } else { (1..=VOTERS).map(NodeId).collect() };
    let others = Vec::from_iter(set.into_iter().filter(|node| *node != survivor));
    let since_ms = scene.now_ms() - CLOCK_SLACK_MS;
    let groups_before = placement_groups(scene).await;
    site.with_world(move |world| world.crash(survivor)).await;
    sleep(lasts).await;
    let has_new_groups = !placement_groups(scene).await.is_subset(&groups_before);
    let lost = others.clone();
    site.with_world(move |world| lost.into_iter().for_each(|node| world.lose(node))).await;
    sleep(Duration::from_secs(3)).await;
    if let Err(error) = site.with_world(move |world| world.recover_from(survivor)).await {
        scene.find(Oracle::WayOut, format!("raft recover fails: {error}"));
    }
    forget_since(scene, since_ms);
    // The stripes that the survivor knows of these keys may have been collected (limits.md, After a recovery).
    let restriped = scene.logs.applied().restriped_between(since_ms, scene.now_ms() - RETENTION.as_millis() as u64);
    // The manual restarts the gateways in any case. They keep what they have learned only where the manual's reasons don't hold:
    // no KEK is at stake, and no other set can go on serving a shard whose move the recovery has missed.
    let is_rotated = |bucket: &Rc<Bucket>| scene.logs.applied().was_kek_added(Some(&bucket.name), since_ms);
    let has_other_set = !is_second && !scene.plan.second_set.is_empty();
    let without_kek = Vec::from_iter(scene.shadow.all().into_iter().filter(|it| has_other_set && is_rotated(it)));
    without_kek.iter().for_each(|bucket| advice::distrust_bucket(scene, &bucket.name));
    if has_other_set || scene.logs.applied().was_kek_added(None, since_ms) {
        site.with_world(|world| world.begin(Fault::PowerCutOfJobs, Duration::ZERO)).await;
        site.with_world(|world| world.end(Fault::PowerCutOfJobs)).await;
    }
    site.with_world(move |world| world.restart(survivor)).await;
    for spare in &scene.plan.spares {
        add_voter(scene, *spare, if is_second { 2 } else { 1 }).await;
    }
    if !scene.plan.second_set.is_empty() {
        advice::repeat_versioning(scene).await;
    }
    let _ = site.insist("bucket rediscover").await;
    for bucket in without_kek {
        advice::remove_without_kek(scene, &bucket.name).await;
    }
    // The manual's check of the data. It finds damage again whose records were forgotten.
    if has_other_set && has_new_groups {
        let _ = site.insist("census run --wait").await;
        advice::note_lost(scene).await;
    } else if !restriped.is_empty() {
        let _ = site.insist("census run --wait").await;
        advice::note_lost_among(scene, &restriped).await;
    } else {
        let _ = site.insist("census run").await;
    }
    if scene.plan.second_set.is_empty() {
        claims::demand_no_destruction(scene, lasts / 2, "the recovery is not confirmed").await;
    }
    let _ = site.insist("clock confirm").await;
    // A set without a shard has nothing to recover, and keeps its lost nodes until they are removed.
    for node in others.into_iter().filter(|_| is_second) {
        remove_voter(scene, node).await;
    }
}

async fn placement_groups(scene: &Scene) -> BTreeSet<PgId> {
    let map = scene.site.with_world(|world| world.current_map()).await;
    map.iter().flat_map(|map| &map.pgs).map(|group| group.pg).collect()
}

/// Tells the shadow history that the cluster may have forgotten all that has happened since a time.
fn forget_since(scene: &Scene, since_ms: u64) {
    let now_ms = scene.now_ms();
    scene.forgotten_ms.set(Some((since_ms, now_ms)));
    for bucket in scene.shadow.all() {
        if bucket.made_ms.get().1 >= since_ms && bucket.standing.get() == Standing::Open {
            bucket.standing.set(Standing::Uncertain);
            // The histories of its keys begin after its making, so they can't judge the requests that are under way.
            for entry in bucket.entries("").iter().filter(|entry| entry.turn.try_lock().is_err()) {
                entry.is_given_up.set(true);
                scene.excuse(Exemption::ForgottenByRecovery, &entry.path());
            }
        }
        for entry in bucket.entries("") {
            let mut history = entry.history.borrow_mut();
            if history.stacks_between(since_ms, now_ms, now_ms) != history.stacks(now_ms) {
                scene.excuse(Exemption::ForgottenByRecovery, &entry.path());
            }
            // Only a version that was deleted longer ago than the retention can have lost its data.
            let collected_ms = now_ms - RETENTION.as_millis() as u64;
            entry
                .may_be_revived
                .set(collected_ms > since_ms && history.may_have_deleted(since_ms, collected_ms, now_ms));
            history.forget_since(since_ms, now_ms);
        }
    }
}
