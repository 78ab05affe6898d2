//! One gateway's turn at one queue.
//!
//! It goes through the lanes in passes, each from their beginning. The entries of a key that one page has are a chain, which
//! one task sends in order. A key that is under way or rests is passed over for the rest of the pass, so no later version
//! of it overtakes an earlier one, and no other key waits for it.

use super::target::{META_TIMEOUT, Target};
use super::transfer::{Miss, Route, short};
use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::replication::{
    COPIES_MAX, CopiesQuery, CopyChange, CopyEnd, CopyEntry, CopyQueue, CopyReport, CopyResult, Lane,
};
use plinth_protocol::{Failure, GroupId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Keys of one queue that are under way, or wait for their target's permits.
const KEYS_AT_A_TIME: usize = 256;
/// Most keys that a pass skips, and most that rest. Beyond it no more pages are read.
const SKIPPED_KEYS_MAX: usize = 1024;
/// Pause between two looks at the lanes and at what has ended.
const TICK: Duration = Duration::from_millis(25);
/// How long a report may wait if there is nothing to tell. It is less than a lease.
const RENEW_EVERY: Duration = Duration::from_secs(3);
/// How long a pass may go on before the next begins.
const PASS_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a key rests after an error.
const REST: Duration = Duration::from_secs(2);
/// How long an empty queue is watched.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// The entries of one key, oldest first.
type Chain = Vec<(Lane, CopyEntry)>;

/// Which keys may be sent now.
#[derive(Default)]
struct Order {
    /// Keys that have a chain, until its results are reported.
    busy: BTreeSet<String>,
    /// Keys of which this pass has left an entry out.
    skipped: BTreeSet<String>,
    resting: BTreeMap<String, Instant>,
    /// Where this pass is in the two lanes.
    after: [Option<Bytes>; 2],
}

impl Order {
    fn begin_pass(&mut self, now: Instant) {
        (self.skipped, self.after) = Default::default();
        self.resting.retain(|_, until| *until > now);
    }

    /// Makes chains of at most `length_max` entries of a page.
    fn take(&mut self, lane: Lane, entries: Vec<CopyEntry>, length_max: usize) -> Vec<Chain> {
        let (mut chains, mut places) = (Vec::<Chain>::new(), BTreeMap::<String, usize>::new());
        for entry in entries {
            let key = entry.key.clone();
            match places.get(&key) {
                _ if self.skipped.contains(&key) => {}
                Some(place) if chains[*place].len() < length_max => chains[*place].push((lane, entry)),
                _ if self.busy.contains(&key) || self.resting.contains_key(&key) => drop(self.skipped.insert(key)),
                _ => {
                    self.busy.insert(key.clone());
                    places.insert(key, chains.len());
                    chains.push(vec![(lane, entry)]);
                }
            }
        }
        chains
    }

    /// Lets go of a key whose results are reported. The rest of a chain that has broken off comes in a later pass.
    fn end(&mut self, key: String, is_whole: bool, now: Instant) {
        self.busy.remove(&key);
        if !is_whole {
            self.resting.insert(key, now + REST);
        }
    }
}

/// What has become of a chain.
struct Ended {
    key: String,
    results: Vec<CopyResult>,
    /// Why it has broken off.
    error: Option<String>,
}

async fn send_chain(route: Arc<Route>, chain: Chain) -> Ended {
    let mut ended = Ended { key: chain[0].1.key.clone(), results: Vec::new(), error: None };
    for (lane, entry) in chain {
        let (changed, end) = match route.send(lane, &entry).await {
            Ok(Some((changed, id))) => (changed, CopyEnd::Stored(id)),
            Ok(None) => continue,
            Err(Miss::Later(reason)) => return Ended { error: Some(short(reason)), ..ended },
            Err(Miss::Error(reason) | Miss::Broken(reason)) => {
                ended.error = Some(short(reason.clone()));
                (Default::default(), CopyEnd::Error(short(reason)))
            }
            Err(Miss::Refused(reason)) => {
                let (bucket, version) = (&route.queue.bucket, entry.version);
                tracing::warn!(event = "replica_failed", bucket, %version, name = route.target.name, "not replicated");
                (Default::default(), CopyEnd::Refused(short(reason)))
            }
        };
        ended.results.push(CopyResult { key: entry.key, version: entry.version, changed, end });
        if ended.error.is_some() {
            break;
        }
    }
    ended
}

/// Sends what a queue has, until it is empty, the target fails, or another gateway has it.
pub(super) async fn take(client: Client, target: Arc<Target>, location: String, group: GroupId, queue: CopyQueue) {
    let mut route = Route { client, target, location, group, queue, peer: None };
    let Ok(Some(CopyQueue { lease: Some(lease), .. })) =
        route.change(CopyChange::Lease(route.client.config().node)).await
    else {
        return;
    };
    let ended = match route.target.probe(&route.queue.name.destination.bucket).await {
        Ok(peer) => {
            route.peer = peer;
            Turn { route: Arc::new(route), fence: lease.fence, order: Order::default() }.run().await
        }
        Err(error) => {
            tracing::warn!(event = "replication_waits", name = route.target.name, error, "a target takes nothing");
            let report = CopyReport { fence: lease.fence, results: Vec::new(), error: Some(short(error)) };
            route.change(CopyChange::Report(report)).await.map(drop)
        }
    };
    if let Err(failure) = ended {
        tracing::info!(%group, %failure, "replication goes on later");
    }
}

struct Turn {
    route: Arc<Route>,
    fence: u64,
    order: Order,
}

impl Turn {
    async fn run(mut self) -> Result<(), Failure> {
        let (mut tasks, mut chains, mut error) = (JoinSet::new(), VecDeque::new(), None);
        let [mut pass, mut reported, mut worked, mut probed] = [Instant::now(); 4];
        loop {
            let mut ended = Vec::new();
            while let Some(task) = tasks.try_join_next() {
                // After a panic nobody knows which key is left busy.
                let Ok(one): Result<Ended, _> = task else { return Ok(()) };
                error = one.error.clone().or(error);
                ended.push(one);
            }
            let has_failed = ended.iter().any(|one| one.error.is_some());
            if !ended.is_empty() || reported.elapsed() > RENEW_EVERY {
                if !self.report(ended, None).await? {
                    return Ok(());
                }
                reported = Instant::now();
            }
            // Requests that hang end one after the other, so the turn would never end by itself.
            if has_failed && probed.elapsed() > PASS_TIME_MAX {
                if let Err(error) = self.route.target.probe(&self.route.queue.name.destination.bucket).await {
                    return self.report(Vec::new(), Some(short(error))).await.map(drop);
                }
                probed = Instant::now();
            }
            let mut is_at_end = false;
            if chains.is_empty() && tasks.len() < KEYS_AT_A_TIME {
                if pass.elapsed() > PASS_TIME_MAX && self.order.resting.len() < SKIPPED_KEYS_MAX {
                    pass = Instant::now();
                    self.order.begin_pass(pass);
                }
                let page = self.next_page().await?;
                is_at_end = page.is_none();
                chains.extend(page.unwrap_or_default());
            }
            while let Some(chain) = (tasks.len() < KEYS_AT_A_TIME).then(|| chains.pop_front()).flatten() {
                tasks.spawn(send_chain(self.route.clone(), chain));
            }
            if !tasks.is_empty() {
                worked = Instant::now();
            } else if is_at_end && (!self.order.resting.is_empty() || worked.elapsed() > IDLE_MAX) {
                // The pause before the next turn grows while nothing gets through.
                return self.report(Vec::new(), error.filter(|_| !self.order.resting.is_empty())).await.map(drop);
            }
            if is_at_end && self.order.resting.len() < SKIPPED_KEYS_MAX {
                pass = Instant::now();
                self.order.begin_pass(pass);
            }
            if is_at_end || tasks.len() >= KEYS_AT_A_TIME {
                tokio::time::sleep(TICK).await;
            }
        }
    }

    /// Returns the chains of the next page, new versions before old ones; nothing at the end of a pass.
    async fn next_page(&mut self) -> Result<Option<Vec<Chain>>, Failure> {
        let Route { client, group, queue, peer, .. } = &*self.route;
        if self.order.skipped.len().max(self.order.resting.len()) >= SKIPPED_KEYS_MAX {
            return Ok(None);
        }
        for (at, lane) in [Lane::New, Lane::Old].into_iter().enumerate() {
            let query = CopiesQuery { queue: queue.name.clone(), lane, after: self.order.after[at].clone() };
            let page = client.copies(*group, query, Instant::now() + META_TIMEOUT).await?;
            if page.last.is_some() {
                self.order.after[at] = page.last;
                // Where the target does not know versions again, each is reported before the next is sent: repeating
                // one after its successor would undo a delete.
                return Ok(Some(self.order.take(lane, page.entries, if peer.is_some() { COPIES_MAX } else { 1 })));
            }
        }
        Ok(None)
    }

    /// Returns whether this gateway still has the lease.
    async fn report(&mut self, mut ended: Vec<Ended>, error: Option<String>) -> Result<bool, Failure> {
        let mut results: Vec<CopyResult> = ended.iter_mut().flat_map(|one| std::mem::take(&mut one.results)).collect();
        loop {
            let rest = results.split_off(results.len().min(COPIES_MAX));
            let report = CopyReport { fence: self.fence, results, error: error.clone() };
            if self.route.change(CopyChange::Report(report)).await?.is_none() {
                return Ok(false);
            }
            if rest.is_empty() {
                break;
            }
            results = rest;
        }
        ended.into_iter().for_each(|one| self.order.end(one.key, one.error.is_none(), Instant::now()));
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::VersionId;

    /// Gives a page whose entries are a letter each, and returns its chains.
    fn take(order: &mut Order, page: &str, length_max: usize) -> Vec<String> {
        let entry = |key: char| CopyEntry {
            key: key.into(),
            version: VersionId(1),
            size_bytes: 0,
            generation: 0,
            tries: 0,
            reason: None,
        };
        let chains = order.take(Lane::New, page.chars().map(entry).collect(), length_max);
        chains.into_iter().map(|chain| chain.into_iter().map(|(_, entry)| entry.key).collect()).collect()
    }

    #[test]
    fn no_version_overtakes_an_earlier_one_of_its_key_and_no_other_key_waits() {
        let (mut order, now) = (Order::default(), Instant::now());
        assert_eq!(take(&mut order, "abaca", 2), ["aa", "b", "c"]);
        assert_eq!(take(&mut order, "bd", 2), ["d"]);
        ["a", "b"].into_iter().for_each(|key| order.end(key.into(), true, now));
        order.end("c".into(), false, now);
        assert_eq!(take(&mut order, "abce", 2), ["e"], "each of them has left an entry behind");
        order.begin_pass(now);
        assert_eq!(take(&mut order, "cabdabc", 2), ["aa", "bb"]);
        order.begin_pass(now + REST);
        assert_eq!(take(&mut order, "cc", 2), ["cc"]);
    }
}
