//! The operator's steps on encryption keys: re-encryption, rotation, vetoes, shreds and erasures.

use super::actor::{Actor, Told};
use crate::clients::Writer;

use crate::commands::text;
use crate::findings::Oracle;
use crate::oracle::erasure::{Order, certain_contents, opens, steal_rings};
use crate::shadow::{Bucket, Entry, Kind, Standing};
use plinth_protocol::keys::encryption::KekRing;
use std::rc::Rc;

pub(super) async fn reencrypt(actor: &Actor) {
    let bucket = actor.dice.choose(&actor.scene.shadow.open()).filter(|_| actor.dice.one_in(4));
    let bucket = bucket.map(|bucket| format!("--bucket {}", bucket.name)).unwrap_or_default();
    let new_keys = if actor.scene.plan.writes_plaintext && actor.dice.one_in(2) { "" } else { "--new-keys" };
    actor.give(&format!("job start encrypt {new_keys} {bucket}")).await;
}

pub(super) async fn rotate(actor: &Actor) {
    let bucket = actor.dice.choose(&actor.scene.shadow.open()).filter(|_| actor.dice.one_in(3));
    actor.give(&format!("rekey {}", bucket.map_or("--all".into(), |bucket| format!("--bucket {}", bucket.name)))).await;
}

/// Holds the destruction of all keys for a while, and demands that none is destroyed that was not being destroyed before.
pub(super) async fn veto(actor: &Actor) {
    let scene = &actor.scene;
    let (name, forgotten) = (format!("veto-{}", actor.number), scene.forgotten_ms.get());
    let file = format!("--secret-file {}", scene.folder.path().join(&name).display());
    if let Told::Done(_) = actor.give(&format!("kms veto {name} --all --reason drawn {file}")).await {
        let rings = steal_rings(scene).await.unwrap_or_default();
        let shreds = scene.site.plinth("shred list").await.ok();
        tokio::time::sleep(actor.dice.seconds(10..40)).await;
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

/// Returns the order that a command is about to give, once no request for its keys is under way.
async fn order(actor: &Actor, bucket: &Bucket, entries: Vec<Rc<Entry>>) -> Order {
    let rings = steal_rings(&actor.scene).await.unwrap_or_default();
    let mut contents = Vec::new();
    for entry in entries {
        drop(entry.turn.lock().await);
        contents.push((entry.clone(), certain_contents(&entry, actor.scene.now_ms())));
    }
    let stolen = rings.into_iter().find(|ring| ring.bucket == bucket.name);
    let now_ms = actor.scene.now_ms();
    Order {
        id: Default::default(),
        bucket: bucket.name.clone(),
        contents,
        stolen,
        ordered_ms: now_ms,
        accepted_ms: now_ms,
    }
}

/// Shreds a bucket. Sometimes the shred is cancelled, or a client places a legal hold while it waits.
pub(super) async fn shred(actor: &Actor) {
    let Actor { scene, dice, .. } = actor;
    let doomed = Vec::from_iter(scene.shadow.open().into_iter().filter(|bucket| bucket.name.starts_with("doomed")));
    let Some(bucket) = dice.choose(&doomed) else { return };
    bucket.standing.set(Standing::Shredding);
    let order = order(actor, &bucket, bucket.entries("")).await;
    let name = &bucket.name;
    let Told::Done(shred) =
        actor.give(&format!("shred bucket {name} --confirm {name} --erasure-request --reason drawn")).await
    else {
        return;
    };
    actor.orders.shreds.borrow_mut().push(Order { id: shred.json["id"].clone(), ..order });
    tokio::time::sleep(dice.seconds(0..14)).await;
    if dice.one_in(4) {
        actor.give(&format!("shred cancel {} --reason drawn", text(&shred.json, "id"))).await;
    } else if let Some(entry) = dice.choose(&bucket.entries("")).filter(|entry| entry.is_versioned) {
        let _turn = entry.turn.lock().await;
        Writer { scene, dice, entry: &entry }.hold(true).await;
    }
}

/// Erases a key or a prefix. Clients don't write those keys any more.
pub(super) async fn erase(actor: &Actor) {
    let Actor { scene, dice, .. } = actor;
    let (option, prefix) =
        dice.pick([("--prefix", "people/an/"), ("--key", "people/binh/1"), ("--key", "people/chi/1")]);
    let is_source =
        |it: &Rc<Bucket>| !matches!(it.kind, Kind::Snapshot | Kind::Clone) && !it.entries(prefix).is_empty();
    let Some(bucket) = dice.choose(&Vec::from_iter(scene.shadow.open().into_iter().filter(is_source))) else { return };
    let clones = scene.shadow.open_of(Kind::Clone).into_iter().filter(|it| it.source.as_ref() == Some(&bucket.name));
    let entries = Vec::from_iter(clones.chain([bucket.clone()]).flat_map(|it| it.entries(prefix)));
    entries.iter().for_each(|entry| entry.erased_ms.set(entry.erased_ms.get().or(Some(scene.now_ms()))));
    let order = order(actor, &bucket, entries.clone()).await;
    for entry in &entries {
        scene.count_freed(entry.history.borrow_mut().bytes_max(scene.now_ms()));
        entry.begin_erasure(scene.now_ms());
    }
    let name = &bucket.name;
    if let Told::Done(erasure) =
        actor.give(&format!("erasure start {name} {option} {prefix} --confirm {name} --reason drawn")).await
    {
        actor.orders.erasures.borrow_mut().push(Order {
            id: erasure.json["id"].clone(),
            accepted_ms: scene.now_ms(),
            ..order
        });
    }
}
