//! The file `disks.toml`, which lists every disk that a node has opened, with its folder.

use plinth_local::files;
use plinth_protocol::{DiskId, Incarnation};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Name of the file in the node's data folder.
pub(super) const FILE: &str = "disks.toml";
/// Version of that file.
pub(super) const FILE_VERSION: u32 = 1;

/// A disk that the node has opened once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KnownDisk {
    /// Its folder, absolute.
    pub path: PathBuf,
    /// Its id, 32 hexadecimal digits.
    pub id: String,
    /// Its incarnation.
    pub incarnation: u64,
    /// Whether it was added by command and stands in no configuration.
    pub added: bool,
}

impl KnownDisk {
    pub(super) fn identity(&self) -> Option<(DiskId, Incarnation)> {
        Some((DiskId(u128::from_str_radix(&self.id, 16).ok()?), Incarnation(self.incarnation)))
    }
}

/// The file `disks.toml`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DiskFile {
    pub(super) version: u32,
    /// The cluster's feature level, from 10 on. It stands in this file because programs of lower levels, which check no
    /// level, refuse to start on a key that they don't know here.
    pub(super) needs_feature_level: Option<u32>,
    #[serde(default)]
    pub(super) disk: Vec<KnownDisk>,
}

/// Returns the folders that have held a disk of the node with this data folder, and are now empty or can't be read. Blocks.
pub(crate) fn absent_folders(data: &Path) -> Vec<PathBuf> {
    let text = files::read_verbatim(&data.join(FILE)).unwrap_or_default();
    let known = toml::from_str::<DiskFile>(&text).unwrap_or_default().disk;
    let is_present =
        |path: &PathBuf| files::device_of(path).is_ok() && files::list(path).is_ok_and(|all| !files::is_blank(&all));
    known.into_iter().map(|disk| disk.path).filter(|path| !is_present(path)).collect()
}
