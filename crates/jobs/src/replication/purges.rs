//! Keeps the delete markers of a purge behind the catalog that has dropped their table, so that a standby never lists a table
//! whose files are gone.
//!
//! The catalog may be queued in another shard. So the sender reads its row after each clearance of the trailing lane: any catalog
//! that was written before the cleared markers is that version or an earlier one. The catalog waits for no marker, so there is no
//! circle.

use super::transfer::Route;
use plinth_protocol::object::ObjectRow;
use plinth_protocol::replication::{CATALOG_KEY, Lane};
use plinth_protocol::{Failure, HybridTime, VersionId};

/// Which delete markers of one queue have no earlier catalog left to wait for.
#[derive(Default)]
pub(super) struct CatalogWait {
    /// Those that were queued up to this time.
    pub passed: Option<HybridTime>,
    /// A pending or failed version of the catalog, and up to when the markers wait for no later one. Without it, they could wait for ever
    /// behind a catalog that keeps changing.
    awaited: Option<(VersionId, HybridTime)>,
}

impl CatalogWait {
    /// Reads the catalog after a clearance that covers the markers up to a time.
    pub async fn advance(&mut self, route: &Route, up_to: HybridTime) -> Result<(), Failure> {
        let name = &route.queue.name;
        let is_pending = |row: &ObjectRow| {
            let has_failed = row.copy_for(&name.destination).is_some_and(|copy| copy.lane == Lane::Failed);
            row.is_pending(&name.destination) || has_failed && row.is_unsent(&name.destination)
        };
        if !name.destination.is_site() {
            self.passed = Some(up_to);
            return Ok(());
        }
        if let Some((id, covered)) = self.awaited {
            if route.client.version_row(name.bucket, CATALOG_KEY, id).await?.is_some_and(|row| is_pending(&row)) {
                return Ok(());
            }
            self.passed = Some(covered);
            self.awaited = None;
        }
        let latest = route.client.latest_rows(name.bucket, &[CATALOG_KEY.into()]).await?.pop().flatten();
        match latest.filter(is_pending) {
            Some(row) => self.awaited = Some((row.version_id(), up_to)),
            None => self.passed = Some(up_to),
        }
        Ok(())
    }
}
