//! The limits that a pair of sites puts on requests. No policy can lift them.

use super::request::{Denial, Resource};
use crate::policy::Action;
use plinth_protocol::site::SiteRow;

/// The prefixes of the actions that a standby allows: those that only read, and those that issue temporary keys.
const READ_ONLY_PREFIXES: [&str; 7] =
    ["s3:Get", "s3:List", "iam:Get", "iam:List", "iam:Simulate", "iam:Lookup", "sts:"];

/// Decides a request of the other site. It may send replicas to the pair's buckets, and read no object.
pub(super) fn decide_for_peer(site: Option<&SiteRow>, action: Action, resource: Resource<'_>) -> Result<(), Denial> {
    use Action::*;
    let is_of_pair = |owner: &str| site.is_some_and(|site| site.has(owner));
    let is_allowed = match resource {
        Resource::Bucket(bucket) => is_of_pair(&bucket.owner) && action == GetBucketVersioning,
        Resource::Object { bucket, .. } if is_of_pair(&bucket.owner) => matches!(
            action,
            PutObject
                | DeleteObject
                | AbortMultipartUpload
                | PutObjectTagging
                | PutObjectVersionTagging
                | PutObjectRetention
                | PutObjectLegalHold
                | ReplicateObject
                | ReplicateDelete
                | ReplicateTags
        ),
        _ => false,
    };
    is_allowed.then_some(()).ok_or(Denial::Credentials)
}

/// Refuses changes of the pair's accounts at a standby, and most requests between an account of the pair and an account
/// outside it.
///
/// A policy may name an account outside the pair, and at the other site that name may belong to somebody else. So only
/// the original source allows such requests, and only while it leads.
pub(super) fn check(site: &SiteRow, caller: Option<&str>, owner: &str, action: Action) -> Result<(), Denial> {
    let is_leading_source = site.is_home && site.position.role.leads();
    if !is_leading_source && caller.is_some_and(|caller| site.has(caller) != site.has(owner)) {
        return Err(Denial::OutsidePair);
    }
    if site.freezes(owner) && !READ_ONLY_PREFIXES.iter().any(|start| action.name().starts_with(start)) {
        return Err(Denial::Standby);
    }
    Ok(())
}
