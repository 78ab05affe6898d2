//! Makes the keys that either site has noted answer alike at both, or has their gaps recorded.
//!
//! The active site first asks for the standby's latest version of a key, and then reads its own. Whatever the standby had at
//! the first moment and the active site lacks at the second was deleted, since it can't be a write that is still on its way. The
//! standby acts only if its latest version is still the same. So no clocks are compared, and no new write is undone.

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

/// The lanes of keys. The active site has entries in the last two from its time as a standby.
const KEY_LANES: [Lane; 4] = [Lane::Unchecked, Lane::Doubted, Lane::Surplus, Lane::Erased];

/// A key to check, with this site's note of it. A key that only the standby has noted has none.
struct Noted {
    key: String,
    note: Option<(Lane, CopyEntry)>,
}

/// What the active site does about a key.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Its latest version is on its way, or the standby has yet to hear of its refused lock. The key is checked after that.
    Wait,
    /// The same, but that version may itself wait for the table commits which wait for the note. The key becomes a gap.
    StepAside,
    /// The standby has a version that was written after the note, so the note is out of date.
    Overtaken,
    /// Its latest version can't be sent, and is a gap already.
    Listed,
    /// The standby has the version with other tags, or with a weaker lock.
    Restate(VersionId),
    /// The standby has the version with a stricter lock.
    Stricter(VersionId),
    /// The standby is told the latest version.
    Tell,
}

fn judge(
    noted: &Noted,
    own: Option<&ObjectRow>,
    theirs: Option<&VersionFacts>,
    site: &Destination,
    now_ms: u64,
    has_told_refusals: bool,
) -> Verdict {
    let Some(own) = own else { return Verdict::Tell };
    let lane = own.copy_for(site).map(|copy| copy.lane);
    if own.is_pending(site) {
        // A key that is written all the time always has a version on its way, and must not hold up the lag.
        let is_overtaken = noted.note.as_ref().zip(theirs).is_some_and(|((lane, note), theirs)| {
            let is_later = theirs.time > note.queued && theirs.version != note.version;
            *lane == Lane::Unchecked && is_later && theirs.time <= Some(own.origin_time())
        });
        let holds_commits = noted.note.as_ref().is_some_and(|(lane, _)| *lane == Lane::Unchecked);
        return match lane {
            _ if is_overtaken => Verdict::Overtaken,
            Some(Lane::Commits | Lane::Trailing | Lane::Deferred) if holds_commits => Verdict::StepAside,
            _ => Verdict::Wait,
        };
    }
    if matches!(lane, Some(Lane::Failed | Lane::Abandoned)) && own.is_unsent(site) {
        return Verdict::Listed;
    }
    // The check ends the standby's note, which is all that its status knows of the refusal so far.
    if matches!(lane, Some(Lane::Failed | Lane::Stricter)) && !has_told_refusals {
        return Verdict::Wait;
    }
    // The lanes of both sites count the changes that they have not sent, or that were refused.
    let facts = VersionFacts::of(&noted.key, own);
    let same = theirs.filter(|it| it.version == facts.version && !it.marker && !it.is_queued);
    match same {
        Some(theirs) if facts.has_other_tags_than(theirs) && (!facts.is_queued || lane == Some(Lane::Stricter)) => {
            Verdict::Restate(facts.version)
        }
        _ if facts.is_queued => Verdict::Tell,
        Some(theirs) if theirs.is_stricter_than(&facts, now_ms) => Verdict::Stricter(facts.version),
        Some(theirs) if facts.is_stricter_than(theirs, now_ms) => Verdict::Restate(facts.version),
        _ => Verdict::Tell,
    }
}

/// Where the passes through the lanes of keys are. Keys that have to wait stay at the start of their lanes.
#[derive(Default)]
pub(super) struct Checks {
    places: BTreeMap<(GroupId, BucketId, Lane), Bytes>,
    /// What each queue's lane of abandoned versions has counted when its last whole pass began.
    reviewed: BTreeMap<(GroupId, BucketId), LaneCount>,
    /// The same for the passes that are under way.
    reviewing: BTreeMap<(GroupId, BucketId), LaneCount>,
    /// The buckets for which the last reported progress counts refused changes. The standby hears it before the next checks.
    pub told_refusals: BTreeSet<BucketId>,
}

/// Returns the buckets whose queues count refused changes.
pub(super) fn buckets_with_refusals(queues: &[(GroupId, CopyQueue)]) -> BTreeSet<BucketId> {
    let has_some = |queue: &CopyQueue| [Lane::Failed, Lane::Stricter].iter().any(|it| queue.count(*it).versions > 0);
    queues.iter().filter(|(_, queue)| has_some(queue)).map(|(_, queue)| queue.name.bucket).collect()
}

impl Checks {
    /// Checks the keys that the standby doubts, and those in this site's queues until a time. Returns whether the next call is
    /// likely to get further.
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
                    self.check(peer, row, keys.into_iter().map(|key| Noted { key, note: None }).collect()).await?;
            }
        }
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
        // The lanes take turns page by page, so that a long one holds no other up.
        while !lanes.is_empty() {
            let mut unfinished = Vec::new();
            for (group, queue, row, lane) in lanes {
                let id = (group, row.bucket, lane);
                let query = CopiesQuery { queue: queue.name.clone(), lane, after: self.places.remove(&id) };
                let page = peer.client.copies(group, query, Instant::now() + META_TIMEOUT).await?;
                let Some(last) = page.last else {
                    if lane == Lane::Abandoned {
                        self.reviewed.extend(self.reviewing.remove_entry(&(group, row.bucket)));
                    }
                    continue;
                };
                let noted = |entry: CopyEntry| Noted { key: entry.key.clone(), note: Some((lane, entry)) };
                settled += match lane {
                    Lane::Abandoned => review_abandoned(peer, row, &page.entries).await?,
                    _ => self.check(peer, row, page.entries.into_iter().map(noted).collect()).await?,
                };
                self.places.insert(id, last);
                unfinished.push((group, queue, row, lane));
            }
            lanes = if Instant::now() < end { unfinished } else { Vec::new() };
        }
        Ok(settled > 0)
    }

    /// Checks keys of a bucket. Returns how many are settled.
    async fn check(&self, peer: &Peer<'_>, row: &BucketRow, all: Vec<Noted>) -> Result<usize, Failure> {
        let mut settled = 0;
        for some in all.chunks(KEY_STEPS_MAX) {
            settled += check_some(peer, row, some, self.told_refusals.contains(&row.bucket)).await?;
        }
        Ok(settled)
    }
}

/// Finds the abandoned versions that the standby has after all, and returns their number. It has refused only a weaker lock, of
/// a version that has come from there, or whose arrival was never reported.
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

async fn check_some(
    peer: &Peer<'_>,
    row: &BucketRow,
    all: &[Noted],
    has_told_refusals: bool,
) -> Result<usize, Failure> {
    let client = peer.client;
    let site = peer.site.bucket(&row.name, &row.owner).destination;
    let keys: Vec<String> = all.iter().map(|noted| noted.key.clone()).collect();
    let their_latest = peer.latest(&row.name, &keys).await?;
    let own_latest = client.latest_rows(row.bucket, &keys).await?;

    let mut own_steps = Vec::new();
    let mut told = Vec::new();
    let mut follows = Vec::new();
    for (noted, own) in all.iter().zip(&own_latest) {
        let theirs = their_latest.get(&noted.key);
        let step = |action| KeyStep { key: noted.key.clone(), action };
        let verdict = judge(noted, own.as_ref(), theirs, &site, client.system_ms(), has_told_refusals);
        match verdict {
            Verdict::Wait => continue,
            Verdict::StepAside => {
                own_steps.push(step(KeyAction::Doubt));
                own_steps.extend(noted.note.clone().map(KeyAction::Forget).map(step));
                continue;
            }
            Verdict::Restate(id) => {
                own_steps.push(step(KeyAction::Restate(id)));
                continue;
            }
            Verdict::Stricter(id) => own_steps.push(step(KeyAction::NoteStricter(id))),
            Verdict::Overtaken | Verdict::Listed | Verdict::Tell => {}
        }
        let latest = own.as_ref().map(|own| LatestVersion {
            version: own.replica_id(),
            time: own.origin_time(),
            marker: own.marker,
        });
        let state = KeyState { seen: theirs.map(|it| it.version), latest, is_erased: false };
        let follow = FollowKey {
            deleted: deleted_on_its_way(peer, row, noted).await?,
            state: (verdict != Verdict::Overtaken).then_some(state),
            is_listed: verdict == Verdict::Listed,
        };
        follows.push((noted.key.clone(), follow));
        told.push((noted, latest));
    }

    let results: Vec<KeyResult> = peer.call_for_each(told.len(), SiteCall::Follow((row.name.clone(), follows))).await?;
    let settled = results.iter().filter(|result| **result == KeyResult::Done).count();
    for ((noted, latest), result) in told.into_iter().zip(results) {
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
async fn deleted_on_its_way(peer: &Peer<'_>, row: &BucketRow, noted: &Noted) -> Result<Option<VersionId>, Failure> {
    let Some((Lane::Unchecked, CopyEntry { version, .. })) = noted.note else { return Ok(None) };
    let is_gone =
        version != VersionId::NULL && peer.client.replicated_row(row.bucket, &noted.key, version).await?.is_none();
    Ok(is_gone.then_some(version))
}
