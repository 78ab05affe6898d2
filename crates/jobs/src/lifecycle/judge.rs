//! Decides which versions lifecycle rules delete. It does no I/O, and takes the time as an argument.
//!
//! Versions arrive in listing order: by key, the newest first. The state that is carried from a key's newer versions to
//! its older ones has a fixed size, so a key may have any number of versions and a page may end anywhere.

use plinth_protocol::bucket::lifecycle::{JudgedVersion, Lifecycle, LifecycleRule, due_ms};
use plinth_protocol::object::ObjectRow;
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
}

impl<'a> Judge<'a> {
    /// Begins a page that follows the version `last`.
    pub fn new(lifecycle: &'a Lifecycle, now_ms: u64, day_ms: u64, last: Option<JudgedVersion>) -> Self {
        Judge { lifecycle, now_ms, day_ms, last, has_last: false, expiries: Vec::new(), marker: None }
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
                (modified, last.newer.saturating_add(u32::from(!row.marker)))
            }
            None => {
                self.marker = None;
                let due = self.lifecycle.expiry(&key, &row, self.day_ms);
                if latest && due.is_some_and(|(at_ms, _)| at_ms <= self.now_ms) {
                    self.marker = row.marker.then_some(self.expiries.len());
                    self.expiries.push(expiry(&key, row));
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

    /// Returns whether a noncurrent version goes.
    fn is_due(&self, key: &str, row: &ObjectRow, successor: &JudgedVersion) -> bool {
        let says_so = |rule: &LifecycleRule| {
            rule.noncurrent.is_some_and(|action| {
                successor.newer >= action.newer.unwrap_or(0)
                    && due_ms(successor.arrived.unwrap_or(successor.modified), action.days, self.day_ms) <= self.now_ms
            }) && rule.filter.selects(key, row)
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
