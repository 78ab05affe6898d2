//! A table of blobs, sorted by key, for finding a blob and computing the Merkle root of all. It is made by a merge sort, and
//! kept in a [`Spill`], so its memory does not grow with the blobs.
//!
//! The tree is that of RFC 6962 with SHA-256. A leaf is a blob's key and its hash, so packs and nonces don't matter.

use super::error::Result;
use super::pack::{BlobKey, KEY_BYTES, Pack, PackId, RECORD_BYTES, Record, Slot};
use super::spill::Spill;
use plinth_iam::secret::sha256;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// Records that are sorted in memory at a time, beside those of one pack. All three are small in unit tests.
const RUN_RECORDS: usize = if cfg!(test) { 20 } else { 128 << 10 };
/// Records that are read or written at a time.
const BLOCK_RECORDS: u64 = if cfg!(test) { 3 } else { 64 };
/// Most keys that stay in memory to shorten a search.
const FENCES_MAX: u64 = if cfg!(test) { 4 } else { 64 << 10 };

/// Which blobs of which packs: bit `i % 8` of byte `i / 8` stands for slot `i`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Selection(pub BTreeMap<PackId, Vec<u8>>);

impl Selection {
    pub(super) fn add(&mut self, pack: PackId, slot: &Slot) {
        let (bits, slot) = (self.0.entry(pack).or_default(), slot.number as usize);
        bits.resize(bits.len().max(slot / 8 + 1), 0);
        bits[slot / 8] |= 1 << (slot % 8);
    }

    /// Returns the selected slots of a pack.
    pub fn slots(&self, pack: &Pack) -> Result<Vec<Slot>> {
        let Some(bits) = self.0.get(&pack.id) else { return Ok(Vec::new()) };
        let mut slots = pack.slots()?;
        slots.retain(|slot| bits.get(slot.number as usize / 8).is_some_and(|byte| byte >> (slot.number % 8) & 1 == 1));
        Ok(slots)
    }

    pub(super) fn unite(&mut self, other: &Selection) {
        for (pack, more) in &other.0 {
            let bits = self.0.entry(*pack).or_default();
            bits.resize(bits.len().max(more.len()), 0);
            bits.iter_mut().zip(more).for_each(|(bits, more)| *bits |= more);
        }
    }
}

/// Reads the records at some positions of a spill, one after the other.
struct Records<'a> {
    spill: &'a Spill,
    left: Range<u64>,
    block: std::vec::IntoIter<Record>,
}

impl<'a> Records<'a> {
    fn new(spill: &'a Spill, positions: Range<u64>) -> Self {
        Records { spill, left: positions, block: Vec::new().into_iter() }
    }

    fn next(&mut self) -> Result<Option<Record>> {
        if self.block.len() == 0 && !self.left.is_empty() {
            let end = self.left.end.min(self.left.start + BLOCK_RECORDS);
            self.block = read(self.spill, self.left.start..end)?.into_iter();
            self.left.start = end;
        }
        Ok(self.block.next())
    }
}

fn read(spill: &Spill, positions: Range<u64>) -> Result<Vec<Record>> {
    let count = (positions.end - positions.start) as usize;
    Ok(spill.read(positions.start * RECORD_BYTES as u64, count * RECORD_BYTES)?.as_chunks().0.to_vec())
}

/// Writes the selected blobs of packs in sorted runs, and returns the positions of each.
fn write_runs(packs: &[Arc<Pack>], selection: Option<&Selection>, spill: &mut Spill) -> Result<Vec<Range<u64>>> {
    let (mut runs, mut run) = (Vec::new(), Vec::new());
    for (at, pack) in packs.iter().enumerate() {
        let slots = selection.map_or_else(|| pack.slots(), |selection| selection.slots(pack))?;
        run.extend(slots.iter().map(|slot| slot.record(at as u32)));
        if run.len() >= RUN_RECORDS || at + 1 == packs.len() {
            run.sort_unstable();
            let start = spill.append(run.as_flattened())? / RECORD_BYTES as u64;
            runs.push(start..start + run.len() as u64);
            run.clear();
        }
    }
    Ok(runs)
}

/// A blob of a table.
pub(super) struct Found<'a> {
    pub pack: &'a Arc<Pack>,
    pub slot: Slot,
    /// Its place in the order of the keys.
    pub position: u64,
}

pub(super) struct Table {
    /// Oldest first.
    pub packs: Vec<Arc<Pack>>,
    /// How many blobs it has, and their bytes before compression.
    pub count: u64,
    pub plain_bytes: u64,
    records: Spill,
    /// The key of every `step`th record.
    fences: Vec<BlobKey>,
    step: u64,
}

impl Table {
    /// Takes the selected blobs of packs, or all. Of a blob that is there twice it takes the older one.
    pub fn new(packs: Vec<Arc<Pack>>, selection: Option<&Selection>, folder: &Path) -> Result<Table> {
        Table::filtered(packs, selection, folder, |_| Ok(true))
    }

    /// As [`Table::new`], with those blobs that are kept. It asks for each once, in the order of the keys.
    pub fn filtered(
        mut packs: Vec<Arc<Pack>>,
        selection: Option<&Selection>,
        folder: &Path,
        mut is_kept: impl FnMut(&BlobKey) -> Result<bool>,
    ) -> Result<Table> {
        packs.sort_by_key(|pack| (pack.created_ms, pack.id));
        let mut spill = Spill::new(folder);
        let runs = write_runs(&packs, selection, &mut spill)?;
        let step = runs.last().map_or(0, |last| last.end).div_ceil(FENCES_MAX).max(BLOCK_RECORDS);
        let mut table =
            Table { packs, count: 0, plain_bytes: 0, records: Spill::new(folder), fences: Vec::new(), step };
        let mut runs: Vec<Records<'_>> = runs.into_iter().map(|run| Records::new(&spill, run)).collect();
        let (mut heads, mut block, mut last) = (BinaryHeap::new(), Vec::new(), None);
        for (number, run) in runs.iter_mut().enumerate() {
            heads.extend(run.next()?.map(|record| Reverse((record, number))));
        }
        while let Some(Reverse((record, number))) = heads.pop() {
            heads.extend(runs[number].next()?.map(|record| Reverse((record, number))));
            let (_, slot) = Slot::of_record(&record, &spill)?;
            if last.replace(slot.key) != Some(slot.key) && is_kept(&slot.key)? {
                table.fences.extend(table.count.is_multiple_of(step).then_some(slot.key));
                (table.count, table.plain_bytes) = (table.count + 1, table.plain_bytes + u64::from(slot.plain_bytes));
                block.push(record);
            }
            if block.len() as u64 == BLOCK_RECORDS || heads.is_empty() {
                table.records.append(std::mem::take(&mut block).as_flattened())?;
            }
        }
        Ok(table)
    }

    fn found(&self, record: &Record, position: u64) -> Result<Found<'_>> {
        let (pack, slot) = Slot::of_record(record, &self.records)?;
        Ok(Found { pack: &self.packs[pack as usize], slot, position })
    }

    /// Returns the blob of a key.
    pub fn find(&self, key: &BlobKey) -> Result<Option<Found<'_>>> {
        let Some(fence) = self.fences.partition_point(|fence| fence <= key).checked_sub(1) else { return Ok(None) };
        let mut start = fence as u64 * self.step;
        let mut end = self.count.min(start + self.step);
        while end - start > BLOCK_RECORDS {
            let middle = start.midpoint(end);
            let is_after = self.found(&read(&self.records, middle..middle + 1)?[0], middle)?.slot.key > *key;
            (start, end) = if is_after { (start, middle) } else { (middle, end) };
        }
        let block = read(&self.records, start..end)?;
        let at = block.binary_search_by(|record| record[..KEY_BYTES].cmp(key)).ok();
        at.map(|at| self.found(&block[at], start + at as u64)).transpose()
    }

    /// Returns all blobs, in the order of their keys.
    pub fn blobs(&self) -> impl Iterator<Item = Result<Found<'_>>> {
        let mut records = Records::new(&self.records, 0..self.count);
        (0..self.count).map(move |position| self.found(&records.next()?.expect("it has so many"), position))
    }

    /// Returns what finds the positions of keys that come in ascending order, in one pass over the table.
    pub fn finder(&self) -> impl FnMut(&BlobKey) -> Result<Option<u64>> {
        let mut blobs = self.blobs().peekable();
        move |key| {
            while let Some(passed) = blobs.next_if(|blob| blob.as_ref().ok().is_none_or(|blob| blob.slot.key < *key)) {
                passed?;
            }
            Ok(blobs
                .peek()
                .and_then(|blob| blob.as_ref().ok())
                .filter(|blob| blob.slot.key == *key)
                .map(|blob| blob.position))
        }
    }

    pub(super) fn selection(&self) -> Result<Selection> {
        let mut selection = Selection::default();
        self.blobs().try_for_each(|blob| blob.map(|blob| selection.add(blob.pack.id, &blob.slot)))?;
        Ok(selection)
    }

    pub(super) fn root(&self) -> Result<[u8; 32]> {
        let node = |left: [u8; 32], right: [u8; 32]| sha256(&[&[1][..], &left, &right].concat());
        // The roots of whole subtrees, the largest first: one for each bit that is set in the count of leaves so far.
        let mut subtrees = Vec::new();
        for blob in self.blobs() {
            let Found { slot, position, .. } = blob?;
            let leaf = sha256(&[&[0][..], &slot.key, &slot.hash].concat());
            let completed = subtrees.drain(subtrees.len() - position.trailing_ones() as usize..);
            let root = completed.rev().fold(leaf, |right, left| node(left, right));
            subtrees.push(root);
        }
        Ok(subtrees.into_iter().rev().reduce(|right, left| node(left, right)).unwrap_or_else(|| sha256(&[])))
    }
}
