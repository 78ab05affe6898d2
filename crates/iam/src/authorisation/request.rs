//! The input and output types of authorisation: the resource of a request, and the denial or explanation that results.

use crate::arn;
use crate::directory::Directory;
use crate::policy::Effect;
use plinth_protocol::iam::Acl;
use plinth_protocol::object::BucketRow;
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

/// What an action is done to.
#[derive(Debug, Clone, Copy)]
pub enum Resource<'a> {
    /// A bucket.
    Bucket(&'a Arc<BucketRow>),
    /// An object, which need not exist.
    Object {
        /// Its bucket.
        bucket: &'a Arc<BucketRow>,
        /// Its key.
        key: &'a str,
        /// What is known of its ACL.
        acl: ObjectAcl<'a>,
    },
    /// All objects below a prefix, present and future. An action on them is allowed only if no key or tag that one of
    /// them could have would get it refused.
    Objects {
        /// Their bucket.
        bucket: &'a Arc<BucketRow>,
        /// What their keys begin with.
        prefix: &'a str,
        /// What their keys do not begin with.
        except: &'a [String],
    },
    /// The name of a bucket that the caller's account is to own.
    NewBucket(&'a str),
    /// Something that has no policy of its own, such as a user or the list of buckets. No other account can use it.
    Account {
        /// The name of the account that it belongs to.
        account: &'a str,
        /// Its ARN, or `*`.
        arn: &'a str,
    },
    /// A role that is to be assumed. One that does not exist is refused like one that does not trust the caller.
    Role {
        /// The name of its account.
        account: &'a str,
        /// Its name.
        role: &'a str,
    },
}

impl<'a> Resource<'a> {
    /// Returns what the `Resource` element of a statement is matched with.
    pub fn arn(&self, directory: &Directory) -> Cow<'a, str> {
        match *self {
            Resource::Bucket(bucket) => arn::bucket(&bucket.name).into(),
            Resource::Object { bucket, key, .. } | Resource::Objects { bucket, prefix: key, .. } => {
                arn::object(&bucket.name, key).into()
            }
            Resource::NewBucket(name) => arn::bucket(name).into(),
            Resource::Account { arn, .. } => arn.into(),
            Resource::Role { account, role } => {
                let found = directory.account(account).and_then(|account| Some((account, account.roles.get(role)?)));
                found.map_or(role.into(), |(account, role)| arn::entity(&account.id, "role", &role.row.label).into())
            }
        }
    }
}

/// What is known of an object's ACL. It counts only where the bucket's ownership controls enable ACLs.
#[derive(Debug, Clone, Copy)]
pub enum ObjectAcl<'a> {
    /// The object has not been read.
    Unknown,
    /// An object without an ACL, or one that does not exist, is private and belongs to the bucket's owner.
    Known(Option<&'a Acl>),
}

/// The part that a policy plays in a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layer {
    /// A policy of the user, of one of its groups, or of the role.
    Identity,
    /// The bucket's policy, or the role's trust policy.
    Resource,
    /// The permissions boundary.
    Boundary,
    /// A session policy.
    Session,
    /// The service account's own policy.
    ServiceAccount,
}

impl fmt::Display for Layer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Layer::Identity => "identity-based policy",
            Layer::Resource => "resource-based policy",
            Layer::Boundary => "permissions boundary",
            Layer::Session => "session policy",
            Layer::ServiceAccount => "service account policy",
        })
    }
}

/// Why a request is refused. The reason is not for callers from other accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// A statement denies it.
    #[error("an explicit deny in the {0}")]
    Explicit(Layer),
    /// A layer that has to allow it does not.
    #[error("no {0} allows the action")]
    Implicit(Layer),
    /// Ask again with [`ObjectAcl::Known`].
    #[error("the object's ACL decides")]
    NeedsObjectAcl,
    /// The caller is not active.
    #[error("the caller is deleted or disabled, its account suspended, or its session revoked")]
    Inactive,
    /// The resource's account is not active.
    #[error("the resource's account is suspended")]
    OwnerSuspended,
    /// Policies allow it, but the caller is of another account. S3 answers `MethodNotAllowed`.
    #[error("only the bucket's account can manage its policy")]
    OwnerOnly,
    /// The caller is of another account than a labelled bucket.
    #[error("the bucket has a label, and no share allows the action")]
    Unshared,
    /// The action changes an account that the other site of a pair leads. S3 answers `InvalidBucketState`.
    #[error("this site is the standby of the account, and takes no changes")]
    Standby,
    /// Only one of the caller's and the resource's accounts belongs to the pair of sites.
    #[error("this site admits no request between an account of its pair and another one")]
    OutsidePair,
    /// The action could give derived credentials more than they have.
    #[error("these credentials cannot be used for the action")]
    Credentials,
    /// The evaluation has reached [`EVALUATION_STEPS_MAX`](crate::policy::EVALUATION_STEPS_MAX).
    #[error("the policies are too complex to evaluate for this request")]
    TooComplex,
}

impl Denial {
    /// Says whether the refusal is more than the lack of a permission.
    pub fn is_explicit(&self) -> bool {
        !matches!(self, Denial::Implicit(_) | Denial::NeedsObjectAcl)
    }
}

/// A statement that matches a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Matched {
    /// The part that its policy plays.
    pub layer: Layer,
    /// What has the policy: `user`, `group`, `role`, `service-account`, `session` or `bucket`.
    pub holder_kind: &'static str,
    /// The name of that.
    pub holder: String,
    /// The ARN of a managed policy, the name of an inline policy, or nothing for a policy without a name.
    pub policy: String,
    /// The statement's place in the policy, from 0.
    pub index: usize,
    /// Its `Sid`.
    pub sid: Option<String>,
    /// Its `Effect`.
    pub effect: Effect,
}

/// A decision with its reasons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The decision.
    pub outcome: Result<(), Denial>,
    /// All statements that match.
    pub matched: Vec<Matched>,
    /// The keys that a statement has asked for and that have no value, in alphabetical order.
    pub missing_keys: Vec<String>,
    /// The steps that the decision has taken.
    pub steps: usize,
}

impl Explanation {
    /// Returns the statements that decide. There are none for an implicit denial, or if ownership or an ACL allows.
    pub fn deciding(&self) -> impl Iterator<Item = &Matched> {
        self.matched.iter().filter(|matched| {
            matches!((self.outcome, matched.effect), (Ok(()), Effect::Allow) | (Err(Denial::Explicit(_)), Effect::Deny))
        })
    }
}
