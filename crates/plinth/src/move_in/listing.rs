//! Merges the two buckets' listings of versions, key by key.

use super::page::{Entry, Markers, Page, Scope};
use super::side::{Fault, Side};
use super::version::Version;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt, TryStreamExt};
use plinth_protocol::HybridTime;
use std::collections::{BTreeSet, VecDeque};

/// Folders right below the prefix that are listed at a time.
const FOLDERS_AT_A_TIME: usize = 8;
/// Most versions of one key, which are in memory together.
const KEY_VERSIONS_MAX: usize = 1_000_000;
/// Most pages in a row that bring no new name. The versions of one key need a tenth of that.
const PAGES_WITHOUT_NAME_MAX: usize = 100_000;
/// Entries of a page when one key is listed. The rest of the page has longer keys, which are not needed.
const KEY_PAGE_ENTRIES_MAX: u32 = 100;

/// The versions of one key on both sides, newest first. Without any, it is a folder.
pub(super) struct Pair {
    name: String,
    pub source: Vec<Version>,
    pub target: Vec<Version>,
}

/// One side's listing of a prefix.
pub(super) struct Listing<'a> {
    side: &'a Side,
    scope: Scope,
    /// The rest of a page.
    page: VecDeque<Entry>,
    next: Option<Markers>,
    /// The markers that were sent since the last new name. A listing that comes back to one of them would never end.
    sent: BTreeSet<Markers>,
    last: String,
}

impl<'a> Listing<'a> {
    /// Makes one that has read nothing yet. With `has_folders`, folders stand for their keys.
    pub fn new(side: &'a Side, prefix: &str, has_folders: bool) -> Self {
        let scope = Scope { prefix: prefix.into(), has_folders, page_entries_max: None };
        let next = Some(Markers::default());
        Listing { side, scope, page: VecDeque::new(), next, sent: BTreeSet::new(), last: String::new() }
    }

    /// Makes one whose first name is this key, if the side lists the key.
    pub fn of_key(side: &'a Side, key: &str) -> Self {
        let mut listing = Listing::new(side, key, false);
        listing.scope.page_entries_max = Some(KEY_PAGE_ENTRIES_MAX);
        listing
    }

    /// Returns the next name.
    pub async fn peek(&mut self) -> Result<Option<String>, Fault> {
        while let Some(markers) = self.next.take_if(|_| self.page.is_empty()) {
            if !self.sent.insert(markers.clone()) || self.sent.len() > PAGES_WITHOUT_NAME_MAX {
                return Err(self.side.malformed("a listing does not advance"));
            }
            let page = Page::read(self.side, &self.scope, &markers).await?;
            self.page = page.entries.into();
            self.next = page.next;
        }
        match self.page.front() {
            // The merge would take its versions for gone.
            Some(first) if first.name < self.last => Err(self.side.malformed("a listing is not in the order of keys")),
            first => Ok(first.map(|first| first.name.clone())),
        }
    }

    /// Takes the versions of a name, if that is the next one.
    pub async fn take(&mut self, name: &str) -> Result<Vec<Version>, Fault> {
        let mut versions = Vec::new();
        while self.peek().await?.as_deref() == Some(name) {
            versions.extend(self.page.pop_front().and_then(|entry| entry.version));
            if self.last != name {
                name.clone_into(&mut self.last);
                self.sent.clear();
            }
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
