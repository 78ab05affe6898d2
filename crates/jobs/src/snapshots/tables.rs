//! Names the Iceberg tables that a recovery may have left unreadable.
//!
//! A recovery knows only the versions that still exist, so a pointer that goes back may name files that have expired or were erased.
//! Only a reader of the manifests can tell, and that takes a tenant's key.

use plinth_client::Client;
use plinth_protocol::bucket::snapshots::{Moment, RecoverKeys, RecoveryState, TABLES_UNCHECKED};
use plinth_protocol::meta::LIST_ENTRIES_MAX;
use plinth_protocol::object::ObjectRow;
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::{BucketId, Failure, FailureKind};
use plinth_tables::{INDEX_BYTES_MAX, INDEX_KEY, Index};

const ADVICE: &str = ". Run plinth table check for this bucket";
/// Room for the count of the names that are left out, in bytes.
const COUNT_BYTES_MAX: usize = 24;

/// Returns the end of a finished recovery's result, in at most `room_bytes`. It is empty if no table is in doubt.
pub(super) async fn warning(
    client: &Client,
    request: &RecoverKeys,
    state: &RecoveryState,
    room_bytes: usize,
) -> Result<String, Failure> {
    let has_left_erased = state.counts.erased.is_some();
    let has_changed = state.counts.restored + state.counts.marked > 0;
    if !has_left_erased && (state.are_tables_checked || !has_changed) {
        return Ok(String::new());
    }
    let mut names = in_doubt(client, request, has_left_erased).await?.into_iter().peekable();
    if names.peek().is_none() {
        return Ok(String::new());
    }
    let mut text = format!(". {TABLES_UNCHECKED}:");
    while let Some(name) = names.next_if(|name| text.len() + name.len() + COUNT_BYTES_MAX + ADVICE.len() < room_bytes) {
        text += &format!(" {name}");
    }
    text.extend((names.len() > 0).then(|| format!(" ({} not named)", names.len())));
    Ok(text + ADVICE)
}

async fn in_doubt(client: &Client, request: &RecoverKeys, has_left_erased: bool) -> Result<Vec<String>, Failure> {
    let RecoverKeys { moment, prefix, .. } = request;
    let Some(row) = latest(client, moment.bucket, INDEX_KEY).await? else { return Ok(Vec::new()) };
    let has_index_changed = INDEX_KEY.starts_with(prefix) && row.shown_from() > moment.at;
    if row.marker {
        return Ok(Vec::from_iter(has_index_changed.then(|| format!("all, because {INDEX_KEY} is hidden"))));
    }
    let document = match client.version_bytes(moment.bucket, INDEX_KEY, row.version_id(), INDEX_BYTES_MAX).await {
        Err(failure) if matches!(failure.kind, FailureKind::Corrupt | FailureKind::Denied | FailureKind::Invalid) => {
            None
        }
        read => read?,
    };
    let Some(index) = document.and_then(|it| Index::parse_of_any_bucket(&it).ok()) else {
        return Ok(vec![format!("all, because {INDEX_KEY} can't be read")]);
    };
    let mut names = Vec::new();
    for (name, entry) in Vec::from_iter(index.named()) {
        let folder = entry.location.prefix();
        let is_covered = folder.starts_with(prefix);
        let is_in_doubt = if is_covered || has_index_changed {
            let pointer = latest(client, moment.bucket, &entry.location.pointer_key()).await?;
            has_left_erased
                || pointer.is_none_or(|row| row.marker)
                || has_changed_since(client, moment, &folder).await?
        } else {
            // Only a part of the table has gone back.
            prefix.starts_with(&folder)
        };
        names.extend(is_in_doubt.then(|| format!("{:?}", name.to_string())));
    }
    Ok(names)
}

fn first_versions(bucket: BucketId, prefix: &str, limit: u32) -> VersionsQuery {
    VersionsQuery {
        bucket,
        prefix: prefix.into(),
        delimiter: None,
        after: None,
        after_version: None,
        after_modified: None,
        limit,
    }
}

/// Returns whether a folder has a version or a delete marker from after a moment. Only then has a recovery changed it.
async fn has_changed_since(client: &Client, moment: &Moment, folder: &str) -> Result<bool, Failure> {
    let mut query = first_versions(moment.bucket, folder, LIST_ENTRIES_MAX);
    loop {
        let page = client.versions(query.clone()).await?;
        let has_changed = page.entries.iter().any(|entry| entry.row.shown_from() > moment.at);
        match page.entries.last().filter(|_| page.more && !has_changed) {
            Some(last) => (query.after, query.after_modified) = (Some(last.key.clone()), Some(last.row.modified)),
            None => return Ok(has_changed || page.more),
        }
    }
}

/// Returns the latest version or delete marker of a key.
async fn latest(client: &Client, bucket: BucketId, key: &str) -> Result<Option<ObjectRow>, Failure> {
    let mut page = client.versions(first_versions(bucket, key, 1)).await?;
    Ok(page.entries.pop().filter(|entry| entry.key == key).map(|entry| entry.row))
}
