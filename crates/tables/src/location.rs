//! The location of a table or a view within its bucket, and the pointer to its current metadata file.

use crate::error::{Error, Result, ensure};
use crate::names::ascii_folder_of;
use serde::{Deserialize, Serialize};

/// Longest pointer, in bytes.
pub const POINTER_BYTES_MAX: usize = 200;
/// The key of a pointer within its location.
pub const POINTER_PATH: &str = "metadata/version-hint.text";
/// Longest location, in bytes. It leaves room in a key for the names of files.
const LOCATION_BYTES_MAX: usize = 700;
/// Hadoop's S3A is known by the last two.
const SCHEMES: [&str; 3] = ["s3://", "s3a://", "s3n://"];
const METADATA_SUFFIX: &str = ".metadata.json";
const UUID_DIGITS: usize = 32;
/// Most bytes of a table's name in its default location. The UUID after it keeps locations apart.
const NAME_IN_LOCATION_BYTES_MAX: usize = 300;

/// Returns the bucket and the key of an S3 URL.
pub(crate) fn split_url(url: &str) -> Option<(&str, &str)> {
    SCHEMES.iter().find_map(|scheme| url.strip_prefix(scheme))?.split_once('/')
}

/// Returns the folders that a key or a prefix lies in, each with its last slash. The first is the bucket's top, which is empty.
pub fn folders_above(key: &str) -> impl Iterator<Item = &str> {
    std::iter::once("").chain(key.match_indices('/').map(|(at, _)| &key[..=at]))
}

fn hyphenated(digits: &str) -> String {
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-")
}

/// Makes a UUID of version 4 from random bits.
pub fn uuid_of(random: u128) -> String {
    hyphenated(&format!("{:032x}", (random & !((0xf << 76) | (0x3 << 62))) | (0x4 << 76) | (0x2 << 62)))
}

/// Returns the usual spelling of a UUID, which may lack its hyphens.
pub(crate) fn parse_uuid(text: &str) -> Option<String> {
    let digits = text.replace('-', "").to_ascii_lowercase();
    let is_uuid = digits.len() == UUID_DIGITS && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_uuid.then(|| hyphenated(&digits)).filter(|uuid| text.len() == UUID_DIGITS || uuid.eq_ignore_ascii_case(text))
}

/// The folder of a table or a view, without a slash at either end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Location(String);

impl TryFrom<String> for Location {
    type Error = Error;

    fn try_from(path: String) -> Result<Self> {
        ensure!(path.len() <= LOCATION_BYTES_MAX, "A location has at most {LOCATION_BYTES_MAX} bytes.");
        // Clients would resolve these to another folder than the one that rights were checked for.
        let is_plain = !path.contains(|letter: char| letter.is_control() || "%?#*\\".contains(letter))
            && path.split('/').all(|part| !matches!(part, "" | "." | ".."));
        ensure!(is_plain, "A location is a folder of the bucket, without empty parts, `.`, `..` and any of %?#*\\.");
        Ok(Location(path))
    }
}

impl Location {
    /// Returns the location of a new table or view whose creator names none, in the folder of its namespace.
    ///
    /// # Errors
    /// `Invalid` if it would be too long.
    pub fn of_new(folder: &str, name: &str, uuid: &str) -> Result<Self> {
        let mut name = ascii_folder_of(name);
        name.truncate(NAME_IN_LOCATION_BYTES_MAX);
        format!("{folder}{name}-{uuid}").try_into()
    }

    /// Reads the URL of a location.
    ///
    /// # Errors
    /// `Invalid` unless it is a folder of this bucket.
    pub fn from_url(bucket: &str, url: &str) -> Result<Self> {
        let path = split_url(url).filter(|(named, _)| *named == bucket).map(|(_, path)| path);
        let path = path.ok_or_else(|| Error::Invalid(format!("The location must be below s3://{bucket}/.")))?;
        path.trim_end_matches('/').to_owned().try_into()
    }

    /// Reads the URL of a metadata file.
    ///
    /// # Errors
    /// `Invalid` unless it is in the folder `metadata` of a location in this bucket.
    pub fn of_file(bucket: &str, url: &str) -> Result<(Self, Pointer)> {
        let parts = url.rsplit_once("/metadata/").filter(|(_, file)| file.ends_with(METADATA_SUFFIX));
        let (location, file) = parts
            .ok_or_else(|| Error::Invalid(format!("The file must be LOCATION/metadata/NAME{METADATA_SUFFIX}.")))?;
        Ok((Location::from_url(bucket, location)?, Pointer::parse(file.as_bytes())?))
    }

    /// Returns its URL.
    pub fn url(&self, bucket: &str) -> String {
        format!("s3://{bucket}/{}", self.0)
    }

    /// Returns what its keys begin with.
    pub fn prefix(&self) -> String {
        format!("{}/", self.0)
    }

    /// Returns the key of its pointer.
    pub fn pointer_key(&self) -> String {
        format!("{}/{POINTER_PATH}", self.0)
    }

    /// Returns the key of the metadata file that a pointer names.
    pub fn file_key(&self, pointer: &Pointer) -> String {
        format!("{}/metadata/{}{METADATA_SUFFIX}", self.0, pointer.0)
    }

    /// Returns the UUID that it ends in, with or without hyphens.
    pub fn uuid(&self) -> Option<String> {
        let ending = |length| parse_uuid(self.0.get(self.0.len().checked_sub(length)?..)?);
        ending(UUID_DIGITS + 4).or_else(|| ending(UUID_DIGITS))
    }

    /// Returns whether one of two locations is within the other.
    pub(crate) fn overlaps(&self, other: &Location) -> bool {
        let within = |inner: &str, outer: &str| {
            inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        within(&self.0, &other.0) || within(&other.0, &self.0)
    }
}

/// The name of a metadata file without its suffix, such as `00003-UUID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pointer(String);

impl Pointer {
    /// Reads a pointer. As in other readers, a bare number N stands for Hadoop's `vN`.
    ///
    /// # Errors
    /// `Invalid` unless it is a plain name, which can't lead out of its folder.
    pub fn parse(content: &[u8]) -> Result<Self> {
        let text = str::from_utf8(content).unwrap_or_default().trim();
        let name = text.strip_suffix(METADATA_SUFFIX).unwrap_or(text);
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        ensure!(is_plain && (1..=POINTER_BYTES_MAX).contains(&name.len()), "The pointer names no metadata file.");
        Ok(Pointer(if text.bytes().all(|byte| byte.is_ascii_digit()) { format!("v{name}") } else { name.into() }))
    }

    /// Names the file that follows another one, or the first.
    pub fn after(previous: Option<&Pointer>, random: u128) -> Self {
        let number = previous.and_then(|it| it.0.trim_start_matches('v').split('-').next()?.parse::<u32>().ok());
        Pointer(format!("{:05}-{}", number.map_or(0, |number| u64::from(number) + 1), uuid_of(random)))
    }

    /// Returns whether it names a file as catalogs do, by a number and a UUID. A table without a catalog has a bare number.
    pub fn is_of_a_catalog(&self) -> bool {
        self.0.contains('-')
    }

    /// Returns its content. A name that is a number keeps its suffix, because it would be read as Hadoop's.
    pub fn text(&self) -> String {
        let is_number = self.0.bytes().all(|byte| byte.is_ascii_digit());
        format!("{}{}", self.0, if is_number { METADATA_SUFFIX } else { "" })
    }
}
