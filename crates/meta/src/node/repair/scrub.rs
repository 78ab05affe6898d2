//! Schedules the scrubs that verify a voter's databases and Raft log, and starts the repair of any damage that they
//! find.

use super::replica_health::fence;
use crate::log::scrub::LogScrubStat;
use crate::mutex::lock;
use crate::node::questions::{self, Question};
use crate::node::voter::{Inner, OpenGroup};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// How often the log is verified while each database is once: damage that a start meets there costs the voter.
const LOG_ROUNDS: u32 = 21;
/// Pause after each window of the log: 20 MiB a second.
const WINDOW_PAUSE: Duration = Duration::from_millis(50);
/// Pause between two flushes while damaged segments wait for their release.
const REPAIR_PAUSE: Duration = Duration::from_secs(1);
/// Longest pause between two looks whether a database is due.
const LOOK_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Starts the scrubs, which run for as long as the node lives.
pub(crate) fn start(inner: &Arc<Inner>) -> [JoinHandle<()>; 2] {
    let every = Duration::from_millis(inner.config.limits.scrub_ms);
    let node = Arc::downgrade(inner);
    [tokio::spawn(scrub_log(node.clone(), every / LOG_ROUNDS)), tokio::spawn(scrub_databases(node, every))]
}

async fn scrub_log(node: Weak<Inner>, every: Duration) {
    // The start has read all of it.
    let (mut pause, mut rounds, mut began) = (every, 0, None);
    loop {
        sleep(pause).await;
        let Some(inner) = node.upgrade() else { return };
        let round_began = *began.get_or_insert_with(Instant::now);
        pause = WINDOW_PAUSE;
        let Some(stat) = step_log(&inner).await else { continue };
        if stat.rounds > rounds {
            (pause, rounds, began) = (every, stat.rounds, None);
            lock(&inner.scrubbed).log_verified = round_began;
        }
        if stat.found > stat.repaired {
            pause = REPAIR_PAUSE;
            for open in inner.open_groups() {
                open.raft.shorten_log().await;
            }
        }
    }
}

async fn step_log(inner: &Inner) -> Option<LogScrubStat> {
    let done = inner.log.lock().await.as_ref()?.scrub().await?;
    lock(&inner.scrubbed).log = done;
    Some(done.0)
}

async fn scrub_databases(node: Weak<Inner>, every: Duration) {
    let mut rounds: BTreeMap<GroupId, u64> = BTreeMap::new();
    loop {
        sleep((every / 20).min(LOOK_PAUSE_MAX)).await;
        let Some(inner) = node.upgrade() else { return };
        let groups: Vec<GroupId> = inner.open_groups().iter().map(|open| open.raft.group).collect();
        for group in groups {
            let round = round_of(inner.wires.clock.wall_ms(), every, inner.config.node, group);
            if rounds.insert(group, round).is_some_and(|before| before != round)
                && let Ok(open) = inner.group(group)
            {
                verify(&inner, &open).await;
            }
            record_wrong_index(&inner, group).await;
        }
    }
}

/// Moves a replica's finding of a wrong index into the shard's rows, where it outlasts a restart.
async fn record_wrong_index(inner: &Inner, group: GroupId) {
    if let Ok(open) = inner.group(group)
        && open.index_differs.load(Ordering::Relaxed)
        && inner.level() >= Feature::IndexRebuilds.level()
        && questions::ask::<GroupId>(inner, group, Question::DistrustIndex(group)).await.is_ok()
    {
        open.index_differs.store(false, Ordering::Relaxed);
    }
}

/// Numbers the rounds of a replica by the wall clock, so that restarts do not put them off. Multiples of the golden ratio
/// spread the replicas over a round, which takes nine tenths of the time allowed.
fn round_of(wall_ms: u64, every: Duration, node: NodeId, group: GroupId) -> u64 {
    let round_ms = (every.as_millis() * 9 / 10).max(1);
    let share = node.0.wrapping_add(group.0.wrapping_mul(7)).wrapping_mul(0x9e37_79b9) as u32;
    ((u128::from(wall_ms) + ((round_ms * u128::from(share)) >> 32)) / round_ms) as u64
}

async fn verify(inner: &Inner, open: &OpenGroup) {
    let (group, shard, began) = (open.raft.group, open.raft.shard().clone(), Instant::now());
    let verifying = move || {
        shard.reader().verify()?;
        Ok((shard.reader().index_equals_rows()?, shard.database_bytes()))
    };
    match (inner.wires.env.blocking(verifying).await, open.raft.shard().damage()) {
        (_, Some(why)) => drop(fence(inner, open, why)),
        (Ok((agrees, bytes)), None) => {
            // No fence: the peers have applied the same entries, and may all have the same index.
            if !agrees {
                tracing::error!(event = "index_differs", %group, "the index of stripes differs from the rows: this is a bug");
            }
            open.index_differs.store(!agrees, Ordering::Relaxed);
            lock(&inner.scrubbed).note_verified(group, began, bytes);
        }
        (Err(error), None) => tracing::warn!(%group, %error, "database could not be verified"),
    }
}
