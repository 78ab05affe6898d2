//! The standby's part of a round.
//!
//! A standby destroys nothing because its peer says so. So it lists the peer's deletions for its operator, and applies
//! those that the operator has accepted. It also reports its own gaps.

use super::leading::request_resync;
use super::peer::Peer;
use super::progress::release_gap;
use super::queue::Queue;
use crate::bucket_scan::META_TIMEOUT;
use futures_util::future::try_join_all;
use plinth_client::Client;
use plinth_protocol::keys::erasure::ErasureRow;
use plinth_protocol::meta::{DeleteObject, ErasureCommand, Outcome};
use plinth_protocol::object::versions::{VersionEntry, VersionsQuery};
use plinth_protocol::replication::{CopiesPage, CopyQueue, Lane};
use plinth_protocol::site::gaps::{self, Gap, GapKind};
use plinth_protocol::site::keys::{KeyAction, KeyResult, KeyStep};
use plinth_protocol::site::state::{CHANGES_BYTES_MAX, Destruction, SiteReport, SiteState, WaitingChange};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, FailureKind, GroupId, HybridTime};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long one round may spend on deleting versions.
const WORK_TIME_MAX: Duration = Duration::from_secs(2);
/// How often the shards are asked for lost stripes. Their responses are large, because they list every bucket.
const DAMAGE_EVERY: Duration = Duration::from_secs(10);
/// Most removals that are listed for one bucket. A *removal* is a waiting change: if the operator accepts it, the
/// standby deletes the versions that the active site has deleted by their ids. Each newer removal includes the older
/// ones. Those stay listed, so that an operator can still accept what `plinth site status` showed a minute ago.
const REMOVALS_MAX: usize = 32;
/// Versions of a deleted bucket that are deleted at a time.
const DELETIONS_AT_A_TIME: u32 = 64;

/// How far the emptying of a deleted bucket is.
#[derive(Default)]
struct Emptying {
    /// The pass over the objects is complete. Delete markers are deleted last, so that no hidden object becomes visible
    /// again.
    is_at_markers: bool,
    /// A lock or a snapshot has prevented a deletion. The bucket's lifecycle rules delete that version later.
    has_refused_deletion: bool,
    after: Option<(String, HybridTime)>,
    has_ended: bool,
}

/// What a standby remembers from one round to the next.
#[derive(Default)]
pub(super) struct Follower {
    lost_stripes: Option<(Instant, u64)>,
    emptying: BTreeMap<BucketId, Emptying>,
}

/// If a change is a removal, returns the time up to which it covers the recorded surplus versions.
fn removal_time(change: &WaitingChange) -> Option<HybridTime> {
    if let Destruction::Removal((_, time)) = change.what { Some(time) } else { None }
}

/// Returns the removals that the standby's operator can accept, each bucket's newest one first.
fn removals(queues: &[(GroupId, CopyQueue)], changes: &[WaitingChange], erasures: &[ErasureRow]) -> Vec<WaitingChange> {
    // Sum up each bucket's surplus keys over the shards, with the time when the last one was recorded.
    let mut surplus = BTreeMap::<BucketId, (&str, u64, HybridTime)>::new();
    for (_, queue) in queues {
        let Some(lanes) = queue.site.filter(|lanes| lanes.surplus.versions > 0) else { continue };
        let (_, keys, time) = surplus.entry(queue.name.bucket).or_insert((&queue.bucket, 0, HybridTime(0)));
        *keys += lanes.surplus.versions;
        *time = lanes.surplus_at.unwrap_or(*time).max(*time);
    }
    let mut newest = Vec::new();
    let mut older = Vec::new();
    for (bucket, (name, keys, time)) in surplus {
        let own = || changes.iter().filter(move |change| change.bucket == bucket);
        // Offer no removal while an erasure or the bucket's deletion is pending. Either will delete the keys anyway,
        // and an erasure must go through its own roles and get its certificate.
        let is_covered =
            own().any(|it| {
                it.what == Destruction::Deletion || matches!(it.what, Destruction::Erasure(_)) && !it.is_accepted
            }) || erasures.iter().any(|row| row.deleted.is_none() && row.buckets.iter().any(|of| of.bucket == bucket));
        if is_covered {
            continue;
        }

        // Keep the bucket's earlier removals, and add one if keys were recorded since.
        let mut offers: Vec<WaitingChange> = own().filter(|change| change.what.is_removal()).cloned().collect();
        if offers.iter().all(|offer| removal_time(offer) < Some(time)) {
            offers.push(WaitingChange::new(bucket, name, Destruction::Removal((keys, time))));
        }
        offers.sort_by_key(|offer| std::cmp::Reverse(removal_time(offer)));
        for (age, offer) in offers.into_iter().enumerate() {
            match age {
                _ if age == 0 || offer.is_accepted && age < 2 * REMOVALS_MAX => newest.push(offer),
                ..REMOVALS_MAX => older.push(offer),
                _ => {}
            }
        }
    }

    // If the list is too long, the older removals are cut first.
    newest.extend(older);
    let mut bytes = 0;
    newest.retain(|offer| {
        bytes += offer.to_wire().len();
        bytes <= CHANGES_BYTES_MAX / 2
    });
    newest
}

impl Follower {
    /// Does the work that needs no response from the peer. `conflicts` has the gaps of the last pass through the unsent
    /// changes, if there has been one. Returns whether work is left over.
    pub async fn work_alone(
        &mut self,
        peer: &Peer<'_>,
        state: &SiteState,
        conflicts: Option<&[Gap]>,
    ) -> Result<bool, Failure> {
        let client = peer.client;
        if !client.checks_site_keys() {
            return Ok(false);
        }
        // Read the erasures before the queues. If an erasure shows as finished, its keys are then already gone from the
        // queues.
        let may_erase = state.changes.iter().any(|change| matches!(change.what, Destruction::Erasure(_)));
        let erasures = if may_erase { client.erasures(true).await? } else { Vec::new() };
        let queues = client.site_queues().await?;

        // Store this site's gaps and removals, if they have changed.
        let backlog = client.own_backlog(peer.site, &queues, &state.changes).await?;
        if !backlog.resyncing.is_empty()
            && client.paired_buckets(peer.site).await?.iter().any(|it| it.rules().resync.is_some())
        {
            request_resync(client).await?;
        }
        let mut own_gaps = backlog.gaps;
        own_gaps.extend(self.slow_gaps(peer, state, conflicts).await?);
        let own_gaps = gaps::bounded(own_gaps);
        let offers = removals(&queues, &state.changes, &erasures);
        if own_gaps != state.own_gaps || !offers.iter().eq(state.changes.iter().filter(|it| it.what.is_removal())) {
            client.report_site(SiteReport::Own((own_gaps, offers))).await?;
        }

        // Apply the accepted removals.
        let end = Instant::now() + WORK_TIME_MAX;
        let mut has_more = false;
        let accepted = || state.changes.iter().filter(|change| change.is_accepted);
        for (group, row) in &queues {
            let until = accepted().filter(|change| change.bucket == row.name.bucket).filter_map(removal_time).max();
            if let Some(until) = until {
                has_more |= remove_surplus(Queue { client, group: *group, row }, until, end).await?;
            }
        }

        // Empty the buckets whose deletion was accepted.
        let deleted: Vec<BucketId> =
            accepted().filter(|it| it.what == Destruction::Deletion).map(|it| it.bucket).collect();
        self.emptying.retain(|bucket, _| deleted.contains(bucket));
        for bucket in deleted {
            let emptying = self.emptying.entry(bucket).or_default();
            while !emptying.has_ended && Instant::now() < end {
                emptying.step(client, bucket).await?;
            }
            has_more |= !emptying.has_ended;
        }
        Ok(has_more)
    }

    /// Returns the gaps that are not recomputed in every round: conflicts, the peer's feature level, and lost stripes.
    /// Until this gateway has searched for conflicts and learnt the peer's level, it repeats the stored gaps of those
    /// kinds.
    async fn slow_gaps(
        &mut self,
        peer: &Peer<'_>,
        state: &SiteState,
        conflicts: Option<&[Gap]>,
    ) -> Result<Vec<Gap>, Failure> {
        let reported = |kind| Vec::from_iter(state.own_gaps.iter().filter(|gap| gap.is(kind)).cloned());
        let mut gaps = conflicts.map_or_else(|| reported(GapKind::Conflict), <[Gap]>::to_vec);
        match *peer.checks_keys.borrow() {
            None => gaps.extend(reported(GapKind::Release)),
            Some(checks_keys) => gaps.extend((!checks_keys).then(release_gap)),
        }
        let lost = match self.lost_stripes.filter(|(at, _)| at.elapsed() < DAMAGE_EVERY) {
            Some((_, lost)) => lost,
            None => self.lost_stripes.insert((Instant::now(), peer.client.lost_stripes().await?)).1,
        };
        let text = format!(
            "it has lost {lost} stripes, so some objects can't be read there. To replace a bucket's damaged replicas, run plinth \
             replication resync with the bucket's name at the active site"
        );
        gaps.extend((lost > 0).then(|| Gap::counted(GapKind::Damage, "the standby", lost, text)));
        Ok(gaps)
    }
}

/// Deletes the surplus versions that were recorded up to a time. Returns whether it has deleted some.
async fn remove_surplus(queue: Queue<'_>, until: HybridTime, end: Instant) -> Result<bool, Failure> {
    let mut has_deleted = false;
    let mut after = None;
    while let CopiesPage { entries, last: Some(last) } = queue.page(Lane::Surplus, after).await? {
        let due = entries.into_iter().filter(|entry| entry.queued <= Some(until));
        let steps = due.map(|entry| KeyStep { key: entry.key, action: KeyAction::Accept(until) }).collect();
        has_deleted |= queue.client.settle_keys(queue.row.name.bucket, steps).await?.contains(&KeyResult::Done);
        if has_deleted && Instant::now() >= end {
            break;
        }
        after = Some(last);
    }
    Ok(has_deleted)
}

impl Emptying {
    /// Deletes the next versions of a bucket.
    async fn step(&mut self, client: &Client, bucket: BucketId) -> Result<(), Failure> {
        let (after, after_modified) = self.after.clone().unzip();
        let limit = DELETIONS_AT_A_TIME;
        let query = VersionsQuery {
            bucket,
            prefix: String::new(),
            delimiter: None,
            after,
            after_version: None,
            after_modified,
            limit,
        };
        let page = match client.versions(query).await {
            Err(failure) if failure.kind == FailureKind::NotFound => Default::default(),
            page => page?,
        };
        let delete = |VersionEntry { key, row, .. }: &VersionEntry| {
            let version = Some(row.version_id());
            let delete =
                DeleteObject { bucket, key: key.clone(), expectation: None, version, bypass: false, replica: None };
            let command = ErasureCommand::EraseVersion(delete).into();
            client.mutate(client.group_of(bucket, key), command, None, Instant::now() + META_TIMEOUT)
        };
        let due: Vec<_> =
            page.entries.iter().filter(|entry| entry.row.marker == self.is_at_markers).map(delete).collect();
        self.has_refused_deletion |=
            try_join_all(due).await?.iter().any(|outcome| matches!(outcome, Outcome::Refused(_)));
        self.after = page.entries.last().filter(|_| page.more).map(|last| (last.key.clone(), last.row.modified));
        if self.after.is_none() {
            self.has_ended = self.is_at_markers || self.has_refused_deletion;
            self.is_at_markers = true;
        }
        Ok(())
    }
}
