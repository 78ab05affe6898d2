//! Fake metadata nodes for tests, without Raft: the real state machine of each group, on rows in memory, behind a
//! leader whose faults a test chooses. Only the cluster map is the test's own, so that a test can hand out any map,
//! also an older one.

use super::{BUCKET, GATEWAY, START_MS, reply_bytes};
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord};
use plinth_protocol::meta::*;
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::wire::Wire;
use plinth_protocol::{
    Failure, FailureKind, GROUP_SYSTEM, GroupId, HybridTime, Method, NodeId, RequestId, Role, WriterId,
};
use plinth_state::store::row_keys;
use plinth_state::store::rows::{self, DeferredDelete, MapHeader, MissingFragments};
use plinth_state::{Batch, CONDEMNED_MS, Family, LogPosition, Machine, MemoryStore, Store};
use plinth_transport::{Request, Response};
use std::collections::{BTreeMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Shortest time between two steps of the safe points.
const STEP_MS_MIN: u64 = 60_000;
/// Longest such time: a shard takes a day without entries for a jump of the clock.
const STEP_MS_MAX: u64 = 12 * 3_600_000;

pub struct FakeMeta {
    pub state: Mutex<State>,
    pub leader: AtomicU64,
    /// Wall time of the leader at `started`, in milliseconds. Tests raise it to let time pass.
    pub wall: AtomicU64,
    started: Instant,
    /// This many mutations are applied, but their answers lost.
    pub lose_answers: AtomicUsize,
    /// What every call is answered with once an answer has been lost.
    pub after_loss: Mutex<Option<FailureKind>>,
    has_lost: AtomicBool,
    /// Nobody gets a writer id: group 0 is away.
    pub no_writers: AtomicBool,
    /// Nobody is told of jobs.
    pub no_jobs: AtomicBool,
    /// Every answer says that its group takes no growth.
    pub no_room: AtomicBool,
    pub calls: AtomicUsize,
    /// Pages of the queue of repairs that were asked for.
    pub repair_queries: AtomicUsize,
    /// Calls are answered one after the other, each after this long, where it is set.
    pub narrow: tokio::sync::Mutex<Duration>,
}

impl FakeMeta {
    pub fn new(map: ClusterMap) -> Self {
        FakeMeta {
            state: Mutex::new(State::new(map)),
            leader: AtomicU64::new(2),
            wall: AtomicU64::new(START_MS),
            started: Instant::now(),
            lose_answers: AtomicUsize::new(0),
            after_loss: Mutex::new(None),
            has_lost: AtomicBool::new(false),
            no_writers: AtomicBool::new(false),
            no_jobs: AtomicBool::new(false),
            no_room: AtomicBool::new(false),
            calls: AtomicUsize::new(0),
            repair_queries: AtomicUsize::new(0),
            narrow: tokio::sync::Mutex::default(),
        }
    }

    pub fn serve(&self, node: NodeId, request: Request) -> Result<Response, Failure> {
        assert_eq!(request.method, Method::Meta);
        self.calls.fetch_add(1, Ordering::Relaxed);
        let leader = NodeId(self.leader.load(Ordering::Relaxed));
        if node != leader {
            let failure = Failure::new(FailureKind::NotLeader, "not I");
            return Err(Failure { leader: Some(leader), leader_address: Some("there".into()), ..failure });
        }
        if let Some(kind) = *self.after_loss.lock().unwrap()
            && self.has_lost.load(Ordering::Relaxed)
        {
            return Err(Failure::new(kind, "after the loss"));
        }
        let mut state = self.state.lock().unwrap();
        state.advance(self.wall.load(Ordering::Relaxed) + self.started.elapsed().as_millis() as u64);
        let (group, reply) = match MetaRequest::decode(&request.header)? {
            MetaRequest::Mutate(Mutation { command: Command::Cluster(ClusterCommand::RegisterWriter(_)), .. })
                if self.no_writers.load(Ordering::Relaxed) =>
            {
                return Err(Failure::new(FailureKind::Unavailable, "group 0 is away"));
            }
            MetaRequest::Query(GroupQuery { query: Query::Jobs(_), .. }) if self.no_jobs.load(Ordering::Relaxed) => {
                return Err(Failure::new(FailureKind::Unavailable, "group 0 is away"));
            }
            MetaRequest::Query(query) => {
                self.repair_queries.fetch_add(usize::from(matches!(query.query, Query::Repairs(_))), Ordering::Relaxed);
                (query.group, state.query(query.group, &query.query)?)
            }
            MetaRequest::Mutate(mutation) => {
                if state.requests.insert(mutation.request) {
                    state.applied.push((mutation.group, mutation.command.clone()));
                }
                let outcome = state.apply(&mutation);
                let lost =
                    self.lose_answers.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
                if lost.is_ok() {
                    self.has_lost.store(true, Ordering::Relaxed);
                    return Err(Failure::new(FailureKind::Unknown, "the answer was lost"));
                }
                (mutation.group, Reply::Outcome(outcome))
            }
        };
        let time = state.machines[&group].time().max(HybridTime::from_millis(state.now_ms));
        let no_room = self.no_room.load(Ordering::Relaxed).then_some(true);
        Ok(reply_bytes(&Reply::Timed(TimedReply {
            time,
            reply: reply.to_bytes(),
            no_room,
            child: None,
            wall_ms: None,
        })))
    }
}

pub struct State {
    /// The map that clients get.
    pub map: ClusterMap,
    /// The commands of clients, once for each request id.
    pub applied: Vec<(GroupId, Command)>,
    requests: HashSet<RequestId>,
    machines: BTreeMap<GroupId, Machine<MemoryStore>>,
    /// The index of the last entry of any group.
    index: u64,
    now_ms: u64,
    /// When the safe points took their last step.
    stepped_ms: u64,
}

/// Rows that have been lost: group, family, key and value.
pub struct LostRows(Vec<(GroupId, Family, Vec<u8>, Vec<u8>)>);

impl State {
    /// Founds the cluster, and opens [`BUCKET`] in every shard.
    fn new(mut map: ClusterMap) -> Self {
        let groups = map.shards.iter().map(|shard| shard.group).chain([GROUP_SYSTEM]);
        let machines = groups.map(|group| (group, Machine::open(MemoryStore::new(), group).unwrap())).collect();
        let (applied, requests) = Default::default();
        let mut state =
            State { map: map.clone(), applied, requests, machines, index: 0, now_ms: START_MS, stepped_ms: START_MS };
        // Only gateways that the system group knows may write.
        for node in (0..4).map(|number| NodeId(GATEWAY.0 + number)) {
            map.nodes.push(NodeRecord { node, roles: vec![Role::Gateway], ..map.nodes[0].clone() });
        }
        state.run(GROUP_SYSTEM, ClusterCommand::Found(Box::new(Founding::new(map, vec![]))).into());
        state.run_in_shards(ClusterCommand::RaiseRules(RULES_STRICT).into());
        state.run_in_shards(BucketCommand::OpenBucket(BUCKET).into());
        state.step_safe_points();
        state
    }

    fn apply(&mut self, mutation: &Mutation) -> Outcome {
        self.index += 1;
        let at = LogPosition { term: 1, leader: NodeId(1), index: self.index };
        let machine = self.machines.get_mut(&mutation.group).unwrap();
        machine.apply(at, HybridTime::from_millis(self.now_ms), std::slice::from_ref(mutation)).unwrap().remove(0)
    }

    fn query(&self, group: GroupId, query: &Query) -> Result<Reply, Failure> {
        match query {
            Query::Map(known) if *known == Some(self.map.epoch) => Ok(Reply::MapUnchanged),
            Query::Map(_) | Query::MapChanges(_) => Ok(Reply::Map(self.map.clone())),
            Query::Stripes(query) => Ok(Reply::Stripes(self.short_page(group, query))),
            _ => self.machines[&group].query(query),
        }
    }

    /// Cuts a page of stripes after two rows, so that a census of few objects takes many pages while clients write.
    fn short_page(&self, group: GroupId, query: &StripesQuery) -> StripesPage {
        let rest = |after| match self.machines[&group].query(&Query::Stripes(StripesQuery { after, ..query.clone() })) {
            Ok(Reply::Stripes(StripesPage { rows, next: None })) => rows,
            other => panic!("not all stripes in one page: {other:?}"),
        };
        let families = StripeHolder::ALL.iter().zip([Family::Bodies, Family::Parts, Family::Deletes]);
        let mut places = families
            .flat_map(|(&holder, family)| {
                let rows = self.rows(family, &[]).into_iter().filter(|row| row.0 == group);
                rows.map(move |(_, key, _)| StripesPlace { holder, row: key.into(), is_in_index: false })
            })
            .filter(|place| {
                query.after.as_ref().is_none_or(|after| (place.holder, &place.row) > (after.holder, &after.row))
            });
        let next = places.nth(1).filter(|_| places.next().is_some());
        let mut rows = rest(query.after.clone());
        if next.is_some() {
            rows.truncate(rows.len() - rest(next.clone()).len());
        }
        StripesPage { rows, next }
    }

    /// Applies a command that must succeed.
    fn run(&mut self, group: GroupId, command: Command) {
        let request = RequestId(self.index.into());
        let (writer, token, issued, seen, actor) = Default::default();
        let outcome = self.apply(&Mutation {
            group,
            request,
            writer,
            token,
            command,
            issued,
            seen,
            actor,
            is_room_sought: false,
        });
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }

    pub fn run_in_shards(&mut self, command: Command) {
        for shard in self.map.shards.clone() {
            self.run(shard.group, command.clone());
        }
    }

    /// Moves time on, and the safe points with it, as the leaders of shards do.
    fn advance(&mut self, now_ms: u64) {
        while now_ms >= self.stepped_ms + STEP_MS_MIN {
            self.now_ms = now_ms.min(self.stepped_ms + STEP_MS_MAX);
            self.step_safe_points();
        }
        self.now_ms = now_ms;
    }

    fn step_safe_points(&mut self) {
        let periods = GarbagePeriods { retention_ms: RETENTION_MS, condemned_ms: CONDEMNED_MS };
        self.run_in_shards(JobCommand::AdvanceSafePoint(periods).into());
        self.stepped_ms = self.now_ms;
    }

    /// Has all shards refuse the writers below this one.
    pub fn fence(&mut self, writer: u64) {
        self.run_in_shards(ClusterCommand::RaiseFence(WriterId(writer)).into());
    }

    /// Returns the rows of all groups in a family whose keys have a prefix.
    fn rows(&self, family: Family, prefix: &[u8]) -> Vec<(GroupId, Vec<u8>, Vec<u8>)> {
        let mut found = Vec::new();
        for (group, machine) in &self.machines {
            let look = |key: &[u8], row: &[u8]| {
                found.extend(key.starts_with(prefix).then(|| (*group, key.to_vec(), row.to_vec())));
            };
            machine.reader().each_row(family, look).unwrap();
        }
        found
    }

    fn records<T: Wire>(&self, family: Family, prefix: &[u8]) -> Vec<T> {
        self.rows(family, prefix).iter().map(|(_, _, row)| rows::decode(family, row).unwrap()).collect()
    }

    /// Writes or removes a row behind the back of the state machine.
    fn write(&mut self, group: GroupId, family: Family, key: Vec<u8>, row: Option<Vec<u8>>) {
        let mut batch = Batch::new();
        match row {
            Some(row) => batch.put(family, key, row),
            None => batch.delete(family, key),
        }
        self.machines[&group].store().write(&batch).unwrap();
    }

    fn lose(&mut self, family: Family, prefix: &[u8]) -> LostRows {
        let found = self.rows(family, prefix).into_iter();
        let lost = LostRows(found.map(|(group, key, row)| (group, family, key, row)).collect());
        lost.0.iter().for_each(|(group, family, key, _)| self.write(*group, *family, key.clone(), None));
        lost
    }

    /// Removes the rows of an object, as damage would.
    pub fn lose_object(&mut self, key: &str) -> LostRows {
        let mut lost = self.lose(Family::Objects, &row_keys::object(BUCKET, key));
        lost.0.extend(self.lose(Family::Bodies, &row_keys::body(BUCKET, key, None)).0);
        assert_eq!(lost.0.len(), 2, "{key} has a row and a body");
        lost
    }

    pub fn lose_parts(&mut self) {
        self.lose(Family::Parts, &[]);
    }

    pub fn bring_back(&mut self, lost: LostRows) {
        lost.0.into_iter().for_each(|(group, family, key, row)| self.write(group, family, key, Some(row)));
    }

    /// Counts the writer ids that have been handed out.
    pub fn writers(&self) -> u64 {
        self.records::<MapHeader>(Family::Registry, &row_keys::header())[0].next_writer.0 - 1
    }

    pub fn fill_ins(&self) -> Vec<MissingFragments> {
        self.records(Family::FillIns, &[])
    }

    pub fn deletes(&self) -> Vec<DeferredDelete> {
        self.records(Family::Deletes, &[])
    }

    /// Counts the objects of all shards.
    pub fn object_count(&self) -> usize {
        self.rows(Family::Objects, &[]).len()
    }

    /// Counts the pairs of a shard and a bucket that is open in it, [`BUCKET`] apart.
    pub fn open_buckets(&self) -> usize {
        self.rows(Family::State, row_keys::OPEN_BUCKETS)
            .iter()
            .filter(|row| row.1 != row_keys::open_bucket(BUCKET))
            .count()
    }

    /// Makes all shards forget their open buckets.
    pub fn lose_open_buckets(&mut self) {
        self.lose(Family::State, row_keys::OPEN_BUCKETS);
    }

    pub fn bucket(&self, name: &str) -> Option<BucketRow> {
        self.records(Family::Registry, &row_keys::bucket_name(name))
            .into_iter()
            .find(|row: &BucketRow| row.name == name)
    }

    pub fn put_bucket(&mut self, row: &BucketRow) {
        self.write(GROUP_SYSTEM, Family::Registry, row_keys::bucket_name(&row.name), Some(rows::encode(row)));
    }

    pub fn set_bucket_state(&mut self, name: &str, state: BucketState) {
        self.put_bucket(&BucketRow { state, ..self.bucket(name).unwrap() });
    }

    /// Replaces the rows of all jobs.
    pub fn set_jobs(&mut self, jobs: &[JobRow]) {
        self.lose(Family::Registry, &[row_keys::registry::JOB]);
        jobs.iter()
            .for_each(|job| self.write(GROUP_SYSTEM, Family::Registry, row_keys::job(job.id), Some(rows::encode(job))));
    }
}
