//! Decides which versions lifecycle rules delete, or move to a colder class. It does no I/O, and takes the time as an
//! argument.
//!
//! Versions arrive in listing order: by key, the newest first. The state that is carried from a key's newer versions to
//! its older ones has a fixed size, so a key may have any number of versions and a page may end anywhere.

use plinth_protocol::bucket::lifecycle::{JudgedVersion, Lifecycle, LifecycleRule, NoncurrentExpiration, due_ms};
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::object::ObjectRow;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::lock::LegalHold;
use plinth_protocol::object::versions::{Expiry, VersionEntry};

/// Judges one page of versions.
pub(super) struct Judge<'a> {
    lifecycle: &'a Lifecycle,
    now_ms: u64,
    day_ms: u64,
    last: Option<JudgedVersion>,
    /// Whether this page has the version before the next one.
    has_last: bool,
    expiries: Vec<Expiry>,
    /// Where in `expiries` the key's current delete marker stands, until a version of the key stays.
    marker: Option<usize>,
    /// Versions that are kept and are due in a colder class, each with its size.
    pub moves: Vec<(Expiry, StorageClass, u64)>,
    /// Whether an expiry leaves a current version as a noncurrent one. Its transition comes first then, as at AWS.
    pub has_versions: bool,
    /// Whether current objects stay, whatever the rules say. A standby site gets its source's delete markers instead.
    pub keeps_current: bool,
    /// The expiries that are committed after those transitions.
    pub late_expiries: Vec<Expiry>,
    /// Gives the dates of the versions.
    pub calendar: Calendar,
}

impl<'a> Judge<'a> {
    /// Begins a page that follows the version `last`.
    pub fn new(lifecycle: &'a Lifecycle, now_ms: u64, day_ms: u64, last: Option<JudgedVersion>) -> Self {
        Judge {
            lifecycle,
            now_ms,
            day_ms,
            last,
            has_last: false,
            expiries: Vec::new(),
            marker: None,
            moves: Vec::new(),
            has_versions: false,
            keeps_current: false,
            late_expiries: Vec::new(),
            calendar: Default::default(),
        }
    }

    /// Takes the next version.
    pub fn handle_version(&mut self, entry: VersionEntry) {
        let VersionEntry { key, row, latest } = entry;
        let (modified, arrived) = (row.modified, row.arrived);
        let (kept, newer) = match self.last.take().filter(|last| !latest && last.key == key) {
            Some(last) if self.is_due(&key, &row, &last) => {
                // What earlier pages have judged is gone by the time that this one is committed.
                let successor = if self.has_last { last.modified } else { last.kept };
                self.expiries.push(Expiry { successor: Some(successor), ..expiry(&key, row) });
                (last.kept, last.newer)
            }
            Some(last) => {
                if let Some(marker) = self.marker.take() {
                    self.expiries.remove(marker);
                }
                let newer = last.newer.saturating_add(u32::from(!row.marker));
                self.consider_moving(&key, row, Some(&last));
                (modified, newer)
            }
            None => {
                self.marker = None;
                let due = self
                    .lifecycle
                    .expiry(&key, &self.calendar.as_dated(&row), self.day_ms)
                    .filter(|_| row.marker || !self.keeps_current);
                if latest && due.is_some_and(|(at_ms, _)| at_ms <= self.now_ms) {
                    self.marker = row.marker.then_some(self.expiries.len());
                    let moves = self.moves.len();
                    // Under suspended versioning the marker destroys the `null` version, which only wastes the transition.
                    if self.has_versions {
                        self.consider_moving(&key, row.clone(), None);
                    }
                    let list = if self.moves.len() > moves { &mut self.late_expiries } else { &mut self.expiries };
                    list.push(expiry(&key, row));
                } else if latest {
                    self.consider_moving(&key, row, None);
                }
                (modified, 0)
            }
        };
        self.last = Some(JudgedVersion { key, modified, kept, newer, judged_ms: self.now_ms, arrived });
        self.has_last = true;
    }

    /// Returns the page's last version, and the expiries in the order in which they must be committed: each before the
    /// successor that it names. A marker at the end of the page may have versions behind it; the shard passes it over then.
    pub fn finish(mut self) -> (Option<JudgedVersion>, Vec<Expiry>) {
        self.expiries.reverse();
        (self.last, self.expiries)
    }

    /// Notes the coldest class in which a version is due, if that is colder than its own. A noncurrent one has a successor.
    fn consider_moving(&mut self, key: &str, row: ObjectRow, successor: Option<&JudgedVersion>) {
        let is_past = |at_ms| at_ms <= self.now_ms;
        let coldest = |rule: &LifecycleRule| match successor {
            None => {
                let dated = self.calendar.as_dated(&row);
                let due = rule.transitions.iter().filter(|it| it.due.due_ms(&dated, self.day_ms).is_some_and(is_past));
                due.map(|it| it.class).max()
            }
            Some(last) => {
                rule.noncurrent_transitions.iter().filter(|it| self.has_come(it.due, last)).map(|it| it.class).max()
            }
        };
        let rules = self.lifecycle.enabled().filter(|rule| rule.moves() && rule.may_move(key, &row));
        if let Some(class) = rules.filter_map(coldest).max().filter(|class| *class > row.class) {
            let (bytes, successor) = (row.size_bytes, successor.map(|last| last.kept));
            self.moves.push((Expiry { successor, ..expiry(key, row) }, class, bytes));
        }
    }

    fn has_come(&self, action: NoncurrentExpiration, successor: &JudgedVersion) -> bool {
        let replaced = self.calendar.date(successor.arrived.unwrap_or(successor.modified));
        successor.newer >= action.newer.unwrap_or(0) && due_ms(replaced, action.days, self.day_ms) <= self.now_ms
    }

    /// Returns whether a noncurrent version goes.
    fn is_due(&self, key: &str, row: &ObjectRow, successor: &JudgedVersion) -> bool {
        let says_so = |rule: &LifecycleRule| {
            rule.noncurrent.is_some_and(|action| self.has_come(action, successor)) && rule.filter.selects(key, row)
        };
        // The shard decides about locks. Asking here saves commits, and counts locked versions as staying.
        let is_locked = row.lock.as_ref().is_some_and(|lock| {
            lock.legal_hold == Some(LegalHold::On) || lock.retention.is_some_and(|kept| kept.until_ms > self.now_ms)
        });
        !is_locked && self.lifecycle.enabled().any(says_so)
    }
}

fn expiry(key: &str, row: ObjectRow) -> Expiry {
    Expiry { key: key.into(), version: row.version_id(), request: row.request, successor: None, tags: row.tags }
}

#[cfg(test)]
mod tests;
