//! The oracle of erasure: after an erasure or a shred, and the purge that it asks for, neither the cluster, nor a restore, nor
//! a surviving key yields the bytes. It also demands that no key is destroyed under a lock or a veto.

use crate::agents::Agents;
use crate::commands::text;
use crate::feature::Feature;
use crate::findings::Oracle;
use crate::s3::Request;
use crate::scene::{Scene, Upload};
use crate::shadow::key::Content;
use crate::shadow::{Entry, Kind, Standing};
use crate::site::Site;
use plinth_iam::kms::Kms;
use plinth_protocol::keys::encryption::{KekRing, KekScope, KekVersion};
use plinth_protocol::keys::rotation::KeyTarget;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Pause between two looks at an erasure or a shred.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// An erasure or a shred that the cluster has accepted.
#[derive(Clone)]
pub(crate) struct Order {
    /// Its id, as the commands print it.
    pub(crate) id: Value,
    pub(crate) bucket: String,
    /// The objects that must go, each with its key.
    pub(crate) contents: Vec<(Rc<Entry>, BTreeSet<Content>)>,
    /// The bucket's KEKs before the order, as a thief of the metadata has them.
    pub(crate) stolen: Option<KekRing>,
    /// Those of the clones that it covers.
    pub(crate) stolen_of_clones: Vec<KekRing>,
    /// When its command was given, and when that had answered.
    pub(crate) ordered_ms: u64,
    pub(crate) accepted_ms: u64,
}

/// All orders of a run.
#[derive(Default)]
pub(crate) struct Orders {
    pub(crate) erasures: RefCell<Vec<Order>>,
    /// How many erasures were ordered, including those without an answer.
    pub(crate) erasures_begun: Cell<usize>,
    pub(crate) shreds: RefCell<Vec<Order>>,
    /// The buckets in which a version has got a retention that outlasts the run.
    pub(crate) retained: RefCell<Vec<String>>,
}

/// Objects of a key that no restore may yield.
#[derive(Clone)]
pub(crate) struct Banned {
    pub(crate) entry: Rc<Entry>,
    contents: BTreeSet<Content>,
    /// Whether a lock or a snapshot has kept them, so that they may come back under a delete marker.
    may_be_hidden: bool,
}

pub(crate) type Forbidden = Vec<Banned>;

impl Banned {
    /// Returns whether a site yields one of them.
    pub(crate) async fn is_yielded(&self, site: &Site) -> bool {
        let Banned { entry, contents, may_be_hidden } = self;
        let seen =
            site.fetch(&entry.bucket, &entry.key, entry.is_versioned && !may_be_hidden).await.unwrap_or_default();
        seen.iter().any(|seen| seen.content.is_some_and(|content| contents.contains(&content)))
    }
}

/// Returns those that a restore must not yield even if it asks for erased versions.
pub(crate) fn without_kept(forbidden: &Forbidden) -> Forbidden {
    forbidden.iter().filter(|banned| !banned.may_be_hidden).cloned().collect()
}

/// Returns the objects that a key has in every state that it can be in.
pub(crate) fn certain_contents(entry: &Entry, now_ms: u64) -> BTreeSet<Content> {
    let stacks = entry.history.borrow_mut().stacks(now_ms);
    let contents = stacks.iter().map(|stack| BTreeSet::from_iter(stack.iter().filter_map(|version| version.content)));
    contents.reduce(|one, other| &one & &other).unwrap_or_default()
}

/// Returns the KEKs of all buckets, as somebody has them who reads the metadata.
pub(crate) async fn steal_rings(scene: &Scene) -> Option<Vec<KekRing>> {
    plinth_keys::queries::rings(&scene.site.operator_client().await.ok()?, &KeyTarget::All).await.ok()
}

/// Returns whether the KMS still opens a KEK version.
pub(crate) async fn opens(scene: &Scene, version: &KekVersion) -> bool {
    let kms = scene.site.with_world(|world| world.kms.clone()).await;
    kms.unwrap_key(&version.kms_key.name, &version.wrapped).await.is_ok()
}

/// Returns whether a site yields one of these objects under a key.
async fn yields(site: &Site, entry: &Rc<Entry>, contents: &BTreeSet<Content>) -> bool {
    Banned { entry: entry.clone(), contents: contents.clone(), may_be_hidden: false }.is_yielded(site).await
}

async fn demand_destroyed(scene: &Scene, order: &Order, what: &str) {
    let rings = order.stolen.iter().chain(&order.stolen_of_clones);
    for (ring, version) in rings.flat_map(|ring| ring.versions.iter().map(move |version| (ring, version))) {
        if opens(scene, version).await {
            let text = format!(
                "{what} says that its keys are destroyed, but the KMS opens version {} of {}",
                version.number, ring.bucket
            );
            scene.find(Oracle::Erasure, text);
        }
    }
}

/// Demands that no bucket has the erased objects which was cloned after the erasure's start.
async fn demand_no_later_clone(scene: &Scene, order: &Order, what: &str) {
    let clones = scene.shadow.open_of(Kind::Clone).into_iter().filter(|it| it.source.as_ref() == Some(&order.bucket));
    for clone in clones.filter(|it| it.made_ms.get().0 > order.accepted_ms) {
        for (erased, contents) in &order.contents {
            let Some(entry) = clone.entry(&erased.key) else { continue };
            if yields(&scene.site, &entry, contents).await {
                let text = format!("{} was cloned after {what}, and has what that has erased", entry.path());
                scene.find(Oracle::Erasure, text);
            }
        }
    }
}

/// Demands that an erasure names each bucket in which a plain GET still gets what it was to erase, and that it has hidden what it
/// has had to leave in its own buckets.
async fn demand_copies_named(scene: &Scene, order: &Order, what: &str, copies: &[&str]) {
    for (erased, contents) in order.contents.iter().filter(|(entry, _)| entry.bucket == order.bucket) {
        for bucket in scene.shadow.all() {
            let seen = scene.site.fetch(&bucket.name, &erased.key, false).await.unwrap_or_default();
            // A restore that has overlapped the erasure is named with the time of its start.
            let mut names = copies.iter().map(|copy| copy.split_once('@').map_or(*copy, |(name, _)| name));
            let is_named = names
                .any(|it| ["snapshot:", "restored:"].iter().any(|kind| it.strip_prefix(kind) == Some(&bucket.name)));
            if !is_named && seen.iter().any(|it| it.content.is_some_and(|content| contents.contains(&content))) {
                let text =
                    format!("{}/{} is readable after {what}, whose copies are {copies:?}", bucket.name, erased.key);
                scene.find(Oracle::Erasure, text);
            }
        }
    }
}

/// Returns the item of a list that an order has made. A recovery may have forgotten it, and given its id to another one.
fn item_of<'a>(scene: &Scene, items: &'a [Value], order: &Order) -> Option<&'a Value> {
    let is_forgotten =
        scene.forgotten_ms.get().is_some_and(|(from_ms, to_ms)| (from_ms..=to_ms).contains(&order.ordered_ms));
    items.iter().find(|item| item["id"] == order.id).filter(|_| !is_forgotten)
}

/// Returns how a list shows an order after a pause, and whether any erasure may be deleting. The item is `Null` while the
/// cluster does not answer. Returns none once the run has no more to say about it.
async fn look_at(scene: &Scene, list: &str, order: &Order) -> Option<(Value, bool)> {
    tokio::time::sleep(LOOK_EVERY).await;
    let listed = scene.site.plinth(list).await;
    if scene.logs.applied().is_cleaning_up || scene.forgotten_ms.get().is_some() {
        return None;
    }
    let Ok(listed) = listed else { return Some((Value::Null, true)) };
    let is_deleting = listed.list("items").iter().any(|item| item["state"] == "DELETING");
    Some((item_of(scene, listed.list("items"), order)?.clone(), is_deleting))
}

/// Follows an erasure, and judges its claim that the keys are destroyed as soon as it is made.
pub(crate) async fn watch_erasure(scene: &Scene, orders: &Orders, order: &Order) {
    let (mut has_ended, begun) = (scene.plan.has(Feature::RaftRecover), orders.erasures_begun.get());
    while let Some((erasure, is_deleting)) = look_at(scene, "erasure list", order).await {
        let is_last = begun == orders.erasures_begun.get() && begun == orders.erasures.borrow().len();
        if is_last && !is_deleting && !std::mem::replace(&mut has_ended, true) {
            order.contents.iter().for_each(|(entry, _)| entry.history.borrow_mut().end_erasure(scene.now_ms()));
        }
        if !erasure["deleted"].is_null() {
            order.contents.iter().for_each(|(entry, _)| entry.is_erased.set(true));
        }
        if !erasure["keys_destroyed"].is_null() {
            return demand_destroyed(scene, order, &format!("erasure {}", order.id)).await;
        }
    }
}

/// Demands that these keys have no current object. They were erased before a recovery to a time.
pub(crate) async fn demand_hidden(scene: &Scene, erased: &[Rc<Entry>]) {
    for entry in erased {
        let seen = scene.site.fetch(&entry.bucket, &entry.key, false).await.unwrap_or_default();
        if !seen.is_empty() && scene.forgotten_ms.get().is_none() {
            scene.find(Oracle::Erasure, format!("{} was erased, and is readable after a recovery", entry.path()));
        }
    }
}

/// Reads an object for as long as a shred runs, so that the gateway keeps its KEK. Once the shred is done, the bucket must
/// neither be read nor written.
pub(crate) async fn watch_shred(scene: &Scene, order: &Order) {
    let Some((entry, contents)) = order.contents.iter().find(|(_, contents)| !contents.is_empty()) else { return };
    while let Some((shred, _)) = look_at(scene, "shred list", order).await {
        let (state, is_readable) = (text(&shred, "state"), yields(&scene.site, entry, contents).await);
        if state == "done" {
            let write = Request::new("PUT", format!("/{}/late", entry.bucket)).body("late");
            if is_readable || scene.site.s3(&write).await.is_done() {
                scene.find(Oracle::Erasure, format!("shred {} is done, but {} still serves", order.id, entry.bucket));
            }
        }
        if ["done", "cancelled", "refused"].contains(&state) {
            return;
        }
    }
}

impl Orders {
    /// Opens the buckets again whose shreds were cancelled or refused, so that their data is judged.
    pub(crate) async fn reopen(&self, scene: &Scene) {
        let Ok(list) = scene.site.insist("shred list").await else { return };
        for bucket in scene.shadow.all().iter().filter(|bucket| bucket.standing.get() == Standing::Shredding) {
            let is_done = |shred: &Value| {
                text(&shred["buckets"][0], "name") == bucket.name
                    && !["cancelled", "refused"].contains(&text(shred, "state"))
            };
            if !list.list("items").iter().any(is_done) && scene.forgotten_ms.get().is_none() {
                bucket.standing.set(Standing::Open);
            }
        }
    }

    /// Demands that no upload could be completed whose part was sent before an erasure of its key.
    pub(crate) fn check_uploads(&self, scene: &Scene, completed: &[Upload]) {
        for order in self.erasures.borrow().iter() {
            let is_erased = |upload: &&Upload| {
                let has_key =
                    order.contents.iter().any(|(entry, _)| entry.bucket == upload.bucket && entry.key == upload.key);
                has_key && upload.sent_ms < order.ordered_ms
            };
            for Upload { bucket, key, .. } in completed.iter().filter(is_erased) {
                scene.find(Oracle::Erasure, format!("an upload of {bucket}/{key} has survived erasure {}", order.id));
            }
        }
    }

    /// Judges the erasures that have ended. Returns the objects that they have deleted.
    pub(crate) async fn check_erasures(&self, scene: &Scene, agents: &Agents) -> Forbidden {
        let Ok(list) = scene.site.insist("erasure list").await else { return Vec::new() };
        let (orders, mut forbidden) = (self.erasures.take(), Vec::new());
        for order in &orders {
            let Some(erasure) = item_of(scene, list.list("items"), order).filter(|it| !it["keys_destroyed"].is_null())
            else {
                continue;
            };
            let what = format!("erasure {}", order.id);
            let copies =
                Vec::from_iter(erasure["copies"].as_array().into_iter().flatten().map(|copy| text(copy, "name")));
            demand_destroyed(scene, order, &what).await;
            if agents.had_backup_before(order.ordered_ms)
                && erasure["versions"] != 0
                && !copies.iter().any(|it| it.starts_with("backup:"))
            {
                scene.find(
                    Oracle::Erasure,
                    format!("{what} does not name the backups that have its objects: {copies:?}"),
                );
            }
            demand_no_later_clone(scene, order, &what).await;
            demand_copies_named(scene, order, &what, &copies).await;
            if erasure["state"] == "COMPLETE" && !copies.is_empty() {
                scene.find(Oracle::Erasure, format!("{what} is complete, although it has the copies {copies:?}"));
            }
            for (entry, contents) in &order.contents {
                let is_named = copies.iter().any(|copy| copy.starts_with("version:") && copy.contains(&entry.key));
                let is_shared = copies.iter().any(|copy| copy.starts_with("snapshot:") || copy.starts_with("source:"));
                if !is_named && yields(&scene.site, entry, contents).await {
                    let text = format!("{} is readable after {what}, whose copies are {copies:?}", entry.path());
                    scene.find(Oracle::Erasure, text);
                } else {
                    let may_be_hidden = is_named || is_shared;
                    forbidden.push(Banned { entry: entry.clone(), contents: contents.clone(), may_be_hidden });
                }
            }
        }
        self.erasures.replace(orders);
        forbidden
    }

    /// Judges the shreds that are done. Returns their objects, and the KEKs that repositories must forget.
    pub(crate) async fn check_shreds(&self, scene: &Scene) -> (Forbidden, Vec<KekScope>) {
        let (mut forbidden, mut scopes) = (Vec::new(), Vec::new());
        let Ok(list) = scene.site.insist("shred list").await else { return (forbidden, scopes) };
        for order in self.shreds.take() {
            if item_of(scene, list.list("items"), &order).is_none_or(|shred| shred["state"] != "done") {
                continue;
            }
            let what = format!("shred {}", order.id);
            demand_destroyed(scene, &order, &what).await;
            if self.retained.borrow().contains(&order.bucket) && scene.forgotten_ms.get().is_none() {
                scene.find(Oracle::Erasure, format!("{what} has destroyed the keys of a version with a retention"));
            }
            for (entry, contents) in &order.contents {
                let stacks = entry.history.borrow_mut().stacks(scene.now_ms());
                if stacks.iter().all(|stack| stack.iter().any(|version| version.is_held)) && !entry.is_given_up.get() {
                    scene.find(
                        Oracle::Erasure,
                        format!("{what} has destroyed the keys of {}, which has a legal hold", entry.path()),
                    );
                }
                if yields(&scene.site, entry, contents).await {
                    scene.find(Oracle::Erasure, format!("{} is readable after {what}", entry.path()));
                }
            }
            scopes.extend(order.stolen.map(|ring| ring.scope));
            let ban = |(entry, contents)| Banned { entry, contents, may_be_hidden: false };
            forbidden.extend(order.contents.into_iter().map(ban));
        }
        (forbidden, scopes)
    }

    /// Demands that purged repositories have no KEK version that an erasure has destroyed, and confirms their copies.
    pub(crate) async fn confirm_purge(&self, scene: &Scene, agents: &Agents) {
        let Ok(list) = scene.site.insist("erasure list").await else { return };
        for order in self.erasures.take() {
            let Some(erasure) = item_of(scene, list.list("items"), &order).filter(|it| !it["keys_destroyed"].is_null())
            else {
                continue;
            };
            if let Some(KekRing { scope: KekScope::Bucket(id), versions, .. }) = &order.stolen {
                let files = versions.iter().flat_map(|version| agents.files(&format!("keks/{id}-{}-", version.number)));
                for file in files.take(1) {
                    scene.find(
                        Oracle::Erasure,
                        format!("a purged repository has {file}, which erasure {} has destroyed", order.id),
                    );
                }
            }
            let copies = erasure["copies"].as_array().into_iter().flatten().map(|copy| text(copy, "name"));
            for copy in copies.filter(|copy| copy.starts_with("backup:")) {
                let _ = scene.site.insist(&format!("erasure confirm {} {copy} --reason purged", order.id)).await;
            }
            let _ = scene.site.plinth(&format!("erasure verify {}", order.id)).await;
        }
    }
}
