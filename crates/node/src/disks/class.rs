//! Finds the drives under a folder in Linux's `/sys`, and from them a disk's class.

use crate::config::StorageSection;
use plinth_local::files;
use plinth_protocol::storage::DeviceClass;
use std::path::{Path, PathBuf};

/// Most layers between a file system and its drives, such as LUKS on LVM on a partition.
const LAYERS_MAX: usize = 8;
/// Virtual drives claim to rotate, whatever is behind them. These are the starts of their names, vendors and models.
const VIRTUAL: [&str; 11] = ["vd", "xvd", "loop", "nbd", "rbd", "zram", "QEMU", "VMware", "Msft", "VBOX", "Google"];

/// Returns the folders in `/sys` of the whole drives that hold a folder.
pub fn drives_under(folder: &Path) -> Vec<PathBuf> {
    let device = files::device_of(folder).map(|(major, minor)| format!("/sys/dev/block/{major}:{minor}"));
    device.map(|device| drives_of(Path::new(&device), LAYERS_MAX)).unwrap_or_default()
}

fn drives_of(device: &Path, layers: usize) -> Vec<PathBuf> {
    let Some(mut device) = files::real_path(device).ok().filter(|_| layers > 0) else { return Vec::new() };
    if files::exists(&device.join("partition")) {
        device.pop();
    }
    match files::list(&device.join("slaves")).unwrap_or_default() {
        below if below.is_empty() => vec![device],
        below => below.iter().flat_map(|device| drives_of(device, layers - 1)).collect(),
    }
}

fn rotates(drive: &Path) -> bool {
    files::read_verbatim(&drive.join("queue/rotational")).is_ok_and(|text| text.trim() == "1") && !is_virtual(drive)
}

pub(super) fn is_virtual(drive: &Path) -> bool {
    let read = |name| files::read_verbatim(&drive.join(name)).unwrap_or_default();
    let name = drive.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let words = [name, read("device/vendor"), read("device/model")];
    words.iter().any(|word| VIRTUAL.iter().any(|it| word.starts_with(it)))
}

/// Returns a disk's class: by the setting that names its folder most closely, or else by its drives.
pub(super) fn class_of(settings: &StorageSection, folder: &Path) -> DeviceClass {
    let lists = [(&settings.hdd_disks, DeviceClass::Hdd), (&settings.nvme_disks, DeviceClass::Nvme)];
    let named = lists.into_iter().flat_map(|(paths, class)| paths.iter().map(move |path| (path, class)));
    match named.filter(|(path, _)| folder.starts_with(path)).max_by_key(|(path, _)| path.components().count()) {
        Some((_, class)) => class,
        None if drives_under(folder).iter().any(|drive| rotates(drive)) => DeviceClass::Hdd,
        None => DeviceClass::Nvme,
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_is_found_below_partitions_and_mappings_and_a_virtual_one_does_not_rotate() {
        let sys = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            std::fs::create_dir_all(sys.path().join(name).parent().unwrap()).unwrap();
            std::fs::write(sys.path().join(name), text).unwrap();
        };
        for (drive, flag) in [("sda", "1\n"), ("sdb", "1\n"), ("vda", "1\n"), ("nvme0n1", "0\n"), ("dm-0", "0\n")] {
            write(&format!("{drive}/queue/rotational"), flag);
        }
        write("sda/sda1/partition", "1\n");
        write("sdb/device/vendor", "QEMU    \n");
        std::fs::create_dir(sys.path().join("dm-0/slaves")).unwrap();
        std::os::unix::fs::symlink("../../sda/sda1", sys.path().join("dm-0/slaves/sda1")).unwrap();
        let found = ["dm-0", "sda/sda1", "sdb", "vda", "nvme0n1", "none"]
            .map(|name| drives_of(&sys.path().join(name), LAYERS_MAX).iter().any(|drive| rotates(drive)));
        assert_eq!(found, [true, true, false, false, false, false]);
    }

    #[test]
    fn the_closest_setting_decides() {
        let (hdd_disks, nvme_disks) = (vec!["/none/s1".into()], vec!["/none/s1/n0".into()]);
        let settings = StorageSection { hdd_disks, nvme_disks, ..StorageSection::default() };
        let found =
            ["/none/s1/d0", "/none/s1/n0", "/none/s1/n01", "/none/s2"].map(|it| class_of(&settings, Path::new(it)));
        assert_eq!(found, [DeviceClass::Hdd, DeviceClass::Nvme, DeviceClass::Hdd, DeviceClass::Nvme]);
    }
}
