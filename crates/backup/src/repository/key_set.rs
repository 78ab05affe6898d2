//! A set of blob keys of any size: a hash table with linear probing in a [`Spill`].

use super::error::Result;
use super::pack::{BlobKey, KEY_BYTES, key_of};
use super::spill::Spill;
use crate::contents::BlobId;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

/// Places of a new table, and by how many times it grows once half of them are taken.
const PLACES_MIN: u64 = 64;
const GROWTH: u64 = 4;
/// Places that a search reads at a time, and that are moved at a time when the table grows.
const PROBED_PLACES: usize = 8;
const MOVED_PLACES: usize = 4096;

/// A place is free if it begins with 0, as no key does. A search does not wrap around: the table has no last place.
pub(crate) struct KeySet {
    table: Spill,
    places: u64,
    count: u64,
    /// Keyed, because a hostile source chooses the names of its stripes.
    hasher: RandomState,
}

impl KeySet {
    pub(super) fn new(folder: &Path) -> KeySet {
        KeySet { table: Spill::new(folder), places: PLACES_MIN, count: 0, hasher: RandomState::new() }
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn contains(&self, key: &BlobKey) -> Result<bool> {
        Ok(self.free_place_for(key)?.is_none())
    }

    /// Adds a blob; returns whether it is new.
    pub(crate) fn insert_id(&mut self, id: BlobId) -> Result<bool> {
        self.insert(&key_of(id))
    }

    /// Adds a key; returns whether it is new.
    pub(super) fn insert(&mut self, key: &BlobKey) -> Result<bool> {
        if self.count * 2 >= self.places {
            *self = self.grown()?;
        }
        let Some(place) = self.free_place_for(key)? else { return Ok(false) };
        self.table.write(place * KEY_BYTES as u64, key)?;
        self.count += 1;
        Ok(true)
    }

    /// Returns where a key belongs; nothing if it is there.
    fn free_place_for(&self, key: &BlobKey) -> Result<Option<u64>> {
        // Places keep the order of their hashes, so a table that grows is written from front to back.
        let mut place = ((u128::from(self.hasher.hash_one(key)) * u128::from(self.places)) >> 64) as u64;
        loop {
            for held in self.table.read(place * KEY_BYTES as u64, PROBED_PLACES * KEY_BYTES)?.chunks(KEY_BYTES) {
                if held[0] == 0 || held == key {
                    return Ok((held[0] == 0).then_some(place));
                }
                place += 1;
            }
        }
    }

    fn grown(&self) -> Result<KeySet> {
        let mut grown =
            KeySet { places: self.places * GROWTH, hasher: self.hasher.clone(), ..KeySet::new(self.table.folder()) };
        for offset in (0..self.table.bytes()).step_by(MOVED_PLACES * KEY_BYTES) {
            let bytes =
                self.table.read(offset, (MOVED_PLACES * KEY_BYTES).min((self.table.bytes() - offset) as usize))?;
            for key in bytes.as_chunks().0.iter().filter(|key: &&BlobKey| key[0] != 0) {
                grown.insert(key)?;
            }
        }
        Ok(grown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contents::StripeName;

    #[test]
    fn a_set_has_what_was_added_however_often_it_has_grown() {
        let folder = tempfile::tempdir().unwrap();
        let (mut set, key) = (KeySet::new(folder.path()), |number| key_of(BlobId::Stripe(StripeName(number))));
        for number in 0..5_000 {
            assert!(set.insert(&key(number * 2)).unwrap() && !set.insert(&key(number / 2 * 2)).unwrap());
        }
        assert_eq!(set.count(), 5_000);
        assert!((0..10_000).all(|number| set.contains(&key(number)).unwrap() == (number % 2 == 0)));
        assert_eq!(folder.path().read_dir().unwrap().count(), 0, "the file has no name");
    }
}
