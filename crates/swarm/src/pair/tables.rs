//! Toy tables. A commit lists all files of its table, and names the commit before it.
//!
//! One kind has numbered commits in `_delta_log/`, as Delta has. The other has commits with random names and a pointer to the
//! newest, as Iceberg has.

use super::history::Listing;
use super::objects::content;
use super::sides::Pair;
use super::steps::TableWork;
use crate::dice::Dice;
use serde::{Deserialize, Serialize};

/// The content of a commit.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Commit {
    /// Differs from that of every other commit of the run, and is greater for a later one.
    pub(super) serial: u64,
    /// Its place in its table's log.
    number: u64,
    /// The serial number of the commit before it.
    parent: Option<u64>,
    pub(super) files: Vec<String>,
    /// The ids of the versions that it and its predecessors have put in the place of a file.
    pub(super) reloaded: Vec<String>,
}

/// Why a reader can't use a table.
pub(super) struct Flaw {
    /// The file or the commit that is missing or out of place.
    pub(super) key: String,
    pub(super) text: String,
    /// For a missing file, the id of the version that makes its commit the newest, unless a takeover would uncover another commit.
    pub(super) lacked_by: Option<String>,
    /// For a file that a later commit has overwritten, the key of the newest commit.
    pub(super) overtaken: Option<String>,
}

impl Flaw {
    pub(super) fn new(key: &str, what: &str) -> Flaw {
        Flaw { key: key.into(), text: format!("{key} {what}"), lacked_by: None, overtaken: None }
    }
}

/// A table at one site.
pub(super) struct Table<'a> {
    pub(super) pair: &'a Pair,
    pub(super) site: usize,
    pub(super) folder: &'static str,
}

impl Table<'_> {
    fn has_pointer(&self) -> bool {
        self.folder == "ice/"
    }

    fn log(&self) -> String {
        format!("{}{}", self.folder, if self.has_pointer() { "metadata/" } else { "_delta_log/" })
    }

    fn pointer(&self) -> String {
        format!("{}version-hint.text", self.log())
    }

    fn data(&self) -> String {
        format!("{}data/", self.folder)
    }

    /// Reads a key's current object. A version never changes, so one that its writer knows is not read again.
    async fn read(&self, listing: &Listing, key: &str) -> Result<bytes::Bytes, Flaw> {
        let id = listing.served(key).ok_or_else(|| Flaw::new(key, "is missing"))?;
        if let Some(body) = self.pair.history.borrow().written.get(id).and_then(|it| it.body.clone()) {
            return Ok(body);
        }
        let answer = self.pair.get(self.site, key, id).await;
        if answer.has_object() { Ok(answer.body) } else { Err(Flaw::new(key, &format!("gets {}", answer.summary()))) }
    }

    async fn read_commit(&self, listing: &Listing, key: &str) -> Result<Commit, Flaw> {
        serde_json::from_slice(&self.read(listing, key).await?).map_err(|_| Flaw::new(key, "is no commit"))
    }

    /// Returns the newest commit with its key, or why a reader can't make sense of the log.
    pub(super) async fn head(&self, listing: &Listing) -> Result<Option<(String, Commit)>, Flaw> {
        if self.has_pointer() {
            if listing.served(&self.pointer()).is_none() {
                return Ok(None);
            }
            let key = String::from_utf8_lossy(&self.read(listing, &self.pointer()).await?).into_owned();
            return self.read_commit(listing, &key).await.map(|commit| Some((key, commit)));
        }
        let mut head: Option<(String, Commit)> = None;
        for key in listing.served_keys(&self.log()) {
            let commit = self.read_commit(listing, key).await?;
            let history = self.pair.history.borrow();
            let follows = |before: &Commit| history.tables[self.folder].leads_to(before.serial, commit.parent);
            if let Some((before, _)) =
                head.filter(|(_, before)| !follows(before) && !history.excused_files.contains(key))
            {
                return Err(Flaw::new(key, &format!("does not follow {before}")));
            }
            head = Some((key.into(), commit));
        }
        Ok(head)
    }

    /// Returns the flaw of the newest commit, which has this key, that it lacks a file.
    pub(super) fn lack(&self, listing: &Listing, commit: &str, file: &str) -> Flaw {
        let id = if self.has_pointer() { listing.served(&self.pointer()) } else { listing.served(commit) };
        let lacked_by = id.filter(|_| !self.has_covered_commit(listing)).map(String::from);
        Flaw { key: file.into(), text: format!("{commit} lacks {file}"), lacked_by, overtaken: None }
    }

    /// Returns whether a commit of the other site has arrived below a delete marker that only this site has. A takeover first removes
    /// that marker.
    fn has_covered_commit(&self, listing: &Listing) -> bool {
        let history = self.pair.history.borrow();
        let is_by = |site: usize, id: &str| history.written.get(id).is_some_and(|it| it.site == site);
        listing.keys(&self.log()).into_iter().any(|key| {
            let [top, below @ ..] = listing.versions(key) else { return false };
            let is_unsent = is_by(self.site, &top.id) && !history.sites[1 - self.site].seen_ms.contains_key(&top.id);
            top.is_marker && is_unsent && below.iter().any(|it| is_by(1 - self.site, &it.id))
        })
    }

    /// Writes a new file, and a commit that has it beside the files that are kept.
    async fn commit(&self, dice: &Dice, parent: Option<&Commit>, mut files: Vec<String>) -> Option<Commit> {
        let Table { pair, site, folder } = *self;
        let serial = pair.history.borrow_mut().next_serial();
        let file = format!("{}{serial}.parquet", self.data());
        pair.write(site, &file, content(dice)).await?;
        files.push(file);
        let number = parent.map_or(0, |parent| parent.number + 1);
        let reloaded = parent.map(|parent| parent.reloaded.clone()).unwrap_or_default();
        let commit = Commit { serial, number, parent: parent.map(|parent| parent.serial), files, reloaded };
        let key = match self.has_pointer() {
            true => format!("{}{number:05}-{serial}.metadata.json", self.log()),
            false => format!("{}{number:05}.json", self.log()),
        };
        pair.write(site, &key, Some(serde_json::to_vec(&commit).expect("a commit is plain data").into())).await?;
        if self.has_pointer() {
            pair.write(site, &self.pointer(), Some(key.into())).await?;
        }
        let mut history = pair.history.borrow_mut();
        let table = history.tables.entry(folder).or_default();
        table.promised = (table.writers.len() == 1 && !table.has_lost_commits).then_some(serial);
        Some(commit)
    }

    async fn delete(&self, keys: impl IntoIterator<Item = &str>) -> Option<()> {
        for key in keys {
            self.pair.write(self.site, key, None).await?;
        }
        Some(())
    }

    /// Notes that this site changes the table. Once both have, either one's commits may lose.
    fn note_writer(&self, work: TableWork) {
        let mut history = self.pair.history.borrow_mut();
        let table = history.tables.entry(self.folder).or_default();
        table.writers.insert(self.site);
        table.has_lost_commits |=
            matches!(work, TableWork::TrimLog | TableWork::Recreate | TableWork::Restore | TableWork::RollBack);
        table.promised = table.promised.filter(|_| table.writers.len() == 1 && !table.has_lost_commits);
    }

    /// Does one piece of work at a site that accepts writes. It ends at the first request that is not acknowledged.
    pub(super) async fn work(&self, dice: &Dice, work: TableWork) -> Option<()> {
        let Table { pair, site, .. } = *self;
        let listing = pair.list(site).await?;
        let head = self.head(&listing).await.ok()?;
        self.note_writer(work);
        let Some((head_key, mut head)) = head else { return self.commit(dice, None, Vec::new()).await.map(drop) };
        let files = listing.keys(&self.data());
        let unused = Vec::from_iter(files.iter().copied().filter(|key| !head.files.iter().any(|it| it == key)));
        let log = listing.served_keys(&self.log());
        match work {
            TableWork::Append => self.commit(dice, Some(&head), head.files.clone()).await.map(drop),
            TableWork::Compact => self.commit(dice, Some(&head), Vec::new()).await.map(drop),
            TableWork::Vacuum => {
                // Like delta-rs, some writers delete again what an earlier vacuum has deleted.
                let repeats = dice.one_in(3);
                self.delete(unused.into_iter().filter(|key| repeats || listing.served(key).is_some())).await
            }
            TableWork::Purge => {
                for key in unused.into_iter().filter(|key| listing.served(key).is_none()) {
                    for version in listing.versions(key).iter().filter(|it| !it.is_marker) {
                        pair.delete_version(site, key, &version.id).await?;
                    }
                }
                Some(())
            }
            TableWork::TrimLog => {
                for key in log.into_iter().filter(|key| *key != head_key && *key != self.pointer()) {
                    let Commit { serial, parent, .. } = self.read_commit(&listing, key).await.ok()?;
                    pair.history.borrow_mut().tables.entry(self.folder).or_default().trimmed.insert(serial, parent);
                    self.delete([key]).await?;
                }
                Some(())
            }
            TableWork::Recreate => {
                // The pointer goes first and the files last, so that no reader finds a commit without its files.
                let (pointers, commits): (Vec<&str>, Vec<&str>) = log.iter().partition(|key| **key == self.pointer());
                self.delete([pointers, commits, listing.served_keys(&self.data())].concat()).await?;
                self.commit(dice, None, Vec::new()).await.map(drop)
            }
            TableWork::Restore => {
                let is_deleted =
                    |key: &&str| matches!(listing.versions(key), [top, below] if top.is_marker && !below.is_marker);
                let key = dice.choose(&Vec::from_iter(unused.into_iter().filter(is_deleted)))?;
                pair.delete_version(site, key, &listing.versions(key)[0].id).await?;
                head.reloaded.push(pair.list(site).await?.served(key)?.into());
                self.commit(dice, Some(&head), [head.files.clone(), vec![key.into()]].concat()).await.map(drop)
            }
            TableWork::RollBack if self.has_pointer() => Some(()),
            TableWork::RollBack => {
                let commit = self.commit(dice, Some(&head), head.files.clone()).await?;
                self.delete([format!("{}{:05}.json", self.log(), commit.number).as_str()]).await
            }
            TableWork::Reload => {
                let files = head.files.iter().map(String::as_str).filter(|key| !pair.history.borrow().is_erased(key));
                let key = dice.choose(&Vec::from_iter(files))?.to_owned();
                pair.write(site, &key, content(dice)).await?;
                let id = pair.list(site).await?.served(&key)?.to_owned();
                head.reloaded.push(id.clone());
                self.commit(dice, Some(&head), head.files.clone()).await?;
                pair.history.borrow_mut().reloaded.insert(id);
                Some(())
            }
            TableWork::Erase => {
                self.commit(dice, Some(&head), Vec::new()).await?;
                pair.erase(site, &files).await;
                Some(())
            }
        }
    }
}
