//! Reads and changes one shard's queue for the other site.

use crate::bucket_scan::META_TIMEOUT;
use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::replication::{CopiesPage, CopiesQuery, CopyChange, CopyQueue, CopyReport, CopyResult, Lane};
use plinth_protocol::site::keys::{KeyAction, KeyStep};
use plinth_protocol::{Failure, FailureKind, GroupId};
use tokio::time::Instant;

/// A queue of one shard.
#[derive(Clone, Copy)]
pub(super) struct Queue<'a> {
    pub client: &'a Client,
    pub group: GroupId,
    pub row: &'a CopyQueue,
}

impl Queue<'_> {
    /// Returns a page of a lane. An empty lane costs no request.
    pub async fn page(&self, lane: Lane, after: Option<Bytes>) -> Result<CopiesPage, Failure> {
        if self.row.count(lane).versions == 0 {
            return Ok(CopiesPage { entries: Vec::new(), last: None });
        }
        let query = CopiesQuery { queue: self.row.name.clone(), lane, after };
        self.client.copies(self.group, query, Instant::now() + META_TIMEOUT).await
    }

    /// Returns whether the queue has entries from before the failover with this fence.
    pub async fn has_stale_entries(&self, fence: u64) -> Result<bool, Failure> {
        for lane in Lane::UNSENT {
            let mut after = None;
            while let CopiesPage { entries, last: Some(last) } = self.page(lane, after).await? {
                if entries.iter().any(|entry| entry.is_stale(fence)) {
                    return Ok(true);
                }
                // The other lanes are in the order of queueing, so their stale entries come first.
                if !matches!(lane, Lane::Commits | Lane::Failed) {
                    break;
                }
                after = Some(last);
            }
        }
        Ok(false)
    }

    /// Moves the notes that can't be checked now from the lane of unchecked keys to the lane of doubted keys. There
    /// they count as a gap, and no longer as lag.
    pub async fn doubt_unchecked(&self) -> Result<(), Failure> {
        let mut after = None;
        while let CopiesPage { entries, last: Some(last) } = self.page(Lane::Unchecked, after).await? {
            let mut steps = Vec::new();
            for entry in entries {
                steps.push(KeyStep { key: entry.key.clone(), action: KeyAction::Doubt });
                steps.push(KeyStep { key: entry.key.clone(), action: KeyAction::Forget((Lane::Unchecked, entry)) });
            }
            self.client.settle_keys(self.row.name.bucket, steps).await?;
            after = Some(last);
        }
        Ok(())
    }

    /// Commits results for entries of the queue.
    pub async fn report(&self, results: Vec<CopyResult>) -> Result<(), Failure> {
        if results.is_empty() {
            return Ok(());
        }
        let leased = self.change(CopyChange::Lease(self.client.config().node)).await?;
        let fence = leased.lease.map_or(0, |lease| lease.fence);
        self.change(CopyChange::Report(CopyReport { fence, results, error: None })).await.map(drop)
    }

    async fn change(&self, change: CopyChange) -> Result<CopyQueue, Failure> {
        let changed =
            self.client.change_copies(self.group, &self.row.name, change, Instant::now() + META_TIMEOUT).await?;
        changed.map_err(|refusal| Failure::new(FailureKind::Busy, format!("{}: {}", self.row.bucket, refusal.text)))
    }
}
