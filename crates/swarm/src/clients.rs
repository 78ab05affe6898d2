//! The S3 clients of a run. Each change goes through the key's shadow history, which judges the answer.

pub(crate) mod buckets;
mod requests;

pub(crate) use requests::Writer;

use crate::dice::Dice;
use crate::findings::Oracle;
use crate::oracle::data;
use crate::scene::{Scene, Upload};
use crate::shadow::{Bucket, Entry, Kind};
use std::rc::Rc;
use std::time::Duration;

/// A key with so many unanswered changes is only read, which bounds the states that it can be in.
const OPEN_CHANGES_MAX: usize = 2;
/// A key with so many versions loses one before it gets another.
const VERSIONS_MAX: usize = 4;

/// Returns whether clients may change a key.
pub(crate) fn may_change(entry: &Entry) -> bool {
    entry.history.borrow().open_changes() < OPEN_CHANGES_MAX
        && entry.erased_ms.get().is_none()
        && !entry.is_given_up.get()
}

/// Completes the uploads that were left open. Returns those that have succeeded.
pub(crate) async fn complete_uploads(scene: &Scene, dice: &Dice) -> Vec<Upload> {
    let (entries, mut completed) = (scene.shadow.open_entries(), Vec::new());
    // A recovery may have forgotten their parts.
    let has_recovered = scene.forgotten_ms.get().is_some();
    for upload in scene.open_uploads.take().into_iter().filter(|_| !has_recovered) {
        let Some(entry) = entries.iter().find(|it| it.bucket == upload.bucket && it.key == upload.key) else {
            continue;
        };
        let _turn = entry.turn.lock().await;
        let answer = Writer { scene, dice, entry }.complete(&upload).await;
        if answer.is_done() {
            completed.push(upload);
        } else if !answer.is_refused() {
            scene
                .find(Oracle::Data, format!("the upload of {} can't be completed: {}", entry.path(), answer.summary()));
        }
    }
    completed
}

/// Sends one request after the other, until the run's active part ends.
pub(crate) async fn work(scene: &Scene, dice: Dice) {
    while scene.is_active.get() {
        tokio::time::sleep(Duration::from_millis(dice.within(100..900))).await;
        let Some(bucket) = dice.choose(&scene.shadow.open()) else { continue };
        // Most requests go to the few keys that change.
        let is_busy = |entry: &Rc<Entry>| !crate::names::is_ballast(&entry.key);
        let entries = Vec::from_iter(bucket.entries("").into_iter().filter(|entry| is_busy(entry) || dice.one_in(30)));
        let Some(entry) = dice.choose(&entries).filter(|entry| !entry.is_given_up.get()) else { continue };
        let Ok(turn) = entry.turn.try_lock() else { continue };
        if bucket.kind != Kind::Snapshot && is_busy(&entry) && may_change(&entry) && !dice.one_in(3) {
            change(&Writer { scene, dice: &dice, entry: &entry }, &bucket).await;
        } else if bucket.kind == Kind::Snapshot && dice.one_in(4) {
            Writer { scene, dice: &dice, entry: &entry }.change_snapshot().await;
        } else if data::read(scene, &entry, dice.one_in(2)).await.is_err() {
            drop(turn);
            data::demand_if_calm(scene, &entry).await;
        }
    }
}

/// Sends a drawn request that changes a key.
pub(crate) async fn change(writer: &Writer<'_>, bucket: &Bucket) {
    let Writer { scene, dice, entry } = *writer;
    let versions = entry.history.borrow_mut().stacks(scene.now_ms()).iter().map(Vec::len).max().unwrap_or(0);
    let is_own = entry.key == crate::names::CUSTOMER_KEY;
    let other = dice.choose(&bucket.entries("k/")).filter(|other| !other.is_given_up.get() && !is_own);
    match (bucket.kind, dice.below(12), other) {
        (Kind::Versioned, ..) if versions >= VERSIONS_MAX && dice.one_in(3) => writer.hold(false).await,
        (Kind::Versioned, ..) if versions >= VERSIONS_MAX => writer.destroy_version().await,
        (Kind::Versioned, 0, _) => writer.destroy_version().await,
        (Kind::Versioned, 1, _) => writer.hold(bucket.name == crate::names::KEPT && dice.one_in(2)).await,
        (Kind::Versioned, 2, _) => writer.tag().await,
        (Kind::Versioned, 3, _) => writer.defy_retention().await,
        (Kind::Plain, 1, _) if dice.one_in(12) => writer.abort_long_upload().await,
        (Kind::Atomic, 0..5, _) if !is_own => writer.append().await,
        (Kind::Atomic, 5..7, Some(other)) => writer.rename(&other).await,
        (Kind::Plain, 0, _) => writer.set_acl().await,
        (_, 7, Some(other)) => writer.copy(&other).await,
        (_, 8, _) => writer.upload().await,
        (_, 9 | 10, _) => writer.delete().await,
        _ => drop(writer.put(writer.draw_size()).await),
    }
}
