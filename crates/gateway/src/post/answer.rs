//! Builds the response to a successful PostObject, an upload from an HTML form.

use http::{HeaderValue, Response, StatusCode, Uri, header};

use super::fields::Fields;
use crate::http::head::{Head, encode, encode_key, is_unreserved};
use crate::http::reply::Body;
use crate::xml::Writer;

/// Turns PutObject's answer into the one that the form asks for (F3). S3 defines a status or an address that it can't use
/// as none.
pub(super) fn answer(head: &Head, fields: &Fields, mut response: Response<Body>) -> Response<Body> {
    let (bucket, key) = (head.bucket(), fields.get("key").unwrap_or_default());
    let etag = response.headers().get(header::ETAG).and_then(|etag| etag.to_str().ok()).unwrap_or_default().to_owned();
    let mut location =
        format!("{}://{}{}/{}", head.scheme(), head.host(), head.raw_path.trim_end_matches('/'), encode_key(key));
    let redirect = fields.get("success_action_redirect").or(fields.get("redirect"));
    let redirect = redirect.map(|url| encode(url, |byte| byte.is_ascii_graphic())).filter(|url| is_web_address(url));
    *response.status_mut() = match (redirect, fields.get("success_action_status")) {
        (Some(url), _) => {
            let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
            let (key, etag) = (encode(key, is_unreserved), encode(&etag, is_unreserved));
            let joint = if url.contains('?') { '&' } else { '?' };
            location = format!("{url}{joint}bucket={bucket}&key={key}&etag={etag}{fragment}");
            StatusCode::SEE_OTHER
        }
        (None, Some("200")) => StatusCode::OK,
        (None, Some("201")) => {
            let mut xml = Writer::document(256);
            xml.open("PostResponse");
            for (name, text) in [("Location", location.as_str()), ("Bucket", bucket), ("Key", key), ("ETag", &etag)] {
                xml.text(name, text);
            }
            xml.close("PostResponse");
            *response.body_mut() = Body::whole(xml.into_vec());
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
            StatusCode::CREATED
        }
        (None, _) => StatusCode::NO_CONTENT,
    };
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

fn is_web_address(url: &str) -> bool {
    url.parse::<Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")))
}
