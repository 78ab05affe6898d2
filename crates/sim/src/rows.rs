//! Functions that read and decode the metadata rows of a replica, such as the stripes to which objects and parts refer.

use plinth_protocol::BucketId;
use plinth_protocol::object::{Body, ObjectBody, PartRow, UploadRow};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_state::store::row_keys;
use plinth_state::store::rows::decode;
use plinth_state::{Cursor, Family, KeyRange, MemoryStore, Store, View};

/// Returns a replica's rows without those that a split has given away.
pub(crate) fn own(rows: &MemoryStore) -> impl View {
    plinth_state::OwnRows::new(rows.view(), true).expect("rows in memory can be read")
}

/// Returns one row, where there is one.
pub(crate) fn row<T: Wire>(rows: &MemoryStore, family: Family, key: &[u8]) -> Option<T> {
    let row = own(rows).get(family, key).expect("rows in memory can be read")?;
    Some(decode(family, &row).expect("a replica reads its own rows"))
}

/// Returns the records of a range of one family, by their keys.
pub(crate) fn records<T: Wire>(rows: &MemoryStore, family: Family, range: &KeyRange) -> Vec<(Vec<u8>, T)> {
    let view = own(rows);
    let mut cursor = view.cursor(family, range).expect("rows in memory can be read");
    let mut records = Vec::new();
    while let Some((key, row)) = cursor.item() {
        records.push((key.to_vec(), decode(family, row).expect("a replica reads its own rows")));
        cursor.step().expect("rows in memory can be read");
    }
    records
}

/// Returns whether a shard has a version, a delete marker or a snapshot of a bucket.
pub(crate) fn has_bucket(rows: &MemoryStore, bucket: BucketId) -> bool {
    let kinds =
        [(Family::Objects, &[][..]), (Family::Versions, &[row_keys::HISTORY]), (Family::State, &[row_keys::SNAPSHOT])];
    kinds.into_iter().any(|(family, tag)| {
        let (view, range) = (own(rows), KeyRange::of_prefix(&[tag, &bucket.0.to_be_bytes()].concat()));
        view.cursor(family, &range).expect("rows in memory can be read").item().is_some()
    })
}

/// The rows of one object key: the bodies of its versions, and the parts of its uploads.
pub(crate) struct Place(KeyRange);

impl Place {
    pub(crate) fn of(owner: &Owner) -> Place {
        Place::object(owner.bucket, &owner.key)
    }

    /// Returns the rows of all keys of a bucket.
    pub(crate) fn bucket(bucket: BucketId) -> Place {
        Place(KeyRange::of_prefix(&bucket.0.to_be_bytes()))
    }

    pub(crate) fn object(bucket: BucketId, key: &str) -> Place {
        Place(KeyRange::of_prefix(&row_keys::object(bucket, key)))
    }
}

fn stripes(body: Body) -> Vec<StripeRef> {
    match body {
        Body::Stripes(stripes) => stripes,
        Body::Inline(_) | Body::Sealed(_) | Body::Parts(_) | Body::Packed(_) => Vec::new(),
    }
}

/// Returns the stripes that the versions and parts of one key refer to.
pub(crate) fn stripes_at(rows: &MemoryStore, Place(range): &Place) -> Vec<StripeRef> {
    let bodies = records::<ObjectBody>(rows, Family::Bodies, range).into_iter().map(|(_, body)| body.body);
    let parts = records::<PartRow>(rows, Family::Parts, range).into_iter().map(|(_, part)| part.body);
    bodies.chain(parts).flat_map(stripes).collect()
}

/// Returns the key of the pack of each packed version.
pub(crate) fn named_packs(rows: &MemoryStore) -> Vec<String> {
    let bodies = records::<ObjectBody>(rows, Family::Bodies, &KeyRange::default());
    bodies.iter().filter_map(|(_, body)| Some(body.body.member()?.at.pack.clone())).collect()
}

/// Returns the stripes that objects and parts refer to.
pub(crate) fn live_stripes(rows: &MemoryStore) -> Vec<StripeRef> {
    stripes_at(rows, &Place(KeyRange::default()))
}

/// Returns the stripes of objects, without those of uploads that are still open.
pub(crate) fn object_stripes(rows: &MemoryStore) -> Vec<StripeRef> {
    let all = KeyRange::default();
    let uploads = records::<UploadRow>(rows, Family::Uploads, &all);
    let is_open = |key: &[u8]| uploads.iter().any(|(upload, _)| key.starts_with(upload));
    let bodies = records::<ObjectBody>(rows, Family::Bodies, &all).into_iter().map(|(_, body)| body.body);
    let parts = records::<PartRow>(rows, Family::Parts, &all).into_iter().filter(|(key, _)| !is_open(key));
    bodies.chain(parts.map(|(_, part)| part.body)).flat_map(stripes).collect()
}
