//! The oracle of data: every acknowledged version reads as the shadow history says, and nothing is unreadable unless the
//! cluster has reported it as lost.

use crate::findings::{Exemption, Oracle};
use crate::objects::{REQUESTS_AT_ONCE, Seen};
use crate::s3::Answer;
use crate::scene::{NOTICE_TIME, Scene};
use crate::shadow::key::{Stack, current};
use crate::shadow::{Bucket, Entry};
use futures_util::{StreamExt, stream};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// How often a key is read before it counts as unreadable, and the pause between two tries.
const TRIES: usize = 3;
const TRY_PAUSE: Duration = Duration::from_secs(2);

/// A key with more states than the first number is read before a step, and with more than the second the step is left out.
const FEW_STATES: usize = 2;
const MANY_STATES: usize = 40;

/// Returns whether all versions that were read are those of a stack, and gives the stack their ids.
fn has_versions(stack: &mut Stack, seen: &[Seen]) -> bool {
    let mut pairs = stack.iter().zip(seen);
    let is_same = pairs.all(|(known, seen)| {
        known.content == seen.content && known.is_held == seen.is_held && (known.id.is_none() || known.id == seen.id)
    });
    stack.iter_mut().zip(seen).for_each(|(known, seen)| known.id.clone_from(&seen.id));
    is_same && stack.len() == seen.len()
}

/// Reads a key, and judges what it gets. The caller has the key's turn. Fails with an answer that has no data.
pub(crate) async fn read(scene: &Scene, entry: &Entry, all_versions: bool) -> Result<(), Answer> {
    let (began_ms, all_versions) = (scene.now_ms(), all_versions && entry.is_versioned);
    let seen = scene.site.fetch(&entry.bucket, &entry.key, all_versions).await?;
    // One part of the answer may be from before a recovery, and another from after it.
    if scene.forgotten_ms.get().is_some_and(|(_, recovered_ms)| began_ms <= recovered_ms) {
        scene.excuse(Exemption::ForgottenByRecovery, &entry.path());
        return Ok(());
    }
    let content = seen.last().and_then(|seen| seen.content);
    let agrees = |stack: &mut Stack| if all_versions { has_versions(stack, &seen) } else { current(stack) == content };
    let mut history = entry.history.borrow_mut();
    if !history.observe(began_ms, scene.now_ms(), agrees) && !entry.is_given_up.replace(true) {
        let states = history.stacks(scene.now_ms());
        scene.find(Oracle::Data, format!("{} reads as {seen:?}, but is one of {states:?}", entry.path()));
    }
    Ok(())
}

/// Reads all versions of a key, a few times if need be. Fails with the last answer if nothing excuses it.
pub(crate) async fn insist(scene: &Scene, entry: &Entry) -> Result<(), Answer> {
    let _turn = entry.turn.lock().await;
    let mut tries = 1;
    loop {
        let Err(answer) = read(scene, entry, true).await else { return Ok(()) };
        let is_open = scene.shadow.open().iter().any(|bucket| bucket.name == entry.bucket);
        if !is_open || entry.is_given_up.get() {
            return Ok(());
        }
        if tries == TRIES {
            return excuse_loss(scene, entry).then_some(()).ok_or(answer);
        }
        tries += 1;
        tokio::time::sleep(TRY_PAUSE).await;
    }
}

/// Returns the buckets whose stripes and KEKs a key may use: its own and, in a snapshot or a clone, those of the source.
fn homes(scene: &Scene, entry: &Entry) -> Vec<String> {
    [entry.bucket.clone()].into_iter().chain(scene.shadow.get(&entry.bucket).and_then(|it| it.source.clone())).collect()
}

/// Returns whether a disaster excuses that a key's data is gone, and counts that.
pub(crate) fn excuse_loss(scene: &Scene, entry: &Entry) -> bool {
    let has_lost_kek =
        |forgotten_ms| homes(scene, entry).iter().any(|it| scene.logs.applied().was_kek_condemned(it, forgotten_ms));
    let exemption = match () {
        () if entry.was_lost.get() => Exemption::LostWithDisks,
        () if entry.may_be_revived.get() => Exemption::RevivedByRecovery,
        () if scene.forgotten_ms.get().is_some_and(has_lost_kek) => Exemption::KekLostByRecovery,
        () => return false,
    };
    scene.excuse(exemption, &entry.path());
    true
}

/// Reads keys while nothing keeps the cluster from answering. `oracle` has demanded it, for a `reason`.
pub(crate) async fn demand(scene: &Scene, entries: Vec<Rc<Entry>>, oracle: Oracle, reason: &str) {
    let check = async |entry: Rc<Entry>| {
        if let Err(answer) = insist(scene, &entry).await {
            entry.is_given_up.set(true);
            let text = format!("{} is unreadable ({}), although {reason}", entry.path(), answer.summary());
            scene.find(oracle, text);
        }
    };
    stream::iter(entries).for_each_concurrent(REQUESTS_AT_ONCE, check).await;
}

/// Reads those keys that can be in many states. Returns whether all can bear a roll-back or an erasure then, each of which
/// multiplies their states.
pub(crate) async fn narrow_down(scene: &Scene, entries: &[Rc<Entry>]) -> bool {
    let states = |entry: &Entry| entry.history.borrow_mut().stacks(scene.now_ms()).len();
    for entry in entries.iter().filter(|entry| states(entry) > FEW_STATES && !entry.is_given_up.get()) {
        let _turn = entry.turn.lock().await;
        let _ = read(scene, entry, true).await;
    }
    entries.iter().all(|entry| states(entry) <= MANY_STATES && entry.history.borrow().open_changes() <= 2)
}

/// Reads a key again whose read has failed. While incidents last, only a wrong answer is a fault, and none is not.
pub(crate) async fn demand_if_calm(scene: &Scene, entry: &Entry) {
    let is_calm = || scene.is_calm_for(NOTICE_TIME) && scene.plan.weather.lost == 0;
    if is_calm()
        && let Err(answer) = insist(scene, entry).await
        && is_calm()
    {
        entry.is_given_up.set(true);
        let text = format!("{} is unreadable ({}) between two incidents", entry.path(), answer.summary());
        scene.find(Oracle::Data, text);
    }
}

/// Reads every version of every key, and looks for keys that nobody has written.
pub(crate) async fn check_all(scene: &Scene) {
    demand(
        scene,
        scene.shadow.open_entries(),
        Oracle::Data,
        "all faults are healed and the cluster has not named it as lost",
    )
    .await;
    for bucket in scene.shadow.open() {
        let known = BTreeSet::from_iter(bucket.entries("").iter().map(|entry| entry.key.clone()));
        match scene.site.list_keys(&bucket.name).await {
            Ok(keys) if keys.iter().all(|key| known.contains(key)) => {}
            Ok(keys) => {
                scene.find(Oracle::Data, format!("{} lists keys that nobody has written: {keys:?}", bucket.name))
            }
            Err(answer) => scene.find(Oracle::Data, format!("{} can't be listed: {}", bucket.name, answer.summary())),
        }
        check_listing(scene, &bucket).await;
    }
}

/// Demands that a listing has each current object with its size, and nothing else.
async fn check_listing(scene: &Scene, bucket: &Bucket) {
    let began_ms = scene.now_ms();
    let Ok(listed) = scene.site.list_objects(&bucket.name).await else { return };
    for entry in bucket.entries("").iter().filter(|entry| !entry.is_given_up.get()) {
        let (size, now_ms) = (listed.get(&entry.key).copied(), scene.now_ms());
        let stacks = entry.history.borrow_mut().stacks_between(began_ms, now_ms, now_ms);
        if !stacks.iter().any(|stack| current(stack).map(|content| content.bytes) == size) {
            scene.find(Oracle::Data, format!("{} is listed as {size:?}, but is one of {stacks:?}", entry.path()));
        }
    }
}
