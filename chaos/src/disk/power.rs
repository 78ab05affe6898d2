//! Power cuts of simulated disks, and the proof that each cut took effect. `chaos/DESIGN.md` explains the order of the
//! steps.

use super::drive::{Counters, Loss, Survivors};
use super::server::Request;
use super::volume::{Disk, each};
use crate::footprint::{self, absent_is_fine, failed};
use crate::kernel;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// On the disk, beside the node's folder: the flushed block, then the unflushed one.
const PROOF_FILE: &str = "chaos-proof";

/// Beside the image.
const RECORD_FILE: &str = "power.json";

const BLOCK_BYTES: usize = 4096;
const KILL_TIMEOUT: Duration = Duration::from_secs(60);

/// What a power cut takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grade {
    /// The page cache. The drive keeps all that it was sent. It finds a missing `fsync` behind a buffered write.
    PageCache,
    /// The page cache and the drive's cache. It also finds a missing flush behind a direct write.
    DriveCache(Survivors),
}

/// What a power cut did to one disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// The disk's name.
    pub disk: String,
    /// Whether a block that was flushed before the cut is there. If not, the disk broke its own promise.
    pub flushed_survived: bool,
    /// Whether a block that was written and not flushed is gone, wholly or in part. If that never happens in a run,
    /// its cuts have proved nothing. It is false if the file system had failed before and took no block.
    pub unflushed_vanished: bool,
    /// Writes in the drive's cache when the processes stopped, before the unflushed block.
    pub writes_volatile: u64,
    /// What became of the drive's cache, with the unflushed block.
    pub loss: Loss,
    /// Whether `e2fsck` had to change the file system. It runs only after the disk has lied.
    pub repaired: bool,
}

/// What the next power-on must know.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// Counts power-ons. The blocks of the proof carry it.
    boot: u64,
    /// Whether ext4's own structures may be damaged.
    needs_check: bool,
    cut: Option<Cut>,
}

#[derive(Serialize, Deserialize)]
struct Cut {
    has_unflushed_block: bool,
    writes_volatile: u64,
    loss: Loss,
}

/// Aligned for direct I/O.
#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

fn block(boot: u64, index: u64) -> Block {
    let word = (boot << 8 | (index + 1)).to_le_bytes();
    Block(std::array::from_fn(|at| word[at % 8]))
}

pub(super) fn cut(disks: &[Disk], processes: &[u32], grade: Grade, seed: u64) -> io::Result<()> {
    // What can be refused is refused before anything stops.
    each(disks, |_, disk| disk.ask::<Counters>(&Request::Counters))?;
    let cuts = freeze(processes).and_then(|()| {
        // One after the other, which is quicker than starting threads: each flush that completes saves writes.
        let request = if grade == Grade::PageCache { Request::Heal } else { Request::BeginToFail };
        disks.iter().try_for_each(|disk| disk.ask::<serde_json::Value>(&request).map(drop))?;
        each(disks, |index, disk| cut_one(disk, grade, seed.wrapping_add((index as u64) << 32)))
    });
    // Also after an error: no process may stay stopped, or go on with a drive that ignored its flush.
    let killed = kill(processes);
    cuts.and(killed)?;
    each(disks, |_, disk| detach(disk)).map(drop)
}

fn cut_one(disk: &Disk, grade: Grade, seed: u64) -> io::Result<()> {
    let mut record = read_record(disk)?;
    let writes_volatile = disk.ask::<Counters>(&Request::Counters)?.writes_volatile;
    let flags = if grade == Grade::PageCache { 0 } else { libc::O_DIRECT };
    let file = OpenOptions::new().write(true).custom_flags(flags).open(disk.mount_point().join(PROOF_FILE));
    let written = file.and_then(|file| file.write_all_at(&block(record.boot, 1).0, BLOCK_BYTES as u64));
    let loss = match grade {
        Grade::PageCache => Loss::default(),
        Grade::DriveCache(survivors) => disk.ask(&Request::Cut(survivors, seed))?,
    };
    // A file system that has failed already may refuse, and writes nothing either way.
    disk.shut_down().or_else(|error| if written.is_ok() { Err(error) } else { Ok(()) })?;
    record.cut = Some(Cut { has_unflushed_block: written.is_ok(), writes_volatile, loss });
    write_record(disk, &record)
}

pub(super) fn off(disk: &Disk) -> io::Result<()> {
    if !disk.has_power()? {
        return Ok(());
    }
    // A server that was killed has no faults to end.
    let _ = disk.ask::<()>(&Request::Heal);
    detach(disk)
}

/// Unmounts. A drive that still has power keeps all that it was sent.
fn detach(disk: &Disk) -> io::Result<()> {
    disk.unmount()?;
    let counters = disk.ask::<Counters>(&Request::Counters);
    if counters.is_ok() {
        disk.ask::<Loss>(&Request::Cut(Survivors::All, 0))?;
    }
    if !counters.is_ok_and(|counters| counters.lies + counters.errors == 0) {
        distrust(disk)?;
    }
    disk.disconnect()
}

pub(super) fn on(disk: &Disk, program: &Path) -> io::Result<Option<Proof>> {
    if disk.has_power()? {
        return Err(failed("it has power already"));
    }
    let record = read_record(disk)?;
    let repaired = record.needs_check && check(disk)?;
    disk.mount(program)?;
    let proof = record.cut.map(|cut| {
        let found = fs::read(disk.mount_point().join(PROOF_FILE)).unwrap_or_default();
        let holds = |index: usize| found.chunks(BLOCK_BYTES).nth(index) == Some(&block(record.boot, index as u64).0);
        Proof {
            disk: disk.name.clone(),
            flushed_survived: holds(0),
            unflushed_vanished: cut.has_unflushed_block && !holds(1),
            writes_volatile: cut.writes_volatile,
            loss: cut.loss,
            repaired,
        }
    });
    mark(disk).map(|()| proof)
}

/// Writes the flushed block. That is done at power-on: just before the cut, its flush would save the node's writes.
pub(super) fn mark(disk: &Disk) -> io::Result<()> {
    let boot = read_record(disk)?.boot + 1;
    let mut options = OpenOptions::new();
    let file =
        options.write(true).create(true).custom_flags(libc::O_DIRECT).open(disk.mount_point().join(PROOF_FILE))?;
    file.write_all_at(&block(boot, 0).0, 0)?;
    file.write_all_at(&Block([0; BLOCK_BYTES]).0, BLOCK_BYTES as u64)?;
    rustix::fs::syncfs(&file)?;
    file.sync_all()?;
    write_record(disk, &Record { boot, needs_check: false, cut: None })
}

/// Notes that the image is no longer the one that was cut.
pub(super) fn forget(disk: &Disk) -> io::Result<()> {
    write_record(disk, &Record { boot: read_record(disk)?.boot, needs_check: false, cut: None })
}

/// Has the file system checked at the next power-on.
pub(super) fn distrust(disk: &Disk) -> io::Result<()> {
    write_record(disk, &Record { needs_check: true, ..read_record(disk)? })
}

/// Repairs the file system, as a machine does when it boots, and returns whether there was something to repair.
fn check(disk: &Disk) -> io::Result<bool> {
    let output = Command::new("e2fsck").args(["-f", "-y"]).arg(disk.image()).output()?;
    match output.status.code() {
        Some(code @ 0..=3) => Ok(code != 0),
        _ => Err(failed(format!("e2fsck: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()))),
    }
}

fn read_record(disk: &Disk) -> io::Result<Record> {
    let mut record = Record::default();
    absent_is_fine(fs::read(disk.folder.join(RECORD_FILE)).and_then(|bytes| {
        record = serde_json::from_slice(&bytes)?;
        Ok(())
    }))?;
    Ok(record)
}

fn write_record(disk: &Disk, record: &Record) -> io::Result<()> {
    let draft = disk.folder.join("power.new");
    fs::write(&draft, serde_json::to_vec(record)?)?;
    fs::rename(draft, disk.folder.join(RECORD_FILE))
}

/// Returns when no thread of the processes can run their code again.
///
/// Each thread gets a signal of its own, and stops before it next leaves the kernel. So there is no need to wait until
/// they have: on a busy machine that takes long enough for every flush under way to complete.
fn freeze(processes: &[u32]) -> io::Result<()> {
    let mut signalled = BTreeSet::new();
    loop {
        let all = processes.iter().flat_map(|process| threads(*process).into_iter().map(|thread| (*process, thread)));
        let new: Vec<(u32, u32)> = all.filter(|thread| signalled.insert(*thread)).collect();
        if new.is_empty() {
            return Ok(());
        }
        new.into_iter().try_for_each(|(process, thread)| kernel::stop_thread(process, thread))?;
    }
}

fn kill(processes: &[u32]) -> io::Result<()> {
    processes.iter().try_for_each(|process| kernel::signal(*process, libc::SIGKILL))?;
    footprint::wait_until("the processes have ended", KILL_TIMEOUT, || {
        Ok(processes.iter().all(|process| has_ended(*process)))
    })
}

fn has_ended(process: u32) -> bool {
    threads(process).into_iter().all(|thread| {
        let status = fs::read_to_string(format!("/proc/{process}/task/{thread}/stat")).unwrap_or_default();
        status.rsplit_once(") ").is_none_or(|(_, state)| state.starts_with(['Z', 'X']))
    })
}

fn threads(process: u32) -> Vec<u32> {
    let entries = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}
