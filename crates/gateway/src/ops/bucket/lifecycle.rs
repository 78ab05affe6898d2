//! The operations on a bucket's lifecycle configuration, and the response headers that say when its rules will expire
//! an object or abort an upload.

mod document;

use http::{HeaderMap, HeaderValue, Response, StatusCode};
use plinth_protocol::HybridTime;
use plinth_protocol::bucket::lifecycle::Lifecycle;
use plinth_protocol::bucket::{DOCUMENT_BYTES_MAX, DocumentKind};
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::object::ObjectRow;
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::wire::Wire;
use std::sync::Arc;

use super::configuration::{configure, delete_document, put_document};
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::dates::Seconds;
use crate::http::reply::{self, Body};
use crate::request_trace::Stage;
use crate::support::LIFECYCLE;

const MINIMUM_SIZE: &str = "x-amz-transition-default-minimum-object-size";
const MINIMUM_VARIES: &str = "varies_by_storage_class";
const KIND: DocumentKind = DocumentKind::Lifecycle;

/// PutBucketLifecycleConfiguration.
pub(crate) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let minimum_varies = call.head.header(MINIMUM_SIZE)?.is_some_and(|value| value == MINIMUM_VARIES);
    call.demand_checksum()?;
    let root = call.any_xml(&LIFECYCLE, document::LIMITS).await?;
    let lifecycle = Lifecycle {
        rules: document::read(&root, call.trace.request_id(), &|name| call.store.class(name))?,
        minimum_varies,
    };
    if lifecycle.to_wire().len() > DOCUMENT_BYTES_MAX {
        return Err(Code::MaxMessageLengthExceeded.into());
    }
    Ok(with_minimum(configure(call, StatusCode::OK, put_document(KIND, "", &lifecycle)).await?, &lifecycle))
}

/// GetBucketLifecycleConfiguration.
pub(crate) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let lifecycle = call.store.document::<Lifecycle>(call.grant()?, KIND, "").await?;
    call.trace.end(Stage::Row);
    let absent = || S3Error::from(Code::NoSuchLifecycleConfiguration).element("BucketName", call.head.bucket());
    let lifecycle = lifecycle.ok_or_else(absent)?;
    Ok(with_minimum(reply::xml(document::write(&lifecycle.rules)), &lifecycle))
}

/// DeleteBucketLifecycle.
pub(crate) async fn delete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    configure(call, StatusCode::NO_CONTENT, delete_document(KIND, "")).await
}

fn with_minimum(mut response: Response<Body>, lifecycle: &Lifecycle) -> Response<Body> {
    let value = if lifecycle.minimum_varies { MINIMUM_VARIES } else { "all_storage_classes_128K" };
    response.headers_mut().insert(MINIMUM_SIZE, HeaderValue::from_static(value));
    response
}

/// What the rules of its bucket will do to the granted key.
pub(crate) struct ExpirationRules {
    rules: Option<(Arc<Lifecycle>, String)>,
    /// Gives the dates that the rules go by.
    pub calendar: Calendar,
}

impl ExpirationRules {
    /// Finds the rules, before anything is changed. A request that names a version is told nothing.
    pub async fn of(call: &mut Call<'_>) -> S3Result<ExpirationRules> {
        let calendar = call.store.calendar();
        if !call.bucket()?.documents.contains(&KIND) || call.head.query.has("versionId") {
            return Ok(ExpirationRules { rules: None, calendar });
        }
        let lifecycle = Box::pin(call.store.lifecycle(call.grant()?)).await?;
        Ok(ExpirationRules { rules: lifecycle.map(|lifecycle| (lifecycle, call.head.key().to_owned())), calendar })
    }

    /// Tells when the current version expires.
    pub fn put_expiration(&self, headers: &mut HeaderMap, row: &ObjectRow) {
        let Some((rules, key)) = &self.rules else { return };
        let Some((at_ms, rule)) = rules.expiry(key, &self.calendar.as_dated(row), DAY_MS) else { return };
        let text = format!("expiry-date=\"{}\", rule-id=\"{}\"", Seconds::from_millis(at_ms).http(), encoded(&rule.id));
        headers.insert("x-amz-expiration", value(text));
    }

    /// Tells when an upload is aborted that was begun at this date.
    pub fn put_abort(&self, headers: &mut HeaderMap, initiated: HybridTime) {
        let found = self.rules.as_ref().and_then(|(rules, key)| rules.abort(key, initiated, DAY_MS));
        let Some((at_ms, rule)) = found else { return };
        headers.insert("x-amz-abort-date", value(Seconds::from_millis(at_ms).http()));
        headers.insert("x-amz-abort-rule-id", value(encoded(&rule.id)));
    }
}

fn value(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("printable ASCII is a valid header value")
}

/// Percent-encodes what can't stand in a quoted part of a header. Spaces stay, as they do at AWS.
fn encoded(id: &str) -> String {
    crate::http::head::encode(id, |byte| (b' '..=b'~').contains(&byte) && !b"\"%\\".contains(&byte))
}
