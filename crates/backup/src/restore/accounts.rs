//! Restores accounts with their identities, policies and access keys.
//!
//! The keys that sign sessions stay the target's own, so no session of the source works in another cluster.

use super::check::LOST_NAMES_MAX;
use super::prepared::{AccountPlan, BucketPlan, Restore, Rights};
use super::request::Scope;
use super::source::as_loss;
use super::target_cluster::{ask, unexpected};
use crate::restore_error::{RestoreError, Result, damaged, failed};
use plinth_client::Client;
use plinth_iam::directory::Directory;
use plinth_iam::secret::WrappingKey;
use plinth_protocol::access::KEY_MS_MAX;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::secrets::split_version;
use plinth_protocol::iam::*;
use plinth_protocol::iam::{BucketAccess, breach_of_profile};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::{BucketId, FailureKind, GROUP_SYSTEM};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::{Mutex, MutexGuard};

type Place = (String, EntityKind, String);
type Entities = BTreeMap<Place, Entity>;

/// The keys of the entities that a directory has or has had.
#[derive(Default)]
struct Seen {
    /// Each with the number of its last change.
    places: BTreeMap<Place, u64>,
    /// The number of the last change that was read.
    last: u64,
}

/// The entities that have changed in the target since the restore began. Each is a newer decision, or is restored already.
pub(super) struct Newer(Mutex<Seen>);

impl Newer {
    pub(super) fn since(number: u64) -> Newer {
        Newer(Mutex::new(Seen { places: BTreeMap::new(), last: number }))
    }

    async fn read_on(&self, target: &Client) -> Result<MutexGuard<'_, Seen>> {
        let mut seen = self.0.lock().await;
        let mut next = Some(seen.last);
        while let Some(after) = next {
            let page = ask(target, GROUP_SYSTEM, Query::Directory(after)).await?;
            next = handle_page(&mut Entities::new(), &mut seen, page)?;
        }
        Ok(seen)
    }

    /// Returns the edits of an account that undo no such change.
    pub(super) async fn spare(&self, target: &Client, account: &str, mut edits: Vec<Edit>) -> Result<Vec<Edit>> {
        let seen = self.read_on(target).await?;
        edits.retain(|edit| {
            let key = edit.key(account);
            !seen.places.contains_key(&(key.account, key.kind, key.name))
        });
        Ok(edits)
    }
}

/// Adds a page of the directory; returns where the next one begins.
fn handle_page(all: &mut Entities, seen: &mut Seen, reply: Reply) -> Result<Option<u64>> {
    let Reply::Directory(page) = reply else { return Err(unexpected()) };
    let next = page.rows.last().map(|last| last.number).filter(|_| page.more);
    for DirectoryRow { number, key, entity } in page.rows {
        let key = (key.account, key.kind, key.name);
        seen.places.insert(key.clone(), number);
        seen.last = number;
        match entity {
            Some(entity) => all.insert(key, entity),
            None => all.remove(&key),
        };
    }
    Ok(next)
}

/// Returns whether an entity is written with its account. Those of buckets come with their buckets.
fn is_identity(kind: EntityKind) -> bool {
    !kind.is_of_sharing()
        && !matches!(kind, EntityKind::Account | EntityKind::Bucket | EntityKind::SessionKey | EntityKind::KeyActivity)
}

fn of_account<'a>(all: &'a Entities, name: &'a str) -> impl Iterator<Item = (EntityKey, &'a Entity)> {
    let own =
        all.range((name.to_owned(), EntityKind::Account, String::new())..).take_while(move |(key, _)| key.0 == name);
    own.filter(|(key, _)| is_identity(key.1)).map(move |(_, entity)| (entity.key(name), entity))
}

/// Returns the limits of an account while it is being restored. It may have had more than its own limits allow.
fn lifted(limits: &AccountLimits) -> AccountLimits {
    AccountLimits { buckets: None, directory_bytes: Some(DIRECTORY_BYTES_MAX), ..limits.clone() }
}

impl AccountPlan {
    /// Leaves out what an earlier run has written into a new cluster. Any difference there is a newer decision.
    fn leave_written(&mut self, living: &Entities, seen: &Seen) {
        let place = (self.name.clone(), EntityKind::Account, String::new());
        // The root account exists before the restore, with another time.
        self.is_written =
            matches!(living.get(&place), Some(Entity::Account(now)) if now.created_ms == self.row.created_ms);
        self.entities.retain(|entity| {
            let key = entity.key(&self.name);
            !self.is_written || !seen.places.contains_key(&(key.account, key.kind, key.name))
        });
    }

    /// Returns the row with which the account is opened. It lifts no suspension, and takes no revocation of sessions back.
    fn first_row(&self, now: Option<&AccountRow>) -> AccountRow {
        if self.row.state == AccountState::Closed {
            return self.row.clone();
        }
        let is_suspended = now.is_some_and(|now| now.state == AccountState::Suspended);
        AccountRow {
            state: if is_suspended { AccountState::Suspended } else { self.row.state },
            limits: lifted(&self.row.limits),
            revoke_before_ms: self.row.revoke_before_ms.max(now.and_then(|now| now.revoke_before_ms)),
            ..self.row.clone()
        }
    }

    /// Returns the row with the backup's value in each lifted limit that nobody has set since.
    fn last_row(&self, now: &AccountRow) -> AccountRow {
        let lifted = lifted(&now.limits);
        let mut row = now.clone();
        if row.limits.buckets == lifted.buckets {
            row.limits.buckets = self.row.limits.buckets;
        }
        if row.limits.directory_bytes == lifted.directory_bytes {
            row.limits.directory_bytes = self.row.limits.directory_bytes;
        }
        row
    }
}

impl Restore {
    /// Plans the accounts; returns who may use each bucket of the backup.
    pub(super) async fn plan_accounts(&mut self) -> Result<BTreeMap<BucketId, Rights>> {
        let (mut old, mut living, mut next) = (Entities::new(), Entities::new(), Some(0));
        while let Some(after) = next {
            next = handle_page(&mut old, &mut Seen::default(), self.source.rows.ask(&Query::Directory(after))?)?;
        }
        let mut seen = Seen::default();
        next = Some(0);
        while let Some(after) = next {
            next =
                handle_page(&mut living, &mut seen, ask(&self.target, GROUP_SYSTEM, Query::Directory(after)).await?)?;
        }
        // The notes must not name an identity that stays as it is.
        let directory = self.started().directory;
        old.retain(|place, _| !is_identity(place.1) || seen.places.get(place) <= Some(&directory));
        if !self.forecast.resumes && self.target.map().has(Feature::GuardedRestores) {
            self.record.directory = Some(directory);
        }
        let (scope, mut accesses) = (self.request.scope.clone(), BTreeMap::<_, Rights>::new());
        for ((name, ..), entity) in &old {
            match (entity, &scope) {
                (Entity::Bucket(access), _) => accesses.entry(access.bucket).or_default().access = Some(access.clone()),
                (Entity::Label(label), _) => accesses.entry(label.bucket).or_default().label = Some(label.clone()),
                // Only then is the receiver the same account. A living cluster may have ended the share since.
                (Entity::Share(share), Scope::Cluster { .. }) => {
                    accesses.entry(share.bucket).or_default().shares.push(share.clone())
                }
                (Entity::Account(row), Scope::Cluster { .. }) => self.plan_account(name, row, &old, &living).await?,
                (Entity::Account(row), Scope::Account(wanted))
                    if wanted == name && row.state != AccountState::Closed =>
                {
                    self.plan_account(name, row, &old, &living).await?;
                }
                _ => {}
            }
        }
        if self.forecast.resumes && matches!(scope, Scope::Cluster { .. }) {
            self.accounts.iter_mut().for_each(|plan| plan.leave_written(&living, &seen));
        }
        self.forecast.accounts = self.accounts.len() as u64;
        match scope {
            Scope::Account(name) if self.accounts.is_empty() => Err(self.absent(format!("account {name}"))),
            _ => Ok(accesses),
        }
    }

    /// Blocks the public access to a bucket if the target's profile would refuse the bucket otherwise.
    pub(super) fn within_profile(&mut self, bucket: &str, mut rights: Rights) -> Rights {
        let map = self.target.map();
        let now_ms = self.target.now().millis();
        if let Some(access) = &mut rights.access
            && breach_of_profile(map.security(), &Entity::Bucket(access.clone()), now_ms).is_some()
        {
            access.public_access = BucketAccess::private(access.bucket).public_access;
            self.forecast.notes.push(format!("{bucket} blocks all public access, as this cluster's profile demands"));
        }
        rights
    }

    async fn plan_account(&mut self, name: &str, row: &AccountRow, old: &Entities, living: &Entities) -> Result<()> {
        let mut plan = AccountPlan {
            name: name.into(),
            row: row.clone(),
            entities: Vec::new(),
            newer: Vec::new(),
            is_written: false,
        };
        let is_alone = matches!(self.request.scope, Scope::Account(_));
        match living.get(&(name.into(), EntityKind::Account, String::new())) {
            Some(Entity::Account(AccountRow { state: AccountState::Closed, .. })) if is_alone => {
                let text = format!("the account {name} was deleted, and its name is not used again");
                return Err(failed(FailureKind::Conflict, format!("{text}: restore its buckets with --owner")));
            }
            Some(Entity::Account(AccountRow { state: AccountState::Closed, .. })) => return Ok(()),
            Some(Entity::Account(now)) if is_alone => {
                if now.state == AccountState::Suspended {
                    self.forecast
                        .notes
                        .push(format!("the account {name} stays suspended: plinth account resume {name}"));
                }
                self.forecast.over = (!self.forecast.resumes).then(|| name.into());
                self.note_revocations(name, old, living);
            }
            _ => {}
        }
        for (key, entity) in of_account(old, name).filter(|_| row.state != AccountState::Closed) {
            let (mut entity, place) = (entity.clone(), (key.account, key.kind, key.name));
            match (&mut entity, living.get(&place)) {
                (Entity::User(user), Some(Entity::User(now))) => {
                    user.disabled |= now.disabled;
                    user.revoke_before_ms = user.revoke_before_ms.max(now.revoke_before_ms);
                }
                (Entity::Role(role), Some(Entity::Role(now))) => {
                    role.revoke_before_ms = role.revoke_before_ms.max(now.revoke_before_ms);
                }
                (Entity::Key(key), now) => {
                    key.inactive |= matches!(now, Some(Entity::Key(now)) if now.inactive);
                    // Its idle time goes on from its last use, which only gateways report.
                    if let Some(Entity::KeyActivity(seen)) = old.get(&(place.0, EntityKind::KeyActivity, place.2)) {
                        key.activated_ms = key.activated_ms.max(seen.used_ms);
                    }
                    if let Err(reason) = as_loss(self.secrets_kek(&key.wrapped_secret).await)? {
                        self.forecast.lost += 1;
                        self.forecast.lost_names.push(format!("the access key {}: {reason}", key.id));
                        self.forecast.lost_names.truncate(LOST_NAMES_MAX);
                        continue;
                    }
                }
                _ => {}
            }
            plan.entities.push(entity);
        }
        if is_alone && !self.request.keeps_new && self.request.confirm.as_deref() == Some(name) {
            let had: BTreeSet<_> = of_account(old, name).map(|(key, _)| (key.kind, key.name)).collect();
            let has = of_account(living, name).map(|(key, _)| (key.kind, key.name));
            plan.newer = has.filter(|key| !had.contains(key)).map(Edit::Remove).collect();
        }
        self.accounts.push(plan);
        Ok(())
    }

    /// Names the keys and users of an existing account that worked at the restored time, and don't now.
    fn note_revocations(&mut self, name: &str, old: &Entities, living: &Entities) {
        let mut deleted = Vec::new();
        let mut inactive = Vec::new();
        let mut disabled = Vec::new();
        for (place, entity) in of_account(old, name).filter(|_| !self.forecast.resumes) {
            match (entity, living.get(&(place.account, place.kind, place.name))) {
                (Entity::Key(key), None) if !key.inactive => deleted.push(&*key.id),
                (Entity::Key(key), Some(Entity::Key(now))) if !key.inactive && now.inactive => inactive.push(&*key.id),
                (Entity::User(user), Some(Entity::User(now))) if !user.disabled && now.disabled => {
                    disabled.push(&*user.label.name);
                }
                _ => {}
            }
        }
        let fates = [
            (deleted, "access keys were deleted or revoked since, and WORK AGAIN"),
            (inactive, "access keys stay inactive"),
            (disabled, "users stay disabled until plinth user enable"),
        ];
        for (ids, fate) in fates {
            let named = ids[..ids.len().min(LOST_NAMES_MAX)].join(", ");
            self.forecast.notes.extend((!ids.is_empty()).then(|| format!("{} {fate}: {named}", ids.len())));
        }
    }

    /// Names the existing entities that are not rolled back. It is called before the first edit, while all changes are those of others.
    pub(super) async fn note_spared(&self, newer: &Newer) -> Result<()> {
        if matches!(self.request.scope, Scope::Cluster { .. }) {
            return Ok(());
        }
        for (account, kind, name) in newer.read_on(&self.target).await?.places.keys() {
            let is_it = |plan: &&BucketPlan| plan.living.as_ref().is_some_and(|it| it.bucket.0.to_string() == *name);
            let bucket = self.buckets.iter().filter(|plan| self.configures(plan)).find(is_it);
            let is_restored = self.accounts.iter().any(|plan| plan.name == *account);
            self.progress.note_spared(match (kind, bucket) {
                (EntityKind::Bucket, Some(plan)) => format!("the policy, ACL and public access of {}", plan.name),
                (EntityKind::Account, _) if is_restored => format!("the state and the limits of {account}"),
                _ if is_restored && is_identity(*kind) => format!("{kind:?} {}", name.escape_debug()),
                _ => continue,
            });
        }
        Ok(())
    }

    /// Returns the key of the source that opens a secret.
    async fn secrets_kek(&self, wrapped: &[u8]) -> Result<WrappingKey> {
        let kek = self.source.kek(KekScope::Secrets, split_version(wrapped).0).await?;
        let key = WrappingKey::new(kek.version, kek.key.expose());
        key.rewrap(&key, wrapped).map_err(damaged)?;
        Ok(key)
    }

    /// Commits those of some edits that undo nothing newer.
    pub(super) async fn edit(&self, account: &str, edits: Vec<Edit>, newer: &Newer) -> Result<()> {
        let edits = newer.spare(&self.target, account, edits).await?;
        self.target.change_directory(account, |_| Ok::<_, RestoreError>((edits.clone(), ()))).await
    }

    /// Replaces the row of an account by one that is made from the present one.
    async fn change_row(&self, name: &str, change: impl Fn(Option<&AccountRow>) -> Option<AccountRow>) -> Result<()> {
        let decide = |directory: &Directory| {
            let now = directory.account(name).map(|account| &account.row);
            let row = change(now).filter(|row| Some(row) != now);
            Result::Ok((Vec::from_iter(row.map(|row| Edit::Put(Entity::Account(row)))), ()))
        };
        self.target.change_directory(name, decide).await
    }

    /// Writes an account with all its identities.
    pub(super) async fn open_account(&self, plan: &AccountPlan, newer: &Newer) -> Result<()> {
        let row = vec![Edit::Put(Entity::Account(plan.row.clone()))];
        if !plan.is_written && !newer.spare(&self.target, &plan.name, row).await?.is_empty() {
            self.change_row(&plan.name, |now| Some(plan.first_row(now))).await?;
        }
        let mut edits = Vec::new();
        for mut entity in plan.entities.clone() {
            for secret in entity.secrets_mut() {
                let (old, new) = (self.secrets_kek(secret).await?, self.target.wrapping_key(None, None).await?);
                secret.0 = new.rewrap(&old, secret).map_err(damaged)?;
            }
            // The target's profile would refuse the whole account for one key that lasts too long.
            let now_ms = self.target.now().millis();
            if breach_of_profile(self.target.map().security(), &entity, now_ms).is_some()
                && let Entity::Key(key) = &mut entity
            {
                key.expires_ms = Some(now_ms + KEY_MS_MAX);
            }
            edits.push(Edit::Put(entity));
        }
        for batch in [in_batches(plan.newer.clone()), in_batches(edits)].concat() {
            self.edit(&plan.name, batch, newer).await?;
        }
        Ok(())
    }

    /// Gives an account the limits that were lifted for the restore.
    pub(super) async fn finish_account(&self, plan: &AccountPlan) -> Result<()> {
        let is_open = |now: &&AccountRow| now.state != AccountState::Closed;
        self.change_row(&plan.name, |now| now.filter(is_open).map(|now| plan.last_row(now))).await
    }
}
