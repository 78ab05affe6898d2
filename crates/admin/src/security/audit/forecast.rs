//! Forecasts the size that the archive of the audit trail has once its oldest records begin to expire.

use super::answers::AuditForecast;
use crate::operator::Operator;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::audit::{AUDIT_BUCKET, RETENTION_DAYS};
use plinth_protocol::cluster::shard_usage::usage_of;
use plinth_protocol::object::lock::DAY_MS;

impl AuditForecast {
    /// Extends the archive's mean growth to the whole retention. A younger archive counts as one day old, because the
    /// records of its first minutes say little.
    fn new(archived_bytes: u64, age_ms: u64) -> Self {
        let retention_ms = u64::from(RETENTION_DAYS) * DAY_MS;
        let covered_ms = u128::from(age_ms.clamp(DAY_MS, retention_ms));
        let over =
            |ms: u64| u64::try_from(u128::from(archived_bytes) * u128::from(ms) / covered_ms).unwrap_or(u64::MAX);
        AuditForecast { archived_bytes, bytes_per_day: over(DAY_MS), retained_bytes: over(retention_ms) }
    }

    /// Returns it as a sentence without a full stop.
    pub(crate) fn text(&self) -> String {
        let [now, daily, retained] = [self.archived_bytes, self.bytes_per_day, self.retained_bytes].map(bytes_text);
        format!("the archive has {now}, and at {daily} a day it keeps {retained} for {RETENTION_DAYS} days")
    }
}

/// Returns the forecast, or none while nothing is archived.
pub(crate) async fn of_archive(operator: &Operator) -> Result<Option<AuditForecast>, Error> {
    let Some(row) = operator.client.bucket_now(AUDIT_BUCKET).await? else { return Ok(None) };
    let look = operator.look().await?;
    let shards = operator.shard_stats(&look).await;
    if shards.len() < look.map.shards.len() {
        return Err(Error::new(ErrorCode::Unreachable, "a shard has not told the size of the archive"));
    }
    let archived_bytes = usage_of(&shards).get(&row.bucket).map_or(0, |usage| usage.bytes);
    Ok(Some(AuditForecast::new(archived_bytes, operator.cluster_ms().saturating_sub(row.created.millis()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_growth_so_far_is_extended_to_the_retention() {
        let retained = |age_ms| AuditForecast::new(4000, age_ms).retained_bytes;
        assert_eq!([1, 40 * DAY_MS, 900 * DAY_MS].map(retained), [1_600_000, 40_000, 4000]);
    }
}
