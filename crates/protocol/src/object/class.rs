//! The storage classes of S3 that a cluster can offer: those whose objects are read without a restore.

use crate::wire::{Wire, WireError};

/// A storage class. Colder ones compare as greater. `STANDARD` is not written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StorageClass {
    /// `STANDARD`.
    #[default]
    Standard = 1,
    /// `STANDARD_IA`.
    InfrequentAccess = 2,
    /// `GLACIER_IR`.
    InstantRetrieval = 3,
}

impl StorageClass {
    /// Every class, the warmest first.
    pub const ALL: [StorageClass; 3] = [Self::Standard, Self::InfrequentAccess, Self::InstantRetrieval];
    /// Their names in S3.
    pub const NAMES: &'static [&'static str] = &["STANDARD", "STANDARD_IA", "GLACIER_IR"];

    /// Returns its name in S3.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize - 1]
    }
}

impl std::str::FromStr for StorageClass {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|class| class.name() == name).ok_or("wanted STANDARD, STANDARD_IA or GLACIER_IR")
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
