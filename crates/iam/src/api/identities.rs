//! IAM API handlers for users, groups, roles and service accounts.

use plinth_protocol::iam::{
    Edit, Entity, GroupRow, Label, Permissions, ResourcePolicy, RoleRow, ServiceAccountRow, Subject, UserRow,
};
use std::ops::RangeInclusive;

use super::call::{Call, Made};
use super::error::{ApiError, ApiResult};
use super::named::{Kind, Named};
use super::tags;
use super::value::Value;
use crate::policy::{Policy, PolicyKind};
use crate::principal::bind_principals;

/// Most groups of one user.
pub(super) const GROUPS_PER_USER_MAX: usize = 10;
/// Most service accounts of one user, who may be allowed to make its own.
const SERVICE_ACCOUNTS_PER_USER_MAX: usize = 20;
/// What a role's `MaxSessionDuration` may be, in seconds. The least is the default.
const SESSION_SECONDS: RangeInclusive<u64> = 3600..=43_200;

/// Describes an identity as lists do.
fn summary(call: &Call<'_>, named: Named<'_>) -> Value {
    let (words, label) = (named.kind().words(), named.label());
    let shown = Value::record()
        .with("Path", &label.path)
        .with(words.name, &label.name)
        .with(words.id, &label.id)
        .with("Arn", call.arn(named))
        .with("CreateDate", Value::Time(label.created_ms))
        .with("Description", label.description.as_ref());
    match named {
        Named::User(user) => shown.with("Status", if user.disabled { "Inactive" } else { "Active" }),
        Named::Role(role) => shown
            .with("AssumeRolePolicyDocument", Value::Document(role.trust.document.clone()))
            .with("MaxSessionDuration", u64::from(role.session_s_max)),
        Named::ServiceAccount(own) => shown
            .with("UserName", call.account.users.by_id(&own.parent).map(|user| &user.row.label.name))
            .with("PolicyDocument", own.policy.clone().map(Value::Document)),
        _ => shown,
    }
}

fn answer(call: &Call<'_>, named: Named<'_>) -> Value {
    let boundary = named.permissions().boundary.as_ref();
    let boundary = boundary
        .map(|arn| Value::record().with("PermissionsBoundaryType", "Policy").with("PermissionsBoundaryArn", arn));
    let shown = summary(call, named).with("PermissionsBoundary", boundary).with("Tags", tags::of(named.label()));
    Value::record().with(named.kind().words().element, shown)
}

fn created(call: &Call<'_>, new: Named<'_>) -> Made {
    Ok((vec![Edit::Put(new.with(new.label().clone(), new.permissions().clone()))], answer(call, new)))
}

fn list<'a>(call: &Call<'_>, element: &'static str, all: impl Iterator<Item = Named<'a>>) -> ApiResult<Value> {
    let prefix = call.path_prefix()?;
    let chosen = all.filter(|named| named.label().path.starts_with(prefix));
    call.page(element, chosen.map(|named| (named.label().name.to_ascii_lowercase(), named)), |named| {
        summary(call, named)
    })
}

fn user<'a>(call: &Call<'a>) -> &'a UserRow {
    let Named::User(row) = call.named() else { unreachable!("the table gives this action a user") };
    row
}

fn role<'a>(call: &Call<'a>) -> &'a RoleRow {
    let Named::Role(row) = call.named() else { unreachable!("the table gives this action a role") };
    row
}

fn new_permissions(call: &Call<'_>) -> ApiResult<Permissions> {
    let boundary =
        call.params.get("PermissionsBoundary").map(|_| call.policy_arn("PermissionsBoundary")).transpose()?;
    Ok(Permissions { boundary, ..Permissions::default() })
}

pub(super) fn get(call: &Call<'_>) -> ApiResult<Value> {
    Ok(answer(call, call.named()))
}

pub(super) fn delete(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let (named, account) = (call.named(), call.account);
    let id = &named.label().id;
    let has_keys = |subject| account.keys_of(&subject).next().is_some();
    let first = match named {
        _ if !named.permissions().attached.is_empty() => "detach all policies",
        _ if !named.permissions().inline.is_empty() => "delete policies",
        Named::User(user) if !user.groups.is_empty() => "remove users from group",
        Named::Group(_) if account.users.iter().any(|user| user.row.groups.contains(id)) => "remove users from group",
        Named::User(_) if has_keys(Subject::User(id.clone())) => "delete access keys",
        Named::ServiceAccount(_) if has_keys(Subject::ServiceAccount(id.clone())) => "delete access keys",
        Named::User(_) if service_accounts(call).next().is_some() => "delete service accounts",
        _ => return Ok(vec![named.remove()]),
    };
    Err(ApiError::delete_conflict(format!("Cannot delete entity, must {first} first.")))
}

/// Gives a user or a group another name or path. Its unique id stays, and so all that refers to it.
pub(super) fn rename(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let named = call.named();
    let (kind, old) = (named.kind(), named.label());
    let name = kind.checked_name(call.params.get(&format!("New{}", kind.words().name)).unwrap_or(&old.name))?;
    let path = kind.checked_path(call.params.get("NewPath").unwrap_or(&old.path))?;
    let label = Label { name: name.into(), path: path.into(), ..old.clone() };
    call.require_also(&kind.arn(&call.account.id, &label))?;
    match kind.find(call.account, name) {
        Some(same) if same.label().id == old.id => Ok(named.relabel(label)),
        Some(_) => Err(ApiError::exists(kind.words().in_arn, name)),
        None => Ok([vec![named.remove()], named.relabel(label)].concat()),
    }
}

pub(super) fn create_user(call: &Call<'_>) -> Made {
    let row = UserRow { label: call.new_label(Kind::User)?, permissions: new_permissions(call)?, ..UserRow::default() };
    created(call, Named::User(&row))
}

pub(super) fn get_user(call: &Call<'_>) -> ApiResult<Value> {
    match call.entity() {
        Some(user @ Named::User(_)) => Ok(answer(call, user)),
        Some(_) => Err(ApiError::validation("Must specify userName when calling with non-User credentials")),
        None => {
            let root = Value::record().with("UserId", &*call.account.id).with("Arn", call.resource_arn());
            Ok(Value::record().with("User", root.with("CreateDate", Value::Time(call.account.row.created_ms))))
        }
    }
}

pub(super) fn list_users(call: &Call<'_>) -> ApiResult<Value> {
    list(call, "Users", call.account.users.after(call.marker()).map(|user| Named::User(&user.row)))
}

pub(super) fn update_user_status(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    Ok(call.named().replace(Entity::User(UserRow { disabled: call.deactivates()?, ..user(call).clone() })))
}

pub(super) fn revoke_sessions(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    // Sessions of this millisecond end too, and a clock that is behind revives none.
    let after = |before: Option<u64>| Some(before.unwrap_or(0).max(call.inputs.now_ms).saturating_add(1));
    Ok(call.named().replace(match call.named() {
        Named::User(row) => Entity::User(UserRow { revoke_before_ms: after(row.revoke_before_ms), ..row.clone() }),
        _ => Entity::Role(RoleRow { revoke_before_ms: after(role(call).revoke_before_ms), ..role(call).clone() }),
    }))
}

pub(super) fn create_group(call: &Call<'_>) -> Made {
    created(call, Named::Group(&GroupRow { label: call.new_label(Kind::Group)?, ..GroupRow::default() }))
}

pub(super) fn get_group(call: &Call<'_>) -> ApiResult<Value> {
    let group = call.named();
    let members = call.account.users.after(call.marker()).filter(|user| user.row.groups.contains(&group.label().id));
    Ok(list(call, "Users", members.map(|user| Named::User(&user.row)))?.with("Group", summary(call, group)))
}

pub(super) fn list_groups(call: &Call<'_>) -> ApiResult<Value> {
    list(call, "Groups", call.account.groups.after(call.marker()).map(|group| Named::Group(&group.row)))
}

pub(super) fn list_groups_for_user(call: &Call<'_>) -> ApiResult<Value> {
    let mut groups: Vec<_> = user(call).groups.iter().filter_map(|id| call.account.groups.by_id(id)).collect();
    groups.sort_by_key(|group| group.row.label.name.to_ascii_lowercase());
    list(call, "Groups", groups.into_iter().map(|group| Named::Group(&group.row)))
}

pub(super) fn set_membership(call: &Call<'_>, is_member: bool) -> ApiResult<Vec<Edit>> {
    let name = Kind::User.checked_name(call.params.required("UserName")?)?;
    let old = &call.account.users.get(name).ok_or_else(|| ApiError::no_such("user", name))?.row;
    let (mut user, group) = (old.clone(), &call.named().label().id);
    if !is_member {
        user.groups.retain(|id| id != group);
    } else if !user.groups.contains(group) {
        user.groups.push(group.clone());
    }
    if user.groups.len() > GROUPS_PER_USER_MAX {
        return Err(ApiError::limit("GroupsPerUser", GROUPS_PER_USER_MAX));
    }
    Ok(Named::User(old).replace(Entity::User(user)))
}

fn trust(call: &Call<'_>, parameter: &str) -> ApiResult<ResourcePolicy> {
    Ok(bind_principals(call.directory, call.params.required(parameter)?, PolicyKind::Trust)?)
}

fn session_seconds(call: &Call<'_>, otherwise: u64) -> ApiResult<u32> {
    Ok(call.params.number("MaxSessionDuration", SESSION_SECONDS)?.unwrap_or(otherwise) as u32)
}

pub(super) fn create_role(call: &Call<'_>) -> Made {
    let row = RoleRow {
        trust: trust(call, "AssumeRolePolicyDocument")?,
        session_s_max: session_seconds(call, *SESSION_SECONDS.start())?,
        label: call.new_label(Kind::Role)?,
        permissions: new_permissions(call)?,
        ..RoleRow::default()
    };
    created(call, Named::Role(&row))
}

pub(super) fn list_roles(call: &Call<'_>) -> ApiResult<Value> {
    list(call, "Roles", call.account.roles.after(call.marker()).map(|role| Named::Role(&role.row)))
}

pub(super) fn update_role(call: &Call<'_>) -> Made {
    let mut row = role(call).clone();
    row.label.description = call.description(row.label.description.as_deref())?;
    row.session_s_max = session_seconds(call, row.session_s_max.into())?;
    Ok((call.named().replace(Entity::Role(row)), Value::record()))
}

pub(super) fn update_role_description(call: &Call<'_>) -> Made {
    call.params.get("Description").ok_or_else(|| ApiError::validation("The parameter Description is required."))?;
    let mut row = role(call).clone();
    row.label.description = call.description(None)?;
    Ok((call.named().relabel(row.label.clone()), answer(call, Named::Role(&row))))
}

pub(super) fn update_trust(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    Ok(call.named().replace(Entity::Role(RoleRow { trust: trust(call, "PolicyDocument")?, ..role(call).clone() })))
}

/// Returns the service accounts of the call's user, or all if it has none.
fn service_accounts<'a>(call: &Call<'a>) -> impl Iterator<Item = Named<'a>> {
    let parent = call.entity().map(|user| &user.label().id);
    let all = call.account.service_accounts.after(call.marker());
    all.filter(move |own| parent.is_none_or(|id| own.row.parent == *id)).map(|own| Named::ServiceAccount(&own.row))
}

/// An empty document is malformed: a script's unset variable must not lift a restriction.
fn own_policy(call: &Call<'_>) -> ApiResult<Option<String>> {
    let Some(document) = call.params.get("PolicyDocument") else { return Ok(None) };
    Policy::parse(document, PolicyKind::Identity)?;
    Ok(Some(document.to_owned()))
}

pub(super) fn create_service_account(call: &Call<'_>) -> Made {
    let (label, parent) = (call.new_label(Kind::ServiceAccount)?, user(call).label.id.clone());
    if service_accounts(call).count() >= SERVICE_ACCOUNTS_PER_USER_MAX {
        return Err(ApiError::limit("ServiceAccountsPerUser", SERVICE_ACCOUNTS_PER_USER_MAX));
    }
    created(call, Named::ServiceAccount(&ServiceAccountRow { label, parent, policy: own_policy(call)? }))
}

pub(super) fn update_service_account(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let Named::ServiceAccount(old) = call.named() else {
        unreachable!("the table gives this action a service account")
    };
    let mut row = old.clone();
    row.label.description = call.description(old.label.description.as_deref())?;
    row.policy = own_policy(call)?.or(row.policy);
    Ok(call.named().replace(Entity::ServiceAccount(row)))
}

pub(super) fn list_service_accounts(call: &Call<'_>) -> ApiResult<Value> {
    list(call, "ServiceAccounts", service_accounts(call))
}
