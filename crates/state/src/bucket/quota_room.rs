//! The quota of a bucket that several shards hold. Each shard has some *room*, and takes no write beyond it. What all shards hold,
//! with their room, stays within the quota.
//!
//! A gateway whose write finds no room has every shard return some, its own shard first. It then grants its own shard a part of what
//! is free. A shard takes a grant only from the last round that has reached it. So of two rounds at a time, one either sees the other's
//! grant or voids it.

use super::quotas::{counted_bytes, offset, usage};
use crate::StateError;
use crate::machine::apply::{Apply, count_down, decided};
use crate::store::View;
use crate::store::rows::{OpenBucketRow, QuotaRoom, UsageOffset};
use plinth_protocol::BucketId;
use plinth_protocol::bucket::quotas::{GrantRoom, QuotaUsage, ReturnRoom, RoomReport};
use plinth_protocol::meta::Outcome;
use plinth_protocol::object::UploadRow;

impl<V: View> Apply<'_, V> {
    pub(crate) fn return_room(&mut self, command: &ReturnRoom) -> Result<Outcome, StateError> {
        let offset = offset(self, command.bucket)?;
        let row = &mut decided!(self.bucket(command.bucket)).record;
        let used = usage(row).wrapping_plus(offset);
        let Some(own) = &mut row.quota else {
            return Ok(Outcome::Room(Box::new(RoomReport { quota: Default::default(), held: used })));
        };
        let kept = own.room.filter(|_| command.keeps_half).unwrap_or_default().free;
        let free = QuotaUsage { bytes: kept.bytes / 2, objects: kept.objects / 2 };
        own.room = Some(QuotaRoom { free, round: Some(command.round) });
        Ok(Outcome::Room(Box::new(RoomReport { quota: own.quota, held: used.wrapping_plus(free) })))
    }

    pub(crate) fn grant_room(&mut self, grant: &GrantRoom) -> Result<Outcome, StateError> {
        let own = decided!(self.bucket(grant.bucket)).record.quota.as_mut();
        let room = own.and_then(|own| own.room.as_mut()).filter(|room| room.round == Some(grant.round));
        let Some(room) = room else { return Ok(Outcome::Changed(0)) };
        *room = QuotaRoom { free: room.free.plus(grant.room), round: None };
        Ok(Outcome::Changed(1))
    }

    /// Leaves a bucket without room here, and voids the round that is under way.
    pub(crate) fn forget_room(&mut self, bucket: BucketId) -> Result<(), StateError> {
        self.bucket_quota(bucket)?.into_iter().for_each(|own| own.room = None);
        Ok(())
    }

    /// Stops counting a bucket that a split has given away whole.
    pub(crate) fn release_to_other_shard(&mut self, bucket: BucketId) -> Result<(), StateError> {
        let counted = self.bucket(bucket)?.ok().map(|row| usage(&row.record));
        self.move_elsewhere(bucket, counted.unwrap_or_default())?;
        let Some(own) = self.bucket(bucket)?.ok().and_then(|row| row.record.quota.take()) else { return Ok(()) };
        let mut account = self.account_quota(&own.account)?;
        count_down(&mut account.buckets, 1);
        self.put_account_quota(&own.account, &account);
        Ok(())
    }

    /// Takes versions out of the counters that the other half of a split has. They free no room.
    pub(crate) fn uncount_trimmed(&mut self, bucket: BucketId, gone: &UsageOffset) -> Result<(), StateError> {
        self.count_object(bucket, gone.objects, gone.bytes, count_down)?;
        if let Ok(OpenBucketRow { markers: Some(markers), .. }) = self.bucket(bucket)?.map(|row| &mut row.record) {
            count_down(markers, gone.markers);
        }
        self.move_elsewhere(
            bucket,
            QuotaUsage { bytes: gone.bytes, objects: gone.objects.saturating_add(gone.markers) },
        )
    }

    /// The same for the parts of an open upload. Until then they count in both halves.
    pub(crate) fn uncount_trimmed_parts(&mut self, bucket: BucketId, upload: &UploadRow) -> Result<(), StateError> {
        let Some(own) = self.bucket_quota(bucket)? else { return Ok(()) };
        let bytes = counted_bytes(upload, Some(own.parts.since));
        count_down(&mut own.parts.bytes, bytes);
        self.move_elsewhere(bucket, QuotaUsage { bytes, objects: 0 })
    }

    /// Counts usage of a bucket's account as that of other shards.
    fn move_elsewhere(&mut self, bucket: BucketId, moved: QuotaUsage) -> Result<(), StateError> {
        let Some(name) = self.bucket_quota(bucket)?.map(|own| own.account.clone()) else { return Ok(()) };
        let mut account = self.account_quota(&name)?;
        (account.used, account.elsewhere) = (account.used.minus(moved), account.elsewhere.plus(moved));
        self.put_account_quota(&name, &account);
        Ok(())
    }
}
