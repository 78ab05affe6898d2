//! Reads the keys and versions that the sites of a pair compare, and commits the steps that bring a key back into
//! agreement. [`plinth_protocol::site::keys`] explains why keys can differ.

use super::{ANSWER_TIME_MAX, REQUESTS_AT_A_TIME};
use crate::client::{Client, unexpected};
use aws_lc_rs::digest;
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use plinth_protocol::keys::erasure::ErasureRow;
use plinth_protocol::meta::{
    JobCommand, LIST_ENTRIES_MAX, ListQuery, ObjectQuery, ObjectView, Outcome, Query, RefusalKind, Reply,
};
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::object::{BucketRow, ObjectRow};
use plinth_protocol::replication::SOURCE_AHEAD_MS_MAX;
use plinth_protocol::site::calls::{CurrentPage, Likeness, PIECE_BYTES, Piece, VersionFacts};
use plinth_protocol::site::keys::{FollowKey, KEY_STEPS_MAX, KeyAction, KeyResult, KeyStep, LatestVersion, SettleKeys};
use plinth_protocol::site::state::ORDERED_BY_PEER;
use plinth_protocol::{BucketId, Failure, FailureKind, GroupId, VersionId};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Returns whether an erasure at this site covers a version. Buckets are matched by name, because a bucket that was created
/// again has another id. The version's time is that of the other site's clock, which may be ahead.
fn is_erased_by(erasure: &ErasureRow, bucket: &BucketRow, key: &str, version: LatestVersion) -> bool {
    // An accepted erasure spares what the other site has written since its order.
    let is_spared = erasure.ordered.reason.starts_with(ORDERED_BY_PEER) && Some(version.time) > erasure.until;
    !is_spared
        && erasure.account == bucket.owner
        && erasure.buckets.iter().any(|of| of.name == bucket.name)
        && erasure.selectors.iter().any(|selector| selector.selects(key))
        && erasure.deleted.is_none_or(|deleted| version.time <= deleted.after(SOURCE_AHEAD_MS_MAX))
}

impl Client {
    async fn version_view(&self, query: ObjectQuery) -> Result<Option<ObjectView>, Failure> {
        let group = self.group_of(query.bucket, &query.key);
        match self.query(group, Query::Object(query), Instant::now() + ANSWER_TIME_MAX).await? {
            Reply::Object(view) => Ok(Some(view)),
            Reply::Marker(row) => Ok(Some(ObjectView { row, body: None })),
            Reply::Absent(RefusalKind::NoSuchVersion | RefusalKind::NoSuchKey) => Ok(None),
            Reply::Absent(kind) => Err(Failure::new(FailureKind::Unavailable, format!("{kind:?}"))),
            _ => Err(unexpected("Object")),
        }
    }

    /// Returns a version by the id that its replica has. The replica of a `null` version has an id of its own.
    async fn replicated_view(
        &self,
        bucket: BucketId,
        key: &str,
        id: VersionId,
        body: bool,
    ) -> Result<Option<ObjectView>, Failure> {
        for version in [id, VersionId::NULL] {
            let found =
                self.version_view(ObjectQuery { bucket, key: key.into(), body, version: Some(version) }).await?;
            if let Some(view) = found.filter(|view| view.row.replica_id() == id) {
                return Ok(Some(view));
            }
        }
        Ok(None)
    }

    /// Returns the row of a version or a delete marker, if the key has it.
    pub async fn version_row(&self, bucket: BucketId, key: &str, id: VersionId) -> Result<Option<ObjectRow>, Failure> {
        let query = ObjectQuery { bucket, key: key.into(), body: false, version: Some(id) };
        Ok(self.version_view(query).await?.map(|view| view.row))
    }

    /// Returns the row of a version or a delete marker by the id that its replica has.
    pub async fn replicated_row(
        &self,
        bucket: BucketId,
        key: &str,
        id: VersionId,
    ) -> Result<Option<ObjectRow>, Failure> {
        Ok(self.replicated_view(bucket, key, id, false).await?.map(|view| view.row))
    }

    async fn latest_row(&self, bucket: BucketId, key: &str) -> Result<Option<ObjectRow>, Failure> {
        let query = VersionsQuery {
            bucket,
            prefix: key.into(),
            delimiter: None,
            after: None,
            after_version: None,
            after_modified: None,
            limit: 1,
        };
        Ok(self.versions(query).await?.entries.pop().filter(|first| first.key == key).map(|first| first.row))
    }

    /// Returns the latest version or delete marker of each key.
    pub async fn latest_rows(&self, bucket: BucketId, keys: &[String]) -> Result<Vec<Option<ObjectRow>>, Failure> {
        let mut rows = Vec::new();
        for some in keys.chunks(REQUESTS_AT_A_TIME) {
            rows.extend(try_join_all(some.iter().map(|key| self.latest_row(bucket, key))).await?);
        }
        Ok(rows)
    }

    /// Returns the current objects after a key.
    pub async fn current_page(&self, of: &BucketRow, after: &str) -> Result<CurrentPage, Failure> {
        let bucket = of.bucket;
        let site = of.rules().site_rule().map(|rule| &rule.destination);
        let after = (!after.is_empty()).then(|| after.to_owned());
        let limit = LIST_ENTRIES_MAX;
        let query = ListQuery { bucket, prefix: String::new(), delimiter: None, after, after_prefix: false, limit };
        let page = self.list(query).await?;
        let objects = page.entries.iter().map(|(key, row)| VersionFacts::with_queue(key, row, site)).collect();
        Ok(CurrentPage { objects, more: page.more })
    }

    /// Returns, for each of the other site's versions, whether the bucket here has the same version, a different one,
    /// or none.
    pub async fn compare_versions(&self, bucket: BucketId, all: &[VersionFacts]) -> Result<Vec<Likeness>, Failure> {
        let mut found = Vec::new();
        for some in all.chunks(REQUESTS_AT_A_TIME) {
            found.extend(try_join_all(some.iter().map(|theirs| self.compare_version(bucket, theirs))).await?);
        }
        Ok(found)
    }

    async fn compare_version(&self, bucket: BucketId, theirs: &VersionFacts) -> Result<Likeness, Failure> {
        let Some(own) = self.replicated_row(bucket, &theirs.key, theirs.version).await? else {
            return Ok(Likeness::Missing);
        };
        let is_same = theirs.are_met_by(&VersionFacts::of(&theirs.key, &own), self.system_ms());
        Ok(if is_same { Likeness::Same } else { Likeness::Different })
    }

    /// Reads pieces from the disks, and returns the SHA-256 of each. The digest of a piece that can't be read in time
    /// is empty.
    pub async fn piece_digests(&self, bucket: BucketId, pieces: &[Piece]) -> Vec<Bytes> {
        let read = |piece| async move {
            let digest = tokio::time::timeout(ANSWER_TIME_MAX, self.piece_digest(bucket, piece)).await;
            digest.ok().and_then(Result::ok).unwrap_or_default()
        };
        join_all(pieces.iter().map(read)).await
    }

    async fn piece_digest(&self, bucket: BucketId, piece: &Piece) -> Result<Bytes, Failure> {
        let view = self.replicated_view(bucket, &piece.key, piece.version, true).await?;
        let view =
            view.filter(|view| !view.row.marker).ok_or_else(|| Failure::new(FailureKind::NotFound, "no version"))?;
        let start = piece.index.saturating_mul(PIECE_BYTES).min(view.row.size_bytes);
        let end = start.saturating_add(PIECE_BYTES).min(view.row.size_bytes);
        let mut sum = digest::Context::new(&digest::SHA256);
        if start < end {
            let key = self.key_of(bucket, &view, None).await?;
            let mut reader = self.open(bucket, &piece.key, &view, start..end, key);
            while let Some(bytes) = reader.next().await {
                sum.update(&bytes?);
            }
        }
        Ok(Bytes::copy_from_slice(sum.finish().as_ref()))
    }

    /// Returns the bytes of a version, unless it has gone or has more than `bytes_max`.
    pub async fn version_bytes(
        &self,
        bucket: BucketId,
        key: &str,
        id: VersionId,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let view = self.version_view(ObjectQuery { bucket, key: key.into(), body: true, version: Some(id) }).await?;
        let Some(view) = view.filter(|view| !view.row.marker && view.row.size_bytes <= bytes_max as u64) else {
            return Ok(None);
        };
        let mut all = Vec::new();
        if view.row.size_bytes > 0 {
            let secret = self.key_of(bucket, &view, None).await?;
            let mut reader = self.open(bucket, key, &view, 0..view.row.size_bytes, secret);
            while let Some(bytes) = reader.next().await {
                all.extend_from_slice(&bytes?);
            }
        }
        Ok(Some(all))
    }

    /// Commits steps for keys of a bucket, shard by shard. Returns their results in the order of the steps.
    pub async fn settle_keys(&self, bucket: BucketId, steps: Vec<KeyStep>) -> Result<Vec<KeyResult>, Failure> {
        let mut by_shard = BTreeMap::<GroupId, Vec<usize>>::new();
        for (position, step) in steps.iter().enumerate() {
            by_shard.entry(self.group_of(bucket, &step.key)).or_default().push(position);
        }
        let mut results = vec![KeyResult::Again; steps.len()];
        for (group, positions) in by_shard {
            for some in positions.chunks(KEY_STEPS_MAX) {
                let settled = self.settle_in(group, bucket, some.iter().map(|at| steps[*at].clone()).collect()).await?;
                for (position, result) in some.iter().zip(settled) {
                    results[*position] = result;
                }
            }
        }
        Ok(results)
    }

    /// Fails unless every shard of a bucket records a note for each key that changes. It sends each shard a command
    /// without steps, which only such a shard accepts.
    pub async fn check_takes_notes(&self, bucket: BucketId) -> Result<(), Failure> {
        for group in self.shards_of(bucket).await? {
            self.settle_in(group, bucket, Vec::new()).await?;
        }
        Ok(())
    }

    async fn settle_in(
        &self,
        group: GroupId,
        bucket: BucketId,
        steps: Vec<KeyStep>,
    ) -> Result<Vec<KeyResult>, Failure> {
        let command = JobCommand::SettleKeys(SettleKeys { bucket, steps });
        match self.mutate(group, command.into(), None, Instant::now() + ANSWER_TIME_MAX).await? {
            Outcome::Settled(results) => Ok(results),
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Unavailable, refusal.text)),
            _ => Err(unexpected("Settled")),
        }
    }

    /// Applies the active site's state of some keys to a standby's bucket.
    pub async fn follow_keys(
        &self,
        row: &BucketRow,
        keys: Vec<(String, FollowKey)>,
    ) -> Result<Vec<KeyResult>, Failure> {
        // The standby must not ask again for a version that it has erased. The erasures are read only if a key differs.
        let differs = |follow: &FollowKey| {
            follow.state.is_some_and(|it| it.latest.is_some_and(|own| Some(own.version) != it.seen))
        };
        let may_resend = keys.iter().any(|(_, follow)| differs(follow));
        let erasures = if may_resend { self.erasures(false).await? } else { Vec::new() };
        let mut steps = Vec::new();
        for (key, mut follow) in keys {
            if let Some(state) = &mut follow.state {
                let is_covered = |latest| erasures.iter().any(|erasure| is_erased_by(erasure, row, &key, latest));
                state.is_erased = state.latest.is_some_and(is_covered);
            }
            steps.push(KeyStep { key, action: KeyAction::Follow(follow) });
        }
        self.settle_keys(row.bucket, steps).await
    }
}
