//! Keeps the connection alive during a long operation, such as a copy or CompleteMultipartUpload, by sending white
//! space until the result is ready.

use http::{HeaderMap, Response};
use plinth_protocol::VersionId;
use plinth_protocol::object::ObjectRow;
use std::future::Future;
use std::pin::Pin;

use super::answer::{put_future_version, put_replayed, put_version};
use super::bucket::lifecycle::ExpirationRules;
use crate::call::Call;
use crate::error::S3Result;
use crate::http::reply::{self, Body, KEEP_ALIVE_EVERY};
use crate::xml::Writer;

/// What a long operation leads to.
pub(super) struct Done {
    /// The answer's document.
    pub xml: Writer,
    /// Whether it is the first answer given again.
    pub replayed: bool,
    /// Headers that only the outcome tells.
    pub headers: HeaderMap,
}

impl Done {
    /// Makes an answer that names a new version, unless that is `null`.
    pub fn new(xml: Writer, replayed: bool, version: Option<VersionId>) -> Self {
        let mut headers = HeaderMap::new();
        put_version(&mut headers, version);
        Done { xml, replayed, headers }
    }

    /// Makes the answer for a new object.
    pub fn of_object(xml: Writer, replayed: bool, row: &ObjectRow, outlook: &ExpirationRules) -> Self {
        let mut done = Done::new(xml, replayed, row.version);
        outlook.put_expiration(&mut done.headers, row);
        done
    }
}

type LongOperation = Pin<Box<dyn Future<Output = S3Result<Done>> + Send>>;

/// Waits for a long operation; where it outlasts the first answer, 200 goes out and white space keeps the
/// connection alive until the result or the error is there (M4). That answer names the `expected` version.
pub(super) async fn answer_when_done(
    call: &mut Call<'_>,
    expected: Option<VersionId>,
    mut work: LongOperation,
) -> S3Result<Response<Body>> {
    if let Ok(done) = tokio::time::timeout(KEEP_ALIVE_EVERY, &mut work).await {
        return done.map(|done| {
            let mut response = reply::xml(done.xml);
            response.headers_mut().extend(done.headers);
            put_replayed(&mut response, done.replayed);
            response
        });
    }
    let (resource, request_id) = (call.head.raw_path.clone(), call.trace.request_id().to_owned());
    let metrics = call.inner.metrics.clone();
    let mut response = reply::xml_waiting(Box::pin(async move {
        let document = match work.await {
            // The headers have gone out: that it is a repetition can't be told any more.
            Ok(done) => done.xml.into_vec(),
            Err(error) => {
                metrics.failed(error.code().name());
                error.tell(&request_id);
                let mut xml = Writer::bare();
                error.write_xml(&mut xml, &resource, &request_id, "");
                return xml.into_vec();
            }
        };
        // The declaration has gone out already, before the white space.
        let start = document.iter().position(|&byte| byte == b'\n').map_or(0, |at| at + 1);
        document[start..].to_vec()
    }));
    put_future_version(response.headers_mut(), call.bucket()?, expected);
    Ok(response)
}
