//! `Setup`: everything about a simulated cluster that is decided before it starts.

use crate::cluster::{CLUSTER, SecondPool, Shape, Sizes};
use crate::disk::Speed;
use plinth_client::{Client, ClientConfig};
use plinth_meta::MetaLimits;
use plinth_protocol::{ClusterId, NodeId};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

/// How long deleted data is kept by default: longer than any read takes.
pub(crate) const RETENTION: Duration = Duration::from_secs(25);
/// The wall clock at the start of a run, in milliseconds since 1970.
const START_MS: u64 = 1_800_000_000_000;
/// For how long a KEK is lent: short, so that faults meet its renewal.
const KEK_KEEP: Duration = Duration::from_secs(20);
/// How often most clients ask for the cluster map: so seldom that they work with old ones.
pub(crate) const STALE_MAP: Duration = Duration::from_secs(6);

/// Work on one simulated machine.
pub type LocalWork = Pin<Box<dyn Future<Output = ()>>>;

/// A simulated cluster before its start.
#[derive(Clone)]
pub struct Setup {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The true time at the start, in milliseconds since 1970.
    pub start_ms: u64,
    /// Its nodes and its code.
    pub shape: Shape,
    /// The speed of its disks.
    pub speed: Speed,
    /// Their sizes.
    pub sizes: Sizes,
    /// A pool beside the default one.
    pub second_pool: Option<SecondPool>,
    /// A storage node whose disk is in no placement group yet.
    pub unplaced: Option<NodeId>,
    /// The limits of its metadata nodes.
    pub limits: MetaLimits,
    /// Whether storage nodes report their disks' fill and damage. A disk that fails a write then stays failed until an
    /// operator takes it back, so such a run needs an operator.
    pub reports_disks: bool,
    /// Whether storage nodes may have as many bytes in flight as real ones. A reply counts until its reader drops it, because
    /// the simulated network does not copy it, so a reader of many stripes at once needs this.
    pub has_real_budget: bool,
    /// How often metadata and storage nodes ask for the cluster map.
    pub map_refresh_every: Duration,
    /// The length of a day for the daily jobs, in milliseconds.
    pub day_ms: u64,
    /// The limits of a census.
    pub census: plinth_jobs::census::CensusLimits,
    /// How many times as fast as usual the waiting times of keys pass.
    pub key_speed: u64,
    /// For how long a KEK is lent.
    pub kek_keep: Duration,
    /// Changes the configuration of the gateway's client.
    pub configure_gateway: Rc<dyn Fn(&mut ClientConfig)>,
    /// What the gateway does beside its background work, from each of its starts on.
    pub serve: Rc<dyn Fn(Client) -> LocalWork>,
    /// How the gateway reaches the other site of a pair.
    pub site_dialer: Option<plinth_remote::Dialer>,
}

impl Setup {
    /// Returns a cluster with large disks that it does not report, and with days of their real length.
    pub fn new(shape: Shape, speed: Speed) -> Setup {
        Setup {
            cluster: CLUSTER,
            start_ms: START_MS,
            shape,
            speed,
            sizes: Sizes::default(),
            second_pool: None,
            unplaced: None,
            limits: limits(),
            reports_disks: false,
            has_real_budget: false,
            map_refresh_every: STALE_MAP,
            day_ms: plinth_protocol::object::lock::DAY_MS,
            census: Default::default(),
            key_speed: 1,
            kek_keep: KEK_KEEP,
            configure_gateway: Rc::new(|_| {}),
            serve: Rc::new(|_| Box::pin(async {})),
            site_dialer: None,
        }
    }

    /// Returns how long deleted data is kept.
    pub fn retention(&self) -> Duration {
        Duration::from_millis(self.limits.retention_ms)
    }
}

/// Returns the bounds of metadata nodes: so low that a run sees many flushes, a log that begins anew, snapshots,
/// fenced writers and handovers of shards.
fn limits() -> MetaLimits {
    MetaLimits {
        log_segment_bytes: 4 << 20,
        log_keep_bytes: 512,
        log_lag_bytes: 1 << 10,
        flush_entries: 100,
        flush_ms: 2_000,
        snapshot_lag_entries: 20,
        snapshot_chunk_bytes: 4 << 10,
        suspect_ms: 1_500,
        down_ms: 4_000,
        lost_after_ms: 60_000,
        writer_age_ms: 25_000,
        balance_after_ms: 3_000,
        balance_bytes: 1,
        closed_ms: 8_000,
        retention_ms: RETENTION.as_millis() as u64,
        ..MetaLimits::default()
    }
}
