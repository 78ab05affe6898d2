//! `Site`: one simulated cluster as its clients, its operator and its backup agents reach it.
//!
//! They are all tasks on one machine that never fails. The machines of the cluster can only be stopped between two steps of
//! the simulation, so a task hands such work to the loop in [`Site::drive`].

use crate::attributes::Attributes;
use crate::dice::Dice;
use crate::s3::{Answer, Door, Request};
use plinth_admin::operator::Operator;
use plinth_client::{Client, ClientConfig};
use plinth_env::WallClock;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::OPERATOR_NODE_MIN;
use plinth_protocol::{Failure, Incarnation, NodeId, Role};
use plinth_sigv4::Signer;
use plinth_sim::{Setup, Trace, World};
use plinth_transport::{Identity, Link, LocalNetwork, Peer};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long the holder of a grant looks for the cluster, as the commands do.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);

type Errand = Box<dyn FnOnce(&mut World)>;

/// A simulated cluster, seen from outside.
pub(crate) struct Site {
    /// The cluster as it was founded.
    pub(crate) map: Arc<ClusterMap>,
    pub(crate) trace: Trace,
    /// The true time.
    pub(crate) clock: WallClock,
    /// The access key of all S3 clients.
    pub(crate) signer: RefCell<Signer>,
    /// What the objects must have beside their bytes. A cluster that is restored shares it with its source.
    pub(crate) attributes: RefCell<Rc<Attributes>>,
    pub(crate) dice: Dice,
    network: LocalNetwork,
    door: Door,
    errands: RefCell<VecDeque<Errand>>,
}

impl Site {
    /// Starts a cluster whose gateway serves S3.
    pub(crate) fn start(seed: u64, setup: Setup, writes_plaintext: bool, trace: Trace) -> (World, Rc<Site>) {
        Site::start_behind(Door::default(), seed, setup, writes_plaintext, trace)
    }

    /// As [`Site::start`], with a door that another site knows already.
    pub(crate) fn start_behind(
        door: Door,
        seed: u64,
        mut setup: Setup,
        writes_plaintext: bool,
        trace: Trace,
    ) -> (World, Rc<Site>) {
        setup.has_real_budget = true;
        let served = door.clone();
        setup.serve = Rc::new(move |client| Box::pin(served.clone().serve(client)));
        setup.configure_gateway = Rc::new(move |config| {
            // A cache would hide lost data.
            config.cache_bytes = 0;
            config.map_refresh_every = Duration::from_secs(1);
            config.writes_in_clear = writes_plaintext;
        });
        let world = World::start_as(seed, setup, trace.clone());
        let site = Site {
            map: world.map.clone(),
            trace,
            clock: world.wall_clock(),
            signer: RefCell::new(Signer::new("", "", "")),
            attributes: RefCell::default(),
            network: world.network.clone(),
            door,
            dice: Dice::new(seed, u64::MAX),
            errands: RefCell::default(),
        };
        (world, Rc::new(site))
    }

    /// Lets time pass until some work is done, at most so much. Returns whether it is done.
    pub(crate) fn drive(&self, world: &mut World, work: impl Future<Output = ()> + 'static, at_most: Duration) -> bool {
        Site::drive_together(&mut [(self, world)], work, at_most)
    }

    /// As [`Site::drive`], for sites that have started at the same time. They advance step by step, and so share their time.
    pub(crate) fn drive_together(
        sites: &mut [(&Site, &mut World)],
        work: impl Future<Output = ()> + 'static,
        at_most: Duration,
    ) -> bool {
        let (done, mut is_done) = oneshot::channel();
        sites[0].1.spawn(async move {
            work.await;
            let _ = done.send(());
        });
        let end = sites[0].1.elapsed() + at_most;
        while sites[0].1.elapsed() < end {
            for (site, world) in &mut *sites {
                world.run(Duration::from_millis(1));
                while let Some(errand) = { site.errands.borrow_mut().pop_front() } {
                    errand(world);
                }
            }
            if is_done.try_recv().is_ok() {
                return true;
            }
        }
        false
    }

    /// Does something to the cluster's machines, or looks into them.
    pub(crate) async fn with_world<T: 'static>(&self, work: impl FnOnce(&mut World) -> T + 'static) -> T {
        let (sender, result) = oneshot::channel();
        self.errands.borrow_mut().push_back(Box::new(move |world| drop(sender.send(work(world)))));
        result.await.expect("the loop that drives the site does every errand")
    }

    /// Returns the true time in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        (self.clock)()
    }

    /// Returns the name of a node.
    pub(crate) fn name(&self, node: NodeId) -> &str {
        &self.map.node(node).expect("the node is in the founding map").name
    }

    /// Sends an S3 request.
    pub(crate) async fn s3(&self, request: &Request) -> Answer {
        let signed = request.sign(&mut self.signer.borrow_mut(), self.now_ms());
        let answer = self.door.send(signed).await;
        self.trace.note(format_args!("s3 {} {} → {}", request.method, request.target, answer.summary()));
        answer
    }

    /// Returns an operator that knows nothing of the cluster yet, as the process of each command does.
    pub(crate) fn operator(&self) -> Operator {
        let (config, link) = self.dial(NodeId(OPERATOR_NODE_MIN), Role::Admin);
        Operator {
            bootstrap: config.peers.clone(),
            client: Client::unconnected(config, link.clone()).in_dates(),
            link,
            demo: false,
            wrapping_key: None,
            ca_fingerprint: [0; 32],
            serial: 0,
            certificate: None,
            acts_for: None,
            now_ms: self.now_ms(),
            observer: Arc::new(()),
        }
    }

    /// Connects as the operator, for questions that no command asks.
    pub(crate) async fn operator_client(&self) -> Result<Client, Failure> {
        self.connect(NodeId(OPERATOR_NODE_MIN), Role::Admin).await
    }

    /// Connects as an operator or as the holder of a grant.
    pub(crate) async fn connect(&self, node: NodeId, role: Role) -> Result<Client, Failure> {
        let (config, link) = self.dial(node, role);
        Client::connect(ClientConfig { connect_timeout: CONNECT_TIME_MAX, ..config }, link).await
    }

    fn dial(&self, node: NodeId, role: Role) -> (ClientConfig, Arc<dyn Link>) {
        let metas = self.map.nodes.iter().filter(|node| node.roles.contains(&Role::Meta));
        let peers = metas.map(|node| Peer { node: node.node, incarnation: None, address: node.address.clone() });
        let seed = std::array::from_fn(|_| self.dice.draw() as u8);
        let identity = Identity { cluster: self.map.cluster, node, roles: vec![role], incarnation: Incarnation(1) };
        (ClientConfig::new(node, peers.collect(), self.clock.clone(), seed), Arc::new(self.network.link(identity)))
    }
}
