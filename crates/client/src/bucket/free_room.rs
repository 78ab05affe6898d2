//! The arithmetic of a round that finds room in a quota (`quota_room.rs`).

use plinth_protocol::BucketId;
use plinth_protocol::bucket::quotas::{Quota, QuotaUsage, RoomReport};
use tokio::time::Instant;

/// The last round of this client that has left no other shard any room.
pub(crate) struct FullRound {
    pub(super) began: Instant,
    pub(super) bucket: BucketId,
    pub(super) free: Free,
}

/// What no shard holds of a quota.
#[derive(Clone, Copy)]
pub(super) struct Free {
    pub(super) quota: Quota,
    pub(super) room: QuotaUsage,
    pub(super) shards: u64,
}

impl Free {
    /// Returns nothing if the shards know different quotas.
    pub(super) fn of(reports: &[RoomReport]) -> Option<Free> {
        let quota = reports.first().map(|own| own.quota).filter(|own| reports.iter().all(|it| it.quota == *own))?;
        let held =
            reports.iter().map(|it| it.held).fold(QuotaUsage::default(), QuotaUsage::wrapping_plus).not_negative();
        let limit = QuotaUsage { bytes: quota.bytes.unwrap_or(0), objects: quota.objects.unwrap_or(0) };
        Some(Free { quota, room: limit.minus(held), shards: reports.len() as u64 })
    }

    pub(super) fn fits(&self, growth: QuotaUsage) -> bool {
        (self.quota.bytes.is_none() || growth.bytes <= self.room.bytes)
            && (self.quota.objects.is_none() || growth.objects <= self.room.objects)
    }

    /// Returns what a write needs, and its shard's share of the rest.
    pub(super) fn share(&self, growth: QuotaUsage) -> QuotaUsage {
        let part = |room: u64, growth: u64| room.min(growth) + room.saturating_sub(growth) / self.shards;
        QuotaUsage { bytes: part(self.room.bytes, growth.bytes), objects: part(self.room.objects, growth.objects) }
    }
}
