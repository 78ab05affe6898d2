//! Lists the gaps that a standby can find without asking its peer: in its queues, its buckets, and the changes that
//! wait for its operator. So the standby's status stays true while the active site is down.

use super::ANSWER_TIME_MAX;
use crate::client::{Client, unexpected};
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::{CopiesQuery, CopyQueue, Lane};
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::calls::Backlog;
use plinth_protocol::site::gaps::{Gap, GapKind};
use plinth_protocol::site::state::{Destruction, WaitingChange};
use plinth_protocol::{BucketId, Failure, GroupId};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Once a response has this many doubted keys, no further page of them is added.
const DOUBTED_KEYS_MAX: usize = 2048;

/// The lanes of a standby's queue whose entries are reported as gaps. Each row has the lanes, the kind of gap, and the
/// words that follow the number of entries in the gap's message.
const GAP_LANES: [(&[Lane], GapKind, &str); 5] = [
    (
        &[Lane::Surplus],
        GapKind::Removed,
        "of its keys have current versions at the standby that the active site has deleted. To delete them there too, accept \
         the bucket's change that plinth site status lists at the standby. If none is listed, a snapshot there keeps them. If the \
         active site has lost them instead, plinth site failback --leave-gaps brings them back",
    ),
    (
        &[Lane::Erased],
        GapKind::Erased,
        "of its keys were erased at the standby, and the active site still serves them. Erase them there too, or write them again",
    ),
    (&[Lane::Unchecked, Lane::Doubted], GapKind::Comparing, "of its keys may differ, and are yet to be compared"),
    (
        &[Lane::New, Lane::Old, Lane::Deferred, Lane::Failed, Lane::Commits, Lane::Trailing, Lane::Abandoned],
        GapKind::Unsent,
        "of its versions or their changes are only at the standby, which has written them. They are sent when it is active again",
    ),
    (&[Lane::Stricter], GapKind::Lock, "of its versions have a weaker lock at the standby than at the active site"),
];

fn queue_gaps(bucket: &str, queues: &[&CopyQueue]) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for (lanes, kind, text) in GAP_LANES {
        let count = queues.iter().flat_map(|queue| lanes.iter().map(|lane| queue.count(*lane).versions)).sum();
        gaps.extend((count > 0).then(|| Gap::counted(kind, bucket, count, format!("{count} {text}"))));
    }
    gaps
}

/// Returns the gap for a bucket that the active site has deleted. `versions` is the number of its versions that remain
/// here.
fn deletion_gap(change: &WaitingChange, versions: u64) -> Gap {
    let WaitingChange { id, name, is_accepted, .. } = change;
    let text = match is_accepted {
        true => {
            format!("it was deleted at the active site. The standby is emptying it, and has {versions} versions left")
        }
        false => format!(
            "it was deleted at the active site, and the standby still has {versions} versions. To delete it there, run at the \
             standby: plinth site accept {id} --confirm {name}"
        ),
    };
    // Locks may keep the last versions for years, which must not keep a drill from passing.
    Gap { is_loss: !is_accepted && versions > 0, ..Gap::counted(GapKind::Deleted, name, versions, text) }
}

impl Client {
    /// Returns a standby's own gaps. `queues` comes from [`Client::site_queues`], and `changes` is the list of waiting
    /// changes.
    pub async fn own_backlog(
        &self,
        site: &SiteRow,
        queues: &[(GroupId, CopyQueue)],
        changes: &[WaitingChange],
    ) -> Result<Backlog, Failure> {
        let is_of_pair = |row: &BucketRow| row.exists() && site.has(&row.owner) && !row.rules().is_snapshot();
        let rows = self.all_buckets(None).filter(is_of_pair).await?;
        let deletions = changes.iter().filter(|change| change.what == Destruction::Deletion);
        let deletions: BTreeMap<BucketId, &WaitingChange> = deletions.map(|change| (change.bucket, change)).collect();

        // Ask the shards for the numbers of versions only if a gap will show one.
        let needs_counts = !deletions.is_empty() || rows.iter().any(|row| row.rules().site_rule().is_none());
        let usage =
            if needs_counts { self.bucket_usage(Instant::now() + ANSWER_TIME_MAX).await? } else { BTreeMap::new() };
        let mut queues_of = BTreeMap::<BucketId, Vec<&CopyQueue>>::new();
        for (_, queue) in queues {
            queues_of.entry(queue.name.bucket).or_default().push(queue);
        }

        // Each bucket was deleted at the active site, exists only here, or is replicated and has its gaps in its
        // queues.
        let mut backlog = Backlog::default();
        for row in &rows {
            let versions = usage.get(&row.bucket).map_or(0, |usage| usage.objects);
            if let Some(change) = deletions.get(&row.bucket) {
                backlog.gaps.push(deletion_gap(change, versions));
                backlog.wants_copy |= change.is_accepted && versions == 0;
            } else if row.rules().site_rule().is_none() {
                let text = format!("only the standby has this bucket, with {versions} versions");
                backlog.gaps.push(Gap::counted(GapKind::Unsent, &row.name, versions, text));
            } else {
                backlog.gaps.extend(queue_gaps(&row.name, queues_of.get(&row.bucket).map_or(&[], Vec::as_slice)));
                let rules = row.rules();
                let is_returning = rules.resync.is_some() || rules.is_rewinding() || !site.is_obeyed_by(rules);
                backlog.resyncing.extend(is_returning.then(|| row.name.clone()));
            }
        }
        // The removal of a deleted bucket has freed its name, which a newer bucket may be waiting for.
        backlog.wants_copy |= deletions.keys().any(|id| rows.iter().all(|row| row.bucket != *id));
        Ok(backlog)
    }

    /// Returns the first keys that a standby has noted as possibly different, grouped by the name of their bucket.
    pub async fn doubted_keys(
        &self,
        queues: &[(GroupId, CopyQueue)],
        changes: &[WaitingChange],
    ) -> Result<Vec<(String, Vec<String>)>, Failure> {
        let mut all = Vec::new();
        let mut count = 0;
        for (group, queue) in queues.iter().filter(|(_, queue)| queue.count(Lane::Doubted).versions > 0) {
            let is_deleted =
                changes.iter().any(|it| it.bucket == queue.name.bucket && it.what == Destruction::Deletion);
            if !is_deleted && count < DOUBTED_KEYS_MAX {
                let query = CopiesQuery { queue: queue.name.clone(), lane: Lane::Doubted, after: None };
                let entries = self.copies(*group, query, Instant::now() + ANSWER_TIME_MAX).await?.entries;
                count += entries.len();
                all.push((queue.bucket.clone(), entries.into_iter().map(|entry| entry.key).collect()));
            }
        }
        Ok(all)
    }

    /// Returns how many stripes the shards know to have too few fragments. Fails unless every shard answers.
    pub async fn lost_stripes(&self) -> Result<u64, Failure> {
        let mut lost = 0u64;
        for group in self.each_shard() {
            let Reply::ShardStat(stat) = self.query(group, Query::ShardStat, Instant::now() + ANSWER_TIME_MAX).await?
            else {
                return Err(unexpected("ShardStat"));
            };
            lost = lost.saturating_add(stat.lost.unwrap_or(0)).saturating_add(stat.damaged_lost.unwrap_or(0));
        }
        Ok(lost)
    }
}
