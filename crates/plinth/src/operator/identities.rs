//! The operators' commands for accounts, identities and policies. A change within an account is a list of IAM API
//! calls, which are evaluated here and committed atomically. The command then shows the changed entity.

mod accounts;
mod calls;
pub mod command;
mod entities;
mod fields;
mod key_file;
mod keys;
mod simulation;

use crate::operator::client::Operator;
use crate::operator::report::Report;
use calls::{find_account, invalid, perform, read};
use command::*;
use entities::{Kind, find_policy, find_provider};
use plinth_iam::api::{POLICY_VERSIONS_MAX, Params};
use plinth_iam::directory::Account;
use plinth_node::admin::error::{Error, file_error};
use plinth_protocol::iam::PolicyRow;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// Makes the calls of a command for the account's newest state.
type Plan<'a> = &'a (dyn Fn(&Account) -> Result<Vec<Params>, Error> + Sync);

/// Carries out a command.
pub async fn run(operator: &Operator, command: &IdentityCommand) -> Result<Report, Error> {
    operator.look_confirmed().await?;
    let of = |kind| Entities { operator, kind };
    match command {
        IdentityCommand::Account(command) => accounts::run(operator, command).await,
        IdentityCommand::Key(command) => keys::run(operator, command).await,
        IdentityCommand::User(command) => user(of(Kind::User), command).await,
        IdentityCommand::Group(command) => group(of(Kind::Group), command).await,
        IdentityCommand::Role(command) => role(of(Kind::Role), command).await,
        IdentityCommand::ServiceAccount(command) => service_account(of(Kind::ServiceAccount), command).await,
        IdentityCommand::Provider(command) => provider(of(Kind::Provider), command).await,
        IdentityCommand::Policy(command) => policy(of(Kind::Policy), command).await,
    }
}

/// An operator's access to entities of one kind.
#[derive(Clone, Copy)]
struct Entities<'a> {
    operator: &'a Operator,
    kind: Kind,
}

impl Entities<'_> {
    async fn show(self, name: &Name) -> Result<Report, Error> {
        self.kind.show(find_account(&*read(self.operator).await?, &name.account)?, &name.name)
    }

    async fn change(self, name: &Name, plan: Plan<'_>) -> Result<Report, Error> {
        perform(self.operator, &name.account, plan).await?;
        self.show(name).await
    }

    /// Makes one call about an entity, with those of the parameters that have a value.
    async fn call(self, action: &str, name: &Name, more: &[(&str, Option<String>)]) -> Result<Report, Error> {
        let params = with_all(self.kind.call(action, &name.name), more);
        self.change(name, &|_| Ok(vec![params.clone()])).await
    }

    async fn create(
        self,
        new: &NewName,
        attributes: &Attributes,
        more: &[(&str, Option<String>)],
    ) -> Result<Report, Error> {
        let params = with_all(self.kind.call("Create*", &new.name.name), more).with_some("Path", new.path.as_ref());
        let params = params.with_tags(attributes.tag.clone());
        let plan = |account: &Account| {
            Ok(vec![params.clone().with_some("PermissionsBoundary", boundary(account, attributes)?)])
        };
        self.change(&new.name, &plan).await
    }

    async fn set(self, changes: &Changes, more: Vec<Params>) -> Result<Report, Error> {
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

    async fn run(self, command: &EntityCommand) -> Result<Report, Error> {
        match command {
            EntityCommand::List { account } => Ok(self.kind.list(find_account(&*read(self.operator).await?, account)?)),
            EntityCommand::Show(name) => self.show(name).await,
            EntityCommand::Delete(Name { name, account }) => {
                perform(self.operator, account, |account| self.deletion(account, name)).await?;
                let (word, ..) = self.kind.words();
                let value = json!({"account": account, "type": word, "name": name, "deleted": true});
                Ok(Report::done("Deletion", value, format!("The {word} {name} is deleted")))
            }
        }
    }

    fn deletion(self, account: &Account, name: &str) -> Result<Vec<Params>, Error> {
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

async fn user(users: Entities<'_>, command: &UserCommand) -> Result<Report, Error> {
    match command {
        UserCommand::Create { new, attributes } => users.create(new, attributes, &[]).await,
        UserCommand::Set(changes) => users.set(changes, Vec::new()).await,
        UserCommand::Disable(name) => {
            users.call("UpdateUserStatus", name, &[("Status", Some("Inactive".into()))]).await
        }
        UserCommand::Enable(name) => users.call("UpdateUserStatus", name, &[("Status", Some("Active".into()))]).await,
        UserCommand::RevokeSessions(name) => users.call("RevokeUserSessions", name, &[]).await,
        UserCommand::Any(command) => users.run(command).await,
    }
}

async fn group(groups: Entities<'_>, command: &GroupCommand) -> Result<Report, Error> {
    let (action, Members { name, user }) = match command {
        GroupCommand::Create(new) => return groups.call("CreateGroup", &new.name, &[("Path", new.path.clone())]).await,
        GroupCommand::Any(command) => return groups.run(command).await,
        GroupCommand::Add(members) => ("AddUserToGroup", members),
        GroupCommand::Remove(members) => ("RemoveUserFromGroup", members),
    };
    let call = |user| Kind::Group.call(action, &name.name).with("UserName", user);
    groups.change(name, &|_| Ok(user.iter().map(call).collect())).await
}

async fn role(roles: Entities<'_>, command: &RoleCommand) -> Result<Report, Error> {
    let seconds = |time: Duration| time.as_secs().to_string();
    match command {
        RoleCommand::Create { new, attributes, trust, max_session } => {
            let more = [
                ("AssumeRolePolicyDocument", Some(document(trust)?)),
                ("MaxSessionDuration", max_session.map(seconds)),
            ];
            roles.create(new, attributes, &more).await
        }
        RoleCommand::Set { changes, trust, max_session } => {
            let call = |action| Kind::Role.call(action, &changes.name.name);
            let trust = trust.as_deref().map(document).transpose()?;
            let trust = trust.map(|text| call("UpdateAssumeRolePolicy").with("PolicyDocument", text));
            let session = max_session.map(|time| call("UpdateRole").with("MaxSessionDuration", seconds(time)));
            roles.set(changes, trust.into_iter().chain(session).collect()).await
        }
        RoleCommand::RevokeSessions(name) => roles.call("RevokeRoleSessions", name, &[]).await,
        RoleCommand::Any(command) => roles.run(command).await,
    }
}

async fn service_account(entities: Entities<'_>, command: &ServiceAccountCommand) -> Result<Report, Error> {
    match command {
        ServiceAccountCommand::Create { name, user, policy } => {
            let more =
                [("UserName", Some(user.clone())), ("PolicyDocument", policy.as_deref().map(document).transpose()?)];
            entities.call("CreateServiceAccount", name, &more).await
        }
        ServiceAccountCommand::Set { name, policy } => {
            entities.call("UpdateServiceAccount", name, &[("PolicyDocument", Some(document(policy)?))]).await
        }
        ServiceAccountCommand::Any(command) => entities.run(command).await,
    }
}

fn on_provider(verb: &str, arn: &str) -> Params {
    Params::new(&format!("{verb}OpenIDConnectProvider")).with("OpenIDConnectProviderArn", arn)
}

async fn provider(providers: Entities<'_>, command: &ProviderCommand) -> Result<Report, Error> {
    match command {
        ProviderCommand::Create(Audiences { name, audience }) => {
            let params = Params::new("CreateOpenIDConnectProvider").with("Url", &name.name);
            providers.change(name, &|_| Ok(vec![params.clone().with_list("ClientIDList", audience)])).await
        }
        ProviderCommand::Set(Audiences { name, audience }) => {
            let plan = |account: &Account| {
                let (arn, row) = find_provider(account, &name.name)?;
                let old = row.audiences.iter().map(|id| on_provider("RemoveClientIDFrom", &arn).with("ClientID", id));
                Ok(old
                    .chain(audience.iter().map(|id| on_provider("AddClientIDTo", &arn).with("ClientID", id)))
                    .collect())
            };
            providers.change(name, &plan).await
        }
        ProviderCommand::Any(command) => providers.run(command).await,
    }
}

/// Returns calls that delete the versions which are not in force, the oldest first.
fn version_deletions(arn: &str, row: &PolicyRow) -> impl Iterator<Item = Params> {
    let numbers = row.versions.iter().map(|version| version.number).filter(|number| *number != row.default_version);
    numbers.map(move |number| {
        Params::new("DeletePolicyVersion").with("PolicyArn", arn).with("VersionId", format!("v{number}"))
    })
}

async fn policy(policies: Entities<'_>, command: &PolicyCommand) -> Result<Report, Error> {
    match command {
        PolicyCommand::Create { new, file } => {
            let params = Kind::Policy.call("CreatePolicy", &new.name.name).with_some("Path", new.path.as_ref());
            let (params, account) = (params.with("PolicyDocument", document(file)?), new.name.account.clone());
            let answer = perform(policies.operator, &account, |_| Ok(vec![params.clone()])).await?;
            let name = answer.get("Policy").get("Arn").text().expect("a new policy has an ARN").to_owned();
            policies.show(&Name { name, account }).await
        }
        PolicyCommand::Update { name, file } => {
            let create = Params::new("CreatePolicyVersion").with("PolicyDocument", document(file)?);
            let plan = |account: &Account| {
                let (arn, row) = find_policy(account, &name.name)?;
                let room = version_deletions(&arn, row).take(usize::from(row.versions.len() >= POLICY_VERSIONS_MAX));
                Ok(room.chain([create.clone().with("PolicyArn", &arn).with("SetAsDefault", "true")]).collect())
            };
            policies.change(name, &plan).await
        }
        PolicyCommand::Attach { name: policy, holder } | PolicyCommand::Detach { name: policy, holder, .. } => {
            let kinds = [(Kind::User, &holder.user), (Kind::Group, &holder.group), (Kind::Role, &holder.role)];
            let named = kinds.into_iter().find_map(|(kind, name)| Some((kind, name.clone()?)));
            let (kind, name) = named.ok_or_else(|| invalid("name a user, a group or a role"))?;
            let (holders, holder) = (Entities { kind, ..policies }, Name { name, account: policy.account.clone() });
            let action = match command {
                PolicyCommand::Detach { inline: true, .. } => {
                    return holders.call("Delete*Policy", &holder, &[("PolicyName", Some(policy.name.clone()))]).await;
                }
                PolicyCommand::Detach { .. } => "Detach*Policy",
                _ => "Attach*Policy",
            };
            let call = |(arn, _): (String, &PolicyRow)| vec![kind.call(action, &holder.name).with("PolicyArn", arn)];
            holders.change(&holder, &|account| find_policy(account, &policy.name).map(call)).await
        }
        PolicyCommand::Simulate(asked) => simulation::run(policies.operator, asked).await,
        PolicyCommand::Any(command) => policies.run(command).await,
    }
}
