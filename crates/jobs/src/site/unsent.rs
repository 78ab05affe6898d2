//! Settles the versions that a site had not sent when its peer took over.
//!
//! The peer has gone on without them. So a table's commit that it lacks must not stay current, nor a delete marker over a file
//! that its tables may still name. All other versions are sent after the failback.

use super::peer::Peer;
use super::progress;
use crate::bucket_scan::META_TIMEOUT;
use plinth_protocol::meta::{DeleteObject, ErasureCommand, ObjectCommand, Outcome};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::replication::{
    CATALOG_KEY, CopiesQuery, CopyChange, CopyEnd, CopyEntry, CopyQueue, CopyReport, CopyResult, Lane, Origin, Replica,
    is_table_commit,
};
use plinth_protocol::site::calls::{Likeness, VersionFacts};
use plinth_protocol::site::state::SiteReport;
use plinth_protocol::{Failure, FailureKind, GroupId, VersionId};
use tokio::time::Instant;

/// The location that the delete marker over a discarded commit names as its origin.
pub(super) const DISCARDED: &str = "_discarded";
/// Entries that are settled with one commit. Their names must fit into a report.
const ENTRIES_AT_A_TIME: usize = 64;

/// Settles all queues. Their buckets have the fence already.
pub(super) async fn settle(peer: &Peer<'_>) -> Result<(), Failure> {
    loop {
        let mut settled = 0;
        for (group, queue) in progress::queues(peer.client).await? {
            for &lane in Lane::ALL {
                if lane.is_queued() && queue.count(lane).versions > 0 {
                    settled += settle_lane(peer, group, &queue, lane).await?;
                }
            }
        }
        // A gateway that has not heard of the new role yet may have moved entries to a lane that was done.
        if settled == 0 {
            return Ok(());
        }
    }
}

/// Returns how many entries it has settled.
async fn settle_lane(peer: &Peer<'_>, group: GroupId, queue: &CopyQueue, lane: Lane) -> Result<usize, Failure> {
    let (mut after, mut settled) = (None, 0);
    loop {
        let query = CopiesQuery { queue: queue.name.clone(), lane, after };
        let mut page = peer.client.copies(group, query, Instant::now() + META_TIMEOUT).await?;
        page.entries.retain(|entry| entry.generation < peer.site.position.fence);
        for entries in page.entries.chunks(ENTRIES_AT_A_TIME) {
            settled += settle_entries(peer, group, queue, entries).await?;
        }
        after = page.last;
        if after.is_none() {
            return Ok(settled);
        }
    }
}

async fn settle_entries(
    peer: &Peer<'_>,
    group: GroupId,
    queue: &CopyQueue,
    entries: &[CopyEntry],
) -> Result<usize, Failure> {
    let (client, mut doubtful, mut results) = (peer.client, Vec::new(), Vec::new());
    let result = |entry: &CopyEntry, end| CopyResult {
        key: entry.key.clone(),
        version: entry.version,
        changed: Default::default(),
        end,
    };
    for entry in entries {
        let Some(row) = client.version_row(queue.name.bucket, &entry.key, entry.version).await? else { continue };
        let known = row.replicated.as_deref().cloned().unwrap_or_default();
        // Only its tags or its lock were unsent.
        let is_there =
            known.origin.is_some() || known.copy(&queue.name.destination).is_some_and(|it| it.stored.is_some());
        if !is_there && (row.marker || is_table_commit(&entry.key) || is_pointer(&entry.key)) {
            doubtful.push((entry, row));
        } else {
            results.push(result(entry, CopyEnd::Kept));
        }
    }
    // The power may have failed between a replica's arrival and its report.
    let facts: Vec<VersionFacts> = doubtful.iter().map(|(entry, row)| VersionFacts::of(&entry.key, row)).collect();
    let (found, mut lacking) = (peer.compare(&queue.bucket, facts).await?, Vec::new());
    for ((entry, row), likeness) in doubtful.into_iter().zip(found) {
        let is_missing = likeness == Likeness::Missing;
        results.push(result(entry, if is_missing { CopyEnd::Discarded } else { CopyEnd::Kept }));
        lacking.extend(is_missing.then_some((entry, row)));
    }
    if !lacking.is_empty() {
        let names: Vec<String> = lacking.iter().map(|(entry, row)| describe(peer, queue, entry, row)).collect();
        client.report_site(SiteReport::Unsent(names)).await?;
    }
    for (entry, row) in &lacking {
        undo(peer, queue, entry, row).await?;
    }
    let leased = change(peer, group, queue, CopyChange::Lease(client.config().node)).await?;
    let (fence, count) = (leased.lease.map_or(0, |lease| lease.fence), results.len());
    change(peer, group, queue, CopyChange::Report(CopyReport { fence, results, error: None })).await.map(|_| count)
}

async fn change(peer: &Peer<'_>, group: GroupId, queue: &CopyQueue, change: CopyChange) -> Result<CopyQueue, Failure> {
    let changed = peer.client.change_copies(group, &queue.name, change, Instant::now() + META_TIMEOUT).await?;
    changed.map_err(|refusal| Failure::new(FailureKind::Busy, format!("{}: {}", queue.bucket, refusal.text)))
}

fn describe(peer: &Peer<'_>, queue: &CopyQueue, entry: &CopyEntry, row: &ObjectRow) -> String {
    let kind = match row.marker {
        true => "delete marker",
        false if is_pointer(&entry.key) => "pointer",
        // Its marker may hide the peer's commit of that name too.
        false if row.modified.millis() / 1000 > peer.site.position.fence => "commit from after the failover",
        false => "commit",
    };
    format!("{kind}: {}/{}?versionId={}", queue.bucket, entry.key, entry.version)
}

/// Returns whether a key is rewritten to name a table's latest commit. A marker would hide the version that the peer has too.
fn is_pointer(key: &str) -> bool {
    key == CATALOG_KEY || key.ends_with("version-hint.text") || key.ends_with("_delta_log/_last_checkpoint")
}

/// Ends a version's being current. Repeating it changes nothing.
async fn undo(peer: &Peer<'_>, queue: &CopyQueue, entry: &CopyEntry, row: &ObjectRow) -> Result<(), Failure> {
    let (client, bucket, key) = (peer.client, queue.name.bucket, entry.key.clone());
    let (group, deadline) = (client.group_of(bucket, &key), Instant::now() + META_TIMEOUT);
    let delete = DeleteObject { bucket, key, expectation: None, version: None, bypass: false, replica: None };
    if row.marker || is_pointer(&entry.key) {
        let erase = ErasureCommand::EraseVersion(DeleteObject { version: Some(entry.version), ..delete.clone() });
        match client.mutate(group, erase.into(), None, deadline).await? {
            // A lock or a snapshot keeps it.
            Outcome::Refused(_) if !row.marker => {}
            outcome => return accepted(queue, outcome),
        }
    }
    // As a replica the marker takes its place by its time, behind all that the peer has written since, and is not sent.
    let replica = Replica {
        version: VersionId(!row.request.0),
        origin: Origin { time: row.modified.next(), location: DISCARDED.into() },
        // The bucket's own generation may be above the pair's fence.
        generation: u64::MAX,
        changed: Default::default(),
        here: String::new(),
        bypass: false,
        announces: true,
    };
    let hide = ObjectCommand::DeleteObject(DeleteObject { replica: Some(Box::new(replica)), ..delete });
    accepted(queue, client.mutate(group, hide.into(), None, deadline).await?)
}

fn accepted(queue: &CopyQueue, outcome: Outcome) -> Result<(), Failure> {
    let Outcome::Refused(refusal) = outcome else { return Ok(()) };
    Err(Failure::new(FailureKind::Conflict, format!("{}: {}", queue.bucket, refusal.text)))
}
