//! Translates between a site's own bucket ids and the *pair ids*, which both sites use in their calls.
//!
//! A bucket's id can't be used twice in one cluster, because the keys, tombstones and counters of a deleted bucket
//! outlive it. But a site may have to create a deleted bucket again, if the other site still has the bucket and takes
//! over. So a standby gives each bucket an id of its own.

use aws_lc_rs::digest;
use plinth_protocol::BucketId;
use plinth_protocol::iam::Entity;
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::calls::SiteCopy;
use std::collections::BTreeMap;

/// Returns the bucket that an entity belongs to.
pub(super) fn bucket_of(entity: &Entity) -> Option<BucketId> {
    match entity {
        Entity::Bucket(it) => Some(it.bucket),
        Entity::Label(it) => Some(it.bucket),
        Entity::Share(it) => Some(it.bucket),
        _ => None,
    }
}

/// Replaces the ids of buckets all over a copy. Those that are not in the map stay.
pub(super) fn translate(copy: &mut SiteCopy, ids: &BTreeMap<BucketId, BucketId>) {
    let replace = |id: &mut BucketId| *id = ids.get(id).copied().unwrap_or(*id);
    for account in &mut copy.accounts {
        account.buckets.iter_mut().for_each(|bucket| replace(&mut bucket.bucket));
        for entity in &mut account.entities {
            match entity {
                Entity::Bucket(it) => replace(&mut it.bucket),
                Entity::Label(it) => replace(&mut it.bucket),
                Entity::Share(it) => replace(&mut it.bucket),
                _ => {}
            }
        }
    }
    copy.orders.iter_mut().for_each(|order| replace(&mut order.bucket));
}

/// Returns the id for a bucket that a standby creates. Two gateways that apply copies at the same time compute the same
/// id, and a later generation computes a different one.
pub(super) fn own_id(site: &SiteRow, pair_id: BucketId) -> BucketId {
    let seed = [pair_id.0, site.paired_s, site.position.generation, site.is_home.into()].map(u64::to_be_bytes);
    let sum = digest::digest(&digest::SHA256, seed.as_flattened());
    BucketId(u64::from_be_bytes(*sum.as_ref().first_chunk().expect("a digest has 32 bytes")))
}
