//! `plinth bench drive`: measures a drive by the kinds of I/O that a node does, past the page cache.

// The measured file is no disk, and the real clock and threads are the point.
#![allow(clippy::disallowed_methods)]

use crate::answers;
use clap::Args;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_diagnostics::wording::bytes_text;
use plinth_iam::secret::draw;
use plinth_local::{files, quantities};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The size of small reads and writes, and the alignment of all.
const BLOCK_BYTES: usize = 4096;
/// The size of large ones: a fragment.
const RUN_BYTES: usize = 4 << 20;
/// Reads at once in the deep queue: what a node gives a rotating disk.
const DEPTH: usize = 16;

/// Options of `plinth bench drive`.
#[derive(Debug, Args)]
pub struct DriveArgs {
    /// A folder on the drive.
    folder: PathBuf,
    /// The size of the file, at least 16MiB. Seeks within a small one are short, which flatters a rotating drive.
    #[arg(long, value_name = "SIZE", default_value = "4GiB", value_parser = file_size)]
    size: u64,
    /// How long each kind of read and write is measured.
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = super::span::parse)]
    time: Duration,
}

fn file_size(text: &str) -> Result<u64, String> {
    Some(quantities::size(text)?).filter(|bytes| *bytes >= 16 << 20).ok_or_else(|| "expected at least 16MiB".into())
}

/// Refuses what is no folder on a drive, what a node owns, and a file that would take over half of the free space.
fn check(folder: &Path, bytes: u64) -> Result<(), Error> {
    let refuse =
        |why: String| Err(Error::new(ErrorCode::Invalid, format!("{} {why}. Nothing was written", folder.display())));
    if !folder.is_dir() {
        return refuse("is not a folder: mount the drive, and name a folder on it".into());
    }
    let is_owned = |path: &&Path| {
        let entries = files::list(path).unwrap_or_default();
        let names = Vec::from_iter(entries.iter().filter_map(|it| Some(it.file_name()?.to_str()?.to_owned())));
        plinth_journal::is_disk(&names) || names.iter().any(|name| name == "plinth.toml")
    };
    if let Some(owned) = folder.ancestors().find(is_owned) {
        return refuse(format!("belongs to the node or the disk at {}", owned.display()));
    }
    let space = rustix::fs::statfs(folder).map_err(|error| file_error(folder, error.into()))?;
    if space.f_type == libc::TMPFS_MAGIC {
        return refuse("is in memory, and on no drive".into());
    }
    let free = space.f_bavail.saturating_mul(space.f_bsize as u64);
    if bytes > free / 2 {
        return refuse(format!("has {} free: give a --size of at most half of that", bytes_text(free)));
    }
    Ok(())
}

/// Makes the file, and removes its name at once: it goes with the process, however that ends.
fn create(folder: &Path) -> io::Result<File> {
    let path = folder.join(format!(".plinth-bench-{:016x}", u64::from_le_bytes(draw())));
    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    files::remove(&path)?;
    rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::DIRECT)?;
    Ok(file)
}

/// Calls `work` with an aligned buffer that no drive can compress.
fn with_buffer<T>(bytes: usize, work: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
    let mut memory = vec![0; bytes + BLOCK_BYTES];
    aws_lc_rs::rand::fill(&mut memory).map_err(|_| io::Error::other("no random bytes"))?;
    let start = memory.as_ptr().align_offset(BLOCK_BYTES);
    work(&mut memory[start..start + bytes])
}

/// Repeats a step for a time, and returns the steps a second.
fn pace(time: Duration, bytes: usize, mut step: impl FnMut(&mut [u8], u64) -> io::Result<()>) -> io::Result<f64> {
    with_buffer(bytes, |buffer| {
        let (start, mut count) = (Instant::now(), 0);
        while start.elapsed() < time {
            step(buffer, count)?;
            count += 1;
        }
        Ok(count as f64 / start.elapsed().as_secs_f64())
    })
}

fn measure(file: &File, bytes: u64, time: Duration) -> io::Result<answers::DriveBench> {
    let (run, block) = (RUN_BYTES as u64, BLOCK_BYTES as u64);
    let runs = bytes / run;
    let write_seconds = with_buffer(RUN_BYTES, |buffer| {
        let start = Instant::now();
        (0..runs).try_for_each(|at| file.write_all_at(buffer, at * run))?;
        file.sync_data().map(|()| start.elapsed().as_secs_f64())
    })?;
    let reads = pace(time, RUN_BYTES, |buffer, count| file.read_exact_at(buffer, count % runs * run))?;
    let anywhere = || u64::from_le_bytes(draw()) % (runs * run / block) * block;
    let seek = || pace(time, BLOCK_BYTES, |buffer, _| file.read_exact_at(buffer, anywhere()));
    let deep = std::thread::scope(|scope| {
        let readers: Vec<_> = (0..DEPTH).map(|_| scope.spawn(seek)).collect();
        readers.into_iter().map(|reader| reader.join().expect("a panic ends the process")).sum::<io::Result<f64>>()
    })?;
    let syncs = pace(time, BLOCK_BYTES, |buffer, count| {
        file.write_all_at(buffer, count * block % (runs * run)).and_then(|()| file.sync_data())
    })?;
    Ok(answers::DriveBench {
        write_bytes_per_second: ((runs * run) as f64 / write_seconds) as u64,
        read_bytes_per_second: (reads * run as f64) as u64,
        random_reads_per_second: seek()? as u64,
        queued_random_reads_per_second: deep as u64,
        syncs_per_second: syncs as u64,
    })
}

/// Carries out `plinth bench drive`.
pub fn run(args: &DriveArgs) -> Result<Report, Error> {
    let failed = |error| file_error(&args.folder, error);
    let folder = files::real_path(&args.folder).map_err(failed)?;
    check(&folder, args.size)?;
    eprintln!("Writing {}, then measuring for {} s", bytes_text(args.size), 4 * args.time.as_secs());
    let found = create(&folder).and_then(|file| measure(&file, args.size, args.time)).map_err(failed)?;
    let text = format!(
        "WRITE  {}/s in runs of 4 MiB\nREAD   {}/s in runs of 4 MiB\n\
         SEEK   {} random reads of 4 KiB a second; {} with {DEPTH} at once\nSYNC   {} durable writes of 4 KiB a second\n",
        bytes_text(found.write_bytes_per_second),
        bytes_text(found.read_bytes_per_second),
        found.random_reads_per_second,
        found.queued_random_reads_per_second,
        found.syncs_per_second,
    );
    Ok(Report::of(found, text))
}
