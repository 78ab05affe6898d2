//! What drives say of their own health, from the output of `smartctl --json`.
//!
//! Asking a drive takes root, which a node is not. So `plinth-drives.timer` saves the answers in a folder, as
//! `DRIVE.json`, and the node reads them there.

use super::class;
use crate::metrics::export::gauge;
use plinth_local::files;
use plinth_protocol::DiskId;
use plinth_protocol::meta::NodeReason;
use plinth_storage::StorageNode;
use prometheus::proto::MetricFamily;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often a node reads the answers.
const READ_EVERY: Duration = Duration::from_secs(10);
/// Replaced sectors, or errors of the medium, from which a drive is warned of. A few are normal over years.
const DEFECTS_WARN: u64 = 100;
/// The used part of a flash drive's rated writes from which it is warned of, in percent.
const WEAR_PERCENT_WARN: u64 = 95;
/// Longest serial number or model that is passed on.
const LABEL_CHARS_MAX: usize = 64;

/// A drive's answer. What it does not tell is absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    serial: String,
    model: String,
    /// The drive's own verdict.
    pub passed: Option<bool>,
    /// Sectors that it can't read at present.
    pub unreadable: Option<u64>,
    /// Sectors that it has replaced; of NVMe, errors of the medium.
    pub defects: Option<u64>,
    wear_percent: Option<u64>,
    celsius: Option<u64>,
    hours: Option<u64>,
    /// When it was asked, in seconds since 1970.
    asked: Option<u64>,
}

impl Health {
    /// Reads the answer of a SATA, SAS or NVMe drive.
    pub fn parse(answer: &Value) -> Health {
        let label = |name: &str| {
            let letters = answer[name].as_str().unwrap_or("unknown").chars();
            letters.filter(|letter| *letter == ' ' || letter.is_ascii_graphic()).take(LABEL_CHARS_MAX).collect()
        };
        let attributes = || answer["ata_smart_attributes"]["table"].as_array().into_iter().flatten();
        let attribute = |id: u64| attributes().find(|it| it["id"] == id)?["raw"]["value"].as_u64();
        let nvme = &answer["nvme_smart_health_information_log"];
        Health {
            serial: label("serial_number"),
            model: label(if answer["model_name"].is_null() { "scsi_model_name" } else { "model_name" }),
            passed: answer["smart_status"]["passed"].as_bool(),
            // Pending and offline uncorrectable sectors are often the same ones.
            unreadable: attribute(197).max(attribute(198)),
            defects: attribute(5).or(answer["scsi_grown_defect_list"].as_u64()).or(nvme["media_errors"].as_u64()),
            wear_percent: nvme["percentage_used"]
                .as_u64()
                .or(answer["scsi_percentage_used_endurance_indicator"].as_u64()),
            celsius: answer["temperature"]["current"].as_u64(),
            hours: answer["power_on_time"]["hours"].as_u64(),
            asked: answer["local_time"]["time_t"].as_u64(),
        }
    }

    /// Returns why the drive should be replaced.
    fn complaint(&self) -> Option<String> {
        match *self {
            Health { passed: Some(false), .. } => Some("says that it is failing".into()),
            Health { unreadable: Some(count @ 1..), .. } => Some(format!("can't read {count} sectors")),
            Health { defects: Some(count @ DEFECTS_WARN..), .. } => Some(format!("has {count} defects")),
            Health { wear_percent: Some(used @ WEAR_PERCENT_WARN..), .. } => {
                Some(format!("has used {used} % of its rated writes"))
            }
            _ => None,
        }
    }
}

fn read(reports: &Path, folder: &Path) -> Vec<Health> {
    let answer = |drive: PathBuf| {
        let file = reports.join(format!("{}.json", drive.file_name()?.to_str()?));
        Some(Health::parse(&serde_json::from_str(&files::read_verbatim(&file).ok()?).ok()?))
    };
    class::drives_under(folder).into_iter().filter_map(answer).filter(|health| health.passed.is_some()).collect()
}

/// The answers of the drives under a node's disks.
#[derive(Default)]
pub struct Drives(Mutex<Vec<(DiskId, Health)>>);

impl Drives {
    fn lock(&self) -> MutexGuard<'_, Vec<(DiskId, Health)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the answers for the disks in service, again and again.
    pub async fn follow(&self, storage: &StorageNode, reports: &Path) {
        loop {
            let (disks, reports) = (storage.metrics(), reports.to_path_buf());
            let found = tokio::task::spawn_blocking(move || {
                let disks = disks.iter().filter(|_| files::exists(&reports));
                disks.flat_map(|open| read(&reports, &open.path).into_iter().map(|it| (open.disk, it))).collect()
            });
            let found = found.await.unwrap_or_default();
            *self.lock() = found;
            tokio::time::sleep(READ_EVERY).await;
        }
    }

    /// Warns of the drives that should be replaced, unless their disk gets no name.
    pub fn reasons(&self, name: impl Fn(DiskId) -> Option<String>) -> Vec<NodeReason> {
        let reason = |(disk, health): &(DiskId, Health)| {
            let (why, name) = (health.complaint()?, name(*disk)?);
            let text = format!("the drive of disk {name} {why}: {}, serial number {}", health.model, health.serial);
            Some(NodeReason { code: "D210".into(), text, next: format!("plinth disk drain {name}") })
        };
        self.lock().iter().filter_map(reason).collect()
    }

    /// Exports the answers.
    pub fn families(&self, name: impl Fn(DiskId) -> String) -> Vec<MetricFamily> {
        let drives = self.lock();
        let family = |metric, help, of: fn(&Health) -> Option<u64>| {
            let line = |(disk, health): &(DiskId, Health)| {
                Some((vec![("disk", name(*disk)), ("serial", health.serial.clone())], of(health)? as f64))
            };
            gauge(metric, help, drives.iter().filter_map(line).collect())
        };
        vec![
            family("plinth_drive_healthy", "Whether a drive passes its own check.", |it| it.passed.map(u64::from)),
            family("plinth_drive_unreadable_sectors", "Sectors that a drive can't read.", |it| it.unreadable),
            family("plinth_drive_defects", "Replaced sectors; of NVMe, errors of the medium.", |it| it.defects),
            family("plinth_drive_wear_percent", "The used part of a flash drive's rated writes.", |it| it.wear_percent),
            family("plinth_drive_temperature_celsius", "A drive's temperature.", |it| it.celsius),
            family("plinth_drive_power_on_seconds", "How long a drive has run.", |it| it.hours?.checked_mul(3600)),
            family("plinth_drive_report_timestamp_seconds", "When a drive was last asked.", |it| it.asked),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn drives_of_each_kind_are_warned_of() {
        let sata =
            |id: u64, value: u64| json!({"ata_smart_attributes": {"table": [{"id": id, "raw": {"value": value}}]}});
        let nvme = |name: &str, value: u64| json!({"nvme_smart_health_information_log": {name: value}});
        for (answer, complaint) in [
            (json!({"smart_status": {"passed": true}}), None),
            (json!({"smart_status": {"passed": false}}), Some("says that it is failing")),
            (sata(5, 99), None),
            (sata(5, 100), Some("has 100 defects")),
            (sata(198, 2), Some("can't read 2 sectors")),
            (sata(9, 40_000), None),
            (json!({"scsi_grown_defect_list": 300}), Some("has 300 defects")),
            (nvme("percentage_used", 94), None),
            (nvme("percentage_used", 120), Some("has used 120 % of its rated writes")),
            (json!([1, "x"]), None),
        ] {
            assert_eq!(Health::parse(&answer).complaint().as_deref(), complaint, "{answer}");
        }
        assert_eq!(Health::parse(&json!({"serial_number": "A\u{1b}[2J\nB"})).serial, "A[2JB");
    }
}
