//! The command lines for accounts and their users, groups, roles, policies and access keys.

use clap::{Args, Subcommand};
use plinth_local::quantities::{Unit, duration};
use plinth_protocol::iam::{ACCOUNT_ROOT, DIRECTORY_BYTES_MAX};
use std::path::PathBuf;
use std::time::Duration;

/// Commands on the IAM directory.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum IdentityCommand {
    /// Accounts, which own buckets and identities: create, limit, suspend, delete.
    #[command(subcommand)]
    Account(AccountCommand),
    /// Users of an account.
    #[command(subcommand)]
    User(UserCommand),
    /// Groups of users.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Roles, which users and holders of OpenID Connect tokens assume for a time.
    #[command(subcommand)]
    Role(RoleCommand),
    /// Service accounts: identities for programs, never wider than their user.
    #[command(subcommand)]
    ServiceAccount(ServiceAccountCommand),
    /// OpenID Connect issuers that an account trusts.
    #[command(subcommand)]
    Provider(ProviderCommand),
    /// Access keys: create (the secret is shown once), import, list, rotate, disable, revoke.
    #[command(subcommand)]
    Key(KeyCommand),
    /// Policies: create, attach, and find out which statement decides a request.
    #[command(subcommand)]
    Policy(PolicyCommand),
}

/// Account commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum AccountCommand {
    /// Creates an account, without any key.
    ///
    /// Example: plinth account create sales --description "Sales warehouse"
    Create(AccountSettings),
    /// Lists accounts.
    List,
    /// Shows an account.
    Show(AccountName),
    /// Changes an account's settings. `plinth quota` limits its data, buckets and requests.
    ///
    /// Example: plinth account set sales --key-lifetime-days 30
    Set(AccountSettings),
    /// Refuses all credentials of an account, and all requests for its buckets.
    Suspend(AccountName),
    /// Ends a suspension.
    Resume(AccountName),
    /// Ends all sessions that the account has now.
    RevokeSessions(AccountName),
    /// Deletes an account that has no buckets, with all its identities and keys. The name can never be used again.
    ///
    /// Example: plinth account delete sales --confirm sales
    Delete {
        /// The account's name.
        name: String,
        /// The name once more.
        #[arg(long, value_name = "NAME")]
        confirm: String,
    },
}

/// An account.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AccountName {
    /// The account's name.
    pub name: String,
}

/// Options of `account create` and `account set`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AccountSettings {
    /// The account's name.
    pub name: String,
    /// What the account is for.
    #[arg(long)]
    pub description: Option<String>,
    /// How long new keys of users and service accounts are valid; 0 is for ever. At first 90.
    #[arg(long, value_name = "DAYS", value_parser = Unit::Days.within::<u32>(0..=u32::MAX.into()))]
    pub key_lifetime_days: Option<u32>,
    /// Refuses keys, root keys too, that were not used for so long; 0 is never. At first 45, and never for root keys.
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

/// What can be done with entities of every kind.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum EntityCommand {
    /// Lists those of an account.
    List {
        /// The account's name.
        #[arg(long, default_value = ACCOUNT_ROOT)]
        account: String,
    },
    /// Shows one in full.
    Show(Name),
    /// Deletes one. Its keys, memberships and attachments must be removed first.
    Delete(Name),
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

/// User commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum UserCommand {
    /// Creates a user, without keys or permissions.
    ///
    /// Example: plinth user create ann --account sales --tag team=emea
    Create {
        #[command(flatten)]
        new: NewName,
        #[command(flatten)]
        attributes: Attributes,
    },
    /// Changes a user's boundary and tags.
    Set(Changes),
    /// Refuses the keys and sessions of a user and of its service accounts.
    Disable(Name),
    /// Accepts them again.
    Enable(Name),
    /// Ends the sessions of a user and of its service accounts. Those of roles that it has assumed go on.
    RevokeSessions(Name),
    #[command(flatten)]
    Any(EntityCommand),
}

/// Group commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum GroupCommand {
    /// Creates a group.
    Create(NewName),
    /// Adds users to a group.
    ///
    /// Example: plinth group add analysts --account sales --user ann
    Add(Members),
    /// Removes users from a group.
    Remove(Members),
    #[command(flatten)]
    Any(EntityCommand),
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

/// Role commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum RoleCommand {
    /// Creates a role.
    ///
    /// Example: plinth role create loader --account sales --trust trust.json
    Create {
        #[command(flatten)]
        new: NewName,
        #[command(flatten)]
        attributes: Attributes,
        /// The policy that says who may assume the role.
        #[arg(long, value_name = "FILE")]
        trust: PathBuf,
        /// The longest session: 1h, the default, to 12h.
        #[arg(long, value_name = "TIME", value_parser = duration)]
        max_session: Option<Duration>,
    },
    /// Changes a role. Sessions that have begun outlast a change of its trust policy.
    Set {
        #[command(flatten)]
        changes: Changes,
        /// The policy that says who may assume the role.
        #[arg(long, value_name = "FILE")]
        trust: Option<PathBuf>,
        /// The longest session: 1h to 12h.
        #[arg(long, value_name = "TIME", value_parser = duration)]
        max_session: Option<Duration>,
    },
    /// Ends all sessions that the role has now.
    RevokeSessions(Name),
    #[command(flatten)]
    Any(EntityCommand),
}

/// Service account commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum ServiceAccountCommand {
    /// Creates a service account.
    ///
    /// Example: plinth service-account create reports --account sales --user ann --policy read.json
    Create {
        #[command(flatten)]
        name: Name,
        /// The user whose permissions it has at most.
        #[arg(long)]
        user: String,
        /// A policy that limits it further.
        #[arg(long, value_name = "FILE")]
        policy: Option<PathBuf>,
    },
    /// Replaces a service account's policy.
    Set {
        #[command(flatten)]
        name: Name,
        /// The new policy.
        #[arg(long, value_name = "FILE")]
        policy: PathBuf,
    },
    #[command(flatten)]
    Any(EntityCommand),
}

/// Provider commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum ProviderCommand {
    /// Registers an issuer. The gateways' configuration must allow it too.
    ///
    /// Example: `plinth provider create https://id.example.com --account sales --audience plinth`
    Create(Audiences),
    /// Replaces an issuer's audiences.
    Set(Audiences),
    #[command(flatten)]
    Any(EntityCommand),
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

/// Access key commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum KeyCommand {
    /// Creates an access key and shows its secret, once.
    ///
    /// Without --user or --service-account it is a root key, which may do everything in its account.
    ///
    /// Example: plinth key create --account sales --user ann
    Create(NewKey),
    /// Imports an access key of another store, so that its clients need no new one.
    ///
    /// The key comes from a file or standard input: its id and its secret on two lines, JSON with accessKey and secretKey,
    /// or lines that set aws_access_key_id and aws_secret_access_key. The holder's sessions end; with --root, the account's.
    ///
    /// Example: plinth key import --account sales --user ann --file credentials.json
    Import(ImportedKey),
    /// Lists access keys with their state and last use, without secrets.
    List {
        /// Only those of this account.
        #[arg(long)]
        account: Option<String>,
    },
    /// Creates a second key for the holder of this one. Both work until the old one is revoked or expires.
    ///
    /// Example: plinth key rotate PLKAOFL3UJ5HXT37EKYU --grace 1d
    Rotate {
        /// The old key's id.
        id: String,
        /// Lets the old key expire after this time at the latest.
        #[arg(long, value_name = "TIME", value_parser = duration)]
        grace: Option<Duration>,
    },
    /// Refuses a key until it is enabled.
    Disable(KeyId),
    /// Accepts a disabled or idle key again.
    Enable(KeyId),
    /// Revokes an access key at once and for good.
    Revoke(KeyId),
}

/// An access key.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct KeyId {
    /// The access key's id.
    pub id: String,
}

/// Options of `key create`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args)]
pub struct NewKey {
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

/// Options of `key import`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ImportedKey {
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

/// Policy commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum PolicyCommand {
    /// Creates a managed policy.
    ///
    /// Example: plinth policy create teams --account sales --file teams.json
    Create {
        #[command(flatten)]
        new: NewName,
        /// The document.
        #[arg(long)]
        file: PathBuf,
    },
    /// Puts a new version in force. Of five versions, the oldest that is not in force makes room.
    Update {
        #[command(flatten)]
        name: Name,
        /// The document.
        #[arg(long)]
        file: PathBuf,
    },
    /// Attaches a policy of the account, or a built-in one, by its name or ARN.
    ///
    /// Example: plinth policy attach AmazonS3ReadOnlyAccess --account sales --group analysts
    Attach {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        holder: Holder,
    },
    /// Detaches a policy.
    Detach {
        #[command(flatten)]
        name: Name,
        #[command(flatten)]
        holder: Holder,
        /// Deletes the inline policy of this name instead.
        #[arg(long)]
        inline: bool,
    },
    /// Decides a request as a gateway would, and names the deciding statements. Exits 8 if it is denied.
    ///
    /// Example: plinth policy simulate user/ann s3:GetObject arn:aws:s3:::lake/a --account sales
    Simulate(Simulation),
    #[command(flatten)]
    Any(EntityCommand),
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

/// Options of `policy simulate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct Simulation {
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
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("wanted KEY=VALUE")
}
