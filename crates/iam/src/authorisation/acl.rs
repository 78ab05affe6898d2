//! The mapping between S3 actions and the permissions of bucket and object ACLs.

use crate::policy::{Action, Reach};
use crate::principal::Resolved;
use plinth_protocol::iam::{Acl, Grantee, Permission};

/// Returns the permission in a bucket's ACL that allows an action.
pub(super) fn on_bucket(action: Action) -> Option<Permission> {
    use Action::*;
    match action {
        ListBucket | ListBucketVersions | ListBucketMultipartUploads => Some(Permission::Read),
        PutObject | DeleteObject => Some(Permission::Write),
        GetBucketAcl => Some(Permission::ReadAcp),
        PutBucketAcl => Some(Permission::WriteAcp),
        _ => None,
    }
}

/// Returns the permission in an object's ACL that allows an action. The object's owner decides about these actions.
pub(super) fn on_object(action: Action) -> Option<Permission> {
    use Action::*;
    match action {
        GetObject | GetObjectVersion | GetObjectAttributes | GetObjectVersionAttributes => Some(Permission::Read),
        GetObjectAcl | GetObjectVersionAcl => Some(Permission::ReadAcp),
        PutObjectAcl | PutObjectVersionAcl => Some(Permission::WriteAcp),
        _ => None,
    }
}

/// Says how an ACL gives a permission to the caller.
pub(super) fn reach(acl: &Acl, needed: Permission, caller: &Resolved<'_>, ignore_public: bool) -> Reach {
    let grants = acl.grants.iter().filter(|(_, given)| [needed, Permission::FullControl].contains(given));
    let reaches = grants.map(|(grantee, _)| match grantee {
        Grantee::Account(name) if caller.belongs_to(name) => Reach::Account,
        Grantee::AllUsers if !ignore_public => Reach::Caller,
        Grantee::AuthenticatedUsers if !ignore_public && caller.principal.identity().is_some() => Reach::Caller,
        _ => Reach::None,
    });
    reaches.max().unwrap_or_default()
}
