//! A table's commit must not reach the replica before the data files that it names. The files may be queued in other shards,
//! so a commit waits until every shard has sent what was written before it. This file decides when that is, and does no I/O.
//!
//! | lane | waits, in every shard of the bucket, for |
//! | --- | --- |
//! | commits | earlier files and notes of keys, a resync, and deferred or failed files of the same table |
//! | trailing | earlier commits, also deferred or failed ones |
//!
//! Files wait for neither lane, and a note that would is set aside (`site/checks.rs`), so no wait forms a circle.
//! Times of different shards are never compared. One look at the
//! queues fixes the entries that a barrier covers. The next look notes each shard's own latest time, which is at least
//! that of everything written before those entries. The barrier is passed once no shard has an awaited entry up to its
//! noted time. [`Gate`] does this with the looks that every gateway takes anyway, and [`HeldPass`] chooses the entries.

use super::selection::{Chain, SKIPPED_KEYS_MAX, Selection, order_key};
use bytes::Bytes;
use plinth_protocol::replication::{CopiesPage, CopyEntry, CopyQueue, Lane, table_folder};
use plinth_protocol::{GroupId, HybridTime};
use std::collections::{BTreeMap, BTreeSet};

/// The lanes whose entries wait for other keys.
pub(super) const HELD_LANES: [Lane; 2] = [Lane::Commits, Lane::Trailing];
/// A held lane is not read while so many of its chains are under way.
const CHAINS_AT_A_TIME: usize = 128;

/// A shard of the bucket, and its queue for the same destination if it has one.
pub(super) type Sight<'a> = (GroupId, Option<&'a CopyQueue>);

/// Returns whether a queue may have deferred or failed entries that hold a lane back.
pub(super) fn may_hold(queue: &CopyQueue, lane: Lane) -> bool {
    let has_stuck = queue.deferred().versions > 0 || queue.failed.versions > 0;
    has_stuck && (lane == Lane::Commits || queue.holds().has_commits)
}

/// The statement that all which some entries wait for has been sent, is deferred, or has failed.
#[derive(Clone)]
pub(super) struct Clearance {
    /// The number of the look that has found this.
    look: u64,
    /// It covers the entries that were queued up to this time of their shard.
    up_to: HybridTime,
    /// The time of the first file that waited in their shard.
    files_since: Option<HybridTime>,
    /// The shards of the bucket.
    pub shards: Vec<GroupId>,
    /// Those whose deferred and failed entries must still be read, each with the time of its last retry.
    pub stuck_in: Vec<(GroupId, Option<HybridTime>)>,
}

struct Barrier {
    up_to: HybridTime,
    noted: BTreeMap<GroupId, HybridTime>,
}

impl Barrier {
    /// Notes the shards' times, and returns whether nothing up to them is awaited any more.
    fn is_passed(&mut self, lane: Lane, shards: &[Sight<'_>]) -> bool {
        let mut is_passed = true;
        for &(group, queue) in shards {
            let Some(queue) = queue else { continue };
            // A queue from before the feature level tells no time, so all its entries are awaited.
            let noted = queue.holds().latest.map(|latest| *self.noted.entry(group).or_insert(latest));
            let awaited = if lane == Lane::Commits { queue.new } else { queue.holds().commits };
            let is_later = |since| noted.is_some_and(|noted| since > noted);
            is_passed &= awaited.since.is_none_or(is_later);
            // A commit may name a file that was undeleted, of which a standby site hears by a note.
            is_passed &= lane != Lane::Commits || queue.count(Lane::Unchecked).since.is_none_or(is_later);
            // A resync or a retry gives an old file a new time.
            is_passed &= lane != Lane::Commits || queue.old.versions == 0;
        }
        is_passed
    }
}

/// The barriers of one queue.
#[derive(Default)]
pub(super) struct Gate {
    looks: u64,
    barriers: [Option<Barrier>; 2],
    /// When the queue got its latest entry.
    pub latest: Option<HybridTime>,
    /// The last clearance of each of [`HELD_LANES`].
    pub clearances: [Option<Clearance>; 2],
}

impl Gate {
    /// Takes a look that began after the last one had ended. `shards` is absent unless all of the bucket's have answered.
    pub fn handle_look(&mut self, own: &CopyQueue, shards: Option<&[Sight<'_>]>) {
        self.looks += 1;
        self.latest = own.holds().latest;
        for (at, lane) in HELD_LANES.into_iter().enumerate() {
            let is_open = own.count(lane).versions > 0 && !(lane == Lane::Commits && own.holds().is_resyncing);
            let Some(up_to) = self.latest.filter(|_| is_open) else {
                (self.barriers[at], self.clearances[at]) = (None, None);
                continue;
            };
            // One shard answers with one state, so it needs no second look.
            let is_alone = shards.is_some_and(|shards| shards.len() == 1);
            let is_first_look = self.barriers[at].is_none();
            let barrier = self.barriers[at].get_or_insert_with(|| Barrier { up_to, noted: BTreeMap::new() });
            let Some(shards) = shards.filter(|_| is_alone || !is_first_look) else { continue };
            if !barrier.is_passed(lane, shards) {
                continue;
            }
            let stuck_in = shards.iter().filter_map(|&(group, queue)| {
                queue.filter(|queue| may_hold(queue, lane)).map(|queue| (group, queue.holds().requeued))
            });
            self.clearances[at] = Some(Clearance {
                look: self.looks,
                up_to: barrier.up_to,
                files_since: if own.old.versions > 0 { Some(HybridTime(0)) } else { own.new.since },
                shards: shards.iter().map(|(group, _)| *group).collect(),
                stuck_in: stuck_in.collect(),
            });
            self.barriers[at] = (!is_alone).then(|| Barrier { up_to, noted: BTreeMap::new() });
        }
    }
}

/// What a sender knows when it has read a page of a held lane.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    /// The destination's generation. Entries of a lower one wait for nothing, since they only fail.
    pub generation: u64,
    /// Whether a chain may have several versions of one key.
    pub repeats_keys: bool,
    /// Whether the [`Selection`] has just seen all files that wait.
    pub has_seen_files: bool,
}

/// The passes through one held lane. Each begins at the lane's start, with a new clearance or when a chain has ended.
pub(super) struct HeldPass {
    pub lane: Lane,
    clearance: Option<Clearance>,
    /// The keys of deferred and failed entries that hold this lane back. If they are unknown, everything is held.
    stuck: Option<BTreeSet<String>>,
    /// Keys, or folders of commits, of which this pass has left an entry out.
    skipped: BTreeSet<String>,
    /// Where this pass is.
    pub after: Option<Bytes>,
    pub is_reading: bool,
    is_due: bool,
    /// Chains that are under way.
    running: usize,
}

impl HeldPass {
    /// Makes one that waits for a clearance.
    pub fn new(lane: Lane) -> Self {
        let (clearance, stuck, skipped, after, is_reading, is_due, running) = Default::default();
        HeldPass { lane, clearance, stuck, skipped, after, is_reading, is_due, running }
    }

    /// Returns whether a clearance is new, and no pass is under way.
    pub fn wants(&self, clearance: &Clearance) -> bool {
        !self.is_reading && self.clearance.as_ref().is_none_or(|own| own.look != clearance.look)
    }

    /// Takes a clearance, and the keys that were deferred or had failed after it was given.
    pub fn handle_clearance(&mut self, clearance: Clearance, stuck: Option<BTreeSet<String>>) {
        (self.clearance, self.stuck, self.is_due) = (Some(clearance), stuck, true);
    }

    /// Returns whether the page at `after` is to be read now.
    pub fn poll_page(&mut self) -> bool {
        if self.is_due && !self.is_reading {
            (self.skipped, self.after, self.is_reading, self.is_due) = (BTreeSet::new(), None, true, false);
        }
        self.is_reading && self.running < CHAINS_AT_A_TIME
    }

    /// Makes chains of the entries that may be sent.
    pub fn handle_page(&mut self, page: CopiesPage, terms: Terms, selection: &mut Selection) -> Vec<Chain> {
        (self.is_reading, self.after) = (page.last.is_some(), page.last);
        let (mut chains, mut places) = (Vec::<Chain>::new(), BTreeMap::<String, usize>::new());
        for entry in page.entries {
            let (key, is_fenced) = (order_key(self.lane, &entry.key).to_owned(), entry.generation < terms.generation);
            let is_stuck = !is_fenced && self.is_stuck(&entry.key);
            let is_early = !is_fenced && !self.is_cleared(&entry, terms.has_seen_files);
            if self.lane == Lane::Trailing && (is_stuck || is_early) {
                // The same holds for all entries behind it.
                self.is_reading = false;
                break;
            }
            let fits = |chain: &Chain| terms.repeats_keys || chain.entries.iter().all(|other| other.key != entry.key);
            let place = places.get(&key).copied().filter(|place| fits(&chains[*place]));
            if is_stuck || self.skipped.contains(&key) {
                continue;
            }
            if is_early {
                self.skipped.insert(key);
            } else if let Some(place) = place {
                chains[place].entries.push(entry);
            } else if selection.reserve(&key) {
                places.insert(key, chains.len());
                chains.push(Chain { lane: self.lane, entries: vec![entry] });
            } else {
                self.skipped.insert(key);
            }
        }
        self.is_reading &= self.skipped.len() < SKIPPED_KEYS_MAX;
        self.running += chains.len();
        chains
    }

    /// Takes note of a chain whose results are reported.
    pub fn handle_end(&mut self, key: &str, is_whole: bool) {
        self.running -= 1;
        self.is_due |= !self.skipped.is_empty();
        if let Some(stuck) = self.stuck.as_mut().filter(|_| self.lane == Lane::Commits && !is_whole) {
            stuck.insert(key.to_owned());
        }
    }

    fn is_stuck(&self, key: &str) -> bool {
        let table = if self.lane == Lane::Commits { table_folder(key).unwrap_or_default() } else { "" };
        let is_inside = |stuck: &String| stuck.starts_with(table);
        self.stuck.as_ref().is_none_or(|stuck| stuck.range(table.to_owned()..).next().is_some_and(is_inside))
    }

    fn is_cleared(&self, entry: &CopyEntry, has_seen_files: bool) -> bool {
        let Some((clearance, queued)) = self.clearance.as_ref().zip(entry.queued) else { return false };
        // A delete marker must not overtake the version that it hides, which is in another lane.
        let is_in_order = has_seen_files || clearance.files_since.is_none_or(|since| since > queued);
        queued <= clearance.up_to && (self.lane == Lane::Commits || is_in_order)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::replication::{CopyQueueName, Destination, Holds, LaneCount, Replication};
    use plinth_protocol::{BucketId, VersionId};

    const TERMS: Terms = Terms { generation: 0, repeats_keys: true, has_seen_files: true };

    /// Returns a queue whose latest entry has this time, with the times of the first entries of some lanes.
    fn queue(latest: u64, lanes: &[(Lane, u64)]) -> CopyQueue {
        let destination = Destination { target: "south".into(), bucket: "copy".into() };
        let (bucket, account, role, rules, is_checked) = Default::default();
        let of = Replication { bucket, account, role, rules, is_checked };
        let mut queue = CopyQueue::new(CopyQueueName { bucket: BucketId(1), destination }, &of);
        queue.holds = Some(Holds { latest: Some(HybridTime(latest)), ..Holds::default() });
        for &(lane, since) in lanes {
            *queue.lane(lane) = LaneCount { versions: 1, bytes: 1, since: Some(HybridTime(since)) };
        }
        queue
    }

    /// Shows a gate two shards, and returns up to when each held lane is clear.
    fn look(gate: &mut Gate, own: &CopyQueue, other: Option<&CopyQueue>) -> [Option<u64>; 2] {
        let shards = [(GroupId(1), Some(own)), (GroupId(2), other)];
        gate.handle_look(own, other.map(|_| &shards[..]));
        gate.clearances.each_ref().map(|clearance| clearance.as_ref().map(|clearance| clearance.up_to.0))
    }

    fn cleared(lane: Lane, up_to: u64, stuck: &[&str]) -> HeldPass {
        let (shards, stuck_in) = Default::default();
        let files_since = Some(HybridTime(2));
        let clearance = Clearance { look: 1, up_to: HybridTime(up_to), files_since, shards, stuck_in };
        let mut pass = HeldPass::new(lane);
        pass.handle_clearance(clearance, Some(stuck.iter().map(|key| key.to_string()).collect()));
        pass
    }

    /// Reads a whole lane, whose entries were queued at the times 1, 2 and so on. Returns the times of each chain.
    fn take(pass: &mut HeldPass, selection: &mut Selection, keys: &[&str], terms: Terms) -> Vec<Vec<u64>> {
        let entry = |(key, time): (&&str, u64)| {
            let (size_bytes, generation, tries, reason, from) = Default::default();
            let (key, version, queued) = (key.to_string(), VersionId(1), Some(HybridTime(time)));
            CopyEntry { key, version, size_bytes, generation, tries, reason, from, queued }
        };
        assert!(pass.poll_page());
        let page = CopiesPage { entries: keys.iter().zip(1u64..).map(entry).collect(), last: None };
        let times = |chain: Chain| Vec::from_iter(chain.entries.iter().map(|entry| entry.queued.unwrap().0));
        pass.handle_page(page, terms, selection).into_iter().map(times).collect()
    }

    #[test]
    fn a_commit_waits_for_the_earlier_files_of_another_shard_whatever_its_clock_says() {
        for start in [10, 9_000] {
            let (mut gate, own) = (Gate::default(), queue(500, &[(Lane::Commits, 500)]));
            assert_eq!(look(&mut gate, &own, Some(&queue(start - 1, &[]))), [None; 2], "it may have answered first");
            assert_eq!(look(&mut gate, &own, Some(&queue(start, &[(Lane::New, start)]))), [None; 2]);
            assert_eq!(look(&mut gate, &own, None), [None; 2], "a silent shard is not clear");
            let (own, later) = (queue(600, &[(Lane::Commits, 500)]), queue(start + 5, &[(Lane::New, start + 1)]));
            assert_eq!(look(&mut gate, &own, Some(&later)), [Some(500), None], "later files are not awaited");
        }
    }

    #[test]
    fn a_resync_holds_commits_and_commits_hold_delete_markers() {
        let (mut gate, mut own) = (Gate::default(), queue(9, &[(Lane::Commits, 8), (Lane::Trailing, 9)]));
        for _ in 0..3 {
            assert_eq!(look(&mut gate, &own, Some(&queue(70, &[(Lane::Old, 70)]))), [None; 2]);
        }
        own.holds.as_mut().unwrap().is_resyncing = true;
        for _ in 0..3 {
            assert_eq!(look(&mut gate, &own, Some(&queue(70, &[]))), [None; 2]);
        }
        let own = queue(9, &[(Lane::Trailing, 9)]);
        assert_eq!(look(&mut gate, &own, Some(&queue(70, &[(Lane::New, 1), (Lane::Failed, 2)]))), [None, Some(9)]);
        assert!(gate.clearances[1].as_ref().unwrap().stuck_in.is_empty(), "files cost a marker no further call");
    }

    #[test]
    fn the_commits_of_a_folder_form_one_chain_and_a_stuck_file_holds_only_its_table() {
        let keys = ["a/_delta_log/1", "b/_delta_log/1", "ab/_delta_log/1", "a/_delta_log/2", "a/_delta_log/3"];
        let (mut pass, mut selection) = (cleared(Lane::Commits, 4, &["b/day=1/file"]), Selection::default());
        assert_eq!(take(&mut pass, &mut selection, &keys, TERMS), [vec![1, 4], vec![3]]);
        selection.end("a/_delta_log/");
        pass.handle_end("a/_delta_log/", false);
        assert!(take(&mut pass, &mut selection, &keys, TERMS).is_empty(), "a commit that fails holds the next ones");
        let (mut pass, fenced) = (cleared(Lane::Commits, 0, &["b/file"]), Terms { generation: 1, ..TERMS });
        assert_eq!(take(&mut pass, &mut Selection::default(), &keys[1..2], fenced), [[1]]);
    }

    #[test]
    fn a_delete_marker_overtakes_no_file_of_its_key_and_no_stuck_commit() {
        let (keys, mut selection) = (["a", "b", "c"], Selection::default());
        let unseen = Terms { has_seen_files: false, ..TERMS };
        assert_eq!(take(&mut cleared(Lane::Trailing, 3, &[]), &mut Selection::default(), &keys, unseen), [[1]]);
        assert!(take(&mut cleared(Lane::Trailing, 3, &["t/_delta_log/1"]), &mut selection, &keys, TERMS).is_empty());
        assert!(selection.reserve("b"));
        assert_eq!(take(&mut cleared(Lane::Trailing, 3, &[]), &mut selection, &keys, TERMS), [[1], [3]]);
    }
}
