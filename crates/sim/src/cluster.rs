//! Founding, starting and stopping the nodes of an in-process cluster.

use crate::node::{Node, Place, client_config, disk_folder, identity};
use plinth_client::Client;
use plinth_journal::Host;
use plinth_meta::{Env, MetaLimits};
use plinth_node::clock::wall_clock_ms;
use plinth_protocol::backup::archive;
use plinth_protocol::cluster::map::{
    ClusterMap, DiskRecord, NodeRecord, PlacementGroup, ShardRecord, ShardStart, State,
};
use plinth_protocol::cluster::pools::*;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::stripe::Code;
use plinth_protocol::*;
use plinth_state::cluster::placement;
use plinth_storage::FormatConfig;
use plinth_transport::{Identity, Link, LocalNetwork};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Segment size of the cluster's disks in bytes.
const SEGMENT_BYTES: u32 = 16 << 20;
/// Bytes that each disk may take.
const DISK_BYTES: u64 = 512 << 20;
/// Bytes that each metadata node's databases may cache.
const DATABASE_CACHE_BYTES: usize = 8 << 20;
/// Id of the gateway, under which clients run too.
pub const CLIENT_NODE: NodeId = NodeId(100);
/// The bucket of simulated clients. The shards of a [`Shape`] divide it.
pub(crate) const WAREHOUSE: BucketId = BucketId(1 << 63);
/// Keys of the workload between the beginnings of two shards.
const KEYS_PER_SHARD: u64 = 3;
/// Metadata nodes that found a cluster. Further ones wait for an operator.
pub(crate) const SET_NODES: u64 = 3;
/// The cluster's id.
pub(crate) const CLUSTER: ClusterId = ClusterId(0x51a7);

/// Returns the name of a key.
pub(crate) fn key_name(key: u64) -> String {
    format!("key{key:03}")
}

/// How many nodes of which kind a cluster has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// Metadata nodes.
    pub metas: u64,
    /// Storage nodes of one disk.
    pub storages: u64,
    /// Code of new stripes.
    pub code: Code,
    /// Largest fragment in bytes.
    pub fragment_bytes_max: u32,
    /// Object shards. The second and later ones divide the bucket of the simulated clients.
    pub shards: u64,
    /// Racks, to which the nodes are dealt in turn. With 0, each node is a failure domain of its own.
    pub racks: u64,
}

/// Returns the name of a rack, by its number from 0.
pub(crate) fn rack_name(rack: u64) -> String {
    format!("rack{rack}")
}

impl Default for Shape {
    fn default() -> Self {
        Shape { metas: 3, storages: 6, code: Code::new(3, 2), fragment_bytes_max: 1 << 20, shards: 1, racks: 0 }
    }
}

/// How large the disks of a cluster are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sizes {
    /// Bytes of a segment.
    pub segment_bytes: u32,
    /// Bytes of each disk. The storage nodes take them in turn.
    pub disk_bytes: Vec<u64>,
}

impl Default for Sizes {
    fn default() -> Self {
        Sizes { segment_bytes: SEGMENT_BYTES, disk_bytes: vec![DISK_BYTES] }
    }
}

impl Sizes {
    /// Returns how a disk of a node is formatted.
    pub(crate) fn format(&self, cluster: ClusterId, node: NodeId, disk: DiskId, path: PathBuf) -> FormatConfig {
        let size_bytes = self.disk_bytes[node.0 as usize % self.disk_bytes.len()];
        let segment_bytes = self.segment_bytes;
        FormatConfig {
            path,
            cluster,
            disk,
            incarnation: Incarnation(1),
            segment_bytes,
            size_bytes,
            stamp: disk.0 as u64 ^ node.0,
        }
    }
}

/// A pool beside the default one, on the last storage nodes of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SecondPool {
    /// How many nodes it has.
    pub storages: u64,
    /// Their disks.
    pub speed: crate::Speed,
    /// Its code.
    pub code: Code,
    /// Whether it takes `STANDARD_IA`, and not the small objects of `STANDARD`.
    pub is_cold: bool,
}

impl SecondPool {
    /// Its id.
    pub const ID: PoolId = PoolId(1);

    /// Returns whether a node is one of its own.
    pub(crate) fn has(&self, shape: &Shape, node: NodeId) -> bool {
        let last = shape.metas + shape.storages;
        (last - self.storages + 1..=last).contains(&node.0)
    }

    /// Adds it to a founding map, and lays both pools out.
    pub(crate) fn add_to(&self, map: &mut ClusterMap, shape: &Shape) {
        let (pool, small) = (SecondPool::ID, SmallObjects { pool: SecondPool::ID, bytes_max: SMALL_OBJECT_BYTES });
        let striping = Striping { code: self.code, ..map.striping(PoolId::DEFAULT) };
        let mapping = match self.is_cold {
            true => ClassRecord { class: StorageClass::InfrequentAccess, pool, small: None },
            false => ClassRecord { class: StorageClass::Standard, pool: PoolId::DEFAULT, small: Some(small) },
        };
        let record = PoolRecord { pool, name: "second".into(), device: None, striping };
        map.pools = Some(Box::new(Pools { pools: vec![record], classes: vec![mapping], packs_daily: false }));
        map.disks.iter_mut().filter(|disk| self.has(shape, disk.node)).for_each(|disk| disk.pool = pool);
        map.pgs.clear();
        for pool in [PoolId::DEFAULT, pool] {
            let planned =
                placement::plan(&map.of_pool(pool), map.striping(pool).code).expect("each pool fits its code");
            map.pgs.extend(planned.add.into_iter().map(|pg| PlacementGroup { pool, ..pg }));
        }
    }
}

/// A cluster in this process. Its folder goes when it is dropped.
pub struct Cluster {
    /// Faults are set here.
    pub network: LocalNetwork,
    /// The cluster as it was founded.
    pub map: ClusterMap,
    /// The retention period of metadata nodes that start from now on.
    pub retention_ms: u64,
    /// The KMS of all metadata nodes.
    pub kms: Arc<crate::MemoryKms>,
    /// For how long metadata nodes that start from now on lend a KEK.
    pub kek_keep: std::time::Duration,
    folder: tempfile::TempDir,
    nodes: BTreeMap<NodeId, Node>,
}

impl Cluster {
    /// Founds a cluster and starts all its nodes.
    pub async fn start(shape: Shape) -> Cluster {
        Cluster::start_as(CLUSTER, shape).await
    }

    /// The same under another id.
    pub async fn start_as(id: ClusterId, shape: Shape) -> Cluster {
        let folder = tempfile::tempdir().expect("the temporary folder takes a cluster");
        let map = found(id, &shape, &Sizes::default(), None, folder.path(), |_| Host::system());
        let mut cluster = Cluster {
            network: LocalNetwork::new(),
            map,
            retention_ms: meta::RETENTION_MS,
            kms: Arc::default(),
            kek_keep: std::time::Duration::from_secs(300),
            folder,
            nodes: BTreeMap::new(),
        };
        for node in cluster.nodes_with(Role::Storage).into_iter().chain(cluster.nodes_with(Role::Meta)) {
            cluster.start_node(node).await;
        }
        cluster
    }

    /// Returns the ids of the nodes with a role.
    pub fn nodes_with(&self, role: Role) -> Vec<NodeId> {
        self.map.nodes.iter().filter(|node| node.roles.contains(&role)).map(|node| node.node).collect()
    }

    /// Starts a node that does not run, on what it left behind.
    pub async fn start_node(&mut self, node: NodeId) {
        let record = self.map.node(node).expect("the node is in the founding map");
        let identity = identity(&self.map, record);
        let place = Place {
            map: self.map.clone(),
            env: env(),
            folder: self.folder.path().to_owned(),
            link: self.link(identity.clone()),
            seed: node.0 ^ wall_clock_ms(),
            limits: MetaLimits { log_segment_bytes: 4 << 20, retention_ms: self.retention_ms, ..MetaLimits::default() },
            disks: vec![disk_folder(self.folder.path(), node)],
            bytes_in_flight_max: plinth_storage::BYTES_IN_FLIGHT_MAX,
            kms: (self.kms.clone(), self.kek_keep),
        };
        let (config, link) = (client_config(&self.map, node, &place.env, place.seed), place.link.clone());
        let mut running = Node::start(record, place).await.expect("the node starts");
        if record.roles.contains(&Role::Storage) {
            running.learn_map(config, link);
        }
        self.network.attach(identity, Arc::new(running.service.clone()));
        self.nodes.insert(node, running);
    }

    /// Has a metadata node rotate and destroy keys, with waiting times that pass `speed` times as fast, until the task is
    /// aborted. That must be before the node stops.
    pub async fn start_key_manager(&self, node: NodeId, speed: u64) -> tokio::task::JoinHandle<()> {
        let parts = &self.nodes[&node].service.parts;
        let (meta, keys) = parts.meta.get().cloned().zip(parts.keys.get().cloned()).expect("it is a metadata node");
        let link = self.link(identity(&self.map, self.map.node(node).expect("the node is in the founding map")));
        let config = client_config(&self.map, node, &env(), u64::from_le_bytes(plinth_iam::secret::draw()));
        let client = Client::connect(config, link).await.expect("the cluster answers");
        tokio::spawn(plinth_keys::manager::KeyManager { meta, keys, client, speed }.run())
    }

    /// Returns the folder of a metadata node.
    pub fn folder(&self, node: NodeId) -> std::path::PathBuf {
        self.folder.path().join(node.to_string())
    }

    /// Stops a node: calls to it fail from now on.
    pub async fn stop_node(&mut self, node: NodeId) {
        self.network.detach(node);
        if let Some(running) = self.nodes.remove(&node) {
            running.stop().await;
        }
    }

    /// Returns the link of a node, or of whoever claims to be one.
    pub fn link(&self, identity: Identity) -> Arc<dyn Link> {
        Arc::new(self.network.link(identity))
    }

    /// Connects a client of its own.
    pub async fn client(&self) -> Client {
        self.client_over(|link| link).await
    }

    /// Connects a client of its own over what `wire` makes of its link.
    pub async fn client_over(&self, wire: impl FnOnce(Arc<dyn Link>) -> Arc<dyn Link>) -> Client {
        let record = self.map.node(CLIENT_NODE).expect("the founding map has the client's node");
        self.connect(wire(self.link(identity(&self.map, record)))).await
    }

    /// Connects a client with an operator's rights over what `wire` makes of its link.
    pub async fn operator_over(&self, wire: impl FnOnce(Arc<dyn Link>) -> Arc<dyn Link>) -> Client {
        let (node, roles) = (NodeId(meta::OPERATOR_NODE_MIN), vec![Role::Admin]);
        self.connect(wire(self.link(Identity { cluster: self.map.cluster, node, roles, incarnation: Incarnation(1) })))
            .await
    }

    /// Grants [`Role::Backup`] or [`Role::Restore`] under a name, with the default limits, and connects a client with it.
    pub async fn granted(&self, name: &str, role: Role) -> Client {
        self.granted_over(name, role, archive::GrantLimits::default(), |link| link).await
    }

    /// As [`Cluster::granted`], with these limits and over what `wire` makes of its link.
    pub async fn granted_over(
        &self,
        name: &str,
        role: Role,
        limits: archive::GrantLimits,
        wire: impl FnOnce(Arc<dyn Link>) -> Arc<dyn Link>,
    ) -> Client {
        let node = plinth_node::certificates::membership::grant_id(name);
        let grant = archive::ArchiveCommand::Grant(archive::Grant {
            domain: node,
            name: name.into(),
            role,
            limits,
            recipient: None,
            shards: None,
            skips_handover: false,
        });
        self.operator_over(|link| link).await.tell_all_groups(grant).await.expect("the cluster takes the grant");
        let identity = Identity { cluster: self.map.cluster, node, roles: vec![role], incarnation: Incarnation(1) };
        self.connect_as(node, wire(self.link(identity))).await
    }

    async fn connect(&self, link: Arc<dyn Link>) -> Client {
        self.connect_as(CLIENT_NODE, link).await
    }

    async fn connect_as(&self, node: NodeId, link: Arc<dyn Link>) -> Client {
        static CLIENTS: AtomicU64 = AtomicU64::new(0);
        // Clients that connect within one millisecond must not draw the same ids.
        let seed = wall_clock_ms() << 16 ^ CLIENTS.fetch_add(1, Ordering::Relaxed);
        let mut config = client_config(&self.map, node, &env(), seed);
        config.fill_in_after = Duration::ZERO;
        config.deferred_delete_after = Duration::ZERO;
        Client::connect(config, link).await.expect("the cluster answers")
    }
}

fn env() -> Env {
    Env::system(Arc::new(wall_clock_ms), DATABASE_CACHE_BYTES)
}

/// Formats the disks, each on its node's host, and makes the founding map.
pub(crate) fn found(
    cluster: ClusterId,
    shape: &Shape,
    sizes: &Sizes,
    new: Option<NodeId>,
    folder: &Path,
    host: impl Fn(NodeId) -> Host,
) -> ClusterMap {
    let node = |id: u64, role: Role| NodeRecord {
        node: NodeId(id),
        name: format!("{role}{id}"),
        roles: vec![role],
        address: format!("{id}"),
        incarnation: Incarnation(1),
        state: State::Up,
        domain: id.checked_rem(shape.racks).map_or_else(|| format!("domain{id}"), rack_name),
        version: None,
        public_key: None,
    };
    let metas = (1..=shape.metas).map(|id| node(id, Role::Meta));
    let storages = (1..=shape.storages).map(|id| node(shape.metas + id, Role::Storage));
    let gateway = node(CLIENT_NODE.0, Role::Gateway);
    let nodes: Vec<NodeRecord> = metas.chain(storages).chain([gateway]).collect();
    let storages = nodes.iter().filter(|node| node.roles.contains(&Role::Storage));
    let disks: Vec<DiskRecord> =
        storages.map(|node| format_disk(cluster, sizes, &host(node.node), folder, node)).collect();
    let voters: Vec<NodeId> = (1..=shape.metas.min(SET_NODES)).map(NodeId).collect();
    let shards = (0..shape.shards).map(|number| {
        let (bucket, key) = match number {
            0 => (BucketId(0), String::new()),
            _ => (WAREHOUSE, key_name(number * KEYS_PER_SHARD)),
        };
        ShardRecord {
            group: GroupId(1 + number),
            start: ShardStart { bucket, key },
            voters: voters.clone(),
            parent: None,
            split: None,
            set: None,
            moving: None,
        }
    });
    let mut map = ClusterMap {
        cluster,
        epoch: Epoch(1),
        nodes,
        disks,
        pgs: Vec::new(),
        shards: shards.collect(),
        code: shape.code,
        fragment_bytes_max: shape.fragment_bytes_max,
        name: "sim".into(),
        voters: voters.clone(),
        feature_level: plinth_protocol::cluster::map::FEATURE_LEVEL,
        ..ClusterMap::empty()
    };
    let mut old = map.clone();
    old.disks.retain(|disk| Some(disk.node) != new);
    map.pgs = placement::plan(&old, shape.code).expect("the shape fits its code").add;
    map
}

fn format_disk(cluster: ClusterId, sizes: &Sizes, host: &Host, folder: &Path, node: &NodeRecord) -> DiskRecord {
    let disk = DiskId(u128::from(node.node.0) << 64 | 0xd15c);
    let format = sizes.format(cluster, node.node, disk, disk_folder(folder, node.node));
    plinth_storage::format_disk(host, &format).expect("an absent folder can be formatted");
    DiskRecord {
        disk,
        node: node.node,
        incarnation: Incarnation(1),
        state: State::Up,
        name: format!("{}/d0", node.name),
        size_bytes: format.size_bytes,
        used_bytes: None,
        quarantined: None,
        write_stop_bytes: None,
        leaving: false,
        marks: vec![],
        class: None,
        pool: Default::default(),
    }
}
