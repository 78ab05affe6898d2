//! Starts a census (a comparison of all disks with the metadata) while a disk is marked as incomplete. Only a census
//! finds the owners of fragments that a disk has lost together with their headers. The census removes the mark when it
//! ends.

use super::lost_disks::{COMMAND_MAX, serves};
use crate::node::voter::Inner;
use plinth_protocol::cluster::map::{ClusterMap, DiskMark, DiskRecord};
use plinth_protocol::meta::{Command, CreateJob, JobCommand, JobKind, JobRow, JobState, JobsQuery, Query, Reply};
use plinth_protocol::repair::damage::CENSUS_REASON;
use plinth_protocol::{Failure, GROUP_SYSTEM};
use std::sync::Arc;

/// Shortest pause after a census that has run to its end, in milliseconds.
const REST_MS_MIN: u64 = 3_000;
/// Pause after a census that has failed, or that an operator has cancelled.
const REST_MS_AFTER_FAILURE: u64 = 10 * 60_000;

/// Returns how long after the last census the next one may begin: so long that censuses take half of the time at most.
fn rest_ms(last: &JobRow) -> u64 {
    match last.state {
        JobState::Done => last.changed.at.millis().saturating_sub(last.created.at.millis()).max(REST_MS_MIN),
        _ => REST_MS_AFTER_FAILURE,
    }
}

/// Requests a census if one is needed and none is unfinished.
pub(crate) async fn tend(inner: &Arc<Inner>, map: &ClusterMap) -> Result<(), Failure> {
    let is_incomplete = |disk: &DiskRecord| disk.marks.contains(&DiskMark::Incomplete) && serves(map, disk);
    if !map.disks.iter().any(is_incomplete) {
        return Ok(());
    }
    let open = inner.group(GROUP_SYSTEM)?;
    let Reply::Jobs(list) = open.raft.shard().reader().query(&Query::Jobs(JobsQuery::new(true)))? else {
        return Ok(());
    };
    let last = list.jobs.iter().filter(|job| job.kind == JobKind::Census).max_by_key(|job| job.id);
    let now = open.proposer.now(None);
    if last.is_some_and(|last| !last.state.is_finished() || last.changed.at.after(rest_ms(last)) > now) {
        return Ok(());
    }
    let (by, reason) = ("the cluster".into(), CENSUS_REASON.into());
    let create = CreateJob { kind: JobKind::Census, by, reason, idle_ms: None, cursor: None };
    inner.command(GROUP_SYSTEM, Command::Job(JobCommand::CreateJob(create)), COMMAND_MAX).await.map(drop)
}
