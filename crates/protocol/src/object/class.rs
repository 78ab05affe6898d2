//! The storage classes of S3 that a cluster can offer: those whose objects are read without a restore.

use crate::cluster::feature::Feature;
use crate::wire::{Wire, WireError};
use std::cmp::Ordering;

/// A storage class. Colder ones compare as greater. `STANDARD` is not written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum StorageClass {
    /// `STANDARD`.
    #[default]
    Standard = 1,
    /// `STANDARD_IA`.
    InfrequentAccess = 2,
    /// `GLACIER_IR`.
    InstantRetrieval = 3,
    /// `REDUCED_REDUNDANCY`. As for each class, its pool decides about the redundancy.
    ReducedRedundancy = 4,
    /// `INTELLIGENT_TIERING`. Its objects move only by lifecycle rules.
    IntelligentTiering = 5,
    /// `ONEZONE_IA`.
    OneZone = 6,
}

impl StorageClass {
    /// Every class in the order of S3's transitions, the warmest first.
    pub const ALL: [StorageClass; 6] = [
        Self::Standard,
        Self::ReducedRedundancy,
        Self::InfrequentAccess,
        Self::IntelligentTiering,
        Self::OneZone,
        Self::InstantRetrieval,
    ];

    /// Returns its name in S3.
    pub fn name(self) -> &'static str {
        ["STANDARD", "STANDARD_IA", "GLACIER_IR", "REDUCED_REDUNDANCY", "INTELLIGENT_TIERING", "ONEZONE_IA"]
            [self as usize - 1]
    }

    /// Returns the feature that a cluster needs to offer it.
    pub fn feature(self) -> Feature {
        if self as u8 > Self::InstantRetrieval as u8 { Feature::MoreChecksumsAndClasses } else { Feature::Pools }
    }
}

impl Ord for StorageClass {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |class| Self::ALL.iter().position(|it| it == class);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for StorageClass {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl std::str::FromStr for StorageClass {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|class| class.name() == name)
            .ok_or("wanted STANDARD, REDUCED_REDUNDANCY, STANDARD_IA, INTELLIGENT_TIERING, ONEZONE_IA or GLACIER_IR")
    }
}

impl Wire for StorageClass {
    const MAY_BE_EMPTY: bool = false;

    fn encode(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }
    fn decode(input: &[u8]) -> Result<Self, WireError> {
        Self::ALL.into_iter().find(|class| input == [*class as u8]).ok_or(WireError::OutOfRange("storage class"))
    }
    fn is_absent(&self) -> bool {
        *self == StorageClass::Standard
    }
    fn absent() -> Option<Self> {
        Some(StorageClass::Standard)
    }
}
