//! `plinth status`: collects the cluster's state, and shows the health verdict on it.

use crate::operator::client::Operator;
use crate::operator::look::Look;
use crate::operator::report::Report;
use crate::operator::{jobs, lines, scrub, stripes};
use plinth_node::admin::error::{Error, Exit};
use plinth_node::admin::view::{self, StatusView};
use plinth_protocol::meta::JobRow;

/// Looks at the cluster and judges it.
pub async fn judge(operator: &Operator) -> Result<(Look, StatusView), Error> {
    let mut look = operator.look().await?;
    let (scrub, shards, backups, jobs, backlogs) = tokio::join!(
        scrub::view(operator, &look),
        operator.shard_stats(&look),
        operator.backups(&look),
        jobs::known(operator, &look),
        operator.backlogs(&look)
    );
    (look.jobs, look.backlogs) = (jobs, backlogs);
    look.backups = backups;
    look.restores = operator.restores(&look).await;
    look.replication = operator.replication(&look).await;
    look.stripes = stripes::count(operator, &look, &shards).await;
    let status = view::status(&look.collected(look.confirmed.then_some(&shards[..])));
    let waits = jobs::waiting::of_jobs(operator, &look, &shards).await;
    let told = |job: &JobRow| {
        let reasons = waits.get(&job.id).into_iter().flatten();
        reasons.map(|reason| format!("{} {} waits for {reason}", job.kind, job.id)).collect::<Vec<_>>()
    };
    let waiting = look.jobs.iter().flat_map(told).collect();
    Ok((look, StatusView { scrub, waiting, ..status }))
}

/// Carries out `plinth status`.
pub async fn run(operator: &Operator, exit_status: bool) -> Result<Report, Error> {
    let (look, status) = judge(operator).await?;
    let exit = if exit_status && status.health != "OK" { Exit::Problem } else { Exit::Done };
    let mut value = serde_json::to_value(&status).expect("a status has a JSON form");
    let (before, changes) = lines::changes_before(operator, &look, &status.reasons).await;
    value["before"] = before;
    Ok(Report { kind: "Status", value, text: status.text() + &changes, exit })
}
