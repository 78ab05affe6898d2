//! Point-in-time recovery of a bucket: new versions restore each key's earlier state, and nothing is destroyed.
//!
//! Each key is checked and changed in one commit, so no client write comes between. A key that already has its earlier
//! state is left alone, so any commit may be repeated.

use super::point_in_time;
use super::snapshots::KEYS_AT_A_TIME;
use crate::StateError;
use crate::events::Subject;
use crate::machine::apply::{Apply, Decided, count_up, decided, refuse};
use crate::object::version_lookup;
use crate::store::View;
use crate::store::row_keys;
use plinth_protocol::bucket::Versioning;
use plinth_protocol::bucket::snapshots::{RecoverKeys, RecoveryCounts, RecoveryState};
use plinth_protocol::events::EventKind;
use plinth_protocol::meta::{Outcome, RefusalKind};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::replication::SOURCE_AHEAD_MS_MAX;
use plinth_protocol::{BucketId, RequestId, VersionId};

impl<V: View> Apply<'_, V> {
    pub(crate) fn recover_keys(&mut self, request: RequestId, command: &RecoverKeys) -> Result<Outcome, StateError> {
        let (bucket, mut next, mut counts) = (command.moment.bucket, command.clone(), RecoveryCounts::default());
        let erased = std::mem::take(&mut next.erased);
        decided!(self.bucket(bucket));
        if self.rules(bucket)?.versioning != Some(Versioning::Enabled) {
            return Ok(refuse(RefusalKind::WrongBucketState, "a recovery needs a bucket with versioning enabled"));
        }
        decided!(self.check_writer(bucket, None));
        let Some(began) = command.began else {
            next.began = Some(self.now.max(self.after_snapshots(bucket)?));
            if Some(command.moment.at) >= next.began {
                return Ok(refuse(RefusalKind::Invalid, "the time is in the future"));
            }
            // A snapshot knows its own. No replica was further ahead than it may be.
            let furthest = command.moment.at.after(SOURCE_AHEAD_MS_MAX + 1);
            let reach = self.moment(bucket, command.moment.at)?.reach.map(|reach| reach.min(furthest));
            next.moment.reach = command.moment.reach.or(reach);
            return Ok(Outcome::Recovered(Box::new(RecoveryState {
                next: Some(next),
                counts,
                are_tables_checked: false,
            })));
        };
        // The walk sees the rows before this entry. It only names the keys: those that are new in it stay anyway.
        let from = command.after.as_ref().map(|key| row_keys::after(bucket, key));
        let (mut walk, mut is_held_up) =
            (point_in_time::walk(self.view, command.moment, &command.prefix, from)?, false);
        for _ in 0..KEYS_AT_A_TIME {
            let Some((key, _)) = walk.next()? else { break };
            let then = point_in_time::latest_at(self, command.moment, &key, usize::MAX)?.filter(|row| !row.marker);
            let latest = version_lookup::find(self, bucket, &key, None)?.map(|latest| latest.row);
            let is_newer = latest.as_ref().is_some_and(|row| row.shown_from() >= began);
            let current = latest.filter(|row| !row.marker);
            let counter = match (&then, &current) {
                (None, None) => &mut counts.unchanged,
                (Some(then), Some(now))
                    if point_in_time::owner_of(bucket, then) == point_in_time::owner_of(bucket, now) =>
                {
                    &mut counts.unchanged
                }
                _ if is_newer => &mut counts.newer,
                (Some(then), _) if erased.iter().any(|(it, until)| it.selects(&key) && then.shown_from() <= *until) => {
                    counts.erased.get_or_insert(0)
                }
                _ => {
                    if !command.is_dry_run
                        && let Err(refusal) = self.rewind(request, bucket, &key, then.as_ref(), current)?
                    {
                        if next.after == command.after {
                            return Ok(Outcome::Refused(refusal));
                        }
                        // The keys before it are decided. The next commit begins with this one.
                        is_held_up = true;
                        break;
                    }
                    if then.is_some() { &mut counts.restored } else { &mut counts.marked }
                }
            };
            count_up(counter, 1);
            next.after = Some(key);
        }
        let next = if is_held_up || !walk.has_ended() { Some(next) } else { self.in_next_shard(next)? };
        Ok(Outcome::Recovered(Box::new(RecoveryState { next, counts, are_tables_checked: false })))
    }

    /// Returns the step with which a recovery goes on beyond this shard's range, if keys with its prefix can lie there.
    fn in_next_shard(&self, step: RecoverKeys) -> Result<Option<RecoverKeys>, StateError> {
        let Some(end) = self.shard.record.range.as_ref().and_then(|range| range.end.as_ref()) else { return Ok(None) };
        let goes_on = end.bucket == crate::ranges::home(self, step.moment.bucket)? && end.key.starts_with(&step.prefix);
        Ok(goes_on.then(|| RecoverKeys { from: Some(end.key.clone()), ..step }))
    }

    /// Gives a key a new version with the bytes of an older one, or a delete marker. No quota refuses either.
    fn rewind(
        &mut self,
        request: RequestId,
        bucket: BucketId,
        key: &str,
        then: Option<&ObjectRow>,
        current: Option<ObjectRow>,
    ) -> Decided<()> {
        let kind = if then.is_some() { EventKind::Copy } else { EventKind::MarkerCreated };
        if let Err(refusal) = self.check_outbox(bucket, key, kind)? {
            return Ok(Err(refusal));
        }
        let Some(then) = then else {
            return match self.mark(bucket, key, current, request)? {
                Ok(marker) => self.raise(bucket, key, kind, Subject::Removed(Some(marker.version))).map(Ok),
                Err(refusal) => Ok(Err(refusal)),
            };
        };
        let succession = self.succession(bucket, key, current)?;
        let (modified, acl, lock) = (succession.modified, then.acl.clone(), self.new_lock(bucket, None)?);
        let mut row = ObjectRow { modified, request, acl, lock, ..point_in_time::linked(bucket, then) };
        // No fragment names it, so nobody has to draw its id beforehand.
        if let Err(refusal) = self.identify(bucket, key, &mut row, Some(VersionId(request.0)))? {
            return Ok(Err(refusal));
        }
        let _ = self.charge(bucket, succession.change(row.size_bytes).unchecked())?;
        self.publish_row(bucket, key, succession, &row)?;
        self.count_link(bucket, key, &row, count_up)?;
        self.raise(bucket, key, kind, Subject::Object(&row)).map(Ok)
    }
}
