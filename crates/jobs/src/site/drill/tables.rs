//! Checks that the Iceberg tables of a bucket's catalog have their files at both sites, as `plinth table check` does at one.
//!
//! The standby gives no bytes away. So this site asks which version of a table's pointer is current there, reads that version and
//! its manifests here, and looks for the files in the standby's listing.

use crate::site::peer::{Peer, with_retries};
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::{CATALOG_KEY, commit_folder, table_folder};
use plinth_protocol::site::calls::{CurrentPage, SiteCall};
use plinth_protocol::site::state::DrillTables;
use plinth_protocol::{Failure, FailureKind, VersionId};
use plinth_tables::{AVRO_BYTES_MAX, Entry, INDEX_BYTES_MAX, Index, METADATA_BYTES_MAX, Metadata};
use plinth_tables::{POINTER_BYTES_MAX, Pointer, References};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many times a table is read before a missing file counts: a commit and its clean-up may be in flight.
const ATTEMPTS_MAX: u32 = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(2);
/// Most lines of each list in a report.
const LINES_MAX: usize = 100;
/// Most tables of one bucket that are told apart.
const FOLDERS_MAX: usize = 100_000;
/// The folders of commits by which formats are known. All others are Iceberg's.
const FORMATS: [(&str, &str); 7] = [
    ("_delta_log/", "of Delta"),
    (".hoodie/", "of Hudi"),
    ("snapshot/", "of Paimon"),
    ("tag/", "of Paimon"),
    ("_versions/", "of Lance"),
    ("_refs/tags/", "of Lance"),
    ("_refs/branches/", "of Lance"),
];
const OTHER_ICEBERG: &str = "of Iceberg outside the catalog";

/// The folders of a bucket's tables, each with its format.
#[derive(Default)]
pub(super) struct Folders(BTreeSet<(String, &'static str)>);

impl Folders {
    /// Takes the key of a current object.
    pub fn handle_key(&mut self, key: &str) {
        if let Some((commits, table)) = commit_folder(key).zip(table_folder(key)).filter(|_| self.0.len() < FOLDERS_MAX)
        {
            let format =
                FORMATS.iter().find(|(name, _)| commits.ends_with(name)).map_or(OTHER_ICEBERG, |(_, format)| format);
            self.0.insert((table.into(), format));
        }
    }
}

/// Why a table's files are not all there.
enum Flaw {
    /// These keys have no current object at the site.
    Lacks(BTreeSet<String>),
    /// The table can't be checked, for this reason.
    Unknown(&'static str),
    /// This site does not have a version that is current at the standby, or no longer has it.
    Gone,
    /// A site has not answered.
    Failure(Failure),
}

impl From<Failure> for Flaw {
    fn from(failure: Failure) -> Self {
        match failure.kind {
            FailureKind::Corrupt | FailureKind::Denied | FailureKind::Invalid => UNREADABLE,
            _ => Flaw::Failure(failure),
        }
    }
}

const UNREADABLE: Flaw = Flaw::Unknown("whose metadata can't be read");

/// The tables of one bucket, as one site has them.
#[derive(Clone, Copy)]
struct Reader<'a> {
    peer: &'a Peer<'a>,
    row: &'a BucketRow,
    is_standby: bool,
}

/// Checks the tables of a bucket, and adds the results to `found`.
pub(super) async fn check(
    peer: &Peer<'_>,
    row: &BucketRow,
    mut folders: Folders,
    found: &mut DrillTables,
) -> Result<(), Failure> {
    let mut unchecked = BTreeMap::<&str, u64>::new();
    let mut broken = BTreeMap::<&str, u64>::new();
    let here = Reader { peer, row, is_standby: false };
    let index = match here.index().await {
        Ok(index) => index,
        Err(Flaw::Failure(failure)) => return Err(failure),
        Err(_) => {
            unchecked.insert("or more in a catalog that can't be read", 1);
            Index::default()
        }
    };
    for (_, entry) in index.named() {
        folders.0.remove(&(entry.location.prefix(), OTHER_ICEBERG));
        let mut unknown = None;
        let mut is_broken = false;
        for (reader, place) in [(here, "at the active site"), (Reader { is_standby: true, ..here }, "at the standby")] {
            match reader.check_patiently(entry).await {
                Ok(()) => {}
                Err(Flaw::Lacks(_)) => {
                    is_broken = true;
                    *broken.entry(place).or_default() += 1;
                }
                Err(Flaw::Unknown(why)) => unknown = unknown.or(Some(why)),
                Err(Flaw::Gone) => unknown = unknown.or(Some("with a commit that only the standby has")),
                Err(Flaw::Failure(failure)) => return Err(failure),
            }
        }
        found.broken += u64::from(is_broken);
        match unknown.filter(|_| !is_broken) {
            Some(why) => *unchecked.entry(why).or_default() += 1,
            None => found.checked += 1,
        }
    }
    folders.0.iter().for_each(|(_, format)| *unchecked.entry(format).or_default() += 1);
    found.unchecked += unchecked.values().sum::<u64>();
    for (lines, counts) in [(&mut found.broken_in, broken), (&mut found.unchecked_in, unchecked)] {
        let line =
            |(why, count)| format!("{}: {count} {} {why}", row.name, if count == 1 { "table" } else { "tables" });
        lines.extend(counts.into_iter().map(line));
        lines.truncate(LINES_MAX);
    }
    Ok(())
}

impl Reader<'_> {
    /// Reads a version at this site.
    async fn read_version(&self, key: &str, id: VersionId, bytes_max: usize) -> Result<Vec<u8>, Flaw> {
        let client = self.peer.client;
        let row = client.replicated_row(self.row.bucket, key, id).await?.ok_or(Flaw::Gone)?;
        client.version_bytes(self.row.bucket, key, row.version_id(), bytes_max).await?.ok_or(UNREADABLE)
    }

    /// Reads the version of a key that is current at the reader's site.
    async fn read(&self, key: &str, bytes_max: usize) -> Result<Vec<u8>, Flaw> {
        let keys = [key.to_owned()];
        let current = match self.is_standby {
            true => {
                let latest = with_retries(|| self.peer.latest(&self.row.name, &keys)).await?.remove(key);
                latest.filter(|it| !it.marker).map(|it| it.version)
            }
            false => {
                let latest = self.peer.client.latest_rows(self.row.bucket, &keys).await?.pop().flatten();
                latest.filter(|it| !it.marker).map(|it| it.replica_id())
            }
        };
        self.read_version(key, current.ok_or_else(|| Flaw::Lacks(keys.into()))?, bytes_max).await
    }

    /// Returns the catalog. A bucket without one has no tables.
    async fn index(&self) -> Result<Index, Flaw> {
        match self.read(CATALOG_KEY, INDEX_BYTES_MAX).await {
            Err(Flaw::Lacks(_)) => Ok(Index::default()),
            read => Index::parse(&self.row.name, &read?).map_err(|_| UNREADABLE),
        }
    }

    /// Checks a table until it is whole, dropped or replaced. Only files that are missing every time count.
    async fn check_patiently(&self, entry: &Entry) -> Result<(), Flaw> {
        let mut outcome = self.check(entry).await;
        for _ in 1..ATTEMPTS_MAX {
            if !matches!(outcome, Err(Flaw::Lacks(_) | Flaw::Gone)) {
                break;
            }
            tokio::time::sleep(ATTEMPT_PAUSE).await;
            if !(Reader { is_standby: false, ..*self }).index().await?.named().any(|(_, it)| it == entry) {
                return Ok(());
            }
            outcome = match (outcome, self.check(entry).await) {
                (Err(Flaw::Lacks(before)), Err(Flaw::Lacks(now))) if before.is_disjoint(&now) => {
                    return Err(Flaw::Unknown("whose files kept changing"));
                }
                (_, now) => now,
            };
        }
        outcome
    }

    async fn check(&self, entry: &Entry) -> Result<(), Flaw> {
        let location = &entry.location;
        let pointer =
            Pointer::parse(&self.read(&location.pointer_key(), POINTER_BYTES_MAX).await?).map_err(|_| UNREADABLE)?;
        let metadata = self.read(&location.file_key(&pointer), METADATA_BYTES_MAX).await?;
        let metadata = Metadata::parse(entry.kind, &metadata).map_err(|_| UNREADABLE)?;
        // Such a table hangs on an earlier version of its pointer, which may expire.
        if !metadata.uuid().eq_ignore_ascii_case(&entry.uuid) {
            return Err(Flaw::Lacks([location.pointer_key()].into()));
        }
        let mut references = References::of(&metadata, location, &pointer).map_err(|_| UNREADABLE)?;
        while let Some(wanted) = references.poll_read() {
            references.handle_file(&wanted, &self.read(&wanted.key, AVRO_BYTES_MAX).await?).map_err(|_| UNREADABLE)?;
        }
        let mut missing: BTreeSet<&str> = references.needed().collect();
        let sizes: BTreeMap<&str, u64> = references.stated_sizes().collect();
        let mut after = location.prefix();
        while missing.last().is_some_and(|last| *last > after.as_str()) {
            let page = self.current_page(&after).await?;
            for object in &page.objects {
                if sizes.get(object.key.as_str()).is_none_or(|stated| *stated == object.size_bytes) {
                    missing.remove(object.key.as_str());
                }
            }
            match page.objects.last().filter(|last| page.more && last.key > after) {
                Some(last) => after.clone_from(&last.key),
                None => break,
            }
        }
        match (missing.is_empty(), references.outside()) {
            (true, 0) => Ok(()),
            (true, _) => Err(Flaw::Unknown("with files outside the location")),
            (false, _) => Err(Flaw::Lacks(missing.into_iter().map(String::from).collect())),
        }
    }

    async fn current_page(&self, after: &str) -> Result<CurrentPage, Failure> {
        match self.is_standby {
            true => with_retries(|| self.peer.call(SiteCall::Current((self.row.name.clone(), after.into())))).await,
            false => self.peer.client.current_page(self.row, after).await,
        }
    }
}
