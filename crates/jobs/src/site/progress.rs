//! Works out up to which time the standby is complete, and which gaps the active site's queues show.
//!
//! Ordinary writes are queued when they happen, so the standby is complete up to the time of the oldest one that still
//! waits. But a version that a resync, a retry or a failback has queued may be of any age, and so may a difference in a
//! bucket that was never compared. While a bucket has either, the standby can only be called complete up to a time
//! before the bucket was created.

use super::peer::Peer;
use crate::bucket_scan::META_TIMEOUT;
use plinth_client::Client;
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::{CopyQueue, Lane};
use plinth_protocol::site::gaps::{self, Gap, GapKind};
use plinth_protocol::site::state::SiteProgress;
use plinth_protocol::{BucketId, Failure, GroupId};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// How long an error must hold versions back before it is listed as a gap, in milliseconds.
const STUCK_MS_MIN: u64 = 10_000;

/// What a round has read from both sites, as the input of [`measure`].
pub(super) struct Observations {
    /// The standby has the copy of the accounts from this time. Everything else was read later.
    pub read_ms: u64,
    /// What the last round has reported.
    pub last_complete_ms: Option<u64>,
    pub checks_keys: bool,
    /// The standby has not taken all of the copy.
    pub is_partial: bool,
    /// How many buckets the standby holds.
    pub buckets: u64,
    /// The buckets that replicate.
    pub held: Vec<BucketRow>,
    /// The buckets that will replicate once the standby has created them and they are linked.
    pub awaited: Vec<BucketRow>,
    /// The names of the buckets in which the standby is looking for versions that only it has.
    pub resyncing: Vec<String>,
    pub queues: Vec<(GroupId, CopyQueue)>,
    pub gaps: Vec<Gap>,
}

/// Returns whether a queue has a version that was queued long after it was written.
pub(super) fn has_old_versions(queue: &CopyQueue) -> bool {
    let holds = queue.holds();
    // Old versions wait in their own lane, or in a deferred or held lane. There, an entry may be old if it was queued no
    // later than the last resync or retry.
    let commits_since = holds.commits.since.and(holds.commits_since.max(holds.commits.since));
    let firsts = [queue.deferred().since, holds.trailing.since, commits_since];
    queue.old.versions > 0 || firsts.into_iter().flatten().any(|since| Some(since) <= holds.requeued)
}

/// Returns the progress, and whether the standby has every write so far.
pub(super) async fn measure(peer: &Peer<'_>, mut observed: Observations) -> Result<(SiteProgress, bool), Failure> {
    let client = peer.client;
    let mut queues_of = BTreeMap::<BucketId, Vec<&(GroupId, CopyQueue)>>::new();
    for one in &observed.queues {
        queues_of.entry(one.1.name.bucket).or_default().push(one);
    }
    let mut progress =
        SiteProgress { buckets: observed.buckets, accounts: peer.site.accounts.clone(), ..Default::default() };

    // Find the buckets that may lack versions of any age. Add up the queues of all buckets, and find the greatest lag.
    let mut copying: Vec<&BucketRow> = observed.awaited.iter().collect();
    let mut lag_ms = 0;
    let mut unchecked = 0;
    for row in &observed.held {
        let queues = queues_of.remove(&row.bucket).unwrap_or_default();
        let is_compared = match observed.checks_keys {
            true => row.rules().twin.is_some_and(|twin| twin.is_compared) && !observed.resyncing.contains(&row.name),
            false => row.rules().resync.is_none(),
        };
        if !is_compared || queues.iter().any(|(_, queue)| has_old_versions(queue)) {
            copying.push(row);
        }
        for (group, queue) in &queues {
            // Notes count as lag only if the sites can check them. Otherwise they are listed as a gap.
            let notes = if observed.checks_keys { queue.count(Lane::Unchecked) } else { Default::default() };
            let since = queue.lags_since().into_iter().chain(notes.since).min();
            lag_ms = lag_ms.max(since.map_or(0, |since| client.calendar().between_ms(since, now(client, *group))));
            unchecked += notes.versions;
            for count in Lane::PENDING.map(|lane| queue.count(lane)) {
                progress.pending = progress.pending.saturating_add(count.versions);
                progress.pending_bytes = progress.pending_bytes.saturating_add(count.bytes);
            }
        }
        observed.gaps.extend(queue_gaps(&row.name, &queues, observed.checks_keys));
        observed.gaps.extend(stuck_gap(client, &row.name, &queues));
    }
    // Work out the time up to which the standby is complete. It does not advance until all shards know a bucket's new
    // rules, because until then a queue may lack versions that those rules select.
    let is_unsettled = observed.is_partial || observed.held.iter().any(|row| row.unsettled);
    let is_current = copying.is_empty() && !is_unsettled;
    progress.complete_ms = match is_current {
        true => Some(observed.read_ms.saturating_sub(lag_ms)),
        // The previous time stays true if every bucket that is being copied was created after it.
        false => observed
            .last_complete_ms
            .filter(|then_ms| copying.iter().all(|row| client.calendar().date_ms(row.created) > *then_ms)),
    };
    progress.copying = (copying.len() as u64).max(observed.is_partial.into());
    observed.gaps.extend((!observed.checks_keys).then(release_gap));
    count_whole_buckets(client, &mut observed.gaps).await?;
    progress.gaps = gaps::bounded(observed.gaps);
    let is_caught_up = is_current && progress.pending == 0 && unchecked == 0;
    Ok((progress, is_caught_up))
}

fn now(client: &Client, group: GroupId) -> plinth_protocol::HybridTime {
    client.group_time(group).unwrap_or_else(|| client.now())
}

/// Returns the gap of a pair whose sites can't compare keys.
pub(super) fn release_gap() -> Gap {
    let text = "a site is below feature level 20, so undeletes and deletions by id are not replicated, and a drill \
        reads no bytes. Upgrade both sites, and run at each: plinth upgrade finalize";
    Gap::new(GapKind::Release, "the pair", text)
}

/// Returns the gaps that the active site's queues show for one bucket. `checks_keys` says that both sites can compare
/// keys.
pub fn queue_gaps(name: &str, queues: &[&(GroupId, CopyQueue)], checks_keys: bool) -> Vec<Gap> {
    let mut gaps = Vec::new();
    let mut add = |kind, lanes: &[Lane], text: &str| {
        let count = queues.iter().flat_map(|(_, queue)| lanes.iter().map(|lane| queue.count(*lane).versions)).sum();
        gaps.extend((count > 0).then(|| Gap::counted(kind, name, count, format!("{count} {text}"))));
    };
    add(GapKind::Failed, &[Lane::Failed], &format!("of its versions have failed: plinth replication show {name}"));
    let retry = format!("delete them by their ids, or remove the cause and run: plinth replication resync {name}");
    add(
        GapKind::Abandoned,
        &[Lane::Abandoned],
        &format!("of its versions were given up, and the standby lacks them: {retry}"),
    );
    add(GapKind::Lock, &[Lane::Stricter], "of its versions keep a stricter lock at the standby, which weakens no lock");
    // This site may have recorded surplus and erased keys while it was a standby. Now that it is active, those keys
    // must be compared again.
    let doubted = [Lane::Doubted, Lane::Surplus, Lane::Erased, Lane::Unchecked];
    match checks_keys {
        true => add(GapKind::Comparing, &doubted[..3], "of its keys may differ, and are being compared"),
        false => add(
            GapKind::Removed,
            &doubted,
            "of its keys have changed in a way that the other site's release can't follow",
        ),
    }
    gaps
}

/// Returns a gap with the error that has been holding a bucket's versions back, if there is one.
fn stuck_gap(client: &Client, name: &str, queues: &[&(GroupId, CopyQueue)]) -> Option<Gap> {
    let (_, queue) = queues.iter().find(|(group, queue)| {
        let since = queue.lags_since().into_iter().chain(queue.old.since).min();
        queue.error.is_some()
            && since.is_some_and(|since| client.calendar().between_ms(since, now(client, *group)) > STUCK_MS_MIN)
    })?;
    let count = queues.iter().flat_map(|(_, queue)| Lane::PENDING.map(|lane| queue.count(lane).versions)).sum();
    let text = format!("{count} of its versions wait: {}", queue.error.as_ref()?.reason);
    Some(Gap::counted(GapKind::Stuck, name, count, text))
}

/// Sets the count of each gap that concerns a whole bucket to the number of the bucket's versions.
async fn count_whole_buckets(client: &Client, gaps: &mut [Gap]) -> Result<(), Failure> {
    let is_whole = |gap: &Gap| gap.count.is_none() && (gap.is(GapKind::Bucket) || gap.is(GapKind::Shred));
    if !gaps.iter().any(is_whole) {
        return Ok(());
    }
    let usage = client.bucket_usage(Instant::now() + META_TIMEOUT).await?;
    let rows = client.all_buckets(None).filter(|row| !row.rules().is_snapshot()).await?;
    let ids: BTreeMap<&str, BucketId> = rows.iter().map(|row| (row.name.as_str(), row.bucket)).collect();
    for gap in gaps.iter_mut().filter(|gap| is_whole(gap)) {
        gap.count = ids.get(gap.subject.as_str()).map(|id| usage.get(id).map_or(0, |usage| usage.objects));
    }
    Ok(())
}
