//! LookupAuditRecords: the audit records of an account's own requests and resources. The IAM API has authorised it.

use crate::call::Inner;
use plinth_audit::search::{Filter, Record, field};
use plinth_client::audit::latest::{self, Place, Start};
use plinth_client::audit::reader::Reader;
use plinth_env::{Executor, Work};
use plinth_iam::api::{ApiError, ApiResult, Params, Value};
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::object::lock::DAY_MS;
use std::sync::Arc;
use std::time::Duration;
use time::format_description::well_known::Rfc3339;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

/// How long a search may wait for its turn, and how long it may take.
const TIME_MAX: Duration = Duration::from_secs(20);
/// Most records of one answer.
const RECORDS_MAX: u64 = 200;

fn time_ms(params: &Params, name: &str) -> ApiResult<Option<u64>> {
    let time = params.get(name).map(|text| time::OffsetDateTime::parse(text, &Rfc3339)).transpose();
    let time = time.map_err(|_| ApiError::validation(format!("{name} is a time such as 2031-05-04T09:30:00Z.")))?;
    Ok(time.map(|time| (time.unix_timestamp_nanos() / 1_000_000).max(0) as u64))
}

fn place(marker: &str) -> Option<Place> {
    let mut parts = marker.splitn(3, '_');
    Some((parts.next()?.into(), parts.next()?.into(), parts.next()?.parse().ok()?))
}

/// Returns the fields that an account may see: neither another's access key, nor the particulars of another's bucket.
fn shown(record: &Record, account: &str) -> Value {
    let (is_actor, is_owner) = (field(record, "account") == account, field(record, "owner") == account);
    let fields = [
        ("Time", "time", true),
        ("Actor", "actor", true),
        ("OnBehalfOf", "on_behalf_of", true),
        ("AccessKeyId", "access_key", is_actor),
        ("Address", "address", true),
        ("EventName", "action", true),
        ("Resource", "resource", true),
        ("Source", "source", is_owner),
        ("VersionId", "version", true),
        ("ShareId", "share", true),
        ("Outcome", "outcome", true),
        ("Error", "error", true),
        ("RequestId", "request_id", true),
        ("Detail", "detail", true),
        ("ApprovedBy", "approved_by", true),
    ];
    fields.into_iter().fold(Value::record(), |all, (element, name, is_shown)| {
        // XML can't carry the control characters that anybody can put into a key.
        let text = plinth_protocol::text::one_line(field(record, name)).to_string();
        all.with(element, Some(text).filter(|text| is_shown && !text.is_empty()))
    })
}

/// Has the executor search segments. Work that has begun can't be cancelled, so it keeps the turn of its search: otherwise
/// clients that hang up could pile up threads and segments.
fn off_the_workers(executor: Arc<dyn Executor>, turn: OwnedMutexGuard<()>) -> Start {
    let turn = Arc::new(turn);
    Box::new(move |work: Work| {
        let turn = Arc::clone(&turn);
        executor.block(Box::new(move || {
            work();
            drop(turn);
        }));
    })
}

/// Returns a page of an account's records, the newest first.
pub(super) async fn look_up(inner: &Inner, account: &str, params: &Params) -> ApiResult<Value> {
    let (client, text) = (&inner.client, |name| params.get(name).unwrap_or_default().to_owned());
    let reader = Reader { client, map: ClusterMap::clone(&client.map()), is_demo: false, is_gateway: true };
    if !reader.map.has(Feature::Audit) {
        return Err(ApiError::invalid_action(params.action()));
    }
    let end_ms = time_ms(params, "EndTime")?;
    let start_ms =
        time_ms(params, "StartTime")?.unwrap_or(end_ms.unwrap_or(client.now().millis()).saturating_sub(DAY_MS));
    if end_ms.is_some_and(|end_ms| end_ms < start_ms) {
        return Err(ApiError::validation("StartTime is later than EndTime."));
    }

    let filter = Filter {
        account: account.into(),
        prefix: text("ResourcePrefix"),
        actor: text("Actor"),
        action: text("EventName"),
        period_ms: (Some(start_ms), end_ms),
        ..Filter::default()
    };
    let before =
        params.get("Marker").map(|it| place(it).ok_or_else(|| ApiError::validation("The Marker is not one of ours.")));
    let (before, limit) = (before.transpose()?, params.number("MaxItems", 1..=1000)?.unwrap_or(100).min(RECORDS_MAX));
    let busy = |_| ApiError::new(400, "Throttling", "Other searches of the audit trail are running.");
    let turn = timeout(TIME_MAX, Arc::clone(&inner.audit_lookup).lock_owned()).await.map_err(busy)?;
    let start = off_the_workers(Arc::clone(&inner.config.executor), turn);
    let slow =
        |_| ApiError::validation("The search takes too long: give a later StartTime, or ask an auditor for an export.");
    let found =
        timeout(TIME_MAX, latest::find(&reader, filter, limit as usize, before, start)).await.map_err(slow)??;
    let marker = found.lines.keys().next().map(|(time, stream, number)| format!("{time}_{stream}_{number}"));
    let records = found.lines.iter().rev().filter_map(|((_, stream, number), line)| {
        let is_doubtful = reader.map.security().flaws.iter().any(|flaw| flaw.covers(stream, *number));
        Some(shown(&serde_json::from_slice(line).ok()?, account).with("IsDoubtful", is_doubtful))
    });
    let page = Value::record().with("Records", Value::list(records)).with("IsComplete", found.silent.is_empty());
    Ok(page.with("IsTruncated", found.is_cut).with("Marker", marker.filter(|_| found.is_cut)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_segment_is_searched_on_another_thread_and_keeps_the_turn_of_a_cancelled_search() {
        let turns = Arc::new(tokio::sync::Mutex::new(()));
        let start = off_the_workers(Arc::new(plinth_env::Threads), Arc::clone(&turns).lock_owned().await);
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        start(Box::new(move || assert!(finished.recv_timeout(TIME_MAX).is_ok(), "the work has blocked its caller")));
        drop(start);
        assert!(turns.try_lock().is_err());
        finish.send(()).unwrap();
        assert!(timeout(TIME_MAX, turns.lock()).await.is_ok());
    }
}
