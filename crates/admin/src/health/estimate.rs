//! `plinth durability`: estimates the time to rebuild a lost disk, and the resulting durability of the cluster's data.

use super::answers;
use crate::columns::table;
use crate::health::disk_loss::{Circumstances, DiskLossError, LossView, foresee};
use crate::health::requests::EstimateDurability;
use crate::jobs::control;
use crate::operator::{Operator, deadline};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::JobKind;
use plinth_state::cluster::exposure;
use std::time::Duration;
use tokio::time::Instant;

/// How long the shards may take to count their objects. The command answers without them, too.
const USAGE_TIME_MAX: Duration = Duration::from_secs(3);

/// Carries out `plinth durability`.
pub(crate) async fn run(operator: &Operator, args: &EstimateDurability) -> Result<Report<answers::Durability>, Error> {
    let look = operator.look_confirmed().await?;
    let jobs = match look.map.has(Feature::Jobs) {
        true => control::rows(operator, true, deadline()).await?,
        false => Vec::new(),
    };
    let repair = jobs.iter().find(|job| job.kind == JobKind::Repair);
    let EstimateDurability { failure_rate, notice, new_disk, repair_rate, ref pool } = *args;
    let map = look.map.of_pool(crate::cluster::pools::find(&look.map, pool.as_deref())?);
    let failures_per_year = failure_rate.failures_per_year();
    let object_bytes = mean_object_bytes(operator).await;
    let given = Circumstances { failures_per_year, notice, new_disk, repair_rate, object_bytes };
    let found = foresee(&map, &look.answers, repair, &given).map_err(|error| {
        let code = if error == DiskLossError::Empty { ErrorCode::Conflict } else { ErrorCode::Invalid };
        Error::new(code, error.to_string())
    })?;
    let rows: Vec<Vec<String>> = found.items.iter().map(LossView::cells).collect();
    let warning = exposure::judge(&look.map, exposure::repacked(&look.map, &jobs)).map(|exposure| exposure.line());
    let caveat = "        The figures below are for disks that fail independently, and leave that loss out";
    let head = warning.as_ref().map(|warning| format!("WARNING {warning}\n{caveat}\n")).unwrap_or_default();
    let mut text = head + &found.text() + &table(&LossView::HEADS, &rows);
    if pool.is_none() && !look.map.pools().pools.is_empty() {
        text += "These are the figures of the default pool. For another: plinth durability --pool NAME\n";
    }
    Ok(Report::done(answers::Durability { estimate: found, warning }, text))
}

/// Returns the mean size of all objects of the cluster; none if there are no objects, or if a shard does not answer.
async fn mean_object_bytes(operator: &Operator) -> Option<u64> {
    let usage = operator.client.bucket_usage(Instant::now() + USAGE_TIME_MAX).await.ok()?;
    let objects = usage.values().map(|bucket| bucket.objects).fold(0, u64::saturating_add);
    let bytes = usage.values().map(|bucket| bucket.bytes).fold(0, u64::saturating_add);
    bytes.checked_div(objects)
}
