//! Counts failed sign-ins for lockouts, by account and address together, and by address alone. So one address cannot
//! lock an account for other addresses.

use std::collections::HashMap;
use std::net::IpAddr;

/// Failures in a row that lock.
pub const FAILURES_MAX: u32 = 5;
/// The same for all accounts together, from one address.
const FAILURES_OF_ADDRESS_MAX: u32 = 50;
/// How long a lock lasts, and a failure counts, in milliseconds.
pub const LOCK_MS: u64 = 12 * 3_600_000;
/// The same for an address: many people may share it.
const LOCK_MS_OF_ADDRESS: u64 = 15 * 60_000;
/// Counts that are kept; each takes about 150 bytes. The oldest one gives way.
const COUNTS_MAX: usize = 50_000;

/// Failures and the time of the last one, by account and address. The empty account stands for all.
#[derive(Default)]
pub struct Failures(HashMap<(String, IpAddr), (u32, u64)>);

impl Failures {
    /// Counts an attempt as failed before it is checked, so that many at once get no more tries. Returns false if it is locked out.
    pub fn attempt(&mut self, account: &str, source: IpAddr, now_ms: u64) -> bool {
        let lock_ms = |(account, _): &(String, _)| if account.is_empty() { LOCK_MS_OF_ADDRESS } else { LOCK_MS };
        let keys = [(String::new(), source), (account.to_owned(), source)];
        let counts = keys
            .each_ref()
            .map(|key| self.0.get(key).filter(|(_, last)| now_ms < last + lock_ms(key)).map_or(0, |it| it.0));
        if counts[0] >= FAILURES_OF_ADDRESS_MAX || counts[1] >= FAILURES_MAX {
            return false;
        }
        self.0.extend(keys.into_iter().zip(counts.map(|count| (count + 1, now_ms))));
        while self.0.len() > COUNTS_MAX
            && let Some(oldest) = self.0.iter().min_by_key(|(_, (_, last))| *last).map(|(key, _)| key.clone())
        {
            self.0.remove(&oldest);
        }
        true
    }

    /// Takes back the account's failures from an address: after a success, all of them, and else only the last attempt.
    pub fn forgive(&mut self, account: &str, source: IpAddr, has_succeeded: bool) {
        let Some((own, _)) = self.0.get_mut(&(account.to_owned(), source)) else { return };
        let forgiven = if has_succeeded { *own } else { 1.min(*own) };
        *own -= forgiven;
        if let Some((all, _)) = self.0.get_mut(&(String::new(), source)) {
            *all = all.saturating_sub(forgiven);
        }
    }
}
