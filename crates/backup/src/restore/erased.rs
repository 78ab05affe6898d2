//! Decides which versions a restore leaves out, because an erasure has deleted them since the restored time.
//!
//! The rows of that time already lack what an erasure had passed by then. So whatever they have of such a key is a later write,
//! or a version that had to stay.

use plinth_protocol::keys::erasure::{ErasurePlace, ErasureRow, Remnant, RemnantKind};
use plinth_protocol::object::lock::LegalHold;
use plinth_protocol::object::{BucketRow, ObjectRow};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An erasure as it is last known.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) row: ErasureRow,
    /// Where it stood at the restored time.
    pub(super) then: ErasurePlace,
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
        let mut turns =
            self.lengths.range(..=key.len()).filter_map(|length| self.turns.get(key.get(..*length)?)).flatten();
        turns.any(|(known, turn)| known.deletes(*turn, key, row))
    }
}

impl Known {
    fn deletes(&self, turn: usize, key: &str, row: &ObjectRow) -> bool {
        let ErasureRow { buckets, selectors, findings, ordered, deleted, .. } = &self.row;
        let had_passed = turn == self.then.turn as usize && Some(key) <= self.then.after.as_deref();
        if !selectors[turn % selectors.len()].selects(key)
            || had_passed
            || deleted.is_some_and(|end| row.shown_from() > end)
        {
            return false;
        }
        // The markers over a version that stays hide it.
        let name = Remnant::version_name(&buckets[turn / selectors.len()].name, key, row.version);
        let of_key = name.trim_end_matches(|letter| letter != '=');
        let stays = |it: &Remnant| it.name == name || row.marker && it.name.starts_with(of_key);
        let is_locked = row.lock.as_ref().is_some_and(|lock| {
            lock.legal_hold == Some(LegalHold::On) || lock.retention.is_some_and(|it| it.until_ms > ordered.at.millis())
        });
        let may_stay_unnamed = (deleted.is_none() || findings.unnamed > 0) && (is_locked || row.marker);
        !may_stay_unnamed && !findings.remnants.iter().filter(|it| it.kind == RemnantKind::Version).any(stays)
    }
}
