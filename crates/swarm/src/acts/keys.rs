//! The operator's steps on encryption keys: re-encryption, rotation, vetoes, shreds and erasures.

use super::actor::{Actor, Told};
use crate::clients::Writer;
use crate::commands::text;
use crate::feature::Feature;
use crate::findings::Oracle;
use crate::names::{BALLAST, MIXED, PLAIN};
use crate::oracle::data;
use crate::oracle::erasure::{Order, certain_contents, opens, steal_rings, watch_erasure, watch_shred};
use crate::plan::KEY_DAY_MS;
use crate::s3::Request;
use crate::scene::Scene;
use crate::shadow::key::CLOCK_SLACK_MS;
use crate::shadow::{Bucket, Entry, Kind, Standing};
use plinth_protocol::keys::encryption::KekRing;
use std::rc::Rc;
use std::time::Duration;

/// A retention that ends after any run.
const RUN_OUTLASTING_MS: u64 = 3_600_000;

pub(super) async fn reencrypt(actor: &Actor) {
    let bucket = actor.dice.choose(&actor.scene.shadow.open()).filter(|_| actor.dice.one_in(4));
    let bucket = bucket.map(|bucket| format!("--bucket {}", bucket.name)).unwrap_or_default();
    let new_keys = if actor.scene.plan.writes_plaintext && actor.dice.one_in(2) { "" } else { "--new-keys" };
    let scene = &actor.scene;
    let ballast = scene.shadow.get(PLAIN).map(|plain| plain.entries(BALLAST)).unwrap_or_default();
    let contents = |entry: &Entry| certain_contents(entry, scene.now_ms());
    let ballast = Vec::from_iter(ballast.into_iter().map(|entry| (contents(&entry), entry)));
    let Told::Done(job) = actor.give(&format!("job start encrypt {new_keys} {bucket}")).await else { return };
    if !scene.plan.writes_plaintext || !bucket.is_empty() || !actor.await_job(text(&job.json, "id")).await {
        return;
    }
    for (before, entry) in ballast.iter().filter(|(before, entry)| !before.is_empty() && !entry.was_lost.get()) {
        let head = scene.site.s3(&Request::new("HEAD", format!("/{}", entry.path()))).await;
        let is_in_clear = head.status == 200 && head.header("x-amz-server-side-encryption").is_none();
        if is_in_clear && *before == contents(entry) && scene.forgotten_ms.get().is_none() {
            return scene.find(Oracle::Claims, format!("the job encrypt is done, but {} is in clear", entry.path()));
        }
    }
}

/// Returns the KEKs with those of their versions that open now. A recovery may have missed the destruction of others.
async fn steal_whole_rings(scene: &Scene) -> Vec<KekRing> {
    let mut rings = steal_rings(scene).await.unwrap_or_default();
    for ring in &mut rings {
        for version in std::mem::take(&mut ring.versions) {
            if opens(scene, &version).await {
                ring.versions.push(version);
            }
        }
    }
    rings
}

/// Demands that the newest version of each of these KEKs still opens after so many days since now.
async fn demand_kept(actor: &Actor, rings: &[KekRing], days: f64, why: &str) {
    let scene = &actor.scene;
    tokio::time::sleep(Duration::from_millis((days * KEY_DAY_MS as f64) as u64 - CLOCK_SLACK_MS)).await;
    // An erasure or a shred of the bucket has a shorter wait, which may have begun earlier.
    let has_other_order = |ring: &KekRing| {
        let is_erased = |it: &Rc<Entry>| it.erased_ms.get().is_some();
        let bucket = scene.shadow.get(&ring.bucket);
        bucket
            .is_none_or(|it| it.entries("").iter().any(is_erased) || days > 3.0 && it.standing.get() != Standing::Open)
    };
    for ring in rings.iter().filter(|ring| !has_other_order(ring)) {
        let Some(version) = ring.versions.last() else { continue };
        if !opens(scene, version).await && scene.site.with_world(|world| !world.kms.is_down()).await {
            let text = format!("version {} of the KEK of {} is gone before {why}", version.number, ring.bucket);
            scene.find(Oracle::Erasure, text);
        }
    }
}

pub(super) async fn rotate(actor: &Actor) {
    let bucket = actor.dice.choose(&actor.scene.shadow.open()).filter(|_| actor.dice.one_in(3));
    let line = format!("rekey {}", bucket.map_or("--all".into(), |bucket| format!("--bucket {}", bucket.name)));
    let rings = steal_whole_rings(&actor.scene).await;
    let rotate = async {
        actor.give(&line).await;
        // A version that lives only for a moment may be gone before an agent has fetched it.
        if actor.dice.one_in(3) && actor.await_job("rekey").await {
            actor.give(&line).await;
        }
    };
    tokio::join!(rotate, demand_kept(actor, &rings, 7.0, "its 7 days are over"));
}

/// Holds the destruction of all keys for a while, and demands that none is destroyed that was not being destroyed before.
pub(super) async fn veto(actor: &Actor) {
    let scene = &actor.scene;
    let (name, forgotten) = (format!("veto-{}", actor.number), scene.forgotten_ms.get());
    let file = format!("--secret-file {}", scene.folder.path().join(&name).display());
    if let Told::Done(_) = actor.give(&format!("kms veto {name} --all --reason drawn {file}")).await {
        let rings = steal_whole_rings(scene).await;
        let shreds = scene.site.plinth("shred list").await.ok();
        try_wrong_secret(scene, &name).await;
        // Afterwards the operator may lift it.
        let _ = tokio::time::timeout(actor.dice.seconds(10..40), scene.until_healing()).await;
        let is_past = |shred: &serde_json::Value| ["destroying", "evicting", "done"].contains(&text(shred, "state"));
        let is_held = |ring: &&KekRing| {
            let is_its = |shred: &&serde_json::Value| text(&shred["buckets"][0], "name") == ring.bucket;
            shreds.as_ref().is_some_and(|it| !it.list("items").iter().filter(is_its).any(is_past))
        };
        for ring in rings.iter().filter(is_held) {
            for version in
                ring.versions.iter().filter(|version| ring.condemned.is_none_or(|below| version.number >= below))
            {
                if scene.site.with_world(|world| !world.kms.is_down()).await
                    && !opens(scene, version).await
                    && forgotten == scene.forgotten_ms.get()
                {
                    scene.find(
                        Oracle::Erasure,
                        format!("version {} of the KEK of {} was destroyed under {name}", version.number, ring.bucket),
                    );
                }
            }
        }
    }
    actor.give(&format!("kms lift {name} {file}")).await;
}

/// Tries to lift a veto with a secret that differs in its first character.
#[allow(clippy::disallowed_methods, reason = "the operator's secret is a real file in the run's folder")]
async fn try_wrong_secret(scene: &Scene, veto: &str) {
    let (right, wrong) = (scene.folder.path().join(veto), scene.folder.path().join(format!("{veto}-wrong")));
    let mut secret = std::fs::read(&right).expect("the command has written its secret");
    secret[0] = if secret[0] == b'a' { b'b' } else { b'a' };
    std::fs::copy(&right, &wrong).and_then(|_| std::fs::write(&wrong, secret)).expect("the run's folder takes a file");
    if scene.site.plinth(&format!("kms lift {veto} --secret-file {}", wrong.display())).await.is_ok() {
        scene.find(Oracle::Erasure, format!("{veto} is lifted with a wrong secret"));
    }
}

/// Returns the order that a command is about to give, once no request for its keys is under way.
async fn order(actor: &Actor, bucket: &Bucket, entries: Vec<Rc<Entry>>) -> Order {
    let rings = steal_rings(&actor.scene).await.unwrap_or_default();
    let mut contents = Vec::new();
    for entry in entries {
        drop(entry.turn.lock().await);
        contents.push((entry.clone(), certain_contents(&entry, actor.scene.now_ms())));
    }
    let stolen = rings.iter().find(|ring| ring.bucket == bucket.name).cloned();
    // An erasure names no bucket that was deleted before it, and claims nothing of its KEK.
    let is_of_clone = |ring: &KekRing| {
        ring.bucket != bucket.name && !ring.is_deleted && contents.iter().any(|(it, _)| it.bucket == ring.bucket)
    };
    let stolen_of_clones = rings.into_iter().filter(is_of_clone).collect();
    let now_ms = actor.scene.now_ms();
    Order {
        id: Default::default(),
        bucket: bucket.name.clone(),
        contents,
        stolen,
        stolen_of_clones,
        ordered_ms: now_ms,
        accepted_ms: now_ms,
    }
}

/// Shreds a bucket, which may have snapshots or be a clone. Meanwhile somebody does something that must stop the shred.
pub(super) async fn shred(actor: &Actor) {
    let Actor { scene, dice, .. } = actor;
    let is_doomed = |it: &Rc<Bucket>| match it.name.starts_with("doomed") {
        true => it.kind == Kind::Versioned || dice.one_in(2),
        false => (it.name == MIXED || it.kind == Kind::Clone) && dice.one_in(2),
    };
    let Some(bucket) = dice.choose(&Vec::from_iter(scene.shadow.open().into_iter().filter(is_doomed))) else { return };
    bucket.standing.set(Standing::Shredding);
    let order = order(actor, &bucket, bucket.entries("")).await;
    let name = &bucket.name;
    let mut rings = steal_whole_rings(scene).await;
    rings.retain(|ring| ring.bucket == *name);
    let shred = async {
        let line = format!("shred bucket {name} --confirm {name} --erasure-request --reason drawn");
        let id = match actor.give(&line).await {
            Told::Done(shred) => shred.json["id"].clone(),
            Told::Refused(_) => return true,
            Told::Doubt => return false,
        };
        let (order, watched) = (Order { id: id.clone(), ..order }, scene.clone());
        actor.orders.shreds.borrow_mut().push(order.clone());
        tokio::task::spawn_local(async move { watch_shred(&watched, &order).await });
        meddle(actor, &bucket, id.as_str().unwrap_or_default()).await
    };
    let (is_off, ()) = tokio::join!(shred, demand_kept(actor, &rings, 3.0, "the 72 hours of its shred are over"));
    // A recovery may forget a cancellation.
    if is_off && !scene.plan.has(Feature::RaftRecover) {
        bucket.standing.set(Standing::Open);
    }
}

/// Cancels a shred, locks a version or makes a snapshot: while the shred waits, or at the moment of one of its steps. Returns
/// whether it is cancelled.
async fn meddle(actor: &Actor, bucket: &Rc<Bucket>, id: &str) -> bool {
    let Actor { scene, dice, .. } = actor;
    tokio::time::sleep(dice.seconds(0..10)).await;
    for _ in 0..dice.pick([0, 0, 1, 2]) {
        scene.await_entry(Feature::Shreds).await;
    }
    let has_object = |entry: &Rc<Entry>| entry.is_versioned && !certain_contents(entry, scene.now_ms()).is_empty();
    let entry = dice.choose(&Vec::from_iter(bucket.entries("k/").into_iter().filter(has_object)));
    match (dice.below(6), entry) {
        (0, _) => {
            let line = format!("shred cancel {id} --reason drawn");
            return matches!(actor.give(&line).await, Told::Done(_));
        }
        (1 | 2, Some(entry)) => {
            let _turn = entry.turn.lock().await;
            Writer { scene, dice, entry: &entry }.hold(true).await;
        }
        (3, Some(entry)) => {
            let is_retained = Writer { scene, dice, entry: &entry }.retain(RUN_OUTLASTING_MS).await;
            if is_retained {
                actor.orders.retained.borrow_mut().push(bucket.name.clone());
            }
        }
        (4, Some(_)) => super::buckets::snapshot_of(actor, bucket).await,
        _ => {}
    }
    false
}

/// Erases a key or a prefix. Clients don't write those keys any more.
pub(super) async fn erase(actor: &Actor) {
    let Actor { scene, dice, .. } = actor;
    let (option, prefix) =
        dice.pick([("--prefix", "people/an/"), ("--key", "people/binh/1"), ("--key", "people/chi/1")]);
    let is_source =
        |it: &Rc<Bucket>| !matches!(it.kind, Kind::Snapshot | Kind::Clone) && !it.entries(prefix).is_empty();
    let sources = Vec::from_iter(scene.shadow.open().into_iter().filter(is_source));
    // Most rules of erasures are about versions, locks and snapshots.
    let kept = sources.iter().find(|it| it.kind == Kind::Versioned && !dice.one_in(3)).cloned();
    let Some(bucket) = kept.or_else(|| dice.choose(&sources)) else { return };
    let is_fresh = |it: &Rc<Entry>| it.is_versioned && it.erased_ms.get().is_none() && dice.one_in(3);
    if let Some(entry) = dice.choose(&bucket.entries(prefix)).filter(is_fresh) {
        let _turn = entry.turn.lock().await;
        Writer { scene, dice, entry: &entry }.hold(true).await;
    }
    let is_clone = |it: &Rc<Bucket>| it.kind == Kind::Clone && it.source.as_ref() == Some(&bucket.name);
    let clones = scene.shadow.all().into_iter().filter(is_clone);
    let entries = clones.chain([bucket.clone()]).flat_map(|it| it.entries(prefix));
    let entries = Vec::from_iter(entries.filter(|entry| option == "--prefix" || entry.key == prefix));
    if !data::narrow_down(scene, &entries).await {
        return;
    }
    entries.iter().for_each(|entry| entry.erased_ms.set(entry.erased_ms.get().or(Some(scene.now_ms()))));
    actor.orders.erasures_begun.update(|count| count + 1);
    let order = order(actor, &bucket, entries.clone()).await;
    for entry in &entries {
        scene.count_freed(entry.history.borrow_mut().bytes_max(scene.now_ms()));
        entry.begin_erasure(scene.now_ms());
    }
    let name = &bucket.name;
    if let Told::Done(erasure) =
        actor.give(&format!("erasure start {name} {option} {prefix} --confirm {name} --reason drawn")).await
    {
        let order = Order { id: erasure.json["id"].clone(), accepted_ms: scene.now_ms(), ..order };
        actor.orders.erasures.borrow_mut().push(order.clone());
        let (watched, orders) = (scene.clone(), actor.orders.clone());
        tokio::task::spawn_local(async move { watch_erasure(&watched, &orders, &order).await });
        try_to_revive(actor, &bucket).await;
    }
}

/// Tries one of the ways by which erased objects could come back.
async fn try_to_revive(actor: &Actor, bucket: &Bucket) {
    let Actor { scene, dice, .. } = actor;
    tokio::time::sleep(dice.seconds(0..10)).await;
    let ways = [Feature::Snapshots, Feature::RecoveryToTime, Feature::Restores];
    match dice.choose(&Vec::from_iter(ways.into_iter().filter(|it| scene.plan.has(*it) && scene.is_active.get()))) {
        Some(Feature::Snapshots) => super::buckets::clone_of(actor, Some(&bucket.name)).await,
        Some(Feature::RecoveryToTime) => super::buckets::recover_prefix(actor, "people/").await,
        Some(_) => super::backups::restore_one_of(actor, &[&bucket.name]).await,
        None => {}
    }
}
