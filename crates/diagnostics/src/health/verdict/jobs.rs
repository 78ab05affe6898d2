//! The health verdict's warnings about background work that is paused, fails or was left half done, and about pending shreds.

use crate::wording::time_text;
use plinth_protocol::bucket::lifecycle::WAREHOUSES_TEXT;
use plinth_protocol::meta::{JobChange, JobKind, JobRow, JobState, ShardStat};
use std::collections::BTreeSet;

pub(super) fn is_repair_paused(jobs: &[JobRow]) -> bool {
    jobs.iter().any(|job| job.kind == JobKind::Repair && job.state == JobState::Paused)
}

/// Returns the code, the text and the next command of each warning about jobs.
pub(super) fn warnings(jobs: &[JobRow]) -> impl Iterator<Item = (&'static str, (String, String))> {
    let shreds = jobs.iter().filter(|job| job.kind == JobKind::Shred && !job.state.is_finished()).map(|job| {
        let JobChange { by, at, reason } = &job.created;
        let ordered = format!("ordered on {} by {by} ({reason})", time_text(at.millis()));
        let text = format!("shred {} is pending, {ordered}: it makes data permanently unreadable", job.id);
        ("K702", (text, format!("shred show {}", job.id)))
    });
    let others =
        failing(jobs).map(|warning| ("J602", warning)).chain(expiring_tables(jobs).map(|warning| ("J604", warning)));
    paused(jobs).map(|warning| ("J601", warning)).chain(shreds).chain(others)
}

/// Warns if the last lifecycle job has met a rule that expires the files of tables.
fn expiring_tables(jobs: &[JobRow]) -> Option<(String, String)> {
    let last = jobs.iter().rev().find(|job| job.kind == JobKind::Lifecycle && job.state == JobState::Done)?;
    let (_, buckets) = last.result.as_ref()?.split_once(WAREHOUSES_TEXT)?;
    Some((format!("{WAREHOUSES_TEXT}{buckets}"), format!("table check {}", buckets.split(',').next()?)))
}

/// Warns of a running job whose steps keep failing, and of recurring work whose last two jobs have failed.
fn failing(jobs: &[JobRow]) -> impl Iterator<Item = (String, String)> {
    let has_failed = |job: &&JobRow| job.state == JobState::Failed || job.has_left_work();
    let recurring =
        JobKind::ALL.iter().filter(|kind| kind.is_daily() || matches!(kind, JobKind::Census | JobKind::Rekey));
    let twice = recurring.filter_map(move |kind| {
        let mut ended = jobs.iter().rev().filter(|job| job.kind == *kind && job.state.is_finished());
        ended.next().filter(has_failed).filter(|_| ended.next().filter(has_failed).is_some())
    });
    let only_waits =
        |job: &JobRow| job.result.as_ref().is_some_and(|text| text.starts_with(plinth_protocol::meta::WAITS_FOR));
    jobs.iter().filter(move |job| job.state == JobState::Running && !only_waits(job)).chain(twice).filter_map(|job| {
        Some((format!("{} keeps failing: {}", job.kind, job.result.as_ref()?), format!("job show {}", job.id)))
    })
}

/// As [`warnings`], for the work that shards wait for.
pub(super) fn of_shards(shards: &[ShardStat]) -> impl Iterator<Item = (&'static str, (String, String))> {
    let snapshots = BTreeSet::from_iter(shards.iter().flat_map(|shard| &shard.incomplete_snapshots)).len();
    let text =
        format!("incomplete snapshots: {snapshots}. They show nothing, since their creation or deletion has not ended");
    let indexes = shards.iter().filter_map(|shard| shard.wrong_index).map(|group| {
        let text = format!("the index of stripes of {group} differs from its rows: repair may miss stripes");
        ("R307", (text, format!("shard reindex {group}")))
    });
    indexes.chain((snapshots > 0).then(|| ("J603", (text, "bucket snapshot list".into()))))
}

/// Returns what it means that some standing work is paused, each with the command that has it go on.
fn paused(jobs: &[JobRow]) -> impl Iterator<Item = (String, String)> {
    let paused = jobs.iter().filter(|job| job.kind.is_standing() && job.state == JobState::Paused);
    paused.map(|job| {
        let (what, effect) = match job.kind {
            JobKind::Repair => ("repair", "missing fragments are not rebuilt"),
            JobKind::Garbage => ("garbage collection", "deleted objects keep their space"),
            JobKind::Buckets => ("work on buckets", "interrupted creations and deletions stay unfinished"),
            _ => (job.kind.name(), "it waits"),
        };
        let JobChange { by, at, reason } = &job.changed;
        let why = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        let text = format!("{what} is paused since {} by {by}{why}: {effect}", time_text(at.millis()));
        (text, format!("job resume {}", job.kind))
    })
}
