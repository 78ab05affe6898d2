//! Widening: rewrites the objects and parts that got narrow stripes while a rack was down, once it is back.
//!
//! Narrow stripes are as safe as others, and only take more space. So the work pauses with relocation, and keeps to the rate of
//! repair if there is one. Gateways share each shard's queue by lanes (`lanes.rs`).
//!
//! An outage may have filled the other racks up to their write stop. Widening is what frees that room, but it writes before it
//! frees. So the admission of rewrites lets it use a small part of the reserve that disks keep for repair.

use crate::controls::Controls;
use crate::lanes;
use futures_util::future::join_all;
use plinth_client::Client;
use plinth_client::rewrites::{Admitted, PoolRoom, Purpose, Rewrite, Rewriter, stored_bytes_of};
use plinth_env::{RarePath, reached};
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::{JobKind, StripesPlace, StripesRow};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GroupId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long a pool must have had a whole placement group before rows are rewritten into it. A rack may flap.
const STEADY_FOR: Duration = Duration::from_secs(30);
/// The pause between two looks at the queues while they have no work.
const IDLE_PAUSE: Duration = Duration::from_secs(10);
/// Rows that are rewritten at a time.
const ROWS_IN_FLIGHT_MAX: usize = 8;
/// Turns of the lanes that count as one here. The next gateway of a lane would begin again with a large row that is under way.
const TURNS_AS_ONE: u64 = 60;

/// Rounds of widening, and where the next one goes on.
pub(crate) struct Widening {
    client: Client,
    controls: Controls,
    /// Since when each pool has been seen to take whole stripes.
    steady_since: BTreeMap<PoolId, Instant>,
    /// Where each shard's next page begins, so that rows which always fail hold no others up.
    places: BTreeMap<GroupId, StripesPlace>,
}

impl Widening {
    pub(crate) fn new(client: &Client) -> Widening {
        Widening {
            client: client.clone(),
            controls: Controls::default(),
            steady_since: BTreeMap::new(),
            places: BTreeMap::new(),
        }
    }

    /// Does rounds for ever.
    pub(crate) async fn run(mut self) {
        loop {
            if !self.round().await {
                tokio::time::sleep(IDLE_PAUSE).await;
            }
        }
    }

    /// Works on one page of each shard's queue. Returns whether a row was widened.
    async fn round(&mut self) -> bool {
        let map = self.client.map();
        // Narrower codes never skip slots.
        if !map.has(Feature::NarrowStripes) || !map.pgs.iter().any(|pg| pg.code.skips(2)) {
            return false;
        }
        if self.steady_pools().is_empty() {
            return false;
        }
        let mut has_widened = false;
        for (position, shard) in map.shards.iter().enumerate() {
            match self.work_on_page(shard.group, position).await {
                Ok(count) => has_widened |= count > 0,
                Err(failure) => tracing::debug!(group = %shard.group, %failure, "widening goes on in the next round"),
            }
        }
        has_widened
    }

    /// Widens this gateway's rows of a shard's next page, and returns their number.
    async fn work_on_page(&mut self, group: GroupId, position: usize) -> Result<usize, Failure> {
        let gateways = lanes::gateways(&self.client.map());
        let now_ms = self.client.now().millis() / TURNS_AS_ONE;
        let Some(lane) = lanes::lane(&gateways, self.client.config().node, position, now_ms) else { return Ok(0) };
        let mut page = self.client.narrow_rows(group, self.places.remove(&group)).await?;
        self.places.extend(page.next.map(|place| (group, place)));
        page.rows.retain(|row| lane.has(&row.owner().to_wire()));
        let mut count = 0;
        for rows in page.rows.chunks(ROWS_IN_FLIGHT_MAX) {
            let pools = self.admitting_pools(group).await?;
            if pools.is_empty() || !self.controls.allow(&self.client, JobKind::Relocation).await {
                break;
            }
            let rate = self.controls.repair_rate();
            let rewriter = Rewriter::new(&self.client, Purpose::Widening, &rate);
            let mut work = Vec::new();
            for row in rows {
                work.push(self.widen(&rewriter, group, row, &pools));
            }
            let results = join_all(work).await;
            count += results.iter().filter(|result| **result == Ok(true)).count();
            // The rack may be down again before the map says so. A single row may fail for reasons of its own.
            let blames_disks =
                |result: &Result<_, Failure>| result.as_ref().is_err_and(|it| it.kind != FailureKind::Fenced);
            if results.iter().all(blames_disks) {
                self.steady_since.clear();
            }
        }
        Ok(count)
    }

    /// Returns the steady pools into which the least row of a shard would be admitted.
    async fn admitting_pools(&mut self, group: GroupId) -> Result<BTreeSet<PoolId>, Failure> {
        let survey = self.client.rewrite_survey().await?;
        let least = |pool| Rewrite { purpose: Purpose::Widening, group, pool, bytes: 1 };
        let mut pools = self.steady_pools();
        pools.retain(|pool| survey.judge(least(*pool), &Admitted::default()).is_ok());
        Ok(pools)
    }

    /// Returns the pools that have taken whole stripes for long enough.
    fn steady_pools(&mut self) -> BTreeSet<PoolId> {
        let map = self.client.map();
        let pools = BTreeSet::from_iter(map.disks.iter().map(|disk| disk.pool));
        let whole = pools.into_iter().filter(|pool| PoolRoom::of(&map, *pool).has_whole_group);
        let since = |pool| (pool, self.steady_since.get(&pool).copied().unwrap_or_else(Instant::now));
        self.steady_since = whole.map(since).collect();
        self.steady_since.iter().filter(|(_, since)| since.elapsed() >= STEADY_FOR).map(|(pool, _)| *pool).collect()
    }

    /// Rewrites a row if it still has narrow stripes. Returns whether it has done so.
    async fn widen(
        &self,
        rewriter: &Rewriter<'_>,
        group: GroupId,
        row: &StripesRow,
        pools: &BTreeSet<PoolId>,
    ) -> Result<bool, Failure> {
        let row = StripesRow { stripes: self.client.stripes_now(group, row).await?, ..row.clone() };
        let map = self.client.map();
        let Some(pool) = pool_to_widen_in(&map, &row).filter(|pool| pools.contains(pool)) else { return Ok(false) };
        // A smaller row may still be admitted.
        let Ok(permit) = rewriter.admit(group, pool, stored_bytes_of(&row.stripes)).await else { return Ok(false) };
        self.client.repack(permit, &row).await.inspect_err(|failure| {
            tracing::info!(bucket = %row.bucket, %failure, "an object keeps its narrow stripes until the next pass");
        })?;
        reached(RarePath::RowWidened);
        Ok(true)
    }
}

/// Returns the pool of a row whose repack would be accepted. A shard refuses one that lowers the number of parity fragments.
fn pool_to_widen_in(map: &ClusterMap, row: &StripesRow) -> Option<PoolId> {
    let pool = map.pool_of(&row.stripes)?;
    let parity = map.striping(pool).code.m;
    let is_narrow = row.stripes.iter().any(|stripe| stripe.is_narrow);
    (is_narrow && row.stripes.iter().all(|stripe| stripe.code.m <= parity)).then_some(pool)
}
