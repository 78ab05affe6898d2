//! `Holder`: identifies the object or part whose row refers to a stripe.

use crate::store::{Family, row_keys};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::stripe::Owner;
use plinth_protocol::wire::WireError;
use plinth_protocol::{BucketId, UploadId, VersionId};

/// Whose bytes a body holds: an object's own, or those of one of its parts.
#[derive(Clone, Copy)]
pub(crate) struct Holder<'a> {
    pub bucket: BucketId,
    pub key: &'a str,
    pub part: Option<(UploadId, u16)>,
    /// The id that an object's body stands under, if any.
    pub id: Option<VersionId>,
}

impl<'a> Holder<'a> {
    /// Returns the holder of the body of the object at a key.
    pub(crate) fn of_object(bucket: BucketId, key: &'a str, row: &'a ObjectRow) -> Self {
        Holder { bucket, key: row.home_key(key), part: None, id: row.body_id() }
    }

    pub(crate) fn of_part(bucket: BucketId, key: &'a str, upload: UploadId, number: u16) -> Self {
        Holder { bucket, key, part: Some((upload, number)), id: None }
    }

    /// Returns the holder of the body that stands under a key.
    pub(crate) fn of_body(place: &'a row_keys::Parsed<'_>) -> Result<Self, WireError> {
        Ok(Holder { bucket: place.bucket, key: &place.key, part: None, id: row_keys::parse_body_id(place.suffix)? })
    }

    /// Returns the holder of the row that stands under a key, among the parts or the bodies.
    pub(crate) fn of_row(family: Family, place: &'a row_keys::Parsed<'_>) -> Result<Self, WireError> {
        if family != Family::Parts {
            return Holder::of_body(place);
        }
        let (upload, number) = place.suffix.split_last_chunk().ok_or(WireError::Truncated)?;
        Ok(Holder::of_part(place.bucket, &place.key, row_keys::parse_upload(upload)?, u16::from_be_bytes(*number)))
    }

    /// Returns the holder that an owner names which this shard has made. For one from a fragment see
    /// `history::holder_of`.
    pub(crate) fn named(owner: &'a Owner) -> Self {
        Holder { bucket: owner.bucket, key: &owner.key, part: owner.upload.zip(owner.part), id: owner.version }
    }

    /// Returns the family of the row that refers to the stripes.
    pub(crate) fn family(&self) -> Family {
        if self.part.is_some() { Family::Parts } else { Family::Bodies }
    }

    /// Returns the key of the row that refers to the stripes.
    pub(crate) fn row(&self) -> Vec<u8> {
        match self.part {
            None => row_keys::body(self.bucket, self.key, self.id),
            Some((upload, number)) => row_keys::part(self.bucket, self.key, upload, number),
        }
    }
}

/// Returns a holder's name as fragments carry it.
pub(crate) fn owner(holder: Holder<'_>, ordinal: u32, offset: u64) -> Owner {
    Owner {
        bucket: holder.bucket,
        key: holder.key.to_owned(),
        upload: holder.part.map(|(upload, _)| upload),
        part: holder.part.map(|(_, number)| number),
        ordinal,
        offset,
        version: holder.id,
    }
}
