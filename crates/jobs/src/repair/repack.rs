//! The repack job: rewrites stored data with the erasure code that new objects get.
//!
//! It scans the rows of all shards, and rewrites each object or part that has a stripe of another code. A row that
//! fails does not block others, and the next pass retries it. The job ends after a pass that finds nothing. A rewritten
//! row is not found again, so a step may be repeated, and two workers at once only waste work.
//!
//! Several gateways divide the job by ranges of shards. A part has all shards that start in its range, also those of later splits.

use crate::runner::{Next, Parts, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use plinth_client::Client;
use plinth_client::rewrites::{Purpose, Rewriter, stored_bytes_of};
use plinth_env::Backoff;
use plinth_protocol::cluster::map::{ClusterMap, Feature, ShardStart};
use plinth_protocol::meta::{
    JOB_PARTS_MAX, JobKind, JobProgress, Query, RepackCursor, Reply, StripeHolder, StripesQuery, StripesRow,
};
use plinth_protocol::stripe::{Code, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GroupId, StripeId};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Rows of one step, and their bytes. A larger row has a step of its own.
const STEP_ROWS_MAX: usize = 256;
const STEP_BYTES_MAX: u64 = 32 << 20;
/// Rows that are rewritten at a time.
const ROWS_IN_FLIGHT_MAX: usize = 8;
/// Passes in a row that rewrite nothing of what they find, after which the job fails.
const FRUITLESS_PASSES_MAX: u64 = 10;
/// Pauses between passes: 1 s after the first such pass. Together they outlast a restart.
const FRUITLESS_BACKOFF: Backoff = Backoff::unbounded(500);
/// Longest description of a row that failed, in bytes: the cursor holds it.
const OBSTACLE_BYTES_MAX: usize = 1_500;
/// How long a shard may take to tell its size.
const META_TIMEOUT: Duration = Duration::from_secs(10);

/// Rewrites stored data with another code.
pub struct RepackWorker;

impl Worker for RepackWorker {
    fn kind(&self) -> JobKind {
        JobKind::Repack
    }

    fn divide<'a>(&'a self, client: &'a Client, cursor: Option<Bytes>) -> BoxFuture<'a, Result<Parts, Failure>> {
        Box::pin(async move {
            let (whole, map) = (RepackCursor::decode(&cursor.unwrap_or_default())?, client.map());
            if !map.has(Feature::RepackParts) {
                return Ok(Vec::new());
            }
            let mut shares = map.shards.chunks(map.shards.len().div_ceil(JOB_PARTS_MAX).max(1)).peekable();
            let (mut parts, mut from) = (Vec::new(), None);
            while let Some(share) = shares.next() {
                let total = Some(stored_bytes(client, &share.iter().map(|shard| shard.group).collect()).await?);
                let to = shares.peek().map(|next| next[0].start.clone());
                let from = std::mem::replace(&mut from, to.clone());
                let part = RepackCursor { total, from, to, ..RepackCursor::new(whole.pool, whole.code) };
                parts.push((part.to_bytes(), JobProgress { done: 0, total, unit: "bytes".into() }));
            }
            Ok(parts)
        })
    }

    fn sum_up<'a>(&'a self, client: &'a Client, cursors: &'a [Bytes]) -> BoxFuture<'a, Result<String, Failure>> {
        Box::pin(async move {
            let RepackCursor { pool, code, .. } = RepackCursor::decode(&cursors.first().cloned().unwrap_or_default())?;
            Ok(RepackCursor::result(client.map().pools(), pool, code))
        })
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let mut cursor = RepackCursor::decode(&cursor.unwrap_or_default())?;
            // The gateway that wrote the cursor may have known of more splits.
            client.refresh_map().await?;
            let shards = shards_of(&client.map(), &cursor)?;
            if cursor.total.is_none() {
                cursor.total = Some(stored_bytes(client, &shards).await?);
            }
            // A new shard has a higher id than its parent, so it is still to come.
            match shards.iter().nth(cursor.shards as usize) {
                Some(shard) => rewrite_some(client, *shard, &mut cursor, progress).await?,
                None if cursor.found => begin_pass(&mut cursor).await?,
                None => {
                    let RepackCursor { pool, code, bytes, .. } = cursor;
                    progress.tell(bytes, Some(bytes), "bytes");
                    let result = RepackCursor::result(client.map().pools(), pool, code);
                    return Ok(Step { bytes: 0, next: Next::Done(result) });
                }
            }
            progress.tell(cursor.bytes, cursor.total.max(Some(cursor.bytes)), "bytes");
            // The step has kept to the rate by itself.
            Ok(Step { bytes: 0, next: Next::GoOn(cursor.to_bytes()) })
        })
    }
}

/// Returns the shards of a job, or of a part.
fn shards_of(map: &ClusterMap, cursor: &RepackCursor) -> Result<BTreeSet<GroupId>, Failure> {
    let position = |bound: &Option<ShardStart>, otherwise| match bound {
        Some(start) => map.shards.iter().position(|shard| shard.start == *start),
        None => Some(otherwise),
    };
    let range = position(&cursor.from, 0).zip(position(&cursor.to, map.shards.len()));
    let shards = range.and_then(|(from, to)| map.shards.get(from..to));
    let shards = shards.ok_or_else(|| Failure::new(FailureKind::Unavailable, "the map lacks a shard of this part"))?;
    Ok(shards.iter().map(|shard| shard.group).collect())
}

async fn stored_bytes(client: &Client, shards: &BTreeSet<GroupId>) -> Result<u64, Failure> {
    let mut bytes = 0u64;
    for shard in shards {
        if let Reply::ShardStat(stat) = client.query(*shard, Query::ShardStat, Instant::now() + META_TIMEOUT).await? {
            bytes = bytes.saturating_add(stat.object_bytes);
        }
    }
    Ok(bytes)
}

async fn begin_pass(cursor: &mut RepackCursor) -> Result<(), Failure> {
    if cursor.fruitless >= FRUITLESS_PASSES_MAX {
        let example = cursor.obstacle.as_deref().unwrap_or_default();
        let text = format!("some objects keep their code, such as {example}; see plinth census run");
        return Err(Failure::new(FailureKind::Invalid, text));
    }
    tokio::time::sleep(FRUITLESS_BACKOFF.pause(cursor.fruitless as u32)).await;
    (cursor.shards, cursor.found, cursor.fruitless) = (0, false, cursor.fruitless + 1);
    Ok(())
}

fn is_wanted(row: &StripesRow, code: Code) -> bool {
    row.holder != StripeHolder::Deleted
        && row.stripes.iter().any(|stripe| stripe.code != code)
        && row.stripes.iter().all(|stripe| stripe.code.m <= code.m)
}

fn bytes_of(row: &StripesRow) -> u64 {
    row.stripes.iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add)
}

/// Rewrites the next rows of a shard.
async fn rewrite_some(
    client: &Client,
    shard: GroupId,
    cursor: &mut RepackCursor,
    progress: &Progress,
) -> Result<(), Failure> {
    let query = StripesQuery { after: cursor.after.clone(), from: StripeId(0), to: None, groups: Vec::new() };
    let mut page = client.stripes_page(shard, query).await?;
    let map = client.map();
    page.rows.retain(|row| is_wanted(row, cursor.code) && map.pool_of(&row.stripes).unwrap_or_default() == cursor.pool);
    let rows = page.rows.get(cursor.skipped as usize..).unwrap_or_default();
    let mut bytes = 0u64;
    let fits = |row: &&StripesRow| {
        bytes = bytes.saturating_add(bytes_of(row));
        bytes <= STEP_BYTES_MAX
    };
    let mut count = rows.iter().take(STEP_ROWS_MAX).take_while(fits).count().max(1);
    if !rows.is_empty() {
        if map.striping(cursor.pool).code != cursor.code {
            return Err(Failure::new(FailureKind::Unavailable, format!("new stripes don't get code {}", cursor.code)));
        }
        cursor.found = true;
        count = rewrite(client, shard, &rows[..count], cursor, progress).await?;
    }
    if count >= rows.len() {
        (cursor.after, cursor.skipped) = (page.next.filter(|next| next.holder != StripeHolder::Deleted), 0);
        cursor.shards += u64::from(cursor.after.is_none());
    }
    Ok(())
}

/// Rewrites rows, and returns how many it has tried. It begins no more after a failure, or once one is not admitted. It fails
/// if the first one is not.
async fn rewrite(
    client: &Client,
    shard: GroupId,
    rows: &[StripesRow],
    cursor: &mut RepackCursor,
    progress: &Progress,
) -> Result<usize, Failure> {
    let rewriter = Rewriter::new(client, Purpose::Repack, progress);
    let mut running = FuturesUnordered::new();
    let mut begun = 0;
    let mut may_begin = true;
    loop {
        while let Some(row) = rows.get(begun).filter(|_| may_begin && running.len() < ROWS_IN_FLIGHT_MAX) {
            match rewriter.admit(shard, cursor.pool, stored_bytes_of(&row.stripes)).await {
                Ok(permit) => {
                    running.push(async move { (row, client.repack(permit, row).await) });
                    begun += 1;
                }
                Err(wait) if begun == 0 => return Err(wait.into()),
                Err(_) => may_begin = false,
            }
        }
        match running.next().await {
            None => return Ok(begun),
            Some((row, Ok(()))) => {
                (cursor.bytes, cursor.fruitless) = (cursor.bytes.saturating_add(bytes_of(row)), 0);
                progress.tell(cursor.bytes, cursor.total.max(Some(cursor.bytes)), "bytes");
            }
            Some((row, Err(failure))) => {
                tracing::debug!(bucket = %row.bucket, key = row.key, %failure, "not repacked in this pass");
                let mut text = format!("{:?} in bucket {}: {failure}", row.key, row.bucket);
                text.truncate(text.floor_char_boundary(OBSTACLE_BYTES_MAX));
                (cursor.obstacle, cursor.skipped) = (Some(text), cursor.skipped + 1);
                may_begin = false;
            }
        }
    }
}
