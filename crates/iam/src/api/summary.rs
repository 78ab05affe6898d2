//! IAM API handlers for the account summary and aliases, and for entities that Plinth does not have, such as login
//! profiles. Tools ask for those before they delete an identity.

use plinth_protocol::iam::Subject;

use super::access_keys::KEYS_PER_IDENTITY_MAX;
use super::call::Call;
use super::error::{ApiError, ApiResult};
use super::identities::GROUPS_PER_USER_MAX;
use super::permissions::{ATTACHED_POLICIES_MAX, INLINE_BYTES_MAX};
use super::policies::{POLICY_VERSIONS_MAX, Uses};
use super::value::Value;
use crate::policy::POLICY_BYTES_MAX;

pub(super) fn get(call: &Call<'_>) -> ApiResult<Value> {
    let account = call.account;
    let numbers = [
        ("Users", account.users.len()),
        ("Groups", account.groups.len()),
        ("Roles", account.roles.len()),
        ("Policies", account.policies.len()),
        ("Providers", account.providers.len()),
        ("PolicyVersionsInUse", Uses::of_all(account).len()),
        ("AccountAccessKeysPresent", account.keys_of(&Subject::Root).take(1).count()),
        ("AccountMFAEnabled", 0),
        ("AccountPasswordPresent", 0),
        ("AccessKeysPerUserQuota", KEYS_PER_IDENTITY_MAX),
        ("GroupsPerUserQuota", GROUPS_PER_USER_MAX),
        ("AttachedPoliciesPerUserQuota", ATTACHED_POLICIES_MAX),
        ("AttachedPoliciesPerGroupQuota", ATTACHED_POLICIES_MAX),
        ("AttachedPoliciesPerRoleQuota", ATTACHED_POLICIES_MAX),
        ("UserPolicySizeQuota", INLINE_BYTES_MAX),
        ("GroupPolicySizeQuota", INLINE_BYTES_MAX),
        ("RolePolicySizeQuota", INLINE_BYTES_MAX),
        ("PolicySizeQuota", POLICY_BYTES_MAX),
        ("AssumeRolePolicySizeQuota", POLICY_BYTES_MAX),
        ("VersionsPerPolicyQuota", POLICY_VERSIONS_MAX),
    ];
    let entries = numbers.map(|(name, number)| (name, Value::Number(number as u64)));
    Ok(Value::record().with("SummaryMap", Value::Map(entries.into())))
}

/// An account's one alias is its name.
pub(super) fn aliases(call: &Call<'_>) -> ApiResult<Value> {
    call.page("AccountAliases", [(&call.account.name, &*call.account.name)], Value::from)
}

pub(super) fn none(call: &Call<'_>, element: &'static str) -> ApiResult<Value> {
    call.page(element, None::<(&str, &str)>, Value::from)
}

pub(super) fn no_login_profile(call: &Call<'_>) -> ApiResult<Value> {
    Err(ApiError::no_such("login profile of the user", &call.named().label().name))
}
