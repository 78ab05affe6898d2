//! Functions that read and decode the metadata rows of a replica, such as the stripes to which objects and parts refer.

use plinth_protocol::object::{Body, ObjectBody, PartRow, UploadRow};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, UploadId};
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

/// Where the body of an object or of a part is.
pub(crate) enum Place {
    Object(Vec<u8>),
    Part(Vec<u8>),
}

impl Place {
    pub(crate) fn of(owner: &Owner) -> Place {
        match owner.upload.zip(owner.part) {
            Some((upload, part)) => Place::part(owner.bucket, &owner.key, upload, part),
            None => Place::object(owner.bucket, &owner.key),
        }
    }

    pub(crate) fn object(bucket: BucketId, key: &str) -> Place {
        Place::Object(row_keys::object(bucket, key))
    }

    pub(crate) fn part(bucket: BucketId, key: &str, upload: UploadId, number: u16) -> Place {
        Place::Part(row_keys::part(bucket, key, upload, number))
    }
}

fn stripes(body: Body) -> Vec<StripeRef> {
    match body {
        Body::Stripes(stripes) => stripes,
        Body::Inline(_) | Body::Sealed(_) | Body::Parts(_) | Body::Packed(_) => Vec::new(),
    }
}

/// Returns the stripes that one object or part refers to; none where it is gone.
pub(crate) fn stripes_at(rows: &MemoryStore, place: &Place) -> Vec<StripeRef> {
    let body = match place {
        Place::Object(key) => row::<ObjectBody>(rows, Family::Bodies, key).map(|body| body.body),
        Place::Part(key) => row::<PartRow>(rows, Family::Parts, key).map(|part| part.body),
    };
    body.map(stripes).unwrap_or_default()
}

/// Returns the stripes that objects and parts refer to.
pub(crate) fn live_stripes(rows: &MemoryStore) -> Vec<StripeRef> {
    let all = KeyRange::default();
    let bodies = records::<ObjectBody>(rows, Family::Bodies, &all).into_iter().map(|(_, body)| body.body);
    let parts = records::<PartRow>(rows, Family::Parts, &all).into_iter().map(|(_, part)| part.body);
    bodies.chain(parts).flat_map(stripes).collect()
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
