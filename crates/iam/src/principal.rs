//! Principals: the callers of requests, authenticated or anonymous. A principal holds only ids; its permissions are
//! looked up in the IAM directory at each use.

use crate::arn::{self, Arn};
use crate::directory::{Account, Directory, Entry, account_id};
use crate::policy::{CANONICAL_USER, ConditionKey, Effect, Policy, PolicyError, PolicyKind, Reach, Values};
use plinth_protocol::iam::{AccountState, Label, ResourcePolicy, RoleRow, ServiceAccountRow, Subject, UserRow};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub use crate::managed::{BUILT_IN_ACCOUNT, built_in_policies, managed_policy};

/// Stands for the ARN, the account and the id of a caller without credentials.
pub const ANONYMOUS: &str = "anonymous";

/// The claims of an OpenID Connect token, by names such as `sub`.
pub type Claims = BTreeMap<String, Vec<String>>;

/// An authenticated caller, or one without credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)]
pub enum Principal {
    /// The request is not signed.
    Anonymous,
    /// The holder of an access key or a session.
    Identity(Identity),
    /// The holder of a verified OpenID Connect token. It can only assume a role.
    Federated {
        /// The provider whose token it is.
        provider_arn: String,
        /// What the token says.
        claims: Claims,
    },
}

/// Somebody within an account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The account's name.
    pub account: Arc<str>,
    /// Whom the credentials stand for.
    pub subject: Subject,
    /// Present if the credentials are temporary.
    pub session: Option<Session>,
}

/// What a session token says.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Session {
    /// The name of a role's session.
    pub name: String,
    /// When it was issued.
    pub issued_ms: u64,
    /// When it ends. Authentication checks this.
    pub expires_ms: u64,
    /// The inline session policy.
    pub policy: Option<Policy>,
    /// Managed session policies.
    pub policy_arns: Vec<String>,
    /// Session tags, which take precedence over the role's.
    pub tags: BTreeMap<String, String>,
    /// The keys of the tags that pass to the next role.
    pub transitive_tags: Vec<String>,
    /// Who began the chain of sessions.
    pub source_identity: Option<String>,
    /// The provider whose token was exchanged for the session.
    pub provider_arn: Option<String>,
    /// The [`SESSION_CLAIMS`](crate::policy::SESSION_CLAIMS) of that token.
    pub claims: Claims,
    /// The only folder that it can use, if the catalog has vended it.
    pub folder: Option<Folder>,
}

/// The keys of one bucket that begin with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Folder {
    /// The bucket's name.
    pub bucket: String,
    /// The prefix, with a slash at its end.
    pub prefix: String,
}

impl Session {
    pub(crate) fn is_restricted(&self) -> bool {
        self.policy.is_some() || !self.policy_arns.is_empty()
    }
}

impl Principal {
    /// Returns the holder of an access key.
    pub fn of(account: impl Into<Arc<str>>, subject: Subject) -> Self {
        Principal::Identity(Identity { account: account.into(), subject, session: None })
    }

    /// Returns the identity, if the caller has one in an account.
    pub fn identity(&self) -> Option<&Identity> {
        if let Principal::Identity(identity) = self { Some(identity) } else { None }
    }

    /// Returns the name of the caller's account.
    pub fn account(&self) -> Option<&Arc<str>> {
        self.identity().map(|identity| &identity.account)
    }

    /// Returns the ARN that GetCallerIdentity reports, or the unique id of a subject that has been deleted.
    pub fn arn(&self, directory: &Directory) -> String {
        match Resolved::find(directory, self) {
            Some(ref caller @ Resolved { service_account: Some(own), .. }) => {
                arn::entity(&caller.account_id(), "service-account", &own.row.label)
            }
            Some(ref caller @ Resolved { role: Some(role), session: Some(session), .. }) => {
                arn::assumed_role(&caller.account_id(), &role.row.label.name, &session.name)
            }
            Some(caller) => caller.arn().unwrap_or_else(|| caller.token().map_or(ANONYMOUS, |(arn, _)| arn).to_owned()),
            None => self.user_id(directory),
        }
    }

    /// Returns `aws:PrincipalArn`: the ARN of the account, the user or the role behind the credentials.
    pub fn principal_arn(&self, directory: &Directory) -> Option<String> {
        Resolved::find(directory, self)?.arn()
    }

    /// Returns the unique id that GetCallerIdentity reports.
    pub fn user_id(&self, directory: &Directory) -> String {
        match self {
            Principal::Anonymous => ANONYMOUS.to_owned(),
            Principal::Federated { provider_arn, claims } => {
                format!("{provider_arn}:{}", claims.get("sub").map(|values| values.concat()).unwrap_or_default())
            }
            Principal::Identity(Identity { account, subject, session }) => match (subject, session) {
                (Subject::Root, _) => id_of(directory.account(account), account).into_owned(),
                (Subject::Role(id), Some(session)) => format!("{id}:{}", session.name),
                (Subject::User(id) | Subject::ServiceAccount(id) | Subject::Role(id), _) => id.clone(),
            },
        }
    }

    /// Says whether the account and the subject exist and are enabled, and the session has not been revoked.
    pub fn is_active(&self, directory: &Directory) -> bool {
        Resolved::find(directory, self).is_some_and(|caller| caller.is_active())
    }
}

pub(crate) fn id_of<'a>(account: Option<&'a Account>, name: &str) -> Cow<'a, str> {
    account.map_or_else(|| account_id(name).into(), |account| Cow::Borrowed(&*account.id))
}

/// A principal with its rows of the directory.
///
/// To policies a service account is its parent, so that whatever denies the parent denies the service account.
pub(crate) struct Resolved<'a> {
    directory: &'a Directory,
    pub(crate) principal: &'a Principal,
    /// Absent for the root of an account that is not in the directory yet.
    pub(crate) account: Option<&'a Account>,
    pub(crate) user: Option<&'a Entry<UserRow>>,
    pub(crate) role: Option<&'a Entry<RoleRow>>,
    pub(crate) service_account: Option<&'a Entry<ServiceAccountRow>>,
    pub(crate) session: Option<&'a Session>,
}

impl<'a> Resolved<'a> {
    pub(crate) fn find(directory: &'a Directory, principal: &'a Principal) -> Option<Self> {
        let identity = principal.identity();
        let account = identity.and_then(|identity| directory.account(&identity.account));
        let (user, role, service_account) = match identity.map(|identity| &identity.subject) {
            None | Some(Subject::Root) => (None, None, None),
            Some(Subject::User(id)) => (Some(account?.users.by_id(id)?), None, None),
            Some(Subject::Role(id)) => (None, Some(account?.roles.by_id(id)?), None),
            Some(Subject::ServiceAccount(id)) => {
                let own = account?.service_accounts.by_id(id)?;
                (Some(account?.users.by_id(&own.row.parent)?), None, Some(own))
            }
        };
        let session = identity.and_then(|identity| identity.session.as_ref());
        Some(Resolved { directory, principal, account, user, role, service_account, session })
    }

    pub(crate) fn is_active(&self) -> bool {
        let Some(account) = self.account else { return self.session.is_none() };
        let is_valid = |session: &Session| {
            let of_user = self.user.and_then(|user| user.row.revoke_before_ms);
            let of_role = self.role.and_then(|role| role.row.revoke_before_ms);
            Some(session.issued_ms) >= account.row.revoke_before_ms.max(of_user).max(of_role)
                && session.provider_arn.as_ref().is_none_or(|arn| has_provider(account, arn))
        };
        account.row.state == AccountState::Active
            && self.user.is_none_or(|user| !user.row.disabled)
            && self.session.is_none_or(is_valid)
    }

    pub(crate) fn is_root(&self) -> bool {
        self.principal.identity().is_some_and(|identity| identity.subject == Subject::Root)
    }

    pub(crate) fn belongs_to(&self, account: &str) -> bool {
        self.principal.account().is_some_and(|own| **own == *account)
    }

    fn account_id(&self) -> Cow<'a, str> {
        self.principal.account().map_or(ANONYMOUS.into(), |name| id_of(self.account, name))
    }

    fn entity(&self) -> Option<(&'static str, &'a Label)> {
        self.user.map(|user| ("user", &user.row.label)).or(self.role.map(|role| ("role", &role.row.label)))
    }

    fn arn(&self) -> Option<String> {
        let id = self.principal.identity().map(|_| self.account_id())?;
        Some(self.entity().map_or_else(|| arn::root(&id), |(kind, label)| arn::entity(&id, kind, label)))
    }

    /// Returns the provider and the claims of the OpenID Connect token that the caller has shown.
    fn token(&self) -> Option<(&'a str, &'a Claims)> {
        match self.principal {
            Principal::Federated { provider_arn, claims } => Some((provider_arn, claims)),
            _ => Some((self.session?.provider_arn.as_ref()?, &self.session?.claims)),
        }
    }

    /// Says how a name in a resource policy applies. A permission goes to the entity that had the name when the policy was
    /// stored. A denial also goes to whoever has the name now.
    pub(crate) fn reach(&self, name: &str, effect: Effect, stored: &ResourcePolicy) -> Reach {
        let caller_if = |holds| if holds { Reach::Caller } else { Reach::None };
        let account_if = |holds: bool| if holds && !self.is_root() { Reach::Account } else { caller_if(holds) };
        match self.principal {
            Principal::Federated { provider_arn, .. } => {
                return caller_if(name == provider_arn || (name == "*" && effect == Effect::Deny));
            }
            _ if name == "*" => return Reach::Caller,
            Principal::Anonymous => return Reach::None,
            Principal::Identity(_) => {}
        }
        if let Some(account) = name.strip_prefix(CANONICAL_USER) {
            return account_if(self.belongs_to(account));
        }
        let id = self.account_id();
        let Some(arn) = Arn::parse(name).filter(|arn| arn.account == id) else { return account_if(name == id) };
        let is_named = match (arn.entity(), self.entity()) {
            (Some(("root", _)), _) => return account_if(true),
            (Some(("assumed-role", role)), Some(("role", label)))
                if self.session.is_some_and(|own| own.name == arn.name()) =>
            {
                role == label.name
            }
            (Some((named, _)), Some((kind, label))) if named == kind => arn.is(kind, label),
            _ => return Reach::None,
        };
        let is_bound = self.entity().is_some_and(|(_, label)| stored.principals.get(name) == Some(&label.id));
        caller_if(is_bound || (is_named && effect == Effect::Deny))
    }

    /// Returns the value of a key about the principal, and asks `other` for any other key.
    pub(crate) fn fact(
        &self,
        key: &ConditionKey<'_>,
        other: impl FnOnce() -> Option<Values<'a>>,
    ) -> Option<Values<'a>> {
        Some(match *key {
            ConditionKey::FederatedProvider => self.token()?.0.into(),
            ConditionKey::MultiFactorAuthAge => return None,
            ConditionKey::MultiFactorAuthPresent => self.session.map(|_| false)?.into(),
            ConditionKey::PrincipalAccount => Values::One(self.account_id()),
            ConditionKey::PrincipalArn => self.arn()?.into(),
            ConditionKey::PrincipalIsAwsService => self.principal.identity().map(|_| false)?.into(),
            ConditionKey::ViaAwsService => false.into(),
            ConditionKey::PrincipalType => Values::from(match self.principal {
                Principal::Anonymous => "Anonymous",
                Principal::Federated { .. } => "WebIdentityUser",
                _ if self.role.is_some() => "AssumedRole",
                _ if self.user.is_some() => "User",
                _ => "Account",
            }),
            ConditionKey::SourceIdentity => self.session?.source_identity.as_deref()?.into(),
            ConditionKey::TokenIssueTime => {
                let issued = OffsetDateTime::from_unix_timestamp_nanos(i128::from(self.session?.issued_ms) * 1_000_000);
                issued.ok()?.format(&Rfc3339).ok()?.into()
            }
            ConditionKey::UserId => match self.user {
                Some(user) => user.row.label.id.as_str().into(),
                None => self.principal.user_id(self.directory).into(),
            },
            ConditionKey::Username => self.user?.row.label.name.as_str().into(),
            ConditionKey::PrincipalTag(tag) => {
                let of_session = self.session.and_then(|session| Values::of_tag(&session.tags, tag));
                of_session.or_else(|| Values::of_tag(&self.entity()?.1.tags, tag))?
            }
            ConditionKey::Claim(name) => {
                let (provider, claims) = self.token()?;
                let (_, issuer) = Arn::parse(provider)?.entity()?;
                let (named, claim) = name.split_at_checked(issuer.len())?;
                let claim = claim.strip_prefix(':').filter(|_| named.eq_ignore_ascii_case(issuer))?;
                // A claim `SUB` that a user can set must never pass for `sub`.
                claims.get(&claim.to_ascii_lowercase()).or(claims.get(claim))?.iter().collect()
            }
            _ => return other(),
        })
    }
}

pub(crate) fn has_provider(account: &Account, arn: &str) -> bool {
    let entity = Arn::parse(arn).filter(|arn| *arn.account == *account.id).and_then(|arn| arn.entity());
    matches!(entity, Some(("oidc-provider", name)) if account.providers.get(name).is_some())
}

/// Checks a bucket policy or a trust policy, and records which users and roles its ARNs stand for now. As in AWS, an
/// account, a user or a role that does not exist is refused.
pub fn bind_principals(directory: &Directory, document: &str, kind: PolicyKind) -> Result<ResourcePolicy, PolicyError> {
    let mut principals = BTreeMap::new();
    for name in Policy::parse(document, kind)?.principals().filter(|name| *name != "*") {
        let canonical = name.strip_prefix(CANONICAL_USER);
        let invalid = || PolicyError::about("Invalid principal in policy", canonical.unwrap_or(name));
        let arn = Arn::parse(name);
        let account = match canonical {
            Some(account) => directory.account(account),
            None => directory.account_by_id(arn.map_or(name, |arn| arn.account)),
        };
        let account = account.filter(|account| account.row.state != AccountState::Closed).ok_or_else(invalid)?;
        let Some((arn, (kind, entity))) = arn.and_then(|arn| Some((arn, arn.entity()?))) else { continue };
        let label = match kind {
            "user" => account.users.get(entity).map(|user| &user.row.label),
            "role" | "assumed-role" => account.roles.get(entity).map(|role| &role.row.label),
            _ => continue,
        };
        let is_exact = |label: &&Label| if kind == "assumed-role" { label.name == entity } else { arn.is(kind, label) };
        principals.insert(name.to_owned(), label.filter(is_exact).ok_or_else(invalid)?.id.clone());
    }
    Ok(ResourcePolicy { document: document.to_owned(), principals })
}
