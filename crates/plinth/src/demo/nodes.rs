//! The demo's nodes: planned on free ports, started and stopped in this process.

use crate::init::{self, Laid, Plan, PlannedNode};
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_keys::kms::settings::KmsSection;
use plinth_node::config::inheritance::Inheritance;
use plinth_node::config::{Config, MetaSection, RoleName};
use plinth_node::node::{Network, Node};
use plinth_node::service::ProcessControl;
use plinth_protocol::meta::{AdminReply, AdminRequest};
use plinth_protocol::repair::scrub::{CorruptRequest, ScrubPart};
use plinth_protocol::stripe::Code;
use plinth_protocol::{Failure, FailureKind, NodeId, Role};
use plinth_transport::{BoxFuture, Identity, LocalNetwork};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

/// The port of S3 where it is free; else the next free one.
const S3_PORT: u16 = 9000;
/// How many ports are tried above the wished one.
const PORTS_TRIED_MAX: u16 = 1000;
/// The demo's bucket.
pub const BUCKET: &str = "demo";
/// The demo's cluster.
pub const NAME: &str = "demo";
/// How long deleted data is kept in a demo, in seconds.
pub const DEFERRED_DELETE_SECONDS: u64 = 60;
/// How long certificates are valid in a demo, which renews none.
pub const CERTIFICATE_LIFE: Duration = Duration::from_secs(365 * 24 * 3600);

/// The running demo.
pub struct Demo {
    network: LocalNetwork,
    configs: BTreeMap<String, Config>,
    /// Held while a node starts or stops: of two starts at once the second would take the first one's place in the
    /// network, and then fail.
    turns: BTreeMap<String, Mutex<()>>,
    nodes: Mutex<BTreeMap<String, Node>>,
    me: OnceLock<std::sync::Weak<Demo>>,
}

/// Plans three metadata nodes, six storage nodes of one disk, and a gateway on free ports.
pub async fn plan(folder: &Path, shards: u64) -> Result<Plan, Error> {
    // A node takes what is not absolute for below its own folder.
    let folder = &std::path::absolute(folder).unwrap_or_else(|_| folder.to_path_buf());
    let mut next = S3_PORT;
    let node = |name: String, role: RoleName| PlannedNode {
        disks: if role == RoleName::Storage { vec![folder.join(&name).join("d0")] } else { Vec::new() },
        // Only metadata nodes listen for other nodes; the others get their sockets below.
        listen: loopback(0),
        s3: None,
        health: loopback(0),
        roles: vec![role],
        name,
        nvme_disks: Default::default(),
    };
    let mut nodes = Vec::new();
    let mut gateway = node("g1".into(), RoleName::Gateway);
    gateway.s3 = Some(free_port(&mut next).await?);
    gateway.health = free_port(&mut next).await?;
    nodes.push(gateway);
    for number in 1..=3 {
        let mut meta = node(format!("m{number}"), RoleName::Meta);
        meta.listen = free_port(&mut next).await?;
        meta.health = free_port(&mut next).await?;
        nodes.push(meta);
    }
    for number in 1..=6 {
        let mut storage = node(format!("s{number}"), RoleName::Storage);
        storage.health = free_port(&mut next).await?;
        nodes.push(storage);
    }
    Ok(Plan {
        name: NAME.into(),
        folder: folder.clone(),
        nodes,
        shards,
        code: Code::for_domains(6),
        fragment_bytes_max: 1 << 20,
        cache_bytes: MetaSection::CACHE_BYTES_EMBEDDED,
        segment_bytes: init::SEGMENT_BYTES_EMBEDDED,
        capacity_bytes: 0,
        deferred_delete_seconds: DEFERRED_DELETE_SECONDS,
        certificate_life: CERTIFICATE_LIFE,
        // Beside the nodes' folders, wherever a kept demo is moved.
        keys: Inheritance {
            kms: KmsSection::of_shared_folder("../kms".into()),
            signature_v2: true,
            ..Inheritance::default()
        },
        https: Default::default(),
        domains: Default::default(),
        safeguards: Default::default(),
    })
}

/// Returns a socket on loopback: of IPv4, unless the machine has none.
// Only asks the system whether the address exists.
#[allow(clippy::disallowed_methods)]
pub fn loopback(port: u16) -> SocketAddr {
    match std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|it| it.connect((Ipv4Addr::LOCALHOST, 1))) {
        Ok(()) => SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
        Err(_) => SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, port)),
    }
}

/// Finds the next port that nobody listens on.
async fn free_port(next: &mut u16) -> Result<SocketAddr, Error> {
    for _ in 0..PORTS_TRIED_MAX {
        let candidate = loopback(*next);
        *next += 1;
        if TcpListener::bind(candidate).await.is_ok() {
            return Ok(candidate);
        }
    }
    Err(Error::new(ErrorCode::NoFreePort, format!("no free port between {S3_PORT} and {next}")))
}

impl Demo {
    /// Starts all nodes; the gateway last.
    pub async fn start(laid: &Laid, scrub_seconds: u64) -> Result<Arc<Demo>, Error> {
        let mut configs = BTreeMap::new();
        // A demo has no file to edit before it starts.
        let name = "PLINTH__GATEWAY__OIDC_ISSUERS";
        let issuers = std::env::var(name).ok().map(|value| (name.to_owned(), value));
        for (node, file) in &laid.nodes {
            let mut config = Config::load(file, issuers.as_slice())
                .map_err(|error| Error::new(ErrorCode::Configuration, error.to_string()))?;
            config.scrub.every_seconds = scrub_seconds;
            configs.insert(node.name.clone(), config);
        }
        let names: Vec<String> = configs.keys().cloned().collect();
        let demo = Arc::new(Demo {
            network: LocalNetwork::new(),
            turns: names.iter().map(|name| (name.clone(), Mutex::default())).collect(),
            configs,
            nodes: Mutex::new(BTreeMap::new()),
            me: OnceLock::new(),
        });
        let _ = demo.me.set(Arc::downgrade(&demo));
        let order = [RoleName::Meta, RoleName::Storage, RoleName::Gateway];
        let first_role = |name: &String| order.into_iter().find(|role| demo.configs[name].has_role(*role));
        for role in order {
            // Side by side: voters that wait for one another would hold elections in vain.
            let mut starting = tokio::task::JoinSet::new();
            for name in names.iter().filter(|name| first_role(name) == Some(role)) {
                let (demo, name) = (demo.clone(), name.clone());
                starting.spawn(async move { demo.start_node(&name).await });
            }
            let mut outcome = Ok(());
            while let Some(started) = starting.join_next().await {
                let started = started.map_err(|error| Error::new(ErrorCode::Start, error.to_string()));
                outcome = outcome.and(started.and_then(|started| started));
            }
            if let Err(error) = outcome {
                // Nobody writes into the folder any more when it is removed.
                demo.stop().await;
                return Err(error);
            }
        }
        Ok(demo)
    }

    /// Starts a node that does not run.
    pub async fn start_node(&self, name: &str) -> Result<(), Error> {
        let config = self.configs.get(name).cloned().ok_or_else(|| no_node(name))?;
        let _turn = self.turn(name).await?;
        if self.nodes.lock().await.contains_key(name) {
            return Err(Error::new(ErrorCode::NodeRuns, format!("node {name} runs already")));
        }
        let control = self.me.get().and_then(std::sync::Weak::upgrade).map(|demo| demo as Arc<dyn ProcessControl>);
        let (network, env) = (Network::Local(self.network.clone()), crate::env::system(&config));
        let mut node = Box::pin(Node::start(config, network, control, env)).await?;
        Box::pin(node.start_gateway()).await?;
        self.nodes.lock().await.insert(name.to_string(), node);
        Ok(())
    }

    async fn turn(&self, name: &str) -> Result<tokio::sync::MutexGuard<'_, ()>, Error> {
        Ok(self.turns.get(name).ok_or_else(|| no_node(name))?.lock().await)
    }

    /// Stops a node that runs.
    pub async fn stop_node(&self, name: &str) -> Result<(), Error> {
        let _turn = self.turn(name).await?;
        let node = self.nodes.lock().await.remove(name);
        match node {
            Some(node) => {
                node.stop().await;
                Ok(())
            }
            None => Err(Error::new(ErrorCode::NodeRuns, format!("node {name} does not run"))),
        }
    }

    /// Damages what a node stores, whether it runs or not.
    async fn corrupt(&self, request: &CorruptRequest) -> Result<String, Error> {
        let name = request.name.strip_suffix("/d0").unwrap_or(&request.name);
        let config = self.configs.get(name).ok_or_else(|| no_node(name))?;
        let mut count = super::corrupt::damage(config, request).await?;
        let mut restarted = String::new();
        if count == 0 && matches!(request.part, ScrubPart::Index | ScrubPart::Database) {
            self.stop_node(name).await?;
            self.start_node(name).await?;
            restarted = format!(" ({name} was restarted to write one)");
            count = super::corrupt::damage(config, request).await?;
        }
        let (part, seconds) = (request.part.name(), config.scrub.every_seconds);
        if count == 0 {
            return Err(Error::new(ErrorCode::NotFound, format!("{name} has no {part} yet: upload something first")));
        }
        Ok(format!(
            "{name}: {count} × {part} damaged{restarted}; the scrub finds it within {seconds} s: see plinth --demo status"
        ))
    }

    /// Returns a running node's client, where it has one.
    pub async fn gateway_client(&self) -> Option<plinth_client::Client> {
        self.nodes.lock().await.values().find_map(|node| node.client.clone())
    }

    /// Connects a client with a role. Within the process it needs no certificate.
    pub async fn client(&self, node: NodeId, role: Role) -> Result<plinth_client::Client, Error> {
        let nodes = self.nodes.lock().await;
        let any = nodes.values().next().ok_or_else(|| Error::new(ErrorCode::NodeRuns, "no node runs"))?;
        let identity = Identity { node, roles: vec![role], ..any.identity.clone() };
        let config = plinth_node::cluster::connect::client_config(node, &any.config.cluster.meta, None);
        drop(nodes);
        Ok(plinth_client::Client::connect(config, Arc::new(self.network.link(identity))).await?)
    }

    /// Returns the metadata parts that run.
    pub async fn metas(&self) -> Vec<plinth_meta::MetaNode> {
        self.nodes.lock().await.values().filter_map(|node| node.service.parts.meta.get().cloned()).collect()
    }

    /// Stops all nodes.
    pub async fn stop(&self) {
        let mut nodes = std::mem::take(&mut *self.nodes.lock().await);
        // Gateways first: nothing new comes in while the nodes behind them close.
        for role in [RoleName::Gateway, RoleName::Storage, RoleName::Meta] {
            let names: Vec<String> =
                nodes.iter().filter(|(_, node)| node.config.has_role(role)).map(|(name, _)| name.clone()).collect();
            let stopping = names.iter().filter_map(|name| nodes.remove(name)).map(|node| tokio::spawn(node.stop()));
            for task in stopping.collect::<Vec<_>>() {
                let _ = task.await;
            }
        }
    }
}

fn no_node(name: &str) -> Error {
    Error::new(ErrorCode::NotFound, format!("the demo has no node {name}"))
}

impl ProcessControl for Demo {
    fn control(&self, request: AdminRequest) -> BoxFuture<'static, Result<AdminReply, Failure>> {
        let demo = self.me.get().and_then(std::sync::Weak::upgrade);
        Box::pin(async move {
            let demo = demo.ok_or_else(|| Failure::new(FailureKind::Unavailable, "the demo is stopping"))?;
            let failed = |error: Error| match error.exit() {
                Exit::NotFound => Failure::new(FailureKind::NotFound, error.text),
                Exit::Usage => Failure::new(FailureKind::Invalid, error.text),
                Exit::Conflict => Failure::new(FailureKind::Conflict, error.text),
                _ => Failure::new(FailureKind::Unavailable, error.text),
            };
            if let AdminRequest::DescribeDisk(disk) = request {
                let found = demo.nodes.lock().await.values().find_map(|node| node.describe_disk(disk));
                let found = found.map(|details| AdminReply::Disk(Box::new(details)));
                return found.ok_or_else(|| Failure::new(FailureKind::NotFound, "no node that runs has the disk"));
            }
            if request == AdminRequest::ScrubOfDemo {
                let nodes = demo.nodes.lock().await;
                let reports = nodes.values().flat_map(|node| node.service.parts.scrubs().into_values());
                return Ok(AdminReply::Scrub(reports.collect()));
            }
            // A task of its own: stopping a node must not end with the connection that asked for it.
            let task = tokio::spawn(async move {
                match request {
                    AdminRequest::StopNode(name) => {
                        demo.stop_node(&name).await.map(|()| format!("node {name} is stopped"))
                    }
                    AdminRequest::StartNode(name) => demo.start_node(&name).await.map(|()| format!("node {name} runs")),
                    AdminRequest::Corrupt(request) => demo.corrupt(&request).await,
                    _ => Err(Error::new(ErrorCode::DemoDisks, "a demo's disks are fixed")),
                }
            });
            let text =
                task.await.map_err(|error| Failure::new(FailureKind::Internal, error.to_string()))?.map_err(failed)?;
            Ok(AdminReply::Done(text))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_local::files;
    use plinth_node::service::trespass;

    /// Held while a test looks for free ports or takes those that it found.
    static PORTS: Mutex<()> = Mutex::const_new(());

    #[tokio::test]
    async fn a_demo_kept_in_a_folder_named_from_here_has_its_disks_in_it() {
        let _ports = PORTS.lock().await;
        let plan = plan(Path::new("kept"), 1).await.unwrap();
        assert_eq!(plan.folder, std::env::current_dir().unwrap().join("kept"));
        for disk in plan.nodes.iter().flat_map(|node| &node.disks) {
            assert!(disk.starts_with(&plan.folder), "{}", disk.display());
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_demo_serves_only_who_may_ask_and_starts_a_node_once() {
        let ports = PORTS.lock().await;
        let folder = tempfile::tempdir().unwrap();
        let laid = init::lay(&plan(folder.path(), 1).await.unwrap()).unwrap();
        let demo = Demo::start(&laid, 300).await.unwrap();
        drop(ports);
        let map = demo.gateway_client().await.expect("a gateway runs").map();
        let granted = trespass::granted(&map, |identity| Arc::new(demo.network.link(identity))).await;
        assert!(granted.is_empty(), "{granted:#?}");

        demo.stop_node("s1").await.unwrap();
        let (one, other) = tokio::join!(demo.start_node("s1"), demo.start_node("s1"));
        let refused = one.and(other).expect_err("one of two starts at once is refused");
        assert_eq!(refused.code, ErrorCode::NodeRuns, "{refused:?}");
        demo.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_demo_that_can_not_start_leaves_nothing_running() {
        let _ports = PORTS.lock().await;
        let folder = tempfile::tempdir().unwrap();
        let plan = plan(folder.path(), 1).await.unwrap();
        let laid = init::lay(&plan).unwrap();
        let (gateway, meta) = (&plan.nodes[0], &plan.nodes[1]);
        let taken = TcpListener::bind(gateway.health).await.unwrap();
        let error = Demo::start(&laid, 300).await.err().expect("a port that is taken");
        assert_eq!(
            (error.code, error.text.contains(&gateway.health.to_string())),
            (ErrorCode::Listen, true),
            "{error:?}"
        );
        drop(taken);
        for address in [meta.listen, meta.health] {
            assert!(TcpListener::bind(address).await.is_ok(), "a node still listens on {address}");
        }
        assert!(files::remove_tree(folder.path()).is_ok(), "a node still writes");
    }
}
