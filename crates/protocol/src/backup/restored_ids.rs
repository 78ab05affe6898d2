//! The ids that a restore gives to what it creates. They are derived, not drawn, so that a resumed restore and the
//! operators' commands recognise its work.

use crate::command::RestoreRow;
use crate::ids::BucketId;
use crate::object::BucketRow;
use crate::wire::Wire;
use aws_lc_rs::digest::{SHA256, digest};

/// Ids that one restore may use for a bucket: an operator may delete what is half done, and an id is used once.
const BUCKET_IDS_MAX: u8 = 8;

/// Returns 128 bits that only these fields give.
pub fn derived_id(fields: &[&[u8]]) -> u128 {
    let fields: Vec<bytes::Bytes> = fields.iter().map(|field| bytes::Bytes::copy_from_slice(field)).collect();
    u128::from_le_bytes(*digest(&SHA256, &fields.to_wire()).as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// Returns the ids under which a restore creates a bucket. They tell its own buckets from those of others when it resumes.
pub fn bucket_ids(record: &RestoreRow, name: &str) -> Vec<BucketId> {
    let id = |salt| derived_id(&[&record.id.to_le_bytes(), &record.began.0.to_le_bytes(), name.as_bytes(), &[salt]]);
    (0..BUCKET_IDS_MAX).map(|salt| BucketId(id(salt) as u64)).collect()
}

/// Returns whether a restore has created a bucket.
pub fn has_made(record: &RestoreRow, bucket: &BucketRow) -> bool {
    bucket_ids(record, &bucket.name).contains(&bucket.bucket)
}
