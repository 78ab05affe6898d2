//! The table of dead records: records of deleted, moved or replaced fragments that are still on the disk.
//!
//! A record that the index no longer points at exists until its segment is released. Start-up would find it again, so
//! it must also find the newer record of the same fragment, or the tombstone, that made it dead. For each (fragment,
//! segment) with a dead record, this table says whether a tombstone covers the record, and in which segment that
//! tombstone is. A fragment's tombstone can go once the last segment with a dead record of the fragment has been
//! released.

use plinth_wire::{FragmentId, StripeId};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    stripe: [u64; 2],
    index: u8,
    segment: u32,
}

impl Key {
    fn new(fragment: FragmentId, segment: u32) -> Self {
        let stripe = [(fragment.stripe.0 >> 64) as u64, fragment.stripe.0 as u64];
        Key { stripe, index: fragment.index, segment }
    }

    fn fragment(self) -> FragmentId {
        let [high, low] = self.stripe.map(u128::from);
        FragmentId { stripe: StripeId(high << 64 | low), index: self.index }
    }
}

/// A fragment's id without padding: a full disk lists millions.
#[derive(Clone, Copy)]
struct Packed([u8; 16], u8);

impl Packed {
    fn new(fragment: FragmentId) -> Self {
        Packed(fragment.stripe.0.to_le_bytes(), fragment.index)
    }

    fn fragment(self) -> FragmentId {
        FragmentId { stripe: StripeId(u128::from_le_bytes(self.0)), index: self.1 }
    }
}

/// The tombstones in one segment.
#[derive(Default)]
struct Tombstones {
    /// Entries that need them.
    needed: u32,
    /// The fragments of those entries, among others that have needed one.
    fragments: Vec<Packed>,
}

/// A dead record: its fragment, its segment, and the segment of the tombstone where one is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadRecord {
    /// The fragment.
    pub fragment: FragmentId,
    /// The segment in which the dead record lies.
    pub segment: u32,
    /// The segment of the tombstone; none where a newer record of the fragment lives.
    pub tombstone: Option<u32>,
}

/// The dead records of one disk.
#[derive(Default)]
pub struct DeadRecords {
    records: BTreeMap<Key, Option<u32>>,
    /// The entries by their segment, and by that of their tombstone, so that no segment costs a walk over all.
    by_segment: BTreeMap<u32, Vec<Packed>>,
    tombstones: BTreeMap<u32, Tombstones>,
}

impl DeadRecords {
    /// Returns how many (fragment, segment) pairs have dead records.
    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.records.len()
    }

    /// Returns how many entries need a tombstone that lies in this segment.
    pub fn tombstones_in(&self, segment: u32) -> u32 {
        self.tombstones.get(&segment).map_or(0, |tombstones| tombstones.needed)
    }

    /// Returns whether a needed tombstone holds the fragment down.
    pub fn is_tombstoned(&self, fragment: FragmentId) -> bool {
        self.of(fragment).any(|(_, tombstone)| tombstone.is_some())
    }

    fn of(&self, fragment: FragmentId) -> impl Iterator<Item = (Key, Option<u32>)> + '_ {
        let range = Key::new(fragment, 0)..=Key::new(fragment, u32::MAX);
        self.records.range(range).map(|(&key, &tombstone)| (key, tombstone))
    }

    /// Notes a record that a newer one of the same fragment has superseded.
    pub fn supersede(&mut self, fragment: FragmentId, segment: u32) {
        self.records.entry(Key::new(fragment, segment)).or_insert_with(|| {
            self.by_segment.entry(segment).or_default().push(Packed::new(fragment));
            None
        });
    }

    /// Notes that a newer record of the fragment lives: no tombstone is needed for the older ones.
    pub fn revive(&mut self, fragment: FragmentId) {
        self.point(fragment, None);
    }

    /// Notes a durable tombstone of the fragment in segment `tombstone`, newer than all its records.
    pub fn bury(&mut self, fragment: FragmentId, tombstone: u32) {
        self.point(fragment, Some(tombstone));
    }

    fn point(&mut self, fragment: FragmentId, tombstone: Option<u32>) {
        let range = Key::new(fragment, 0)..=Key::new(fragment, u32::MAX);
        for (_, place) in self.records.range_mut(range) {
            forget(&mut self.tombstones, std::mem::replace(place, tombstone));
            need(&mut self.tombstones, fragment, tombstone);
        }
    }

    /// Forgets the dead records of a segment, which has been released durably. Tombstones that no
    /// other dead record needs are needless from now on.
    pub fn release(&mut self, segment: u32) {
        for packed in self.by_segment.remove(&segment).into_iter().flatten() {
            forget(&mut self.tombstones, self.records.remove(&Key::new(packed.fragment(), segment)).flatten());
        }
    }

    /// Returns the fragments whose needed tombstones lie in this segment, each once, in id order.
    pub fn buried_in(&self, segment: u32) -> Vec<FragmentId> {
        let known = self.tombstones.get(&segment).into_iter().flat_map(|it| &it.fragments).map(|it| it.fragment());
        let is_needed = |fragment: &FragmentId| self.of(*fragment).any(|(_, tombstone)| tombstone == Some(segment));
        let mut fragments: Vec<FragmentId> = known.filter(is_needed).collect();
        fragments.sort_unstable();
        fragments.dedup();
        fragments
    }

    /// Forgets that the tombstones in a segment are needed: an injected fault.
    pub fn drop_tombstones(&mut self, segment: u32) {
        self.records.values_mut().filter(|place| **place == Some(segment)).for_each(|place| *place = None);
        self.tombstones.remove(&segment);
    }

    /// Walks over all entries in (fragment, segment) order.
    pub fn iter(&self) -> impl Iterator<Item = DeadRecord> + '_ {
        self.records.iter().map(|(key, &tombstone)| DeadRecord {
            fragment: key.fragment(),
            segment: key.segment,
            tombstone,
        })
    }

    /// Puts an entry of a checkpoint back.
    pub fn restore(&mut self, record: DeadRecord) {
        self.supersede(record.fragment, record.segment);
        let old = self.records.insert(Key::new(record.fragment, record.segment), record.tombstone);
        forget(&mut self.tombstones, old.flatten());
        need(&mut self.tombstones, record.fragment, record.tombstone);
    }
}

fn need(tombstones: &mut BTreeMap<u32, Tombstones>, fragment: FragmentId, segment: Option<u32>) {
    if let Some(tombstones) = segment.map(|segment| tombstones.entry(segment).or_default()) {
        tombstones.needed += 1;
        tombstones.fragments.push(Packed::new(fragment));
    }
}

fn forget(tombstones: &mut BTreeMap<u32, Tombstones>, segment: Option<u32>) {
    let Some(segment) = segment else { return };
    let count = &mut tombstones.get_mut(&segment).expect("every entry with a tombstone is counted").needed;
    *count -= 1;
    if *count == 0 {
        tombstones.remove(&segment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragment(number: u128) -> FragmentId {
        FragmentId { stripe: StripeId(number << 60), index: 2 }
    }

    #[test]
    fn tombstone_outlives_every_older_record() {
        let mut dead = DeadRecords::default();
        dead.supersede(fragment(1), 3);
        dead.supersede(fragment(1), 5);
        dead.supersede(fragment(2), 5);
        assert!(!dead.is_tombstoned(fragment(1)));
        dead.bury(fragment(1), 9);
        assert_eq!((dead.is_tombstoned(fragment(1)), dead.tombstones_in(9)), (true, 2));
        dead.release(3);
        assert!(dead.is_tombstoned(fragment(1)), "segment 5 still holds a record");
        assert_eq!(dead.buried_in(9), [fragment(1)]);
        dead.release(5);
        assert!(!dead.is_tombstoned(fragment(1)));
        assert_eq!((dead.count(), dead.tombstones_in(9)), (0, 0));
    }

    #[test]
    fn moved_tombstone_is_counted_where_it_lies() {
        let mut dead = DeadRecords::default();
        dead.supersede(fragment(1), 3);
        dead.bury(fragment(1), 9);
        dead.bury(fragment(1), 12);
        assert_eq!((dead.tombstones_in(9), dead.tombstones_in(12)), (0, 1));
        dead.revive(fragment(1));
        assert_eq!((dead.tombstones_in(12), dead.is_tombstoned(fragment(1)), dead.count()), (0, false, 1));
    }

    #[test]
    fn entries_survive_a_round_trip() {
        let mut dead = DeadRecords::default();
        dead.supersede(fragment(1), 3);
        dead.supersede(fragment(4), 3);
        dead.bury(fragment(4), 8);
        let mut copy = DeadRecords::default();
        dead.iter().for_each(|record| copy.restore(record));
        assert!(copy.iter().eq(dead.iter()));
        assert_eq!(copy.tombstones_in(8), 1);
    }
}
