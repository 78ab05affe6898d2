//! Takes a snapshot of a bucket that several shards hold, in two steps.
//!
//! First each shard pauses the bucket's writes and names the earliest time that it could take. Then all take the latest of these
//! times, and go on. No shard has written in between, so the snapshot shows the bucket at a moment when all were paused.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::store::rows::WritePause;
use crate::store::{Family, View, row_keys};
use plinth_protocol::BucketId;
use plinth_protocol::bucket::snapshots::{Derivation, OriginKind, SNAPSHOT_PAUSE_MS, SnapshotRound};
use plinth_protocol::meta::{CLOCK_BOUND_MS, Outcome, RefusalKind};

impl<V: View> Apply<'_, V> {
    /// Holds a write up while its bucket pauses.
    pub(crate) fn check_unpaused(&mut self, bucket: BucketId) -> Decided<()> {
        let now = self.now;
        Ok(match self.bucket(bucket)?.ok().and_then(|row| row.record.pause) {
            Some(pause) if now < pause.until => {
                Err(refusal(RefusalKind::TryAgain, "a snapshot is being taken, or the bucket deleted"))
            }
            _ => Ok(()),
        })
    }

    /// Pauses the source of a snapshot. What an interrupted round has taken here is given up.
    pub(crate) fn prepare_snapshot(&mut self, round: &SnapshotRound) -> Result<Outcome, StateError> {
        let derived = decided!(self.derived(round.snapshot));
        if derived.origin.kind != OriginKind::Snapshot || derived.clones > 0 {
            return Ok(refuse(RefusalKind::WrongBucketState, "it is no snapshot, or has clones"));
        }
        let source = derived.origin.parent;
        decided!(self.check_attachable(round.snapshot, source));
        let at = decided!(self.next_snapshot_time(source));
        if let Some(moment) = derived.moment {
            self.batch.delete(Family::State, row_keys::snapshot(source, moment.at));
        }
        let derived = Derivation { moment: None, is_ready: false, ..derived };
        self.keep_derived(round.snapshot, derived.clone());
        let until = self.now.after(SNAPSHOT_PAUSE_MS);
        decided!(self.bucket(source)).record.pause = Some(WritePause { round: round.round, until });
        Ok(Outcome::Derived(Box::new(Derivation { moment: Some(self.moment(source, at)?), ..derived })))
    }

    /// Takes a snapshot at the time of its round, if the pause has lasted.
    pub(crate) fn take_snapshot(&mut self, round: &SnapshotRound) -> Result<Outcome, StateError> {
        let (derived, now) = (decided!(self.derived(round.snapshot)), self.now);
        let source = &mut decided!(self.bucket(derived.origin.parent)).record;
        let is_paused = source.pause.is_some_and(|pause| pause.round == round.round && now < pause.until);
        let is_possible =
            |at: &_| Some(*at) > source.snapshot_at && *at <= now.after(SNAPSHOT_PAUSE_MS + 2 * CLOCK_BOUND_MS);
        let Some(at) = round.at.filter(|at| is_paused && is_possible(at)) else {
            return Ok(refuse(RefusalKind::StaleEpoch, "the pause for the snapshot has ended"));
        };
        source.pause = None;
        decided!(self.check_attachable(round.snapshot, derived.origin.parent));
        self.attach_snapshot(round.snapshot, derived, at)
    }
}
