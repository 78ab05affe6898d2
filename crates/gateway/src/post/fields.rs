//! The fields of a PostObject form: the meaning of each name, and the values after `${filename}` is replaced.

use plinth_protocol::object::KEY_BYTES_MAX;
use std::collections::BTreeMap;

use crate::error::{Code, S3Error, S3Result};

/// Most bytes of a form before its file, and most after it.
pub(super) const FIELDS_BYTES_MAX: usize = 20 << 10;
const FILENAME: &str = "${filename}";

/// Fields that say something of the form itself, or in another way than a header.
const OWN: [&str; 15] = [
    "awsaccesskeyid",
    "bucket",
    "file",
    "key",
    "policy",
    "redirect",
    "signature",
    "success_action_redirect",
    "success_action_status",
    "tagging",
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-security-token",
    "x-amz-signature",
];
/// Fields that stand for PutObject's header of the same name; with `*`, all that begin so.
const HEADERS: [&str; 17] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
    "x-amz-acl",
    "x-amz-checksum-*",
    "x-amz-expected-bucket-owner",
    "x-amz-grant-*",
    "x-amz-meta-*",
    "x-amz-object-lock-*",
    "x-amz-server-side-encryption*",
    "x-amz-storage-class",
    "x-amz-tagging",
    "x-amz-website-redirect-location",
];

/// What a field is for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Meaning<'a> {
    Own,
    /// It stands for this header of PutObject.
    Header(&'a str),
    /// Its name says that it means nothing.
    Ignored,
    /// It is the page's own, such as a web framework's token. It is not stored, but the policy must name it.
    Foreign,
    /// It asks for something that forms can't do here.
    Unknown,
}

/// Returns the meaning of a name in lower case.
pub(super) fn meaning(name: &str) -> Meaning<'_> {
    let names = |header: &&str| header.strip_suffix('*').map_or(*header == name, |prefix| name.starts_with(prefix));
    match name {
        "acl" => Meaning::Header("x-amz-acl"),
        "x-amz-checksum-algorithm" => Meaning::Header("x-amz-sdk-checksum-algorithm"),
        _ if OWN.contains(&name) => Meaning::Own,
        _ if HEADERS.iter().any(names) => Meaning::Header(name),
        _ if name.starts_with("x-ignore-") => Meaning::Ignored,
        _ if ["x-amz-", "x-plinth-", "if-"].iter().any(|start| name.starts_with(start)) => Meaning::Unknown,
        _ => Meaning::Foreign,
    }
}

/// The fields before the file, by their names in lower case.
#[derive(Debug)]
pub(super) struct Fields(BTreeMap<String, String>);

impl Fields {
    /// Takes fields as they were sent. Repeated metadata and foreign fields are joined with commas, as in headers.
    ///
    /// # Errors
    /// `InvalidArgument` for any other repeated field, and for a value that is not UTF-8.
    pub fn new(sent: Vec<(String, Vec<u8>)>, filename: &str) -> S3Result<Self> {
        // Some browsers send the whole path.
        let filename = filename.rsplit(['/', '\\']).next().unwrap_or_default();
        let (mut fields, mut bytes) = (BTreeMap::<String, String>::new(), 0);
        for (name, value) in sent.into_iter().filter(|(name, _)| meaning(name) != Meaning::Ignored) {
            let value = String::from_utf8(value).map_err(|_| S3Error::argument(&name, "", "A field is not UTF-8."))?;
            bytes += value.len() + value.matches(FILENAME).count() * filename.len();
            if bytes > FIELDS_BYTES_MAX + KEY_BYTES_MAX {
                return Err(too_long());
            }
            let value = value.replace(FILENAME, filename);
            match fields.get_mut(&name) {
                Some(known) if name.starts_with("x-amz-meta-") || meaning(&name) == Meaning::Foreign => {
                    *known = format!("{known},{value}")
                }
                Some(_) => return Err(S3Error::argument(&name, "", "The form has this field twice.")),
                None => drop(fields.insert(name, value)),
            }
        }
        Ok(Fields(fields))
    }

    /// Returns a field's value.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the value of a field that must be there.
    pub fn required(&self, name: &str) -> S3Result<&str> {
        self.get(name).ok_or_else(|| {
            S3Error::argument(name, "", format!("Bucket POST must contain a field named '{name}', before the file."))
        })
    }

    /// Returns all names and values.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

/// Returns the error of a form with more than [`FIELDS_BYTES_MAX`].
pub(super) fn too_long() -> S3Error {
    S3Error::from(Code::MaxPostPreDataLengthExceededError)
        .element("MaxPostPreDataLengthBytes", FIELDS_BYTES_MAX.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f3_the_file_name_is_put_in_without_its_folders_and_within_the_limit() {
        let sent = |value: &str| vec![("key".to_owned(), value.as_bytes().to_vec())];
        let fields = Fields::new(sent("up/${filename}"), "C:\\a/b\\${filename}.txt").expect("valid");
        assert_eq!(fields.get("key"), Some("up/${filename}.txt"));
        let error = Fields::new(sent(&FILENAME.repeat(900)), &"n".repeat(9000)).expect_err("8 MB");
        assert_eq!(error.code(), Code::MaxPostPreDataLengthExceededError);
    }
}
