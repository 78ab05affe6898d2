//! Lists versions, and tells for each one which of the two sites has it.

use crate::site::queue::Queue;
use plinth_protocol::meta::LIST_ENTRIES_MAX;
use plinth_protocol::object::ObjectRow;
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::replication::{Destination, Lane, commit_folder, has_unique_name};
use plinth_protocol::{Failure, HybridTime, VersionId};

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
        self.whose == Whose::Unsent && !self.marker && !has_unique_name(&self.key)
    }

    /// Returns whether both sites have it.
    pub fn is_shared(&self) -> bool {
        matches!(self.whose, Whose::Sent | Whose::Theirs)
    }
}

/// Returns the unsent delete markers that hide an object which the active site serves.
pub(super) fn unsent_deletions(versions: &[Version]) -> Vec<&Version> {
    let mut all = Vec::new();
    for of_key in versions.chunk_by(|one, other| one.key == other.key) {
        if of_key.iter().find(|it| it.is_shared()).is_some_and(|theirs| !theirs.marker) {
            all.extend(of_key.iter().take_while(|it| it.marker && it.whose == Whose::Unsent));
        }
    }
    all
}

/// Returns all versions of a key, or of the commits in a folder.
pub(super) async fn list(queue: Queue<'_>, scope: &str, is_folder: bool) -> Result<Vec<Version>, Failure> {
    let mut pages = Pages::new(queue, scope);
    // A table at the top of its bucket has an empty prefix. The delimiter keeps the listing from reading the whole
    // bucket.
    pages.query.delimiter = scope.is_empty().then(|| "/".into());
    if !is_folder {
        pages.query.limit = KEY_PAGE_ENTRIES_MAX;
    }
    let is_in_scope = |it: &Version| if is_folder { commit_folder(&it.key) == Some(scope) } else { it.key == scope };
    let mut all = Vec::new();
    while let Some(page) = pages.next().await? {
        all.extend(page.into_iter().filter(is_in_scope));
        if !is_folder && pages.query.after.as_deref() != Some(scope) {
            break;
        }
    }
    Ok(all)
}

/// A listing of the versions below a prefix.
pub(super) struct Pages<'a> {
    queue: Queue<'a>,
    query: VersionsQuery,
    has_ended: bool,
}

impl<'a> Pages<'a> {
    /// Makes one that has read nothing yet.
    pub fn new(queue: Queue<'a>, prefix: &str) -> Self {
        let query = VersionsQuery {
            bucket: queue.row.name.bucket,
            prefix: prefix.into(),
            delimiter: None,
            after: None,
            after_version: None,
            after_modified: None,
            limit: LIST_ENTRIES_MAX,
        };
        Pages { queue, query, has_ended: false }
    }

    /// Returns the next page, with the versions of each key newest first.
    pub async fn next(&mut self) -> Result<Option<Vec<Version>>, Failure> {
        if self.has_ended {
            return Ok(None);
        }
        let page = self.queue.peer.client.versions(self.query.clone()).await?;
        let last_entry = page.entries.last().map(|last| (last.key.clone(), Some(last.row.modified)));
        let last = last_entry.max(page.prefixes.last().map(|prefix| (prefix.clone(), None)));
        match last.filter(|_| page.more) {
            Some((key, modified)) => (self.query.after, self.query.after_modified) = (Some(key), modified),
            None => self.has_ended = true,
        }
        let site = &self.queue.row.name.destination;
        Ok(Some(page.entries.into_iter().map(|entry| Version::of(entry.key, &entry.row, site)).collect()))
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
