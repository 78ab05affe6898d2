//! The types that all calls between nodes share: node roles, methods, and failures.

use crate::ids::NodeId;
use crate::wire::WireError;
use crate::{numbered, record};
use std::fmt;

/// Longest name of an operator in bytes: the room in a certificate's common name after its prefix.
pub const OPERATOR_NAME_BYTES_MAX: usize = 40;

numbered! {
    /// A role of a node. One node may have several.
    pub enum Role {
        /// Speaks S3; holds no state.
        Gateway = 1,
        /// Votes in Raft groups; keeps the namespace.
        Meta = 2,
        /// Keeps fragments on disks.
        Storage = 3,
        /// An operator's command line.
        Admin = 4,
        /// Holds only a join token: may ask for admission, nothing else.
        Joining = 5,
        /// A backup agent: reads all rows and stripes, and gets KEKs sealed to its grant's recipient key.
        Backup = 6,
        /// Writes a backup into the cluster: may do what a gateway may, and import.
        Restore = 7,
    }
}

impl Role {
    /// Returns whether the role belongs to a party outside the cluster, which needs an operator's grant.
    pub const fn is_granted(self) -> bool {
        matches!(self, Role::Backup | Role::Restore)
    }

    /// Returns whether this role has the rights of one of these roles.
    pub fn is_among(self, roles: &[Role]) -> bool {
        roles.contains(&self) || self == Role::Restore && roles.contains(&Role::Gateway)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Gateway => "gateway",
            Role::Meta => "meta",
            Role::Storage => "storage",
            Role::Admin => "admin",
            Role::Joining => "joining",
            Role::Backup => "backup",
            Role::Restore => "restore",
        })
    }
}

numbered! {
    /// The calls that a node answers. The header of each is a record of its own.
    pub enum Method {
        /// Openraft between voters; header and payload are `meta`'s own.
        Raft = 1,
        /// A linearizable read or a mutation of the namespace: `meta::MetaRequest`.
        Meta = 2,
        /// A request to a disk: `storage::StorageRequest`.
        Storage = 3,
        /// A request of an operator: `meta::AdminRequest`.
        Admin = 4,
        /// Admission of a new node by token: `meta::JoinRequest`.
        Join = 5,
        /// Liveness and identity of a node; empty header. Nodes of feature level 4 and later answer with their level.
        Ping = 6,
        /// Renewal of the caller's own certificate: `meta::CertifyRequest`.
        Certify = 7,
        /// A request to a repair worker, or a worker's request under its repair token: `repair::RepairRequest`.
        Repair = 8,
        /// A request about a node's audit records: `audit::AuditCall`. From feature level 12 on.
        Audit = 9,
    }
}

impl Method {
    /// Returns the roles that may call the method. A method without a row does not compile.
    pub const fn callers(self) -> &'static [Role] {
        match self {
            Method::Raft => &[Role::Meta],
            Method::Meta => &[Role::Gateway, Role::Meta, Role::Storage, Role::Admin, Role::Backup, Role::Restore],
            // What a role may request is a table of its own: `StorageAction::callers`.
            Method::Storage => &[Role::Gateway, Role::Backup, Role::Restore],
            // The role admits a storage node to nothing: its repair token does.
            Method::Repair => &[Role::Gateway, Role::Storage],
            Method::Admin => &[Role::Admin],
            Method::Audit => &[Role::Gateway, Role::Meta, Role::Admin],
            Method::Join => &[Role::Joining],
            Method::Ping | Method::Certify => {
                &[Role::Gateway, Role::Meta, Role::Storage, Role::Admin, Role::Backup, Role::Restore]
            }
        }
    }
}

numbered! {
    /// The kinds of failure, sorted by how the caller should react.
    pub enum FailureKind {
        /// Try again, perhaps elsewhere: no leader, no connection, time ran out before the work began.
        Unavailable = 1,
        /// Try again after the delay: a queue is full.
        Busy = 2,
        /// Read again: the state is not what the request expected.
        Conflict = 3,
        /// Tell the user: the request can never succeed as it is.
        Invalid = 4,
        /// There is no such thing.
        NotFound = 5,
        /// Bytes fail their checksum: read elsewhere and repair.
        Corrupt = 6,
        /// The caller may not do this.
        Denied = 7,
        /// No space left for this class of work.
        Full = 8,
        /// The work may or may not have happened; ask again with the same request id.
        Unknown = 9,
        /// Another node leads; `leader` names it where known.
        NotLeader = 10,
        /// A bug on the other side.
        Internal = 11,
        /// The writer has been fenced: take a new writer id, write the stripes anew.
        Fenced = 12,
    }
}

record! {
    /// The failure of a request, in its wire form.
    pub struct Failure {
        1 => kind: FailureKind,
        2 => text: String,
        3 -> retry_after_ms: Option<u64>,
        4 -> leader: Option<NodeId>,
        /// Where the leader is: the caller's map may be older than the leader.
        5 -> leader_address: Option<String>,
    }
}

impl Failure {
    /// Makes a failure without delay or leader.
    pub fn new(kind: FailureKind, text: impl Into<String>) -> Self {
        Failure { kind, text: text.into(), retry_after_ms: None, leader: None, leader_address: None }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.text)
    }
}
impl std::error::Error for Failure {}
impl From<WireError> for Failure {
    fn from(error: WireError) -> Self {
        Failure::new(FailureKind::Invalid, error.to_string())
    }
}
