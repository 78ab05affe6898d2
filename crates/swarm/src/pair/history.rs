//! What the clients and operators of two sites have done and seen. It uses none of the product's code.

use crate::objects::Listed;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The versions of a bucket by key, each key's latest first.
#[derive(Default)]
pub(super) struct Listing(BTreeMap<String, Vec<Listed>>);

impl Listing {
    pub(super) fn new(entries: Vec<Listed>) -> Listing {
        let mut listing = Listing::default();
        entries.into_iter().for_each(|entry| listing.0.entry(entry.key.clone()).or_default().push(entry));
        listing
    }

    pub(super) fn versions(&self, key: &str) -> &[Listed] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the ids of all versions and delete markers.
    pub(super) fn ids(&self) -> BTreeSet<String> {
        self.0.values().flatten().map(|entry| entry.id.clone()).collect()
    }

    /// Returns the keys with a prefix that have any version or delete marker.
    pub(super) fn keys(&self, prefix: &str) -> Vec<&str> {
        self.0.keys().map(String::as_str).filter(|key| key.starts_with(prefix)).collect()
    }

    /// Returns those of them that have a current object.
    pub(super) fn served_keys(&self, prefix: &str) -> Vec<&str> {
        self.keys(prefix).into_iter().filter(|key| self.served(key).is_some()).collect()
    }

    /// Returns the id of the version with which a GET is answered.
    pub(super) fn served(&self, key: &str) -> Option<&str> {
        self.versions(key).first().filter(|latest| !latest.is_marker).map(|latest| latest.id.as_str())
    }
}

/// A version or a delete marker that a site has acknowledged.
pub(super) struct Written {
    pub(super) site: usize,
    pub(super) key: String,
    /// None for a delete marker.
    pub(super) body: Option<Bytes>,
    /// Whether the status has ever called the standby complete beyond the version's arrival there.
    pub(super) is_arrival_recorded: bool,
    /// Whether its site wrote it after the last erasure of its key.
    pub(super) follows_erasure: bool,
}

/// The answers that a site has given to one question, each with the time from which it was known. The first one is "absent".
#[derive(Default)]
pub(super) struct Answers(Vec<(u64, Option<String>)>);

impl Answers {
    pub(super) fn note(&mut self, answer: Option<&str>, now_ms: u64) {
        if self.0.is_empty() {
            self.0.push((0, None));
        }
        if self.0.last().is_some_and(|(_, last)| last.as_deref() != answer) {
            self.0.push((now_ms, answer.map(String::from)));
        }
    }

    /// Returns whether the site has answered in this way at a time or later.
    pub(super) fn has(&self, answer: Option<&str>, since_ms: u64) -> bool {
        let first = self.0.iter().rposition(|(from_ms, _)| *from_ms <= since_ms).unwrap_or(0);
        self.0[first..].iter().any(|(_, given)| given.as_deref() == answer)
    }
}

/// What is known of one site.
#[derive(Default)]
pub(super) struct SiteHistory {
    /// When each version or delete marker was first seen there, by its id.
    pub(super) seen_ms: BTreeMap<String, u64>,
    /// For each key, the versions with which GETs were answered.
    answers: BTreeMap<String, Answers>,
    /// The ids that it has listed below a delete marker.
    deleted_over: BTreeSet<String>,
    /// The ids in its last listing, and the time of that.
    listed: BTreeSet<String>,
    listed_ms: u64,
    /// The keys of which it has lost a version and got it again, since it last began a return.
    regained: BTreeSet<String>,
    /// The ids that it has lost and got again, each with its time, until it is called complete beyond that time.
    pub(super) regained_ms: BTreeMap<String, u64>,
    /// The tags and legal holds that the tagged object has had.
    pub(super) tagged: Answers,
    /// Whether its clients have changed the tagged object.
    pub(super) has_tagged: bool,
    /// The kinds of change that its operator has accepted.
    pub(super) accepted: BTreeSet<String>,
    /// The ids that its clients have ever deleted.
    pub(super) deleted_ids: BTreeSet<String>,
    /// The keys whose erasure its operator has ordered, each with the time of the last order.
    pub(super) erased: BTreeMap<String, u64>,
    /// Those that it has erased between two pairs, together with no version that both sites were known to have.
    pub(super) erased_alone: BTreeSet<String>,
    /// The ids that it had when it last became a source, and that the other site has not been seen to have since. A pairing sends
    /// them all, also those that the other site had once and has deleted. So does a failover with the versions whose deletion the
    /// other site had not reported. Versions that the other site had lost when it took the writes count too. What is
    /// unsent stays so when the site becomes the standby of a new pair.
    pub(super) offered: BTreeSet<String>,
    /// The ids that its clients have deleted since it took the writes, each with its time.
    deletions: Vec<(String, u64)>,
    /// Whether the other site has failed over since this one last took the writes.
    is_superseded: bool,
    /// Whether its copy has been complete since the sites were paired.
    pub(super) has_been_complete: bool,
}

impl SiteHistory {
    pub(super) fn note_answer(&mut self, key: &str, id: Option<&str>, now_ms: u64) {
        self.answers.entry(key.into()).or_default().note(id, now_ms);
    }

    pub(super) fn note_listing(&mut self, listing: &Listing, now_ms: u64) {
        for entry in listing.0.values().flatten() {
            let seen_ms = *self.seen_ms.entry(entry.id.clone()).or_insert(now_ms);
            if seen_ms < self.listed_ms && !self.listed.contains(&entry.id) {
                self.regained.insert(entry.key.clone());
                self.regained_ms.insert(entry.id.clone(), now_ms);
            }
        }
        self.listed = listing.ids();
        self.listed_ms = now_ms;
        for below in listing.0.values().filter(|versions| versions[0].is_marker).flat_map(|versions| &versions[1..]) {
            self.deleted_over.insert(below.id.clone());
        }
        for key in BTreeSet::from_iter(self.answers.keys().chain(listing.0.keys()).cloned()) {
            self.note_answer(&key, listing.served(&key), now_ms);
        }
    }

    /// Returns whether the site has answered a key in this way at a time or later.
    pub(super) fn has_answered(&self, key: &str, id: Option<&str>, since_ms: u64) -> bool {
        self.answers.get(key).map_or(id.is_none(), |answers| answers.has(id, since_ms))
    }
}

/// What is known of a table.
#[derive(Default)]
pub(super) struct TableHistory {
    /// The serial number of the last commit that was acknowledged, while that one must stay.
    pub(super) promised: Option<u64>,
    /// The sites that have changed it since both were last seen to be equal.
    pub(super) writers: BTreeSet<usize>,
    /// Whether a commit was deleted since then, or a file undeleted. The manual lets such a table lose its unsent commits.
    pub(super) has_lost_commits: bool,
    /// The commits that a clean-up of the log has deleted, each with the commit before it.
    pub(super) trimmed: BTreeMap<u64, Option<u64>>,
}

impl TableHistory {
    /// Returns whether a commit is the given parent, or its ancestor with only cleaned-up commits in between. Readers begin after
    /// those, at a checkpoint.
    pub(super) fn leads_to(&self, commit: u64, parent: Option<u64>) -> bool {
        std::iter::successors(parent, |serial| *self.trimmed.get(serial)?).any(|serial| serial == commit)
    }
}

/// What is known of a pair.
#[derive(Default)]
pub(super) struct History {
    pub(super) sites: [SiteHistory; 2],
    /// By id.
    pub(super) written: BTreeMap<String, Written>,
    /// How many writes and deletions were sent for each key, acknowledged or not.
    pub(super) writes: BTreeMap<String, u64>,
    /// The keys that were erased, or of which a version or a delete marker was deleted by its id.
    pub(super) changed_by_id: BTreeSet<String>,
    /// The ids of the versions that have overwritten a table's file, and whose commit was acknowledged.
    pub(super) reloaded: BTreeSet<String>,
    /// The missing files and misplaced commits that were reported or excused.
    pub(super) excused_files: BTreeSet<String>,
    /// By folder.
    pub(super) tables: BTreeMap<&'static str, TableHistory>,
    /// The time up to which the standby was called complete just after the last failback.
    pub(super) handover_ms: Option<u64>,
    last_serial: u64,
}

impl History {
    /// Returns a number that no name and no commit has had.
    pub(super) fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// Notes a deletion by id. If the other site has failed over already, that site sends the version again.
    pub(super) fn note_deletion(&mut self, site: usize, id: &str, now_ms: u64) {
        self.sites[site].deleted_ids.insert(id.into());
        match self.sites[site].is_superseded {
            true => _ = self.sites[1 - site].offered.insert(id.into()),
            false => self.sites[site].deletions.push((id.into(), now_ms)),
        }
    }

    /// Notes that a site has taken the writes. The other site may have been about to send again what this one has lost, or may not
    /// have heard that it has arrived again.
    pub(super) fn note_takeover(&mut self, site: usize) {
        let lacking = &self.sites[1 - site].listed - &self.sites[site].listed;
        let lost = Vec::from_iter(lacking.into_iter().filter(|id| self.sites[site].seen_ms.contains_key(id)));
        let regained = std::mem::take(&mut self.sites[site].regained_ms).into_keys();
        self.sites[1 - site].offered.extend(lost.into_iter().chain(regained));
        self.sites[site].is_superseded = false;
        self.sites[site].deletions.clear();
    }

    /// Notes the failover of a site that was complete up to a time. It sends again what the other site has deleted after that.
    pub(super) fn note_failover(&mut self, site: usize, complete_ms: Option<u64>) {
        self.note_return(1 - site);
        let other = &mut self.sites[1 - site];
        other.is_superseded = true;
        let unreported = std::mem::take(&mut other.deletions).into_iter().filter(|(_, ms)| Some(*ms) > complete_ms);
        self.sites[site].offered.extend(unreported.map(|(id, _)| id));
    }

    pub(super) fn is_erased(&self, key: &str) -> bool {
        self.sites.iter().any(|site| site.erased.contains_key(key))
    }

    /// Returns whether a site has ordered the erasure of a key, or may have accepted the other site's.
    pub(super) fn has_erased(&self, site: usize, key: &str) -> bool {
        let own = &self.sites[site];
        own.erased.contains_key(key) || own.accepted.contains("erasure") && self.is_erased(key)
    }

    /// Notes that a site is about to return. A file that it was sent again at an earlier return makes its unsent commits lose.
    pub(super) fn note_return(&mut self, site: usize) {
        let regained = std::mem::take(&mut self.sites[site].regained);
        for (_, table) in
            self.tables.iter_mut().filter(|(folder, _)| regained.iter().any(|key| key.starts_with(**folder)))
        {
            table.has_lost_commits = true;
            table.promised = None;
        }
    }

    /// Returns whether somebody at a site has asked for the deletion of a version there, or has accepted that of the other site.
    /// `has_rule` says that the first site began with a lifecycle rule.
    pub(super) fn may_be_destroyed(&self, site: usize, id: &str, written: &Written, has_rule: bool) -> bool {
        let key = &written.key;
        let own = &self.sites[site];
        // An erasure puts a delete marker over a version that a snapshot keeps.
        let is_hidden = self.is_erased(key) && own.deleted_over.contains(id);
        let may_expire = has_rule && (self.is_rewritten(key) || is_hidden);
        let is_gone_there = self.sites[1 - site].deleted_ids.contains(id) || self.is_erased(key) || may_expire;
        let is_asked_for = own.deleted_ids.contains(id)
            || self.has_erased(site, key)
            || own.accepted.contains("removal") && is_gone_there
            || may_expire && (site == 0 || own.accepted.contains("expiry"));
        is_asked_for && !written.follows_erasure
    }

    /// Returns whether a key was written more than once, or deleted.
    pub(super) fn is_rewritten(&self, key: &str) -> bool {
        self.writes.get(key).is_some_and(|count| *count > 1)
    }
}
