//! Tests of the transfer of a cluster map with thousands of disks, from the system group's real state machine to the
//! real client.

use crate::objects::deadline;
use plinth_client::{Client, ClientConfig};
use plinth_meta::MetaLimits;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, NodeRecord, State};
use plinth_protocol::meta::*;
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_sim::{Shape, Speed, Trace, World};
use plinth_state::cluster::placement;
use plinth_state::{LogPosition, Machine, MemoryStore};
use plinth_transport::{BoxFuture, HEADER_BYTES_MAX, Identity, LocalNetwork, Peer, Request, Response, Service};
use std::sync::{Arc, Mutex};

const VOTER: NodeId = NodeId(1);
const NODES: u64 = 300;
const DISKS: u64 = 7_200;

struct System {
    machine: Machine<MemoryStore>,
    /// Bytes of all replies.
    sent: usize,
    /// One of these is decided before each reply.
    meanwhile: Vec<ClusterCommand>,
    /// It reads no question for changes, like a voter of an older version.
    is_old: bool,
}

impl System {
    fn run(&mut self, command: ClusterCommand) {
        let index = self.machine.position().map_or(1, |position| position.index + 1);
        let (group, request, command) = (GROUP_SYSTEM, RequestId(index.into()), command.into());
        let mutation = Mutation {
            group,
            request,
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        };
        assert!(mutation.to_wire().len() <= MetaLimits::default().mutation_bytes_max);
        let outcomes =
            self.machine.apply(LogPosition { term: 1, leader: VOTER, index }, HybridTime(index), &[mutation]);
        assert_eq!(outcomes.unwrap(), [Outcome::Done]);
    }

    fn map(&self) -> ClusterMap {
        let Ok(Reply::Map(map)) = self.machine.query(&Query::Map(None)) else { panic!("a map") };
        map
    }

    fn answer(&mut self, query: &Query) -> Result<Response, Failure> {
        if self.is_old && matches!(query, Query::MapChanges(_)) {
            return Err(wire::WireError::UnknownVariant(140).into());
        }
        if let Some(command) = self.meanwhile.pop() {
            self.run(command);
        }
        let header = self.machine.query(query)?.to_bytes();
        assert!(header.len() <= HEADER_BYTES_MAX);
        self.sent += header.len();
        Ok(Response { header, payload: Vec::new() })
    }
}

struct Voter(Mutex<System>);

impl Voter {
    fn with<T>(&self, work: impl FnOnce(&mut System) -> T) -> T {
        work(&mut self.0.lock().unwrap())
    }
}

impl Service for Voter {
    fn serve(&self, request: Request) -> BoxFuture<'static, Result<Response, Failure>> {
        let Ok(MetaRequest::Query(asked)) = MetaRequest::decode(&request.header) else { panic!("a query") };
        Box::pin(std::future::ready(self.with(|system| system.answer(&asked.query))))
    }
}

/// Founds a cluster with a changed map of a small one, and runs a test with a client that has no map yet.
fn with_cluster(change: impl FnOnce(&mut ClusterMap), test: impl AsyncFnOnce(&Voter, Client)) {
    let mut map =
        World::start(1, Shape { metas: 1, ..Shape::default() }, Speed::FLASH, Trace::default()).map.as_ref().clone();
    change(&mut map);
    let machine = Machine::open(MemoryStore::new(), GROUP_SYSTEM).unwrap();
    let voter = Arc::new(Voter(Mutex::new(System { machine, sent: 0, meanwhile: Vec::new(), is_old: false })));
    voter.with(|system| system.run(ClusterCommand::Found(Box::new(Founding::new(map.clone(), vec![])))));
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(async {
        let identity =
            |node, role| Identity { cluster: map.cluster, node, roles: vec![role], incarnation: Incarnation(1) };
        let network = LocalNetwork::new();
        network.attach(identity(VOTER, Role::Meta), voter.clone());
        let peer = Peer { node: VOTER, incarnation: None, address: map.nodes[0].address.clone() };
        let config = ClientConfig::new(NodeId(100), vec![peer], Arc::new(|| 0), Default::default());
        test(&voter, Client::unconnected(config, Arc::new(network.link(identity(NodeId(100), Role::Gateway))))).await;
    });
}

fn report(disk: DiskId, state: Option<State>) -> ClusterCommand {
    ClusterCommand::SetDiskState(SetDiskState { disk, state, used_bytes: Some(1 << 20), quarantined: Some(2) })
}

/// Checks that the client gets the voter's map; returns how many bytes that took.
async fn catch_up(voter: &Voter, client: &Client) -> usize {
    assert!(*client.current_map(deadline()).await.unwrap() == voter.with(|system| system.map()));
    voter.with(|system| std::mem::take(&mut system.sent))
}

#[test]
fn a_map_of_thousands_of_disks_arrives_in_pages_and_then_by_its_changes() {
    let grow = |map: &mut ClusterMap| {
        let (node, disk) = (map.nodes[1].clone(), map.disks[0].clone());
        let id = |number| NodeId(1_000 + number % NODES);
        map.nodes.extend((0..NODES).map(|n| NodeRecord { node: id(n), domain: format!("rack{n}"), ..node.clone() }));
        map.disks.extend((0..DISKS).map(|n| DiskRecord { disk: DiskId(n.into()), node: id(n), ..disk.clone() }));
    };
    with_cluster(grow, async |voter, client| {
        let small = voter.with(|system| system.map());
        let parts = placement::in_parts(placement::plan(&small, plinth_protocol::stripe::Code::new(8, 3)).unwrap());
        let mut parts: Vec<_> = parts.into_iter().map(ClusterCommand::ChangePlacement).collect();
        // Between the pages, rows change that the client has already, and more are added than a page holds.
        let mut meanwhile = parts.split_off(parts.len() / 2);
        meanwhile.insert(2, report(DiskId(0), None));
        meanwhile.reverse();
        voter.with(|system| {
            parts.into_iter().for_each(|part| system.run(part));
            system.meanwhile = meanwhile;
        });
        let (bytes, map) = (catch_up(voter, &client).await, client.map());
        println!("{} placement groups in {bytes} bytes", map.pgs.len());
        assert!(bytes > 5 * HEADER_BYTES_MAX);
        assert!(map.pgs[0].closed && ClusterMap::clone(&map).abridged().to_wire().len() < HEADER_BYTES_MAX);
        assert!(small.clone().abridged() == small);
        for (state, epochs) in [(None, 0), (Some(State::Down), 1)] {
            voter.with(|system| system.run(report(DiskId(7), state)));
            assert!(catch_up(voter, &client).await < 500, "one disk is sent");
            assert_eq!((client.map().epoch.0, client.map().disks[7].quarantined), (map.epoch.0 + epochs, Some(2)));
        }
    });
}

#[test]
fn a_client_follows_the_map_through_an_upgrade_and_a_recovery() {
    with_cluster(
        |map| map.feature_level = 3,
        async |voter, client| {
            voter.with(|system| system.is_old = true);
            let whole = catch_up(voter, &client).await;
            let disks = client.map().disks.clone();
            let recovery = Recovery { node: VOTER, lost: vec![], at_ms: 0, groups: Vec::new() };
            voter.with(|system| system.is_old = false);
            for (command, is_whole) in [
                (report(disks[0].disk, None), true),
                (ClusterCommand::RaiseFeatureLevel(4), true),
                (report(disks[1].disk, None), true),
                (report(disks[2].disk, None), false),
                (ClusterCommand::Recover(recovery), true),
                (report(disks[3].disk, None), false),
            ] {
                voter.with(|system| system.run(command.clone()));
                assert_eq!(catch_up(voter, &client).await > whole / 2, is_whole, "{command:?}");
            }
        },
    );
}
