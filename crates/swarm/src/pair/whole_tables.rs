//! The third oracle of two sites: at a site that accepts writes, every table's newest commit has all its files.

use super::plan::{NAMES, TABLES};
use super::sides::{Pair, Status};
use super::tables::{Flaw, Table};
use crate::findings::{Exemption, Oracle};
use std::collections::BTreeSet;

/// What an operator was told before a site took the writes.
#[derive(Clone, Copy, Default)]
pub(super) struct Warning {
    /// The status listed a gap of data, or called the site not ready.
    pub(super) has_gaps: bool,
    /// It listed the gap `removed`.
    pub(super) has_surplus: bool,
    /// The site's copy has not been complete since the sites were paired.
    pub(super) is_first_copy: bool,
}

impl Pair {
    /// Returns what is wrong with a site's tables.
    async fn flaws(&self, site: usize) -> Vec<Flaw> {
        let Some(listing) = self.list(site).await else { return Vec::new() };
        let mut all = self.catalog_flaws(&listing);
        for folder in TABLES {
            let table = Table { pair: self, site, folder };
            match table.head(&listing).await {
                Err(flaw) => all.push(flaw),
                Ok(None) => {}
                Ok(Some((key, commit))) => {
                    let history = self.history.borrow();
                    let is_missing =
                        |file: &String| listing.served(file).is_none() && !history.excused_files.contains(file);
                    // An overwrite that has reached the other site may have done so without its commit.
                    let is_uncommitted = |id: &str| {
                        history.reloaded.contains(id)
                            && !history.sites[1 - site].seen_ms.contains_key(id)
                            && !commit.reloaded.iter().any(|it| it == id)
                    };
                    for file in commit.files.iter().filter(|file| listing.served(file).is_some_and(is_uncommitted)) {
                        let flaw = Flaw::new(file, &format!("is of another commit than {key}"));
                        let flaw = Flaw { overtaken: Some(key.clone()), ..flaw };
                        all.extend((!history.excused_files.contains(file)).then_some(flaw));
                    }
                    let missing = commit.files.into_iter().filter(is_missing);
                    all.extend(missing.map(|file| table.lack(&listing, &key, &file)));
                }
            }
        }
        all
    }

    /// Demands whole tables of a site if it accepts writes. `warning` is given only just after the site has taken them.
    pub(super) async fn check_tables(&self, site: usize, warning: Warning) {
        // The site may have become a standby, whose tables need not be whole, while they were read.
        if self.flaws(site).await.is_empty() || !self.accepts_writes(site).await {
            return;
        }
        // A flaw of a log keeps its later commits from being read, so the tables are read again after each one.
        loop {
            let flaws = self.flaws(site).await;
            if !self.accepts_writes(site).await || !self.judge_flaws(site, warning, flaws) {
                return;
            }
        }
    }

    /// Reports or excuses flaws of a site that accepts writes. Returns whether any was new.
    fn judge_flaws(&self, site: usize, warning: Warning, flaws: Vec<Flaw>) -> bool {
        let mut has_new = false;
        for Flaw { key, text, overtaken, .. } in flaws {
            let is_deleted = self.history.borrow().is_rewritten(&key);
            let is_changed_by_id = self.history.borrow().changed_by_id.contains(&key);
            // A commit that the rule has deleted without a trace can be surplus. A file that the rule has deleted is never needed.
            let is_surplus = |key: &str| key.ends_with(".json") && warning.has_surplus && self.may_have_vanished(key);
            let is_listed = is_changed_by_id || is_surplus(&key) || overtaken.as_deref().is_some_and(is_surplus);
            match () {
                () if warning.has_gaps && is_listed => self.excuse(Exemption::TakenOverWithGaps, &key),
                () if warning.is_first_copy && is_deleted => self.excuse(Exemption::FirstCopy, &key),
                () => self.find(Oracle::Tables, format!("{} accepts writes, but {text}", NAMES[site])),
            }
            has_new |= self.history.borrow_mut().excused_files.insert(key);
        }
        has_new
    }

    /// Returns whether a standby's flaw would outlast a takeover, and no exemption would then excuse it.
    fn is_inexcusable(&self, site: usize, status: &Status, flaw: &Flaw) -> bool {
        let history = self.history.borrow();
        let is_ready = status.complete_ms().is_some();
        let is_inexcusable_lack = flaw.lacked_by.as_ref().is_some_and(|commit| {
            // A takeover hides only commits that the other site has never had, and a snapshot may keep a delete marker until then.
            let is_final = is_ready
                && history.sites[1 - site].seen_ms.contains_key(commit)
                && self.sides[site].snapshots.borrow().is_empty();
            !history.changed_by_id.contains(&flaw.key) && (is_final || !history.is_rewritten(&flaw.key))
        });
        status.role() == "standby" && (is_inexcusable_lack || !status.warns() && status.counted("unsent") == 0)
    }

    /// Demands of a standby the tables that it would need for a takeover. Its operator may fail over at any moment.
    pub(super) async fn check_standby_tables(&self, site: usize) -> Option<()> {
        let mut flaws = self.flaws(site).await;
        flaws.first()?;
        let before = self.status(site).await?;
        flaws.retain(|flaw| self.is_inexcusable(site, &before, flaw));
        flaws.first()?;
        // A listing that spans shards can show a file from before a commit, or a commit from before a delete marker.
        let again = self.flaws(site).await;
        let after = self.status(site).await?;
        let is_lasting = |flaw: &&Flaw| again.iter().any(|it| it.text == flaw.text);
        let Flaw { text, .. } = flaws.iter().filter(is_lasting).find(|flaw| self.is_inexcusable(site, &after, flaw))?;
        self.find(Oracle::Tables, format!("{} could take over at any moment, but {text}", NAMES[site]));
        None
    }

    /// Returns the files that a site's newest commits name, and that it serves.
    pub(super) async fn used_files(&self, site: usize) -> BTreeSet<String> {
        let mut used = BTreeSet::new();
        let Some(listing) = self.list(site).await else { return used };
        for folder in TABLES {
            if let Ok(Some((_, commit))) = (Table { pair: self, site, folder }).head(&listing).await {
                used.extend(commit.files.into_iter().filter(|file| listing.served(file).is_some()));
            }
        }
        used
    }

    /// Demands that an erasure which was accepted without `--allow-in-use` has taken no file from a table. `used` has the
    /// files that the tables had before.
    pub(super) async fn check_accepted_erasure(&self, site: usize, used: &BTreeSet<String>) {
        for Flaw { key, text, .. } in self.flaws(site).await {
            if used.contains(&key) && self.history.borrow().is_erased(&key) {
                self.find(Oracle::Tables, format!("{} has accepted an erasure, and now {text}", NAMES[site]));
            }
        }
    }
}
