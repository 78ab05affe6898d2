//! The copies that a run removes at its end, and the keys in which a removal would do harm.

use super::version::Version;
use std::collections::BTreeMap;

/// Most bytes of memory for them. The next run finds the other copies.
const BYTES_MAX: usize = 64 << 20;

/// Why some copies of a key stay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hindrance {
    /// A copy of an object stays, and would be served again without the delete markers.
    ObjectStays,
    /// A version of the source has not arrived, so the copies are all that Plinth has of the key.
    NotMoved,
}

#[derive(Default)]
pub(super) struct Removals {
    objects: Vec<Version>,
    markers: Vec<Version>,
    hindrances: BTreeMap<String, Hindrance>,
    bytes: usize,
    /// Holds for every key, because there was no room to remember one.
    of_all_keys: Option<Hindrance>,
}

impl Removals {
    /// Remembers a copy, and returns whether there was room for it.
    pub fn add(&mut self, copy: &Version) -> bool {
        let bytes = self.bytes + size_of::<Version>() + copy.key.len() + 2 * copy.listed_id.len();
        // The other half is for the hindrances of the copies that find no room.
        if bytes > BYTES_MAX / 2 {
            return false;
        }
        self.bytes = bytes;
        if copy.is_marker { &mut self.markers } else { &mut self.objects }.push(copy.clone());
        true
    }

    /// Keeps some copies of a key from being removed.
    pub fn hinder(&mut self, key: &str, hindrance: Hindrance) {
        if let Some(known) = self.hindrances.get_mut(key) {
            *known = hindrance.max(*known);
        } else if self.bytes < BYTES_MAX {
            self.bytes += size_of::<(String, Hindrance)>() + key.len();
            self.hindrances.insert(key.to_owned(), hindrance);
        } else {
            self.of_all_keys = self.of_all_keys.max(Some(hindrance));
        }
    }

    /// Returns whether no copy is to be removed.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.markers.is_empty()
    }

    /// Takes the objects and the delete markers. They must be removed in this order.
    pub fn take(&mut self) -> [Vec<Version>; 2] {
        [std::mem::take(&mut self.objects), std::mem::take(&mut self.markers)]
    }

    /// Returns why a copy must stay.
    pub fn reason_to_keep(&self, copy: &Version) -> Option<&'static str> {
        match self.hindrances.get(&copy.key).copied().max(self.of_all_keys)? {
            Hindrance::ObjectStays if copy.is_marker => Some("it may hide a copy that stays"),
            Hindrance::ObjectStays => None,
            Hindrance::NotMoved => Some("another version of its key could not be moved"),
        }
    }
}
