//! The operations on a bucket's CORS rules and its website configuration.

use http::{Response, StatusCode};
use plinth_protocol::bucket::{BucketChange, BucketDocument, DocumentKind, DocumentName};
use plinth_protocol::wire::Wire;

use super::configuration::{configure, delete_document};
use crate::bucket::cors::{CORS_BYTES_MAX, Cors};
use crate::bucket::website::{WEBSITE_BYTES_MAX, Website};
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::reply::{self, Body};
use crate::request_trace::Stage;
use crate::support::{CORS, Operation, WEBSITE};
use crate::xml::XmlLimits;

/// PutBucketCors and PutBucketWebsite.
pub(crate) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let (kind, content, bytes_max) = match call.operation {
        Operation::PutBucketCors => {
            (DocumentKind::Cors, Cors::read(&call.xml(&CORS).await?)?.to_bytes(), CORS_BYTES_MAX)
        }
        _ => (
            DocumentKind::Website,
            Website::read(&call.any_xml(&WEBSITE, XmlLimits::SMALL).await?)?.to_bytes(),
            WEBSITE_BYTES_MAX,
        ),
    };
    if content.len() > bytes_max {
        return Err(
            S3Error::from(Code::MaxMessageLengthExceeded).element("MaxMessageLengthBytes", bytes_max.to_string())
        );
    }
    let document = BucketDocument { name: DocumentName { kind, id: String::new() }, content };
    configure(call, StatusCode::OK, BucketChange::PutDocument(document)).await
}

/// GetBucketCors and GetBucketWebsite.
pub(crate) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let (store, grant) = (&call.store, call.grant()?);
    let xml = if call.operation == Operation::GetBucketCors {
        store.document::<Cors>(grant, DocumentKind::Cors, "").await?.ok_or(Code::NoSuchCORSConfiguration)?.write()
    } else {
        let website = store.document::<Website>(grant, DocumentKind::Website, "").await?;
        website.ok_or(Code::NoSuchWebsiteConfiguration)?.write()
    };
    call.trace.end(Stage::Row);
    Ok(reply::xml(xml))
}

/// DeleteBucketCors and DeleteBucketWebsite.
pub(crate) async fn delete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let kind = if call.operation == Operation::DeleteBucketCors { DocumentKind::Cors } else { DocumentKind::Website };
    configure(call, StatusCode::NO_CONTENT, delete_document(kind, "")).await
}
