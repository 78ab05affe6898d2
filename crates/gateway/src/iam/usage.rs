//! Adds the system group's figures to the answers of ListShares and GetAccountUsage, which the IAM API has authorised.

use plinth_client::{Client, Grain, Month};
use plinth_iam::api::{ApiError, ApiResult, Params, Value};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::usage::HOUR_MS;
use std::collections::HashMap;

/// Adds its use to each share of a page.
pub(super) async fn with_uses(client: &Client, page: Value) -> ApiResult<Value> {
    let (directory, shares) = (client.directory_known(), page.get("Shares").items());
    let by_id: HashMap<&str, _> = directory.shares().map(|(_, share)| (&*share.id, share)).collect();
    let name = |item: &Value| Some(by_id.get(item.get("ShareId").text()?)?.name());
    let names: Vec<String> = shares.iter().map(|item| name(item).unwrap_or_default()).collect();
    let uses = client.share_uses(&names).await?;
    let shares = shares.iter().cloned().zip(uses).map(|(item, used)| {
        let last = used.last_hour.map(|hour| Value::Time(hour * HOUR_MS));
        item.with("Requests", used.requests).with("Bytes", used.bytes).with("LastUsedDate", last)
    });
    let paging =
        ["IsTruncated", "Marker"].into_iter().fold(Value::record(), |it, name| it.with(name, page.get(name).clone()));
    Ok(paging.with("Shares", Value::list(shares)))
}

/// Adds a month's usage of an account, by bucket and class.
pub(super) async fn with_month(client: &Client, account: &str, params: &Params, answer: Value) -> ApiResult<Value> {
    if !client.map().has(Feature::Metering) {
        return Err(ApiError::invalid_action(params.action()));
    }
    let offset = params.get("UtcOffset").map_or(Ok(0), str::parse);
    let offset = offset.map_err(|_| ApiError::validation("UtcOffset is a number of hours."))?;
    let month = Month::read(params.get("Month"), offset, client.now().millis()).map_err(ApiError::validation)?;
    let lines = client.usage(&month, Some(account), Grain::Month).await?.into_iter().map(|((key, _), usage)| {
        Value::record()
            .with("Bucket", Some(key.bucket).filter(|name| !name.is_empty()))
            .with("StorageClass", key.class.name())
            .with("ByteHours", usage.byte_hours().to_string())
            .with("Reads", usage.reads)
            .with("Writes", usage.writes)
            .with("BytesIn", usage.bytes_in)
            .with("BytesOut", usage.bytes_out)
    });
    let [from, to] = [month.hours.start, month.hours.end].map(|hour| Value::Time(hour * HOUR_MS));
    Ok(answer.with("Month", month.name).with("From", from).with("To", to).with("Usage", Value::list(lines)))
}
