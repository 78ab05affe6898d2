//! The endpoint that commits updates of a table or a view that exists.

use plinth_iam::Action;
use plinth_protocol::object::Etag;
use plinth_tables::{Commit, Error, Kind, Location, Metadata, Name, Pointer};
use serde_json::{Value, json};

use super::current;
use super::entries::add_metadata;
use super::error::CatalogResult;
use super::warehouse::{Current, Warehouse, unchanged};
use crate::ops::object::whole::Purpose;

/// How often a commit is tried while other gateways win the race.
const TRIES_MAX: u32 = 8;
/// Most earlier metadata files that one commit deletes. `plinth table clean` deletes the others.
const DELETED_AFTER_COMMIT_MAX: usize = 100;

/// Writes the next metadata file, and has the pointer name it. Returns what the pointer says then; nothing after a lost race.
pub(super) async fn publish(
    warehouse: &mut Warehouse<'_>,
    location: &Location,
    metadata: &Metadata,
    previous: Option<&Pointer>,
    etag: Option<&Etag>,
    purpose: Purpose,
) -> CatalogResult<Option<Pointer>> {
    let pointer = Pointer::after(previous, warehouse.inner.client.draw());
    let key = location.file_key(&pointer);
    if !warehouse.put(&key, metadata.to_bytes()?, None, purpose).await? {
        return Ok(None);
    }
    let written = warehouse.put(&location.pointer_key(), pointer.text().into(), etag, purpose).await;
    if written.as_ref().map_or_else(|error| !error.may_have_written, |is_written| !is_written) {
        // A reader that takes the file with the highest number would see a commit that has failed.
        warehouse.discard(&key).await;
    }
    Ok(written?.then_some(pointer))
}

/// Returns the answer to a commit.
pub(super) fn committed(metadata: Metadata, url: String) -> Value {
    let mut answer = json!({});
    add_metadata(&mut answer, metadata, Some(url));
    answer
}

/// Commits updates of a table or a view.
pub(super) async fn commit(
    warehouse: &mut Warehouse<'_>,
    kind: Kind,
    name: &Name,
    commit: &Commit,
) -> CatalogResult<Value> {
    for lost in 0..TRIES_MAX {
        warehouse.pause(lost).await?;
        let entry = warehouse.find(kind, name).await?;
        let pointer_key = entry.location.pointer_key();
        let etag = warehouse.pointer_at(&entry.location).await?.map(|(_, etag)| etag);
        warehouse.authorise(Action::PutObject, &pointer_key, Some(&unchanged(etag.as_ref()))).await?;
        let turn = warehouse.turn(&pointer_key).await?;
        let Current { pointer, etag, loaded } = current::read(warehouse, name, &entry).await?;
        let next = commit.apply(loaded.metadata, &loaded.url, warehouse.now_ms())?;
        if commit.is_empty() {
            return Ok(committed(next.metadata, loaded.url));
        }
        let purpose = if next.only_expires { Purpose::Cleanup } else { Purpose::Other };
        let published = publish(warehouse, &entry.location, &next.metadata, Some(&pointer), etag.as_ref(), purpose);
        if let Some(pointer) = published.await? {
            drop(turn);
            delete_obsolete(warehouse, &entry.location, &next.obsolete_files).await;
            return Ok(committed(next.metadata, warehouse.url(&entry.location.file_key(&pointer))));
        }
    }
    Err(Error::Conflict(format!("Other commits to {name} have come first {TRIES_MAX} times.")).into())
}

/// Deletes the metadata files that have left a table's log. A tenant can write that log, so only the table's own files count.
async fn delete_obsolete(warehouse: &mut Warehouse<'_>, location: &Location, urls: &[String]) {
    for url in urls.iter().take(DELETED_AFTER_COMMIT_MAX) {
        if let Ok((of_file, pointer)) = Location::of_file(warehouse.bucket, url)
            && of_file == *location
        {
            warehouse.discard(&location.file_key(&pointer)).await;
        }
    }
}
