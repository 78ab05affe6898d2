//! The plan of a run, which a seed draws: a few features, a cluster that suits them, the operator's steps, and incidents.

mod draw;
mod events;
mod incidents;
mod steps;

pub use events::{Act, Incident, Step, Woe, WrongClocks};

use crate::feature::Feature;
use plinth_protocol::stripe::Code;
use plinth_protocol::{NodeId, object::lock::DAY_MS};
use plinth_sim::{SecondPool, Setup, Shape, Sizes, Speed, Weather};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// How long clients, the operator's steps and incidents go on, after the cluster is set up.
pub const ACTIVE: Duration = Duration::from_secs(90);
/// The length of a day for lifecycle rules and packs.
pub(crate) const DAY: Duration = Duration::from_secs(10);
/// The seeds whose runs follow the routine of three backup agents for [`ROUTINE_DAYS`] of this length.
pub(crate) const ROUTINE_SEEDS: std::ops::Range<u64> = 1_000_000_000..2_000_000_000;
pub(crate) const ROUTINE_DAY: Duration = Duration::from_secs(5);
pub(crate) const ROUTINE_DAYS: u32 = 40;
/// How long deleted data is kept.
pub(crate) const RETENTION: Duration = Duration::from_secs(10);
/// After what time a writer is fenced, so that a census may condemn what it has left.
pub(crate) const WRITER_AGE: Duration = Duration::from_secs(25);
/// The length of a day for the waiting times of keys, in runs that destroy any.
pub(crate) const KEY_DAY_MS: u64 = 4_000;
/// The 14 days for which a condemned stripe is kept.
pub(crate) const CONDEMNED: Duration = Duration::from_secs(14);
/// The fragments of one part of a census that is divided.
const CENSUS_FRAGMENTS: usize = 150;
/// The start of a run. It lies in the past, because commands refuse times that are ahead of the real clock.
pub(crate) const START_MS: u64 = 1_700_000_000_000;
/// The largest fragment, and the segments that hold four of them, as the smallest real ones do.
pub(crate) const FRAGMENT_BYTES: u32 = 128 << 10;
const SEGMENT_BYTES: u32 = 512 << 10;
/// What a fragment takes beside its bytes: its header, and the padding to a block.
const FRAGMENT_OVERHEAD_BYTES: u64 = 4 << 10;
/// The segments of a disk that new objects never get.
const RESERVED_SEGMENTS: u64 = 5;
/// Voters that found a cluster, and nodes of a further set.
pub(crate) const VOTERS: u64 = 3;

/// Everything that a run consists of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Decides whatever is not in the plan.
    pub seed: u64,
    /// The features that are switched on.
    pub features: BTreeSet<Feature>,
    /// The cluster's nodes and its first code.
    pub shape: Shape,
    /// The code of a repack.
    pub other_code: Code,
    /// The sizes of its disks.
    pub sizes: Sizes,
    /// Their speed.
    pub speed: Speed,
    /// The pool of transitions.
    pub cold: Option<SecondPool>,
    /// The metadata nodes that form a second set.
    pub second_set: Vec<NodeId>,
    /// The metadata nodes that wait to replace voters.
    pub spares: Vec<NodeId>,
    /// How full the disks are at first, in percent of their write stop.
    pub fill_percent: u64,
    /// Whether a disk that is down is declared lost within the run.
    pub gives_disks_up: bool,
    /// Whether the gateway stores objects as plaintext, unless a client asks for encryption.
    pub writes_plaintext: bool,
    /// Whether buckets compress their objects.
    pub compresses: bool,
    /// How long clients and steps go on.
    pub active: Duration,
    /// Whether the agents' schedules also copy, prune and verify.
    pub has_routine: bool,
    /// How often each backup agent backs up.
    pub backup_every: Duration,
    /// Most bytes a second that an agent reads while incidents last. A slow backup meets more of the other work.
    pub backup_rate: Option<u64>,
    /// The deleted data that may wait for an agent. With the default limit, most rewrites have to wait for it.
    pub hold_bytes: Option<u64>,
    /// Whether requests of background work are held back, while a client changes their keys.
    pub has_ambush: bool,
    /// How many S3 clients work.
    pub clients: u64,
    /// Delays and losses of messages while incidents last.
    pub weather: Weather,
    /// What the operator and the bulk loader do. Steps run side by side.
    pub steps: Vec<Step>,
    /// What goes wrong, one thing after the other.
    pub incidents: Vec<Incident>,
    /// What goes wrong before them.
    pub wrong_clocks: Option<WrongClocks>,
}

impl Plan {
    /// Returns whether a feature is switched on.
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Switches a feature off, with those that need it. The cluster keeps its shape, so that the rest changes little.
    pub fn drop_feature(&mut self, dropped: Feature) {
        self.features.retain(|feature| *feature != dropped && feature.needs() != Some(dropped));
        self.steps.retain(|step| self.features.contains(&step.feature));
        self.incidents.retain(|incident| incident.woe.feature().is_none_or(|feature| self.features.contains(&feature)));
    }

    /// Returns the bytes that the default pool takes while its disks fill evenly, parity included.
    pub(crate) fn room_bytes(&self) -> u64 {
        let smallest = self.sizes.disk_bytes.iter().copied().min().unwrap_or(0);
        let write_stop = (smallest - RESERVED_SEGMENTS * u64::from(SEGMENT_BYTES)) * 95 / 100;
        write_stop * self.storage_nodes().len() as u64
    }

    /// Returns the most bytes that an object can take on the disks, with any code of the run.
    pub(crate) fn stored_bytes_max(&self, bytes: u64) -> u64 {
        let repacked = self.has(Feature::Repacks).then_some(self.other_code);
        [Some(self.shape.code), repacked].into_iter().flatten().map(|code| stored_bytes(code, bytes)).max().unwrap_or(0)
    }

    /// Returns the storage nodes of the default pool.
    pub(crate) fn storage_nodes(&self) -> Vec<NodeId> {
        let count = self.shape.storages - self.cold.map_or(0, |pool| pool.storages);
        (1..=count).map(|number| NodeId(self.shape.metas + number)).collect()
    }

    /// Returns the cluster, with days so short that a run sees keys and condemned stripes destroyed.
    pub(crate) fn setup(&self) -> Setup {
        let mut setup = Setup::new(self.shape, self.speed);
        setup.start_ms = START_MS;
        setup.sizes = self.sizes.clone();
        setup.second_pool = self.cold;
        setup.reports_disks = true;
        setup.map_refresh_every = Duration::from_secs(2);
        setup.day_ms = DAY.as_millis() as u64;
        setup.kek_keep = Duration::from_secs(5);
        if [Feature::KeyRotation, Feature::Shreds, Feature::Erasures].into_iter().any(|feature| self.has(feature)) {
            setup.key_speed = DAY_MS / KEY_DAY_MS;
        }
        // Every other run divides its censuses into parts.
        if self.seed.is_multiple_of(2) {
            setup.census.fragments_max = CENSUS_FRAGMENTS;
        }
        let limits = &mut setup.limits;
        limits.retention_ms = RETENTION.as_millis() as u64;
        limits.writer_age_ms = WRITER_AGE.as_millis() as u64;
        limits.condemned_ms = CONDEMNED.as_millis() as u64;
        limits.lost_after_ms = if self.gives_disks_up { 30_000 } else { DAY_MS };
        limits.flush_ms = 10_000;
        setup
    }
}

/// Returns about how many bytes an object takes on the disks, as the manual's page on capacity tells it.
pub(crate) fn stored_bytes(code: Code, bytes: u64) -> u64 {
    let (data, parity) = (u64::from(code.k), u64::from(code.m));
    let pieces = bytes.div_ceil(u64::from(FRAGMENT_BYTES)).clamp(1, data);
    (bytes.div_ceil(pieces) + FRAGMENT_OVERHEAD_BYTES) * (pieces + parity)
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let features = Vec::from_iter(self.features.iter().map(Feature::to_string));
        let Shape { metas, storages, code, racks, .. } = self.shape;
        writeln!(out, "seed {}: {}", self.seed, features.join(", "))?;
        writeln!(out, "  {metas} metadata and {storages} storage nodes in {racks} racks, code {code}")?;
        let sizes = Vec::from_iter(self.sizes.disk_bytes.iter().map(|bytes| bytes >> 20));
        writeln!(out, "  disks of {sizes:?} MiB, {} % full; {:?}", self.fill_percent, self.weather)?;
        self.wrong_clocks.iter().try_for_each(|wrong| writeln!(out, "  at first: {wrong:?}"))?;
        let aim =
            |awaits: &Option<Feature>| awaits.map(|it| format!(" (or the next log entry of {it})")).unwrap_or_default();
        for Step { number, begins, awaits, cut_off_after, act, .. } in &self.steps {
            let cut =
                cut_off_after.map(|time| format!(", interrupted after {time:?} and repeated")).unwrap_or_default();
            writeln!(out, "  step {number}: at {:.1} s{}: {act:?}{cut}", begins.as_secs_f64(), aim(awaits))?;
        }
        for Incident { number, begins, awaits, lasts, woe } in &self.incidents {
            let (begins, lasts) = (begins.as_secs_f64(), lasts.as_secs_f64());
            writeln!(out, "  incident {number}: from {begins:.1} s{} for {lasts:.1} s: {woe:?}", aim(awaits))?;
        }
        Ok(())
    }
}
