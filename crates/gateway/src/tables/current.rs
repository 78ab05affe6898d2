//! Reads the present state of a table or a view, while commits replace its metadata.

use plinth_tables::{Entry, Name};

use super::error::{CatalogError, CatalogResult};
use super::overtaken;
use super::warehouse::{Current, Warehouse, too_many_changes};

/// How often a table is read while commits replace its metadata.
const LOADS_MAX: u32 = 8;

/// Reads the pointer and the metadata of a name that was found.
pub(super) async fn read(warehouse: &mut Warehouse<'_>, name: &Name, entry: &Entry) -> CatalogResult<Current> {
    let error = match by_current_pointer(warehouse, name, entry).await {
        Err(error) if error.is_invalid() => error,
        read => return read,
    };
    match Box::pin(overtaken::find(warehouse, name, entry)).await {
        Ok(Some(current)) => Ok(current),
        Err(other) if !other.is_invalid() => Err(other),
        Ok(None) | Err(_) => Err(error),
    }
}

async fn by_current_pointer(warehouse: &mut Warehouse<'_>, name: &Name, entry: &Entry) -> CatalogResult<Current> {
    let mut found = warehouse.pointer_at(&entry.location).await?;
    for _ in 0..LOADS_MAX {
        let Some((pointer, etag)) = found else {
            let key = entry.location.pointer_key();
            return Err(CatalogError::invalid(&format!("{key} is missing. Recover {name}, or drop it.")));
        };
        let error = match warehouse.metadata_of(entry, &pointer).await {
            Ok(loaded) => return Ok(Current { pointer, etag: Some(etag), loaded }),
            Err(error) => error,
        };
        // Later commits may have deleted the file.
        found = warehouse.pointer_at(&entry.location).await?;
        if found.as_ref().is_some_and(|(now, _)| *now == pointer) {
            return Err(error);
        }
    }
    Err(too_many_changes())
}
