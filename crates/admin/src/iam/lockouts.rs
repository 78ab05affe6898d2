//! `plinth lockout`: the addresses for which wrong signatures have locked an access key.

use super::{answers, requests};
use crate::columns;
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::Error;
use plinth_protocol::iam::key_activity::ClearLockout;
use plinth_protocol::meta::IamCommand;
use plinth_transport::source_of;

/// Lists the locks that hold now.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::LockoutList>, Error> {
    let (directory, now_ms, mut items) = (operator.client.directory_now().await?, operator.cluster_ms(), Vec::new());
    for account in directory.accounts() {
        for key in account.activity.iter().map(|entry| &entry.row) {
            items.extend(key.sources.iter().filter(|source| source.is_locked(now_ms)).map(|lock| answers::Lockout {
                access_key: key.id.clone(),
                account: account.name.to_string(),
                source: lock.source.clone(),
                until: Time(lock.until_ms),
            }));
        }
    }
    let text = columns::many(&["access_key", "account", "source", "until"], &items);
    Ok(Report::done(answers::LockoutList { items }, text))
}

/// Ends the locks of an access key.
pub(crate) async fn clear(
    operator: &Operator,
    request: &requests::ClearLockout,
) -> Result<Report<answers::LockoutChange>, Error> {
    let (key, source) = (request.key.clone(), request.source.map(|address| source_of(address).to_string()));
    let text = format!("{key} is unlocked for {}", source.as_deref().unwrap_or("all addresses"));
    operator.change(IamCommand::ClearLockout(ClearLockout { key: key.clone(), source: source.clone() }).into()).await?;
    Ok(Report::done(answers::LockoutChange { access_key: key, source }, text))
}
