//! The active site's part of a round.
//!
//! It sends the copy of the accounts, starts replication for the buckets that the standby has created, and compares
//! keys. Then it measures the time up to which the standby is complete. A key that differs is first in this site's
//! queue, and later among the standby's gaps. The queue is read first, so that a key which moves between the two reads
//! is not missed.

use super::checks::{Checks, Reported};
use super::current::Comparisons;
use super::peer::Peer;
use super::progress::{self, Observations};
use super::queue::Queue;
use crate::bucket_scan::META_TIMEOUT;
use aws_lc_rs::digest;
use futures_util::future::try_join_all;
use plinth_client::{Client, CopyReader, ReadCopy};
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{CreateJob, DAILY_IDLE_MS_MIN, JobCommand, JobKind};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::Twin;
use plinth_protocol::replication::{Lane, ReplicationChange};
use plinth_protocol::site::calls::{Backlog, CopyTaken, Greeting, SiteCall, SiteCopy};
use plinth_protocol::site::gaps::{Gap, GapKind};
use plinth_protocol::site::state::{SiteProgress, SiteReport};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, GROUP_SYSTEM};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How often a copy is sent although it has not changed: a gap may have closed at the standby.
const COPY_EVERY: Duration = Duration::from_secs(30);
/// Most buckets that begin to replicate in one round. The next round may have to send a revocation, and must not wait
/// long.
const JOINS_MAX: usize = 128;
/// Buckets that are changed at a time.
const CHANGES_AT_A_TIME: usize = 32;
/// How long one round may check noted keys. It may spend the same time again on comparing whole buckets.
const WORK_TIME_MAX: Duration = Duration::from_secs(2);

/// The last copy that the standby has answered.
struct Sent {
    at: Instant,
    /// A digest of the copy and of some fields of the standby's greeting. A new copy is sent when the digest changes.
    digest: Vec<u8>,
    taken: CopyTaken,
}

/// What the active site remembers from one round to the next.
#[derive(Default)]
pub(super) struct Leader {
    reader: CopyReader,
    sent: Option<Sent>,
    checks: Checks,
    comparisons: Comparisons,
    /// The keys that the standby has doubted in the last round.
    doubted: Vec<(String, Vec<String>)>,
    /// The buckets in which the standby was still looking for its own changes in the last round.
    resyncing: Vec<String>,
    /// The standby has all writes so far, and no gap forbids a handover.
    is_drained: bool,
}

/// Starts the resync job, which queues existing versions. A refusal is ignored: usually the job exists already.
pub(super) async fn request_resync(client: &Client) -> Result<(), Failure> {
    let create = CreateJob {
        kind: JobKind::Resync,
        by: "a gateway".into(),
        reason: "a bucket asks for it".into(),
        idle_ms: Some(DAILY_IDLE_MS_MIN),
        cursor: None,
    };
    client
        .mutate(GROUP_SYSTEM, JobCommand::CreateJob(create).into(), None, Instant::now() + META_TIMEOUT)
        .await
        .map(drop)
}

impl Leader {
    /// Returns whether the last round has found the standby complete, and clears the flag, because it is valid for one
    /// round only.
    pub fn take_drained(&mut self) -> bool {
        std::mem::take(&mut self.is_drained)
    }

    /// Does one round. `last` is the progress that the previous round reported. Returns whether the next round should
    /// follow soon.
    pub async fn lead(&mut self, peer: &Peer<'_>, greeting: &Greeting, last: &SiteProgress) -> Result<bool, Failure> {
        let Peer { client, site, own_key, .. } = *peer;
        let checks_keys = peer.is_checking_keys();
        let records_notes = client.checks_site_keys();
        let earlier_queues = if records_notes { client.site_queues().await? } else { Vec::new() };
        // Send the accounts. If there are notes, the erasures are read afresh: the standby must learn of an erasure
        // before it learns of the erased keys, or it would offer their deletion as an ordinary removal.
        if earlier_queues.iter().any(|(_, queue)| queue.count(Lane::Unchecked).versions > 0) {
            self.reader.forget_orders();
        }
        let ReadCopy { copy, rows, mut gaps } = self.reader.read(client, site, own_key).await?;
        // Nothing is complete up to a time that has not come yet.
        let read_ms =
            client.calendar().date(plinth_protocol::HybridTime::from_millis(copy.read_ms)).min(client.now()).millis();
        let taken = self.send(peer, copy, greeting).await?;
        gaps.extend(taken.gaps.iter().cloned());

        // Sort the buckets into those that the standby has (`held`) and those that it has yet to create (`awaited`). A
        // bucket that is a gap as a whole is in neither list, because its versions may wait for ever.
        let stops_bucket = |gap: &&Gap| gap.is_loss && (gap.is(GapKind::Bucket) || gap.is(GapKind::Shred));
        let stopped: BTreeSet<String> = gaps.iter().filter(stops_bucket).map(|gap| gap.subject.clone()).collect();
        let held_ids: BTreeSet<BucketId> = taken.held.iter().copied().collect();
        let buckets = rows.iter().filter(|row| held_ids.contains(&row.pair_id())).count() as u64;
        let (mut held, mut awaited): (Vec<BucketRow>, Vec<BucketRow>) = rows
            .into_iter()
            .filter(|row| !stopped.contains(&row.name))
            .partition(|row| held_ids.contains(&row.pair_id()));
        awaited.retain(|_| taken.is_partial);
        let linked = link(peer, &held, &taken).await?;

        // Check the noted keys, and continue the first comparisons of buckets.
        let mut has_more = false;
        if checks_keys {
            let doubted = std::mem::take(&mut self.doubted);
            // Skip the buckets in which the standby is still searching for its own unsent changes. Such a change would
            // be mistaken for a fault, and overwritten.
            let ready = Vec::from_iter(linked.iter().filter(|row| !self.resyncing.contains(&row.name)).cloned());
            let end = Instant::now() + WORK_TIME_MAX;
            has_more |= self.checks.run(peer, &ready, &earlier_queues, doubted, end).await?;
            let end = Instant::now() + WORK_TIME_MAX;
            has_more |= self.comparisons.run(peer, &ready, &earlier_queues, end).await?;
            gaps.extend(self.comparisons.progress());
        } else {
            // The sites can't check notes until both are upgraded, and table commits would wait for the notes until
            // then.
            for (group, row) in &earlier_queues {
                Queue { client, group: *group, row }.doubt_unchecked().await?;
            }
        }
        // A bucket whose replication began in this round is not complete yet. Its row was read before that, and may
        // record a comparison with an earlier bucket of the standby.
        let linked_ids: BTreeSet<BucketId> = linked.iter().map(|row| row.bucket).collect();
        awaited.extend(held.extract_if(.., |row| !linked_ids.contains(&row.bucket)));

        // Read this site's queues before the standby's gaps. A key leaves the queues only after the standby has
        // recorded its gap, so in this order no key is missed.
        let queues = client.site_queues().await?;
        let backlog = if checks_keys { peer.call(SiteCall::Backlog).await? } else { Backlog::default() };
        let Backlog { gaps: their_gaps, doubted, resyncing, wants_copy } = backlog;
        gaps.extend(their_gaps);
        self.doubted = doubted;
        self.resyncing.clone_from(&resyncing);
        self.sent.take_if(|_| wants_copy);

        // Measure the progress, and store it.
        let reported = Reported::of(&queues);
        let observed = Observations {
            read_ms,
            last_complete_ms: last.complete_ms,
            checks_keys,
            is_partial: taken.is_partial,
            buckets,
            held,
            awaited,
            resyncing,
            queues,
            gaps,
        };
        let (mut progress, is_caught_up) = progress::measure(peer, observed).await?;
        progress.standby_profile = greeting.profile.filter(|_| client.map().has(Feature::ProfileEditions));
        let has_losses = progress.gaps.iter().any(|gap| gap.is_loss);
        self.is_drained = is_caught_up && (greeting.position.leaves_gaps || !has_losses);
        // The standby receives the progress with the next greeting. If its readiness or the number of gaps has changed,
        // that greeting should come soon.
        has_more |=
            progress.complete_ms.is_some() != last.complete_ms.is_some() || progress.gaps.len() != last.gaps.len();
        client.report_site(SiteReport::Progress(progress)).await?;
        self.checks.reported = reported;
        Ok(has_more)
    }

    /// Sends the copy, unless the standby has recently applied an identical one in full. Returns the standby's latest
    /// response.
    async fn send(&mut self, peer: &Peer<'_>, copy: SiteCopy, greeting: &Greeting) -> Result<CopyTaken, Failure> {
        let of_standby = [greeting.accepted.to_wire(), greeting.checks_keys.to_wire()].concat();
        let content = [copy.accounts.to_wire(), copy.orders.to_wire(), of_standby].concat();
        let digest = digest::digest(&digest::SHA256, &content).as_ref().to_vec();
        // The record is taken out first, because after a failed call it is unknown which copy the standby has.
        let sent = match self.sent.take() {
            Some(sent) if sent.digest == digest && !sent.taken.is_partial && sent.at.elapsed() < COPY_EVERY => sent,
            _ => Sent { taken: peer.call(SiteCall::Copy(copy)).await?, at: Instant::now(), digest },
        };
        Ok(self.sent.insert(sent).taken.clone())
    }
}

/// Links buckets to the standby's: starts their replication, and records each one's id at the standby (its *twin*).
/// Returns the buckets that were already linked before this call.
async fn link(peer: &Peer<'_>, held: &[BucketRow], taken: &CopyTaken) -> Result<Vec<BucketRow>, Failure> {
    let Peer { client, site, .. } = *peer;
    let their_ids: BTreeMap<BucketId, BucketId> = taken.own_ids.iter().copied().collect();
    let target = site.target();
    let is_new = |row: &BucketRow| row.rules().site_rule().is_none_or(|rule| rule.destination.target != target);
    let new_twin = |row: &BucketRow| {
        let peer_id = their_ids.get(&row.pair_id()).copied().filter(|_| peer.is_checking_keys())?;
        let is_known = !is_new(row) && row.rules().twin.is_some_and(|twin| twin.peer_id == Some(peer_id));
        (!is_known).then(|| Twin { pair_id: row.pair_id(), peer_id: Some(peer_id), is_compared: false })
    };
    let (mut due, linked): (Vec<BucketRow>, Vec<BucketRow>) =
        held.iter().cloned().partition(|row| is_new(row) || new_twin(row).is_some());
    due.retain(|row| row.state == BucketState::Active);
    due.truncate(JOINS_MAX);
    client.join_buckets(site, &Vec::from_iter(due.iter().filter(|row| is_new(row)).cloned())).await?;
    for some in due.chunks(CHANGES_AT_A_TIME) {
        let changes = some.iter().filter_map(|row| {
            Some(client.configure_bucket(row, BucketChange::Replication(ReplicationChange::NewTwin(new_twin(row)?))))
        });
        try_join_all(Vec::from_iter(changes)).await?;
    }
    if !due.is_empty() || linked.iter().any(|row| row.rules().resync.is_some()) {
        request_resync(client).await?;
    }
    Ok(linked)
}
