//! Decides which versions a restore leaves out, because an erasure has deleted them since the restored time.
//!
//! The rows of that time already lack what an erasure had passed by then. So whatever they have of such a key is a later write,
//! or a version that had to stay. A version that had to stay is restored under a delete marker, as the erasure has left it.

use crate::replay::Version;
use plinth_protocol::backup::restored_ids::derived_id;
use plinth_protocol::keys::erasure::{ErasurePlace, ErasureRow, Remnant, RemnantKind};
use plinth_protocol::object::lock::LegalHold;
use plinth_protocol::object::{BucketRow, Etag, ObjectRow};
use plinth_protocol::{HybridTime, RequestId, VersionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An erasure as it is last known.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) row: ErasureRow,
    /// Where it stood at the restored time.
    pub(super) then: ErasurePlace,
    /// The date of its order.
    pub(super) ordered_ms: u64,
}

/// The selectors that concern one bucket.
#[derive(Debug, Default)]
pub(crate) struct Erased {
    /// By key or prefix, each with its turn in its erasure.
    turns: BTreeMap<String, Vec<(Arc<Known>, usize)>>,
    lengths: BTreeSet<usize>,
}

impl Erased {
    /// `line` is the bucket, and those that it is a clone of. A restored bucket has a new id, so its name counts too.
    pub(super) fn of(line: &[&BucketRow], all: &[Arc<Known>]) -> Erased {
        let mut erased = Erased::default();
        for known in all {
            let ErasureRow { buckets, selectors, account, .. } = &known.row;
            let position =
                |row: &&BucketRow| buckets.iter().position(|of| of.name == row.name && *account == row.owner);
            let Some(position) = line.iter().find_map(position) else { continue };
            for (turn, selector) in (position * selectors.len()..).zip(selectors) {
                if turn >= known.then.turn as usize {
                    erased.lengths.insert(selector.key.len());
                    erased.turns.entry(selector.key.clone()).or_default().push((known.clone(), turn));
                }
            }
        }
        erased
    }

    /// Returns whether a version was erased.
    pub(super) fn contains(&self, key: &str, row: &ObjectRow) -> bool {
        self.selecting(key, row).any(|(known, turn)| known.deletes(*turn, key, row))
    }

    /// Returns whether an erasure has deleted a version, or would have if the version had not had to stay.
    pub(super) fn selects(&self, key: &str, row: &ObjectRow) -> bool {
        self.selecting(key, row).next().is_some()
    }

    /// Returns a delete marker that hides a version which had to stay. Every attempt of a restore gets the same marker.
    pub(super) fn marker_over(&self, version: &Version) -> Option<Version> {
        let (known, _) = self.selecting(&version.key, &version.row).next().filter(|_| !version.row.marker)?;
        let modified = known.row.ordered.at.max(HybridTime(version.row.modified.0 + 1));
        let id = derived_id(&[&modified.0.to_le_bytes(), version.key.as_bytes()]).max(1);
        let row = ObjectRow::new(0, Etag { md5: [0; 16], parts: None }, modified, RequestId(id));
        let mut marker = version.clone();
        marker.row = ObjectRow { marker: true, version: Some(VersionId(id)), ..row };
        marker.body = None;
        marker.is_latest = true;
        Some(marker)
    }

    /// Returns the erasures that have met a version after the restored time, each with the turn of its selector.
    fn selecting<'a>(&'a self, key: &'a str, row: &'a ObjectRow) -> impl Iterator<Item = &'a (Arc<Known>, usize)> {
        let turns = self.lengths.range(..=key.len()).filter_map(|length| self.turns.get(key.get(..*length)?)).flatten();
        turns.filter(move |(known, turn)| known.selects(*turn, key, row))
    }
}

impl Known {
    fn selects(&self, turn: usize, key: &str, row: &ObjectRow) -> bool {
        let ErasureRow { selectors, deleted, .. } = &self.row;
        let had_passed = turn == self.then.turn as usize && Some(key) <= self.then.after.as_deref();
        selectors[turn % selectors.len()].selects(key)
            && !had_passed
            && deleted.is_none_or(|end| row.shown_from() <= end)
    }

    /// Returns whether the erasure deletes a version that it selects.
    fn deletes(&self, turn: usize, key: &str, row: &ObjectRow) -> bool {
        let ErasureRow { buckets, selectors, findings, deleted, .. } = &self.row;
        // The markers over a version that stays hide it.
        let name = Remnant::version_name(&buckets[turn / selectors.len()].name, key, row.version);
        let of_key = name.trim_end_matches(|letter| letter != '=');
        let stays = |it: &Remnant| it.name == name || row.marker && it.name.starts_with(of_key);
        let is_locked = row.lock.as_ref().is_some_and(|lock| {
            lock.legal_hold == Some(LegalHold::On) || lock.retention.is_some_and(|it| it.until_ms > self.ordered_ms)
        });
        let may_stay_unnamed = (deleted.is_none() || findings.unnamed > 0) && (is_locked || row.marker);
        !may_stay_unnamed && !findings.remnants.iter().filter(|it| it.kind == RemnantKind::Version).any(stays)
    }
}
