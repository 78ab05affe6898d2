//! Storage for a backup repository's files in a bucket of any S3 endpoint. Files are read by version id, so neither a
//! delete marker nor an overwrite hides them.

use super::error::{Damage, RepositoryError, Result};
use super::limits::PACKS_MAX;
use super::target::{Removal, Stored, Target};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_remote::{Answer, Method, Remote, RemoteError, Request, date_text, decode, parse_date};
use std::ops::Range;

/// Files of one listing.
const LISTED_MAX: usize = PACKS_MAX as usize;
/// Pages of one listing, of which some may hold nothing but delete markers.
const PAGES_MAX: usize = 40_000;

/// The names below a prefix of a bucket.
#[derive(Clone)]
pub struct Bucket {
    remote: Remote,
    bucket: String,
    prefix: String,
}

/// The parameters with which a listing goes on.
type Markers = Vec<(&'static str, String)>;

impl Bucket {
    /// Names a bucket, which must exist, and a prefix, which may be empty.
    pub fn new(remote: Remote, bucket: &str, prefix: &str) -> Self {
        let slash = if prefix.is_empty() || prefix.ends_with('/') { "" } else { "/" };
        Bucket { remote, bucket: bucket.into(), prefix: format!("{prefix}{slash}") }
    }

    fn request(&self, method: Method, name: &str, version: Option<&str>) -> Request {
        let request = Request::new(method, &self.bucket, &format!("{}{name}", self.prefix));
        version.into_iter().fold(request, |request, version| request.query("versionId", version))
    }

    /// Sends a request. A denial says which request it was, since S3 does not say which permission is missing.
    async fn call(&self, request: Request) -> Result<Answer, RemoteError> {
        let kind = request.kind();
        self.remote.call(request).await.map_err(|mut error| {
            if let RemoteError::Refused { code, message, .. } = &mut error
                && code == "AccessDenied"
            {
                *message +=
                    &format!(" (the request was {kind}; the manual lists the permissions of a repository's key)");
            }
            error
        })
    }

    fn about(&self, method: Method, file: &Stored) -> Request {
        self.request(method, &file.name, file.version.as_deref())
    }

    /// Adds a page to a listing. Returns how it goes on, if it does.
    async fn page(
        &self,
        prefix: &str,
        has_versions: bool,
        markers: Markers,
        files: &mut Vec<Stored>,
    ) -> Result<Option<Markers>, RemoteError> {
        let (kind, root, item) = match has_versions {
            true => (("versions", ""), "ListVersionsResult", "Version"),
            false => (("list-type", "2"), "ListBucketResult", "Contents"),
        };
        let request = Request::new(Method::GET, &self.bucket, "").query(kind.0, kind.1).query("encoding-type", "url");
        let request = request.query("prefix", format!("{}{prefix}", self.prefix));
        let request = markers.iter().fold(request, |request, (name, value)| request.query(name, value));
        let page = self.call(request).await?.document(root)?;
        let is_encoded = page.text_of("EncodingType") == Some("url");
        let key = |text: &str| if is_encoded { decode(text) } else { text.to_owned() };
        let malformed = || RemoteError::Malformed("a listing lacks a name, a size or a marker".into());
        for item in page.all(item) {
            let name = item.text_of("Key").and_then(|text| Some(key(text).strip_prefix(&self.prefix)?.to_owned()));
            let name = name.filter(|name| name.starts_with(prefix)).ok_or_else(malformed)?;
            let bytes = item.text_of("Size").and_then(|size| size.parse().ok()).ok_or_else(malformed)?;
            files.push(Stored { name, version: item.text_of("VersionId").map(Into::into), bytes });
        }
        if page.text_of("IsTruncated") != Some("true") {
            return Ok(None);
        }
        let text = |name| page.text_of(name).filter(|text| !text.is_empty());
        let next = [
            ("key-marker", text("NextKeyMarker").map(|sent| key_marker(sent, key(sent), &self.prefix))),
            ("version-id-marker", text("NextVersionIdMarker").map(Into::into)),
            ("continuation-token", text("NextContinuationToken").map(Into::into)),
        ];
        let next: Markers = next.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        if next.is_empty() || next == markers { Err(malformed()) } else { Ok(Some(next)) }
    }

    /// Returns whether a version's retention is in compliance mode, and when it ends.
    async fn retention(&self, file: &Stored) -> Result<Option<(bool, u64)>> {
        match self.call(self.about(Method::GET, file).query("retention", "")).await {
            Ok(answer) => {
                let retention = answer.document("Retention")?;
                let until_ms = retention.text_of("RetainUntilDate").and_then(parse_date);
                Ok(until_ms.map(|until_ms| (retention.text_of("Mode") == Some("COMPLIANCE"), until_ms)))
            }
            Err(error) if error.code() == Some("NoSuchObjectLockConfiguration") => Ok(None),
            Err(error) => Err(about_file(file, error)),
        }
    }
}

/// Returns the key that a page's marker names. Ceph RGW sends the marker raw, also on a page whose keys are encoded.
fn key_marker(sent: &str, decoded: String, prefix: &str) -> String {
    if decoded.starts_with(prefix) { decoded } else { sent.to_owned() }
}

fn about_file(file: &Stored, error: RemoteError) -> RepositoryError {
    match error.code() {
        Some("NoSuchKey" | "NoSuchVersion") => Damage::Missing.of(&file.name),
        Some("InvalidRange") => Damage::Truncated.of(&file.name),
        _ => error.into(),
    }
}

impl Target for Bucket {
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes, lock_ms: Option<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let mut request = self.request(Method::PUT, name, None).header("if-none-match", "*");
            if let Some(until_ms) = lock_ms {
                request = request.header("x-amz-object-lock-mode", "COMPLIANCE");
                request = request.header("x-amz-object-lock-retain-until-date", date_text(until_ms));
            }
            match self.call(request.body_with_checksum(bytes)).await {
                Ok(_) => Ok(true),
                Err(error) if error.status() == Some(412) => Ok(false),
                Err(error) => Err(error.into()),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Stored>>> {
        Box::pin(async move {
            let (mut files, mut markers, mut has_versions) = (Vec::new(), Markers::new(), true);
            for page in 0..PAGES_MAX {
                match self.page(prefix, has_versions, std::mem::take(&mut markers), &mut files).await {
                    Ok(Some(_)) if files.len() > LISTED_MAX => break,
                    Ok(Some(next)) => markers = next,
                    Ok(None) => {
                        // S3 lists the newest version first.
                        files.reverse();
                        return Ok(files);
                    }
                    Err(error) if page == 0 && error.status() == Some(501) => has_versions = false,
                    Err(error) => return Err(error.into()),
                }
            }
            Err(RepositoryError::LongListing(prefix.into()))
        })
    }

    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<Stored>>> {
        Box::pin(async move {
            let described = self.call(self.request(Method::HEAD, name, None)).await.ok().and_then(|answer| {
                let bytes = answer.header("content-length")?.parse().ok()?;
                Some(Stored { name: name.into(), version: answer.header("x-amz-version-id").map(Into::into), bytes })
            });
            match described {
                Some(file) => Ok(vec![file]),
                // A delete marker may hide it, or the key may read only by version.
                None => self.list(name).await,
            }
        })
    }

    fn read<'a>(&'a self, file: &'a Stored, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let bytes = (range.end - range.start) as usize;
            let request =
                self.about(Method::GET, file).header("range", format!("bytes={}-{}", range.start, range.end - 1));
            let answer = self.call(request.answer_bytes_max(bytes)).await;
            let body = answer.map_err(|error| about_file(file, error))?.body;
            if body.len() == bytes { Ok(body) } else { Err(Damage::Truncated.of(&file.name)) }
        })
    }

    fn remove<'a>(&'a self, file: &'a Stored) -> BoxFuture<'a, Result<Removal>> {
        Box::pin(async move {
            match self.call(self.about(Method::DELETE, file)).await {
                Ok(_) => Ok(Removal::Gone),
                Err(error) if matches!(error.code(), Some("NoSuchKey" | "NoSuchVersion")) => Ok(Removal::Gone),
                Err(error) if matches!(error.status(), Some(400 | 403)) => match self.retention(file).await {
                    Ok(Some((_, until_ms))) => Ok(Removal::Locked(until_ms)),
                    _ => Err(error.into()),
                },
                Err(error) => Err(error.into()),
            }
        })
    }

    fn lock<'a>(&'a self, file: &'a Stored, until_ms: u64) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let suffices = |retention| matches!(retention, Some((true, has_ms)) if has_ms >= until_ms);
            let retention = self.retention(file).await?;
            if suffices(retention) {
                return Ok(());
            }
            let date = date_text(retention.map_or(0, |(_, has_ms)| has_ms).max(until_ms));
            let document =
                format!("<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{date}</RetainUntilDate></Retention>");
            let request = self.about(Method::PUT, file).query("retention", "").body_with_checksum(document);
            let Err(error) = self.call(request).await else { return Ok(()) };
            // Another process may have extended it further.
            if suffices(self.retention(file).await?) { Ok(()) } else { Err(about_file(file, error)) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_names_the_same_file_whether_it_is_raw_or_encoded() {
        for prefix in ["", "plain/", "a+b/", "11%3A39/", "Hà Nội/"] {
            let key = format!("{prefix}packs/00ff");
            for sent in [key.clone(), plinth_remote::encode(&key)] {
                assert_eq!(key_marker(&sent, decode(&sent), prefix), key);
            }
        }
    }
}
