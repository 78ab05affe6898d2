//! Chooses the entries of a replication queue that are sent next. It does no I/O: `turn` reads and sends.
//!
//! Beside the lanes of `holds`, a queue has three: new, existing and deferred versions. The first two are read in passes,
//! each from its beginning. The entries of one key in one page form a chain, which one task sends in order. A key that
//! is in flight is skipped for the rest of the pass, so that no later version overtakes an earlier one, and no other
//! key waits for it.
//!
//! The shard moves an entry that cannot be sent to the deferred lane. So this module keeps no state for failing keys,
//! and any number of keys may fail. The deferred lane is read in rounds, slowly while none of its entries succeeds.

use bytes::Bytes;
use plinth_protocol::HybridTime;
use plinth_protocol::replication::{CopyEntry, Lane, table_folder};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// Most keys that a pass skips. Then it ends.
pub(super) const SKIPPED_KEYS_MAX: usize = 1024;
/// Deferred keys that are under way, or wait for their target's permits.
const DEFERRED_AT_A_TIME: usize = 128;
/// Most deferred entries that are kept until their key is free. The next round finds the others.
const WAITING_ENTRIES_MAX: usize = 1024;
/// Pause after a page of deferred versions, unless one of them gets through.
const PAGE_PAUSE: Duration = Duration::from_secs(1);
/// Pause after a round. It doubles while nothing gets through.
const ROUND_PAUSE_MIN: Duration = Duration::from_secs(2);
/// The longest one.
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(16);

/// Returns what the entries have in common that keep their order with one of this key: the key, or the folder of a table.
pub(super) fn order_key(lane: Lane, key: &str) -> &str {
    if lane == Lane::Commits { table_folder(key).unwrap_or(key) } else { key }
}

/// Entries of one lane and one [`order_key`], oldest first.
pub(super) struct Chain {
    pub lane: Lane,
    pub entries: Vec<CopyEntry>,
}

impl Chain {
    /// Returns the [`order_key`] of its entries.
    pub fn key(&self) -> &str {
        order_key(self.lane, &self.entries[0].key)
    }
}

/// Which keys may be sent now.
#[derive(Default)]
pub(super) struct Selection {
    /// Keys that have a chain, until its results are reported.
    busy: BTreeSet<String>,
    /// Keys of which this pass has left an entry out.
    skipped: BTreeSet<String>,
    /// Where this pass is in the two lanes.
    pub after: [Option<Bytes>; 2],
    /// The time of an entry that the queue had when this pass began.
    began: Option<HybridTime>,
}

impl Selection {
    /// Goes back to the beginning of the lanes. `latest` is the time of the queue's latest entry, as far as it is known.
    pub fn begin_pass(&mut self, latest: Option<HybridTime>) {
        (self.skipped, self.after) = Default::default();
        self.began = latest;
    }

    /// Returns whether this pass can't go on.
    pub fn is_full(&self) -> bool {
        self.skipped.len() >= SKIPPED_KEYS_MAX
    }

    /// Makes chains of at most `length_max` entries of a page.
    pub fn take(&mut self, lane: Lane, entries: Vec<CopyEntry>, length_max: usize) -> Vec<Chain> {
        let (mut chains, mut places) = (Vec::<Chain>::new(), BTreeMap::<String, usize>::new());
        for entry in entries {
            let key = entry.key.clone();
            match places.get(&key) {
                _ if self.skipped.contains(&key) => {}
                // Its key's delete markers have joined the lane at a place that this pass may have left behind.
                _ if entry.queued > self.began => drop(self.skipped.insert(key)),
                Some(place) if chains[*place].entries.len() < length_max => chains[*place].entries.push(entry),
                _ if self.busy.contains(&key) => drop(self.skipped.insert(key)),
                _ => {
                    self.busy.insert(key.clone());
                    places.insert(key, chains.len());
                    chains.push(Chain { lane, entries: vec![entry] });
                }
            }
        }
        chains
    }

    /// Takes a key for a chain of a held lane, unless an entry of it is under way or was left out.
    pub fn reserve(&mut self, key: &str) -> bool {
        !self.skipped.contains(key) && self.busy.insert(key.to_owned())
    }

    /// Lets go of a key whose results are reported.
    pub fn end(&mut self, key: &str) {
        self.busy.remove(key);
    }
}

/// The rounds through the deferred versions. The rows, not this, say whether an earlier version of a key still waits.
pub(super) struct Rounds {
    /// Where this round is.
    pub after: Option<Bytes>,
    waiting: VecDeque<Chain>,
    /// Chains that are under way.
    pub running: usize,
    /// When the next page may be read.
    due: Instant,
    /// The pause after this round.
    pause: Duration,
}

impl Rounds {
    /// Makes rounds of which the first begins at once.
    pub fn new(now: Instant) -> Self {
        Rounds { after: None, waiting: VecDeque::new(), running: 0, due: now, pause: ROUND_PAUSE_MIN }
    }

    /// Takes note that nothing is deferred. What will be is not tried again at once.
    pub fn handle_empty(&mut self, now: Instant) {
        *self = Rounds { running: self.running, ..Rounds::new(now + ROUND_PAUSE_MIN) };
    }

    /// Returns whether the next page is due, and all that could be started has been.
    pub fn wants_page(&self, now: Instant, selection: &Selection) -> bool {
        let has_room = self.running < DEFERRED_AT_A_TIME;
        now >= self.due && has_room && self.waiting.iter().all(|chain| selection.busy.contains(chain.key()))
    }

    /// Takes a page, and its last place. Without one the round has ended.
    pub fn handle_page(&mut self, now: Instant, entries: Vec<CopyEntry>, last: Option<Bytes>, length_max: usize) {
        if std::mem::replace(&mut self.after, last).is_none() {
            self.waiting.clear();
        }
        if self.after.is_none() {
            let pause = self.pause.min(ROUND_PAUSE_MAX);
            (self.due, self.pause) = (now + pause, self.pause.min(2 * ROUND_PAUSE_MAX) * 2);
            return;
        }
        self.due = now + PAGE_PAUSE;
        let mut held: usize = self.waiting.iter().map(|chain| chain.entries.len()).sum();
        while held > WAITING_ENTRIES_MAX {
            held -= self.waiting.pop_back().map_or(held, |chain| chain.entries.len());
        }
        let mut places = BTreeMap::<String, usize>::new();
        for entry in entries {
            match places.get(&entry.key).map(|place| &mut self.waiting[*place].entries) {
                Some(chain) if chain.len() < length_max => chain.push(entry),
                _ => {
                    places.insert(entry.key.clone(), self.waiting.len());
                    self.waiting.push_back(Chain { lane: Lane::Deferred, entries: vec![entry] });
                }
            }
        }
    }

    /// Returns the first chain whose key is free.
    pub fn poll_chain(&mut self, selection: &mut Selection) -> Option<Chain> {
        if self.running >= DEFERRED_AT_A_TIME {
            return None;
        }
        let chain =
            self.waiting.remove(self.waiting.iter().position(|chain| !selection.busy.contains(chain.key()))?)?;
        selection.busy.insert(chain.key().to_owned());
        self.running += 1;
        Some(chain)
    }

    /// Takes note of a chain whose results are reported.
    pub fn handle_end(&mut self, now: Instant, key: &str, has_sent: bool, is_whole: bool) {
        self.running -= 1;
        if !is_whole {
            self.waiting.retain(|chain| chain.key() != key);
        }
        if has_sent {
            self.pause = ROUND_PAUSE_MIN;
            self.due = self.due.min(if self.after.is_some() { now } else { now + ROUND_PAUSE_MIN });
        }
    }

    /// Returns whether several rounds have ended in which nothing got through.
    pub fn is_in_vain(&self) -> bool {
        self.after.is_none() && self.pause > 2 * ROUND_PAUSE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::VersionId;

    /// Returns a page whose entries are a letter each.
    fn page(keys: &str) -> Vec<CopyEntry> {
        let (version, size_bytes, generation, tries) = (VersionId(1), 0, 0, 0);
        let entry = |key: char| {
            let (reason, from, queued) = Default::default();
            CopyEntry { key: key.into(), version, size_bytes, generation, tries, reason, from, queued }
        };
        keys.chars().map(entry).collect()
    }

    fn letters(chains: impl IntoIterator<Item = Chain>) -> Vec<String> {
        chains.into_iter().map(|chain| chain.entries.into_iter().map(|entry| entry.key).collect()).collect()
    }

    fn take(selection: &mut Selection, keys: &str) -> Vec<String> {
        letters(selection.take(Lane::New, page(keys), 2))
    }

    #[test]
    fn no_version_overtakes_an_earlier_one_of_its_key_and_no_other_key_waits() {
        let mut selection = Selection::default();
        assert_eq!(take(&mut selection, "abaca"), ["aa", "b", "c"]);
        assert_eq!(take(&mut selection, "bd"), ["d"]);
        ["a", "b"].into_iter().for_each(|key| selection.end(key));
        assert_eq!(take(&mut selection, "abce"), ["e"], "each of them has left an entry behind");
        selection.begin_pass(None);
        assert_eq!(take(&mut selection, "cabdabc"), ["aa", "bb"]);
    }

    #[test]
    fn a_rewrite_waits_for_a_pass_that_meets_the_delete_markers_before_it() {
        let (mut selection, mut entries) = (Selection::default(), page("aba"));
        entries[0].queued = Some(HybridTime(7));
        selection.begin_pass(Some(HybridTime(6)));
        assert_eq!(letters(selection.take(Lane::New, entries.clone(), 2)), ["b"]);
        selection.begin_pass(Some(HybridTime(7)));
        assert_eq!(letters(selection.take(Lane::New, entries, 2)), ["aa"]);
    }

    #[test]
    fn a_deferred_key_has_one_chain_under_way_and_gets_its_turn_before_new_versions() {
        let (mut selection, now, last) = (Selection::default(), Instant::now(), Some(Bytes::new()));
        let mut rounds = Rounds::new(now);
        let start = |rounds: &mut Rounds, selection: &mut Selection| {
            letters(std::iter::from_fn(|| rounds.poll_chain(selection)))
        };
        take(&mut selection, "c");
        rounds.handle_page(now, page("abcaba"), last, 1);
        assert_eq!(start(&mut rounds, &mut selection), ["a", "b"]);
        assert!(!rounds.wants_page(now, &selection) && rounds.wants_page(now + PAGE_PAUSE, &selection));
        ["a", "b", "c"].into_iter().for_each(|key| selection.end(key));
        rounds.handle_end(now, "a", true, true);
        rounds.handle_end(now, "b", false, false);
        assert_eq!(start(&mut rounds, &mut selection), ["c", "a"]);
        assert_eq!(take(&mut selection, "acd"), ["d"]);
        assert!(rounds.wants_page(now, &selection), "one has got through");
    }

    #[test]
    fn rounds_reach_every_page_with_bounded_memory_and_slow_down_while_they_are_in_vain() {
        let (mut selection, mut now) = (Selection::default(), Instant::now());
        let mut rounds = Rounds::new(now);
        take(&mut selection, "a");
        for pause in [2, 4, 8, 16, 16].map(Duration::from_secs) {
            assert!(!rounds.is_in_vain());
            for _ in 0..20 {
                assert!(rounds.wants_page(now, &selection));
                rounds.handle_page(now, page(&("a".repeat(255) + "b")), Some(Bytes::new()), 1);
                assert_eq!(letters(rounds.poll_chain(&mut selection)), ["b"]);
                assert!(rounds.waiting.len() <= WAITING_ENTRIES_MAX + 256);
                selection.end("b");
                rounds.handle_end(now, "b", false, false);
                now += PAGE_PAUSE;
            }
            rounds.handle_page(now, Vec::new(), None, 1);
            assert!(!rounds.wants_page(now + pause - PAGE_PAUSE, &selection));
            now += pause;
        }
        assert!(rounds.is_in_vain());
    }
}
