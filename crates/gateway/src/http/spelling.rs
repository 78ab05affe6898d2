//! Spells the names of response headers as AWS does: `ETag` and `Content-Length`, but `x-amz-…`. libs3 compares them exactly.
//!
//! hyper writes other spellings only from an extension whose type is private, and which it makes while it parses a request.
//! So each thread has it parse one request with all these names, and responses get copies of the extension.
//!
//! A copy costs five allocations, whatever the number of names: three for `Extensions` and two for the map in it. The names
//! themselves are shared. hyper drops the extension once it has written the head, so a copy can't be used again.

use http::{Extensions, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::cell::Cell;
use std::convert::Infallible;
use std::task::{Context, Waker};

const NAMES: &str = "Accept-Ranges Access-Control-Allow-Credentials Access-Control-Allow-Headers Access-Control-Allow-Methods \
    Access-Control-Allow-Origin Access-Control-Expose-Headers Access-Control-Max-Age Allow Cache-Control Connection \
    Content-Disposition Content-Encoding Content-Language Content-Length Content-Range Content-Type Date ETag Expires \
    Last-Modified Location Retry-After Server Vary x-amz-server-side-encryption-customer-key-MD5 x-amzn-RequestId";

thread_local! {
    static SPELLINGS: Extensions = parse_names();
}

fn parse_names() -> Extensions {
    let lines = String::from_iter(NAMES.split(' ').flat_map(|name| [name, ": 0\r\n"]));
    let (text, found) =
        (format!("PUT / HTTP/1.1\r\n{lines}Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n"), Cell::default());
    let service = service_fn(|request: Request<Incoming>| {
        found.set(request.into_parts().0.extensions);
        std::future::pending::<Result<Response<String>, Infallible>>()
    });
    let io = TokioIo::new(tokio::io::join(text.as_bytes(), tokio::io::sink()));
    let connection = http1::Builder::new().preserve_header_case(true).serve_connection(io, service);
    let _ = std::pin::pin!(tokio::task::unconstrained(connection)).poll(&mut Context::from_waker(Waker::noop()));
    found.take()
}

/// Has hyper spell the headers of a response that is about to be sent.
pub(super) fn apply<B>(response: &mut Response<B>) {
    *response.extensions_mut() = SPELLINGS.with(Extensions::clone);
}
