//! The endpoints that give a table or a view its name: create, the first commit of a staged table, and register.

use plinth_iam::Action;
use plinth_protocol::object::Etag;
use plinth_tables::json::field;
use plinth_tables::{Commit, Entry, Error, INDEX_KEY, Index, Kind, Location, Metadata, Name, Namespace};
use plinth_tables::{Pointer, uuid_of};
use serde_json::Value;

use super::commits::{committed, publish};
use super::entries::{self, add_metadata};
use super::error::{CatalogError, CatalogResult};
use super::warehouse::{Warehouse, unchanged};
use super::{namespaces, ownership};
use crate::ops::object::whole::Purpose;

/// How often a new table's pointer is set right while other gateways try to take its location.
const RECLAIMS_MAX: u32 = 8;

/// Authorises a new name for a location. Rights to a folder elsewhere must not give names in a namespace.
async fn authorise_name(warehouse: &mut Warehouse<'_>, name: &Name, location: &Location) -> CatalogResult<()> {
    warehouse.name_subject(location.pointer_key());
    warehouse.authorise(Action::PutObject, &location.pointer_key(), Some(&unchanged(None))).await?;
    let folder = namespaces::folder_in(&warehouse.index().await?.index, &name.namespace);
    if location.prefix().strip_prefix(&folder).is_some_and(|it| it.matches('/').count() == 1) {
        return Ok(());
    }
    namespaces::authorise_change(warehouse, &name.namespace).await
}

fn occupied(location: &Location) -> CatalogError {
    let key = location.pointer_key();
    CatalogError::invalid(&format!("{key} exists. Register the table that is there, or choose another location."))
}

/// Reads the pointer that a dropped table or a failed creation has left at a location, and that a new table may replace.
async fn leftover(warehouse: &mut Warehouse<'_>, location: &Location) -> CatalogResult<Option<(Pointer, Etag)>> {
    if !warehouse.allows(Action::GetObject, &location.pointer_key()).await? {
        return Ok(None);
    }
    match warehouse.pointer_at(location).await? {
        // A table without a catalog has nothing but its pointer, and may well be in use.
        Some((pointer, _)) if !pointer.is_of_a_catalog() => Err(occupied(location)),
        found => Ok(found),
    }
}

/// Writes the first metadata and the pointer, and then enters the name. Returns the URL of the file.
async fn establish(
    warehouse: &mut Warehouse<'_>,
    name: &Name,
    entry: &Entry,
    metadata: &Metadata,
) -> CatalogResult<String> {
    let location = &entry.location;
    let turn = warehouse.turn(INDEX_KEY).await?;
    // The pointer is read before the index: a commit under a name that appears in between then fails its replacement.
    let old = leftover(warehouse, location).await;
    warehouse.index().await?.index.check_free(name, location)?;
    let (old, etag) = old?.unzip();
    let Some(own) = publish(warehouse, location, metadata, old.as_ref(), etag.as_ref(), Purpose::Other).await? else {
        // A 409 would be wrong if this request is a repetition, and the first is about to enter the name.
        return Err(match warehouse.allows(Action::GetObject, &location.pointer_key()).await? {
            true => CatalogError::unavailable("Another request is creating a table at this location. Try again."),
            false => occupied(location),
        });
    };
    match warehouse.change_index_in(&turn, &name.namespace, |index| index.add(name, entry.clone())).await {
        Ok(()) => {
            drop(turn);
            reclaim(warehouse, entry, &own).await.map_err(CatalogError::of_unknown_outcome)?;
            Ok(warehouse.url(&location.file_key(&own)))
        }
        Err(error) if error.may_have_written => Err(error),
        Err(error) => {
            if warehouse.index().await?.index.named().any(|(_, known)| known == entry) {
                return Err(CatalogError::unavailable("Somebody has registered the new table meanwhile."));
            }
            withdraw(warehouse, location, &own, old).await;
            Err(error)
        }
    }
}

/// Has the pointer of a table that has just got its name lead to it. Until then, another gateway may have taken the pointer for a
/// leftover. That one can't get the location any more.
async fn reclaim(warehouse: &mut Warehouse<'_>, entry: &Entry, own: &Pointer) -> CatalogResult<()> {
    let key = entry.location.pointer_key();
    if !warehouse.allows(Action::GetObject, &key).await? {
        return Ok(());
    }
    for _ in 0..RECLAIMS_MAX {
        let found = warehouse.pointer_at(&entry.location).await?;
        if let Some((pointer, _)) = &found {
            if pointer == own {
                return Ok(());
            }
            match warehouse.metadata_of(entry, pointer).await {
                Err(error) if error.is_invalid() => {}
                committed_since => return committed_since.map(drop),
            }
        }
        if warehouse.put(&key, own.text().into(), found.as_ref().map(|(_, etag)| etag), Purpose::Other).await? {
            return Ok(());
        }
    }
    Err(CatalogError::unavailable("Other requests keep creating tables at this location."))
}

/// Undoes the writes of a creation that has certainly failed, as far as the caller may. What stays blocks no later creation.
async fn withdraw(warehouse: &mut Warehouse<'_>, location: &Location, own: &Pointer, old: Option<Pointer>) {
    let key = location.pointer_key();
    let Ok(found) = warehouse.pointer_at(location).await else { return };
    if let Some((_, etag)) = found.filter(|(pointer, _)| pointer == own) {
        let is_undone = match old {
            Some(old) => warehouse.put(&key, old.text().into(), Some(&etag), Purpose::Cleanup).await.unwrap_or(false),
            None => warehouse.discard_if(&key, Some(&etag)).await,
        };
        if !is_undone {
            return;
        }
    }
    warehouse.discard(&location.file_key(own)).await;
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
    let chosen = field::<Option<&str>>(request, "location")?.filter(|url| !url.is_empty());
    let drawn = uuid_of(warehouse.inner.client.draw());
    let location = match chosen {
        Some(url) => Location::from_url(warehouse.bucket, url)?,
        None => Location::of_new(&warehouse.index().await?.index.folder(&name.namespace)?, &name.name, &drawn)?,
    };
    authorise_name(warehouse, &name, &location).await?;
    let uuid = if chosen.is_some() { ownership::uuid_at(warehouse, &location).await? } else { drawn };
    let url = chosen.map_or_else(|| location.url(warehouse.bucket), String::from);
    let mut metadata = plinth_tables::create(kind, request, &uuid, &url, warehouse.now_ms())?;
    warehouse.index().await?.index.check_free(&name, &location)?;
    let entry = Entry { kind, uuid, location };
    let mut answer = entries::settings(warehouse, &name, &entry).await?;
    let url = if is_staged {
        // What would refuse the first commit must do so before the client writes its data.
        leftover(warehouse, &entry.location).await?;
        warehouse.try_change(&name.namespace, |index| index.add(&name, entry.clone())).await?;
        ownership::add_receipt(warehouse, &mut metadata, &entry.location).await?;
        None
    } else {
        Some(establish(warehouse, &name, &entry, &metadata).await?)
    };
    add_metadata(&mut answer, metadata, url);
    Ok(answer)
}

/// Creates a staged table by its first commit.
pub(super) async fn commit_first(warehouse: &mut Warehouse<'_>, name: &Name, commit: &Commit) -> CatalogResult<Value> {
    let mut metadata = commit.create(warehouse.now_ms())?;
    let location = metadata.location(warehouse.bucket)?;
    authorise_name(warehouse, name, &location).await?;
    ownership::settle_staged(warehouse, &mut metadata, &location).await?;
    let entry = Entry { kind: Kind::Table, uuid: metadata.uuid().to_owned(), location };
    let error = match establish(warehouse, name, &entry, &metadata).await {
        Ok(url) => return Ok(committed(metadata, url)),
        Err(error) => error,
    };
    // Clients delete their files after a 4xx, and an earlier copy of this very request may have made the table or its pointer.
    if warehouse.index().await.map_err(CatalogError::of_unknown_outcome)?.index.has_location(&entry.location) {
        return Err(Error::Repeated.into());
    }
    Err(if error.message == occupied(&entry.location).message { error.of_unknown_outcome() } else { error })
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
    let (location, mut pointer) = Location::of_file(warehouse.bucket, field(request, "metadata-location")?)?;
    authorise_name(warehouse, &name, &location).await?;
    let may_own_folder = ownership::may_take_over(warehouse, &location).await?;
    let turn = warehouse.turn(INDEX_KEY).await?;
    // As in `establish`, the pointer is read before the index.
    let key = location.pointer_key();
    let etag = warehouse.row(&key).await?.map(|(_, view)| view.row.etag);
    let is_taken = warehouse.index().await?.index.get(&name).is_some();
    let old = if overwrites && is_taken { Some(entries::droppable(warehouse, kind, &name).await?) } else { None };
    let mut loaded = warehouse.metadata(kind, &location, &pointer).await?;
    let mut entry = Entry { kind, uuid: loaded.metadata.uuid().to_owned(), location };
    if old.as_ref().is_some_and(|old| old.location == entry.location && *old != entry) {
        return Err(CatalogError::invalid("The location is that of a table with another UUID."));
    }
    let is_new = old.as_ref() != Some(&entry);
    let keeps_uuid = !is_new || may_own_folder || !entry.has_own_folder();
    if !keeps_uuid {
        entry.uuid = uuid_of(warehouse.inner.client.draw());
    }
    let enter = |index: &mut Index| {
        old.as_ref().map_or(Ok(()), |old| entries::take(index, &name, old))?;
        index.add(&name, entry.clone())
    };
    warehouse.try_change(&name.namespace, enter).await?;
    let mut answer = entries::settings(warehouse, &name, &entry).await?;
    let mut is_written = true;
    let is_ahead = kind == Kind::Table && loaded.metadata.ahead_ms(warehouse.now_ms()).is_some();
    if is_ahead {
        loaded.metadata.repair_times(warehouse.now_ms());
    }
    if !keeps_uuid || is_ahead {
        loaded.metadata.set_uuid(&entry.uuid);
        pointer = Pointer::after(Some(&pointer), warehouse.inner.client.draw());
        is_written = warehouse
            .put(&entry.location.file_key(&pointer), loaded.metadata.to_bytes()?, None, Purpose::Other)
            .await?;
    }
    if !is_written || !warehouse.put(&key, pointer.text().into(), etag.as_ref(), Purpose::Other).await? {
        return Err(CatalogError::unavailable("The pointer was changed meanwhile. Nothing was registered."));
    }
    if is_new {
        // The pointer has changed, so no error may claim that nothing has.
        warehouse.change_index_in(&turn, &name.namespace, enter).await.map_err(CatalogError::of_unknown_outcome)?;
        reclaim(warehouse, &entry, &pointer).await.map_err(CatalogError::of_unknown_outcome)?;
    }
    add_metadata(&mut answer, loaded.metadata, Some(warehouse.url(&entry.location.file_key(&pointer))));
    Ok(answer)
}
