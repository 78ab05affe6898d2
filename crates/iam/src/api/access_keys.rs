//! IAM API handlers for the access keys of users, of service accounts and of the account itself.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use plinth_protocol::iam::{Edit, Entity, EntityKind, KeyRow, Subject};
use plinth_protocol::{Failure, FailureKind, Hidden};

use super::call::{Call, Caller, Made};
use super::error::{ApiError, ApiResult};
use super::named::Named;
use super::value::Value;
use crate::keys::{KeyState, key_state};
use crate::secret::SecretError;

/// Most keys of a user or a service account, in whichever state: the one in use, and its successor.
pub const KEYS_PER_IDENTITY_MAX: usize = 2;
/// Days for which such a key is valid, unless the account's limits say otherwise.
pub const KEY_LIFETIME_DAYS: u32 = 90;
const DAY_SECONDS: u64 = 86_400;
/// The longest `DurationSeconds` of a key whose lifetime nothing else limits.
const DURATION_SECONDS_MAX: u64 = 36_500 * DAY_SECONDS;

fn subject(call: &Call<'_>) -> Subject {
    match call.entity() {
        Some(Named::ServiceAccount(own)) => Subject::ServiceAccount(own.label.id.clone()),
        Some(user) => Subject::User(user.label().id.clone()),
        None => Subject::Root,
    }
}

/// No policy limits a root key, so one that has leaked must not be able to make its own successor.
fn check_may_issue(call: &Call<'_>) -> ApiResult<()> {
    match (subject(call), call.caller) {
        (Subject::Root, Caller::Principal { .. }) => {
            Err(ApiError::access_denied("Only the cluster's operators create and activate root keys."))
        }
        _ => Ok(()),
    }
}

/// Returns the key that the call names, if it belongs to the identity that the caller is authorised for.
fn key<'a>(call: &Call<'a>) -> ApiResult<&'a KeyRow> {
    let id = call.params.required("AccessKeyId")?;
    let key = call.account.keys.get(id).map(|key| &key.row).filter(|key| key.subject == subject(call));
    key.ok_or_else(|| ApiError::no_such("access key", id))
}

fn holder(call: &Call<'_>) -> Value {
    match call.entity() {
        Some(named) => Value::record().with(named.kind().words().name, &named.label().name),
        None => Value::record(),
    }
}

fn show(call: &Call<'_>, key: &KeyRow) -> Value {
    let status = match key_state(call.account, key, call.inputs.now_ms) {
        // That its user is disabled is the user's status.
        KeyState::Active | KeyState::Disabled => "Active",
        KeyState::Inactive | KeyState::Idle => "Inactive",
        KeyState::Expired => "Expired",
    };
    holder(call)
        .with("AccessKeyId", &key.id)
        .with("Status", status)
        .with("CreateDate", Value::Time(key.created_ms))
        .with("ExpirationDate", key.expires_ms.map(Value::Time))
        .with("Description", key.description.as_ref())
}

pub(super) fn create(call: &Call<'_>) -> Made {
    check_may_issue(call)?;
    let (subject, inputs) = (subject(call), call.inputs);
    if subject != Subject::Root && call.account.keys_of(&subject).count() >= KEYS_PER_IDENTITY_MAX {
        return Err(ApiError::limit("AccessKeysPerUser", KEYS_PER_IDENTITY_MAX));
    }
    let days = call.account.row.limits.key_lifetime_days.unwrap_or(KEY_LIFETIME_DAYS);
    let lifetime = (days > 0 && subject != Subject::Root).then(|| u64::from(days) * DAY_SECONDS);
    let seconds = call.params.number("DurationSeconds", 1..=lifetime.unwrap_or(DURATION_SECONDS_MAX))?.or(lifetime);
    let secret = STANDARD.encode(inputs.secret());
    let wrapped = inputs.wrapping_key.ok_or(SecretError::KeyLength).and_then(|key| key.wrap(&secret));
    let key = KeyRow {
        id: inputs.id("PLK"),
        wrapped_secret: Hidden(wrapped.map_err(|error| Failure::new(FailureKind::Internal, error.to_string()))?),
        subject,
        created_ms: inputs.now_ms,
        description: call.description(None)?,
        inactive: false,
        expires_ms: seconds.map(|seconds| inputs.now_ms.saturating_add(seconds * 1000)),
        activated_ms: None,
    };
    let shown = show(call, &key).with("SecretAccessKey", Value::Secret(Hidden(secret)));
    Ok((vec![Edit::Put(Entity::Key(key))], Value::record().with("AccessKey", shown)))
}

pub(super) fn list(call: &Call<'_>) -> ApiResult<Value> {
    call.page("AccessKeyMetadata", call.account.keys_of(&subject(call)).map(|key| (&key.id, key)), |key| {
        show(call, key)
    })
}

pub(super) fn update(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let mut key = KeyRow { inactive: call.deactivates()?, ..key(call)?.clone() };
    if !key.inactive {
        check_may_issue(call)?;
        if key.expires_ms.is_some_and(|at| at <= call.inputs.now_ms) {
            return Err(ApiError::invalid_input("The access key has expired. Delete it and create another."));
        }
        key.activated_ms = Some(call.inputs.now_ms);
    }
    Ok(vec![Edit::Put(Entity::Key(key))])
}

pub(super) fn delete(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    Ok(vec![Edit::Remove((EntityKind::Key, key(call)?.id.clone()))])
}

pub(super) fn last_used(call: &Call<'_>) -> ApiResult<Value> {
    let activity = call.account.activity.get(&key(call)?.id).map(|activity| &activity.row);
    let used_ms = activity.and_then(|activity| activity.used_ms);
    let used = Value::record()
        .with("LastUsedDate", used_ms.map(Value::Time))
        .with("ServiceName", activity.and_then(|activity| activity.service.as_deref()).unwrap_or("N/A"))
        .with("Region", used_ms.map_or("N/A", |_| call.inputs.region));
    Ok(holder(call).with("AccessKeyLastUsed", used))
}
