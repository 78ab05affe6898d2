//! Replicates one object version in its current state, and classifies the failures.

use super::allowance::SMALL_BYTES_MAX;
use super::target::{META_TIMEOUT, Target};
use plinth_client::Client;
use plinth_protocol::events::QUEUE_TEXT_BYTES_MAX;
use plinth_protocol::keys::encryption::Encryption;
use plinth_protocol::meta::{ObjectQuery, ObjectView, Query, Reply};
use plinth_protocol::object::lock::{LegalHold, RetentionMode};
use plinth_protocol::object::versions::{VersionsPage, VersionsQuery};
use plinth_protocol::replication::SOURCE_AHEAD_MS_MAX;
use plinth_protocol::replication::{
    ChangeTimes, CopyChange, CopyEntry, CopyQueue, FENCED, Lane, Origin, Peer, REPLICA_HEADER, REPLICA_SUBRESOURCE,
    Replica,
};
use plinth_protocol::{Failure, FailureKind, GroupId, HybridTime};
use plinth_remote::{Method, RemoteError, Request, date_text, encode};
use std::sync::Arc;
use tokio::time::Instant;

/// Codes that say nothing of the object: all others would get them too.
const CODES_OF_TARGET: [&str; 9] = [
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "RequestTimeTooSkewed",
    "ExpiredToken",
    "NoSuchBucket",
    "InvalidBucketState",
    "RequestTimeout",
    "SlowDown",
    "OperationAborted",
];
/// Codes after which another try of the object may succeed.
const CODES_OF_TRY: [&str; 6] =
    ["PreconditionFailed", "ConditionalRequestConflict", "NoSuchUpload", "NoSuchKey", "BadDigest", "IncompleteBody"];

/// Versions of a key that are read at a time.
const VERSIONS_AT_A_TIME: u32 = 100;

/// Why a version is not at its destination.
#[derive(Debug)]
pub(super) enum Miss {
    /// The target or this cluster is not ready. It stays pending, however long.
    Later(String),
    /// An earlier version of its key is deferred.
    Behind,
    /// It counts as a try of this version.
    Error(String),
    /// The exchange broke off, because of the link or of this version.
    Broken(String),
    /// Another try would end alike.
    Refused(String),
}

impl From<RemoteError> for Miss {
    fn from(error: RemoteError) -> Self {
        let (text, code) = (error.to_string(), error.code().unwrap_or_default());
        match (&error, error.status().unwrap_or(0)) {
            (RemoteError::Broken(_), _) => Miss::Broken(text),
            (RemoteError::Unreachable(_), _) | (_, 300..=399 | 401 | 408 | 429 | 502..) => Miss::Later(text),
            // Such as QuotaExceeded, or MinIO's XMinioAdminBucketQuotaExceeded with the status 400.
            _ if CODES_OF_TARGET.contains(&code) || code.contains("Quota") => Miss::Later(text),
            _ if code == "StaleGeneration" => Miss::Refused(FENCED.into()),
            (RemoteError::Invalid(_), _) => Miss::Refused(text),
            (_, 400..=499 | 501) if !CODES_OF_TRY.contains(&code) => Miss::Refused(text),
            _ => Miss::Error(text),
        }
    }
}

impl From<Failure> for Miss {
    fn from(failure: Failure) -> Self {
        use FailureKind::{Conflict, Corrupt, Denied, Internal, Invalid, NotFound};
        let text = format!("it can't be read here: {failure}");
        match failure.kind {
            Conflict | Corrupt | Denied | Internal | Invalid | NotFound => Miss::Error(text),
            _ => Miss::Later(text),
        }
    }
}

/// Cuts a reason to what a row takes.
pub(super) fn short(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(QUEUE_TEXT_BYTES_MAX));
    reason
}

/// A queue and the way to its destination.
pub(super) struct Route {
    pub client: Client,
    pub target: Arc<Target>,
    /// The name of this location.
    pub location: String,
    pub group: GroupId,
    pub queue: CopyQueue,
    /// Present if the destination takes replicas as such.
    pub peer: Option<Peer>,
}

impl Route {
    /// Returns the new row; none if the shard refuses, because another gateway or the bucket's owner has been there.
    pub async fn change(&self, change: CopyChange) -> Result<Option<CopyQueue>, Failure> {
        Ok(self.client.change_copies(self.group, &self.queue.name, change, Instant::now() + META_TIMEOUT).await?.ok())
    }

    /// Returns the next versions of a key, newest first, and perhaps some of other keys after them.
    pub async fn versions(&self, key: &str, before: Option<HybridTime>, is_far: bool) -> Result<VersionsPage, Failure> {
        let (bucket, prefix, after) = (self.queue.name.bucket, key.to_owned(), before.map(|_| key.to_owned()));
        let (delimiter, after_version, limit) = (None, None, if is_far { VERSIONS_AT_A_TIME } else { 1 });
        let query = VersionsQuery { bucket, prefix, delimiter, after, after_version, after_modified: before, limit };
        self.client.versions(query).await
    }

    /// Returns whether a version of a key that is older than `modified`, and was queued by `since`, is deferred.
    async fn is_behind(&self, key: &str, modified: HybridTime, since: HybridTime) -> Result<bool, Failure> {
        let mut before = modified;
        loop {
            // Mostly the first one tells.
            let page = self.versions(key, Some(before), before != modified).await?;
            for entry in &page.entries {
                match entry.row.replicated.as_ref().and_then(|all| all.copy(&self.queue.name.destination)) {
                    _ if entry.key != key => return Ok(false),
                    Some(copy) if copy.stored.is_some() => return Ok(false),
                    Some(copy) if copy.lane == Lane::Deferred && copy.since <= since => return Ok(true),
                    _ => before = entry.row.modified,
                }
            }
            if !page.more || page.entries.is_empty() {
                return Ok(false);
            }
        }
    }

    /// Sends a version. Returns its id at the destination if that is another, and nothing if the version is gone.
    ///
    /// `is_clear` says that no earlier version of its key is deferred, and is set once that is known. `changed` is set to
    /// the times of the tags and the lock that are sent, also if the destination refuses them.
    pub async fn send(
        &self,
        lane: Lane,
        entry: &CopyEntry,
        is_clear: &mut bool,
        changed: &mut ChangeTimes,
    ) -> Result<Option<String>, Miss> {
        if self.peer.as_ref().is_some_and(|peer| peer.generation > entry.generation) {
            return Err(Miss::Refused(FENCED.into()));
        }
        let _room = self.target.allowance.enter(entry.size_bytes, lane == Lane::Deferred).await;
        let (bucket, key) = (self.queue.name.bucket, entry.key.clone());
        let query = Query::Object(ObjectQuery { bucket, key, body: true, version: Some(entry.version) });
        let view = match self.client.query(self.group, query, Instant::now() + META_TIMEOUT).await? {
            Reply::Object(view) => view,
            Reply::Marker(row) => ObjectView { row, body: None },
            _ => return Ok(None),
        };
        if view.row.encryption == Some(Encryption::Customer) {
            return Err(Miss::Refused("an object of SSE-C can't be replicated: only its owner has the key".into()));
        }
        let known = view.row.replicated.as_deref().cloned().unwrap_or_default();
        // A round may have read the entry while it was under way.
        let Some(copy) = known.copy(&self.queue.name.destination).filter(|copy| copy.lane == lane) else {
            return Ok(None);
        };
        let stored = copy.stored.clone();
        if stored.is_none() && !*is_clear {
            if self.is_behind(&entry.key, view.row.modified, copy.since).await? {
                return Err(Miss::Behind);
            }
            *is_clear = true;
        }
        *changed = known.changed;
        let is_replica = known.origin.is_some();
        let replica = Replica {
            version: view.row.replica_id(),
            origin: known.origin.unwrap_or(Origin { time: view.row.modified, location: self.location.clone() }),
            generation: entry.generation,
            changed: known.changed,
            here: String::new(),
            bypass: false,
            announces: false,
            is_from_outside: false,
            offset_ms: None,
        };
        let lane = entry.from.unwrap_or(lane);
        let transfer = Transfer { route: self, key: &entry.key, view, replica, lane, is_replica };
        let sent = match stored {
            stored if self.peer.is_none() || stored.as_ref().is_some_and(|id| !id.is_empty()) => {
                transfer.as_plain_write(stored.filter(|id| !id.is_empty())).await
            }
            stored => transfer.as_replica(stored.is_some()).await,
        };
        match sent {
            // A key that was revoked or has expired since the turn began is refused just as one object may be.
            Err(Miss::Broken(reason) | Miss::Refused(reason))
                if self.target.probe(&self.queue.name.destination.bucket).await.is_err() =>
            {
                Err(Miss::Later(reason))
            }
            sent => sent.map(Some),
        }
    }
}

/// One version on its way.
pub(super) struct Transfer<'a> {
    pub route: &'a Route,
    pub key: &'a str,
    pub view: ObjectView,
    pub replica: Replica,
    /// The lane into which it was queued.
    pub lane: Lane,
    /// It has come from another location.
    pub is_replica: bool,
}

impl Transfer<'_> {
    /// Begins a request for its key at the destination.
    pub fn request(&self, method: Method) -> Request {
        Request::new(method, &self.route.queue.name.destination.bucket, self.key)
    }

    /// Returns the headers that name its tags and its lock. A retention that has ended is left out.
    pub fn properties(&self) -> Vec<(String, String)> {
        let tags: Vec<String> =
            self.view.row.tags.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value))).collect();
        let mut headers = Vec::from_iter((!tags.is_empty()).then(|| ("x-amz-tagging", tags.join("&"))));
        if let Some((mode, until)) = self.retention() {
            headers.extend([("x-amz-object-lock-mode", mode.into()), ("x-amz-object-lock-retain-until-date", until)]);
        }
        headers.extend(self.legal_hold().map(|hold| ("x-amz-object-lock-legal-hold", hold.into())));
        headers.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns the mode and the end of its retention, as S3 writes them.
    pub fn retention(&self) -> Option<(&'static str, String)> {
        let now_ms =
            self.route.client.group_date_ms(self.route.group).min(self.route.client.voters_wall_ms()).unwrap_or(0);
        let retention = self.view.row.lock.as_ref()?.retention.filter(|retention| retention.until_ms > now_ms)?;
        let mode = if retention.mode == RetentionMode::Compliance { "COMPLIANCE" } else { "GOVERNANCE" };
        Some((mode, date_text(retention.until_ms)))
    }

    /// Returns its legal hold likewise.
    pub fn legal_hold(&self) -> Option<&'static str> {
        Some(if self.view.row.lock.as_ref()?.legal_hold? == LegalHold::On { "ON" } else { "OFF" })
    }

    /// Returns whether it is a change of a replica, which does not take the replica along. A standby site gets every version.
    fn is_only_a_change(&self) -> bool {
        self.is_replica && self.lane == Lane::New && !self.route.queue.name.destination.is_site()
    }

    /// Returns whether a resync offers it to the other site again, although it is in a pack that is lost.
    ///
    /// The standby would drop a damaged replica, which may be the only copy that can still be saved. A shard keeps lost stripes
    /// out of a resync, but it does not know the state of a pack.
    async fn is_resync_of_lost_member(&self) -> Result<bool, Failure> {
        let name = &self.route.queue.name;
        let is_packed = self.view.body.as_ref().is_some_and(|body| body.body.member().is_some());
        let is_unchanged = self.replica.changed == ChangeTimes::default();
        if !(is_packed && is_unchanged && self.lane == Lane::Old && name.destination.is_site()) {
            return Ok(false);
        }
        Ok(self.route.client.lost_entry(name.bucket, self.key, self.view.row.version_id()).await?.is_some())
    }

    /// Sends it to a cluster that keeps its id and its time.
    async fn as_replica(&self, is_stored: bool) -> Result<String, Miss> {
        let client = &self.route.client;
        let ChangeTimes { tags, retention, legal_hold } = self.replica.changed;
        let latest = [tags, retention, legal_hold].into_iter().flatten().fold(self.replica.origin.time, Ord::max);
        // The destination would refuse it for good, but a correction of this cluster's time gives it its true date.
        if client.calendar().date(latest) > client.now().after(SOURCE_AHEAD_MS_MAX) {
            return Err(Miss::Later("its date is ahead of this gateway's clock; see plinth explain M120".into()));
        }
        let remote = &self.route.target.remote;
        let named = self.route.client.calendar().as_dated(&self.replica).to_string();
        let ended = |result: Result<(), RemoteError>| match result {
            // Whoever has deleted it there has meant it.
            Err(error) if error.code() != Some("VersionDeleted") => Err(error.into()),
            _ => Ok(String::new()),
        };
        if self.view.row.marker {
            return ended(remote.call_once(self.request(Method::DELETE).header(REPLICA_HEADER, named)).await.map(drop));
        }
        if is_stored && self.is_resync_of_lost_member().await? {
            return Ok(String::new());
        }
        // Asking costs less than sending bytes that may be there.
        let is_dear = self.view.row.size_bytes > SMALL_BYTES_MAX || self.view.row.upload.is_some();
        if is_stored || self.is_replica || is_dear {
            let update = self.request(Method::PUT).query(REPLICA_SUBRESOURCE, "").header(REPLICA_HEADER, &named);
            let update =
                self.properties().into_iter().fold(update, |update, (name, value)| update.header(&name, value));
            match remote.call_once(update).await {
                Err(error) if error.code() == Some("NoSuchVersion") && self.is_only_a_change() => {
                    return Ok(String::new());
                }
                Err(error) if error.code() == Some("NoSuchVersion") => {}
                answer => return ended(answer.map(drop)),
            }
        }
        ended(self.upload(vec![(REPLICA_HEADER.into(), named)], None).await?.map(drop))
    }
}
