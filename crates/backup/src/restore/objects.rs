//! Restores the object versions of one bucket: writes their stripes again, wraps their DEKs under the target's KEK, and
//! imports their rows.
//!
//! A version's time determines its position in its key's history, so batches may be committed in any order.

use super::prepared::{BucketPlan, Restore};
use super::request::{Count, Progress};
use super::source::Source;
use super::tables::{folder_of_pointer, has_object};
use super::target_cluster::{TRIES_MAX, ask, commit, decided, unexpected, with_tries};
use crate::replay::Version;
use crate::restore_error::{Result, failed};
use futures_util::{StreamExt, TryStreamExt, stream};
use md5::{Digest, Md5};
use plinth_client::Client;
use plinth_protocol::backup::restored_ids::derived_id;
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::{Grantee, Permission};
use plinth_protocol::keys::encryption::{Envelope, KekScope};
use plinth_protocol::meta::*;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::{Body, BucketRow, Etag, Home, ObjectBody, ObjectRow, PART_NUMBER_MAX, PartRow};
use plinth_protocol::replication::Replicated;
use plinth_protocol::stripe::Owner;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, FailureKind, GroupId, HybridTime, RequestId, UploadId, VersionId};
use plinth_tables::{INDEX_KEY, NAMES_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};

/// Versions of one batch that are written at a time, and parts of one version.
const VERSIONS_AT_A_TIME: usize = 16;
const PARTS_AT_A_TIME: usize = 4;
/// Bytes of one commit, unless it has only one version.
const COMMIT_BYTES_MAX: usize = 256 << 10;

/// Writes versions into one bucket.
struct Copier {
    source: Arc<Source>,
    target: Client,
    progress: Arc<Progress>,
    bucket: BucketRow,
    /// When the restore first began.
    began: HybridTime,
    /// What was written before this time gives way to the backup's state.
    over: Option<HybridTime>,
    /// The bucket was there before this process.
    may_have_some: bool,
    /// No version may get a time that a snapshot shows.
    has_snapshots: bool,
    /// It is its source for other locations.
    is_original: bool,
    /// The bucket in the backup, if living objects stay whose keys have none there.
    keeps_new_of: Option<BucketId>,
    lost: Arc<BTreeSet<(String, HybridTime)>>,
}

/// Returns whether a grant makes an object public.
pub(super) fn is_public(grant: &(Grantee, Permission)) -> bool {
    matches!(grant.0, Grantee::AllUsers | Grantee::AuthenticatedUsers)
}

/// Returns a version without the public grants that the same write has lost since, if there are any. A restore does not undo such
/// a revocation, even if that is older than the command.
fn without_withdrawn_grants(version: &Version, now: &ObjectRow) -> Option<Version> {
    let acl = version.row.acl.as_ref().filter(|_| now.request == version.row.request)?;
    let stays = |grant: &(Grantee, Permission)| {
        !is_public(grant) || now.acl.as_ref().is_some_and(|now| now.grants.contains(grant))
    };
    if acl.grants.iter().all(stays) {
        return None;
    }
    let mut closed = version.clone();
    closed.row.acl = now.acl.clone();
    Some(closed)
}

impl Restore {
    pub(super) async fn copy_objects(
        &self,
        plan: &BucketPlan,
        bucket: BucketRow,
        began: HybridTime,
        over: Option<HybridTime>,
    ) -> Result<()> {
        let (source, target, progress) = (self.source.clone(), self.target.clone(), self.progress.clone());
        let (may_have_some, lost) = (plan.living.is_some(), plan.lost.get().cloned().unwrap_or_default());
        let (has_snapshots, is_original) = (plan.has_snapshots, !plan.is_copy());
        let copier = Arc::new(Copier {
            source,
            target,
            progress,
            bucket,
            began,
            over,
            may_have_some,
            has_snapshots,
            is_original,
            keeps_new_of: self.request.keeps_new.then_some(plan.source.bucket),
            lost,
        });
        self.source.each_batch(&plan.selection, |batch| copier.clone().copy(batch)).await?;
        match over.filter(|_| !self.request.keeps_new) {
            Some(before) => copier.remove_newer(plan, self.backup.contents.span(), before).await,
            None => Ok(()),
        }
    }
}

/// Returns a key shortly before the first key of a range, if the range begins inside a bucket. A listing starts there.
fn key_before(shards: &ShardSpan, home: BucketId) -> Option<String> {
    let (first_home, first_key) = shards.start();
    let (last_letter, _) = first_key.char_indices().last().filter(|_| first_home == home)?;
    Some(first_key[..last_letter].to_owned())
}

impl Copier {
    fn has_versions(&self) -> bool {
        self.bucket.rules().versioning.is_some()
    }

    fn group(&self, key: &str) -> GroupId {
        self.target.group_of(self.bucket.bucket, key)
    }

    async fn copy(self: Arc<Self>, batch: Vec<Version>) -> Result<()> {
        with_tries(&self.target, |tries| self.try_batch(&batch, tries)).await?;
        self.progress.done.add(batch.len() as u64);
        Ok(())
    }

    async fn try_batch(&self, batch: &[Version], tries: u32) -> Result<()> {
        let writes: Vec<_> = batch.iter().map(|version| self.write_needed(version, tries)).collect();
        let written: Vec<_> = stream::iter(writes).buffered(VERSIONS_AT_A_TIME).try_collect().await?;
        self.import(written.into_iter().flatten().collect(), &self.progress.written).await
    }

    async fn find(&self, key: &str, version: Option<VersionId>) -> Result<Option<ObjectRow>> {
        let query = ObjectQuery { bucket: self.bucket.bucket, key: key.into(), body: false, version };
        match ask(&self.target, self.group(key), Query::Object(query)).await? {
            Reply::Object(ObjectView { row, .. }) | Reply::Marker(row) => Ok(Some(row)),
            Reply::Absent(RefusalKind::NoSuchKey | RefusalKind::NoSuchVersion) => Ok(None),
            _ => Err(failed(FailureKind::Conflict, format!("the bucket {} is being deleted", self.bucket.name))),
        }
    }

    /// Writes a version for its own place if the target lacks it, and as the latest if something else has taken over.
    async fn write_needed(&self, version: &Version, tries: u32) -> Result<Vec<ImportedVersion>> {
        let (Version { key, row, .. }, mut written) = (version, Vec::new());
        let is_current = version.is_latest && !row.marker;
        let is_lost = !self.lost.is_empty() && self.lost.contains(&(key.clone(), row.modified));
        if is_lost || !(is_current || self.has_versions() && !self.has_snapshots) {
            return Ok(written);
        }
        let latest = if self.may_have_some || tries > 0 { self.find(key, None).await? } else { None };
        // Somebody has undone the key's deletion since, and this version would hide the object again.
        if let Some(bucket) = self.keeps_new_of
            && latest.as_ref().is_some_and(|latest| !latest.marker && latest.modified < row.modified)
            && !self.source.rows.has_object(bucket, key)?
        {
            return Ok(written);
        }
        let is_there = match &latest {
            _ if self.has_snapshots => true,
            Some(latest) if !self.has_versions() || latest.version == row.version => true,
            Some(_) => self.find(key, Some(row.version_id())).await?.is_some(),
            None => false,
        };
        if !is_there {
            written.push(self.write(version, None, tries).await?);
        } else if let Some(renamed) = self.displaced_null(version).await? {
            written.push(self.write(&renamed, None, tries).await?);
        }
        let is_overtaken = is_there || latest.as_ref().is_some_and(|latest| latest.modified > row.modified);
        if let Some(before) = self.over.filter(|_| is_current && is_overtaken)
            && latest.as_ref().is_none_or(|latest| latest.modified < before)
        {
            let closed = latest.as_ref().and_then(|latest| without_withdrawn_grants(version, latest));
            self.progress.kept_private.add(u64::from(closed.is_some() && tries == 0));
            let version = closed.as_ref().unwrap_or(version);
            if latest.is_none_or(|latest| !latest.is_same_state(&version.row)) {
                written.push(self.write(version, Some(before), tries).await?);
            }
        }
        Ok(written)
    }

    /// Returns an old `null` version with an id of its own, if another `null` version has taken its place and the key lacks it.
    async fn displaced_null(&self, version: &Version) -> Result<Option<Version>> {
        let Version { key, row, .. } = version;
        if row.version.is_some() || version.is_latest {
            return Ok(None);
        }
        let id = VersionId(derived_id(&[key.as_bytes(), &row.request.0.to_le_bytes()]).max(1));
        let null = self.find(key, Some(VersionId::NULL)).await?;
        let is_displaced = null.is_some_and(|null| null.modified != row.modified && null.request != row.request);
        if !is_displaced || self.find(key, Some(id)).await?.is_some() {
            return Ok(None);
        }
        let mut renamed = version.clone();
        renamed.row = ObjectRow { version: Some(id), replicated: None, ..row.clone() };
        Ok(Some(renamed))
    }

    /// Returns the row that a version gets. All that is not named here is dropped: where its bytes stood, its link to another version,
    /// and how it stood with the destinations of replication.
    fn row_of(&self, Version { key, row: old, .. }: &Version, is_new: bool, tries: u32) -> ObjectRow {
        // The same in a restore that resumes, so that it finds the parts which it has written. The last tries take
        // another one, in case that it is taken.
        let salt = [is_new.into(), (tries >= TRIES_MAX / 2).into()];
        let fields = [&self.began.0.to_le_bytes()[..], &salt, key.as_bytes(), &old.request.0.to_le_bytes()];
        let free = || VersionId(derived_id(&fields).max(1));
        let version = if is_new { Some(free()) } else { old.version }.filter(|_| self.has_versions());
        let home = self.bucket.rules().atomic.then(|| Box::new(Home { key: None, id: free() }));
        let id = || home.as_ref().map(|home| home.id).or(version).unwrap_or_else(free);
        // Another location may have it. So it leaves a tombstone, and an older change of its tags or lock does not win.
        let replicated = old.replicated.as_deref().filter(|_| self.is_original && self.has_versions() && !is_new);
        ObjectRow {
            replicated: replicated.map(|all| Box::new(Replicated { copies: Vec::new(), ..all.clone() })),
            arrived: old.arrived.filter(|_| replicated.is_some_and(|all| all.origin.is_some())),
            checksum: old.checksum.clone(),
            upload: old.upload.map(|_| UploadId(id().0)),
            acl: old.acl.clone(),
            version,
            marker: old.marker,
            tags: old.tags.clone(),
            lock: old.lock.clone(),
            home,
            encryption: old.encryption,
            class: if self.target.map().has(Feature::Pools) { old.class } else { StorageClass::Standard },
            ..ObjectRow::new(old.size_bytes, old.etag.clone(), old.modified, old.request)
        }
    }

    async fn write(&self, version: &Version, over: Option<HybridTime>, tries: u32) -> Result<ImportedVersion> {
        let (key, row) = (version.key.clone(), self.row_of(version, over.is_some(), tries));
        let Some(old) = &version.body else { return Ok(ImportedVersion { key, row, body: None, over, parts: None }) };
        let (bucket, envelope) = (self.bucket.bucket, self.rewrap(version, old.envelope.as_deref()).await?);
        let owner =
            Owner { bucket, key: key.clone(), upload: row.upload, part: None, ordinal: 0, offset: 0, version: None };
        let (body, parts) = match row.upload {
            Some(upload) => (old.body.clone(), Some(self.write_parts(version, &owner, upload, &envelope).await?)),
            None => {
                let owner = Owner { version: row.body_id(), ..owner };
                (self.store((owner, row.class), &old.body, envelope.as_deref(), old.compression.is_some()).await?, None)
            }
        };
        let body = ObjectBody { headers: old.headers.clone(), body, envelope, compression: old.compression.clone() };
        Ok(ImportedVersion { key, row, body: Some(body), over, parts })
    }

    /// Returns the same DEK under the KEK of the target's bucket.
    async fn rewrap(&self, version: &Version, envelope: Option<&Envelope>) -> Result<Option<Box<Envelope>>> {
        let Some(envelope) = envelope else { return Ok(None) };
        let old = self.source.kek(KekScope::Bucket(version.home), envelope.kek).await?;
        let new = self.target.kek(KekScope::Bucket(self.bucket.bucket), None).await?;
        Ok(Some(Box::new(new.rewrap(&old, envelope, envelope.kms.clone())?)))
    }

    /// Makes new stripes of those of a body, also for a member of a pack. Bytes in a row stay as they are.
    async fn store(
        &self,
        owner: (Owner, StorageClass),
        body: &Body,
        envelope: Option<&Envelope>,
        is_compressed: bool,
    ) -> Result<Body> {
        let stripes = match body {
            Body::Stripes(_) | Body::Packed(_) => body.stored_stripes(),
            Body::Inline(_) | Body::Sealed(_) | Body::Parts(_) => return Ok(body.clone()),
        };
        self.source.store(&self.target, &self.progress, owner, stripes, envelope, is_compressed).await
    }

    /// Writes the parts that the upload lacks; returns the MD5 over all.
    async fn write_parts(
        &self,
        version: &Version,
        owner: &Owner,
        upload: UploadId,
        shared: &Option<Box<Envelope>>,
    ) -> Result<[u8; 16]> {
        let (mut staged, mut md5) = (self.staged(&owner.key, upload, shared).await?, Md5::new());
        let (mut parts, mut writes) = (self.source.parts(version), stream::FuturesUnordered::new());
        while let Some((number, part)) = parts.next().transpose()? {
            md5.update(part.md5);
            if staged.remove(&number) != Some((part.md5, part.size_bytes)) {
                writes.push(self.write_part(version, Owner { part: Some(number), ..owner.clone() }, shared, part));
            }
            if writes.len() == PARTS_AT_A_TIME {
                writes.try_next().await?;
            }
        }
        writes.try_collect::<()>().await?;
        Ok(md5.finalize().into())
    }

    /// Returns the parts that an earlier try has written.
    async fn staged(
        &self,
        key: &str,
        upload: UploadId,
        shared: &Option<Box<Envelope>>,
    ) -> Result<BTreeMap<u16, ([u8; 16], u64)>> {
        let (bucket, group, mut found) = (self.bucket.bucket, self.group(key), BTreeMap::new());
        let dek = |envelope: &Option<Box<Envelope>>| envelope.as_ref().map(|envelope| envelope.key);
        let open = ask(&self.target, group, Query::Upload(UploadQuery { bucket, key: key.into(), upload })).await?;
        let mut next = matches!(open, Reply::Upload(row) if dek(&row.envelope) == dek(shared)).then_some(0);
        while let Some(from) = next {
            let query = PartsQuery { bucket, key: key.into(), upload, from, limit: LIST_ENTRIES_MAX };
            let Reply::Parts(page) = ask(&self.target, group, Query::Parts(query)).await? else { break };
            next = page.parts.last().filter(|_| page.more).map(|(last, _)| last.saturating_add(1));
            found.extend(page.parts.into_iter().map(|(number, part)| (number, (part.md5, part.size_bytes))));
        }
        Ok(found)
    }

    async fn write_part(
        &self,
        version: &Version,
        owner: Owner,
        shared: &Option<Box<Envelope>>,
        old: PartRow,
    ) -> Result<()> {
        let (bucket, key) = (owner.bucket, owner.key.clone());
        let (upload, number) = owner.upload.zip(owner.part).expect("it is the owner of a part");
        let own = self.rewrap(version, old.envelope.as_deref()).await?;
        let body = self
            .store(
                (owner, version.row.class),
                &old.body,
                own.as_deref().or(shared.as_deref()),
                old.compression.is_some(),
            )
            .await?;
        let (group, part) = (self.group(&key), PartRow { body, envelope: own, ..old });
        let import = ImportPart { bucket, key, upload, envelope: shared.clone(), number, part };
        decided(commit(&self.target, group, ImportCommand::ImportPart(Box::new(import))).await?).map(drop)
    }

    /// Commits versions in as few commands as they fit into, and counts those that were taken.
    async fn import(&self, versions: Vec<ImportedVersion>, written: &Count) -> Result<()> {
        let (mut versions, mut is_stale) = (versions.into_iter().peekable(), false);
        while let Some(group) = versions.peek().map(|first| self.group(&first.key)) {
            let (mut some, mut bytes, mut parts) = (Vec::new(), 0, 0);
            while let Some(next) = versions.peek() {
                bytes += next.to_wire().len();
                parts += match next.body.as_ref().map(|body| &body.body) {
                    Some(Body::Parts(spans)) => spans.len(),
                    _ => 0,
                };
                let fits = bytes <= COMMIT_BYTES_MAX && parts <= PART_NUMBER_MAX.into() && some.len() < IMPORTS_MAX;
                if !(some.is_empty() || fits && self.group(&next.key) == group) {
                    break;
                }
                some.extend(versions.next());
            }
            let import = ImportCommand::Import(Import { bucket: self.bucket.bucket, versions: some });
            let Outcome::Imported(results) = decided(commit(&self.target, group, import).await?)? else {
                return Err(unexpected());
            };
            written.add(results.iter().filter(|result| **result == Imported::Written).count() as u64);
            if results.contains(&Imported::Unfit) {
                let text = format!(
                    "the versioning, the object lock or the snapshots of {} have changed: try again",
                    self.bucket.name
                );
                return Err(failed(FailureKind::Conflict, text));
            }
            is_stale |= results.contains(&Imported::Stale);
        }
        match is_stale {
            true => Err(failed(FailureKind::Busy, "the bucket or its disks keep changing while a version is written")),
            false => Ok(()),
        }
    }

    /// Deletes or marks the living objects whose keys had none in the backup.
    ///
    /// The backup knows nothing about keys outside its range of shards, so those keys stay as they are.
    async fn remove_newer(&self, plan: &BucketPlan, shards: &ShardSpan, before: HybridTime) -> Result<()> {
        if !shards.meets(plan.home) {
            return Ok(());
        }
        let (bucket, keys) = (self.bucket.bucket, &plan.selection.keys);
        let (prefix, limit) = (keys.prefix.clone(), LIST_ENTRIES_MAX);
        let after = key_before(shards, plan.home).filter(|key| *key > prefix);
        let mut query = ListQuery { bucket, prefix, delimiter: None, after, after_prefix: false, limit };
        let is_selected = |key: &str| keys.contains(key) && shards.contains((plan.home, key));
        let is_past = |key: &str| shards.end().is_some_and(|end| end <= (plan.home, key));
        let keeps_index = !keys.contains(INDEX_KEY) && has_object(&self.target, bucket, INDEX_KEY).await?;
        loop {
            let (page, mut markers) = (self.target.list(query.clone()).await?, Vec::new());
            query.after = page.entries.last().map(|(key, _)| key.clone()).or(query.after);
            for (key, _) in page.entries.into_iter().filter(|(key, row)| is_selected(key) && row.modified < before) {
                if !self.source.rows.has_object(plan.source.bucket, &key)? {
                    if let Some(folder) = folder_of_pointer(&key).filter(|_| keeps_index) {
                        let mut tables = self.progress.removed_tables.lock().unwrap_or_else(PoisonError::into_inner);
                        if tables.len() < NAMES_MAX {
                            tables.push(format!("{}/{folder}", plan.name));
                        }
                    }
                    let id = self.target.draw().max(1);
                    let row = ObjectRow::new(0, Etag { md5: [0; 16], parts: None }, before, RequestId(id));
                    let row = ObjectRow { marker: true, version: self.has_versions().then_some(VersionId(id)), ..row };
                    markers.push(ImportedVersion { key, row, body: None, over: Some(before), parts: None });
                }
            }
            self.import(markers, &self.progress.removed).await?;
            if !page.more || keys.is_exact || query.after.as_deref().is_some_and(is_past) {
                return Ok(());
            }
        }
    }
}
