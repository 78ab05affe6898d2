//! Replication: sends the object versions that wait in the shards' queues to other clusters and S3 endpoints.
//!
//! Every gateway polls the queues of all shards, and takes the lease of those that have entries and a target in its
//! configuration. `turn` sends many keys at a time, and the versions of one key in sequence; `selection` chooses the
//! next entries, `holds` keeps the commits of tables behind their files, and `allowance` limits the traffic. `transfer`
//! sends one version. `failovers` asks the targets whether they have had a failover, and
//! `resync` is the job that queues existing versions.

mod allowance;
mod failovers;
mod holds;
mod plain;
mod purges;
mod resync;
mod selection;
mod stuck;
mod target;
mod transfer;
mod turn;
mod upload;

pub use allowance::Limits;
pub use resync::ResyncWorker;
pub use target::Target;

use futures_util::future::join_all;
use holds::{Gate, HELD_LANES, ShardQueue};
use plinth_client::Client;
use plinth_protocol::GroupId;
use plinth_protocol::replication::{CopyChange, CopyQueue, CopyQueueName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use target::META_TIMEOUT;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

/// How often a gateway polls the queues.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// How often a gateway without targets polls them. It only clears abandoned queues.
const POLL_WITHOUT_TARGETS_EVERY: Duration = Duration::from_secs(60);

/// The queues of each shard that has answered.
type QueueStates = BTreeMap<GroupId, BTreeMap<CopyQueueName, CopyQueue>>;

/// Replicates until the future is dropped. `location` is the name of this cluster's.
pub async fn replicate(client: Client, targets: Vec<Target>, location: String) {
    let targets: Vec<Arc<Target>> = targets.into_iter().map(Arc::new).collect();
    tokio::join!(send(&client, &targets, &location), failovers::run(&client, &targets, &location));
}

pub(crate) async fn send(client: &Client, targets: &[Arc<Target>], location: &str) {
    let pause = if targets.is_empty() { POLL_WITHOUT_TARGETS_EVERY } else { POLL_EVERY };
    let (mut tasks, mut busy) = (JoinSet::new(), BTreeMap::<(GroupId, CopyQueueName), AbortHandle>::new());
    let mut gates = BTreeMap::<(GroupId, CopyQueueName), watch::Sender<Gate>>::new();
    loop {
        tokio::time::sleep(client.jitter(pause)).await;
        let queues = poll(client).await;
        while tasks.try_join_next().is_some() {}
        busy.retain(|_, task| !task.is_finished());
        gates.retain(|id, _| busy.contains_key(id) || queues.get(&id.0).is_none_or(|own| own.contains_key(&id.1)));
        let all: Vec<(GroupId, &CopyQueue)> =
            queues.iter().flat_map(|(group, own)| own.values().map(move |queue| (*group, queue))).collect();
        for (group, queue) in all {
            let (id, now) = ((group, queue.name.clone()), client.group_time(group).unwrap_or_else(|| client.now()));
            let shards = shard_queues(client, &queues, queue).await;
            let gate = gates.entry(id.clone()).or_insert_with(|| watch::Sender::new(Gate::default()));
            gate.send_modify(|gate| gate.handle_queue_states(queue, shards.as_deref()));
            if busy.contains_key(&id) {
                continue;
            }
            // An account that has lost its permission is not served.
            let to = &queue.name.destination;
            let takes =
                |target: &&Arc<Target>| target.name == to.target && target.buckets.allows(&queue.account, &to.bucket);
            let is_due = queue.is_pending() && queue.is_free(client.config().node, now);
            if queue.is_abandoned {
                busy.insert(id, tasks.spawn(clear(client.clone(), group, queue.clone())));
            } else if let Some(target) = targets.iter().find(takes).filter(|_| is_due) {
                let turn =
                    turn::take(client.clone(), target.clone(), location.into(), group, queue.clone(), gate.subscribe());
                busy.insert(id, tasks.spawn(turn));
            }
        }
    }
}

/// Returns the queues of the shards that answer.
async fn poll(client: &Client) -> QueueStates {
    let groups: BTreeSet<GroupId> = client.map().shards.iter().map(|shard| shard.group).collect();
    let answers = join_all(groups.iter().map(|group| client.copy_queues(*group, Instant::now() + META_TIMEOUT))).await;
    let by_name = |queues: Vec<CopyQueue>| BTreeMap::from_iter(queues.into_iter().map(|it| (it.name.clone(), it)));
    groups.into_iter().zip(answers).filter_map(|(group, queues)| Some((group, by_name(queues.ok()?)))).collect()
}

/// Returns what each shard of a queue's bucket has answered, if the queue holds entries back and all have answered.
///
/// The map is read after the poll: the response of a shard that has split waits until the map has the other half.
async fn shard_queues<'a>(client: &Client, states: &'a QueueStates, queue: &CopyQueue) -> Option<Vec<ShardQueue<'a>>> {
    if HELD_LANES.into_iter().all(|lane| queue.count(lane).versions == 0) {
        return None;
    }
    let shards = client.shards_of(queue.name.bucket).await.ok()?;
    shards.into_iter().map(|group| Some((group, states.get(&group)?.get(&queue.name)))).collect()
}

/// Removes a queue whose bucket no longer has the destination. The shard refuses once it has gone.
async fn clear(client: Client, group: GroupId, queue: CopyQueue) {
    let step = || client.change_copies(group, &queue.name, CopyChange::Clear, Instant::now() + META_TIMEOUT);
    while let Ok(Ok(_)) = step().await {}
}
