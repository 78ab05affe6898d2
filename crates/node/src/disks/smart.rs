//! What drives say of their own health, from the output of `smartctl --json`.
//!
//! Asking a drive takes root, which a node is not. So `plinth-drives.timer` saves the answers in a folder, as
//! `DRIVE.json`, and the node reads them there.

use super::class;
pub use super::class::drives_under;
use crate::metrics::export::gauge;
use plinth_local::files;
use plinth_protocol::DiskId;
use plinth_protocol::meta::NodeReason;
use plinth_storage::{DiskMetrics, StorageNode};
use prometheus::proto::MetricFamily;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often a node reads the answers.
const READ_EVERY: Duration = Duration::from_secs(10);
/// Replaced sectors, or errors of the medium, from which a drive is warned of. A few are normal over years.
const DEFECTS_WARN: u64 = 100;
/// The used part of a flash drive's rated writes from which it is warned of, in percent.
const WEAR_PERCENT_WARN: u64 = 95;
/// The age from which an answer no longer counts as current, in seconds. Drives are asked each hour.
const ANSWER_SECONDS_MAX: u64 = 3 * 3600;
/// The SATA attributes whose normalised value is the life that is left, in percent.
const LIFE_LEFT: [(u64, &str); 4] = [
    (233, "Media_Wearout_Indicator"),
    (177, "Wear_Leveling_Count"),
    (202, "Percent_Lifetime_Remain"),
    (231, "SSD_Life_Left"),
];
/// The options of `smartctl` that ask for all that [`Health::parse`] reads, as in `deploy/linux/ask-drives`.
pub const OPTIONS: [&str; 6] = ["--json", "--info", "--health", "--attributes", "--log=error", "--log=ssd"];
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
    /// Reads, writes and verifications that a SAS drive could not correct.
    uncorrected: Option<u64>,
    wear_percent: Option<u64>,
    celsius: Option<u64>,
    hours: Option<u64>,
    /// When it was asked, in seconds since 1970.
    asked: Option<u64>,
    /// Whether the drive has no current answer. The rest is its last one.
    is_silent: bool,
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
        // Makers give an id different meanings, which smartctl tells apart by name.
        let named = |id: u64, name: &str| {
            attributes().find(|it| it["id"] == id && it["name"].as_str().is_none_or(|own| own == name))
        };
        let sectors = |id, name| named(id, name)?["raw"]["value"].as_u64();
        let life_left = LIFE_LEFT.into_iter().find_map(|(id, name)| named(id, name)?["value"].as_u64());
        let life_left = life_left.filter(|left| (1..=100).contains(left) && answer["in_smartctl_database"] == true);
        let pages = answer["ata_device_statistics"]["pages"].as_array().into_iter().flatten();
        let endurance = pages
            .filter_map(|page| page["table"].as_array())
            .flatten()
            .find(|it| it["name"] == "Percentage Used Endurance Indicator");
        let uncorrected = |kind| answer["scsi_error_counter_log"][kind]["total_uncorrected_errors"].as_u64();
        let nvme = &answer["nvme_smart_health_information_log"];
        Health {
            serial: label("serial_number"),
            model: label(if answer["model_name"].is_null() { "scsi_model_name" } else { "model_name" }),
            passed: answer["smart_status"]["passed"].as_bool(),
            // Pending and offline uncorrectable sectors are often the same ones.
            unreadable: sectors(197, "Current_Pending_Sector")
                .max(sectors(198, "Offline_Uncorrectable"))
                .or(answer["scsi_pending_defects"]["count"].as_u64()),
            uncorrected: ["read", "write", "verify"].into_iter().filter_map(uncorrected).reduce(u64::saturating_add),
            is_silent: false,
            defects: attribute(5).or(answer["scsi_grown_defect_list"].as_u64()).or(nvme["media_errors"].as_u64()),
            wear_percent: nvme["percentage_used"]
                .as_u64()
                .or(answer["scsi_percentage_used_endurance_indicator"].as_u64())
                .or(endurance.and_then(|it| it["value"].as_u64()))
                .or(life_left.map(|left| 100 - left)),
            celsius: answer["temperature"]["current"].as_u64(),
            hours: answer["power_on_time"]["hours"].as_u64(),
            asked: answer["local_time"]["time_t"].as_u64(),
        }
    }

    /// Returns why the drive should be replaced.
    pub fn complaint(&self) -> Option<String> {
        match *self {
            Health { passed: Some(false), .. } => Some("says that it is failing".into()),
            Health { unreadable: Some(count @ 1..), .. } => Some(format!("can't read {count} sectors")),
            Health { uncorrected: Some(count @ 1..), .. } => {
                Some(format!("has had {count} errors that it could not correct"))
            }
            Health { defects: Some(count @ DEFECTS_WARN..), .. } => Some(format!("has {count} defects")),
            Health { wear_percent: Some(used @ WEAR_PERCENT_WARN..), .. } => {
                Some(format!("has used {used} % of its rated writes"))
            }
            _ => None,
        }
    }
}

/// Returns what is known of a drive, given its saved answer and what was known before. A virtual drive need not answer.
fn judge(saved: &str, before: Option<Health>, is_virtual: bool, now_seconds: u64) -> Option<Health> {
    let health = Health::parse(&serde_json::from_str(saved).unwrap_or_default());
    if health.passed.is_none() {
        return before.or((!is_virtual).then_some(health)).map(|last| Health { is_silent: true, ..last });
    }
    let is_silent = health.asked.is_some_and(|asked| now_seconds.saturating_sub(asked) > ANSWER_SECONDS_MAX);
    Some(Health { is_silent, ..health })
}

/// The answers by disk, and by the drive's folder in `/sys`.
type Answers = BTreeMap<(DiskId, PathBuf), Health>;

fn read(reports: &Path, disks: &[DiskMetrics], mut before: Answers) -> Answers {
    let drives = disks.iter().flat_map(|open| drives_under(&open.path).into_iter().map(|drive| (open.disk, drive)));
    let answer = |key: (DiskId, PathBuf)| {
        let (file, last) = (reports.join(format!("{}.json", key.1.file_name()?.to_str()?)), before.remove(&key));
        // A drive without a file has not been asked yet.
        let saved = files::read_verbatim(&file).ok().or(last.as_ref().map(|_| String::new()))?;
        judge(&saved, last, class::is_virtual(&key.1), crate::clock::wall_clock_ms() / 1000).map(|health| (key, health))
    };
    drives.filter_map(answer).collect()
}

/// The answers of the drives under a node's disks.
#[derive(Default)]
pub struct Drives(Mutex<Answers>);

impl Drives {
    fn lock(&self) -> MutexGuard<'_, Answers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the answers for the disks in service, again and again.
    pub async fn follow(&self, storage: &StorageNode, reports: &Path) {
        loop {
            let (disks, reports, before) = (storage.metrics(), reports.to_path_buf(), self.lock().clone());
            if let Ok(found) = tokio::task::spawn_blocking(move || read(&reports, &disks, before)).await {
                *self.lock() = found;
            }
            tokio::time::sleep(READ_EVERY).await;
        }
    }

    /// Warns of the drives that should be replaced or are silent, unless their disk gets no name.
    pub fn reasons(&self, name: impl Fn(DiskId) -> Option<String>) -> Vec<NodeReason> {
        let reason = |((disk, _), health): (&(DiskId, PathBuf), &Health)| {
            let name = name(*disk)?;
            let Some(why) = health.complaint() else {
                let text = format!("the drive of disk {name} has no recent health report");
                return health.is_silent.then(|| NodeReason {
                    code: "D211".into(),
                    text,
                    next: "plinth explain D211".into(),
                });
            };
            let text = format!("the drive of disk {name} {why}: {}, serial number {}", health.model, health.serial);
            Some(NodeReason { code: "D210".into(), text, next: format!("plinth disk drain {name}") })
        };
        self.lock().iter().filter_map(reason).collect()
    }

    /// Exports the answers.
    pub fn families(&self, name: impl Fn(DiskId) -> String) -> Vec<MetricFamily> {
        let drives = self.lock();
        let family = |metric, help, of: fn(&Health) -> Option<u64>| {
            let line = |((disk, _), health): (&(DiskId, PathBuf), &Health)| {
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
        let named = |id: u64, name: &str, value: u64| {
            let attribute = json!({"id": id, "name": name, "value": value, "raw": {"value": 7}});
            json!({"in_smartctl_database": true, "ata_smart_attributes": {"table": [attribute]}})
        };
        let errors = |count: u64| json!({"total_uncorrected_errors": count});
        let endurance = json!({"name": "Percentage Used Endurance Indicator", "value": 97});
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
            (json!({"scsi_pending_defects": {"count": 3}}), Some("can't read 3 sectors")),
            (
                json!({"scsi_error_counter_log": {"read": errors(2), "write": errors(40)}}),
                Some("has had 42 errors that it could not correct"),
            ),
            (named(198, "Host_Reads_GiB", 100), None),
            (named(197, "Current_Pending_ECC_Cnt", 100), None),
            (named(233, "Media_Wearout_Indicator", 15), None),
            (named(233, "Media_Wearout_Indicator", 1), Some("has used 99 % of its rated writes")),
            (named(230, "Media_Wearout_Indicator", 1), None),
            (
                json!({"ata_device_statistics": {"pages": [{"table": [endurance]}]}}),
                Some("has used 97 % of its rated writes"),
            ),
        ] {
            assert_eq!(Health::parse(&answer).complaint().as_deref(), complaint, "{answer}");
        }
        assert_eq!(Health::parse(&json!({"serial_number": "A\u{1b}[2J\nB"})).serial, "A[2JB");
    }

    #[test]
    fn a_drive_that_stops_answering_keeps_its_warning_or_gets_one() {
        let answer =
            |passed: bool| json!({"smart_status": {"passed": passed}, "local_time": {"time_t": 1000}}).to_string();
        let codes = |health: Option<Health>| {
            let drives = Drives(Mutex::new(health.into_iter().map(|it| ((DiskId(1), PathBuf::new()), it)).collect()));
            drives.reasons(|_| Some("s1/d0".into())).into_iter().map(|it| it.code).collect::<String>()
        };
        let [failing, sound] = [false, true].map(|passed| judge(&answer(passed), None, false, 1000));
        for silence in ["", r#"{"smartctl": {"exit_status": 2}}"#] {
            assert_eq!(codes(judge(silence, failing.clone(), false, 1000)), "D210");
            assert_eq!(codes(judge(silence, sound.clone(), false, 1000)), "D211");
            assert_eq!([false, true].map(|is_virtual| codes(judge(silence, None, is_virtual, 1000))), ["D211", ""]);
        }
        assert_eq!([sound, judge(&answer(true), None, false, 1001 + ANSWER_SECONDS_MAX)].map(codes), ["", "D211"]);
    }
}
