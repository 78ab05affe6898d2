//! Reserved bucket names: well-formed names that no new bucket may have, because clients give them other meanings (S3
//! User Guide, "General purpose bucket naming rules"). Existing buckets keep such names.

use crate::error::{Code, S3Result};

const RESERVED_PREFIXES: [&str; 3] = ["xn--", "sthree-", "amzn-s3-demo-"];
const RESERVED_SUFFIXES: [&str; 5] = ["-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3"];
/// Digits of an account's id.
const ACCOUNT_ID_DIGITS: usize = 12;

/// Checks the name of a new bucket. `own` is the caller's account id and the region, if the bucket is created in their
/// namespace: its name then ends with both, and nobody else can take such a name.
///
/// # Errors
/// `InvalidBucketName`.
pub(crate) fn check_new(name: &str, own: Option<(&str, &str)>) -> S3Result<()> {
    let invalid = |text: String| Err(Code::InvalidBucketName.with(text).element("BucketName", name));
    if RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || RESERVED_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
    {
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

/// Returns whether any account could create a bucket of this name.
pub fn is_name_for_new_bucket(name: &str) -> bool {
    crate::http::head::is_bucket_name(name) && check_new(name, None).is_ok()
}

/// AWS reserves every name that ends with `-an`. Many Vietnamese names do, so only those with an account id count here.
fn is_account_regional(name: &str) -> bool {
    let is_id = |word: &str| word.len() == ACCOUNT_ID_DIGITS && word.bytes().all(|byte| byte.is_ascii_digit());
    name.strip_suffix("-an").is_some_and(|front| front.split('-').skip(1).any(is_id))
}
