//! The pack job's search for small objects, and the writing of new packs.

use super::conditions;
use super::run::Run;
use crate::bucket_scan::{self, Stop, time_ms};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use plinth_client::rewrites::Permit;
use plinth_client::{Copied, PackPlan};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::object::BucketRow;
use plinth_protocol::packs::{BodyPosition, PackCursor, SmallObject, SmallQuery, SmallSelection};
use plinth_protocol::{BucketId, Failure, GROUP_SYSTEM, HybridTime, VersionId};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Pages that one step searches at most, if it finds too few objects to fill a pack.
const PAGES_MAX: usize = 1_000;
/// Objects that are read at a time.
const READS_AT_A_TIME: usize = 8;
/// Digits of a pack's key that are its time.
const TIME_DIGITS: usize = 12;

/// The objects of one new pack.
pub(super) struct Batch {
    pub(super) plan: PackPlan,
    pub(super) objects: Vec<SmallObject>,
}

impl Batch {
    /// Adds an object. Returns it if the pack is full.
    pub(super) fn add(&mut self, object: SmallObject) -> Result<(), SmallObject> {
        let Some(plan) = self.plan.with(&object) else { return Err(object) };
        self.plan = plan;
        self.objects.push(object);
        Ok(())
    }
}

/// What a search has found in one bucket.
struct Found {
    home: BucketId,
    batches: BTreeMap<PoolId, Batch>,
    /// Where the search goes on; absent at the bucket's end.
    next: Option<BodyPosition>,
}

impl<'a> Run<'a> {
    /// Searches until a pack is full or a bucket ends, and writes a pack for each pool.
    pub(super) async fn search_buckets(&mut self) -> Result<(), Failure> {
        let next = match bucket_scan::bucket(self.client, None, &mut self.cursor.bucket_scan).await? {
            Some(Stop::At(bucket)) => self.pack_next(&bucket).await?,
            Some(Stop::Gone) => None,
            None => {
                self.cursor.has_searched = true;
                return Ok(());
            }
        };
        if next.is_none() {
            bucket_scan::leave(&mut self.cursor.bucket_scan, self.progress);
        }
        self.cursor.position = next.unwrap_or_default();
        Ok(())
    }

    async fn pack_next(&mut self, bucket: &BucketRow) -> Result<Option<BodyPosition>, Failure> {
        let before = self.cursor.clone();
        let Found { home, mut batches, next } = self.find(bucket.bucket).await?;
        batches.retain(|pool, batch| batch.plan.saves_space() && !self.has_given_up(*pool));
        let mut admitted = Vec::new();
        for (pool, batch) in batches {
            let Some(permit) = self.admit_pack(pool, batch.plan.bytes(), &before.packs_from).await? else {
                self.cursor = PackCursor { postponed: self.cursor.postponed.take(), ..before };
                return Ok(Some(self.cursor.position.clone()));
            };
            admitted.push((permit, batch));
        }
        let client = self.client;
        for (permit, batch) in admitted {
            let copy = |object| Box::pin(client.copy_unpacked(bucket.bucket, object)) as BoxFuture<'_, _>;
            self.write_pack(permit, (bucket.bucket, home), batch.objects, copy).await?;
        }
        Ok(next)
    }

    /// Plans an empty pack for a pool.
    pub(super) async fn new_plan(&self, pool: PoolId) -> Result<PackPlan, Failure> {
        let batch_bytes_max = self.client.rewrite_survey().await?.batch_bytes_max();
        Ok(PackPlan::new(self.client.map().striping(pool), batch_bytes_max))
    }

    async fn find(&mut self, bucket: BucketId) -> Result<Found, Failure> {
        let map = self.client.map();
        let home = self.client.home(bucket).await?;
        let before = match self.cursor.is_requested {
            true => HybridTime(u64::MAX),
            false => HybridTime::from_millis(time_ms(self.client, GROUP_SYSTEM)?.saturating_sub(self.day_ms)),
        };
        let mut found = Found { home, batches: BTreeMap::new(), next: Some(self.cursor.position.clone()) };
        for _ in 0..PAGES_MAX {
            let Some(from) = found.next.clone() else { break };
            let query = SmallQuery { bucket, home, from, selection: SmallSelection::Packable(before) };
            let page = self.client.small_objects(query).await?;
            for (taken, object) in (0..).zip(page.objects) {
                // Only a shard that has rows of a clone knows its home.
                found.home = page.home;
                let behind =
                    BodyPosition { key: object.key.clone(), after: Some(object.id.unwrap_or(VersionId::NULL)) };
                let pool = map.pool_of_body(&object.body);
                if let Some(pool) = pool.filter(|pool| object.body.parity() <= map.striping(*pool).code.m) {
                    let batch = match found.batches.entry(pool) {
                        Entry::Occupied(batch) => batch.into_mut(),
                        Entry::Vacant(place) => {
                            place.insert(Batch { plan: self.new_plan(pool).await?, objects: Vec::new() })
                        }
                    };
                    if batch.add(object).is_err() {
                        bucket_scan::advance(&mut self.cursor.bucket_scan, taken, self.progress);
                        return Ok(found);
                    }
                } else if self.cursor.is_requested {
                    let what = format!("an object of the bucket {bucket}");
                    self.count_left(&what, "it has more parity than the code of its pool");
                }
                found.next = Some(behind);
            }
            bucket_scan::advance(&mut self.cursor.bucket_scan, page.passed, self.progress);
            found.next = page.next;
        }
        Ok(found)
    }

    /// Reads objects with `copy`, and writes a pack of those that can be read.
    pub(super) async fn write_pack<'c>(
        &mut self,
        permit: Permit<'_>,
        (bucket, home): (BucketId, BucketId),
        objects: Vec<SmallObject>,
        copy: impl Fn(SmallObject) -> BoxFuture<'c, Result<Copied, Failure>>,
    ) -> Result<(), Failure> {
        conditions::check_new_pack(self.client).await?;
        let keys = Vec::from_iter(objects.iter().map(|object| object.key.clone()));
        let reads = Vec::from_iter(objects.into_iter().map(copy));
        let reads: Vec<_> = futures_util::stream::iter(reads).buffered(READS_AT_A_TIME).collect().await;
        let mut copies = Vec::new();
        for (key, read) in keys.iter().zip(reads) {
            match read {
                Ok(copied) => copies.push(copied),
                Err(failure) => {
                    // Any operator reads the job's result, so only the log names the object.
                    tracing::info!(%bucket, key, %failure, "an object can't be read for a pack");
                    self.leave(&format!("an object of the bucket {bucket}"), &failure);
                }
            }
        }
        self.bytes += copies.iter().map(Copied::bytes).sum::<u64>();
        self.cursor.short_since_ms = None;
        self.cursor.copied += copies.len() as u64;
        self.client.write_pack(permit, &self.new_key()?, (bucket, home), copies).await
    }

    /// Returns the key of a new pack. It sorts after the packs that the job has visited, even if the time has gone back.
    pub(super) fn new_key(&self) -> Result<String, Failure> {
        let visited = self.cursor.packs_from.get(..TIME_DIGITS).and_then(|time| u64::from_str_radix(time, 16).ok());
        let time = time_ms(self.client, GROUP_SYSTEM)?.max(visited.map_or(0, |time| time + 1));
        Ok(format!("{time:012x}{:020x}", self.client.draw() >> 48))
    }
}
