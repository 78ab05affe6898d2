//! Replication: sends the object versions that wait in the shards' queues to other clusters and S3 endpoints.
//!
//! Every gateway polls the queues of all shards, and takes the lease of those that have entries and a target in its
//! configuration. `turn` sends many keys at a time, and the versions of one key in sequence; `selection` chooses the
//! next entries, and `allowance` limits the traffic. `transfer` sends one version. `watch` asks the targets whether
//! they have had a failover, and `resync` is the job that queues existing versions.

mod allowance;
mod failovers;
mod plain;
mod resync;
mod selection;
mod target;
mod transfer;
mod turn;
mod upload;

pub use allowance::Limits;
pub use resync::ResyncWorker;
pub use target::Target;

use futures_util::future::join_all;
use plinth_client::Client;
use plinth_protocol::GroupId;
use plinth_protocol::replication::{CopyChange, CopyQueue, CopyQueueName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use target::META_TIMEOUT;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

/// How often a gateway looks at the queues.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How often one without targets does. It only clears abandoned queues.
const LOOK_WITHOUT_TARGETS_EVERY: Duration = Duration::from_secs(60);

/// Replicates until the future is dropped. `location` is the name of this cluster's.
pub async fn replicate(client: Client, targets: Vec<Target>, location: String) {
    let targets: Vec<Arc<Target>> = targets.into_iter().map(Arc::new).collect();
    tokio::join!(send(&client, &targets, &location), failovers::run(&client, &targets, &location));
}

async fn send(client: &Client, targets: &[Arc<Target>], location: &str) {
    let pause = if targets.is_empty() { LOOK_WITHOUT_TARGETS_EVERY } else { LOOK_EVERY };
    let (mut tasks, mut busy) = (JoinSet::new(), BTreeMap::<(GroupId, CopyQueueName), AbortHandle>::new());
    loop {
        tokio::time::sleep(client.jitter(pause)).await;
        let queues = look(client).await;
        while tasks.try_join_next().is_some() {}
        busy.retain(|_, task| !task.is_finished());
        for (group, queue) in queues {
            let (id, now) = ((group, queue.name.clone()), client.group_time(group).unwrap_or_else(|| client.now()));
            if busy.contains_key(&id) {
                continue;
            }
            // An account that has lost its permission is not served.
            let to = &queue.name.destination;
            let takes =
                |target: &&Arc<Target>| target.name == to.target && target.buckets.allows(&queue.account, &to.bucket);
            let is_due = queue.is_pending() && queue.is_free(client.config().node, now);
            if queue.is_abandoned {
                busy.insert(id, tasks.spawn(clear(client.clone(), group, queue)));
            } else if let Some(target) = targets.iter().find(takes).filter(|_| is_due) {
                busy.insert(id, tasks.spawn(turn::take(client.clone(), target.clone(), location.into(), group, queue)));
            }
        }
    }
}

/// Returns the queues of the shards that answer.
async fn look(client: &Client) -> Vec<(GroupId, CopyQueue)> {
    let groups: BTreeSet<GroupId> = client.map().shards.iter().map(|shard| shard.group).collect();
    let answers = join_all(groups.iter().map(|group| client.copy_queues(*group, Instant::now() + META_TIMEOUT))).await;
    let answered = groups.into_iter().zip(answers);
    answered
        .flat_map(|(group, queues)| queues.unwrap_or_default().into_iter().map(move |queue| (group, queue)))
        .collect()
}

/// Removes a queue whose bucket no longer has the destination. The shard refuses once it has gone.
async fn clear(client: Client, group: GroupId, queue: CopyQueue) {
    let step = || client.change_copies(group, &queue.name, CopyChange::Clear, Instant::now() + META_TIMEOUT);
    while let Ok(Ok(_)) = step().await {}
}
