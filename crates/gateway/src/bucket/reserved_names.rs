//! Refuses reserved names for new buckets, with the errors of S3.

use crate::error::{Code, S3Result};
use plinth_protocol::bucket::names::{has_reserved_affix, is_account_regional};

/// Checks the name of a new bucket. `own` is the caller's account id and the region, if the bucket is created in their
/// namespace: its name then ends with both, and nobody else can take such a name.
///
/// # Errors
/// `InvalidBucketName`.
pub(crate) fn check_new(name: &str, own: Option<(&str, &str)>) -> S3Result<()> {
    let invalid = |text: String| Err(Code::InvalidBucketName.with(text).element("BucketName", name));
    if has_reserved_affix(name) {
        return invalid("The bucket name has a reserved prefix or suffix.".into());
    }
    match own.map(|(account, region)| format!("-{account}-{region}-an")) {
        Some(suffix) if !name.ends_with(&suffix) => {
            invalid(format!("In the account-regional namespace the bucket name must end with {suffix}."))
        }
        None if is_account_regional(name) => {
            invalid("The bucket name belongs to an account-regional namespace; send x-amz-bucket-namespace.".into())
        }
        _ => Ok(()),
    }
}
