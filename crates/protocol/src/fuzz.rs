//! Fuzz targets for the protocol's decoders: plain functions over untrusted bytes, which panic if an invariant is
//! broken. The ordinary tests run them on the golden files' bytes and on seeded mutations of those (`tests/fuzz.rs`),
//! and `make fuzz` under libFuzzer.

use crate::cluster::map::{ClusterMap, DiskRecord};
use crate::frame::{fragment_bytes, verify_and_sum, verify_frames};
use crate::meta::{MetaRequest, Reply};
use crate::object::{Body, PartRow};
use crate::storage::{DiskStat, StorageReply, StorageRequest};
use crate::stripe::{FRAGMENT_BYTES_MAX, FragmentHeader, StripeRef};
use crate::wire::Wire;

/// Decodes a record, and checks that encoding and decoding it again is stable.
fn round_trip<T: Wire + PartialEq>(data: &[u8]) -> Option<T> {
    let value = T::decode(data).ok()?;
    let again = T::decode(&value.to_wire());
    assert!(again.as_ref() == Ok(&value), "a record reads back its own bytes");
    Some(value)
}

/// A stripe reference: nothing panics; one that passes its check has the geometry that it promises.
pub fn stripe_reference(data: &[u8]) {
    if let Some(stripe) = round_trip::<StripeRef>(data) {
        use_stripe(&stripe);
    }
    fragment(data);
    if let Some(Body::Stripes(stripes)) = round_trip::<Body>(data) {
        stripes.iter().for_each(use_stripe);
    }
    if let Some(part) = round_trip::<PartRow>(data) {
        let _ = part.body.check(part.size_bytes);
    }
}

/// The header of a fragment on a disk, and the same bytes as its frames. Returns whether they are a header.
pub fn fragment(data: &[u8]) -> bool {
    let Some(header) = round_trip::<FragmentHeader>(data) else { return false };
    use_stripe(&header.stripe);
    let _ = (verify_frames(data, header.fragment, u16::MAX), verify_and_sum(data, header.fragment));
    true
}

fn use_stripe(stripe: &StripeRef) {
    let sound = stripe.check().is_ok();
    let (mut held, mut slots) = (0, 0u64);
    for index in stripe.indexes() {
        let payload = stripe.fragment_payload(index);
        let slot = stripe.slot(index);
        let _ = (stripe.is_missing(index), stripe.fragment(index));
        if sound {
            assert!(fragment_bytes(payload) <= FRAGMENT_BYTES_MAX, "no fragment is larger than the largest");
            assert!(slot < stripe.code.width() && slots & 1 << slot == 0, "each fragment has a slot of its own");
            slots |= 1 << slot;
            held += if index < stripe.code.k { payload as u64 } else { 0 };
        }
    }
    assert!(!sound || held == stripe.payload_bytes, "the data fragments hold the payload");
}

/// A storage node's reports and replies, and requests to one: nothing panics.
pub fn storage_report(data: &[u8]) {
    let _ = (round_trip::<StorageRequest>(data), round_trip::<StorageReply>(data));
    if let Some(disk) = round_trip::<DiskRecord>(data) {
        let _ = (disk.misleads(u64::MAX, 0), disk.misleads(0, u64::MAX));
    }
    if let Some(stat) = round_trip::<DiskStat>(data) {
        let disk = DiskRecord {
            disk: stat.disk,
            node: crate::NodeId(1),
            incarnation: stat.incarnation,
            state: crate::cluster::map::State::Up,
            name: String::new(),
            size_bytes: stat.size_bytes,
            used_bytes: Some(stat.used_bytes),
            quarantined: None,
            write_stop_bytes: stat.write_stop_bytes,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        };
        let _ = (disk.misleads(0, stat.quarantined), disk.misleads(u64::MAX, 0));
    }
    if let Some(map) = round_trip::<ClusterMap>(data) {
        let _ = (map.pg(crate::PgId(u32::MAX)), map.shard(crate::BucketId(u64::MAX), ""));
    }
}

/// A request to the metadata and its reply: read or refused, never a panic.
pub fn meta_message(data: &[u8]) {
    let _ = (round_trip::<MetaRequest>(data), round_trip::<Reply>(data));
}
