//! Finds the ranges of a shard's rows that belong to selected object keys, and the pages of a backup that hold those
//! rows.
//!
//! Pages are in the order of families and keys, so a binary search finds them. Changes are in the order of time: all are read.

use plinth_protocol::BucketId;
use plinth_state::Family;
use plinth_state::store::row_keys;
use std::collections::{BTreeMap, BTreeSet};

/// The number of a family, and a key in it.
type Place = (u8, Vec<u8>);

/// The rows whose keys begin with some prefixes.
pub(super) struct Places {
    /// For each family. None is the beginning of another.
    prefixes: BTreeMap<u8, BTreeSet<Vec<u8>>>,
}

impl Places {
    /// Returns what any reader needs: the state of buckets, and the tombstones, which stand in the order of time.
    pub(super) fn of_every_shard() -> Places {
        let mut places = Places { prefixes: BTreeMap::new() };
        places.add(Family::State, Vec::new());
        places.add(Family::Versions, vec![row_keys::GONE]);
        places
    }

    /// Adds the versions of the keys with a prefix, or of one key. Bodies and parts stay where they were written, so if the bucket
    /// `renames`, any of them may be needed.
    pub(super) fn add_keys(&mut self, bucket: BucketId, prefix: &str, is_exact: bool, renames: bool) {
        let rows = if is_exact { row_keys::object(bucket, prefix) } else { row_keys::prefix(bucket, prefix).start };
        let bodies = if renames { row_keys::prefix(bucket, "").start } else { rows.clone() };
        self.add(Family::Versions, row_keys::in_history(&rows));
        self.add(Family::Objects, rows);
        self.add(Family::Versions, row_keys::index(&bodies));
        self.add(Family::Parts, bodies.clone());
        self.add(Family::Bodies, bodies);
    }

    fn add(&mut self, family: Family, prefix: Vec<u8>) {
        if self.contains(family as u8, &prefix) {
            return;
        }
        let known = self.prefixes.entry(family as u8).or_default();
        while let Some(longer) = known.range(prefix.clone()..).next().filter(|it| it.starts_with(&prefix)).cloned() {
            known.remove(&longer);
        }
        known.insert(prefix);
    }

    pub(super) fn contains(&self, family: u8, key: &[u8]) -> bool {
        use std::ops::Bound::{Included, Unbounded};
        let before =
            self.prefixes.get(&family).and_then(|all| all.range::<[u8], _>((Unbounded, Included(key))).next_back());
        before.is_some_and(|prefix| key.starts_with(prefix))
    }

    /// Returns whether a row between two places, both included, may be among these. An absent end is open.
    fn meets(&self, from: Option<&Place>, to: Option<&Place>) -> bool {
        let (family, key) = from.cloned().unwrap_or_default();
        let mut later = self.prefixes.range(family..).filter_map(|(own, all)| {
            let first = if *own == family { all.range(key.clone()..).next() } else { all.first() };
            first.map(|prefix| (*own, prefix))
        });
        self.contains(family, &key) || later.next().is_some_and(|first| to.is_none_or(|to| first <= (to.0, &to.1)))
    }

    /// Begins to look for the pages that have some of these rows, among so many.
    pub(super) fn search(&self, pages: usize) -> Search<'_> {
        Search { places: self, open: vec![Run { pages: 0..pages, from: None, to: None }], found: BTreeSet::new() }
    }
}

/// Pages whose rows lie between two places.
struct Run {
    pages: std::ops::Range<usize>,
    from: Option<Place>,
    to: Option<Place>,
}

/// A search for pages. It asks for the last rows of some.
pub(super) struct Search<'a> {
    places: &'a Places,
    open: Vec<Run>,
    found: BTreeSet<usize>,
}

impl Search<'_> {
    /// Returns the page whose last row is needed next; nothing at the end.
    pub(super) fn poll_page(&mut self) -> Option<usize> {
        while let Some(Run { pages, from, to }) = self.open.last() {
            let meets = self.places.meets(from.as_ref(), to.as_ref());
            // A run that lies within one prefix is needed as a whole.
            let is_within = from.as_ref().zip(to.as_ref()).is_some_and(|(from, to)| {
                let shared = from.1.iter().zip(&to.1).take_while(|(one, other)| one == other).count();
                from.0 == to.0 && self.places.contains(from.0, &from.1[..shared])
            });
            if meets && !is_within && pages.len() > 1 {
                return Some(pages.start + (pages.len() - 1) / 2);
            }
            self.found.extend(pages.clone().filter(|_| meets));
            self.open.pop();
        }
        None
    }

    /// Takes the last row of the page that was asked for; nothing if it is empty.
    pub(super) fn handle_page(&mut self, number: usize, last: Option<Place>) {
        let Some(Run { pages, from, to }) = self.open.pop() else { return };
        self.open.push(Run { pages: number + 1..pages.end, from: last.clone().or(from.clone()), to: to.clone() });
        self.open.push(Run { pages: pages.start..number + 1, from, to: last.or(to) });
    }

    /// Returns the pages that were found, in order.
    pub(super) fn pages(self) -> impl Iterator<Item = usize> {
        self.found.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rows of 3 buckets with 400 keys each, in order.
    fn rows() -> Vec<Place> {
        let mut rows = BTreeSet::from([(Family::State as u8, row_keys::open_bucket(BucketId(1)))]);
        for (bucket, number) in (1..=3).flat_map(|bucket| (0..400).map(move |number| (BucketId(bucket), number))) {
            let place = row_keys::object(bucket, &number.to_string());
            rows.insert((Family::Versions as u8, row_keys::index(&place)));
            rows.extend([Family::Objects, Family::Bodies].map(|family| (family as u8, place.clone())));
        }
        rows.into_iter().collect()
    }

    #[test]
    fn a_search_finds_every_needed_page_and_reads_few_others() {
        let rows = rows();
        for (bucket, prefix, is_exact, renames, wanted) in [
            (1, "0", true, false, 3),
            (2, "1", true, false, 3),
            (2, "1", false, false, 333),
            (3, "99", true, true, 801),
            (3, "", false, false, 1200),
            (2, "none", false, false, 0),
        ] {
            let mut places = Places::of_every_shard();
            // A shorter prefix takes the place of a longer one.
            if !is_exact {
                places.add_keys(BucketId(bucket), &format!("{prefix}7"), false, false);
            }
            places.add_keys(BucketId(bucket), prefix, is_exact, renames);
            let count = |rows: &[Place]| rows.iter().filter(|(family, key)| places.contains(*family, key)).count();
            assert_eq!(count(&rows), wanted + 1, "{prefix}");
            for (page_rows, empty_at) in [(1, 0), (3, 600), (7, 515), (5000, 1)] {
                let mut pages: Vec<&[Place]> = rows.chunks(page_rows).collect();
                pages.insert(empty_at, &[]);
                let (mut search, mut reads) = (places.search(pages.len()), 0);
                while let Some(number) = search.poll_page() {
                    search.handle_page(number, pages[number].last().cloned());
                    reads += 1;
                }
                let found: Vec<usize> = search.pages().collect();
                assert_eq!(found.iter().map(|number| count(pages[*number])).sum::<usize>(), wanted + 1);
                assert!(reads + found.len() < wanted / page_rows + 150, "{prefix}: {reads} and {}", found.len());
            }
        }
    }
}
