//! Checks LIST: joins pages into listings, and turns a listing into a statement about each key that it covers.
//!
//! A page that shows an object is equivalent to a HEAD of that object. A listing that omits a key states that the key
//! was absent at some moment between the pages with its two neighbours. So LIST needs no rules of its own about which
//! keys must appear: the search for an order decides that for each key.

use crate::history_line::{Operation, Outcome, Verb};
use crate::model::{Held, Meaning, Step};
use crate::report::Breach;
use std::collections::BTreeMap;

/// Joins pages to listings: a page continues the one that gave its token to the same client, for the same bucket and
/// prefix.
///
/// # Errors
/// The place of a page whose token no earlier page gave.
pub fn join(operations: &[Operation]) -> Result<Vec<Vec<usize>>, usize> {
    let answered = |operation: &Operation| operation.verb == Verb::List && operation.outcome == Outcome::Ok;
    let mut pages: Vec<usize> = (0..operations.len()).filter(|&index| answered(&operations[index])).collect();
    pages.sort_by_key(|&page| operations[page].began_ns);
    let mut listings: Vec<Vec<usize>> = Vec::new();
    // The listings that clients read, by client, bucket, prefix, and the token that the last page gave.
    let mut unfinished: BTreeMap<(u32, &str, &str, &str), usize> = BTreeMap::new();
    for page in pages {
        let Operation { client, bucket, input, output, .. } = &operations[page];
        let continued = |token| (*client, bucket.as_str(), input.prefix.as_deref().unwrap_or_default(), token);
        let listing = match &input.page {
            Some(token) => unfinished.remove(&continued(token.as_str())).ok_or(page)?,
            None => {
                listings.push(Vec::new());
                listings.len() - 1
            }
        };
        listings[listing].push(page);
        if let Some(token) = &output.next {
            unfinished.insert(continued(token), listing);
        }
    }
    Ok(listings)
}

/// One listing, its pages put together.
pub struct Listing<'h> {
    operations: &'h [Operation],
    pages: &'h [usize],
    prefix: &'h str,
    /// Each object with its ETag and its page (a place in `pages`).
    entries: Vec<(&'h str, &'h str, usize)>,
}

impl<'h> Listing<'h> {
    /// Puts pages together.
    pub fn new(operations: &'h [Operation], pages: &'h [usize]) -> Self {
        let entries = pages.iter().enumerate().flat_map(|(place, &page)| {
            let keys = operations[page].output.keys.iter().flatten();
            keys.map(move |(key, etag)| (key.as_str(), etag.as_str(), place))
        });
        let prefix = operations[pages[0]].input.prefix.as_deref().unwrap_or_default();
        Listing { operations, pages, prefix, entries: entries.collect() }
    }

    /// Returns the bucket.
    pub fn bucket(&self) -> &'h str {
        &self.operations[self.pages[0]].bucket
    }

    /// Returns the prefix that was asked for.
    pub fn prefix(&self) -> &'h str {
        self.prefix
    }

    /// Returns the keys in the order of the pages.
    pub fn keys(&self) -> impl Iterator<Item = &'h str> {
        self.entries.iter().map(|(key, _, _)| *key)
    }

    /// Returns what is wrong with the pages whatever the keys hold: the promise, the key, and the pages that show it.
    pub fn disorder(&self) -> Option<(Breach, &'h str, Vec<usize>)> {
        let mut pages_of: BTreeMap<&str, usize> = BTreeMap::new();
        let mut before = None;
        for &(key, _, page) in &self.entries {
            if !key.starts_with(self.prefix) {
                return Some((Breach::ListOutsidePrefix, key, self.records(page, page)));
            }
            if let Some(first) = pages_of.insert(key, page) {
                return Some((Breach::ListDuplicate, key, self.records(first, page)));
            }
            if let Some((_, page_before)) = before.filter(|(key_before, _)| *key_before > key) {
                return Some((Breach::ListDisorder, key, self.records(page_before, page)));
            }
            before = Some((key, page));
        }
        None
    }

    /// Returns what an orderly listing says about a key with its prefix; none where its pages did not get there.
    pub fn says_about(&self, key: &str) -> Option<Step<'h>> {
        let last = self.pages.len() - 1;
        let complete = self.operations[self.pages[last]].output.next.is_none();
        let (first, last, held) = match self.entries.binary_search_by(|(listed, _, _)| (*listed).cmp(key)) {
            Ok(place) => {
                let (_, etag, page) = self.entries[place];
                (page, page, Some(etag))
            }
            Err(place) => {
                let page_before = place.checked_sub(1).map_or(0, |before| self.entries[before].2);
                let page_after = self.entries.get(place).map(|(_, _, page)| *page).or(complete.then_some(last))?;
                (page_before, page_after, None)
            }
        };
        Some(Step {
            began_ns: self.operations[self.pages[first]].began_ns,
            ended_ns: self.operations[self.pages[last]].ended_ns,
            required: true,
            meaning: Meaning::saw(Held::Exactly(held)),
            operations: self.records(first, last),
        })
    }

    /// The records of two pages.
    fn records(&self, first: usize, last: usize) -> Vec<usize> {
        let mut records = vec![self.pages[first], self.pages[last]];
        records.dedup();
        records
    }
}
