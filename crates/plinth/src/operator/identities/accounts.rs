//! `plinth account`. The IAM API has no actions for accounts: only operators change them.

use super::calls::{change, find_account, invalid, not_found, read};
use super::command::{AccountCommand, AccountName, AccountSettings};
use super::fields::{self, Fields};
use crate::operator::client::Operator;
use crate::operator::report::Report;
use plinth_iam::directory::{Account, Table, account_id};
use plinth_node::admin::error::{Error, ErrorCode};
use plinth_node::admin::wording::time_text;
use plinth_protocol::iam::*;
use plinth_protocol::meta::BucketsQuery;
use serde_json::json;

/// Longest name of a new account, in bytes.
const ACCOUNT_NAME_BYTES_MAX: usize = 64;

pub(super) async fn run(operator: &Operator, command: &AccountCommand) -> Result<Report, Error> {
    let (name, changed) = match command {
        AccountCommand::List => {
            let columns = ["name", "id", "state", "users", "roles", "keys", "description"];
            return Ok(fields::many("AccountList", &columns, read(operator).await?.accounts().map(describe)));
        }
        AccountCommand::Show(AccountName { name }) => (name, Ok(())),
        AccountCommand::Create(settings) => (&settings.name, create(operator, settings).await),
        AccountCommand::Set(settings) => {
            (&settings.name, update(operator, &settings.name, |row| set(row, settings)).await)
        }
        AccountCommand::Suspend(AccountName { name }) => {
            (name, set_state(operator, name, AccountState::Suspended).await)
        }
        AccountCommand::Resume(AccountName { name }) => (name, set_state(operator, name, AccountState::Active).await),
        AccountCommand::RevokeSessions(AccountName { name }) => {
            (name, update(operator, name, |row| end_sessions(operator, row)).await)
        }
        AccountCommand::Delete { name, confirm } => (name, delete(operator, name, confirm).await),
    };
    changed?;
    let shown = read(operator).await?.account(name).map(describe);
    Ok(fields::one("Account", shown.ok_or_else(|| not_found("account", name))?))
}

/// Ends all sessions that an account has now.
pub(super) fn end_sessions(operator: &Operator, row: &mut AccountRow) {
    row.revoke_before_ms = Some(row.revoke_before_ms.unwrap_or(0).max(operator.cluster_ms()).saturating_add(1));
}

fn describe(account: &Account) -> Fields {
    let AccountRow { limits, .. } = &account.row;
    let state = match account.row.state {
        AccountState::Active => "ACTIVE",
        AccountState::Suspended => "SUSPENDED",
        AccountState::Closed => "DELETED",
    };
    let directory_bytes = if &*account.name == ACCOUNT_ROOT { ROOT_DIRECTORY_BYTES } else { ACCOUNT_DIRECTORY_BYTES };
    vec![
        ("name", json!(*account.name)),
        ("id", json!(*account.id)),
        ("state", json!(state)),
        ("description", json!(account.row.description)),
        ("created", json!(time_text(account.row.created_ms))),
        ("users", json!(account.users.len())),
        ("roles", json!(account.roles.len())),
        ("policies", json!(account.policies.len())),
        ("keys", json!(account.keys.len())),
        ("key_lifetime_days", json!(limits.key_lifetime_days.unwrap_or(plinth_iam::api::KEY_LIFETIME_DAYS))),
        ("key_idle_days", json!(limits.key_idle_days.unwrap_or(plinth_iam::keys::KEY_IDLE_DAYS))),
        ("directory_bytes_max", json!(limits.directory_bytes.unwrap_or(directory_bytes))),
        ("sessions_revoked", json!(account.row.revoke_before_ms.map(time_text))),
    ]
}

fn set(row: &mut AccountRow, settings: &AccountSettings) {
    row.description = settings.description.clone().or(row.description.take());
    let limits = &mut row.limits;
    limits.key_lifetime_days = settings.key_lifetime_days.or(limits.key_lifetime_days);
    limits.key_idle_days = settings.key_idle_days.or(limits.key_idle_days);
    limits.directory_bytes = settings.directory_mib.map(|mib| mib << 20).or(limits.directory_bytes);
}

pub(super) fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    if !(1..=ACCOUNT_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(invalid(format!("an account's name has 1 to {ACCOUNT_NAME_BYTES_MAX} letters, digits and ._-@")));
    }
    Ok(())
}

async fn create(operator: &Operator, settings: &AccountSettings) -> Result<(), Error> {
    check_name(&settings.name)?;
    change(operator, &settings.name, |directory| {
        if let Some(Account { name, id, .. }) = directory.account_by_id(&account_id(&settings.name)) {
            let text = format!("the account {name} with the id {id} exists or has existed; choose another name");
            return Err(Error::new(ErrorCode::Conflict, text));
        }
        let mut row = AccountRow::new(operator.cluster_ms());
        set(&mut row, settings);
        Ok((vec![Edit::Put(Entity::Account(row))], ()))
    })
    .await
}

async fn update(operator: &Operator, name: &str, edit: impl Fn(&mut AccountRow)) -> Result<(), Error> {
    change(operator, name, |directory| {
        let mut row = find_account(directory, name)?.row.clone();
        edit(&mut row);
        Ok((vec![Edit::Put(Entity::Account(row))], ()))
    })
    .await
}

async fn set_state(operator: &Operator, name: &str, state: AccountState) -> Result<(), Error> {
    update(operator, name, |row| row.state = state).await
}

/// A large account takes several changes. It is suspended from the first, and the command can be repeated.
async fn delete(operator: &Operator, name: &str, confirm: &str) -> Result<(), Error> {
    if confirm != name {
        return Err(invalid(format!("--confirm must repeat {name}. Nothing was changed")));
    }
    if name == ACCOUNT_ROOT {
        return Err(invalid("the account root cannot be deleted"));
    }
    let query = BucketsQuery { prefix: String::new(), after: None, limit: 1, account: Some(name.to_owned()) };
    if let Some(bucket) = operator.client.buckets(query).await?.buckets.first() {
        let text = format!("the account {name} still has buckets, such as {}. Nothing was changed", bucket.name);
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    while change(operator, name, |directory| find_account(directory, name).map(deletion_step)).await?
        != AccountState::Closed
    {}
    Ok(())
}

fn deletion_step(account: &Account) -> (Vec<Edit>, AccountState) {
    fn all<T: Clone>(table: &Table<T>, entity: fn(T) -> Entity) -> impl Iterator<Item = Entity> {
        table.iter().map(move |entry| entity(entry.row.clone()))
    }
    // What has permissions goes before what limits them.
    let mut removals = all(&account.keys, Entity::Key)
        .chain(all(&account.service_accounts, Entity::ServiceAccount))
        .chain(all(&account.users, Entity::User))
        .chain(all(&account.roles, Entity::Role))
        .chain(all(&account.groups, Entity::Group))
        .chain(all(&account.policies, Entity::Policy))
        .chain(all(&account.providers, Entity::Provider))
        .map(|entity| entity.key(&account.name))
        .map(|key| Edit::Remove((key.kind, key.name)));
    let mut edits: Vec<_> = removals.by_ref().take(EDITS_MAX - 1).collect();
    let state = if removals.next().is_some() { AccountState::Suspended } else { AccountState::Closed };
    let limits = if state == AccountState::Closed { AccountLimits::default() } else { account.row.limits.clone() };
    edits.push(Edit::Put(Entity::Account(AccountRow { state, limits, ..account.row.clone() })));
    (edits, state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_account_is_suspended_until_its_last_entity_is_gone() {
        let mut directory = plinth_iam::Directory::default();
        let labels = (0..2 * EDITS_MAX).map(|index| Label { name: format!("User{index}"), ..Label::default() });
        let users = labels.map(|label| Entity::User(UserRow { label, ..UserRow::default() }));
        directory.edit("a", users.chain([Entity::Account(AccountRow::new(0))]).map(Edit::Put).collect());
        for expected in [AccountState::Suspended, AccountState::Suspended, AccountState::Closed] {
            let (edits, state) = deletion_step(directory.account("a").unwrap());
            assert!(edits.len() <= EDITS_MAX && state == expected);
            directory.edit("a", edits);
        }
        assert!(directory.account("a").unwrap().users.is_empty());
    }
}
