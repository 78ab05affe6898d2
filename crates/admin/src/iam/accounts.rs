//! `plinth account`. The IAM API has no actions for accounts: only operators change them.

use super::answers;
use super::calls::{change, find_account, invalid, not_found, read};
use crate::columns;
use crate::iam::requests::AccountSettings;
use plinth_diagnostics::answer::Time;

use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::directory::{Account, Table, account_id};
use plinth_protocol::iam::*;
use plinth_protocol::meta::BucketsQuery;

/// Longest name of a new account, in bytes.
const ACCOUNT_NAME_BYTES_MAX: usize = 64;

/// Lists all accounts.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::AccountList>, Error> {
    let items: Vec<_> = read(operator).await?.accounts().map(describe).collect();
    let text = columns::many(&["name", "id", "state", "users", "roles", "keys", "description"], &items);
    Ok(Report::done(answers::AccountList { items }, text))
}

/// Shows an account, be it deleted.
pub(crate) async fn show(operator: &Operator, name: &str) -> Result<Report<answers::Account>, Error> {
    let shown = read(operator).await?.account(name).map(describe);
    Ok(columns::one(shown.ok_or_else(|| not_found("account", name))?))
}

/// Changes the settings of an account.
pub(crate) async fn configure(
    operator: &Operator,
    settings: &AccountSettings,
) -> Result<Report<answers::Account>, Error> {
    update(operator, &settings.name, |row| set(row, settings)).await
}

/// Ends the sessions of an account.
pub(crate) async fn revoke_sessions(operator: &Operator, name: &str) -> Result<Report<answers::Account>, Error> {
    update(operator, name, |row| end_sessions(operator, row)).await
}

/// Ends all sessions that an account has now.
pub(super) fn end_sessions(operator: &Operator, row: &mut AccountRow) {
    // Gateways date sessions by their wall clocks. A time that is ahead of those would also end the sessions to come.
    let now_ms =
        operator.cluster_ms().min(operator.client.voters_wall_ms().max(Some(operator.now_ms)).unwrap_or(u64::MAX));
    row.revoke_before_ms = Some(row.revoke_before_ms.unwrap_or(0).max(now_ms).saturating_add(1));
}

fn describe(account: &Account) -> answers::Account {
    let AccountRow { limits, .. } = &account.row;
    let state = match account.row.state {
        AccountState::Active => "ACTIVE",
        AccountState::Suspended => "SUSPENDED",
        AccountState::Closed => "DELETED",
    };
    let directory_bytes = if &*account.name == ACCOUNT_ROOT { ROOT_DIRECTORY_BYTES } else { ACCOUNT_DIRECTORY_BYTES };
    answers::Account {
        name: account.name.to_string(),
        id: account.id.to_string(),
        state,
        description: account.row.description.clone(),
        created: Time(account.row.created_ms),
        users: account.users.len(),
        roles: account.roles.len(),
        policies: account.policies.len(),
        keys: account.keys.len(),
        key_lifetime_days: limits.key_lifetime_days.unwrap_or(plinth_iam::api::KEY_LIFETIME_DAYS),
        key_idle_days: limits.key_idle_days.unwrap_or(plinth_iam::keys::KEY_IDLE_DAYS),
        directory_bytes_max: limits.directory_bytes.unwrap_or(directory_bytes),
        sessions_revoked: account.row.revoke_before_ms.map(Time),
    }
}

fn set(row: &mut AccountRow, settings: &AccountSettings) {
    row.description = settings.description.clone().or(row.description.take());
    let limits = &mut row.limits;
    limits.key_lifetime_days = settings.key_lifetime_days.or(limits.key_lifetime_days);
    limits.key_idle_days = settings.key_idle_days.or(limits.key_idle_days);
    limits.directory_bytes = settings.directory_mib.map(|mib| mib << 20).or(limits.directory_bytes);
}

pub(crate) fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    if !(1..=ACCOUNT_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(invalid(format!("an account's name has 1 to {ACCOUNT_NAME_BYTES_MAX} letters, digits and ._-@")));
    }
    Ok(())
}

/// Creates an account.
pub(crate) async fn create(operator: &Operator, settings: &AccountSettings) -> Result<Report<answers::Account>, Error> {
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
    .await?;
    show(operator, &settings.name).await
}

async fn update(
    operator: &Operator,
    name: &str,
    edit: impl Fn(&mut AccountRow),
) -> Result<Report<answers::Account>, Error> {
    change(operator, name, |directory| {
        let mut row = find_account(directory, name)?.row.clone();
        edit(&mut row);
        Ok((vec![Edit::Put(Entity::Account(row))], ()))
    })
    .await?;
    show(operator, name).await
}

/// Suspends an account, or ends that.
pub(crate) async fn set_state(
    operator: &Operator,
    name: &str,
    state: AccountState,
) -> Result<Report<answers::Account>, Error> {
    update(operator, name, |row| row.state = state).await
}

/// Deletes an account. A large one takes several changes. It is suspended from the first, and the command can be
/// repeated.
pub(crate) async fn delete(operator: &Operator, name: &str, confirm: &str) -> Result<Report<answers::Account>, Error> {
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
    show(operator, name).await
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
