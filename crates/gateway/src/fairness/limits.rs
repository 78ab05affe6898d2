//! Applies an account's rate limits to a request, and counts the request for fairness between accounts.

use plinth_client::Tenant;
use plinth_protocol::sharing::OPEN_DATA_BUCKET;
use std::net::IpAddr;
use tokio::time::Instant;

use crate::call::Inner;
use crate::error::S3Result;
use crate::fairness::{ANONYMOUS, OPEN_DATA, Rates};
use crate::http::head::Head;
use crate::request_trace::{RequestTrace, Stage};

/// Returns whom a request counts as, and the rates of that tenant.
fn rates_of(inner: &Inner, directory: &plinth_iam::Directory, tenant: &Tenant, head: &Head) -> (Tenant, Rates) {
    let is_open = |name: &str| name == OPEN_DATA_BUCKET || directory.publication(name).is_some();
    match directory.account(&tenant.account).map(|account| &account.row.limits) {
        Some(limits) => {
            (tenant.clone(), Rates { requests_per_s: limits.requests_per_s, bytes_per_s: limits.bytes_per_s })
        }
        None if head.target.bucket.as_deref().is_some_and(is_open) => {
            let (requests, bytes) = (inner.config.open_data_requests_per_s, inner.config.open_data_bytes_per_s);
            let public = Tenant { account: OPEN_DATA.into(), source: tenant.source };
            (public, Rates { requests_per_s: Some(requests), bytes_per_s: Some(bytes) })
        }
        None => (tenant.clone(), Rates::default()),
    }
}

/// Waits until an authenticated request may begin. It comes before authorisation, so that denied requests count too.
///
/// # Errors
/// `SlowDown`.
pub(crate) async fn admit(inner: &Inner, tenant: &Tenant, head: &Head, trace: &mut RequestTrace) -> S3Result<()> {
    let (tenant, rates) = rates_of(inner, &*inner.client.directory().await?, tenant, head);
    let length = head.content_length().unwrap_or(0);
    let meter = inner.fairness.admit(trace.last(), tenant, rates, length).await;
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
