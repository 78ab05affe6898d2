//! What a pair of sites means for a request. No policy can widen these rules.

use super::request::{Denial, Resource};
use crate::policy::Action;
use plinth_protocol::site::SiteRow;

/// How the names of the actions begin that change nothing.
const READS: [&str; 7] = ["s3:Get", "s3:List", "iam:Get", "iam:List", "iam:Simulate", "iam:Lookup", "sts:"];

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

/// Refuses a change at a standby, and a request between an account of the pair and another one.
///
/// Policies name accounts, and one that the pair lacks may be somebody else's at the other site. So only the source admits them.
pub(super) fn check(site: &SiteRow, caller: Option<&str>, owner: &str, action: Action) -> Result<(), Denial> {
    let is_at_home = site.is_home && site.position.role.leads();
    if !is_at_home && caller.is_some_and(|caller| site.has(caller) != site.has(owner)) {
        return Err(Denial::OutsidePair);
    }
    if site.freezes(owner) && !READS.iter().any(|start| action.name().starts_with(start)) {
        return Err(Denial::Standby);
    }
    Ok(())
}
