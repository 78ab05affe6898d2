//! Maintenance: the continuous background work that every gateway does in rounds. There are five kinds:
//!
//! - writing missing fragments, which a write left out or a lost disk held, and moving fragments off disks that are
//!   being emptied;
//! - rebuilding fragments that a read or their disk has found damaged;
//! - widening the stripes that were written while a rack was down;
//! - garbage collection of deleted stripes whose retention period is over;
//! - finishing bucket changes that a crash interrupted.
//!
//! Any client may do this work, and several may do it at once: every step is idempotent, and a row is removed only
//! after its work is acknowledged. Work per round is bounded, and failed work is retried in the next round. Operators
//! may pause each kind, and limit the rate of the first.

use crate::controls::Controls;
use crate::repair::Repair;
use crate::repair::damage::Damage;
use crate::repair::widening::Widening;
use plinth_client::Client;
use plinth_protocol::meta::JobKind;
use plinth_protocol::object::BucketState;
use plinth_protocol::{BucketId, Failure};
use std::collections::HashMap;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// How long a bucket must have stood half-way before it counts as left there.
const HALFWAY_FOR: Duration = Duration::from_secs(30);

/// The background task of a client; ends when this is dropped or stopped.
pub struct Maintenance {
    task: JoinHandle<()>,
}

impl Maintenance {
    /// Starts maintenance in rounds, `maintenance_every` apart with random jitter.
    pub fn start(client: &Client) -> Maintenance {
        let mut rounds = Rounds::new(client);
        let repair = Repair::new(client).run();
        let damage = Damage::new(client).run();
        let widening = Widening::new(client).run();
        let garbage = crate::gc::run(client.clone());
        let others = async move {
            loop {
                tokio::time::sleep(rounds.client.jitter(rounds.client.config().maintenance_every)).await;
                rounds.run().await;
            }
        };
        // Side by side: nothing else that is slow or stuck delays repair.
        let task = tokio::spawn(async move {
            tokio::join!(repair, damage, widening, garbage, others);
        });
        Maintenance { task }
    }

    /// Runs one round of maintenance now. For tests and the demo.
    pub async fn run_once(client: &Client) {
        Repair::new(client).round().await;
        crate::gc::run_once(client).await;
        Damage::new(client).round().await;
        Rounds::new(client).run().await;
    }

    /// Stops at once; what was under way is repeated by whoever does the next round.
    pub async fn stop(mut self) {
        self.task.abort();
        // Cancelled is the expected end; a panic has been reported by its own hook.
        let _ = (&mut self.task).await;
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Rounds of maintenance, and where each kind of work goes on in the next one.
struct Rounds {
    client: Client,
    /// Since when each unfinished bucket has been seen.
    halfway: HashMap<BucketId, Instant>,
    controls: Controls,
}

impl Rounds {
    fn new(client: &Client) -> Self {
        Rounds { client: client.clone(), halfway: HashMap::new(), controls: Controls::default() }
    }

    async fn run(&mut self) {
        if let Err(failure) = crate::emptied::end_moves(&self.client).await {
            tracing::debug!(%failure, "emptied disks are looked for in the next round");
        }
        if let Err(failure) = self.client.discard_abandoned().await {
            tracing::info!(%failure, "the stripes of failed rewrites are discarded in the next round");
        }
        if let Err(failure) = self.resume_buckets().await {
            tracing::info!(%failure, "interrupted bucket changes are retried in the next round");
        }
    }

    /// Goes on with buckets that have stood half-way for [`HALFWAY_FOR`] as seen from here.
    async fn resume_buckets(&mut self) -> Result<(), Failure> {
        if !self.controls.allow(&self.client, JobKind::Buckets).await {
            return Ok(());
        }
        let rows =
            self.client.all_buckets(None).filter(|row| row.state != BucketState::Active || row.unsettled).await?;
        let (known, mut first_failure) = (std::mem::take(&mut self.halfway), Ok(()));
        for row in rows {
            let seen = known.get(&row.bucket).copied().unwrap_or_else(Instant::now);
            self.halfway.insert(row.bucket, seen);
            if seen.elapsed() >= HALFWAY_FOR {
                first_failure = first_failure.and(self.client.resume_bucket(row).await);
            }
        }
        first_failure
    }
}
