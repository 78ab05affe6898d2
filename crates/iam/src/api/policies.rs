//! IAM API handlers for managed policies and their versions.

use plinth_protocol::iam::{Edit, Entity, PolicyRow, PolicyVersion};
use std::collections::BTreeMap;

use super::call::{Call, Made};
use super::error::{ApiError, ApiResult};
use super::named::{Kind, Named};
use super::tags;
use super::value::Value;
use crate::directory::Account;
use crate::managed::{BUILT_IN_ACCOUNT, built_in_policies};
use crate::policy::{Policy, PolicyKind};

/// Most versions of one policy.
pub const POLICY_VERSIONS_MAX: usize = 5;

/// How many identities use a policy.
#[derive(Clone, Copy, Default)]
pub(super) struct Uses {
    attachments: u64,
    boundaries: u64,
}

impl Uses {
    /// Counts the uses of all policies, by their ARNs.
    pub(super) fn of_all(account: &Account) -> BTreeMap<&str, Uses> {
        let mut all = BTreeMap::<&str, Uses>::new();
        for permissions in Named::holders(account).map(Named::permissions) {
            permissions.attached.iter().for_each(|arn| all.entry(arn).or_default().attachments += 1);
            permissions.boundary.iter().for_each(|arn| all.entry(arn).or_default().boundaries += 1);
        }
        all
    }

    fn by<'a>(holders: impl IntoIterator<Item = Named<'a>>, arn: &String) -> Uses {
        holders.into_iter().map(Named::permissions).fold(Uses::default(), |sum, permissions| Uses {
            attachments: sum.attachments + u64::from(permissions.attached.contains(arn)),
            boundaries: sum.boundaries + u64::from(permissions.boundary.as_ref() == Some(arn)),
        })
    }

    fn any(self, filter: Option<&str>) -> bool {
        (self.attachments > 0 && filter != Some("PermissionsBoundary"))
            || (self.boundaries > 0 && filter != Some("PermissionsPolicy"))
    }
}

fn usage_filter<'a>(call: &Call<'a>) -> ApiResult<Option<&'a str>> {
    call.params.choice("PolicyUsageFilter", &["PermissionsPolicy", "PermissionsBoundary"])
}

fn row(named: Named<'_>) -> &PolicyRow {
    let Named::Policy(row) = named else { unreachable!("the table gives this action a policy") };
    row
}

fn summary(row: &PolicyRow, arn: String, uses: Uses) -> Value {
    Value::record()
        .with("PolicyName", &row.label.name)
        .with("PolicyId", &row.label.id)
        .with("Arn", arn)
        .with("Path", &row.label.path)
        .with("DefaultVersionId", format!("v{}", row.default_version))
        .with("AttachmentCount", uses.attachments)
        .with("PermissionsBoundaryUsageCount", uses.boundaries)
        .with("IsAttachable", true)
        .with("CreateDate", Value::Time(row.label.created_ms))
        .with("UpdateDate", row.versions.last().map(|version| Value::Time(version.created_ms)))
}

fn answer(call: &Call<'_>, row: &PolicyRow, uses: Uses) -> Value {
    let shown = summary(row, call.resource_arn(), uses).with("Description", row.label.description.as_ref());
    Value::record().with("Policy", shown.with("Tags", tags::of(&row.label)))
}

fn new_version(call: &Call<'_>, number: u32) -> ApiResult<PolicyVersion> {
    let document = call.params.required("PolicyDocument")?;
    Policy::parse(document, PolicyKind::Identity)?;
    Ok(PolicyVersion { number, created_ms: call.inputs.now_ms, document: document.into() })
}

pub(super) fn create(call: &Call<'_>) -> Made {
    let versions = vec![new_version(call, 1)?];
    let row = PolicyRow { label: call.new_label(Kind::Policy)?, versions, default_version: 1, last_version: 1 };
    let answer = answer(call, &row, Uses::default());
    Ok((vec![Edit::Put(Entity::Policy(row))], answer))
}

pub(super) fn get(call: &Call<'_>) -> ApiResult<Value> {
    Ok(answer(call, row(call.named()), Uses::by(Named::holders(call.account), &call.resource_arn())))
}

pub(super) fn delete(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let named = call.changeable()?;
    if Uses::by(Named::holders(call.account), &call.resource_arn()).any(None) {
        return Err(ApiError::delete_conflict("Cannot delete a policy attached to entities."));
    }
    if row(named).versions.len() > 1 {
        return Err(ApiError::delete_conflict("Cannot delete a policy, must delete its other versions first."));
    }
    Ok(vec![named.remove()])
}

pub(super) fn list(call: &Call<'_>) -> ApiResult<Value> {
    let scope = call.params.choice("Scope", &["All", "AWS", "Local"])?;
    let (prefix, filter, all_uses) = (call.path_prefix()?, usage_filter(call)?, Uses::of_all(call.account));
    let only_used = call.params.flag("OnlyAttached")? || filter.is_some();
    let own = call.account.policies.iter().filter(|_| scope != Some("AWS")).map(|policy| (&*call.account.id, policy));
    let built_in = built_in_policies().filter(|_| scope != Some("Local")).map(|policy| (BUILT_IN_ACCOUNT, policy));
    let chosen = own.chain(built_in).filter_map(|(owner, policy)| {
        let label = &policy.row.label;
        let (key, arn) = (format!("{owner}/{}", label.name.to_ascii_lowercase()), Kind::Policy.arn(owner, label));
        let uses = all_uses.get(arn.as_str()).copied().unwrap_or_default();
        (label.path.starts_with(prefix) && (!only_used || uses.any(filter))).then_some((key, (&policy.row, arn, uses)))
    });
    call.page("Policies", chosen, |(row, arn, uses)| summary(row, arn, uses))
}

pub(super) fn list_entities(call: &Call<'_>) -> ApiResult<Value> {
    let kind =
        call.params.choice("EntityFilter", &["User", "Role", "Group", "LocalManagedPolicy", "AWSManagedPolicy"])?;
    let (prefix, filter, arn) = (call.path_prefix()?, usage_filter(call)?, call.resource_arn());
    let chosen = Named::holders(call.account)
        .filter(|named| Uses::by([*named], &arn).any(filter) && named.label().path.starts_with(prefix))
        .filter(|named| kind.is_none_or(|kind| kind == named.kind().words().element))
        .map(|named| (format!("{}/{}", named.kind().words().in_arn, named.label().name.to_ascii_lowercase()), named));
    let (shown, answer) = call.page_within(
        |_| false,
        chosen,
        |named| {
            let (words, label) = (named.kind().words(), named.label());
            Value::record().with(words.name, &label.name).with(words.id, &label.id)
        },
    )?;
    let having = |id| Value::list(shown.iter().filter(|entity| entity.get(id).text().is_some()).cloned());
    let answer = answer.with("PolicyGroups", having("GroupId")).with("PolicyUsers", having("UserId"));
    Ok(answer.with("PolicyRoles", having("RoleId")))
}

fn version<'a>(call: &Call<'a>) -> ApiResult<&'a PolicyVersion> {
    let id = call.params.required("VersionId")?;
    let mut versions = row(call.named()).versions.iter();
    versions.find(|version| format!("v{}", version.number) == id).ok_or_else(|| ApiError::no_such("policy version", id))
}

fn show_version(row: &PolicyRow, version: &PolicyVersion) -> Value {
    Value::record()
        .with("VersionId", format!("v{}", version.number))
        .with("IsDefaultVersion", version.number == row.default_version)
        .with("CreateDate", Value::Time(version.created_ms))
}

pub(super) fn create_version(call: &Call<'_>) -> Made {
    let mut row = row(call.changeable()?).clone();
    let number = row.last_version.checked_add(1).filter(|_| row.versions.len() < POLICY_VERSIONS_MAX);
    row.last_version = number.ok_or_else(|| ApiError::limit("VersionsPerPolicy", POLICY_VERSIONS_MAX))?;
    let version = new_version(call, row.last_version)?;
    if call.params.flag("SetAsDefault")? {
        row.default_version = version.number;
    }
    let answer = Value::record().with("PolicyVersion", show_version(&row, &version));
    row.versions.push(version);
    Ok((vec![Edit::Put(Entity::Policy(row))], answer))
}

pub(super) fn get_version(call: &Call<'_>) -> ApiResult<Value> {
    let version = version(call)?;
    let shown = show_version(row(call.named()), version).with("Document", Value::Document(version.document.clone()));
    Ok(Value::record().with("PolicyVersion", shown))
}

/// Lists the newest version first.
pub(super) fn list_versions(call: &Call<'_>) -> ApiResult<Value> {
    let row = row(call.named());
    let versions = row.versions.iter().rev().map(|version| (format!("{:08x}", !version.number), version));
    call.page("Versions", versions, |version| show_version(row, version))
}

pub(super) fn delete_version(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let (mut row, number) = (row(call.changeable()?).clone(), version(call)?.number);
    if number == row.default_version {
        return Err(ApiError::delete_conflict("Cannot delete the default version of a policy."));
    }
    row.versions.retain(|version| version.number != number);
    Ok(vec![Edit::Put(Entity::Policy(row))])
}

pub(super) fn set_default_version(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let named = call.changeable()?;
    Ok(named.replace(Entity::Policy(PolicyRow { default_version: version(call)?.number, ..row(named).clone() })))
}
