//! The census as a job: one gateway runs it, and its report is the job's result.

use super::{CensusLimits, CensusReport, run};
use crate::runner::{Next, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::Client;
use plinth_protocol::Failure;
use plinth_protocol::meta::{ANY_ORPHANS, JOB_RESULT_BYTES_MAX, JobKind};

/// Runs a census in one step: if its gateway stops, another one begins anew.
pub struct CensusWorker;

impl Worker for CensusWorker {
    fn kind(&self) -> JobKind {
        JobKind::Census
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let mut tell = |done, total| progress.tell(done, total, "fragments");
            let mut limits = CensusLimits::default();
            if cursor.as_deref() == Some(ANY_ORPHANS) {
                limits.orphans_percent_max = 100;
            }
            let report = run(client, &mut tell, limits).await?;
            Ok(Step { bytes: 0, next: Next::Done(result(report)) })
        })
    }
}

/// Returns a report as the result of a job: JSON, with as many examples as there is room for.
fn result(mut report: CensusReport) -> String {
    loop {
        let text = serde_json::to_string(&report).expect("a report has a JSON form");
        if text.len() <= JOB_RESULT_BYTES_MAX {
            return text;
        }
        // Names are as long as clients make them.
        if report.lost.pop().is_none() && report.disks_not_counted.pop().is_none() {
            return text;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{LostObject, UncountedDisk};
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
        let text = result(report);
        assert!(text.len() <= JOB_RESULT_BYTES_MAX);
        assert!(!serde_json::from_str::<CensusReport>(&text).unwrap().disks_not_counted.is_empty());
    }
}
