//! The folder that holds a disk's files: creates, opens, locks and removes them. File contents are read and written
//! only through io_uring.
//!
//! `superblock` holds the super area and the lock; `NNNNNNNN.seg` are the segments. A segment under construction is
//! called `NNNNNNNN.tmp`, so that a file with the final name is always complete.
//!
//! Every file that the ring writes to is locked (`flock`). Such a lock belongs to the open file, not to the process: it
//! ends when the last reference to the open file is gone, and each operation in flight holds one. So once a process has
//! the lock, no write of an earlier, killed process can still land in the file.
//!
//! Only some segments are open at a time ([`OpenSegments`]). They are opened, made and removed through the descriptor of
//! the folder, never by its path: another disk may have been mounted there since.
#![allow(clippy::disallowed_methods)]

use crate::disk::{SUPER_BYTES, SegmentIndex};
use crate::error::JournalError;
use crate::open_segments::OpenSegments;
use plinth_memory::buffer::AlignedBuf;
use rustix::fs::{AtFlags, Mode, OFlags};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

const SUPER_NAME: &str = "superblock";
const SEGMENT_SUFFIX: &str = ".seg";
const UNFINISHED_SUFFIX: &str = ".tmp";
/// What mkfs leaves behind in a fresh file system.
const LOST_AND_FOUND: &str = "lost+found";

/// How long an open waits for the superblock's lock: one small write of a process that was killed may hold it.
const SUPERBLOCK_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long an open waits for the segments' locks: the writes that a process left in flight when it was killed.
pub(crate) const SEGMENTS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Time between two tries of a lock.
const LOCK_POLL: Duration = Duration::from_millis(5);

/// What an open folder is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// A journal is mounted there: nobody else may have the folder open.
    Mount,
    /// It is only read, by any number of readers at a time. The system itself refuses writes then.
    Read,
}

/// An open, locked folder.
pub(crate) struct Folder {
    to: Use,
    pub directory: File,
    pub superblock: File,
    /// All segments with their sizes.
    pub segments: BTreeMap<SegmentIndex, u64>,
    pub open: OpenSegments,
    /// Closing a file has not helped against the latest lack of descriptors.
    is_starved: bool,
}

/// Why a segment is not open.
pub(crate) enum NotOpen {
    /// All files that the disk may keep open are in use.
    Crowded,
    /// Somebody else has its lock.
    Locked,
    /// The system has refused.
    Failed(io::Error),
}

/// Returns whether an errno tells of the process or the machine, not of the disk: the same call may succeed later.
pub(crate) fn is_shortage(errno: i32) -> bool {
    matches!(errno, libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOLCK | libc::EAGAIN | libc::EINTR)
}

fn failed(what: impl Into<String>) -> impl FnOnce(io::Error) -> JournalError {
    let what = what.into();
    move |source| JournalError::Folder { what, source }
}

/// Opens a file past the page cache.
fn open_direct(path: &Path, create: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(create).custom_flags(libc::O_DIRECT).mode(0o600);
    options.open(path)
}

/// Opens a file that exists, past the page cache.
fn open_existing(path: &Path, to: Use) -> io::Result<File> {
    match to {
        Use::Mount => open_direct(path, false),
        Use::Read => OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path),
    }
}

fn try_lock(file: &File, to: Use) -> Result<(), TryLockError> {
    match to {
        Use::Mount => file.try_lock(),
        Use::Read => file.try_lock_shared(),
    }
}

/// Locks an open file until its last reference is gone; `held` where somebody else has it beyond `until`.
fn lock(file: &File, to: Use, until: Instant, held: JournalError) -> Result<(), JournalError> {
    loop {
        match try_lock(file, to) {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) if Instant::now() >= until => return Err(held),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_POLL),
            Err(TryLockError::Error(error)) => return Err(failed("lock a file of the disk")(error)),
        }
    }
}

fn lock_superblock(superblock: &File, to: Use) -> Result<(), JournalError> {
    lock(superblock, to, Instant::now() + SUPERBLOCK_WAIT_MAX, JournalError::Locked)
}

impl Folder {
    fn new(to: Use, directory: File, superblock: File, open_files_max: usize) -> Folder {
        let open = OpenSegments::new(open_files_max);
        Folder { to, directory, superblock, segments: BTreeMap::new(), open, is_starved: false }
    }

    /// Makes the super area in an empty folder, made where absent.
    pub fn create(path: &Path, open_files_max: usize) -> Result<Folder, JournalError> {
        std::fs::create_dir_all(path).map_err(failed(format!("make {}", path.display())))?;
        for entry in std::fs::read_dir(path).map_err(failed("list the folder"))? {
            let entry = entry.map_err(failed("list the folder"))?;
            let is_mkfs = entry.file_name() == LOST_AND_FOUND
                && std::fs::read_dir(entry.path()).is_ok_and(|mut content| content.next().is_none());
            if !is_mkfs {
                return Err(JournalError::Occupied(entry.file_name().to_string_lossy().into_owned()));
            }
        }
        let superblock = open_direct(&path.join(SUPER_NAME), true).map_err(failed("make the superblock"))?;
        lock_superblock(&superblock, Use::Mount)?;
        superblock
            .write_all_at(&AlignedBuf::zeroed(SUPER_BYTES as usize), 0)
            .and_then(|()| superblock.sync_all())
            .map_err(failed("write the superblock"))?;
        let directory = File::open(path).map_err(failed("open the folder"))?;
        directory.sync_all().map_err(failed("sync the folder"))?;
        if let Some(parent) = path.canonicalize().ok().as_deref().and_then(Path::parent) {
            // The folder's own name must survive too, where it has just been made.
            File::open(parent).and_then(|parent| parent.sync_all()).map_err(failed("sync the parent folder"))?;
        }
        Ok(Folder::new(Use::Mount, directory, superblock, open_files_max))
    }

    /// Opens and locks a folder that [`Folder::create`] has made. Takes the lock of each segment once, so that no
    /// write of an earlier process is in flight afterwards.
    pub fn open(path: &Path, to: Use, open_files_max: usize) -> Result<Folder, JournalError> {
        let superblock = open_existing(&path.join(SUPER_NAME), to).map_err(failed("open the superblock"))?;
        lock_superblock(&superblock, to)?;
        let length = superblock.metadata().map_err(failed("measure the superblock"))?.len();
        if length != SUPER_BYTES {
            return Err(JournalError::NoSuperblock(format!("the superblock file has {length} bytes")));
        }
        let directory = File::open(path).map_err(failed("open the folder"))?;
        let mut folder = Folder::new(to, directory, superblock, open_files_max);
        let segments_until = Instant::now() + SEGMENTS_WAIT_MAX;
        for entry in std::fs::read_dir(path).map_err(failed("list the folder"))? {
            let entry = entry.map_err(failed("list the folder"))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Some(segment) = parse_segment(&name, SEGMENT_SUFFIX) {
                let bytes = folder.await_segment(segment, segments_until)?;
                folder.segments.insert(segment, bytes);
            } else if parse_segment(&name, UNFINISHED_SUFFIX).is_some() {
                // A crash came while this segment was being made: nothing was ever written to it.
                if to == Use::Mount {
                    std::fs::remove_file(entry.path()).map_err(failed(format!("remove {name}")))?;
                }
            } else if name != SUPER_NAME && name != LOST_AND_FOUND {
                // Somebody else's; it stays as it is.
                tracing::warn!(%name, "foreign file in a disk's folder");
            }
        }
        Ok(folder)
    }

    /// Opens a segment, waiting for its lock and for descriptors; returns its size.
    fn await_segment(&mut self, segment: SegmentIndex, until: Instant) -> Result<u64, JournalError> {
        loop {
            let error = match self.open_segment(segment) {
                Ok(bytes) => return Ok(bytes),
                Err(NotOpen::Crowded) => unreachable!("no file is in use before the folder is open"),
                Err(NotOpen::Locked) => JournalError::SegmentLocked(segment),
                Err(NotOpen::Failed(error)) => {
                    let may_pass = error.raw_os_error().is_some_and(is_shortage);
                    let error = failed(format!("open {segment}{SEGMENT_SUFFIX}"))(error);
                    if may_pass { error } else { return Err(error) }
                }
            };
            if Instant::now() >= until {
                return Err(error);
            }
            std::thread::sleep(LOCK_POLL);
        }
    }

    /// Opens and locks a segment unless it is open, and returns the size of its file. Never waits, and never makes a file.
    pub fn open_segment(&mut self, segment: SegmentIndex) -> Result<u64, NotOpen> {
        if let Some(open) = self.open.get(segment) {
            return Ok(open.bytes);
        }
        if !self.open.make_room() {
            return Err(NotOpen::Crowded);
        }
        let access = if self.to == Use::Mount { OFlags::RDWR } else { OFlags::RDONLY };
        let file = self.open_file(&format!("{segment}{SEGMENT_SUFFIX}"), access).map_err(NotOpen::Failed)?;
        try_lock(&file, self.to).map_err(|error| match error {
            TryLockError::WouldBlock => NotOpen::Locked,
            TryLockError::Error(error) => NotOpen::Failed(error),
        })?;
        let bytes = file.metadata().map_err(NotOpen::Failed)?.len();
        self.open.insert(segment, file, bytes);
        Ok(bytes)
    }

    /// Opens a file of the folder past the page cache. Without a free descriptor it gives up one of its own, but no second
    /// one until that has helped: the files that are still open keep the disk working.
    fn open_file(&mut self, name: &str, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::DIRECT | OFlags::CLOEXEC;
        loop {
            match rustix::fs::openat(&self.directory, name, flags, Mode::RUSR | Mode::WUSR) {
                Ok(file) => {
                    self.is_starved = false;
                    return Ok(file.into());
                }
                Err(rustix::io::Errno::MFILE | rustix::io::Errno::NFILE)
                    if !self.is_starved && self.open.close_one() =>
                {
                    self.is_starved = true;
                }
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    fn remove_file(&self, segment: SegmentIndex, suffix: &str) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(&self.directory, format!("{segment}{suffix}"), AtFlags::empty())?)
    }

    /// Makes an empty file for a segment under its unfinished name.
    pub fn begin_segment(&mut self, segment: SegmentIndex) -> io::Result<File> {
        if self.segments.contains_key(&segment) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        match self.remove_file(segment, UNFINISHED_SUFFIX) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => {
                let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
                let file = self.open_file(&format!("{segment}{UNFINISHED_SUFFIX}"), flags)?;
                file.try_lock()?;
                Ok(file)
            }
        }
    }

    /// Gives a segment that is whole and synced its name; the directory is still to be synced.
    pub fn finish_segment(&mut self, segment: SegmentIndex, file: File, bytes: u64) -> io::Result<()> {
        let (from, to) = (format!("{segment}{UNFINISHED_SUFFIX}"), format!("{segment}{SEGMENT_SUFFIX}"));
        rustix::fs::renameat(&self.directory, from, &self.directory, to)?;
        self.segments.insert(segment, bytes);
        self.open.insert(segment, file, bytes);
        self.open.trim();
        Ok(())
    }

    /// Removes what was begun and can't be finished; a failure leaves it to the next open.
    pub fn drop_unfinished(&self, segment: SegmentIndex) {
        if let Err(error) = self.remove_file(segment, UNFINISHED_SUFFIX) {
            tracing::warn!(%segment, %error, "unfinished segment stays until the next start");
        }
    }

    /// Removes a segment; the directory is still to be synced.
    pub fn remove_segment(&mut self, segment: SegmentIndex) -> io::Result<()> {
        self.remove_file(segment, SEGMENT_SUFFIX)?;
        self.segments.remove(&segment);
        self.open.remove(segment);
        Ok(())
    }
}

/// Whether a folder with entries of these names holds a disk, or what is left of one.
pub fn is_disk(names: &[String]) -> bool {
    names.iter().any(|name| name == SUPER_NAME || parse_segment(name, SEGMENT_SUFFIX).is_some())
}

fn parse_segment(name: &str, suffix: &str) -> Option<SegmentIndex> {
    let digits = name.strip_suffix(suffix)?;
    let is_number = digits.len() >= 8 && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().ok().map(SegmentIndex)).flatten()
}
