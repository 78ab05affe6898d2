//! Accounts, identities and policies as the system group keeps them: the IAM directory.
//!
//! The directory is a set of [`Entity`] values, each under an [`EntityKey`]. Every change of an entity gets the next
//! number of the directory's epoch, and gateways follow by asking for the changes since their own epoch. The system
//! group does not interpret policy documents: `plinth_iam` checks them before they are sent.

pub mod key_activity;
pub mod secrets;

use crate::access::{END_SLACK_MS, KEY_MS_MAX, Security};
use crate::bucket::quotas::Quota;
use crate::hidden::Hidden;
use crate::ids::NodeId;
use crate::sharing::{BucketLabel, Publication, Share};
use crate::site::SiteRow;
use crate::wire::{Wire, WireError};
use crate::{choice, numbered, record};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The account that a cluster is founded with.
pub const ACCOUNT_ROOT: &str = "root";
/// Stands for the account in the keys of entities that belong to the cluster.
pub const ACCOUNT_NONE: &str = "";
/// Longest name of an entity or an account, in bytes.
pub const ENTITY_NAME_BYTES_MAX: usize = 512;
/// Largest encoded entity, in bytes.
pub const ENTITY_BYTES_MAX: usize = 192 << 10;
/// Most edits in one change.
pub const EDITS_MAX: usize = 1000;
/// Most edits of one of several commits, and the bytes at which it is closed.
const BATCH_EDITS_MAX: usize = 200;
const BATCH_BYTES: usize = 256 << 10;
/// Highest limit on the buckets of an account: they are counted for each new one.
pub const BUCKETS_LIMIT_MAX: u64 = 10_000;
/// Longest principal or source of an [`Actor`], in bytes.
pub const ACTOR_BYTES_MAX: usize = 2048;
/// Most bytes of the whole directory, of which every gateway holds a copy.
pub const DIRECTORY_BYTES_MAX: u64 = 64 << 20;
/// Most bytes of the root account's entities, unless its limits say otherwise.
pub const ROOT_DIRECTORY_BYTES: u64 = 40 << 20;
/// Most bytes of another account's entities, unless its limits say otherwise.
pub const ACCOUNT_DIRECTORY_BYTES: u64 = 4 << 20;

numbered! {
    /// The kind of an entity. Each variant says which name the entity's key holds.
    pub enum EntityKind {
        /// No name.
        Account = 1,
        /// The user's name in lower case.
        User = 2,
        /// The group's name in lower case.
        Group = 3,
        /// The role's name in lower case.
        Role = 4,
        /// The service account's name in lower case.
        ServiceAccount = 5,
        /// The managed policy's name in lower case.
        Policy = 6,
        /// The access key id, which is unique in the cluster.
        Key = 7,
        /// The issuer's URL without its scheme.
        Provider = 8,
        /// The bucket's id in decimal.
        Bucket = 9,
        /// The key's `kid`, under [`ACCOUNT_NONE`].
        SessionKey = 10,
        /// The access key id.
        KeyActivity = 11,
        /// The bucket's id in decimal.
        Label = 12,
        /// As [`Share::name`].
        Share = 13,
        /// The snapshot's name.
        Publication = 14,
        /// No name, under [`ACCOUNT_NONE`].
        Site = 15,
    }
}

impl EntityKind {
    /// Returns whether it is a label, a share or a publication.
    pub fn is_of_sharing(self) -> bool {
        matches!(self, EntityKind::Label | EntityKind::Share | EntityKind::Publication)
    }
}

record! {
    /// The key of an entity in the directory.
    pub struct EntityKey {
        /// The account's name.
        1 => account: String,
        2 => kind: EntityKind,
        3 => name: String,
    }
}

choice! {
    /// One row of the directory.
    pub enum Entity {
        1 => Account(AccountRow),
        2 => User(UserRow),
        3 => Group(GroupRow),
        4 => Role(RoleRow),
        5 => ServiceAccount(ServiceAccountRow),
        6 => Policy(PolicyRow),
        7 => Key(KeyRow),
        8 => Provider(ProviderRow),
        9 => Bucket(BucketAccess),
        10 => SessionKey(SessionKeyRow),
        11 => KeyActivity(KeyActivity),
        12 => Label(BucketLabel),
        13 => Share(Share),
        14 => Publication(Publication),
        15 => Site(SiteRow),
    }
}

impl Entity {
    /// Returns the entity's key in an account.
    pub fn key(&self, account: &str) -> EntityKey {
        let (kind, name) = match self {
            Entity::Account(_) => (EntityKind::Account, String::new()),
            Entity::User(row) => (EntityKind::User, row.label.name.to_ascii_lowercase()),
            Entity::Group(row) => (EntityKind::Group, row.label.name.to_ascii_lowercase()),
            Entity::Role(row) => (EntityKind::Role, row.label.name.to_ascii_lowercase()),
            Entity::ServiceAccount(row) => (EntityKind::ServiceAccount, row.label.name.to_ascii_lowercase()),
            Entity::Policy(row) => (EntityKind::Policy, row.label.name.to_ascii_lowercase()),
            Entity::Key(row) => (EntityKind::Key, row.id.clone()),
            Entity::Provider(row) => (EntityKind::Provider, row.label.name.clone()),
            Entity::Bucket(row) => (EntityKind::Bucket, row.bucket.0.to_string()),
            Entity::SessionKey(row) => (EntityKind::SessionKey, row.id.clone()),
            Entity::KeyActivity(row) => (EntityKind::KeyActivity, row.id.clone()),
            Entity::Label(row) => (EntityKind::Label, row.bucket.0.to_string()),
            Entity::Share(row) => (EntityKind::Share, row.name()),
            Entity::Publication(row) => (EntityKind::Publication, row.bucket_name.clone()),
            Entity::Site(_) => (EntityKind::Site, String::new()),
        };
        EntityKey { account: account.to_owned(), kind, name }
    }
}

numbered! {
    /// Whether an account's credentials work.
    pub enum AccountState {
        Active = 1,
        /// Its credentials are refused and its buckets serve nobody, until it is resumed.
        Suspended = 2,
        /// Deleted. The row stays, so that the name and the id are never used again.
        Closed = 3,
    }
}

record! {
    /// An account. Only operators change this row.
    pub struct AccountRow {
        1 => created_ms: u64,
        2 => state: AccountState,
        3 => description: Option<String>,
        4 => limits: AccountLimits,
        /// Sessions of the account that were issued before this time are refused.
        5 => revoke_before_ms: Option<u64>,
    }
}

impl AccountRow {
    /// Returns an active account with the default limits.
    pub fn new(created_ms: u64) -> Self {
        let limits = AccountLimits::default();
        AccountRow { created_ms, state: AccountState::Active, description: None, limits, revoke_before_ms: None }
    }
}

record! {
    /// The limits of an account. An absent limit has its default.
    #[derive(Default)]
    pub struct AccountLimits {
        /// Bytes of the account's entities.
        1 => directory_bytes: Option<u64>,
        2 => buckets: Option<u64>,
        /// Requests per second at each gateway.
        3 => requests_per_s: Option<u64>,
        /// Bytes of bodies per second at each gateway.
        4 => bytes_per_s: Option<u64>,
        /// Days for which a new access key is valid.
        5 => key_lifetime_days: Option<u32>,
        /// Days without use after which an access key is refused.
        6 => key_idle_days: Option<u32>,
        /// The quota for all the account's buckets together.
        60 => quota: Option<Quota>,
        /// By name, so that deleting a bucket and creating it again does not end its quota.
        61 => bucket_quotas: BTreeMap<String, Quota>,
    }
}

impl AccountLimits {
    /// Returns whether the account or one of its buckets has a quota.
    pub fn has_quotas(&self) -> bool {
        self.quota.is_some() || !self.bucket_quotas.is_empty()
    }
}

record! {
    /// The fields that all named entities share.
    #[derive(Default)]
    pub struct Label {
        /// The name as it was written.
        1 => name: String,
        /// The unique id, drawn at random: an entity that is created again under its name has another one.
        2 => id: String,
        /// Begins and ends with `/`.
        3 => path: String,
        4 => created_ms: u64,
        5 => tags: BTreeMap<String, String>,
        6 => description: Option<String>,
    }
}

record! {
    /// The identity policies of a user, a group or a role.
    #[derive(Default)]
    pub struct Permissions {
        /// Documents by their names.
        1 => inline: BTreeMap<String, String>,
        /// ARNs of managed policies.
        2 => attached: Vec<String>,
        /// ARN of the managed policy that bounds all others.
        3 => boundary: Option<String>,
    }
}

record! {
    /// A user.
    #[derive(Default)]
    pub struct UserRow {
        1 => label: Label,
        2 => permissions: Permissions,
        /// Unique ids of the user's groups.
        3 => groups: Vec<String>,
        /// The credentials of the user and of its service accounts are refused.
        4 => disabled: bool,
        /// Sessions that were issued before this time are refused.
        5 => revoke_before_ms: Option<u64>,
    }
}

record! {
    /// A group of users.
    #[derive(Default)]
    pub struct GroupRow {
        1 => label: Label,
        2 => permissions: Permissions,
    }
}

record! {
    /// A policy that names principals: that of a bucket, or the trust policy of a role.
    #[derive(Default)]
    pub struct ResourcePolicy {
        1 => document: String,
        /// The unique ids that the document's user and role ARNs stood for when it was stored, by ARN. A later owner of
        /// such a name inherits no permission.
        2 => principals: BTreeMap<String, String>,
    }
}

record! {
    /// A role.
    #[derive(Default)]
    pub struct RoleRow {
        1 => label: Label,
        2 => permissions: Permissions,
        3 => trust: ResourcePolicy,
        4 => session_s_max: u32,
        /// Sessions that were issued before this time are refused.
        5 => revoke_before_ms: Option<u64>,
    }
}

record! {
    /// An identity for a program. An action must be allowed both to its parent, at the time of use, and by its own
    /// policy.
    #[derive(Default)]
    pub struct ServiceAccountRow {
        1 => label: Label,
        /// Unique id of a user.
        2 => parent: String,
        3 => policy: Option<String>,
    }
}

record! {
    /// A managed policy.
    #[derive(Default)]
    pub struct PolicyRow {
        1 => label: Label,
        /// In ascending order of their numbers.
        2 => versions: Vec<PolicyVersion>,
        3 => default_version: u32,
        /// The highest number that a version has ever had.
        4 => last_version: u32,
    }
}

record! {
    /// A version of a managed policy.
    pub struct PolicyVersion {
        1 => number: u32,
        2 => created_ms: u64,
        3 => document: String,
    }
}

choice! {
    /// The identity behind an access key or a session, within an account.
    pub enum Subject {
        /// The account itself.
        1 => Root,
        /// A user, by its unique id.
        2 => User(String),
        /// A service account, by its unique id.
        3 => ServiceAccount(String),
        /// A role, by its unique id. Roles have sessions, but no access keys.
        4 => Role(String),
    }
}

/// The description of the access key that `plinth init` prints.
pub const FIRST_KEY_DESCRIPTION: &str = "made by plinth init";

record! {
    /// An access key. The secret is wrapped as [`secrets`](secrets) describes.
    pub struct KeyRow {
        1 => id: String,
        2 => wrapped_secret: Hidden<Bytes>,
        3 => subject: Subject,
        4 => created_ms: u64,
        5 => description: Option<String>,
        6 => inactive: bool,
        7 => expires_ms: Option<u64>,
        /// When the key was last made active. Idle time counts from here, from its creation or from its last use.
        8 => activated_ms: Option<u64>,
    }
}

record! {
    /// The use of an access key, as reported by gateways. It is deleted with the key.
    #[derive(Default)]
    pub struct KeyActivity {
        1 => id: String,
        2 => used_ms: Option<u64>,
        /// The service of the last use: `s3`, `iam` or `sts`.
        3 => service: Option<String>,
        /// The least recently reported first.
        4 => sources: Vec<key_activity::SourceActivity>,
    }
}

record! {
    /// An OpenID Connect issuer that an account trusts.
    #[derive(Default)]
    pub struct ProviderRow {
        /// The name is the URL without its scheme.
        1 => label: Label,
        /// The issuer, exactly as tokens name it.
        2 => url: String,
        3 => audiences: Vec<String>,
        4 => thumbprints: Vec<String>,
    }
}

record! {
    /// A key that signs session tokens.
    pub struct SessionKeyRow {
        /// The `kid` of its tokens.
        1 => id: String,
        2 => created_ms: u64,
        3 => public_key: Bytes,
        /// The private key, wrapped as [`secrets`](secrets) describes.
        4 => wrapped_private_key: Hidden<Bytes>,
        /// The seed from which the secret keys of sessions are derived, wrapped likewise.
        5 => wrapped_seed: Hidden<Bytes>,
    }
}

record! {
    /// The access settings of a bucket. A bucket without this entity has [`BucketAccess::private`].
    pub struct BucketAccess {
        1 => bucket: crate::ids::BucketId,
        2 => policy: Option<ResourcePolicy>,
        /// Absent once it has been deleted: nothing is blocked.
        3 => public_access: Option<PublicAccessBlock>,
        /// Absent once it has been deleted, which acts as [`Ownership::ObjectWriter`].
        4 => ownership: Option<Ownership>,
        /// Absent: the owner has full control.
        5 => acl: Option<Acl>,
    }
}

impl BucketAccess {
    /// Returns the settings of a new bucket: no policy, no ACLs, all public access blocked.
    pub const fn private(bucket: crate::ids::BucketId) -> Self {
        let all = PublicAccessBlock { block_acls: true, ignore_acls: true, block_policy: true, restrict_buckets: true };
        let ownership = Some(Ownership::BucketOwnerEnforced);
        BucketAccess { bucket, policy: None, public_access: Some(all), ownership, acl: None }
    }
}

/// Says why the enforced profile forbids an entity.
pub fn breach_of_profile(security: &Security, entity: &Entity, now_ms: u64) -> Option<String> {
    security.profile?;
    let last_ms = now_ms.saturating_add(KEY_MS_MAX + END_SLACK_MS);
    match entity {
        Entity::Key(key) if key.inactive || key.expires_ms.is_some_and(|ends_ms| ends_ms <= last_ms) => None,
        Entity::Key(key) if key.subject == Subject::Root => {
            Some(format!("the root key {} must end within 90 days", key.id))
        }
        Entity::Key(key) if security.has_second_edition() => Some(format!(
            "the access key {} must end within 90 days. New keys do after plinth account set ACCOUNT --key-lifetime-days 90",
            key.id
        )),
        Entity::Bucket(access) if access.public_access != BucketAccess::private(access.bucket).public_access => {
            Some("every bucket must block all public access".into())
        }
        Entity::Site(site) if !site.url.starts_with("https://") => {
            Some(format!("the site {} must be reached with TLS", site.peer))
        }
        _ => None,
    }
}

record! {
    /// S3's `PublicAccessBlockConfiguration`.
    #[derive(Default, Copy)]
    pub struct PublicAccessBlock {
        1 => block_acls: bool,
        2 => ignore_acls: bool,
        3 => block_policy: bool,
        4 => restrict_buckets: bool,
    }
}

numbered! {
    /// S3's `ObjectOwnership`.
    pub enum Ownership {
        BucketOwnerEnforced = 1,
        BucketOwnerPreferred = 2,
        ObjectWriter = 3,
    }
}

record! {
    /// The owner and the access control list of a bucket or an object.
    pub struct Acl {
        /// An account's name.
        1 => owner: String,
        2 => grants: Vec<(Grantee, Permission)>,
    }
}

choice! {
    /// To whom an ACL gives a permission.
    pub enum Grantee {
        /// An account, by its name.
        1 => Account(String),
        2 => AllUsers,
        3 => AuthenticatedUsers,
        4 => LogDelivery,
    }
}

numbered! {
    /// A permission in an ACL.
    pub enum Permission {
        Read = 1,
        Write = 2,
        ReadAcp = 3,
        WriteAcp = 4,
        FullControl = 5,
    }
}

choice! {
    /// One part of a change.
    #[allow(clippy::large_enum_variant)]
    pub enum Edit {
        /// Creates or replaces an entity.
        1 => Put(Entity),
        /// Removes an entity, by its kind and the name in its key.
        2 => Remove((EntityKind, String)),
    }
}

impl Edit {
    /// Returns the key of the entity that is edited.
    pub fn key(&self, account: &str) -> EntityKey {
        match self {
            Edit::Put(entity) => entity.key(account),
            Edit::Remove((kind, name)) => EntityKey { account: account.to_owned(), kind: *kind, name: name.clone() },
        }
    }

    /// Returns the entity as the edit leaves it.
    pub fn entity(&self) -> Option<&Entity> {
        match self {
            Edit::Put(entity) => Some(entity),
            Edit::Remove(_) => None,
        }
    }

    /// Returns whether the entity exceeds [`ENTITY_BYTES_MAX`].
    pub fn is_too_large(&self) -> bool {
        self.entity().is_some_and(|entity| entity.to_wire().len() > ENTITY_BYTES_MAX)
    }
}

/// Cuts the edits that bring an account from elsewhere into commits. New access keys come last: each works at once, and must find
/// the policies that restrict it.
pub fn in_batches(mut edits: Vec<Edit>) -> Vec<Vec<Edit>> {
    edits.sort_by_key(|edit| matches!(edit, Edit::Put(Entity::Key(_))));
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for edit in edits {
        bytes += edit.to_wire().len();
        batch.push(edit);
        if batch.len() == BATCH_EDITS_MAX || bytes >= BATCH_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
    }
    batches.extend((!batch.is_empty()).then_some(batch));
    batches
}

record! {
    /// Changes entities of one account, all or none. Refused as `StaleEpoch` if the account has changed since the epoch
    /// that the sender read.
    pub struct DirectoryChange {
        1 => account: String,
        2 => seen: DirectoryEpoch,
        3 => edits: Vec<Edit>,
        /// An operator sent the change: if it is stale, other changes wait for its retry. The metadata node sets this.
        4 => has_priority: bool,
    }
}

impl DirectoryChange {
    /// Returns whether the change writes the account's own row.
    pub fn sets_account(&self) -> bool {
        self.edits.iter().any(|edit| matches!(edit, Edit::Put(Entity::Account(_))))
    }

    /// Returns whether it edits a label, a share or a publication.
    pub fn is_of_sharing(&self) -> bool {
        self.edits.iter().any(|edit| edit.key(ACCOUNT_NONE).kind.is_of_sharing())
    }

    /// Returns whether only operators may send the change: it writes the account's row or an active key of the account
    /// itself, removes a key that signs sessions, or is about sharing.
    pub fn needs_operator(&self) -> bool {
        self.is_of_sharing()
            || self.edits.iter().any(|edit| match edit {
                Edit::Put(Entity::Account(_)) | Edit::Remove((EntityKind::SessionKey, _)) => true,
                Edit::Put(Entity::Key(key)) => key.subject == Subject::Root && !key.inactive,
                _ => false,
            })
    }

    /// Checks the bounds, and that no entity is edited twice or in the wrong place.
    pub fn check(&self) -> Result<(), WireError> {
        let check = |holds: bool, field| if holds { Ok(()) } else { Err(WireError::OutOfRange(field)) };
        check(self.account.len() <= ENTITY_NAME_BYTES_MAX, "account")?;
        check(self.edits.len() <= EDITS_MAX, "edits")?;
        let mut edited = BTreeSet::new();
        for edit in &self.edits {
            let EntityKey { kind, name, .. } = edit.key(&self.account);
            check((kind == EntityKind::SessionKey) == (self.account == ACCOUNT_NONE), "kind")?;
            check(kind != EntityKind::Site, "kind")?;
            check(name.len() <= ENTITY_NAME_BYTES_MAX && edited.insert((kind, name)), "name")?;
            check(!edit.is_too_large(), "entity")?;
            match edit.entity() {
                Some(Entity::Account(row)) => check(row.limits.buckets <= Some(BUCKETS_LIMIT_MAX), "buckets")?,
                // Only reports write these, within bounds of their own.
                Some(Entity::KeyActivity(_)) => check(false, "kind")?,
                Some(Entity::Label(row)) => row.check()?,
                Some(Entity::Share(row)) => row.check()?,
                Some(Entity::Publication(row)) => row.check()?,
                Some(_) => {}
                None => check(kind != EntityKind::Account, "kind")?,
            }
        }
        Ok(())
    }
}

record! {
    /// A version of the directory.
    #[derive(Default, Copy)]
    pub struct DirectoryEpoch {
        /// Changes when the system group is recovered from one voter, after which numbers may repeat.
        1 => history: u64,
        /// The number of the latest change.
        2 => number: u64,
    }
}

record! {
    /// An entity as its latest change left it.
    pub struct DirectoryRow {
        1 => number: u64,
        2 => key: EntityKey,
        /// Absent if it was removed.
        3 => entity: Option<Entity>,
    }
}

record! {
    /// Entities that have changed after some number, in the order of their latest changes.
    pub struct DirectoryPage {
        1 => epoch: DirectoryEpoch,
        /// Removals up to this number are forgotten. A copy that is older must be loaded anew.
        2 => horizon: u64,
        3 => rows: Vec<DirectoryRow>,
        4 => more: bool,
    }
}

record! {
    /// The originator of a mutation.
    #[derive(Default)]
    pub struct Actor {
        /// The ARN of the principal that a gateway has authenticated, or `anonymous`. Absent for a node's own work and for
        /// operators.
        1 => principal: Option<String>,
        /// The address of that principal, or else of the node or operator.
        2 => source: Option<String>,
        /// The node or operator that sent the mutation. The metadata node sets it from the caller's certificate.
        3 => node: Option<NodeId>,
        /// In the log, it is present exactly if the mutation gets an audit record.
        4 => details: Option<Box<crate::access::ActorDetails>>,
    }
}
