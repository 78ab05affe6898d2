//! The oracle of a way out: once the faults are healed and the advice is followed, background work ends and the status is OK.
//! When everything is then deleted, the disks become empty, which accounts for every used byte.

use crate::advice::Advisor;
use crate::agents::Agents;
use crate::commands::{Printed, text};
use crate::findings::Oracle;
use crate::plan::{CONDEMNED, WRITER_AGE};
use crate::scene::Scene;
use std::time::Duration;
use tokio::time::Instant;

/// How long background work may go on after the last fault.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(400);
/// Pause between two looks at the cluster.
const LOOK_EVERY: Duration = Duration::from_secs(4);

/// Returns the reasons of a status, and the work that it shows.
fn unsettled(status: &Printed) -> Vec<String> {
    let reasons = status
        .list("reasons")
        .iter()
        .map(|it| format!("{} {} (next: {})", text(it, "code"), text(it, "text"), text(it, "next")));
    let counts = ["owed_stripes", "lost_stripes", "away_stripes", "narrow_objects"].into_iter();
    reasons
        .chain(counts.filter(|name| status.json[name] != 0).map(|name| format!("{name} is {}", status.json[name])))
        .collect()
}

/// Returns the jobs, shreds and erasures that have not ended. The daily jobs begin again and again, and don't count.
async fn unfinished(scene: &Scene, since_ms: u64) -> Vec<String> {
    let mut left = Vec::new();
    let lists = [
        ("job list", &["queued", "running", "paused"][..]),
        ("shred list", &["waiting", "checking", "destroying", "evicting"]),
        ("erasure list", &["DELETING", "DESTROYING KEYS"]),
    ];
    for (line, states) in lists {
        let Ok(list) = scene.site.plinth(line).await else { return vec![format!("{line} fails")] };
        let is_new = |it: &serde_json::Value| *text(&it["created"], "at") > *crate::s3::date_text(since_ms);
        let is_daily = |it: &serde_json::Value| ["lifecycle", "pack"].contains(&text(it, "job")) && is_new(it);
        let items =
            list.list("items").iter().filter(|it| states.contains(&text(it, "state")) && it["standing"] != true);
        left.extend(items.filter(|it| !is_daily(it)).map(|it| format!("{line} has {it}")));
    }
    left
}

/// Follows the advice of the cluster until it is healthy and idle. Returns its status then.
pub(crate) async fn settle(scene: &Scene, agents: &Agents) -> Option<Printed> {
    let (end, began_ms) = (Instant::now() + SETTLE_TIME_MAX, scene.now_ms());
    let advisor = Advisor::new(scene, agents);
    if scene.forgotten_ms.get().is_some() {
        advisor.repeat_forgotten().await;
    }
    let mut left = Vec::new();
    while Instant::now() < end {
        match scene.site.plinth("status").await {
            Ok(status) => {
                left = unsettled(&status);
                if left.is_empty() {
                    left = unfinished(scene, began_ms).await;
                }
                if left.is_empty() {
                    return Some(status);
                }
                advisor.follow(&status).await;
            }
            Err(error) => left = vec![format!("status fails: {error}")],
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    let text = format!("{SETTLE_TIME_MAX:?} after the last fault, and with all advice followed: {}", left.join("; "));
    scene.find(Oracle::WayOut, text);
    None
}

/// Says what the disks in service still have. Nobody cleans a disk that was declared lost.
async fn leftovers(scene: &Scene) -> Option<String> {
    let Ok(disks) = scene.site.plinth("disk list").await else { return Some("disk list fails".into()) };
    let is_given_up = |id: String| {
        disks.list("items").iter().any(|disk| disk["id"] == id && ["FAILED", "RETIRED"].contains(&text(disk, "state")))
    };
    let mut stored = scene.site.with_world(|world| world.stored_fragments()).await;
    stored.retain(|(disk, _)| !is_given_up(disk.to_string()));
    stored
        .first()
        .map(|(disk, fragment)| format!("the disks keep {} fragments, such as {fragment} on {disk}", stored.len()))
}

/// Deletes all objects, snapshots and buckets, and demands that no fragment is left after a census.
pub(crate) async fn empty(scene: &Scene) {
    let site = &scene.site;
    let (began, end) = (Instant::now(), Instant::now() + SETTLE_TIME_MAX);
    let (mut left, mut next_census) = (String::new(), began + WRITER_AGE);
    while Instant::now() < end {
        left = match crate::advice::remove_buckets(scene, |_| true).await {
            Err(refusal) => refusal,
            Ok(()) => match leftovers(scene).await {
                Some(leftovers) => leftovers,
                None => return,
            },
        };
        if Instant::now() >= next_census {
            // A pack goes with its last object, unless a recovery has lost the word of that.
            if scene.forgotten_ms.get().is_some() {
                let _ = site.plinth("job start pack --rewrite").await;
                // A deleted bucket's id is free again only once its KEK is destroyed.
                let _ = site.plinth("bucket rediscover").await;
            }
            let _ = site.plinth("census run --wait --any-orphans").await;
            next_census = Instant::now() + CONDEMNED + WRITER_AGE;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    let _ = site.plinth("gc status").await;
    scene.find(Oracle::WayOut, format!("{SETTLE_TIME_MAX:?} after the operator began to delete everything, {left}"));
}
