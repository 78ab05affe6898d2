//! The top level of the history check: turns each recorded request into steps of the keys that it concerns, and
//! searches for a valid order of each key's steps.

use crate::explain::{Contradiction, explain};
use crate::history::{History, line_of};
use crate::history_line::{Operation, Outcome, Verb};
use crate::listing::Listing;
use crate::model::{Held, Meaning, Step};
use crate::order::{Effort, Found, search};
use crate::report::{Breach, Evidence, Report, Verdict, Violation, describe};
use crate::retries::requests;
use std::collections::BTreeMap;

/// What a check may cost, and what a history must hold to prove anything.
#[derive(Debug, Clone)]
pub struct Bounds {
    /// Answered requests below which a history is not meaningful.
    pub answered_min: u64,
    /// Cases that the search looks at for one key before it gives up. A second is enough for 200,000 to 1,000,000.
    pub cases_max: u64,
    /// The time, in nanoseconds, from which the times in the report count; none: that of the first request.
    pub start_ns: Option<u64>,
}

impl Default for Bounds {
    fn default() -> Self {
        Bounds { answered_min: 2_000, cases_max: 10_000_000, start_ns: None }
    }
}

/// Cases that the search looks at for any key, however many others it gave up: 50 ms at most.
const CASES_MIN: u64 = 10_000;

/// A bucket and a key in it.
type Place<'h> = (&'h str, &'h str);

/// Decides whether a correct store could have given the answers of a history.
pub fn check(history: &History, bounds: &Bounds) -> Report {
    let operations = history.operations();
    let count = |outcome| operations.iter().filter(|operation| operation.outcome == outcome).count() as u64;
    let first_ns = operations.iter().map(|operation| operation.began_ns).min().unwrap_or_default();
    let mut check = Check { operations, start_ns: bounds.start_ns.unwrap_or(first_ns), violations: Vec::new() };
    let mut keys = check.requests();
    let listings = check.listings(history, &mut keys);
    check.contents();
    let (count_of_keys, mut doubts, mut cases_max) = (keys.len() as u64, Vec::new(), bounds.cases_max);
    // What listings say about a key is dropped with it: all of it together is their number times that of the keys.
    for (place, mut steps) in keys {
        steps.extend(listings.say_about(place));
        match search(&steps, &mut Effort::of_cases(cases_max)) {
            Found::Order => {}
            Found::Contradiction(at) => {
                let Contradiction { breach, operations } = explain(operations, &steps, at, cases_max);
                check.report(breach, place, &operations);
            }
            Found::Unknown => {
                doubts.push(format!("{}/{}: no order found among {} cases", place.0, place.1, cases_max));
                // The verdict can't be a pass any more, so less is spent on each further key that is as hard.
                cases_max = (cases_max / 2).max(CASES_MIN.min(bounds.cases_max));
            }
        }
    }
    let answered = count(Outcome::Ok);
    let verdict = if !check.violations.is_empty() {
        doubts.clear();
        Verdict::Broken
    } else if !doubts.is_empty() {
        Verdict::Unknown
    } else {
        doubts.extend(check.not_read_back());
        if answered < bounds.answered_min {
            doubts.push(format!("{answered} requests were answered; fewer than {} prove nothing", bounds.answered_min));
        }
        if doubts.is_empty() { Verdict::Pass } else { Verdict::NotMeaningful }
    };
    let (refused, unknown) = (count(Outcome::Fail), count(Outcome::Info));
    Report { verdict, answered, refused, unknown, keys: count_of_keys, violations: check.violations, doubts }
}

/// All orderly listings, by their bucket and prefix.
struct Listings<'h>(BTreeMap<Place<'h>, Vec<Listing<'h>>>);

impl<'h> Listings<'h> {
    /// Returns what the listings say that cover a key.
    fn say_about(&self, (bucket, key): Place<'h>) -> impl Iterator<Item = Step<'h>> {
        let ends = key.char_indices().map(|(end, _)| end).chain([key.len()]);
        let covering = ends.filter_map(move |end| self.0.get(&(bucket, &key[..end])));
        covering.flatten().filter_map(move |listing| listing.says_about(key))
    }
}

struct Check<'h> {
    operations: &'h [Operation],
    /// From when the times in the report count.
    start_ns: u64,
    violations: Vec<Violation>,
}

impl<'h> Check<'h> {
    /// Turns the requests to single keys into steps of these keys.
    fn requests(&mut self) -> BTreeMap<Place<'h>, Vec<Step<'h>>> {
        let mut keys: BTreeMap<Place, Vec<Step>> = BTreeMap::new();
        for request in requests(self.operations) {
            let operation = &self.operations[request.decisive];
            let place = (operation.bucket.as_str(), operation.key.as_str());
            if let Some(different) = request.contradiction(self.operations) {
                self.report(Breach::RetryAnsweredDifferently, place, &[request.decisive, different]);
            }
            let required = request.ended_ns.is_some();
            let Some(meaning) = Meaning::of(operation).filter(|meaning| required || meaning.left.is_some()) else {
                continue;
            };
            let (began_ns, ended_ns) = (request.began_ns, request.ended_ns);
            let step = Step { began_ns, ended_ns, required, meaning, operations: request.attempts };
            if let Some(source) = operation.input.source.as_ref().filter(|_| required) {
                let meaning = Meaning::saw(Held::Exactly(Some(&source.etag)));
                let read = Step { meaning, operations: vec![request.decisive], ..step.clone() };
                keys.entry((&operation.bucket, &source.key)).or_default().push(read);
            }
            keys.entry(place).or_default().push(step);
        }
        keys
    }

    /// Puts the listings together, and adds the keys that only they know.
    fn listings(&mut self, history: &'h History, keys: &mut BTreeMap<Place<'h>, Vec<Step<'h>>>) -> Listings<'h> {
        let mut listings = Listings(BTreeMap::new());
        for pages in history.listings() {
            let listing = Listing::new(history.operations(), pages);
            for key in listing.keys() {
                keys.entry((listing.bucket(), key)).or_default();
            }
            match listing.disorder() {
                Some((breach, key, pages)) => self.report(breach, (listing.bucket(), key), &pages),
                None => listings.0.entry((listing.bucket(), listing.prefix())).or_default().push(listing),
            }
        }
        listings
    }

    /// Compares each ETag, length and digest with those of the write.
    fn contents(&mut self) {
        let mut written: BTreeMap<(Place, &str), Vec<usize>> = BTreeMap::new();
        for (index, operation) in self.operations.iter().enumerate() {
            if let Some(etag) = &operation.input.etag {
                written.entry((place(operation), etag)).or_default().push(index);
            }
        }
        // Where the outcome is unknown, status 200 may have come with an error in its body, or with half an object.
        let is_answer =
            |operation: &Operation| operation.outcome == Outcome::Ok && operation.output.status == Some(200);
        for (index, operation) in self.operations.iter().enumerate().filter(|(_, operation)| is_answer(operation)) {
            let Operation { verb, input, output, .. } = operation;
            let Some(etag) = output.etag.as_deref().filter(|_| matches!(verb, Verb::Get | Verb::Head)) else {
                if verb.writes() && output.etag != input.etag {
                    self.report(Breach::WrongEtag, place(operation), &[index]);
                }
                continue;
            };
            let same = |write: &usize| {
                let write = &self.operations[*write].input;
                output.size == write.size && (*verb == Verb::Head || output.sha == write.sha)
            };
            if let Some(writes) = written.get(&(place(operation), etag)).filter(|writes| !writes.iter().any(same)) {
                self.report(Breach::WrongBytes, place(operation), &[writes[0], index]);
            }
        }
    }

    /// Names keys that nobody read after their last acknowledged write: their history proves nothing about its end.
    fn not_read_back(&self) -> Option<String> {
        let mut last_write: BTreeMap<Place, u64> = BTreeMap::new();
        let mut last_read: BTreeMap<Place, u64> = BTreeMap::new();
        for operation in self.operations.iter().filter(|operation| operation.outcome == Outcome::Ok) {
            let (times, time) = match operation.verb {
                Verb::Get => (&mut last_read, operation.began_ns),
                Verb::Head | Verb::List => continue,
                _ => (&mut last_write, operation.ended_ns.unwrap_or_default()),
            };
            let latest = times.entry(place(operation)).or_default();
            *latest = time.max(*latest);
        }
        last_write.retain(|place, written| last_read.get(place).is_none_or(|read| read < written));
        let (bucket, key) = last_write.keys().next()?;
        let count = last_write.len();
        Some(format!("{count} keys were not read after their last write, {bucket}/{key} among them"))
    }

    fn report(&mut self, breach: Breach, (bucket, key): Place, operations: &[usize]) {
        let evidence = operations.iter().map(|&index| Evidence {
            line: line_of(index),
            text: describe(&self.operations[index], key, self.start_ns),
        });
        let evidence = evidence.collect();
        self.violations.push(Violation { breach, bucket: bucket.to_string(), key: key.to_string(), evidence });
    }
}

fn place(operation: &Operation) -> Place<'_> {
    (&operation.bucket, &operation.key)
}
