//! Decides whether a new table gets the UUID that its location ends in, and whether a location may be purged.
//!
//! That UUID marks the folder as the table's own, which a purge, a clean-up and a share then take as a whole. The caller chooses
//! both the location and the metadata, so a table in a folder that held other objects gets a different UUID.

use plinth_iam::Action;
use plinth_iam::principal::Folder;
use plinth_protocol::object::versions::VersionsPage;
use plinth_tables::{Entry, FolderAges, Location, Metadata, Name, TABLE_FOLDERS, uuid_of};

use super::error::{CatalogError, CatalogResult};
use super::walk::Walk;
use super::warehouse::{Warehouse, unchanged};
use super::{current, tokens};

/// The property in which a staged table carries its receipt to its first commit. By then its folder has its files.
const RECEIPT_PROPERTY: &str = "plinth.staging-receipt";
/// Keys of one page of a location's listing.
const LISTED_AT_ONCE: u32 = 1000;

/// Lists the first things that are or were directly in a location, whatever the caller may list.
async fn contents(warehouse: &mut Warehouse<'_>, location: &Location) -> CatalogResult<VersionsPage> {
    let grant = warehouse.authorise(Action::PutObject, &location.pointer_key(), Some(&unchanged(None))).await?;
    let prefix = location.prefix();
    let mut page = warehouse.store.peek_into_folder(&grant, &prefix).await?;
    // Hadoop marks a folder with an empty object.
    page.entries.retain(|entry| entry.key != prefix || entry.row.size_bytes > 0);
    Ok(page)
}

async fn is_empty(warehouse: &mut Warehouse<'_>, location: &Location) -> CatalogResult<bool> {
    Ok(contents(warehouse, location).await? == VersionsPage::default())
}

fn claims_folder(metadata: &Metadata, location: &Location) -> bool {
    location.uuid().is_some_and(|uuid| uuid.eq_ignore_ascii_case(metadata.uuid()))
}

fn folder(warehouse: &Warehouse<'_>, location: &Location) -> Folder {
    Folder { bucket: warehouse.bucket.to_owned(), prefix: location.prefix() }
}

/// Returns the UUID of a new table at a location that its creator has chosen. Trino ends its locations in a UUID.
pub(super) async fn uuid_at(warehouse: &mut Warehouse<'_>, location: &Location) -> CatalogResult<String> {
    match location.uuid() {
        Some(uuid) if is_empty(warehouse, location).await? => Ok(uuid),
        _ => Ok(uuid_of(warehouse.inner.client.draw())),
    }
}

/// Gives a staged table the receipt that its folder is its own, if that is so.
pub(super) async fn add_receipt(
    warehouse: &Warehouse<'_>,
    metadata: &mut Metadata,
    location: &Location,
) -> CatalogResult<()> {
    if claims_folder(metadata, location) {
        let claims = warehouse.bearer.stage(folder(warehouse, location), warehouse.inner.client.now().millis());
        metadata.set_property(RECEIPT_PROPERTY, &tokens::sign(warehouse.inner, &claims).await?.0);
    }
    Ok(())
}

/// Takes the receipt out of a staged table's first metadata. Without one, the table keeps its claim only to an empty folder.
pub(super) async fn settle_staged(
    warehouse: &mut Warehouse<'_>,
    metadata: &mut Metadata,
    location: &Location,
) -> CatalogResult<()> {
    let receipt = metadata.take_property(RECEIPT_PROPERTY).unwrap_or_default();
    if !claims_folder(metadata, location) {
        return Ok(());
    }
    let client = &warehouse.inner.client;
    let directory = client.directory_now().await?;
    let is_staged =
        warehouse.bearer.has_staged(&directory, &receipt, &folder(warehouse, location), client.now().millis());
    if !is_staged && !is_empty(warehouse, location).await? {
        metadata.set_uuid(&uuid_of(client.draw()));
    }
    Ok(())
}

/// Returns whether a table that is being registered may own its location. Anybody can write a metadata file that claims a folder.
/// So the folder must look like a table's, and the caller must be able to read and delete all of it anyway.
pub(super) async fn may_take_over(warehouse: &mut Warehouse<'_>, location: &Location) -> CatalogResult<bool> {
    let prefix = location.prefix();
    if location.uuid().is_none() || warehouse.access.may_list(&prefix).is_err() {
        return Ok(false);
    }
    let mut walk = Walk::new(&prefix, LISTED_AT_ONCE);
    while let Some(objects) = walk.next(warehouse).await? {
        for (key, row) in objects {
            let is_of_a_table = TABLE_FOLDERS.iter().any(|folder| key[prefix.len()..].starts_with(folder));
            if (row.size_bytes > 0 && !is_of_a_table)
                || !warehouse.allows(Action::GetObject, &key).await?
                || !warehouse.allows(Action::DeleteObject, &key).await?
            {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Checks that the caller may delete every object in a table's location, and that it has nothing but the table.
pub(super) async fn check_purge(warehouse: &mut Warehouse<'_>, name: &Name, entry: &Entry) -> CatalogResult<()> {
    let refusal = |why: &str| {
        Err(CatalogError::invalid(&format!("{why} Drop without a purge; in Trino, call unregister_table.")))
    };
    if !entry.has_own_folder() {
        return refusal("The location does not end in the table's UUID, so it may hold other data.");
    }
    let prefix = entry.location.prefix();
    let mut ages = FolderAges::default();
    let mut walk = Walk::new(&prefix, LISTED_AT_ONCE);
    while let Some(objects) = walk.next(warehouse).await? {
        for (key, row) in objects {
            warehouse.authorise(Action::DeleteObject, &key, None).await?;
            ages.handle_object(
                &key[prefix.len()..],
                row.size_bytes,
                warehouse.inner.client.calendar().date_ms(row.modified),
            );
        }
    }
    if let Some(path) = ages.foreign() {
        return refusal(&format!("The location has {path:?}, which is older than the table."));
    }
    match current::read(warehouse, name, entry).await {
        Ok(current) if !current.loaded.metadata.allows_garbage_collection() => {
            refusal("The table has gc.enabled=false, so other tables may use its files.")
        }
        Err(error) if error.status.is_server_error() => Err(error),
        // A damaged table can be purged, and a purge needs no right to read.
        _ => Ok(()),
    }
}
