//! Judges the changes that a returning bucket never sent, so that its tables stay readable. It never calls the peer.
//!
//! Two writers that don't know of each other give their commits the same names, and each deletes files that the other's commits
//! name. So the active site's tables win:
//!
//! 1. Each table with unsent commits gets its `base`, once.
//! 2. All unsent commits of a table whose base is void or has changed are hidden. So are the unsent versions that overwrite a
//!    shared file in its folder. They all stay stored.
//! 3. Unsent delete markers are removed, because a table of the active site may name what they hide.
//!
//! At a site whose time has been corrected, an unsent version of any key is also hidden if it covers one that the active site has
//! written since. An outage before the correction makes the dates of such versions too late, by a time that nobody knows.

mod base;
mod catalog;
mod changes;
mod versions;

pub(super) use base::{Bases, drop_bases};
pub(super) use versions::Bucket;

use changes::Loser;
use futures_util::future::try_join_all;
use plinth_protocol::replication::{CATALOG_KEY, SOURCE_AHEAD_MS_MAX};
use plinth_protocol::{Failure, HybridTime};
use std::collections::{BTreeMap, BTreeSet};
use versions::{Entries, Version, Whose, needless_markers, table_of};

/// Keys whose versions are listed at a time.
const KEYS_AT_A_TIME: usize = 64;

/// Returns the unsent commits of a table, each with its place. `commits` has all versions of its commits, in the order of a
/// listing. `earliest` is before anything that the active site can have written to the bucket.
fn losers(commits: &[Version], earliest: HybridTime) -> Vec<Loser<'_>> {
    let first = commits.iter().filter(|it| it.is_contender()).map(|it| it.arrived).min();
    // The time at which the active site continued the table. Commits arrive in order, so whatever that site sends or writes from
    // now on has a later time.
    let later = commits.iter().filter(|it| it.whose == Whose::Theirs && Some(it.arrived) > first);
    let continued_at = later.map(|it| it.modified).min().unwrap_or(earliest);
    let mut all = Vec::new();
    for of_key in commits.chunk_by(|one, other| one.key == other.key) {
        let winner = of_key.iter().find(|it| it.is_shared());
        let limit = winner.map_or(continued_at, |winner| winner.modified);
        // Each loser gets its own time, so that the losers keep their order.
        for (count, version) in (0..).zip(of_key.iter().filter(|it| it.is_contender())) {
            all.push(Loser { version, winner, below: HybridTime(limit.0.saturating_sub(count)) });
        }
    }
    all
}

/// Returns the unsent versions of one key that cover what the active site has written since.
fn covering(versions: &[Version]) -> Vec<Loser<'_>> {
    let last_arrival = versions.iter().filter(|it| it.whose == Whose::Theirs).map(|it| it.arrived).max();
    let mut all = losers(versions, HybridTime(0));
    all.retain(|Loser { version, winner, .. }| {
        Some(version.arrived) < last_arrival && winner.is_some_and(|winner| winner.modified < version.modified)
    });
    all
}

/// Returns the unsent versions of one key that stand in the place of an object of the active site. A deleted object counts,
/// because the active site may undelete it for its table.
fn overwrites(versions: &[Version]) -> Vec<Loser<'_>> {
    let mut all = losers(versions, HybridTime(0));
    let has_shared_object = versions.iter().any(|it| it.is_shared() && !it.marker);
    all.retain(|Loser { version, winner, .. }| {
        has_shared_object && winner.is_some_and(|it| it.modified < version.modified)
    });
    all
}

/// Hides the unsent commits of the tables that lose. Returns, for each table that has any, how many can't be moved.
async fn hide_commits(
    bucket: Bucket<'_>,
    bases: &mut Bases,
    tables: &BTreeSet<String>,
) -> Result<BTreeMap<String, u64>, Failure> {
    let earliest = bucket.row.created.before(SOURCE_AHEAD_MS_MAX);
    let mut blocked = BTreeMap::new();
    // The catalog comes first, because it can make tables lose.
    let (catalog, folders): (Vec<&String>, Vec<&String>) = tables.iter().partition(|it| *it == CATALOG_KEY);
    for table in [catalog, folders].concat() {
        let commits = match table.as_str() {
            CATALOG_KEY => catalog::versions_if_changed(bucket, bases, tables).await?,
            folder => base::commits_if_changed(bucket, bases, folder).await?,
        };
        let count = changes::hide(bucket, &losers(&commits.unwrap_or_default(), earliest)).await?;
        blocked.extend((count > 0).then(|| (table.clone(), count)));
    }
    Ok(blocked)
}

/// Hides the unsent versions that overwrite shared files of the tables that have lost. Returns how many it has hidden, and how
/// many can't be moved.
async fn hide_overwrites(bucket: Bucket<'_>, bases: &Bases) -> Result<(u64, u64), Failure> {
    let mut found = 0;
    let mut blocked = 0;
    let mut entries = Entries::unsent(bucket);
    while let Some(page) = entries.next().await? {
        let keys = page.iter().map(|entry| entry.key.as_str());
        let files = keys.filter(|key| table_of(key).is_none() && bases.has_void_above(key));
        let listed = list_all(bucket, files.collect()).await?;
        let losers = Vec::from_iter(listed.iter().flat_map(|versions| overwrites(versions)));
        found += losers.len() as u64;
        blocked += changes::hide(bucket, &losers).await?;
    }
    Ok((found - blocked, blocked))
}

/// Takes a bucket through the three steps. Returns how many of its unsent changes are in the way, and can't be moved.
///
/// `memory` has the bases below feature level 22. `is_last` says that no further replica can arrive.
pub(super) async fn settle(bucket: Bucket<'_>, memory: &mut Bases, is_last: bool) -> Result<u64, Failure> {
    let client = bucket.client;
    // Below feature level 20, a version can't be moved in its key's history. The outcome is then certain only at the end.
    if !bucket.has_unsent() || bucket.row.rules().resync.is_some() || !(client.checks_site_keys() || is_last) {
        return Ok(0);
    }
    let mut blocked = 0;
    let mut tables = BTreeSet::new();
    let mut entries = Entries::unsent(bucket);
    while let Some(page) = entries.next().await? {
        tables.extend(page.iter().filter_map(|entry| table_of(&entry.key)).map(String::from));
        if client.calendar().offset_ms() > 0 {
            let plain = page.iter().map(|entry| entry.key.as_str()).filter(|key| table_of(key).is_none());
            for versions in list_all(bucket, plain.collect()).await? {
                blocked += changes::hide(bucket, &covering(&versions)).await?;
            }
        }
    }

    // The bases come first, because the delete markers tell whether a table was deleted here.
    base::load(bucket, memory).await?;
    // A hidden file may belong to a table in a deeper folder too, whose base then changes.
    let blocked_tables = loop {
        let blocked_tables = hide_commits(bucket, memory, &tables).await?;
        if let (0, blocked_files) = hide_overwrites(bucket, memory).await? {
            blocked += blocked_files + blocked_tables.values().sum::<u64>();
            break blocked_tables;
        }
    };
    let mut entries = Entries::unsent(bucket);
    while let Some(page) = entries.next().await? {
        // Delete markers have no bytes.
        let keys = page.iter().filter(|entry| entry.size_bytes == 0).map(|entry| entry.key.as_str());
        // Without its delete markers, a table that can't be hidden would mix the commits of two.
        let keys = keys.filter(|key| table_of(key).is_none_or(|table| !blocked_tables.contains_key(table)));
        let listed = list_all(bucket, keys.collect()).await?;
        blocked += changes::remove(bucket, &Vec::from_iter(listed.iter().flat_map(|it| needless_markers(it)))).await?;
    }
    Ok(blocked)
}

/// Returns the versions of each key.
async fn list_all(bucket: Bucket<'_>, keys: BTreeSet<&str>) -> Result<Vec<Vec<Version>>, Failure> {
    let mut all = Vec::new();
    for some in Vec::from_iter(keys).chunks(KEYS_AT_A_TIME) {
        all.extend(try_join_all(Vec::from_iter(some.iter().map(|key| bucket.versions_of(key)))).await?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::Whose::*;
    use super::versions::tests::versions;
    use super::*;

    fn hidden(all: &[(&str, Whose, u64, u64)]) -> Vec<(u128, u64)> {
        losers(&versions(all), HybridTime(2)).iter().map(|loser| (loser.version.id.0, loser.below.0)).collect()
    }

    #[test]
    fn the_active_sites_commit_wins_although_its_time_is_earlier() {
        let all = [
            ("0.json", Sent, 10, 10),
            ("1.json", Unsent, 90, 90),
            ("1.json", Theirs, 50, 100),
            ("2.json", Unsent, 95, 95),
        ];
        assert_eq!(hidden(&all), [(1, 50), (3, 50)]);
    }

    #[test]
    fn a_commit_that_is_hidden_early_covers_nothing_that_arrives_later() {
        assert_eq!(hidden(&[("0.json", Sent, 10, 10), ("1.json", Unsent, 90, 90)]), [(1, 2)]);
    }

    #[test]
    fn only_a_version_above_the_active_sites_later_work_covers_it() {
        let covers = |all| covering(&versions(all)).len();
        assert_eq!(covers(&[("k", Unsent, 90, 90), ("k", Theirs, 50, 100)]), 1);
        assert_eq!(covers(&[("k", Theirs, 95, 100), ("k", Unsent, 90, 90)]), 0);
        assert_eq!(covers(&[("k", Unsent, 90, 90), ("k", Theirs, 50, 60)]), 0);
    }

    #[test]
    fn a_file_of_a_losing_table_is_hidden_only_in_the_place_of_a_shared_one() {
        let count = |all| overwrites(&versions(all)).len();
        assert_eq!(count(&[("k", Unsent, 30, 30), ("k!", Unsent, 20, 20), ("k", Sent, 10, 10)]), 1);
        assert_eq!(count(&[("k", Unsent, 30, 30), ("k!", Sent, 20, 20), ("k", Sent, 10, 10)]), 1);
        assert_eq!(count(&[("k", Unsent, 30, 30), ("k!", Sent, 20, 20)]), 0);
        assert_eq!(count(&[("k", Theirs, 40, 40), ("k", Unsent, 30, 30)]), 0);
        assert_eq!(count(&[("k", Unsent, 30, 30)]), 0);
    }

    #[test]
    fn a_metadata_file_with_a_random_name_is_never_hidden() {
        assert_eq!(hidden(&[("1-a.metadata.json", Unsent, 10, 10), ("1-b.metadata.json", Theirs, 20, 30)]), []);
        for key in ["docs/1.metadata.json", "docs/a.pdf.metadata.json.gz", "metadata/a.pdf.metadata.json"] {
            assert_eq!(table_of(key), None, "{key}");
        }
        for name in ["v2.metadata.json", "00002.metadata.json", "v2.gz.metadata.json", "v2.metadata.json.gz"] {
            assert_eq!(table_of(&format!("t/metadata/{name}")), Some("t/"), "{name}");
        }
    }

    #[test]
    fn a_marker_stays_only_over_an_object_that_the_active_site_does_not_miss() {
        let removed = |all| needless_markers(&versions(all)).count();
        assert_eq!(removed(&[("k!", Unsent, 20, 20), ("k", Sent, 10, 10)]), 1);
        assert_eq!(removed(&[("k!", Unsent, 20, 20)]), 1, "its object has expired here");
        assert_eq!(removed(&[("k", Unsent, 30, 30), ("k!", Unsent, 20, 20), ("k", Sent, 10, 10)]), 1);
        assert_eq!(removed(&[("k!", Unsent, 30, 30), ("k", Unsent, 20, 20), ("k", Theirs, 10, 10)]), 1);
        assert_eq!(removed(&[("k!", Unsent, 20, 20), ("k", Unsent, 10, 10)]), 0);
        assert_eq!(removed(&[("k!", Unsent, 20, 20), ("k", Hidden, 10, 10)]), 0);
        assert_eq!(removed(&[("k!", Unsent, 30, 30), ("k", Unsent, 20, 20), ("k!", Sent, 10, 10)]), 0);
    }
}
