//! The AWS IAM API as a pure function: it takes the IAM directory and a call, and returns edits and a response.
//! docs/iam.md describes the API.
//!
//! A call is checked against its row in the table of actions, its resource is looked up, and the caller is authorised.
//! Only then does a handler run, and only a handler reveals whether an entity exists.

mod access_keys;
mod action_table;
mod call;
mod error;
mod identities;
mod named;
mod params;
mod permissions;
mod policies;
mod providers;
mod sharing;
mod simulation;
mod summary;
mod tags;
mod value;

pub use access_keys::{KEY_LIFETIME_DAYS, KEYS_PER_IDENTITY_MAX};
pub use action_table::{OPERATIONS, Operation};
pub use call::{Caller, Inputs};
pub use error::{ApiError, ApiResult};
pub use params::{PARAMETERS_MAX, Params, TAGS_MAX};
pub use policies::POLICY_VERSIONS_MAX;
pub use value::Value;

use crate::directory::Directory;
use action_table::Run;
use call::Call;
use plinth_protocol::iam::Edit;

/// The version of the API, as the parameter `Version` names it.
pub const VERSION: &str = "2010-05-08";

/// Finds an action by the name that a call gives, such as `CreateUser`.
pub fn operation(name: &str) -> ApiResult<&'static Operation> {
    match OPERATIONS.iter().find(|operation| operation.name() == name) {
        Some(operation) => Ok(operation),
        None if name.is_empty() => Err(ApiError::new(400, "MissingAction", "The request is missing an action.")),
        None => Err(ApiError::invalid_action(name)),
    }
}

/// Decides a call. Returns the edits of the caller's account that carry it out, and what to answer once they are
/// committed. A call that changes nothing has no edits.
pub fn handle(
    directory: &Directory,
    caller: Caller<'_>,
    params: &Params,
    inputs: &Inputs<'_>,
) -> ApiResult<(Vec<Edit>, Value)> {
    let operation = operation(params.action())?;
    params.choice("Version", &[VERSION])?;
    params.check_known(&operation.parameters())?;
    let call = Call::authorised(directory, caller, (operation.action, operation.on), params, inputs)?;
    match operation.run {
        Run::Read(read) => Ok((Vec::new(), read(&call)?)),
        Run::Change(change) => Ok((change(&call)?, Value::Absent)),
        Run::Make(make) => make(&call),
    }
}
