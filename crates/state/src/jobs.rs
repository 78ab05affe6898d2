//! Background jobs in the system group: their leases, their progress, and operators' commands to control them.
//!
//! | from            | by                                        | to                                   |
//! |-----------------|-------------------------------------------|--------------------------------------|
//! | –               | `CreateJob`                               | queued                               |
//! | queued, running | `LeaseJob`                                | running                              |
//! | any unfinished  | `ReportJob` with an end                   | done, failed                         |
//! | any unfinished  | `ControlJob`: pause, resume, cancel       | paused, running or queued, cancelled |
//!
//! Any gateway may take over a running job without a live lease, and continue from the job's cursor. Each lease has a
//! higher fencing number than the one before, so that late reports of an earlier worker are refused. Leases expire by
//! the group's time.
//!
//! Standing work (permanent jobs such as repair) is running or paused, and has no lease. It gets a row with the first
//! command for it.

pub(crate) mod parts;

use super::StateError;
use super::store::{Family, View};
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::store::row_keys;
use crate::store::rows::{Kept, NodeRow};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    ANY_ORPHANS, ControlJob, CreateJob, DivideJob, FINISHED_JOBS_MAX, JOB_ID_FIRST, JobChange, JobEnd, JobKind,
    JobLease, JobList, JobRate, JobRequest, JobRow, JobState, JobsQuery, LeaseJob, Outcome, RefusalKind, ReportJob,
    ReportRekey,
};
use plinth_protocol::{JobId, NodeId};

impl<V: View> Apply<'_, V> {
    pub(crate) fn job(&self, id: JobId) -> Decided<Kept<JobRow>> {
        let row = self.read_kept(Family::Registry, &row_keys::job(id))?;
        let is_known = Some(id) != JobKind::Buckets.standing_id() || self.has_feature(Feature::BucketsJob)?;
        let row = row.or_else(|| JobRow::standing(id).filter(|_| is_known).map(Kept::new));
        Ok(row.ok_or_else(|| refusal(RefusalKind::NoSuchJob, format!("there is no job {id}"))))
    }

    pub(crate) fn keep_job(&mut self, mut row: Kept<JobRow>) -> Outcome {
        if row.record.state.is_finished() && std::mem::take(&mut row.record.is_divided) {
            self.drop_parts_of(row.record.id);
        }
        self.rewrite(row_keys::job(row.record.id), &row);
        Outcome::Job(Box::new(row.record))
    }

    /// Returns a change that a node has made.
    fn change_by(&self, node: NodeId) -> Result<JobChange, StateError> {
        let row: Option<NodeRow> = self.read(Family::Registry, &row_keys::node(node))?;
        let by = row.map_or_else(|| node.to_string(), |row| row.node.name);
        Ok(JobChange { by, at: self.now, reason: String::new() })
    }

    pub(crate) fn create_job(&mut self, create: &CreateJob) -> Result<Outcome, StateError> {
        if create.kind.is_standing() {
            return Ok(refuse(RefusalKind::Invalid, format!("{} is standing work: it always exists", create.kind)));
        }
        let rows: Vec<JobRow> = self.registered(row_keys::registry::JOB)?;
        let is_in_the_way = |row: &&JobRow| row.kind == create.kind && !row.state.is_finished();
        if let Some(row) = rows.iter().find(is_in_the_way).filter(|row| row.kind != JobKind::Shred) {
            let text = format!("{} {} is not finished: it is {}", row.kind, row.id, row.state);
            return Ok(refuse(RefusalKind::JobConflict, text));
        }
        let has_ended_since = |row: &&JobRow| {
            row.kind == create.kind && create.idle_ms.is_some_and(|ms| row.changed.at.after(ms) > self.now)
        };
        if let Some(row) = rows.iter().find(has_ended_since) {
            let text = format!("{} {} has ended not long ago", row.kind, row.id);
            return Ok(refuse(RefusalKind::JobConflict, text));
        }
        // The newest job is never removed: ids are not used again.
        let last = rows.iter().map(|row| row.id.0).max().unwrap_or(0).max(JOB_ID_FIRST - 1);
        let Some(id) = last.checked_add(1).map(JobId) else {
            return Ok(refuse(RefusalKind::Invalid, "all job ids have been handed out"));
        };
        // The latest repack stays: it tells that the placement groups of other codes are empty.
        let repack = rows.iter().rev().find(|row| row.kind == JobKind::Repack).map(|row| row.id);
        let kept = if self.has_feature(Feature::KeptRepack)? { repack } else { None };
        let finished = rows.iter().filter(|row| row.state.is_finished() && Some(row.id) != kept);
        let finished: Vec<JobId> = finished.map(|row| row.id).collect();
        for old in &finished[..finished.len().saturating_sub(FINISHED_JOBS_MAX)] {
            self.batch.delete(Family::Registry, row_keys::job(*old));
        }
        let created = JobChange { by: create.by.clone(), at: self.now, reason: create.reason.clone() };
        let job = JobRow { cursor: create.cursor.clone(), ..JobRow::new(id, create.kind, created) };
        Ok(self.keep_job(Kept::new(job)))
    }

    pub(crate) fn divide_job(&mut self, divide: &DivideJob) -> Result<Outcome, StateError> {
        let mut row = decided!(self.job(divide.job));
        let job = &mut row.record;
        let may_have_parts = match job.kind {
            JobKind::Repack => self.has_feature(Feature::RepackParts)?,
            JobKind::Census => self.has_feature(Feature::CensusParts)?,
            kind => kind.is_daily(),
        };
        if !may_have_parts {
            return Ok(refuse(RefusalKind::Invalid, format!("{} has no parts", job.kind)));
        }
        if job.state.is_finished() || job.is_divided || job.lease.as_ref().is_none_or(|it| it.fence != divide.fence) {
            return Ok(refuse(
                RefusalKind::JobConflict,
                format!("{} has ended, is divided, or has another worker", job.id),
            ));
        }
        self.create_parts(job, divide);
        job.is_divided = true;
        Ok(self.keep_job(row))
    }

    pub(crate) fn lease_job(&mut self, take: &LeaseJob) -> Result<Outcome, StateError> {
        let mut row = decided!(self.job(take.job));
        if let Some(number) = take.part {
            return self.lease_part(&row.record, number, take);
        }
        let job = &mut row.record;
        if job.kind.is_standing() {
            return Ok(refuse(RefusalKind::Invalid, format!("{} is done by every gateway at once", job.kind)));
        }
        if !job.is_free(take.node, self.now) {
            let text = match &job.lease {
                Some(lease) if job.state == JobState::Running => format!("{} has {}", lease.node, job.id),
                _ => format!("{} is {}", job.id, job.state),
            };
            return Ok(refuse(RefusalKind::JobConflict, text));
        }
        let Some(fence) = job.lease.as_ref().map_or(0, |lease| lease.fence).checked_add(1) else {
            return Ok(refuse(RefusalKind::Invalid, format!("{} has had too many workers", job.id)));
        };
        if job.state != JobState::Running {
            (job.state, job.changed) = (JobState::Running, self.change_by(take.node)?);
        }
        job.lease = Some(JobLease { node: take.node, fence, until: self.now.after(take.lease_ms) });
        Ok(self.keep_job(row))
    }

    pub(crate) fn report_job(&mut self, report: &ReportJob) -> Result<Outcome, StateError> {
        let mut row = decided!(self.job(report.job));
        let job = &mut row.record;
        if job.state.is_finished() {
            return Ok(refuse(RefusalKind::JobConflict, format!("{} is {}", job.id, job.state)));
        }
        if let Some(number) = report.part {
            return self.report_part(job, number, report);
        }
        if job.kind == JobKind::Rekey {
            return Ok(refuse(RefusalKind::JobConflict, "the leader of the system group does this job"));
        }
        if job.kind == JobKind::Upgrade {
            return Ok(refuse(RefusalKind::JobConflict, "an operator's program does this job"));
        }
        let Some(lease) = job.lease.as_mut().filter(|lease| lease.fence == report.fence) else {
            return Ok(refuse(RefusalKind::JobConflict, format!("another worker has taken {} over", job.id)));
        };
        let lifts_limit = report.cursor.as_deref() == Some(ANY_ORPHANS) && job.cursor != report.cursor;
        if lifts_limit && self.has_feature(Feature::OrphanLimit)? {
            return Ok(refuse(RefusalKind::Invalid, "only an operator lets a census condemn any number of orphans"));
        }
        job.result = report.failure.clone();
        if let Some(end) = &report.end {
            let (state, result) = match end {
                JobEnd::Done(result) => (JobState::Done, result),
                JobEnd::Failed(reason) => (JobState::Failed, reason),
            };
            (job.state, job.changed) = (state, self.change_by(lease.node)?);
            job.result = Some(result.clone());
            job.is_partial = report.is_partial;
        }
        // A paused job is let go, so that whoever comes first goes on once it is resumed.
        let lease_ms = if job.state == JobState::Running { report.lease_ms } else { 0 };
        lease.until = self.now.after(lease_ms);
        job.progress = report.progress.clone();
        job.cursor = report.cursor.clone().filter(|_| report.end.is_none());
        Ok(self.keep_job(row))
    }

    /// Records a step of a rotation. Only the leader can send it, so its lease only tells who that is.
    pub(crate) fn report_rekey(&mut self, report: &ReportRekey) -> Result<Outcome, StateError> {
        let mut row = decided!(self.job(report.job));
        let job = &mut row.record;
        if job.kind != JobKind::Rekey || job.state.is_finished() {
            return Ok(refuse(RefusalKind::JobConflict, format!("{} {} is {}", job.kind, job.id, job.state)));
        }
        let (state, result) = after_report(job.state, report.end.as_ref());
        if state != job.state {
            (job.state, job.changed) = (state, self.change_by(report.node)?);
        }
        job.lease = Some(JobLease { node: report.node, fence: 0, until: self.now });
        job.cursor = result.is_none().then(|| report.cursor.clone());
        (job.progress, job.result) = (Some(report.progress.clone()), result);
        Ok(self.keep_job(row))
    }

    /// Records a step of an upgrade. Whoever reports it has the job, unless another program still has.
    pub(crate) fn report_upgrade(&mut self, report: &ReportJob) -> Result<Outcome, StateError> {
        let mut row = decided!(self.job(report.job));
        let job = &mut row.record;
        if job.kind != JobKind::Upgrade || job.state.is_finished() {
            return Ok(refuse(RefusalKind::JobConflict, format!("{} {} is {}", job.kind, job.id, job.state)));
        }
        if job.lease.as_ref().is_some_and(|lease| lease.fence != report.fence && lease.until > self.now) {
            return Ok(refuse(RefusalKind::JobConflict, format!("another plinth upgrade start has {}", job.id)));
        }
        let (state, result) = after_report(job.state, report.end.as_ref());
        if state != job.state {
            (job.state, job.changed) = (state, JobChange { at: self.now, ..job.created.clone() });
        }
        job.lease = Some(JobLease { node: NodeId(0), fence: report.fence, until: self.now.after(report.lease_ms) });
        (job.progress, job.cursor, job.result) = (report.progress.clone(), report.cursor.clone(), result);
        Ok(self.keep_job(row))
    }

    pub(crate) fn control_job(&mut self, control: &ControlJob) -> Result<Outcome, StateError> {
        let mut row = decided!(self.job(control.job));
        let job = &mut row.record;
        let moves_versions =
            job.kind == JobKind::Lifecycle && self.has_feature(plinth_protocol::cluster::map::Feature::Pools)?;
        if job.state.is_finished() {
            return Ok(refuse(RefusalKind::JobConflict, format!("{} is {}", job.id, job.state)));
        }
        if job.kind == JobKind::Shred {
            let text = format!("a shred is not steered as a job: plinth shred cancel {}", job.id);
            return Ok(refuse(RefusalKind::Invalid, text));
        }
        let change = JobChange { by: control.by.clone(), at: self.now, reason: control.reason.clone() };
        let reseals = job.kind == JobKind::Encrypt && self.has_feature(Feature::UrgentJobs)?;
        let state = match control.request {
            JobRequest::Pause => JobState::Paused,
            JobRequest::Urge if !job.kind.rewrites() => {
                let text = format!("{} rewrites no stored data, so it can't be made urgent", job.kind);
                return Ok(refuse(RefusalKind::Invalid, text));
            }
            JobRequest::Resume | JobRequest::Urge => {
                job.urged = (control.request == JobRequest::Urge).then_some(self.now);
                match job.state {
                    JobState::Paused if job.kind.is_standing() || job.lease.is_some() => JobState::Running,
                    JobState::Paused => JobState::Queued,
                    state => state,
                }
            }
            JobRequest::Cancel if job.kind.is_standing() => {
                let text = format!("{} is standing work: it can be paused, not cancelled", job.kind);
                return Ok(refuse(RefusalKind::Invalid, text));
            }
            JobRequest::Cancel => JobState::Cancelled,
            JobRequest::Throttle(_)
                if !(matches!(job.kind, JobKind::Repair | JobKind::Repack | JobKind::Pack)
                    || moves_versions
                    || reseals) =>
            {
                let text =
                    format!("{} has no rate of its own; repair has one, which holds for relocation, too", job.kind);
                return Ok(refuse(RefusalKind::Invalid, text));
            }
            JobRequest::Throttle(rate) => {
                job.rate = rate.map(|bytes| JobRate { bytes, set: change.clone() });
                job.state
            }
        };
        if state != job.state {
            (job.state, job.changed) = (state, change);
        }
        if state.is_finished() {
            job.cursor = None;
        }
        Ok(self.keep_job(row))
    }
}

/// Returns the jobs that a query asks for, standing work without a row among them.
pub(crate) fn listed(mut rows: Vec<JobRow>, query: &JobsQuery) -> JobList {
    let standing = JobKind::ALL.iter().filter_map(|kind| JobRow::standing(kind.standing_id()?));
    let missing: Vec<JobRow> = standing.filter(|work| rows.iter().all(|row| row.id != work.id)).collect();
    rows.extend(missing);
    rows.retain(|row| query.knows(row.kind) && (query.finished || !row.state.is_finished()));
    rows.sort_by_key(|row| row.id);
    JobList { jobs: rows }
}

/// Returns the state and the result of a job after a report. A pause outlasts any report but the last.
fn after_report(state: JobState, end: Option<&JobEnd>) -> (JobState, Option<String>) {
    match end {
        Some(JobEnd::Done(result)) => (JobState::Done, Some(result.clone())),
        Some(JobEnd::Failed(reason)) => (JobState::Failed, Some(reason.clone())),
        None if state == JobState::Paused => (JobState::Paused, None),
        None => (JobState::Running, None),
    }
}
