//! The endpoints that write metadata: create, register and commit.

use http::StatusCode;
use plinth_iam::Action;
use plinth_protocol::object::Etag;
use plinth_tables::json::field;
use plinth_tables::{Commit, Entry, Error, Index, Kind, Location, Metadata, Name, Namespace, Pointer};
use serde_json::{Value, json};

use super::entries::{self, add_metadata};
use super::error::{CatalogError, CatalogResult};
use super::namespaces;
use super::warehouse::{TRIES_MAX, Warehouse, unchanged};

/// Writes the next metadata file, and has the pointer name it. Returns its key; nothing after a lost race.
async fn publish(
    warehouse: &mut Warehouse<'_>,
    location: &Location,
    metadata: &Metadata,
    previous: Option<&(Pointer, Etag)>,
) -> CatalogResult<Option<String>> {
    let pointer = Pointer::after(previous.map(|(pointer, _)| pointer), warehouse.inner.client.draw());
    let (key, etag) = (location.file_key(&pointer), previous.map(|(_, etag)| etag));
    if !warehouse.put(&key, metadata.to_bytes()?, None).await? {
        return Ok(None);
    }
    if warehouse.put(&location.pointer_key(), pointer.text().into(), etag).await? {
        return Ok(Some(key));
    }
    // A reader that takes the file with the highest number would see a commit that has failed.
    warehouse.discard(&key).await;
    Ok(None)
}

/// Authorises a new name for a location. Rights to a folder elsewhere must not give names in a namespace.
async fn authorise_name(warehouse: &mut Warehouse<'_>, name: &Name, location: &Location) -> CatalogResult<()> {
    warehouse.name_subject(location.pointer_key());
    warehouse.authorise(Action::PutObject, &location.pointer_key(), Some(&unchanged(None))).await?;
    let is_inside =
        location.prefix().strip_prefix(&name.namespace.folder()).is_some_and(|it| it.matches('/').count() == 1);
    if is_inside { Ok(()) } else { namespaces::authorise_change(warehouse, &name.namespace).await }
}

/// Checks that the caller may create a table or a view with this metadata now, and returns its entry.
async fn prepare(warehouse: &mut Warehouse<'_>, kind: Kind, name: &Name, metadata: &Metadata) -> CatalogResult<Entry> {
    let entry = Entry { kind, uuid: metadata.uuid().to_owned(), location: metadata.location(warehouse.bucket)? };
    authorise_name(warehouse, name, &entry.location).await?;
    Ok(entry)
}

/// Writes the first metadata and the pointer, and then enters the name. Returns the URL of the file.
async fn establish(
    warehouse: &mut Warehouse<'_>,
    name: &Name,
    entry: &Entry,
    metadata: &Metadata,
) -> CatalogResult<String> {
    let Some(key) = publish(warehouse, &entry.location, metadata, None).await? else {
        // A 409 would be wrong if this request is a repetition, and the first is about to enter the name.
        let key = entry.location.pointer_key();
        let message = format!("{key} exists. Register the table that is there, or choose another location.");
        return Err(CatalogError::invalid(&message));
    };
    let entered = warehouse.change_index(|index| index.add(name, entry.clone())).await;
    if entered.as_ref().is_err_and(|error| error.status == StatusCode::CONFLICT) {
        if warehouse.index().await?.index.has_location(&entry.location) {
            return Err(CatalogError::unavailable("Somebody has registered the new table meanwhile."));
        }
        warehouse.discard(&entry.location.pointer_key()).await;
        warehouse.discard(&key).await;
    }
    entered.map(|()| warehouse.url(&key))
}

/// Creates a table or a view. A staged table is only described: its first commit creates it.
pub(super) async fn create(
    warehouse: &mut Warehouse<'_>,
    kind: Kind,
    namespace: Namespace,
    request: &Value,
) -> CatalogResult<Value> {
    let name = Name::new(namespace, field(request, "name")?)?;
    let is_staged = kind == Kind::Table && field::<Option<bool>>(request, "stage-create")? == Some(true);
    let (random, now_ms) = (warehouse.inner.client.draw(), warehouse.now_ms());
    let metadata = plinth_tables::create(kind, warehouse.bucket, &name, request, random, now_ms)?;
    let entry = prepare(warehouse, kind, &name, &metadata).await?;
    warehouse.index().await?.index.check_free(&name, &entry.location)?;
    let mut answer = entries::settings(warehouse, &entry).await?;
    let url = if is_staged { None } else { Some(establish(warehouse, &name, &entry, &metadata).await?) };
    add_metadata(&mut answer, metadata, url);
    Ok(answer)
}

fn committed(metadata: Metadata, url: String) -> Value {
    let mut answer = json!({});
    add_metadata(&mut answer, metadata, Some(url));
    answer
}

/// Creates a staged table by its first commit.
async fn commit_first(warehouse: &mut Warehouse<'_>, name: &Name, commit: &Commit) -> CatalogResult<Value> {
    let metadata = commit.create(warehouse.now_ms())?;
    let entry = prepare(warehouse, Kind::Table, name, &metadata).await?;
    let stored = warehouse.index().await?;
    if stored.index.has_location(&entry.location) {
        return Err(Error::Repeated.into());
    }
    stored.index.check_free(name, &entry.location)?;
    let url = establish(warehouse, name, &entry, &metadata).await.map_err(|error| match error.status {
        // Clients delete their files after a 400 too, and the pointer may be that of this very commit.
        StatusCode::BAD_REQUEST => CatalogError::unavailable(&error.message),
        _ => error,
    })?;
    Ok(committed(metadata, url))
}

/// Commits updates of a table or a view.
pub(super) async fn commit(
    warehouse: &mut Warehouse<'_>,
    kind: Kind,
    name: &Name,
    request: Value,
) -> CatalogResult<Value> {
    let commit = Commit::read(request)?;
    if kind == Kind::Table && commit.creates() {
        return Box::pin(commit_first(warehouse, name, &commit)).await;
    }
    for lost in 0..TRIES_MAX {
        warehouse.pause(lost).await?;
        let entry = warehouse.find(kind, name).await?;
        let current = warehouse.pointer(name, &entry).await?;
        warehouse
            .authorise(Action::PutObject, &entry.location.pointer_key(), Some(&unchanged(Some(&current.1))))
            .await?;
        let loaded = warehouse.metadata_of(&entry, &current.0).await?;
        let next = commit.apply(loaded.metadata, &loaded.url, warehouse.now_ms())?;
        if commit.is_empty() {
            return Ok(committed(next, loaded.url));
        }
        if let Some(key) = publish(warehouse, &entry.location, &next, Some(&current)).await? {
            return Ok(committed(next, warehouse.url(&key)));
        }
    }
    Err(Error::Conflict(format!("Other commits to {name} have come first {TRIES_MAX} times.")).into())
}

/// Gives a name to a metadata file. With `overwrite` it replaces what has the name.
pub(super) async fn register(
    warehouse: &mut Warehouse<'_>,
    kind: Kind,
    namespace: Namespace,
    request: &Value,
) -> CatalogResult<Value> {
    let name = Name::new(namespace, field(request, "name")?)?;
    let overwrites = field::<Option<bool>>(request, "overwrite")? == Some(true);
    let (location, pointer) = Location::of_file(warehouse.bucket, field(request, "metadata-location")?)?;
    authorise_name(warehouse, &name, &location).await?;
    // The pointer is read before the index: a commit under a name that appears in between then fails its replacement.
    let key = location.pointer_key();
    let etag = warehouse.row(&key).await?.map(|(_, view)| view.row.etag);
    let is_taken = warehouse.index().await?.index.get(&name).is_some();
    let old = if overwrites && is_taken { Some(entries::droppable(warehouse, kind, &name).await?) } else { None };
    let loaded = warehouse.metadata(kind, &location, &pointer).await?;
    let entry = Entry { kind, uuid: loaded.metadata.uuid().to_owned(), location };
    if old.as_ref().is_some_and(|old| old.location == entry.location && *old != entry) {
        return Err(CatalogError::invalid("The location is that of a table with another UUID."));
    }
    let enter = |index: &mut Index| {
        old.as_ref().map_or(Ok(()), |old| entries::take(index, &name, old))?;
        index.add(&name, entry.clone())
    };
    enter(&mut warehouse.index().await?.index.clone())?;
    let mut answer = entries::settings(warehouse, &entry).await?;
    if !warehouse.put(&key, pointer.text().into(), etag.as_ref()).await? {
        return Err(CatalogError::unavailable("The pointer was changed meanwhile. Nothing was registered."));
    }
    if old.as_ref() != Some(&entry) {
        // The pointer has changed, so no error may claim that nothing has.
        warehouse.change_index(enter).await.map_err(|error| CatalogError::unavailable(&error.message))?;
    }
    add_metadata(&mut answer, loaded.metadata, Some(loaded.url));
    Ok(answer)
}
