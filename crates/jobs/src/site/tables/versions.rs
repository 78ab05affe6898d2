//! Lists a returning bucket's unsent entries and its versions, and tells for each version which of the two sites has it.

use crate::site::queue::Queue;
use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::meta::LIST_ENTRIES_MAX;
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::object::{BucketRow, ObjectRow};
use plinth_protocol::replication::{CATALOG_KEY, CopyEntry, CopyQueue, Destination, Lane, table_folder};
use plinth_protocol::site::keys::{KeyResult, KeyStep};
use plinth_protocol::{Failure, FailureKind, GroupId, HybridTime, VersionId};

/// The endings of Iceberg's metadata files. The first two are those of compressed ones.
const METADATA_ENDINGS: [&str; 3] = [".gz.metadata.json", ".metadata.json.gz", ".metadata.json"];
/// Entries of a page when one key is listed. The rest of the page has longer keys, which are not needed.
const KEY_PAGE_ENTRIES_MAX: u32 = 64;

/// Which site has written a version, and whether the other site has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Whose {
    /// Only this site has it.
    Unsent,
    /// It is hidden already, or is the marker over such a version.
    Hidden,
    /// This site has written it, and the other one has it.
    Sent,
    /// It has come from the other site.
    Theirs,
}

/// The few fields of a version that are needed here. A folder of commits can have a million versions, so whole rows are
/// not kept.
#[derive(Debug, Clone)]
pub(super) struct Version {
    pub key: String,
    pub id: VersionId,
    /// The time that orders the version within its key's history.
    pub modified: HybridTime,
    /// When it was written here, or has arrived.
    pub arrived: HybridTime,
    pub marker: bool,
    pub whose: Whose,
}

impl Version {
    fn of(key: String, row: &ObjectRow, site: &Destination) -> Self {
        let whose = match row.copy_for(site).map(|copy| copy.lane) {
            _ if row.is_hiding_marker() => Whose::Hidden,
            Some(Lane::Hidden | Lane::GivenUp) => Whose::Hidden,
            _ if row.is_unsent(site) => Whose::Unsent,
            None if row.is_replica() => Whose::Theirs,
            _ => Whose::Sent,
        };
        Version {
            key,
            id: row.version_id(),
            modified: row.modified,
            arrived: row.shown_from(),
            marker: row.marker,
            whose,
        }
    }

    /// Returns whether the version is an unsent commit that could conflict with one of the active site. A metadata file
    /// with a random name can't, because it becomes a part of its table only when a catalog names it.
    pub fn is_contender(&self) -> bool {
        self.whose == Whose::Unsent && !self.marker && can_collide(&self.key)
    }

    /// Returns whether both sites have it.
    pub fn is_shared(&self) -> bool {
        matches!(self.whose, Whose::Sent | Whose::Theirs)
    }
}

/// Returns whether both sites could give a commit this key. Among Iceberg's metadata files, that holds only for those that have a
/// number for a name, in a folder `metadata/`. Others have random names, or are ordinary objects with the same suffix.
fn can_collide(key: &str) -> bool {
    let Some(stem) = METADATA_ENDINGS.iter().find_map(|ending| key.strip_suffix(ending)) else { return true };
    let mut names = stem.rsplit('/');
    let number = names.next().map(|name| name.strip_prefix('v').unwrap_or(name)).unwrap_or_default();
    !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit()) && names.next() == Some("metadata")
}

/// Returns the table of which a key is a commit that could conflict with one of the active site: the table's folder, or the key
/// of the catalog.
pub(super) fn table_of(key: &str) -> Option<&str> {
    table_folder(key).filter(|_| can_collide(key)).or((key == CATALOG_KEY).then_some(CATALOG_KEY))
}

/// Returns the unsent delete markers among one key's versions that must go. A marker stays only if it hides an object of this site
/// alone, and the active site serves nothing under the key.
pub(super) fn needless_markers(versions: &[Version]) -> impl Iterator<Item = &Version> {
    let is_served = versions.iter().find(|it| it.is_shared()).is_some_and(|theirs| !theirs.marker);
    let hides_own = move |at: usize| versions[at..].iter().find(|it| !it.marker).is_some_and(|it| !it.is_shared());
    let markers = versions.iter().enumerate().filter(|(_, it)| it.marker && it.whose == Whose::Unsent);
    markers.filter(move |(at, _)| is_served || !hides_own(*at)).map(|(_, marker)| marker)
}

/// A returning bucket, with its queues for the other site.
#[derive(Clone, Copy)]
pub(crate) struct Bucket<'a> {
    pub client: &'a Client,
    pub row: &'a BucketRow,
    pub queues: &'a [(GroupId, CopyQueue)],
    /// Whether the cluster still has its pair.
    pub is_paired: bool,
}

impl<'a> Bucket<'a> {
    /// Returns whether it has versions, or changes of them, that the other site lacks.
    pub fn has_unsent(&self) -> bool {
        self.queues.iter().any(|(_, queue)| queue.has_unsent())
    }

    pub(super) fn queues(&self) -> impl Iterator<Item = Queue<'a>> {
        let client = self.client;
        self.queues.iter().map(move |(group, row)| Queue { client, group: *group, row })
    }

    /// Commits steps. Fails if a shard does not take them, as it does once the bucket takes writes.
    pub(super) async fn take_steps(&self, steps: Vec<KeyStep>) -> Result<Vec<KeyResult>, Failure> {
        let results = self.client.settle_keys(self.row.bucket, steps).await?;
        if results.contains(&KeyResult::Again) {
            return Err(Failure::new(FailureKind::Conflict, format!("{} takes writes", self.row.name)));
        }
        Ok(results)
    }

    /// Returns all versions of a key.
    pub(super) async fn versions_of(&self, key: &str) -> Result<Vec<Version>, Failure> {
        let mut pages = Pages::new(*self, key);
        pages.query.limit = KEY_PAGE_ENTRIES_MAX;
        let mut all = Vec::new();
        while let Some(page) = pages.next().await? {
            all.extend(page.into_iter().filter(|it| it.key == key));
            if pages.query.after.as_deref() != Some(key) {
                break;
            }
        }
        Ok(all)
    }
}

/// A walk through some lanes of a bucket's queues.
pub(super) struct Entries<'a> {
    /// The lanes that are left. The last one is being read.
    lanes: Vec<(Queue<'a>, Lane)>,
    after: Option<Bytes>,
}

impl<'a> Entries<'a> {
    /// Makes one through these lanes of every queue.
    pub fn new(bucket: Bucket<'a>, lanes: &[Lane]) -> Self {
        let lanes = bucket.queues().flat_map(|queue| lanes.iter().map(move |lane| (queue, *lane)));
        Entries { lanes: lanes.collect(), after: None }
    }

    /// Makes one through all unsent versions.
    pub fn unsent(bucket: Bucket<'a>) -> Self {
        Entries::new(bucket, &Lane::UNSENT)
    }

    /// Returns the next page.
    pub async fn next(&mut self) -> Result<Option<Vec<CopyEntry>>, Failure> {
        while let Some((queue, lane)) = self.lanes.last() {
            let page = queue.page(*lane, self.after.take()).await?;
            self.after = page.last;
            if self.after.is_some() {
                return Ok(Some(page.entries));
            }
            self.lanes.pop();
        }
        Ok(None)
    }
}

/// A listing of the versions below a prefix.
pub(super) struct Pages<'a> {
    bucket: Bucket<'a>,
    query: VersionsQuery,
    has_ended: bool,
}

impl<'a> Pages<'a> {
    /// Makes one that has read nothing yet.
    pub fn new(bucket: Bucket<'a>, prefix: &str) -> Self {
        let query = VersionsQuery {
            bucket: bucket.row.bucket,
            prefix: prefix.into(),
            delimiter: None,
            after: None,
            after_version: None,
            after_modified: None,
            limit: LIST_ENTRIES_MAX,
        };
        Pages { bucket, query, has_ended: false }
    }

    /// Returns the next page, with the versions of each key newest first.
    pub async fn next(&mut self) -> Result<Option<Vec<Version>>, Failure> {
        let Some(rule) = self.bucket.row.rules().site_rule().filter(|_| !self.has_ended) else { return Ok(None) };
        let page = self.bucket.client.versions(self.query.clone()).await?;
        match page.entries.last().filter(|_| page.more) {
            Some(last) => {
                self.query.after = Some(last.key.clone());
                self.query.after_modified = Some(last.row.modified);
            }
            None => self.has_ended = true,
        }
        Ok(Some(page.entries.into_iter().map(|entry| Version::of(entry.key, &entry.row, &rule.destination)).collect()))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Makes versions from their keys, owners, places and times of arrival. Their ids count from 0.
    pub(in crate::site::tables) fn versions(all: &[(&str, Whose, u64, u64)]) -> Vec<Version> {
        let version = |(id, &(key, whose, modified, arrived)): (u128, &(&str, Whose, u64, u64))| Version {
            key: key.trim_end_matches('!').into(),
            id: VersionId(id),
            modified: HybridTime(modified),
            arrived: HybridTime(arrived),
            marker: key.ends_with('!'),
            whose,
        };
        (0..).zip(all).map(version).collect()
    }
}
