//! Compares the current objects of a bucket at both sites, by walking through both listings side by side.
//!
//! The queues name every key that changes once both sites take notes. They know nothing of what has happened before, such as
//! under an older release or between two pairings. So each bucket is compared once, and the keys that differ are noted.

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
    /// The keys that seemed to differ, each with the standby's object. Both sites go on working, so they may not any more.
    pub suspects: Vec<(String, Option<VersionFacts>)>,
    pub keys: u64,
    /// The key after which the walk goes on; none at the end.
    pub next: Option<String>,
}

/// Compares the objects after a key. The empty key stands before all others.
pub(super) async fn step(peer: &Peer<'_>, row: &BucketRow, after: &str) -> Result<Step, Failure> {
    let theirs: CurrentPage = peer.call(SiteCall::Current((row.name.clone(), after.into()))).await?;
    let own = peer.client.current_page(row.bucket, after).await?;
    // An empty page with more behind it would say nothing about any key.
    if [&own, &theirs].iter().any(|page| page.more && page.objects.last().is_none_or(|last| last.key.as_str() <= after))
    {
        return Err(Failure::new(FailureKind::Unavailable, "a listing of current objects does not advance"));
    }
    Ok(merge(own, theirs, peer.client.system_ms()))
}

/// Compares two pages as far as both reach.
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

/// Where the first comparison of one bucket is.
struct Walk {
    name: String,
    /// The twin that it is compared with.
    twin: Twin,
    after: String,
    keys: u64,
}

/// The first comparisons that are under way. Another gateway would begin them anew.
#[derive(Default)]
pub(super) struct Comparisons {
    walks: BTreeMap<BucketId, Walk>,
}

impl Comparisons {
    /// Compares the buckets that are due, until a time. Returns whether it has got further.
    pub async fn run(
        &mut self,
        peer: &Peer<'_>,
        rows: &[BucketRow],
        queues: &[(GroupId, CopyQueue)],
        end: Instant,
    ) -> Result<bool, Failure> {
        // While a bucket's existing versions are on their way, most of its keys differ.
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
        let has_work = !due.is_empty();
        let mut failure = None;
        while !due.is_empty() && failure.is_none() && Instant::now() < end {
            let mut some: Vec<_> = due.drain(..due.len().min(BUCKETS_AT_A_TIME)).collect();
            let ended = join_all(some.iter_mut().map(|(row, walk)| advance(peer, row, walk))).await;
            for (one, ended) in some.into_iter().zip(ended) {
                due.extend((ended != Ok(true)).then_some(one));
                failure = failure.or(ended.err());
            }
        }
        self.walks = due.into_iter().map(|(row, walk)| (row.bucket, walk)).collect();
        failure.map_or(Ok(has_work), Err)
    }

    /// Tells operators how far the long comparisons are.
    pub fn progress(&self) -> impl Iterator<Item = Gap> {
        self.walks.values().filter(|walk| walk.keys > 0).map(|walk| {
            let text = format!("its keys are being compared for the first time, and {} are done", walk.keys);
            Gap { is_loss: false, ..Gap::new(GapKind::Comparing, &walk.name, text) }
        })
    }
}

/// Does one step of a bucket's first comparison. Returns whether it has ended.
async fn advance(peer: &Peer<'_>, row: &BucketRow, walk: &mut Walk) -> Result<bool, Failure> {
    let client = peer.client;
    if walk.after.is_empty() {
        // Otherwise a key could change behind the walk without a note.
        client.check_takes_notes(row.bucket).await?;
    }
    let Step { mut suspects, keys, next } = step(peer, row, &walk.after).await?;
    // The standby counts the versions that it has not sent.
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
    // It is refused if an operator has asked for a resync meanwhile.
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
