//! `plinth session-key` and `plinth lockout`: manage the keys that sign sessions, and access keys that are locked out.

use crate::operator::client::{Operator, refused};
use crate::operator::command::{LockoutCommand, SessionKeyCommand};
use crate::operator::report::{Report, table};
use plinth_iam::directory::Directory;
use plinth_iam::secret::WrappingKey;
use plinth_iam::session::{draw_session_key, rotate, signing_key};
use plinth_node::admin::error::{Error, ErrorCode};
use plinth_node::admin::wording::time_text;
use plinth_protocol::Failure;
use plinth_protocol::iam::key_activity::ClearLockout;
use plinth_protocol::iam::{ACCOUNT_NONE, Edit, EntityKind};
use plinth_protocol::meta::{IamCommand, Refusal};
use plinth_transport::source_of;
use serde_json::json;

/// The error of a change of the directory.
pub(super) struct ChangeError(pub(super) Error);

impl From<Failure> for ChangeError {
    fn from(failure: Failure) -> Self {
        ChangeError(failure.into())
    }
}

impl From<Refusal> for ChangeError {
    fn from(refusal: Refusal) -> Self {
        ChangeError(refused(&refusal))
    }
}

/// Carries out a command about the keys that sign sessions.
pub async fn session_key(operator: &Operator, command: &SessionKeyCommand) -> Result<Report, Error> {
    operator.look_confirmed().await?;
    let wrapping_key = match command {
        SessionKeyCommand::Rotate => Some(super::secrets::wrapping_key(operator).await?),
        _ => None,
    };
    let decide =
        |directory: &Directory| decide(operator, directory, command, wrapping_key.as_ref()).map_err(ChangeError);
    operator.client.change_directory(ACCOUNT_NONE, decide).await.map_err(|error| error.0)
}

fn decide(
    operator: &Operator,
    directory: &Directory,
    command: &SessionKeyCommand,
    wrapping_key: Option<&WrappingKey>,
) -> Result<(Vec<Edit>, Report), Error> {
    let done = |id: &str, text: &str| Report::done("SessionKeyChange", json!({"id": id}), format!("{id} {text}"));
    match command {
        SessionKeyCommand::List => {
            let (mut items, mut rows) = (Vec::new(), Vec::new());
            for key in directory.session_keys().iter().map(|entry| &entry.row) {
                let state = if signing_key(directory) == Some(key) { "SIGNS" } else { "VERIFIES" };
                items.push(json!({"id": key.id, "state": state, "created": time_text(key.created_ms)}));
                rows.push(vec![key.id.clone(), state.to_owned(), time_text(key.created_ms)]);
            }
            Ok((Vec::new(), Report::done("SessionKeyList", json!(items), table(&["ID", "STATE", "CREATED"], &rows))))
        }
        SessionKeyCommand::Rotate => {
            let key = wrapping_key.and_then(|key| draw_session_key(key, operator.cluster_ms()).ok());
            let key = key.ok_or_else(|| Error::new(ErrorCode::NotWrapped, "the new key can't be wrapped"))?;
            let report = done(&key.id, "signs new sessions; existing sessions go on working");
            let full = || Error::new(ErrorCode::Refused, "there are too many session keys; revoke one, or wait a day");
            Ok((rotate(directory, key).ok_or_else(full)?, report))
        }
        SessionKeyCommand::Revoke { id } if directory.session_keys().get(id).is_none() => {
            Err(Error::new(ErrorCode::NotFound, format!("there is no session key {id}")))
        }
        SessionKeyCommand::Revoke { id } => {
            let report = done(id, "is revoked; gateways refuse its sessions within seconds");
            Ok((vec![Edit::Remove((EntityKind::SessionKey, id.clone()))], report))
        }
    }
}

/// Carries out a command about locked access keys.
pub async fn lockout(operator: &Operator, command: &LockoutCommand) -> Result<Report, Error> {
    operator.look_confirmed().await?;
    let LockoutCommand::Clear { key, source } = command else {
        return Ok(locks(&*operator.client.directory_now().await?, operator.cluster_ms()));
    };
    let source = source.map(|address| source_of(address).to_string());
    let text = format!("{key} is unlocked for {}", source.as_deref().unwrap_or("all addresses"));
    let report = Report::done("LockoutChange", json!({"access_key": key, "source": source}), text);
    operator.change(IamCommand::ClearLockout(ClearLockout { key: key.clone(), source }).into()).await?;
    Ok(report)
}

fn locks(directory: &Directory, now_ms: u64) -> Report {
    let (mut items, mut rows) = (Vec::new(), Vec::new());
    for account in directory.accounts() {
        for key in account.activity.iter().map(|entry| &entry.row) {
            for lock in key.sources.iter().filter(|source| source.is_locked(now_ms)) {
                let (account, until) = (account.name.to_string(), time_text(lock.until_ms));
                items.push(json!({"access_key": key.id, "account": account, "source": lock.source, "until": until}));
                rows.push(vec![key.id.clone(), account, lock.source.clone(), until]);
            }
        }
    }
    Report::done("LockoutList", json!(items), table(&["ACCESS KEY", "ACCOUNT", "SOURCE", "UNTIL"], &rows))
}
