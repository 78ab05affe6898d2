//! The request and the reply by which a new node joins the cluster.

use crate::cluster::map::{ClusterMap, NodeRecord};
use crate::hidden::Hidden;
use crate::record;
use crate::rpc::Role;
use bytes::Bytes;

record! {
    /// A new node's request for admission.
    pub struct JoinRequest {
        1 => token: Hidden<String>,
        /// Certificate signing request, PEM.
        2 => csr: String,
        3 => name: String,
        4 => roles: Vec<Role>,
        5 => address: String,
        6 => domain: Option<String>,
        /// The feature level that its program knows; none = 9 or less.
        7 -> level: Option<u32>,
        /// What an enforced profile would forbid of the new node. Such a cluster refuses it before the token is used up.
        8 -> breaches: Vec<String>,
    }
}

record! {
    /// The certificate, map, keys and settings that a new node receives.
    pub struct JoinReply {
        1 => node: NodeRecord,
        /// The node's certificate and the cluster's CA, PEM.
        2 => certificate: String,
        3 => ca: String,
        /// Without disks and placement groups.
        4 => map: ClusterMap,
        /// The key that wraps access keys, for metadata nodes and, below feature level 7, gateways.
        5 => wrapping_key: Option<Hidden<Bytes>>,
        /// The private key of the cluster's CA, PEM, for metadata nodes only: each of them can admit nodes.
        6 -> ca_private_key: Option<Hidden<Bytes>>,
        /// How long the certificates are valid that the node is to sign, for metadata nodes only.
        16 -> certificate_lifetime_s: Option<u64>,
        /// The security profile and, for metadata nodes, the KMS: TOML.
        110 -> settings: Option<String>,
        /// The keys of a KMS in files, by name, for metadata nodes only.
        111 -> key_files: Vec<(String, Hidden<Bytes>)>,
    }
}
