//! Estimates the consequences of losing a disk in this cluster: the time to rebuild it, and the resulting rate of data
//! loss. These are pure functions of the cluster map and the gateways' measured repair speed, for `plinth durability`.

use crate::health::durability::{Assumptions, DurabilityError, estimate, rebuild_time};
use crate::health::rebuild_speed::{Drives, RebuildEstimate, estimate_rebuild};
use plinth_diagnostics::health::verdict::Answers;
use plinth_diagnostics::wording::{bytes_text, span_text};
use plinth_meta::MetaLimits;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, NodeRecord, State};
use plinth_protocol::meta::{JobRow, JobState, Repaired};
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::Code;
use plinth_protocol::{DiskId, Role};
use plinth_state::cluster::replacement;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Bytes that a gateway must have repaired for its speed to count: the time of fewer is that of single requests.
const MEASURED_BYTES_MIN: u64 = 64 << 20;
/// Speed of repair that is assumed before any was measured: a third of what one hard disk writes in sequence.
const ASSUMED_RATE: u64 = 50 << 20;
/// A disk with this much on it is always told of, so that clusters can be compared.
const YARDSTICK_BYTES: u64 = 1 << 40;
/// The name of the loss of a disk that takes no more objects.
const FULL_DISK: &str = "a full disk";
/// Size of objects that is assumed if theirs is not known.
const ASSUMED_OBJECT_BYTES: u64 = 16 << 20;
/// Longest time between two losses that is told, in years.
const YEARS_MAX: f64 = 1e99;

/// What is known from outside the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Circumstances {
    /// Failures of one disk in a year, on average.
    pub failures_per_year: f64,
    /// Time until a dead disk is declared lost; by default what the cluster waits for a silent one.
    pub notice: Option<Duration>,
    /// Time until there is a new disk for a lost one.
    pub new_disk: Duration,
    /// Bytes a second that repair writes in the whole cluster, where that is not to be taken from the cluster.
    pub repair_rate: Option<u64>,
    /// The mean size of objects, if it is known.
    pub object_bytes: Option<u64>,
}

/// Why nothing can be told.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum DiskLossError {
    /// Nothing can have been stored yet.
    #[error("the cluster has no placement groups yet: plinth layout plan")]
    Empty,
    /// The figures make no sense together.
    #[error("{disk}: {error}")]
    Senseless {
        /// The disk that was to be lost.
        disk: String,
        /// What is wrong.
        error: DurabilityError,
    },
}

/// The durability of a cluster, and what it follows from.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct DurabilityView {
    /// Bytes a second that repair writes in the whole cluster.
    pub repair_rate_bytes: u64,
    /// How that is known: `given`, `measured`, `limit` or `assumed`.
    #[schemars(extend("enum" = ["given", "measured", "limit", "assumed"]))]
    pub repair_rate_source: &'static str,
    /// Whether repair rests on request: then nothing is rebuilt at all.
    pub repair_paused: bool,
    /// Failures of one disk in a year, on average.
    pub failures_per_year: f64,
    /// Time until a dead disk is declared lost.
    pub notice_seconds: u64,
    /// Time until there is a new disk for a lost one, where the other disks can't take over what the fullest one holds.
    pub new_disk_seconds: Option<u64>,
    /// The fullest disk.
    pub fullest_disk: String,
    /// The mean size of objects from which `by_drives` follows; null if there are none, or if a shard did not answer.
    pub object_bytes: Option<u64>,
    /// What becomes of which loss, for each code that is in use.
    pub items: Vec<LossView>,
}

/// What the loss of a disk means for the placement groups with one code.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct LossView {
    /// Which disk.
    pub disk: String,
    /// What it holds.
    pub bytes: u64,
    /// Time until other disks have all of that, once the disk is declared lost.
    pub rebuild_seconds: u64,
    /// The same time as the pool's drives and the objects' mean size suggest it. No other figure depends on it.
    pub by_drives: RebuildEstimate,
    /// The code.
    #[schemars(extend("pattern" = plinth_diagnostics::answer::CODE))]
    pub code: String,
    /// Placement groups with it.
    pub placement_groups: u32,
    /// Durability of an object of one stripe.
    #[schemars(with = "Option<f64>")]
    pub nines: f64,
    /// The chance that such an object is lost in a year.
    pub object_losses_per_year: f64,
    /// Times in a year that anything is lost, at most.
    pub losses_per_year: f64,
}

/// Tells what the loss of a disk means: of the fullest one as it is, of a full one, and of one with a tebibyte on it.
pub fn foresee(
    map: &ClusterMap,
    answers: &Answers,
    repair: Option<&JobRow>,
    given: &Circumstances,
) -> Result<DurabilityView, DiskLossError> {
    let (fullest, losses) = losses(map).filter(|_| !map.pgs.is_empty()).ok_or(DiskLossError::Empty)?;
    let speed = Speed::find(map, answers, repair, given.repair_rate);
    let notice = given.notice.unwrap_or(Duration::from_millis(MetaLimits::default().lost_after_ms));
    let new_disk = needs_new_disk(map, fullest.disk).then_some(given.new_disk);
    let mut items = Vec::new();
    for Loss { disk, bytes } in losses {
        let rebuild = rebuild_time(bytes, speed.rate());
        for Spread { code, groups, disks, domains } in spreads(map) {
            let (failures_per_year, notice) = (given.failures_per_year, notice.max(new_disk.unwrap_or_default()));
            let assumptions = Assumptions { code, groups, disks, domains, failures_per_year, notice, rebuild };
            let senseless = |error| DiskLossError::Senseless { disk: disk.clone(), error };
            let found = estimate(&assumptions).map_err(senseless)?;
            let drives = Drives { code, ..drives(map, given.object_bytes) };
            items.push(LossView {
                disk: disk.clone(),
                bytes,
                rebuild_seconds: rebuild.as_secs(),
                by_drives: estimate_rebuild(&drives, bytes),
                code: code.to_string(),
                placement_groups: groups,
                nines: found.nines(),
                object_losses_per_year: found.group_losses_per_year,
                losses_per_year: found.losses_per_year,
            });
        }
    }
    Ok(DurabilityView {
        repair_rate_bytes: speed.rate(),
        repair_rate_source: speed.source(),
        repair_paused: repair.is_some_and(|job| job.state == JobState::Paused),
        failures_per_year: given.failures_per_year,
        notice_seconds: notice.as_secs(),
        new_disk_seconds: new_disk.map(|time| time.as_secs()),
        fullest_disk: fullest.name.clone(),
        object_bytes: given.object_bytes,
        items,
    })
}

/// How fast the whole cluster writes what a lost disk held, in bytes a second, and how that is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Speed {
    Given(u64),
    Measured(u64),
    Limited(u64),
    Assumed(u64),
}

/// Returns the bytes a second at which fragments are rebuilt or copied, and where that figure comes from.
pub fn repair_rate(map: &ClusterMap, answers: &Answers, repair: Option<&JobRow>) -> (u64, &'static str) {
    let speed = Speed::find(map, answers, repair, None);
    (speed.rate(), speed.source())
}

impl Speed {
    fn find(map: &ClusterMap, answers: &Answers, repair: Option<&JobRow>, given: Option<u64>) -> Speed {
        if let Some(rate) = given {
            return Speed::Given(rate);
        }
        let counts = |repaired: &&Repaired| repaired.bytes >= MEASURED_BYTES_MIN && repaired.busy_ms > 0;
        let repaired = answers.values().flatten().filter_map(|report| report.repaired.as_ref()).filter(counts);
        let rates = repaired.map(|repaired| repaired.bytes.saturating_mul(1_000) / repaired.busy_ms);
        let speed = rates.reduce(u64::saturating_add).map_or(Speed::Assumed(ASSUMED_RATE), Speed::Measured);
        match repair.and_then(|job| job.rate.as_ref()).map(|rate| written_at(map, rate.bytes)) {
            Some(limit) if limit < speed.rate() => Speed::Limited(limit),
            _ => speed,
        }
    }

    fn rate(self) -> u64 {
        match self {
            Speed::Given(rate) | Speed::Measured(rate) | Speed::Limited(rate) | Speed::Assumed(rate) => rate,
        }
    }

    fn source(self) -> &'static str {
        match self {
            Speed::Given(_) => "given",
            Speed::Measured(_) => "measured",
            Speed::Limited(_) => "limit",
            Speed::Assumed(_) => "assumed",
        }
    }
}

/// Returns how many bytes a second the whole cluster writes under a limit of repair. That holds for each gateway and
/// counts whole stripes, of each of which a lost disk had one fragment.
fn written_at(map: &ClusterMap, limit: u64) -> u64 {
    let serves = |node: &&NodeRecord| node.state == State::Up && node.roles.contains(&Role::Gateway);
    let gateways = map.nodes.iter().filter(serves).count().max(1) as u64;
    limit.saturating_mul(gateways) / u64::from(map.code.k.max(1))
}

/// A disk that may be lost.
struct Loss {
    disk: String,
    bytes: u64,
}

/// Returns the disk that holds most, and the losses to tell of.
fn losses(map: &ClusterMap) -> Option<(&DiskRecord, Vec<Loss>)> {
    let serving = || map.disks.iter().filter(|disk| !replacement::is_lost(disk) && !disk.leaving);
    let fullest = serving().max_by_key(|disk| (disk.used_bytes, disk.size_bytes))?;
    let now = fullest.used_bytes.map(|bytes| Loss { disk: format!("{} as it is now", fullest.name), bytes });
    let full = serving().map(DiskRecord::write_stop).max().map(|bytes| Loss { disk: FULL_DISK.into(), bytes });
    let yardstick = Loss { disk: "any 1 TiB".into(), bytes: YARDSTICK_BYTES };
    Some((fullest, now.into_iter().chain(full).chain([yardstick]).collect()))
}

/// Returns the drives that would share a rebuild. If any of them rotates, all count as rotating.
fn drives(map: &ClusterMap, object_bytes: Option<u64>) -> Drives {
    let disks: Vec<_> = map.disks.iter().filter(|disk| !replacement::is_lost(disk) && !disk.leaving).collect();
    let nodes: BTreeSet<_> = disks.iter().map(|disk| disk.node).collect();
    let domains: BTreeSet<_> = nodes.iter().filter_map(|node| Some(&map.node(*node)?.domain)).collect();
    Drives {
        nodes: nodes.len() as u32,
        drives: disks.len() as u32,
        domains: if domains.len() > 1 { domains.len() } else { disks.len() } as u32,
        rotate: disks.iter().any(|disk| disk.class == Some(DeviceClass::Hdd)),
        code: map.code,
        object_bytes: object_bytes.unwrap_or(ASSUMED_OBJECT_BYTES),
    }
}

/// Whether other disks can't take over all that a disk holds, so that it waits for a new one.
fn needs_new_disk(map: &ClusterMap, lost: DiskId) -> bool {
    let mut after = map.clone();
    after.disks.iter_mut().filter(|disk| disk.disk == lost).for_each(|disk| disk.state = State::Failed);
    replacement::foresee(&mut after);
    replacement::waiting(&after).any(|pg| pg.disks.contains(&lost))
}

/// Placement groups with one code, and what they are spread over.
struct Spread {
    code: Code,
    groups: u32,
    disks: u32,
    domains: u32,
}

fn spreads(map: &ClusterMap) -> Vec<Spread> {
    let domains: BTreeMap<DiskId, &str> =
        map.disks.iter().filter_map(|disk| Some((disk.disk, map.node(disk.node)?.domain.as_str()))).collect();
    let mut codes: BTreeMap<Code, (u32, BTreeSet<DiskId>)> = BTreeMap::new();
    for pg in &map.pgs {
        let (groups, disks) = codes.entry(pg.code).or_default();
        *groups = groups.saturating_add(1);
        disks.extend(&pg.disks);
    }
    let spread = |(code, (groups, disks)): (Code, (u32, BTreeSet<DiskId>))| {
        let domains: BTreeSet<&str> = disks.iter().filter_map(|disk| domains.get(disk).copied()).collect();
        // Where the domains are too few, as in a cluster of one node, each disk is one.
        let domains = if domains.len() < code.width() { disks.len() } else { domains.len() };
        let count = |length| u32::try_from(length).unwrap_or(u32::MAX);
        Spread { code, groups, disks: count(disks.len()), domains: count(domains) }
    };
    codes.into_iter().map(spread).collect()
}

impl DurabilityView {
    /// Returns what the figures follow from, in some lines.
    pub fn text(&self) -> String {
        let known = match self.repair_rate_source {
            "given" => "as given",
            "measured" => "as measured since the gateways' start",
            "limit" => "the limit that plinth job throttle has set",
            _ => "assumed, since no gateway has repaired enough yet to measure it",
        };
        let mut text = format!("REPAIR  writes {}/s, {known}\n", bytes_text(self.repair_rate_bytes));
        if self.repair_paused {
            text.push_str("        It is paused: nothing is rebuilt before plinth job resume repair\n");
        }
        if let Some(full) = self.items.iter().find(|item| item.disk == FULL_DISK) {
            let size = bytes_text(self.object_bytes.unwrap_or(ASSUMED_OBJECT_BYTES));
            let known = if self.object_bytes.is_some() { "the mean size" } else { "an assumed size" };
            text.push_str(&format!("DRIVES  could rebuild {FULL_DISK} in {}\n", full.by_drives.text()));
            text.push_str(&format!(
                "        This is an estimate for objects of {size}, {known}; the table does not use it\n"
            ));
        }
        let percent = self.failures_per_year * 100.0;
        let notice = span_text(self.notice_seconds);
        text.push_str(&format!(
            "DISKS   {percent:.2} % fail in a year; a failed one is declared lost after {notice}\n"
        ));
        if let Some(wait) = self.new_disk_seconds {
            let (name, wait) = (&self.fullest_disk, span_text(wait));
            text.push_str(&format!(
                "        The others can't take over all of {name}: it waits {wait} for a new disk\n"
            ));
        }
        text
    }
}

impl LossView {
    /// The heads of [`cells`](LossView::cells).
    pub const HEADS: [&'static str; 6] = ["LOST DISK", "HOLDS", "REBUILT IN", "CODE", "NINES", "DATA LOSS"];

    /// Returns the row of a table.
    pub fn cells(&self) -> Vec<String> {
        let years = (1.0 / self.losses_per_year).min(YEARS_MAX);
        let years = if years < 10_000.0 { format!("{years:.0}") } else { format!("{years:.0e}") };
        vec![
            self.disk.clone(),
            bytes_text(self.bytes),
            span_text(self.rebuild_seconds),
            self.code.clone(),
            format!("{:.1}", self.nines),
            format!("once in {years} years"),
        ]
    }
}

#[cfg(test)]
mod tests;
