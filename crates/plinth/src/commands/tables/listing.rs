//! Lists the objects and the versions in a table's folder.

use super::warehouse::{Stored, Warehouse};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::HybridTime;
use plinth_protocol::object::versions::{EXACT_TIME_ELEMENT, EXACT_TIMES_HEADER};
use plinth_remote::xml::Element;
use plinth_remote::{Method, Request, decode, parse_date};
use plinth_tables::{FILES_MAX, FolderAges};
use std::collections::{BTreeMap, BTreeSet};

/// The objects of a folder by their keys, now or at some time.
pub(super) type Files = BTreeMap<String, Stored>;

/// A version or a delete marker.
pub(super) struct Version {
    pub key: String,
    /// From when a recovery counts it.
    pub time: HybridTime,
    /// An erasure had to leave it, and no recovery brings it back.
    pub is_erased: bool,
    /// Absent for a delete marker.
    pub stored: Option<Stored>,
}

/// Returns the key of an object that was in a location before its table.
pub(super) fn foreign_object<'a>(
    files: impl IntoIterator<Item = (&'a String, &'a Stored)>,
    prefix: &str,
) -> Option<String> {
    let mut ages = FolderAges::default();
    for (key, stored) in files {
        ages.handle_object(&key[prefix.len()..], stored.bytes, stored.modified_ms);
    }
    ages.foreign().map(|path| format!("{prefix}{path}"))
}

fn malformed() -> Error {
    Error::new(ErrorCode::UnexpectedAnswer, "the endpoint's listing lacks a field: is it a gateway of this release?")
}

fn stored_in(entry: &Element) -> Option<Stored> {
    Some(Stored {
        bytes: entry.text_of("Size")?.parse().ok()?,
        modified_ms: parse_date(entry.text_of("LastModified")?)?,
        version: entry.text_of("VersionId").map(String::from),
    })
}

fn version_in(entry: &Element) -> Option<Version> {
    Some(Version {
        key: decode(entry.text_of("Key")?),
        time: HybridTime(entry.text_of(EXACT_TIME_ELEMENT)?.parse().ok()?),
        is_erased: entry.text_of("PlinthErased")? == "true",
        stored: if entry.name == "Version" { Some(stored_in(entry)?) } else { None },
    })
}

impl Warehouse {
    /// Asks for a page of a listing, of which `count` entries have come.
    async fn page(&self, prefix: &str, count: usize, request: Request, root: &str) -> Result<Element, Error> {
        if count > FILES_MAX {
            return Err(Error::new(ErrorCode::Invalid, format!("{prefix} has more than {FILES_MAX} files")));
        }
        self.progress(|| format!("{count} files listed in {prefix:?}"));
        let answer = self.call(prefix, request.query("prefix", prefix).query("encoding-type", "url")).await?;
        answer.document(root).map_err(|_| malformed())
    }

    /// Lists the current objects with a prefix.
    pub async fn files(&self, prefix: &str) -> Result<Files, Error> {
        let mut files = Files::new();
        let mut request = Request::new(Method::GET, &self.bucket, "");
        loop {
            let page = self.page(prefix, files.len(), request.query("list-type", "2"), "ListBucketResult").await?;
            for entry in page.all("Contents") {
                let (key, stored) = entry.text_of("Key").zip(stored_in(entry)).ok_or_else(malformed)?;
                files.insert(decode(key), stored);
            }
            if page.text_of("IsTruncated") == Some("false") {
                return Ok(files);
            }
            let token = page.text_of("NextContinuationToken").ok_or_else(malformed)?;
            request = Request::new(Method::GET, &self.bucket, "").query("continuation-token", token);
        }
    }

    /// Lists the keys with a prefix that have open uploads.
    pub async fn uploads(&self, prefix: &str) -> Result<BTreeSet<String>, Error> {
        let mut keys = BTreeSet::<String>::new();
        loop {
            let request = Request::new(Method::GET, &self.bucket, "").query("uploads", "");
            let request = request.query("key-marker", keys.last().map_or("", String::as_str));
            let page = self.page(prefix, keys.len(), request, "ListMultipartUploadsResult").await?;
            let count = keys.len();
            keys.extend(page.all("Upload").filter_map(|upload| upload.text_of("Key")).map(decode));
            if page.text_of("IsTruncated") == Some("false") {
                return Ok(keys);
            }
            if keys.len() == count {
                return Err(malformed());
            }
        }
    }

    /// Lists all versions and delete markers with a prefix: by key, and the newest of each key first.
    pub async fn versions(&self, prefix: &str) -> Result<Vec<Version>, Error> {
        let mut versions = Vec::new();
        let mut request = Request::new(Method::GET, &self.bucket, "");
        loop {
            let asked = request.query("versions", "").header(EXACT_TIMES_HEADER, "true");
            let page = self.page(prefix, versions.len(), asked, "ListVersionsResult").await?;
            for entry in page.children.iter().filter(|it| matches!(&*it.name, "Version" | "DeleteMarker")) {
                versions.push(version_in(entry).ok_or_else(malformed)?);
            }
            if page.text_of("IsTruncated") == Some("false") {
                return Ok(versions);
            }
            let (key, id) =
                page.text_of("NextKeyMarker").zip(page.text_of("NextVersionIdMarker")).ok_or_else(malformed)?;
            request = Request::new(Method::GET, &self.bucket, "")
                .query("key-marker", decode(key))
                .query("version-id-marker", id);
        }
    }
}
