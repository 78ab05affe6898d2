//! Starts and stops one node of an in-process cluster, on the real system or on a simulated machine.

pub(crate) mod drives;
pub(crate) mod work;

use crate::kms::MemoryKms;
use plinth_client::{Client, ClientConfig};
use plinth_iam::kms::Kms;
use plinth_journal::sim::SeededRng;
use plinth_keys::service::KeyService;
use plinth_meta::{Env, MetaConfig, MetaLimits, MetaNode};
use plinth_node::certificates::peers::PeerCheck;
use plinth_node::service::NodeService;
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord};
use plinth_protocol::meta::Founding;
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::{Incarnation, NodeId, Role};
use plinth_storage::{DiskConfig, StorageConfig, StorageNode};
use plinth_transport::{Identity, Link, Peer};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// What a node is started with.
pub(crate) struct Place {
    /// The founding map, which has the node.
    pub(crate) map: ClusterMap,
    /// The world that it runs in.
    pub(crate) env: Env,
    /// The cluster's folder in that world.
    pub(crate) folder: PathBuf,
    /// How it reaches the others.
    pub(crate) link: Arc<dyn Link>,
    /// A random number of this start's own.
    pub(crate) seed: u64,
    /// Bounds of metadata nodes.
    pub(crate) limits: MetaLimits,
    /// The folders of a storage node's disks.
    pub(crate) disks: Vec<PathBuf>,
    /// Bound of storage nodes.
    pub(crate) bytes_in_flight_max: u64,
    /// The KMS of metadata nodes, and for how long they lend a KEK.
    pub(crate) kms: (Arc<MemoryKms>, Duration),
}

/// A running node.
pub(crate) struct Node {
    pub(crate) service: NodeService,
    /// Learns the cluster's map: a disk takes no requests before its node knows it.
    learning: Option<JoinHandle<()>>,
}

impl Node {
    /// Starts a node on what it left behind. Fails where its disk does.
    pub(crate) async fn start(record: &NodeRecord, place: Place) -> Result<Node, String> {
        let service = NodeService::default();
        let _ = service.parts.peers.set(PeerCheck::of_node(&place.folder.join(record.node.to_string())));
        if record.roles.contains(&Role::Storage) {
            let class = class_of(&place.map, record.node);
            let disks = place.disks.into_iter().map(|path| DiskConfig { path, expected: None, class }).collect();
            let config = StorageConfig::new(place.map.cluster, disks, place.env.host.clone());
            let config = StorageConfig { bytes_in_flight_max: place.bytes_in_flight_max, ..config };
            let storage = StorageNode::open(config).await.map_err(|error| error.to_string())?;
            let _ = service.parts.storage.set(storage);
        }
        if !record.roles.contains(&Role::Meta) {
            return Ok(Node { service, learning: None });
        }
        let (kms, keep): (Arc<dyn Kms>, _) = (place.kms.0, place.kms.1);
        let (cluster, provider) = (place.map.cluster, String::from("memory"));
        let providers = [(provider.clone(), kms)].into();
        let _ = service.parts.keys.set(KeyService {
            cluster,
            providers,
            provider,
            root_key: None,
            keep,
            feature_level: Default::default(),
        });
        let config = meta_config(record.node, place.map, place.env, &place.folder, place.seed, place.limits);
        let meta = MetaNode::start(config, place.link).await.map_err(|error| error.to_string())?;
        let _ = service.parts.meta.set(meta);
        Ok(Node { service, learning: None })
    }

    /// Has a node without background work know the cluster's map from when on there is one.
    pub(crate) fn learn_map(&mut self, config: ClientConfig, link: Arc<dyn Link>) {
        let peers = self.service.parts.peers.get().expect("every node judges its peers").clone();
        self.learning = Some(tokio::spawn(async move { peers.set_client(connect(config, link).await) }));
    }

    /// Stops the node as an operator does.
    pub(crate) async fn stop(self) {
        if let Some(learning) = self.learning {
            learning.abort();
        }
        if let Some(meta) = self.service.parts.meta.get() {
            meta.clone().shutdown().await;
        }
        if let Some(storage) = self.service.parts.storage.get() {
            storage.clone().shutdown().await;
        }
    }
}

/// Returns the identity that a node proves to the others.
pub(crate) fn identity(map: &ClusterMap, record: &NodeRecord) -> Identity {
    Identity {
        cluster: map.cluster,
        node: record.node,
        roles: record.roles.clone(),
        incarnation: Incarnation(record.incarnation.0),
    }
}

/// Returns the folder of a storage node's disk.
pub(crate) fn disk_folder(folder: &Path, node: NodeId) -> PathBuf {
    folder.join(format!("{node}-d0"))
}

/// Returns the configuration of a client that knows the metadata nodes.
pub(crate) fn client_config(map: &ClusterMap, node: NodeId, env: &Env, seed: u64) -> ClientConfig {
    let metas = map.nodes.iter().filter(|node| node.roles.contains(&Role::Meta));
    let peers = metas.map(|node| Peer { node: node.node, incarnation: None, address: node.address.clone() });
    let mut rng = SeededRng::new(seed);
    let seed = std::array::from_fn(|_| rng.draw() as u8);
    let mut config = ClientConfig::new(node, peers.collect(), env.clock.clone(), seed);
    config.connect_timeout = Duration::from_secs(20);
    config
}

/// Connects a client, however long the cluster takes to answer.
pub(crate) async fn connect(config: ClientConfig, link: Arc<dyn Link>) -> Client {
    loop {
        if let Ok(client) = Client::connect(config.clone(), link.clone()).await {
            return client;
        }
    }
}

/// Returns what a storage node takes its drives for.
pub(crate) fn class_of(map: &ClusterMap, node: NodeId) -> DeviceClass {
    map.disks.iter().find(|disk| disk.node == node).and_then(|disk| disk.class).unwrap_or(DeviceClass::Nvme)
}

/// Returns how a voter of a cluster with this founding map is opened. `folder` is the cluster's.
pub(crate) fn meta_config(
    node: NodeId,
    map: ClusterMap,
    env: Env,
    folder: &Path,
    seed: u64,
    limits: MetaLimits,
) -> MetaConfig {
    MetaConfig {
        cluster: map.cluster,
        node,
        folder: folder.join(node.to_string()),
        found: Some(Founding::new(map, Vec::new())),
        peers: Vec::new(),
        env,
        seed,
        limits,
    }
}
