//! The steps on buckets: bulk loads, quotas, snapshots, clones, recoveries to a time, and transitions.

use super::actor::{Actor, Told};
use crate::clients::Writer;
use crate::clients::buckets::{self, LARGE_BYTES, SMALL_BYTES};
use crate::commands::text;
use crate::names::{KEPT, LAKE, MIXED, PLAIN};
use crate::oracle::{data, erasure};
use crate::s3::date_text;
use crate::shadow::key::{Change, Ending, Stack, current};
use crate::shadow::{Bucket, Entry, Kind, Standing};
use std::collections::BTreeSet;
use std::rc::Rc;

/// The share of the cluster's room that one bulk load takes, in percent.
const LOAD_PERCENT: u64 = 6;

pub(super) async fn load(actor: &Actor) {
    let bytes = actor.scene.plan.room_bytes() * LOAD_PERCENT / 100;
    buckets::load(&actor.scene, &actor.dice, bytes, actor.dice.pick([SMALL_BYTES, LARGE_BYTES])).await;
}

/// Deletes a tenth or a third of the ballast.
pub(super) async fn unload(actor: &Actor) {
    buckets::delete_ballast(&actor.scene, &actor.dice, actor.dice.pick([3, 10])).await;
}

/// Sets a quota that clients are likely to reach, and clears it later.
pub(super) async fn set_quota(actor: &Actor) {
    let Some(bucket) = actor.dice.choose(&actor.scene.shadow.open()) else { return };
    let whose = if actor.dice.one_in(4) { "--account root".into() } else { format!("--bucket {}", bucket.name) };
    let limit = match actor.dice.one_in(2) {
        true => format!("--objects {}", bucket.entries("").len() as u64 + actor.dice.below(3)),
        false => format!("--bytes {}KiB", actor.dice.pick([60, 200, 20_000])),
    };
    actor.give(&format!("quota set {whose} {limit}")).await;
    tokio::time::sleep(actor.dice.seconds(5..30)).await;
    actor.give(&format!("quota clear {whose}")).await;
}

/// Returns the states of a key as a bucket has them that shows only its current object.
pub(super) fn only_current(stacks: BTreeSet<Stack>) -> BTreeSet<Stack> {
    let top = |stack: Stack| Vec::from_iter(stack.last().filter(|_| current(&stack).is_some()).map(|it| it.unlocked()));
    stacks.into_iter().map(top).collect()
}

/// Gives a new bucket the objects of another one, as `stacks_of` says.
fn derive(new: &Bucket, source: &Bucket, stacks_of: impl Fn(&Entry) -> BTreeSet<Stack>) {
    for old in source.entries("") {
        let entry = new.add(&old.key, None, only_current(stacks_of(&old)));
        entry.inherit(&old);
    }
}

fn open(actor: &Actor, new: &Bucket) {
    new.made_ms.set((new.made_ms.get().0, actor.scene.now_ms()));
    // A recovery of the metadata may have forgotten it already.
    let is_remembered = actor.scene.forgotten_ms.get().is_none_or(|(_, until_ms)| until_ms < new.made_ms.get().0);
    if is_remembered && !new.is_given_up.get() {
        new.standing.set(Standing::Open);
    }
}

pub(super) async fn snapshot(actor: &Actor) {
    let scene = &actor.scene;
    let Some(source) = scene.shadow.get(actor.dice.pick([KEPT, KEPT, MIXED])) else { return };
    if source.name == MIXED {
        buckets::set_versioning(scene, "Enabled").await;
    }
    snapshot_of(actor, &source).await;
    if source.name == MIXED {
        buckets::set_versioning(scene, "Suspended").await;
    }
}

pub(super) async fn snapshot_of(actor: &Actor, source: &Bucket) {
    let scene = &actor.scene;
    let (name, began_ms) = (format!("snapshot-{}", actor.number), scene.now_ms());
    let snapshot = scene.shadow.add(&name, Kind::Snapshot, Some(&source.name), began_ms);
    if let Told::Done(_) = actor.give(&format!("bucket snapshot create {} {name}", source.name)).await {
        let now_ms = scene.now_ms();
        derive(&snapshot, source, |entry| entry.history.borrow_mut().stacks_between(began_ms, now_ms, now_ms));
        open(actor, &snapshot);
    }
}

/// Clones a snapshot of one bucket, or of any.
pub(super) async fn clone_of(actor: &Actor, source: Option<&str>) {
    let scene = &actor.scene;
    let mut snapshots = scene.shadow.open_of(Kind::Snapshot);
    snapshots.retain(|it| source.is_none() || it.source.as_deref() == source);
    let Some(snapshot) = actor.dice.choose(&snapshots) else { return };
    let name = format!("clone-{}", actor.number);
    let clone = scene.shadow.add(&name, Kind::Clone, snapshot.source.as_deref(), scene.now_ms());
    let Told::Done(job) = actor.give(&format!("bucket clone {} {name}", snapshot.name)).await else { return };
    derive(&clone, &snapshot, |entry| entry.history.borrow_mut().stacks(scene.now_ms()));
    // Until the clone is filled, it must refuse requests, and not answer them wrongly.
    for entry in actor.dice.choose(&clone.entries("k/")).iter().filter(|entry| !entry.is_given_up.get()) {
        let _ = data::read(scene, entry, false).await;
        let writer = Writer { scene, dice: &actor.dice, entry };
        if actor.dice.one_in(2) { writer.delete().await } else { drop(writer.put(writer.draw_size()).await) }
    }
    // Meanwhile the operator may have given the clone up, and deleted it, to get rid of a lost version.
    let is_kept = || clone.entries("").iter().any(|entry| !entry.is_given_up.get());
    if actor.await_job(text(&job.json, "id")).await && is_kept() {
        open(actor, &clone);
        // An erasure that began while the clone was filled covers it too.
        let erased = scene
            .shadow
            .get(KEPT)
            .iter()
            .flat_map(|it| it.entries(""))
            .filter(|it| it.erased_ms.get().is_some())
            .collect::<Vec<_>>();
        for entry in erased.iter().filter_map(|erased| clone.entry(&erased.key)) {
            entry.begin_erasure(scene.now_ms());
        }
    }
}

/// Deletes a snapshot. If it has clones, that must be refused, and change nothing.
pub(super) async fn delete_snapshot(actor: &Actor) {
    let Some(snapshot) = actor.dice.choose(&actor.scene.shadow.open_of(Kind::Snapshot)) else { return };
    snapshot.standing.set(Standing::Uncertain);
    let forgotten = actor.scene.forgotten_ms.get();
    if let Told::Refused(why) = actor.give(&format!("bucket snapshot delete {}", snapshot.name)).await
        && !why.contains("shows nothing any more")
        && forgotten == actor.scene.forgotten_ms.get()
    {
        snapshot.standing.set(Standing::Open);
    }
}

/// A roll-back of some keys that is under way.
pub(super) struct RollBack(Vec<(Rc<Entry>, u64)>);

impl RollBack {
    /// Notes that keys may go back to their states between two times, from now on.
    pub(super) fn begin(actor: &Actor, entries: &[Rc<Entry>], (from_ms, to_ms): (u64, u64)) -> RollBack {
        let now_ms = actor.scene.now_ms();
        let begin = |entry: &Rc<Entry>| {
            let mut history = entry.history.borrow_mut();
            let earlier = history.stacks_between(from_ms, to_ms, now_ms);
            (entry.clone(), history.begin(Change::RollBack(earlier), now_ms))
        };
        RollBack(entries.iter().map(begin).collect())
    }

    pub(super) fn end(self, actor: &Actor, ending: impl Fn() -> Ending) {
        for (entry, number) in self.0 {
            entry.history.borrow_mut().end(number, ending(), actor.scene.now_ms());
        }
    }
}

/// Recovers some keys of the versioned bucket to a time or to a snapshot.
pub(super) async fn recover_prefix(actor: &Actor, prefix: &str) {
    let Actor { scene, dice, .. } = actor;
    let Ok(_alone) = scene.roll_back.try_lock() else { return };
    let Some(bucket) = scene.shadow.get(KEPT) else { return };
    let at_ms = (scene.now_ms() - dice.within(3_000..30_000)).max(bucket.made_ms.get().1);
    let (option, times) = match dice
        .choose(&scene.shadow.open_of(Kind::Snapshot))
        .filter(|it| it.source.as_deref() == Some(KEPT) && dice.one_in(2))
    {
        Some(snapshot) => (format!("--snapshot {}", snapshot.name), snapshot.made_ms.get()),
        None => (format!("--at {}", date_text(at_ms)), crate::shadow::key::around(at_ms)),
    };
    let (entries, forgotten) = (bucket.entries(prefix), scene.forgotten_ms.get());
    if !data::narrow_down(scene, &entries).await {
        return;
    }
    let line = format!("bucket recover {KEPT} {option} --prefix={prefix}");
    if dice.one_in(4) {
        // It must change nothing.
        return drop(actor.give(&format!("{line} --dry-run")).await);
    }
    let erased = Vec::from_iter(entries.iter().filter(|entry| entry.is_erased.get()).cloned());
    // For the times that it has forgotten, a recovered cluster knows the state from before them.
    let forgotten_from_ms = forgotten.filter(|(_, to_ms)| times.0 <= *to_ms).map_or(u64::MAX, |(from_ms, _)| from_ms);
    let roll_back = RollBack::begin(actor, &entries, (times.0.min(forgotten_from_ms), times.1));
    let told = actor.interruptible(scene.site.plinth(&line)).await;
    let is_done = match &told {
        Some(Ok(job)) => {
            roll_back
                .0
                .iter()
                .for_each(|(entry, number)| entry.history.borrow_mut().yield_to_writes(*number, scene.now_ms()));
            if let Some(entry) = dice.choose(&entries).filter(|it| it.erased_ms.get().is_none()) {
                let (_turn, writer) = (entry.turn.lock().await, Writer { scene, dice, entry: &entry });
                writer.put(writer.draw_size()).await;
            }
            actor.await_job(text(&job.json, "id")).await
        }
        Some(Err(error)) if !crate::commands::is_unanswered(error) => return roll_back.end(actor, || Ending::Refused),
        _ => {
            tokio::time::sleep(crate::plan::WRITER_AGE).await;
            actor.await_job("recover").await;
            false
        }
    };
    let is_done = is_done && forgotten == scene.forgotten_ms.get();
    roll_back.end(actor, || if is_done { Ending::Done(None) } else { Ending::Unknown });
    erasure::demand_hidden(scene, &erased).await;
}

/// Adds the lifecycle rule that moves objects to the cold pool.
pub(super) async fn transition(actor: &Actor) {
    for bucket in [PLAIN, KEPT, LAKE, MIXED].into_iter().filter(|name| actor.scene.shadow.get(name).is_some()) {
        actor.scene.site.s3_insisting(&buckets::lifecycle_request(&actor.scene, bucket, true)).await;
    }
}
