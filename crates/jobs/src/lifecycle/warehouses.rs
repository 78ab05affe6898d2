//! Finds the warehouses whose tables a lifecycle rule would break, so that the job's result and `plinth status` can name them.

use plinth_client::Client;
use plinth_protocol::bucket::lifecycle::{Lifecycle, LifecycleCursor};
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::CATALOG_KEY;
use plinth_protocol::{Failure, FailureKind};
use plinth_tables::{INDEX_BYTES_MAX, Index};

/// Most warehouses that a job's result names.
const NAMED_MAX: usize = 3;

/// Adds a warehouse to those of a cursor.
pub(super) fn add(cursor: &mut LifecycleCursor, name: &str) {
    let names = cursor.warehouses.get_or_insert_default();
    if names.len() < NAMED_MAX && names.iter().all(|known| known != name) {
        names.push(name.into());
    }
}

/// Notes a bucket if it is a warehouse, and a rule expires current objects where its tables are.
pub(super) async fn note(
    client: &Client,
    bucket: &BucketRow,
    rules: &Lifecycle,
    cursor: &mut LifecycleCursor,
) -> Result<(), Failure> {
    let prefixes =
        Vec::from_iter(rules.enabled().filter(|rule| rule.expires_untagged()).map(|rule| rule.filter.prefix()));
    if prefixes.is_empty() || *rules == Lifecycle::emptying() {
        return Ok(());
    }
    let latest = client.latest_rows(bucket.bucket, &[CATALOG_KEY.into()]).await?.pop().flatten();
    let Some(catalog) = latest.filter(|row| !row.marker) else { return Ok(()) };
    let bytes = match client.version_bytes(bucket.bucket, CATALOG_KEY, catalog.version_id(), INDEX_BYTES_MAX).await {
        Err(failure) if matches!(failure.kind, FailureKind::Corrupt | FailureKind::Denied | FailureKind::Invalid) => {
            None
        }
        read => read?,
    };
    // A catalog that can't be read may have tables anywhere.
    let index = bytes.and_then(|bytes| Index::parse(&bucket.name, &bytes).ok());
    if index.is_none_or(|index| prefixes.iter().any(|prefix| index.is_reached_by(prefix))) {
        add(cursor, &bucket.name);
    }
    Ok(())
}
