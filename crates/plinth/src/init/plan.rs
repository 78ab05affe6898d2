//! The description of a cluster that `plinth init` is about to create: its nodes, their racks, and its settings.

use super::https::Https;
use plinth_node::config::RoleName;
use plinth_node::config::inheritance::Inheritance;
use plinth_protocol::Hidden;
use plinth_protocol::access::OperatorRow;
use plinth_protocol::stripe::Code;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// One node to lay out.
#[derive(Debug, Clone)]
pub struct PlannedNode {
    /// Its name.
    pub name: String,
    /// Its roles.
    pub roles: Vec<RoleName>,
    /// Node-to-node socket.
    pub listen: SocketAddr,
    /// S3 socket of gateways.
    pub s3: Option<SocketAddr>,
    /// Observability socket.
    pub health: SocketAddr,
    /// Disk folders.
    pub disks: Vec<PathBuf>,
    /// How many of them, at the end, are for the NVMe pool.
    pub nvme_disks: usize,
}

/// A cluster to lay out.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The cluster's name.
    pub name: String,
    /// Folder that gets a subfolder for each node.
    pub folder: PathBuf,
    /// Its nodes.
    pub nodes: Vec<PlannedNode>,
    /// How many object shards it has.
    pub shards: u64,
    /// Code of new stripes.
    pub code: Code,
    /// Largest fragment in bytes.
    pub fragment_bytes_max: u32,
    /// Cache of each metadata node in bytes.
    pub cache_bytes: u64,
    /// Segment size in bytes.
    pub segment_bytes: u64,
    /// Bytes that each disk may take; 0 = what its file system has.
    pub capacity_bytes: u64,
    /// How long deleted data is kept, in seconds.
    pub deferred_delete_seconds: u64,
    /// How long nodes' certificates are valid.
    pub certificate_life: Duration,
    /// The settings that all nodes share.
    pub keys: Inheritance,
    /// How its gateways are reached.
    pub https: Https,
    /// Where its nodes stand.
    pub domains: Racks,
    /// What only a cluster file can say about its security.
    pub safeguards: Safeguards,
}

/// An operator of a new cluster.
#[derive(Debug, Clone)]
pub struct Appointment {
    /// The entry in the cluster's map.
    pub row: OperatorRow,
    /// The person's certificate request.
    pub request_pem: String,
    /// How long the role lasts.
    pub term: Duration,
}

/// The safeguards and the people with which a cluster begins.
#[derive(Debug, Clone, Default)]
pub struct Safeguards {
    /// `security.self_encrypting_drives`.
    pub has_attested_drives: bool,
    /// Whether health and metrics speak HTTPS.
    pub has_health_tls: bool,
    /// The operators with roles.
    pub operators: Vec<Appointment>,
}

impl Plan {
    /// Returns whether the nodes will run elsewhere.
    pub(super) fn is_for_other_machines(&self) -> bool {
        self.domains.are_elsewhere
    }

    /// Returns the failure domains that have disks for the NVMe pool. The disks of an only node are its domains.
    pub(super) fn nvme_domains(&self) -> usize {
        let with = self.nodes.iter().filter(|node| node.nvme_disks > 0);
        match Vec::from_iter(self.nodes.iter().filter(|node| !node.disks.is_empty()))[..] {
            [only] => only.nvme_disks,
            _ => BTreeSet::from_iter(with.map(|node| self.domains.of(node))).len(),
        }
    }

    /// Returns the nodes whose disks are formatted here.
    pub(super) fn nodes_here(&self) -> &[PlannedNode] {
        if self.is_for_other_machines() { &[] } else { &self.nodes }
    }

    /// Returns when the first access key ends. An enforced profile takes no root key without an end.
    pub(super) fn first_key_end_ms(&self) -> Option<u64> {
        let is_to_be_enforced = self.keys.profile.level() > 0 && self.keys.siem.is_some();
        is_to_be_enforced.then(|| plinth_node::clock::wall_clock_ms() + plinth_protocol::access::KEY_MS_MAX)
    }

    /// Returns the folder with the files that are handed to a named operator.
    pub(super) fn folder_for(&self, operator: &str) -> PathBuf {
        self.folder.join("operators").join(operator)
    }

    /// Returns the folder of the first operator's profile.
    pub(super) fn operators_folder(&self) -> PathBuf {
        self.folder.join("admin")
    }
}

/// A cluster that has been laid out.
#[derive(Debug, Clone)]
pub struct Laid {
    /// Its nodes with their configuration files.
    pub nodes: Vec<(PlannedNode, PathBuf)>,
    /// The operator's profile.
    pub profile: PathBuf,
    /// The first access key's id.
    pub access_key: String,
    /// The first access key's secret: shown once.
    pub secret_key: Hidden<String>,
}

/// Where the nodes of a new cluster stand.
#[derive(Debug, Clone, Default)]
pub struct Racks {
    /// The failure domain of each node, by its name. A node that is absent here is a domain of its own.
    pub of_node: BTreeMap<String, String>,
    /// One node of each machine whose rack the operator has not named.
    pub unnamed: Vec<String>,
    /// Whether the nodes are for other machines. They format their disks themselves then.
    pub are_elsewhere: bool,
}

impl Racks {
    /// Deals the nodes of each role in turn to the racks `rack1`, `rack2` and so on.
    pub fn dealt(nodes: &[PlannedNode], count: u64) -> Racks {
        let mut of_node = BTreeMap::new();
        for alike in nodes.chunk_by(|one, next| one.roles == next.roles) {
            let racks = (1..=count).cycle().map(|number| format!("rack{number}"));
            of_node.extend(alike.iter().map(|node| node.name.clone()).zip(racks));
        }
        Racks { of_node, ..Racks::default() }
    }

    /// Returns a node's failure domain.
    pub fn of<'a>(&'a self, node: &'a PlannedNode) -> &'a str {
        self.of_node.get(&node.name).unwrap_or(&node.name)
    }
}
