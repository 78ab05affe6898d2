//! `plinth recover scan`: recovers objects from the storage disks alone, without any metadata, and writes them into a
//! folder.
//!
//! The disks are only read. `disks` finds the stripes, `packs` the members of packs, `versions` joins them into objects,
//! and this file names the results. docs/operations/lost-metadata.md describes the procedure and its limits.

mod disks;
mod keys;
mod packs;
mod versions;

use crate::answers::RecoveryScan;
use aws_lc_rs::digest;
use clap::Subcommand;
use disks::{Disks, Found};
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_diagnostics::wording::{bytes_text, time_text};
use plinth_local::files;
use plinth_protocol::{BucketId, HybridTime};
use serde_json::json;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use versions::{Piece, Version, versions};

pub use keys::Unlocker;

/// The list of everything that was found. It is there once the scan has ended.
const MANIFEST: &str = "manifest.jsonl";
/// The folder of files that are named by a number, not by their key.
const NUMBERED: &str = "numbered";

/// Recovery commands.
#[derive(Debug, Subcommand)]
pub enum RecoverCommand {
    /// Reads the disks of stopped nodes, and writes the objects that they hold into a folder. Changes nothing on them.
    ///
    /// Objects of up to 4 KiB, names of buckets and headers of objects are not on the disks. Objects that were deleted
    /// lately come back, and so do those in packs that have not been rewritten since.
    /// Exits 9 where something is doubtful or can't be read.
    ///
    /// Example: plinth recover scan --out /rescue --kms m1/plinth.toml /mnt/s*/d*
    Scan {
        /// The folder to write to; must be empty or absent.
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
        /// The configuration of a metadata node, or a copy of it. Its KMS opens what is encrypted.
        #[arg(long, value_name = "FILE")]
        kms: Option<PathBuf>,
        /// The folders of all disks that are left.
        #[arg(required = true)]
        disks: Vec<PathBuf>,
    },
}

struct Export<'a> {
    to: &'a Path,
    disks: Disks,
    packs: packs::Packs,
    counts: RecoveryScan,
    /// Files that were begun.
    files: u64,
}

/// Scans disks and writes what they hold.
pub fn run(paths: &[PathBuf], to: &Path, mut unlocker: Option<Unlocker>) -> Result<Report, Error> {
    let failed = |error| file_error(to, error);
    let manifest = to.join(MANIFEST);
    let occupied = |why: &str| Err(Error::new(ErrorCode::Occupied, format!("{} {why}", to.display())));
    let first_new = if files::exists(to) { &manifest } else { to };
    for path in paths.iter().filter(|path| files::exists(path)) {
        if files::is_within(first_new, path).map_err(failed)? {
            return occupied("is on a disk that is scanned, where nothing is written");
        }
    }
    files::make_folder(to).map_err(failed)?;
    if !files::is_blank(&files::list(to).map_err(failed)?) {
        return occupied("is not empty");
    }
    let (mut disks, mut keys) = Disks::scan(paths, unlocker.as_mut())?;
    let packs = packs::Packs::take_from(&mut keys, &mut disks, unlocker.as_mut());
    let without_key = keys.values().flatten().filter(|found| found.lacks_key()).count() as u64;
    let counts = RecoveryScan { disk_problems: disks.problems(), without_key, ..RecoveryScan::default() };
    let mut export = Export { to, disks, packs, counts, files: 0 };
    let written = files::write_secret_by(&manifest, |out| {
        files::make_folder(&to.join(NUMBERED))?;
        keys.iter().try_for_each(|((bucket, key), found)| export.write_key(*bucket, key, found, out))?;
        files::sync_file_system(to)
    });
    written.map_err(failed)?;
    Ok(report(&export.counts, &manifest, unlocker.and_then(|unlocker| unlocker.first_failure)))
}

impl Export<'_> {
    /// Writes all versions of a key, and their lines of the manifest.
    fn write_key(&mut self, bucket: BucketId, key: &str, found: &[Found], out: &mut dyn Write) -> io::Result<()> {
        let pieces: Vec<Piece> = found.iter().map(Found::piece).collect();
        let line = |class: &str, first: &Piece, bytes: u64, made: u64| {
            json!({"class": class, "bucket": bucket.to_string(), "key": key, "part": first.part.map(|(_, part)| part),
                "offset": first.offset, "bytes": bytes, "written": time_text(HybridTime(made).millis())})
        };
        for piece in pieces.iter().filter(|piece| !piece.is_readable) {
            self.counts.unreadable += 1;
            writeln!(out, "{}", line("unreadable", piece, piece.bytes, piece.made))?;
        }
        let (mut has_object, mut seen) = (false, BTreeSet::new());
        for version in versions(&pieces) {
            let line = |class| line(class, &pieces[version.pieces[0]], version.bytes, version.made.0);
            self.files += 1;
            let mut file = format!("{NUMBERED}/{}", self.files);
            let path = self.to.join(&file);
            let Some((sha256, bytes)) = self.write_version(&path, &version, found)? else {
                self.counts.unreadable += 1;
                files::remove(&path)?;
                writeln!(out, "{}", line("unreadable"))?;
                continue;
            };
            // A retry or a change of the code has written the same bytes again.
            if !seen.insert(sha256.clone()) && has_object {
                files::remove(&path)?;
                continue;
            }
            let (class, count) = match (has_object, version.doubts.is_empty()) {
                (true, _) => ("older", &mut self.counts.older),
                (false, true) => ("objects", &mut self.counts.objects),
                (false, false) => ("doubtful", &mut self.counts.doubtful),
            };
            *count += 1;
            self.counts.bytes += bytes;
            if !has_object {
                let named = format!("{class}/{bucket}/{key}");
                // The file system may refuse a name, too: it is too long, or another key is a file on its way.
                match is_plain_path(key) && files::move_to_new(&path, &self.to.join(&named)).is_ok() {
                    true => file = named,
                    false => self.counts.renamed += 1,
                }
            }
            has_object |= version.doubts.is_empty();
            let mut line = line(class);
            line["bytes"] = json!(bytes);
            (line["file"], line["sha256"], line["doubts"]) = (json!(file), json!(sha256), json!(version.doubts));
            writeln!(out, "{line}")?;
        }
        Ok(())
    }

    /// Writes a file and returns its SHA-256 and size; none where a disk no longer gives what it gave to the scan, or where
    /// that does not open or decompress.
    fn write_version(&mut self, file: &Path, version: &Version, found: &[Found]) -> io::Result<Option<(String, u64)>> {
        let mut written = None;
        files::write_secret_by(file, |out| {
            let mut out = Hashed { out, hash: digest::Context::new(&digest::SHA256), bytes: 0, has_failed: false };
            let is_compressed = |at: &usize| found[*at].piece().is_compressed;
            for run in version.pieces.chunk_by(|one, next| is_compressed(one) == is_compressed(next)) {
                let mut copy = |to: &mut dyn Write| {
                    run.iter().try_for_each(|at| {
                        to.write_all(&self.packs.read(&mut self.disks, &found[*at]).map_err(io::Error::other)?)
                    })
                };
                let copied = if is_compressed(&run[0]) {
                    let mut frames = zstd::stream::zio::Writer::new(&mut out, zstd::stream::raw::Decoder::new()?);
                    copy(&mut frames).and_then(|()| frames.finish())
                } else {
                    copy(&mut out)
                };
                if let Err(error) = copied {
                    return if out.has_failed { Err(error) } else { Ok(()) };
                }
            }
            written = Some((plinth_sigv4::hex(out.hash.finish().as_ref()), out.bytes));
            Ok(())
        })?;
        Ok(written)
    }
}

/// A file, and what has been written to it.
struct Hashed<'a> {
    out: &'a mut dyn Write,
    hash: digest::Context,
    bytes: u64,
    has_failed: bool,
}

impl Write for Hashed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write_all(bytes).inspect_err(|_| self.has_failed = true)?;
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether a key, as a path, stays below its folder and reads back as the same key.
fn is_plain_path(key: &str) -> bool {
    !key.contains(char::is_control) && key.split('/').all(|name| !matches!(name, "" | "." | ".."))
}

fn report(counts: &RecoveryScan, manifest: &Path, kms_failure: Option<String>) -> Report {
    let lines = [
        ("objects", counts.objects, "the newest write of a key that seems complete"),
        ("doubtful", counts.doubtful, "newer or only writes that may be incomplete or mixed"),
        ("  renamed", counts.renamed, "of both kinds are in numbered/: their key can't be the file's name"),
        ("older", counts.older, "earlier writes, in numbered/"),
        ("unreadable", counts.unreadable, "stripes that are lost, or were left by failed uploads"),
        ("  without key", counts.without_key, kms_failure.as_deref().unwrap_or("of them are sealed, and don't open")),
        ("disk problems", counts.disk_problems, "plinth fsck names them"),
    ];
    let lines = lines.map(|(label, count, meaning)| format!("{label:<14}{count:>12}  {meaning}\n")).concat();
    let text = format!(
        "{lines}{} written; {} lists everything.\n\
         Not on the disks: objects of up to 4 KiB, names of buckets, headers and ETags, access keys.\n\
         Among the files may be objects that were deleted or overwritten, and uploads that were refused.\n",
        bytes_text(counts.bytes),
        manifest.display()
    );
    let exit = if counts.doubtful + counts.unreadable + counts.disk_problems == 0 { Exit::Done } else { Exit::Partial };
    Report { exit, ..Report::of(counts.clone(), text) }
}
