//! Operations shared by all named entities of the IAM API, such as users, roles and policies: lookup, ARNs, and the
//! validation of names and paths.

use plinth_protocol::iam::{
    Edit, Entity, GroupRow, Label, Permissions, PolicyRow, ProviderRow, RoleRow, ServiceAccountRow, UserRow,
};
use std::net::IpAddr;

use super::error::{ApiError, ApiResult};
use crate::arn;
use crate::directory::Account;

/// Longest path, in bytes.
const PATH_BYTES_MAX: usize = 512;
/// Longest URL of an issuer, in bytes.
const URL_BYTES_MAX: usize = 255;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    User,
    Group,
    Role,
    ServiceAccount,
    Policy,
    Provider,
}

/// What the protocol calls a kind and its parts.
pub(super) struct Words {
    pub in_arn: &'static str,
    pub element: &'static str,
    /// The parameter and the element of the name.
    pub name: &'static str,
    pub id: &'static str,
    pub id_prefix: &'static str,
}

impl Kind {
    pub(super) fn words(self) -> Words {
        let [in_arn, element, name, id, id_prefix] = match self {
            Kind::User => ["user", "User", "UserName", "UserId", "AIDA"],
            Kind::Group => ["group", "Group", "GroupName", "GroupId", "AGPA"],
            Kind::Role => ["role", "Role", "RoleName", "RoleId", "AROA"],
            Kind::ServiceAccount => {
                ["service-account", "ServiceAccount", "ServiceAccountName", "ServiceAccountId", "ASVA"]
            }
            Kind::Policy => ["policy", "Policy", "PolicyName", "PolicyId", "ANPA"],
            Kind::Provider => ["oidc-provider", "Provider", "Url", "ProviderId", "AOPA"],
        };
        Words { in_arn, element, name, id, id_prefix }
    }

    /// Returns the parameter that names an existing entity.
    pub(super) fn parameter(self) -> &'static str {
        match self {
            Kind::Policy => "PolicyArn",
            Kind::Provider => "OpenIDConnectProviderArn",
            _ => self.words().name,
        }
    }

    pub(super) fn arn(self, account_id: &str, label: &Label) -> String {
        arn::entity(account_id, self.words().in_arn, label)
    }

    pub(super) fn find<'a>(self, account: &'a Account, name: &str) -> Option<Named<'a>> {
        Some(match self {
            Kind::User => Named::User(&account.users.get(name)?.row),
            Kind::Group => Named::Group(&account.groups.get(name)?.row),
            Kind::Role => Named::Role(&account.roles.get(name)?.row),
            Kind::ServiceAccount => Named::ServiceAccount(&account.service_accounts.get(name)?.row),
            Kind::Policy => Named::Policy(&account.policies.get(name)?.row),
            Kind::Provider => Named::Provider(&account.providers.get(name)?.row),
        })
    }

    /// Returns the name that a parameter gives an entity, if it is well-formed.
    pub(super) fn checked_name(self, text: &str) -> ApiResult<&str> {
        let max = match self {
            Kind::User | Kind::Role | Kind::ServiceAccount => 64,
            Kind::Group | Kind::Policy => 128,
            Kind::Provider => return issuer_name(text),
        };
        if (1..=max).contains(&text.len()) && text.bytes().all(is_name_byte) {
            return Ok(text);
        }
        Err(ApiError::validation(format!("{} must be 1 to {max} letters, digits and +=,.@_-.", self.words().name)))
    }

    pub(super) fn checked_path(self, path: &str) -> ApiResult<&str> {
        let is_allowed = |byte: u8| match self {
            Kind::Policy => byte == b'/' || is_name_byte(byte),
            // The entity's ARN would act as a pattern in a policy.
            _ => byte.is_ascii_graphic() && !b"*?$".contains(&byte),
        };
        if path.starts_with('/') && path.ends_with('/') && path.len() <= PATH_BYTES_MAX && path.bytes().all(is_allowed)
        {
            return Ok(path);
        }
        Err(ApiError::validation(format!(
            "A path begins and ends with /, and has at most {PATH_BYTES_MAX} characters such as letters and digits."
        )))
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte)
}

/// Returns an issuer's URL without its scheme.
fn issuer_name(url: &str) -> ApiResult<&str> {
    let (scheme, name) = url.split_once("://").unwrap_or_default();
    let authority = name.split('/').next().unwrap_or_default();
    let port = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let host = port.map_or(authority, |(host, _)| host);
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let is_loopback = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%/:[]".contains(&byte));
    match scheme {
        _ if host.is_empty() || !is_plain || url.len() > URL_BYTES_MAX => {}
        "https" => return Ok(name),
        "http" if is_loopback => return Ok(name),
        _ => {}
    }
    Err(ApiError::validation(format!(
        "Url must be https, or http on loopback, of at most {URL_BYTES_MAX} bytes, without user, query or fragment."
    )))
}

/// An entity in the directory.
#[derive(Debug, Clone, Copy)]
pub(super) enum Named<'a> {
    User(&'a UserRow),
    Group(&'a GroupRow),
    Role(&'a RoleRow),
    ServiceAccount(&'a ServiceAccountRow),
    Policy(&'a PolicyRow),
    Provider(&'a ProviderRow),
}

static NO_PERMISSIONS: Permissions =
    Permissions { inline: std::collections::BTreeMap::new(), attached: Vec::new(), boundary: None };

impl<'a> Named<'a> {
    /// Returns all that can have policies attached, ordered by kind and name.
    pub(super) fn holders(account: &'a Account) -> impl Iterator<Item = Self> {
        let groups = account.groups.iter().map(|group| Named::Group(&group.row));
        let roles = account.roles.iter().map(|role| Named::Role(&role.row));
        groups.chain(roles).chain(account.users.iter().map(|user| Named::User(&user.row)))
    }

    fn parts(self) -> (Kind, &'a Label, &'a Permissions) {
        match self {
            Named::User(row) => (Kind::User, &row.label, &row.permissions),
            Named::Group(row) => (Kind::Group, &row.label, &row.permissions),
            Named::Role(row) => (Kind::Role, &row.label, &row.permissions),
            Named::ServiceAccount(row) => (Kind::ServiceAccount, &row.label, &NO_PERMISSIONS),
            Named::Policy(row) => (Kind::Policy, &row.label, &NO_PERMISSIONS),
            Named::Provider(row) => (Kind::Provider, &row.label, &NO_PERMISSIONS),
        }
    }

    pub(super) fn kind(self) -> Kind {
        self.parts().0
    }

    pub(super) fn label(self) -> &'a Label {
        self.parts().1
    }

    pub(super) fn permissions(self) -> &'a Permissions {
        self.parts().2
    }

    /// Returns a copy with another label, and other permissions if its kind has any.
    pub(super) fn with(self, label: Label, permissions: Permissions) -> Entity {
        match self {
            Named::User(row) => Entity::User(UserRow { label, permissions, ..row.clone() }),
            Named::Group(_) => Entity::Group(GroupRow { label, permissions }),
            Named::Role(row) => Entity::Role(RoleRow { label, permissions, ..row.clone() }),
            Named::ServiceAccount(row) => Entity::ServiceAccount(ServiceAccountRow { label, ..row.clone() }),
            Named::Policy(row) => Entity::Policy(PolicyRow { label, ..row.clone() }),
            Named::Provider(row) => Entity::Provider(ProviderRow { label, ..row.clone() }),
        }
    }

    fn entity(self) -> Entity {
        self.with(self.label().clone(), self.permissions().clone())
    }

    /// Returns the edits that replace the entity: none if the new one is the same.
    pub(super) fn replace(self, new: Entity) -> Vec<Edit> {
        if new == self.entity() { Vec::new() } else { vec![Edit::Put(new)] }
    }

    pub(super) fn relabel(self, label: Label) -> Vec<Edit> {
        self.replace(self.with(label, self.permissions().clone()))
    }

    pub(super) fn remove(self) -> Edit {
        let key = self.entity().key("");
        Edit::Remove((key.kind, key.name))
    }
}
