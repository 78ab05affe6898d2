//! The argument types of the operators' commands for accounts and their users, groups, roles, policies and keys.
//!
//! The comment of a field is the help of its option.

#![allow(missing_docs, reason = "a comment on a flattened field would change the help")]

use clap::Args;
use plinth_local::quantities::Unit;
use plinth_local::quantities::duration;
use plinth_protocol::iam::ACCOUNT_ROOT;
use plinth_protocol::iam::DIRECTORY_BYTES_MAX;
use std::path::PathBuf;
use std::time::Duration;

/// The request of `plinth session-key list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListSessionKeys;

/// The request of `plinth session-key rotate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RotateSessionKey;

/// The request of `plinth session-key revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RevokeSessionKey {
    /// The key's id, from `plinth session-key list`.
    pub id: String,
}

/// The request of `plinth lockout list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListLockouts;

/// The request of `plinth lockout clear`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ClearLockout {
    /// The access key id.
    pub key: String,
    /// Only for this address.
    #[arg(long, value_name = "ADDRESS")]
    pub source: Option<std::net::IpAddr>,
}

/// The request of `plinth account create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateAccount {
    #[command(flatten)]
    pub settings: AccountSettings,
}

/// The request of `plinth account list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListAccounts;

/// The request of `plinth account show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowAccount {
    #[command(flatten)]
    pub account: AccountName,
}

/// The request of `plinth account set`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SetAccount {
    #[command(flatten)]
    pub settings: AccountSettings,
}

/// The request of `plinth account suspend`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SuspendAccount {
    #[command(flatten)]
    pub account: AccountName,
}

/// The request of `plinth account resume`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ResumeAccount {
    #[command(flatten)]
    pub account: AccountName,
}

/// The request of `plinth account revoke-sessions`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RevokeAccountSessions {
    #[command(flatten)]
    pub account: AccountName,
}

/// The request of `plinth account delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DeleteAccount {
    /// The account's name.
    pub name: String,
    /// The name once more.
    #[arg(long, value_name = "NAME")]
    pub confirm: String,
}

/// An account.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AccountName {
    /// The account's name.
    pub name: String,
}

/// Options of `account create` and `account set`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args)]
pub struct AccountSettings {
    /// The account's name.
    pub name: String,
    /// What the account is for.
    #[arg(long)]
    pub description: Option<String>,
    /// How long new keys of users and service accounts are valid; 0 is for ever. A new account has 90.
    #[arg(long, value_name = "DAYS", value_parser = Unit::Days.within::<u32>(0..=u32::MAX.into()))]
    pub key_lifetime_days: Option<u32>,
    /// Refuses keys, root keys too, that were not used for this long; 0 is never. A new account has 45, and exempts
    /// root keys.
    #[arg(long, value_name = "DAYS", value_parser = Unit::Days.within::<u32>(0..=u32::MAX.into()))]
    pub key_idle_days: Option<u32>,
    /// Space for the account's identities and policies.
    #[arg(long, value_name = "MIB", value_parser = Unit::Mib.within::<u64>(1..=DIRECTORY_BYTES_MAX >> 20))]
    pub directory_mib: Option<u64>,
}

/// Something in an account.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Name {
    /// Its name; for a provider, the issuer's URL.
    pub name: String,
    /// Its account.
    #[arg(long, default_value = ACCOUNT_ROOT)]
    pub account: String,
}

/// Something new in an account.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct NewName {
    #[command(flatten)]
    pub name: Name,
    /// What precedes the name in its ARN, such as /analysts/.
    #[arg(long)]
    pub path: Option<String>,
}

/// What users and roles have.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Attributes {
    /// The managed policy that limits all its permissions.
    #[arg(long, value_name = "POLICY")]
    pub boundary: Option<String>,
    /// A tag, which policies see as aws:PrincipalTag/KEY.
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    pub tag: Vec<(String, String)>,
}

/// Changes of a user or a role.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Changes {
    #[command(flatten)]
    pub name: Name,
    #[command(flatten)]
    pub attributes: Attributes,
    /// Removes the boundary.
    #[arg(long, conflicts_with = "boundary")]
    pub no_boundary: bool,
    /// Removes a tag.
    #[arg(long, value_name = "KEY")]
    pub untag: Vec<String>,
}

/// The request of `plinth user create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateUser {
    #[command(flatten)]
    pub new: NewName,
    #[command(flatten)]
    pub attributes: Attributes,
}

/// The request of `plinth user set`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SetUser {
    #[command(flatten)]
    pub changes: Changes,
}

/// The request of `plinth user disable`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DisableUser {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth user enable`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EnableUser {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth user revoke-sessions`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RevokeUserSessions {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth user list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListUsers {
    /// The account's name.
    #[arg(long, default_value = ACCOUNT_ROOT)]
    pub account: String,
}

/// The request of `plinth user show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowUser {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth user delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DeleteUser {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth group create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateGroup {
    #[command(flatten)]
    pub new: NewName,
}

/// The request of `plinth group add`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AddMembers {
    #[command(flatten)]
    pub members: Members,
}

/// The request of `plinth group remove`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RemoveMembers {
    #[command(flatten)]
    pub members: Members,
}

/// The request of `plinth group list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListGroups {
    /// The account's name.
    #[arg(long, default_value = ACCOUNT_ROOT)]
    pub account: String,
}

/// The request of `plinth group show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowGroup {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth group delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DeleteGroup {
    #[command(flatten)]
    pub name: Name,
}

/// A group and some users.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Members {
    #[command(flatten)]
    pub name: Name,
    /// A user's name.
    #[arg(long, required = true)]
    pub user: Vec<String>,
}

/// The request of `plinth role create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateRole {
    #[command(flatten)]
    pub new: NewName,
    #[command(flatten)]
    pub attributes: Attributes,
    /// The policy that says who may assume the role.
    #[arg(long, value_name = "FILE")]
    pub trust: PathBuf,
    /// The longest session: 1h, the default, to 12h.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub max_session: Option<Duration>,
}

/// The request of `plinth role set`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SetRole {
    #[command(flatten)]
    pub changes: Changes,
    /// The policy that says who may assume the role.
    #[arg(long, value_name = "FILE")]
    pub trust: Option<PathBuf>,
    /// The longest session: 1h to 12h.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub max_session: Option<Duration>,
}

/// The request of `plinth role revoke-sessions`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RevokeRoleSessions {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth role list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListRoles {
    /// The account's name.
    #[arg(long, default_value = ACCOUNT_ROOT)]
    pub account: String,
}

/// The request of `plinth role show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowRole {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth role delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DeleteRole {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth service-account create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateServiceAccount {
    #[command(flatten)]
    pub name: Name,
    /// The user whose permissions are the upper limit for the service account.
    #[arg(long)]
    pub user: String,
    /// A policy that limits it further.
    #[arg(long, value_name = "FILE")]
    pub policy: Option<PathBuf>,
}

/// The request of `plinth service-account set`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SetServiceAccount {
    #[command(flatten)]
    pub name: Name,
    /// The new policy.
    #[arg(long, value_name = "FILE")]
    pub policy: PathBuf,
}

/// The request of `plinth service-account list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListServiceAccounts {
    /// The account's name.
    #[arg(long, default_value = ACCOUNT_ROOT)]
    pub account: String,
}

/// The request of `plinth service-account show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowServiceAccount {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth service-account delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DeleteServiceAccount {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth provider create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreateProvider {
    #[command(flatten)]
    pub audiences: Audiences,
}

/// The request of `plinth provider set`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SetProvider {
    #[command(flatten)]
    pub audiences: Audiences,
}

/// The request of `plinth provider list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListProviders {
    /// The account's name.
    #[arg(long, default_value = ACCOUNT_ROOT)]
    pub account: String,
}

/// The request of `plinth provider show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowProvider {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth provider delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DeleteProvider {
    #[command(flatten)]
    pub name: Name,
}

/// An issuer and its audiences.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Audiences {
    #[command(flatten)]
    pub name: Name,
    /// A client id for which tokens are accepted.
    #[arg(long, required = true)]
    pub audience: Vec<String>,
}

/// The request of `plinth key list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListKeys {
    /// Only those of this account.
    #[arg(long)]
    pub account: Option<String>,
}

/// The request of `plinth key rotate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RotateKey {
    /// The old key's id.
    pub id: String,
    /// Lets the old key expire after this time at the latest.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub grace: Option<Duration>,
}

/// The request of `plinth key disable`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DisableKey {
    #[command(flatten)]
    pub key: KeyId,
}

/// The request of `plinth key enable`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EnableKey {
    #[command(flatten)]
    pub key: KeyId,
}

/// The request of `plinth key revoke`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RevokeKey {
    #[command(flatten)]
    pub key: KeyId,
}

/// An access key.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct KeyId {
    /// The access key's id.
    pub id: String,
}

/// The request of `plinth key create`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args)]
pub struct CreateKey {
    /// The key's account; `root` is the one that the cluster began with.
    #[arg(long, default_value = "root")]
    pub account: String,
    /// The user who holds it.
    #[arg(long)]
    pub user: Option<String>,
    /// The service account that holds it.
    #[arg(long, conflicts_with = "user")]
    pub service_account: Option<String>,
    /// How long it is valid, such as 12h or 30d. By default as long as the account allows, and a root key for ever.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub expires_in: Option<Duration>,
    /// What the key is for.
    #[arg(long)]
    pub description: Option<String>,
    /// Do not ask before creating the account of a root key.
    #[arg(long)]
    pub yes: bool,
}

/// The request of `plinth key import`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ImportKey {
    /// The key's file, which only its owner may read; without it, standard input.
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// The key's account, which must exist.
    #[arg(long, default_value = ACCOUNT_ROOT)]
    pub account: String,
    #[command(flatten)]
    pub holder: KeyHolder,
    /// How long it is valid, such as 12h or 30d. By default as long as the account allows, and a root key for ever.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub expires_in: Option<Duration>,
    /// What the key is for.
    #[arg(long)]
    pub description: Option<String>,
}

/// Who holds an imported key.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[group(required = true, multiple = false)]
pub struct KeyHolder {
    /// The user who holds it.
    #[arg(long)]
    pub user: Option<String>,
    /// The service account that holds it.
    #[arg(long)]
    pub service_account: Option<String>,
    /// Makes it a root key, which may do everything in its account.
    #[arg(long)]
    pub root: bool,
}

/// The request of `plinth policy create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CreatePolicy {
    #[command(flatten)]
    pub new: NewName,
    /// The document.
    #[arg(long)]
    pub file: PathBuf,
}

/// The request of `plinth policy update`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct UpdatePolicy {
    #[command(flatten)]
    pub name: Name,
    /// The document.
    #[arg(long)]
    pub file: PathBuf,
}

/// A console's request to create or update a policy. It has the document itself, where the commands name a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WritePolicy {
    pub name: Name,
    pub document: String,
    pub is_new: bool,
}

/// The request of `plinth policy attach`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AttachPolicy {
    #[command(flatten)]
    pub name: Name,
    #[command(flatten)]
    pub holder: Holder,
}

/// The request of `plinth policy detach`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DetachPolicy {
    #[command(flatten)]
    pub name: Name,
    #[command(flatten)]
    pub holder: Holder,
    /// Deletes the inline policy of this name instead.
    #[arg(long)]
    pub inline: bool,
}

/// The request of `plinth policy list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListPolicies {
    /// The account's name.
    #[arg(long, default_value = ACCOUNT_ROOT)]
    pub account: String,
}

/// The request of `plinth policy show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowPolicy {
    #[command(flatten)]
    pub name: Name,
}

/// The request of `plinth policy delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DeletePolicy {
    #[command(flatten)]
    pub name: Name,
}

/// What has a policy.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[group(required = true, multiple = false)]
pub struct Holder {
    /// A user's name.
    #[arg(long)]
    pub user: Option<String>,
    /// A group's name.
    #[arg(long)]
    pub group: Option<String>,
    /// A role's name.
    #[arg(long)]
    pub role: Option<String>,
}

/// The request of `plinth policy simulate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SimulatePolicy {
    /// Who asks: user/NAME, role/NAME, role/NAME/SESSION, service-account/NAME, root or anonymous.
    pub principal: String,
    /// The action, such as s3:GetObject.
    pub action: String,
    /// The resource's ARN, or *.
    pub resource: String,
    /// The principal's account.
    #[arg(long, default_value = ACCOUNT_ROOT)]
    pub account: String,
    /// The value of a condition key, such as aws:SourceIp=10.0.0.1. The time and the principal's keys are known.
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    pub context: Vec<(String, String)>,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}
