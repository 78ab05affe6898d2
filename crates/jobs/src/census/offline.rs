//! The census of a stopped cluster: compares the files that `plinth fsck` has written of its disks, and of one metadata node of each set.
//!
//! It judges as the online census does (`compare.rs`), and in the same batches. Nothing changes meanwhile, so nothing needs a
//! second look. A fragment counts only if `fsck` has read and verified all of it.

use super::compare::{Batch, Leftover, Mark, Place, Seen, Verdict, judge, place_of};
use super::fragment_list::FragmentList;
use super::report::{CensusReport, FragmentCounts, StripeCounts};
use super::stripe_file::StripeFile;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::{Reply, StripeHolder, StripesRow};
use plinth_protocol::storage::LIST_FRAGMENTS_MAX;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{BucketId, DiskId, FragmentId, GroupId, StripeId};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

/// Most findings of each kind that are named; all are counted.
pub const NAMED_MAX: usize = 1_000;
/// Fragments in memory from which on a batch ends: 384 MiB.
pub const PART_FRAGMENTS_MAX: usize = 16 << 20;

/// What an offline census has found.
#[derive(Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct OfflineReport {
    /// The stripes that objects and parts refer to.
    pub stripes: StripeCounts,
    /// Their fragments.
    pub fragments: FragmentCounts,
    /// Fragments of deleted objects that wait for their destruction.
    pub deleted: u64,
    /// Fragments on a disk where they do not belong, of which another disk has a copy.
    pub doubled: u64,
    /// Fragments that are only on a disk where they do not belong.
    pub misplaced: u64,
    /// Fragments that no row refers to.
    pub orphaned: u64,
    /// Disks in service whose list was not given.
    pub disks_not_counted: Vec<String>,
    /// Disks whose list was given, and does not count: they are declared lost or retired.
    pub disks_given_up: Vec<String>,
    /// What is `lost`, `missing`, `owed`, `doubled`, `misplaced` or `orphaned`: up to [`NAMED_MAX`] of each.
    pub named: BTreeMap<&'static str, Vec<Finding>>,
}

/// A fragment or a stripe that is not as it should be.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "CensusFinding")]
pub struct Finding {
    /// Its id.
    pub id: String,
    /// The disk that has or lacks the fragment.
    pub disk: Option<String>,
    /// Bucket and key of the object that lacks it.
    pub object: Option<String>,
}

/// Compares files of stripes with lists of fragments, about `fragments_max` at a time. An error names the file that is
/// refused, and why.
pub fn compare<R: BufRead>(
    stripes: &[PathBuf],
    lists: &[PathBuf],
    fragments_max: usize,
    open: impl Fn(&Path) -> io::Result<R>,
) -> Result<OfflineReport, String> {
    let open = |path: &Path| open(path).map_err(|error| format!("it can't be read: {error}"));
    let open_rows = |path: &Path| Rows::open(open(path)?);
    let heads = stripes.iter().map(|path| open_rows(path).map_err(about(path)));
    let map = covered_map(&heads.collect::<Result<Vec<_>, _>>()?)?;
    let mut disks = BTreeMap::new();
    for path in lists {
        let list = open(path).and_then(FragmentList::open).map_err(about(path))?;
        check_disk(&map, &list).map_err(about(path))?;
        if let Some((other, _)) = disks.insert(list.disk.disk, (path, list)) {
            return Err(about(path)(format!("it is of the same disk as {}", other.display())));
        }
    }
    let (counts, report) = Default::default();
    let mut census = Census { map, buckets: BTreeMap::new(), counts, report };
    let mut from = Some(StripeId(0));
    while let Some(first) = from {
        let mut batch = Batch::new(&census.map, first);
        while let Some(stripe) = batch.to.filter(|_| batch.len() < fragments_max.max(1)) {
            let page = |(number, disk)| {
                let Some((path, list)) = disks.get_mut(&disk) else { return Ok((number, None)) };
                let page = list.page(FragmentId { stripe, index: 0 }, LIST_FRAGMENTS_MAX as usize);
                Ok((number, Some(page.map_err(about(path))?)))
            };
            batch.extend(batch.asked().into_iter().map(page).collect::<Result<_, String>>()?);
        }
        for path in stripes {
            open_rows(path).and_then(|rows| census.read_rows(rows.file, &mut batch)).map_err(about(path))?;
        }
        census.count_leftovers(&batch);
        from = batch.to;
    }
    for (_, disk) in Batch::new(&census.map, StripeId(0)).asked() {
        if disks.remove(&disk).is_none() {
            census.report.disks_not_counted.push(census.disk_name(disk));
        }
    }
    let disks_given_up = disks.into_keys().map(|disk| census.disk_name(disk)).collect();
    let CensusReport { stripes, fragments, .. } = census.counts;
    Ok(OfflineReport { stripes, fragments, disks_given_up, ..census.report })
}

/// A file of stripes, read up to its rows.
struct Rows<R> {
    map: ClusterMap,
    shards: Vec<GroupId>,
    file: StripeFile<R>,
}

impl<R: BufRead> Rows<R> {
    fn open(input: R) -> Result<Self, String> {
        let mut file = StripeFile::open(input)?;
        let mut next_map = || match file.read()? {
            Some(Reply::Map(map)) => Ok(map),
            _ => Err("it does not begin with the cluster map".to_owned()),
        };
        let map = next_map()?;
        let shards = if map.sets.is_empty() { map.shards.clone() } else { next_map()?.shards };
        Ok(Rows { map, shards: shards.iter().map(|shard| shard.group).collect(), file })
    }
}

/// Returns the newest map of these files, if they have each of its shards once.
fn covered_map<R>(files: &[Rows<R>]) -> Result<ClusterMap, String> {
    let map = &files.iter().max_by_key(|rows| rows.map.epoch).ok_or("no file of stripes is named")?.map;
    if files.iter().any(|rows| rows.map.cluster != map.cluster) {
        return Err("the files of stripes are of different clusters".into());
    }
    for shard in &map.shards {
        let count = files.iter().filter(|rows| rows.shards.contains(&shard.group)).count();
        if count != 1 {
            let (group, set) = (shard.group, shard.set());
            return Err(format!("{count} files of stripes have {group}: name that of one metadata node of set {set}"));
        }
    }
    Ok(map.clone())
}

fn about(path: &Path) -> impl Fn(String) -> String {
    move |why| format!("{} is refused: {why}", path.display())
}

/// Refuses the list of a disk that the map does not have.
fn check_disk<R>(map: &ClusterMap, list: &FragmentList<R>) -> Result<(), String> {
    let listed = list.disk;
    if listed.cluster != map.cluster {
        return Err(format!("it is of another cluster, {}; the stripes are of {}", listed.cluster, map.cluster));
    }
    let known = map.disk(listed.disk).ok_or_else(|| format!("the cluster has no disk {}", listed.disk))?;
    if known.incarnation != listed.incarnation {
        return Err(format!(
            "it is of incarnation {} of {}, not {}",
            listed.incarnation, known.name, known.incarnation
        ));
    }
    Ok(())
}

struct Census {
    map: ClusterMap,
    buckets: BTreeMap<BucketId, String>,
    counts: CensusReport,
    report: OfflineReport,
}

impl Census {
    fn read_rows<R: BufRead>(&mut self, mut file: StripeFile<R>, batch: &mut Batch) -> Result<(), String> {
        while let Some(reply) = file.read()? {
            match reply {
                Reply::Buckets(page) => self.buckets.extend(page.buckets.into_iter().map(|row| (row.bucket, row.name))),
                Reply::Stripes(page) => page.rows.iter().try_for_each(|row| self.count_row(row, batch))?,
                _ => return Err("it holds something other than buckets and stripes".to_owned()),
            }
        }
        Ok(())
    }

    fn count_row(&mut self, row: &StripesRow, batch: &mut Batch) -> Result<(), String> {
        for stripe in &row.stripes {
            // A stripe that is lost lacks more fragments than a new one may.
            let geometry = StripeRef { missing: None, away: None, ..stripe.clone() };
            geometry.check().map_err(|error| format!("stripe {} is impossible: {error}", stripe.stripe))?;
            if stripe.stripe < batch.from || batch.to.is_some_and(|end| stripe.stripe >= end) {
                continue;
            }
            batch.claim(&self.map, stripe, row.holder);
            if row.holder == StripeHolder::Deleted {
                continue;
            }
            let judged = judge(&self.map, stripe, |disk, fragment| batch.seen(disk, fragment));
            self.counts.count(&judged);
            if judged.verdict() == Verdict::Lost {
                self.name("lost", &stripe.stripe, None, Some(row));
            }
            for (kind, bits) in [("missing", judged.missing), ("owed", judged.owed)] {
                for index in stripe.indexes().filter(|index| bits >> index & 1 == 1) {
                    if let Place::On(disk) | Place::Lacking(disk) = place_of(&self.map, stripe, index) {
                        self.name(kind, &stripe.fragment(index), Some(disk), Some(row));
                    }
                }
            }
        }
        Ok(())
    }

    fn count_leftovers(&mut self, batch: &Batch) {
        self.report.deleted += batch.deleted();
        let disks = batch.asked();
        for Leftover { disk, fragment, mark, .. } in (0..batch.len()).flat_map(|at| batch.leftovers(at..at + 1)) {
            let has_copy = |(_, other): &(u16, DiskId)| *other != disk && batch.seen(*other, fragment) == Seen::There;
            let (kind, count) = match mark {
                Mark::Unclaimed => ("orphaned", &mut self.report.orphaned),
                _ if disks.iter().any(has_copy) => ("doubled", &mut self.report.doubled),
                _ => ("misplaced", &mut self.report.misplaced),
            };
            *count += 1;
            self.name(kind, &fragment, Some(disk), None);
        }
    }

    fn name(&mut self, kind: &'static str, id: &dyn fmt::Display, disk: Option<DiskId>, row: Option<&StripesRow>) {
        if self.report.named.get(kind).is_some_and(|named| named.len() >= NAMED_MAX) {
            return;
        }
        let object = row.map(|row| match self.buckets.get(&row.bucket) {
            Some(name) => format!("{name}/{}", row.key),
            None => format!("{}/{}", row.bucket, row.key),
        });
        let finding = Finding { id: id.to_string(), disk: disk.map(|disk| self.disk_name(disk)), object };
        self.report.named.entry(kind).or_default().push(finding);
    }

    fn disk_name(&self, disk: DiskId) -> String {
        self.map.disk(disk).map_or_else(|| disk.to_string(), |disk| disk.name.clone())
    }
}

impl OfflineReport {
    /// Returns whether all disks were counted, and every stripe has all its fragments in place.
    pub fn is_whole(&self) -> bool {
        self.stripes.whole == self.stripes.sum() && self.disks_not_counted.is_empty()
    }
}

impl fmt::Display for OfflineReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = [
            ("stripes", self.stripes.sum(), "that objects and parts refer to"),
            ("  whole", self.stripes.whole, "all their fragments are in place"),
            ("  lost", self.stripes.lost, "have too few fragments to be read"),
            ("fragments", self.fragments.there, "in place, and verified"),
            ("  owed", self.fragments.owed, "known to be missing: repair writes them"),
            ("  unknown", self.fragments.unknown, "on disks without a list"),
            ("  missing", self.fragments.missing, "absent or damaged, although the metadata counts on them"),
            ("  doubled", self.doubled, "further copies, on disks where they do not belong"),
            ("  misplaced", self.misplaced, "only on a disk where they do not belong"),
            ("  deleted", self.deleted, "wait for the end of the retention period"),
            ("  orphaned", self.orphaned, "belong to nothing"),
        ];
        for (label, count, meaning) in lines {
            writeln!(f, "{label:<14}{count:>12}  {meaning}")?;
        }
        for (disks, why) in [(&self.disks_not_counted, "no list was given"), (&self.disks_given_up, "out of service")] {
            disks.iter().try_for_each(|disk| writeln!(f, "not counted: {}: {why}", disk.escape_debug()))?;
        }
        for (kind, findings) in &self.named {
            for Finding { id, disk, object } in findings {
                let disk = disk.as_ref().map(|disk| format!(" on {}", disk.escape_debug())).unwrap_or_default();
                let object = object.as_ref().map(|object| format!(" of {object:?}")).unwrap_or_default();
                writeln!(f, "{kind}: {id}{disk}{object}")?;
            }
        }
        Ok(())
    }
}
