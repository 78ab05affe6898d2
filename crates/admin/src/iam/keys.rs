//! `plinth key`: manages S3 access keys. Root keys can be created, listed and revoked at every feature level.

use super::accounts::{check_name, end_sessions};
use super::answers;
use super::calls::{change, decide, find_account, not_found, perform, read};
use crate::columns;
use crate::iam::requests::CreateKey;
use crate::iam::requests::ImportKey;
use plinth_diagnostics::answer::Time;

use super::key_file;
use crate::keys::secrets::wrapping_key;
use crate::operator::{Operator, deadline, unexpected};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::api::{Params, Value};
use plinth_iam::directory::{Account, Directory};
use plinth_iam::keys::key_state;
use plinth_iam::secret::draw_access_key;
use plinth_protocol::iam::{AccountRow, Edit, Entity, KeyRow, Subject};
use plinth_protocol::meta::{AccessKeyRow, Command, IamCommand, Query, Reply};
use plinth_protocol::{GROUP_SYSTEM, HybridTime};
use std::time::Duration;

/// An imported secret of fewer bytes was probably chosen by a person.
const STRONG_SECRET_BYTES_MIN: usize = 20;

/// Creates an access key.
pub(crate) async fn create(operator: &Operator, new: &CreateKey) -> Result<Report<answers::AccessKey>, Error> {
    match new {
        CreateKey { user: None, service_account: None, expires_in: None, .. } => create_root_key(operator, new).await,
        _ => create_by_api(operator, new).await,
    }
}

/// Revokes an access key.
pub(crate) async fn revoke(operator: &Operator, id: &str) -> Result<Report<answers::AccessKeyChange>, Error> {
    operator.change(Command::Iam(IamCommand::RevokeAccessKey(id.into()))).await?;
    let text = format!("{id} is revoked; gateways refuse it within seconds");
    Ok(Report::done(answers::AccessKeyChange::Revoked { access_key: id.into(), revoked: true }, text))
}

fn created(account: &str, id: &str, secret: &str, expires: Option<Time>) -> Report<answers::AccessKey> {
    let mut text = format!("Access key  {id}\nSecret key  {secret}   (shown once)\n");
    text.extend(expires.as_ref().map(|time| format!("Expires     {time}\n")));
    let [access_key, secret_key, account] = [id, secret, account].map(String::from);
    Report::done(answers::AccessKey { access_key, secret_key, account, account_created: None, expires }, text)
}

fn created_by_api(account: &str, answer: &Value) -> Report<answers::AccessKey> {
    let key = answer.get("AccessKey");
    let text = |name| key.get(name).text().expect("a new key has an id and a secret");
    let expires = if let Value::Time(at) = key.get("ExpirationDate") { Some(Time(*at)) } else { None };
    created(account, text("AccessKeyId"), text("SecretAccessKey"), expires)
}

/// Creates a key that gateways of older versions know too, and its account if that is new.
async fn create_root_key(operator: &Operator, new: &CreateKey) -> Result<Report<answers::AccessKey>, Error> {
    let is_new = all_keys(operator).await?.account(&new.account).is_none();
    // Older versions took any name.
    if is_new {
        check_name(&new.account)?;
        confirm_new_account(operator, new)?;
    }
    let fresh = draw_access_key();
    let wrapped = wrapping_key(operator).await?.wrap(&fresh.secret);
    let row = AccessKeyRow {
        id: fresh.id.clone(),
        wrapped_secret: wrapped.map_err(|error| Error::new(ErrorCode::NotWrapped, error.to_string()))?.into(),
        account: new.account.clone(),
        created: HybridTime::from_millis(operator.cluster_ms()),
        description: new.description.clone(),
    };
    operator.change(Command::Iam(IamCommand::CreateAccessKey(row))).await?;
    let mut report = created(&new.account, &fresh.id, &fresh.secret, None);
    report.answer.account_created = Some(is_new);
    if is_new {
        report.text += &format!("Created the account {}, without a quota. This is its root key.\n", new.account);
    }
    Ok(report)
}

/// Asks a person at a terminal: the name may be a typing error. Scripts and the console are not asked.
fn confirm_new_account(operator: &Operator, new: &CreateKey) -> Result<(), Error> {
    let question = format!("There is no account {}. Create it, with a root key that never expires?", new.account);
    if new.yes || operator.observer.confirm(&question) { Ok(()) } else { Err(not_found("account", &new.account)) }
}

async fn create_by_api(operator: &Operator, new: &CreateKey) -> Result<Report<answers::AccessKey>, Error> {
    let wrapping_key = wrapping_key(operator).await?;
    let params = Params::new("CreateAccessKey")
        .with_some("UserName", new.user.as_ref())
        .with_some("ServiceAccountName", new.service_account.as_ref())
        .with_some("Description", new.description.as_ref())
        .with_some("DurationSeconds", new.expires_in.map(|time| time.as_secs().to_string()));
    let (account, calls) = (&new.account, [params]);
    let answer = change(operator, account, |directory| {
        let advice = |error: Error| {
            Error::new(error.code, format!("there is no account {account}: plinth account create {account}"))
        };
        find_account(directory, account)
            .map_err(|error| if directory.account(account).is_none() { advice(error) } else { error })?;
        decide(operator, directory, account, &calls, Some(&wrapping_key))
    });
    Ok(created_by_api(account, &answer.await?))
}

/// Imports a key that clients have already. The IAM API has no such call: ids are unique in the cluster, so a tenant
/// could take another's.
pub(crate) async fn import(operator: &Operator, new: &ImportKey) -> Result<Report<answers::AccessKeyChange>, Error> {
    let (id, secret) = key_file::read(new.file.as_deref())?;
    let wrapping_key = wrapping_key(operator).await?;
    let wrapped = wrapping_key.wrap(&secret).map_err(|error| Error::new(ErrorCode::NotWrapped, error.to_string()))?;
    let create = Params::new("CreateAccessKey")
        .with_some("UserName", new.holder.user.as_ref())
        .with_some("ServiceAccountName", new.holder.service_account.as_ref())
        .with_some("Description", new.description.as_ref())
        .with_some("DurationSeconds", new.expires_in.map(|time| time.as_secs().to_string()));
    let imported = change(operator, &new.account, |directory| {
        let account = find_account(directory, &new.account)?;
        if let Some((owner, _)) = directory.key(&id) {
            let text = format!("the account {} has an access key {id} already", owner.name);
            return Err(Error::new(ErrorCode::Conflict, text));
        }
        // A session of GetSessionToken names its key by the id alone. One of a revoked key would work again, with the
        // rights of the new holder, unless that holder's sessions end now.
        let revoke = user_of(account, new).map(|name| Params::new("RevokeUserSessions").with("UserName", name));
        let calls: Vec<_> = [create.clone()].into_iter().chain(revoke).collect();
        let (mut edits, _) = decide(operator, directory, &new.account, &calls, Some(&wrapping_key))?;
        for edit in &mut edits {
            if let Edit::Put(Entity::Key(key)) = edit {
                (key.id, key.wrapped_secret) = (id.clone(), wrapped.clone().into());
            }
        }
        if new.holder.root {
            let mut row = account.row.clone();
            end_sessions(operator, &mut row);
            edits.push(Edit::Put(Entity::Account(row)));
        }
        Ok((edits, ()))
    });
    imported.await?;
    let directory = read(operator).await?;
    let (account, key) = find(&directory, &id)?;
    let mut report = columns::one(answers::AccessKeyChange::Changed(describe(account, key, operator.cluster_ms())));
    if secret.len() < STRONG_SECRET_BYTES_MIN {
        report.text +=
            "The secret is short: whoever sees one signed request can try to guess it. Rotate this key soon.\n";
    }
    Ok(report)
}

/// Returns the user who holds the key, or whose service account does.
fn user_of<'a>(account: &'a Account, new: &'a ImportKey) -> Option<&'a String> {
    let Some(name) = &new.holder.service_account else { return new.holder.user.as_ref() };
    Some(&account.users.by_id(&account.service_accounts.get(name)?.row.parent)?.row.label.name)
}

fn find<'a>(directory: &'a Directory, id: &str) -> Result<(&'a Account, &'a KeyRow), Error> {
    directory.key(id).ok_or_else(|| not_found("access key", id))
}

/// Returns the kind of a key's holder, the parameter that names such a one, and its name. The root has none.
fn holder<'a>(account: &'a Account, key: &'a KeyRow) -> Option<(&'static str, &'static str, &'a String)> {
    Some(match &key.subject {
        Subject::Root => return None,
        Subject::User(id) => ("user", "UserName", account.users.by_id(id).map_or(id, |user| &user.row.label.name)),
        Subject::ServiceAccount(id) => {
            let name = account.service_accounts.by_id(id).map_or(id, |own| &own.row.label.name);
            ("service-account", "ServiceAccountName", name)
        }
        Subject::Role(id) => ("role", "RoleName", id),
    })
}

fn for_holder(action: &str, account: &Account, key: &KeyRow) -> Params {
    holder(account, key)
        .into_iter()
        .fold(Params::new(action), |params, (_, parameter, name)| params.with(parameter, name))
}

/// Creates a second key for a key's holder.
pub(crate) async fn rotate(
    operator: &Operator,
    id: &str,
    grace: Option<Duration>,
) -> Result<Report<answers::AccessKey>, Error> {
    let wrapping_key = wrapping_key(operator).await?;
    let name = find(&*read(operator).await?, id)?.0.name.clone();
    let answer = change(operator, &name, |directory| {
        let ((account, old), now_ms) = (find(directory, id)?, operator.cluster_ms());
        let call = |action| for_holder(action, account, old);
        // The key that the last rotation has left to expire makes room.
        let expired =
            account.keys_of(&old.subject).filter(|key| key.id != id && key.expires_ms.is_some_and(|at| at <= now_ms));
        let mut calls: Vec<_> = expired.map(|key| call("DeleteAccessKey").with("AccessKeyId", &key.id)).collect();
        // No limit of the account ends a root key, so one that expires passes its lifetime on.
        let lifetime_ms =
            old.expires_ms.filter(|_| old.subject == Subject::Root).map(|at| at.saturating_sub(old.created_ms));
        let description = old.description.as_ref().filter(|it| *it != plinth_protocol::iam::FIRST_KEY_DESCRIPTION);
        let create = call("CreateAccessKey").with_some("Description", description);
        calls.push(create.with_some("DurationSeconds", lifetime_ms.map(|ms| ms.div_ceil(1000).to_string())));
        let (mut edits, answer) = decide(operator, directory, &name, &calls, Some(&wrapping_key))?;
        if let Some(grace) = grace {
            let end_ms = now_ms.saturating_add(grace.as_secs().saturating_mul(1000));
            let expires_ms = Some(old.expires_ms.map_or(end_ms, |at| at.min(end_ms)));
            edits.push(Edit::Put(Entity::Key(KeyRow { expires_ms, ..old.clone() })));
        }
        Ok((edits, answer))
    });
    Ok(created_by_api(&name, &answer.await?))
}

/// Makes a key `Active` or `Inactive`.
pub(crate) async fn set_status(
    operator: &Operator,
    id: &str,
    status: &str,
) -> Result<Report<answers::AccessKeyChange>, Error> {
    let before = read(operator).await?;
    let (account, key) = find(&before, id)?;
    let plan = |account: &Account| {
        Ok(vec![for_holder("UpdateAccessKey", account, key).with("AccessKeyId", id).with("Status", status)])
    };
    perform(operator, &account.name, plan).await?;
    let after = read(operator).await?;
    let (account, key) = find(&after, id)?;
    Ok(columns::one(answers::AccessKeyChange::Changed(describe(account, key, operator.cluster_ms()))))
}

/// Returns the directory or, below feature level 5, the keys as it will adopt them.
async fn all_keys(operator: &Operator) -> Result<Directory, Error> {
    let mut directory = Directory::clone(&*operator.client.directory_now().await?);
    if directory.is_adopted() {
        return Ok(directory);
    }
    let keys = match operator.client.query(GROUP_SYSTEM, Query::AccessKeys, deadline()).await? {
        Reply::AccessKeys(list) => list.keys,
        other => return Err(unexpected(&other)),
    };
    for AccessKeyRow { id, wrapped_secret, account, created, description } in keys {
        let (subject, created_ms) = (Subject::Root, created.millis());
        let key = KeyRow {
            id,
            wrapped_secret,
            subject,
            created_ms,
            description,
            inactive: false,
            expires_ms: None,
            activated_ms: None,
        };
        directory
            .edit(&account, vec![Edit::Put(Entity::Account(AccountRow::new(created_ms))), Edit::Put(Entity::Key(key))]);
    }
    Ok(directory)
}

/// Lists the keys of all accounts, or of one.
pub(crate) async fn list(operator: &Operator, only: Option<&str>) -> Result<Report<answers::AccessKeyList>, Error> {
    let (directory, now_ms) = (all_keys(operator).await?, operator.cluster_ms());
    let accounts = match only {
        Some(name) => vec![find_account(&directory, name)?],
        None => directory.accounts().collect(),
    };
    let keys = accounts.iter().flat_map(|account| account.keys.iter().map(|key| describe(account, &key.row, now_ms)));
    let items: Vec<_> = keys.collect();
    let names = ["access_key", "account", "holder", "state", "created", "expires", "last_used", "description"];
    let text = columns::many(&names, &items);
    Ok(Report::done(answers::AccessKeyList { items }, text))
}

fn describe(account: &Account, key: &KeyRow, now_ms: u64) -> answers::KeyItem {
    let used_ms = account.activity.get(&key.id).and_then(|activity| activity.row.used_ms);
    answers::KeyItem {
        access_key: key.id.clone(),
        account: account.name.to_string(),
        holder: holder(account, key).map_or("root".into(), |(kind, _, name)| format!("{kind}/{name}")),
        state: key_state(account, key, now_ms).name(),
        created: Time(key.created_ms),
        expires: key.expires_ms.map(Time),
        last_used: used_ms.map(Time),
        description: key.description.clone(),
    }
}
