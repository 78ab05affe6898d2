//! The census as a job. Its report is the job's result.

use super::parts::{self, PartCursor};
use super::{CensusLimits, run};
use crate::runner::{Next, Parts, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::Client;
use plinth_protocol::meta::{ACCEPT_LOSSES, ANY_ORPHANS, JOB_RESULT_BYTES_MAX, JobKind, JobsQuery, Query, Reply};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
use tokio::time::Instant;

/// Runs censuses. A census of one batch is a single step, and a larger one is divided into parts.
#[derive(Default)]
pub struct CensusWorker {
    /// The limits of a census for which no operator has lifted the limit on orphans.
    pub limits: CensusLimits,
}

impl CensusWorker {
    /// Returns the limits for a job with this cursor.
    fn limits_for(&self, cursor: Option<&[u8]>) -> CensusLimits {
        match cursor {
            Some(ANY_ORPHANS) => CensusLimits { orphans_percent_max: 100, ..self.limits },
            Some(ACCEPT_LOSSES) => CensusLimits { accepts_losses: true, ..self.limits },
            _ => self.limits,
        }
    }
}

impl Worker for CensusWorker {
    fn kind(&self) -> JobKind {
        JobKind::Census
    }

    fn accompany<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, ()> {
        Box::pin(super::requests::run_after_recoveries(client))
    }

    fn resumes_by_parts(&self) -> bool {
        true
    }

    fn divide<'a>(&'a self, client: &'a Client, _cursor: Option<Bytes>) -> BoxFuture<'a, Result<Parts, Failure>> {
        Box::pin(async move { Ok(parts::divide(client, self.limits).await) })
    }

    fn sum_up<'a>(&'a self, client: &'a Client, cursors: &'a [Bytes]) -> BoxFuture<'a, Result<String, Failure>> {
        Box::pin(async move {
            // Only the job's own cursor can lift the limit on orphans: the system group lets no gateway set that one.
            let limits = self.limits_for(job_cursor(client).await?.as_deref());
            let parts = cursors.iter().map(|cursor| PartCursor::decode(cursor)).collect::<Result<Vec<_>, _>>()?;
            Ok(parts::sum_up(client, limits, parts).await?.into_json(JOB_RESULT_BYTES_MAX))
        })
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let mut tell = |done, total| progress.tell(done, total, parts::UNIT);
            let next = match cursor.as_deref() {
                None | Some(ANY_ORPHANS | ACCEPT_LOSSES) => {
                    let report = run(client, &mut tell, self.limits_for(cursor.as_deref())).await?;
                    Next::Done(report.into_json(JOB_RESULT_BYTES_MAX))
                }
                // The findings of a part outlive it only in its cursor, so they are stored by a step before the last.
                Some(cursor) => match PartCursor::decode(cursor)? {
                    part if part.findings.is_some() => Next::Done(String::new()),
                    part => {
                        let limits = self.limits_for(job_cursor(client).await?.as_deref());
                        Next::GoOn(parts::count(client, limits, part, &mut tell).await?.to_bytes())
                    }
                },
            };
            Ok(Step { bytes: 0, next })
        })
    }
}

/// Returns the cursor of the unfinished census.
async fn job_cursor(client: &Client) -> Result<Option<Bytes>, Failure> {
    let query = Query::Jobs(JobsQuery::new(false));
    match client.query(GROUP_SYSTEM, query, Instant::now() + super::META_TIMEOUT).await? {
        Reply::Jobs(list) => {
            Ok(list.jobs.into_iter().find(|job| job.kind == JobKind::Census).and_then(|job| job.cursor))
        }
        _ => Err(Failure::new(FailureKind::Internal, "unexpected answer: Jobs")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{CensusReport, LostObject, UncountedDisk};
    use super::*;

    #[test]
    fn a_result_has_room_for_any_names() {
        let lost = |number: usize| LostObject {
            bucket: "b".into(),
            key: "\u{1}".repeat(1000),
            part: None,
            stripe: number.to_string(),
            found: 1,
            needed: 3,
        };
        let disk = |number: usize| UncountedDisk { name: format!("s{number}/d0"), why: "gone".repeat(20) };
        let mut report = CensusReport { lost: (0..20).map(lost).collect(), ..CensusReport::default() };
        report.disks_not_counted = (0..500).map(disk).collect();
        let text = report.into_json(JOB_RESULT_BYTES_MAX);
        assert!(text.len() <= JOB_RESULT_BYTES_MAX);
        assert!(!serde_json::from_str::<CensusReport>(&text).unwrap().disks_not_counted.is_empty());
    }
}
