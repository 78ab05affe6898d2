//! The objects that the cluster names as lost.

use crate::commands::text;
use crate::scene::Scene;
use crate::shadow::{Bucket, Entry};
use std::collections::BTreeSet;
use std::rc::Rc;

/// Returns what `repair queue --below 0` names; none if it can't tell.
pub(crate) async fn lost_objects(scene: &Scene) -> Option<BTreeSet<String>> {
    let queue = scene.site.insist("repair queue --below 0").await.ok()?;
    let names = queue.list("items").iter().map(|item| text(item, "object").to_owned());
    (queue.json["stripes"]["complete"] == true).then(|| names.collect())
}

/// Returns the keys with one of these paths, and those of snapshots and clones that may share their stripes.
pub(crate) fn entries_of(scene: &Scene, paths: &BTreeSet<String>) -> Vec<Rc<Entry>> {
    let is_named = |bucket: &Bucket, entry: &Entry| {
        paths.contains(&entry.path())
            || bucket.source.as_ref().is_some_and(|it| paths.contains(&format!("{it}/{}", entry.key)))
    };
    let buckets = scene.shadow.all().into_iter();
    buckets.flat_map(|bucket| bucket.entries("").into_iter().filter(move |entry| is_named(&bucket, entry))).collect()
}

/// Returns whether a key, or one whose stripes it may share, has one of these paths.
pub(crate) fn is_named(scene: &Scene, paths: &BTreeSet<String>, path: &str) -> bool {
    entries_of(scene, paths).iter().any(|entry| entry.path() == path)
}
