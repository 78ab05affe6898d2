//! What a share and a publication allow: to list and read current objects. Old versions stay the owner's.

use super::request::Resource;
use crate::directory::{Account, Directory};
use crate::policy::{Action, ConditionKey, Context};
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::{OPEN_DATA_BUCKET, Share};

/// Returns whether an action reads open data or its catalogue.
pub(super) fn is_open(directory: &Directory, bucket: &BucketRow, action: Action) -> bool {
    if !bucket.rules().is_snapshot() {
        return action == Action::GetObject && bucket.name == OPEN_DATA_BUCKET;
    }
    matches!(action, Action::GetObject | Action::ListBucket | Action::GetBucketLocation)
        && directory.publication(&bucket.name).is_some_and(|it| it.row.bucket == bucket.bucket && directory.is_open(it))
}

/// Returns the share that allows a request: of several, the one with the longest prefix.
pub(super) fn find<'a>(
    owner: &'a Account,
    receiver: &'a str,
    (action, resource): (Action, Resource<'_>),
    context: &dyn Context,
) -> Option<&'a Share> {
    let (Resource::Bucket(bucket) | Resource::Object { bucket, .. }) = resource else { return None };
    let mut shares = owner.shares_with(bucket.bucket, receiver).peekable();
    shares.peek()?;
    let value = |key| Some(context.get(&key)?.as_slice().first()?.to_string());
    let now_ms = value(ConditionKey::EpochTime)?.parse::<u64>().ok()?.saturating_mul(1000);
    let key = match (action, resource) {
        (Action::GetObject | Action::GetObjectAttributes | Action::GetObjectTagging, Resource::Object { key, .. }) => {
            Some(key.to_owned())
        }
        (Action::ListBucket, _) => Some(value(ConditionKey::Prefix).unwrap_or_default()),
        (Action::GetBucketLocation, _) => None,
        _ => return None,
    };
    let covers =
        |share: &&Share| share.is_active(now_ms) && key.as_ref().is_none_or(|key| key.starts_with(&share.prefix));
    shares.filter(covers).max_by_key(|share| share.prefix.len())
}
