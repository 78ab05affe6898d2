//! S3 Object Lock: refuses the deletion of protected versions, and checks changes of retentions and legal holds.
//!
//! A retention is measured in the shard's time, minus any jumps of that time since the retention was set, whether or
//! not an operator has confirmed them. So no clock ends a retention early, and downtime of the cluster prolongs it.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, count_up, refusal};
use crate::machine::paging;
use crate::store::row_keys;
use crate::store::rows::{AppliedRow, ShardRow};
use crate::store::{Family, View};
use plinth_env::{InjectedFault, injected};
use plinth_protocol::cluster::calendar::GAP_MS_MIN;
use plinth_protocol::meta::{Refusal, RefusalKind, RetentionChange};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::object::lock::{LegalHold, ObjectLock, Retention, RetentionMode};
use plinth_protocol::{BucketId, HybridTime};

/// Returns the retention of a lock, unless it has ended.
fn running(lock: &ObjectLock, shard: &ShardRow, now: HybridTime) -> Option<Retention> {
    let jumped_before_ms = lock.jumped_ms.unwrap_or(0);
    let jumps_ms = shard.jumped_ms.unwrap_or(0).saturating_sub(jumped_before_ms);
    // A correction has taken its part of these jumps out of the date already.
    let uncorrected_ms = jumps_ms.saturating_sub(shard.corrected_since_ms(jumped_before_ms));
    let doubted_ms = shard.calendar().offset_ms().saturating_add(uncorrected_ms).max(shard.ahead_ms());
    lock.retention.filter(|retention| now.millis().saturating_sub(doubted_ms) < retention.until_ms)
}

fn locked(text: &str) -> Refusal {
    refusal(RefusalKind::ObjectLocked, text)
}

/// Returns whether the lock that a deleted version had still protects it. Apply never deletes such a version; garbage
/// collection asks all the same before it destroys the bytes.
pub(crate) fn still_protects<V: View>(view: &V, lock: &ObjectLock) -> Result<bool, StateError> {
    let shard: Option<ShardRow> = paging::read(view, Family::State, row_keys::SHARD)?;
    let applied: Option<AppliedRow> = paging::read(view, Family::State, row_keys::APPLIED)?;
    let Some((shard, applied)) = shard.zip(applied) else { return Ok(true) };
    Ok(lock.legal_hold == Some(LegalHold::On) || running(lock, &shard, applied.time).is_some())
}

impl<V: View> Apply<'_, V> {
    /// Takes note of the time since the entry before.
    pub(crate) fn note_gap(&mut self, gap_ms: u64) {
        if let Some(jumped_ms) = self.shard.record.jumped_ms.as_mut().filter(|_| gap_ms > GAP_MS_MIN) {
            count_up(jumped_ms, gap_ms);
        }
    }

    /// Counts a known lead as a jump. So a retention waits for it also when the clocks are wrong again, and the lead no longer shows.
    pub(crate) fn count_presumed_jump(&mut self) {
        let presumed_ms = self.shard.record.presumed_jump_ms();
        if let Some(jumped_ms) = self.shard.record.jumped_ms.as_mut() {
            *jumped_ms = presumed_ms.max(*jumped_ms);
        }
    }

    /// Refuses to let a locked version be destroyed. A governance retention that is bypassed is taken off the row.
    pub(crate) fn unlock(&self, row: &mut ObjectRow, bypass: bool) -> Result<(), Refusal> {
        let Some(lock) = row.lock.as_deref_mut().filter(|_| !injected(InjectedFault::IgnoreObjectLock)) else {
            return Ok(());
        };
        if lock.legal_hold == Some(LegalHold::On) {
            return Err(locked("the version is under a legal hold"));
        }
        match running(lock, &self.shard.record, self.now) {
            Some(retention) if retention.mode == RetentionMode::Governance && bypass => lock.retention = None,
            Some(_) => return Err(locked("the version's retention has not ended")),
            None => {}
        }
        Ok(())
    }

    /// Refuses a lock that a request names for a new object, if its bucket has none or its retention is over.
    pub(crate) fn check_new_lock(&mut self, bucket: BucketId, lock: Option<&ObjectLock>) -> Decided<()> {
        let Some(lock) = lock else { return Ok(Ok(())) };
        Ok(self.check_lock_enabled(bucket)?.and_then(|()| self.check_future(lock.retention)))
    }

    /// Returns the lock of a version that a request writes. At a standby site that is a replica, which keeps the lock of its
    /// original: the bucket's default may be younger than the version.
    pub(crate) fn written_lock(
        &mut self,
        bucket: BucketId,
        named: Option<&ObjectLock>,
    ) -> Result<Option<Box<ObjectLock>>, StateError> {
        if !self.is_following(bucket)? {
            return self.new_lock(bucket, named);
        }
        Ok(named.map(|lock| Box::new(ObjectLock { jumped_ms: self.confirmed_jumps(), ..*lock })))
    }

    /// Returns the lock of a new version: the one that was named, with the bucket's default if that has no retention.
    pub(crate) fn new_lock(
        &mut self,
        bucket: BucketId,
        named: Option<&ObjectLock>,
    ) -> Result<Option<Box<ObjectLock>>, StateError> {
        let Some(rule) = self.rules(bucket)?.lock else { return Ok(None) };
        let named = named.copied().unwrap_or_default();
        let default = rule.default.map(|default| Retention {
            mode: default.mode,
            // From the later of the two times, in case that the jump between them is true.
            until_ms: self.date_ms().saturating_add(default.period_ms()),
        });
        let lock = ObjectLock { retention: named.retention.or(default), jumped_ms: None, ..named };
        Ok((lock != ObjectLock::default()).then(|| Box::new(ObjectLock { jumped_ms: self.confirmed_jumps(), ..lock })))
    }

    /// Returns a lock with another retention, if the one that it has allows that.
    pub(crate) fn change_retention(&self, old: ObjectLock, change: &RetentionChange) -> Result<ObjectLock, Refusal> {
        self.check_future(change.retention)?;
        let new = ObjectLock { retention: change.retention, jumped_ms: self.confirmed_jumps(), ..old };
        let Some(running) = running(&old, &self.shard.record, self.now) else { return Ok(new) };
        if change.retention.is_some_and(|new| new.mode == running.mode && new.until_ms >= running.until_ms) {
            // Counting from a later jump could end it earlier.
            return Ok(ObjectLock { jumped_ms: old.jumped_ms, ..new });
        }
        match running.mode {
            RetentionMode::Governance if change.bypass => Ok(new),
            _ => Err(locked("a retention can only be extended")),
        }
    }

    pub(crate) fn check_lock_enabled(&mut self, bucket: BucketId) -> Decided<()> {
        let missing = || refusal(RefusalKind::LockNotEnabled, "the bucket has no object lock");
        Ok(self.rules(bucket)?.lock.map(drop).ok_or_else(missing))
    }

    fn check_future(&self, retention: Option<Retention>) -> Result<(), Refusal> {
        let shard = &self.shard.record;
        // The part of a lead that is not counted as a jump may vanish with the next wrong clock.
        let uncounted_ms = shard.uncorrected_lead_ms().saturating_sub(shard.jumped_ms.unwrap_or(0));
        let earliest_ms = self.earliest_date_ms().saturating_add(uncounted_ms);
        match retention.is_some_and(|retention| retention.until_ms <= earliest_ms) {
            true => Err(refusal(RefusalKind::RetentionOver, "the retention would end in the past")),
            false => Ok(()),
        }
    }

    /// Returns the jumps of time that a new retention need not wait for: clients' dates agree with them.
    pub(crate) fn confirmed_jumps(&self) -> Option<u64> {
        let shard = &self.shard.record;
        shard.jumped_ms.map(|all| all.saturating_sub(shard.doubted_jumps_ms())).filter(|ms| *ms > 0)
    }
}
