//! Asks for audit records and checkpoints, and keeps the trail's segments in their bucket.
//!
//! A segment's key is `CLUSTER/STREAM/FIRST-LAST.jsonl.zst`, with numbers of 20 digits.

pub mod latest;
pub mod reader;

use crate::client::{Client, unexpected};
use bytes::Bytes;
use plinth_protocol::audit::*;
use plinth_protocol::bucket::{BucketChange, Versioning};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::*;
use plinth_protocol::object::BucketRow;
use plinth_protocol::object::lock::{DefaultRetention, LockRule, RetentionMode};
use plinth_protocol::object::versions::{VersionEntry, VersionsQuery};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, Method, NodeId, VersionId};
use plinth_transport::{Call, Reply as CallReply};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long one question or commit may take.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a segment in one reply.
const READ_BYTES_MAX: u64 = 4 << 20;

fn deadline() -> Instant {
    Instant::now() + AUDIT_TIMEOUT
}

impl Client {
    /// Returns the streams that have a checkpoint.
    pub async fn audit_streams(&self) -> Result<Vec<StreamRow>, Failure> {
        match self.query(GROUP_SYSTEM, Query::AuditStreams, deadline()).await? {
            Reply::AuditStreams(rows) => Ok(rows),
            _ => Err(unexpected("AuditStreams")),
        }
    }

    /// Returns the lines of the checkpoints of a stream that no segment has yet.
    pub async fn checkpoints(&self, stream: &str) -> Result<String, Failure> {
        let (mut after, mut lines) = (StreamPlace { stream: stream.into(), number: 0 }, String::new());
        loop {
            let Reply::Checkpoints(page) =
                self.query(GROUP_SYSTEM, Query::Checkpoints(after.clone()), deadline()).await?
            else {
                return Err(unexpected("Checkpoints"));
            };
            lines.extend(page.iter().flat_map(|checkpoint| [&*checkpoint.line, "\n"]));
            let Some(last) = page.last() else { return Ok(lines) };
            after.number = last.head.number;
        }
    }

    /// Commits a command of the audit trail in the system group.
    pub async fn change_audit(&self, command: AuditCommand) -> Result<(), Failure> {
        match self.mutate(GROUP_SYSTEM, command.into(), None, deadline()).await? {
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Ok(()),
        }
    }

    /// Raises the alarm about some records, if the cluster's feature level has one.
    pub async fn note_flaw(&self, stream: &str, first: u64, last: u64) -> Result<(), Failure> {
        if !self.has_feature(Feature::CheckedTrail) || Writer::of(stream).is_none() {
            return Ok(());
        }
        self.change_audit(AuditCommand::NoteFlaw(TrailFlaw {
            stream: stream.into(),
            first,
            last: last.max(first),
            is_acknowledged: false,
        }))
        .await
    }

    /// Returns the names of the buckets that a snapshot or a clone descends from, the oldest first, with spaces between them.
    pub async fn sources_of(&self, bucket: &BucketRow) -> Result<Option<Arc<str>>, Failure> {
        if !self.has_feature(Feature::CheckedTrail) {
            return Ok(None);
        }
        if let known @ Some(_) = self.inner.buckets.sources(bucket.bucket) {
            return Ok(known);
        }
        let (mut names, mut origin) = (Vec::new(), bucket.rules().origin);
        while let Some(parent) = origin.take().map(|origin| origin.parent) {
            if let Reply::Bucket(row) = self.query(GROUP_SYSTEM, Query::BucketById(parent), deadline()).await? {
                origin = row.rules().origin;
                names.insert(0, row.name);
            }
        }
        let names: Arc<str> = names.join(" ").into();
        self.inner.buckets.put_sources(bucket.bucket, names.clone());
        Ok(Some(names))
    }

    /// Sends a request to a node, or to another one that passes it on.
    pub async fn call_audit(&self, via: NodeId, call: &AuditCall) -> Result<CallReply, Failure> {
        let peer = self.find_peer(&self.view(), via);
        let peer = peer.ok_or_else(|| Failure::new(FailureKind::NotFound, format!("there is no node {via}")))?;
        let call =
            Call { method: Method::Audit, header: call.to_bytes(), payload: Vec::new(), deadline: AUDIT_TIMEOUT };
        self.inner.link.call(&peer, call).await
    }

    /// Returns a page of the records that a stream's writer still has. A node is reached `via` another one, if given.
    pub async fn audit_records(&self, writer: Writer, after: u64, via: Option<NodeId>) -> Result<RecordsPage, Failure> {
        match writer {
            Writer::Group(group) => match self.query(group, Query::AuditRecords(after), deadline()).await? {
                Reply::AuditRecords(page) => Ok(page),
                _ => Err(unexpected("AuditRecords")),
            },
            Writer::Node(node) => {
                let call = AuditCall { node, request: AuditRequest::Records(after) };
                match AuditReply::decode(&self.call_audit(via.unwrap_or(node), &call).await?.header)? {
                    AuditReply::Records(page) => Ok(page),
                    _ => Err(unexpected("Records")),
                }
            }
        }
    }

    fn segment_prefix(&self, stream: &str) -> String {
        format!("{}/{stream}/", self.map().cluster)
    }

    fn segment_key(&self, stream: &str, first: u64, last: u64) -> String {
        format!("{}{first:020}-{last:020}.jsonl.zst", self.segment_prefix(stream))
    }

    /// Returns a page of the segments of a stream that begin after a record.
    pub async fn segments(&self, after: &StreamPlace) -> Result<Vec<Segment>, Failure> {
        let Some(bucket) = self.bucket(AUDIT_BUCKET).await? else { return Ok(Vec::new()) };
        let prefix = self.segment_prefix(&after.stream);
        let start = Some(self.segment_key(&after.stream, after.number, u64::MAX));
        let (bucket, limit) = (bucket.bucket, LIST_ENTRIES_MAX);
        let query =
            ListQuery { bucket, prefix: prefix.clone(), delimiter: None, after: start, after_prefix: false, limit };
        let segments = self.list(query).await?.entries.into_iter().filter_map(|(key, row)| {
            let (first, last) = key.strip_prefix(&prefix)?.strip_suffix(".jsonl.zst")?.split_once('-')?;
            let (stream, bytes, stored) = (after.stream.clone(), row.size_bytes, row.modified);
            Some(Segment { stream, first: first.parse().ok()?, last: last.parse().ok()?, bytes, stored })
        });
        Ok(segments.collect())
    }

    async fn find_segment(&self, segment: &Segment) -> Result<(Arc<BucketRow>, String, ObjectView), Failure> {
        let key = self.segment_key(&segment.stream, segment.first, segment.last);
        let gone = || Failure::new(FailureKind::NotFound, format!("there is no segment {key}"));
        let bucket = self.bucket(AUDIT_BUCKET).await?.ok_or_else(gone)?;
        let query = Query::Object(ObjectQuery { bucket: bucket.bucket, key: key.clone(), body: true, version: None });
        match self.query(self.group_of(bucket.bucket, &key), query, deadline()).await? {
            Reply::Object(view) => Ok((bucket, key, view)),
            _ => Err(gone()),
        }
    }

    /// Returns the next bytes of a segment from an offset on.
    pub async fn read_segment(&self, segment: &Segment, offset: u64) -> Result<Vec<Bytes>, Failure> {
        let (bucket, key, view) = self.find_segment(segment).await?;
        let range = offset..view.row.size_bytes.min(offset.saturating_add(READ_BYTES_MAX));
        let data_key = self.key_of(bucket.bucket, &view, None).await?;
        let (mut reader, mut bytes) = (self.open(bucket.bucket, &key, &view, range, data_key), Vec::new());
        while let Some(piece) = reader.next().await {
            bytes.extend_from_slice(&piece?);
        }
        Ok(vec![bytes.into()])
    }

    /// Stores a segment under a compliance lock. The first one makes the bucket.
    pub async fn store_segment(&self, stream: &str, first: u64, last: u64, content: &[u8]) -> Result<(), Failure> {
        if self.bucket(AUDIT_BUCKET).await?.is_none() {
            let default =
                Some(DefaultRetention { mode: RetentionMode::Compliance, count: RETENTION_DAYS, in_years: false });
            let changes = vec![BucketChange::Versioning(Versioning::Enabled), BucketChange::Lock(LockRule { default })];
            self.create_bucket(AUDIT_BUCKET, AUDIT_BUCKET, None, None, changes).await?;
        }
        let bucket = self.bucket(AUDIT_BUCKET).await?;
        let bucket =
            bucket.ok_or_else(|| Failure::new(FailureKind::Unavailable, "the audit bucket is not made yet"))?;
        self.put_own(&bucket, &self.segment_key(stream, first, last), ("application/zstd", None), content)
            .await
            .map(drop)
    }

    /// Takes the retention off a segment, and returns true, unless it still holds by the clock of its shard.
    pub async fn unlock_segment(&self, segment: &Segment) -> Result<bool, Failure> {
        let (bucket, key, view) = self.find_segment(segment).await?;
        let (group, bucket, version) = (self.group_of(bucket.bucket, &key), bucket.bucket, view.row.version);
        let change = ObjectChange::Retention(RetentionChange { retention: None, bypass: false });
        let change = ObjectCommand::ChangeObject(ChangeObject { bucket, key, version, request: None, change });
        match self.mutate(group, change.into(), None, deadline()).await? {
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::ObjectLocked => Ok(false),
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Ok(true),
        }
    }

    /// Deletes the segments from before a time in the trails that restores have brought from other clusters, and each such
    /// bucket with its last one. Returns how many it has deleted.
    pub async fn expire_restored_trails(&self, before_ms: u64) -> Result<u64, Failure> {
        let (limit, mut deleted) = (LIST_ENTRIES_MAX, 0);
        let mut buckets =
            self.walk_buckets(BucketsQuery { prefix: format!("{AUDIT_BUCKET}-"), after: None, limit, account: None });
        while let Some(BucketRow { bucket, name, .. }) = buckets.next().await? {
            let (prefix, (delimiter, after, after_version, after_modified)) = (String::new(), Default::default());
            let mut query = VersionsQuery { bucket, prefix, delimiter, after, after_version, after_modified, limit };
            let (deleted_before, mut seen, mut more) = (deleted, 0, true);
            while more {
                let page = self.versions(query.clone()).await?;
                (query.after, query.after_modified) =
                    page.entries.last().map(|it| (it.key.clone(), it.row.modified)).unzip();
                (seen, more) = (seen + page.entries.len() as u64, page.more);
                for VersionEntry { key, row, .. } in page.entries {
                    if self.calendar().date_ms(row.modified) < before_ms {
                        deleted += u64::from(!matches!(
                            self.delete_version(bucket, key, row.version).await?,
                            Outcome::Refused(_)
                        ));
                    }
                }
            }
            if seen > 0 && seen == deleted - deleted_before {
                self.delete_bucket(&name, bucket).await?;
            }
        }
        Ok(deleted)
    }

    async fn delete_version(
        &self,
        bucket: BucketId,
        key: String,
        version: Option<VersionId>,
    ) -> Result<Outcome, Failure> {
        let group = self.group_of(bucket, &key);
        let delete = DeleteObject { bucket, key, expectation: None, version, bypass: false, replica: None };
        self.mutate(group, ObjectCommand::DeleteObject(delete).into(), None, deadline()).await
    }

    /// Deletes a segment. The shard refuses that while its lock holds.
    pub async fn delete_segment(&self, segment: &Segment) -> Result<(), Failure> {
        let (bucket, key, view) = self.find_segment(segment).await?;
        match self.delete_version(bucket.bucket, key, view.row.version).await? {
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Denied, refusal.text)),
            _ => Ok(()),
        }
    }
}
