//! Replicates a version by ordinary S3 writes, to an endpoint without Plinth's support for replicas: any S3 endpoint,
//! or a cluster below feature level 8.
//!
//! On such an endpoint every write becomes the latest version. So each object names its source version in its metadata.
//! A write is conditional on the object that was seen there before, is read back, and is not made if a newer version is
//! already there.

use super::transfer::{Miss, Transfer};
use super::upload::with_document;
use plinth_protocol::HybridTime;
use plinth_protocol::replication::{Lane, REMOTE_ID_BYTES_MAX};
use plinth_remote::{Answer, Method, RemoteError, Request, xml};
use std::sync::atomic::Ordering;

/// Has `TIME.VERSION` of the source.
const SOURCE_HEADER: &str = "x-amz-meta-plinth-source";
const VERSION_HEADER: &str = "x-amz-version-id";

const OVERTAKEN: &str = "the destination has a newer version, and can't put an older one behind it";
const ESCAPES: &str = "an endpoint that resolves the dots and slashes of the key would leave the bucket";
const ALIASES: &str =
    "the destination may store the key under another one: it has an empty segment, `.`, `..` or __XLDIR__";
/// The id of an object that has no version at its destination.
const NULL: &str = "null";

/// Returns whether a key still names an object of its bucket where it is taken for the path of a file. The accounts of a
/// target share one access key, so only the path keeps them apart.
fn stays_in_bucket(key: &str) -> bool {
    let depth = key.split(['/', '\\']).try_fold(0usize, |depth, segment| match segment {
        ".." => depth.checked_sub(1),
        "" | "." => Some(depth),
        _ => Some(depth + 1),
    });
    depth.is_some_and(|depth| depth > 0)
}

/// Returns whether a key stays the same where it is taken for the path of a file. MinIO stores `/a` as `a`, and `a/` as
/// `a__XLDIR__`. Reading the object back does not reveal that, since the read is mapped too.
fn has_no_alias(key: &str) -> bool {
    let mut segments = key.strip_suffix('/').unwrap_or(key).split('/');
    segments.all(|segment| !matches!(segment, "" | "." | "..") && !segment.ends_with("__XLDIR__"))
}

/// Returns nothing for what does not exist.
fn found(answer: Result<Answer, RemoteError>) -> Result<Option<Answer>, RemoteError> {
    match answer {
        Err(error) if error.status() == Some(404) => Ok(None),
        answer => answer.map(Some),
    }
}

impl Transfer<'_> {
    fn source(&self) -> String {
        format!("{}.{}", self.replica.origin.time.0, self.replica.version)
    }

    /// Returns the version that an answer names. MinIO keeps no versions of keys that end in a slash.
    fn id_of(&self, answer: &Answer) -> Result<String, Miss> {
        let id = answer.header(VERSION_HEADER).filter(|id| (1..=REMOTE_ID_BYTES_MAX).contains(&id.len()));
        let id = id.or(self.key.ends_with('/').then_some(NULL));
        id.map(str::to_owned).ok_or_else(|| Miss::Error("the destination has named no version".into()))
    }

    async fn ask(&self, request: Request) -> Result<Answer, RemoteError> {
        self.route.target.remote.call_once(request).await
    }

    /// Writes it, or changes the version that it has there. Returns the id of that.
    pub(super) async fn as_plain_write(&self, stored: Option<String>) -> Result<String, Miss> {
        if !stays_in_bucket(self.key) {
            return Err(Miss::Refused(ESCAPES.into()));
        }
        if !has_no_alias(self.key) && !self.route.target.keeps_keys.load(Ordering::Relaxed) {
            return Err(Miss::Refused(ALIASES.into()));
        }
        let was_there = stored.is_some();
        if let Some(id) = stored
            && self.has_own(&id).await?
        {
            return self.change(&id).await.map(|()| id);
        }
        // A change of a replica does not take the replica along: newer versions may be there.
        if self.is_replica && self.lane == Lane::New {
            return Ok(String::new());
        }
        let current = match self.ask(self.request(Method::HEAD)).await {
            // Another marker would change nothing.
            Err(error) if self.view.row.marker && error.header("x-amz-delete-marker") == Some("true") => {
                return Ok(error
                    .header(VERSION_HEADER)
                    .filter(|id| id.len() <= REMOTE_ID_BYTES_MAX)
                    .unwrap_or(NULL)
                    .into());
            }
            answer => found(answer)?,
        };
        let source = current.as_ref().and_then(|current| current.header(SOURCE_HEADER));
        if let Some(own) = current.as_ref().filter(|_| source == Some(&self.source())) {
            // An earlier try has arrived.
            let id = self.verify(&self.id_of(own)?).await?;
            return self.change(&id).await.map(|()| id);
        }
        let time = source.and_then(|source| source.split('.').next()?.parse().ok()).map(HybridTime);
        // Its writers choose that metadata, so it counts only as far as this key has such a version.
        // One that was there may have expired behind a newer version or a delete marker.
        let may_be_overtaken = time > Some(self.replica.origin.time) || self.lane == Lane::Old || was_there;
        if may_be_overtaken && self.is_overtaken(source).await? {
            return Err(Miss::Refused(OVERTAKEN.into()));
        }
        let condition = match current.as_ref().and_then(|current| current.header("etag")) {
            Some(etag) => ("if-match", etag.to_owned()),
            None => ("if-none-match", "*".to_owned()),
        };
        if !self.view.row.marker {
            let written = self.upload(vec![(SOURCE_HEADER.into(), self.source())], Some(condition)).await??;
            return self.verify(&self.id_of(&written)?).await;
        }
        let delete = self.request(Method::DELETE);
        let deleted =
            self.ask(if current.is_some() { delete.header(condition.0, condition.1) } else { delete }).await?;
        match found(self.ask(self.request(Method::HEAD)).await)? {
            None => Ok(self.id_of(&deleted).unwrap_or_else(|_| NULL.into())),
            Some(_) => Err(Miss::Error("the destination still has the object after its delete".into())),
        }
    }

    /// Returns whether the key has an object or a delete marker of this id there.
    async fn has_version(&self, id: &str) -> Result<bool, RemoteError> {
        match self.ask(self.request(Method::HEAD).query("versionId", id)).await {
            Err(error) if error.status() == Some(405) => Ok(true),
            answer => found(answer).map(|answer| answer.is_some()),
        }
    }

    /// Returns whether this version is there under the id. Each write of a key without versions takes the id `null` over.
    async fn has_own(&self, id: &str) -> Result<bool, RemoteError> {
        if id != NULL || self.view.row.marker {
            return self.has_version(id).await;
        }
        let head = found(self.ask(self.request(Method::HEAD).query("versionId", id)).await)?;
        Ok(head.is_some_and(|head| head.header(SOURCE_HEADER) == Some(&self.source())))
    }

    /// Returns whether a newer version of the key is known to be there, or is the one that `current` names.
    async fn is_overtaken(&self, current: Option<&str>) -> Result<bool, Miss> {
        let name = &self.route.queue.name;
        let mut before = None;
        loop {
            let page = self.route.versions(self.key, before, true).await?;
            for entry in &page.entries {
                if entry.key != self.key || entry.row.modified <= self.view.row.modified {
                    return Ok(false);
                }
                let copy = entry.row.replicated.as_ref().and_then(|all| all.copy(&name.destination));
                let is_current = current.is_some_and(|source| source.ends_with(&entry.row.version_id().to_string()));
                let is_there = match copy.and_then(|copy| copy.stored.as_deref()) {
                    Some("") => true,
                    // The destination may have expired a marker that hid nothing any more.
                    Some(_) if entry.row.marker => true,
                    Some(id) => self.has_version(id).await?,
                    None => false,
                };
                if is_current || is_there {
                    return Ok(true);
                }
            }
            let Some(last) = page.entries.last().filter(|_| page.more) else { return Ok(false) };
            before = Some(last.row.modified);
        }
    }

    /// Reads the head of what was written.
    async fn verify(&self, id: &str) -> Result<String, Miss> {
        let (row, head) = (&self.view.row, self.ask(self.request(Method::HEAD).query("versionId", id)).await?);
        // An endpoint that encrypts may have other ETags.
        let has_md5 = head.header("x-amz-server-side-encryption").is_none() && row.upload.is_none();
        let is_same = head.header("content-length") == Some(&row.size_bytes.to_string())
            && head.header(SOURCE_HEADER) == Some(&self.source())
            && (!has_md5 || head.header("etag").map(|etag| etag.trim_matches('"')) == Some(&row.etag.to_string()));
        if is_same { Ok(id.into()) } else { Err(Miss::Refused("the destination has stored something else".into())) }
    }

    /// Sends those of its tags, retention and legal hold that have ever been changed.
    async fn change(&self, id: &str) -> Result<(), Miss> {
        let put = |name: &str, document: String| {
            with_document(self.request(Method::PUT).query(name, "").query("versionId", id), document)
        };
        let changed = self.replica.changed;
        if changed.tags.is_some() {
            let tag = |(key, value): &(String, String)| {
                format!("<Tag><Key>{}</Key><Value>{}</Value></Tag>", xml::escape(key), xml::escape(value))
            };
            let tags: String = self.view.row.tags.iter().map(tag).collect();
            self.ask(put("tagging", format!("<Tagging><TagSet>{tags}</TagSet></Tagging>"))).await?;
        }
        if let Some(hold) = changed.legal_hold.and(self.legal_hold()) {
            self.ask(put("legal-hold", format!("<LegalHold><Status>{hold}</Status></LegalHold>"))).await?;
        }
        if changed.retention.is_some() {
            let named = |(mode, until)| format!("<Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate>");
            let document = format!("<Retention>{}</Retention>", self.retention().map(named).unwrap_or_default());
            match self.ask(put("retention", document.clone())).await {
                Err(error) if error.status() == Some(403) => {
                    self.ask(put("retention", document).header("x-amz-bypass-governance-retention", "true")).await?
                }
                answer => answer?,
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_leads_to_another_bucket_or_to_the_bucket_itself() {
        assert!(["a", "a/", "/a", "a/../b", "a//./b", "...", "..a", "%2e%2e/a"].into_iter().all(stays_in_bucket));
        assert!(!["../b/a", "a/../../b/a", "//../b/a", "..\\b\\a", "a/..", ".", "/"].into_iter().any(stays_in_bucket));
    }

    #[test]
    fn keys_that_a_file_system_would_rewrite_have_aliases() {
        assert!(["a", "a/", "a/b/", "...", "a./.b", "a\\b"].into_iter().all(has_no_alias));
        assert!(!["/a", "a//b", "a//", "./a", "a/../b", "a/.", "a__XLDIR__"].into_iter().any(has_no_alias));
    }
}
