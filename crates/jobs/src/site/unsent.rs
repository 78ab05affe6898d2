//! Keeps the versions that a site had not sent when its peer took over, so that they are sent when the site is active again.
//!
//! The queue entries of these versions are *stale*: they have an earlier generation, so the peer refuses them. A
//! standby asks the peer which of the versions have arrived after all, because the power may have failed between a
//! replica's arrival and its report. It queues the others again under the current generation. `rewind` then handles
//! those that conflict with the peer's own writes.

use super::peer::Peer;
use super::queue::Queue;
use futures_util::future::try_join_all;
use plinth_protocol::replication::{ChangeTimes, CopiesPage, CopyEnd, CopyEntry, CopyQueueName, CopyResult, Lane};
use plinth_protocol::site::calls::{Likeness, VersionFacts};
use plinth_protocol::{BucketId, Failure, GroupId, HybridTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// Entries that are settled with one commit.
const ENTRIES_AT_A_TIME: usize = 64;
/// Pause before an active site looks again for entries of an earlier generation.
const RENEW_EVERY: Duration = Duration::from_millis(500);

/// The queues that a standby has reviewed, each with its [`Fingerprint`] at that time. The record outlives the changes
/// of role during a failback, which would otherwise have to wait for another review.
#[derive(Default)]
pub(super) struct Reviewed(BTreeMap<(GroupId, CopyQueueName), Fingerprint>);

/// The values that change when a queue gets entries about which the peer has not been asked.
#[derive(PartialEq)]
struct Fingerprint {
    fence: u64,
    requeued: Option<HybridTime>,
    failed_versions: u64,
}

impl Reviewed {
    /// Has the next review ask about a bucket's versions again.
    pub fn forget(&mut self, bucket: BucketId) {
        self.0.retain(|(_, name), _| name.bucket != bucket);
    }

    /// Returns whether the last review has asked about all entries of a queue.
    pub fn covers(&self, group: GroupId, queue: &CopyQueueName) -> bool {
        self.0.contains_key(&(group, queue.clone()))
    }
}

/// Reviews those queues of a standby that have changed since their last review. Returns whether there were any.
pub(super) async fn review(peer: &Peer<'_>, reviewed: &mut Reviewed) -> Result<bool, Failure> {
    let mut earlier = std::mem::take(&mut reviewed.0);
    let mut outcome = Ok(false);
    let queues = peer.client.site_queues().await.inspect_err(|_| reviewed.0 = std::mem::take(&mut earlier))?;
    for (group, row) in queues {
        let id = (group, row.name.clone());
        let fingerprint = Fingerprint {
            fence: peer.site.position.fence,
            requeued: row.holds().requeued,
            failed_versions: row.failed.versions,
        };
        let is_new = earlier.get(&id) != Some(&fingerprint) || row.count(Lane::Unchecked).versions > 0;
        // One queue that is leased or damaged must not hold the others up.
        if is_new && let Err(failure) = (Queue { client: peer.client, group, row: &row }).review(peer).await {
            outcome = Err(failure);
            continue;
        }
        outcome = outcome.map(|has_found| has_found || is_new);
        reviewed.0.extend((!row.holds().is_resyncing).then_some((id, fingerprint)));
    }
    outcome
}

/// Waits until an active site's buckets have finished their return, and its queues have no stale entries. They have some if the
/// site has failed over while it was a standby with unsent versions. No gateway sends replicas before this returns, because
/// losing commits could be sent, and commits could overtake their files.
pub(super) async fn renew(peer: &Peer<'_>) {
    loop {
        match renew_all(peer).await {
            Ok(false) => return,
            Ok(true) => {}
            Err(failure) => tracing::info!(%failure, "the unsent versions are queued again later"),
        }
        tokio::time::sleep(RENEW_EVERY).await;
    }
}

/// Returns whether a bucket was not ready, or a queue had stale entries. The first gateway also queues those again, while the
/// others only wait.
async fn renew_all(peer: &Peer<'_>) -> Result<bool, Failure> {
    let Peer { client, site, .. } = *peer;
    let fence = site.position.fence;
    // New entries get the generation that their shard knows, so the shards must learn the current one first.
    if !client.unaligned_buckets(site).await?.1.is_empty() {
        return Ok(true);
    }
    let mut has_found = false;
    for (group, row) in client.site_queues().await? {
        let queue = Queue { client, group, row: &row };
        if fence > 0 && queue.has_stale_entries(fence).await? {
            if peer.is_first_gateway() {
                queue.renew(fence).await?;
            }
            has_found = true;
        }
    }
    Ok(has_found)
}

impl Queue<'_> {
    /// Queues the stale entries again, without asking the peer.
    async fn renew(&self, fence: u64) -> Result<(), Failure> {
        for lane in Lane::UNSENT {
            let mut after = None;
            while let CopiesPage { entries, last: Some(last) } = self.page(lane, after).await? {
                self.requeue_stale(&entries, fence).await?;
                after = Some(last);
            }
        }
        Ok(())
    }

    /// Reviews all unsent entries of a standby's queue, and turns its unchecked notes into doubted ones.
    async fn review(&self, peer: &Peer<'_>) -> Result<(), Failure> {
        for lane in Lane::UNSENT {
            let mut after = None;
            while let CopiesPage { mut entries, last: Some(last) } = self.page(lane, after).await? {
                // While a resync is adding entries, only the stale ones are reviewed. The review after the resync
                // covers the rest.
                entries.retain(|entry| entry.is_stale(peer.site.position.fence) || !self.row.holds().is_resyncing);
                for some in entries.chunks(ENTRIES_AT_A_TIME) {
                    self.review_entries(peer, some).await?;
                }
                after = Some(last);
            }
        }
        self.doubt_unchecked().await
    }

    /// Asks the peer about some entries. Marks those that it has as sent, and queues the other stale ones again.
    async fn review_entries(&self, peer: &Peer<'_>, entries: &[CopyEntry]) -> Result<(), Failure> {
        let fence = peer.site.position.fence;
        let bucket = self.row.name.bucket;
        let rows = try_join_all(entries.iter().map(|entry| self.client.version_row(bucket, &entry.key, entry.version)))
            .await?;
        let found: Vec<_> = entries.iter().zip(rows).filter_map(|(entry, row)| Some((entry, row?))).collect();
        let facts = found.iter().map(|(entry, row)| VersionFacts::of(&entry.key, row)).collect();
        let likenesses = peer.compare(&self.row.bucket, facts).await?;
        let mut arrived = Vec::new();
        for ((entry, row), likeness) in found.into_iter().zip(likenesses) {
            // A result removes an entry from the queue only if it confirms the latest changes of the version's tags and
            // lock. So it may confirm them only if the peer has compared them, which a peer below feature level 20 does
            // not do.
            let changed = match likeness {
                Likeness::Missing => continue,
                Likeness::Same if peer.is_checking_keys() => row.replicated.map(|all| all.changed).unwrap_or_default(),
                Likeness::Same | Likeness::Different => ChangeTimes::default(),
            };
            arrived.push(CopyResult { changed, ..result(entry, CopyEnd::Stored(String::new())) });
        }
        // The arrivals are reported twice. The first report comes before the entries are queued again, so that a crash
        // can't leave a commit that has arrived looking like one that the peer lacks. The second report is for failed
        // entries, which accept a result only after they are queued again.
        self.report(arrived.clone()).await?;
        if !entries.iter().any(|entry| entry.is_stale(fence)) {
            return Ok(());
        }
        self.requeue_stale(entries, fence).await?;
        self.report(arrived).await
    }

    async fn requeue_stale(&self, entries: &[CopyEntry], fence: u64) -> Result<(), Failure> {
        self.report(
            entries.iter().filter(|entry| entry.is_stale(fence)).map(|entry| result(entry, CopyEnd::Kept)).collect(),
        )
        .await
    }
}

fn result(entry: &CopyEntry, end: CopyEnd) -> CopyResult {
    CopyResult { key: entry.key.clone(), version: entry.version, changed: ChangeTimes::default(), end }
}
