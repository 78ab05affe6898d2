//! IAM API handlers for the inline policies, attached policies and permissions boundaries of users, groups and roles.

use plinth_protocol::iam::{Edit, Permissions};
use std::collections::BTreeMap;

use super::call::Call;
use super::error::{ApiError, ApiResult};
use super::named::Kind;
use super::value::Value;
use crate::managed::managed_policy;
use crate::policy::{Policy, PolicyKind};

/// Most managed policies that are attached to one identity.
pub(super) const ATTACHED_POLICIES_MAX: usize = 10;
/// Most bytes of all inline policies of one identity.
pub(super) const INLINE_BYTES_MAX: usize = 20 << 10;

fn change(call: &Call<'_>, change: impl FnOnce(&mut Permissions)) -> ApiResult<Vec<Edit>> {
    let named = call.named();
    let (mut permissions, kind) = (named.permissions().clone(), named.kind().words().element);
    change(&mut permissions);
    if permissions.attached.len() > ATTACHED_POLICIES_MAX {
        return Err(ApiError::limit(&format!("PoliciesPer{kind}"), ATTACHED_POLICIES_MAX));
    }
    if permissions.inline.values().map(String::len).sum::<usize>() > INLINE_BYTES_MAX {
        return Err(ApiError::limit(&format!("{kind}PolicySize"), INLINE_BYTES_MAX));
    }
    Ok(named.replace(named.with(named.label().clone(), permissions)))
}

/// Returns the name and the document of the inline policy that the call names, in any case.
fn inline<'a>(call: &Call<'a>) -> ApiResult<(&'a String, &'a String)> {
    let name = Kind::Policy.checked_name(call.params.required("PolicyName")?)?;
    let mut all = call.named().permissions().inline.iter();
    all.find(|(known, _)| known.eq_ignore_ascii_case(name)).ok_or_else(|| ApiError::no_such("inline policy", name))
}

pub(super) fn put_inline(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let name = Kind::Policy.checked_name(call.params.required("PolicyName")?)?;
    let document = call.params.required("PolicyDocument")?;
    Policy::parse(document, PolicyKind::Identity)?;
    change(call, |permissions| {
        permissions.inline.retain(|known, _| !known.eq_ignore_ascii_case(name));
        permissions.inline.insert(name.into(), document.into());
    })
}

pub(super) fn get_inline(call: &Call<'_>) -> ApiResult<Value> {
    let (named, (name, document)) = (call.named(), inline(call)?);
    let answer = Value::record().with(named.kind().words().name, &named.label().name).with("PolicyName", name);
    Ok(answer.with("PolicyDocument", Value::Document(document.clone())))
}

pub(super) fn delete_inline(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let (name, _) = inline(call)?;
    change(call, |permissions| drop(permissions.inline.remove(name)))
}

pub(super) fn list_inline(call: &Call<'_>) -> ApiResult<Value> {
    call.page("PolicyNames", call.named().permissions().inline.keys().map(|name| (name, name)), Value::from)
}

pub(super) fn attach(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let arn = call.policy_arn("PolicyArn")?;
    let is_new = !call.named().permissions().attached.contains(&arn);
    change(call, |permissions| permissions.attached.extend(is_new.then_some(arn)))
}

pub(super) fn detach(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let arn = call.policy_arn("PolicyArn")?;
    if !call.named().permissions().attached.contains(&arn) {
        return Err(ApiError::no_such("attached policy", &arn));
    }
    change(call, |permissions| permissions.attached.retain(|known| *known != arn))
}

pub(super) fn list_attached(call: &Call<'_>) -> ApiResult<Value> {
    let prefix = call.path_prefix()?;
    let chosen = call.named().permissions().attached.iter().filter_map(|arn| {
        let label = &managed_policy(call.account, arn)?.row.label;
        label.path.starts_with(prefix).then(|| (format!("{}!{}", label.name, label.id), (&label.name, arn)))
    });
    let show = |(name, arn)| Value::record().with("PolicyName", name).with("PolicyArn", arn);
    call.page("AttachedPolicies", chosen.collect::<BTreeMap<_, _>>(), show)
}

pub(super) fn put_boundary(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let arn = call.policy_arn("PermissionsBoundary")?;
    change(call, |permissions| permissions.boundary = Some(arn))
}

pub(super) fn delete_boundary(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    if call.named().permissions().boundary.is_none() {
        return Err(ApiError::no_such("permissions boundary of the entity", &call.named().label().name));
    }
    change(call, |permissions| permissions.boundary = None)
}
