//! The oracles of two sites: the two promises of the manual's page on standby sites, whole tables, and what a return brings back.

use super::history::Listing;
use super::objects::NEW_PREFIX;
use super::plan::{NAMES, TABLES};
use super::sides::{Pair, Status};
use super::tables::{Flaw, Table};
use crate::findings::{Exemption, Oracle};
use std::collections::BTreeSet;

/// By how much a cluster's time may differ from that of its clocks, in milliseconds.
const CLOCK_SLACK_MS: u64 = 1_500;

/// The kinds of gap that count keys or versions.
const GAP_KINDS: [&str; 5] = ["unsent", "removed", "erased", "conflict", "comparing"];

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
    /// Returns whether a site may have lost a version of a key without a trace: by an erasure, by its id, or by the rule.
    fn may_have_vanished(&self, key: &str) -> bool {
        let history = self.history.borrow();
        history.changed_by_id.contains(key) || self.plan.has_rule && history.is_rewritten(key)
    }

    /// Returns what is wrong with a site's tables.
    async fn flaws(&self, site: usize) -> Vec<Flaw> {
        let mut all = Vec::new();
        let Some(listing) = self.list(site).await else { return all };
        for folder in TABLES {
            match (Table { pair: self, site, folder }).head(&listing).await {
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
                        let text = format!("{key} has the {file} of another commit");
                        all.extend((!history.excused_files.contains(file)).then(|| Flaw { text, key: file.clone() }));
                    }
                    let missing = commit.files.into_iter().filter(is_missing);
                    all.extend(missing.map(|file| Flaw { text: format!("{key} lacks {file}"), key: file }));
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
        let flaws = self.flaws(site).await;
        if !self.accepts_writes(site).await {
            return;
        }
        for Flaw { key, text } in flaws {
            let is_deleted = self.history.borrow().is_rewritten(&key);
            let is_changed_by_id = self.history.borrow().changed_by_id.contains(&key);
            // A commit that the rule has deleted without a trace can be surplus. A file that the rule has deleted is never needed.
            let is_listed =
                is_changed_by_id || key.ends_with(".json") && warning.has_surplus && self.may_have_vanished(&key);
            match () {
                () if warning.has_gaps && is_listed => self.excuse(Exemption::TakenOverWithGaps, &key),
                () if warning.is_first_copy && is_deleted => self.excuse(Exemption::FirstCopy, &key),
                () => self.find(Oracle::Tables, format!("{} accepts writes, but {text}", NAMES[site])),
            }
            self.history.borrow_mut().excused_files.insert(key);
        }
    }

    /// Demands whole tables of a standby that could take over without a warning. Its operator may fail over at any moment.
    pub(super) async fn check_standby_tables(&self, site: usize) {
        let first = self.flaws(site).await;
        let is_clear = async || {
            let status = self.status(site).await;
            status.is_some_and(|it| it.role() == "standby" && !it.warns() && it.counted("unsent") == 0)
        };
        if first.is_empty() || !is_clear().await {
            return;
        }
        // A listing that spans shards can show a file from before a commit, or a commit from before a delete marker.
        let mut flaws = self.flaws(site).await;
        flaws.retain(|flaw| first.iter().any(|it| it.text == flaw.text));
        if let Some(Flaw { text, .. }) = flaws.first()
            && is_clear().await
        {
            self.find(Oracle::Tables, format!("{} could take over without gaps, but {text}", NAMES[site]));
        }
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
        for Flaw { key, text } in self.flaws(site).await {
            if used.contains(&key) && self.history.borrow().is_erased(&key) {
                self.find(Oracle::Tables, format!("{} has accepted an erasure, and now {text}", NAMES[site]));
            }
        }
    }

    /// Returns the kinds of gap that could concern a key which the standby answers differently.
    fn gaps_for(&self, standby: usize, listing: &Listing, key: &str) -> Vec<&'static str> {
        let history = self.history.borrow();
        let latest = listing.versions(key).first().map(|latest| latest.id.as_str());
        let is_unsent = latest.is_some_and(|id| {
            history.written.get(id).is_some_and(|it| it.site == standby && !it.is_arrival_recorded)
                || history.sites[standby].offered.contains(id)
        });
        let could_concern = [
            is_unsent,
            self.may_have_vanished(key),
            history.sites[standby].erased.contains_key(key),
            !self.sides[standby].snapshots.borrow().is_empty(),
            true,
        ];
        GAP_KINDS.into_iter().zip(could_concern).filter(|(_, could)| *could).map(|(kind, _)| kind).collect()
    }

    /// The first promise: a standby answers each key as the active site did at the time that its status names, or later.
    pub(super) async fn check_status(&self, standby: usize) -> Option<()> {
        let active = 1 - standby;
        let before = self.status(standby).await?;
        let since_ms = self.complete_ms(standby, &before)? - CLOCK_SLACK_MS;
        self.history.borrow_mut().sites[standby].has_been_complete = true;
        let listing = self.list(standby).await?;
        let after = self.status(standby).await.filter(|it| it.0["generation"] == before.0["generation"])?;
        let theirs = self.list(active).await;
        self.count("judged statuses", 1);
        let keys = [listing.keys(""), theirs.iter().flat_map(|it| it.keys("")).collect()].concat();
        let mut differing = Vec::new();
        for key in BTreeSet::from_iter(keys) {
            if !self.history.borrow().sites[active].has_answered(key, listing.served(key), since_ms) {
                differing.push((key, self.gaps_for(standby, &listing, key)));
            }
        }
        // For every choice of kinds, their gaps must count all the keys that no other kind could concern.
        for choice in 0..1 << GAP_KINDS.len() {
            let chosen = GAP_KINDS.iter().enumerate().filter(|(at, _)| choice >> at & 1 == 1);
            let kinds = Vec::from_iter(chosen.map(|(_, kind)| *kind));
            let counted: u64 = kinds.iter().map(|kind| before.counted(kind).max(after.counted(kind))).sum();
            let concerned = differing.iter().filter(|(_, could)| could.iter().all(|kind| kinds.contains(kind)));
            let keys = Vec::from_iter(concerned.map(|(key, _)| (*key, listing.served(key))));
            if keys.len() as u64 > counted {
                let text = format!(
                    "{} has other answers for {keys:?}, and its gaps {kinds:?} count {counted}",
                    NAMES[standby]
                );
                self.find(Oracle::Claims, text);
                return None;
            }
        }
        self.note_agreement(&before, since_ms, [&listing, &theirs?]);
        Some(())
    }

    /// Notes what a status that is true tells of the versions and tables that both sites have.
    fn note_agreement(&self, status: &Status, since_ms: u64, [one, other]: [&Listing; 2]) {
        let history = &mut *self.history.borrow_mut();
        let shared = &one.ids() & &other.ids();
        for site in history.sites.iter_mut().filter(|_| status.counted("unsent") == 0) {
            site.offered.retain(|id| !shared.contains(id));
        }
        for (id, written) in &mut history.written {
            let has_arrived = history.sites.iter().all(|site| site.seen_ms.get(id).is_some_and(|ms| *ms < since_ms));
            written.is_arrival_recorded |= has_arrived && status.counted("unsent") == 0;
        }
        for (folder, table) in history.tables.iter_mut().filter(|_| status.list("gaps").is_empty()) {
            let is_settled = |key: &&str| {
                let ids = [one, other].map(|it| it.versions(key).first().map(|latest| &latest.id));
                let is_recorded = |id: &&String| history.written.get(*id).is_none_or(|it| it.is_arrival_recorded);
                one.served(key) == other.served(key) && ids.iter().flatten().all(is_recorded)
            };
            if [one.keys(folder), other.keys(folder)].concat().iter().all(is_settled) {
                table.writers.clear();
                table.has_lost_commits = false;
            }
        }
    }

    /// The second promise: a site keeps each version that it has acknowledged, unless somebody has asked for its deletion.
    pub(super) async fn check_versions(&self, site: usize, reads_bytes: bool) -> Option<()> {
        let listing = self.list(site).await?;
        let mut stored = Vec::new();
        for (id, written) in self.history.borrow().written.iter().filter(|(_, it)| it.site == site) {
            let history = self.history.borrow();
            let key = &written.key;
            let may_be_gone = history.deleted_ids.contains(id)
                || history.is_erased(key)
                || self.plan.has_rule && history.is_rewritten(key);
            let Some(body) = written.body.clone().filter(|_| !may_be_gone) else { continue };
            match listing.versions(key).iter().any(|it| it.id == *id) {
                true => stored.push((key.clone(), id.clone(), body)),
                false => self.find(Oracle::Data, format!("{} has lost the version {id} of {key}", NAMES[site])),
            }
        }
        for (key, id, body) in stored.into_iter().filter(|_| reads_bytes) {
            let answer = self.get(site, &key, &id).await;
            if !answer.has_object() || answer.body != body {
                self.find(Oracle::Data, format!("{} answers {id} of {key} with {}", NAMES[site], answer.summary()));
            }
        }
        Some(())
    }

    /// Demands that a failback without gaps has changed answers only by versions that the other site has never had.
    pub(super) async fn check_failback(&self, site: usize, before: &Listing) -> Option<()> {
        let now = self.list(site).await?;
        for key in BTreeSet::from_iter([now.keys(""), before.keys("")].concat()) {
            let history = self.history.borrow();
            let answer = now.served(key);
            if answer == before.served(key)
                || answer.is_some_and(|id| !history.sites[1 - site].seen_ms.contains_key(id))
                || answer.is_some_and(|id| history.sites[site].offered.contains(id))
            {
                continue;
            }
            match answer.and_then(|id| history.written.get(id)) {
                Some(written) if written.site == site && !written.is_arrival_recorded => {
                    self.excuse(Exemption::ArrivalUnrecorded, key)
                }
                _ => {
                    let answers = format!("{answer:?} and no longer {:?}", before.served(key));
                    self.find(Oracle::Return, format!("after the failback to {}, {key} has {answers}", NAMES[site]));
                }
            }
        }
        Some(())
    }

    /// Demands of the active site, once both have sent everything, the new objects and the commits that nobody has contested.
    pub(super) async fn check_returned(&self, site: usize) -> Option<()> {
        let listing = self.list(site).await?;
        for folder in TABLES {
            let head = (Table { pair: self, site, folder }).head(&listing).await.ok().flatten();
            let promised = self.history.borrow().tables.get(folder).and_then(|table| table.promised);
            if promised > head.map(|(_, commit)| commit.serial) {
                self.find(
                    Oracle::Return,
                    format!("{folder} lacks the commit {promised:?}, which no site has contested"),
                );
            }
        }
        let history = self.history.borrow();
        for (id, written) in history.written.iter().filter(|(_, it)| it.key.starts_with(NEW_PREFIX)) {
            let key = &written.key;
            if !history.is_rewritten(key) && !history.changed_by_id.contains(key) && listing.served(key) != Some(id) {
                self.find(Oracle::Return, format!("{key} has not come back to {}", NAMES[site]));
            }
        }
        Some(())
    }

    /// Demands that a site stores no version of a key that either operator has erased.
    pub(super) async fn check_erased(&self, site: usize) -> Option<()> {
        let listing = self.list(site).await?;
        for key in listing.keys("").into_iter().filter(|key| self.history.borrow().is_erased(key)) {
            for version in listing.versions(key).iter().filter(|version| !version.is_marker) {
                match self.seems_later_than_erasure(site, key, &version.id) {
                    true => self.excuse(Exemption::DatedAfterErasure, key),
                    false => self.find(Oracle::Erasure, format!("{} still stores the erased {key}", NAMES[site])),
                }
            }
        }
        Some(())
    }

    /// Erases the keys that the active site still serves because its fast clocks have dated them after the standby's erasure. The
    /// gap `erased` asks for that.
    pub(super) async fn erase_spared(&self, active: usize) -> Option<()> {
        let listing = self.list(active).await?;
        let is_spared =
            |key: &&str| listing.served(key).is_some_and(|id| self.seems_later_than_erasure(active, key, id));
        let erased = listing.keys("").into_iter().filter(|key| self.history.borrow().is_erased(key));
        let spared = Vec::from_iter(erased.filter(is_spared));
        spared.iter().for_each(|key| self.excuse(Exemption::DatedAfterErasure, key));
        self.erase(active, &spared).await;
        Some(())
    }

    /// Returns whether only the other site has erased a key, and a site's own version has a later time by its fast clocks.
    fn seems_later_than_erasure(&self, site: usize, key: &str, id: &str) -> bool {
        let history = self.history.borrow();
        let [own, other] = [site, 1 - site].map(|it| &history.sites[it]);
        let is_own = history.written.get(id).is_some_and(|it| it.site == site) && !own.erased.contains_key(key);
        let dated_ms = own.seen_ms.get(id).map(|ms| ms + self.plan.skews_ms[site]);
        is_own && dated_ms > other.erased.get(key).map(|ms| ms + self.plan.skews_ms[1 - site])
    }
}
