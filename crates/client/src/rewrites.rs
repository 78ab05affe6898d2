//! The admission of rewrites: packing, repacking, transitions, widening and re-encryption.
//!
//! Each of them writes new bytes before the old ones are freed. That takes room from clients, and the old bytes count
//! against the limits of backup agents. So the functions that rewrite stored data require a [`Permit`], which a job gets from
//! its [`Rewriter`]. Repair needs none: the rebuilding of lost redundancy never waits.
//!
//! A gateway surveys the cluster every few seconds while it rewrites, and counts what it has admitted since. `survey.rs`
//! judges without I/O, `room.rs` measures pools, and `abandoned.rs` removes what failed rewrites have written.

mod abandoned;
pub(crate) mod attempts;
mod purpose;
mod room;
mod survey;
mod surveying;
pub(crate) mod tally;
mod wait;

pub use purpose::Purpose;
pub use room::PoolRoom;
pub use survey::{Admitted, Rewrite, Survey};
pub use wait::Wait;

use crate::client::Client;
use crate::write::ObjectWriter;
use attempts::Attempts;
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::object::Body;
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{Failure, FailureKind, GroupId};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Pause before a rewrite that waits asks again.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// Longest time that some bytes count for, whatever the rate.
const PIECE_TIME_MAX: Duration = Duration::from_secs(3600);

/// Returns how long so many bytes take at a rate in bytes a second.
pub fn time_of(bytes: u64, rate: u64) -> Duration {
    let micros = u128::from(bytes) * 1_000_000 / u128::from(rate.max(1));
    Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX)).min(PIECE_TIME_MAX)
}

/// Returns the bytes that a rewrite of these stripes replaces, without parity.
pub fn stored_bytes_of(stripes: &[StripeRef]) -> u64 {
    stripes.iter().map(|stripe| stripe.payload_bytes).fold(0, u64::saturating_add)
}

/// The job for which a [`Rewriter`] works.
pub trait Steering: Sync {
    /// Returns the rate that an operator has set, in bytes a second.
    fn rate(&self) -> Option<u64>;

    /// Learns what holds the job up in the middle of a step, or that it has got a permit.
    fn note_wait(&self, _wait: Option<&Failure>) {}
}

/// A fixed rate, or the usual one of the purpose.
impl Steering for Option<u64> {
    fn rate(&self) -> Option<u64> {
        *self
    }
}

/// Admits and paces the rewrites of one job.
pub struct Rewriter<'a> {
    client: &'a Client,
    purpose: Purpose,
    steering: &'a dyn Steering,
    /// When the bytes so far are paid for, at the job's rate.
    due: Mutex<Instant>,
}

impl<'a> Rewriter<'a> {
    /// Makes the rewriter of a job, or of one of its steps.
    pub fn new(client: &'a Client, purpose: Purpose, steering: &'a dyn Steering) -> Self {
        Rewriter { client, purpose, steering, due: Mutex::new(Instant::now()) }
    }

    /// Returns the client that reads and writes.
    pub(crate) fn client(&self) -> &'a Client {
        self.client
    }

    /// Admits the rewrite of so many bytes of the shard `group` into a pool, or says what it has to wait for.
    pub async fn admit(&self, group: GroupId, pool: PoolId, bytes: u64) -> Result<Permit<'_>, Wait> {
        let rewrite = Rewrite { purpose: self.purpose, group, pool, bytes };
        let (charge, io_class) = self.client.admit_rewrite(rewrite).await?;
        Ok(Permit {
            rewriter: self,
            charge,
            io_class,
            attempts: Arc::new(Attempts::new(self.client.inner.abandoned.clone())),
        })
    }

    /// As [`Rewriter::admit`], for a step that must not begin again. After a refusal it tells the job why, pauses, and
    /// returns nothing. The caller then reads its row again.
    pub(crate) async fn admit_or_pause(&self, group: GroupId, pool: PoolId, bytes: u64) -> Option<Permit<'_>> {
        let admitted = self.admit(group, pool, bytes).await.map_err(Failure::from);
        self.steering.note_wait(admitted.as_ref().err());
        if admitted.is_err() {
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
        admitted.ok()
    }

    /// Returns whether a rewrite within such a step is done. After a failure that may pass, it tells the job and pauses.
    pub(crate) async fn is_done_or_pause(&self, outcome: Result<(), Failure>) -> Result<bool, Failure> {
        use FailureKind::{Busy, Fenced, Full, NotLeader, Unavailable, Unknown};
        match outcome {
            Err(failure) if matches!(failure.kind, Busy | Fenced | Full | NotLeader | Unavailable | Unknown) => {
                self.steering.note_wait(Some(&failure));
                tokio::time::sleep(ASK_AGAIN_AFTER).await;
                Ok(false)
            }
            outcome => outcome.map(|()| true),
        }
    }
}

/// The right to rewrite one object, part or pack. Its bytes count as admitted until the first survey after it is dropped.
pub struct Permit<'a> {
    rewriter: &'a Rewriter<'a>,
    charge: tally::Charge,
    io_class: IoClass,
    attempts: Arc<Attempts>,
}

impl Permit<'_> {
    /// Returns the pool that the new bytes go to.
    pub(crate) fn pool(&self) -> PoolId {
        self.charge.rewrite.pool
    }

    /// Returns the shard of the row that is rewritten.
    pub(crate) fn group(&self) -> GroupId {
        self.charge.rewrite.group
    }

    /// Makes a writer write what is permitted, and record the stripes that it tries.
    pub(crate) fn direct(&self, writer: &mut ObjectWriter) {
        writer.pool = Some(self.pool());
        writer.io_class = self.io_class;
        writer.may_narrow = false;
        writer.attempts = Some(self.attempts.clone());
    }

    /// Has the stripes of a finished write deleted, whose commit is not sent after all.
    pub(crate) fn abandon(&self, owner: &Owner, body: &Body) {
        body.stripes().iter().for_each(|stripe| self.attempts.note(owner, stripe));
    }

    /// Waits until so many more bytes are within the job's rate.
    pub(crate) async fn pace(&self, bytes: u64) {
        let Rewriter { purpose, steering, due, .. } = self.rewriter;
        let Some(rate) = steering.rate().or(purpose.usual_rate()) else { return };
        let until = {
            let mut due = due.lock().unwrap_or_else(PoisonError::into_inner);
            // A job that has waited for a permit does not catch up afterwards.
            *due = self.charge.admitted.max(*due) + time_of(bytes, rate);
            *due
        };
        tokio::time::sleep_until(until).await;
    }

    /// Ends the rewrite. If rewrites keep failing after they have written something, the next ones are admitted later.
    pub(crate) fn conclude<T>(self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        if self.attempts.has_written() {
            self.rewriter.client.tally().note_outcome(self.rewriter.purpose, outcome.as_ref().err());
        }
        outcome
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.rewriter.client.tally().release(&self.charge);
    }
}
