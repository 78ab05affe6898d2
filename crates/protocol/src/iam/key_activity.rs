//! Gateways' reports on the use of access keys, and the rules that lock out a source address after wrong signatures.
//!
//! The system group adds the reports up for each key and source, and locks a source that has failed too often. Gateways
//! apply the same rules to the failures that they have not reported yet.

use crate::record;
use crate::wire::WireError;

/// Most uses in one report.
pub const REPORT_USES_MAX: usize = 200;
/// Most known sources that are recorded for one key, and most others.
pub const KEY_SOURCES_MAX: usize = 8;
/// Longest text of a source, in bytes: an IPv6 address.
pub const SOURCE_BYTES_MAX: usize = 45;
/// How long a source stays known after a correct signature: 7 days.
pub const SOURCE_KNOWN_MS: u64 = 7 * 24 * 3_600_000;
/// Longest lock: 7 days.
pub const LOCK_MS_MAX: u64 = 7 * 24 * 3_600_000;

record! {
    /// The thresholds at which wrong signatures lock out a source address. A count of 0 never locks.
    #[derive(Copy)]
    pub struct LockoutRules {
        /// Consecutive failures that lock a source from which the key has not succeeded lately.
        1 => failures: u32,
        /// Consecutive failures that lock a source from which the key has succeeded lately.
        2 => known_source_failures: u32,
        /// How long a lock lasts. A count is forgotten after the same time without a failure.
        3 => lock_ms: u64,
    }
}

impl Default for LockoutRules {
    fn default() -> Self {
        LockoutRules { failures: 5, known_source_failures: 100, lock_ms: 15 * 60_000 }
    }
}

impl LockoutRules {
    /// Returns whether so many consecutive failures lock a source.
    pub const fn locks(&self, failures: u32, known: bool) -> bool {
        let limit = if known { self.known_source_failures } else { self.failures };
        limit > 0 && failures >= limit
    }
}

record! {
    /// The activity of one source address with one key. Times are those of the system group.
    #[derive(Default)]
    pub struct SourceActivity {
        /// An IPv4 address, or the first address of an IPv6 network of 64 bits.
        1 => source: String,
        2 => succeeded_ms: Option<u64>,
        /// Wrong signatures since the last correct one.
        3 => failures: u32,
        /// When the failures are forgotten, and the lock ends.
        4 => until_ms: u64,
        5 => locked: bool,
    }
}

impl SourceActivity {
    /// Returns whether the key is refused from this source.
    pub const fn is_locked(&self, now_ms: u64) -> bool {
        self.locked && now_ms < self.until_ms
    }

    /// Returns whether the key has succeeded from this source lately.
    pub fn is_known(&self, now_ms: u64) -> bool {
        self.succeeded_ms.is_some_and(|at| now_ms.saturating_sub(at) < SOURCE_KNOWN_MS)
    }

    /// Returns the failures that still count.
    pub const fn failures_at(&self, now_ms: u64) -> u32 {
        if now_ms < self.until_ms { self.failures } else { 0 }
    }
}

record! {
    /// The uses of one key from one source that a gateway has seen since its last report.
    pub struct KeyUse {
        1 => key: String,
        2 => source: String,
        /// The service of the last correct signature, if there was one.
        3 => service: Option<String>,
        /// Wrong signatures after it.
        4 => failures: u32,
        /// The gateway remembers a success from this source. A key may have more sources than its row holds.
        5 => known: bool,
    }
}

impl KeyUse {
    /// Adds this use to the sources of its key.
    pub fn add_to(&self, sources: &mut Vec<SourceActivity>, rules: &LockoutRules, now_ms: u64) {
        sources.retain(|row| row.is_known(now_ms) || row.failures_at(now_ms) > 0);
        let before = sources.iter().position(|row| row.source == self.source).map(|at| sources.remove(at));
        let new = SourceActivity { source: self.source.clone(), ..SourceActivity::default() };
        let mut row = match self.service {
            Some(_) => SourceActivity { succeeded_ms: Some(now_ms), ..new },
            None => before.unwrap_or(new),
        };
        let known = row.is_known(now_ms);
        if self.failures > 0 && !row.is_locked(now_ms) {
            row.failures = row.failures_at(now_ms).saturating_add(self.failures);
            row.until_ms = now_ms.saturating_add(rules.lock_ms);
            row.locked = rules.locks(row.failures, known || self.known);
        }
        // The oldest of the same kind makes room. So failures from elsewhere displace neither a lock nor a known source.
        let is_alike = |other: &SourceActivity| other.is_known(now_ms) == known;
        let alike = sources.iter().filter(|other| is_alike(other)).count();
        if alike >= KEY_SOURCES_MAX || sources.len() >= 2 * KEY_SOURCES_MAX {
            let Some(oldest) = sources.iter().position(|other| is_alike(other) && !other.is_locked(now_ms)) else {
                return;
            };
            sources.remove(oldest);
        }
        sources.push(row);
    }
}

record! {
    /// A gateway's report. Uses of keys that no longer exist have no effect.
    pub struct KeyReport {
        1 => rules: LockoutRules,
        2 => uses: Vec<KeyUse>,
    }
}

impl KeyReport {
    /// Checks that the report is within its bounds.
    pub fn check(&self) -> Result<(), WireError> {
        let is_valid = |one: &KeyUse| {
            one.source.len() <= SOURCE_BYTES_MAX
                && one.source.bytes().all(|byte| byte.is_ascii_hexdigit() || matches!(byte, b'.' | b':'))
                && matches!(one.service.as_deref(), None | Some("s3" | "iam" | "sts"))
        };
        let fits =
            self.rules.lock_ms <= LOCK_MS_MAX && self.uses.len() <= REPORT_USES_MAX && self.uses.iter().all(is_valid);
        fits.then_some(()).ok_or(WireError::OutOfRange("report of access keys"))
    }
}

record! {
    /// Forgets the failures of a key, and ends its locks.
    pub struct ClearLockout {
        1 => key: String,
        /// Absent for all sources.
        2 => source: Option<String>,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(sources: &mut Vec<SourceActivity>, source: &str, failures: u32, now_ms: u64) -> bool {
        let service = (failures == 0).then(|| "s3".to_owned());
        let one = KeyUse { key: "k".into(), source: source.into(), service, failures, known: false };
        one.add_to(sources, &LockoutRules::default(), now_ms);
        sources.iter().any(|row| row.source == source && row.is_locked(now_ms))
    }

    #[test]
    fn a_lock_ends_on_time_and_the_count_starts_again() {
        let (sources, end) = (&mut Vec::new(), LockoutRules::default().lock_ms);
        assert!(!add(sources, "a", 4, 0));
        assert!(add(sources, "a", 1, 0));
        assert!(add(sources, "a", u32::MAX, end - 1));
        assert!(!add(sources, "a", 4, end));
    }

    #[test]
    fn a_known_source_is_locked_by_100_consecutive_failures() {
        let sources = &mut Vec::new();
        for failures in [0, 99, 0, 99] {
            assert!(!add(sources, "a", failures, 0));
        }
        assert!(add(sources, "a", 1, 0));
        assert!(add(sources, "a", 5, SOURCE_KNOWN_MS), "no longer known");
    }

    #[test]
    fn a_flood_displaces_neither_a_lock_nor_a_known_source() {
        let sources = &mut Vec::new();
        add(sources, "owner", 0, 0);
        add(sources, "locked", 5, 0);
        for number in 0..1000 {
            add(sources, &number.to_string(), 1 + number % 6, 1);
        }
        assert_eq!(sources.len(), 1 + KEY_SOURCES_MAX);
        assert!(add(sources, "locked", 1, 2));
        assert!(!add(sources, "owner", 99, 2));
    }
}
