//! Tests of one-off jobs whose gateways stop, are cut off or get operators' commands, against the system group's real
//! state machine.
//!
//! Time is paused: it moves on only when nothing else can.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::{Client, ClientConfig};
use plinth_jobs::{Next, Progress, Runner, Step, Worker};
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, NodeRecord, State};
use plinth_protocol::meta::*;
use plinth_protocol::stripe::Code;
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_state::{LogPosition, Machine, MemoryStore};
use plinth_transport::{Identity, LocalNetwork, Peer, Request, Response, Service};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

const CLUSTER: ClusterId = ClusterId(7);
const VOTER: NodeId = NodeId(1);
const GATEWAYS: [NodeId; 2] = [NodeId(11), NodeId(12)];
const START_MS: u64 = 1_800_000_000_000;
/// Numbers that a job of these tests counts through, a second each.
const NUMBERS: u64 = 60;

/// The system group with one voter.
struct SystemGroup {
    machine: Mutex<(Machine<MemoryStore>, u64)>,
    started: Instant,
}

impl SystemGroup {
    fn apply(&self, mutation: Mutation) -> Outcome {
        let (machine, index) = &mut *self.machine.lock().unwrap();
        *index += 1;
        let at = LogPosition { term: 1, leader: VOTER, index: *index };
        machine.apply(at, self.now(), &[mutation]).unwrap().pop().unwrap()
    }

    fn run(&self, command: Command) -> Outcome {
        let request = RequestId(u128::from(self.machine.lock().unwrap().1) + 1);
        let group = GROUP_SYSTEM;
        self.apply(Mutation {
            group,
            request,
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        })
    }

    fn now(&self) -> HybridTime {
        HybridTime::from_millis(START_MS + self.started.elapsed().as_millis() as u64)
    }

    fn answer(&self, request: &Request) -> Result<Bytes, Failure> {
        let reply = match MetaRequest::decode(&request.header)? {
            MetaRequest::Mutate(mutation) => Reply::Outcome(self.apply(mutation)),
            MetaRequest::Query(query) => self.machine.lock().unwrap().0.query(&query.query)?,
        };
        Ok(Reply::Timed(TimedReply {
            time: self.now(),
            reply: reply.to_bytes(),
            no_room: None,
            child: None,
            wall_ms: None,
        })
        .to_bytes())
    }
}

struct Voter(Arc<SystemGroup>);

impl Service for Voter {
    fn serve(&self, request: Request) -> plinth_transport::BoxFuture<'static, Result<Response, Failure>> {
        let answer = self.0.answer(&request);
        Box::pin(async move { Ok(Response { header: answer?, payload: Vec::new() }) })
    }
}

fn node(id: NodeId, role: Role) -> NodeRecord {
    NodeRecord {
        node: id,
        name: format!("node-{}", id.0),
        roles: vec![role],
        address: String::new(),
        incarnation: Incarnation(1),
        state: State::Up,
        domain: String::new(),
        version: None,
        public_key: None,
    }
}

fn identity(node: NodeId, role: Role) -> Identity {
    Identity { cluster: CLUSTER, node, roles: vec![role], incarnation: Incarnation(1) }
}

/// What a worker did: which gateway counted which number when.
type Counted = Arc<Mutex<Vec<(NodeId, u64, Instant)>>>;

/// Counts from the cursor to [`NUMBERS`].
struct Counter {
    gateway: NodeId,
    counted: Counted,
}

impl Worker for Counter {
    fn kind(&self) -> JobKind {
        JobKind::Census
    }

    fn step<'a>(
        &'a self,
        _: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let number = cursor.map_or(0, |cursor| u64::from_be_bytes(cursor[..].try_into().unwrap()));
            tokio::time::sleep(Duration::from_secs(1)).await;
            self.counted.lock().unwrap().push((self.gateway, number, Instant::now()));
            // Whatever passes by itself has the step done again.
            if number == 3 && self.counted.lock().unwrap().iter().filter(|(_, seen, _)| *seen == 3).count() == 1 {
                return Err(Failure::new(FailureKind::Busy, "not now"));
            }
            let done = number + 1;
            let next = match done {
                NUMBERS => Next::Done(format!("counted to {NUMBERS}")),
                _ => Next::GoOn(Bytes::copy_from_slice(&done.to_be_bytes())),
            };
            progress.tell(done, Some(NUMBERS), "numbers");
            Ok(Step { bytes: 1 << 20, next })
        })
    }
}

struct World {
    system: Arc<SystemGroup>,
    network: LocalNetwork,
    counted: Counted,
}

impl World {
    fn new() -> World {
        let map = ClusterMap {
            cluster: CLUSTER,
            epoch: Epoch(1),
            nodes: vec![node(VOTER, Role::Meta), node(GATEWAYS[0], Role::Gateway), node(GATEWAYS[1], Role::Gateway)],
            code: Code::new(1, 0),
            fragment_bytes_max: 1 << 20,
            name: "test".into(),
            voters: vec![VOTER],
            feature_level: FEATURE_LEVEL,
            ..ClusterMap::empty()
        };
        let machine = Machine::open(MemoryStore::new(), GROUP_SYSTEM).unwrap();
        let system = Arc::new(SystemGroup { machine: Mutex::new((machine, 0)), started: Instant::now() });
        let founding = Founding::new(map, vec![]);
        assert_eq!(system.run(Command::Cluster(ClusterCommand::Found(Box::new(founding)))), Outcome::Done);
        let network = LocalNetwork::new();
        network.attach(identity(VOTER, Role::Meta), Arc::new(Voter(system.clone())));
        World { system, network, counted: Counted::default() }
    }

    async fn start(&self, gateway: NodeId) -> Runner {
        self.start_with(gateway, Counter { gateway, counted: self.counted.clone() }).await
    }

    async fn start_with(&self, gateway: NodeId, worker: impl Worker + 'static) -> Runner {
        let peers = vec![Peer { node: VOTER, incarnation: None, address: String::new() }];
        let seed = [gateway.0 as u8; 32];
        let config = ClientConfig::new(gateway, peers, Arc::new(|| START_MS), seed);
        let link = Arc::new(self.network.link(identity(gateway, Role::Gateway)));
        let client = Client::connect(config, link).await.unwrap();
        Runner::start(&client, vec![Box::new(worker)])
    }

    fn create(&self) -> JobId {
        let (by, reason) = ("mai".into(), "a test".into());
        let create = CreateJob { kind: JobKind::Census, by, reason, idle_ms: None, cursor: None };
        let Outcome::Job(row) = self.system.run(Command::Job(JobCommand::CreateJob(create))) else { panic!() };
        row.id
    }

    fn request(&self, job: JobId, request: JobRequest) {
        let control = ControlJob { job, request, by: "mai".into(), reason: "a test".into() };
        let outcome = self.system.run(Command::Job(JobCommand::ControlJob(control)));
        assert!(matches!(outcome, Outcome::Job(_)), "{outcome:?}");
    }

    fn job(&self, id: JobId) -> JobRow {
        let query = Query::Jobs(JobsQuery::new(true));
        let Reply::Jobs(list) = self.system.machine.lock().unwrap().0.query(&query).unwrap() else { panic!() };
        list.jobs.into_iter().find(|row| row.id == id).unwrap()
    }

    async fn until(&self, id: JobId, holds: impl Fn(&JobRow) -> bool) -> JobRow {
        let deadline = Instant::now() + Duration::from_secs(1_000);
        loop {
            let row = self.job(id);
            if holds(&row) {
                return row;
            }
            assert!(Instant::now() < deadline, "{row:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Numbers that were counted, in order and once each.
    fn numbers(&self) -> Vec<u64> {
        let mut numbers: Vec<u64> = self.counted.lock().unwrap().iter().map(|(_, number, _)| *number).collect();
        numbers.sort();
        numbers.dedup();
        numbers
    }
}

fn progress(row: &JobRow) -> u64 {
    row.progress.as_ref().map_or(0, |progress| progress.done)
}

#[tokio::test(start_paused = true)]
async fn a_job_is_done_once_however_many_gateways_there_are() {
    let world = World::new();
    let _runners = [world.start(GATEWAYS[0]).await, world.start(GATEWAYS[1]).await];
    let id = world.create();
    let done = world.until(id, |row| row.state.is_finished()).await;
    assert_eq!((done.state, done.result.as_deref()), (JobState::Done, Some("counted to 60")));
    assert_eq!((progress(&done), done.lease.unwrap().fence), (NUMBERS, 1));
    let counted = world.counted.lock().unwrap().clone();
    assert_eq!(counted.len() as u64, NUMBERS + 1, "one step was done again");
    assert!(counted.iter().all(|(gateway, ..)| *gateway == counted[0].0));
}

#[tokio::test(start_paused = true)]
async fn another_gateway_goes_on_where_the_first_one_stopped() {
    let world = World::new();
    let first = world.start(GATEWAYS[0]).await;
    let id = world.create();
    world.until(id, |row| progress(row) > 20).await;
    drop(first);
    let stopped = Instant::now();
    let _second = world.start(GATEWAYS[1]).await;
    let done = world.until(id, |row| row.state.is_finished()).await;
    assert_eq!((done.state, done.lease.unwrap().fence), (JobState::Done, 2));
    assert_eq!(world.numbers(), (0..NUMBERS).collect::<Vec<_>>());
    let counted = world.counted.lock().unwrap().clone();
    let (_, from, at) = counted.iter().find(|(gateway, ..)| *gateway == GATEWAYS[1]).unwrap();
    assert!(*from > 15, "it began at {from}");
    assert!(*at - stopped > Duration::from_secs(20), "the lease of the first one had to end");
}

#[tokio::test(start_paused = true)]
async fn a_gateway_that_is_cut_off_stops_before_another_one_begins() {
    let world = World::new();
    let _first = world.start(GATEWAYS[0]).await;
    let id = world.create();
    world.until(id, |row| progress(row) > 10).await;
    world.network.cut(GATEWAYS[0], VOTER);
    let _second = world.start(GATEWAYS[1]).await;
    let done = world.until(id, |row| row.state.is_finished()).await;
    assert_eq!((done.state, done.lease.unwrap().fence), (JobState::Done, 2));
    assert_eq!(world.numbers(), (0..NUMBERS).collect::<Vec<_>>());
    let counted = world.counted.lock().unwrap().clone();
    let last = counted.iter().rev().find(|(gateway, ..)| *gateway == GATEWAYS[0]).unwrap().2;
    let begun = counted.iter().find(|(gateway, ..)| *gateway == GATEWAYS[1]).unwrap().2;
    assert!(last < begun, "two workers at once");
}

#[tokio::test(start_paused = true)]
async fn requests_reach_a_worker_within_seconds() {
    let world = World::new();
    let _runner = world.start(GATEWAYS[0]).await;
    let id = world.create();
    world.until(id, |row| progress(row) > 5).await;
    world.request(id, JobRequest::Pause);
    tokio::time::sleep(Duration::from_secs(7)).await;
    let count = || world.counted.lock().unwrap().len();
    let (paused_at, row) = (count(), world.job(id));
    assert_eq!(row.state, JobState::Paused);
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(count(), paused_at, "it rests");
    world.request(id, JobRequest::Resume);
    world.until(id, |now| progress(now) > progress(&row)).await;
    assert!(count() <= paused_at + 15, "it went on from its cursor");
    world.request(id, JobRequest::Cancel);
    tokio::time::sleep(Duration::from_secs(7)).await;
    let cancelled_at = count();
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!((count(), world.job(id).state), (cancelled_at, JobState::Cancelled));
}

#[tokio::test(start_paused = true)]
async fn gateways_start_one_census_between_them_without_an_operator() {
    let world = World::new();
    let _runners = [world.start(GATEWAYS[0]).await, world.start(GATEWAYS[1]).await];
    tokio::time::sleep(Duration::from_secs(27 * 3600)).await;
    let query = Query::Jobs(JobsQuery::new(true));
    let Reply::Jobs(list) = world.system.machine.lock().unwrap().0.query(&query).unwrap() else { panic!() };
    let censuses: Vec<JobRow> = list.jobs.into_iter().filter(|row| row.kind == JobKind::Census).collect();
    let [census] = &censuses[..] else { panic!("{censuses:?}") };
    assert_eq!((census.state, census.created.reason.as_str()), (JobState::Done, "the weekly census"));
    assert!(census.created.by.starts_with("node-1"), "{census:?}");
}

struct Failing;

impl Worker for Failing {
    fn kind(&self) -> JobKind {
        JobKind::Census
    }

    fn step<'a>(&'a self, _: &'a Client, _: Option<Bytes>, _: &'a Progress) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async { Err(Failure::new(FailureKind::Full, "no room")) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_records_why_it_keeps_failing_over_a_restart_until_a_step_succeeds() {
    let world = World::new();
    let job = world.create();
    for (gateway, seconds, wanted) in [(21, 50, None), (22, 100, Some("no room")), (23, 50, Some("no room"))] {
        let _runner = world.start_with(NodeId(gateway), Failing).await;
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        assert_eq!(world.job(job).result.as_deref(), wanted);
    }
    let _runner = world.start(GATEWAYS[0]).await;
    tokio::time::sleep(Duration::from_secs(50)).await;
    assert_eq!((world.job(job).state, world.job(job).result), (JobState::Running, None));
}
