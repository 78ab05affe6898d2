//! A table's commit must not reach the replica before the data files that it names. The files may be queued in other
//! shards, so a commit waits until every shard has sent what was written before it. This file decides when that is, and
//! does no I/O.
//!
//! Each shard has a queue for the bucket and destination, which is divided into lanes. Two lanes are *held*, which
//! means that their entries wait for other keys:
//!
//! | held lane | its entries | what they wait for, in every shard of the bucket |
//! | --- | --- | --- |
//! | `Commits` | commits of tables | earlier files, earlier notes, a running resync, and deferred or failed files of the same table |
//! | `Trailing` | delete markers, the catalog | earlier commits, including deferred or failed ones, and for a standby site a running resync. There, markers also wait for an earlier catalog (`purges.rs`) |
//!
//! A *note* asks for a key to be compared with the standby site, for example after an undelete. These waits can't
//! deadlock. Files wait for neither lane. A note may depend on a commit that waits for that very note, so
//! `site/checks.rs` moves such a note to a lane for which nothing waits.
//!
//! Each shard has its own clock, so "earlier" can't be decided by comparing the times of different shards. A barrier
//! decides it from the polls of the queues that every gateway makes anyway:
//!
//! 1. One poll fixes the held entries that the barrier covers: those that are in the queue at that moment.
//! 2. The next poll records the time of the latest entry in each shard. Everything that was written before the covered
//!    entries is already queued by then, so its time is at most the recorded time of its shard.
//! 3. The barrier is passed once no shard has an awaited entry up to its recorded time.
//!
//! [`Gate`] keeps the barriers, and issues a [`Clearance`] when one is passed. [`HeldPass`] then chooses the entries to
//! send.

use super::selection::{Chain, SKIPPED_KEYS_MAX, Selection, order_key};
use bytes::Bytes;
use plinth_protocol::replication::{CATALOG_KEY, CopiesPage, CopyEntry, CopyQueue, Lane, table_folder};
use plinth_protocol::{GroupId, HybridTime};
use std::collections::{BTreeMap, BTreeSet};

/// The lanes whose entries wait for other keys.
pub(super) const HELD_LANES: [Lane; 2] = [Lane::Commits, Lane::Trailing];
/// Most chains of one held lane that are in flight before reading pauses. A chain is a list of entries that are sent in
/// order.
const CHAINS_AT_A_TIME: usize = 128;

/// A shard of the bucket, and its queue for the same destination if it has one.
pub(super) type ShardQueue<'a> = (GroupId, Option<&'a CopyQueue>);

/// Returns whether a queue may have *stuck* entries, deferred or failed ones, for which the given held lane must wait.
pub(super) fn may_hold(queue: &CopyQueue, lane: Lane) -> bool {
    let has_stuck = queue.deferred().versions > 0 || queue.failed.versions > 0;
    has_stuck && (lane == Lane::Commits || queue.holds().has_commits)
}

/// Returns whether a held lane must wait for a running resync. Commits wait for the files that it has yet to queue. For the other
/// site of a pair, trailing entries wait for such commits too.
fn awaits_resync(queue: &CopyQueue, lane: Lane) -> bool {
    queue.holds().is_resyncing && (lane == Lane::Commits || queue.name.destination.is_site())
}

/// Permission to send the entries up to `up_to`: everything that they depend on was sent, deferred or failed. The
/// sender must still check the deferred and failed entries.
#[derive(Clone)]
pub(super) struct Clearance {
    /// The number of the poll that issued the clearance. It distinguishes a new clearance from the previous one.
    poll: u64,
    /// The clearance covers the entries that were queued up to this time, by the clock of their own shard.
    pub up_to: HybridTime,
    /// When the oldest unsent file of the same shard was queued. Files that a resync or a retry has queued may be of
    /// any age, so the time is 0 while there are any.
    files_since: Option<HybridTime>,
    /// The shards of the bucket.
    pub shards: Vec<GroupId>,
    /// The shards whose stuck entries the sender must still read. Each comes with the time when a resync or a retry
    /// last requeued entries there, so that the sender notices if that happens again while it reads.
    pub stuck_in: Vec<(GroupId, Option<HybridTime>)>,
}

/// A wait for everything that was written before the held entries up to `up_to`.
struct Barrier {
    up_to: HybridTime,
    /// For each shard, the time of its latest entry when the barrier first saw it. Later entries are not awaited.
    cutoffs: BTreeMap<GroupId, HybridTime>,
}

impl Barrier {
    /// Records the cutoff of each shard that has none yet. Returns whether no shard has an awaited entry up to its
    /// cutoff.
    fn is_passed(&mut self, lane: Lane, shards: &[ShardQueue<'_>]) -> bool {
        let mut is_passed = true;
        for &(group, queue) in shards {
            let Some(queue) = queue else { continue };
            // A queue from before feature level 19 reports no latest time. It gets no cutoff, so all its entries are
            // awaited.
            let cutoff = queue.holds().latest.map(|latest| *self.cutoffs.entry(group).or_insert(latest));
            let awaited = if lane == Lane::Commits { queue.new } else { queue.holds().commits };
            let is_after_cutoff = |since| cutoff.is_some_and(|cutoff| since > cutoff);
            is_passed &= awaited.since.is_none_or(is_after_cutoff);
            // A commit may name a file that was undeleted. A standby site learns of an undelete through a note, so
            // commits wait for earlier notes too.
            is_passed &= lane != Lane::Commits || queue.count(Lane::Unchecked).since.is_none_or(is_after_cutoff);
            // A resync or a retry queues old files with new times, so commits wait for all such files, whatever their
            // times.
            is_passed &= lane != Lane::Commits || queue.old.versions == 0;
        }
        is_passed
    }
}

/// Decides when the held lanes of one shard's queue may be sent. It has one barrier for each of [`HELD_LANES`].
#[derive(Default)]
pub(super) struct Gate {
    /// How many polls the gate has seen.
    polls: u64,
    barriers: [Option<Barrier>; 2],
    /// When the queue got its latest entry.
    pub latest: Option<HybridTime>,
    /// The last clearance of each of [`HELD_LANES`].
    pub clearances: [Option<Clearance>; 2],
}

impl Gate {
    /// Advances the barriers with the result of a poll, which must have begun after the previous poll ended. `own` is
    /// the gate's queue. `shards` is `None` unless every shard of the bucket has responded.
    pub fn handle_queue_states(&mut self, own: &CopyQueue, shards: Option<&[ShardQueue<'_>]>) {
        self.polls += 1;
        self.latest = own.holds().latest;
        for (at, lane) in HELD_LANES.into_iter().enumerate() {
            let needs_barrier = own.count(lane).versions > 0 && !awaits_resync(own, lane);
            let Some(up_to) = self.latest.filter(|_| needs_barrier) else {
                self.barriers[at] = None;
                self.clearances[at] = None;
                continue;
            };

            // A new barrier waits for the next poll, because in this poll another shard may have responded before the gate's own
            // shard. A bucket with only one shard needs no second poll, because one response shows its whole state.
            let is_only_shard = shards.is_some_and(|shards| shards.len() == 1);
            let is_new_barrier = self.barriers[at].is_none();
            let barrier = self.barriers[at].get_or_insert_with(|| Barrier { up_to, cutoffs: BTreeMap::new() });
            let Some(shards) = shards.filter(|_| is_only_shard || !is_new_barrier) else { continue };
            if !barrier.is_passed(lane, shards) {
                continue;
            }

            // The barrier is passed, so issue a clearance for the entries that it covers.
            let stuck_in = shards.iter().filter_map(|&(group, queue)| {
                queue.filter(|queue| may_hold(queue, lane)).map(|queue| (group, queue.holds().requeued))
            });
            self.clearances[at] = Some(Clearance {
                poll: self.polls,
                up_to: barrier.up_to,
                files_since: if own.old.versions > 0 { Some(HybridTime(0)) } else { own.new.since },
                shards: shards.iter().map(|(group, _)| *group).collect(),
                stuck_in: stuck_in.collect(),
            });

            // This poll also serves as the first poll of the next barrier.
            self.barriers[at] = (!is_only_shard).then(|| Barrier { up_to, cutoffs: BTreeMap::new() });
        }
    }
}

/// What a sender knows when it has read a page of a held lane.
#[derive(Clone, Copy)]
pub(super) struct PageContext {
    /// The destination's generation. Entries of an earlier generation need not wait, because the destination refuses
    /// them anyway.
    pub generation: u64,
    /// Whether a chain may have several versions of one key.
    pub repeats_keys: bool,
    /// Whether the [`Selection`] has just read all queued files, and so knows the keys that have an unsent version.
    pub has_seen_files: bool,
    /// The delete markers that were queued up to this time wait for no version of the catalog.
    pub after_catalog: Option<HybridTime>,
}

/// Reads one held lane page by page, and chooses the entries that may be sent.
///
/// A pass begins at the start of the lane. Another pass is due when a new clearance arrives, or when a chain ends after
/// the pass has skipped entries.
pub(super) struct HeldPass {
    pub lane: Lane,
    clearance: Option<Clearance>,
    /// The keys of the stuck entries that this lane must wait for. `None` means that they are unknown, so every entry
    /// waits.
    stuck: Option<BTreeSet<String>>,
    /// The keys, or folders of commits, of which this pass has skipped an entry. Their later entries are skipped too,
    /// to keep the order.
    skipped: BTreeSet<String>,
    /// The position in the lane after which the next page begins.
    pub after: Option<Bytes>,
    /// A pass has begun, and has more pages to read.
    pub is_reading: bool,
    /// Another pass begins as soon as none is reading.
    is_due: bool,
    /// The number of chains in flight.
    running: usize,
}

impl HeldPass {
    /// Makes a pass through a held lane. It sends nothing until it has a clearance.
    pub fn new(lane: Lane) -> Self {
        HeldPass {
            lane,
            clearance: None,
            stuck: None,
            skipped: BTreeSet::new(),
            after: None,
            is_reading: false,
            is_due: false,
            running: 0,
        }
    }

    /// Returns whether to pass this clearance to `handle_clearance`: it is new, and no pass is reading.
    pub fn wants(&self, clearance: &Clearance) -> bool {
        !self.is_reading && self.clearance.as_ref().is_none_or(|own| own.poll != clearance.poll)
    }

    /// Stores a clearance, with the keys of the stuck entries. The caller must have read those keys after the clearance
    /// was issued.
    pub fn handle_clearance(&mut self, clearance: Clearance, stuck: Option<BTreeSet<String>>) {
        self.clearance = Some(clearance);
        self.stuck = stuck;
        self.is_due = true;
    }

    /// Begins a pass if one is due. Returns whether the caller should now read the page at `after`.
    pub fn poll_page(&mut self) -> bool {
        if self.is_due && !self.is_reading {
            self.skipped = BTreeSet::new();
            self.after = None;
            self.is_reading = true;
            self.is_due = false;
        }
        self.is_reading && self.running < CHAINS_AT_A_TIME
    }

    /// Makes chains of the entries that may be sent.
    pub fn handle_page(&mut self, page: CopiesPage, context: PageContext, selection: &mut Selection) -> Vec<Chain> {
        self.is_reading = page.last.is_some();
        self.after = page.last;
        let mut chains = Vec::<Chain>::new();
        // For each key, or folder of commits, the index of its chain in `chains`.
        let mut chain_of = BTreeMap::<String, usize>::new();
        for entry in page.entries {
            // Find out whether the entry must wait, either for a stuck entry or for a later clearance.
            let key = order_key(self.lane, &entry.key).to_owned();
            let is_fenced = entry.generation < context.generation;
            let is_stuck = !is_fenced && self.is_stuck(&entry.key);
            let lacks_clearance = !is_fenced && !self.is_cleared(&entry, context.has_seen_files);
            if self.lane == Lane::Trailing && (is_stuck || lacks_clearance) {
                // This lane is in the order of queueing, so all later entries must wait too.
                self.is_reading = false;
                break;
            }
            // The catalog that a marker waits for may stand further back in this lane.
            if self.lane == Lane::Trailing
                && !is_fenced
                && entry.key != CATALOG_KEY
                && entry.queued > context.after_catalog
            {
                continue;
            }

            // Append the entry to its key's chain, or start a chain if no other entry of the key is in flight.
            let fits = |chain: &Chain| context.repeats_keys || chain.entries.iter().all(|other| other.key != entry.key);
            let index = chain_of.get(&key).copied().filter(|index| fits(&chains[*index]));
            if is_stuck || self.skipped.contains(&key) {
                continue;
            }
            if lacks_clearance {
                self.skipped.insert(key);
            } else if let Some(index) = index {
                chains[index].entries.push(entry);
            } else if selection.reserve(&key) {
                chain_of.insert(key, chains.len());
                chains.push(Chain { lane: self.lane, entries: vec![entry] });
            } else {
                self.skipped.insert(key);
            }
        }
        self.is_reading &= self.skipped.len() < SKIPPED_KEYS_MAX;
        self.running += chains.len();
        chains
    }

    /// Records that a chain has ended and its results are reported. `is_whole` says that no entry needs a retry and
    /// that every commit has reached the destination. A chain of commits that is not whole counts as stuck, and the
    /// later commits of its table wait.
    pub fn handle_end(&mut self, key: &str, is_whole: bool) {
        self.running -= 1;
        self.is_due |= !self.skipped.is_empty();
        if let Some(stuck) = self.stuck.as_mut().filter(|_| self.lane == Lane::Commits && !is_whole) {
            stuck.insert(key.to_owned());
        }
    }

    /// Returns whether a key must wait for a stuck entry. A commit waits only for those inside its table's folder, and
    /// a trailing entry waits for all.
    fn is_stuck(&self, key: &str) -> bool {
        let table = if self.lane == Lane::Commits { table_folder(key).unwrap_or_default() } else { "" };
        let is_inside = |stuck: &String| stuck.starts_with(table);
        self.stuck.as_ref().is_none_or(|stuck| stuck.range(table.to_owned()..).next().is_some_and(is_inside))
    }

    /// Returns whether the current clearance allows an entry to be sent.
    fn is_cleared(&self, entry: &CopyEntry, has_seen_files: bool) -> bool {
        let Some((clearance, queued)) = self.clearance.as_ref().zip(entry.queued) else { return false };
        // A delete marker must not overtake the version that it hides, which is in another lane. If the selection has
        // seen all files, it keeps the order of each key. Otherwise the marker must be older than every unsent file of
        // its shard.
        let is_in_order = has_seen_files || clearance.files_since.is_none_or(|since| since > queued);
        queued <= clearance.up_to && (self.lane == Lane::Commits || is_in_order)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::replication::{CopyQueueName, Destination, Holds, LaneCount, Replication};
    use plinth_protocol::{BucketId, VersionId};

    const CONTEXT: PageContext =
        PageContext { generation: 0, repeats_keys: true, has_seen_files: true, after_catalog: Some(HybridTime(9)) };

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
    fn poll(gate: &mut Gate, own: &CopyQueue, other: Option<&CopyQueue>) -> [Option<u64>; 2] {
        let shards = [(GroupId(1), Some(own)), (GroupId(2), other)];
        gate.handle_queue_states(own, other.map(|_| &shards[..]));
        gate.clearances.each_ref().map(|clearance| clearance.as_ref().map(|clearance| clearance.up_to.0))
    }

    fn cleared(lane: Lane, up_to: u64, stuck: &[&str]) -> HeldPass {
        let (shards, stuck_in) = Default::default();
        let files_since = Some(HybridTime(2));
        let clearance = Clearance { poll: 1, up_to: HybridTime(up_to), files_since, shards, stuck_in };
        let mut pass = HeldPass::new(lane);
        pass.handle_clearance(clearance, Some(stuck.iter().map(|key| key.to_string()).collect()));
        pass
    }

    /// Reads a whole lane, whose entries were queued at the times 1, 2 and so on. Returns the times of each chain.
    fn take(pass: &mut HeldPass, selection: &mut Selection, keys: &[&str], context: PageContext) -> Vec<Vec<u64>> {
        let entry = |(key, time): (&&str, u64)| {
            let (size_bytes, generation, tries, reason, from) = Default::default();
            let (key, version, queued) = (key.to_string(), VersionId(1), Some(HybridTime(time)));
            CopyEntry { key, version, size_bytes, generation, tries, reason, from, queued }
        };
        assert!(pass.poll_page());
        let page = CopiesPage { entries: keys.iter().zip(1u64..).map(entry).collect(), last: None };
        let times = |chain: Chain| Vec::from_iter(chain.entries.iter().map(|entry| entry.queued.unwrap().0));
        pass.handle_page(page, context, selection).into_iter().map(times).collect()
    }

    #[test]
    fn a_commit_waits_for_the_earlier_files_of_another_shard_whatever_its_clock_says() {
        for start in [10, 9_000] {
            let (mut gate, own) = (Gate::default(), queue(500, &[(Lane::Commits, 500)]));
            assert_eq!(poll(&mut gate, &own, Some(&queue(start - 1, &[]))), [None; 2], "it may have answered first");
            assert_eq!(poll(&mut gate, &own, Some(&queue(start, &[(Lane::New, start)]))), [None; 2]);
            assert_eq!(poll(&mut gate, &own, None), [None; 2], "a silent shard is not clear");
            let (own, later) = (queue(600, &[(Lane::Commits, 500)]), queue(start + 5, &[(Lane::New, start + 1)]));
            assert_eq!(poll(&mut gate, &own, Some(&later)), [Some(500), None], "later files are not awaited");
        }
    }

    #[test]
    fn a_resync_holds_commits_and_commits_hold_delete_markers() {
        let (mut gate, mut own) = (Gate::default(), queue(9, &[(Lane::Commits, 8), (Lane::Trailing, 9)]));
        for _ in 0..3 {
            assert_eq!(poll(&mut gate, &own, Some(&queue(70, &[(Lane::Old, 70)]))), [None; 2]);
        }
        own.holds.as_mut().unwrap().is_resyncing = true;
        for _ in 0..3 {
            assert_eq!(poll(&mut gate, &own, Some(&queue(70, &[]))), [None; 2]);
        }
        let own = queue(9, &[(Lane::Trailing, 9)]);
        assert_eq!(poll(&mut gate, &own, Some(&queue(70, &[(Lane::New, 1), (Lane::Failed, 2)]))), [None, Some(9)]);
        assert!(gate.clearances[1].as_ref().unwrap().stuck_in.is_empty(), "files cost a marker no further call");
    }

    #[test]
    fn a_resync_holds_delete_markers_only_for_a_site() {
        for (target, cleared) in [("_site-south", None), ("south", Some(9))] {
            let (mut gate, mut own) = (Gate::default(), queue(9, &[(Lane::Trailing, 9)]));
            own.name.destination.target = target.into();
            own.holds = Some(Holds { is_resyncing: true, ..own.holds() });
            poll(&mut gate, &own, Some(&queue(70, &[])));
            assert_eq!(poll(&mut gate, &own, Some(&queue(70, &[]))), [None, cleared]);
        }
    }

    #[test]
    fn the_commits_of_a_folder_form_one_chain_and_a_stuck_file_holds_only_its_table() {
        let keys = ["a/_delta_log/1", "b/_delta_log/1", "ab/_delta_log/1", "a/_delta_log/2", "a/_delta_log/3"];
        let (mut pass, mut selection) = (cleared(Lane::Commits, 4, &["b/day=1/file"]), Selection::default());
        assert_eq!(take(&mut pass, &mut selection, &keys, CONTEXT), [vec![1, 4], vec![3]]);
        selection.end("a/_delta_log/");
        pass.handle_end("a/_delta_log/", false);
        assert!(take(&mut pass, &mut selection, &keys, CONTEXT).is_empty(), "a commit that fails holds the next ones");
        let (mut pass, fenced) = (cleared(Lane::Commits, 0, &["b/file"]), PageContext { generation: 1, ..CONTEXT });
        assert_eq!(take(&mut pass, &mut Selection::default(), &keys[1..2], fenced), [[1]]);
    }

    #[test]
    fn the_catalog_passes_the_delete_markers_that_wait_for_it() {
        let context = PageContext { after_catalog: Some(HybridTime(1)), ..CONTEXT };
        let keys = ["a", "b", CATALOG_KEY, "c"];
        assert_eq!(take(&mut cleared(Lane::Trailing, 4, &[]), &mut Selection::default(), &keys, context), [[1], [3]]);
    }

    #[test]
    fn a_delete_marker_overtakes_no_file_of_its_key_and_no_stuck_commit() {
        let (keys, mut selection) = (["a", "b", "c"], Selection::default());
        let unseen = PageContext { has_seen_files: false, ..CONTEXT };
        assert_eq!(take(&mut cleared(Lane::Trailing, 3, &[]), &mut Selection::default(), &keys, unseen), [[1]]);
        assert!(take(&mut cleared(Lane::Trailing, 3, &["t/_delta_log/1"]), &mut selection, &keys, CONTEXT).is_empty());
        assert!(selection.reserve("b"));
        assert_eq!(take(&mut cleared(Lane::Trailing, 3, &[]), &mut selection, &keys, CONTEXT), [[1], [3]]);
    }
}
