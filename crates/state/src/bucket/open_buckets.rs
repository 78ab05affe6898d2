//! Opens and closes buckets in an object shard. A shard serves only its open buckets.
//!
//! The system group knows buckets by name; a shard only knows which ids are open. A bucket that is
//! not open is refused for reads and writes alike, so that a PUT and a DeleteBucket that race are
//! decided by their order in this log (B3).
//!
//! The system group numbers the changes of buckets. A shard keeps the highest number that it has seen for a bucket, and
//! refuses lower ones. So a late step of a creation never reopens a bucket that has been deleted since.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::store::rows::{ClosedBucketRow, OpenBucketRow, WritePause};
use crate::store::{Family, View};
use crate::store::{row_keys, rows};
use plinth_env::{InjectedFault, RarePath, injected, reached};
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::meta::{BucketAttempt, OpenWithRules, Outcome, RULES_STRICT, RefusalKind};
use plinth_protocol::{BucketId, HybridTime};

/// Most open uploads that the entry which closes a bucket drops itself; few in unit tests, so that every suite meets
/// both ways.
const UPLOADS_INLINE_MAX: usize = if cfg!(test) { 1 } else { 16 };

/// The end of the pause for a deletion.
const UNTIL_REOPENED: HybridTime = HybridTime(u64::MAX);

impl<V: View> Apply<'_, V> {
    /// Opens a bucket for a change, unless a later one has been here.
    pub(crate) fn open_bucket(&mut self, bucket: BucketId, attempt: u64) -> Result<Outcome, StateError> {
        decided!(self.check_attempt(bucket, attempt));
        match self.bucket(bucket)? {
            // What came without a number leaves none.
            Ok(row) if attempt > 0 => {
                row.record.attempt = Some(attempt);
                row.record.pause.take_if(|pause| pause.until == UNTIL_REOPENED && pause.round < attempt.into());
            }
            Ok(_) => {}
            Err(_) => {
                let (attempt, opened) = ((attempt > 0).then_some(attempt), self.opening_time(bucket)?);
                let keys = self.bucket_keys(bucket)?;
                let row = OpenBucketRow {
                    opened,
                    objects: 0,
                    bytes: 0,
                    attempt,
                    quota: None,
                    markers: None,
                    has_rules: false,
                    min_kek_version: keys.min_version,
                    gate: keys.gate,
                    snapshot_at: None,
                    ahead: None,
                    imported_at: None,
                    pause: None,
                };
                self.set_bucket(bucket, Some(row))?;
                self.batch.delete(Family::State, row_keys::closed_bucket(bucket));
            }
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn open_with_rules(&mut self, open: &OpenWithRules) -> Result<Outcome, StateError> {
        match self.open_bucket(open.change.bucket, open.change.attempt)? {
            Outcome::Done => self.learn_rules(open.change.bucket, &open.rules),
            refused => Ok(refused),
        }
    }

    /// Takes a bucket's rules over, unless later ones are known.
    pub(crate) fn learn_rules(&mut self, bucket: BucketId, rules: &BucketRules) -> Result<Outcome, StateError> {
        decided!(self.bucket(bucket));
        let known = self.rules(bucket)?;
        if rules.revision <= known.revision {
            return Ok(Outcome::Done);
        }
        // A gateway carries them here. The system group allows none of this, and locked versions depend on that.
        let unlocks = known.lock.is_some() && rules.lock.is_none()
            || rules.lock.is_some() && rules.versioning != Some(Versioning::Enabled);
        let mixes = known.versioning.is_some() && rules.versioning.is_none()
            || rules.atomic && rules.versioning.is_some()
            || known.atomic && !rules.atomic;
        // A bucket has its origin before it has anything else.
        let is_new = known.revision == 0 && self.bucket(bucket)?.is_ok_and(|row| row.record.objects == 0);
        let strays = rules.origin != known.origin && !is_new
            || rules.origin.is_some() && rules.atomic
            || rules.is_snapshot() && rules.versioning.is_some();
        if unlocks || mixes || strays {
            return Ok(refuse(RefusalKind::Invalid, "no bucket gets these rules after those that it has"));
        }
        if let Some(origin) = rules.origin.filter(|_| known.origin.is_none()) {
            self.begin_derived(bucket, origin)?;
        }
        if rules.lock.is_some() {
            let doubted_ms = self.shard.record.doubted_jumps_ms();
            self.shard.record.jumped_ms.get_or_insert(doubted_ms);
        }
        self.set_rules(bucket, rules)?;
        Ok(Outcome::Done)
    }

    /// Refuses a change that is older than one that has opened or closed the bucket here.
    fn check_attempt(&mut self, bucket: BucketId, attempt: u64) -> Decided<()> {
        let known = match self.bucket(bucket)? {
            Ok(row) => row.record.attempt,
            Err(_) => {
                let closed: Option<ClosedBucketRow> = self.read(Family::State, &row_keys::closed_bucket(bucket))?;
                closed.map(|row| row.attempt)
            }
        };
        let known = known.unwrap_or(0);
        if attempt < known {
            reached(RarePath::BucketChangeOvertaken);
        }
        Ok(match attempt < known && !injected(InjectedFault::FollowOvertakenChange) {
            true => Err(refusal(RefusalKind::StaleAttempt, format!("change {attempt} comes after change {known}"))),
            false => Ok(()),
        })
    }

    /// Keeps the shard's part of a bucket empty. Closing drops uploads, so no part closes before all are known to be empty.
    pub(crate) fn pause_attempt(
        &mut self,
        &BucketAttempt { bucket, attempt }: &BucketAttempt,
    ) -> Result<Outcome, StateError> {
        decided!(self.check_attempt(bucket, attempt));
        if self.has_own_versions(bucket)? {
            return Ok(refuse(RefusalKind::BucketNotEmpty, "objects are left"));
        }
        if let Ok(row) = self.bucket(bucket)? {
            row.record.pause = Some(WritePause { round: attempt.into(), until: UNTIL_REOPENED });
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn close_bucket(&mut self, bucket: BucketId, attempt: u64) -> Result<Outcome, StateError> {
        decided!(self.check_attempt(bucket, attempt));
        if attempt > 0 {
            return self.close_attempt(bucket, attempt);
        }
        self.close_open_bucket(bucket)
    }

    /// Closes a bucket and remembers the change by which that was done, also where it was never open: what
    /// would open it may be on its way.
    fn close_attempt(&mut self, bucket: BucketId, attempt: u64) -> Result<Outcome, StateError> {
        let outcome = self.close_open_bucket(bucket)?;
        if outcome == Outcome::Done {
            self.put(Family::State, row_keys::closed_bucket(bucket), &ClosedBucketRow { attempt });
        }
        Ok(outcome)
    }

    fn close_open_bucket(&mut self, bucket: BucketId) -> Result<Outcome, StateError> {
        let objects = match self.bucket(bucket)? {
            Ok(row) => row.record.objects.saturating_add(row.record.markers.unwrap_or(0)),
            Err(_) => return Ok(Outcome::Done),
        };
        if objects > 0 && self.shard.record.trim.is_some() && !self.has_own_versions(bucket)? {
            return Ok(refuse(RefusalKind::TryAgain, "the shard still removes the rows that a split has given away"));
        }
        if objects > 0 {
            return Ok(refuse(RefusalKind::BucketNotEmpty, format!("{objects} objects are left")));
        }
        decided!(self.end_derived(bucket));
        self.drop_uploads(bucket)?;
        self.release_bucket(bucket)?;
        self.set_bucket(bucket, None)?;
        Ok(Outcome::Done)
    }

    fn has_own_versions(&self, bucket: BucketId) -> Result<bool, StateError> {
        let current = row_keys::prefix(bucket, "");
        let history = crate::store::KeyRange::of_prefix(&row_keys::in_history(&current.start));
        Ok(!self.scan(Family::Objects, &current, 1)?.is_empty()
            || !self.scan(Family::Versions, &history, 1)?.is_empty())
    }

    /// Removes all open uploads of a bucket: at once where they are few, else as background work. They are gone for
    /// readers with the bucket, and stay so when it is opened again.
    fn drop_uploads(&mut self, bucket: BucketId) -> Result<(), StateError> {
        let range = row_keys::prefix(bucket, "");
        let limit = if self.follows(RULES_STRICT) { UPLOADS_INLINE_MAX + 1 } else { usize::MAX };
        let uploads = self.scan(Family::Uploads, &range, limit)?;
        if uploads.len() == limit {
            return self.discard_bucket(bucket);
        }
        for (place, _) in &uploads {
            let parsed = row_keys::parse(place).map_err(rows::unreadable(Family::Uploads))?;
            let upload = row_keys::parse_upload(parsed.suffix).map_err(rows::unreadable(Family::Uploads))?;
            self.drop_upload(bucket, &parsed.key, upload)?;
        }
        Ok(())
    }
}
