//! The features that a seed can switch on.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A feature that touches stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub enum Feature {
    /// Versions, legal holds and retentions.
    Versions,
    /// Expiry by lifecycle rules.
    Expiry,
    /// Appends and renames.
    Appends,
    /// Quotas of buckets and accounts.
    Quotas,
    /// Packs of small objects.
    Packs,
    /// Narrow stripes during the outage of a rack, and their widening.
    NarrowStripes,
    /// Snapshots and clones.
    Snapshots,
    /// The recovery of a bucket to a time.
    RecoveryToTime,
    /// Splits and moves of shards.
    Splits,
    /// Transitions to a cold pool.
    Transitions,
    /// Rewriting stored data with another code.
    Repacks,
    /// Encrypting stored data anew.
    Reencryption,
    /// The rotation of KEKs.
    KeyRotation,
    /// The destruction of a bucket's keys.
    Shreds,
    /// The erasure of some keys.
    Erasures,
    /// Drains and rebalances.
    Drains,
    /// Dead disks and lost voters, which are replaced.
    Replacements,
    /// Backups, with prunes, copies and verifications.
    Backups,
    /// Ranges of several backup agents, and handovers.
    SeveralAgents,
    /// Restores into the running cluster.
    Restores,
    /// `plinth raft recover` from a voter that is far behind.
    RaftRecover,
    /// The census, and the operator's control of garbage collection.
    Census,
}

impl Feature {
    /// Returns all features.
    pub fn all() -> &'static [Feature] {
        Feature::value_variants()
    }

    /// Returns all pairs of two features, the lesser one first.
    pub fn pairs() -> Vec<(Feature, Feature)> {
        let later = |first: Feature| Feature::all().iter().filter(move |second| first < **second);
        Feature::all().iter().flat_map(|first| later(*first).map(move |second| (*first, *second))).collect()
    }

    /// Returns the features that work on the same keys, rows or stripes as this one, so that it has rules about them.
    pub(crate) fn neighbours(self) -> &'static [Feature] {
        use Feature::*;
        match self {
            Erasures => &[Snapshots, RecoveryToTime, Restores, Versions],
            Shreds => &[Snapshots, Backups, Reencryption],
            KeyRotation => &[Backups, Snapshots, Packs],
            Packs => &[Repacks, Reencryption, Transitions, Splits, Replacements, Census],
            Snapshots => &[RecoveryToTime, Splits, Expiry, Transitions, Reencryption, Restores],
            RecoveryToTime => &[Expiry, Splits, Transitions],
            SeveralAgents => &[Restores, Snapshots],
            Replacements => &[Backups, Packs, Drains],
            RaftRecover => &[Packs, Splits],
            _ => &[],
        }
    }

    /// Returns the feature without which this one can do nothing.
    pub fn needs(self) -> Option<Feature> {
        match self {
            Feature::Snapshots | Feature::RecoveryToTime => Some(Feature::Versions),
            Feature::SeveralAgents | Feature::Restores => Some(Feature::Backups),
            _ => None,
        }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(self.to_possible_value().expect("no feature is hidden").get_name())
    }
}
