//! The comparison of a census: judges each stripe and fragment by the disks' fragment lists and the rows of the
//! metadata. It does no I/O.

use plinth_env::{InjectedFault, injected};
use plinth_protocol::cluster::map::{ClusterMap, FragmentPlace, PlacementGroup, State, place_fragment};
use plinth_protocol::meta::StripeHolder;
use plinth_protocol::storage::FragmentPage;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, FragmentId, StripeId};
use std::collections::{BTreeMap, HashMap, HashSet};

/// Where a fragment belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// It is on this disk.
    On(DiskId),
    /// It is missing, and will be written to this disk.
    Lacking(DiskId),
    /// The map does not know its placement group, or is older than its row.
    Unknown,
}

/// Returns a stripe's placement group, unless the map is older than the row: moved fragments would pass for known losses.
fn group_of<'a>(map: &'a ClusterMap, stripe: &StripeRef) -> Option<&'a PlacementGroup> {
    map.pg(stripe.pg).filter(|pg| pg.generation >= stripe.generation)
}

/// Returns where a fragment belongs by its row and the map. Nothing else in a census decides that.
pub(super) fn place_of(map: &ClusterMap, stripe: &StripeRef, index: u8) -> Place {
    let Some(pg) = group_of(map, stripe) else { return Place::Unknown };
    let Some(&disk) = pg.disks.get(stripe.slot(index)) else { return Place::Unknown };
    // Where the slot has moved since, the row may not say yet what that means for the fragment.
    match place_fragment(&pg.moved, stripe, index) {
        _ if stripe.is_missing(index) => Place::Lacking(disk),
        FragmentPlace::Lost => Place::Lacking(disk),
        FragmentPlace::Present => Place::On(disk),
        FragmentPlace::Earlier(earlier) => Place::On(earlier),
    }
}

/// Whether a disk may have a fragment: it has the slot, or had it and is being emptied. Copies are on both for a while.
fn may_be_on(map: &ClusterMap, stripe: &StripeRef, index: u8, disk: DiskId) -> bool {
    if stripe.indexes().all(|own| own != index) {
        return false;
    }
    let Some(pg) = group_of(map, stripe) else { return true };
    let slot = stripe.slot(index);
    let is_earlier = pg.moved.iter().any(|moved| moved.slot as usize == slot && moved.from == Some(disk));
    pg.disks.get(slot) == Some(&disk) || is_earlier
}

/// What is known of a fragment at a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Seen {
    There,
    Absent,
    /// The disk has not answered.
    Unknown,
    /// The disk has been declared lost, and everything on it.
    DeclaredLost,
}

/// How it stands with a stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Whole,
    /// It lacks what its row says that it lacks.
    Degraded,
    /// It may lack more: disks have not answered.
    Unknown,
    /// It lacks fragments that its row says are there.
    Short,
    /// It has fewer fragments than its data can be rebuilt from.
    Lost,
}

/// The fragments of a stripe, as bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Judged {
    pub(super) there: u32,
    pub(super) owed: u32,
    pub(super) missing: u32,
    pub(super) unknown: u32,
    /// How many it takes to read the data.
    pub(super) needed: u32,
}

impl Judged {
    pub(super) fn verdict(&self) -> Verdict {
        match self {
            _ if (self.there | self.unknown).count_ones() < self.needed => Verdict::Lost,
            Judged { missing: 1.., .. } => Verdict::Short,
            Judged { unknown: 1.., .. } => Verdict::Unknown,
            Judged { owed: 1.., .. } => Verdict::Degraded,
            _ => Verdict::Whole,
        }
    }

    /// Whether a second look is needed, because the lists may be older than the row.
    pub(super) fn is_doubtful(&self) -> bool {
        matches!(self.verdict(), Verdict::Short | Verdict::Lost)
    }
}

/// Judges a stripe by what is known of its fragments at the disks where they belong.
pub(super) fn judge(map: &ClusterMap, stripe: &StripeRef, seen: impl Fn(DiskId, FragmentId) -> Seen) -> Judged {
    let mut judged = Judged { needed: u32::from(stripe.data_count()), ..Judged::default() };
    for index in stripe.indexes() {
        let bits = match place_of(map, stripe, index) {
            // A recovery has missed its placement group, so nothing can ever read it.
            _ if map.has_removed(stripe.pg) => &mut judged.missing,
            Place::Lacking(_) => &mut judged.owed,
            Place::Unknown => &mut judged.unknown,
            Place::On(_) if injected(InjectedFault::CensusFromRows) => &mut judged.there,
            Place::On(disk) => match seen(disk, stripe.fragment(index)) {
                Seen::There => &mut judged.there,
                Seen::Absent => &mut judged.missing,
                Seen::Unknown => &mut judged.unknown,
                Seen::DeclaredLost => &mut judged.owed,
            },
        };
        *bits |= 1 << index;
    }
    judged
}

/// What the rows have said so far of a fragment on a disk; a later value outweighs an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    /// No row refers to its stripe.
    Unclaimed,
    /// It belongs on another disk.
    Misplaced,
    /// It waits for its deletion.
    Deleted,
    InPlace,
}

/// A fragment on a disk: 24 bytes, since there are millions of them.
#[derive(Debug, Clone, Copy)]
struct Held {
    /// The stripe's id in halves: whole it would be aligned to 16 bytes.
    stripe: (u64, u64),
    bytes: u32,
    disk: u16,
    index: u8,
    mark: Mark,
}

impl Held {
    fn stripe(&self) -> StripeId {
        StripeId(u128::from(self.stripe.0) << 64 | u128::from(self.stripe.1))
    }

    fn key(&self) -> (StripeId, u8, u16) {
        (self.stripe(), self.index, self.disk)
    }
}

/// A fragment that is not where a row wants it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Leftover {
    pub(super) disk: DiskId,
    pub(super) fragment: FragmentId,
    pub(super) bytes: u32,
    pub(super) mark: Mark,
}

/// The disks of a map, numbered.
struct Disks {
    ids: Vec<DiskId>,
    numbers: HashMap<DiskId, u16>,
    declared_lost: HashSet<DiskId>,
}

/// One batch of a census: all fragments on disks whose stripes are in one range of ids.
pub(super) struct Batch {
    /// The first stripe.
    pub(super) from: StripeId,
    /// The first stripe after it; none where it is the last batch.
    pub(super) to: Option<StripeId>,
    disks: Disks,
    /// The disks, by number, whose lists are not complete.
    silent: Vec<bool>,
    /// In the order of [`Held::key`].
    held: Vec<Held>,
    /// Fragments that some row has claimed.
    pub(super) claimed: u64,
}

impl Batch {
    /// Begins a batch that holds nothing yet.
    pub(super) fn new(map: &ClusterMap, from: StripeId) -> Batch {
        let (lost, ids): (Vec<_>, Vec<_>) =
            map.disks.iter().partition(|disk| matches!(disk.state, State::Failed | State::Retired));
        // Disks beyond the last number have no list: a second look asks them.
        let ids: Vec<DiskId> = ids.iter().map(|disk| disk.disk).take(usize::from(u16::MAX)).collect();
        let numbers = ids.iter().copied().zip(0..).collect();
        let declared_lost = lost.iter().map(|disk| disk.disk).collect();
        let silent = vec![false; ids.len()];
        let disks = Disks { ids, numbers, declared_lost };
        Batch { from, to: Some(from), disks, silent, held: Vec::new(), claimed: 0 }
    }

    /// Returns how many fragments the batch holds.
    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    /// Returns the disks whose lists are complete so far, with their numbers.
    pub(super) fn asked(&self) -> Vec<(u16, DiskId)> {
        let numbered = self.disks.ids.iter().zip(0..).map(|(disk, number)| (number, *disk));
        numbered.filter(|(number, _)| !self.silent[usize::from(*number)]).collect()
    }

    /// Treats a disk as one that has not answered.
    pub(super) fn leave_out(&mut self, disk: DiskId) {
        if let Some(number) = self.disks.numbers.get(&disk) {
            self.silent[usize::from(*number)] = true;
        }
    }

    /// Takes one page of each disk's list, all of them from `to` on: the batch then ends where the first of them ends. A
    /// disk without a page has not answered.
    pub(super) fn extend(&mut self, pages: Vec<(u16, Option<FragmentPage>)>) {
        let last = |page: &FragmentPage| page.fragments.last().filter(|_| page.more).map(|entry| entry.fragment.stripe);
        // The last stripe of a page may have more fragments on the next one.
        let end = pages.iter().filter_map(|(_, page)| last(page.as_ref()?)).min();
        let begin = self.held.len();
        for (disk, page) in pages {
            let Some(page) = page else {
                self.silent[usize::from(disk)] = true;
                continue;
            };
            let inside = page.fragments.iter().take_while(|entry| end.is_none_or(|end| entry.fragment.stripe < end));
            self.held.extend(inside.map(|entry| {
                let FragmentId { stripe, index } = entry.fragment;
                let stripe = ((stripe.0 >> 64) as u64, stripe.0 as u64);
                Held { stripe, bytes: entry.bytes, disk, index, mark: Mark::Unclaimed }
            }));
        }
        self.held[begin..].sort_unstable_by_key(Held::key);
        self.to = end;
    }

    /// Drops what lies at or beyond a stripe, so that the batch ends there at the latest.
    pub(super) fn end_at(&mut self, end: StripeId) {
        if self.to.is_none_or(|to| to > end) {
            self.held.truncate(self.held.partition_point(|held| held.stripe() < end));
            self.to = Some(end);
        }
    }

    /// Returns what the lists say of a fragment. A disk that is new since the batch began has none of them.
    pub(super) fn seen(&self, disk: DiskId, fragment: FragmentId) -> Seen {
        let Some(&number) = self.disks.numbers.get(&disk) else {
            return if self.disks.declared_lost.contains(&disk) { Seen::DeclaredLost } else { Seen::Absent };
        };
        let key = (fragment.stripe, fragment.index, number);
        match self.held.binary_search_by_key(&key, Held::key) {
            Ok(_) => Seen::There,
            Err(_) if self.silent[usize::from(number)] => Seen::Unknown,
            Err(_) => Seen::Absent,
        }
    }

    /// Returns the missing fragments of an unreadable stripe that some disk still lists, each with that disk. A disk that was
    /// declared lost and has returned has such copies.
    pub(super) fn copies_to_salvage(&self, stripe: StripeId, judged: &Judged) -> BTreeMap<u8, DiskId> {
        if judged.there.count_ones() >= judged.needed {
            return BTreeMap::new();
        }
        let begin = self.held.partition_point(|held| held.stripe() < stripe);
        let of_stripe = self.held[begin..].iter().take_while(|held| held.stripe() == stripe);
        let lacking = judged.owed | judged.missing;
        let wanted = of_stripe.filter(|held| lacking.checked_shr(held.index.into()).is_some_and(|it| it & 1 == 1));
        wanted.map(|held| (held.index, self.disks.ids[usize::from(held.disk)])).collect()
    }

    /// Whether nothing is known of some fragment of a stripe although no disk is to blame: the map or the row have changed.
    pub(super) fn is_open(&self, map: &ClusterMap, stripe: &StripeRef, judged: &Judged) -> bool {
        let is_silent =
            |disk: &DiskId| self.disks.numbers.get(disk).is_some_and(|number| self.silent[usize::from(*number)]);
        let unknown = stripe.indexes().filter(|index| judged.unknown >> index & 1 == 1);
        unknown.map(|index| place_of(map, stripe, index)).any(|place| match place {
            Place::On(disk) => !is_silent(&disk),
            Place::Lacking(_) => false,
            Place::Unknown => true,
        })
    }

    /// Notes that a row refers to a stripe: what the disks have of it is no garbage.
    pub(super) fn claim(&mut self, map: &ClusterMap, stripe: &StripeRef, holder: StripeHolder) {
        let begin = self.held.partition_point(|held| held.stripe() < stripe.stripe);
        let of_stripe = self.held[begin..].iter_mut().take_while(|held| held.stripe() == stripe.stripe);
        for held in of_stripe {
            let is_in_place = may_be_on(map, stripe, held.index, self.disks.ids[usize::from(held.disk)]);
            let mark = match (is_in_place, holder) {
                (false, _) => Mark::Misplaced,
                (true, StripeHolder::Deleted) => Mark::Deleted,
                (true, _) => Mark::InPlace,
            };
            self.claimed += u64::from(held.mark == Mark::Unclaimed);
            held.mark = held.mark.max(mark);
        }
    }

    /// Returns whether an object or a part refers to a stripe that is in the lists.
    pub(super) fn is_needed(&self, stripe: StripeId) -> bool {
        let begin = self.held.partition_point(|held| held.stripe() < stripe);
        self.held[begin..].iter().take_while(|held| held.stripe() == stripe).any(|held| held.mark == Mark::InPlace)
    }

    /// Returns how many fragments wait for their deletion.
    pub(super) fn deleted(&self) -> u64 {
        self.held.iter().filter(|held| held.mark == Mark::Deleted).count() as u64
    }

    /// Returns those of the fragments with these positions that no row wants where they are.
    pub(super) fn leftovers(&self, positions: std::ops::Range<usize>) -> Vec<Leftover> {
        let unwanted = |held: &&Held| matches!(held.mark, Mark::Unclaimed | Mark::Misplaced);
        let leftover = |held: &Held| Leftover {
            disk: self.disks.ids[usize::from(held.disk)],
            fragment: FragmentId { stripe: held.stripe(), index: held.index },
            bytes: held.bytes,
            mark: held.mark,
        };
        self.held[positions].iter().filter(unwanted).map(leftover).collect()
    }
}

#[cfg(test)]
mod tests;
