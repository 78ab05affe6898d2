//! A version as a listing shows it, with its id and its time in Plinth.

use plinth_protocol::{HybridTime, VersionId};
use plinth_remote::parse_date;
use plinth_remote::xml::Element;
use plinth_sigv4::sha256_hex;

/// The id of a version that was written without versioning.
pub(super) const NULL_ID: &str = "null";

/// A version or a delete marker, as a listing shows it.
#[derive(Clone)]
pub(super) struct Version {
    pub key: String,
    /// Its id as its own side spells it.
    pub listed_id: String,
    /// Its id and its time in Plinth.
    pub id: VersionId,
    pub time: HybridTime,
    /// Without quotes.
    pub etag: String,
    pub size_bytes: u64,
    pub is_marker: bool,
}

impl Version {
    /// Reads an entry of a listing.
    pub fn read(key: String, element: &Element) -> Option<Version> {
        let is_marker = element.name == "DeleteMarker";
        let listed_id = element.text_of("VersionId").filter(|id| !id.is_empty()).unwrap_or(NULL_ID).to_owned();
        let milliseconds = parse_date(element.text_of("LastModified")?)?;
        let etag = element.text_of("ETag").unwrap_or_default().trim_matches('"').to_owned();
        let size_bytes = if is_marker { 0 } else { element.text_of("Size")?.parse().ok()? };
        // A `null` version is replaced in place, so a changed one must get another id.
        let name = if listed_id == NULL_ID { format!("{key}\0{milliseconds}\0{etag}") } else { listed_id.clone() };
        let id = id_in_plinth(&name)?;
        // A replica's time is not 0.
        let time = HybridTime::from_millis(milliseconds.max(1));
        Some(Version { key, listed_id, id, time, etag, size_bytes, is_marker })
    }
}

/// Returns the id in Plinth for an id of the source. A UUID keeps its digits, and any other id is hashed.
pub(super) fn id_in_plinth(name: &str) -> Option<VersionId> {
    id_of(&name.replace('-', "")).or_else(|| id_of(&sha256_hex(name.as_bytes())[..32]))
}

fn id_of(digits: &str) -> Option<VersionId> {
    let id = VersionId(u128::from_str_radix(digits, 16).ok()?);
    (id != VersionId::NULL && id.to_string() == digits).then_some(id)
}
