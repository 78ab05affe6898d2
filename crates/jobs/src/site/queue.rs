//! Reads and changes one shard's queue for the other site.

use super::peer::Peer;
use crate::bucket_scan::META_TIMEOUT;
use bytes::Bytes;
use plinth_protocol::replication::{
    CopiesPage, CopiesQuery, CopyChange, CopyEntry, CopyQueue, CopyReport, CopyResult, Lane,
};
use plinth_protocol::site::keys::{KeyAction, KeyStep};
use plinth_protocol::{Failure, FailureKind, GroupId};
use tokio::time::Instant;

/// A queue of one shard.
#[derive(Clone, Copy)]
pub(super) struct Queue<'a> {
    pub peer: &'a Peer<'a>,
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
        self.peer.client.copies(self.group, query, Instant::now() + META_TIMEOUT).await
    }

    /// Returns whether the peer refuses an entry, or has refused it, because it is from before the last failover.
    pub fn is_stale(&self, entry: &CopyEntry) -> bool {
        entry.is_stale(self.peer.site.position.fence)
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
            self.peer.client.settle_keys(self.row.name.bucket, steps).await?;
            after = Some(last);
        }
        Ok(())
    }

    /// Commits results for entries of the queue.
    pub async fn report(&self, results: Vec<CopyResult>) -> Result<(), Failure> {
        if results.is_empty() {
            return Ok(());
        }
        let leased = self.change(CopyChange::Lease(self.peer.client.config().node)).await?;
        let fence = leased.lease.map_or(0, |lease| lease.fence);
        self.change(CopyChange::Report(CopyReport { fence, results, error: None })).await.map(drop)
    }

    async fn change(&self, change: CopyChange) -> Result<CopyQueue, Failure> {
        let changed =
            self.peer.client.change_copies(self.group, &self.row.name, change, Instant::now() + META_TIMEOUT).await?;
        changed.map_err(|refusal| Failure::new(FailureKind::Busy, format!("{}: {}", self.row.bucket, refusal.text)))
    }
}
