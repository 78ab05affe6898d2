//! `plinth status`: collects the cluster's state, and shows the health verdict on it.

use super::answers;
use crate::inspection::lines;
use crate::jobs::control;
use crate::operator::Operator;
use crate::operator::look::Look;
use crate::repair::corrupt;
use crate::repair::stripes;
use crate::report::Report;
use plinth_diagnostics::error::{Error, Exit};
use plinth_diagnostics::health::view::{self, StatusView};
use plinth_diagnostics::jobs::waits::Waits;
use plinth_protocol::meta::{JobKind, JobRow, RETENTION_MS};

/// Looks at the cluster and judges it.
pub async fn judge(operator: &Operator) -> Result<(Look, StatusView), Error> {
    let mut look = operator.look().await?;
    let (scrub, shards, backups, jobs, backlogs) = tokio::join!(
        corrupt::view(operator, &look),
        operator.shard_stats(&look),
        operator.backups(&look),
        control::known(operator, &look),
        operator.backlogs(&look)
    );
    (look.jobs, look.backlogs) = (jobs, backlogs);
    look.backups = backups;
    look.restores = operator.restores(&look).await;
    look.replication = operator.replication(&look).await;
    look.site = operator.site(&look).await;
    look.stripes = stripes::count(operator, &look, &shards).await;
    let status = view::status(&look.collected(look.confirmed.then_some(&shards[..])));
    let waits = crate::jobs::waiting::of_jobs(operator, &look, &shards).await;
    let told = |job: &JobRow| {
        let reasons = waits.get(&job.id).into_iter().flatten();
        reasons.map(|reason| format!("{} {} waits for {reason}", job.kind, job.id)).collect::<Vec<_>>()
    };
    let waiting = look.jobs.iter().flat_map(told).collect();
    // The pace of the last minutes says nothing about stripes that wait for a disk.
    let is_waiting = |job: &JobRow| job.kind == JobKind::Repair && waits.get(&job.id).is_some_and(|it| !it.is_empty());
    let repair_seconds = status.repair_seconds.filter(|_| !look.jobs.iter().any(is_waiting));
    let collected = look.collected(Some(&shards));
    let widening_waits_for =
        Waits { collected, retention_ms: RETENTION_MS, now_ms: operator.cluster_ms() }.of_widening();
    let unchecked = look.unchecked.get_mut().map(std::mem::take).unwrap_or_default();
    Ok((look, StatusView { scrub, unchecked, waiting, repair_seconds, widening_waits_for, ..status }))
}

/// Carries out `plinth status`.
pub(crate) async fn run(operator: &Operator, exit_status: bool) -> Result<Report<answers::Status>, Error> {
    let (look, status) = judge(operator).await?;
    let exit = if exit_status && status.health != "OK" { Exit::Problem } else { Exit::Done };

    let (before, changes) = lines::changes_before(operator, &look, &status.reasons).await;
    let text = status.text() + &changes;
    Ok(Report { exit, ..Report::done(answers::Status { status, before }, text) })
}
