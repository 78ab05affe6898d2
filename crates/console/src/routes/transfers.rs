//! The requests of the file browser's scripts, and its images. Their bytes pass through the console, so that a bucket needs
//! no CORS rule. Each is checked and logged like a request of the API, before its body is kept.

use crate::api::{PROOF_NEEDED, text};
use crate::console::{Caller, Console, lock};
use crate::objects::{Destination, Objects, PART_BYTES_MAX};
use crate::operations::{Operation, Parameters, TRANSFERS};
use crate::refusal::Refusal;
use crate::sessions::Session;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{StatusCode, header};
use hyper::body::Body as _;
use serde_json::{Value, json};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// How long a part may take to arrive.
const PART_TIME_MAX: Duration = Duration::from_secs(240);
/// How long the rest of a refused body is read. A browser that is cut off while it sends sees no response.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(10);
/// The operations of the API that scripts call for a selection.
const OF_SELECTION: [&str; 4] = ["object", "objects", "sign_link", "delete_object"];

/// The one operation that is a GET: a page loads it, and no script.
pub const IMAGE: &str = "image";

/// An image, which counts as a transfer until the browser has taken it.
struct Image {
    bytes: Bytes,
    _place: Arc<str>,
}

impl AsRef<[u8]> for Image {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns the operations that scripts may call.
pub fn operations() -> impl Iterator<Item = &'static Operation> {
    TRANSFERS.iter().chain(OF_SELECTION.into_iter().filter_map(Operation::named))
}

fn parameters(query: &str) -> Result<Parameters, Refusal> {
    let mut given = Parameters::new();
    for (name, value) in form_urlencoded::parse(query.as_bytes()).into_owned() {
        if given.insert(name, value).is_some() {
            return Err(Refusal::invalid("a parameter is there twice"));
        }
    }
    Ok(given)
}

/// Reads a body of at most one part. Unless it is kept, the result is empty.
async fn receive(body: &mut Body, is_kept: bool) -> Result<Vec<u8>, Refusal> {
    let announced = body.size_hint().lower().min(PART_BYTES_MAX as u64) as usize;
    let (mut kept, mut received) = (Vec::with_capacity(if is_kept { announced } else { 0 }), 0);
    while let Some(frame) = std::future::poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await {
        let piece = frame.map_err(Refusal::unavailable)?.into_data().unwrap_or_default();
        received += piece.len();
        if received > PART_BYTES_MAX {
            return Err(Refusal::invalid(format!("a part has at most {PART_BYTES_MAX} bytes")));
        }
        if is_kept {
            kept.extend_from_slice(&piece);
        }
    }
    Ok(kept)
}

async fn upload(objects: &Objects, id: &str, given: &Parameters, body: &mut Body) -> Result<Value, Refusal> {
    let body = tokio::time::timeout(PART_TIME_MAX, receive(body, true)).await.map_err(Refusal::unavailable)??;
    let [bucket, key, content_type, invocation, upload, part] =
        ["bucket", "key", "type", "invocation", "upload", "part"].map(|name| text(given, name));
    let to = Destination { bucket, key, content_type, invocation, replaces: text(given, "replace") == "true" };
    match id {
        "put_object" => objects.put(&to, body).await.map(|()| json!({})),
        "begin_upload" => objects.begin_upload(&to).await.map(|upload| json!({ "upload": upload })),
        "put_part" => objects.put_part(&to, [upload, part], body).await.map(|etag| json!({ "etag": etag })),
        "complete_upload" => {
            let etags = String::from_utf8(body).map_err(Refusal::invalid)?;
            objects.complete_upload(&to, upload, &etags).await.map(|()| json!({}))
        }
        "abort_upload" => objects.abort_upload(&to, upload).await.map(|()| json!({})),
        _ => Err(Refusal::not_found("there is no such transfer")),
    }
}

async fn transfer(
    console: &Console,
    session: Option<Session>,
    id: &str,
    given: &Parameters,
    body: &mut Body,
) -> Result<Response, Refusal> {
    let session = session.expect("every transfer needs a role");
    let place = lock(&console.transfers).admit(&session.name)?;
    let objects = console.key_of(&session).await?.for_person(&session.name, session.key.is_some());
    if id != IMAGE {
        return upload(&objects, id, given, body).await.map(json_response);
    }
    let (kind, bytes) = objects.image(text(given, "bucket"), [text(given, "key"), text(given, "version")]).await?;
    let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox")];
    Ok((headers, Bytes::from_owner(Image { bytes, _place: place })).into_response())
}

fn json_response(value: Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

/// Carries out a request whose parameters are in its query. The status 428 asks for a one-time code.
pub async fn answer(
    console: &Console,
    caller: &Caller,
    operation: &Operation,
    query: &str,
    mut body: Body,
) -> Result<Response, Refusal> {
    let given = &parameters(query)?;
    let done = if OF_SELECTION.contains(&operation.id) {
        console.call(caller, operation, given).await.map(|answer| json_response(answer.value))
    } else {
        let body = &mut body;
        console
            .checked(caller, operation, given, move |session| transfer(console, session, operation.id, given, body))
            .await
    };
    let refusal = match done {
        Ok(response) => return Ok(response),
        Err(refusal) => refusal,
    };
    let _ = tokio::time::timeout(DISCARD_TIME_MAX, receive(&mut body, false)).await;
    Err(if refusal.message == PROOF_NEEDED { refusal.with_status(StatusCode::PRECONDITION_REQUIRED) } else { refusal })
}
