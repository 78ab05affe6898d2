//! Hides unsent commits and removes unsent delete markers, by the commands that the cluster's feature level has.

use super::versions::{Bucket, Version};
use crate::bucket_scan::META_TIMEOUT;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Command, DeleteObject, ErasureCommand, ObjectCommand, Outcome, RefusalKind};
use plinth_protocol::replication::{CopyEnd, CopyResult, Origin, Replica};
use plinth_protocol::site::keys::{HIDING_LOCATION, KeyAction, KeyResult, KeyStep};
use plinth_protocol::site::state::{SiteReport, unsent_name};
use plinth_protocol::{Failure, FailureKind, HybridTime, VersionId};
use tokio::time::Instant;

/// Versions that are hidden or removed at a time. Their names must fit into a report.
const VERSIONS_AT_A_TIME: usize = 64;

/// An unsent commit that must not stay current.
#[derive(Debug)]
pub(super) struct Loser<'a> {
    pub version: &'a Version,
    /// The newest version of its key that the active site has.
    pub winner: Option<&'a Version>,
    /// The commit is placed before this time in its key's history, so that the active site's versions win whatever the
    /// clocks say.
    pub below: HybridTime,
}

fn count_blocked(results: &[KeyResult]) -> u64 {
    results.iter().filter(|result| **result != KeyResult::Done).count() as u64
}

/// Adds versions to the list that `plinth site status --keys` shows. The list ends with its pair.
async fn report(bucket: Bucket<'_>, versions: &[&Version]) -> Result<(), Failure> {
    if versions.is_empty() || !bucket.is_paired {
        return Ok(());
    }
    let name = |it: &&Version| unsent_name(&bucket.row.name, &it.key, it.id, it.marker);
    bucket.client.report_site(SiteReport::Unsent(versions.iter().map(name).collect())).await
}

/// Hides losing commits. Returns how many of them can't be moved.
pub(super) async fn hide(bucket: Bucket<'_>, losers: &[Loser<'_>]) -> Result<u64, Failure> {
    let mut blocked = 0;
    for some in losers.chunks(VERSIONS_AT_A_TIME) {
        let versions = Vec::from_iter(some.iter().map(|it| it.version));
        if bucket.client.checks_site_keys() {
            // List the commits first: after a crash or a change of role, no later pass would find a hidden one again.
            report(bucket, &versions).await?;
            let step = |it: &Loser<'_>| KeyStep {
                key: it.version.key.clone(),
                action: KeyAction::Hide((it.version.id, it.below)),
            };
            blocked += count_blocked(&bucket.take_steps(some.iter().map(step).collect()).await?);
        } else {
            let results = hide_with_markers(bucket, some).await?;
            blocked += count_blocked(&results);
            let hidden = versions.into_iter().zip(results).filter(|(_, result)| *result == KeyResult::Done);
            report(bucket, &Vec::from_iter(hidden.map(|(version, _)| version))).await?;
        }
    }
    Ok(blocked)
}

/// Hides commits below feature level 20, where versions can't be moved. A commit whose key the active site lacks gets a
/// delete marker. A commit that is newer than the active site's version of its key can't be hidden, and is blocked.
async fn hide_with_markers(bucket: Bucket<'_>, losers: &[Loser<'_>]) -> Result<Vec<KeyResult>, Failure> {
    let mut results = Vec::new();
    for Loser { version, winner, .. } in losers {
        if winner.is_some_and(|winner| winner.modified < version.modified) {
            results.push(KeyResult::Blocked);
            continue;
        }
        if winner.is_none() {
            // The marker is written as a replica, so that it is placed by the given time and is not sent to the peer.
            let replica = Replica {
                version: VersionId(!(version.id.0 ^ u128::from(version.modified.0))),
                origin: Origin { time: version.modified.next(), location: HIDING_LOCATION.into() },
                // The bucket's own generation may be above the pair's fence.
                generation: u64::MAX,
                changed: Default::default(),
                here: String::new(),
                bypass: false,
                announces: true,
                is_from_outside: false,
                offset_ms: None,
            };
            let marker = DeleteObject { replica: Some(Box::new(replica)), ..deletion(bucket, version, None) };
            if !commit(bucket, version, ObjectCommand::DeleteObject(marker).into()).await? {
                results.push(KeyResult::Blocked);
                continue;
            }
        }
        results.push(KeyResult::Done);
        let key = version.key.clone();
        let discarded = CopyResult { key, version: version.id, changed: Default::default(), end: CopyEnd::Discarded };
        let group = bucket.client.group_of(bucket.row.bucket, &version.key);
        for queue in bucket.queues().filter(|queue| queue.group == group) {
            queue.report(vec![discarded.clone()]).await?;
        }
    }
    Ok(results)
}

/// Removes unsent delete markers. Returns how many of them a snapshot needs.
pub(super) async fn remove(bucket: Bucket<'_>, markers: &[&Version]) -> Result<u64, Failure> {
    let mut blocked = 0;
    for some in markers.chunks(VERSIONS_AT_A_TIME) {
        // Report the markers first, because after a crash a removed marker could not be found again.
        report(bucket, some).await?;
        if bucket.client.map().has(Feature::Rewinds) {
            let step = |it: &&Version| KeyStep { key: it.key.clone(), action: KeyAction::RemoveMarker(it.id) };
            blocked += count_blocked(&bucket.take_steps(some.iter().map(step).collect()).await?);
            continue;
        }
        for marker in some {
            let erase = ErasureCommand::EraseVersion(deletion(bucket, marker, Some(marker.id)));
            blocked += u64::from(!commit(bucket, marker, erase.into()).await?);
        }
    }
    Ok(blocked)
}

fn deletion(bucket: Bucket<'_>, of: &Version, version: Option<VersionId>) -> DeleteObject {
    let bucket = bucket.row.bucket;
    DeleteObject { bucket, key: of.key.clone(), expectation: None, version, bypass: false, replica: None }
}

/// Commits a change of a version's key. Returns false if the change is refused because a snapshot needs the version.
async fn commit(bucket: Bucket<'_>, of: &Version, command: Command) -> Result<bool, Failure> {
    let Bucket { client, row, .. } = bucket;
    match client.mutate(client.group_of(row.bucket, &of.key), command, None, Instant::now() + META_TIMEOUT).await? {
        Outcome::Refused(refusal) if refusal.kind == RefusalKind::VersionInUse => Ok(false),
        Outcome::Refused(refusal) => {
            Err(Failure::new(FailureKind::Conflict, format!("{}: {}", row.name, refusal.text)))
        }
        _ => Ok(true),
    }
}
