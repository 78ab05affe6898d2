//! The S3 operations on a bucket's Requester Pays setting: GetBucketRequestPayment and PutBucketRequestPayment. Plinth
//! charges nobody, so the payer is always the bucket's owner.

use http::{Response, StatusCode};

use crate::call::Call;
use crate::error::{S3Error, S3Result};
use crate::http::reply::{self, Body};
use crate::support::REQUEST_PAYMENT;
use crate::xml::{Writer, XmlLimits};

/// GetBucketRequestPayment.
pub(crate) fn get() -> Response<Body> {
    let mut xml = Writer::document(200);
    xml.root(REQUEST_PAYMENT.root);
    xml.text("Payer", "BucketOwner");
    xml.close(REQUEST_PAYMENT.root);
    reply::xml(xml)
}

/// PutBucketRequestPayment.
pub(crate) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    match call.any_xml(&REQUEST_PAYMENT, XmlLimits::SMALL).await?.child_text("Payer")?.map(str::trim) {
        Some("BucketOwner") => Ok(reply::empty(StatusCode::OK)),
        Some("Requester") => Err(S3Error::not_implemented("The payer Requester")),
        _ => Err(S3Error::wrong_element("Payer")),
    }
}
