//! `plinth policy simulate`: evaluates a request against the cluster's current policies, with the code that gateways
//! use.

use super::answers;
use super::calls::{find_account, invalid, not_found, read};
use super::requests::SimulatePolicy;
use crate::columns;

use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::error::{Error, Exit};
use plinth_diagnostics::wording::time_text;
use plinth_iam::arn::Arn;
use plinth_iam::authorisation::Explanation;
use plinth_iam::policy::{ConditionKey, Context, MapContext};
use plinth_iam::principal::{Identity, Session};
use plinth_iam::{Action, Denial, Directory, ObjectAcl, Principal, Resource, explain};
use plinth_protocol::iam::Subject;
use plinth_protocol::meta::BucketsQuery;
use plinth_protocol::object::BucketRow;
use std::sync::Arc;

/// Decides a request as a gateway would.
pub(crate) async fn run(operator: &Operator, asked: &SimulatePolicy) -> Result<Report<answers::Simulation>, Error> {
    let action = Action::parse(&asked.action)
        .ok_or_else(|| invalid(format!("{} is not an action such as s3:GetObject", asked.action)))?;
    let (directory, now_ms) = (read(operator).await?, operator.cluster_ms());
    let principal = principal(&directory, asked, now_ms)?;
    let own = Resource::Account { account: principal.account().map_or("", |name| name), arn: &asked.resource };
    let bucket;
    let resource = match Arn::parse(&asked.resource) {
        None if asked.resource == "*" => own,
        None => return Err(invalid("the resource is * or an ARN, such as arn:aws:s3:::BUCKET/KEY")),
        Some(Arn { account: "aws", .. } | Arn { service: "s3", resource: "*", .. }) => own,
        Some(Arn { service: "s3", resource, .. }) if action == Action::CreateBucket => Resource::NewBucket(resource),
        Some(Arn { service: "s3", resource, .. }) => {
            let (name, key) = resource.split_once('/').map_or((resource, None), |(name, key)| (name, Some(key)));
            bucket = find_bucket(operator, name).await?;
            key.map_or(Resource::Bucket(&bucket), |key| Resource::Object {
                bucket: &bucket,
                key,
                acl: ObjectAcl::Unknown,
            })
        }
        Some(arn) => {
            let account = &directory.account_by_id(arn.account).ok_or_else(|| not_found("account", arn.account))?.name;
            match arn.entity() {
                Some(("role", role)) if action.service() == "sts" => Resource::Role { account, role },
                _ => Resource::Account { account, arn: &asked.resource },
            }
        }
    };
    let context = context(asked, now_ms)?;
    let decide = |resource| explain(&directory, &principal, action, resource, &context);
    Ok(match (decide(resource), resource) {
        (Explanation { outcome: Err(Denial::NeedsObjectAcl), .. }, Resource::Object { bucket, key, .. }) => {
            report(&decide(Resource::Object { bucket, key, acl: ObjectAcl::Known(None) }), true)
        }
        (explanation, _) => report(&explanation, false),
    })
}

/// Operators may list buckets, but not look one up.
async fn find_bucket(operator: &Operator, name: &str) -> Result<Arc<BucketRow>, Error> {
    let query = BucketsQuery { prefix: name.to_owned(), after: None, limit: 1, account: None };
    let first = operator.client.buckets(query).await?.buckets.pop();
    first.filter(|bucket| bucket.name == name).map(Arc::new).ok_or_else(|| not_found("bucket", name))
}

fn principal(directory: &Directory, asked: &SimulatePolicy, now_ms: u64) -> Result<Principal, Error> {
    if asked.principal == "anonymous" {
        return Ok(Principal::Anonymous);
    }
    let account = find_account(directory, &asked.account)?;
    let mut session = None;
    let subject = match asked.principal.split_once('/') {
        None if asked.principal == "root" => Some(Subject::Root),
        Some(("user", name)) => account.users.get(name).map(|one| Subject::User(one.row.label.id.clone())),
        Some(("service-account", name)) => {
            account.service_accounts.get(name).map(|one| Subject::ServiceAccount(one.row.label.id.clone()))
        }
        Some(("role", rest)) => {
            let (role, name) = rest.split_once('/').unwrap_or((rest, "simulation"));
            session = Some(Session { name: name.into(), issued_ms: now_ms, ..Session::default() });
            account.roles.get(role).map(|one| Subject::Role(one.row.label.id.clone()))
        }
        _ => return Err(invalid("the principal is user/NAME, role/NAME, service-account/NAME, root or anonymous")),
    };
    let subject = subject.ok_or_else(|| not_found("principal", &asked.principal))?;
    Ok(Principal::Identity(Identity { account: account.name.clone(), subject, session }))
}

fn context(asked: &SimulatePolicy, now_ms: u64) -> Result<MapContext, Error> {
    let mut context = MapContext::default();
    for (name, value) in &asked.context {
        context.add(ConditionKey::parse(name).ok_or_else(|| invalid(format!("{name} is not a condition key")))?, value);
    }
    for (key, now) in
        [(ConditionKey::CurrentTime, time_text(now_ms)), (ConditionKey::EpochTime, (now_ms / 1000).to_string())]
    {
        if context.get(&key).is_none() {
            context.add(key, now);
        }
    }
    Ok(context)
}

fn report(explanation: &Explanation, depends_on_acl: bool) -> Report<answers::Simulation> {
    let has_statements = explanation.deciding().next().is_some();
    let (decision, exit, reason) = match explanation.outcome {
        Ok(()) if has_statements => ("ALLOWED", Exit::Done, "a statement allows the action, and none denies it".into()),
        Ok(()) => ("ALLOWED", Exit::Done, "as the owner, by an ACL, or because the action needs no permission".into()),
        Err(denial) => ("DENIED", Exit::Problem, denial.to_string()),
    };
    let statements = explanation.deciding().map(|matched| answers::Statement {
        layer: matched.layer.to_string(),
        holder: format!("{}/{}", matched.holder_kind, matched.holder),
        policy: Some(matched.policy.to_string()).filter(|name| !name.is_empty()),
        statement: matched.index + 1,
        sid: matched.sid.as_ref().map(ToString::to_string),
    });
    let statements: Vec<_> = statements.collect();
    let missing = &explanation.missing_keys;
    let mut text = format!("{decision}: {reason}\n");
    text.extend(has_statements.then(|| columns::many(&["layer", "holder", "policy", "statement", "sid"], &statements)));
    text.extend((!missing.is_empty()).then(|| format!("Without a value (see --context): {}\n", missing.join(", "))));
    text.extend(
        depends_on_acl.then_some("ACLs are enabled: this is the result for a private object of the bucket's owner.\n"),
    );
    let missing_keys = missing.iter().map(ToString::to_string).collect();
    let answer =
        answers::Simulation { decision, reason, statements, missing_keys, depends_on_object_acl: depends_on_acl };
    Report { exit, ..Report::done(answer, text) }
}
