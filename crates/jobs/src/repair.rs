//! Repair: rebuilds the missing fragments of stripes, and moves fragments whose slots have gone to other
//! disks.
//!
//! A round handles stripes by their number of spare fragments, fewest first, with one pass over all shards for each
//! number. Pages of several shards are divided among the storage nodes on which the fragments belong. These nodes work in
//! parallel, each with a sliding [`Window`] at its own [`Pace`], which counts for each rotating disk. Fragments that end
//! together are recorded in one commit of each shard. Work for a disk that does not accept it is parked: shards leave it
//! out of their pages.
//!
//! Gateways share the storage nodes by their repair tokens: each keeps to the nodes that it directs, and takes on free ones.
//! A gateway without work looks only into the shards in which it has a lane (`lanes.rs`). One with work goes through all, since
//! nobody else can give its nodes the more urgent stripes of another shard.

pub(crate) mod damage;
mod pace;
mod parked;
pub(crate) mod repack;
pub(crate) mod widening;
mod window;

use crate::controls::Controls;
use crate::lanes;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use pace::{Effort, Pace};
use parked::Parked;
use plinth_client::{Client, Filled, Unfilled, Worker};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{DueQuery, JobKind, LIST_ENTRIES_MAX, Query, Reply};
use plinth_protocol::repair::{Foreground, RepairsPage, RepairsQuery, TOKEN_MS, TOKEN_STRIPES_MAX};
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::{DiskId, Failure, FailureKind, GroupId, HybridTime, NodeId, PgId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;
use window::{Task, Window};

/// How long one request to a shard may take.
const META_TIMEOUT: Duration = Duration::from_secs(5);
/// For how long work on a page is begun. The rest waits for the next round, so that a slow node does not hold up the others.
const PAGE_TIME: Duration = Duration::from_secs(3);
/// Shortest time after which work is interrupted to look for stripes that have less to spare.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Work goes on for at least so many times as long as that look took.
const WORK_PER_LOOK: u32 = 10;
/// How often less urgent stripes get a turn, unless some have nothing to spare.
const TURN_EVERY: Duration = Duration::from_secs(60);
/// Pause between two rounds while work is left.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// Shards whose pages are worked on at a time. In a large cluster one page has only a few fragments for each node.
const SHARDS_AT_A_TIME: usize = 8;
/// Workers that one gateway directs at a time.
const WORKERS_MAX: usize = 64;
/// How long a durable fragment waits for others with which it can share a commit.
const GATHER_TIME: Duration = Duration::from_millis(250);

/// A page of a shard, and the question that it answers.
struct Page {
    group: GroupId,
    query: RepairsQuery,
    rows: RepairsPage,
}

/// What has come of some tasks.
struct Tally {
    done: usize,
    /// Whether some were not tried for want of time.
    has_left: bool,
}

impl Tally {
    fn and(self, other: Tally) -> Tally {
        Tally { done: self.done + other.done, has_left: self.has_left || other.has_left }
    }
}

/// What all workers of a page share.
#[derive(Default)]
struct Shared {
    parked: Parked,
    /// By what this gateway's own clients see.
    own: Pace,
    /// By what each worker's disks see.
    workers: BTreeMap<NodeId, Pace>,
    /// When each node's token was last asked for, and whether this gateway got it.
    tokens: BTreeMap<NodeId, (Instant, bool)>,
}

/// Rounds of repair, and where the next one goes on.
pub(crate) struct Repair {
    client: Client,
    controls: Controls,
    /// Of passes that were interrupted, by what their stripes have to spare: the shards left, each with its last row.
    passes: BTreeMap<u8, VecDeque<(GroupId, Option<Bytes>)>>,
    /// When a round last went on to less urgent stripes although it had left work, or ended without any.
    turn_at: Instant,
    /// Whether the last round has written nothing.
    is_idle: bool,
    shared: Mutex<Shared>,
}

impl Repair {
    pub(crate) fn new(client: &Client) -> Repair {
        Repair {
            client: client.clone(),
            controls: Controls::default(),
            passes: BTreeMap::new(),
            turn_at: Instant::now(),
            is_idle: false,
            shared: Mutex::default(),
        }
    }

    /// Does rounds for ever.
    pub(crate) async fn run(mut self) {
        let mut is_busy = false;
        loop {
            let pause = if is_busy { BUSY_PAUSE } else { self.client.config().maintenance_every };
            tokio::time::sleep(self.client.jitter(pause)).await;
            is_busy = self.round().await;
        }
    }

    /// Does one round; returns whether it has left work that can be done now.
    pub(crate) async fn round(&mut self) -> bool {
        let mut shards = self.shards();
        let is_narrow = shards.len() < self.client.map().shards.len();
        self.is_idle = true;
        let (begun, mut next, mut is_busy) = (Instant::now(), Some(0), false);
        while let Some(spare) = next.take() {
            let until = Instant::now() + LOOK_AGAIN_AFTER.max(begun.elapsed() * WORK_PER_LOOK);
            let resumed = self.passes.remove(&spare);
            // What the earlier part of the pass has left is not known any more.
            let mut tally = Tally { done: 0, has_left: resumed.is_some() };
            let mut pass = resumed.unwrap_or_else(|| shards.iter().map(|group| (*group, None)).collect());
            while !pass.is_empty() {
                let Some(kinds) = self.allowed().await else { break };
                let places = Vec::from_iter(pass.drain(..pass.len().min(SHARDS_AT_A_TIME)));
                let pages = self.read_pages(places, spare, kinds, &mut shards).await;
                tally = tally.and(self.work(&pages, spare).await);
                for Page { group, rows, .. } in pages {
                    next = next.into_iter().chain(rows.next_spare.filter(|more| *more > spare)).min();
                    pass.extend(rows.next.map(|last| (group, Some(last))));
                }
                self.is_idle &= tally.done == 0;
                if is_narrow && !self.is_idle {
                    return true;
                }
                if spare > 0 && !pass.is_empty() && Instant::now() >= until {
                    self.passes.insert(spare, pass);
                    return true;
                }
            }
            if tally.has_left && tally.done > 0 {
                if spare == 0 || self.turn_at.elapsed() < TURN_EVERY {
                    return true;
                }
                (self.turn_at, is_busy) = (Instant::now(), true);
            }
        }
        self.turn_at = Instant::now();
        is_busy
    }

    /// Returns the shards of the next round.
    fn shards(&self) -> BTreeSet<GroupId> {
        let (map, own, now_ms) = (self.client.map(), self.client.config().node, self.client.now().millis());
        let gateways = if self.is_idle { lanes::gateways(&map) } else { Vec::new() };
        let shards = map.shards.iter().enumerate().filter(|(at, _)| lanes::lane(&gateways, own, *at, now_ms).is_some());
        shards.map(|(_, shard)| shard.group).collect()
    }

    /// Waits for the rate of repair. Returns whether stripes may be repaired, and relocated; nothing while both are paused.
    async fn allowed(&mut self) -> Option<(bool, bool)> {
        loop {
            let repairs = self.controls.allow(&self.client, JobKind::Repair).await;
            let relocates = self.controls.allow(&self.client, JobKind::Relocation).await;
            match self.controls.repair_rest(Instant::now()) {
                _ if !repairs && !relocates => return None,
                Duration::ZERO => return Some((repairs, relocates)),
                rest => tokio::time::sleep(rest.min(PAGE_TIME)).await,
            }
        }
    }

    /// Reads the page at each of these places. A shard that fails is taken out of `shards`.
    async fn read_pages(
        &self,
        places: Vec<(GroupId, Option<Bytes>)>,
        spare: u8,
        (repairs, relocates): (bool, bool),
        shards: &mut BTreeSet<GroupId>,
    ) -> Vec<Page> {
        let parked = self.shared().parked.slots(&self.client.map(), Instant::now());
        let read = async |group, after| {
            let (query, mut rows) = self.read_page(group, spare, after, parked.clone()).await?;
            // A fragment that is both missing and away counts as repair.
            rows.stripes.retain(|(_, stripe)| if stripe.missing.is_some() { repairs } else { relocates });
            let map = self.client.map();
            if rows.stripes.iter().any(|(_, it)| map.pg(it.pg).is_none_or(|pg| pg.generation < it.generation)) {
                self.client.refresh_map().await?;
            }
            Ok::<_, Failure>(Page { group, query, rows })
        };
        let (mut reads, mut pages) = (Vec::new(), Vec::new());
        for (group, after) in &places {
            reads.push(read(*group, after.clone()));
        }
        for ((group, _), page) in places.iter().zip(join_all(reads).await) {
            match page {
                Ok(page) => pages.push(page),
                Err(failure) => {
                    tracing::info!(%group, %failure, "repair of a shard stopped for this round");
                    shards.remove(group);
                }
            }
        }
        pages
    }

    /// Has the storage nodes work on pages.
    async fn work(&self, pages: &[Page], spare: u8) -> Tally {
        let mut shares: Vec<_> = self.divide(pages).into_iter().collect();
        let first = (self.client.draw() % shares.len().max(1) as u128) as usize;
        shares.rotate_left(first);
        if shares.len() > WORKERS_MAX {
            // Its own nodes first, and those of other gateways last.
            let tokens = &mut self.shared().tokens;
            tokens.retain(|_, (asked, _)| asked.elapsed() < Duration::from_millis(TOKEN_MS));
            shares.sort_by_key(|(node, _)| tokens.get(node).map_or(1, |(_, is_own)| if *is_own { 0 } else { 2 }));
        }
        let begun = Instant::now();
        let has_more_nodes = shares.len() > WORKERS_MAX;
        // The channel holds at most the tasks of these pages.
        let (sender, receiver) = unbounded_channel();
        let mut work = Vec::new();
        for (node, tasks) in shares.into_iter().take(WORKERS_MAX) {
            work.push(self.direct(spare, node, tasks, sender.clone()));
        }
        drop(sender);
        let (left, done) = join(join_all(work), self.record(receiver)).await;
        let tally = Tally { done, has_left: has_more_nodes || left.contains(&true) };
        // Waiting for disks that are down says nothing of how fast repair is.
        if tally.done > 0 {
            self.client.count_fill_in_time(begun.elapsed());
        }
        tally
    }

    async fn read_page(
        &self,
        group: GroupId,
        spare: u8,
        after: Option<Bytes>,
        parked: BTreeMap<PgId, u32>,
    ) -> Result<(RepairsQuery, RepairsPage), Failure> {
        let (client, deadline) = (&self.client, Instant::now() + META_TIMEOUT);
        client.learn_time(group, deadline).await?;
        let before = match client.config().fill_in_after.as_millis() as u64 {
            0 => HybridTime(u64::MAX),
            age_ms => client.group_time(group).map_or(HybridTime(0), |time| time.before(age_ms)),
        };
        let query = RepairsQuery { before, after: after.clone(), spare, parked };
        let asked = match client.map().has(Feature::RepairQueue) {
            true => Query::Repairs(query.clone()),
            false => Query::FillIns(DueQuery { before, after, limit: LIST_ENTRIES_MAX, age_ms: None, lane: None }),
        };
        match client.query(group, asked, deadline).await? {
            Reply::Repairs(page) => Ok((query, page)),
            Reply::FillIns(all) => {
                let next = all.rows.last().filter(|_| all.more).map(|row| row.row.clone());
                let mut page = RepairsPage { next, ..RepairsPage::EMPTY };
                for row in all.rows {
                    page.offer(&query, row.owner, row.stripe, 0);
                }
                Ok((query, page))
            }
            _ => Err(Failure::new(FailureKind::Internal, "unexpected answer: Repairs")),
        }
    }

    /// Returns the tasks of pages by the node on which their fragment belongs.
    fn divide<'a>(&self, pages: &'a [Page]) -> BTreeMap<NodeId, VecDeque<Task<'a>>> {
        let map = self.client.map();
        let mut shares: BTreeMap<NodeId, VecDeque<Task>> = BTreeMap::new();
        for (page, of @ (_, stripe)) in pages.iter().flat_map(|page| page.rows.stripes.iter().map(move |of| (page, of)))
        {
            for index in page.query.writable(stripe) {
                let disk = map.pg(stripe.pg).and_then(|pg| map.disk(*pg.disks.get(stripe.slot(index))?));
                if let Some(disk) = disk {
                    let rotates = disk.class == Some(DeviceClass::Hdd);
                    let task = Task { group: page.group, of, index, disk: disk.disk, rotates, was_refused: false };
                    shares.entry(disk.node).or_default().push_back(task);
                }
            }
        }
        // Stripes that always fail must not always come first.
        for tasks in shares.values_mut() {
            tasks.rotate_left((self.client.draw() % tasks.len() as u128) as usize);
        }
        shares
    }

    /// Has one node do its tasks, for [`PAGE_TIME`] at most, and passes each durable fragment on. Returns whether tasks
    /// are left for want of time.
    async fn direct(
        &self,
        spare: u8,
        node: NodeId,
        mut tasks: VecDeque<Task<'_>>,
        filled: UnboundedSender<(GroupId, Filled)>,
    ) -> bool {
        let is_cut = tasks.len() > TOKEN_STRIPES_MAX;
        tasks.truncate(TOKEN_STRIPES_MAX);
        let mut stripes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        tasks.iter().for_each(|Task { of: (_, stripe), .. }| stripes.entry(stripe.pg).or_default().push(stripe.stripe));
        let engaged = self.client.engage(node, stripes).await;
        let is_foreign = engaged.as_ref().is_err_and(|failure| failure.kind == FailureKind::Conflict);
        self.shared().tokens.insert(node, (Instant::now(), !is_foreign));
        let worker = match engaged {
            Ok(worker) => Some(worker),
            Err(_) if is_foreign => return false,
            Err(failure) => {
                tracing::debug!(%node, %failure, "no worker: the gateway rebuilds the node's fragments");
                None
            }
        };
        let has_left = self.slide(spare, node, worker.as_ref(), Window::new(tasks, Instant::now()), &filled).await;
        has_left || is_cut
    }

    /// Begins a node's next fragment whenever one has ended and the pace allows it. Returns whether tasks are left.
    async fn slide(
        &self,
        spare: u8,
        node: NodeId,
        worker: Option<&Worker>,
        mut window: Window<'_>,
        filled: &UnboundedSender<(GroupId, Filled)>,
    ) -> bool {
        let until = Instant::now() + PAGE_TIME;
        let mut running = FuturesUnordered::new();
        let mut throttled_until = Instant::now();
        loop {
            let now = Instant::now();
            let effort = self.effort(node, spare);
            while (throttled_until..until).contains(&now) {
                throttled_until = now + self.controls.repair_rest(now);
                if throttled_until > now {
                    break;
                }
                let Some(task) = window.begin(now, effort) else { break };
                if !task.was_refused {
                    self.controls.count_repaired(now, task.of.1.payload_bytes);
                }
                running.push(async move {
                    let result = self.client.fill_in(task.of, task.index, worker).await;
                    (task, now.elapsed(), result)
                });
            }
            let next = window.next_begin(effort).map(|at| at.max(throttled_until).max(now)).filter(|at| *at < until);
            let (task, took, result) = tokio::select! {
                biased;
                Some(ended) = running.next() => ended,
                () = tokio::time::sleep_until(next.unwrap_or(until)), if next.is_some() => continue,
                else => return !window.is_empty(),
            };
            let group = task.group;
            self.note(node, &task, &result);
            if took > PAGE_TIME {
                // The other nodes have waited for this fragment.
                self.park(task.disk);
            }
            window.end(task, Instant::now(), effort.rest_after(took), result.as_ref().err());
            if let Ok(fragment) = result {
                filled.send((group, fragment)).expect("the receiver ends after its senders");
            }
        }
    }

    /// Records durable fragments until all senders are gone. Those that end within [`GATHER_TIME`] share their commits,
    /// whichever nodes have rebuilt them. Returns how many were recorded.
    async fn record(&self, mut filled: UnboundedReceiver<(GroupId, Filled)>) -> usize {
        let mut recorded = 0;
        while let Some((group, first)) = filled.recv().await {
            let mut shards = BTreeMap::from([(group, vec![first])]);
            let until = Instant::now() + GATHER_TIME;
            while let Ok(Some((group, fragment))) = tokio::time::timeout_at(until, filled.recv()).await {
                shards.entry(group).or_default().push(fragment);
            }
            let commits = shards.into_iter().map(|(group, fragments)| self.client.record_fill_ins(group, fragments));
            recorded += join_all(commits).await.into_iter().sum::<usize>();
        }
        recorded
    }

    /// Returns how much a node may do now.
    fn effort(&self, node: NodeId, spare: u8) -> Effort {
        let counters = self.client.counters();
        let mut shared = self.shared();
        let load = Foreground { requests: counters.foreground_requests, sum_us: counters.foreground_us };
        shared.own.observe(Instant::now(), load);
        let effort = shared.own.effort().min(shared.workers.get(&node).map_or(Effort::FULL, Pace::effort));
        if spare == 0 { effort.max(Effort::URGENT) } else { effort }
    }

    fn note(&self, node: NodeId, task: &Task<'_>, result: &Result<Filled, Unfilled>) {
        match result {
            Ok(Filled { load, .. }) => {
                let (mut shared, now) = (self.shared(), Instant::now());
                shared.parked.release(task.disk);
                match load {
                    Some(load) => shared.workers.entry(node).or_default().observe(now, load.clone()),
                    None => drop(shared.workers.remove(&node)),
                }
            }
            Err(Unfilled::Busy) => {}
            Err(Unfilled::Disk(failure)) => {
                tracing::info!(disk = %task.disk, %failure, "repair waits for a disk");
                self.park(task.disk);
            }
            Err(Unfilled::Stripe(failure)) => {
                tracing::debug!(stripe = %task.of.1.stripe, %failure, "fragment still missing");
            }
        }
    }

    fn park(&self, disk: DiskId) {
        self.shared().parked.park(disk, Instant::now(), self.client.config().maintenance_every);
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
