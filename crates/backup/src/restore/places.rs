//! Relates what a restore is asked for to ranges of shards: which ranges it needs, and which keys a missing range has.

use super::prepared::Restore;
use super::request::Scope;
use crate::replay::Replayed;
use crate::restore_error::Result;
use plinth_protocol::BucketId;
use plinth_protocol::backup::joint::{HOMES_MAX, Places};
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Control, UNSETTLED_MAX};
use plinth_protocol::object::BucketRow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Most buckets that the target's warning about missing keys names.
const BUCKETS_NAMED_MAX: usize = 10;

/// Returns the home of each bucket. The home and a key decide the shard. A snapshot or clone has the home of its parent.
pub(super) fn homes(buckets: &[BucketRow]) -> BTreeMap<BucketId, BucketId> {
    let parents = BTreeMap::from_iter(buckets.iter().filter_map(|row| Some((row.bucket, row.rules().origin?.parent))));
    let home = |bucket: BucketId| {
        let line = std::iter::successors(Some(bucket), |child| parents.get(child).copied());
        line.take(parents.len() + 1).last().unwrap_or(bucket)
    };
    buckets.iter().map(|row| (row.bucket, home(row.bucket))).collect()
}

/// The places that a scope needs. The default is everything.
#[derive(Default)]
pub(super) struct Needed {
    pub(super) places: Places,
    /// The prefix is one whole key.
    is_exact: bool,
}

impl Needed {
    /// Finds them in the rows of the system group. Returns nothing if the scope has no bucket.
    pub(super) fn of(system: &Replayed, scope: &Scope) -> Result<Option<Needed>> {
        let buckets = system.buckets()?;
        let homes = homes(&buckets);
        let (selected, keys): (Vec<_>, _) = match scope {
            Scope::Cluster { .. } => return Ok(Some(Needed::default())),
            Scope::Account(name) => (buckets.iter().filter(|row| row.owner == *name).collect(), None),
            Scope::Bucket { name, keys, .. } => {
                (buckets.iter().filter(|row| row.name == *name).collect(), keys.clone())
            }
        };
        let keys = keys.unwrap_or_default();
        let homes = Vec::from_iter(BTreeSet::from_iter(selected.iter().map(|row| homes[&row.bucket])));
        if homes.is_empty() {
            return Ok(None);
        }
        let places = Places { homes: if homes.len() > HOMES_MAX { Vec::new() } else { homes }, prefix: keys.prefix };
        Ok(Some(Needed { places, is_exact: keys.is_exact }))
    }

    /// Returns whether a range has any of them.
    pub(super) fn meet(&self, span: &ShardSpan) -> bool {
        match self.places.homes.first().filter(|_| self.is_exact) {
            Some(home) => span.contains((*home, &self.places.prefix)),
            None => self.places.meet(span),
        }
    }

    /// Returns the parts of `within` that have some of them, and lie outside some ranges.
    pub(super) fn outside<'a>(
        &self,
        within: &ShardSpan,
        spans: impl IntoIterator<Item = &'a ShardSpan>,
    ) -> Vec<ShardSpan> {
        within.gaps(spans).into_iter().filter(|gap| self.meet(gap)).collect()
    }
}

/// The keys of one bucket that a missing range has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingKeys {
    /// The bucket's name in the target.
    pub bucket: String,
    /// The first of them, unless they begin with the bucket.
    pub from: Option<String>,
    /// The first key after them, unless they end with the bucket.
    pub before: Option<String>,
}

impl fmt::Display for MissingKeys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: ", self.bucket.escape_debug())?;
        match (&self.from, &self.before) {
            (None, None) => write!(out, "all keys"),
            (Some(from), None) => write!(out, "the keys from {from:?} on"),
            (None, Some(before)) => write!(out, "the keys before {before:?}"),
            (Some(from), Some(before)) => write!(out, "the keys from {from:?} to before {before:?}"),
        }
    }
}

impl Restore {
    /// Returns the keys of the restored buckets that lie in some ranges.
    pub fn keys_in(&self, gaps: &[ShardSpan]) -> Vec<MissingKeys> {
        let mut all = Vec::new();
        for plan in &self.buckets {
            let places = Places { homes: vec![plan.home], prefix: plan.selection.keys.prefix.clone() };
            let within = |(home, key): (BucketId, &str)| (home == plan.home && !key.is_empty()).then(|| key.to_owned());
            all.extend(gaps.iter().filter(|gap| places.meet(gap)).map(|gap| MissingKeys {
                bucket: plan.name.clone(),
                from: within(gap.start()),
                before: gap.end().and_then(within),
            }));
        }
        all
    }

    /// Has the target warn of the buckets that `--accept-missing` leaves incomplete. Its status shows no keys.
    pub(super) fn plan_warning_of_missing_keys(&mut self) {
        let gaps = self.record.joint.as_ref().filter(|_| self.request.accepts_missing).map(|joint| joint.missing());
        let mut buckets = Vec::from_iter(self.keys_in(&gaps.unwrap_or_default()).into_iter().map(|keys| keys.bucket));
        buckets.dedup();
        if buckets.is_empty() || !self.target.map().has(Feature::GuardedRestores) {
            return;
        }
        let mut text = buckets[..buckets.len().min(BUCKETS_NAMED_MAX)].join(", ");
        if let more @ 1.. = buckets.len().saturating_sub(BUCKETS_NAMED_MAX) {
            text += &format!(" and {more} more buckets");
        }
        self.record.unsettled.insert(0, Control::MissingKeys(text));
        self.record.unsettled.truncate(UNSETTLED_MAX);
    }
}
