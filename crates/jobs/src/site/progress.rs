//! Works out how far the standby is, from the queues of replication.

use crate::bucket_scan::META_TIMEOUT;
use plinth_client::Client;
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::{CopyQueue, Lane};
use plinth_protocol::site::state::{Gap, SITE_REPORT_BYTES_MAX, SiteProgress};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, GroupId};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// Returns the queues for the other site. Fails unless every shard answers.
pub(super) async fn queues(client: &Client) -> Result<Vec<(GroupId, CopyQueue)>, Failure> {
    let (mut all, mut asked) = (Vec::new(), BTreeSet::new());
    loop {
        // An answer brings the shards that have been split off.
        let next = client.map().shards.iter().map(|shard| shard.group).find(|group| !asked.contains(group));
        let Some(group) = next else { return Ok(all) };
        asked.insert(group);
        for queue in client.copy_queues(group, Instant::now() + META_TIMEOUT).await? {
            all.extend((queue.name.destination.is_site() && !queue.is_abandoned).then_some((group, queue)));
        }
    }
}

/// Returns the progress of the buckets that the standby holds. Their rows were read after `read_ms`, and the standby has the
/// copy of that time. `complete_ms` is absent while some bucket's existing versions are being copied.
pub(super) async fn measure(
    client: &Client,
    rows: &[&BucketRow],
    read_ms: u64,
    mut gaps: Vec<Gap>,
) -> Result<SiteProgress, Failure> {
    let is_copying =
        |row: &BucketRow| row.rules().site_rule().is_none() || row.rules().resync.is_some() || row.unsettled;
    let mut copying: BTreeSet<&str> = rows.iter().filter(|row| is_copying(row)).map(|row| row.name.as_str()).collect();
    let (mut progress, mut lag_ms, mut failed) = (SiteProgress::default(), 0, BTreeMap::<&str, u64>::new());
    let names: BTreeMap<_, _> = rows.iter().map(|row| (row.bucket, row.name.as_str())).collect();
    // The versions of a bucket that has a gap of its own may wait for ever.
    let lost: BTreeSet<String> = gaps.iter().filter(|gap| gap.is_loss).map(|gap| gap.subject.clone()).collect();
    copying.retain(|name| !lost.contains(*name));
    for (group, queue) in queues(client).await? {
        let Some(&name) = names.get(&queue.name.bucket).filter(|name| !lost.contains(**name)) else { continue };
        let now_ms = client.group_time(group).unwrap_or_else(|| client.now()).millis();
        for &lane in Lane::ALL.iter().filter(|lane| lane.is_queued()) {
            let count = queue.count(lane);
            match lane {
                _ if count.versions == 0 => continue,
                Lane::Failed => {
                    *failed.entry(name).or_default() += count.versions;
                    continue;
                }
                Lane::Old => {
                    copying.insert(name);
                }
                _ => lag_ms = lag_ms.max(count.since.map_or(0, |since| now_ms.saturating_sub(since.millis()))),
            }
            progress.pending = progress.pending.saturating_add(count.versions);
            progress.pending_bytes = progress.pending_bytes.saturating_add(count.bytes);
        }
    }
    for (name, count) in failed {
        gaps.push(Gap::loss(name, format!("{count} of its versions have failed: plinth replication show {name}")));
    }
    Ok(SiteProgress {
        complete_ms: copying.is_empty().then_some(read_ms.saturating_sub(lag_ms)),
        buckets: rows.len() as u64,
        copying: copying.len() as u64,
        gaps: bounded(gaps),
        ..progress
    })
}

/// Keeps the gaps that fit into a report, losses first, and counts the others.
fn bounded(mut gaps: Vec<Gap>) -> Vec<Gap> {
    gaps.sort_by_key(|gap| !gap.is_loss);
    let mut bytes = 0;
    let fitting = gaps.iter().take_while(|gap| {
        bytes += gap.to_wire().len();
        bytes <= SITE_REPORT_BYTES_MAX / 2
    });
    let count = fitting.count();
    let rest = gaps.split_off(count);
    gaps.extend(
        rest.first().map(|first| Gap { is_loss: first.is_loss, ..Gap::loss("others", format!("{} more", rest.len())) }),
    );
    gaps
}
