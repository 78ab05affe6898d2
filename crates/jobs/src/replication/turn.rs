//! One gateway's turn at one replication queue, while it holds the lease: it reads entries, sends those that
//! `selection` and `holds` allow, and reports the results to the shard.

use super::holds::{Gate, HELD_LANES, HeldPass, PageContext};
use super::purges::CatalogWait;
use super::selection::{Chain, Rounds, Selection};
use super::stuck;
use super::target::{META_TIMEOUT, Target};
use super::transfer::{Miss, Route, short};
use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::replication::{
    COPIES_MAX, CopiesPage, CopiesQuery, CopyChange, CopyEnd, CopyQueue, CopyReport, CopyResult, FENCED, Lane,
};
use plinth_protocol::{Failure, GroupId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Keys of one queue that are under way, or wait for their target's permits, beside the deferred ones.
const KEYS_AT_A_TIME: usize = 256;
/// While the chains have so many entries, new chains have only one.
const CHAINED_ENTRIES_MAX: usize = 2048;
/// Pause between two looks at the lanes and at what has ended.
const TICK: Duration = Duration::from_millis(25);
/// The same while only deferred versions are left.
const IDLE_TICK: Duration = Duration::from_millis(500);
/// How long a report may wait if there is nothing to tell. It is less than a lease.
const RENEW_EVERY: Duration = Duration::from_secs(3);
/// How long a pass may go on before the next begins.
const PASS_TIME_MAX: Duration = Duration::from_secs(5);
/// How often the target is asked how it is, while versions fail.
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// How long an empty queue is watched.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// What has become of a chain.
struct Ended {
    key: String,
    lane: Lane,
    /// How many entries it had.
    length: usize,
    results: Vec<CopyResult>,
    /// An entry has left the queue.
    has_sent: bool,
    /// None is deferred, and no commit has failed.
    is_whole: bool,
    /// Why it has broken off, unless that is an earlier version.
    error: Option<String>,
}

/// Sends a chain until an entry is deferred; the rest follows that. Unless `is_clear`, earlier versions may be deferred.
async fn send_chain(route: Arc<Route>, chain: Chain, mut is_clear: bool) -> Ended {
    let (key, lane, length) = (chain.key().to_owned(), chain.lane, chain.entries.len());
    let mut ended = Ended { key, lane, length, results: Vec::new(), has_sent: false, is_whole: true, error: None };
    for entry in chain.entries {
        let mut changed = Default::default();
        let sent = match ended.is_whole {
            true => route.send(lane, &entry, &mut is_clear, &mut changed).await,
            false => Err(Miss::Behind),
        };
        let end = match sent {
            Ok(Some(id)) => CopyEnd::Stored(id),
            Ok(None) => continue,
            Err(Miss::Behind) if lane == Lane::Deferred => return Ended { is_whole: false, ..ended },
            Err(Miss::Behind) => CopyEnd::Behind,
            Err(Miss::Later(reason)) => CopyEnd::Later(short(reason)),
            Err(Miss::Error(reason) | Miss::Broken(reason)) => CopyEnd::Error(short(reason)),
            Err(Miss::Refused(reason)) => {
                let (bucket, version) = (&route.queue.bucket, entry.version);
                tracing::warn!(event = "replica_failed", bucket, %version, name = route.target.name, "not replicated");
                CopyEnd::Refused(short(reason))
            }
        };
        ended.has_sent |= end.is_final();
        ended.is_whole &= end.is_final();
        ended.error = ended.error.or(end.error().map(str::to_owned));
        let is_missing = match &end {
            CopyEnd::Stored(_) => false,
            CopyEnd::Refused(reason) => reason != FENCED,
            _ => true,
        };
        ended.results.push(CopyResult { key: entry.key, version: entry.version, changed, end });
        if lane == Lane::Commits && is_missing {
            // The later commits stay in their lane, which keeps their order.
            return Ended { is_whole: false, ..ended };
        }
    }
    ended
}

/// Sends what a queue has, until it is empty, the target fails, or another gateway has it.
pub(super) async fn take(
    client: Client,
    target: Arc<Target>,
    location: String,
    group: GroupId,
    queue: CopyQueue,
    gate: watch::Receiver<Gate>,
) {
    let mut route = Route { client, target, location, group, queue, peer: None };
    let Ok(Some(leased)) = route.change(CopyChange::Lease(route.client.config().node)).await else { return };
    let Some(fence) = leased.lease.as_ref().map(|lease| lease.fence) else { return };
    let probed = match route.target.check_label(&route.client, &route.queue).await {
        Ok(()) => route.target.probe(&route.queue.name.destination.bucket).await,
        Err(error) => Err(error),
    };
    let ended = match probed {
        Ok(peer) => {
            route.peer = peer;
            let (route, selection, rounds) = (Arc::new(route), Selection::default(), Rounds::new(Instant::now()));
            let (tasks, chains) = Default::default();
            let held = HELD_LANES.map(HeldPass::new);
            let catalog = CatalogWait::default();
            Turn { route, fence, queue: leased, selection, rounds, gate, held, catalog, tasks, chains, chained: 0 }
                .run()
                .await
        }
        Err(error) => {
            tracing::warn!(event = "replication_waits", name = route.target.name, error, "a target takes nothing");
            let report = CopyReport { fence, results: Vec::new(), error: Some(short(error)) };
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
    /// Its row after the last report. Only the holder of the lease defers versions.
    queue: CopyQueue,
    selection: Selection,
    rounds: Rounds,
    gate: watch::Receiver<Gate>,
    held: [HeldPass; 2],
    catalog: CatalogWait,
    tasks: JoinSet<Ended>,
    /// Those of this pass that have no task yet.
    chains: VecDeque<Chain>,
    /// The entries of all chains that have a task.
    chained: usize,
}

impl Turn {
    async fn run(mut self) -> Result<(), Failure> {
        let [mut pass, mut reported, mut worked, mut probe_at] = [Instant::now(); 4];
        self.begin_pass();
        loop {
            let mut ended = Vec::new();
            while let Some(task) = self.tasks.try_join_next() {
                // After a panic nobody knows which key is left busy.
                let Ok(one) = task else { return Ok(()) };
                ended.push(one);
            }
            // If the whole target fails, the versions keep their lanes and their tries.
            if ended.iter().any(|one| one.error.is_some()) && Instant::now() >= probe_at {
                if let Err(error) = self.route.target.probe(&self.route.queue.name.destination.bucket).await {
                    ended.iter_mut().for_each(|one| one.results.retain(|result| result.end.is_final()));
                    return self.report(ended, Some(short(error))).await.map(drop);
                }
                probe_at = Instant::now() + PROBE_EVERY;
            }
            if !ended.is_empty() || reported.elapsed() > RENEW_EVERY {
                if !self.report(ended, None).await? {
                    return Ok(());
                }
                reported = Instant::now();
            }
            self.start_deferred().await?;
            // A clearance comes first, so that the files before its entries are in the pages that follow.
            self.take_clearances().await;
            let is_at_end = self.start_next().await?;
            let is_reading = self.start_held(is_at_end && !self.selection.is_full()).await?;
            let is_done = is_at_end && !is_reading;
            if !self.tasks.is_empty() {
                worked = Instant::now();
            } else if is_done && self.rounds.is_in_vain() {
                // Another gateway may be able to read them.
                let error = self.queue.error.as_ref().map(|error| error.reason.clone());
                return self.report(Vec::new(), error).await.map(drop);
            } else if is_done && !self.has_deferred() && worked.elapsed() > IDLE_MAX {
                return self.report(Vec::new(), None).await.map(drop);
            }
            if is_at_end || self.chains.is_empty() && pass.elapsed() > PASS_TIME_MAX {
                pass = Instant::now();
                self.begin_pass();
            }
            if is_at_end || !self.has_room() {
                tokio::time::sleep(if !is_reading && worked.elapsed() > IDLE_MAX { IDLE_TICK } else { TICK }).await;
            }
        }
    }

    fn begin_pass(&mut self) {
        let latest = self.gate.borrow().latest;
        self.selection.begin_pass(latest.max(self.queue.holds().latest));
    }

    fn has_deferred(&self) -> bool {
        self.queue.deferred().versions > 0
    }

    fn has_room(&self) -> bool {
        self.tasks.len() - self.rounds.running < KEYS_AT_A_TIME
    }

    /// Where the target does not know versions again, each is reported before the next is sent: repeating one after its
    /// successor would undo a delete.
    fn length_max(&self) -> usize {
        if self.route.peer.is_some() && self.chained < CHAINED_ENTRIES_MAX { COPIES_MAX } else { 1 }
    }

    fn start(&mut self, chain: Chain) {
        self.chained += chain.entries.len();
        // No commit is chosen while one of its folder is deferred.
        let is_clear = chain.lane == Lane::Commits || !self.has_deferred();
        self.tasks.spawn(send_chain(self.route.clone(), chain, is_clear));
    }

    async fn page(&mut self, lane: Lane, after: Option<Bytes>) -> Result<CopiesPage, Failure> {
        let Route { client, group, queue, .. } = &*self.route;
        let query = CopiesQuery { queue: queue.name.clone(), lane, after };
        client.copies(*group, query, Instant::now() + META_TIMEOUT).await
    }

    /// Starts the deferred chains that are due.
    async fn start_deferred(&mut self) -> Result<(), Failure> {
        if !self.has_deferred() {
            self.rounds.handle_empty(Instant::now());
        } else if self.rounds.wants_page(Instant::now(), &self.selection) {
            let page = self.page(Lane::Deferred, self.rounds.after.clone()).await?;
            self.rounds.handle_page(Instant::now(), page.entries, page.last, self.length_max());
        }
        while let Some(chain) = self.rounds.poll_chain(&mut self.selection) {
            self.start(chain);
        }
        Ok(())
    }

    /// Gives each held lane its latest clearance.
    async fn take_clearances(&mut self) {
        for (at, pass) in self.held.iter_mut().enumerate() {
            let clearance = self.gate.borrow().clearances[at].clone();
            let Some(clearance) = clearance.filter(|clearance| pass.wants(clearance)) else { continue };
            // A shard that does not answer holds this lane, and no other.
            let stuck = stuck::keys(&self.route, &self.queue, pass.lane, &clearance).await.ok().flatten();
            if pass.lane == Lane::Trailing {
                // Markers stay held until a later clearance has read the catalog.
                let _ = tokio::time::timeout(stuck::READ_TIME_MAX, self.catalog.advance(&self.route, clearance.up_to))
                    .await;
            }
            pass.handle_clearance(clearance, stuck);
        }
    }

    /// Starts the chains of the next page of each held lane. Returns whether one of them has more to read.
    async fn start_held(&mut self, has_seen_files: bool) -> Result<bool, Failure> {
        let generation = self.route.peer.as_ref().map_or(0, |peer| peer.generation);
        for (at, lane) in HELD_LANES.into_iter().enumerate() {
            if self.held[at].poll_page() {
                let page = self.page(lane, self.held[at].after.clone()).await?;
                let after_catalog = self.catalog.passed;
                let context =
                    PageContext { generation, repeats_keys: self.length_max() > 1, has_seen_files, after_catalog };
                for chain in self.held[at].handle_page(page, context, &mut self.selection) {
                    self.start(chain);
                }
            }
        }
        Ok(self.held.iter().any(|pass| pass.is_reading))
    }

    /// Starts the next chains, new versions before old ones. Returns whether the pass has ended.
    async fn start_next(&mut self) -> Result<bool, Failure> {
        let mut is_at_end = self.chains.is_empty() && self.has_room();
        for (at, lane) in [Lane::New, Lane::Old].into_iter().enumerate() {
            if is_at_end && !self.selection.is_full() {
                let page = self.page(lane, self.selection.after[at].clone()).await?;
                if page.last.is_some() {
                    (self.selection.after[at], is_at_end) = (page.last, false);
                    let length_max = self.length_max();
                    self.chains.extend(self.selection.take(lane, page.entries, length_max));
                }
            }
        }
        while let Some(chain) = self.has_room().then(|| self.chains.pop_front()).flatten() {
            self.start(chain);
        }
        Ok(is_at_end)
    }

    /// Returns whether this gateway still has the lease. An error ends that with the last of the results.
    async fn report(&mut self, mut ended: Vec<Ended>, mut error: Option<String>) -> Result<bool, Failure> {
        let mut results: Vec<CopyResult> = ended.iter_mut().flat_map(|one| std::mem::take(&mut one.results)).collect();
        loop {
            let rest = results.split_off(results.len().min(COPIES_MAX));
            let report = CopyReport { fence: self.fence, results, error: error.take_if(|_| rest.is_empty()) };
            let Some(queue) = self.route.change(CopyChange::Report(report)).await? else { return Ok(false) };
            self.queue = queue;
            if rest.is_empty() {
                break;
            }
            results = rest;
        }
        for one in ended {
            self.chained -= one.length;
            self.selection.end(&one.key);
            if one.lane == Lane::Deferred {
                self.rounds.handle_end(Instant::now(), &one.key, one.has_sent, one.is_whole);
            }
            if let Some(pass) = self.held.iter_mut().find(|pass| pass.lane == one.lane) {
                pass.handle_end(&one.key, one.is_whole);
            }
        }
        Ok(true)
    }
}
