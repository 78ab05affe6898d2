//! The operators' commands for accounts, identities and policies. A change within an account is a list of IAM API
//! calls, which are evaluated here and committed atomically. The command then shows the changed entity.

use super::answers;
use super::calls::{find_account, invalid, not_found, perform, read};
use super::entities::{self, Kind, find_policy, find_provider};
use super::requests::*;
use crate::columns;
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::answer::{Answer, Either};
use plinth_diagnostics::error::{Error, file_error};
use plinth_iam::api::{POLICY_VERSIONS_MAX, Params};
use plinth_iam::arn::Arn;
use plinth_iam::directory::Account;
use plinth_protocol::iam::PolicyRow;
use std::path::Path;
use std::time::Duration;

/// The action that deletes an inline policy.
const DELETE_INLINE: &str = "Delete*Policy";

/// The user, group or role whose policies have changed.
pub(crate) type PolicyHolder = Either<answers::User, Either<answers::Group, answers::Role>>;

/// Makes the calls of a command for the account's newest state.
type Plan<'a> = &'a (dyn Fn(&Account) -> Result<Vec<Params>, Error> + Sync);

/// Lists the entities of one kind that an account has.
pub(crate) async fn list<A>(
    operator: &Operator,
    account: &str,
    of: fn(&Account) -> Report<A>,
) -> Result<Report<A>, Error> {
    Ok(of(find_account(&*read(operator).await?, account)?))
}

/// An operator's access to entities of one kind.
pub(crate) struct Entities<'a, A> {
    operator: &'a Operator,
    kind: Kind,
    /// Finds one by its name.
    find: fn(&Account, &str) -> Result<Option<A>, Error>,
}

/// Returns the access to users.
pub(crate) fn users(operator: &Operator) -> Entities<'_, answers::User> {
    let find = |account: &Account, name: &str| Ok(account.users.get(name).map(|one| entities::user(account, &one.row)));
    Entities { operator, kind: Kind::User, find }
}

/// Returns the access to groups.
pub(crate) fn groups(operator: &Operator) -> Entities<'_, answers::Group> {
    let find =
        |account: &Account, name: &str| Ok(account.groups.get(name).map(|one| entities::group(account, &one.row)));
    Entities { operator, kind: Kind::Group, find }
}

/// Returns the access to roles.
pub(crate) fn roles(operator: &Operator) -> Entities<'_, answers::Role> {
    let find = |account: &Account, name: &str| Ok(account.roles.get(name).map(|one| entities::role(account, &one.row)));
    Entities { operator, kind: Kind::Role, find }
}

/// Returns the access to service accounts.
pub(crate) fn service_accounts(operator: &Operator) -> Entities<'_, answers::ServiceAccount> {
    let find = |account: &Account, name: &str| {
        Ok(account.service_accounts.get(name).map(|one| entities::service_account(account, &one.row)))
    };
    Entities { operator, kind: Kind::ServiceAccount, find }
}

/// Returns the access to providers.
pub(crate) fn providers(operator: &Operator) -> Entities<'_, answers::OpenIDConnectProvider> {
    let find = |account: &Account, name: &str| Ok(Some(entities::provider(account, find_provider(account, name)?.1)));
    Entities { operator, kind: Kind::Provider, find }
}

/// Returns the access to policies.
pub(crate) fn policies(operator: &Operator) -> Entities<'_, answers::Policy> {
    let find = |account: &Account, name: &str| {
        let (arn, row) = find_policy(account, name)?;
        Ok(Arn::parse(&arn).map(|arn| entities::policy(arn.account, row)))
    };
    Entities { operator, kind: Kind::Policy, find }
}

impl<A: Answer> Entities<'_, A> {
    /// Shows one in full.
    pub(crate) async fn show(&self, Name { name, account }: &Name) -> Result<Report<A>, Error> {
        let found = (self.find)(find_account(&*read(self.operator).await?, account)?, name)?;
        Ok(columns::one(found.ok_or_else(|| not_found(self.kind.words().0, name))?))
    }

    async fn change(&self, name: &Name, plan: Plan<'_>) -> Result<Report<A>, Error> {
        perform(self.operator, &name.account, plan).await?;
        self.show(name).await
    }

    /// Makes one call about an entity, with those of the parameters that have a value.
    pub(crate) async fn call(
        &self,
        action: &str,
        name: &Name,
        more: &[(&str, Option<String>)],
    ) -> Result<Report<A>, Error> {
        let params = with_all(self.kind.call(action, &name.name), more);
        self.change(name, &|_| Ok(vec![params.clone()])).await
    }

    /// Creates a user or a role.
    pub(crate) async fn create(
        &self,
        new: &NewName,
        attributes: &Attributes,
        more: &[(&str, Option<String>)],
    ) -> Result<Report<A>, Error> {
        let params = with_all(self.kind.call("Create*", &new.name.name), more).with_some("Path", new.path.as_ref());
        let params = params.with_tags(attributes.tag.clone());
        let plan = |account: &Account| {
            Ok(vec![params.clone().with_some("PermissionsBoundary", boundary(account, attributes)?)])
        };
        self.change(&new.name, &plan).await
    }

    /// Changes a user or a role.
    pub(crate) async fn set(&self, changes: &Changes, more: Vec<Params>) -> Result<Report<A>, Error> {
        let Changes { name, attributes, no_boundary, untag } = changes;
        let call = |action| self.kind.call(action, &name.name);
        let plan = |account: &Account| {
            let (mut calls, boundary) = (more.clone(), boundary(account, attributes)?);
            calls.extend(boundary.map(|arn| call("Put*PermissionsBoundary").with("PermissionsBoundary", arn)));
            calls.extend(no_boundary.then(|| call("Delete*PermissionsBoundary")));
            calls.extend((!untag.is_empty()).then(|| call("Untag*").with_list("TagKeys", untag)));
            calls.extend((!attributes.tag.is_empty()).then(|| call("Tag*").with_tags(attributes.tag.clone())));
            if calls.is_empty() {
                Err(invalid("name something to change; --help lists the options"))
            } else {
                Ok(calls)
            }
        };
        self.change(name, &plan).await
    }

    /// Deletes one.
    pub(crate) async fn delete(&self, Name { name, account }: &Name) -> Result<Report<answers::Deletion>, Error> {
        perform(self.operator, account, |account| self.deletion(account, name)).await?;
        let (word, _) = self.kind.words();
        let answer = answers::Deletion { account: account.clone(), r#type: word, name: name.clone(), deleted: true };
        Ok(Report::done(answer, format!("The {word} {name} is deleted")))
    }

    /// Attaches or detaches a managed policy by the action of the IAM API; [`DELETE_INLINE`] deletes an inline one.
    async fn change_policy(&self, holder: &str, policy: &Name, action: &str) -> Result<Report<A>, Error> {
        let holder = Name { name: holder.into(), account: policy.account.clone() };
        if action == DELETE_INLINE {
            return self.call(action, &holder, &[("PolicyName", Some(policy.name.clone()))]).await;
        }
        let call = |(arn, _): (String, &PolicyRow)| vec![self.kind.call(action, &holder.name).with("PolicyArn", arn)];
        self.change(&holder, &|account| find_policy(account, &policy.name).map(call)).await
    }

    fn deletion(&self, account: &Account, name: &str) -> Result<Vec<Params>, Error> {
        Ok(match self.kind {
            Kind::Provider => vec![on_provider("Delete", &find_provider(account, name)?.0)],
            Kind::Policy => {
                let (arn, row) = find_policy(account, name)?;
                version_deletions(&arn, row).chain([Params::new("DeletePolicy").with("PolicyArn", &arn)]).collect()
            }
            kind => vec![kind.call("Delete*", name)],
        })
    }
}

fn with_all(params: Params, more: &[(&str, Option<String>)]) -> Params {
    more.iter().fold(params, |params, (name, value)| params.with_some(name, value.as_ref()))
}

fn boundary(account: &Account, attributes: &Attributes) -> Result<Option<String>, Error> {
    attributes.boundary.as_ref().map(|name| Ok(find_policy(account, name)?.0)).transpose()
}

fn document(file: &Path) -> Result<String, Error> {
    let text = plinth_local::files::read_text(file).map_err(|error| file_error(file, error))?;
    let broken_line = serde_json::from_str::<serde::de::IgnoredAny>(&text).err().map(|error| error.line());
    match broken_line.and_then(|line| Some((line, plinth_local::typed_text::lookalike(&text, line)?))) {
        Some((line, cause)) => Err(invalid(format!("{}:{line}: {cause}", file.display()))),
        None => Ok(text),
    }
}

/// Makes a user `Active` or `Inactive`.
pub(crate) async fn set_user_status(
    operator: &Operator,
    name: &Name,
    status: &str,
) -> Result<Report<answers::User>, Error> {
    users(operator).call("UpdateUserStatus", name, &[("Status", Some(status.into()))]).await
}

/// Creates a group.
pub(crate) async fn create_group(operator: &Operator, new: &NewName) -> Result<Report<answers::Group>, Error> {
    groups(operator).call("CreateGroup", &new.name, &[("Path", new.path.clone())]).await
}

/// Adds users to a group or removes them, by the action of the IAM API.
pub(crate) async fn change_members(
    operator: &Operator,
    Members { name, user }: &Members,
    action: &str,
) -> Result<Report<answers::Group>, Error> {
    let call = |user| Kind::Group.call(action, &name.name).with("UserName", user);
    groups(operator).change(name, &|_| Ok(user.iter().map(call).collect())).await
}

fn seconds(time: Duration) -> String {
    time.as_secs().to_string()
}

/// Creates a role.
pub(crate) async fn create_role(operator: &Operator, request: &CreateRole) -> Result<Report<answers::Role>, Error> {
    let CreateRole { new, attributes, trust, max_session } = request;
    let more = [("AssumeRolePolicyDocument", Some(document(trust)?)), ("MaxSessionDuration", max_session.map(seconds))];
    roles(operator).create(new, attributes, &more).await
}

/// Changes a role.
pub(crate) async fn set_role(operator: &Operator, request: &SetRole) -> Result<Report<answers::Role>, Error> {
    let SetRole { changes, trust, max_session } = request;
    let call = |action| Kind::Role.call(action, &changes.name.name);
    let trust = trust.as_deref().map(document).transpose()?;
    let trust = trust.map(|text| call("UpdateAssumeRolePolicy").with("PolicyDocument", text));
    let session = max_session.map(|time| call("UpdateRole").with("MaxSessionDuration", seconds(time)));
    roles(operator).set(changes, trust.into_iter().chain(session).collect()).await
}

/// Creates a service account.
pub(crate) async fn create_service_account(
    operator: &Operator,
    request: &CreateServiceAccount,
) -> Result<Report<answers::ServiceAccount>, Error> {
    let CreateServiceAccount { name, user, policy } = request;
    let more = [("UserName", Some(user.clone())), ("PolicyDocument", policy.as_deref().map(document).transpose()?)];
    service_accounts(operator).call("CreateServiceAccount", name, &more).await
}

/// Replaces a service account's policy.
pub(crate) async fn set_service_account(
    operator: &Operator,
    request: &SetServiceAccount,
) -> Result<Report<answers::ServiceAccount>, Error> {
    let more = [("PolicyDocument", Some(document(&request.policy)?))];
    service_accounts(operator).call("UpdateServiceAccount", &request.name, &more).await
}

fn on_provider(verb: &str, arn: &str) -> Params {
    Params::new(&format!("{verb}OpenIDConnectProvider")).with("OpenIDConnectProviderArn", arn)
}

/// Registers an issuer.
pub(crate) async fn create_provider(
    operator: &Operator,
    Audiences { name, audience }: &Audiences,
) -> Result<Report<answers::OpenIDConnectProvider>, Error> {
    let params = Params::new("CreateOpenIDConnectProvider").with("Url", &name.name);
    providers(operator).change(name, &|_| Ok(vec![params.clone().with_list("ClientIDList", audience)])).await
}

/// Replaces an issuer's audiences.
pub(crate) async fn set_provider(
    operator: &Operator,
    Audiences { name, audience }: &Audiences,
) -> Result<Report<answers::OpenIDConnectProvider>, Error> {
    let plan = |account: &Account| {
        let (arn, row) = find_provider(account, &name.name)?;
        let old = row.audiences.iter().map(|id| on_provider("RemoveClientIDFrom", &arn).with("ClientID", id));
        Ok(old.chain(audience.iter().map(|id| on_provider("AddClientIDTo", &arn).with("ClientID", id))).collect())
    };
    providers(operator).change(name, &plan).await
}

/// Returns calls that delete the versions which are not in force, the oldest first.
fn version_deletions(arn: &str, row: &PolicyRow) -> impl Iterator<Item = Params> {
    let numbers = row.versions.iter().map(|version| version.number).filter(|number| *number != row.default_version);
    numbers.map(move |number| {
        Params::new("DeletePolicyVersion").with("PolicyArn", arn).with("VersionId", format!("v{number}"))
    })
}

/// Creates a managed policy from a file.
pub(crate) async fn create_policy(
    operator: &Operator,
    CreatePolicy { new, file }: &CreatePolicy,
) -> Result<Report<answers::Policy>, Error> {
    add_policy(operator, new, &document(file)?).await
}

/// Puts a file in force as the new version of a policy.
pub(crate) async fn update_policy(
    operator: &Operator,
    UpdatePolicy { name, file }: &UpdatePolicy,
) -> Result<Report<answers::Policy>, Error> {
    add_version(operator, name, &document(file)?).await
}

/// Creates or updates a managed policy from a text.
pub(crate) async fn write_policy(
    operator: &Operator,
    WritePolicy { name, document, is_new }: &WritePolicy,
) -> Result<Report<answers::Policy>, Error> {
    match is_new {
        true => add_policy(operator, &NewName { name: name.clone(), path: None }, document).await,
        false => add_version(operator, name, document).await,
    }
}

async fn add_policy(operator: &Operator, new: &NewName, document: &str) -> Result<Report<answers::Policy>, Error> {
    let params = Kind::Policy.call("CreatePolicy", &new.name.name).with_some("Path", new.path.as_ref());
    let (params, account) = (params.with("PolicyDocument", document), new.name.account.clone());
    let answer = perform(operator, &account, |_| Ok(vec![params.clone()])).await?;
    let name = answer.get("Policy").get("Arn").text().expect("a new policy has an ARN").to_owned();
    policies(operator).show(&Name { name, account }).await
}

async fn add_version(operator: &Operator, name: &Name, document: &str) -> Result<Report<answers::Policy>, Error> {
    let create = Params::new("CreatePolicyVersion").with("PolicyDocument", document);
    let plan = |account: &Account| {
        let (arn, row) = find_policy(account, &name.name)?;
        let room = version_deletions(&arn, row).take(usize::from(row.versions.len() >= POLICY_VERSIONS_MAX));
        Ok(room.chain([create.clone().with("PolicyArn", &arn).with("SetAsDefault", "true")]).collect())
    };
    policies(operator).change(name, &plan).await
}

/// Attaches a managed policy.
pub(crate) async fn attach(operator: &Operator, request: &AttachPolicy) -> Result<Report<PolicyHolder>, Error> {
    change_holder(operator, &request.holder, &request.name, "Attach*Policy").await
}

/// Detaches a managed policy, or deletes an inline one.
pub(crate) async fn detach(operator: &Operator, request: &DetachPolicy) -> Result<Report<PolicyHolder>, Error> {
    let action = if request.inline { DELETE_INLINE } else { "Detach*Policy" };
    change_holder(operator, &request.holder, &request.name, action).await
}

async fn change_holder(
    operator: &Operator,
    holder: &Holder,
    policy: &Name,
    action: &str,
) -> Result<Report<PolicyHolder>, Error> {
    Ok(match holder {
        Holder { user: Some(name), .. } => users(operator).change_policy(name, policy, action).await?.first(),
        Holder { group: Some(name), .. } => {
            groups(operator).change_policy(name, policy, action).await?.first().second()
        }
        Holder { role: Some(name), .. } => roles(operator).change_policy(name, policy, action).await?.second().second(),
        _ => return Err(invalid("name a user, a group or a role")),
    })
}
