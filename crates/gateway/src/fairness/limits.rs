//! Applies an account's rate limits to a request, and counts the request for fairness between accounts.

use plinth_client::Tenant;
use std::net::IpAddr;
use tokio::time::Instant;

use crate::call::Inner;
use crate::error::S3Result;
use crate::fairness::{ANONYMOUS, Rates};
use crate::http::head::Head;
use crate::request_trace::{RequestTrace, Stage};

/// Waits until an authenticated request may begin. It comes before authorisation, so that denied requests count too.
///
/// # Errors
/// `SlowDown`.
pub(crate) async fn admit(inner: &Inner, tenant: &Tenant, head: &Head, trace: &mut RequestTrace) -> S3Result<()> {
    let rates = inner.client.directory().await?.account(&tenant.account).map_or_else(Rates::default, |account| Rates {
        requests_per_s: account.row.limits.requests_per_s,
        bytes_per_s: account.row.limits.bytes_per_s,
    });
    let length = head.content_length().unwrap_or(0);
    let meter = inner.fairness.admit(trace.last(), tenant.clone(), rates, length).await;
    trace.end(Stage::Throttled);
    trace.is_counted = true;
    trace.meter = Some(meter?);
    Ok(())
}

/// Counts a request unless that is done. One that was not authenticated counts as anonymous, whatever key it names.
pub(crate) async fn count(inner: &Inner, source: IpAddr, trace: &mut RequestTrace) {
    if !std::mem::replace(&mut trace.is_counted, true) {
        let tenant = Tenant { account: ANONYMOUS.into(), source };
        trace.meter = inner.fairness.admit(Instant::now(), tenant, Rates::default(), 0).await.ok();
        trace.end(Stage::Throttled);
    }
}

/// Counts a request that is refused.
pub(crate) async fn count_refused(inner: &Inner, source: IpAddr, trace: &mut RequestTrace) {
    count(inner, source, trace).await;
    overlap().await;
}

/// Lets other requests begin. Those that wait for nothing would never be in progress together, and a flood of them would
/// look light.
pub(crate) async fn overlap() {
    tokio::task::yield_now().await;
}
