//! Reads the IAM directory for operators' commands, and changes it by the rules of the IAM API.

use crate::cluster::feature::missing;
use crate::operator::Operator;
use crate::operator::refused;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::api::{self, ApiError, Caller, Inputs, Params, Value};
use plinth_iam::directory::{Account, Directory};
use plinth_iam::secret::WrappingKey;
use plinth_protocol::Failure;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::{AccountState, Edit};
use plinth_protocol::meta::Refusal;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The error of a change of the directory.
struct ChangeError(Error);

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

pub(crate) fn not_found(what: &str, name: &str) -> Error {
    Error::new(ErrorCode::NotFound, format!("there is no {what} {name}"))
}

pub(crate) fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::Invalid, text)
}

pub(crate) fn find_account<'a>(directory: &'a Directory, name: &str) -> Result<&'a Account, Error> {
    let account = directory.account(name).filter(|account| account.row.state != AccountState::Closed);
    account.ok_or_else(|| not_found("account", name))
}

/// Returns the newest directory.
pub(crate) async fn read(operator: &Operator) -> Result<Arc<Directory>, Error> {
    let directory = Some(operator.client.directory_now().await?).filter(|directory| directory.is_adopted());
    directory.ok_or_else(|| missing(Feature::Iam))
}

/// Commits the edits that `decide` makes on the newest directory.
pub(crate) async fn change<T>(
    operator: &Operator,
    account: &str,
    decide: impl Fn(&Directory) -> Result<(Vec<Edit>, T), Error>,
) -> Result<T, Error> {
    let changed = operator.client.change_directory(account, |directory| decide(directory).map_err(ChangeError));
    changed.await.map_err(|ChangeError(error)| error)
}

/// Decides calls one after the other. Returns their edits as one change, and the last answer.
pub(super) fn decide(
    operator: &Operator,
    directory: &Directory,
    account: &str,
    calls: &[Params],
    wrapping_key: Option<&WrappingKey>,
) -> Result<(Vec<Edit>, Value), Error> {
    let (mut directory, mut all, mut answer) = (directory.clone(), BTreeMap::new(), Value::Absent);
    for params in calls {
        let inputs =
            Inputs { now_ms: operator.cluster_ms(), random: plinth_iam::secret::draw(), wrapping_key, region: "" };
        let edits;
        (edits, answer) = api::handle(&directory, Caller::Operator { account }, params, &inputs)
            .map_err(|error| api_error(account, error))?;
        for edit in &edits {
            let key = edit.key(account);
            all.insert((key.kind, key.name), edit.clone());
        }
        directory.edit(account, edits);
    }
    Ok((all.into_values().collect(), answer))
}

/// Carries out the calls that `plan` makes for the account's newest state, all or none.
pub(super) async fn perform(
    operator: &Operator,
    account: &str,
    plan: impl Fn(&Account) -> Result<Vec<Params>, Error>,
) -> Result<Value, Error> {
    change(operator, account, |directory| {
        decide(operator, directory, account, &plan(find_account(directory, account)?)?, None)
    })
    .await
}

fn api_error(account: &str, error: ApiError) -> Error {
    let code = match error.status {
        403 => ErrorCode::Denied,
        404 => ErrorCode::NotFound,
        409 => ErrorCode::Conflict,
        _ => ErrorCode::Invalid,
    };
    error
        .failure
        .map_or(Error::new(code, format!("account {account}: {}", error.message)), |failure| Error::from(*failure))
}
