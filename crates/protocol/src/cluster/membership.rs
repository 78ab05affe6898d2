//! Records of cluster membership: join tokens, node certificates and their renewal, the deny list, and recoveries.

use crate::cluster::map::NodeRecord;
use crate::ids::{GroupId, HybridTime, NodeId};
use crate::record;
use crate::rpc::Role;

pub use crate::rpc::OPERATOR_NAME_BYTES_MAX;

/// Most certificates on the revocation list. Each leaves the list when it expires.
pub const REVOKED_CERTIFICATES_MAX: usize = 4096;
/// First node id of operators: above every id that the registry assigns to nodes.
pub const OPERATOR_NODE_MIN: u64 = 1 << 62;

/// Most nodes that one join token names, and the most bytes of all their names: the approver must be shown them all.
pub const TOKEN_NAMES_MAX: usize = 100;
/// See [`TOKEN_NAMES_MAX`].
pub const TOKEN_NAMES_BYTES_MAX: usize = 700;

/// Returns whether a text can be the name of a node that joins.
pub fn is_node_name(name: &str) -> bool {
    (1..=63).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// Returns whether a join token can name these nodes.
pub fn are_token_names(names: &[String]) -> bool {
    let bytes: usize = names.iter().map(String::len).sum();
    names.len() <= TOKEN_NAMES_MAX && bytes <= TOKEN_NAMES_BYTES_MAX && names.iter().all(|name| is_node_name(name))
}

record! {
    /// A join token: only its hash is kept.
    pub struct JoinTokenRow {
        /// SHA-256 of the token.
        1 => hash: [u8; 32],
        2 => expires: HybridTime,
        3 => roles: Vec<Role>,
        /// The node that the token has admitted.
        16 -> used: Option<UsedToken>,
        /// The nodes that it admits, each once. Without any, it admits one node of any name.
        17 -> names: Vec<String>,
        /// Those of them that it has admitted.
        18 -> admitted: Vec<(String, UsedToken)>,
    }
}

impl JoinTokenRow {
    /// Returns the node that the token has already admitted under this name and key, or why it can't admit that node.
    pub fn earlier_use(&self, name: &str, public_key: [u8; 32]) -> Result<Option<NodeId>, &'static str> {
        if !self.names.is_empty() && !self.names.iter().any(|named| named == name) {
            return Err("the token is for nodes of other names");
        }
        let named = self.admitted.iter().find(|(admitted, _)| admitted == name).map(|(_, used)| used);
        match named.or(self.used.as_ref()) {
            Some(used) if used.public_key != public_key => Err("the token has admitted another node"),
            used => Ok(used.map(|used| used.node)),
        }
    }

    /// Records the admission of a node.
    pub fn note_use(&mut self, name: &str, used: UsedToken) {
        match self.names.is_empty() {
            true => self.used = Some(used),
            false => self.admitted.push((name.into(), used)),
        }
    }
}

record! {
    /// The use of a join token. A node that missed the reply and retries with the same key gets the same answer.
    pub struct UsedToken {
        1 => node: NodeId,
        /// SHA-256 of the public key that the node asked a certificate for.
        2 => public_key: [u8; 32],
    }
}

record! {
    /// Uses up a join token. Later versions send [`AdmitNode`], which uses a token up only if the node is admitted.
    pub struct ConsumeJoinToken {
        1 => hash: [u8; 32],
        2 => roles: Vec<Role>,
    }
}

record! {
    /// Registers a new or returning node. Id 0 asks for a new id.
    pub struct RegisterNode {
        1 => node: NodeRecord,
        /// Hash of the node's certificate public key (SHA-256).
        2 => public_key: Option<[u8; 32]>,
    }
}

record! {
    /// Admission of a node: uses its token up and registers it, both or neither.
    pub struct AdmitNode {
        /// SHA-256 of the token.
        1 => token: [u8; 32],
        /// The new node, under id 0, with its public key.
        2 => register: RegisterNode,
    }
}

record! {
    /// All join tokens that have not expired.
    pub struct JoinTokenList {
        1 => tokens: Vec<JoinTokenRow>,
    }
}

record! {
    /// The system group's record of a certificate, stored before the certificate is handed out.
    pub struct CertificateRow {
        /// The serial number that the authority drew.
        1 => serial: u128,
        2 => node: NodeId,
        3 => roles: Vec<Role>,
        /// First and last second of validity since 1970.
        4 => valid_from_s: u64,
        5 => valid_until_s: u64,
        /// SHA-256 of the public key.
        6 => public_key: [u8; 32],
        /// The operator's name, if the certificate is a named operator's.
        7 => operator: Option<String>,
        /// The serial number of its [signer](crate::cluster::authorities::SignerRow), if it has one.
        8 -> signer: Option<u128>,
    }
}

record! {
    /// A revoked certificate, which is refused until it expires.
    pub struct RevokedCertificate {
        1 => serial: u128,
        2 => valid_until_s: u64,
    }
}

record! {
    /// All unexpired certificates, including revoked ones.
    pub struct CertificateList {
        1 => certificates: Vec<CertificateRow>,
        2 => revoked: Vec<RevokedCertificate>,
    }
}

record! {
    /// Puts a node on the deny list or takes it off.
    pub struct DenyNode {
        1 => node: NodeId,
        2 => denied: bool,
    }
}

record! {
    /// A request of a node or an operator to renew or record its current certificate.
    pub struct CertifyRequest {
        /// Certificate signing request, PEM, for the key of the current certificate. If absent, the current certificate
        /// is only recorded.
        1 => csr: Option<String>,
    }
}

record! {
    /// The answer to a [`CertifyRequest`].
    pub struct CertifyReply {
        /// The new certificate and the cluster's CA, PEM, where one was asked for.
        1 => certificate: Option<String>,
    }
}

record! {
    /// An operator's request for an operator certificate.
    pub struct CertifyOperator {
        1 => name: String,
        /// Certificate signing request, PEM.
        2 => csr: String,
        3 => days: u64,
        /// The role of the [grant](crate::backup::archive::Grant) with this name, if the certificate is for a grant.
        120 => role: Option<Role>,
    }
}

record! {
    /// A recovery from one voter, after the majority was lost for good. Entries that only the lost voters had
    /// acknowledged are gone, so deleted data is not destroyed until an operator confirms.
    pub struct Recovery {
        /// The voter that was left.
        1 => node: NodeId,
        /// The other members of the groups: none of them votes again under its id.
        2 => lost: Vec<NodeId>,
        /// When, by the wall clock of the voter's machine, in milliseconds.
        3 => at_ms: u64,
        /// In a cluster with several sets: the shards that go on from the voter. Some may have been moving.
        4 -> groups: Vec<GroupId>,
    }
}

impl Recovery {
    /// Epochs of the map that the lost voters may have reached: nodes that saw one take the new map in its place.
    pub const EPOCHS_SKIPPED: u64 = 1_000_000_000;
}
