//! The result types of the operators' commands for accounts and their users, groups, roles, policies and keys.
//!
//! Comments become descriptions in the JSON Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use plinth_diagnostics::answer::Time;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

plinth_diagnostics::kinds!(
    AccountList,
    AccessKey,
    AccessKeyList,
    UserList,
    GroupList,
    RoleList,
    ServiceAccountList,
    OpenIDConnectProviderList,
    PolicyList,
    Deletion,
    Simulation,
    SessionKeyList,
    SessionKeyChange,
    LockoutList,
    LockoutChange,
    Account,
    AccessKeyChange,
    User,
    Group,
    Role,
    ServiceAccount,
    OpenIDConnectProvider,
    Policy
);

/// An account.
#[derive(Serialize, JsonSchema)]
pub struct Account {
    pub name: String,
    pub id: String,
    #[schemars(extend("enum" = ["ACTIVE", "SUSPENDED", "DELETED"]))]
    pub state: &'static str,
    pub description: Option<String>,
    pub created: Time,
    pub users: usize,
    pub roles: usize,
    pub policies: usize,
    pub keys: usize,
    pub key_lifetime_days: u32,
    pub key_idle_days: u32,
    pub directory_bytes_max: u64,
    pub sessions_revoked: Option<Time>,
}

/// The answer of `plinth account list`.
#[derive(Serialize, JsonSchema)]
pub struct AccountList {
    pub items: Vec<Account>,
}

/// The answer of `plinth key create` and rotate.
#[derive(Serialize, JsonSchema)]
pub struct AccessKey {
    pub access_key: String,
    pub secret_key: String,
    pub account: String,
    /// Whether the command has created the account of this root key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account_created: Option<bool>,
    pub expires: Option<Time>,
}

/// An access key, without its secret.
#[derive(Serialize, JsonSchema)]
pub struct KeyItem {
    pub access_key: String,
    pub account: String,
    /// root, or TYPE/NAME.
    pub holder: String,
    #[schemars(extend("enum" = ["ACTIVE", "INACTIVE", "EXPIRED", "IDLE", "DISABLED"]))]
    pub state: &'static str,
    pub created: Time,
    pub expires: Option<Time>,
    pub last_used: Option<Time>,
    pub description: Option<String>,
}

/// The answer of `plinth key list`.
#[derive(Serialize, JsonSchema)]
pub struct AccessKeyList {
    pub items: Vec<KeyItem>,
}

/// The fields that every named entity has.
#[derive(Serialize, JsonSchema)]
pub struct Label {
    pub name: String,
    pub arn: String,
    pub id: String,
    pub created: Time,
    pub description: Option<String>,
    pub tags: BTreeMap<String, String>,
}

/// A user.
#[derive(Serialize, JsonSchema)]
pub struct User {
    #[serde(flatten)]
    pub label: Label,
    pub policies: Vec<String>,
    pub inline_policies: BTreeMap<String, Document>,
    pub boundary: Option<String>,
    pub groups: Vec<String>,
    pub keys: Vec<String>,
    #[schemars(extend("enum" = ["ACTIVE", "DISABLED"]))]
    pub state: &'static str,
    pub sessions_revoked: Option<Time>,
}

/// The answer of `plinth user list`.
#[derive(Serialize, JsonSchema)]
pub struct UserList {
    pub items: Vec<User>,
}

/// A group of users.
#[derive(Serialize, JsonSchema)]
pub struct Group {
    #[serde(flatten)]
    pub label: Label,
    pub policies: Vec<String>,
    pub inline_policies: BTreeMap<String, Document>,
    pub users: Vec<String>,
}

/// The answer of `plinth group list`.
#[derive(Serialize, JsonSchema)]
pub struct GroupList {
    pub items: Vec<Group>,
}

/// A role.
#[derive(Serialize, JsonSchema)]
pub struct Role {
    #[serde(flatten)]
    pub label: Label,
    pub policies: Vec<String>,
    pub inline_policies: BTreeMap<String, Document>,
    pub boundary: Option<String>,
    pub trust: Document,
    pub max_session_seconds: u32,
    pub sessions_revoked: Option<Time>,
}

/// The answer of `plinth role list`.
#[derive(Serialize, JsonSchema)]
pub struct RoleList {
    pub items: Vec<Role>,
}

/// A service account.
#[derive(Serialize, JsonSchema)]
pub struct ServiceAccount {
    #[serde(flatten)]
    pub label: Label,
    pub user: Option<String>,
    pub policy: Option<Document>,
    pub keys: Vec<String>,
}

/// The answer of `plinth service-account list`.
#[derive(Serialize, JsonSchema)]
pub struct ServiceAccountList {
    pub items: Vec<ServiceAccount>,
}

/// An OpenID Connect issuer that an account trusts.
#[derive(Serialize, JsonSchema)]
pub struct OpenIDConnectProvider {
    #[serde(flatten)]
    pub label: Label,
    pub url: String,
    pub audiences: Vec<String>,
}

/// The answer of `plinth provider list`.
#[derive(Serialize, JsonSchema)]
pub struct OpenIDConnectProviderList {
    pub items: Vec<OpenIDConnectProvider>,
}

/// A managed policy.
#[derive(Serialize, JsonSchema)]
pub struct Policy {
    #[serde(flatten)]
    pub label: Label,
    /// The one in force.
    pub version: u32,
    pub versions: Vec<u32>,
    pub document: Option<Document>,
}

/// The answer of `plinth policy list`.
#[derive(Serialize, JsonSchema)]
pub struct PolicyList {
    pub items: Vec<Policy>,
}

/// An IAM entity was deleted.
#[derive(Serialize, JsonSchema)]
pub struct Deletion {
    pub account: String,
    #[schemars(extend("enum" = ["user", "group", "role", "service-account", "oidc-provider", "policy"]))]
    pub r#type: &'static str,
    pub name: String,
    #[schemars(extend("const" = true))]
    pub deleted: bool,
}

/// The answer of `plinth policy simulate`.
#[derive(Serialize, JsonSchema)]
pub struct Simulation {
    #[schemars(extend("enum" = ["ALLOWED", "DENIED"]))]
    pub decision: &'static str,
    pub reason: String,
    pub statements: Vec<Statement>,
    /// Condition keys without a value.
    pub missing_keys: Vec<String>,
    pub depends_on_object_acl: bool,
}

/// A statement that decides the request.
#[derive(Serialize, JsonSchema)]
pub struct Statement {
    pub layer: String,
    pub holder: String,
    pub policy: Option<String>,
    /// Counted from 1.
    pub statement: usize,
    pub sid: Option<String>,
}

/// The answer of `plinth session-key list`.
#[derive(Serialize, JsonSchema)]
pub struct SessionKeyList {
    pub items: Vec<SessionKey>,
}

/// A key that signs or verifies sessions.
#[derive(Serialize, JsonSchema)]
pub struct SessionKey {
    pub id: String,
    #[schemars(extend("enum" = ["SIGNS", "VERIFIES"]))]
    pub state: &'static str,
    pub created: Time,
}

/// The answer of `plinth session-key rotate` and revoke.
#[derive(Serialize, JsonSchema)]
pub struct SessionKeyChange {
    pub id: String,
}

/// The answer of `plinth lockout list`.
#[derive(Serialize, JsonSchema)]
pub struct LockoutList {
    pub items: Vec<Lockout>,
}

/// An access key that is locked for an address.
#[derive(Serialize, JsonSchema)]
pub struct Lockout {
    pub access_key: String,
    pub account: String,
    /// An address; for IPv6, the first one of its /64.
    pub source: String,
    pub until: Time,
}

/// The answer of `plinth lockout clear`.
#[derive(Serialize, JsonSchema)]
pub struct LockoutChange {
    pub access_key: String,
    /// Null for all addresses.
    pub source: Option<String>,
}

/// The answer of `plinth key revoke`; key import, enable and disable.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub enum AccessKeyChange {
    Revoked {
        access_key: String,
        #[schemars(extend("const" = true))]
        revoked: bool,
    },
    Changed(KeyItem),
}

/// A policy as JSON; as text if it is no JSON.
#[derive(Serialize, JsonSchema)]
#[schemars(extend("type" = ["object", "string"]))]
pub struct Document(pub Value);
