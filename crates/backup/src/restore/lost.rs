//! Repairs versions that still exist in the target but whose data is lost. Their rows get the same bytes from the
//! backup, and nothing else changes.
//!
//! So ids, locks and snapshots stay, and a standby can be repaired too. A stripe counts as lost if it cannot be read
//! now. That is harmless if its disks are only offline, since the row has the same bytes either way.

use super::check::LOST_NAMES_MAX;
use super::plan::plan;
use super::prepared::{BucketPlan, Restore};
use super::request::{Progress, RestoreRequest, When};
use super::source::{Source, as_loss};
use super::target_cluster::{ask, commit, decided, unexpected, with_tries};
use crate::replay::{Scratch, Version};
use crate::repository::Manifest;
use crate::restore_error::{RestoreError, Result, failed};
use futures_util::{StreamExt, TryStreamExt, stream};
use plinth_client::Client;
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::meta::{ImportCommand, ObjectQuery, ObjectView, Outcome, PartsQuery, Query, Repack, Reply};
use plinth_protocol::object::{Body, Compression, ObjectBody, ObjectRow};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{BucketId, Failure, FailureKind, VersionId};
use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, PoisonError};
use tokio::sync::Mutex;

/// Versions of one batch that are read at a time.
const VERSIONS_AT_A_TIME: usize = 8;
/// Packs of small objects whose state is remembered. A pack holds neighbouring keys.
const KNOWN_PACKS_MAX: usize = 64;
/// Most older backups that are tried. Each is replayed into the work folder.
const OLDER_BACKUPS_MAX: usize = 4;

/// Repairs the versions of one bucket.
struct Repairer {
    source: Arc<Source>,
    target: Client,
    progress: Arc<Progress>,
    bucket: BucketId,
    name: String,
    /// The last packs that were read, each with whether that has succeeded.
    packs: Mutex<VecDeque<(String, bool)>>,
}

/// The bytes of an object or of one part.
#[derive(Clone, Copy)]
struct Piece<'a> {
    body: &'a Body,
    stripes: &'a [StripeRef],
    envelope: Option<&'a Envelope>,
    compression: Option<&'a Compression>,
}

impl<'a> Piece<'a> {
    fn of(body: &'a Body, envelope: Option<&'a Envelope>, compression: Option<&'a Compression>) -> Self {
        Piece { body, stripes: body.stored_stripes(), envelope, compression }
    }

    fn stored_bytes(&self) -> u64 {
        self.stripes.iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add)
    }

    /// Returns whether the blocks of one can stand for those of the other.
    fn is_stored_like(&self, other: &Piece<'_>) -> bool {
        let sealing = |piece: &Piece<'_>| piece.stripes.first().map(|stripe| stripe.sealing);
        (sealing(self), self.stored_bytes(), self.compression)
            == (sealing(other), other.stored_bytes(), other.compression)
    }
}

impl Restore {
    /// Finds the last backups from before the cluster lost stripes. A transition or a repack gives the same bytes new stripes,
    /// so those backups may have them. A repair uses them; any other restore names them.
    pub(super) async fn plan_older(&mut self, scratch: &Scratch) -> Result<()> {
        let lacks = BTreeSet::from_iter(self.backup.contents.unreadable.clone());
        if self.forecast.lost == 0 || lacks.is_empty() || self.request.backup.is_some() {
            return Ok(());
        }
        let backups = self.repository.backups().await?;
        let lacking = |backup: &Manifest| backup.contents.unreadable.iter().filter(|id| lacks.contains(id)).count();
        let before_loss = backups.windows(2).rev().filter(|pair| lacking(&pair[0]) < lacking(&pair[1]));
        for id in Vec::from_iter(before_loss.take(OLDER_BACKUPS_MAX).map(|pair| pair[0].id)) {
            if !self.request.only_lost {
                self.forecast.lost_names.push(format!("an older backup may have them: --backup {id}"));
                continue;
            }
            let request = RestoreRequest { backup: Some(id), when: When::Latest, ..self.request.clone() };
            match plan(&self.repository, &self.target, scratch, request, &self.start, Arc::default()).await {
                Err(RestoreError::Failed(failure)) if failure.kind == FailureKind::NotFound => {}
                older => self.older.push(older?),
            }
        }
        if !self.older.is_empty() {
            let lost = std::mem::take(&mut self.forecast.lost);
            self.forecast.lost_names.clear();
            self.forecast
                .notes
                .push(format!("the backup lacks the data of {lost} versions: older backups are tried for them"));
        }
        Ok(())
    }

    /// Repairs from the older backups first, so that the last pass counts what none of them has.
    pub(super) async fn repair_all(&self) -> Result<()> {
        for restore in self.older.iter().chain([self]) {
            for plan in &restore.buckets {
                restore.repair_objects(plan).await?;
            }
        }
        self.progress.repaired.add(self.older.iter().map(|older| older.progress.repaired.get()).sum());
        Ok(())
    }

    /// Reads the selected versions in the living bucket, and writes those again that can't be read.
    pub(super) async fn repair_objects(&self, plan: &BucketPlan) -> Result<()> {
        let Some(living) = &plan.living else { return Ok(()) };
        let (source, target, progress) = (self.source.clone(), self.target.clone(), self.progress.clone());
        let repairer = Arc::new(Repairer {
            source,
            target,
            progress,
            bucket: living.bucket,
            name: plan.name.clone(),
            packs: Mutex::default(),
        });
        self.source.each_batch(&plan.selection, |batch| repairer.clone().repair_batch(batch)).await
    }
}

/// Returns whether two rows have the bytes of one write. New metadata changes a row's request, but not the time `made`.
fn is_same_write(one: &ObjectRow, other: &ObjectRow) -> bool {
    (one.request == other.request || one.made == Some(other.made()))
        && (one.size_bytes, &one.etag) == (other.size_bytes, &other.etag)
}

/// Returns whether a read has succeeded. Fails if its failure says nothing about the data.
fn has_succeeded<T>(read: std::result::Result<T, Failure>) -> Result<bool> {
    match read {
        Err(failure) if matches!(failure.kind, FailureKind::Busy | FailureKind::Denied) => Err(failure.into()),
        read => Ok(read.is_ok()),
    }
}

impl Repairer {
    async fn repair_batch(self: Arc<Self>, batch: Vec<Version>) -> Result<()> {
        let repairs: Vec<_> = batch.iter().map(|version| self.repair_copies(version)).collect();
        stream::iter(repairs).buffer_unordered(VERSIONS_AT_A_TIME).try_collect::<()>().await?;
        self.progress.searched.add(batch.len() as u64);
        Ok(())
    }

    /// Repairs a version, and the current object if an earlier restore has made that of it.
    async fn repair_copies(&self, version: &Version) -> Result<()> {
        let has_stripes = |body: &&ObjectBody| matches!(body.body, Body::Stripes(_) | Body::Parts(_) | Body::Packed(_));
        let Some(body) = version.body.as_ref().filter(has_stripes) else { return Ok(()) };
        for id in [Some(version.row.version_id()), None].into_iter().take(1 + usize::from(version.is_latest)) {
            match as_loss(with_tries(&self.target, |_| self.repair(version, body, id)).await)? {
                Ok(is_repaired) => self.progress.repaired.add(is_repaired.into()),
                Err(reason) => self.note_unrepaired(&version.key, &reason),
            }
        }
        Ok(())
    }

    fn note_unrepaired(&self, key: &str, reason: &str) {
        self.progress.unrepaired.add(1);
        let mut names = self.progress.unrepaired_names.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() < LOST_NAMES_MAX {
            names.push(format!("{}/{key}: {reason}", self.name));
        }
    }

    /// Returns whether the living version of an id had lost something. Without an id: the current one, unless it is `version`.
    async fn repair(&self, version: &Version, saved: &ObjectBody, id: Option<VersionId>) -> Result<bool> {
        let query = ObjectQuery { bucket: self.bucket, key: version.key.clone(), body: true, version: id };
        let group = self.target.group_of(self.bucket, &version.key);
        let Reply::Object(ObjectView { row, body }) = ask(&self.target, group, Query::Object(query)).await? else {
            return Ok(false);
        };
        if !is_same_write(&row, &version.row) || id.is_none() && row.version == version.row.version {
            return Ok(false);
        }
        let (body, bucket, key) =
            (body.ok_or_else(unexpected)?, row.home_bucket(self.bucket), row.home_key(&version.key));
        let owner = Owner { bucket, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
        let Some(upload) = row.upload else {
            let id = row.link.as_ref().map_or(row.body_id(), |link| Some(link.version));
            let owner = Owner { version: id.filter(|id| *id != VersionId::NULL), ..owner };
            let living = Piece::of(&body.body, body.envelope.as_deref(), body.compression.as_deref());
            return self.replace(owner, living, Piece::of(&saved.body, None, saved.compression.as_deref())).await;
        };
        let (mut parts, mut is_repaired) = (self.source.parts(version), false);
        while let Some((from, saved)) = parts.next().transpose()? {
            let query = Query::Parts(PartsQuery { bucket, key: key.into(), upload, from, limit: 1 });
            // It may have been deleted meanwhile.
            let Reply::Parts(page) = ask(&self.target, group, query).await? else { break };
            let Some((_, part)) = page.parts.first().filter(|(number, it)| (*number, it.md5) == (from, saved.md5))
            else {
                continue;
            };
            let envelope = part.envelope.as_deref().or(body.envelope.as_deref());
            let living = Piece::of(&part.body, envelope, part.compression.as_deref());
            let owner = Owner { upload: Some(upload), part: Some(from), ..owner.clone() };
            is_repaired |=
                self.replace(owner, living, Piece::of(&saved.body, None, saved.compression.as_deref())).await?;
        }
        Ok(is_repaired)
    }

    async fn is_readable(&self, piece: &Piece<'_>) -> Result<bool> {
        // A member in a surviving fragment of a lost pack can be read, but has no redundancy.
        if let Some(member) = piece.body.member()
            && !self.is_pack_readable(&member.at.pack).await?
        {
            return Ok(false);
        }
        let _room = self.source.room_for(piece.stripes).await;
        for stripe in piece.stripes {
            if !has_succeeded(self.target.read_stored(piece.body, stripe).await)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn is_pack_readable(&self, key: &str) -> Result<bool> {
        let mut known = self.packs.lock().await;
        if let Some((_, is_readable)) = known.iter().find(|(pack, _)| pack == key) {
            return Ok(*is_readable);
        }
        let mut is_readable = true;
        for stripe in self.target.pack(key).await?.map_or(Vec::new(), |pack| pack.stripes) {
            is_readable &= has_succeeded(self.target.read_stripe(&stripe).await)?;
        }
        known.push_front((key.into(), is_readable));
        known.truncate(KNOWN_PACKS_MAX);
        Ok(is_readable)
    }

    /// Gives a row the backup's bytes unless its own can be read; returns whether it has.
    async fn replace(&self, owner: Owner, living: Piece<'_>, saved: Piece<'_>) -> Result<bool> {
        if self.is_readable(&living).await? {
            return Ok(false);
        }
        if !living.is_stored_like(&saved) {
            let text = "it was re-encrypted since that time: name another time, or restore it with --as. After a recovery of \
                        the metadata, make a backup first";
            return Err(RestoreError::Damaged(text.into()));
        }
        let (target, is_compressed) = (&self.target, saved.compression.is_some());
        let map = target.map();
        let pool = map.pool_of_body(living.body);
        let class = map.pools().mappings().find(|mapping| Some(mapping.pool) == pool).map(|mapping| mapping.class);
        let place = (owner.clone(), class.unwrap_or_default());
        let body = self.source.store(target, &self.progress, place, saved.stripes, living.envelope, is_compressed);
        let (body, group) = (body.await?, target.group_of(owner.bucket, &owner.key));
        let old = living.stripes.iter().map(|stripe| stripe.stripe).collect();
        let repack = Repack { owner, old, size_bytes: living.stored_bytes(), body, transition: None };
        match decided(commit(target, group, ImportCommand::ReplaceLost(repack)).await?)? {
            Outcome::Changed(0) => {
                Err(failed(FailureKind::Busy, "a version or its disks keep changing while it is repaired"))
            }
            Outcome::Changed(_) => Ok(true),
            _ => Err(unexpected()),
        }
    }
}
