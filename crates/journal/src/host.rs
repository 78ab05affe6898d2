//! `Host`: the disks and threads that journals run on, provided by the operating system or by the simulator.

use crate::disk::Disk;
use crate::error::JournalError;
use crate::uring::UringDisk;
use plinth_env::{Executor, Threads};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// Opens and makes the disks of a machine, each named by its folder.
pub trait Disks: Send + Sync + 'static {
    /// Opens a disk that holds a journal. Fails with `Locked` while another process uses it.
    fn open(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError>;

    /// Opens a disk that holds a journal to look at it: nothing there changes. Fails with `Locked` while a journal is
    /// mounted, and keeps one from being mounted.
    fn open_read_only(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError>;

    /// Makes an empty disk. Fails with `Occupied` where the folder carries anything.
    fn create(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError>;
}

/// What disks run on: the system, or the simulator. Cheap to clone.
#[derive(Clone)]
pub struct Host {
    /// Opens and makes disks.
    pub disks: Arc<dyn Disks>,
    /// Drives their engines, and runs what blocks.
    pub executor: Arc<dyn Executor>,
}

impl Host {
    /// Returns the system itself: folders behind io_uring, and threads.
    pub fn system() -> Self {
        Host { disks: Arc::new(UringDisks), executor: Arc::new(Threads) }
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}

/// Opens folders as [`UringDisk`]s.
#[derive(Debug, Clone, Copy, Default)]
pub struct UringDisks;

impl Disks for UringDisks {
    fn open(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError> {
        Ok(Box::new(UringDisk::open(folder)?))
    }

    fn open_read_only(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError> {
        Ok(Box::new(UringDisk::open_read_only(folder)?))
    }

    fn create(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError> {
        Ok(Box::new(UringDisk::create(folder)?))
    }
}
