//! What a command or a query needs of a shard's range: certain keys, some part of a bucket, or nothing. A shard refuses by
//! this, and a client finds the right shard by it.

use super::{BucketCommand, Command, ErasureCommand, ImportCommand, JobCommand, ObjectCommand};
use crate::ids::BucketId;
use crate::meta::Query;
use crate::packs::{PACKS, PackCommand};

/// Keeps the items whose turn `keep` accepts.
fn keep_some<T>(items: &mut Vec<T>, keep: impl Fn(usize) -> bool) {
    let mut positions = 0..;
    items.retain(|_| positions.next().is_some_and(&keep));
}

impl Command {
    /// Visits each key that the deciding shard must own, in the command's order.
    pub fn each_key<'a>(&'a self, mut visit: impl FnMut(BucketId, &'a str)) {
        use {ImportCommand::*, JobCommand::*, ObjectCommand::*};
        match self {
            Command::Object(PutObject(it)) => visit(it.bucket, &it.key),
            Command::Object(DeleteObject(it)) | Command::Erasure(ErasureCommand::EraseVersion(it)) => {
                visit(it.bucket, &it.key)
            }
            Command::Object(CreateUpload(it)) => visit(it.bucket, &it.key),
            Command::Object(PutPart(it)) => visit(it.bucket, &it.key),
            Command::Object(CompleteUpload(it)) => visit(it.bucket, &it.key),
            Command::Object(AbortUpload(it)) => visit(it.bucket, &it.key),
            Command::Object(SetObjectAcl(it)) => visit(it.bucket, &it.key),
            Command::Object(ChangeObject(it)) => visit(it.bucket, &it.key),
            Command::Object(AppendObject(it)) => visit(it.bucket, &it.key),
            Command::Object(ReplaceMetadata(it)) => visit(it.bucket, &it.key),
            // An atomic bucket is never cut.
            Command::Object(Transact(it)) => visit(it.bucket, ""),
            Command::Import(Import(it)) => it.versions.iter().for_each(|one| visit(it.bucket, &one.key)),
            Command::Import(ImportTombstones(it)) => it.tombstones.iter().for_each(|one| visit(it.bucket, &one.key)),
            Command::Import(ImportPart(it)) => visit(it.bucket, &it.key),
            Command::Import(ReplaceLost(it)) | Command::Job(Repack(it)) => visit(it.owner.bucket, &it.owner.key),
            Command::Job(FillIn(it)) => visit(it.owner.bucket, &it.owner.key),
            Command::Job(FillInMany(all)) => all.iter().for_each(|one| visit(one.owner.bucket, &one.owner.key)),
            Command::Job(MarkMissing(it)) => visit(it.owner.bucket, &it.owner.key),
            Command::Job(RecordDamage(it)) => visit(it.owner.bucket, &it.owner.key),
            Command::Job(WriteOff(it)) => visit(it.found.owner.bucket, &it.found.owner.key),
            Command::Job(HoldRead(it) | ReleaseRead(it)) => visit(it.bucket, &it.key),
            Command::Job(Transition(it)) => visit(it.bucket, &it.version.key),
            Command::Job(Reseal(it)) => visit(it.bucket, &it.key),
            Command::Job(RecoverKeys(it)) if it.began.is_some() => visit(it.moment.bucket, it.position()),
            Command::Job(Condemn(it)) => it.orphans.iter().for_each(|one| visit(one.owner.bucket, &one.owner.key)),
            Command::Job(Expire(it)) => it.expiries.iter().for_each(|one| visit(it.bucket, &one.key)),
            Command::Job(QueueCopies(it)) => it.versions.iter().for_each(|(key, _)| visit(it.bucket, key)),
            Command::Job(SettleKeys(it)) => it.steps.iter().for_each(|step| visit(it.bucket, &step.key)),
            Command::Job(Pack(it)) => it.each_key(visit),
            _ => {}
        }
    }

    /// Returns a command of several keys with only some of them, by their positions in [`Command::each_key`].
    pub fn with_keys(&self, keep: impl Fn(usize) -> bool) -> Command {
        let mut part = self.clone();
        match &mut part {
            Command::Import(ImportCommand::Import(it)) => keep_some(&mut it.versions, keep),
            Command::Import(ImportCommand::ImportTombstones(it)) => keep_some(&mut it.tombstones, keep),
            Command::Job(JobCommand::Condemn(it)) => keep_some(&mut it.orphans, keep),
            Command::Job(JobCommand::FillInMany(all)) => keep_some(all, keep),
            Command::Job(JobCommand::Expire(it)) => keep_some(&mut it.expiries, keep),
            Command::Job(JobCommand::QueueCopies(it)) => keep_some(&mut it.versions, keep),
            Command::Job(JobCommand::SettleKeys(it)) => keep_some(&mut it.steps, keep),
            Command::Job(JobCommand::Pack(PackCommand::Switch(it))) => keep_some(&mut it.members, keep),
            Command::Job(JobCommand::Pack(PackCommand::Release(all))) => keep_some(all, keep),
            _ => {}
        }
        part
    }

    /// Returns the bucket of which the deciding shard must own some part. The command concerns that part alone.
    pub fn bucket_part(&self) -> Option<BucketId> {
        match self {
            Command::Bucket(BucketCommand::AttachBucket(bucket) | BucketCommand::ReleaseSnapshot(bucket))
            | Command::Job(JobCommand::FillClone(bucket)) => Some(*bucket),
            Command::Bucket(BucketCommand::PrepareSnapshot(it) | BucketCommand::TakeSnapshot(it)) => Some(it.snapshot),
            Command::Bucket(BucketCommand::ReturnRoom(it)) => Some(it.bucket),
            Command::Bucket(BucketCommand::GrantRoom(it)) => Some(it.bucket),
            Command::Job(JobCommand::RecoverKeys(it)) if it.began.is_none() => Some(it.moment.bucket),
            _ => None,
        }
    }
}

impl Query {
    /// Returns the key that the answering shard must own.
    pub fn key(&self) -> Option<(BucketId, &str)> {
        match self {
            Query::Object(it) | Query::UnsharedObject(it) => Some((it.bucket, &it.key)),
            Query::Parts(it) | Query::KeptParts(it) => Some((it.bucket, &it.key)),
            Query::Upload(it) => Some((it.bucket, &it.key)),
            Query::Body(it) => Some((it.bucket, &it.key)),
            Query::Fit(it) => Some((it.bucket, &it.key)),
            Query::Packs(it) => Some((PACKS, &it.from)),
            Query::SmallObjects(it) => Some((it.home, &it.from.key)),
            _ => None,
        }
    }

    /// As [`Command::bucket_part`].
    pub fn bucket_part(&self) -> Option<BucketId> {
        match self {
            Query::List(it) | Query::Snapshot(it) => Some(it.bucket),
            Query::Uploads(it) => Some(it.bucket),
            Query::Versions(it) => Some(it.bucket),
            Query::PresentKeys(it) => Some(it.bucket),
            Query::Matches((bucket, _)) => Some(*bucket),
            Query::Derivation(bucket) => Some(*bucket),
            _ => None,
        }
    }
}
