//! Maintenance: background work that the data path defers.
//!
//! There are four kinds: writing fragments that stripes owe, because a write left them out or a disk was lost, or that are
//! still on a disk that is being emptied; writing fragments anew that a read or their disk has found damaged; garbage
//! collection of deleted stripes whose retention period is over; and finishing bucket changes that a crash interrupted. Any
//! client may do it, and several may do it at once: every step is idempotent, and a row is removed only after its work is
//! acknowledged. Work per round is bounded; what fails is retried in the next round. Operators may pause the first three
//! kinds, and limit the rate of the first one.

use crate::orders::Orders;
use crate::repair::Repair;
use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::map::FEATURE_LEVEL_THREE;
use plinth_protocol::meta::{BucketsQuery, CLOCK_BOUND_MS, DueQuery, JobKind, Query, Reply};
use plinth_protocol::object::BucketState;
use plinth_protocol::{BucketId, DiskId, Failure, FailureKind, FragmentId, GroupId, HybridTime};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Rows in one page of work.
const PAGE_ROWS: u32 = 64;
/// Pages of one kind of work and one group in one round.
const PAGES_MAX: usize = 32;
/// How often disks are asked what they keep as damaged.
const DAMAGE_INTERVAL: Duration = Duration::from_secs(60);
/// Pages of damaged fragments, each of at most 32, that are written anew at such a time.
const DAMAGE_PAGES_MAX: usize = 8;
/// Pages of buckets that are looked at in one round.
const BUCKET_PAGES_MAX: usize = 10;
/// How long a bucket must have stood half-way before it counts as left there.
const HALFWAY_FOR: Duration = Duration::from_secs(30);
/// How long one request to a group may take.
const META_TIMEOUT: Duration = Duration::from_secs(10);

/// The background task of a client; ends when this is dropped or stopped.
pub struct Maintenance {
    task: JoinHandle<()>,
}

impl Maintenance {
    /// Starts maintenance in rounds, `maintenance_every` apart with random jitter.
    pub fn start(client: &Client) -> Maintenance {
        let mut rounds = Rounds::new(client);
        let repair = Repair::new(client).run();
        let others = async move {
            loop {
                tokio::time::sleep(rounds.client.jitter(rounds.client.config().maintenance_every)).await;
                rounds.run().await;
            }
        };
        // Side by side: nothing else that is slow or stuck delays repair.
        let task = tokio::spawn(async move {
            tokio::join!(repair, others);
        });
        Maintenance { task }
    }

    /// Runs one round of maintenance now. For tests and the demo.
    pub async fn run_once(client: &Client) {
        Repair::new(client).round().await;
        Rounds::new(client).run().await;
    }

    /// Stops at once; what was under way is repeated by whoever does the next round.
    pub async fn stop(mut self) {
        self.task.abort();
        // Cancelled is the expected end; a panic has been reported by its own hook.
        let _ = (&mut self.task).await;
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Rounds of maintenance, and where each kind of work goes on in the next one.
struct Rounds {
    client: Client,
    deletes: HashMap<GroupId, Bytes>,
    /// Of each disk that keeps more damaged fragments than one time takes.
    damage: HashMap<DiskId, FragmentId>,
    /// When disks were last asked for them.
    damage_asked: Option<Instant>,
    /// Since when each unfinished bucket has been seen.
    halfway: HashMap<BucketId, Instant>,
    orders: Orders,
}

impl Rounds {
    fn new(client: &Client) -> Self {
        Rounds {
            client: client.clone(),
            deletes: HashMap::new(),
            damage: HashMap::new(),
            damage_asked: None,
            halfway: HashMap::new(),
            orders: Orders::default(),
        }
    }

    async fn run(&mut self) {
        let groups: BTreeSet<GroupId> = self.client.map().shards.iter().map(|shard| shard.group).collect();
        if self.orders.allow(&self.client, JobKind::Repair).await {
            self.client.mend().await;
        }
        for group in groups {
            if let Err(failure) = self.delete_in_group(group).await {
                tracing::info!(%group, %failure, "deferred deletes stopped for this round");
            }
        }
        if let Err(failure) = crate::emptied::end_moves(&self.client).await {
            tracing::debug!(%failure, "emptied disks are looked for in the next round");
        }
        if self.orders.allow(&self.client, JobKind::Repair).await {
            self.mend_disks().await;
        }
        if let Err(failure) = self.resume_buckets().await {
            tracing::info!(%failure, "interrupted bucket changes are retried in the next round");
        }
    }

    /// Writes anew what disks keep as damaged, a bounded number of fragments in each interval.
    async fn mend_disks(&mut self) {
        let is_early = self.damage_asked.is_some_and(|at| at.elapsed() < DAMAGE_INTERVAL);
        // Disks of older versions don't know the question.
        if is_early || self.client.map().feature_level < FEATURE_LEVEL_THREE {
            return;
        }
        self.damage_asked = Some(Instant::now());
        let mut disks = self.client.damaged_disks();
        // Gateways begin at different disks, and none at the same one every time.
        let first = (self.client.draw() % disks.len().max(1) as u128) as usize;
        disks.rotate_left(first);
        let mut pages = 0;
        for disk in disks {
            while pages < DAMAGE_PAGES_MAX {
                pages += 1;
                match self.client.mend_disk(disk, self.damage.remove(&disk)).await {
                    Ok(Some(last)) => drop(self.damage.insert(disk, last)),
                    Ok(None) => break,
                    Err(failure) => {
                        tracing::info!(%disk, %failure, "damaged fragments are asked for again later");
                        break;
                    }
                }
            }
        }
    }

    /// Asks a group for rows of this age by the group's own time: its leader decides what is that old. A leader of a
    /// version that knows no `age_ms` goes by `before`, the time that the group told last; one that tells none gives no rows.
    fn due_query(&self, group: GroupId, age: Duration, after: Option<Bytes>) -> DueQuery {
        let age_ms = age.as_millis() as u64;
        let before =
            self.client.group_time(group).map_or(HybridTime(0), |time| time.before(age_ms).after(CLOCK_BOUND_MS));
        DueQuery { before, after, limit: PAGE_ROWS, age_ms: Some(age_ms) }
    }

    async fn delete_in_group(&mut self, group: GroupId) -> Result<(), Failure> {
        self.client.learn_time(group, Instant::now() + META_TIMEOUT).await?;
        for _ in 0..PAGES_MAX {
            if !self.orders.allow(&self.client, JobKind::Garbage).await {
                return Ok(());
            }
            let after = self.deletes.get(&group).cloned();
            let query = Query::DueDeletes(self.due_query(group, self.client.config().deferred_delete_after, after));
            let mut page = match self.client.query(group, query, Instant::now() + META_TIMEOUT).await? {
                Reply::DueDeletes(page) => page,
                _ => return Err(unexpected("DueDeletes")),
            };
            let last = page.rows.last().map(|row| row.row.clone());
            // A slot may have returned to its old disk: what it has there is no old copy any more.
            if page.rows.iter().any(|row| row.copies.is_some()) && self.client.refresh_map().await.is_err() {
                page.rows.retain(|row| row.copies.is_none());
            }
            self.client.delete_page(group, page.rows).await?;
            // A row that a silent disk holds back must not hold back those behind it.
            match last.filter(|_| page.more) {
                Some(last) => self.deletes.insert(group, last),
                None => {
                    self.deletes.remove(&group);
                    return Ok(());
                }
            };
        }
        Ok(())
    }

    /// Goes on with buckets that have stood half-way for [`HALFWAY_FOR`] as seen from here.
    async fn resume_buckets(&mut self) -> Result<(), Failure> {
        let mut query = BucketsQuery {
            prefix: String::new(),
            after: None,
            limit: plinth_protocol::meta::LIST_ENTRIES_MAX,
            account: None,
        };
        let mut halfway = HashMap::new();
        for _ in 0..BUCKET_PAGES_MAX {
            let page = self.client.buckets(query.clone()).await?;
            query.after = page.buckets.last().map(|row| row.name.clone());
            for row in page.buckets.into_iter().filter(|row| row.state != BucketState::Active) {
                let seen = self.halfway.get(&row.bucket).copied().unwrap_or_else(Instant::now);
                halfway.insert(row.bucket, seen);
                if seen.elapsed() >= HALFWAY_FOR {
                    self.client.resume_bucket(row).await?;
                }
            }
            if !page.more {
                break;
            }
        }
        self.halfway = halfway;
        Ok(())
    }
}

fn unexpected(what: &str) -> Failure {
    Failure::new(FailureKind::Internal, format!("unexpected answer: {what}"))
}
