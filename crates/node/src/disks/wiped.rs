//! Remembers the encrypted drives of wiped disks, so that `plinth disk erase` destroys the keys of no other drive.

use plinth_diagnostics::error::{Error, file_error};
use plinth_local::files;
use plinth_protocol::DiskId;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The file in a node's data folder.
const FILE: &str = "wiped.toml";

/// A disk that was wiped on a drive with LUKS.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WipedDisk {
    /// The disk's id.
    pub id: String,
    /// Where its drive was mounted.
    pub path: PathBuf,
    /// The UUID of its mapping, which has that of the LUKS header.
    pub mapping: String,
}

/// The content of the file: the last disk of each folder.
#[derive(Default, Serialize, Deserialize)]
struct WipedDisks {
    disk: Vec<WipedDisk>,
}

/// Returns the folder in sysfs and the UUID of the LUKS mapping on which a folder directly lies. Blocks.
pub fn mapping_of(folder: &Path) -> Option<(PathBuf, String)> {
    let (major, minor) = files::device_of(folder).ok()?;
    let system = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    let uuid = files::read_verbatim(&system.join("dm/uuid")).ok()?;
    uuid.starts_with("CRYPT-LUKS").then(|| (system, uuid.trim().into()))
}

/// Returns the wiped disks of the node with this data folder. Blocks.
pub fn read(data: &Path) -> Result<Vec<WipedDisk>, Error> {
    let file = data.join(FILE);
    match files::read_text(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        text => text.and_then(|text| parse(&text)).map_err(|error| file_error(&file, error)),
    }
}

fn parse(text: &str) -> std::io::Result<Vec<WipedDisk>> {
    toml::from_str(text).map(|all: WipedDisks| all.disk).map_err(std::io::Error::other)
}

/// Notes a disk that has just been wiped, if its drive has LUKS. Blocks.
pub(super) fn note(data: &Path, disk: DiskId, folder: &Path) -> Result<(), Error> {
    let Some((_, mapping)) = mapping_of(folder) else { return Ok(()) };
    let mut all = WipedDisks { disk: read(data)? };
    all.disk.retain(|known| known.path != folder);
    all.disk.push(WipedDisk { id: disk.to_string(), path: folder.into(), mapping });
    let file = data.join(FILE);
    let written = toml::to_string(&all).map_err(std::io::Error::other);
    written.and_then(|text| files::write_secret(&file, text.as_bytes())).map_err(|error| file_error(&file, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_level_22_is_read() {
        let text = "[[disk]]\nid = \"05\"\npath = \"/srv/d0\"\nmapping = \"CRYPT-LUKS2-1-a\"\n";
        let wanted = WipedDisk { id: "05".into(), path: "/srv/d0".into(), mapping: "CRYPT-LUKS2-1-a".into() };
        assert_eq!(parse(text).unwrap(), [wanted]);
    }
}
