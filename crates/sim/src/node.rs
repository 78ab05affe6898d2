//! Starts and stops one node of an in-process cluster, on the real system or on a simulated machine.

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
    /// How often a storage node asks for the cluster map, if not as usual.
    pub(crate) map_refresh_every: Option<Duration>,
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
        if record.roles.contains(&Role::Storage) {
            let class = place.map.disks.iter().find(|disk| disk.node == record.node).and_then(|disk| disk.class);
            let (path, class) = (disk_folder(&place.folder, record.node), class.unwrap_or(DeviceClass::Nvme));
            let disk = DiskConfig { path, expected: None, class };
            let config = StorageConfig::new(place.map.cluster, vec![disk], place.env.host.clone());
            let config = StorageConfig { bytes_in_flight_max: place.bytes_in_flight_max, ..config };
            let storage = StorageNode::open(config).await.map_err(|error| error.to_string())?;
            let peers = PeerCheck::of_node(&place.folder.join(record.node.to_string()));
            let _ = service.parts.storage.set(storage);
            let _ = service.parts.peers.set(peers.clone());
            let mut config = client_config(&place.map, record.node, &place.env, place.seed);
            config.map_refresh_every = place.map_refresh_every.unwrap_or(config.map_refresh_every);
            let learning = tokio::spawn(learn_map(config, place.link, peers));
            return Ok(Node { service, learning: Some(learning) });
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
        let config = MetaConfig {
            cluster: place.map.cluster,
            node: record.node,
            folder: place.folder.join(record.node.to_string()),
            found: Some(Founding { map: place.map, keys: Vec::new() }),
            peers: Vec::new(),
            env: place.env,
            seed: place.seed,
            limits: place.limits,
        };
        let meta = MetaNode::start(config, place.link).await.map_err(|error| error.to_string())?;
        let _ = service.parts.meta.set(meta);
        Ok(Node { service, learning: None })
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

/// Has a node know the cluster's map from when on there is one.
async fn learn_map(config: ClientConfig, link: Arc<dyn Link>, peers: PeerCheck) {
    loop {
        if let Ok(client) = Client::connect(config.clone(), link.clone()).await {
            return peers.set_client(client);
        }
    }
}
