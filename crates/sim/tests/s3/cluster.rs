//! The cluster that the gateways of all S3 tests share, and the link on which a test delays or fails its own gateway's
//! calls.

use plinth_client::Client;
use plinth_protocol::iam::Actor;
use plinth_protocol::meta::{Command, GroupQuery, IamCommand, MetaRequest, Query};
use plinth_protocol::storage::{StorageAction, StorageRequest};
use plinth_protocol::stripe::Code;
use plinth_protocol::wire::Wire as _;
use plinth_protocol::{ClusterId, Failure, FailureKind, Method, Role};
use plinth_sim::{Cluster, Shape};
use plinth_transport::{BoxFuture, Call, Link, Peer, Reply};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Mutex, watch};

/// The least that has parity.
const SHAPE: Shape =
    Shape { metas: 1, storages: 3, code: Code::new(2, 1), fragment_bytes_max: 1 << 20, shards: 1, racks: 0 };

/// A cluster and the threads that it runs on: those of a test end with it, and may have their clock paused.
pub struct SharedCluster {
    /// There until the end.
    running: Option<(Runtime, Cluster)>,
}

impl SharedCluster {
    /// Returns the cluster that other tests use now, or starts one. It ends with the last test that uses it, so that
    /// its folder does not outlive the process.
    pub async fn find() -> Arc<SharedCluster> {
        static SHARED: Mutex<Weak<SharedCluster>> = Mutex::const_new(Weak::new());
        let mut shared = SHARED.lock().await;
        if let Some(running) = shared.upgrade() {
            return running;
        }
        let started = SharedCluster::start(ClusterId(0x51a7), SHAPE).await;
        *shared = Arc::downgrade(&started);
        started
    }

    /// Starts a cluster that no other test finds.
    pub async fn start(id: ClusterId, shape: Shape) -> Arc<SharedCluster> {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("threads");
        let cluster = runtime.spawn(Cluster::start_as(id, shape)).await.expect("the cluster starts");
        Arc::new(SharedCluster { running: Some((runtime, cluster)) })
    }

    fn running(&self) -> &(Runtime, Cluster) {
        self.running.as_ref().expect("taken at the end alone")
    }
}

impl Drop for SharedCluster {
    fn drop(&mut self) {
        let Some((runtime, mut cluster)) = self.running.take() else { return };
        let stop = async move {
            for node in cluster.map.nodes.clone() {
                cluster.stop_node(node.node).await;
            }
        };
        // The thread of a test may not wait for another runtime.
        let stopped = std::thread::spawn(move || runtime.block_on(stop)).join();
        assert!(stopped.is_ok() || std::thread::panicking(), "the cluster stops");
    }
}

/// What a gateway asks the cluster on behalf of those whom it serves.
#[derive(Clone, Debug, PartialEq)]
pub enum Asked {
    Query(Query),
    Commit(Command),
    Disk(StorageAction),
}

impl Asked {
    /// Reads a call; nothing where the gateway asks on its own behalf: for the map, the time or a writer id.
    fn read(call: &Call) -> Option<Asked> {
        if call.method == Method::Storage {
            return Some(Asked::Disk(StorageRequest::decode(&call.header).expect("a request").action));
        }
        match MetaRequest::decode(&call.header).expect("a request") {
            MetaRequest::Query(GroupQuery {
                query: Query::Map(_) | Query::MapChanges(_) | Query::ShardStat | Query::Directory(_),
                ..
            }) => None,
            MetaRequest::Query(asked) => Some(Asked::Query(asked.query)),
            MetaRequest::Mutate(mutation) => match mutation.command {
                Command::Cluster(_) | Command::Iam(IamCommand::ReportKeys(_)) => None,
                command => Some(Asked::Commit(command)),
            },
        }
    }

    pub fn is_commit(&self) -> bool {
        matches!(self, Asked::Commit(_))
    }

    pub fn is_read_of_a_disk(&self) -> bool {
        matches!(self, Asked::Disk(StorageAction::Read(_)))
    }
}

/// What becomes of some calls.
#[derive(Clone, Copy)]
struct Fault {
    concerns: fn(&Asked) -> bool,
    /// So many more get through.
    passes: usize,
    /// How the others fail; where there is nothing, they wait for the next fault.
    failure: Option<FailureKind>,
}

/// The link of one test's gateway.
pub struct Wire {
    cluster: Arc<SharedCluster>,
    link: Arc<dyn Link>,
    asked: std::sync::Mutex<Vec<Asked>>,
    fault: watch::Sender<Option<Fault>>,
    held: watch::Sender<bool>,
    is_cut_off: AtomicBool,
    /// Whether the gateway hears of no change of the map, and how often it has asked in vain since a shard answered a listing.
    keeps_map: AtomicBool,
    map_kept: watch::Sender<Option<u32>>,
    actors: std::sync::Mutex<Vec<Option<Actor>>>,
}

impl Wire {
    /// Connects a client to the cluster.
    pub async fn connect(shared: Arc<SharedCluster>, writes_in_clear: bool) -> (Client, Arc<Wire>) {
        let (_, cluster) = shared.running();
        let mut made = None;
        let connecting = cluster.client_over(|link| {
            let wire = Wire {
                cluster: shared.clone(),
                link,
                asked: Default::default(),
                fault: watch::Sender::new(None),
                held: watch::Sender::new(false),
                is_cut_off: AtomicBool::new(false),
                keeps_map: AtomicBool::new(false),
                map_kept: watch::Sender::new(None),
                actors: Default::default(),
            };
            made.insert(Arc::new(wire)).clone()
        });
        let (client, wire) = (connecting.await, made.expect("made to connect"));
        if !writes_in_clear {
            return (client, wire);
        }
        let config = plinth_client::ClientConfig {
            writes_in_clear,
            seed: plinth_iam::secret::draw(),
            ..client.config().clone()
        };
        (Client::connect(config, wire.clone()).await.expect("the cluster answers"), wire)
    }

    /// Returns its cluster.
    pub fn cluster(&self) -> Arc<SharedCluster> {
        self.cluster.clone()
    }

    /// Connects the holder of a grant over what `wrap` makes of its link.
    pub async fn granted(&self, role: Role, wrap: impl FnOnce(Arc<dyn Link>) -> Arc<dyn Link>) -> Client {
        self.granted_as(&role.to_string(), role, wrap).await
    }

    /// The same for a grant with a name of its own.
    pub async fn granted_as(
        &self,
        name: &str,
        role: Role,
        wrap: impl FnOnce(Arc<dyn Link>) -> Arc<dyn Link>,
    ) -> Client {
        let cluster = Arc::downgrade(&self.cluster);
        let wire = |link| wrap(Arc::new(OperatorLink { cluster, link }));
        self.cluster.running().1.granted_over(name, role, Default::default(), wire).await
    }

    /// Connects an operator, whose calls are neither recorded nor failed.
    pub async fn operator(&self) -> Client {
        let cluster = Arc::downgrade(&self.cluster);
        self.cluster.running().1.operator_over(|link| Arc::new(OperatorLink { cluster, link })).await
    }

    /// Returns all that has been asked.
    pub fn asked(&self) -> Vec<Asked> {
        let mut asked = self.asked.lock().expect("not poisoned").clone();
        // Which request has to borrow a KEK depends on those before it.
        asked.retain(|asked| !matches!(asked, Asked::Query(Query::Kek(_))));
        asked
    }

    /// Fails some calls, as a node would, after `passes` more of them have got through.
    pub fn fail(&self, concerns: fn(&Asked) -> bool, passes: usize, failure: FailureKind) {
        self.fault.send_replace(Some(Fault { concerns, passes, failure: Some(failure) }));
    }

    /// Holds some calls until [`Wire::heal`] or [`Wire::fail`].
    pub fn hold(&self, concerns: fn(&Asked) -> bool) {
        self.held.send_replace(false);
        self.fault.send_replace(Some(Fault { concerns, passes: 0, failure: None }));
    }

    /// Waits until a call is held.
    pub async fn holds(&self) {
        self.held.subscribe().wait_for(|held| *held).await.expect("the sender is here");
    }

    /// Makes the gateway's questions for the IAM directory fail, or work again.
    pub fn cut_off_from_directory(&self, is_cut_off: bool) {
        self.is_cut_off.store(is_cut_off, Ordering::SeqCst);
    }

    /// Answers the gateway that its map is unchanged, or no longer does.
    pub fn keep_map(&self, keeps: bool) {
        self.keeps_map.store(keeps, Ordering::SeqCst);
    }

    /// Waits until the gateway has asked for the map several times in vain since it began a listing.
    pub async fn map_kept(&self) {
        self.map_kept.subscribe().wait_for(|times| *times > Some(5)).await.expect("the sender is here");
    }

    /// Returns an operator's link.
    pub async fn operator_link(&self) -> Arc<dyn Link> {
        let (cluster, mut made) = (Arc::downgrade(&self.cluster), None);
        self.cluster
            .running()
            .1
            .operator_over(|link| made.insert(Arc::new(OperatorLink { cluster, link })).clone())
            .await;
        made.expect("made to connect")
    }

    /// Returns whom the commits since the last call have named as their actors.
    pub fn take_actors(&self) -> Vec<Option<Actor>> {
        std::mem::take(&mut self.actors.lock().expect("not poisoned"))
    }

    /// Lets all calls through.
    pub fn heal(&self) {
        self.fault.send_replace(None);
    }

    /// Waits until a call may go on.
    async fn pass(&self, asked: &Asked) -> Result<(), Failure> {
        let mut faults = self.fault.subscribe();
        loop {
            let mut met = None;
            self.fault.send_if_modified(|fault| {
                let Some(fault) = fault.as_mut().filter(|fault| (fault.concerns)(asked)) else { return false };
                match fault.passes.checked_sub(1) {
                    Some(left) => fault.passes = left,
                    None => met = Some(fault.failure),
                }
                false
            });
            match met {
                None => return Ok(()),
                Some(Some(kind)) => return Err(Failure::new(kind, "the test wants it so")),
                Some(None) => {
                    self.held.send_replace(true);
                    faults.changed().await.expect("the sender is here");
                }
            }
        }
    }
}

impl Drop for Wire {
    /// Waits a moment for the next test, where no other runs: it would start the cluster again.
    fn drop(&mut self) {
        for _ in 0..10 {
            if Arc::strong_count(&self.cluster) > 1 {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Link for Wire {
    fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(async move {
            match MetaRequest::decode(&call.header).ok().filter(|_| call.method != Method::Storage) {
                Some(MetaRequest::Query(GroupQuery { query: Query::Directory(_), .. }))
                    if self.is_cut_off.load(Ordering::SeqCst) =>
                {
                    return Err(Failure::new(FailureKind::Unavailable, "the test wants it so"));
                }
                Some(MetaRequest::Query(GroupQuery { query: Query::List(_), .. })) => {
                    _ = self.map_kept.send_replace(Some(0))
                }
                Some(MetaRequest::Query(GroupQuery { query: Query::MapChanges(_), .. }))
                    if self.keeps_map.load(Ordering::SeqCst) =>
                {
                    self.map_kept.send_modify(|times| *times = times.map(|times| times + 1));
                    return Ok(Reply {
                        header: plinth_protocol::meta::Reply::MapUnchanged.to_bytes(),
                        payload: Default::default(),
                    });
                }
                Some(MetaRequest::Mutate(mutation)) if Asked::read(&call).is_some() => {
                    self.actors.lock().expect("not poisoned").push(mutation.actor);
                }
                _ => {}
            }
            if let Some(asked) = Asked::read(&call) {
                self.asked.lock().expect("not poisoned").push(asked.clone());
                self.pass(&asked).await?;
            }
            forward(self.cluster.clone(), self.link.clone(), peer.clone(), call).await
        })
    }
}

struct OperatorLink {
    cluster: Weak<SharedCluster>,
    link: Arc<dyn Link>,
}

impl Link for OperatorLink {
    fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(async move {
            let cluster = self.cluster.upgrade().ok_or(Failure::new(FailureKind::Unavailable, "the test is over"))?;
            forward(cluster, self.link.clone(), peer.clone(), call).await
        })
    }
}

/// What serves a call belongs to the cluster's runtime. And while a thread blocks, a paused clock stands still: no time-out
/// passes because a disk takes its time.
async fn forward(cluster: Arc<SharedCluster>, link: Arc<dyn Link>, peer: Peer, call: Call) -> Result<Reply, Failure> {
    let answer = tokio::task::spawn_blocking(move || cluster.running().0.block_on(link.call(&peer, call)));
    answer.await.unwrap_or_else(|ended| Err(Failure::new(FailureKind::Unknown, ended.to_string())))
}
