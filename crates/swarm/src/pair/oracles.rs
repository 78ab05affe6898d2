//! The oracles of two sites: the two promises of the manual's page on standby sites, and what a return brings back.

use super::history::Listing;
use super::objects::NEW_PREFIX;
use super::plan::{NAMES, TABLES};
use super::sides::{Pair, Status};
use super::tables::Table;
use super::tagged::TAGGED_KEY;
use super::takeovers::BUSY_PREFIX;
use crate::findings::{Exemption, Oracle};
use std::collections::BTreeSet;

/// By how much a cluster's time may differ from that of its clocks, in milliseconds.
const CLOCK_SLACK_MS: u64 = 1_500;

/// The kinds of gap that count keys or versions.
const GAP_KINDS: [&str; 7] = ["unsent", "removed", "erased", "conflict", "lock", "failed", "comparing"];

impl Pair {
    /// Returns whether a site may have lost a version of a key without a trace: by an erasure, by its id, or by the rule.
    pub(super) fn may_have_vanished(&self, key: &str) -> bool {
        let history = self.history.borrow();
        history.changed_by_id.contains(key) || self.plan.has_rule && history.is_rewritten(key)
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
            is_unsent || key == TAGGED_KEY && history.sites[standby].has_tagged,
            self.may_have_vanished(key),
            history.has_erased(standby, key),
            !self.sides[standby].snapshots.borrow().is_empty(),
            key == TAGGED_KEY,
            true,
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
        let tagged = self.read_tagged(standby).await;
        let after = self.status(standby).await.filter(|it| it.0["generation"] == before.0["generation"])?;
        let theirs = self.list(active).await;
        self.read_tagged(active).await;
        self.count("judged statuses", 1);
        self.count("statuses with failed versions", u64::from(before.counted("failed") > 0));
        let keys = [listing.keys(""), theirs.iter().flat_map(|it| it.keys("")).collect()].concat();
        let mut differing = Vec::new();
        for key in BTreeSet::from_iter(keys) {
            let has_other_tags =
                key == TAGGED_KEY && tagged.as_ref().is_some_and(|it| !self.has_had(active, it, since_ms));
            if has_other_tags || !self.history.borrow().sites[active].has_answered(key, listing.served(key), since_ms) {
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
            site.regained_ms.retain(|_, ms| *ms >= since_ms);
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

    /// The second promise: a site keeps each version that it has had, unless somebody there has asked for its deletion.
    pub(super) async fn check_versions(&self, site: usize, reads_bytes: bool) -> Option<()> {
        let listing = self.list(site).await?;
        let mut stored = Vec::new();
        for (id, written) in &self.history.borrow().written {
            let history = self.history.borrow();
            let key = &written.key;
            let must_stay = history.sites[site].seen_ms.contains_key(id)
                && !history.may_be_destroyed(site, id, written, self.plan.has_rule);
            let Some(body) = written.body.clone().filter(|_| must_stay) else { continue };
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
        let keys = BTreeSet::from_iter([now.keys(""), before.keys("")].concat());
        for key in keys.into_iter().filter(|key| !key.starts_with(BUSY_PREFIX)) {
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
        for (id, written) in &history.written {
            let key = &written.key;
            let is_new =
                key.starts_with(NEW_PREFIX) && !history.is_rewritten(key) && !history.changed_by_id.contains(key);
            if (is_new || written.follows_erasure) && listing.served(key) != Some(id) {
                self.find(Oracle::Return, format!("{key} has not come back to {}", NAMES[site]));
            }
        }
        Some(())
    }
}
