//! The oracle of claims: what `status` and `stop-check` say of reads, writes and redundancy is tried.

use super::drives::Drives;
use super::{data, room};
use crate::clients::Writer;
use crate::clients::buckets::LARGE_BYTES;
use crate::commands::Printed;
use crate::dice::Dice;
use crate::findings::{Exemption, Oracle};
use crate::names::{BALLAST, PLAIN};
use crate::scene::Scene;
use plinth_protocol::StripeId;
use plinth_protocol::cluster::map::{DiskRecord, State};
use plinth_protocol::stripe::StripeRef;
use plinth_sim::{Weather, World};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long after a pause the gateways may still work.
const LEARN_TIME: Duration = Duration::from_secs(3);
/// How many keys a trial of reads takes.
const SAMPLE_KEYS: usize = 16;
/// How often a write is tried.
const WRITE_TRIES: usize = 3;
/// The pause after a failed write, as its `Retry-After` asks. A gateway avoids a disk for a moment if a message to it was lost just
/// before the weather became good.
const RETRY_AFTER: std::time::Duration = std::time::Duration::from_secs(1);

/// Does some work while no message is lost or delayed, so that a failure can only be the outage's.
pub(crate) async fn in_good_weather(scene: &Scene, work: impl Future<Output = ()>) {
    let weather = scene.plan.weather;
    scene.site.with_world(|world| world.set_weather(Weather::default())).await;
    work.await;
    scene.site.with_world(move |world| world.set_weather(weather)).await;
}

/// Returns a path of a sample that can't be read, and its answer.
async fn try_reads(scene: &Scene, dice: &Dice) -> Option<(String, String)> {
    let entries = scene.shadow.open_entries();
    let sample = Vec::from_iter((0..SAMPLE_KEYS).filter_map(|_| dice.choose(&entries)));
    let reads = sample.iter().map(async |entry| Some((entry.path(), data::insist(scene, entry).await.err()?)));
    let (path, answer) = futures_util::future::join_all(reads).await.into_iter().flatten().next()?;
    Some((path, answer.summary()))
}

/// Returns how the write of an object of several fragments fails. A quota or full disks have their own oracle.
pub(crate) async fn try_write(scene: &Scene, dice: &Dice) -> Option<String> {
    let entry = scene
        .shadow
        .open()
        .into_iter()
        .find(|it| it.name == PLAIN)?
        .add_empty(&format!("{BALLAST}{:08x}", dice.draw() as u32), None);
    let _turn = entry.turn.lock().await;
    let is_full = async || scene.site.with_world(|world| world.has_full_drive(LARGE_BYTES.start)).await;
    let mut was_full = false;
    let mut failure = None;
    for _ in 0..WRITE_TRIES {
        let answer = Writer { scene, dice, entry: &entry }.put(LARGE_BYTES.start as usize).await;
        if answer.is_done() || answer.status == 507 || answer.text().contains("Quota") {
            return None;
        }
        failure = Some(format!("PUT {} gets {}", entry.path(), answer.summary()));
        was_full |= is_full().await;
        tokio::time::sleep(RETRY_AFTER).await;
    }
    if scene.forgotten_ms.get().is_some() && data::excuse_loss(scene, &entry) {
        return None;
    }
    // Where some groups are full and the others lack a disk, the answer is 503.
    if was_full {
        room::judge_lack_of_room(scene, &entry.path());
        return None;
    }
    failure
}

/// Returns how many disks take no writes because of their damage.
pub(crate) async fn failing_disks(scene: &Scene) -> usize {
    let map = scene.site.with_world(|world| world.current_map()).await;
    map.iter().flat_map(|map| &map.disks).filter(|disk| disk.is_failing()).count()
}

/// Tries reads and writes without nodes of which `stop-check` has said that they may stop. `layout_changes` is of that time.
/// `hides_damage` says that bits have flipped, and that the verdict was true of all damage that had been found. `failing` is
/// the number of failing disks then.
pub(crate) async fn try_stop(
    scene: &Scene,
    dice: &Dice,
    verdict: &str,
    layout_changes: u64,
    (hides_damage, failing): (bool, usize),
) {
    if verdict.contains("have stopped already") {
        return;
    }
    let (reads, mut write) = tokio::join!(try_reads(scene, dice), try_write(scene, dice));
    if write.is_some() && hides_damage && failing_disks(scene).await > failing {
        scene.excuse(Exemption::UndetectedDamage, &write.take().unwrap_or_default());
    }
    let lost = if hides_damage && reads.is_some() { crate::lost::lost_objects(scene).await } else { None };
    let reads = match reads {
        Some((path, _)) if lost.is_some_and(|lost| crate::lost::is_named(scene, &lost, &path)) => {
            scene.excuse(Exemption::UndetectedDamage, &path);
            None
        }
        reads => reads.map(|(path, answer)| format!("GET {path} gets {answer}")),
    };
    // A cordon, a drain or another code since then is the operator's own doing.
    for failure in reads.into_iter().chain(write.filter(|_| scene.layout_changes.get() == layout_changes)) {
        scene.find(Oracle::Claims, format!("stop-check said {verdict:?}, but {failure}"));
    }
}

/// Tries what `plinth status` says in the middle of an outage. It must say the same before and after a trial that fails.
pub(crate) async fn try_status(scene: &Scene, dice: &Dice) {
    let claims = async || {
        let status = scene.site.plinth("status").await.ok().filter(|status| status.json["authoritative"] == true)?.json;
        let reads = status["reads"] == true && status["reads_partly"] == false;
        Some((reads, status["writes"] == true && status["silent_shards"] == 0))
    };
    let Some((reads, writes)) = claims().await else { return };
    let read_failure = if reads { try_reads(scene, dice).await } else { None };
    let read_failure = read_failure.map(|(path, answer)| format!("GET {path} gets {answer}"));
    let write_failure = if writes { try_write(scene, dice).await } else { None };
    if read_failure.is_none() && write_failure.is_none() {
        return;
    }
    let Some((reads, writes)) = claims().await else { return };
    for failure in read_failure.filter(|_| reads).into_iter().chain(write_failure.filter(|_| writes)) {
        scene.find(Oracle::Claims, format!("the status says that reads and writes go on, but {failure}"));
    }
}

/// Looks at the drives of a cluster whose status says that no stripe lacks a fragment.
pub(crate) async fn check_redundancy(scene: &Scene, status: &Printed) {
    if status.json["health"] != "OK" || status.json["owed_stripes"] != 0 {
        return;
    }
    let Some(map) = scene.site.with_world(|world| world.current_map()).await else { return };
    let drives = Drives::of(scene, &map).await;
    let serves = |disk: &DiskRecord| ![State::Failed, State::Retired].contains(&disk.state);
    // A stripe without any fragment is that of a version which a recovery has brought back. The oracle of data judges its key.
    let is_revived =
        |it: &StripeRef| scene.forgotten_ms.get().is_some() && drives.lacking(it, serves) == it.indexes().count();
    let lacks = |stripe: &&StripeRef| drives.lacking(stripe, serves) > 0 && !stripe.has_work() && !is_revived(stripe);
    if let lacking @ [first, ..] = &Vec::from_iter(drives.stripes.iter().filter(lacks))[..] {
        let text = format!("the status is OK, but {} stripes lack fragments, such as {}", lacking.len(), first.stripe);
        return scene.find(Oracle::Claims, text);
    }
    let domain_of = |disk: &DiskRecord| map.node(disk.node).map(|node| &node.domain);
    for domain in BTreeSet::from_iter(map.disks.iter().filter_map(domain_of)) {
        let needing = drives.needing(serves, |disk| domain_of(disk) == Some(domain));
        if let Some(stripe) = needing.filter(|it| !it.has_work() && status.json["needed_domain"].is_null()) {
            scene.find(Oracle::Claims, format!("the status is OK, but {} needs the domain {domain}", stripe.stripe));
        }
    }
}

/// Waits for a time in which the cluster has promised to destroy nothing. Demands that every stripe keeps a fragment.
pub(crate) async fn demand_no_destruction(scene: &Scene, time: Duration, why: &str) {
    // Gateways learn of a pause within this time.
    tokio::time::sleep(time.min(LEARN_TIME)).await;
    let incidents = || (scene.drives_died_ms.get(), scene.drives_woke_ms.get(), scene.forgotten_ms.get());
    let before = incidents();
    let protected = scene.site.with_world(|world| protected_stripes(world)).await;
    tokio::time::sleep(time.saturating_sub(LEARN_TIME)).await;
    let stored = scene.site.with_world(|world| world.stored_fragments()).await;
    let has = BTreeSet::from_iter(stored.into_iter().map(|(_, fragment)| fragment.stripe));
    if let Some(gone) = protected.difference(&has).next().filter(|_| before == incidents()) {
        scene.find(Oracle::Claims, format!("{gone} was destroyed, although {why}"));
    }
}

/// Returns the stripes on the drives that a promise made now must keep.
fn protected_stripes(world: &World) -> BTreeSet<StripeId> {
    let stored = world.stored_fragments();
    let ordered = world.ordered_deletes();
    let present = BTreeSet::from_iter(stored.iter().map(|(_, fragment)| fragment.stripe));
    // A frozen node carries out the deletions that were sent before the promise (limits.md, "Known defects").
    let spared = BTreeSet::from_iter(stored.difference(&ordered).map(|(_, fragment)| fragment.stripe));
    let live = world.live_stripes().into_iter().map(|it| it.stripe).filter(|id| present.contains(id));
    let doomed = world.doomed_stripes().into_iter().map(|it| it.stripe).filter(|id| spared.contains(id));
    live.chain(doomed).collect()
}
