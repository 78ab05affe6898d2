//! Finds the metadata of a table whose drop has not been replicated, although later changes of its location have.
//!
//! The index is replicated after the bucket's earlier commits, so commits can't also wait for the index. The pointer of the next
//! table in a dropped one's location can therefore arrive first, and so can the pointer's deletion. If the other site is lost at that
//! moment, the index lists the dropped table for good. Its files are still there, because their delete markers do wait for the
//! index. So the index decides: a listed table is at the newest version of the pointer that leads to it.

use plinth_iam::Action;
use plinth_protocol::object::ObjectRow;
use plinth_protocol::replication::{Lane, RemoteCopy};
use plinth_tables::{Entry, Kind, Name, POINTER_BYTES_MAX, Pointer};

use super::error::CatalogResult;
use super::warehouse::{Current, Loaded, Warehouse};

/// Most versions of a pointer that are searched. Each costs the reading of a metadata file.
const SEARCHED_VERSIONS_MAX: u32 = 1000;
/// The search ends once it has read this many bytes of other tables' metadata.
const SEARCHED_BYTES_MAX: usize = 256 << 20;

fn has_copy(row: &ObjectRow, is_wanted: impl Fn(&RemoteCopy) -> bool) -> bool {
    row.replicated.as_ref().is_some_and(|all| all.copies.iter().any(is_wanted))
}

/// Reads the metadata that a pointer names. A view can follow a table in a location, and a table a view.
async fn read_either_kind(warehouse: &mut Warehouse<'_>, entry: &Entry, pointer: &Pointer) -> CatalogResult<Loaded> {
    let other_kind = if entry.kind == Kind::Table { Kind::View } else { Kind::Table };
    match warehouse.metadata(entry.kind, &entry.location, pointer).await {
        Err(error) if error.is_invalid() => warehouse.metadata(other_kind, &entry.location, pointer).await,
        read => read,
    }
}

/// Reads a table that its current pointer does not lead to. Returns nothing unless replication can be the cause.
///
/// The search ends at the first version that it can't read, because that one may be the table's newest.
pub(super) async fn find(warehouse: &mut Warehouse<'_>, name: &Name, entry: &Entry) -> CatalogResult<Option<Current>> {
    let grant = warehouse.authorise(Action::GetObject, &entry.location.pointer_key(), None).await?;
    let rows = warehouse.store.history(&grant, SEARCHED_VERSIONS_MAX).await?;
    // The index is read after the pointer. Otherwise a commit to a table that was just dropped could replace its successor's pointer.
    if warehouse.index().await?.index.get(name) != Some(entry) {
        return Err(entry.kind.missing(name).into());
    }
    let Some(latest) = rows.first().filter(|row| row.replicated.is_some()) else { return Ok(None) };
    let etag = (!latest.marker).then(|| latest.etag.clone());

    let mut searched_bytes = 0;
    for row in rows.iter().filter(|row| !row.marker && !has_copy(row, |copy| copy.lane == Lane::Hidden)) {
        let Some(view) = warehouse.store.version(&grant, row.version_id()).await? else { break };
        let (content, _) = warehouse.content(&grant, &view, POINTER_BYTES_MAX).await?;
        let pointer = Pointer::parse(&content)?;
        let loaded = read_either_kind(warehouse, entry, &pointer).await?;
        if loaded.is_of(entry) {
            // Below feature level 22, a commit that has lost against the other site's looks like one that was given up.
            let may_have_lost = has_copy(row, |copy| copy.lane == Lane::GivenUp && copy.destination.is_site());
            return Ok((loaded.kind == entry.kind && !may_have_lost).then_some(Current { pointer, etag, loaded }));
        }
        searched_bytes += loaded.bytes;
        // A table without a catalog needs no index, so it may well be in use here.
        if !pointer.is_of_a_catalog() || searched_bytes > SEARCHED_BYTES_MAX {
            break;
        }
    }
    Ok(None)
}
