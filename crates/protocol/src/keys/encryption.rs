//! Records for encryption at rest: the wrapped data keys (DEKs) in object rows, and the wrapped key-encryption keys
//! (KEKs) in the system group.
//!
//! ```text
//! key in the KMS ─wraps─▶ KEK version of a bucket ─wraps─▶ DEK of an object or upload ─seals─▶ blocks
//! never leaves it         `KekRing` in the system group    `Envelope` in the row
//! ```

use crate::hidden::Hidden;
use crate::ids::{BucketId, JobId};
use crate::wire::WireError;
use crate::{choice, record};

pub use plinth_wire::envelope::*;

/// Algorithm 1 of [`Sealing`](crate::stripe::Sealing): AES-256-GCM with a random nonce for each block.
pub const ALGORITHM_AES_256_GCM: u8 = 1;
/// Longest name of a provider or of a key in it, in bytes.
pub const KMS_NAME_BYTES_MAX: usize = 128;
/// Longest KEK as a KMS has wrapped it, in bytes.
pub const WRAPPED_KEK_BYTES_MAX: usize = 512;
/// Most versions of one KEK that are not destroyed.
pub const KEK_VERSIONS_MAX: usize = 64;
/// An exclusive upper bound of all versions of a KEK.
pub const ALL_VERSIONS: u32 = u32::MAX;

choice! {
    /// The data that a KEK protects.
    #[derive(Copy, PartialOrd, Ord)]
    pub enum KekScope {
        /// The DEKs of a bucket.
        1 => Bucket(BucketId),
        /// The secrets of access keys, and the keys that sign sessions.
        2 => Secrets,
    }
}

record! {
    /// The versions of a KEK. The ring outlives its bucket.
    pub struct KekRing {
        1 => scope: KekScope,
        /// The bucket's owner and name; empty for the secrets.
        2 => account: String,
        3 => bucket: String,
        /// Oldest first. The last one wraps new keys.
        4 => versions: Vec<KekVersion>,
        /// Versions that wait for their destruction.
        5 => retired: Vec<Retirement>,
        /// Versions below this one are no longer leased: they are being destroyed, or have been.
        6 => condemned: Option<u32>,
        /// The unfinished shred of the KEK's bucket.
        7 => shred: Option<JobId>,
        /// Some version was once wrapped by a shared KMS key, which still opens copies of the metadata from that time.
        8 => was_shared: bool,
        /// Its bucket has been deleted.
        9 => is_deleted: bool,
    }
}

record! {
    /// Versions of a KEK that only older copies of the metadata still need.
    #[derive(Copy)]
    pub struct Retirement {
        1 => below: u32,
        /// By the [`KeyClock`](crate::keys::destruction::KeyClock).
        2 => due_ms: u64,
    }
}

impl KekRing {
    /// Returns a KEK that has no version yet.
    pub fn new(scope: KekScope, account: String, bucket: String) -> Self {
        let (versions, retired, condemned, shred) = (Vec::new(), Vec::new(), None, None);
        KekRing { scope, account, bucket, versions, retired, condemned, shred, was_shared: false, is_deleted: false }
    }

    /// Returns whether all versions are condemned: there will never be another one.
    pub fn is_destroyed(&self) -> bool {
        self.condemned == Some(ALL_VERSIONS)
    }

    /// Returns whether some version is condemned and not destroyed yet.
    pub fn has_condemned(&self) -> bool {
        self.versions.first().is_some_and(|first| Some(first.number) < self.condemned)
    }

    /// Returns the age of its newest version in milliseconds, if it is a bucket's that can be rotated.
    pub fn age_ms(&self, now_ms: u64) -> Option<u64> {
        let is_live = self.scope != KekScope::Secrets && !self.is_deleted && !self.is_destroyed();
        self.versions.last().filter(|_| is_live).map(|last| now_ms.saturating_sub(last.created.millis()))
    }

    /// Returns whether any version is or was under a shared key.
    pub fn is_shared(&self) -> bool {
        self.was_shared || self.versions.iter().any(|version| !version.kms_key.is_own)
    }

    /// Returns the lowest version that rows may still need.
    pub fn min_version(&self) -> u32 {
        self.retired.iter().map(|retired| retired.below).chain(self.condemned).fold(1, u32::max)
    }
}

record! {
    /// A new version of a KEK. Refused as `AlreadyExists` unless its number follows the last one.
    pub struct AddKek {
        1 => scope: KekScope,
        2 => version: KekVersion,
    }
}

impl AddKek {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        let KekVersion { kms_key, wrapped, .. } = &self.version;
        let fits = kms_key.provider.len().max(kms_key.name.len()) <= KMS_NAME_BYTES_MAX
            && (1..=WRAPPED_KEK_BYTES_MAX).contains(&wrapped.len());
        fits.then_some(()).ok_or(WireError::OutOfRange("version"))
    }
}

record! {
    /// Asks for the key material of a KEK.
    pub struct KekQuery {
        1 => scope: KekScope,
        /// Absent: the one that wraps new keys, which is made if there is none.
        2 => version: Option<u32>,
    }
}

record! {
    /// A key lease: a KEK that the requester may keep for a limited time.
    pub struct KekLease {
        1 => version: u32,
        2 => key: Hidden<[u8; KEY_BYTES]>,
        /// How long the requester may keep the KEK, in milliseconds from its request.
        3 => keep_ms: u64,
        /// As the system group keeps it.
        4 -> stored: Option<KekVersion>,
    }
}

record! {
    /// The lowest version of a bucket's KEK that a shard still accepts. It never falls.
    pub struct MinKekVersion {
        1 => bucket: BucketId,
        2 => version: u32,
    }
}
