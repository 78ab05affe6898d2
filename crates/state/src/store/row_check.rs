//! Checks that a stored row can be decoded: its key, and its value as the record type that belongs to the key.

use super::Family;
use super::row_keys::{self, registry};
use super::rows::{
    self, AppliedRow, BucketName, BucketsByAccount, ClosedBucketRow, DeferredDelete, DiscardedBucket, DiscardedUpload,
    Expiring, MapHeader, MissingFragments, MoveSearch, MovedSlots, NodeRow, OpenBucketRow, Remembered, ShardRow,
    WriterRow,
};
use plinth_protocol::cluster::map::{DiskRecord, PlacementGroup, ShardRecord};
use plinth_protocol::meta::{AccessKeyRow, CertificateRow, DiskHistory, JobRow, JoinTokenRow, VoterRecord};
use plinth_protocol::object::{BucketRow, ObjectBody, ObjectRow, PartRow, UploadRow};
use plinth_protocol::repair::RepairToken;
use plinth_protocol::wire::{Wire, WireError};

/// Checks a row. The membership is its writer's own, and not looked at.
pub fn check_row(family: Family, key: &[u8], row: &[u8]) -> Result<(), WireError> {
    crate::ranges::owners::place_of(family, key, row)?;
    let of_key = || row_keys::parse(key).map(drop);
    match family {
        Family::Objects => of_key().and_then(|()| read::<ObjectRow>(row)),
        Family::Bodies => of_key().and_then(|()| read::<ObjectBody>(row)),
        Family::Uploads => of_key().and_then(|()| read::<UploadRow>(row)),
        Family::Parts => of_key().and_then(|()| read::<PartRow>(row)),
        Family::Deletes => read::<DeferredDelete>(row),
        Family::FillIns => read::<MissingFragments>(row),
        Family::Tokens => read::<Remembered>(row),
        Family::TokenExpiry => {
            row_keys::parse_expiry(key)?;
            // Nothing is kept of outcomes without an issue time.
            if row.is_empty() { Ok(()) } else { read::<Expiring>(row) }
        }
        Family::State => check_state(key, row),
        Family::Registry => check_registry(key, row),
        Family::Versions => match tag_of(key)? {
            row_keys::HISTORY => {
                row_keys::parse_history(key).and_then(row_keys::parse).and_then(|_| read::<ObjectRow>(row))
            }
            row_keys::INDEX => row_keys::parse(row_keys::untagged(key)).and_then(|_| read::<rows::VersionRow>(row)),
            row_keys::GONE => {
                row_keys::parse_gone(key).and_then(row_keys::parse).and_then(|_| read::<rows::GoneVersion>(row))
            }
            other => Err(WireError::UnknownVariant(other.into())),
        },
        Family::Outbox => match tag_of(key)? {
            crate::backup::archive::ENTRY => read::<rows::ArchiveRow>(row),
            crate::audit::RECORD => read::<String>(row),
            crate::events::QUEUE => read::<plinth_protocol::events::QueueRow>(row),
            crate::events::EVENT => read::<plinth_protocol::events::Event>(row),
            crate::replication::copy_queues::QUEUE => read::<plinth_protocol::replication::CopyQueue>(row),
            crate::replication::copy_queues::ENTRY => read::<plinth_protocol::replication::CopyEntry>(row),
            other => Err(WireError::UnknownVariant(other.into())),
        },
    }
}

fn read<T: Wire>(row: &[u8]) -> Result<(), WireError> {
    rows::fields(row).and_then(T::decode).map(drop)
}

fn tag_of(key: &[u8]) -> Result<u8, WireError> {
    key.first().copied().ok_or(WireError::Truncated)
}

fn check_state(key: &[u8], row: &[u8]) -> Result<(), WireError> {
    match key {
        row_keys::APPLIED => return read::<AppliedRow>(row),
        row_keys::MEMBERSHIP => return Ok(()),
        row_keys::SHARD => return read::<ShardRow>(row),
        row_keys::TRAIL => return read::<plinth_protocol::audit::GroupTrail>(row),
        row_keys::MOVE_SEARCH | row_keys::INDEX_FILL => return read::<MoveSearch>(row),
        _ => {}
    }
    let tag = tag_of(key)?;
    match tag {
        _ if tag == row_keys::OPEN_BUCKETS[0] => read::<OpenBucketRow>(row),
        row_keys::CLOSED_BUCKET => read::<ClosedBucketRow>(row),
        _ if tag == row_keys::DISCARDED_UPLOADS[0] => read::<DiscardedUpload>(row),
        _ if tag == row_keys::DISCARDED_BUCKETS[0] => read::<DiscardedBucket>(row),
        row_keys::MOVED_GROUP => read::<MovedSlots>(row),
        row_keys::CONDEMNED => read::<rows::CondemnedStripe>(row),
        row_keys::ACCOUNT_QUOTA => read::<rows::AccountQuotaRow>(row),
        row_keys::BUCKET_RULES => read::<plinth_protocol::bucket::BucketRules>(row),
        row_keys::BUCKET_KEYS => read::<rows::BucketKeysRow>(row),
        row_keys::GRANT => read::<plinth_protocol::backup::archive::GrantRow>(row),
        row_keys::REVOKED_GRANT => read::<rows::RevokedGrant>(row),
        row_keys::SNAPSHOT => read::<plinth_protocol::bucket::snapshots::Moment>(row),
        row_keys::USAGE_OFFSET => read::<rows::UsageOffset>(row),
        row_keys::DERIVATION | row_keys::CLOSED_DERIVATION => {
            read::<plinth_protocol::bucket::snapshots::Derivation>(row)
        }
        row_keys::CLASS_BYTES => read::<plinth_protocol::usage::ClassBytes>(row),
        row_keys::LINK_COUNT => read::<rows::LinkCount>(row),
        row_keys::DAMAGE => read::<rows::DamageRow>(row),
        row_keys::HOLD => read::<rows::HoldRow>(row),
        row_keys::KEPT_PART => read::<PartRow>(row),
        row_keys::KEPT_UPLOAD => read::<rows::KeptUpload>(row),
        row_keys::PARKED_COUNT => read::<rows::ParkedCount>(row),
        other => Err(WireError::UnknownVariant(other.into())),
    }
}

fn check_registry(key: &[u8], row: &[u8]) -> Result<(), WireError> {
    match tag_of(key)? {
        registry::HEADER => read::<MapHeader>(row),
        registry::MAP_REVISION => read::<rows::MapRevision>(row),
        registry::MAP_STAMP | registry::MAP_CHANGE => read::<rows::MapStamp>(row),
        registry::NODE => read::<NodeRow>(row),
        registry::DISK => read::<DiskRecord>(row),
        registry::PG => read::<PlacementGroup>(row),
        registry::SHARD => read::<ShardRecord>(row),
        registry::VOTER => read::<VoterRecord>(row),
        registry::WRITER => read::<WriterRow>(row),
        registry::BUCKET => read::<BucketRow>(row),
        registry::BUCKET_ID | registry::BUCKET_OF_ACCOUNT | registry::CHILD => read::<BucketName>(row),
        registry::DOCUMENT => read::<plinth_protocol::bucket::BucketDocument>(row),
        registry::KEK_RING => read::<plinth_protocol::keys::encryption::KekRing>(row),
        registry::DESTRUCTIONS => read::<plinth_protocol::keys::destruction::Destructions>(row),
        registry::RESTORE => read::<plinth_protocol::meta::RestoreRow>(row),
        registry::SHRED => read::<plinth_protocol::keys::destruction::ShredRow>(row),
        registry::DELETED_KEKS => read::<rows::DeletedKeks>(row),
        registry::ACCESS_KEY => read::<AccessKeyRow>(row),
        registry::DIRECTORY_HEADER => read::<rows::DirectoryHeader>(row),
        registry::DIRECTORY_ROW => read::<plinth_protocol::iam::DirectoryRow>(row),
        registry::DIRECTORY_STAMP | registry::DIRECTORY_ACCOUNT | registry::DIRECTORY_REMOVAL => {
            read::<rows::DirectoryStamp>(row)
        }
        registry::KEY_OWNER => read::<rows::KeyOwner>(row),
        registry::JOIN_TOKEN => read::<JoinTokenRow>(row),
        registry::CERTIFICATE => read::<CertificateRow>(row),
        registry::BUCKETS_BY_ACCOUNT => read::<BucketsByAccount>(row),
        registry::REPAIR_TOKEN => read::<RepairToken>(row),
        registry::STATE_NOTE => read::<plinth_protocol::meta::StateNote>(row),
        registry::STREAM => read::<plinth_protocol::audit::StreamRow>(row),
        registry::CHECKPOINT => read::<plinth_protocol::audit::Checkpoint>(row),
        registry::ACCESS => read::<plinth_protocol::access::AccessState>(row),
        registry::JOB | registry::JOB_PART => read::<JobRow>(row),
        registry::STRIPE_INDEX => {
            crate::repair::stripe_index::Entry::parse(key).and_then(|entry| row_keys::parse(entry.place)).map(drop)
        }
        registry::USAGE => read::<plinth_protocol::usage::UsageRow>(row),
        registry::STORED => read::<crate::usage::Stored>(row),
        registry::USAGE_STREAM => read::<crate::usage::LastReport>(row),
        registry::SHARE_USE => read::<plinth_protocol::usage::ShareUse>(row),
        registry::LABEL_PLACES => read::<plinth_protocol::sharing::BucketLabel>(row),
        registry::ERASURE => read::<plinth_protocol::keys::erasure::ErasureRow>(row),
        registry::ERASURES => read::<crate::keys::erasures::ErasureIds>(row),
        registry::PLAN => read::<plinth_protocol::meta::LayoutPlan>(row),
        registry::DISK_HISTORY => read::<DiskHistory>(row),
        other => Err(WireError::UnknownVariant(other.into())),
    }
}
