//! A table's *base*: the proof that the active site has not changed a table since this site returned with unsent commits.
//!
//! The base digests each key in the table's folder with its current id, as if unsent commits and delete markers did not exist.
//! Files that arrive later are ignored, but commits are not. The catalog's base covers `~catalog`, and the pointers of the tables
//! that its unsent versions drop: a commit writes only its table's pointer (`catalog`).
//!
//! A base is void if the table's last shared commit lies under an unsent delete marker, as it does if the table was deleted here,
//! unless a later commit has outlived that marker, as after the clean-up of a log.
//! The same holds if numbered commits were overwritten and others deleted, as when another table was copied over it.
//! It is also void if a replica has reached the folder since the first unsent commit, because the digest would include it.

use super::versions::{Bucket, Entries, Pages, Version, Whose, table_of};
use aws_lc_rs::digest;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::replication::{CATALOG_KEY, Lane};
use plinth_protocol::site::keys::{KeyAction, KeyStep};
use plinth_protocol::{Failure, HybridTime, VersionId};
use std::collections::BTreeMap;

/// The digest of a base that proves nothing.
const VOID: VersionId = VersionId(1);

#[derive(Clone)]
struct Base {
    /// The commit under whose key it is stored.
    key: String,
    digest: VersionId,
    /// It covers the files that had arrived by this time. That is the latest arrival in the folder rather than a clock's reading,
    /// because the folder may lie in shards whose clocks differ.
    covers: HybridTime,
}

/// The bases of a bucket's tables, by folder.
#[derive(Default)]
pub(crate) struct Bases(BTreeMap<String, Base>);

impl Bases {
    /// Returns whether no table has a base.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a table has lost, even if its commits are hidden already.
    pub(super) fn is_void(&self, table: &str) -> bool {
        self.0.get(table).is_some_and(|base| base.digest == VOID)
    }

    /// Returns whether a key lies in the folder of a table that has lost.
    pub(super) fn has_void_above(&self, key: &str) -> bool {
        self.is_void("") || key.match_indices('/').any(|(at, _)| self.is_void(&key[..=at]))
    }
}

/// Works out a table's digest from its versions, which come in the order of a listing.
struct Survey<'a> {
    table: &'a str,
    covers: HybridTime,
    sum: digest::Context,
    /// The last key whose current version is in the sum.
    counted: Option<String>,
    /// All versions of the table's commits.
    commits: Vec<Version>,
    last_arrival: HybridTime,
    last_replica: Option<HybridTime>,
}

impl<'a> Survey<'a> {
    fn new(table: &'a str, base: Option<&Base>) -> Self {
        Survey {
            table,
            covers: base.map_or(HybridTime(u64::MAX), |base| base.covers),
            sum: digest::Context::new(&digest::SHA256),
            counted: None,
            commits: Vec::new(),
            last_arrival: HybridTime(0),
            last_replica: None,
        }
    }

    fn handle_version(&mut self, version: Version) {
        let table = table_of(&version.key);
        let is_own_commit = table == Some(self.table);
        self.last_arrival = self.last_arrival.max(version.arrived);
        self.last_replica = self.last_replica.max((version.whose == Whose::Theirs).then_some(version.arrived));
        let exists = version.is_shared() || version.whose == Whose::Unsent && !version.marker && table.is_none();
        if exists && self.counted.as_ref() != Some(&version.key) {
            self.counted = Some(version.key.clone());
            if !version.marker && (is_own_commit || version.arrived <= self.covers) {
                self.sum.update(&(version.key.len() as u64).to_be_bytes());
                self.sum.update(version.key.as_bytes());
                self.sum.update(&version.id.0.to_be_bytes());
            }
        }
        // A commit that the active site has written and deleted again leaves a marker, which would cover one of this site's.
        if is_own_commit && version.whose == Whose::Theirs && version.arrived > self.covers {
            self.sum.update(&version.id.0.to_be_bytes());
        }
        self.commits.extend(is_own_commit.then_some(version));
    }

    fn first_unsent(&self) -> Option<&Version> {
        self.commits.iter().filter(|it| it.is_contender()).min_by_key(|it| it.arrived)
    }

    fn digest(&self) -> VersionId {
        let sum = self.sum.clone().finish();
        VersionId(u128::from_be_bytes(*sum.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
    }

    /// Returns whether a version of a commit lies under an unsent delete marker, or else under an unsent object.
    fn is_covered(&self, below: &Version, by_marker: bool) -> bool {
        let first = self.commits.partition_point(|it| it.key < below.key);
        let mut of_key = self.commits[first..].iter().take_while(|it| it.key == below.key);
        of_key.any(|it| it.marker == by_marker && it.whose == Whose::Unsent && it.modified > below.modified)
    }

    /// Returns whether the removal of the unsent markers would bring commits of another log back. Writers overwrite only
    /// pointers, whose names have no number.
    fn is_copied_over(&self) -> bool {
        let shared = || self.commits.iter().filter(|it| it.is_shared() && !it.marker);
        shared().any(|it| self.is_covered(it, true)) && shared().any(|it| has_number(it) && self.is_covered(it, false))
    }

    /// Returns whether the table's last shared commit was deleted here, and its log has not gone on from it.
    fn is_deleted(&self, last: &Version) -> bool {
        let is_marker = |it: &&Version| it.key == last.key && it.marker && it.whose == Whose::Unsent;
        let markers = self.commits.iter().filter(is_marker).filter(|it| it.modified > last.modified);
        let Some(deleted) = markers.map(|it| it.arrived).min() else { return false };
        let goes_on = |it: &Version| it.is_contender() && has_number(it) && it.key > last.key && it.arrived < deleted;
        !self.commits.iter().any(|it| goes_on(it) && !self.is_covered(it, true))
    }

    /// Returns the base of the table as it is now, if it has unsent commits.
    fn base(&self) -> Option<Base> {
        let first = self.first_unsent()?;
        let last_shared = self.commits.iter().filter(|it| it.is_shared() && !it.marker).max_by_key(|it| it.arrived);
        let is_deleted = last_shared.is_some_and(|last| self.is_deleted(last));
        let is_void = is_deleted || self.is_copied_over() || self.last_replica > Some(first.arrived);
        Some(Base {
            key: first.key.clone(),
            digest: if is_void { VOID } else { self.digest() },
            covers: self.last_arrival,
        })
    }
}

fn has_number(commit: &Version) -> bool {
    commit.key.rsplit('/').next().is_some_and(|name| name.contains(char::is_numeric))
}

/// Reads the stored bases of a bucket, if its cluster stores them.
pub(super) async fn load(bucket: Bucket<'_>, bases: &mut Bases) -> Result<(), Failure> {
    if !bucket.client.map().has(Feature::Rewinds) {
        return Ok(());
    }
    bases.0.clear();
    let mut entries = Entries::new(bucket, &[Lane::Bases]);
    while let Some(page) = entries.next().await? {
        for entry in page {
            let Some((table, covers)) = table_of(&entry.key).zip(entry.queued) else { continue };
            bases.0.insert(table.into(), Base { key: entry.key.clone(), digest: entry.version, covers });
        }
    }
    Ok(())
}

async fn store(bucket: Bucket<'_>, bases: &mut Bases, table: &str, base: Base) -> Result<(), Failure> {
    if bucket.client.map().has(Feature::Rewinds) {
        let action = KeyAction::StoreBase((base.digest, base.covers));
        bucket.take_steps(vec![KeyStep { key: base.key.clone(), action }]).await?;
    }
    bases.0.insert(table.into(), base);
    Ok(())
}

/// Deletes the stored bases of a bucket.
pub(crate) async fn drop_bases(bucket: Bucket<'_>) -> Result<(), Failure> {
    let mut entries = Entries::new(bucket, &[Lane::Bases]);
    while let Some(page) = entries.next().await? {
        let forget = |it| KeyAction::Forget((Lane::Bases, it));
        bucket
            .take_steps(page.into_iter().map(|it| KeyStep { key: it.key.clone(), action: forget(it) }).collect())
            .await?;
    }
    Ok(())
}

/// Lets the table of a commit lose, whatever its digest says.
pub(super) async fn make_void(bucket: Bucket<'_>, bases: &mut Bases, commit: &str) -> Result<(), Failure> {
    let Some(table) = table_of(commit).filter(|table| !bases.is_void(table)) else { return Ok(()) };
    let fresh = || Base { key: commit.into(), digest: VOID, covers: HybridTime(0) };
    let base = bases.0.get(table).map_or_else(fresh, |stored| Base { digest: VOID, ..stored.clone() });
    store(bucket, bases, table, base).await
}

/// Stores a table's base if it has none, and otherwise compares it. Returns all versions of the table's commits if its unsent ones
/// must be hidden.
pub(super) async fn commits_if_changed(
    bucket: Bucket<'_>,
    bases: &mut Bases,
    table: &str,
) -> Result<Option<Vec<Version>>, Failure> {
    let mut survey = Survey::new(table, bases.0.get(table));
    let mut pages = Pages::new(bucket, table);
    while let Some(page) = pages.next().await? {
        page.into_iter().for_each(|version| survey.handle_version(version));
    }
    judge(bucket, bases, survey).await
}

/// Does the same for the catalog, given its versions and those of the pointers that it drops.
pub(super) async fn catalogs_if_changed(
    bucket: Bucket<'_>,
    bases: &mut Bases,
    versions: Vec<Version>,
) -> Result<Option<Vec<Version>>, Failure> {
    let mut survey = Survey::new(CATALOG_KEY, bases.0.get(CATALOG_KEY));
    versions.into_iter().for_each(|version| survey.handle_version(version));
    judge(bucket, bases, survey).await
}

async fn judge(bucket: Bucket<'_>, bases: &mut Bases, survey: Survey<'_>) -> Result<Option<Vec<Version>>, Failure> {
    let table = survey.table;
    let stored = bases.0.get(table).cloned();
    let Some(fresh) = survey.base() else { return Ok(None) };
    let base = match stored {
        Some(stored) if stored.digest == survey.digest() => return Ok(None),
        Some(stored) if stored.digest == VOID => return Ok(Some(survey.commits)),
        // The table may change back while only some of its commits are hidden.
        Some(stored) => Base { digest: VOID, ..stored },
        None => fresh,
    };
    let is_void = base.digest == VOID;
    store(bucket, bases, table, base).await?;
    Ok(is_void.then_some(survey.commits))
}

#[cfg(test)]
mod tests {
    use super::super::versions::tests::versions;
    use super::Whose::*;
    use super::*;

    type Row<'a> = (&'a str, Whose, u64, u64);
    const TABLE: [Row; 4] = [
        ("t/_delta_log/0.json", Sent, 11, 11),
        ("t/_delta_log/1.json", Unsent, 21, 21),
        ("t/new", Unsent, 20, 20),
        ("t/old", Sent, 10, 10),
    ];

    /// Surveys the table with further versions, which are later than its own.
    fn survey(more: &[Row], base: Option<&Base>) -> Survey<'static> {
        let mut all = versions(&[&TABLE, more].concat());
        all.sort_by(|one, other| one.key.cmp(&other.key).then(other.id.cmp(&one.id)));
        let mut survey = Survey::new("t/", base);
        all.into_iter().for_each(|version| survey.handle_version(version));
        survey
    }

    #[test]
    fn a_base_changes_with_all_that_the_active_site_does_to_a_table_but_a_new_file() {
        let base = survey(&[("t/old!", Unsent, 22, 22)], None).base().unwrap();
        let holds = |more| survey(&[more], Some(&base)).digest() == base.digest;
        assert!(holds(("t/other", Theirs, 15, 30)), "the unsent marker is gone, and a file has arrived");
        assert!(!holds(("t/_delta_log/1.json", Theirs, 15, 30)));
        assert!(!holds(("t/_delta_log/1.json!", Theirs, 25, 30)));
        assert!(!holds(("t/old!", Theirs, 15, 30)));
        assert!(!holds(("t/old", Theirs, 15, 30)));
    }

    #[test]
    fn a_base_is_void_if_the_table_was_deleted_here_or_a_replica_came_first() {
        let is_void = |more| survey(&[more], None).base().unwrap().digest == VOID;
        assert!(is_void(("t/_delta_log/0.json!", Unsent, 19, 19)));
        assert!(!is_void(("t/_delta_log/0.json!", Unsent, 22, 22)), "the log was cleaned after the next commit");
        let dropped = [("t/_delta_log/0.json!", Unsent, 22, 22), ("t/_delta_log/1.json!", Unsent, 23, 23)];
        assert_eq!(survey(&dropped, None).base().unwrap().digest, VOID);
        assert!(is_void(("t/other", Theirs, 15, 30)));
        assert!(!is_void(("t/other", Theirs, 15, 16)));
    }

    #[test]
    fn a_base_is_void_if_another_log_was_copied_over_the_table() {
        let trimmed = [("t/_delta_log/0.checkpoint", Sent, 9, 9), ("t/_delta_log/0.checkpoint!", Unsent, 25, 25)];
        let is_void = |more: &[Row]| survey(&[&trimmed, more].concat(), None).base().unwrap().digest == VOID;
        assert!(is_void(&[("t/_delta_log/0.json", Unsent, 24, 24)]));
        assert!(!is_void(&[("t/_delta_log/_last", Sent, 8, 8), ("t/_delta_log/_last", Unsent, 24, 24)]));
    }
}
