//! `Tally`: counts refusals of unknown senders by address and minute, so that they can't fill the trail.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// How long the refusals of an address are counted together.
const PERIOD_MS: u64 = 60_000;
/// Addresses that are told apart in one period. Further ones are counted together.
const ADDRESSES_MAX: usize = 200;

/// The refusals of the present minute.
#[derive(Debug, Default)]
pub struct Tally {
    began_ms: u64,
    /// Refusals beyond the first of each address; without an address, all refusals of the further addresses.
    counts: BTreeMap<Option<IpAddr>, u64>,
}

impl Tally {
    /// Takes a refusal. Returns whether it gets a record of its own: it is the first of its address.
    pub fn handle_refusal(&mut self, now_ms: u64, address: IpAddr) -> bool {
        if self.counts.is_empty() {
            self.began_ms = now_ms;
        }
        let is_known = self.counts.contains_key(&Some(address));
        if !is_known && self.counts.len() < ADDRESSES_MAX {
            self.counts.insert(Some(address), 0);
            return true;
        }
        *self.counts.entry(is_known.then_some(address)).or_default() += 1;
        false
    }

    /// Returns the counts that have no record yet, once the minute is over.
    pub fn poll_counts(&mut self, now_ms: u64) -> Vec<(Option<IpAddr>, u64)> {
        if now_ms.abs_diff(self.began_ms) < PERIOD_MS {
            return Vec::new();
        }
        std::mem::take(&mut self.counts).into_iter().filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_is_counted_once_in_a_bounded_number_of_records() {
        let mut tally = Tally::default();
        let address = |number: u32| IpAddr::from((number % 5_000).to_be_bytes());
        let own = (0..20_000).filter(|number| tally.handle_refusal(7, address(*number))).count();
        assert!(tally.poll_counts(PERIOD_MS).is_empty());
        let counts = tally.poll_counts(7 + PERIOD_MS);
        assert_eq!((own, counts.len()), (ADDRESSES_MAX, ADDRESSES_MAX + 1));
        assert_eq!(own as u64 + counts.iter().map(|(_, count)| count).sum::<u64>(), 20_000);
        assert!(tally.handle_refusal(8 + PERIOD_MS, address(0)));
    }
}
