//! Finds unsent commits that would break a table, although the active site has written nothing in their folder.
//!
//! | unsent at the returning site | clashes if |
//! | --- | --- |
//! | a new table in the place of a deleted one | commits of the old table come back, because their delete markers are removed |
//! | a table's commits | the active site has deleted or erased a file in the table's folder that they may name |
//! | the catalog | it lacks a table to which the active site has committed |

use super::versions::{Pages, Version, Whose, list, unsent_deletions};
use crate::site::queue::Queue;
use plinth_protocol::replication::{CATALOG_KEY, CopiesPage, Lane, is_pointer, table_folder};
use plinth_protocol::{Failure, FailureKind, HybridTime};
use plinth_tables::{INDEX_BYTES_MAX, Index};
use std::collections::BTreeSet;

/// Returns whether the unsent versions in a folder of commits, or those of the catalog, clash with the active site's
/// work.
pub(super) async fn exists(queue: Queue<'_>, scope: &str, versions: &[Version]) -> Result<bool, Failure> {
    let contenders = || versions.iter().filter(|it| it.is_contender());
    let Some(first) = contenders().min_by_key(|it| it.arrived) else { return Ok(false) };
    let Some(last) = contenders().max_by_key(|it| it.arrived) else { return Ok(false) };
    if scope == CATALOG_KEY {
        let Some(theirs) = versions.iter().find(|it| it.is_shared()) else { return Ok(false) };
        return drops_table_in_use(queue, last, theirs, first.arrived).await;
    }
    let folder = table_folder(&first.key).unwrap_or(scope);
    Ok(mixes_two_tables(versions)
        || has_surplus_file(queue, folder).await?
        || has_lost_file(queue, folder, last.arrived).await?)
}

/// Returns whether the active site has erased a key in a folder, or has deleted its current version by its id.
async fn has_surplus_file(queue: Queue<'_>, folder: &str) -> Result<bool, Failure> {
    let queues = queue.peer.client.site_queues().await?;
    for (group, row) in queues.iter().filter(|(_, row)| row.name == queue.row.name) {
        let of_shard = Queue { group: *group, row, ..queue };
        let mut after = None;
        while let CopiesPage { entries, last: Some(last) } = of_shard.page(Lane::Surplus, after).await? {
            if entries.iter().any(|entry| entry.key.starts_with(folder)) {
                return Ok(true);
            }
            after = Some(last);
        }
    }
    Ok(false)
}

/// Returns whether a folder would hold commits of two tables once its unsent delete markers are removed.
fn mixes_two_tables(versions: &[Version]) -> bool {
    let mut is_emptied = true;
    let mut has_replaced_commit = false;
    for of_key in versions.chunk_by(|one, other| one.key == other.key) {
        let Some(place) = of_key.iter().position(Version::is_shared) else { continue };
        let above = &of_key[..place];
        is_emptied &= of_key[place].marker || above.iter().any(|it| it.marker && it.whose == Whose::Unsent);
        has_replaced_commit |= !is_pointer(&of_key[0].key) && above.iter().any(Version::is_contender);
    }
    // A table that was deleted here has lost all its shared commits, or has had one replaced. A clean-up of old commits
    // does neither.
    (is_emptied || has_replaced_commit) && !unsent_deletions(versions).is_empty()
}

/// Returns whether the active site has deleted a file that an unsent commit may name: the file is older than the
/// commit, and the delete marker arrived after the commit was `written`. The active site does not know the commit, so
/// it may have mistaken the commit's files for orphans.
async fn has_lost_file(queue: Queue<'_>, folder: &str, written: HybridTime) -> Result<bool, Failure> {
    let mut pages = Pages::new(queue, folder);
    // The latest version of the key that the listing is at.
    let mut latest: Option<Version> = None;
    while let Some(page) = pages.next().await? {
        for version in page {
            let Some(top) = latest.as_ref().filter(|top| top.key == version.key) else {
                latest = Some(version);
                continue;
            };
            let is_deleted_since = top.marker && top.whose == Whose::Theirs && top.arrived > written;
            if is_deleted_since && !version.marker && version.arrived < written {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns whether this site's catalog lacks a table to which the active site has committed after `since`. A commit
/// writes only the table's pointer and not the catalog, so the pointers are checked.
async fn drops_table_in_use(
    queue: Queue<'_>,
    own: &Version,
    theirs: &Version,
    since: HybridTime,
) -> Result<bool, Failure> {
    let Some(theirs) = read_index(queue, theirs).await? else { return Ok(false) };
    let own = read_index(queue, own).await?.unwrap_or_default();
    for key in &pointer_keys(&theirs) - &pointer_keys(&own) {
        let pointers = list(queue, &key, false).await?;
        if pointers.iter().any(|it| it.whose == Whose::Theirs && !it.marker && it.arrived > since) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn pointer_keys(index: &Index) -> BTreeSet<String> {
    let entries = index.namespaces().filter_map(|name| index.entries(name).ok()).flat_map(|all| all.values());
    entries.map(|entry| entry.location.pointer_key()).collect()
}

/// Reads and parses a version of the catalog. Returns `None` if the version is gone or permanently unreadable.
async fn read_index(queue: Queue<'_>, version: &Version) -> Result<Option<Index>, Failure> {
    let read = queue.peer.client.version_bytes(queue.row.name.bucket, CATALOG_KEY, version.id, INDEX_BYTES_MAX);
    match read.await {
        Ok(bytes) => Ok(bytes.and_then(|bytes| Index::parse(&queue.row.bucket, &bytes).ok())),
        // The version's stripes are lost, or its encryption key belongs to a client or was shredded. A retry would
        // never succeed, and would block the failback.
        Err(failure) if matches!(failure.kind, FailureKind::Corrupt | FailureKind::Denied | FailureKind::Invalid) => {
            Ok(None)
        }
        Err(failure) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use super::super::versions::tests::versions;
    use super::Whose::*;
    use super::*;

    #[test]
    fn a_table_that_was_deleted_and_made_again_is_not_mixed_with_the_old_one() {
        let shorter = [
            ("0.json", Unsent, 30, 30),
            ("0.json!", Unsent, 20, 20),
            ("0.json", Sent, 10, 10),
            ("1.json!", Unsent, 21, 21),
            ("1.json", Sent, 11, 11),
        ];
        assert!(mixes_two_tables(&versions(&shorter)));
        assert!(!mixes_two_tables(&versions(&shorter[..3])), "nothing of the old table comes back");
        let other_names = [("0.json", Unsent, 30, 30), ("9.json!", Unsent, 21, 21), ("9.json", Sent, 11, 11)];
        assert!(mixes_two_tables(&versions(&other_names)));
    }

    #[test]
    fn a_clean_up_of_old_commits_is_no_clash() {
        let cleaned = [
            ("0.json!", Unsent, 20, 20),
            ("0.json", Sent, 10, 10),
            ("1.json", Sent, 11, 11),
            ("2.json", Unsent, 30, 30),
            ("_last_checkpoint", Unsent, 19, 19),
            ("_last_checkpoint", Sent, 12, 12),
        ];
        assert!(!mixes_two_tables(&versions(&cleaned)));
    }
}
