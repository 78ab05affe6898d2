//! Stores the IAM directory (accounts, identities, keys and policies) in the system group.
//!
//! An entity is stored under the number of its latest change, so that all changes since an epoch are one range of rows.
//! A stamp under the entity's key holds that number. A removal leaves a row without an entity; the latest
//! [`REMOVALS_KEPT_MAX`] of these are kept.
//!
//! The state machine knows no IAM rules. The sender decides a change on its copy of the directory, and the change is
//! refused if the account has changed since. The state machine checks only constraints that span accounts or protect
//! the cluster: sizes, the uniqueness of access key ids, and the owners of buckets.

pub(crate) mod key_activity;
pub(crate) mod secrets;

use super::StateError;
use super::store::{Family, KeyRange, View};
use crate::machine::apply::{Apply, Decided, count_down, count_up, decided, refusal, refuse};
use crate::machine::paging::{Taken, each_row, read};
use crate::store::row_keys;
use crate::store::rows::{self, DirectoryHeader, DirectoryStamp, KeyOwner, ShardRow};
use plinth_protocol::BucketId;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::*;
use plinth_protocol::meta::{AccessKeyRow, CreateBucket, LIST_ENTRIES_MAX, Outcome, RefusalKind, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::{BucketLabel, Publication, Share};
use plinth_protocol::wire::Wire;

/// Most removals that are remembered. A copy of the directory that has missed more is loaded anew.
pub(crate) const REMOVALS_KEPT_MAX: u64 = 4096;
/// Removals that are forgotten in one step.
const REMOVALS_FORGOTTEN_AT_ONCE: usize = 512;
/// What an entity counts with beyond its encoding: its keys here and its indexes in a gateway.
const ENTITY_OVERHEAD_BYTES: u64 = 256;
/// How long an account waits for the next try of an operator whose change was stale. Without that, whoever changes an
/// account without pause could keep it from being suspended.
const RESERVED_MS: u64 = 3000;

/// Returns what an entity counts with. What revokes access counts nothing, so that a full budget never prevents it.
fn weight(entity: Option<&Entity>) -> u64 {
    let counted = match entity.cloned() {
        None => return 0,
        Some(Entity::User(row)) => Entity::User(UserRow { disabled: false, revoke_before_ms: None, ..row }),
        Some(Entity::Role(row)) => Entity::Role(RoleRow { revoke_before_ms: None, ..row }),
        Some(Entity::Key(row)) => Entity::Key(KeyRow { inactive: false, activated_ms: None, ..row }),
        Some(Entity::Share(row)) => Entity::Share(Share { ended_ms: None, ..row }),
        Some(other) => other,
    };
    counted.to_wire().len() as u64 + ENTITY_OVERHEAD_BYTES
}

fn entity_key(account: &str, kind: EntityKind, name: &str) -> EntityKey {
    EntityKey { account: account.to_owned(), kind, name: name.to_owned() }
}

impl<V: View> Apply<'_, V> {
    /// Returns an entity as the entry's changes so far leave it.
    pub(crate) fn entity(&self, key: &EntityKey) -> Result<Option<Entity>, StateError> {
        let Some(stamp) = self.entity_stamp(key)? else { return Ok(None) };
        let row: Option<DirectoryRow> = self.read(Family::Registry, &row_keys::directory_row(stamp.number))?;
        Ok(row.and_then(|row| row.entity))
    }

    fn entity_stamp(&self, key: &EntityKey) -> Result<Option<DirectoryStamp>, StateError> {
        self.read(Family::Registry, &row_keys::directory_stamp(key))
    }

    /// Returns the number of an account's latest change that senders must have seen, and the weight of its entities.
    fn account_stamp(&self, account: &str) -> Result<DirectoryStamp, StateError> {
        Ok(self.read(Family::Registry, &row_keys::directory_account(account))?.unwrap_or_default())
    }

    fn directory_header(&self) -> Result<DirectoryHeader, StateError> {
        Ok(self.read(Family::Registry, &row_keys::directory_header())?.unwrap_or_default())
    }

    pub(crate) fn account(&self, name: &str) -> Result<Option<AccountRow>, StateError> {
        match self.entity(&entity_key(name, EntityKind::Account, ""))? {
            Some(Entity::Account(row)) => Ok(Some(row)),
            _ => Ok(None),
        }
    }

    /// Stores an entity or, with none, removes it. Changes that were decided before stay valid: see [`Apply::edit_entity`].
    pub(crate) fn write_entity(&mut self, key: EntityKey, entity: Option<Entity>) -> Result<(), StateError> {
        let before = self.entity_stamp(&key)?;
        if before.is_none() && entity.is_none() {
            return Ok(());
        }
        self.follow_sharing(&key, entity.as_ref());
        let mut header = self.directory_header()?;
        let mut account = self.account_stamp(&key.account)?;
        count_up(&mut header.number, 1);
        let stamp = DirectoryStamp { number: header.number, bytes: weight(entity.as_ref()), reserved_until_ms: None };
        for total in [&mut header.bytes, &mut account.bytes] {
            count_down(total, before.as_ref().map_or(0, |before| before.bytes));
            count_up(total, stamp.bytes);
        }
        if let Some(before) = before {
            self.batch.delete(Family::Registry, row_keys::directory_row(before.number));
        }
        if entity.is_some() {
            self.put(Family::Registry, row_keys::directory_stamp(&key), &stamp);
        } else {
            self.batch.delete(Family::Registry, row_keys::directory_stamp(&key));
            self.remember_removal(&mut header, &stamp)?;
        }
        self.put(Family::Registry, row_keys::directory_account(&key.account), &account);
        self.put(Family::Registry, row_keys::directory_header(), &header);
        let row = DirectoryRow { number: stamp.number, key, entity };
        self.put(Family::Registry, row_keys::directory_row(stamp.number), &row);
        Ok(())
    }

    fn remember_removal(&mut self, header: &mut DirectoryHeader, stamp: &DirectoryStamp) -> Result<(), StateError> {
        if header.removals >= REMOVALS_KEPT_MAX {
            let mut range = KeyRange::of_prefix(&[row_keys::registry::DIRECTORY_REMOVAL]);
            range.start = row_keys::directory_removal(header.horizon);
            for (place, row) in self.scan(Family::Registry, &range, REMOVALS_FORGOTTEN_AT_ONCE)? {
                header.horizon = rows::decode::<DirectoryStamp>(Family::Registry, &row)?.number;
                count_down(&mut header.removals, 1);
                self.batch.delete(Family::Registry, place);
                self.batch.delete(Family::Registry, row_keys::directory_row(header.horizon));
            }
        }
        count_up(&mut header.removals, 1);
        self.put(Family::Registry, row_keys::directory_removal(stamp.number), stamp);
        Ok(())
    }

    /// As [`Apply::write_entity`], and makes every change of the account stale that was decided before.
    pub(crate) fn edit_entity(&mut self, key: EntityKey, entity: Option<Entity>) -> Result<(), StateError> {
        if key.kind == EntityKind::Key {
            self.index_key(&key, entity.is_some())?;
        }
        let account = key.account.clone();
        self.write_entity(key, entity)?;
        let stamp = DirectoryStamp { number: self.directory_header()?.number, ..self.account_stamp(&account)? };
        self.put(Family::Registry, row_keys::directory_account(&account), &stamp);
        Ok(())
    }

    fn index_key(&mut self, key: &EntityKey, stays: bool) -> Result<(), StateError> {
        if self.entity_stamp(key)?.is_some() {
            // Gateways of older versions would miss the change: for them the key ends.
            self.batch.delete(Family::Registry, row_keys::access_key(&key.name));
            self.batch.delete(Family::Registry, row_keys::key_owner(&key.name));
        }
        if !stays {
            return self.write_entity(EntityKey { kind: EntityKind::KeyActivity, ..key.clone() }, None);
        }
        self.put(Family::Registry, row_keys::key_owner(&key.name), &KeyOwner { account: key.account.clone() });
        Ok(())
    }

    /// Returns the account that has an access key.
    pub(crate) fn key_owner(&self, id: &str) -> Result<Option<String>, StateError> {
        Ok(self.read::<KeyOwner>(Family::Registry, &row_keys::key_owner(id))?.map(|owner| owner.account))
    }

    pub(crate) fn change_directory(&mut self, change: &DirectoryChange) -> Result<Outcome, StateError> {
        let DirectoryChange { account, edits, .. } = change;
        if let Err(error) = change.check() {
            return Ok(refuse(RefusalKind::Invalid, error.to_string()));
        }
        if !self.take_turn(change)? {
            return Ok(refuse(RefusalKind::StaleEpoch, "the account has changed meanwhile"));
        }
        match self.account(account)? {
            Some(row) if row.state == AccountState::Closed => return Ok(closed(account)),
            None if account != ACCOUNT_NONE && !change.sets_account() => {
                return Ok(refuse(RefusalKind::NoSuchAccount, format!("there is no account {account}")));
            }
            _ => {}
        }
        let (mut before, mut after) = (0, 0);
        for edit in edits {
            decided!(self.check_edit(account, edit));
            // The account's own row is where a full budget is raised.
            if !matches!(edit, Edit::Put(Entity::Account(_))) {
                count_up(&mut before, self.entity_stamp(&edit.key(account))?.map_or(0, |stamp| stamp.bytes));
                count_up(&mut after, weight(edit.entity()));
            }
        }
        decided!(self.check_budget(account, after.saturating_sub(before)));
        for edit in edits {
            self.edit_entity(edit.key(account), edit.entity().cloned())?;
        }
        Ok(Outcome::Done)
    }

    /// Returns whether a change was decided on the account as it is, and no operator waits for it.
    fn take_turn(&mut self, change: &DirectoryChange) -> Result<bool, StateError> {
        let stamp = self.account_stamp(&change.account)?;
        let now_ms = self.date_ms();
        let is_current = change.seen.history == history_of(&self.shard.record)
            && (stamp.number..=self.directory_header()?.number).contains(&change.seen.number);
        if !change.has_priority {
            return Ok(is_current && stamp.reserved_until_ms.is_none_or(|until_ms| until_ms <= now_ms));
        }
        let reserved_until_ms = (!is_current).then(|| now_ms.saturating_add(RESERVED_MS));
        if reserved_until_ms != stamp.reserved_until_ms {
            self.put(
                Family::Registry,
                row_keys::directory_account(&change.account),
                &DirectoryStamp { reserved_until_ms, ..stamp },
            );
        }
        Ok(is_current)
    }

    fn check_edit(&self, account: &str, edit: &Edit) -> Decided<()> {
        Ok(match edit.entity() {
            Some(Entity::Key(key)) if self.key_owner(&key.id)?.is_some_and(|owner| owner != account) => {
                Err(refusal(RefusalKind::AlreadyExists, "the access key id is taken"))
            }
            Some(Entity::Bucket(access)) if !self.owns_bucket(account, access.bucket)? => {
                Err(refusal(RefusalKind::NoSuchBucket, "the account has no such bucket"))
            }
            Some(Entity::Account(row)) if row.state == AccountState::Closed && self.has_buckets(account, 1)? => {
                Err(refusal(RefusalKind::BucketNotEmpty, format!("the account {account} still has buckets")))
            }
            Some(
                entity @ (Entity::Label(BucketLabel { bucket, .. })
                | Entity::Share(Share { bucket, .. })
                | Entity::Publication(Publication { bucket, .. })),
            ) => self.check_sharing(account, *bucket, entity)?,
            Some(entity) => self.check_secrets_of(account, entity)?,
            None => Ok(()),
        })
    }

    fn check_budget(&self, account: &str, growth: u64) -> Decided<()> {
        let is_full = |used: u64, max: u64| growth > 0 && used.saturating_add(growth) > max;
        let full = |whose: &str, max: u64| {
            let text = format!("the identities and policies of the {whose} may take {max} bytes at most");
            Ok(Err(refusal(RefusalKind::LimitExceeded, text)))
        };
        let default = if account == ACCOUNT_ROOT { ROOT_DIRECTORY_BYTES } else { ACCOUNT_DIRECTORY_BYTES };
        let max = self.account(account)?.and_then(|row| row.limits.directory_bytes).unwrap_or(default);
        if is_full(self.account_stamp(account)?.bytes, max) {
            return full("account", max);
        }
        if account != ACCOUNT_NONE && is_full(self.directory_header()?.bytes, DIRECTORY_BYTES_MAX) {
            return full("cluster", DIRECTORY_BYTES_MAX);
        }
        Ok(Ok(()))
    }

    fn owns_bucket(&self, account: &str, bucket: BucketId) -> Result<bool, StateError> {
        Ok(self.bucket_with_id(bucket)?.is_some_and(|row| row.owner == account))
    }

    /// Returns whether an account has at least `count` buckets.
    pub(crate) fn has_buckets(&self, account: &str, count: u64) -> Result<bool, StateError> {
        let mut found = 0;
        self.each(Family::Registry, &KeyRange::of_prefix(&row_keys::bucket_of_account(account, "")), |_, _| {
            found += 1;
            Ok(found < count)
        })?;
        Ok(found >= count)
    }

    /// Checks a new bucket against its account, and stores who may use it.
    pub(crate) fn admit_bucket(&mut self, create: &CreateBucket) -> Decided<()> {
        let account = self.account(&create.owner)?;
        let is_closed = account.as_ref().map(|account| account.state == AccountState::Closed);
        if is_closed.unwrap_or(create.access.is_some()) {
            return Ok(Err(refusal(RefusalKind::NoSuchAccount, format!("there is no account {}", create.owner))));
        }
        let buckets_max = account.and_then(|account| account.limits.buckets);
        if let Err(refusal) = self.check_deleted_keks(&create.owner, buckets_max)? {
            return Ok(Err(refusal));
        }
        if let Some(max) = buckets_max
            && self.has_buckets(&create.owner, max)?
        {
            return Ok(Err(refusal(RefusalKind::TooManyBuckets, format!("the account may have {max} buckets"))));
        }
        let Some(access) = &create.access else { return Ok(Ok(())) };
        let entity = Entity::Bucket(BucketAccess { bucket: create.bucket, ..access.clone() });
        let admitted = self.check_budget(&create.owner, weight(Some(&entity)))?;
        if admitted.is_ok() {
            // No change can have been decided on a bucket that is new.
            self.write_entity(entity.key(&create.owner), Some(entity))?;
        }
        Ok(admitted)
    }

    pub(crate) fn drop_bucket_access(&mut self, row: &BucketRow) -> Result<(), StateError> {
        self.end_sharing(row)?;
        self.write_entity(entity_key(&row.owner, EntityKind::Bucket, &row.bucket.0.to_string()), None)
    }

    /// Begins the directory with the root account and the access keys that operators have made so far.
    pub(crate) fn found_directory(&mut self, keys_end_ms: Option<u64>) -> Result<(), StateError> {
        self.adopt_account(ACCOUNT_ROOT)?;
        let range = KeyRange::of_prefix(&[row_keys::registry::ACCESS_KEY]);
        for (_, row) in self.scan(Family::Registry, &range, usize::MAX)? {
            self.adopt_key(&rows::decode(Family::Registry, &row)?, keys_end_ms)?;
        }
        Ok(())
    }

    fn adopt_account(&mut self, name: &str) -> Result<(), StateError> {
        if name == ACCOUNT_NONE || self.account(name)?.is_some() {
            return Ok(());
        }
        let account = Entity::Account(AccountRow::new(self.date_ms()));
        self.edit_entity(account.key(name), Some(account))
    }

    fn adopt_key(&mut self, key: &AccessKeyRow, expires_ms: Option<u64>) -> Result<(), StateError> {
        self.adopt_account(&key.account)?;
        let entity = Entity::Key(KeyRow {
            id: key.id.clone(),
            wrapped_secret: key.wrapped_secret.clone(),
            subject: Subject::Root,
            created_ms: self.calendar().date_ms(key.created),
            description: key.description.clone(),
            inactive: false,
            expires_ms,
            // Nobody has recorded its use so far.
            activated_ms: Some(self.date_ms()),
        });
        self.edit_entity(entity.key(&key.account), Some(entity))
    }

    /// Creates a key of an account itself, which gateways of older versions know too, and the account if it is new.
    pub(crate) fn create_access_key(&mut self, key: &AccessKeyRow) -> Result<Outcome, StateError> {
        let place = row_keys::access_key(&key.id);
        if self.get(Family::Registry, &place)?.is_some() || self.key_owner(&key.id)?.is_some() {
            return Ok(refuse(RefusalKind::AlreadyExists, "the access key id is taken"));
        }
        if self.account(&key.account)?.is_some_and(|row| row.state == AccountState::Closed) {
            return Ok(closed(&key.account));
        }
        decided!(self.check_new_secrets(std::slice::from_ref(&key.wrapped_secret)));
        let key = AccessKeyRow { created: self.now, ..key.clone() };
        if self.has_feature(Feature::Iam)? {
            self.adopt_key(&key, None)?;
        }
        self.put(Family::Registry, place, &key);
        Ok(Outcome::Done)
    }

    pub(crate) fn revoke_access_key(&mut self, id: &str) -> Result<Outcome, StateError> {
        let place = row_keys::access_key(id);
        match self.key_owner(id)? {
            Some(account) => self.edit_entity(entity_key(&account, EntityKind::Key, id), None)?,
            None if self.get(Family::Registry, &place)?.is_some() => self.batch.delete(Family::Registry, place),
            None => return Ok(refuse(RefusalKind::NoSuchAccessKey, "there is no such access key")),
        }
        Ok(Outcome::Done)
    }
}

fn closed(account: &str) -> Outcome {
    refuse(RefusalKind::NoSuchAccount, format!("the account {account} was deleted; its name is not used again"))
}

fn history_of(shard: &ShardRow) -> u64 {
    shard.indexes_skipped.unwrap_or(0)
}

/// Returns a number that every recovery of the directory changes.
pub(crate) fn history<V: View>(view: &V) -> Result<u64, StateError> {
    let shard: Option<ShardRow> = read(view, Family::State, row_keys::SHARD)?;
    Ok(shard.as_ref().map_or(0, history_of))
}

/// Returns a page of what has changed after a number.
pub(crate) fn changes<V: View>(view: &V, after: u64) -> Result<DirectoryPage, StateError> {
    let header: DirectoryHeader = read(view, Family::Registry, &row_keys::directory_header())?.unwrap_or_default();
    let epoch = DirectoryEpoch { history: history(view)?, number: header.number };
    let mut page = DirectoryPage { epoch, horizon: header.horizon, rows: Vec::new(), more: false };
    if after < header.number {
        let mut range = KeyRange::of_prefix(&[row_keys::registry::DIRECTORY_ROW]);
        range.start = row_keys::directory_row(after + 1);
        page.more = each_row(view, Family::Registry, &range, LIST_ENTRIES_MAX, |_, row| {
            page.rows.push(rows::decode(Family::Registry, row)?);
            Ok(Taken::Line)
        })?;
    }
    Ok(page)
}

/// Answers a gateway that knows no directory. It learns only of keys that may do everything in an active account.
pub(crate) fn access_key<V: View>(view: &V, id: &str) -> Result<Reply, StateError> {
    let absent = Reply::Absent(RefusalKind::NoSuchAccessKey);
    let Some(key) = read::<V, AccessKeyRow>(view, Family::Registry, &row_keys::access_key(id))? else {
        return Ok(absent);
    };
    let place = row_keys::directory_stamp(&entity_key(&key.account, EntityKind::Account, ""));
    let account = match read::<V, DirectoryStamp>(view, Family::Registry, &place)? {
        Some(stamp) => read::<V, DirectoryRow>(view, Family::Registry, &row_keys::directory_row(stamp.number))?,
        None => None,
    };
    Ok(match account.and_then(|row| row.entity) {
        Some(Entity::Account(account)) if account.state != AccountState::Active => absent,
        _ => Reply::AccessKey(key),
    })
}
