//! The S3 requests of a browser's upload, and the bounds on the bytes that pass through the console.
//!
//! The browser keeps the state of an upload and retries each step, so the console keeps none.

use super::{Objects, on_object, refusal_of};
use crate::refusal::Refusal;
use http::StatusCode;
use plinth_remote::xml::escape;
use plinth_remote::{Answer, Method, RemoteError, Request};
use std::sync::Arc;

/// Largest part, and largest file that is sent in one request, in bytes.
pub const PART_BYTES_MAX: usize = 8 << 20;
/// S3's limit on the parts of an upload.
pub const PARTS_MAX: usize = 10_000;
/// Longest line of a completion's list of ETags, in bytes.
const ETAG_BYTES_MAX: usize = 100;
/// Parts and images in memory at a time, and of these for one person.
const TRANSFERS_MAX: usize = 32;
const TRANSFERS_OF_PERSON_MAX: usize = 8;

/// The transfers in flight, each as the name of its person.
#[derive(Default)]
pub struct Transfers(Vec<Arc<str>>);

impl Transfers {
    /// Admits a transfer, which counts until the result is dropped.
    pub fn admit(&mut self, person: &str) -> Result<Arc<str>, Refusal> {
        self.0.retain(|held| Arc::strong_count(held) > 1);
        let own = self.0.iter().filter(|held| held[..] == *person).count();
        if self.0.len() >= TRANSFERS_MAX || own >= TRANSFERS_OF_PERSON_MAX {
            return Err(Refusal::unavailable("too many transfers are in flight; try again"));
        }
        let place: Arc<str> = person.into();
        self.0.push(place.clone());
        Ok(place)
    }
}

/// The object that an upload writes.
pub struct Destination<'a> {
    /// Its bucket.
    pub bucket: &'a str,
    /// Its key.
    pub key: &'a str,
    /// Its media type; may be empty.
    pub content_type: &'a str,
    /// Whether an existing object may be replaced.
    pub replaces: bool,
    /// The same in each retry, so that a write whose response was lost does not conflict with itself.
    pub invocation: &'a str,
}

impl Destination<'_> {
    fn request(&self, method: Method) -> Result<Request, Refusal> {
        on_object(method, self.bucket, self.key)
    }

    fn typed(&self, request: Request) -> Request {
        if self.content_type.is_empty() { request } else { request.header("content-type", self.content_type) }
    }

    fn conditional(&self, request: Request) -> Request {
        match self.replaces {
            true => request,
            false => request.header("if-none-match", "*").header("amz-sdk-invocation-id", self.invocation),
        }
    }
}

fn exists() -> Refusal {
    Refusal::conflict("an object has this key").with_status(StatusCode::PRECONDITION_FAILED)
}

/// Gives each refusal that the page words its own status. Only 503 is worth a retry.
fn upload_refusal(error: RemoteError) -> Refusal {
    if error.code() == Some("QuotaExceeded") {
        return Refusal::denied(error).with_status(StatusCode::PAYLOAD_TOO_LARGE);
    }
    match error.status() {
        Some(412) => exists(),
        Some(507) => Refusal::unavailable(error).with_status(StatusCode::INSUFFICIENT_STORAGE),
        _ if error.is_transient() => Refusal::unavailable(error),
        // The status 200 is that of a completion which has failed late.
        Some(200 | 403 | 404 | 409) => refusal_of(error),
        _ => Refusal::invalid(error),
    }
}

impl Objects {
    async fn write(&self, request: Request) -> Result<Answer, Refusal> {
        self.call(request).await.map_err(upload_refusal)
    }

    /// Writes a small file.
    pub async fn put(&self, to: &Destination<'_>, body: Vec<u8>) -> Result<(), Refusal> {
        let request = to.conditional(to.typed(to.request(Method::PUT)?));
        self.write(request.body_with_checksum(body)).await.map(drop)
    }

    /// Begins a multipart upload, and returns its id.
    pub async fn begin_upload(&self, to: &Destination<'_>) -> Result<String, Refusal> {
        // The completion decides. This only saves sending a large file in vain.
        if !to.replaces && self.call(to.request(Method::HEAD)?).await.is_ok() {
            return Err(exists());
        }
        let answer = self.write(to.typed(to.request(Method::POST)?).query("uploads", "")).await?;
        let result = answer.document("InitiateMultipartUploadResult").map_err(refusal_of)?;
        result.text_of("UploadId").map(str::to_owned).ok_or_else(|| Refusal::unavailable("the upload has no id"))
    }

    /// Writes a part, and returns its ETag.
    pub async fn put_part(
        &self,
        to: &Destination<'_>,
        [upload, part]: [&str; 2],
        body: Vec<u8>,
    ) -> Result<String, Refusal> {
        let request = to.request(Method::PUT)?.query("uploadId", upload).query("partNumber", part);
        let answer = self.write(request.body_with_checksum(body)).await?;
        answer.header("etag").map(str::to_owned).ok_or_else(|| Refusal::unavailable("the part has no ETag"))
    }

    /// Completes an upload. `etags` has a line for each part, from the first.
    pub async fn complete_upload(&self, to: &Destination<'_>, upload: &str, etags: &str) -> Result<(), Refusal> {
        if etags.len() > PARTS_MAX * ETAG_BYTES_MAX || etags.lines().count() > PARTS_MAX {
            return Err(Refusal::invalid(format!("an upload has at most {PARTS_MAX} parts")));
        }
        let mut document = String::from("<CompleteMultipartUpload>");
        for (index, etag) in etags.lines().enumerate() {
            document += &format!("<Part><PartNumber>{}</PartNumber><ETag>{}</ETag></Part>", index + 1, escape(etag));
        }
        document += "</CompleteMultipartUpload>";
        let request = to.conditional(to.request(Method::POST)?).query("uploadId", upload);
        self.write(request.body(document)).await.map(drop)
    }

    /// Aborts an upload, which frees its parts.
    pub async fn abort_upload(&self, to: &Destination<'_>, upload: &str) -> Result<(), Refusal> {
        self.write(to.request(Method::DELETE)?.query("uploadId", upload)).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_person_does_not_take_all_transfers_and_an_ended_one_frees_its_place() {
        let mut transfers = Transfers::default();
        let mut held: Vec<_> = (0..TRANSFERS_OF_PERSON_MAX).map(|_| transfers.admit("mai").unwrap()).collect();
        assert!(transfers.admit("mai").is_err());
        held.extend((TRANSFERS_OF_PERSON_MAX..TRANSFERS_MAX).map(|n| transfers.admit(&n.to_string()).unwrap()));
        assert!(transfers.admit("lan").is_err());
        held.pop();
        assert!(transfers.admit("lan").is_ok());
    }
}
