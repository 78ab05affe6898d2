//! Enforces quotas in an object shard: a commit that would exceed a quota is refused.
//!
//! Only the buckets of accounts with a quota are *counted*. Their rows name the account. The account's row in this
//! shard sums their usage, and records the account's usage in other shards. For any other bucket a commit does no extra
//! read or write.
//!
//! Parts count from when their bucket is counted. Earlier ones count when their upload is completed.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, count_down, count_up, refusal};
use crate::machine::paging::{Taken, each_row, read};
use crate::object::version_lookup::Rows;
use crate::store::row_keys;
use crate::store::rows::{self, AccountQuotaRow, BucketQuota, OpenBucketRow, QuotaRoom, UsageOffset};
use crate::store::{Family, KeyRange, View};
use plinth_protocol::bucket::quotas::*;
use plinth_protocol::meta::{LIST_ENTRIES_MAX, Outcome, Refusal, RefusalKind};
use plinth_protocol::object::{ObjectRow, PartRow, UploadRow};
use plinth_protocol::{BucketId, GroupId, HybridTime, UploadId};

/// What a commit removes from a bucket, and what it adds.
#[derive(Clone, Copy, Default)]
pub(crate) struct Change {
    /// Sizes of the key's object before and after.
    objects: [Option<u64>; 2],
    /// Bytes of counted parts before and after.
    parts: [u64; 2],
    /// It is counted, but never refused.
    unchecked: bool,
}

impl Change {
    pub(crate) fn of_object(old: Option<&ObjectRow>, size_bytes: Option<u64>) -> Self {
        Change { objects: [old.map(|row| row.size_bytes), size_bytes], ..Change::default() }
    }

    pub(crate) fn unchecked(self) -> Self {
        Change { unchecked: true, ..self }
    }

    fn of_part(since: HybridTime, old: Option<&PartRow>, size_bytes: u64) -> Self {
        let old = old.filter(|old| old.modified > since).map_or(0, |old| old.size_bytes);
        Change { parts: [old, size_bytes], ..Change::default() }
    }

    fn usage(&self) -> [QuotaUsage; 2] {
        [0, 1].map(|at| QuotaUsage {
            bytes: self.objects[at].unwrap_or(0).saturating_add(self.parts[at]),
            objects: self.objects[at].is_some().into(),
        })
    }

    /// Refuses only what grows, so that whoever is over a quota can get back under it. The text has no figures: the
    /// writer may be of another account.
    fn check(&self, whose: &str, quota: Quota, used: QuotaUsage) -> Result<(), Refusal> {
        let [before, after] = self.usage();
        let growth = after.minus(before);
        let is_over = |used: u64, growth, max: Option<u64>| {
            growth > 0 && max.is_some_and(|max| used.saturating_add(growth) > max)
        };
        let unit = match () {
            () if self.unchecked => return Ok(()),
            () if is_over(used.bytes, growth.bytes, quota.bytes) => "bytes",
            () if is_over(used.objects, growth.objects, quota.objects) => "objects",
            () => return Ok(()),
        };
        Err(refusal(RefusalKind::QuotaExceeded, format!("The request would exceed the {whose}'s quota of {unit}.")))
    }
}

/// Returns what a bucket counts with.
pub(crate) fn usage(row: &OpenBucketRow) -> QuotaUsage {
    let parts = row.quota.as_ref().map_or(0, |quota| quota.parts.bytes);
    QuotaUsage { bytes: row.bytes.saturating_add(parts), objects: row.objects.saturating_add(row.markers.unwrap_or(0)) }
}

/// Returns what makes the usage of a bucket's shards add up, although both halves of a split have some rows for a while.
pub(crate) fn offset(rows: &impl Rows, bucket: BucketId) -> Result<QuotaUsage, StateError> {
    let offset: UsageOffset = rows.record(Family::State, &row_keys::usage_offset(bucket))?.unwrap_or_default();
    Ok(QuotaUsage { bytes: offset.bytes, objects: offset.objects.wrapping_add(offset.markers) })
}

pub(super) fn counted_bytes(upload: &UploadRow, since: Option<HybridTime>) -> u64 {
    upload.counted.filter(|counted| Some(counted.since) == since).map_or(0, |counted| counted.bytes)
}

impl<V: View> Apply<'_, V> {
    pub(super) fn bucket_quota(&mut self, bucket: BucketId) -> Result<Option<&mut BucketQuota>, StateError> {
        Ok(self.bucket(bucket)?.ok().and_then(|row| row.record.quota.as_mut()))
    }

    fn counted_since(&mut self, bucket: BucketId) -> Result<Option<HybridTime>, StateError> {
        Ok(self.bucket_quota(bucket)?.map(|quota| quota.parts.since))
    }

    pub(super) fn account_quota(&self, account: &str) -> Result<AccountQuotaRow, StateError> {
        Ok(self.read(Family::State, &row_keys::account_quota(account))?.unwrap_or_default())
    }

    pub(super) fn put_account_quota(&mut self, account: &str, row: &AccountQuotaRow) {
        match row.buckets {
            0 => self.batch.delete(Family::State, row_keys::account_quota(account)),
            _ => self.put(Family::State, row_keys::account_quota(account), row),
        }
    }

    /// Counts a change, or refuses it. This must be a command's last check, and come before the bucket's counters change.
    pub(crate) fn charge(&mut self, bucket: BucketId, change: Change) -> Decided<()> {
        let counted = self.bucket(bucket)?.ok().and_then(|row| Some((row.record.quota.clone()?, usage(&row.record))));
        let Some((own, used)) = counted else { return Ok(Ok(())) };
        // A standby site keeps versions that its source has deleted, so it may need more than the same quota.
        let change = if self.is_following(bucket)? { change.unchecked() } else { change };
        let mut account = self.account_quota(&own.account)?;
        let [before, after] = change.usage();
        let is_shared = own.quota != Quota::default() && self.is_cut(bucket)?;
        let room = is_shared.then(|| own.room.unwrap_or_default());
        let limit = QuotaUsage { bytes: own.quota.bytes.unwrap_or(0), objects: own.quota.objects.unwrap_or(0) };
        let checked = change.check("bucket", own.quota, room.map_or(used, |room| limit.minus(room.free)));
        if checked.is_err() && is_shared && !self.is_room_sought {
            self.room_wanted = Some(RoomWanted { bucket, growth: after.minus(before) });
            return Ok(Err(refusal(RefusalKind::TryAgain, "other shards of the bucket may have room")));
        }
        let checked =
            checked.and_then(|()| change.check("account", account.quota, account.used.plus(account.elsewhere)));
        if checked.is_ok() {
            account.used = account.used.minus(before).plus(after);
            self.put_account_quota(&own.account, &account);
            if let Some(own) = self.bucket_quota(bucket)? {
                count_down(&mut own.parts.bytes, change.parts[0]);
                count_up(&mut own.parts.bytes, change.parts[1]);
                own.room = room.map(|room| QuotaRoom { free: room.free.plus(before).minus(after), ..room });
            }
        }
        Ok(checked)
    }

    /// As [`Apply::charge`], for a change that also ends an upload.
    pub(crate) fn charge_end(&mut self, bucket: BucketId, upload: &UploadRow, change: Change) -> Decided<()> {
        let parts = [counted_bytes(upload, self.counted_since(bucket)?), 0];
        self.charge(bucket, Change { parts, ..change })
    }

    /// As [`Apply::charge`], for a part of an open upload.
    pub(crate) fn charge_part(
        &mut self,
        bucket: BucketId,
        key: &str,
        upload: UploadId,
        old: Option<&PartRow>,
        size_bytes: u64,
    ) -> Decided<()> {
        self.charge_part_as((bucket, key, upload), old, size_bytes, false)
    }

    /// As [`Apply::charge_part`], but nothing is refused.
    pub(crate) fn count_part(
        &mut self,
        bucket: BucketId,
        key: &str,
        upload: UploadId,
        old: Option<&PartRow>,
        size_bytes: u64,
    ) -> Result<(), StateError> {
        self.charge_part_as((bucket, key, upload), old, size_bytes, true).map(drop)
    }

    fn charge_part_as(
        &mut self,
        (bucket, key, upload): (BucketId, &str, UploadId),
        old: Option<&PartRow>,
        size_bytes: u64,
        unchecked: bool,
    ) -> Decided<()> {
        // Within the entry that begins the count, times can't tell earlier parts from later ones.
        let since = self.counted_since(bucket)?.filter(|since| self.now > *since);
        let Some(since) = since else { return Ok(Ok(())) };
        let change = Change { unchecked, ..Change::of_part(since, old, size_bytes) };
        let (charged, place) = (self.charge(bucket, change)?, row_keys::upload(bucket, key, upload));
        if charged.is_ok()
            && let Some(mut row) = self.read_kept::<UploadRow>(Family::Uploads, &place)?
        {
            let bytes = counted_bytes(&row.record, Some(since)).saturating_sub(change.parts[0]);
            row.record.counted = Some(CountedParts { since, bytes: bytes.saturating_add(size_bytes) });
            self.batch.put(Family::Uploads, place, row.encode());
        }
        Ok(charged)
    }

    pub(crate) fn learn_quotas(&mut self, learn: &LearnQuotas) -> Result<Outcome, StateError> {
        let as_of = Some(learn.as_of);
        if as_of < self.account_quota(&learn.account)?.as_of {
            return Ok(Outcome::Refused(refusal(RefusalKind::StaleEpoch, "the shard knows later quotas")));
        }
        for bucket in learn.released.iter().take(QUOTA_BUCKETS_MAX) {
            self.release_bucket(*bucket)?;
        }
        let mut account = AccountQuotaRow {
            quota: learn.quota,
            elsewhere: learn.elsewhere,
            as_of,
            ..self.account_quota(&learn.account)?
        };
        let parts = CountedParts { since: self.now, bytes: 0 };
        for (bucket, quota) in learn.counted.iter().take(QUOTA_BUCKETS_MAX).copied() {
            if !self.meets(bucket)? {
                continue;
            }
            let Ok(row) = self.bucket(bucket)? else { continue };
            if row.record.quota.is_none() {
                account.used = account.used.plus(usage(&row.record));
                count_up(&mut account.buckets, 1);
            }
            let own = row.record.quota.get_or_insert_with(|| BucketQuota {
                account: learn.account.clone(),
                quota,
                parts,
                room: None,
            });
            // Room is a part of one certain quota.
            (own.quota, own.room) = (quota, own.room.filter(|_| own.quota == quota));
        }
        self.put_account_quota(&learn.account, &account);
        Ok(Outcome::Done)
    }

    /// Stops counting a bucket.
    pub(crate) fn release_bucket(&mut self, bucket: BucketId) -> Result<(), StateError> {
        let counted = self.bucket(bucket)?.ok().and_then(|row| Some((usage(&row.record), row.record.quota.take()?)));
        let Some((used, own)) = counted else { return Ok(()) };
        let mut account = self.account_quota(&own.account)?;
        account.used = account.used.minus(used);
        count_down(&mut account.buckets, 1);
        self.put_account_quota(&own.account, &account);
        Ok(())
    }
}

/// Decides a write as the next entry would, and drops the changes.
pub(crate) fn fit<V: View>(view: &V, query: &FitQuery) -> Result<Outcome, StateError> {
    // Neither the group nor the index matters to quotas.
    let mut apply = Apply::begin(view, GroupId(u64::MAX), 0, HybridTime(u64::MAX))?;
    let FitQuery { bucket, ref key, part, size_bytes } = *query;
    let charged = if let Some((upload, number)) = part {
        let old = apply.read(Family::Parts, &row_keys::part(bucket, key, upload, number))?;
        apply.charge_part(bucket, key, upload, old.as_ref(), size_bytes)?
    } else {
        let old = apply.read(Family::Objects, &row_keys::object(bucket, key))?;
        let change = apply.succession(bucket, key, old)?.change(size_bytes);
        apply.charge(bucket, change)?
    };
    // Only the commit asks the other shards of a bucket for room.
    let charged = charged.or_else(|refusal| if apply.room_wanted.is_some() { Ok(()) } else { Err(refusal) });
    Ok(charged.map_or_else(Outcome::Refused, |()| Outcome::Done))
}

/// Returns the counted buckets from one on.
pub(crate) fn page<V: View>(view: &V, from: BucketId) -> Result<QuotasPage, StateError> {
    let range = KeyRange { start: row_keys::open_bucket(from), ..KeyRange::of_prefix(row_keys::OPEN_BUCKETS) };
    let mut buckets = Vec::new();
    let more = each_row(view, Family::State, &range, LIST_ENTRIES_MAX, |place, row| {
        let row: OpenBucketRow = rows::decode(Family::State, row)?;
        let used = usage(&row);
        let Some(BucketQuota { account, quota, .. }) = row.quota else { return Ok(Taken::Nothing) };
        let bucket = row_keys::parse_open_bucket(place).map_err(rows::unreadable(Family::State))?;
        let used = used.wrapping_plus(offset(view, bucket)?);
        let whole: AccountQuotaRow = read(view, Family::State, &row_keys::account_quota(&account))?.unwrap_or_default();
        buckets.push(CountedBucket { bucket, quota, used, account, account_quota: whole.quota });
        Ok(Taken::Line)
    })?;
    Ok(QuotasPage { buckets, more })
}
