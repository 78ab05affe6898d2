//! Brings single keys back into agreement between the sites, or has the standby record them as gaps.
//!
//! Some changes of a key, such as a deletion by id, queue no version for replication. The shard queues a *note* for the
//! key instead. The active site checks its own notes, and the keys that the standby has noted.
//!
//! The difficulty is to tell a deleted version from a new one while clients go on writing. So the active site first
//! asks for the standby's latest version of a key, and only then reads its own. A version that the standby had at the
//! first moment, and that the active site lacks at the second, must have been deleted: it can't be a write in flight.
//! The standby acts only if its latest version is still the same. So no clocks are compared, and no new write is
//! undone.

use super::peer::Peer;
use crate::bucket_scan::META_TIMEOUT;
use bytes::Bytes;
use futures_util::future::try_join_all;
use plinth_protocol::object::{BucketRow, ObjectRow};
use plinth_protocol::replication::{CopiesQuery, CopyEntry, CopyQueue, Destination, Lane, LaneCount};
use plinth_protocol::site::calls::{Likeness, SiteCall, VersionFacts};
use plinth_protocol::site::keys::{FollowKey, KEY_STEPS_MAX, KeyAction, KeyResult, KeyState, KeyStep, LatestVersion};
use plinth_protocol::{BucketId, Failure, GroupId, VersionId};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// The lanes that hold notes of keys. An active site has entries in the last two only from an earlier time as a
/// standby.
const KEY_LANES: [Lane; 4] = [Lane::Unchecked, Lane::Doubted, Lane::Surplus, Lane::Erased];

/// A key to check, with this site's note of it. A key that only the standby has noted has none.
struct NotedKey {
    key: String,
    note: Option<(Lane, CopyEntry)>,
}

/// What the active site does about a key.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// The key is checked later, because its latest version is still being replicated, or because the standby has
    /// refused a change of the version and no progress report has counted that yet.
    Wait,
    /// The latest version is still being replicated, but it may be waiting for table commits, which in turn wait for
    /// this note. To avoid a deadlock, the note moves to the lane of doubted keys, where it counts as a gap and delays
    /// nothing.
    MoveToDoubted,
    /// The standby has a version that was written after the note, so the note is out of date.
    Obsolete,
    /// The latest version can't be sent, and is already listed as a gap.
    AlreadyAGap,
    /// The standby has the version with other tags, or with a weaker lock.
    Restate(VersionId),
    /// The standby has the version with a stricter lock.
    Stricter(VersionId),
    /// The standby is told which version is the latest.
    SendLatest,
}

/// Decides what to do about a noted key, from its latest version here (`own`) and at the standby (`theirs`).
fn judge(
    noted: &NotedKey,
    own: Option<&ObjectRow>,
    theirs: Option<&VersionFacts>,
    site: &Destination,
    now_ms: u64,
    has_reported_refusals: bool,
) -> Verdict {
    let Some(own) = own else { return Verdict::SendLatest };
    let lane = own.copy_for(site).map(|copy| copy.lane);
    if own.is_pending(site) {
        // A key that is written continuously always has a version in flight. If its note waited for that, the reported
        // lag would grow for ever. So the note is dropped once the standby has a version from after it.
        let is_obsolete = noted.note.as_ref().zip(theirs).is_some_and(|((lane, note), theirs)| {
            let is_later = theirs.time > note.queued && theirs.version != note.version;
            *lane == Lane::Unchecked && is_later && theirs.time <= Some(own.origin_time())
        });
        let holds_commits = noted.note.as_ref().is_some_and(|(lane, _)| *lane == Lane::Unchecked);
        return match lane {
            _ if is_obsolete => Verdict::Obsolete,
            Some(Lane::Commits | Lane::Trailing | Lane::Deferred) if holds_commits => Verdict::MoveToDoubted,
            _ => Verdict::Wait,
        };
    }
    if matches!(lane, Some(Lane::Failed | Lane::Abandoned)) && own.is_unsent(site) {
        return Verdict::AlreadyAGap;
    }
    // The standby has refused a change of this version, such as a weaker lock. Until a progress report tells it of that
    // gap, its status shows the gap only through its own note of the key. A check would remove that note, so the check
    // must wait.
    if matches!(lane, Some(Lane::Failed | Lane::Stricter)) && !has_reported_refusals {
        return Verdict::Wait;
    }
    // Compare the tags and the lock if both sites have the same latest version. A version that is still in the
    // standby's queue is left out, because the standby already reports the entries of its own queue as gaps.
    let facts = VersionFacts::with_queue(&noted.key, own, Some(site));
    let same = theirs.filter(|it| it.version == facts.version && !it.marker && !it.is_queued);
    match same {
        Some(theirs) if facts.has_other_tags_than(theirs) && (!facts.is_queued || lane == Some(Lane::Stricter)) => {
            Verdict::Restate(facts.version)
        }
        _ if facts.is_queued => Verdict::SendLatest,
        Some(theirs) if theirs.is_stricter_than(&facts, now_ms) => Verdict::Stricter(facts.version),
        Some(theirs) if facts.is_stricter_than(theirs, now_ms) => Verdict::Restate(facts.version),
        _ => Verdict::SendLatest,
    }
}

/// The progress of the checks from one round to the next. Keys that must wait stay in their lanes, so each lane has a
/// cursor that lets the next round continue behind them.
#[derive(Default)]
pub(super) struct Checks {
    cursors: BTreeMap<(GroupId, BucketId, Lane), Bytes>,
    /// Each queue's count of abandoned versions at the start of its last complete review. A queue is reviewed again
    /// only when that count has changed.
    reviewed: BTreeMap<(GroupId, BucketId), LaneCount>,
    /// The same counters for the reviews that are in progress.
    reviewing: BTreeMap<(GroupId, BucketId), LaneCount>,
    /// The standby receives the last progress report before the next checks.
    pub reported: Reported,
}

/// The buckets for which a progress report lists certain gaps.
#[derive(Default)]
pub(super) struct Reported {
    /// Changes that the standby has refused.
    refusals: BTreeSet<BucketId>,
    /// Keys that may differ.
    doubts: BTreeSet<BucketId>,
}

impl Reported {
    /// Returns what a report that is made from these queues lists.
    pub fn of(queues: &[(GroupId, CopyQueue)]) -> Self {
        let buckets_with = |lanes: &[Lane]| {
            let has_some = |queue: &CopyQueue| lanes.iter().any(|lane| queue.count(*lane).versions > 0);
            queues.iter().filter(|(_, queue)| has_some(queue)).map(|(_, queue)| queue.name.bucket).collect()
        };
        Reported { refusals: buckets_with(&[Lane::Failed, Lane::Stricter]), doubts: buckets_with(&[Lane::Doubted]) }
    }
}

impl Checks {
    /// Checks the keys that the standby has noted, and then those in this site's queues until `end`. Returns whether
    /// any key was settled, in which case another call is likely to settle more.
    pub async fn run(
        &mut self,
        peer: &Peer<'_>,
        rows: &[BucketRow],
        queues: &[(GroupId, CopyQueue)],
        doubted: Vec<(String, Vec<String>)>,
        end: Instant,
    ) -> Result<bool, Failure> {
        let mut settled = 0;
        for (name, keys) in doubted {
            if let Some(row) = rows.iter().find(|row| row.name == name) {
                settled +=
                    self.check(peer, row, keys.into_iter().map(|key| NotedKey { key, note: None }).collect()).await?;
            }
        }

        // Collect this site's lanes that have notes, or abandoned versions that need a review.
        let rows: BTreeMap<BucketId, &BucketRow> = rows.iter().map(|row| (row.bucket, row)).collect();
        let mut lanes = Vec::new();
        for (group, queue) in queues {
            let Some(row) = rows.get(&queue.name.bucket) else { continue };
            lanes.extend(
                KEY_LANES
                    .into_iter()
                    .filter(|lane| queue.count(*lane).versions > 0)
                    .map(|lane| (*group, queue, *row, lane)),
            );
            let abandoned = queue.count(Lane::Abandoned);
            let id = (*group, row.bucket);
            if abandoned.versions == 0 {
                self.reviewed.remove(&id);
            } else if self.reviewed.get(&id) != Some(&abandoned) {
                self.reviewing.entry(id).or_insert(abandoned);
                lanes.push((*group, queue, *row, Lane::Abandoned));
            }
        }
        // The lanes take turns page by page, so that a long lane does not delay the others.
        while !lanes.is_empty() {
            let mut unfinished = Vec::new();
            for (group, queue, row, lane) in lanes {
                let id = (group, row.bucket, lane);
                let query = CopiesQuery { queue: queue.name.clone(), lane, after: self.cursors.remove(&id) };
                let page = peer.client.copies(group, query, Instant::now() + META_TIMEOUT).await?;
                let Some(last) = page.last else {
                    if lane == Lane::Abandoned {
                        self.reviewed.extend(self.reviewing.remove_entry(&(group, row.bucket)));
                    }
                    continue;
                };
                let noted = |entry: CopyEntry| NotedKey { key: entry.key.clone(), note: Some((lane, entry)) };
                settled += match lane {
                    Lane::Abandoned => review_abandoned(peer, row, &page.entries).await?,
                    _ => self.check(peer, row, page.entries.into_iter().map(noted).collect()).await?,
                };
                self.cursors.insert(id, last);
                unfinished.push((group, queue, row, lane));
            }
            lanes = if Instant::now() < end { unfinished } else { Vec::new() };
        }
        Ok(settled > 0)
    }

    /// Checks keys of a bucket. Returns how many are settled.
    async fn check(&self, peer: &Peer<'_>, row: &BucketRow, all: Vec<NotedKey>) -> Result<usize, Failure> {
        let mut settled = 0;
        for some in all.chunks(KEY_STEPS_MAX) {
            settled += check_batch(peer, row, some, &self.reported).await?;
        }
        Ok(settled)
    }
}

/// Finds the abandoned versions that the standby does have, and returns their number. The standby may have such a
/// version because it wrote the version itself, or because the response to the replica was lost. What it refused was
/// then only a change that weakens the lock. These versions are recorded as having a stricter lock there, and their
/// keys are checked again.
async fn review_abandoned(peer: &Peer<'_>, row: &BucketRow, entries: &[CopyEntry]) -> Result<usize, Failure> {
    let mut count = 0;
    for some in entries.chunks(KEY_STEPS_MAX) {
        let rows = try_join_all(some.iter().map(|it| peer.client.version_row(row.bucket, &it.key, it.version))).await?;
        let facts = some.iter().zip(rows).filter_map(|(entry, own)| Some(VersionFacts::of(&entry.key, &own?)));
        let facts = Vec::from_iter(facts);
        let likenesses = peer.compare(&row.name, facts.clone()).await?;
        let mut steps = Vec::new();
        for (facts, _) in facts.into_iter().zip(likenesses).filter(|(_, likeness)| *likeness != Likeness::Missing) {
            steps.push(KeyStep { key: facts.key.clone(), action: KeyAction::NoteStricter(facts.version) });
            steps.push(KeyStep { key: facts.key, action: KeyAction::Doubt });
            count += 1;
        }
        peer.client.settle_keys(row.bucket, steps).await?;
    }
    Ok(count)
}

/// Checks as many keys as fit into one call. Returns how many are settled.
async fn check_batch(
    peer: &Peer<'_>,
    row: &BucketRow,
    all: &[NotedKey],
    reported: &Reported,
) -> Result<usize, Failure> {
    let client = peer.client;
    let site = peer.site.bucket(&row.name, &row.owner).destination;
    let keys: Vec<String> = all.iter().map(|noted| noted.key.clone()).collect();
    let has_reported_refusals = reported.refusals.contains(&row.bucket);
    let has_reported_doubts = reported.doubts.contains(&row.bucket);

    // The standby must be read first, as the top of this file explains.
    let their_latest = peer.latest(&row.name, &keys).await?;
    let own_latest = client.latest_rows(row.bucket, &keys).await?;

    // Decide for each key what to change in this site's queue, and what to send to the standby.
    let mut own_steps = Vec::new();
    let mut sent = Vec::new();
    let mut follows = Vec::new();
    for (noted, own) in all.iter().zip(&own_latest) {
        let theirs = their_latest.get(&noted.key);
        let step = |action| KeyStep { key: noted.key.clone(), action };
        let verdict = judge(noted, own.as_ref(), theirs, &site, client.system_ms(), has_reported_refusals);
        match verdict {
            Verdict::Wait => continue,
            Verdict::MoveToDoubted => {
                own_steps.push(step(KeyAction::Doubt));
                // The commits that the note releases may lack this key's file, so the standby must list the gap before they arrive.
                own_steps.extend(noted.note.clone().filter(|_| has_reported_doubts).map(KeyAction::Forget).map(step));
                continue;
            }
            Verdict::Restate(id) => {
                own_steps.push(step(KeyAction::Restate(id)));
                continue;
            }
            Verdict::Stricter(id) => own_steps.push(step(KeyAction::NoteStricter(id))),
            Verdict::Obsolete | Verdict::AlreadyAGap | Verdict::SendLatest => {}
        }
        let latest = own.as_ref().map(|own| LatestVersion {
            version: own.replica_id(),
            time: own.origin_time(),
            marker: own.marker,
        });
        let state = KeyState { seen: theirs.map(|it| it.version), latest, is_erased: false };
        let follow = FollowKey {
            deleted: deleted_in_flight(peer, row, noted).await?,
            state: (verdict != Verdict::Obsolete).then_some(state),
            is_listed: verdict == Verdict::AlreadyAGap,
        };
        follows.push((noted.key.clone(), follow));
        sent.push((noted, latest));
    }

    // Let the standby apply the keys' states. Then remove the notes that it has settled, and queue the versions that it
    // lacks.
    let results: Vec<KeyResult> = peer.call_for_each(sent.len(), SiteCall::Follow((row.name.clone(), follows))).await?;
    let settled = results.iter().filter(|result| **result == KeyResult::Done).count();
    for ((noted, latest), result) in sent.into_iter().zip(results) {
        let action = match result {
            KeyResult::Done => noted.note.clone().map(KeyAction::Forget),
            // The note stays until the version has arrived, and has been seen to be the latest one there.
            KeyResult::Lacks => latest.map(|latest| KeyAction::Resend(latest.version)),
            KeyResult::Again | KeyResult::Blocked => None,
        };
        own_steps.extend(action.map(|action| KeyStep { key: noted.key.clone(), action }));
    }
    client.settle_keys(row.bucket, own_steps).await.map(|_| settled)
}

/// Returns the version that a note names as deleted before it was sent, unless a restore has brought it back.
async fn deleted_in_flight(peer: &Peer<'_>, row: &BucketRow, noted: &NotedKey) -> Result<Option<VersionId>, Failure> {
    let Some((Lane::Unchecked, CopyEntry { version, .. })) = noted.note else { return Ok(None) };
    let is_gone =
        version != VersionId::NULL && peer.client.replicated_row(row.bucket, &noted.key, version).await?.is_none();
    Ok(is_gone.then_some(version))
}
