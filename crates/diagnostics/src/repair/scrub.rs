//! The findings of the scrubs, which periodically verify disks and metadata: as metrics, and as a line of
//! `plinth status`.

use crate::metrics::{counter, gauge};
use plinth_meta::MetaNode;
use plinth_protocol::DiskId;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::repair::scrub::{ScrubCount, ScrubPart, ScrubReport};
use plinth_storage::{DiskStatsSnapshot, StorageNode};
use prometheus::proto::MetricFamily;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// The scrubs of a node: one for each disk, and one without a disk for its metadata.
pub type Scrubs = BTreeMap<Option<DiskId>, ScrubReport>;

/// Returns the scrubs of a node with these roles.
pub fn collect(storage: Option<&StorageNode>, meta: Option<&MetaNode>) -> Scrubs {
    let disks = storage.into_iter().flat_map(StorageNode::metrics).map(|one| (Some(one.disk), of_disk(&one.stats)));
    disks.chain(meta.map(|meta| (None, meta.scrub_report()))).collect()
}

fn of_disk(stats: &DiskStatsSnapshot) -> ScrubReport {
    let damage = [
        (ScrubPart::Fragment, stats.fragments_damaged, stats.fragments_repaired),
        (ScrubPart::Index, stats.checkpoints_damaged, stats.checkpoints_repaired),
        (ScrubPart::Superblock, stats.superblocks_damaged, stats.superblocks_repaired),
    ];
    ScrubReport {
        verified_bytes: stats.scrub_verified_bytes,
        oldest_unverified_seconds: stats.scrub_oldest_unverified_seconds,
        damage: damage.map(|(part, found, repaired)| ScrubCount { part, found, repaired }).into(),
    }
}

/// Exports the scrubs of a node. The metadata's has the label `disk="meta"`.
pub fn families(scrubs: &Scrubs, map: Option<&ClusterMap>) -> Vec<MetricFamily> {
    if scrubs.is_empty() {
        return Vec::new();
    }
    let name = |id: DiskId| map.and_then(|map| map.disk(id)).map_or_else(|| id.to_string(), |disk| disk.name.clone());
    let (mut verified, mut damage, mut ages) = (Vec::new(), Vec::new(), Vec::new());
    for (disk, report) in scrubs {
        let disk = ("disk", disk.map_or_else(|| "meta".to_owned(), name));
        for count in &report.damage {
            for (result, value) in [("found", count.found), ("repaired", count.repaired)] {
                damage.push((vec![disk.clone(), ("part", count.part.name().into()), ("result", result.into())], value));
            }
        }
        verified.push((vec![disk.clone()], report.verified_bytes));
        ages.push((vec![disk], report.oldest_unverified_seconds as f64));
    }
    vec![
        counter("plinth_scrub_verified_bytes_total", "Bytes that the scrub has read and found intact.", verified),
        counter("plinth_scrub_corruptions_total", "Damage that was found, and that was repaired.", damage),
        gauge("plinth_scrub_oldest_unverified_seconds", "Age of the oldest verification, or of the start.", ages),
    ]
}

/// The scrubs of all nodes that have answered, each since its start.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct ScrubView {
    /// Age of the oldest verification.
    pub oldest_unverified_seconds: u64,
    /// Damage that was found, by part.
    pub found: BTreeMap<&'static str, u64>,
    /// Damage that was repaired, by part.
    pub repaired: BTreeMap<&'static str, u64>,
}

impl ScrubView {
    /// Sums reports up; none where there is none.
    pub fn of(reports: &[ScrubReport]) -> Option<ScrubView> {
        let oldest_unverified_seconds = reports.iter().map(|report| report.oldest_unverified_seconds).max()?;
        let mut view = ScrubView { oldest_unverified_seconds, found: BTreeMap::new(), repaired: BTreeMap::new() };
        for count in reports.iter().flat_map(|report| &report.damage) {
            for (sums, value) in [(&mut view.found, count.found), (&mut view.repaired, count.repaired)] {
                let sum = sums.entry(count.part.name()).or_default();
                *sum = sum.saturating_add(value);
            }
        }
        Some(view)
    }

    /// Returns the line of `plinth status`.
    pub fn line(&self) -> String {
        let seconds = self.oldest_unverified_seconds;
        let unit = [(86_400, "d"), (3_600, "h"), (60, "min")].into_iter().find(|(each, _)| seconds >= 2 * each);
        let (each, unit) = unit.unwrap_or((1, "s"));
        let [found, repaired] =
            [&self.found, &self.repaired].map(|sums| sums.values().copied().fold(0, u64::saturating_add));
        let age = seconds / each;
        format!(
            "SCRUB      since the nodes' starts: oldest unverified {age} {unit}, {found} damaged, {repaired} repaired\n"
        )
    }
}
