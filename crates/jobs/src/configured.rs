//! Finds the next bucket that has a configuration document of a given kind, such as lifecycle rules.

use plinth_client::Client;
use plinth_protocol::Failure;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::meta::BucketsQuery;
use plinth_protocol::object::BucketRow;

/// Buckets that are asked for at a time.
const BUCKETS_AT_A_TIME: u32 = 100;

/// Returns the first bucket after a name that has a document of this kind, if one is named.
pub(crate) async fn next(
    client: &Client,
    kind: Option<DocumentKind>,
    only: Option<&str>,
    after: Option<String>,
) -> Result<Option<BucketRow>, Failure> {
    let prefix = only.unwrap_or_default().to_owned();
    let query = BucketsQuery { prefix, after, limit: BUCKETS_AT_A_TIME, account: None };
    let is_wanted = |row: &BucketRow| {
        row.exists()
            && kind.is_none_or(|kind| row.documents.contains(&kind))
            && only.is_none_or(|name| name == row.name)
    };
    client.walk_buckets(query).find(is_wanted).await
}
