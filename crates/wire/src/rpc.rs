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

numbered! {
    /// The cause of a failure, where a caller must know more than its kind. Callers branch on this, never on the text.
    pub enum FailureCause {
        /// The callee does not admit the caller, for a reason that has no cause of its own.
        NotAdmitted = 1,
        /// The caller's certificate is revoked, alone or with its CA.
        CertificateRevoked = 2,
        /// The operator who holds the caller's certificate is revoked.
        OperatorRevoked = 3,
        /// The operator must sign in with a second factor.
        SecondFactorNeeded = 4,
        /// The operator's name, key, term or role does not admit the request.
        OperatorRefused = 5,
        /// An operator has put the calling node on the deny list.
        NodeDenied = 6,
        /// The caller's certificate has expired.
        CallerExpired = 7,
        /// The callee's certificate has expired.
        CalleeExpired = 8,
        /// One side does not know the other's CA.
        UnknownAuthority = 9,
        /// The callee does not speak TLS.
        NotTls = 10,
        /// The callee lacks the role that the caller requires.
        CalleeLacksRole = 11,
        /// The reader of a message does not know one of its variants: the writer is newer.
        UnknownVariant = 12,
        /// The calling voter must not vote under its id.
        CallingVoterRefused = 13,
        /// The called voter does not have the log that the caller knows.
        CalledVoterRefused = 14,
        /// Neither site of a pair accepts writes until an operator acts.
        NoSiteAcceptsWrites = 15,
    }
}

/// The phrases that stand for a cause in the failures of releases up to 0.4.0, which send none. The first match counts.
const RELEASED_PHRASES: [(FailureKind, &str, FailureCause); 9] = [
    (FailureKind::Denied, "revoked with the operator", FailureCause::OperatorRevoked),
    (FailureKind::Denied, "needs a second factor", FailureCause::SecondFactorNeeded),
    (FailureKind::Denied, "certificate is revoked", FailureCause::CertificateRevoked),
    (FailureKind::Denied, "denied by an operator", FailureCause::NodeDenied),
    (FailureKind::Denied, "the operator ", FailureCause::OperatorRefused),
    (FailureKind::Denied, "no operator ", FailureCause::OperatorRefused),
    (FailureKind::Denied, "console acts", FailureCause::OperatorRefused),
    (FailureKind::Denied, "no console", FailureCause::OperatorRefused),
    (FailureKind::Invalid, "unknown variant", FailureCause::UnknownVariant),
];

record! {
    /// The failure of a request, in its wire form.
    pub struct Failure {
        1 => kind: FailureKind,
        2 => text: String,
        3 -> retry_after_ms: Option<u64>,
        4 -> leader: Option<NodeId>,
        /// Where the leader is: the caller's map may be older than the leader.
        5 -> leader_address: Option<String>,
        /// Read it with [`Failure::cause`]. It is a bare number, so that a newer release's cause does not make the
        /// failure unreadable.
        6 -> cause_number: Option<u8>,
    }
}

impl Failure {
    /// Makes a failure without delay or leader.
    pub fn new(kind: FailureKind, text: impl Into<String>) -> Self {
        Failure {
            kind,
            text: text.into(),
            retry_after_ms: None,
            leader: None,
            leader_address: None,
            cause_number: None,
        }
    }

    /// Makes the failure of a caller that is refused for this cause.
    pub fn denied(cause: FailureCause, text: impl Into<String>) -> Self {
        Failure::new(FailureKind::Denied, text).with_cause(Some(cause))
    }

    /// Sets the cause.
    pub fn with_cause(self, cause: Option<FailureCause>) -> Self {
        Failure { cause_number: cause.map(|cause| cause as u8), ..self }
    }

    /// Returns the cause, if there is one that this release knows. The text counts only where no cause was sent.
    pub fn cause(&self) -> Option<FailureCause> {
        if let Some(number) = self.cause_number {
            return FailureCause::try_from(number).ok();
        }
        let phrase = RELEASED_PHRASES.iter().find(|(kind, phrase, _)| *kind == self.kind && self.text.contains(phrase));
        phrase.map(|(.., cause)| *cause)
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
        let cause = matches!(error, WireError::UnknownVariant(_)).then_some(FailureCause::UnknownVariant);
        Failure::new(FailureKind::Invalid, error.to_string()).with_cause(cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Wire;

    fn received(failure: &Failure) -> Option<FailureCause> {
        Failure::decode(&failure.to_wire()).unwrap().cause()
    }

    #[test]
    fn a_cause_does_not_depend_on_the_wording() {
        for &cause in FailureCause::ALL {
            for text in ["other words", "its certificate is revoked"] {
                assert_eq!(received(&Failure::denied(cause, text)), Some(cause));
            }
        }
    }

    #[test]
    fn the_cause_of_a_newer_release_is_read_as_none() {
        let newer = Failure { cause_number: Some(200), ..Failure::new(FailureKind::Denied, "denied by an operator") };
        assert_eq!(received(&newer), None);
    }

    #[test]
    fn the_failures_of_older_releases_are_known_by_their_phrases() {
        for (text, cause) in [
            ("its certificate is revoked with the operator an", Some(FailureCause::OperatorRevoked)),
            ("its certificate is revoked with the CA that has signed it", Some(FailureCause::CertificateRevoked)),
            ("the operator an needs a second factor now", Some(FailureCause::SecondFactorNeeded)),
            ("the term of the operator an has ended", Some(FailureCause::OperatorRefused)),
            ("identity: n9 is not allowed: denied by an operator", Some(FailureCause::NodeDenied)),
            ("it is retired", None),
        ] {
            assert_eq!(received(&Failure::new(FailureKind::Denied, text)), cause, "{text}");
            assert_eq!(received(&Failure::new(FailureKind::NotFound, text)), None, "{text}");
        }
        assert_eq!(
            Failure::new(FailureKind::Invalid, "unknown variant 21").cause(),
            Some(FailureCause::UnknownVariant)
        );
    }
}
