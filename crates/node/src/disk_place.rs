//! Which device a disk's folder is on, as Linux tells it.

use crate::files;
use crate::machine::{self, Mount};
use plinth_protocol::meta::{DiskDetails, DiskPlace};
use std::path::Path;

/// Looks a disk up. Waits for the file system: for blocking threads.
pub fn find(details: &DiskDetails) -> DiskPlace {
    let unknown = DiskPlace { path: details.path.clone(), ..DiskPlace::default() };
    let Ok(folder) = files::real_path(Path::new(&details.path)) else { return unknown };
    let mounts = machine::mounts();
    let Some(Mount { point, numbers, device, .. }) = mount_of(&mounts, &folder, details.stat.is_some()) else {
        return unknown;
    };
    let read = |names: &[&str]| {
        // A partition's folder lies in that of its drive.
        let places =
            names.iter().flat_map(|name| [".", ".."].map(|up| format!("/sys/dev/block/{numbers}/{up}/{name}")));
        let texts = places.filter_map(|place| files::read_text(Path::new(&place)).ok());
        texts.map(|text| text.trim().to_owned()).find(|text| !text.is_empty())
    };
    let (model, serial) = (read(&["device/model"]), read(&["serial", "device/serial", "wwid", "device/wwid"]));
    DiskPlace { mount_point: Some(point.display().to_string()), device: Some(device.clone()), model, serial, ..unknown }
}

/// Returns mount point, device numbers and device of a folder. A disk that is not open may not be mounted: the file
/// system around its folder is then on another drive, which nobody must pull.
fn mount_of<'a>(mounts: &'a [Mount], folder: &Path, is_open: bool) -> Option<&'a Mount> {
    machine::mount_of(mounts, folder).filter(|mount| is_open || folder == mount.point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_drive_is_not_taken_for_a_disk_that_is_not_mounted() {
        let mounts =
            "20 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n31 20 8:17 / /disks/d\\0401 rw - xfs /dev/sdb1 rw\n";
        let mounts = machine::parse_mounts(mounts);
        let device = |folder, is_open| mount_of(&mounts, Path::new(folder), is_open).map(|mount| &*mount.device);
        assert_eq!(device("/disks/d 1/data", true), Some("/dev/sdb1"));
        assert_eq!(device("/disks/d 1", false), Some("/dev/sdb1"));
        assert_eq!(device("/disks/d 12", true), Some("/dev/sda1"));
        assert_eq!(device("/disks/d 12", false), None);
    }
}
