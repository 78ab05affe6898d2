//! An event in the JSON form that S3 sends ("Event message structure" in its user guide).

use bytes::Bytes;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::events::{Event, EventKind};
use plinth_protocol::text::escape_json;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::macros::format_description;

/// An event as a target gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// `bucket/key`. A broker that has partitions keeps the messages of one key in one of them.
    pub key: String,
    /// The time of the change in milliseconds since 1970.
    pub at_ms: u64,
    /// The JSON document.
    pub body: Bytes,
}

impl Message {
    /// Writes the message of an event in a bucket of this account.
    pub fn new(event: &Event, calendar: &Calendar, account: &str, region: &str) -> Self {
        let at_ms = calendar.date_ms(event.at);
        let body = match event.kind {
            EventKind::Test => json!({
                "Service": "Amazon S3", "Event": "s3:TestEvent", "Time": time_text(at_ms), "Bucket": event.bucket,
                "RequestId": event.request.to_string(), "HostId": "",
            }),
            _ => json!({ "Records": [record(event, at_ms, account, region)] }),
        };
        let key = format!("{}/{}", event.bucket, event.key);
        Message { key, at_ms, body: escape_json(&body.to_string()).into_owned().into() }
    }
}

fn record(event: &Event, at_ms: u64, account: &str, region: &str) -> Value {
    // The times of a shard's commits only rise.
    let sequencer = format!("{:016X}{:08X}", event.at.0, event.ordinal);
    let mut object = json!({ "key": encoded(&event.key), "sequencer": sequencer });
    if let Some((size_bytes, etag)) = event.size_bytes.zip(event.etag.as_ref()) {
        (object["size"], object["eTag"]) = (size_bytes.into(), etag.as_str().into());
    }
    if let Some(version) = event.version {
        object["versionId"] = version.to_string().into();
    }
    let is_original = EventKind::AnyCreated.covers(event.kind) || EventKind::AnyRemoved.covers(event.kind);
    json!({
        "eventVersion": if is_original { "2.1" } else { "2.3" },
        "eventSource": "aws:s3",
        "awsRegion": region,
        "eventTime": time_text(at_ms),
        "eventName": event.kind.name(),
        "userIdentity": { "principalId": event.principal.as_deref().unwrap_or("s3.amazonaws.com") },
        "requestParameters": { "sourceIPAddress": event.source.as_deref().unwrap_or("s3.amazonaws.com") },
        "responseElements": { "x-amz-request-id": event.request.to_string(), "x-amz-id-2": "" },
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": event.rule,
            "bucket": {
                "name": event.bucket,
                "ownerIdentity": { "principalId": account },
                "arn": format!("arn:aws:s3:::{}", event.bucket),
            },
            "object": object,
        },
    })
}

fn time_text(at_ms: u64) -> String {
    let form = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at_ms) * 1_000_000);
    at.ok().and_then(|at| at.format(form).ok()).unwrap_or_default()
}

/// Encodes a key as a form's value is encoded, but keeps its slashes.
fn encoded(key: &str) -> String {
    let mut text = String::with_capacity(key.len());
    for byte in key.bytes() {
        match byte {
            b' ' => text.push('+'),
            _ if byte.is_ascii_alphanumeric() || b"/-_.*".contains(&byte) => text.push(byte.into()),
            _ => text.push_str(&format!("%{byte:02X}")),
        }
    }
    text
}
