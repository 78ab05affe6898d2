//! Takes a returning bucket through its marks, on one path for a failback, a second failover and pairing again.
//!
//! | mark | the work of a standby | replicas |
//! | --- | --- | --- |
//! | `Asking` | `unsent` asks the peer which versions have arrived | refused |
//! | `Rewinding` | [`tables::settle`] runs | refused |
//! | `Waiting` | `settle` is repeated, until nothing is unsent | accepted |
//!
//! Clients can't write while a bucket has a mark. Before it takes writes, it stops its replicas and is settled a last time, unless
//! it is still `Asking` and so untouched. Below feature level 22 buckets have no marks, and accept replicas at once.

use super::peer::Peer;
use super::queue::Queue;
use super::tables::{self, Bases, Bucket};
use super::unsent::{self, Reviewed};
use crate::replication::ResyncWorker;
use crate::runner::{Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use plinth_client::Client;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{JobKind, Outcome, RefusalKind};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::{CopyQueue, ReplicationChange};
use plinth_protocol::site::gaps::{Gap, GapKind};
use plinth_protocol::site::rewind::{MoveMark, Rewind};
use plinth_protocol::site::state::nobody_writes;
use plinth_protocol::{BucketId, Failure, FailureKind, GroupId};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The pause after a pass through the unsent changes, as a multiple of the time that the pass took.
const PAUSE_PER_PASS: u32 = 10;
/// Buckets that are worked on at a time.
const BUCKETS_AT_A_TIME: usize = 8;

/// What the first gateway remembers across changes of its site's role.
#[derive(Default)]
pub(super) struct Memory {
    reviewed: Reviewed,
    /// The bases of tables below feature level 22, where the shards can't store them.
    bases: BTreeMap<BucketId, Bases>,
}

/// What a standby has just heard of its peer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contact {
    /// Nothing, or that the peer knows another last failover.
    None,
    /// The peer is a new source whose buckets have yet to join. Below feature level 22, it denies having any of their versions.
    NotJoined,
    Answers,
    /// The peer has stopped its writes and has sent everything.
    HandsOver,
}

/// The queues for the other site, by bucket.
struct Queues(BTreeMap<BucketId, Vec<(GroupId, CopyQueue)>>);

impl Queues {
    async fn read(client: &Client) -> Result<Queues, Failure> {
        let mut all = BTreeMap::<BucketId, Vec<_>>::new();
        for (group, queue) in client.site_queues().await? {
            all.entry(queue.name.bucket).or_default().push((group, queue));
        }
        Ok(Queues(all))
    }

    fn bucket<'a>(&'a self, client: &'a Client, row: &'a BucketRow) -> Bucket<'a> {
        Bucket { client, row, queues: self.0.get(&row.bucket).map_or(&[], Vec::as_slice), is_paired: true }
    }
}

/// Changes a bucket, and returns its new row unless it has gone.
async fn change(client: &Client, row: &BucketRow, change: ReplicationChange) -> Result<Option<BucketRow>, Failure> {
    match client.configure_bucket(row, BucketChange::Replication(change)).await? {
        Outcome::Bucket(row) => Ok(Some(row)),
        Outcome::Refused(refusal) if refusal.kind != RefusalKind::NoSuchBucket => {
            Err(Failure::new(FailureKind::Conflict, format!("{}: {}", row.name, refusal.text)))
        }
        _ => Ok(None),
    }
}

async fn set_mark(client: &Client, row: &BucketRow, to: Option<Rewind>) -> Result<Option<BucketRow>, Failure> {
    change(client, row, ReplicationChange::Mark(MoveMark { from: row.rules().rewind, to })).await
}

/// Ends a bucket's return.
async fn clear_mark(bucket: Bucket<'_>) -> Result<(), Failure> {
    set_mark(bucket.client, bucket.row, None).await?;
    // The last pass may have stored bases in shards whose queues showed none.
    let queues = if bucket.has_unsent() { Some(Queues::read(bucket.client).await?) } else { None };
    tables::drop_bases(queues.as_ref().map_or(bucket, |queues| queues.bucket(bucket.client, bucket.row))).await
}

/// Settles a bucket that has stopped its replicas and is about to take writes.
async fn settle_last(bucket: Bucket<'_>) -> Result<(), Failure> {
    if bucket.row.rules().rewind != Some(Rewind::Asking) {
        let blocked = tables::settle(bucket, &mut Bases::default(), true).await?;
        if blocked > 0 {
            let bucket = &bucket.row.name;
            tracing::warn!(
                event = "site_conflict",
                bucket,
                blocked,
                "snapshots keep unsent commits or delete markers in place"
            );
        }
    }
    Ok(())
}

/// Makes the pair's buckets match the site's position. At a site that leads, that ends their return.
pub(super) async fn align_buckets(peer: &Peer<'_>, memory: &mut Memory) -> Result<(), Failure> {
    let Peer { client, site, .. } = *peer;
    let (_, mut rows) = client.unaligned_buckets(site).await?;
    let unmarked = client.take_unmarked_returns(site, &mut rows).await?;
    client.join_buckets(site, &rows).await?;
    if !site.position.role.leads() {
        return Ok(());
    }
    rows.retain(|row| row.rules().rewind.is_some());
    if !rows.is_empty() || !unmarked.is_empty() {
        let queues = Queues::read(client).await?;
        // One bucket that fails must not keep the others closed.
        let mut outcome = Ok(());
        for some in rows.chunks(BUCKETS_AT_A_TIME) {
            let buckets = Vec::from_iter(some.iter().map(|row| queues.bucket(client, row)));
            outcome =
                join_all(Vec::from_iter(buckets.into_iter().map(open))).await.into_iter().fold(outcome, Result::and);
        }
        for row in &unmarked {
            let bases = memory.bases.entry(row.bucket).or_default();
            outcome = outcome.and(open_unmarked(peer, queues.bucket(client, row), bases).await);
        }
        outcome?;
    }
    memory.bases.clear();
    Ok(())
}

/// Lets a marked bucket take writes. Its mark may have moved since its row was read, and then stays for another round.
async fn open(bucket: Bucket<'_>) -> Result<(), Failure> {
    settle_last(bucket).await?;
    clear_mark(bucket).await
}

/// Lets a bucket without a mark take the writes of a failover. It is settled only if the peer was asked about its versions, which
/// has queued them all under the bucket's own generation.
async fn open_unmarked(peer: &Peer<'_>, bucket: Bucket<'_>, bases: &mut Bases) -> Result<(), Failure> {
    let mut is_reviewed = true;
    for (group, row) in bucket.queues {
        let queue = Queue { client: peer.client, group: *group, row };
        is_reviewed &= !queue.has_stale_entries(bucket.row.rules().standing().generation).await?;
    }
    if is_reviewed {
        tables::settle(bucket, bases, true).await?;
    }
    peer.client.join_buckets(peer.site, std::slice::from_ref(bucket.row)).await
}

/// A standby's work on its returning buckets, from one round to the next.
#[derive(Default)]
pub(super) struct Rewinder {
    /// The gaps of the last pass through the unsent changes, and when the next one is due.
    conflicts: Option<(Vec<Gap>, Instant)>,
}

impl Rewinder {
    /// Returns the gaps of the last pass, if there has been one.
    pub fn conflicts(&self) -> Option<&[Gap]> {
        self.conflicts.as_ref().map(|(gaps, _)| gaps.as_slice())
    }

    /// Does a round's work. Returns whether a bucket waits for something that the next round is likely to find.
    ///
    /// Before the site takes the writes back, the call fails if a GET would still return an unsent version instead of the peer's,
    /// unless the operator has accepted gaps.
    pub async fn advance(&mut self, peer: &Peer<'_>, memory: &mut Memory, contact: Contact) -> Result<bool, Failure> {
        let client = peer.client;
        let mut rows = client.paired_buckets(peer.site).await?;
        let is_steady = |row: &BucketRow| {
            row.state == BucketState::Active
                && !row.unsettled
                && row.rules().resync.is_none()
                && peer.site.is_obeyed_by(row.rules())
        };
        let is_waiting = rows.iter().any(|row| row.rules().is_rewinding()) && contact != Contact::None;
        rows.retain(is_steady);
        let may_ask = matches!(contact, Contact::Answers | Contact::HandsOver);
        let asked = if may_ask { ask(peer, &mut memory.reviewed, &mut rows).await } else { Ok(()) };

        // Only a mark says that the peer was asked in an earlier round.
        let is_known = may_ask && asked.is_ok();
        if !is_known && !client.map().has(Feature::Rewinds) {
            return asked.map(|()| false);
        }
        rows.retain(|row| row.rules().rewind.map_or(is_known, |mark| mark != Rewind::Asking));
        let is_last = contact == Contact::HandsOver;
        let is_due = self.conflicts.as_ref().is_none_or(|(_, due)| Instant::now() >= *due);
        if is_last || is_due || rows.iter().any(|row| row.rules().is_rewinding()) {
            self.settle_all(client, memory, &rows, is_last).await?;
        }
        asked?;
        match self.conflicts().and_then(<[Gap]>::first).filter(|_| is_last && !peer.site.position.leaves_gaps) {
            None => Ok(is_waiting),
            Some(Gap { subject, text, .. }) => {
                let other = &peer.site.peer;
                Err(nobody_writes(&format!(
                    ". To give them back, run at {other}: plinth site failover. {subject}: {text}"
                )))
            }
        }
    }

    async fn settle_all(
        &mut self,
        client: &Client,
        memory: &mut Memory,
        rows: &[BucketRow],
        is_last: bool,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let queues = Queues::read(client).await?;
        let mut conflicts = Vec::new();
        let mut outcome = Ok(());
        let mut buckets = Vec::from_iter(rows.iter().map(|row| queues.bucket(client, row)));
        buckets.retain(|bucket| bucket.has_unsent() || bucket.row.rules().rewind.is_some());
        for some in buckets.chunks(BUCKETS_AT_A_TIME) {
            let mut bases =
                Vec::from_iter(some.iter().map(|it| memory.bases.remove(&it.row.bucket).unwrap_or_default()));
            let work = some.iter().zip(&mut bases).map(|(bucket, bases)| settle_following(*bucket, bases, is_last));
            for (bucket, result) in some.iter().zip(join_all(Vec::from_iter(work)).await) {
                match result {
                    Ok(0) => {}
                    Ok(blocked) => conflicts.push(conflict_gap(client, &bucket.row.name, blocked)),
                    Err(failure) => outcome = Err(failure),
                }
            }
            memory.bases.extend(some.iter().map(|it| it.row.bucket).zip(bases).filter(|(_, bases)| !bases.is_empty()));
        }
        outcome?;
        self.conflicts = Some((conflicts, Instant::now() + began.elapsed() * PAUSE_PER_PASS));
        Ok(())
    }
}

/// Asks the peer about the unsent versions, and moves the buckets on that were `Asking`. Their rows are replaced.
async fn ask(peer: &Peer<'_>, reviewed: &mut Reviewed, rows: &mut Vec<BucketRow>) -> Result<(), Failure> {
    let asking = Vec::from_iter(rows.extract_if(.., |row| row.rules().rewind == Some(Rewind::Asking)));
    asking.iter().for_each(|row| reviewed.forget(row.bucket));
    // Review twice. A gateway that did not know the new role yet may have moved entries into a lane that the first review had
    // already passed.
    let mut outcome = unsent::review(peer, reviewed).await;
    if outcome != Ok(false) {
        outcome = unsent::review(peer, reviewed).await;
    }
    if !asking.is_empty() {
        let queues = Queues::read(peer.client).await?;
        let mut buckets = Vec::from_iter(asking.iter().map(|row| queues.bucket(peer.client, row)));
        buckets.retain(|bucket| bucket.queues.iter().all(|(group, queue)| reviewed.covers(*group, &queue.name)));
        for some in buckets.chunks(BUCKETS_AT_A_TIME) {
            for row in join_all(Vec::from_iter(some.iter().copied().map(begin_rewind))).await {
                rows.extend(row?);
            }
        }
    }
    outcome.map(drop)
}

async fn begin_rewind(bucket: Bucket<'_>) -> Result<Option<BucketRow>, Failure> {
    // A crash may have left the bases of an earlier return.
    tables::drop_bases(bucket).await?;
    set_mark(bucket.client, bucket.row, bucket.has_unsent().then_some(Rewind::Rewinding)).await
}

/// Settles a standby's bucket, and moves its mark on. Returns how many of its unsent changes are blocked.
async fn settle_following(bucket: Bucket<'_>, bases: &mut Bases, is_last: bool) -> Result<u64, Failure> {
    if !bucket.has_unsent() {
        return clear_mark(bucket).await.map(|()| 0);
    }
    let blocked = tables::settle(bucket, bases, is_last).await?;
    // A bucket that has returned before its cluster's upgrade gets its first mark here.
    if bucket.row.rules().rewind != Some(Rewind::Waiting) && bucket.client.map().has(Feature::Rewinds) {
        set_mark(bucket.client, bucket.row, Some(Rewind::Waiting)).await?;
    }
    Ok(blocked)
}

fn conflict_gap(client: &Client, bucket: &str, count: u64) -> Gap {
    let remedy = match client.checks_site_keys() {
        true => "Delete the standby's snapshots of the bucket that show them",
        false => "To settle them, run at the standby: plinth upgrade finalize",
    };
    let text = format!(
        "{count} commits or delete markers exist only at the standby, and hide the active site's versions. {remedy}"
    );
    Gap::counted(GapKind::Conflict, bucket, count, text)
}

/// The worker of resync jobs. It first ends the return of buckets whose pair has ended, for which `plinth site unpair` starts it.
pub struct ResyncAndLeave;

impl Worker for ResyncAndLeave {
    fn kind(&self) -> JobKind {
        JobKind::Resync
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            if cursor.is_none() && client.map().has(Feature::Rewinds) && client.site(false).await?.site.is_none() {
                let is_due = |row: &BucketRow| row.state == BucketState::Active && row.rules().rewind.is_some();
                let rows = client.all_buckets(None).filter(is_due).await?;
                for (done, row) in (0..).zip(&rows) {
                    progress.tell(done, Some(rows.len() as u64), "buckets");
                    leave(client, row).await?;
                }
            }
            ResyncWorker.step(client, cursor, progress).await
        })
    }
}

/// Stops a marked bucket's replicas, settles it, and lets it leave its pair.
async fn leave(client: &Client, row: &BucketRow) -> Result<(), Failure> {
    let stopped = match row.rules().is_rewinding() {
        true => client.resume_bucket(row.clone()).await.map(|()| Some(row.clone()))?,
        false => set_mark(client, row, Some(Rewind::Rewinding)).await?,
    };
    let Some(row) = stopped else { return Ok(()) };
    let queues = Queues::read(client).await?;
    settle_last(Bucket { is_paired: false, ..queues.bucket(client, &row) }).await?;
    change(client, &row, ReplicationChange::Leave).await.map(drop)
}
