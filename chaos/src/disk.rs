//! Simulated disks for chaos runs, which can fail, lie and lose power.
//!
//! ```text
//! node → ext4 → loop device, direct I/O → one FUSE file → drive: faults, volatile cache → image: what is durable
//! ```
//!
//! Each disk that has power is served by a process of its own, which also ends its faults on time. That process never
//! touches the file system above it, so it can't wait for itself. If it is killed, the disk answers with errors.

mod drive;
mod fuse;
mod power;
mod server;
mod volume;

pub use drive::{Counters, Fault, Loss, Rule, Survivors};
pub use power::{Grade, Proof};
pub(crate) use server::serve;

use crate::footprint::{self, Footprint, Lifetime, failed};
use crate::kernel;
use server::Request;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use volume::{Disk, each};

/// The smallest disk.
pub const DISK_BYTES_MIN: u64 = 64 << 20;

const NAMES_FILE: &str = "disks.json";

/// The disks of a run. Needs root, `/dev/fuse`, loop devices, `mkfs.ext4` and `e2fsck`. All methods block.
///
/// Dropping disks that were made with [`Lifetime::Process`] removes them.
pub struct Disks {
    names: Vec<String>,
    program: PathBuf,
    footprint: Footprint,
}

impl Disks {
    /// Makes, formats and mounts disks with these names and sizes in bytes. Images are sparse. `folder` must be empty
    /// or absent, and belongs to the disks alone. `program` is `plinth-chaos` (see [`crate::child`]).
    pub fn create(
        folder: &Path,
        disks: &[(impl AsRef<str>, u64)],
        lifetime: Lifetime,
        program: &Path,
    ) -> io::Result<Disks> {
        let names: Vec<String> = disks.iter().map(|(name, _)| name.as_ref().into()).collect();
        footprint::check_names(names.iter().map(String::as_str))?;
        if disks.iter().any(|(_, bytes)| *bytes < DISK_BYTES_MIN) {
            return Err(failed(format!("a disk has at least {DISK_BYTES_MIN} bytes")));
        }
        let mut made = Disks { names, program: program.into(), footprint: Footprint::create(folder, program)? };
        for (name, bytes) in disks {
            let disk = made.disk(name.as_ref())?;
            fs::create_dir_all(disk.mount_point())?;
            File::create_new(disk.device())?;
            disk.format(bytes / 4096 * 4096)?;
        }
        each(&made.select(&made.names)?, |_, disk| disk.mount(program).and_then(|()| power::mark(disk)))?;
        fs::write(made.footprint.folder().join(NAMES_FILE), serde_json::to_vec(&made.names)?)?;
        made.footprint.set_lifetime(lifetime)?;
        Ok(made)
    }

    /// Opens disks that another process has made. Dropping the result leaves them as they are.
    pub fn open(folder: &Path, program: &Path) -> io::Result<Disks> {
        let footprint = Footprint::open(folder)?;
        let names = serde_json::from_slice(&fs::read(footprint.folder().join(NAMES_FILE))?)?;
        Ok(Disks { names, program: program.into(), footprint })
    }

    /// Removes mounts, loop devices, images and the folder. End the processes that use the disks first.
    pub fn remove(self) -> io::Result<()> {
        self.footprint.remove()
    }

    /// Returns the names of the disks.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns the folder to give to a node. It is empty on a new disk, and absent while the disk has no power.
    pub fn path(&self, disk: &str) -> io::Result<PathBuf> {
        Ok(self.disk(disk)?.data())
    }

    /// Adds a fault, which ends by itself after the rule's duration.
    pub fn inject(&self, disk: &str, rule: Rule) -> io::Result<()> {
        rule.check().map_err(failed)?;
        self.disk(disk)?.ask(&Request::Inject(rule))
    }

    /// Returns where the bytes of a file lie on its disk, in the file's order: the regions for a [`Rule`] that is to
    /// hit this file and spare ext4's own structures.
    pub fn regions_of(&self, file: &Path) -> io::Result<Vec<Range<u64>>> {
        kernel::extents(&File::open(file)?)
    }

    /// Takes all free space but `bytes_left` for `duration`, and returns how many bytes it took.
    pub fn fill(&self, disk: &str, bytes_left: u64, duration: Duration) -> io::Result<u64> {
        // A file without a name, held by `sleep`: the space returns when that ends, whatever happens to this process.
        let path = self.disk(disk)?.mount_point().join(footprint::BALLAST_FILE);
        let ballast = File::create_new(&path)?;
        fs::remove_file(&path)?;
        let space = rustix::fs::fstatvfs(&ballast)?;
        let wanted = (space.f_bavail * space.f_frsize).saturating_sub(bytes_left);
        match rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, wanted.max(1)) {
            Ok(()) | Err(rustix::io::Errno::NOSPC) => {}
            Err(error) => return Err(error.into()),
        }
        let taken = ballast.metadata()?.blocks() * 512;
        let mut holder = Command::new("sleep");
        holder.arg(format!("{:.3}", duration.as_secs_f64())).process_group(0);
        footprint::start(holder.stdin(ballast).stdout(Stdio::null()).stderr(Stdio::null()))?;
        Ok(taken)
    }

    /// Shuts the file system down under its users, as ext4 does after an error: every call fails until the disk has
    /// been through [`Disks::power_off`] and [`Disks::power_on`]. What was not yet written to the device is lost.
    pub fn shut_down(&self, disk: &str) -> io::Result<()> {
        self.disk(disk)?.shut_down()
    }

    /// Ends every fault of every disk that has power, and frees what [`Disks::fill`] took. It undoes no damage.
    pub fn heal(&self) -> io::Result<()> {
        footprint::release_ballast(self.footprint.folder())?;
        let disks = self.select(&self.names)?;
        each(&disks, |_, disk| if disk.has_power()? { disk.ask(&Request::Heal) } else { Ok(()) }).map(drop)
    }

    /// Returns what the disk has seen since it got power.
    pub fn counters(&self, disk: &str) -> io::Result<Counters> {
        self.disk(disk)?.ask(&Request::Counters)
    }

    /// Returns whether the disk is in service.
    pub fn has_power(&self, disk: &str) -> io::Result<bool> {
        self.disk(disk)?.has_power()
    }

    /// Cuts the power of `disks` and of the `processes` that use them, all at one instant.
    ///
    /// Call it while the processes run: it stops them, cuts, kills them and unmounts, in the one order that saves no
    /// write by accident. The caller reaps its children afterwards, calls [`Disks::power_on`], and starts them again.
    pub fn power_cut(&self, disks: &[impl AsRef<str>], processes: &[u32], grade: Grade, seed: u64) -> io::Result<()> {
        power::cut(&self.select(disks)?, processes, grade, seed)
    }

    /// Ends the faults of a disk and unmounts it in good order. No process may use it.
    pub fn power_off(&self, disk: &str) -> io::Result<()> {
        power::off(&self.disk(disk)?)
    }

    /// Puts disks in service again, without faults. Returns a proof for each of them that went through a power cut.
    pub fn power_on(&self, disks: &[impl AsRef<str>]) -> io::Result<Vec<Proof>> {
        let proofs = each(&self.select(disks)?, |_, disk| power::on(disk, &self.program))?;
        Ok(proofs.into_iter().flatten().collect())
    }

    /// Replaces a disk that has no power by an empty one of the same size.
    pub fn wipe(&self, disk: &str) -> io::Result<()> {
        let disk = self.without_power(disk)?;
        power::forget(&disk)?;
        disk.format(fs::metadata(disk.image())?.len())
    }

    /// Keeps a copy of a disk that has no power, under the name `copy`.
    pub fn save(&self, disk: &str, copy: &str) -> io::Result<()> {
        copy_image(&self.without_power(disk)?.image(), &self.saved(copy)?)
    }

    /// Replaces a disk that has no power by a copy, which may be of another disk.
    pub fn restore(&self, disk: &str, copy: &str) -> io::Result<()> {
        let disk = self.without_power(disk)?;
        power::forget(&disk)?;
        copy_image(&self.saved(copy)?, &disk.image())?;
        power::distrust(&disk)
    }

    fn saved(&self, copy: &str) -> io::Result<PathBuf> {
        footprint::check_names([copy])?;
        Ok(self.footprint.folder().join(format!("{copy}.img")))
    }

    fn without_power(&self, name: &str) -> io::Result<Disk> {
        let disk = self.disk(name)?;
        if disk.has_power()? { Err(failed(format!("disk `{name}` has power"))) } else { Ok(disk) }
    }

    fn select(&self, names: &[impl AsRef<str>]) -> io::Result<Vec<Disk>> {
        footprint::check_names(names.iter().map(AsRef::as_ref))?;
        names.iter().map(|name| self.disk(name.as_ref())).collect()
    }

    fn disk(&self, name: &str) -> io::Result<Disk> {
        if !self.names.iter().any(|known| known == name) {
            return Err(failed(format!("there is no disk `{name}`")));
        }
        Ok(Disk { name: name.into(), folder: self.footprint.folder().join(name) })
    }
}

fn copy_image(from: &Path, to: &Path) -> io::Result<()> {
    footprint::run(Command::new("cp").args(["--sparse=always", "--"]).arg(from).arg(to), "").map(drop)
}
