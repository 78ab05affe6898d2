//! Compares the current objects of a bucket at both sites, by walking through both listings side by side.
//!
//! Once both sites record notes, their queues name every key that changes. But the queues know nothing of earlier
//! changes, such as those under an older release or between two pairings. So each bucket is compared once, and each key
//! that differs gets a note.

use super::peer::Peer;
use super::progress::has_old_versions;
use futures_util::future::join_all;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::Twin;
use plinth_protocol::replication::{CopyQueue, ReplicationChange};
use plinth_protocol::site::calls::{CurrentPage, SiteCall, VersionFacts};
use plinth_protocol::site::gaps::{Gap, GapKind};
use plinth_protocol::site::keys::{KeyAction, KeyStep};
use plinth_protocol::{BucketId, Failure, FailureKind, GroupId};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// Buckets that are compared at a time. The standby answers only a few calls at a time.
const BUCKETS_AT_A_TIME: usize = 4;

/// One step of the walk.
pub(super) struct Step {
    /// The keys that seemed to differ, each with the standby's object. Clients go on writing, so a key may agree again
    /// by now.
    pub suspects: Vec<(String, Option<VersionFacts>)>,
    pub keys: u64,
    /// The key after which the walk goes on; none at the end.
    pub next: Option<String>,
}

/// Compares the objects after a key. The empty key stands before all others.
pub(super) async fn step(peer: &Peer<'_>, row: &BucketRow, after: &str) -> Result<Step, Failure> {
    let theirs: CurrentPage = peer.call(SiteCall::Current((row.name.clone(), after.into()))).await?;
    let own = peer.client.current_page(row, after).await?;
    // A page that promises more objects must advance beyond `after`, or the comparison would never end.
    if [&own, &theirs].iter().any(|page| page.more && page.objects.last().is_none_or(|last| last.key.as_str() <= after))
    {
        return Err(Failure::new(FailureKind::Unavailable, "a listing of current objects does not advance"));
    }
    Ok(merge(own, theirs, peer.client.system_ms()))
}

/// Compares two pages, up to the last key that both listings have reached.
fn merge(own: CurrentPage, theirs: CurrentPage, now_ms: u64) -> Step {
    let end_of = |page: &CurrentPage| page.objects.last().filter(|_| page.more).map(|last| last.key.clone());
    let next = end_of(&own).into_iter().chain(end_of(&theirs)).min();
    let mut pairs = BTreeMap::<String, [Option<VersionFacts>; 2]>::new();
    for (side, page) in [own, theirs].into_iter().enumerate() {
        for facts in page.objects.into_iter().filter(|facts| next.as_ref().is_none_or(|end| facts.key <= *end)) {
            let key = facts.key.clone();
            pairs.entry(key).or_default()[side] = Some(facts);
        }
    }
    let keys = pairs.len() as u64;
    pairs.retain(|_, [own, theirs]| !VersionFacts::answer_alike(own.as_ref(), theirs.as_ref(), now_ms));
    Step { suspects: pairs.into_iter().map(|(key, [_, theirs])| (key, theirs)).collect(), keys, next }
}

/// The progress of one bucket's first comparison.
struct Walk {
    name: String,
    /// The twin that it is compared with.
    twin: Twin,
    after: String,
    keys: u64,
}

/// The first comparisons that are in progress. They are kept in memory, so another gateway would start them again.
#[derive(Default)]
pub(super) struct Comparisons {
    walks: BTreeMap<BucketId, Walk>,
}

impl Comparisons {
    /// Continues, until `end`, the comparisons of the buckets that were never compared. Returns whether there were any.
    pub async fn run(
        &mut self,
        peer: &Peer<'_>,
        rows: &[BucketRow],
        queues: &[(GroupId, CopyQueue)],
        end: Instant,
    ) -> Result<bool, Failure> {
        // Skip a bucket while its existing versions are being copied, because most of its keys would differ.
        let copying: BTreeSet<BucketId> = queues
            .iter()
            .filter(|(_, queue)| has_old_versions(queue) || queue.holds().is_resyncing)
            .map(|(_, it)| it.name.bucket)
            .collect();
        let mut due = Vec::new();
        let mut earlier = std::mem::take(&mut self.walks);
        for row in
            rows.iter().filter(|row| row.rules().resync.is_none() && !row.unsettled && !copying.contains(&row.bucket))
        {
            let Some(twin) = row.rules().twin.filter(|twin| !twin.is_compared) else { continue };
            let fresh = || Walk { name: row.name.clone(), twin, after: String::new(), keys: 0 };
            due.push((row, earlier.remove(&row.bucket).filter(|walk| walk.twin == twin).unwrap_or_else(fresh)));
        }

        // The buckets take turns, one page at a time. An unfinished bucket goes to the back of the list.
        let has_work = !due.is_empty();
        let mut failure = None;
        while !due.is_empty() && failure.is_none() && Instant::now() < end {
            let mut some: Vec<_> = due.drain(..due.len().min(BUCKETS_AT_A_TIME)).collect();
            let results = join_all(some.iter_mut().map(|(row, walk)| advance(peer, row, walk))).await;
            for (one, result) in some.into_iter().zip(results) {
                due.extend((result != Ok(true)).then_some(one));
                failure = failure.or(result.err());
            }
        }
        self.walks = due.into_iter().map(|(row, walk)| (row.bucket, walk)).collect();
        failure.map_or(Ok(has_work), Err)
    }

    /// Returns a gap for each unfinished comparison, which shows operators its progress.
    pub fn progress(&self) -> impl Iterator<Item = Gap> {
        self.walks.values().filter(|walk| walk.keys > 0).map(|walk| {
            let text = format!("its keys are being compared for the first time, and {} are done", walk.keys);
            Gap { is_loss: false, ..Gap::new(GapKind::Comparing, &walk.name, text) }
        })
    }
}

/// Does one step of a bucket's first comparison. Returns whether the comparison is complete.
async fn advance(peer: &Peer<'_>, row: &BucketRow, walk: &mut Walk) -> Result<bool, Failure> {
    let client = peer.client;
    if walk.after.is_empty() {
        // Every shard must record notes before the walk begins. Otherwise a key that the walk has passed could change
        // unnoticed.
        client.check_takes_notes(row.bucket).await?;
    }
    let Step { mut suspects, keys, next } = step(peer, row, &walk.after).await?;
    // Skip the versions that the standby has written and not sent. It lists those as a gap of its own.
    suspects.retain(|(_, theirs)| theirs.as_ref().is_none_or(|theirs| !theirs.is_queued));
    client
        .settle_keys(
            row.bucket,
            suspects.into_iter().map(|(key, _)| KeyStep { key, action: KeyAction::Doubt }).collect(),
        )
        .await?;
    walk.keys += keys;
    if let Some(next) = next {
        walk.after = next;
        return Ok(false);
    }
    // Record that the bucket is compared. The change is refused if the bucket's settings have changed meanwhile, as
    // they do when an operator asks for a resync.
    let compared = BucketChange::Replication(ReplicationChange::Twin(Twin { is_compared: true, ..walk.twin }));
    client.configure_bucket_at(row, compared, Some(row.rules().revision)).await.map(|_| true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::object::{Etag, ObjectRow};
    use plinth_protocol::{HybridTime, RequestId};

    fn page(objects: &[(&str, u128)], more: bool) -> CurrentPage {
        let row = |id| ObjectRow::new(1, Etag { md5: [0; 16], parts: None }, HybridTime(1), RequestId(id));
        CurrentPage { objects: objects.iter().map(|(key, id)| VersionFacts::of(key, &row(*id))).collect(), more }
    }

    #[test]
    fn pages_are_compared_only_as_far_as_both_reach() {
        let own = page(&[("a", 1), ("b", 2), ("d", 4), ("z", 9)], true);
        let theirs = page(&[("a", 1), ("b", 3), ("c", 3), ("e", 5)], true);
        let step = merge(own, theirs, 0);
        assert_eq!(Vec::from_iter(step.suspects.iter().map(|(key, _)| key.as_str())), ["b", "c", "d", "e"]);
        assert_eq!(step.next.as_deref(), Some("e"));
        assert_eq!(merge(page(&[], false), page(&[("x", 1)], false), 0).suspects.len(), 1);
    }
}
