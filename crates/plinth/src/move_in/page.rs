//! Reads one page of a listing of versions, and finds where the next page begins.
//!
//! A page that says `EncodingType=url` has encoded keys, but stores differ in the rest. Ceph RGW sends `NextKeyMarker` raw,
//! and its older releases send folders raw too. Decoding a raw `%3A` or `+` names another place in the bucket, and the
//! listing then skips keys without any error. So the page's own contents decide how each of these is read.

use super::side::{Fault, Side};
use super::version::{NULL_ID, Version};
use plinth_remote::xml::Element;
use plinth_remote::{Method, Request, decode};

/// The longest key of S3. Stores refuse a longer prefix.
const KEY_BYTES_MAX: usize = 1024;

/// The place in a listing after which a page begins. Both fields are empty for the first page.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Markers {
    key: String,
    version_id: String,
}

/// A key with one of its versions, or a folder.
pub(super) struct Entry {
    pub name: String,
    pub version: Option<Version>,
}

/// What a listing covers.
pub(super) struct Scope {
    pub prefix: String,
    /// Whether folders stand for their keys.
    pub has_folders: bool,
    /// Most entries of a page. Without it, the store chooses.
    pub page_entries_max: Option<u32>,
}

impl Scope {
    fn request(&self, side: &Side, markers: &Markers) -> Request {
        let delimiter = if self.has_folders { "/" } else { "" };
        let entries_max = self.page_entries_max.map(|count| count.to_string()).unwrap_or_default();
        let parameters = [
            ("encoding-type", "url"),
            ("prefix", &self.prefix),
            ("delimiter", delimiter),
            ("max-keys", &entries_max),
            ("key-marker", &markers.key),
            ("version-id-marker", &markers.version_id),
        ];
        let given = parameters.into_iter().filter(|(_, value)| !value.is_empty());
        let request = side.request(Method::GET, "").query("versions", "");
        given.fold(request, |request, (name, value)| request.query(name, value))
    }

    async fn document(&self, side: &Side, markers: &Markers) -> Result<Element, Fault> {
        let answer = side.call(self.request(side, markers)).await?;
        answer.document("ListVersionsResult").map_err(|error| side.fault(error))
    }
}

/// One page of a listing.
pub(super) struct Page {
    /// In the order of their names, and the versions of a key newest first.
    pub entries: Vec<Entry>,
    /// Where the next page begins, unless this is the last one.
    pub next: Option<Markers>,
}

impl Page {
    /// Asks a side for the page after `markers`.
    pub async fn read(side: &Side, scope: &Scope, markers: &Markers) -> Result<Page, Fault> {
        let root = scope.document(side, markers).await?;
        let is_encoded = root.text_of("EncodingType") == Some("url");
        let has_encoded_folders = is_encoded && !has_raw_folders(side, scope, &root).await?;
        let unreadable = || side.malformed("a listing has an entry that can't be read");
        let name_of = |text: Option<&str>, is_encoded: bool| {
            let name = text.map(|text| if is_encoded { decode(text) } else { text.to_owned() });
            name.filter(|name| name.starts_with(&scope.prefix)).ok_or_else(unreadable)
        };

        let mut entries = Vec::new();
        for element in &root.children {
            if element.name == "CommonPrefixes" {
                let name = name_of(element.text_of("Prefix"), has_encoded_folders)?;
                entries.push(Entry { name, version: None });
            } else if element.name == "Version" || element.name == "DeleteMarker" {
                let name = name_of(element.text_of("Key"), is_encoded)?;
                let version = Version::read(name.clone(), element).ok_or_else(unreadable)?;
                entries.push(Entry { name, version: Some(version) });
            }
        }
        entries.sort_by(|one, other| one.name.cmp(&other.name));

        let sent_key = root.text_of("NextKeyMarker").unwrap_or_default();
        match root.text_of("IsTruncated") {
            Some("false") => return Ok(Page { entries, next: None }),
            Some("true") if !sent_key.is_empty() => {}
            _ => return Err(side.malformed("a listing does not say where it goes on")),
        }
        let last_name = entries.last().map(|entry| entry.name.as_str());
        let key = if is_encoded { read_key_marker(sent_key, last_name, &markers.key) } else { sent_key.to_owned() };
        let version_id = root.text_of("NextVersionIdMarker").unwrap_or_default().to_owned();
        let sent = Markers { key, version_id };
        let next = step_back_from_null(&mut entries, &sent).unwrap_or(sent);
        Ok(Page { entries, next: Some(next) })
    }
}

/// Returns the names of a page's folders as they were sent.
fn folders_of(root: &Element) -> impl Iterator<Item = &str> {
    root.all("CommonPrefixes").filter_map(|folder| folder.text_of("Prefix"))
}

/// Returns whether the folders of an encoded page are raw. That takes a request if a name can be read in both ways.
async fn has_raw_folders(side: &Side, scope: &Scope, root: &Element) -> Result<bool, Fault> {
    let Some(sent) = folders_of(root).find(|sent| decode(sent) != *sent) else { return Ok(false) };
    let may_be_raw = sent.starts_with(&scope.prefix) && sent.len() <= KEY_BYTES_MAX;
    let Some(stem) = sent.strip_suffix('/').filter(|_| may_be_raw) else { return Ok(false) };
    // The stem has a `%` or a `+`. A store that encodes folders would encode those again, so it can't repeat the text.
    let probe = Scope { prefix: stem.to_owned(), has_folders: true, page_entries_max: None };
    let answer = probe.document(side, &Markers::default()).await?;
    Ok(folders_of(&answer).any(|folder| folder == sent))
}

/// Returns the key that the `NextKeyMarker` of an encoded page names. The page began after the key `previous`.
fn read_key_marker(sent: &str, last_name: Option<&str>, previous: &str) -> String {
    let decoded = decode(sent);
    // An encoded marker is usually the last name. MinIO appends the id of its cache to it.
    if last_name.is_some_and(|name| decoded.starts_with(name)) {
        return decoded;
    }
    // The earlier of the two readings can't skip a key, and a reading before the page's end can't be right.
    let page_end = last_name.unwrap_or(previous);
    let readings = [sent, decoded.as_str()];
    let earliest = readings.into_iter().filter(|reading| *reading >= page_end).min();
    earliest.unwrap_or(&decoded).to_owned()
}

/// Leaves a `null` version at the end of a page to the next page, and returns the markers of the entry before it.
///
/// When Ceph RGW continues after a `null` delete marker, it skips the older versions of that key.
fn step_back_from_null(entries: &mut Vec<Entry>, sent: &Markers) -> Option<Markers> {
    let [.., before, last] = entries.as_slice() else { return None };
    let is_null = last.version.as_ref().is_some_and(|version| version.listed_id == NULL_ID);
    if !is_null || sent.key != last.name {
        return None;
    }
    let version_id = before.version.as_ref().map(|version| version.listed_id.clone()).unwrap_or_default();
    let markers = Markers { key: before.name.clone(), version_id };
    entries.pop();
    Some(markers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_remote::encode;

    #[test]
    fn a_marker_names_the_last_key_whether_it_is_raw_or_encoded() {
        for key in ["plain", "11%3A39", "a+b", "a b", "100%", "%25", "%FF", "Hà Nội+%20"] {
            assert_eq!(read_key_marker(key, Some(key), ""), key);
            assert_eq!(read_key_marker(&encode(key), Some(key), ""), key);
            let of_minio = format!("{key}[minio_cache:v2,return:]");
            assert_eq!(read_key_marker(&encode(&of_minio), Some(key), ""), of_minio);
        }
    }

    #[test]
    fn a_marker_beyond_the_page_is_read_so_that_no_key_is_skipped() {
        assert_eq!(read_key_marker("b%3A", Some("a"), ""), "b%3A");
        assert_eq!(read_key_marker("a%3A2", Some("a:1"), ""), "a:2");
        assert_eq!(read_key_marker("a+2", None, "a+1"), "a+2");
    }
}
