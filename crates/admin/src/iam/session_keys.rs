//! `plinth session-key`: manages the keys that sign session tokens.

use super::answers;
use super::calls::{change, not_found};
use crate::columns;
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::directory::Directory;
use plinth_iam::session::{self, draw_session_key, signing_key};
use plinth_protocol::iam::SessionKeyRow;
use plinth_protocol::iam::{ACCOUNT_NONE, Edit, EntityKind};

/// Lists the keys that sign and verify sessions.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::SessionKeyList>, Error> {
    let list = |directory: &Directory| {
        let item = |key: &SessionKeyRow| {
            let state = if signing_key(directory) == Some(key) { "SIGNS" } else { "VERIFIES" };
            answers::SessionKey { id: key.id.clone(), state, created: Time(key.created_ms) }
        };
        Ok((Vec::new(), Vec::from_iter(directory.session_keys().iter().map(|entry| item(&entry.row)))))
    };
    let items = change(operator, ACCOUNT_NONE, list).await?;
    let text = columns::many(&["id", "state", "created"], &items);
    Ok(Report::done(answers::SessionKeyList { items }, text))
}

/// Creates the key that signs from now on.
pub(crate) async fn rotate(operator: &Operator) -> Result<Report<answers::SessionKeyChange>, Error> {
    let wrapping_key = crate::keys::secrets::wrapping_key(operator).await?;
    let decide = |directory: &Directory| {
        let key = draw_session_key(&wrapping_key, operator.cluster_ms());
        let key = key.map_err(|_| Error::new(ErrorCode::NotWrapped, "the new key can't be wrapped"))?;
        let report = changed(&key.id, "signs new sessions; existing sessions stay valid");
        let full = || Error::new(ErrorCode::Refused, "there are too many session keys; revoke one, or wait a day");
        Ok((session::rotate(directory, key).ok_or_else(full)?, report))
    };
    change(operator, ACCOUNT_NONE, decide).await
}

/// Removes a key, which ends the sessions that it has signed.
pub(crate) async fn revoke(operator: &Operator, id: &str) -> Result<Report<answers::SessionKeyChange>, Error> {
    let decide = |directory: &Directory| {
        directory.session_keys().get(id).ok_or_else(|| not_found("session key", id))?;
        let report = changed(id, "is revoked; gateways refuse its sessions within seconds");
        Ok((vec![Edit::Remove((EntityKind::SessionKey, id.into()))], report))
    };
    change(operator, ACCOUNT_NONE, decide).await
}

fn changed(id: &str, text: &str) -> Report<answers::SessionKeyChange> {
    Report::done(answers::SessionKeyChange { id: id.into() }, format!("{id} {text}"))
}
