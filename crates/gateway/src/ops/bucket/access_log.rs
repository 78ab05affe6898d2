//! PutBucketLogging and GetBucketLogging, which configure the destination of a bucket's access log. `access_log` writes
//! the log.

use http::{Response, StatusCode};
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::bucket::access_log::{LogKeys, Logging};
use plinth_protocol::bucket::inventory::DELIVERY_PREFIX_BYTES_MAX;
use plinth_protocol::bucket::names::is_bucket_name;

use super::configuration::{configure, delete_document, put_document};
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::reply::{self, Body};
use crate::request_trace::Stage;
use crate::support::LOGGING;
use crate::xml::{Element, Writer, XmlLimits};

const KIND: DocumentKind = DocumentKind::Logging;

/// PutBucketLogging: an empty status turns the log off.
pub(crate) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let change = match read(&call.any_xml(&LOGGING, XmlLimits::SMALL).await?)? {
        Some(logging) => {
            if call.access.delivery(&logging.bucket, None, &logging.prefix).await? != Some(true) {
                return Err(wrong_target(&logging.bucket));
            }
            put_document(KIND, "", &logging)
        }
        None => delete_document(KIND, ""),
    };
    configure(call, StatusCode::OK, change).await
}

/// GetBucketLogging.
pub(crate) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let logging = call.store.document::<Logging>(call.grant()?, KIND, "").await?;
    call.trace.end(Stage::Row);
    Ok(reply::xml(write(logging.as_ref())))
}

fn wrong_target(bucket: &str) -> S3Error {
    S3Error::from(Code::InvalidTargetBucketForLogging).element("TargetBucket", bucket)
}

fn read(root: &Element) -> S3Result<Option<Logging>> {
    let Some(enabled) = root.child("LoggingEnabled")? else { return Ok(None) };
    let bucket = enabled.child_text("TargetBucket")?.ok_or_else(|| S3Error::wrong_element("TargetBucket"))?.trim();
    let prefix = enabled.child_text("TargetPrefix")?.ok_or_else(|| S3Error::wrong_element("TargetPrefix"))?;
    if !is_bucket_name(bucket) {
        return Err(wrong_target(bucket));
    }
    if prefix.len() > DELIVERY_PREFIX_BYTES_MAX {
        return Code::InvalidArgument.fail("The maximum size of TargetPrefix is 768 bytes.");
    }
    let keys = match enabled.child("TargetObjectKeyFormat")?.map(|format| &format.children[..]) {
        None => None,
        Some([only]) if only.name == "SimplePrefix" => Some(LogKeys::Simple),
        Some([only]) => Some(match only.child_text("PartitionDateSource")?.map(str::trim) {
            None => LogKeys::Partitioned,
            Some("DeliveryTime") => LogKeys::ByDeliveryTime,
            Some("EventTime") => LogKeys::ByEventTime,
            Some(_) => return Err(S3Error::wrong_element("PartitionDateSource")),
        }),
        Some(_) => return Err(S3Error::wrong_element("TargetObjectKeyFormat")),
    };
    Ok(Some(Logging { bucket: bucket.into(), prefix: prefix.into(), keys }))
}

fn write(logging: Option<&Logging>) -> Writer {
    let mut xml = Writer::document(400);
    xml.root(LOGGING.root);
    if let Some(logging) = logging {
        xml.open("LoggingEnabled");
        xml.text("TargetBucket", &logging.bucket);
        xml.text("TargetPrefix", &logging.prefix);
        if let Some(keys) = logging.keys {
            let form = if keys == LogKeys::Simple { "SimplePrefix" } else { "PartitionedPrefix" };
            xml.open("TargetObjectKeyFormat");
            xml.open(form);
            match keys {
                LogKeys::Simple | LogKeys::Partitioned => {}
                LogKeys::ByDeliveryTime => xml.text("PartitionDateSource", "DeliveryTime"),
                LogKeys::ByEventTime => xml.text("PartitionDateSource", "EventTime"),
            }
            xml.close(form);
            xml.close("TargetObjectKeyFormat");
        }
        xml.close("LoggingEnabled");
    }
    xml.close(LOGGING.root);
    xml
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::check_document;
    use crate::xml::samples::mutated;
    use crate::xml::{XmlLimits, parse};
    use proptest::prelude::*;

    const DOCUMENT: &str = "<BucketLoggingStatus><LoggingEnabled><TargetBucket>logs</TargetBucket><TargetPrefix>p\
        </TargetPrefix><TargetObjectKeyFormat><PartitionedPrefix><PartitionDateSource>EventTime</PartitionDateSource>\
        </PartitionedPrefix></TargetObjectKeyFormat></LoggingEnabled></BucketLoggingStatus>";

    fn logging(body: &[u8]) -> S3Result<Option<Logging>> {
        let root = parse(body, XmlLimits::SMALL)?;
        check_document(&root, &LOGGING)?;
        read(&root)
    }

    #[test]
    fn a_prefix_has_at_most_768_bytes() {
        let with = |bytes| logging(DOCUMENT.replace(">p<", &format!(">{}<", "p".repeat(bytes))).as_bytes());
        assert_eq!(with(768).unwrap().unwrap().prefix.len(), 768);
        assert_eq!(with(769).unwrap_err().code(), Code::InvalidArgument);
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn a_changed_document_is_refused_or_reads_back_as_it_was_understood(body in mutated(DOCUMENT)) {
            match logging(&body) {
                Ok(read) => prop_assert_eq!(logging(&write(read.as_ref()).into_vec()).unwrap(), read),
                Err(error) => prop_assert!(matches!(error.code().status(), 400 | 501)),
            }
        }
    }
}
