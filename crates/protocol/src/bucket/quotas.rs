//! Records of the quotas and usage of accounts and buckets. Operators set quotas in
//! [`AccountLimits`](crate::iam::AccountLimits); the leader of each shard copies them into its log.

use crate::ids::{BucketId, HybridTime, UploadId};
use crate::record;

/// Most buckets in one [`LearnQuotas`].
pub const QUOTA_BUCKETS_MAX: usize = 1000;

record! {
    /// The limits on the contents of an account or a bucket. An absent limit means unlimited.
    #[derive(Default, Copy)]
    pub struct Quota {
        1 => bytes: Option<u64>,
        2 => objects: Option<u64>,
    }
}

record! {
    /// The usage that counts against a quota.
    #[derive(Default, Copy)]
    pub struct QuotaUsage {
        /// Of objects, and of the parts of open uploads.
        1 => bytes: u64,
        2 => objects: u64,
    }
}

/// Returns a sum of counts with their offsets. It is negative only if some shard is left out, and then counts as none.
pub(crate) fn not_negative(sum: u64) -> u64 {
    sum.cast_signed().max(0).cast_unsigned()
}

impl QuotaUsage {
    /// Returns the saturating sum.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        QuotaUsage {
            bytes: self.bytes.saturating_add(other.bytes),
            objects: self.objects.saturating_add(other.objects),
        }
    }

    /// Returns the sum modulo 2⁶⁴: the offset of one shard's part of a bucket may be negative.
    #[must_use]
    pub const fn wrapping_plus(self, other: Self) -> Self {
        QuotaUsage { bytes: self.bytes.wrapping_add(other.bytes), objects: self.objects.wrapping_add(other.objects) }
    }

    /// Returns such a sum over a bucket's shards as a usage.
    #[must_use]
    pub fn not_negative(self) -> Self {
        QuotaUsage { bytes: not_negative(self.bytes), objects: not_negative(self.objects) }
    }

    /// Returns the difference, saturating at zero.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        QuotaUsage {
            bytes: self.bytes.saturating_sub(other.bytes),
            objects: self.objects.saturating_sub(other.objects),
        }
    }
}

record! {
    /// Tells a shard the quotas of one account.
    pub struct LearnQuotas {
        1 => account: String,
        2 => quota: Quota,
        /// The account's usage in other shards.
        3 => elsewhere: QuotaUsage,
        /// Buckets that count as the account's from now on, with their own quotas.
        4 => counted: Vec<(BucketId, Quota)>,
        /// Buckets that are not counted any more.
        5 => released: Vec<BucketId>,
        /// The system group's time up to which the sender knows the quotas. A shard that knows later ones refuses.
        6 => as_of: HybridTime,
    }
}

record! {
    /// Bytes of the parts of open uploads that were committed after a time.
    #[derive(Copy)]
    pub struct CountedParts {
        1 => since: HybridTime,
        2 => bytes: u64,
    }
}

record! {
    /// Asks whether quotas would allow a write now.
    pub struct FitQuery {
        1 => bucket: BucketId,
        2 => key: String,
        3 => part: Option<(UploadId, u16)>,
        4 => size_bytes: u64,
    }
}

record! {
    /// The buckets that a shard counts for quotas, by id.
    pub struct QuotasPage {
        1 => buckets: Vec<CountedBucket>,
        2 => more: bool,
    }
}

record! {
    /// A bucket with the quotas that are in force for it.
    pub struct CountedBucket {
        1 => bucket: BucketId,
        2 => quota: Quota,
        /// If several shards hold the bucket, only the sum by [`QuotaUsage::wrapping_plus`] is a usage.
        3 => used: QuotaUsage,
        4 => account: String,
        5 => account_quota: Quota,
    }
}

record! {
    /// What a write lacks of the quota of a bucket that several shards hold.
    #[derive(Copy)]
    pub struct RoomWanted {
        1 => bucket: BucketId,
        /// By how much it lets the bucket grow.
        2 => growth: QuotaUsage,
    }
}

record! {
    /// The first step of a round that finds room.
    pub struct ReturnRoom {
        1 => bucket: BucketId,
        /// Drawn for each round.
        2 => round: u128,
        /// Otherwise the shard returns all.
        3 => keeps_half: bool,
    }
}

record! {
    /// A shard's part of a bucket's quota.
    pub struct RoomReport {
        /// The bucket's quota as the shard knows it.
        1 => quota: Quota,
        /// Its usage and the room that it keeps, to be added by [`QuotaUsage::wrapping_plus`].
        2 => held: QuotaUsage,
    }
}

record! {
    /// The second step of a round that finds room.
    pub struct GrantRoom {
        1 => bucket: BucketId,
        2 => round: u128,
        3 => room: QuotaUsage,
    }
}
