//! Finds the physical drive that holds a disk's folder, by asking Linux, for `plinth disk locate`.
//!
//! A dead drive no longer identifies itself, so the node records each drive's model and serial number in a file while
//! the drive works. Device names are not recorded, because a reboot may give them to other drives. Only
//! `plinth disk locate` depends on the file, so a failure to read or write it is only logged.

use crate::machine_facts;
use plinth_diagnostics::inspection::facts::Mount;
use plinth_local::files;
use plinth_protocol::meta::{DiskDetails, DiskPlace};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// Name of the file with the notes, in the node's data folder.
pub const FILE: &str = "drives.toml";
/// Version of that file.
const FILE_VERSION: u32 = 1;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Notes {
    version: u32,
    /// By the id of the disk.
    drive: BTreeMap<String, Drive>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Drive {
    model: Option<String>,
    serial: String,
}

fn notes_in(file: &Path) -> BTreeMap<String, Drive> {
    let notes = files::read_verbatim(file).ok().and_then(|text| toml::from_str::<Notes>(&text).ok());
    notes.filter(|notes| notes.version == FILE_VERSION).unwrap_or_default().drive
}

/// Notes the drive of a disk that is open in a folder. Waits for the file system: for blocking threads.
pub fn remember(file: &Path, disk: &str, folder: &Path) {
    note(file, disk, look(&folder.display().to_string(), true));
}

fn note(file: &Path, disk: &str, place: DiskPlace) {
    let Some(serial) = place.serial else { return };
    let (mut notes, drive) = (notes_in(file), Drive { model: place.model, serial });
    if notes.insert(disk.into(), drive.clone()) == Some(drive) {
        return;
    }
    let text = toml::to_string(&Notes { version: FILE_VERSION, drive: notes }).expect("texts have a TOML form");
    if let Err(error) = files::write_secret(file, text.as_bytes()) {
        tracing::warn!(%error, path = %file.display(), "serial numbers of drives not noted");
    }
}

/// Looks a disk up, with the help of the notes in a file. Waits for the file system: for blocking threads.
pub fn find(file: &Path, disk: &str, details: &DiskDetails) -> DiskPlace {
    let is_open = details.stat.is_some();
    with_notes(file, disk, look(&details.path, is_open), is_open)
}

fn with_notes(file: &Path, disk: &str, now: DiskPlace, is_open: bool) -> DiskPlace {
    match notes_in(file).remove(disk) {
        // What is mounted there may be its successor, which nobody must pull.
        Some(Drive { model, serial }) if !is_open && now.serial.as_ref() != Some(&serial) => {
            DiskPlace { path: now.path, model, serial: Some(serial), ..DiskPlace::default() }
        }
        // A drive that has died while it was open.
        Some(Drive { model, serial }) if now.serial.is_none() => DiskPlace { model, serial: Some(serial), ..now },
        _ => now,
    }
}

fn look(path: &str, is_open: bool) -> DiskPlace {
    let unknown = DiskPlace { path: path.into(), ..DiskPlace::default() };
    let Ok(folder) = files::real_path(Path::new(path)) else { return unknown };
    let mounts = machine_facts::mounts();
    let Some(Mount { point, numbers, device, .. }) = mount_of(&mounts, &folder, is_open) else {
        return unknown;
    };
    let read = |names: &[&str]| {
        // A partition's folder lies in that of its drive.
        let places =
            names.iter().flat_map(|name| [".", ".."].map(|up| format!("/sys/dev/block/{numbers}/{up}/{name}")));
        let texts = places.filter_map(|place| files::read_verbatim(Path::new(&place)).ok());
        texts.map(|text| text.trim().to_owned()).find(|text| !text.is_empty())
    };
    let (model, serial) = (read(&["device/model"]), read(&["serial", "device/serial", "wwid", "device/wwid"]));
    DiskPlace { mount_point: Some(point.display().to_string()), device: Some(device.clone()), model, serial, ..unknown }
}

/// Returns mount point, device numbers and device of a folder. A disk that is not open may not be mounted: the file
/// system around its folder is then on another drive, which nobody must pull.
fn mount_of<'a>(mounts: &'a [Mount], folder: &Path, is_open: bool) -> Option<&'a Mount> {
    machine_facts::mount_of(mounts, folder).filter(|mount| is_open || folder == mount.point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_that_is_gone_is_known_by_the_serial_number_that_it_had() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(FILE);
        let place = |device: Option<&str>, serial: Option<&str>| DiskPlace {
            path: "/d0".into(),
            device: device.map(Into::into),
            serial: serial.map(Into::into),
            ..DiskPlace::default()
        };
        let (own, successor) = (place(Some("/dev/sdb"), Some("OLD")), place(Some("/dev/sdb"), Some("NEW")));
        files::write_secret(&file, b"damaged").unwrap();
        note(&file, "a", own.clone());
        assert_eq!(files::read_verbatim(&file).unwrap(), "version = 1\n\n[drive.a]\nserial = \"OLD\"\n");
        note(&file, "a", place(None, None));
        assert_eq!(with_notes(&file, "a", place(None, None), false), place(None, Some("OLD")));
        assert_eq!(with_notes(&file, "a", successor.clone(), false), place(None, Some("OLD")));
        assert_eq!(with_notes(&file, "a", own.clone(), false), own);
        assert_eq!(with_notes(&file, "a", place(Some("/dev/sdb"), None), true), own);
        assert_eq!(with_notes(&file, "a", successor.clone(), true), successor);
        assert_eq!(with_notes(&file, "b", place(None, None), false), place(None, None));
    }

    #[test]
    fn the_system_drive_is_not_taken_for_a_disk_that_is_not_mounted() {
        let mounts =
            "20 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n31 20 8:17 / /disks/d\\0401 rw - xfs /dev/sdb1 rw\n";
        let mounts = machine_facts::parse_mounts(mounts);
        let device = |folder, is_open| mount_of(&mounts, Path::new(folder), is_open).map(|mount| &*mount.device);
        assert_eq!(device("/disks/d 1/data", true), Some("/dev/sdb1"));
        assert_eq!(device("/disks/d 1", false), Some("/dev/sdb1"));
        assert_eq!(device("/disks/d 12", true), Some("/dev/sda1"));
        assert_eq!(device("/disks/d 12", false), None);
    }
}
