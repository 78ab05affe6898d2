//! Judges a returning bucket's unsent catalog together with the tables that it drops or adds.
//!
//! The catalog names each table by its location and its UUID, and the pointer in that location must lead to the same UUID. A new
//! table can take the location of a dropped one. So the pointer there and the catalog stay together, or lose together. A catalog
//! also loses with any other table that it adds, which would otherwise keep its name without its pointer.

use super::base::{self, Bases};
use super::versions::{Bucket, Version};
use plinth_protocol::replication::CATALOG_KEY;
use plinth_protocol::{Failure, FailureKind};
use plinth_tables::{INDEX_BYTES_MAX, Index, Location};
use std::collections::{BTreeMap, BTreeSet};

/// The locations in which this site's newest catalog differs from the shared one. A table that has replaced another is in both.
#[derive(Default)]
struct Difference {
    dropped: Vec<Location>,
    added: Vec<Location>,
}

/// Returns all versions of the catalog if its unsent ones must be hidden. `tables` has the folders with unsent commits.
pub(super) async fn versions_if_changed(
    bucket: Bucket<'_>,
    bases: &mut Bases,
    tables: &BTreeSet<String>,
) -> Result<Option<Vec<Version>>, Failure> {
    let mut versions = bucket.versions_of(CATALOG_KEY).await?;
    let Difference { dropped, added } = difference(bucket, &versions).await?;
    for folder in added.iter().map(Location::prefix) {
        if tables.contains(&folder) {
            base::commits_if_changed(bucket, bases, &folder).await?;
        }
        if bases.is_void(&folder) {
            base::make_void(bucket, bases, CATALOG_KEY).await?;
        }
    }
    for location in &dropped {
        versions.extend(bucket.versions_of(&location.pointer_key()).await?);
    }
    let Some(losing) = base::catalogs_if_changed(bucket, bases, versions).await? else { return Ok(None) };
    // Once the catalog is hidden, nothing tells any more which tables it has dropped.
    for location in dropped.iter().filter(|it| tables.contains(&it.prefix())) {
        base::make_void(bucket, bases, &location.pointer_key()).await?;
    }
    Ok(Some(losing))
}

async fn difference(bucket: Bucket<'_>, catalogs: &[Version]) -> Result<Difference, Failure> {
    let own = catalogs.iter().find(|it| it.is_contender());
    let Some((own, shared)) = own.zip(catalogs.iter().find(|it| it.is_shared())) else {
        return Ok(Difference::default());
    };
    let own = read(bucket, own).await?;
    let shared = read(bucket, shared).await?;
    Ok(Difference { dropped: only_in(&shared, &own), added: only_in(&own, &shared) })
}

/// Returns the locations of the tables that only the first catalog has. The digest takes their pointers in this order.
fn only_in(one: &Index, other: &Index) -> Vec<Location> {
    let uuids = BTreeMap::from_iter(other.named().map(|(_, entry)| (entry.location.prefix(), entry.uuid.as_str())));
    let mut all = Vec::new();
    for (_, entry) in one.named() {
        if uuids.get(&entry.location.prefix()).is_none_or(|uuid| !uuid.eq_ignore_ascii_case(&entry.uuid)) {
            all.push(entry.location.clone());
        }
    }
    all.sort_by_cached_key(Location::pointer_key);
    all
}

/// Reads a version of the catalog. One that is gone or permanently unreadable has no tables.
async fn read(bucket: Bucket<'_>, catalog: &Version) -> Result<Index, Failure> {
    let bytes = match bucket.client.version_bytes(bucket.row.bucket, CATALOG_KEY, catalog.id, INDEX_BYTES_MAX).await {
        // The version's stripes are lost, or its encryption key belongs to a client or was shredded. A retry would never succeed,
        // and would keep the bucket closed.
        Err(failure) if matches!(failure.kind, FailureKind::Corrupt | FailureKind::Denied | FailureKind::Invalid) => {
            None
        }
        read => read?,
    };
    Ok(bytes.and_then(|bytes| Index::parse(&bucket.row.name, &bytes).ok()).unwrap_or_default())
}
