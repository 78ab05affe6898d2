//! Reads the deferred and failed entries that hold a lane of commits or of delete markers back.

use super::holds::{Clearance, may_hold};
use super::transfer::Route;
use plinth_protocol::Failure;
use plinth_protocol::replication::{CopyQueue, Lane, STUCK_COPIES_MAX, is_table_commit};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long the reading may take. No result is reported meanwhile, so it is far less than a lease.
pub(super) const READ_TIME_MAX: Duration = Duration::from_secs(3);

/// Returns their keys; nothing if they are too many, or if some may have been missed. `own` is the sender's queue now.
pub(super) async fn keys(
    route: &Route,
    own: &CopyQueue,
    lane: Lane,
    clearance: &Clearance,
) -> Result<Option<BTreeSet<String>>, Failure> {
    let (client, name, deadline) = (&route.client, &own.name, Instant::now() + READ_TIME_MAX);
    let mut groups: BTreeSet<_> = clearance.stuck_in.iter().map(|(group, _)| *group).collect();
    // A commit may have failed here since the poll.
    groups.extend(may_hold(own, lane).then_some(route.group));
    let (mut keys, mut room) = (BTreeSet::new(), STUCK_COPIES_MAX);
    for group in groups {
        // A deferred entry may fail meanwhile, so its lane is read first.
        for stuck in [Lane::Deferred, Lane::Failed] {
            let (entries, is_whole) = client.first_copies(group, name, stuck, room, deadline).await?;
            if !is_whole {
                return Ok(None);
            }
            room = room.saturating_sub(entries.len());
            for entry in entries {
                if entry.holds_commits() && (lane == Lane::Commits || is_table_commit(&entry.key)) {
                    keys.insert(entry.key);
                }
            }
        }
    }
    // A retry or a split takes entries out of those lanes without sending them.
    for &(group, requeued) in &clearance.stuck_in {
        let queues = client.copy_queues(group, deadline).await?;
        if !queues.iter().any(|queue| queue.name == *name && queue.holds().requeued == requeued) {
            return Ok(None);
        }
    }
    Ok((client.shards_of(name.bucket).await? == clearance.shards).then_some(keys))
}
