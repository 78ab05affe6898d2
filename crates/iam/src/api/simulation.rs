//! IAM API handlers for policy simulation. The documents under test go into a copy of the IAM directory, and the same
//! evaluator as for real requests runs on that copy.

use plinth_protocol::iam::{
    BucketAccess, Edit, Entity, Label, PolicyRow, PolicyVersion, ResourcePolicy, Subject, UserRow,
};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::{BucketId, HybridTime};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::call::{ARN_BYTES_MAX, Call};
use super::error::{ApiError, ApiResult};
use super::named::{Kind, Named};
use super::value::Value;
use crate::arn::{Arn, S3_PREFIX};
use crate::authorisation::{Denial, Explanation, Layer, Matched, ObjectAcl, Resource, explain};
use crate::directory::Directory;
use crate::managed::{BUILT_IN_ACCOUNT, managed_policy};
use crate::policy::{
    Action, ConditionKey, EVALUATION_STEPS_MAX, Effect, MapContext, POLICY_BYTES_MAX, Policy, PolicyKind,
};
use crate::principal::Principal;

/// Most decisions of one call. A page also ends once it has taken the steps that one decision may.
const SIMULATED_PER_PAGE_MAX: usize = 32;
/// Most pairs of an action and a resource on all pages.
const SIMULATED_PAIRS_MAX: usize = 1000;
/// Most members of `PolicyInputList`.
const INPUT_POLICIES_MAX: usize = 10;
/// Most bytes of all documents of one call, which have to be compiled for each page.
const INPUT_BYTES_MAX: usize = 2 * POLICY_BYTES_MAX;
/// Begins the names of what exists only in the copy. No real name has it.
const INPUT: &str = "#";
const BOUNDARY: &str = "PermissionsBoundaryPolicyInputList";
/// In the copy, the bucket that has `ResourcePolicy`.
const BUCKET: BucketId = BucketId(0);

fn parse(document: &str, kind: PolicyKind) -> ApiResult<Policy> {
    Policy::parse(document, kind).map_err(|error| ApiError::invalid_input(error.to_string()))
}

fn documents<'a>(call: &Call<'a>, list: &str, max: usize) -> ApiResult<Vec<(&'a str, Policy)>> {
    let documents = call.params.list(list);
    if documents.len() > max {
        return Err(ApiError::invalid_input(format!("{list} must have at most {max} members.")));
    }
    documents.into_iter().map(|document| Ok((document, parse(document, PolicyKind::Identity)?))).collect()
}

fn input_policies<'a>(call: &Call<'a>) -> ApiResult<Vec<(&'a str, Policy)>> {
    if call.entity().is_none() {
        call.params.required("PolicyInputList.member.1")?;
    }
    let lists = ["PolicyInputList", BOUNDARY].into_iter().flat_map(|list| call.params.list(list));
    if lists.chain(call.params.get("ResourcePolicy")).map(str::len).sum::<usize>() > INPUT_BYTES_MAX {
        return Err(ApiError::invalid_input(format!(
            "The documents together must not exceed {INPUT_BYTES_MAX} bytes."
        )));
    }
    documents(call, "PolicyInputList", INPUT_POLICIES_MAX)
}

pub(super) fn context_keys(call: &Call<'_>) -> ApiResult<Value> {
    let account = call.account;
    let mut keys: BTreeSet<_> = input_policies(call)?.iter().flat_map(|(_, policy)| policy.context_keys()).collect();
    let groups = if let Some(Named::User(user)) = call.entity() { &user.groups[..] } else { &[] };
    let groups = groups.iter().filter_map(|id| Some(Named::Group(&account.groups.by_id(id)?.row)));
    for named in groups.chain(call.entity()) {
        let (permissions, id) = (named.permissions(), &named.label().id);
        let managed = permissions.attached.iter().chain(&permissions.boundary);
        let managed = managed.filter_map(|arn| managed_policy(account, arn)?.policy.as_ref());
        let inline = match named {
            Named::User(_) => account.users.by_id(id).map(|user| &user.inline),
            Named::Role(_) => account.roles.by_id(id).map(|role| &role.inline),
            _ => account.groups.by_id(id).map(|group| &group.inline),
        };
        let inline = inline.into_iter().flatten().map(|(_, policy)| policy);
        keys.extend(managed.chain(inline).flat_map(|policy| policy.context_keys()));
    }
    Ok(Value::record().with("ContextKeyNames", Value::list(keys)))
}

fn context(call: &Call<'_>) -> ApiResult<MapContext> {
    let mut context = MapContext::default();
    for entry in call.params.members("ContextEntries") {
        let name = call.params.required(&format!("{entry}.ContextKeyName"))?;
        let invalid = |what: &str| ApiError::invalid_input(format!("The context key {name} {what}."));
        let key = ConditionKey::parse(name).ok_or_else(|| invalid("is not supported"))?;
        let values = call.params.list(&format!("{entry}.ContextKeyValues"));
        let of_type = call.params.required(&format!("{entry}.ContextKeyType"))?;
        let of_member = of_type.strip_suffix("List").or((values.len() == 1).then_some(of_type));
        if !matches!(of_member, Some("string" | "numeric" | "boolean" | "ip" | "binary" | "date")) {
            return Err(invalid("has an unknown type, or the wrong number of values"));
        }
        values.into_iter().for_each(|value| context.add(key, value));
    }
    Ok(context)
}

/// The copy of the directory, and who asks in it.
struct Trial {
    directory: Directory,
    principal: Principal,
    has_boundary: bool,
}

impl Trial {
    fn new(call: &Call<'_>) -> ApiResult<Self> {
        let input =
            |name| Label { name: format!("{INPUT}{name}"), id: INPUT.into(), path: "/".into(), ..Label::default() };
        // Only users and roles make requests. A group is tried by a user that has nothing else.
        let groups = call.entity().iter().map(|group| group.label().id.clone()).collect();
        let member = UserRow { label: input("user"), groups, ..UserRow::default() };
        let source = call.entity().filter(|named| named.kind() != Kind::Group).unwrap_or(Named::User(&member));
        let (mut permissions, id, mut edits) = (source.permissions().clone(), source.label().id.clone(), Vec::new());
        for (number, (document, _)) in (1..).zip(input_policies(call)?) {
            permissions.inline.insert(format!("{INPUT}PolicyInputList.{number}"), document.into());
        }
        if let Some((document, _)) = documents(call, BOUNDARY, 1)?.pop() {
            let label = input("PermissionsBoundaryPolicyInputList.1");
            let versions = vec![PolicyVersion { number: 1, created_ms: 0, document: document.into() }];
            permissions.boundary = Some(Kind::Policy.arn(&call.account.id, &label));
            edits.push(Entity::Policy(PolicyRow { label, versions, default_version: 1, last_version: 1 }));
        }
        if let Some(document) = call.params.get("ResourcePolicy") {
            parse(document, PolicyKind::Bucket)?;
            // Only the source is bound, so that the answer does not tell who else exists.
            let policy =
                ResourcePolicy { document: document.into(), principals: [(call.arn(source), id.clone())].into() };
            edits.push(Entity::Bucket(BucketAccess { policy: Some(policy), ..BucketAccess::private(BUCKET) }));
        }
        let has_boundary = permissions.boundary.is_some();
        edits.push(source.with(source.label().clone(), permissions));
        let mut directory = call.directory.clone();
        directory.edit(&call.account.name, edits.into_iter().map(Edit::Put).collect());
        let subject = if source.kind() == Kind::Role { Subject::Role(id) } else { Subject::User(id) };
        Ok(Trial { directory, principal: Principal::of(call.account.name.clone(), subject), has_boundary })
    }

    fn explain(&self, call: &Call<'_>, action: Action, arn: &str, context: &MapContext) -> Explanation {
        let ask = |resource: Resource<'_>| explain(&self.directory, &self.principal, action, resource, context);
        let Some(path) = call.params.get("ResourcePolicy").and(arn.strip_prefix(S3_PREFIX)) else {
            return ask(Resource::Account { account: &call.account.name, arn });
        };
        let object = path.split_once('/');
        let bucket = &Arc::new(BucketRow {
            bucket: BUCKET,
            name: object.map_or(path, |(name, _)| name).into(),
            created: HybridTime(0),
            state: BucketState::Active,
            owner: call.account.name.to_string(),
            location: Default::default(),
            attempt: None,
            reopening: false,
            documents: Vec::new(),
            rules: None,
            unsettled: false,
            changed: Vec::new(),
        });
        ask(object.map_or(Resource::Bucket(bucket), |(_, key)| Resource::Object {
            bucket,
            key,
            acl: ObjectAcl::Known(None),
        }))
    }

    fn show(&self, action: Action, arn: &str, explanation: &Explanation) -> Value {
        let decision = match explanation.outcome {
            Ok(()) => "allowed",
            Err(Denial::Explicit(_)) => "explicitDeny",
            Err(_) => "implicitDeny",
        };
        let bounds =
            |effect| explanation.matched.iter().any(|one| one.layer == Layer::Boundary && one.effect == effect);
        let detail =
            Value::record().with("AllowedByPermissionsBoundary", bounds(Effect::Allow) && !bounds(Effect::Deny));
        Value::record()
            .with("EvalActionName", action.name())
            .with("EvalResourceName", arn)
            .with("EvalDecision", decision)
            .with("MatchedStatements", Value::list(explanation.deciding().map(statement)))
            .with("MissingContextValues", Value::list(&explanation.missing_keys))
            .with("PermissionsBoundaryDecisionDetail", self.has_boundary.then_some(detail))
    }
}

fn statement(matched: &Matched) -> Value {
    let (id, of_type) = match (matched.policy.split_once(INPUT), Arn::parse(&matched.policy)) {
        _ if matched.layer == Layer::Resource => ("ResourcePolicy".into(), "resource"),
        (Some((_, input)), _) => (input.into(), "none"),
        (_, Some(arn)) if arn.account == BUILT_IN_ACCOUNT => (arn.name().into(), "aws-managed"),
        (_, Some(arn)) => (arn.name().into(), "user-managed"),
        _ => (format!("{}_{}_{}", matched.holder_kind, matched.holder, matched.policy), matched.holder_kind),
    };
    let shown = Value::record().with("SourcePolicyId", id).with("SourcePolicyType", of_type);
    shown.with("StatementIndex", matched.index as u64).with("Sid", matched.sid.as_ref())
}

pub(super) fn simulate(call: &Call<'_>) -> ApiResult<Value> {
    call.params.required("ActionNames.member.1")?;
    let action = |name| Action::parse(name).ok_or_else(|| ApiError::invalid_input(format!("{name} is not an action.")));
    let actions = call.params.list("ActionNames").into_iter().map(action).collect::<ApiResult<Vec<_>>>()?;
    let mut arns = call.params.list("ResourceArns");
    arns.extend(arns.is_empty().then_some("*"));
    if let Some(wrong) =
        arns.iter().find(|arn| **arn != "*" && (arn.len() > ARN_BYTES_MAX || Arn::parse(arn).is_none()))
    {
        return Err(ApiError::invalid_input(format!("ARN {wrong} is not valid.")));
    }
    if actions.len() * arns.len() > SIMULATED_PAIRS_MAX {
        return Err(ApiError::invalid_input(format!("Actions times resources must not exceed {SIMULATED_PAIRS_MAX}.")));
    }
    let (trial, context) = (Trial::new(call)?, context(call)?);
    let pairs = actions.iter().flat_map(|action| arns.iter().map(|arn| (*action, *arn)));
    let pairs = pairs.enumerate().map(|(index, pair)| (format!("{index:04}"), pair));
    let steps = Cell::new(0);
    let is_full = |decided| decided >= SIMULATED_PER_PAGE_MAX || steps.get() >= EVALUATION_STEPS_MAX;
    let (results, answer) = call.page_within(is_full, pairs, |(action, arn)| {
        let explanation = trial.explain(call, action, arn, &context);
        steps.set(steps.get() + explanation.steps);
        trial.show(action, arn, &explanation)
    })?;
    Ok(answer.with("EvaluationResults", Value::List(results)))
}
