//! The file `disks.toml`, which lists every disk that a node has opened, with its folder.

use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_protocol::{DiskId, Incarnation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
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

impl DiskFile {
    /// Reads and checks the file. A node has none before its first start. Blocks.
    pub(super) fn load(file: &Path) -> Result<DiskFile, Error> {
        if !files::exists(file) {
            return Ok(DiskFile::default());
        }
        let text = files::read_verbatim(file).map_err(|error| file_error(file, error))?;
        let wrong = |what: String| Error::new(ErrorCode::DiskList, format!("{}: {what}", file.display()));
        let content: DiskFile = toml::from_str(&text).map_err(|error| wrong(error.message().to_string()))?;
        if content.version != FILE_VERSION {
            return Err(wrong(format!("version {} is not known here", content.version)));
        }
        if let Some(bad) = content.disk.iter().find(|disk| disk.identity().is_none()) {
            return Err(wrong(format!("\"{}\" is not a disk id", bad.id)));
        }
        Ok(content)
    }
}

/// Returns the folders of a node's disks, and for each whether it was added by command. Leaves out those that have held a disk,
/// and are now empty or can't be read: they are judged when their drives come back. Blocks.
pub(crate) fn present_folders(data: &Path, configured: &[PathBuf]) -> Result<BTreeMap<PathBuf, bool>, Error> {
    let known = DiskFile::load(&data.join(FILE))?.disk;
    let added = known.iter().filter(|disk| disk.added).map(|disk| (disk.path.clone(), true));
    let mut folders = BTreeMap::from_iter(added.chain(configured.iter().map(|path| (path.clone(), false))));
    let is_present =
        |path: &Path| files::device_of(path).is_ok() && files::list(path).is_ok_and(|all| !files::is_blank(&all));
    folders.retain(|path, _| known.iter().all(|disk| disk.path != *path) || is_present(path));
    Ok(folders)
}
