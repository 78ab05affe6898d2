//! The answers of the operators' commands for operators and proposals. Their comments become descriptions in the JSON
//! Schema.

#![allow(missing_docs)]

use plinth_diagnostics::answer::{SHA256, Time};
use schemars::JsonSchema;
use serde::Serialize;

/// An operator.
#[derive(Serialize, JsonSchema)]
pub struct OperatorItem {
    pub name: String,
    /// Absent for the holder of a certificate who has no role. Such a one may do everything until roles are enforced.
    pub role: Option<&'static str>,
    #[schemars(extend("enum" = ["ACTIVE", "ENDED", "REVOKED"]))]
    pub state: &'static str,
    pub ends: Time,
    /// Certificates come only from `plinth login`.
    pub needs_login: bool,
    /// The last change or sign-in.
    pub last_used: Option<Time>,
    /// SHA-256 of the public key.
    #[schemars(extend("pattern" = SHA256))]
    pub key: String,
}

/// The answer of `plinth access list`, `add`, `revoke` and `enforce`.
#[derive(Serialize, JsonSchema)]
pub struct OperatorList {
    pub has_roles: bool,
    /// The enforced profile, such as `vn-l3`.
    pub profile: Option<String>,
    pub items: Vec<OperatorItem>,
}

/// An act that needs a second person.
#[derive(Serialize, JsonSchema)]
pub struct ProposalItem {
    pub id: u64,
    #[schemars(extend("enum" = ["OPEN", "APPROVED", "USED", "REJECTED", "ENDED"]))]
    pub state: String,
    pub by: String,
    pub statement: String,
    pub reason: String,
    pub ends: Time,
    pub decided_by: Option<String>,
    /// What the cluster had found when it was proposed.
    pub findings: Option<String>,
}

/// The answer of `plinth access proposals`, `approve` and `reject`.
#[derive(Serialize, JsonSchema)]
pub struct ProposalList {
    pub items: Vec<ProposalItem>,
}

/// Somebody or something that has access.
#[derive(Serialize, JsonSchema)]
pub struct AccessItem {
    #[schemars(extend("enum" = ["operator", "grant", "key", "role", "provider", "bucket-policy", "share", "publication",
        "console-account", "user", "group", "service-account", "policy", "role-policies"]))]
    pub what: &'static str,
    pub name: String,
    /// What it may do, or whom it trusts.
    pub rights: String,
    pub ends: Option<Time>,
    pub last_used: Option<Time>,
}

/// The answer of `plinth access review`.
#[derive(Serialize, JsonSchema)]
pub struct AccessReview {
    pub items: Vec<AccessItem>,
    /// SHA-256 of the items without their last use.
    #[schemars(extend("pattern" = SHA256))]
    pub digest: String,
    /// The last confirmation, and whether it was of this very list.
    pub confirmed_by: Option<String>,
    pub confirmed_at: Option<Time>,
    pub is_confirmed: bool,
}

/// The certificate of a sign-in.
#[derive(Serialize, JsonSchema)]
pub struct SignInCertificate {
    /// The chain, PEM.
    pub certificate: String,
}

plinth_diagnostics::kinds!(OperatorList, ProposalList, AccessReview, SignInCertificate);
