//! Authorisation: `authorise` is the only function that decides whether a principal may do an action on a resource.
//! docs/policies.md states its rules.

mod acl;
mod evaluation;
mod request;
mod sharing;
mod site;

pub use request::{Denial, Explanation, Layer, Matched, ObjectAcl, Resource};

use crate::directory::{Account, Directory};
use crate::policy::{Action, Budget, ConditionKey, Context, EVALUATION_STEPS_MAX, Reach, Values};
use crate::principal::{Folder, Principal, Resolved, Session, has_provider, id_of};
use evaluation::Evaluation;
use plinth_protocol::iam::{AccountState, BucketAccess, Ownership};
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::Share;
use plinth_protocol::site::SITE_ACCOUNT;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Proof that an action on a resource is allowed. Only [`authorise`] makes one, but for [`Grant::of_index`].
#[derive(Debug, Clone)]
pub struct Grant {
    action: Action,
    target: Target,
    share: Option<Box<str>>,
}

#[derive(Debug, Clone)]
enum Target {
    Bucket(Arc<BucketRow>),
    Object(Arc<BucketRow>, Box<str>),
    NewBucket(Box<str>),
    Other,
}

impl Grant {
    /// Lets the catalog read or replace the index of a bucket, which no caller needs a right to. It fits no other key.
    pub fn of_index(bucket: &Arc<BucketRow>, writes: bool) -> Self {
        let action = if writes { Action::PutObject } else { Action::GetObject };
        Grant { action, target: Target::Object(bucket.clone(), plinth_tables::INDEX_KEY.into()), share: None }
    }

    /// Returns what is allowed.
    pub fn action(&self) -> Action {
        self.action
    }

    /// Returns the bucket, if the resource is a bucket or an object.
    pub fn bucket(&self) -> Option<&Arc<BucketRow>> {
        if let Target::Bucket(bucket) | Target::Object(bucket, _) = &self.target { Some(bucket) } else { None }
    }

    /// Returns the directory's name of the share that covers the request, if one does.
    pub fn share(&self) -> Option<&str> {
        self.share.as_deref()
    }

    /// Returns the key, if the resource is an object.
    pub fn key(&self) -> Option<&str> {
        if let Target::Object(_, key) = &self.target { Some(key) } else { None }
    }

    /// Returns the name, if the resource is a new bucket.
    pub fn new_bucket(&self) -> Option<&str> {
        if let Target::NewBucket(name) = &self.target { Some(name) } else { None }
    }
}

/// Decides a request. The keys about the principal and the resource's account come from the directory, never from
/// `context`.
pub fn authorise(
    directory: &Directory,
    principal: &Principal,
    action: Action,
    resource: Resource<'_>,
    context: &dyn Context,
) -> Result<Grant, Denial> {
    let request = Request::new(directory, principal, action, resource, context)?;
    request.decide(&request, &Budget::new(), None)?;
    let target = match resource {
        Resource::Bucket(bucket) => Target::Bucket(bucket.clone()),
        Resource::Object { bucket, key, .. } => Target::Object(bucket.clone(), key.into()),
        Resource::NewBucket(name) => Target::NewBucket(name.into()),
        Resource::Objects { .. } | Resource::Account { .. } | Resource::Role { .. } => Target::Other,
    };
    Ok(Grant { action, target, share: request.share.get().map(|share| share.name().into()) })
}

/// Simulates [`authorise`] and names the statements. Here `context` can also replace the keys about the principal. To try
/// other documents, edit a clone of the directory.
pub fn explain(
    directory: &Directory,
    principal: &Principal,
    action: Action,
    resource: Resource<'_>,
    context: &dyn Context,
) -> Explanation {
    let (mut matched, missing, budget) = (Vec::new(), RefCell::default(), Budget::new());
    let outcome = Request::new(directory, principal, action, resource, context).and_then(|request| {
        request.decide(&Simulated { request: &request, missing: &missing }, &budget, Some(&mut matched))
    });
    Explanation {
        outcome,
        matched,
        missing_keys: missing.into_inner().into_iter().collect(),
        steps: EVALUATION_STEPS_MAX - budget.left(),
    }
}

struct Simulated<'a, 'b> {
    request: &'a Request<'b>,
    missing: &'a RefCell<BTreeSet<String>>,
}

impl Context for Simulated<'_, '_> {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        let values = self.request.context.get(key).or_else(|| self.request.get(key));
        self.missing.borrow_mut().extend(values.is_none().then(|| key.to_string()));
        values
    }
}

struct Request<'a> {
    directory: &'a Directory,
    caller: Resolved<'a>,
    action: Action,
    resource: Resource<'a>,
    context: &'a dyn Context,
    /// The name of the resource's account.
    owner: &'a str,
    owner_account: Option<&'a Account>,
    /// The share that the decision has found.
    share: Cell<Option<&'a Share>>,
}

impl Context for Request<'_> {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        self.caller.fact(key, || match (key, self.resource) {
            (ConditionKey::S3ResourceAccount, _) if self.action.service() != "s3" => None,
            (ConditionKey::ResourceAccount | ConditionKey::S3ResourceAccount, _) => {
                Some(Values::One(id_of(self.owner_account, self.owner)))
            }
            (ConditionKey::ResourceTag(tag) | ConditionKey::IamResourceTag(tag), Resource::Role { role, .. }) => {
                Values::of_tag(&self.owner_account?.roles.get(role)?.row.label.tags, tag)
            }
            _ => self.context.get(key),
        })
    }
}

fn require(holds: bool, denial: Denial) -> Result<(), Denial> {
    if holds { Ok(()) } else { Err(denial) }
}

impl<'a> Request<'a> {
    fn new(
        directory: &'a Directory,
        principal: &'a Principal,
        action: Action,
        resource: Resource<'a>,
        context: &'a dyn Context,
    ) -> Result<Self, Denial> {
        let caller = Resolved::find(directory, principal).filter(Resolved::is_active).ok_or(Denial::Inactive)?;
        let owner: &str = match resource {
            Resource::Bucket(bucket) | Resource::Object { bucket, .. } | Resource::Objects { bucket, .. } => {
                &bucket.owner
            }
            Resource::Account { account, .. } | Resource::Role { account, .. } => account,
            Resource::NewBucket(_) => principal.account().ok_or(Denial::Implicit(Layer::Identity))?,
        };
        let owner_account = if caller.belongs_to(owner) { caller.account } else { directory.account(owner) };
        require(owner_account.is_none_or(|account| account.row.state == AccountState::Active), Denial::OwnerSuspended)?;
        Ok(Request { directory, caller, action, resource, context, owner, owner_account, share: Cell::new(None) })
    }

    fn decide(&self, context: &dyn Context, budget: &Budget, matched: Option<&mut Vec<Matched>>) -> Result<(), Denial> {
        let Request { directory, ref caller, action, resource, .. } = *self;
        if caller.belongs_to(SITE_ACCOUNT) {
            return site::decide_for_peer(directory.site(), action, resource);
        }
        if let Some(pair) = directory.site() {
            site::check(pair, caller.principal.account().map(|name| &**name), self.owner, action)?;
        }
        require(self.credentials_fit(), Denial::Credentials)?;
        let mut evaluation =
            Evaluation { directory, caller, action, resource, context, matched, budget, arn: None, denied: None };
        match resource {
            Resource::Bucket(bucket) | Resource::Objects { bucket, .. } => {
                self.decide_in_bucket(evaluation, bucket, ObjectAcl::Known(None))
            }
            Resource::Object { bucket, acl, .. } => self.decide_in_bucket(evaluation, bucket, acl),
            Resource::Role { role, .. } => self.decide_trust(evaluation, role),
            // As in AWS, these need no permission: they give the caller nothing that it lacks.
            _ if matches!(action, Action::GetCallerIdentity | Action::GetSessionToken) => {
                self.combine(self.owner, true, Reach::None)
            }
            Resource::NewBucket(_) | Resource::Account { .. } => {
                let by_identity = evaluation.identity_allows();
                evaluation.finish()?;
                self.combine(self.owner, by_identity, Reach::None)
            }
        }
    }

    /// Says whether this kind of credentials can be used for the action at all. A restriction would be worth nothing if its
    /// holder could make a key, change a policy or begin a session that is free of it.
    fn credentials_fit(&self) -> bool {
        let Resolved { principal, session, service_account, role, .. } = self.caller;
        if let Principal::Federated { provider_arn, .. } = principal {
            return matches!(
                self.action,
                Action::AssumeRoleWithWebIdentity | Action::TagSession | Action::SetSourceIdentity
            ) && self.owner_account.is_some_and(|account| has_provider(account, provider_arn));
        }
        if let Some(folder) = session.and_then(|session| session.folder.as_ref()) {
            return self.is_within(folder);
        }
        let is_restricted =
            session.is_some_and(Session::is_restricted) || service_account.is_some_and(|own| own.policy.is_some());
        let only_reads =
            || ["iam:Get", "iam:List", "iam:Simulate"].iter().any(|verb| self.action.name().starts_with(verb));
        match (self.action.service(), self.action) {
            ("s3", _) => true,
            _ if principal.identity().is_none() => false,
            ("iam", _) if session.is_some() && role.is_none() => false,
            ("iam", _) => (!is_restricted && service_account.is_none()) || only_reads(),
            (_, Action::GetCallerIdentity | Action::GetAccessKeyInfo) => true,
            (_, Action::GetSessionToken) => session.is_none(),
            (_, Action::AssumeRoleWithWebIdentity) => false,
            _ => !is_restricted,
        }
    }

    /// Says whether the request uses nothing but a folder. No policy, ACL or share can widen that.
    fn is_within(&self, folder: &Folder) -> bool {
        let lists_it = || {
            let prefixes = self.context.get(&ConditionKey::Prefix);
            prefixes.is_some_and(|it| it.as_slice().first().is_some_and(|prefix| prefix.starts_with(&folder.prefix)))
        };
        match (self.resource, self.action) {
            (Resource::Object { bucket, key, .. }, _) => {
                bucket.name == folder.bucket && key.starts_with(&folder.prefix)
            }
            (Resource::Bucket(bucket), Action::ListBucket) => bucket.name == folder.bucket && lists_it(),
            (Resource::Bucket(bucket), Action::GetBucketLocation) => bucket.name == folder.bucket,
            _ => false,
        }
    }

    /// Within an account either side can allow. Across accounts both must.
    fn combine(&self, owner: &str, by_identity: bool, by_resource: Reach) -> Result<(), Denial> {
        if self.caller.belongs_to(owner) {
            return require(by_identity || by_resource == Reach::Caller, Denial::Implicit(Layer::Identity));
        }
        require(by_identity || self.caller.principal.identity().is_none(), Denial::Implicit(Layer::Identity))?;
        require(by_resource != Reach::None, Denial::Implicit(Layer::Resource))
    }

    fn decide_trust(&self, mut evaluation: Evaluation<'_>, name: &str) -> Result<(), Denial> {
        let untrusted = Denial::Implicit(Layer::Resource);
        let role = self.owner_account.and_then(|account| account.roles.get(name)).ok_or(untrusted)?;
        let by_identity = evaluation.identity_allows();
        let by_trust =
            evaluation.resource_allows(("role", name), role.policy.as_ref().ok_or(untrusted)?, &role.row.trust);
        evaluation.finish()?;
        require(by_trust != Reach::None && self.action.service() == "sts", untrusted)?;
        self.combine(self.owner, by_identity, by_trust)
    }

    fn decide_in_bucket(
        &self,
        mut evaluation: Evaluation<'_>,
        bucket: &BucketRow,
        object: ObjectAcl<'_>,
    ) -> Result<(), Denial> {
        let (caller, action) = (&self.caller, self.action);
        let is_own = caller.belongs_to(self.owner);
        let is_on_policy =
            matches!(action, Action::GetBucketPolicy | Action::PutBucketPolicy | Action::DeleteBucketPolicy);
        if is_on_policy && is_own && caller.is_root() {
            // No bucket policy locks its owner out for good.
            return evaluation.finish();
        }
        let entry = self.owner_account.and_then(|account| account.bucket(bucket.bucket));
        let private = BucketAccess::private(bucket.bucket);
        let access = entry.map_or(&private, |entry| &entry.row);
        let block = access.public_access.unwrap_or_default();
        let by_identity = evaluation.identity_allows();
        if sharing::is_open(self.directory, bucket, action) {
            // No bucket policy counts: what anybody can read must equal the catalogue.
            return evaluation.finish();
        }
        let mut by_policy = Reach::None;
        if let Some((policy, stored)) = entry.and_then(|entry| entry.policy.as_ref()).zip(access.policy.as_ref()) {
            by_policy = evaluation.resource_allows(("bucket", &bucket.name), policy, stored);
            if block.restrict_buckets && policy.is_public() && !is_own {
                by_policy = Reach::None;
            }
        }
        let context = evaluation.context;
        evaluation.finish()?;
        let is_labelled = self.owner_account.is_some_and(|account| account.label(bucket.labelled_id()).is_some());
        if !is_own {
            let sides = self.owner_account.zip(self.caller.principal.account());
            self.share.set(sides.and_then(|(owner, to)| sharing::find(owner, to, (action, self.resource), context)));
            match self.share.get() {
                Some(_) => by_policy = Reach::Account,
                None => require(!is_labelled, Denial::Unshared)?,
            }
        }
        let (owner, acl) = match (acl::on_object(action), object) {
            _ if is_labelled || access.ownership == Some(Ownership::BucketOwnerEnforced) => (self.owner, None),
            (None, _) => (self.owner, access.acl.as_ref().zip(acl::on_bucket(action))),
            (Some(_), ObjectAcl::Known(None)) => (self.owner, None),
            (Some(needed), ObjectAcl::Known(Some(acl))) => (acl.owner.as_str(), Some((acl, needed))),
            (Some(_), ObjectAcl::Unknown) => {
                self.combine(self.owner, by_identity, Reach::Caller)?;
                return Err(Denial::NeedsObjectAcl);
            }
        };
        if owner != self.owner {
            // The bucket's policy cannot give away an object of another account, and only identity policies let that
            // account's users into this bucket.
            by_policy = Reach::None;
            self.combine(self.owner, by_identity, Reach::Caller)?;
        }
        let by_acl = acl.map_or(Reach::None, |(acl, needed)| acl::reach(acl, needed, caller, block.ignore_acls));
        self.combine(owner, by_identity, by_policy.max(by_acl))?;
        require(is_own || !is_on_policy, Denial::OwnerOnly)
    }
}
