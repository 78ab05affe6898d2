//! Decides which slots of a placement group a new stripe skips, so that writes go on while a rack is down.
//!
//! A stripe that skips slots keeps all its parity fragments and its quorum, so it tolerates every loss that a full stripe
//! tolerates. It has fewer data fragments instead.

use crate::client::Client;
use crate::cluster::view::{ClusterView, Location};
use futures_util::future::join_all;
use plinth_protocol::backup::archive::GrantRow;
use plinth_protocol::cluster::map::{Feature, PlacementGroup};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, GROUP_SYSTEM};
use std::time::Duration;
use tokio::time::Instant;

/// How long the answer about the backup agents holds.
const LEVELS_AGE_MAX: Duration = Duration::from_secs(10);
/// How long the system group may take for that answer. It may have lost its leader with the rack.
const LEVELS_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failure. The writes that have waited for the answer do not each ask again.
const LEVELS_RETRY_AFTER: Duration = Duration::from_millis(500);

/// Returns the slots of a group that a new stripe should skip, as bits.
pub(super) fn slots_to_skip(view: &ClusterView, pg: &PlacementGroup) -> Option<u32> {
    let is_unreachable = |disk: DiskId| view.location(disk).is_some_and(|location| location.is_unreachable());
    let slots = pg.disks.iter().enumerate().filter(|(_, disk)| is_unreachable(**disk));
    let slots = slots.fold(0u32, |bits, (slot, _)| bits | 1 << slot);
    (pg.code.skips(slots.count_ones() as usize) && view.map.has(Feature::NarrowStripes)).then_some(slots)
}

/// Returns whether a short stripe has met a rack that may be down, and has too many of its other fragments in a second one. A
/// stripe that skips the first rack would survive the loss of the second.
pub(super) fn depends_on_one_rack(view: &ClusterView, pg: &PlacementGroup, stripe: &StripeRef) -> bool {
    if stripe.data_count() == stripe.code.k || !view.map.has(Feature::NarrowStripes) {
        return false;
    }
    let rack = |disk: &DiskId| view.location(*disk).and_then(|it| view.map.node(it.peer.node)).map(|it| &it.domain);
    let racks = Vec::from_iter(pg.disks.iter().map(rack));
    let (missing, stored): (Vec<u8>, Vec<u8>) = stripe.indexes().partition(|index| stripe.is_missing(*index));
    let rack_of = |index: &u8| racks[stripe.slot(*index)];
    let can_be_skipped = |index: &u8| stripe.code.skips(racks.iter().filter(|it| **it == rack_of(index)).count());
    let left_without = |index: &u8| stored.iter().filter(|other| rack_of(other) != rack_of(index)).count();
    missing.iter().any(can_be_skipped) && stored.iter().any(|it| left_without(it) < usize::from(stripe.data_count()))
}

impl Client {
    /// Returns whether all backup agents can read stripes that skip slots. An older agent's backups would fail on them.
    pub(super) async fn may_skip_slots(&self) -> bool {
        let mut known = self.inner.agents_read_skips.lock().await;
        if let Some((_, may)) = known.filter(|(until, _)| Instant::now() < *until) {
            return may;
        }
        let (may, holds_for) = match self.grants(GROUP_SYSTEM, Instant::now() + LEVELS_TIMEOUT).await {
            Ok(grants) => (!grants.rows.iter().any(GrantRow::prevents_narrow_stripes), LEVELS_AGE_MAX),
            Err(failure) => {
                tracing::info!(%failure, "the levels of the backup agents are not known; the last known levels apply");
                (known.is_some_and(|(_, may)| may), LEVELS_RETRY_AFTER)
            }
        };
        *known = Some((Instant::now() + holds_for, may));
        may
    }

    /// Finds out which other disks of a group are unreachable. A failed write has met only some of them, and the cluster map
    /// learns of them much later.
    pub(super) async fn probe_group(&self, view: &ClusterView, pg: &PlacementGroup) {
        let probe = async |location: &Location| {
            if !location.is_unreachable() && !self.probe(location).await {
                self.strike(location);
            }
        };
        let mut probes = Vec::new();
        for location in pg.disks.iter().filter_map(|disk| view.location(*disk)) {
            probes.push(probe(location));
        }
        join_all(probes).await;
    }
}
