//! Names, lists and shows the IAM entities of an account, such as users, groups, roles and policies.

use super::calls::not_found;
use super::fields::{self, Fields};
use crate::operator::report::Report;
use plinth_iam::api::Params;
use plinth_iam::arn;
use plinth_iam::directory::Account;
use plinth_iam::principal::{BUILT_IN_ACCOUNT, built_in_policies, managed_policy};
use plinth_node::admin::error::Error;
use plinth_node::admin::wording::time_text;
use plinth_protocol::iam::*;
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    User,
    Group,
    Role,
    ServiceAccount,
    Provider,
    Policy,
}

impl Kind {
    /// Returns the word in commands and ARNs, the one in reports and in the API, and the report of a list.
    pub(super) fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Kind::User => ("user", "User", "UserList"),
            Kind::Group => ("group", "Group", "GroupList"),
            Kind::Role => ("role", "Role", "RoleList"),
            Kind::ServiceAccount => ("service-account", "ServiceAccount", "ServiceAccountList"),
            Kind::Provider => ("oidc-provider", "OpenIDConnectProvider", "OpenIDConnectProviderList"),
            Kind::Policy => ("policy", "Policy", "PolicyList"),
        }
    }

    /// Begins a call that gives an entity's name. A `*` in the action stands for the kind.
    pub(super) fn call(self, action: &str, name: &str) -> Params {
        let (_, word, _) = self.words();
        Params::new(&action.replace('*', word)).with(&format!("{word}Name"), name)
    }

    pub(super) fn list(self, account: &Account) -> Report {
        let (columns, items): (&[&str], Vec<_>) = match self {
            Kind::User => {
                (&["name", "state", "groups", "arn"], account.users.iter().map(|one| user(account, &one.row)).collect())
            }
            Kind::Group => {
                (&["name", "created", "arn"], account.groups.iter().map(|one| group(account, &one.row)).collect())
            }
            Kind::Role => {
                (&["name", "created", "arn"], account.roles.iter().map(|one| role(account, &one.row)).collect())
            }
            Kind::ServiceAccount => (
                &["name", "user", "keys"],
                account.service_accounts.iter().map(|one| service_account(account, &one.row)).collect(),
            ),
            Kind::Provider => (
                &["url", "audiences", "arn"],
                account.providers.iter().map(|one| provider(account, &one.row)).collect(),
            ),
            Kind::Policy => {
                let built_in = built_in_policies().map(|one| policy(BUILT_IN_ACCOUNT, &one.row));
                (
                    &["name", "version", "arn"],
                    account.policies.iter().map(|one| policy(&account.id, &one.row)).chain(built_in).collect(),
                )
            }
        };
        fields::many(self.words().2, columns, items.into_iter())
    }

    pub(super) fn show(self, account: &Account, name: &str) -> Result<Report, Error> {
        let found = match self {
            Kind::User => account.users.get(name).map(|one| user(account, &one.row)),
            Kind::Group => account.groups.get(name).map(|one| group(account, &one.row)),
            Kind::Role => account.roles.get(name).map(|one| role(account, &one.row)),
            Kind::ServiceAccount => account.service_accounts.get(name).map(|one| service_account(account, &one.row)),
            Kind::Provider => Some(provider(account, find_provider(account, name)?.1)),
            Kind::Policy => {
                let (arn, row) = find_policy(account, name)?;
                arn::Arn::parse(&arn).map(|arn| policy(arn.account, row))
            }
        };
        let (word, kind, _) = self.words();
        Ok(fields::one(kind, found.ok_or_else(|| not_found(word, name))?))
    }
}

/// Finds a managed policy and its ARN by that ARN or its name. A built-in policy has precedence, so that a tenant cannot
/// change what its name means to an operator.
pub(super) fn find_policy<'a>(account: &'a Account, name: &str) -> Result<(String, &'a PolicyRow), Error> {
    let built_in = built_in_policies().find(|one| one.row.label.name.eq_ignore_ascii_case(name));
    let named =
        built_in.map(|one| (BUILT_IN_ACCOUNT, one)).or(account.policies.get(name).map(|one| (&*account.id, one)));
    let arn = named.map_or(name.to_owned(), |(id, one)| arn::entity(id, "policy", &one.row.label));
    managed_policy(account, &arn).map(|one| (arn, &one.row)).ok_or_else(|| not_found("policy", name))
}

/// Finds a provider and its ARN by its URL, with or without the scheme.
pub(super) fn find_provider<'a>(account: &'a Account, url: &str) -> Result<(String, &'a ProviderRow), Error> {
    let found = account.providers.iter().map(|one| &one.row).find(|row| row.url == url || row.label.name == url);
    found.map(|row| (arn::provider(&account.id, &row.label.name), row)).ok_or_else(|| not_found("provider", url))
}

fn document(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| text.into())
}

fn labelled(
    account_id: &str,
    kind: Kind,
    label: &Label,
    more: impl IntoIterator<Item = (&'static str, Value)>,
) -> Fields {
    let mut fields = vec![
        ("name", json!(label.name)),
        ("arn", json!(arn::entity(account_id, kind.words().0, label))),
        ("id", json!(label.id)),
        ("created", json!(time_text(label.created_ms))),
        ("description", json!(label.description)),
        ("tags", json!(label.tags)),
    ];
    fields.extend(more);
    fields
}

fn policies(permissions: &Permissions) -> impl Iterator<Item = (&'static str, Value)> {
    let inline = permissions.inline.iter().map(|(name, text)| (name, document(text)));
    [("policies", json!(permissions.attached)), ("inline_policies", inline.collect())].into_iter()
}

fn keys(account: &Account, subject: Subject) -> Value {
    account.keys_of(&subject).map(|key| key.id.as_str()).collect()
}

fn user(account: &Account, row: &UserRow) -> Fields {
    let groups = row.groups.iter().filter_map(|id| account.groups.by_id(id));
    let own = [
        ("boundary", json!(row.permissions.boundary)),
        ("groups", groups.map(|group| group.row.label.name.as_str()).collect()),
        ("keys", keys(account, Subject::User(row.label.id.clone()))),
        ("state", json!(if row.disabled { "DISABLED" } else { "ACTIVE" })),
        ("sessions_revoked", json!(row.revoke_before_ms.map(time_text))),
    ];
    labelled(&account.id, Kind::User, &row.label, policies(&row.permissions).chain(own))
}

fn group(account: &Account, row: &GroupRow) -> Fields {
    let members = account.users.iter().filter(|user| user.row.groups.contains(&row.label.id));
    let own = [("users", members.map(|user| user.row.label.name.as_str()).collect())];
    labelled(&account.id, Kind::Group, &row.label, policies(&row.permissions).chain(own))
}

fn role(account: &Account, row: &RoleRow) -> Fields {
    let own = [
        ("boundary", json!(row.permissions.boundary)),
        ("trust", document(&row.trust.document)),
        ("max_session_seconds", json!(row.session_s_max)),
        ("sessions_revoked", json!(row.revoke_before_ms.map(time_text))),
    ];
    labelled(&account.id, Kind::Role, &row.label, policies(&row.permissions).chain(own))
}

fn service_account(account: &Account, row: &ServiceAccountRow) -> Fields {
    let own = [
        ("user", json!(account.users.by_id(&row.parent).map(|user| &user.row.label.name))),
        ("policy", json!(row.policy.as_deref().map(document))),
        ("keys", keys(account, Subject::ServiceAccount(row.label.id.clone()))),
    ];
    labelled(&account.id, Kind::ServiceAccount, &row.label, own)
}

fn provider(account: &Account, row: &ProviderRow) -> Fields {
    labelled(&account.id, Kind::Provider, &row.label, [("url", json!(row.url)), ("audiences", json!(row.audiences))])
}

fn policy(account_id: &str, row: &PolicyRow) -> Fields {
    let in_force = row.versions.iter().find(|version| version.number == row.default_version);
    let own = [
        ("version", json!(row.default_version)),
        ("versions", row.versions.iter().map(|version| version.number).collect()),
        ("document", json!(in_force.map(|version| document(&version.document)))),
    ];
    labelled(account_id, Kind::Policy, &row.label, own)
}
