//! An in-memory copy of the IAM directory (all accounts with their identities, keys and policies), with its policy
//! documents parsed.
//!
//! A [`Directory`] is the state at one epoch. Its maps are persistent: a clone shares them, and a change copies only
//! the path to the changed entry, so a request keeps its initial state at no cost. A [`Follower`] builds the next state
//! from the pages of changes that the system group returns.

use crate::policy::{Policy, PolicyKind};
use crate::secret::sha256;
use plinth_protocol::BucketId;
use plinth_protocol::iam::*;
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::{BucketLabel, Publication, Share};
use plinth_protocol::site::SiteRow;
use rpds::RedBlackTreeMapSync as Map;
use std::ops::Bound;
use std::sync::Arc;

/// Returns the id of an account: twelve digits, as clients expect them in ARNs. It follows from the name, which is never
/// used twice.
pub fn account_id(name: &str) -> String {
    let hash = sha256(format!("plinth account {name}").as_bytes());
    let number = hash[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    (100_000_000_000 + number % 900_000_000_000).to_string()
}

/// An entity with its documents parsed. A document that this version can't read denies everything.
#[derive(Debug)]
pub struct Entry<T> {
    /// The entity as it is stored.
    pub row: T,
    /// The inline policies of a user, group or role, with their names.
    pub inline: Vec<(String, Policy)>,
    /// The default version of a managed policy, the trust policy of a role, or the policy of a bucket or service account.
    pub policy: Option<Policy>,
    id: Option<Arc<str>>,
}

impl<T> Entry<T> {
    fn plain(row: T) -> Self {
        Entry { row, inline: Vec::new(), policy: None, id: None }
    }
}

fn parse(document: &str, kind: PolicyKind) -> Policy {
    Policy::parse(document, kind).unwrap_or_else(|_| Policy::deny_all())
}

fn inline(permissions: &Permissions) -> Vec<(String, Policy)> {
    permissions.inline.iter().map(|(name, document)| (name.clone(), parse(document, PolicyKind::Identity))).collect()
}

/// The entities of one kind in one account.
#[derive(Debug, Clone)]
pub struct Table<T> {
    by_name: Map<Arc<str>, Arc<Entry<T>>>,
    by_id: Map<Arc<str>, Arc<Entry<T>>>,
    folds_case: bool,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Table { by_name: Map::new_sync(), by_id: Map::new_sync(), folds_case: false }
    }
}

impl<T> Table<T> {
    fn folding_case() -> Self {
        Table { folds_case: true, ..Table::default() }
    }

    /// Returns an entity by its name. IAM's names are the same in upper and lower case.
    pub fn get(&self, name: &str) -> Option<&Entry<T>> {
        let found = match self.folds_case && name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            true => self.by_name.get(name.to_ascii_lowercase().as_str()),
            false => self.by_name.get(name),
        };
        found.map(Arc::as_ref)
    }

    /// Returns a user, group, role, service account or managed policy by its unique id.
    pub fn by_id(&self, id: &str) -> Option<&Entry<T>> {
        self.by_id.get(id).map(Arc::as_ref)
    }

    /// Returns all entities in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = &Entry<T>> {
        self.by_name.values().map(Arc::as_ref)
    }

    /// Returns the entities that follow a name, in the order of their keys.
    pub fn after<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Entry<T>> + use<'a, T> {
        let name: Arc<str> = if self.folds_case { name.to_ascii_lowercase().into() } else { name.into() };
        self.by_name.range::<Arc<str>, _>((Bound::Excluded(name), Bound::Unbounded)).map(|(_, entry)| entry.as_ref())
    }

    /// Returns the number of entities.
    pub fn len(&self) -> usize {
        self.by_name.size()
    }

    /// Returns whether there is none.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    fn insert(&mut self, name: &str, entry: Entry<T>) -> Arc<Entry<T>> {
        let entry = Arc::new(entry);
        if let Some(id) = &entry.id {
            self.by_id.insert_mut(id.clone(), entry.clone());
        }
        self.by_name.insert_mut(name.into(), entry.clone());
        entry
    }

    fn remove(&mut self, name: &str) -> Option<Arc<Entry<T>>> {
        let entry = self.by_name.get(name)?.clone();
        self.by_name.remove_mut(name);
        // After a rename the id belongs to the entity of the new name.
        if let Some(id) = &entry.id
            && self.by_id.get(id).is_some_and(|holder| Arc::ptr_eq(holder, &entry))
        {
            self.by_id.remove_mut(id);
        }
        Some(entry)
    }
}

/// An account with all that belongs to it.
#[derive(Debug, Clone)]
pub struct Account {
    /// The name, by which buckets and ACLs refer to it.
    pub name: Arc<str>,
    /// Its [`account_id`].
    pub id: Arc<str>,
    /// State and limits.
    pub row: AccountRow,
    /// Users.
    pub users: Table<UserRow>,
    /// Groups.
    pub groups: Table<GroupRow>,
    /// Roles.
    pub roles: Table<RoleRow>,
    /// Service accounts.
    pub service_accounts: Table<ServiceAccountRow>,
    /// Managed policies.
    pub policies: Table<PolicyRow>,
    /// Access keys, by id.
    pub keys: Table<KeyRow>,
    /// The use of access keys, by id.
    pub activity: Table<KeyActivity>,
    /// OpenID Connect issuers, by URL without the scheme.
    pub providers: Table<ProviderRow>,
    /// Who may use its buckets, by bucket id in decimal.
    pub buckets: Table<BucketAccess>,
    /// The shares that it has given, by [`Share::name`].
    pub shares: Table<Share>,
    labels: Map<BucketId, Arc<BucketLabel>>,
    bucket_ids: Map<BucketId, Arc<Entry<BucketAccess>>>,
    /// By [`holder`] and key id.
    held_keys: Map<(String, String), Arc<Entry<KeyRow>>>,
}

fn holder(subject: &Subject) -> String {
    match subject {
        Subject::Root => String::new(),
        Subject::User(id) => format!("u{id}"),
        Subject::ServiceAccount(id) => format!("s{id}"),
        Subject::Role(id) => format!("r{id}"),
    }
}

impl Account {
    /// Returns an account whose own row has not come yet: rows come in the order of their latest changes.
    fn unknown(name: &str) -> Self {
        Account {
            name: name.into(),
            id: account_id(name).into(),
            row: AccountRow { state: AccountState::Closed, ..AccountRow::new(0) },
            users: Table::folding_case(),
            groups: Table::folding_case(),
            roles: Table::folding_case(),
            service_accounts: Table::folding_case(),
            policies: Table::folding_case(),
            keys: Table::default(),
            activity: Table::default(),
            providers: Table::default(),
            buckets: Table::default(),
            shares: Table::default(),
            labels: Map::new_sync(),
            bucket_ids: Map::new_sync(),
            held_keys: Map::new_sync(),
        }
    }

    /// Returns the access keys of a subject in the order of their ids.
    pub fn keys_of<'a>(&'a self, subject: &Subject) -> impl Iterator<Item = &'a KeyRow> + use<'a> {
        let holder = holder(subject);
        let from = self.held_keys.range((holder.clone(), String::new())..);
        from.take_while(move |(place, _)| place.0 == holder).map(|(_, key)| &key.row)
    }

    /// Returns who may use one of the account's buckets; nothing stands for [`BucketAccess::private`].
    pub fn bucket(&self, bucket: BucketId) -> Option<&Entry<BucketAccess>> {
        self.bucket_ids.get(&bucket).map(Arc::as_ref)
    }

    /// Returns the label that one of the account's buckets has of its own.
    pub fn label(&self, bucket: BucketId) -> Option<&BucketLabel> {
        self.labels.get(&bucket).map(Arc::as_ref)
    }

    /// Returns the shares of a bucket with one receiver, in any state.
    pub fn shares_with<'a>(&'a self, bucket: BucketId, receiver: &'a str) -> impl Iterator<Item = &'a Share> {
        let from = self.shares.after(&Share::names_of(bucket, receiver)).map(|entry| &entry.row);
        from.take_while(move |share| share.bucket == bucket && share.receiver == receiver)
    }

    fn insert(&mut self, name: &str, entity: Entity) {
        let id = |label: &Label| Some(label.id.as_str().into());
        match entity {
            Entity::Account(row) => self.row = row,
            Entity::User(row) => {
                self.users
                    .insert(name, Entry { id: id(&row.label), inline: inline(&row.permissions), policy: None, row });
            }
            Entity::Group(row) => {
                self.groups
                    .insert(name, Entry { id: id(&row.label), inline: inline(&row.permissions), policy: None, row });
            }
            Entity::Role(row) => {
                let policy = Some(parse(&row.trust.document, PolicyKind::Trust));
                self.roles.insert(name, Entry { id: id(&row.label), inline: inline(&row.permissions), policy, row });
            }
            Entity::ServiceAccount(row) => {
                let policy = row.policy.as_ref().map(|document| parse(document, PolicyKind::Identity));
                self.service_accounts.insert(name, Entry { id: id(&row.label), policy, ..Entry::plain(row) });
            }
            Entity::Policy(row) => {
                let version = row.versions.iter().find(|version| version.number == row.default_version);
                let policy = Some(parse(version.map_or("", |version| &version.document), PolicyKind::Identity));
                self.policies.insert(name, Entry { id: id(&row.label), policy, ..Entry::plain(row) });
            }
            Entity::Key(row) => {
                let place = (holder(&row.subject), row.id.clone());
                self.held_keys.insert_mut(place, self.keys.insert(name, Entry::plain(row)));
            }
            Entity::Bucket(row) => {
                let policy = row.policy.as_ref().map(|policy| parse(&policy.document, PolicyKind::Bucket));
                self.bucket_ids
                    .insert_mut(row.bucket, self.buckets.insert(name, Entry { policy, ..Entry::plain(row) }));
            }
            Entity::Provider(row) => drop(self.providers.insert(name, Entry::plain(row))),
            Entity::KeyActivity(row) => drop(self.activity.insert(name, Entry::plain(row))),
            Entity::Label(row) => self.labels.insert_mut(row.bucket, row.into()),
            Entity::Share(row) => drop(self.shares.insert(name, Entry::plain(row))),
            Entity::SessionKey(_) | Entity::Publication(_) | Entity::Site(_) => {}
        }
    }

    fn remove(&mut self, kind: EntityKind, name: &str) {
        match kind {
            EntityKind::User => drop(self.users.remove(name)),
            EntityKind::Group => drop(self.groups.remove(name)),
            EntityKind::Role => drop(self.roles.remove(name)),
            EntityKind::ServiceAccount => drop(self.service_accounts.remove(name)),
            EntityKind::Policy => drop(self.policies.remove(name)),
            EntityKind::Provider => drop(self.providers.remove(name)),
            EntityKind::KeyActivity => drop(self.activity.remove(name)),
            EntityKind::Key => {
                if let Some(key) = self.keys.remove(name) {
                    self.held_keys.remove_mut(&(holder(&key.row.subject), key.row.id.clone()));
                }
            }
            EntityKind::Bucket => {
                if let Some(access) = self.buckets.remove(name) {
                    self.bucket_ids.remove_mut(&access.row.bucket);
                }
            }
            EntityKind::Label => drop(name.parse().map(|id| self.labels.remove_mut(&BucketId(id)))),
            EntityKind::Share => drop(self.shares.remove(name)),
            EntityKind::Account | EntityKind::SessionKey | EntityKind::Publication | EntityKind::Site => {}
        }
    }
}

/// An access key with the name of its account.
type OwnedKey = (Arc<str>, Arc<Entry<KeyRow>>);

/// A publication with the name of its account.
#[derive(Debug, Clone)]
pub struct Published {
    /// The snapshot's owner.
    pub account: Arc<str>,
    /// The publication.
    pub row: Arc<Publication>,
}

/// All accounts at one epoch. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    epoch: DirectoryEpoch,
    accounts: Map<Arc<str>, Account>,
    /// Names of accounts by their ids.
    account_ids: Map<Arc<str>, Arc<str>>,
    /// Access keys by their ids.
    keys: Map<Arc<str>, OwnedKey>,
    session_keys: Table<SessionKeyRow>,
    /// By the names of their snapshots.
    publications: Map<Arc<str>, Published>,
    site: Option<Arc<SiteRow>>,
}

impl Directory {
    /// Returns the state that this is.
    pub fn epoch(&self) -> DirectoryEpoch {
        self.epoch
    }

    /// Returns whether the cluster keeps its access keys here. Below feature level 5 the directory is empty.
    pub fn is_adopted(&self) -> bool {
        self.epoch.number > 0
    }

    /// Returns an account by its name, in whichever state it is.
    pub fn account(&self, name: &str) -> Option<&Account> {
        self.accounts.get(name)
    }

    /// Returns an account by its twelve digits.
    pub fn account_by_id(&self, id: &str) -> Option<&Account> {
        self.account(self.account_ids.get(id)?)
    }

    /// Returns all accounts in the order of their names.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.accounts.values()
    }

    /// Returns an access key with its account.
    pub fn key(&self, id: &str) -> Option<(&Account, &KeyRow)> {
        let (account, key) = self.keys.get(id)?;
        Some((self.account(account)?, &key.row))
    }

    /// Returns the keys that sign session tokens, by `kid`.
    pub fn session_keys(&self) -> &Table<SessionKeyRow> {
        &self.session_keys
    }

    /// Returns the cluster's side of its pair of sites, if it has one.
    pub fn site(&self) -> Option<&SiteRow> {
        self.site.as_deref()
    }

    /// As [`Account::bucket`].
    pub fn bucket(&self, owner: &str, bucket: BucketId) -> Option<&Entry<BucketAccess>> {
        self.account(owner)?.bucket(bucket)
    }

    /// Returns the label that holds for a bucket.
    pub fn label(&self, bucket: &BucketRow) -> Option<&BucketLabel> {
        self.account(&bucket.owner)?.label(bucket.labelled_id())
    }

    /// Returns all shares, each with the name of the account that has given it.
    pub fn shares(&self) -> impl Iterator<Item = (&str, &Share)> {
        self.accounts().flat_map(|account| account.shares.iter().map(|entry| (&*account.name, &entry.row)))
    }

    /// Returns all publications in the order of their snapshots' names, also those that are not open.
    pub fn publications(&self) -> impl Iterator<Item = &Published> {
        self.publications.values()
    }

    /// Returns the publication of a snapshot.
    pub fn publication(&self, snapshot: &str) -> Option<&Published> {
        self.publications.get(snapshot)
    }

    /// Returns whether anybody may read a publication now. Authorisation and the catalogue both go by this.
    pub fn is_open(&self, published: &Published) -> bool {
        let account = self.account(&published.account).filter(|account| account.row.state == AccountState::Active);
        account.and_then(|account| account.label(published.row.source)).is_some_and(BucketLabel::is_publishable)
    }

    /// Makes edits in this copy alone, without any check.
    pub fn edit(&mut self, account: &str, edits: Vec<Edit>) {
        for edit in edits {
            self.set(&edit.key(account), edit.entity().cloned());
            self.epoch.number += 1;
        }
    }

    fn set(&mut self, key: &EntityKey, entity: Option<Entity>) {
        let name = key.name.as_str();
        if key.kind == EntityKind::Site {
            self.site = if let Some(Entity::Site(row)) = entity { Some(Arc::new(row)) } else { None };
            return;
        }
        if key.account == ACCOUNT_NONE {
            self.session_keys.remove(name);
            if let Some(Entity::SessionKey(row)) = entity {
                self.session_keys.insert(name, Entry::plain(row));
            }
            return;
        }
        if self.account(&key.account).is_none() {
            let account = Account::unknown(&key.account);
            self.account_ids.insert_mut(account.id.clone(), account.name.clone());
            self.accounts.insert_mut(account.name.clone(), account);
        }
        let account = self.accounts.get_mut(key.account.as_str()).expect("inserted above");
        account.remove(key.kind, name);
        match entity {
            Some(Entity::Publication(row)) => {
                self.publications.insert_mut(name.into(), Published { account: account.name.clone(), row: row.into() });
            }
            Some(entity) => account.insert(name, entity),
            None if key.kind == EntityKind::Publication => drop(self.publications.remove_mut(name)),
            None => {}
        }
        if key.kind == EntityKind::Key {
            self.keys.remove_mut(name);
            if let Some(entry) = account.keys.by_name.get(name) {
                self.keys.insert_mut(name.into(), (account.name.clone(), entry.clone()));
            }
        }
    }
}

/// Brings a copy of the directory up to date, page by page. Only the last page gives a state that the system group has had.
#[derive(Debug, Default)]
pub struct Follower {
    copy: Directory,
    /// The number of the last row taken.
    after: u64,
    /// Removals up to this number do not concern the copy: it has taken them, or was empty then.
    removals_known: u64,
}

impl Follower {
    /// Returns the number after which the next page begins.
    pub fn after(&self) -> u64 {
        self.after
    }

    /// Takes the page that follows [`Follower::after`]. Returns the directory if it is up to date now.
    pub fn handle_page(&mut self, page: DirectoryPage) -> Option<&Directory> {
        let known = self.copy.epoch;
        if self.after == 0 {
            self.removals_known = page.epoch.number;
        } else if page.epoch.history != known.history
            || page.epoch.number < known.number
            || page.horizon > self.removals_known.max(self.after)
        {
            *self = Follower::default();
            return None;
        }
        self.copy.epoch = page.epoch;
        for row in page.rows {
            self.after = row.number;
            self.copy.set(&row.key, row.entity);
        }
        if page.more {
            return None;
        }
        self.after = page.epoch.number;
        Some(&self.copy)
    }
}
