//! Keeps keys and object data from reaching a disk unencrypted through swap, by locking the process's memory where
//! necessary.

use crate::config::{Config, RoleName};
use plinth_local::files;
use std::path::Path;

/// Most layers of device-mapper and RAID below a swap area that are looked at.
const LAYERS_MAX: u32 = 8;

/// Has the memory of a gateway or a metadata node locked if it could be swapped in clear. Where that fails, a security
/// profile refuses the start. Storage nodes see only what they write to their disks anyway.
pub fn keep_out(config: &Config, lock_memory: impl FnOnce() -> std::io::Result<()>) -> Result<(), String> {
    let areas = exposed_areas(config);
    if areas.is_empty() {
        return Ok(());
    }
    match lock_memory() {
        Ok(()) => tracing::info!(event = "memory_locked", areas, "memory is locked: there is unencrypted swap"),
        Err(error) => {
            let text = format!(
                "unencrypted swap ({areas}) while memory can't be locked ({error}): encrypt it, turn it off, or give \
                 the service MemorySwapMax=0 or LimitMEMLOCK=infinity"
            );
            config.security.profile.forbid(&text)?;
            tracing::warn!(event = "swap_in_clear", "keys may reach {text}");
        }
    }
    Ok(())
}

/// Names the swap areas that a node's keys can reach in clear, unless its memory is locked.
pub(crate) fn exposed_areas(config: &Config) -> String {
    if config.node.roles.iter().all(|role| *role == RoleName::Storage) {
        return String::new();
    }
    clear_areas(Path::new("/"), |area| files::device_of(Path::new(area)).ok()).join(", ")
}

/// Returns whether a folder is on a device that dm-crypt encrypts.
pub(crate) fn is_encrypted(folder: &Path) -> std::io::Result<bool> {
    files::device_of(folder).map(|(major, minor)| hides(Path::new(&format!("/sys/dev/block/{major}:{minor}")), 0))
}

/// Returns the swap areas that this process may use and that are not known to be encrypted.
fn clear_areas(root: &Path, device_of: impl Fn(&str) -> Option<(u32, u32)>) -> Vec<String> {
    if may_not_swap(root) {
        return Vec::new();
    }
    let table = match files::read_verbatim(&root.join("proc/swaps")) {
        Ok(table) => table,
        // A kernel without swap.
        Err(_) if !files::exists(&root.join("proc/swaps")) && files::exists(&root.join("proc/meminfo")) => {
            String::new()
        }
        Err(error) => return vec![format!("whatever /proc/swaps lists ({error})")],
    };
    let is_safe = |area: &&str| {
        device_of(area).is_some_and(|(major, minor)| hides(&root.join(format!("sys/dev/block/{major}:{minor}")), 0))
    };
    let areas = table.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    areas.filter(|area| !is_safe(area)).map(str::to_owned).collect()
}

/// Returns whether the process's control group, or one above it, may use no swap.
fn may_not_swap(root: &Path) -> bool {
    let groups = files::read_verbatim(&root.join("proc/self/cgroup")).unwrap_or_default();
    let own = groups.lines().filter_map(|line| line.strip_prefix("0::/"));
    let limit = |group: &Path| files::read_verbatim(&root.join("sys/fs/cgroup").join(group).join("memory.swap.max"));
    own.flat_map(|group| Path::new(group).ancestors()).any(|group| limit(group).is_ok_and(|bytes| bytes.trim() == "0"))
}

/// Returns whether a block device, by its folder in sysfs, encrypts or stays in memory, or all below it do.
fn hides(device: &Path, layer: u32) -> bool {
    let says = |file: &str| files::read_verbatim(&device.join(file)).unwrap_or_default();
    // Not CRYPT-INTEGRITY or CRYPT-VERITY.
    if ["CRYPT-LUKS", "CRYPT-PLAIN"].iter().any(|kind| says("dm/uuid").starts_with(kind)) {
        return true;
    }
    // zram, which may write to a device behind it.
    if files::exists(&device.join("comp_algorithm")) {
        return matches!(says("backing_dev").trim(), "" | "none");
    }
    let below = files::list(&device.join("slaves")).unwrap_or_default();
    layer < LAYERS_MAX && !below.is_empty() && below.iter().all(|device| hides(device, layer + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_is_clear_unless_it_is_known_not_to_be() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let file = root.path().join(file);
            files::make_folder(file.parent().unwrap()).unwrap();
            files::write_public(&file, text.as_bytes()).unwrap();
        };
        let areas = ["disk", "luks", "lvm-on-luks", "half-luks", "integrity", "zram", "zram-to-disk"];
        let device_of = |area: &str| Some((8, areas.iter().position(|known| *known == area)? as u32));
        let clear = || clear_areas(root.path(), device_of);
        assert_eq!(clear().len(), 1, "without /proc nothing is known");
        write("proc/meminfo", "");
        assert!(clear().is_empty());
        let lines: Vec<_> =
            areas.iter().chain(&["unseen"]).map(|area| format!("{area}\tpartition\t1\t0\t-2")).collect();
        write("proc/swaps", &format!("Filename\tType\tSize\tUsed\tPriority\n{}\n", lines.join("\n")));
        for (file, text) in [
            ("8:1/dm/uuid", "CRYPT-LUKS2-1-swap\n"),
            ("8:2/dm/uuid", "LVM-1\n"),
            ("8:2/slaves/dm-0/dm/uuid", "CRYPT-LUKS2-1-root\n"),
            ("8:3/slaves/dm-0/dm/uuid", "CRYPT-PLAIN-one\n"),
            ("8:3/slaves/sdb/size", "1\n"),
            ("8:4/dm/uuid", "CRYPT-INTEGRITY-swap\n"),
            ("8:5/comp_algorithm", "[zstd]\n"),
            ("8:6/comp_algorithm", "[zstd]\n"),
            ("8:6/backing_dev", "/dev/sdc\n"),
        ] {
            write(&format!("sys/dev/block/{file}"), text);
        }
        write("proc/self/cgroup", "0::/system.slice/plinth.service\n");
        write("sys/fs/cgroup/system.slice/plinth.service/memory.swap.max", "max\n");
        assert_eq!(clear(), ["disk", "half-luks", "integrity", "zram-to-disk", "unseen"]);
        write("sys/fs/cgroup/system.slice/memory.swap.max", "0\n");
        assert!(clear().is_empty());
    }
}
