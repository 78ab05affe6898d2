//! Reads the nodes' metrics for the console: totals for its graphs, and the health of drives.

use super::answers::{DriveItem, DriveList, NodeTotals, NodeTotalsList, Served, ServedWithin};
use super::questions::INSPECTION_TIME_MAX;
use crate::operator::{Operator, find_node};
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::Error;
use plinth_protocol::cluster::inspection::Inspection;
use plinth_protocol::meta::{AdminReply, AdminRequest};
use std::collections::{BTreeMap, BTreeSet};

/// One line of a page of metrics.
struct Metric<'a> {
    name: &'a str,
    labels: &'a str,
    value: f64,
}

impl<'a> Metric<'a> {
    fn label(&self, name: &str) -> Option<&'a str> {
        let value = self.labels.split("\",").find_map(|pair| pair.strip_prefix(name)?.strip_prefix("=\""))?;
        Some(value.trim_end_matches("\"}"))
    }
}

fn parse(line: &str) -> Option<Metric<'_>> {
    let (series, value) = line.strip_prefix("plinth_")?.rsplit_once(' ')?;
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    Some(Metric { name, labels, value: value.parse().ok()? })
}

/// Sums the metrics whose names begin with `part`. Returns nothing if the node lacks that part.
fn served(page: &str, part: &str) -> Option<Served> {
    // The bits of positive floats sort as the floats do.
    let (mut sum, mut within, mut is_there) = (Served::default(), BTreeMap::<u64, f64>::new(), false);
    for metric in page.lines().filter_map(parse) {
        let Some(name) = metric.name.strip_prefix(part) else { continue };
        is_there = true;
        match name {
            "request_duration_seconds_count" | "operation_duration_seconds_count" => sum.requests += metric.value,
            "request_duration_seconds_sum" | "operation_duration_seconds_sum" => sum.seconds += metric.value,
            "request_duration_seconds_bucket" | "operation_duration_seconds_bucket" => {
                let bound = metric.label("le").and_then(|bound| bound.parse::<f64>().ok());
                if let Some(bound) = bound.filter(|bound| bound.is_finite()) {
                    *within.entry(bound.to_bits()).or_default() += metric.value;
                }
            }
            "errors_total" => sum.errors += metric.value,
            "received_bytes_total" => sum.received_bytes += metric.value,
            "sent_bytes_total" => sum.sent_bytes += metric.value,
            "bytes_total" if metric.labels.contains("\"written\"") => sum.received_bytes += metric.value,
            "bytes_total" if metric.labels.contains("\"read\"") => sum.sent_bytes += metric.value,
            _ => {}
        }
    }
    sum.histogram =
        within.into_iter().map(|(bound, requests)| ServedWithin { seconds: f64::from_bits(bound), requests }).collect();
    is_there.then_some(sum)
}

/// Returns what each node that answers has served.
pub(crate) async fn totals(operator: &Operator) -> Result<Report<NodeTotalsList>, Error> {
    let look = operator.look().await?;
    let mut items = Vec::new();
    for (node, page) in operator.inspect_all::<String>(&look, INSPECTION_TIME_MAX, |_| Inspection::Metrics).await {
        if let Ok(page) = page {
            items.push(NodeTotals { name: node.name.clone(), s3: served(&page, "s3_"), disks: served(&page, "disk_") });
        }
    }
    Ok(Report::done(NodeTotalsList { items }, ""))
}

/// Returns the drives under a disk that have answered `smartctl`. A disk on an array has several.
fn drives_of(page: &str, disk: &str) -> Vec<DriveItem> {
    let is_own = |it: &Metric<'_>| it.name.starts_with("drive_") && it.label("disk") == Some(disk);
    let own: Vec<Metric<'_>> = page.lines().filter_map(parse).filter(is_own).collect();
    let serials: BTreeSet<&str> = own.iter().filter_map(|it| it.label("serial")).collect();
    let drive = |serial: &str| {
        let figure = |name: &str| {
            own.iter().find(|it| it.name == name && it.label("serial") == Some(serial)).map(|it| it.value as u64)
        };
        DriveItem {
            disk: disk.into(),
            serial: Some(serial.into()),
            passed: figure("drive_healthy").map(|passed| passed == 1),
            unreadable_sectors: figure("drive_unreadable_sectors"),
            defects: figure("drive_defects"),
            wear_percent: figure("drive_wear_percent"),
            celsius: figure("drive_temperature_celsius"),
            asked: figure("drive_report_timestamp_seconds").map(|seconds| Time(seconds.saturating_mul(1000))),
            ..DriveItem::default()
        }
    };
    serials.into_iter().map(drive).collect()
}

/// Returns the drives of a node.
pub(crate) async fn drives(operator: &Operator, name: &str) -> Result<Report<DriveList>, Error> {
    let look = operator.look().await?;
    let node = find_node(&look.map, name)?;
    // A demo's storage nodes have no address, and take no questions.
    let is_silent = node.address.ends_with(":0") || matches!(look.answers.get(&node.node), Some(Err(_)));
    let page = match is_silent {
        true => None,
        false => operator.inspect::<String>(node, Inspection::Metrics, INSPECTION_TIME_MAX).await.ok(),
    };
    let Some(page) = page else { return Ok(Report::done(DriveList { answered: false, items: Vec::new() }, "")) };
    let mut asked = Vec::new();
    for disk in &look.map.disks {
        if disk.node == node.node {
            let request = AdminRequest::LocateDisk(disk.disk);
            asked.push(async move { (disk, operator.ask(node, &request, INSPECTION_TIME_MAX).await) });
        }
    }
    let mut items = Vec::new();
    for (disk, place) in futures_util::future::join_all(asked).await {
        let mut drives = drives_of(&page, &disk.name);
        if drives.is_empty() {
            drives.push(DriveItem { disk: disk.name.clone(), ..DriveItem::default() });
        }
        if let Ok(AdminReply::Place(place)) = place {
            for drive in &mut drives {
                drive.path = Some(place.path.clone());
                drive.device = place.device.clone();
                drive.model = place.model.clone();
                drive.serial = drive.serial.take().or_else(|| place.serial.clone());
            }
        }
        items.extend(drives);
    }
    Ok(Report::done(DriveList { answered: true, items }, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"
# HELP plinth_disk_bytes_total 1
plinth_disk_bytes_total{direction="written",disk="s1/d0"} 700
plinth_disk_operation_duration_seconds_bucket{disk="s1/d0",le="0.5"} 3
plinth_disk_operation_duration_seconds_bucket{disk="s1/d0",le="+Inf"} 4
plinth_disk_operation_duration_seconds_count{disk="s1/d0"} 4
plinth_disk_operation_duration_seconds_bucket{disk="s1/d1",le="0.5"} 2
plinth_disk_operation_duration_seconds_count{disk="s1/d1"} 2
plinth_drive_healthy{disk="s1/d0",serial="ZA 1"} 1
plinth_drive_healthy{disk="s1/d0",serial="ZA 2"} 0
plinth_drive_defects{disk="s1/d0",serial="ZA 2"} 120
"#;

    #[test]
    fn the_disks_of_a_node_are_summed() {
        let disks = served(PAGE, "disk_").unwrap();
        let histogram: Vec<_> = disks.histogram.iter().map(|it| (it.seconds, it.requests)).collect();
        assert_eq!((disks.requests, disks.received_bytes, histogram), (6.0, 700.0, vec![(0.5, 5.0)]));
        assert!(served(PAGE, "s3_").is_none());
    }

    #[test]
    fn each_drive_of_an_array_has_its_own_health() {
        let drives = drives_of(PAGE, "s1/d0");
        let told: Vec<_> = drives.iter().map(|it| (it.serial.as_deref(), it.passed, it.defects)).collect();
        assert_eq!(told, [(Some("ZA 1"), Some(true), None), (Some("ZA 2"), Some(false), Some(120))]);
        assert!(drives_of(PAGE, "s1/d1").is_empty());
    }
}
