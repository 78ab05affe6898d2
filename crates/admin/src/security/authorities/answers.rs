//! The answers of the operators' commands for the cluster's CAs. Their comments become descriptions in the JSON Schema.

#![allow(missing_docs)]

use plinth_diagnostics::answer::{SHA256, Time};
use schemars::JsonSchema;
use serde::Serialize;

/// The intermediate CA of a metadata node.
#[derive(Serialize, JsonSchema)]
pub struct SignerItem {
    pub node: String,
    pub serial: String,
    pub ends: Time,
}

/// A holder of a certificate who has not taken the present step of a replacement.
#[derive(Serialize, JsonSchema)]
pub struct WaitingItem {
    pub holder: String,
    pub why: String,
    /// `--force` goes on without it.
    pub can_be_left: bool,
}

/// The answer of `plinth ca status`, `rotate` and `deny`.
#[derive(Serialize, JsonSchema)]
pub struct AuthorityStatus {
    /// SHA-256 of the newest root's certificate.
    #[schemars(extend("pattern" = SHA256))]
    pub root: String,
    /// `FOUNDING`: the CA of `plinth init` signs. `DONE`: it is replaced. The others are the steps of a replacement.
    #[schemars(extend("enum" = ["FOUNDING", "TRUSTING", "OPERATORS", "NODES", "LEAVING", "DONE"]))]
    pub step: &'static str,
    pub signers: Vec<SignerItem>,
    pub waiting: Vec<WaitingItem>,
}

plinth_diagnostics::kinds!(AuthorityStatus);
