//! S3 requests on objects that need no shadow history: reading all versions of a key, and removing everything.

use crate::s3::{Answer, Request, element, in_query};
use crate::shadow::key::Content;
use crate::site::Site;
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many requests a bulk reader or writer has in flight.
pub(crate) const REQUESTS_AT_ONCE: usize = 12;
/// How often a request is sent while the cluster does not answer, and the pause between two tries.
const TRIES_MAX: usize = 30;
const TRY_PAUSE: Duration = Duration::from_secs(1);

/// One GET in so many is followed by one of a range.
const RANGE_ONE_IN: u64 = 6;

/// A version or a delete marker as a client has read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seen {
    /// None unless it was read by its id.
    pub(crate) id: Option<String>,
    pub(crate) content: Option<Content>,
    pub(crate) is_held: bool,
}

/// An entry of a listing of versions.
#[derive(Debug, Clone)]
pub(crate) struct Listed {
    pub(crate) key: String,
    pub(crate) id: String,
    pub(crate) is_marker: bool,
}

impl Site {
    /// Sends a request until it is done or refused.
    pub(crate) async fn s3_insisting(&self, request: &Request) -> Answer {
        for _ in 1..TRIES_MAX {
            let answer = self.s3(request).await;
            if answer.is_done() || (400..500).contains(&answer.status) {
                return answer;
            }
            tokio::time::sleep(TRY_PAUSE).await;
        }
        self.s3(request).await
    }

    /// Waits until the gateway knows the access key, which was just created or restored.
    pub(crate) async fn await_access(&self) {
        for _ in 0..TRIES_MAX {
            if self.s3(&Request::new("GET", "/")).await.is_done() {
                return;
            }
            tokio::time::sleep(TRY_PAUSE).await;
        }
    }

    /// Returns the versions of the keys with a prefix, in the order of the listing.
    pub(crate) async fn list_versions(&self, bucket: &str, prefix: &str) -> Result<Vec<Listed>, Answer> {
        let answer = self.s3(&Request::new("GET", format!("/{bucket}?versions&prefix={}", in_query(prefix)))).await;
        if answer.status != 200 {
            return Err(answer);
        }
        let text = answer.text().replace("<DeleteMarker>", "<Version><Marker/>");
        let listed = text.split("<Version>").skip(1).map(|entry| Listed {
            key: element(entry, "Key").unwrap_or_default().into(),
            id: element(entry, "VersionId").unwrap_or_default().into(),
            is_marker: entry.starts_with("<Marker/>"),
        });
        Ok(listed.collect())
    }

    /// Returns the keys that have a version or a delete marker.
    pub(crate) async fn list_keys(&self, bucket: &str) -> Result<Vec<String>, Answer> {
        let mut keys = Vec::from_iter(self.list_versions(bucket, "").await?.into_iter().map(|listed| listed.key));
        keys.dedup();
        Ok(keys)
    }

    /// Returns the keys that have a current object, each with its size.
    pub(crate) async fn list_objects(&self, bucket: &str) -> Result<BTreeMap<String, u64>, Answer> {
        let answer = self.s3(&Request::new("GET", format!("/{bucket}?list-type=2"))).await;
        let object = |entry| Some((element(entry, "Key")?.to_owned(), element(entry, "Size")?.parse().ok()?));
        let objects = answer.text().split("<Contents>").skip(1).filter_map(object).collect();
        if answer.status == 200 { Ok(objects) } else { Err(answer) }
    }

    /// Gets an object, and checks its attributes. Sometimes it also gets a range, which must have the same bytes.
    async fn get(&self, bucket: &str, key: &str, query: &str) -> Answer {
        let request = Request::new("GET", format!("/{bucket}/{key}{query}")).with_customer_key(key);
        let answer = self.s3(&request.clone().header("x-amz-checksum-mode", "ENABLED")).await;
        if !answer.has_object() {
            return answer;
        }
        if let Some(flaw) = self.attributes.borrow().flaw(key, &answer, Content::of(&answer.body)) {
            return Answer::flawed(&flaw);
        }
        if self.dice.one_in(RANGE_ONE_IN) && !answer.body.is_empty() {
            let first = self.dice.below(answer.body.len() as u64);
            let last = self.dice.within(first..answer.body.len() as u64);
            let request = request.header("range", format!("bytes={first}-{last}"));
            let part = self.s3(&request.header("if-match", answer.header("etag").unwrap_or_default())).await;
            if part.status == 206 && part.body != answer.body[first as usize..=last as usize] {
                return Answer::flawed(&format!("the range {first}-{last} has other bytes than the object"));
            }
        }
        answer
    }

    /// Reads the current object of a key, or all its versions, the oldest first. Fails with the answer that was no data.
    pub(crate) async fn fetch(&self, bucket: &str, key: &str, all_versions: bool) -> Result<Vec<Seen>, Answer> {
        if !all_versions {
            let answer = self.get(bucket, key, "").await;
            return match answer.status {
                200 if answer.has_object() => {
                    Ok(vec![Seen { id: None, content: Some(Content::of(&answer.body)), is_held: false }])
                }
                404 if answer.text().contains("NoSuchKey") => Ok(Vec::new()),
                _ => Err(answer),
            };
        }
        let mut versions = Vec::new();
        for Listed { id, is_marker, .. } in
            self.list_versions(bucket, key).await?.into_iter().rev().filter(|it| it.key == key)
        {
            let mut seen = Seen { id: Some(id.clone()), content: None, is_held: false };
            if !is_marker {
                let answer = self.get(bucket, key, &format!("?versionId={id}")).await;
                if !answer.has_object() {
                    return Err(answer);
                }
                seen.content = Some(Content::of(&answer.body));
                seen.is_held = answer.header("x-amz-object-lock-legal-hold") == Some("ON");
            }
            versions.push(seen);
        }
        Ok(versions)
    }

    /// Tries once to remove every version and upload of the keys that `is_meant` names, whatever their locks. Returns the
    /// first answer that refused.
    pub(crate) async fn wipe(&self, bucket: &str, is_meant: impl Fn(&str) -> bool) -> Result<(), Answer> {
        let uploads = self.s3(&Request::new("GET", format!("/{bucket}?uploads"))).await;
        for upload in uploads.text().split("<Upload>").skip(1) {
            let [key, id] = ["Key", "UploadId"].map(|name| element(upload, name).unwrap_or_default());
            if is_meant(key) {
                self.s3(&Request::new("DELETE", format!("/{bucket}/{key}?uploadId={id}"))).await;
            }
        }
        let remove = async |Listed { key, id, .. }: Listed| {
            let delete = Request::new("DELETE", format!("/{bucket}/{key}?versionId={id}"));
            let delete = delete.header("x-amz-bypass-governance-retention", true);
            let answer = self.s3(&delete).await;
            if answer.status != 403 {
                return answer;
            }
            self.s3(&hold_request(bucket, &key, &id, false)).await;
            self.s3(&delete).await
        };
        let listed = self.list_versions(bucket, "").await?.into_iter().filter(|listed| is_meant(&listed.key));
        let answers: Vec<Answer> = stream::iter(listed).map(remove).buffer_unordered(REQUESTS_AT_ONCE).collect().await;
        answers.into_iter().find(|answer| !answer.is_done()).map_or(Ok(()), Err)
    }
}

/// Returns the request that places or ends a legal hold.
pub(crate) fn hold_request(bucket: &str, key: &str, id: &str, is_held: bool) -> Request {
    let body = format!("<LegalHold><Status>{}</Status></LegalHold>", if is_held { "ON" } else { "OFF" });
    Request::new("PUT", format!("/{bucket}/{key}?legal-hold&versionId={id}")).body(body).with_md5()
}
