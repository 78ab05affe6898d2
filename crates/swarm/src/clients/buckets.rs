//! The buckets of a run, and the objects that fill its disks.

use super::requests::Writer;
use crate::dice::Dice;
use crate::feature::Feature;
use crate::names::{BALLAST, CUSTOMER_KEY, KEPT, LAKE, MIXED, PLAIN};
use crate::objects::REQUESTS_AT_ONCE;
use crate::plan::DAY;
use crate::s3::Request;
use crate::scene::Scene;
use crate::shadow::{Bucket, Kind, Standing};
use futures_util::{StreamExt, stream};
use std::ops::Range;
use std::rc::Rc;

/// The sizes of ballast that packs take, and of the rest.
pub(crate) const SMALL_BYTES: Range<u64> = 5_000..60_000;
pub(crate) const LARGE_BYTES: Range<u64> = 270_000..520_000;
/// The part of the ballast that is small objects, in percent: in runs with packs, and in the others.
const SMALL_PERCENT: (u64, u64) = (40, 4);

/// Returns the request that sets a bucket's lifecycle rules: expiry if the plan has it, and perhaps a transition.
pub(crate) fn lifecycle_request(scene: &Scene, bucket: &str, has_transition: bool) -> Request {
    let rule = |prefix: &str, actions: &str| {
        format!(
            "<Rule><ID>{prefix}.</ID><Status>Enabled</Status><Filter><Prefix>{prefix}</Prefix></Filter>{actions}</Rule>"
        )
    };
    let expiry = "<Expiration><Days>1</Days></Expiration>\
        <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>\
        <AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>";
    let transition = "<Transition><Days>0</Days><StorageClass>STANDARD_IA</StorageClass></Transition>\
        <NoncurrentVersionTransition><NoncurrentDays>0</NoncurrentDays><StorageClass>STANDARD_IA</StorageClass></NoncurrentVersionTransition>";
    let mut rules = String::new();
    rules.extend(scene.plan.has(Feature::Expiry).then(|| rule("tmp/", expiry)));
    rules.extend(has_transition.then(|| rule("", transition)));
    let request = Request::new("PUT", format!("/{bucket}?lifecycle"));
    request.body(format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>")).with_md5()
}

/// Enables or suspends the versioning of the one bucket that changes it.
pub(crate) async fn set_versioning(scene: &Scene, status: &str) {
    let body = format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
    scene.site.s3_insisting(&Request::new("PUT", format!("/{MIXED}?versioning")).body(body).with_md5()).await;
}

/// Creates the buckets that the plan's features need, and fills the disks.
pub(crate) async fn set_up(scene: &Scene, dice: &Dice) -> Result<(), String> {
    let has = |feature| scene.plan.has(feature);
    let mut wanted = vec![(PLAIN, Kind::Plain)];
    wanted.extend(has(Feature::Versions).then_some((KEPT, Kind::Versioned)));
    wanted.extend(has(Feature::Appends).then_some((LAKE, Kind::Atomic)));
    wanted.extend(has(Feature::Snapshots).then_some((MIXED, Kind::Plain)));
    if has(Feature::Shreds) {
        wanted.extend([("doomed-1", Kind::Plain), ("doomed-2", Kind::Versioned)]);
    }
    for (name, kind) in wanted {
        let bucket = create(scene, name, kind).await?;
        for entry in bucket.entries("") {
            let writer = Writer { scene, dice, entry: &entry };
            writer.put(writer.draw_size()).await;
            if dice.one_in(3) {
                let upload = writer.open_upload().await;
                scene.open_uploads.borrow_mut().extend(upload);
            }
        }
    }
    let room_bytes = scene.plan.room_bytes() * scene.plan.fill_percent / 100;
    let small_percent = if has(Feature::Packs) { SMALL_PERCENT.0 } else { SMALL_PERCENT.1 };
    let small_bytes = (room_bytes * small_percent / 100).min(scene.plan.room_bytes() / 4);
    load(scene, dice, small_bytes, SMALL_BYTES).await;
    load(scene, dice, room_bytes - small_bytes, LARGE_BYTES).await;
    Ok(())
}

async fn create(scene: &Scene, name: &str, kind: Kind) -> Result<Rc<Bucket>, String> {
    let bucket = scene.shadow.add(name, kind, None, scene.now_ms());
    let request = Request::new("PUT", format!("/{name}"));
    let mut requests = vec![match kind {
        Kind::Versioned => request.header("x-amz-bucket-object-lock-enabled", true),
        Kind::Atomic => request.header("x-plinth-bucket-scope", "atomic"),
        _ => request.header("x-amz-object-ownership", "ObjectWriter"),
    }];
    let has_expiry = scene.plan.has(Feature::Expiry) && [PLAIN, KEPT].contains(&name);
    requests.extend(has_expiry.then(|| lifecycle_request(scene, name, false)));
    let tags = "<Tagging><TagSet><Tag><Key>plinth:compression</Key><Value>zstd</Value></Tag></TagSet></Tagging>";
    requests
        .extend(scene.plan.compresses.then(|| Request::new("PUT", format!("/{name}?tagging")).body(tags).with_md5()));
    for request in requests {
        let answer = scene.site.s3_insisting(&request).await;
        if !answer.is_done() && !answer.text().contains("BucketAlreadyOwnedByYou") {
            return Err(format!("PUT {} got {}", request.target, answer.summary()));
        }
    }
    let mut keys = Vec::from_iter((0..5).map(|number| format!("k/{number}")));
    if scene.plan.has(Feature::Erasures) && [PLAIN, KEPT, LAKE].contains(&name) {
        // The last two are never erased, but their names begin like those that are.
        let people = ["an/1", "an/2", "binh/1", "chi/1", "anh/1", "binh/10"];
        keys.extend(people.map(|name| format!("people/{name}")));
    }
    keys.push(CUSTOMER_KEY.into());
    keys.iter().for_each(|key| drop(bucket.add_empty(key, None)));
    for key in ["tmp/1", "tmp/2", "tmp/3"].into_iter().filter(|_| has_expiry) {
        bucket.add_empty(key, Some(DAY.as_millis() as u64));
    }
    bucket.made_ms.set((bucket.made_ms.get().0, scene.now_ms()));
    bucket.standing.set(Standing::Open);
    Ok(bucket)
}

/// Writes new objects of the ballast that take about so many bytes on the disks.
pub(crate) async fn load(scene: &Scene, dice: &Dice, stored_bytes: u64, sizes: Range<u64>) {
    let bucket = scene.shadow.get(PLAIN).expect("every run has this bucket");
    let mut entries = Vec::new();
    let mut planned_bytes = 0;
    while planned_bytes < stored_bytes {
        let size = dice.within(sizes.clone());
        planned_bytes += crate::plan::stored_bytes(scene.plan.shape.code, size);
        entries.push((bucket.add_empty(&format!("{BALLAST}{:08x}", dice.draw() as u32), None), size));
    }
    let put = async |(entry, size): (Rc<_>, u64)| {
        let writer = Writer { scene, dice, entry: &entry };
        let _turn = writer.entry.turn.lock().await;
        writer.put(size as usize).await;
    };
    stream::iter(entries).for_each_concurrent(REQUESTS_AT_ONCE, put).await;
}

/// Deletes one in so many objects of the ballast.
pub(crate) async fn delete_ballast(scene: &Scene, dice: &Dice, one_in: u64) {
    for entry in
        scene.shadow.get(PLAIN).iter().flat_map(|bucket| bucket.entries(BALLAST)).filter(|_| dice.one_in(one_in))
    {
        let _turn = entry.turn.lock().await;
        Writer { scene, dice, entry: &entry }.delete().await;
    }
}
