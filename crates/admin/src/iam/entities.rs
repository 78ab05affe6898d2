//! Names, lists and shows the IAM entities of an account, such as users, groups, roles and policies.

use super::answers::{self, Document};
use super::calls::not_found;
use crate::columns;
use plinth_diagnostics::answer::Time;
use std::collections::BTreeMap;

use crate::report::Report;
use plinth_diagnostics::error::Error;
use plinth_iam::api::Params;
use plinth_iam::arn;
use plinth_iam::directory::Account;
use plinth_iam::principal::{BUILT_IN_ACCOUNT, built_in_policies, managed_policy};
use plinth_protocol::iam::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    User,
    Group,
    Role,
    ServiceAccount,
    Provider,
    Policy,
}

impl Kind {
    /// Returns the word in commands and ARNs, and the one in the IAM API.
    pub(super) fn words(self) -> (&'static str, &'static str) {
        match self {
            Kind::User => ("user", "User"),
            Kind::Group => ("group", "Group"),
            Kind::Role => ("role", "Role"),
            Kind::ServiceAccount => ("service-account", "ServiceAccount"),
            Kind::Provider => ("oidc-provider", "OpenIDConnectProvider"),
            Kind::Policy => ("policy", "Policy"),
        }
    }

    /// Begins a call that gives an entity's name. A `*` in the action stands for the kind.
    pub(super) fn call(self, action: &str, name: &str) -> Params {
        let (_, word) = self.words();
        Params::new(&action.replace('*', word)).with(&format!("{word}Name"), name)
    }
}

/// Lists the users of an account.
pub(crate) fn users(account: &Account) -> Report<answers::UserList> {
    let items: Vec<_> = account.users.iter().map(|one| user(account, &one.row)).collect();
    let text = columns::many(&["name", "state", "groups", "arn"], &items);
    Report::done(answers::UserList { items }, text)
}

/// Lists the groups of an account.
pub(crate) fn groups(account: &Account) -> Report<answers::GroupList> {
    let items: Vec<_> = account.groups.iter().map(|one| group(account, &one.row)).collect();
    let text = columns::many(&["name", "created", "arn"], &items);
    Report::done(answers::GroupList { items }, text)
}

/// Lists the roles of an account.
pub(crate) fn roles(account: &Account) -> Report<answers::RoleList> {
    let items: Vec<_> = account.roles.iter().map(|one| role(account, &one.row)).collect();
    let text = columns::many(&["name", "created", "arn"], &items);
    Report::done(answers::RoleList { items }, text)
}

/// Lists the service accounts of an account.
pub(crate) fn service_accounts(account: &Account) -> Report<answers::ServiceAccountList> {
    let items: Vec<_> = account.service_accounts.iter().map(|one| service_account(account, &one.row)).collect();
    let text = columns::many(&["name", "user", "keys"], &items);
    Report::done(answers::ServiceAccountList { items }, text)
}

/// Lists the providers of an account.
pub(crate) fn providers(account: &Account) -> Report<answers::OpenIDConnectProviderList> {
    let items: Vec<_> = account.providers.iter().map(|one| provider(account, &one.row)).collect();
    let text = columns::many(&["url", "audiences", "arn"], &items);
    Report::done(answers::OpenIDConnectProviderList { items }, text)
}

/// Lists the policies of an account, and the built-in ones.
pub(crate) fn policies(account: &Account) -> Report<answers::PolicyList> {
    let built_in = built_in_policies().map(|one| policy(BUILT_IN_ACCOUNT, &one.row));
    let items: Vec<_> = account.policies.iter().map(|one| policy(&account.id, &one.row)).chain(built_in).collect();
    let text = columns::many(&["name", "version", "arn"], &items);
    Report::done(answers::PolicyList { items }, text)
}

/// Finds a managed policy and its ARN by that ARN or its name. A built-in policy has precedence, so that a tenant
/// cannot change what its name means to an operator.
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

fn document(text: &str) -> Document {
    Document(serde_json::from_str(text).unwrap_or_else(|_| text.into()))
}

fn label(account_id: &str, kind: Kind, label: &Label) -> answers::Label {
    answers::Label {
        name: label.name.clone(),
        arn: arn::entity(account_id, kind.words().0, label),
        id: label.id.clone(),
        created: Time(label.created_ms),
        description: label.description.clone(),
        tags: label.tags.clone(),
    }
}

fn inline_policies(permissions: &Permissions) -> BTreeMap<String, Document> {
    permissions.inline.iter().map(|(name, text)| (name.clone(), document(text))).collect()
}

fn keys(account: &Account, subject: Subject) -> Vec<String> {
    account.keys_of(&subject).map(|key| key.id.clone()).collect()
}

pub(super) fn user(account: &Account, row: &UserRow) -> answers::User {
    let groups = row.groups.iter().filter_map(|id| account.groups.by_id(id));
    answers::User {
        label: label(&account.id, Kind::User, &row.label),
        policies: row.permissions.attached.clone(),
        inline_policies: inline_policies(&row.permissions),
        boundary: row.permissions.boundary.clone(),
        groups: groups.map(|group| group.row.label.name.clone()).collect(),
        keys: keys(account, Subject::User(row.label.id.clone())),
        state: if row.disabled { "DISABLED" } else { "ACTIVE" },
        sessions_revoked: row.revoke_before_ms.map(Time),
    }
}

pub(super) fn group(account: &Account, row: &GroupRow) -> answers::Group {
    let members = account.users.iter().filter(|user| user.row.groups.contains(&row.label.id));
    answers::Group {
        label: label(&account.id, Kind::Group, &row.label),
        policies: row.permissions.attached.clone(),
        inline_policies: inline_policies(&row.permissions),
        users: members.map(|user| user.row.label.name.clone()).collect(),
    }
}

pub(super) fn role(account: &Account, row: &RoleRow) -> answers::Role {
    answers::Role {
        label: label(&account.id, Kind::Role, &row.label),
        policies: row.permissions.attached.clone(),
        inline_policies: inline_policies(&row.permissions),
        boundary: row.permissions.boundary.clone(),
        trust: document(&row.trust.document),
        max_session_seconds: row.session_s_max,
        sessions_revoked: row.revoke_before_ms.map(Time),
    }
}

pub(super) fn service_account(account: &Account, row: &ServiceAccountRow) -> answers::ServiceAccount {
    answers::ServiceAccount {
        label: label(&account.id, Kind::ServiceAccount, &row.label),
        user: account.users.by_id(&row.parent).map(|user| user.row.label.name.clone()),
        policy: row.policy.as_deref().map(document),
        keys: keys(account, Subject::ServiceAccount(row.label.id.clone())),
    }
}

pub(super) fn provider(account: &Account, row: &ProviderRow) -> answers::OpenIDConnectProvider {
    let label = label(&account.id, Kind::Provider, &row.label);
    answers::OpenIDConnectProvider { label, url: row.url.clone(), audiences: row.audiences.clone() }
}

pub(super) fn policy(account_id: &str, row: &PolicyRow) -> answers::Policy {
    let in_force = row.versions.iter().find(|version| version.number == row.default_version);
    answers::Policy {
        label: label(account_id, Kind::Policy, &row.label),
        version: row.default_version,
        versions: row.versions.iter().map(|version| version.number).collect(),
        document: in_force.map(|version| document(&version.document)),
    }
}
