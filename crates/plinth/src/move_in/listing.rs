//! Merges the two buckets' listings of versions, key by key, and gives each version of the source its id and time in Plinth.

use super::side::{Fault, Side};
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt, TryStreamExt};
use plinth_protocol::{HybridTime, VersionId};
use plinth_remote::xml::Element;
use plinth_remote::{Method, decode, parse_date};
use plinth_sigv4::sha256_hex;
use std::collections::VecDeque;

/// Folders right below the prefix that are listed at a time.
const FOLDERS_AT_A_TIME: usize = 8;
/// Most versions of one key, which are in memory together.
const KEY_VERSIONS_MAX: usize = 1_000_000;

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
    fn read(key: String, element: &Element) -> Option<Version> {
        let is_marker = element.name == "DeleteMarker";
        let listed_id = element.text_of("VersionId").filter(|id| !id.is_empty()).unwrap_or("null").to_owned();
        let milliseconds = parse_date(element.text_of("LastModified")?)?;
        let etag = element.text_of("ETag").unwrap_or_default().trim_matches('"').to_owned();
        let size_bytes = if is_marker { 0 } else { element.text_of("Size")?.parse().ok()? };
        // A `null` version is replaced in place, so a changed one must get another id.
        let name = if listed_id == "null" { format!("{key}\0{milliseconds}\0{etag}") } else { listed_id.clone() };
        let id = id_of(&name.replace('-', "")).or_else(|| id_of(&sha256_hex(name.as_bytes())[..32]))?;
        // A replica's time is not 0.
        let time = HybridTime::from_millis(milliseconds.max(1));
        Some(Version { key, listed_id, id, time, etag, size_bytes, is_marker })
    }
}

fn id_of(digits: &str) -> Option<VersionId> {
    let id = VersionId(u128::from_str_radix(digits, 16).ok()?);
    (id != VersionId::NULL && id.to_string() == digits).then_some(id)
}

/// The versions of one key on both sides, newest first. Without any, it is a folder.
pub(super) struct Pair {
    name: String,
    pub source: Vec<Version>,
    pub target: Vec<Version>,
}

/// One side's listing of a prefix.
pub(super) struct Listing<'a> {
    side: &'a Side,
    prefix: String,
    /// Whether folders stand for their keys.
    has_folders: bool,
    /// The rest of a page: names of keys with a version each, and of folders.
    page: VecDeque<(String, Option<Version>)>,
    /// The markers of key and version for the next page.
    next: Option<[String; 2]>,
    last: String,
}

impl<'a> Listing<'a> {
    /// Makes one that has read nothing yet.
    pub fn new(side: &'a Side, prefix: &str, has_folders: bool) -> Self {
        let (page, next, last) = (VecDeque::new(), Some(Default::default()), String::new());
        Listing { side, prefix: prefix.into(), has_folders, page, next, last }
    }

    async fn read_page(&mut self, markers: [String; 2]) -> Result<(), Fault> {
        let (side, [key_marker, id_marker]) = (self.side, &markers);
        let mut request = side.request(Method::GET, "").query("versions", "").query("encoding-type", "url");
        let delimiter = if self.has_folders { "/" } else { "" };
        let names = ["prefix", "delimiter", "key-marker", "version-id-marker"];
        let values = [self.prefix.as_str(), delimiter, key_marker.as_str(), id_marker.as_str()];
        for (name, value) in names.into_iter().zip(values).filter(|(_, value)| !value.is_empty()) {
            request = request.query(name, value);
        }
        let root = side.call(request).await?.document("ListVersionsResult").map_err(|error| side.fault(error))?;
        let is_encoded = root.text_of("EncodingType") == Some("url");
        let plain = |text: &str| if is_encoded { decode(text) } else { text.to_owned() };
        let unreadable = || side.malformed("a listing has an entry that can't be read");
        for element in &root.children {
            let is_folder = element.name == "CommonPrefixes";
            if is_folder || element.name == "Version" || element.name == "DeleteMarker" {
                let name = element.text_of(if is_folder { "Prefix" } else { "Key" }).map(plain);
                let name = name.filter(|name| name.starts_with(&self.prefix)).ok_or_else(unreadable)?;
                let version = (!is_folder).then(|| Version::read(name.clone(), element).ok_or_else(unreadable));
                self.page.push_back((name, version.transpose()?));
            }
        }
        self.page.make_contiguous().sort_by(|one, other| one.0.cmp(&other.0));
        let marker = |name: &str| root.text_of(name).unwrap_or_default().to_owned();
        let next = [plain(&marker("NextKeyMarker")), marker("NextVersionIdMarker")];
        self.next = match root.text_of("IsTruncated") {
            Some("false") => None,
            Some("true") if !next[0].is_empty() && next != markers => Some(next),
            _ => return Err(side.malformed("a listing does not say where it goes on")),
        };
        Ok(())
    }

    /// Returns the next name.
    pub async fn peek(&mut self) -> Result<Option<String>, Fault> {
        while let Some(markers) = self.next.take_if(|_| self.page.is_empty()) {
            self.read_page(markers).await?;
        }
        match self.page.front() {
            // The merge would take its versions for gone.
            Some((name, _)) if *name < self.last => Err(self.side.malformed("a listing is not in the order of keys")),
            first => Ok(first.map(|(name, _)| name.clone())),
        }
    }

    /// Takes the versions of a name, if that is the next one.
    pub async fn take(&mut self, name: &str) -> Result<Vec<Version>, Fault> {
        let mut versions = Vec::new();
        while self.peek().await?.as_deref() == Some(name) {
            versions.extend(self.page.pop_front().and_then(|(_, version)| version));
            name.clone_into(&mut self.last);
            if versions.len() > KEY_VERSIONS_MAX {
                return Err(self.side.malformed(&format!("a key has more than {KEY_VERSIONS_MAX} versions")));
            }
        }
        Ok(versions)
    }
}

/// Makes the times of a key's versions distinct, in the order of their listing.
fn keep_order(versions: &mut [Version]) {
    let mut least = HybridTime(0);
    for version in versions.iter_mut().rev() {
        version.time = version.time.max(least);
        least = version.time.next();
    }
}

async fn next_pair<'a>(mut sides: [Listing<'a>; 2]) -> Result<Option<(Pair, [Listing<'a>; 2])>, Fault> {
    let [source, target] = &mut sides;
    let (here, there) = tokio::try_join!(source.peek(), target.peek())?;
    let Some(name) = here.into_iter().chain(there).min() else { return Ok(None) };
    let (mut source, target) = tokio::try_join!(source.take(&name), target.take(&name))?;
    keep_order(&mut source);
    Ok(Some((Pair { name, source, target }, sides)))
}

fn merge<'a>(sides: [&'a Side; 2], prefix: &str, has_folders: bool) -> LocalBoxStream<'a, Result<Pair, Fault>> {
    stream::try_unfold(sides.map(|side| Listing::new(side, prefix, has_folders)), next_pair).boxed_local()
}

/// Returns all keys of a prefix that the source or the target has, in no order.
pub(super) fn pairs<'a>(sides: [&'a Side; 2], prefix: &str) -> LocalBoxStream<'a, Result<Pair, Fault>> {
    let open = move |pair: Pair| match pair.source.is_empty() && pair.target.is_empty() {
        true => merge(sides, &pair.name, false),
        false => stream::iter([Ok::<Pair, Fault>(pair)]).boxed_local(),
    };
    merge(sides, prefix, true).map_ok(open).try_flatten_unordered(FOLDERS_AT_A_TIME).boxed_local()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(id: &str, etag: &str) -> Version {
        let fields = format!("<VersionId>{id}</VersionId><ETag>{etag}</ETag><Size>1</Size>");
        let text = format!("<Version>{fields}<LastModified>2030-01-02T03:04:05.678Z</LastModified></Version>");
        Version::read("k".into(), &plinth_remote::xml::parse(text.as_bytes()).unwrap()).unwrap()
    }

    #[test]
    fn a_uuid_keeps_its_digits_and_a_changed_null_version_gets_another_id() {
        let uuid = version("e928459b-d2f0-41b3-9ab1-c381a43edee5", "a");
        assert_eq!(uuid.id.to_string(), "e928459bd2f041b39ab1c381a43edee5");
        assert_eq!(version("3sL4kqtJ.lcpXro", "a").id, version("3sL4kqtJ.lcpXro", "b").id);
        assert_ne!(version("null", "a").id, version("null", "b").id);
    }

    #[test]
    fn versions_of_one_time_keep_the_order_of_their_listing() {
        let mut versions = ["new", "middle", "old"].map(|id| version(id, "a"));
        let time = versions[0].time;
        keep_order(&mut versions);
        assert_eq!(versions.map(|version| version.time), [time.next().next(), time.next(), time]);
    }
}
