//! The settings of the storage role.

use plinth_local::quantities;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Where `plinth-drives.timer` saves what the drives say.
const DRIVE_REPORTS: &str = "/run/plinth-drives";

/// Disks of the storage role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StorageSection {
    /// Disk folders, each on a disk of its own. Empty folders are formatted and registered at start.
    pub disks: Vec<PathBuf>,
    /// Disks in or below these folders count as rotating, whatever Linux says of their drives.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hdd_disks: Vec<PathBuf>,
    /// Disks in or below these folders count as flash.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nvme_disks: Vec<PathBuf>,
    /// The folder with the output of `smartctl --json` for each drive; without it, that of `plinth-drives.timer`.
    pub drive_reports: Option<PathBuf>,
    /// Segment size in bytes of disks that are formatted from now on: 16 MiB to 256 MiB.
    #[serde(deserialize_with = "quantities::bytes")]
    pub segment_bytes: u64,
    /// Bytes that each disk may take, 0 = what the file system has.
    #[serde(deserialize_with = "quantities::bytes")]
    pub capacity_bytes: u64,
}

impl Default for StorageSection {
    fn default() -> Self {
        let (disks, hdd_disks, nvme_disks, drive_reports) = Default::default();
        StorageSection { disks, hdd_disks, nvme_disks, drive_reports, segment_bytes: 256 << 20, capacity_bytes: 0 }
    }
}

impl StorageSection {
    /// Returns settings in which every key has a value.
    pub(super) fn example() -> Self {
        StorageSection {
            disks: vec!["d0".into()],
            hdd_disks: vec!["hdd".into()],
            nvme_disks: vec!["nvme".into()],
            drive_reports: Some(DRIVE_REPORTS.into()),
            ..StorageSection::default()
        }
    }

    /// Returns the folder with the drives' answers.
    pub fn drive_reports(&self) -> &Path {
        self.drive_reports.as_deref().unwrap_or(Path::new(DRIVE_REPORTS))
    }
}
