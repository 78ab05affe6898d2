//! Reconstructs a cluster's metadata at a point in time, by replaying a backup's pages of rows and its changes into
//! scratch databases.
//!
//! Each Raft group applies all entries up to the same hybrid time. So each key has a prefix of its history, and
//! causality holds: a client's write never appears without the writes that the client had seen before. The rows are
//! then read with the metadata's own queries.

mod places;

use crate::contents::{BlobId, Changes, Contents, GroupContents, Rows};
use crate::repository::{Manifest, Reader};
use crate::restore_error::{RestoreError, Result, damaged, failed};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use places::Places;
use plinth_protocol::backup::archive::{ArchivedEntry, RowChange, RowsQuery};
use plinth_protocol::bucket::{BucketDocument, DocumentName, DocumentsQuery};
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::keys::encryption::{KekRing, KekScope};
use plinth_protocol::meta::{
    BucketsQuery, LIST_ENTRIES_MAX, ObjectQuery, PartsQuery, Query, RefusalKind, Reply, Tombstone,
};
use plinth_protocol::object::versions::{VersionEntry, VersionsQuery};
use plinth_protocol::object::{BucketRow, BucketState, ObjectBody, ObjectRow, PartRow};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, FailureKind, GROUP_SYSTEM, GroupId, HybridTime, VersionId};
use plinth_remote::date_text;
use plinth_state::store::{row_keys, rows};
use plinth_state::{Batch, Cursor, Database, Family, KeyRange, Machine, StateError, Store, View};
use std::collections::{BTreeMap, BTreeSet};

/// Blobs of rows or changes that are fetched ahead.
const BLOBS_AHEAD: usize = 8;

/// Opens an empty database for the rows of a group.
pub type Scratch = dyn Fn(GroupId) -> std::result::Result<Database, StateError> + Send + Sync;

/// Returns the keys of a bucket that are going to be read; nothing if none is.
pub type Needed<'a> = dyn Fn(&BucketRow) -> Option<Keys> + Sync + 'a;

/// The keys of a bucket that are meant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keys {
    /// They begin with this.
    pub prefix: String,
    /// The prefix is the one key.
    pub is_exact: bool,
}

impl Keys {
    /// Returns whether a key is among them.
    pub fn contains(&self, key: &str) -> bool {
        if self.is_exact { key == self.prefix } else { key.starts_with(&self.prefix) }
    }
}

/// Returns whether a backup has the rows and all changes of another.
fn extends(later: &Contents, first: &Contents) -> bool {
    let goes_on = |first: &GroupContents| {
        let mut same = later.groups.iter().filter(|later| (later.group, &later.rows) == (first.group, &first.rows));
        same.any(|later| later.changes.starts_with(&first.changes))
    };
    // A later backup with more shards would have to be believed about whose keys are whose.
    let ranges = |of: &'_ Contents| Vec::from_iter(of.groups.iter().map(|group| group.range.clone()));
    later.earliest == first.earliest && ranges(later) == ranges(first) && first.groups.iter().all(goes_on)
}

/// Returns the oldest backup that can restore a time, and that time; without one, the latest time of all.
///
/// `backups` are oldest first. The source may have become hostile since, so a later one is taken only if it extends that one,
/// and has stripes that it lacks.
///
/// Fails with `NotFound`, which names the times that can be restored.
pub fn choose(backups: &[Manifest], at: Option<HybridTime>) -> Result<(&Manifest, HybridTime)> {
    let calendar = backups.last().map(|newest| newest.contents.calendar.clone()).unwrap_or_default();
    let at =
        covered_time(backups.iter().map(|it| (it.contents.earliest, it.contents.latest)).collect(), at, &calendar)?;
    let covering = backups.iter().filter(|backup| (backup.contents.earliest..=backup.contents.latest).contains(&at));
    let found = covering.clone().next().and_then(|first| {
        let lost: BTreeSet<_> = first.contents.unreadable.iter().collect();
        let still_lost = |backup: &&Manifest| backup.contents.unreadable.iter().filter(|id| lost.contains(id)).count();
        // Of equals, this takes the first.
        covering.filter(|backup| extends(&backup.contents, &first.contents)).min_by_key(still_lost)
    });
    found.map(|backup| (backup, at)).ok_or_else(unexpected)
}

/// Returns `at`, or without it the latest time of all backups, given the first and the last time of each backup.
///
/// Fails with `NotFound` unless a backup covers that time. The error names the times that can be restored.
pub(crate) fn covered_time(
    all: Vec<(HybridTime, HybridTime)>,
    at: Option<HybridTime>,
    calendar: &Calendar,
) -> Result<HybridTime> {
    let latest = all.iter().map(|(_, latest)| *latest).max();
    let latest = latest.ok_or_else(|| failed(FailureKind::NotFound, "the repository has no backup"))?;
    let at = at.unwrap_or(latest);
    if all.iter().any(|(from, to)| (*from..=*to).contains(&at)) {
        return Ok(at);
    }
    let time = date_text(calendar.date_ms(at));
    let advice = if at > latest { ". For later times: plinth backup create" } else { "" };
    let text = format!(
        "no backup covers {time}; the repository can restore {}{advice}",
        windows(calendar.dated(all)).join(", ")
    );
    Err(failed(FailureKind::NotFound, text))
}

/// Joins the windows that overlap, and writes each from its first whole second to its last whole millisecond.
fn windows(mut all: Vec<(HybridTime, HybridTime)>) -> Vec<String> {
    all.sort_unstable();
    all.dedup_by(|next, known| {
        let overlaps = next.0 <= known.1;
        known.1 = if overlaps { known.1.max(next.1) } else { known.1 };
        overlaps
    });
    let text = |(from, to): &(HybridTime, HybridTime)| match from.millis().next_multiple_of(1000) {
        first if first < to.millis() => format!("{} to {}", date_text(first), date_text(to.millis() - 1)),
        _ => format!("a moment in {} (by --backup)", date_text(to.millis())),
    };
    all.iter().map(text).collect()
}

/// Returns the records in some blobs, in order.
pub(crate) fn blobs<'a, T: Wire>(reader: &'a Reader, ids: &'a [BlobId]) -> impl Stream<Item = Result<T>> + Unpin + 'a {
    let fetches: Vec<_> = ids.iter().map(|id| reader.get(*id)).collect();
    let decode = |bytes: bytes::Bytes| T::decode(&bytes).map_err(|error| damaged(format!("a page of rows: {error}")));
    stream::iter(fetches).buffered(BLOBS_AHEAD).map(move |bytes| decode(bytes?))
}

/// Shows a group's entries up to a time, in order. Fails if one is missing.
pub(crate) async fn each_entry(
    reader: &Reader,
    contents: &GroupContents,
    until: HybridTime,
    mut visit: impl FnMut(ArchivedEntry) -> Result<()>,
) -> Result<()> {
    let (mut pages, mut last) = (blobs::<Changes>(reader, &contents.changes), None::<(u64, HybridTime)>);
    let broken = || damaged(format!("the changes of {} have a gap", contents.group));
    while let Some(page) = pages.try_next().await? {
        for entry in page.entries {
            if last.is_some_and(|(number, time)| number.checked_add(1) != Some(entry.number) || entry.time < time) {
                return Err(broken());
            }
            if entry.time > until {
                return Ok(());
            }
            last = Some((entry.number, entry.time));
            visit(entry)?;
        }
    }
    match last {
        Some((number, _)) if number.checked_add(1) != Some(contents.next_entry) => Err(broken()),
        _ => Ok(()),
    }
}

/// Returns where the rows of the needed keys stand in a shard; nothing if all keys are needed.
fn places_of(buckets: &[BucketRow], needed: &Needed<'_>) -> Option<Places> {
    if buckets.iter().all(|bucket| needed(bucket) == Some(Keys::default())) {
        return None;
    }
    let parents: BTreeMap<_, _> =
        buckets.iter().filter_map(|it| Some((it.bucket, it.rules().origin?.parent))).collect();
    let mut places = Places::of_every_shard();
    for (bucket, keys) in buckets.iter().filter_map(|bucket| Some((bucket, needed(bucket)?))) {
        // A clone links to versions of the same keys in the buckets that it descends from.
        let line = std::iter::successors(Some(bucket.bucket), |child| parents.get(child).copied());
        for id in line.take(parents.len() + 1) {
            places.add_keys(id, &keys.prefix, keys.is_exact, bucket.rules().atomic);
        }
    }
    Some(places)
}

/// Replays the rows of a group that stand in some places, or without those all of them.
async fn replay(
    reader: &Reader,
    contents: &GroupContents,
    at: HybridTime,
    scratch: &Scratch,
    places: Option<&Places>,
) -> Result<plinth_state::Reader<Database>> {
    let machine = scratch(contents.group).and_then(|database| {
        contents.range.iter().try_for_each(|range| plinth_state::confine(&database, range.clone()))?;
        Machine::open(database, contents.group)
    });
    let machine = machine.map_err(scratch_error)?;
    let ids = match places {
        Some(places) => {
            let mut search = places.search(contents.rows.len());
            while let Some(number) = search.poll_page() {
                let page = blobs::<Rows>(reader, &contents.rows[number..=number]).try_next().await?;
                let last = page.and_then(|mut page| page.rows.pop());
                search.handle_page(number, last.map(|last| (last.family, last.key.to_vec())));
            }
            search.pages().map(|number| contents.rows[number]).collect()
        }
        None => contents.rows.clone(),
    };
    let mut pages = blobs::<Rows>(reader, &ids);
    while let Some(page) = pages.try_next().await? {
        write(machine.store(), page.rows, places)?;
    }
    each_entry(reader, contents, at, |entry| write(machine.store(), entry.changes, places)).await?;
    Ok(machine.reader())
}

fn write(database: &Database, mut changes: Vec<RowChange>, places: Option<&Places>) -> Result<()> {
    // A family that is not known here is refused below.
    let is_known = |row: &RowChange| usize::from(row.family) < Family::ALL.len();
    changes.retain(|row| !is_known(row) || places.is_none_or(|places| places.contains(row.family, &row.key)));
    if changes.is_empty() {
        return Ok(());
    }
    let mut batch = Batch::new();
    for RowChange { family, key, value } in changes {
        let unknown = || failed(FailureKind::Invalid, "the backup has rows of a newer version: use a newer plinth");
        let family = *Family::ALL.get(usize::from(family)).ok_or_else(unknown)?;
        match value {
            Some(value) => batch.put(family, key.into(), value.into()),
            None => batch.delete(family, key.into()),
        }
    }
    plinth_state::patiently(&|| false, || database.write(&batch)).map_err(scratch_error)
}

fn scratch_error(error: StateError) -> RestoreError {
    failed(FailureKind::Internal, format!("the database in the work folder: {error}"))
}

fn unexpected() -> RestoreError {
    damaged("its rows do not go together")
}

/// A version or a delete marker in a backup.
#[derive(Debug, Clone)]
pub struct Version {
    /// Its key.
    pub key: String,
    /// Its row.
    pub row: ObjectRow,
    /// Absent for a delete marker.
    pub body: Option<ObjectBody>,
    /// Whether its key has nothing newer.
    pub is_latest: bool,
    /// The bucket that has its parts and its KEK.
    pub home: BucketId,
    shard: usize,
}

/// The rows of all groups at one time.
pub struct Replayed {
    system: plinth_state::Reader<Database>,
    shards: Vec<plinth_state::Reader<Database>>,
}

impl Replayed {
    /// Replays a backup up to a time, which is within its window. Of the objects, only those that are needed may be asked for.
    pub async fn load(
        reader: &Reader,
        backup: &Manifest,
        at: HybridTime,
        scratch: &Scratch,
        needed: &Needed<'_>,
    ) -> Result<Replayed> {
        let system = Replayed::of_system(reader, backup, at, scratch).await?;
        system.with_shards(reader, backup, at, scratch, needed).await
    }

    /// Adds the shards to the result of [`Replayed::of_system`] for the same backup and time.
    pub(crate) async fn with_shards(
        mut self,
        reader: &Reader,
        backup: &Manifest,
        at: HybridTime,
        scratch: &Scratch,
        needed: &Needed<'_>,
    ) -> Result<Replayed> {
        let places = places_of(&self.buckets()?, needed);
        let mut shards = Vec::from_iter(backup.contents.groups.iter().filter(|it| it.group != GROUP_SYSTEM));
        shards.sort_by_key(|it| it.range.as_ref().map(|range| range.start.place()));
        for shard in shards {
            self.shards.push(replay(reader, shard, at, scratch, places.as_ref()).await?);
        }
        Ok(self)
    }

    /// Replays the system group alone.
    pub async fn of_system(reader: &Reader, backup: &Manifest, at: HybridTime, scratch: &Scratch) -> Result<Replayed> {
        let system = backup
            .contents
            .groups
            .iter()
            .find(|it| it.group == GROUP_SYSTEM)
            .ok_or_else(|| damaged("it lacks the system group"))?;
        Ok(Replayed { system: replay(reader, system, at, scratch, None).await?, shards: Vec::new() })
    }

    /// Returns all rows of the system group's registry that have a tag.
    pub fn registered<T: Wire>(&self, tag: u8) -> Result<Vec<T>> {
        let (view, mut all) = (self.system.store().view(), Vec::new());
        let mut cursor = view.cursor(Family::Registry, &KeyRange::of_prefix(&[tag])).map_err(scratch_error)?;
        while let Some((_, row)) = cursor.item() {
            all.push(rows::decode(Family::Registry, row).map_err(|error| damaged(error.to_string()))?);
            cursor.step().map_err(scratch_error)?;
        }
        Ok(all)
    }

    /// Answers a query of the system group.
    pub fn ask(&self, query: &Query) -> Result<Reply> {
        ask(&self.system, query)
    }

    /// Returns the buckets by name. One that was being created is left out, and one that was being deleted is kept: neither
    /// request had been answered.
    pub fn buckets(&self) -> Result<Vec<BucketRow>> {
        let mut query = BucketsQuery { prefix: String::new(), after: None, limit: LIST_ENTRIES_MAX, account: None };
        let mut all = Vec::new();
        loop {
            let Reply::Buckets(page) = self.ask(&Query::Buckets(query.clone()))? else { return Err(unexpected()) };
            query.after = page.buckets.last().map(|last| last.name.clone());
            all.extend(page.buckets.into_iter().filter(|row| row.state != BucketState::Opening));
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Returns all documents of a bucket.
    pub fn documents(&self, bucket: &BucketRow) -> Result<Vec<BucketDocument>> {
        let mut all = Vec::new();
        for &kind in &bucket.documents {
            let mut from = Some(DocumentName { kind, id: String::new() });
            while let Some(first) = from.take() {
                let query = DocumentsQuery { bucket: bucket.bucket, from: first, limit: LIST_ENTRIES_MAX };
                let Reply::Documents(page) = self.ask(&Query::Documents(query))? else { return Err(unexpected()) };
                let last = page.documents.last().filter(|_| page.more);
                from = last.map(|last| DocumentName { kind, id: format!("{}\0", last.name.id) });
                all.extend(page.documents);
            }
        }
        Ok(all)
    }

    /// Returns whether the bucket had been shredded.
    pub fn is_shredded(&self, bucket: BucketId) -> Result<bool> {
        let reply = self.ask(&Query::KekRing(KekScope::Bucket(bucket)))?;
        Ok(matches!(reply, Reply::KekRing(ring) if KekRing::is_destroyed(&ring)))
    }

    /// Returns whether the bucket is a clone that had not been filled yet.
    pub fn is_incomplete(&self, bucket: BucketId) -> Result<bool> {
        let mut is_incomplete = false;
        for shard in &self.shards {
            // A shard with a range answers only if it has keys of the bucket. Of the others, only that one says that it is ready.
            let has_range = shard.part().map_err(scratch_error)?.range.is_some();
            match ask(shard, &Query::Derivation(bucket))? {
                Reply::Derivation(derived) if derived.is_ready && !has_range => return Ok(false),
                Reply::Derivation(derived) if derived.is_ready => {}
                Reply::Derivation(_) => is_incomplete = true,
                _ => {}
            }
        }
        Ok(is_incomplete)
    }

    /// Returns the versions of some keys of a bucket. The newest of each key comes first.
    pub fn versions(&self, bucket: BucketId, keys: &Keys) -> Versions<'_> {
        let (prefix, limit) = (keys.prefix.clone(), LIST_ENTRIES_MAX);
        let query = VersionsQuery {
            bucket,
            prefix,
            delimiter: None,
            after: None,
            after_version: None,
            after_modified: None,
            limit,
        };
        Versions { rows: self, keys: keys.clone(), query, shard: 0, page: Vec::new().into_iter(), more: true }
    }

    /// Returns the tombstones of all buckets that last beyond a time.
    pub fn tombstones(&self, beyond: HybridTime) -> Tombstones<'_> {
        let start =
            RowsQuery { after: Some((Family::Versions as u8, row_keys::gone(beyond.next(), &[]).into())), last: None };
        Tombstones { shards: &self.shards, next: Some(start.clone()), start, page: Vec::new().into_iter() }
    }

    /// Returns whether a key has a current object.
    pub fn has_object(&self, bucket: BucketId, key: &str) -> Result<bool> {
        let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: false, version: None });
        self.shards.iter().try_fold(false, |has, shard| Ok(has || matches!(ask(shard, &query)?, Reply::Object(_))))
    }

    /// Returns a part that a version lists.
    pub fn part(&self, version: &Version, number: u16) -> Result<PartRow> {
        let (key, upload) = (version.row.home_key(&version.key).into(), version.row.upload.ok_or_else(unexpected)?);
        let query = PartsQuery { bucket: version.home, key, upload, from: number, limit: 1 };
        let Reply::Parts(mut page) = ask(&self.shards[version.shard], &Query::Parts(query))? else {
            return Err(unexpected());
        };
        page.parts.pop().filter(|(found, _)| *found == number).map(|(_, part)| part).ok_or_else(unexpected)
    }
}

fn ask(rows: &plinth_state::Reader<Database>, query: &Query) -> Result<Reply> {
    rows.query(query).map_err(|failure| damaged(format!("a row can't be read: {}", failure.text)))
}

/// The versions of some keys, shard by shard.
pub struct Versions<'a> {
    rows: &'a Replayed,
    keys: Keys,
    query: VersionsQuery,
    shard: usize,
    page: std::vec::IntoIter<VersionEntry>,
    /// Whether the shard has another page.
    more: bool,
}

impl Versions<'_> {
    /// Returns the next one; nothing at the end.
    pub fn take(&mut self) -> Result<Option<Version>> {
        while let Some(shard) = self.rows.shards.get(self.shard) {
            match self.page.next() {
                Some(entry) if self.keys.contains(&entry.key) => return self.with_body(shard, entry).map(Some),
                None if self.more => self.turn_page(shard)?,
                // The one key comes before all others that begin with it.
                _ => {
                    (self.shard, self.more, self.page) = (self.shard + 1, true, Vec::new().into_iter());
                    (self.query.after, self.query.after_modified) = (None, None);
                }
            }
        }
        Ok(None)
    }

    fn turn_page(&mut self, shard: &plinth_state::Reader<Database>) -> Result<()> {
        let page = match ask(shard, &Query::Versions(self.query.clone()))? {
            Reply::Versions(page) => page,
            // Its deletion had found it empty there, or it is a clone that lies in another shard.
            Reply::Absent(RefusalKind::NoSuchBucket | RefusalKind::BucketNotReady | RefusalKind::WrongShard) => {
                Default::default()
            }
            _ => return Err(unexpected()),
        };
        let last = page.entries.last().map(|last| (last.key.clone(), last.row.modified));
        (self.query.after, self.query.after_modified) = last.unzip();
        (self.more, self.page) = (page.more, page.entries.into_iter());
        Ok(())
    }

    fn with_body(&self, shard: &plinth_state::Reader<Database>, entry: VersionEntry) -> Result<Version> {
        let (bucket, VersionEntry { key, row, latest }) = (self.query.bucket, entry);
        let query = ObjectQuery { bucket, key: key.clone(), body: true, version: Some(row.version_id()) };
        let (row, body) = match ask(shard, &Query::Object(query))? {
            Reply::Object(view) => (view.row, view.body),
            Reply::Marker(row) => (row, None),
            _ => return Err(unexpected()),
        };
        Ok(Version { key, home: row.home_bucket(bucket), row, body, is_latest: latest, shard: self.shard })
    }
}

/// Tombstones, shard by shard.
pub struct Tombstones<'a> {
    /// The one that is being read, and those after it.
    shards: &'a [plinth_state::Reader<Database>],
    start: RowsQuery,
    /// Absent if the shard has no other page.
    next: Option<RowsQuery>,
    page: std::vec::IntoIter<RowChange>,
}

impl Tombstones<'_> {
    /// Returns the next one with its bucket; nothing at the end.
    pub fn take(&mut self) -> Result<Option<(BucketId, Tombstone)>> {
        while let Some((shard, others)) = self.shards.split_first() {
            match (self.page.next(), self.next.clone()) {
                (Some(row), _) if row.family == Family::Versions as u8 && row.key.first() == Some(&row_keys::GONE) => {
                    return tombstone(&row).map(Some).ok_or_else(unexpected);
                }
                (None, Some(query)) => {
                    let Reply::Rows(page) = ask(shard, &Query::Rows(query))? else { return Err(unexpected()) };
                    let last = page.rows.last().filter(|_| page.more);
                    self.next = last.map(|last| RowsQuery { after: Some((last.family, last.key.clone())), last: None });
                    self.page = page.rows.into_iter();
                }
                _ => (self.shards, self.next, self.page) = (others, Some(self.start.clone()), Vec::new().into_iter()),
            }
        }
        Ok(None)
    }
}

fn tombstone(row: &RowChange) -> Option<(BucketId, Tombstone)> {
    let until = HybridTime(u64::from_be_bytes(*row_keys::untagged(&row.key).first_chunk()?));
    let place = row_keys::parse_gone(&row.key).and_then(row_keys::parse).ok()?;
    let version = row_keys::parse_body_id(place.suffix).ok()?.unwrap_or(VersionId::NULL);
    let rows::GoneVersion { modified } = rows::decode(Family::Versions, row.value.as_ref()?).ok()?;
    Some((place.bucket, Tombstone { key: place.key, version, modified, until }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scratch_database_that_asks_for_time_is_waited_for() {
        let store = plinth_state::MemoryStore::new();
        store.stall(3);
        let (database, key) = (Database::Memory(store), b"key");
        let row = RowChange { family: Family::Objects as u8, key: key.to_vec().into(), value: Some("row".into()) };
        write(&database, vec![row], None).unwrap();
        assert_eq!(plinth_state::View::get(&database.view(), Family::Objects, key).unwrap().unwrap(), b"row");
    }

    #[test]
    fn windows_that_overlap_are_named_once_and_by_times_within_them() {
        let window = |from, to| (HybridTime::from_millis(from), HybridTime::from_millis(to));
        let texts =
            windows(vec![window(500, 9_500), window(20_100, 20_200), window(500, 3_000), window(9_000, 12_000)]);
        let moment = format!("a moment in {} (by --backup)", date_text(20_200));
        assert_eq!(texts, [format!("{} to {}", date_text(1_000), date_text(11_999)), moment]);
    }
}
