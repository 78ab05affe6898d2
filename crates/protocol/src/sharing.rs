//! Labels of buckets, shares between accounts, and publications of open data. All three are entities of the IAM directory, in
//! the account that owns the bucket. Only operators write them.

use crate::ids::BucketId;
use crate::text::is_deceptive;
use crate::wire::WireError;
use crate::{numbered, record};

/// The bucket of the catalogue of open data. No client can create a bucket of this name.
pub const OPEN_DATA_BUCKET: &str = "_open-data";
/// Longest title, purpose or other text, in bytes.
pub const SHARING_TEXT_BYTES_MAX: usize = 1024;
/// Most places of a label.
pub const PLACES_MAX: usize = 16;
/// Longest name of a location, and longest place, in bytes.
const PLACE_BYTES_MAX: usize = 64;

numbered! {
    /// How much protection a bucket's data needs. A later class needs more.
    pub enum DataClass {
        /// The only class that can be published.
        Public = 1,
        Internal = 2,
        Important = 3,
        Core = 4,
    }
}

impl DataClass {
    /// Returns the name by which operators know it.
    pub fn name(self) -> &'static str {
        ["public", "internal", "important", "core"][self as usize - 1]
    }
}

record! {
    /// The label of a bucket. It also holds for the bucket's snapshots.
    pub struct BucketLabel {
        1 => bucket: BucketId,
        2 => class: DataClass,
        /// The agency that answers for the data.
        3 => agency: String,
        4 => is_personal: bool,
        /// The places to which the data may go. Empty: any.
        5 => places: Vec<String>,
    }
}

impl BucketLabel {
    /// Returns whether the data may go to a place. An unstated place is outside every list.
    pub fn allows_place(&self, place: Option<&str>) -> bool {
        self.places.is_empty() || place.is_some_and(|place| is_within_any(place, &self.places))
    }

    /// Returns whether the bucket's snapshots may be open data.
    pub fn is_publishable(&self) -> bool {
        self.class == DataClass::Public && !self.is_personal
    }

    /// Returns whether this label protects less than another one in any respect.
    pub fn is_below(&self, old: &BucketLabel) -> bool {
        let keeps_places = match &self.places[..] {
            [] => old.places.is_empty(),
            places => places.iter().all(|place| old.allows_place(Some(place))),
        };
        self.class < old.class || (old.is_personal && !self.is_personal) || !keeps_places
    }

    /// Returns the label in words. Proposals have them, so a change needs a feature level.
    pub fn words(&self) -> String {
        let places = if self.places.is_empty() { "any place".into() } else { self.places.join(",") };
        let personal = if self.is_personal { "personal" } else { "not personal" };
        format!("{}, {personal}, in {places}, of \"{}\"", self.class.name(), self.agency)
    }

    pub(crate) fn check(&self) -> Result<(), WireError> {
        let is_sound = self.places.len() <= PLACES_MAX && self.places.iter().all(|place| check_place(place).is_ok());
        is_sound.then_some(()).ok_or(WireError::OutOfRange("places")).and(check_texts(&[&self.agency]))
    }
}

record! {
    /// The right of another account to list and read the current objects below a prefix.
    pub struct Share {
        /// Drawn at random.
        1 => id: String,
        2 => bucket: BucketId,
        /// The row outlives its bucket, as an entry of the register.
        3 => bucket_name: String,
        4 => prefix: String,
        /// An account's name.
        5 => receiver: String,
        6 => purpose: String,
        7 => legal_basis: String,
        8 => created_ms: u64,
        9 => until_ms: u64,
        /// When it was ended before its time.
        10 => ended_ms: Option<u64>,
    }
}

impl Share {
    /// Returns how the names of a bucket's shares with one receiver begin in the directory.
    pub fn names_of(bucket: BucketId, receiver: &str) -> String {
        format!("{}/{receiver}/", bucket.0)
    }

    /// Returns its name in the directory.
    pub fn name(&self) -> String {
        Share::names_of(self.bucket, &self.receiver) + &self.id
    }

    /// Returns whether it admits its receiver. The end of an ended share depends on no clock.
    pub fn is_active(&self, now_ms: u64) -> bool {
        self.ended_ms.is_none() && now_ms < self.until_ms
    }

    /// Returns its state as answers name it.
    pub fn state(&self, now_ms: u64) -> &'static str {
        match self.ended_ms {
            Some(_) => "ENDED",
            None if self.is_active(now_ms) => "ACTIVE",
            None => "EXPIRED",
        }
    }

    pub(crate) fn check(&self) -> Result<(), WireError> {
        let is_id = !self.id.is_empty() && self.id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_id.then_some(()).ok_or(WireError::OutOfRange("id"))?;
        check_texts(&[&self.prefix, &self.purpose, &self.legal_basis])
    }
}

record! {
    /// A snapshot that anybody may read, for as long as the label of its source allows that.
    pub struct Publication {
        1 => bucket: BucketId,
        2 => bucket_name: String,
        /// The bucket that the snapshot shows.
        3 => source: BucketId,
        4 => title: String,
        5 => description: String,
        /// A URL.
        6 => licence: String,
        7 => publisher: String,
        /// The URL under which the public reaches the gateways, without a slash at its end.
        8 => endpoint: String,
        9 => issued_ms: u64,
    }
}

impl Publication {
    pub(crate) fn check(&self) -> Result<(), WireError> {
        (is_web_url(&self.licence) && is_web_url(&self.endpoint)).then_some(()).ok_or(WireError::OutOfRange("url"))?;
        check_texts(&[&self.title, &self.description, &self.licence, &self.publisher, &self.endpoint])
    }
}

fn check_texts(texts: &[&String]) -> Result<(), WireError> {
    let is_sound = texts.iter().all(|text| text.len() <= SHARING_TEXT_BYTES_MAX && !text.contains(is_deceptive));
    is_sound.then_some(()).ok_or(WireError::OutOfRange("text"))
}

/// Returns whether a text is a URL of HTTP that can stand in a link and in RDF as it is.
pub fn is_web_url(text: &str) -> bool {
    let rest = text.strip_prefix("https://").or(text.strip_prefix("http://")).unwrap_or_default();
    rest.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
        && rest.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte))
}

/// Returns whether a text can name a location, or be a part of a place.
pub fn is_place_name(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    is_plain && (1..=PLACE_BYTES_MAX).contains(&name.len())
}

/// Checks the form of a place: a path such as `VN` or `VN/hanoi`.
pub fn check_place(place: &str) -> Result<(), String> {
    match place.len() <= PLACE_BYTES_MAX && place.split('/').all(is_place_name) {
        true => Ok(()),
        false => Err(format!("{place:?} is no place: write up to 64 bytes, such as VN or VN/hanoi")),
    }
}

/// Returns whether a place is one of a list, or lies within one.
pub fn is_within_any(place: &str, outer: &[String]) -> bool {
    outer.iter().any(|outer| place.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_lowered_by_its_class_its_persons_or_a_further_place() {
        let label = |class, is_personal, places: &[&str]| BucketLabel {
            bucket: BucketId(1),
            class,
            agency: "a".into(),
            is_personal,
            places: places.iter().map(ToString::to_string).collect(),
        };
        let old = label(DataClass::Internal, true, &["VN"]);
        assert!(!old.is_below(&old) && !label(DataClass::Core, true, &["VN/hanoi"]).is_below(&old));
        assert!(label(DataClass::Public, true, &["VN"]).is_below(&old));
        assert!(label(DataClass::Core, false, &["VN"]).is_below(&old));
        for places in [&[][..], &["VN", "SG"], &["VNX"]] {
            assert!(label(DataClass::Core, true, places).is_below(&old), "{places:?}");
        }
    }
}
