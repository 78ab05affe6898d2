//! An in-memory table of blobs, sorted by key, for finding a blob and computing the Merkle root of all. A blob takes 64
//! bytes in its pack's index and 8 here.
//!
//! The tree is that of RFC 6962 with SHA-256. A leaf is a blob's key and its hash, so packs and nonces don't matter.

use super::pack::{BlobKey, Pack, PackId, Slot};
use plinth_iam::secret::sha256;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Which blobs of which packs: bit `i % 8` of byte `i / 8` stands for slot `i`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Selection(pub BTreeMap<PackId, Vec<u8>>);

impl Selection {
    pub(super) fn add(&mut self, pack: PackId, slot: usize) {
        let bits = self.0.entry(pack).or_default();
        bits.resize(bits.len().max(slot / 8 + 1), 0);
        bits[slot / 8] |= 1 << (slot % 8);
    }

    /// Returns the numbers of the selected slots of a pack.
    pub fn slots<'a>(&'a self, pack: &Pack) -> impl Iterator<Item = usize> + use<'a> {
        let bits = self.0.get(&pack.id).map_or(&[][..], Vec::as_slice);
        (0..pack.slots.len().min(bits.len() * 8)).filter(move |slot| bits[slot / 8] >> (slot % 8) & 1 == 1)
    }

    pub(super) fn unite(&mut self, other: &Selection) {
        for (pack, more) in &other.0 {
            let bits = self.0.entry(*pack).or_default();
            bits.resize(bits.len().max(more.len()), 0);
            bits.iter_mut().zip(more).for_each(|(bits, more)| *bits |= more);
        }
    }
}

pub(super) struct Table {
    /// Oldest first.
    pub packs: Vec<Arc<Pack>>,
    /// A pack and a slot for each key.
    order: Vec<(u32, u32)>,
}

impl Table {
    /// Takes the selected blobs of packs, or all. Of a blob that is there twice it takes the older one.
    pub fn new(mut packs: Vec<Arc<Pack>>, selection: Option<&Selection>) -> Table {
        packs.sort_by_key(|pack| (pack.created_ms, pack.id));
        let mut order = Vec::new();
        for (at, pack) in packs.iter().enumerate() {
            let place = |slot| (at as u32, slot as u32);
            match selection {
                Some(selection) => order.extend(selection.slots(pack).map(place)),
                None => order.extend((0..pack.slots.len()).map(place)),
            }
        }
        let key = |&(pack, slot): &(u32, u32)| &packs[pack as usize].slots[slot as usize].key;
        order.sort_by(|one, other| key(one).cmp(key(other)));
        order.dedup_by(|one, other| key(one) == key(other));
        Table { packs, order }
    }

    fn place(&self, &(pack, slot): &(u32, u32)) -> (&Arc<Pack>, usize) {
        (&self.packs[pack as usize], slot as usize)
    }

    fn slot(&self, &(pack, slot): &(u32, u32)) -> &Slot {
        &self.packs[pack as usize].slots[slot as usize]
    }

    /// Returns a blob's pack, and the number of its slot.
    pub fn find(&self, key: &BlobKey) -> Option<(&Arc<Pack>, usize)> {
        let at = self.order.binary_search_by(|place| self.slot(place).key.cmp(key)).ok()?;
        Some(self.place(&self.order[at]))
    }

    pub(super) fn slots(&self) -> impl ExactSizeIterator<Item = &Slot> {
        self.order.iter().map(|place| self.slot(place))
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&BlobKey) -> bool) {
        let packs = &self.packs;
        self.order.retain(|&(pack, slot)| is_kept(&packs[pack as usize].slots[slot as usize].key));
    }

    pub(super) fn selection(&self) -> Selection {
        let mut selection = Selection::default();
        for (pack, slot) in self.order.iter().map(|place| self.place(place)) {
            selection.add(pack.id, slot);
        }
        selection
    }

    pub(super) fn root(&self) -> [u8; 32] {
        if self.order.is_empty() { sha256(&[]) } else { self.subtree(&self.order) }
    }

    fn subtree(&self, places: &[(u32, u32)]) -> [u8; 32] {
        if let [place] = places {
            let slot = self.slot(place);
            return sha256(&[&[0][..], &slot.key, &slot.hash].concat());
        }
        let (left, right) = places.split_at(places.len().next_power_of_two() / 2);
        sha256(&[&[1][..], &self.subtree(left), &self.subtree(right)].concat())
    }
}
