//! Garbage collection: destroys the fragments of deleted stripes, by executing the deferred deletes that the shards
//! queue.
//!
//! Two loops run concurrently with each other and with repair. One executes the deletes that have become due. It never
//! calls a disk that is known to be unresponsive, and parks those rows instead. The other detects disks that are back
//! or declared lost, and executes the deletes parked for them. So neither a dead disk nor its backlog delays new
//! deletes. Each gateway takes only its lane of a queue (`lanes.rs`).

use crate::controls::Controls;
use crate::lanes;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join};
use plinth_client::Client;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{CLOCK_BOUND_MS, DeleteLane, DueQuery, JobKind, ParkedQuery, Query, Reply};
use plinth_protocol::{DiskId, Failure, FailureKind, GroupId, HybridTime, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Rows in one page.
const PAGE_ROWS: u32 = 256;
/// Pages of one queue in one round.
const PAGES_MAX: usize = 8;
/// Pause between two rounds while there is more than one takes.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
/// How long one request to a group may take.
const META_TIMEOUT: Duration = Duration::from_secs(10);

/// Collects garbage until the future is dropped.
pub(crate) fn run(client: Client) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        join(Collector::new(&client, Queues::Due).run(), Collector::new(&client, Queues::Parked).run()).await;
    })
}

/// Runs one round of each loop, through all lanes.
pub(crate) fn run_once(client: &Client) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        for queues in [Queues::Parked, Queues::Due] {
            Collector::new(client, queues).round(&[]).await;
        }
    })
}

/// Which queues a loop works on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Queues {
    Due,
    Parked,
}

struct Collector {
    client: Client,
    queues: Queues,
    controls: Controls,
    /// Where each queue goes on: a row that can't be carried out must not hold back those after it.
    cursors: BTreeMap<(GroupId, Option<DiskId>), Bytes>,
    /// Whether the last round has done something and left more.
    is_busy: bool,
}

impl Collector {
    fn new(client: &Client, queues: Queues) -> Self {
        Collector {
            client: client.clone(),
            queues,
            controls: Controls::default(),
            cursors: BTreeMap::new(),
            is_busy: false,
        }
    }

    async fn run(mut self) {
        loop {
            let pause = if self.is_busy { BUSY_PAUSE } else { self.client.config().maintenance_every };
            tokio::time::sleep(self.client.jitter(pause)).await;
            self.round(&lanes::gateways(&self.client.map())).await;
        }
    }

    /// Does this gateway's share of a round.
    async fn round(&mut self, gateways: &[NodeId]) {
        self.is_busy = false;
        if self.queues == Queues::Parked {
            self.client.probe_silent_disks().await;
        }
        let (map, own) = (self.client.map(), self.client.config().node);
        for (position, group) in map.shards.iter().map(|shard| shard.group).enumerate() {
            if let Some(lane) = lanes::lane(gateways, own, position, self.client.now().millis())
                && let Err(failure) = self.collect_in(group, lane).await
            {
                tracing::info!(%group, %failure, "deferred deletes stopped for this round");
            }
        }
    }

    async fn collect_in(&mut self, group: GroupId, lane: DeleteLane) -> Result<(), Failure> {
        if self.queues == Queues::Due {
            self.client.learn_time(group, Instant::now() + META_TIMEOUT).await?;
            return self.collect(group, None, lane).await;
        }
        if self.client.map().has(Feature::ParkedDeletes) {
            for (disk, _) in self.client.garbage_stat(group).await?.parked {
                self.collect(group, Some(disk), lane).await?;
            }
        }
        Ok(())
    }

    /// Works on the deletes that wait for a disk or, without one, on those that have become due.
    async fn collect(&mut self, group: GroupId, disk: Option<DiskId>, lane: DeleteLane) -> Result<(), Failure> {
        let mut done = 0;
        for _ in 0..PAGES_MAX {
            let is_blocked = disk.is_some_and(|disk| self.client.blocks_deletes(disk));
            if is_blocked || !self.controls.allow(&self.client, JobKind::Garbage).await {
                return Ok(());
            }
            let query = self.query(group, disk, lane);
            let Reply::DueDeletes(mut page) = self.client.query(group, query, Instant::now() + META_TIMEOUT).await?
            else {
                return Err(Failure::new(FailureKind::Internal, "unexpected answer: DueDeletes"));
            };
            let last = page.rows.last().map(|row| row.row.clone());
            // A slot may have returned to its old disk: what it has there is no old copy any more.
            if page.rows.iter().any(|row| row.copies.is_some()) && self.client.refresh_map().await.is_err() {
                page.rows.retain(|row| row.copies.is_none());
            }
            done += self.client.delete_page(group, page.rows).await?;
            let Some(last) = last.filter(|_| page.more) else {
                self.cursors.remove(&(group, disk));
                return Ok(());
            };
            self.cursors.insert((group, disk), last);
        }
        self.is_busy |= done > 0;
        Ok(())
    }

    fn query(&self, group: GroupId, disk: Option<DiskId>, lane: DeleteLane) -> Query {
        let (after, lane) =
            (self.cursors.get(&(group, disk)).cloned(), Some(lane).filter(|lane| *lane != lanes::WHOLE));
        if let Some(disk) = disk {
            return Query::ParkedDeletes(ParkedQuery { disk, after, limit: PAGE_ROWS, lane });
        }
        // A leader of a version that knows no `age_ms` goes by `before`.
        let age_ms = self.client.config().deferred_delete_after.as_millis() as u64;
        let before =
            self.client.group_time(group).map_or(HybridTime(0), |time| time.before(age_ms).after(CLOCK_BOUND_MS));
        Query::DueDeletes(DueQuery { before, after, limit: PAGE_ROWS, age_ms: Some(age_ms), lane })
    }
}
