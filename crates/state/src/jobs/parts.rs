//! The parts of a divided job. Each is a row like a job's, with its own lease, cursor and progress, so that several gateways
//! work at once.
//!
//! Operators steer only the job. A part's worker learns the job's state, and its share of the job's rate, from the answers
//! to its reports. The holder of the job's lease ends the job once all parts have ended, and the parts go with it.

use crate::StateError;
use crate::machine::apply::{Apply, refuse};
use crate::object::version_lookup::Rows;
use crate::store::{Family, View, row_keys, rows};
use plinth_protocol::JobId;
use plinth_protocol::meta::{
    DivideJob, JOB_PARTS_MAX, JOB_TEXT_BYTES_MAX, JobChange, JobEnd, JobKind, JobLease, JobRate, JobRow, JobState,
    LeaseJob, Outcome, REPACK_RATE_BYTES, RefusalKind, ReportJob,
};

/// Returns the parts of a job, in the order of their numbers.
pub(crate) fn listed(rows: &impl Rows, job: JobId) -> Result<Vec<JobRow>, StateError> {
    let found = rows.first(Family::Registry, &row_keys::job_parts(job), JOB_PARTS_MAX)?;
    found.iter().map(|(_, row)| rows::decode(Family::Registry, row)).collect()
}

impl<V: View> Apply<'_, V> {
    pub(super) fn create_parts(&mut self, job: &JobRow, divide: &DivideJob) {
        let created = JobChange { by: String::new(), at: self.now, reason: String::new() };
        for (number, (cursor, progress)) in (0..JOB_PARTS_MAX as u16).zip(&divide.parts) {
            let (cursor, progress) = (Some(cursor.clone()), Some(progress.clone()));
            let part = JobRow { cursor, progress, ..JobRow::new(job.id, job.kind, created.clone()) };
            self.put(Family::Registry, row_keys::job_part(job.id, number), &part);
        }
    }

    pub(super) fn drop_parts_of(&mut self, job: JobId) {
        (0..JOB_PARTS_MAX as u16)
            .for_each(|number| self.batch.delete(Family::Registry, row_keys::job_part(job, number)));
    }

    pub(super) fn lease_part(&mut self, job: &JobRow, number: u16, take: &LeaseJob) -> Result<Outcome, StateError> {
        let part: Option<JobRow> = self.read(Family::Registry, &row_keys::job_part(job.id, number))?;
        let Some(mut part) = part.filter(|part| job.state == JobState::Running && part.is_free(take.node, self.now))
        else {
            return Ok(refuse(RefusalKind::JobConflict, format!("part {number} of {} is not free", job.id)));
        };
        let fence = part.lease.map_or(0, |lease| lease.fence).saturating_add(1);
        part.lease = Some(JobLease { node: take.node, fence, until: self.now.after(take.lease_ms) });
        part.state = JobState::Running;
        self.keep_part(job, number, part)
    }

    pub(super) fn report_part(&mut self, job: &JobRow, number: u16, report: &ReportJob) -> Result<Outcome, StateError> {
        let part: Option<JobRow> = self.read(Family::Registry, &row_keys::job_part(job.id, number))?;
        let is_held = |part: &JobRow| part.lease.as_ref().is_some_and(|lease| lease.fence == report.fence);
        let Some(mut part) = part.filter(|part| !part.state.is_finished() && is_held(part)) else {
            return Ok(refuse(
                RefusalKind::JobConflict,
                format!("part {number} of {} has ended, or has another worker", job.id),
            ));
        };
        match &report.end {
            // Its last cursor has its figures.
            Some(JobEnd::Done(_)) => part.state = JobState::Done,
            Some(JobEnd::Failed(why)) => {
                part.state = JobState::Failed;
                part.result = Some(why[..why.floor_char_boundary(JOB_TEXT_BYTES_MAX)].into());
            }
            None => part.result = report.failure.clone(),
        }
        let goes_on = job.state == JobState::Running && part.state == JobState::Running;
        part.lease.iter_mut().for_each(|lease| lease.until = self.now.after(if goes_on { report.lease_ms } else { 0 }));
        (part.progress, part.cursor) = (report.progress.clone(), report.cursor.clone());
        self.keep_part(job, number, part)
    }

    /// Stores a part, and answers with it as its worker must see it.
    fn keep_part(&mut self, job: &JobRow, number: u16, mut part: JobRow) -> Result<Outcome, StateError> {
        self.put(Family::Registry, row_keys::job_part(job.id, number), &part);
        let usual = || JobRate { bytes: REPACK_RATE_BYTES, set: job.created.clone() };
        if let Some(rate) = job.rate.clone().or_else(|| (job.kind == JobKind::Repack).then(usual)) {
            let is_at_work = |part: &&JobRow| part.lease.as_ref().is_some_and(|lease| lease.until > self.now);
            let workers = listed(self, job.id)?.iter().filter(is_at_work).count().max(1);
            part.rate = Some(JobRate { bytes: rate.bytes / workers as u64, ..rate });
        }
        if !part.state.is_finished() {
            part.state = job.state;
        }
        Ok(Outcome::Job(Box::new(part)))
    }
}
