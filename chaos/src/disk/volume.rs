//! Set-up and removal of the layers of one simulated disk: image, FUSE mount, loop device and file system.

use super::server::{self, Request};
use crate::footprint::{self, failed};
use crate::kernel;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The journal commits only when it is asked to, so that no timer makes up for a missing `fsync`.
const MOUNT_OPTIONS: &str = "commit=600,errors=remount-ro";

/// How long the files of a process that has ended may stay open. io_uring closes them in the background.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);

/// One disk. All its state is in its folder and in the kernel, so that any process can take over.
pub(super) struct Disk {
    pub(super) name: String,
    pub(super) folder: PathBuf,
}

impl Disk {
    pub(super) fn image(&self) -> PathBuf {
        self.folder.join("image")
    }

    pub(super) fn device(&self) -> PathBuf {
        self.folder.join("device")
    }

    pub(super) fn mount_point(&self) -> PathBuf {
        self.folder.join("fs")
    }

    pub(super) fn data(&self) -> PathBuf {
        self.mount_point().join("data")
    }

    pub(super) fn has_power(&self) -> io::Result<bool> {
        footprint::is_mounted(&self.device())
    }

    pub(super) fn ask<T: serde::de::DeserializeOwned>(&self, request: &Request) -> io::Result<T> {
        server::ask(&self.folder, request)
    }

    pub(super) fn format(&self, bytes: u64) -> io::Result<()> {
        File::create(self.image())?.set_len(bytes)?;
        let mut mkfs = Command::new("mkfs.ext4");
        mkfs.args(["-q", "-F", "-b", "4096", "-m", "0", "-i", "65536", "-J", "size=16"]);
        // The image reads as zeros. A thread that initialised the inode tables later would flush the cache.
        mkfs.args(["-E", "lazy_itable_init=0,lazy_journal_init=1"]).arg(self.image());
        footprint::run(&mut mkfs, "").map(drop)
    }

    /// Each time with a new FUSE connection and a new loop device: nothing from before a cut can reach the image.
    pub(super) fn mount(&self, program: &Path) -> io::Result<()> {
        server::start(program, &self.folder, &self.device(), &self.image())?;
        let mounted = OpenOptions::new().read(true).write(true).open(self.device()).and_then(|backing| {
            // The device goes away with its last user, which is the mount once this handle is closed.
            let (device, _handle) = kernel::attach_loop(&backing)?;
            kernel::mount(&device, &self.mount_point(), "ext4", libc::MS_NOATIME, MOUNT_OPTIONS)
        });
        if mounted.is_err() {
            kernel::unmount(&self.device(), libc::MNT_FORCE | libc::MNT_DETACH)?;
        }
        mounted.and_then(|()| fs::create_dir_all(self.data()))
    }

    pub(super) fn shut_down(&self) -> io::Result<()> {
        let root = File::open(self.mount_point())?;
        // Without a mount the folder is on a file system of the host.
        if root.metadata()?.dev() == fs::metadata(&self.folder)?.dev() {
            return Err(failed(format!("disk `{}` is not mounted", self.name)));
        }
        kernel::shut_down_without_flush(&root)
    }

    pub(super) fn unmount(&self) -> io::Result<()> {
        footprint::release_ballast(&self.folder)?;
        footprint::wait_until(&format!("disk `{}` is not in use", self.name), UNMOUNT_TIMEOUT, || {
            if !footprint::is_mounted(&self.mount_point())? {
                return Ok(true);
            }
            match kernel::unmount(&self.mount_point(), 0) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(false),
                result => result.map(|()| true),
            }
        })
    }

    /// Ends the FUSE connection, and with it the server.
    pub(super) fn disconnect(&self) -> io::Result<()> {
        kernel::unmount(&self.device(), libc::MNT_FORCE | libc::MNT_DETACH)
    }
}

/// Does `work` for all disks at once, and to the end for each, also if it fails for another.
pub(super) fn each<T: Send>(disks: &[Disk], work: impl Fn(usize, &Disk) -> io::Result<T> + Sync) -> io::Result<Vec<T>> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            disks.iter().enumerate().map(|(index, disk)| (disk, scope.spawn(move || work(index, disk)))).collect();
        let results = threads.into_iter().map(|(disk, thread)| {
            let result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            result.map_err(|error| io::Error::new(error.kind(), format!("disk `{}`: {error}", disk.name)))
        });
        results.collect()
    })
}
