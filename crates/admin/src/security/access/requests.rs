//! The argument types of the operators' commands for operators and proposals.
//!
//! The comment of a field is the help of its option.

use clap::Args;

/// The request of `plinth access list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListOperators;

/// The request of `plinth access revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RevokeOperator {
    /// The operator's name. It is never used again.
    pub name: String,
}

/// The request of `plinth access enforce`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EnforceRoles {
    /// The cluster's name. Without it, the command only says what would change.
    #[arg(long, value_name = "CLUSTER_NAME")]
    pub confirm: Option<String>,
}

/// The request of `plinth access proposals`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListProposals;

/// The request of `plinth access approve`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ApproveProposal {
    /// Its number.
    pub id: u64,
}

/// The request of `plinth access reject`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RejectProposal {
    /// Its number.
    pub id: u64,
}

/// The request of `plinth access review`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ReviewAccess {
    /// Records that you have checked the list with this digest.
    #[arg(long, value_name = "DIGEST")]
    pub confirm: Option<String>,
}

/// A console's request for the certificate of a person who has signed in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertifySignIn {
    /// The certificate request of the person's key, PEM.
    pub request: String,
}
