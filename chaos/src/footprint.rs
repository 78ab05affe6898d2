//! Tracking and removal of a chaos run's footprint: its mounts, network namespaces and loop devices on the machine.
//!
//! A network or a set of disks has a folder of its own. All that it is made of hangs on mounts below that folder:
//! namespaces with their interfaces and rules, FUSE connections with their servers, file systems with their loop
//! devices. So the mount table says what there is to remove, and nothing else is touched.
//!
//! The process that made the folder holds a lock on a file in it. A guard process removes the folder when that
//! lock falls. If the guard was killed too, [`remove_abandoned`] does the same later.

use crate::kernel;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) const GUARD_ARGUMENT: &str = "internal-guard";
pub(crate) const DISK_ARGUMENT: &str = "internal-disk";

/// Processes in the namespaces of this subfolder belong to the run.
pub(crate) const NODES_FOLDER: &str = "nodes";

/// A process that has a file of this name as its standard input holds space for [`crate::disk::Disks::fill`].
pub(crate) const BALLAST_FILE: &str = "chaos-ballast";

pub(crate) const FUSE_TYPE: &str = "fuse.plinth-chaos";

/// Empty while the folder ends with its process.
const LOCK_FILE: &str = "plinth-chaos.lock";

const GUARD_INTERVAL: Duration = Duration::from_millis(250);
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// When a network or a set of disks goes away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// With the process that made it, also if that is killed.
    Process,
    /// When it is removed, by any process.
    UntilRemoved,
}

/// Removes the network or the disks in `folder`, in whatever state they are. Does nothing to any other folder.
pub fn remove(folder: &Path) -> io::Result<()> {
    fs::canonicalize(folder)
        .ok()
        .filter(|folder| roots_lock(folder).is_some())
        .map_or(Ok(()), |folder| remove_own(&folder))
}

/// Removes a folder that is known to be a run's, also if `rm -r` has taken the lock and left the mounts.
fn remove_own(folder: &Path) -> io::Result<()> {
    let below =
        || io::Result::Ok(mounts()?.into_iter().filter(|(path, _)| *path != folder && path.starts_with(folder)));
    if !folder.join(LOCK_FILE).exists() && below()?.next().is_none() {
        return Ok(());
    }
    // FUSE first. That fails all I/O in flight, so nothing below waits for a disk. Errors are left to the last check:
    // the guard and another process may be at this together.
    for (path, _) in below()?.filter(|(_, kind)| kind == FUSE_TYPE) {
        let _ = kernel::unmount(&path, libc::MNT_FORCE | libc::MNT_DETACH);
    }
    let nodes = below()?.filter(|(path, kind)| kind == "nsfs" && path.starts_with(folder.join(NODES_FOLDER)));
    let nodes: Vec<(u64, u64)> = nodes.filter_map(|(path, _)| identity(&path)).collect();
    let killed = kill_all(|process| identity(&process.join("ns/net")).is_some_and(|id| nodes.contains(&id)));
    let released = release_ballast(folder);
    for (path, _) in below()? {
        let _ = kernel::unmount(&path, libc::MNT_DETACH);
    }
    if let Some((path, _)) = below()?.next() {
        return Err(failed(format!("{} can't be unmounted", path.display())));
    }
    absent_is_fine(fs::remove_dir_all(folder)).and(killed).and(released)
}

/// Removes every network and set of disks whose process has ended without doing so, and returns their folders.
pub fn remove_abandoned() -> io::Result<Vec<PathBuf>> {
    let mounts = mounts()?;
    let ours = mounts.iter().filter(|(_, kind)| ["nsfs", "ext4", FUSE_TYPE].contains(&kind.as_str()));
    let folders: BTreeSet<&Path> = ours.flat_map(|(path, _)| path.ancestors().skip(1).take(2)).collect();
    let mut removed = Vec::new();
    for folder in folders {
        let Some(lock) = roots_lock(folder) else { continue };
        if lock.try_lock().is_ok() && ends_with_its_process(&lock)? {
            remove(folder)?;
            removed.push(folder.to_path_buf());
        }
    }
    Ok(removed)
}

/// Whether only root can put a file into a folder.
fn is_roots(folder: &Path) -> bool {
    fs::symlink_metadata(folder).is_ok_and(|folder| folder.is_dir() && folder.uid() == 0 && folder.mode() & 0o022 == 0)
}

/// Opens the lock of a folder that is a run's. Another user must not be able to have a folder removed by putting a file into it.
fn roots_lock(folder: &Path) -> Option<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let lock = is_roots(folder).then(|| File::options().read(true).custom_flags(flags).open(folder.join(LOCK_FILE)))?;
    lock.ok().filter(|lock| lock.metadata().is_ok_and(|lock| lock.is_file() && lock.uid() == 0))
}

fn ends_with_its_process(lock: &File) -> io::Result<bool> {
    lock.metadata().map(|lock| lock.nlink() > 0 && lock.len() == 0)
}

/// The guard's process.
pub(crate) fn guard(folder: &Path) -> io::Result<()> {
    absent_is_fine(File::open(folder.join(LOCK_FILE)).and_then(|lock| {
        // A process that is killed while it waits for a slow disk keeps its lock until the disk is taken away.
        let status = format!("/proc/{}/status", std::os::unix::process::parent_id());
        while lock.try_lock().is_err() && !fs::read_to_string(&status).is_ok_and(|status| is_dying(&status)) {
            std::thread::sleep(GUARD_INTERVAL);
        }
        let is_anothers = lock.metadata()?.nlink() == 0 && folder.join(LOCK_FILE).exists();
        if lock.metadata()?.len() == 0 && !is_anothers { remove_own(folder) } else { Ok(()) }
    }))
}

/// Returns whether a process has lost its main thread or has SIGKILL pending, by its `status` in `/proc`.
fn is_dying(status: &str) -> bool {
    status.lines().filter_map(|line| line.split_once(":\t")).any(|(name, value)| match name {
        "State" => value.starts_with('Z'),
        "SigPnd" | "ShdPnd" => u64::from_str_radix(value, 16).is_ok_and(|mask| mask >> (libc::SIGKILL - 1) & 1 == 1),
        _ => false,
    })
}

/// The folder of a network or of a set of disks.
pub(crate) struct Footprint {
    folder: PathBuf,
    /// Held while the folder ends with this process.
    lock: Option<File>,
}

impl Footprint {
    /// Takes an empty folder, which ends with this process until it is told otherwise.
    pub(crate) fn create(folder: &Path, program: &Path) -> io::Result<Footprint> {
        if !kernel::is_root() {
            return Err(failed("network namespaces and FUSE disks need root"));
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        // Root will run programs from it.
        if !is_roots(folder) {
            return Err(failed(format!("{} is a link, or others than root can write to it", folder.display())));
        }
        let folder = fs::canonicalize(folder)?;
        if fs::read_dir(&folder)?.next().is_some() {
            return Err(failed(format!("{} is not empty", folder.display())));
        }
        let lock = File::create_new(folder.join(LOCK_FILE))?;
        lock.lock()?;
        let footprint = Footprint { folder, lock: Some(lock) };
        // In a group of its own, so that Ctrl-C does not reach it.
        let mut guard = Command::new(program);
        guard.arg(GUARD_ARGUMENT).arg(&footprint.folder).process_group(0);
        start(guard.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))?;
        Ok(footprint)
    }

    pub(crate) fn open(folder: &Path) -> io::Result<Footprint> {
        if roots_lock(&fs::canonicalize(folder)?).is_none() {
            return Err(failed(format!("{} holds no network and no disks", folder.display())));
        }
        Ok(Footprint { folder: fs::canonicalize(folder)?, lock: None })
    }

    pub(crate) fn set_lifetime(&mut self, lifetime: Lifetime) -> io::Result<()> {
        match self.lock.take_if(|_| lifetime == Lifetime::UntilRemoved) {
            Some(mut lock) => lock.write_all(b"until removed\n"),
            None => Ok(()),
        }
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn remove(mut self) -> io::Result<()> {
        let _lock = self.lock.take();
        remove_own(&self.folder)
    }
}

impl Drop for Footprint {
    fn drop(&mut self) {
        if self.lock.is_some() {
            // If this fails, the guard tries again.
            let _ = remove_own(&self.folder);
        }
    }
}

/// Ends the processes that hold space on the disks below `folder`.
pub(crate) fn release_ballast(folder: &Path) -> io::Result<()> {
    kill_all(|process| {
        let input = fs::read_link(process.join("fd/0")).unwrap_or_default();
        input.starts_with(folder) && input.file_name().is_some_and(|name| *name == *format!("{BALLAST_FILE} (deleted)"))
    })
}

/// Kills processes until none is left for whose folder in `/proc` the test holds.
fn kill_all(is_ours: impl Fn(&Path) -> bool) -> io::Result<()> {
    wait_until("the processes of the run have ended", KILL_TIMEOUT, || {
        let mut none = true;
        for entry in fs::read_dir("/proc")?.flatten() {
            let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            if id != std::process::id() && is_ours(&entry.path()) {
                kernel::signal(id, libc::SIGKILL)?;
                none = false;
            }
        }
        Ok(none)
    })
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

pub(crate) fn is_mounted(path: &Path) -> io::Result<bool> {
    Ok(mounts()?.iter().any(|(mounted, _)| mounted == path))
}

/// Returns the mount points with their types of file system.
fn mounts() -> io::Result<Vec<(PathBuf, String)>> {
    Ok(parse_mounts(&fs::read("/proc/self/mounts")?))
}

fn parse_mounts(table: &[u8]) -> Vec<(PathBuf, String)> {
    let rows = table.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(|byte| *byte == b' ').skip(1);
        // The kernel writes a space, a tab, a newline and a backslash as a backslash and three octal digits.
        let mut parts = fields.next()?.split(|byte| *byte == b'\\');
        let mut path = parts.next()?.to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(3)?;
            path.push(u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok()?);
            path.extend(rest);
        }
        Some((OsString::from_vec(path).into(), String::from_utf8_lossy(fields.next()?).into_owned()))
    });
    rows.collect()
}

/// Checks that names are distinct, and safe as names of files.
pub(crate) fn check_names<'a>(names: impl IntoIterator<Item = &'a str>) -> io::Result<()> {
    let mut seen = BTreeSet::new();
    for name in names {
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
            return Err(failed(format!("`{name}` is not a name of letters, digits, `-` and `_`")));
        }
        if !seen.insert(name) {
            return Err(failed(format!("the name `{name}` is taken")));
        }
    }
    Ok(())
}

/// Runs a program to its end and returns its output, or an error with what it complained of.
pub(crate) fn run(command: &mut Command, input: &str) -> io::Result<String> {
    let mut child = spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    // A program that does not read its input says why by its status.
    let _ = child.stdin.take().map(|mut pipe| pipe.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(failed(format!(
            "{command:?}: {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Starts a program that ends by itself, and reaps it then.
pub(crate) fn start(command: &mut Command) -> io::Result<()> {
    let mut child = spawn(command)?;
    std::thread::Builder::new().name("reaper".into()).spawn(move || child.wait()).map(drop)
}

fn spawn(command: &mut Command) -> io::Result<std::process::Child> {
    command.spawn().map_err(|error| failed(format!("{} can't be started: {error}", command.get_program().display())))
}

pub(crate) fn wait_until(what: &str, timeout: Duration, mut holds: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    let (began, mut pause) = (Instant::now(), Duration::from_micros(200));
    while !holds()? {
        if began.elapsed() > timeout {
            return Err(io::Error::new(io::ErrorKind::TimedOut, format!("waited {timeout:?} in vain until {what}")));
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(20));
    }
    Ok(())
}

pub(crate) fn absent_is_fine(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(crate) fn failed(message: impl Into<String>) -> io::Error {
    io::Error::other(message.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_read_with_their_escapes() {
        let table = b"/dev/loop3 /run/a\\040b\\134/fs ext4 rw 0 0\nnsfs /run/hub nsfs rw 0 0\n";
        assert_eq!(parse_mounts(table), [("/run/a b\\/fs".into(), "ext4".into()), ("/run/hub".into(), "nsfs".into())]);
    }

    #[test]
    fn a_folder_that_no_run_made_is_not_removed() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("file"), "").unwrap();
        remove(folder.path()).unwrap();
        assert!(folder.path().join("file").exists());
        fs::write(folder.path().join(LOCK_FILE), "").unwrap();
        let owner = fs::metadata(folder.path().join(LOCK_FILE)).unwrap().uid();
        remove(folder.path()).unwrap();
        // Only a lock file that root owns marks the folder of a run, because any user can make one.
        assert_eq!(folder.path().exists(), owner != 0);
    }

    #[test]
    fn a_process_that_waits_or_is_stopped_is_not_dying() {
        let dying = |state: &str, pending: &str| is_dying(&format!("State:\t{state}\nShdPnd:\t{pending}\n"));
        assert!(dying("Z (zombie)", "0000") && dying("D (disk sleep)", "0100"));
        assert!(!dying("D (disk sleep)", "0000") && !dying("T (stopped)", "4002"));
    }

    #[test]
    fn names_are_distinct_and_stay_in_their_folder() {
        assert!(check_names(["stor1-d1", "meta_2"]).is_ok());
        for names in [["a", "a"], ["a", ".."], ["a", "b/c"], ["a", ""]] {
            assert!(check_names(names).is_err(), "{names:?}");
        }
    }
}
