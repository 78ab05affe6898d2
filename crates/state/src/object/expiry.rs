//! Deletes object versions that lifecycle rules have expired, and changes the storage class of others. The lifecycle job
//! decides from a listing, so either happens only to a version that has not changed since that listing.

use super::version_lookup::{self, Version};
use crate::StateError;
use crate::events::Subject;
use crate::machine::apply::{Apply, decided, refuse};
use crate::store::row_keys;
use crate::store::{Family, View};
use plinth_protocol::bucket::lifecycle::Transition;
use plinth_protocol::events::EventKind;
use plinth_protocol::meta::{Outcome, RefusalKind};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::object::versions::{EXPIRIES_MAX, Expire, Expiry};
use plinth_protocol::{BucketId, RequestId};

impl<V: View> Apply<'_, V> {
    pub(crate) fn expire(&mut self, request: RequestId, expire: &Expire) -> Result<Outcome, StateError> {
        decided!(self.bucket(expire.bucket));
        if self.rules(expire.bucket)?.revision > expire.revision {
            return Ok(refuse(RefusalKind::StaleEpoch, "the bucket's configuration has changed"));
        }
        // After a jump of time nothing is known to be old.
        if self.shard.record.expiry_held_ms.is_some() {
            return Ok(Outcome::Changed(0));
        }
        let mut expired = 0;
        for expiry in expire.expiries.iter().take(EXPIRIES_MAX) {
            if let Some(version) = self.judged(expire.bucket, expiry)?
                && !self.is_served_by_peer(expire.bucket, expiry, &version.row)?
            {
                expired += u64::from(self.expire_version(request, expire.bucket, &expiry.key, version)?);
            }
        }
        Ok(Outcome::Changed(expired))
    }

    pub(crate) fn change_class(&mut self, transition: &Transition) -> Result<Outcome, StateError> {
        let Some(found) = self.in_transition(transition)? else { return Ok(Outcome::Changed(0)) };
        let (family, place) = found.place(transition.bucket, &transition.version.key);
        self.count_class(transition.bucket, found.row.class, found.row.size_bytes.wrapping_neg())?;
        self.count_class(transition.bucket, transition.class, found.row.size_bytes)?;
        self.put(family, place, &ObjectRow { class: transition.class, ..found.row });
        Ok(Outcome::Changed(1))
    }

    /// Returns the version that a transition names, if it and the bucket's rules are still as they were judged.
    pub(crate) fn in_transition(&mut self, transition: &Transition) -> Result<Option<Version>, StateError> {
        let Transition { bucket, revision, ref version, class } = *transition;
        if self.bucket(bucket)?.is_err()
            || self.rules(bucket)?.revision > revision
            || self.shard.record.expiry_held_ms.is_some()
        {
            return Ok(None);
        }
        let moves = |found: &Version| !found.row.marker && found.row.link.is_none() && found.row.class < class;
        Ok(self.judged(bucket, version)?.filter(moves))
    }

    /// Returns the version that an expiry names, if it is still as it was judged.
    fn judged(&self, bucket: BucketId, expiry: &Expiry) -> Result<Option<Version>, StateError> {
        let Expiry { key, version, request, successor, tags } = expiry;
        let found = version_lookup::find(self, bucket, key, Some(*version))?;
        let Some(found) = found.filter(|found| found.row.request == *request && found.row.tags == *tags) else {
            return Ok(None);
        };
        let latest = version_lookup::find(self, bucket, key, None)?.map(|latest| latest.row.modified);
        let holds = match *successor {
            Some(successor) => {
                let exists = latest == Some(successor)
                    || self.get(Family::Versions, &row_keys::history(bucket, key, successor))?.is_some();
                exists && successor > found.row.modified
            }
            None if found.row.marker => {
                let is_alone = self.scan(Family::Versions, &row_keys::history_of(bucket, key), 2)?.len() == 1;
                is_alone && latest == Some(found.row.modified)
            }
            None => found.is_current,
        };
        Ok(holds.then_some(found))
    }

    /// Returns whether it has gone: a version stays that is locked or not yet replicated, or whose event finds its
    /// queue full.
    fn expire_version(
        &mut self,
        request: RequestId,
        bucket: BucketId,
        key: &str,
        version: Version,
    ) -> Result<bool, StateError> {
        let marks = version.is_current && self.rules(bucket)?.versioning.is_some();
        let kind = if marks { EventKind::ExpiredWithMarker } else { EventKind::Expired };
        if crate::replication::copy_queues::is_queued(&version.row) || self.check_outbox(bucket, key, kind)?.is_err() {
            return Ok(false);
        }
        let id = version.row.version;
        let done = match marks {
            true => self.mark_as(bucket, key, Some(version.row), request, false)?.map(|marker| Some(marker.version)),
            false => self.remove(bucket, key, version, false)?.map(|()| id),
        };
        let Ok(id) = done else { return Ok(false) };
        self.raise(bucket, key, kind, Subject::Removed(id)).map(|()| true)
    }
}
