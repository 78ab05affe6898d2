//! `plinth disk prepare`: makes a drive, or a folder on XFS, ready to be a disk. It runs on the drive's machine.
//!
//! All safety checks run before anything is written, and no option skips one. The command never erases a signature on
//! the drive: to destroy a drive's contents, use `wipefs`.

pub mod erase;
mod luks;
mod system;

use crate::answers;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, file_error};
use plinth_diagnostics::inspection::facts::Folder;
use plinth_diagnostics::wording::bytes_text;
use plinth_local::files;
use plinth_node::machine_facts;
use rustix::fs::{Mode, OFlags};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use system::{add_line, ask, refuse, run_program};

/// The smallest drive: room for a few segments of the largest size.
const DRIVE_BYTES_MIN: u64 = 2 << 30;
/// Bytes at the start of a drive that must be blank.
const BLANK_BYTES: usize = 1 << 20;
/// A node writes only data, so a node that is taken over can leave no program or device on its drives.
const MOUNT_OPTIONS: &str = "noatime,nodev,nosuid,noexec";

/// Options of `disk prepare`.
#[derive(Debug, clap::Args)]
pub struct PrepareArgs {
    /// The disk's folder.
    pub folder: PathBuf,
    /// The block device to format and to mount there.
    #[arg(long, value_name = "DEVICE")]
    pub drive: Option<PathBuf>,
    /// The drive's serial number, as the check prints it.
    #[arg(long, value_name = "SERIAL", requires = "drive")]
    pub confirm: Option<String>,
    /// The user that the node runs as.
    #[arg(long, default_value = "plinth")]
    pub owner: String,
    /// The table of file systems that gets the drive's line.
    #[arg(long, value_name = "FILE", default_value = "/etc/fstab")]
    pub fstab: PathBuf,
    #[command(flatten)]
    encryption: luks::Encryption,
}

/// Carries out `plinth disk prepare`.
pub fn run(args: &PrepareArgs) -> Result<Report, Error> {
    let folder = std::path::absolute(&args.folder).map_err(|error| file_error(&args.folder, error))?;
    let is_plain = |one: char| one.is_ascii_alphanumeric() || "/._-".contains(one);
    let Some(path) = folder.to_str().filter(|path| path.chars().all(is_plain) && !path.contains("..")) else {
        return refuse(format!("{}: a folder's name has letters, digits and / . _ -", folder.display()));
    };
    // Root must not follow a link that a node's user has made.
    if let Some(link) = folder.ancestors().find(|part| part.is_symlink()) {
        return refuse(format!("{} is a symbolic link", link.display()));
    }
    match files::list(&folder) {
        Ok(entries) if !files::is_blank(&entries) => return refuse(format!("{path} is not empty")),
        Err(error) if args.drive.is_none() || error.kind() != std::io::ErrorKind::NotFound => {
            return refuse(format!("{path}: {error}"));
        }
        _ => {}
    }
    let (0, owner) = ask("id", &["--user", "--name", "--", &args.owner])? else {
        return refuse(format!("there is no user {}: install the package, or name one with --owner", args.owner));
    };
    let mut answer = answers::DiskPrepared {
        folder: path.into(),
        drive: args.drive.clone(),
        serial: None,
        uuid: None,
        prepared: true,
    };
    match &args.drive {
        None => check_folder(&folder)?,
        Some(drive) => {
            // One run at a time, from the checks to the new line in the table.
            let _turn = lock_folder_of(&args.fstab).map_err(|error| file_error(&args.fstab, error))?;
            let (luks, drive) = (args.encryption.check(&args.fstab)?, Drive::check(drive)?);
            check_mount_point(&folder, &args.fstab)?;
            let Drive { device, serial, .. } = &drive;
            answer.serial = Some(serial.clone());
            match &args.confirm {
                Some(given) if given == serial => answer.uuid = Some(drive.format(path, &args.fstab, luks)?),
                Some(given) => return refuse(format!("{device} is {serial}, not {given}")),
                None => {
                    answer.prepared = false;
                    let text = format!(
                        "{device} ({}, {}) is blank and not in use. It would get XFS, and be mounted at {path}.\n\
                         Nothing was changed. To do it, add: --confirm {serial}",
                        drive.model,
                        bytes_text(drive.bytes)
                    );
                    return Ok(Report::of(answer, text));
                }
            }
        }
    }
    run_program("chown", &["--no-dereference", "--", &format!("{owner}:"), path])?;
    run_program("chmod", &["700", path])?;
    let text = format!("{path} is ready. If its node runs already: plinth disk add NODE {path}");
    Ok(Report::of(answer, text))
}

fn lock_folder_of(file: &Path) -> std::io::Result<std::fs::File> {
    files::lock_folder(files::real_path(file)?.parent().unwrap_or(Path::new("/")))
}

/// Checks a folder whose drive somebody else has formatted and mounted.
fn check_folder(path: &Path) -> Result<(), Error> {
    let (mounts, name) = (machine_facts::mounts(), path.display());
    let Folder { mount, is_on_root, .. } = machine_facts::folder_facts(&mounts, path, true);
    let Some(mount) = mount.filter(|mount| files::real_path(path).is_ok_and(|path| path == mount.point)) else {
        return refuse(format!("nothing is mounted at {name}: mount the drive, or name it with --drive"));
    };
    let other = mounts.iter().find(|other| other.numbers == mount.numbers && other.point != mount.point);
    match other {
        _ if is_on_root => refuse(format!("{name} is on the system's drive")),
        Some(other) => refuse(format!("its file system is also mounted at {}", other.point.display())),
        None if mount.kind != "xfs" => refuse(format!("{name} is on {}, not on XFS", mount.kind)),
        None if mount.options.iter().any(|option| option == "ro") => refuse(format!("{name} is read-only")),
        None => Ok(()),
    }
}

/// Checks that nothing is or will be mounted at a folder, and that the table can take a line for it.
fn check_mount_point(folder: &Path, fstab: &Path) -> Result<(), Error> {
    let real = files::real_path(folder).unwrap_or_else(|_| folder.into());
    if let Some(mount) = machine_facts::mounts().iter().find(|mount| mount.point == real) {
        return refuse(format!("{} is mounted at {}", mount.device, folder.display()));
    }
    let table = files::read_verbatim(fstab).map_err(|error| file_error(fstab, error))?;
    if !files::real_path(fstab).is_ok_and(|file| file.parent().is_some_and(files::is_writable)) {
        return refuse(format!("{} can't be written", fstab.display()));
    }
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    match lines.into_iter().find(|line| line.split_whitespace().nth(1).is_some_and(|point| Path::new(point) == folder))
    {
        Some(line) => refuse(format!(
            "{} has a line for this folder; if its drive is dead, delete the line: {line}",
            fstab.display()
        )),
        None => Ok(()),
    }
}

/// Returns the first of some attributes that a device has in sysfs.
fn attribute(system: &Path, names: &[&str]) -> Option<String> {
    let texts = names.iter().filter_map(|name| files::read_verbatim(&system.join(name)).ok());
    texts.map(|text| text.trim().to_owned()).find(|text| !text.is_empty())
}

/// Returns a drive's serial number as one word, or the name of its device if it has none.
fn serial_of(system: &Path, device: &Path) -> String {
    let name = || device.file_name().unwrap_or_default().to_string_lossy().into();
    let serial = attribute(system, &["serial", "device/serial", "wwid", "device/wwid"]).unwrap_or_else(name);
    Vec::from_iter(serial.split_whitespace()).join("_")
}

/// A drive that has passed the guards.
struct Drive {
    device: String,
    model: String,
    /// What the operator must repeat: its serial number, or the name of the device if it has none.
    serial: String,
    bytes: u64,
}

impl Drive {
    fn check(named: &Path) -> Result<Drive, Error> {
        let path = files::real_path(named).or_else(|error| refuse(format!("{}: {error}", named.display())))?;
        let device = path.display().to_string();
        if !path.metadata().is_ok_and(|found| found.file_type().is_block_device()) {
            return refuse(format!("{device} is not a block device"));
        }
        let (major, minor) = files::device_of(&path).map_err(|error| file_error(&path, error))?;
        let system = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
        let read = |names: &[&str]| attribute(&system, names);
        let bytes = read(&["size"]).and_then(|sectors| sectors.parse::<u64>().ok()).unwrap_or(0).saturating_mul(512);
        let has_partitions =
            files::list(&system).unwrap_or_default().iter().any(|it| files::exists(&it.join("partition")));
        let obstacles = [
            (read(&["partition"]).is_some(), "is a partition: name a whole drive"),
            (has_partitions, "has partitions"),
            (
                files::list(&system.join("holders")).is_ok_and(|it| !it.is_empty()),
                "is part of a RAID, LVM or multipath device",
            ),
            (read(&["ro"]).is_some_and(|it| it != "0"), "is read-only"),
            (bytes < DRIVE_BYTES_MIN, "is smaller than 2 GiB"),
        ];
        if let Some((_, why)) = obstacles.into_iter().find(|(holds, _)| *holds) {
            return refuse(format!("{device} {why}"));
        }
        check_blank(&device)?;
        let serial = serial_of(&system, &path);
        Ok(Drive { model: read(&["device/model"]).unwrap_or("no model".into()), device, serial, bytes })
    }

    /// Formats the drive, enters it into the table of file systems, and mounts it. Returns its UUID.
    fn format(&self, folder: &str, fstab: &Path, luks: Option<luks::Luks>) -> Result<String, Error> {
        // The folders on the way must be open to the node's user.
        run_program("install", &["--directory", "--mode=755", folder])?;
        let device = &luks.as_ref().map_or(Ok(self.device.clone()), |luks| luks.format(&self.device))?;
        // Without -f: it refuses a signature that has appeared since the check.
        run_program("mkfs.xfs", &["-q", "-L", "plinth", device])?;
        let uuid = run_program("blkid", &["--probe", "--match-tag", "UUID", "--output", "value", device])?;
        run_program("mount", &["--types", "xfs", "--options", MOUNT_OPTIONS, device, folder])?;
        // A node must not start before its drives are mounted, and must start without one that is dead.
        let node = folder.strip_prefix("/srv/plinth/").and_then(|rest| Some(rest.split_once('/')?.0));
        let before = node.map(|node| format!(",x-systemd.before=plinth@{node}.service")).unwrap_or_default();
        let network = luks.map_or("", |luks| luks.network_option());
        add_line(fstab, &format!("UUID={uuid} {folder} xfs {MOUNT_OPTIONS},nofail{network}{before} 0 0"))?;
        Ok(uuid)
    }
}

/// Refuses a device that is in use or holds anything.
fn check_blank(device: &str) -> Result<(), Error> {
    // The kernel opens a device exclusively only if no file system, swap area or other device has it.
    let opened = match rustix::fs::open(device, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()) {
        Err(rustix::io::Errno::BUSY) => return refuse(format!("{device} is mounted or in use")),
        opened => std::fs::File::from(opened.or_else(|error| refuse(format!("{device}: {error}")))?),
    };
    // 2: it has found nothing.
    match ask("blkid", &["--probe", device])? {
        (2, _) => {}
        (_, found) => {
            return refuse(format!(
                "{device} has a signature ({found}); to destroy what it holds: wipefs --all {device}"
            ));
        }
    }
    let mut start = vec![0; BLANK_BYTES];
    opened.read_exact_at(&mut start, 0).map_err(|error| file_error(Path::new(device), error))?;
    // What wipefs leaves of a file system is not blank either, so this can't be a guard without a way out.
    if start.iter().any(|byte| *byte != start[0]) {
        let clear = format!("dd if=/dev/zero of={device} bs=1M count=1 conv=fsync");
        return refuse(format!("{device} holds data of an unknown kind; to destroy it: {clear}"));
    }
    Ok(())
}
