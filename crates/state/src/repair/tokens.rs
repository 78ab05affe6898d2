//! The metadata side of repair. The system group issues repair tokens to storage nodes, and each shard lists
//! the stripes with the least redundancy left.

use crate::StateError;
use crate::machine::apply::{Apply, refuse};
use crate::store::row_keys;
use crate::store::rows::{self, MissingFragments};
use crate::store::{Cursor, Family, KeyRange, View};
use bytes::Bytes;
use plinth_protocol::cluster::map::{DiskRecord, PlacementGroup};
use plinth_protocol::meta::{LIST_ENTRIES_MAX, Outcome, RefusalKind};
use plinth_protocol::repair::damage::bits_of;
use plinth_protocol::repair::{RepairToken, RepairsPage, RepairsQuery, TOKEN_MS, TokenScope};
use plinth_protocol::{NodeId, PgId};

/// Rows that one page looks at; few in unit tests, so that it takes several.
const PAGE_SCAN_ROWS_MAX: usize = if cfg!(test) { 4 } else { 50_000 };
/// Bytes of the rows in one page, but for the last one.
const PAGE_BYTES_MAX: usize = 512 << 10;

impl<V: View> Apply<'_, V> {
    /// Gives a worker its next token. A worker has one at a time, so its share of repair does not grow with the number
    /// of gateways.
    pub(crate) fn issue_token(&mut self, scope: &TokenScope) -> Result<Outcome, StateError> {
        let key = row_keys::token(scope.worker);
        let last: Option<RepairToken> = self.read(Family::Registry, &key)?;
        if let Some(held) = last.as_ref().filter(|last| last.until > self.now && last.scope.gateway != scope.gateway) {
            return Ok(refuse(RefusalKind::JobConflict, format!("{} works for {}", scope.worker, held.scope.gateway)));
        }
        if scope.stripes.is_empty() {
            return Ok(refuse(RefusalKind::Invalid, "a ticket names at least one placement group"));
        }
        for &pg in scope.stripes.keys() {
            if !self.has_disk_in(scope.worker, pg)? {
                return Ok(refuse(RefusalKind::StaleEpoch, format!("{} has no disk in {pg}", scope.worker)));
            }
        }
        let Some(fence) = last.map_or(0, |last| last.fence).checked_add(1) else {
            return Ok(refuse(RefusalKind::Invalid, format!("{} has had too many tickets", scope.worker)));
        };
        self.put(Family::Registry, key, &RepairToken { fence, until: self.now.after(TOKEN_MS), scope: scope.clone() });
        Ok(Outcome::Token(fence))
    }

    fn has_disk_in(&self, node: NodeId, pg: PgId) -> Result<bool, StateError> {
        let group: Option<PlacementGroup> = self.read(Family::Registry, &row_keys::pg(pg))?;
        for disk in group.into_iter().flat_map(|group| group.disks) {
            if self.read::<DiskRecord>(Family::Registry, &row_keys::disk(disk))?.is_some_and(|disk| disk.node == node) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the next stripes of a shard that a query asks for.
pub(crate) fn page<V: View>(view: &V, query: &RepairsQuery) -> Result<RepairsPage, StateError> {
    let start = query.after.as_ref().map(|key| [key, &[0][..]].concat()).unwrap_or_default();
    let mut cursor = view.cursor(Family::FillIns, &KeyRange { start, end: None })?;
    let (mut page, mut seen, mut bytes) = (RepairsPage::EMPTY, 0, 0);
    let records = super::damage::Records::of(view)?;
    while let Some((place, row)) = cursor.item() {
        let lacking: MissingFragments = rows::decode(Family::FillIns, row)?;
        let bad = records.get(view, lacking.stripe.stripe)?.map_or(0, |damage| bits_of(&damage.bad));
        if lacking.at < query.before && page.offer(query, lacking.owner, lacking.stripe, bad) {
            bytes += row.len();
        }
        seen += 1;
        if seen == PAGE_SCAN_ROWS_MAX || bytes >= PAGE_BYTES_MAX || page.stripes.len() == LIST_ENTRIES_MAX as usize {
            page.next = Some(Bytes::copy_from_slice(place));
            break;
        }
        cursor.step()?;
    }
    Ok(page)
}
