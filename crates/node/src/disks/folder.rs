//! The node's checks of a disk's folder: whether it holds a disk, is mounted, was refused, or has lost files. Data is
//! read and written only through the journal.

use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_journal::{Host, JournalError};
use plinth_local::files;
use plinth_protocol::DiskId;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How names of segments end, finished and unfinished ones.
const SEGMENTS: [&str; 2] = ["seg", "tmp"];
/// Name of the file that every disk's folder has (`plinth_journal`'s folder).
const SUPERBLOCK: &str = "superblock";
/// Entries of a foreign folder that are named.
const ENTRIES_TOLD_MAX: usize = 3;

/// Refuses a folder that holds something, but no disk.
pub fn require_disk(path: &Path, entries: &[PathBuf]) -> Result<(), Error> {
    if entries.iter().any(|entry| entry.file_name().is_some_and(|name| name == SUPERBLOCK)) {
        return Ok(());
    }
    let names = entries.iter().filter_map(|entry| entry.file_name()).map(|name| name.to_string_lossy());
    let names: Vec<_> = names.take(ENTRIES_TOLD_MAX).collect();
    let text = format!(
        "{} is not empty and holds no Plinth disk (it has {}{}): name an empty folder, or move these files away. \
         Nothing was changed",
        path.display(),
        names.join(", "),
        if entries.len() > ENTRIES_TOLD_MAX { " …" } else { "" }
    );
    Err(Error::new(ErrorCode::ForeignFolder, text))
}

/// Refuses an empty folder that the node can't write to. A mount point is root's, so that it stays empty without its drive.
pub fn require_mounted(path: &Path) -> Result<(), Error> {
    if files::is_writable(path) {
        return Ok(());
    }
    let text = format!(
        "{0} is empty, and the node can't write there, so no drive seems to be mounted. Mount it, \
         or put in a new one: plinth disk prepare {0} --drive DEVICE",
        path.display()
    );
    Err(Error::new(ErrorCode::DiskGone, text))
}

/// Name of the file that says why the cluster has refused the disk in a folder.
const REFUSED: &str = "refused";

/// Refuses a disk that the cluster has refused before.
pub fn require_accepted(path: &Path) -> Result<(), Error> {
    let mark = path.join(REFUSED);
    if !files::exists(&mark) {
        return Ok(());
    }
    let why = files::read_verbatim(&mark).map_err(|error| file_error(&mark, error))?;
    Err(Error::new(ErrorCode::DiskRefused, why.trim_end()))
}

/// Writes down why the cluster has refused the disk in a folder.
pub fn mark_refused(folder: &Path, why: &str) -> io::Result<()> {
    files::write_public(&folder.join(REFUSED), format!("{why}\n").as_bytes())
}

/// Returns which disk is in a folder; none where there is no superblock. Waits for the device: for blocking threads.
pub fn disk_in(host: &Host, folder: &Path) -> Result<Option<DiskId>, JournalError> {
    if !files::exists(&folder.join(SUPERBLOCK)) {
        return Ok(None);
    }
    let mut disk = host.disks.open_read_only(folder)?;
    Ok(Some(plinth_journal::inspect(&mut disk)?.identity.disk))
}

/// The files of a disk in service, as far as their removal shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Files {
    /// The superblock's device and inode.
    superblock: (u64, u64),
    segments: usize,
    /// When the folder's entries last changed; they are counted only after a change.
    changed: (i64, i64),
}

/// Fails, with the reason, if files of a disk in service have gone since the last look. The node would go on writing to
/// them, and lose all of it at its next start. A disk never removes a segment itself. Any other error decides nothing.
pub fn check_files(folder: &Path, before: Option<Files>) -> Result<Option<Files>, String> {
    let look = || -> io::Result<Option<Files>> {
        let (entries, superblock) = (files::metadata(folder)?, files::metadata(&folder.join(SUPERBLOCK))?);
        let changed = (entries.mtime(), entries.mtime_nsec());
        let is_segment = |path: &&PathBuf| path.extension().is_some_and(|end| end == SEGMENTS[0]);
        let segments = match before.filter(|before| before.changed == changed) {
            Some(before) => before.segments,
            None => files::list(folder)?.iter().filter(is_segment).count(),
        };
        Ok((superblock.len() > 0).then_some(Files {
            superblock: (superblock.dev(), superblock.ino()),
            segments,
            changed,
        }))
    };
    match look() {
        Ok(Some(now)) if before.is_none_or(|was| was.superblock == now.superblock && was.segments <= now.segments) => {
            Ok(Some(now))
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Ok(before),
        _ => Err("its files were removed, emptied or exchanged".into()),
    }
}

/// Removes a disk's files from its folder, and nothing else. Once the first one is gone there is no disk any more.
/// Returns how many there were.
pub fn remove_disk(folder: &Path) -> io::Result<usize> {
    let entries = files::list(folder)?;
    let is_named = |path: &PathBuf, name: &str| path.file_name().is_some_and(|found| found == name);
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|end| SEGMENTS.iter().any(|known| end == *known));
    let superblock = entries.iter().filter(|path| is_named(path, SUPERBLOCK));
    let own = superblock.chain(entries.iter().filter(|path| is_segment(path) || is_named(path, REFUSED)));
    own.clone().try_for_each(|file| files::remove(file))?;
    files::sync_folder(folder)?;
    Ok(own.count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_a_disk_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let own = [SUPERBLOCK, "00000000.seg", "00000001.tmp", REFUSED];
        for name in own.into_iter().chain(["holiday.jpg"]) {
            files::write_public(&folder.path().join(name), b"x").unwrap();
        }
        assert_eq!(remove_disk(folder.path()).unwrap(), own.len());
        assert_eq!(files::list(folder.path()).unwrap(), [folder.path().join("holiday.jpg")]);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "`files` replaces a file, and never empties it in place")]
    fn removed_and_emptied_files_are_noticed_and_new_segments_are_not() {
        let damages: [fn(&Path); 4] = [
            |folder| files::remove_tree(folder).unwrap(),
            |folder| files::remove(&folder.join("00000000.seg")).unwrap(),
            |folder| std::fs::write(folder.join(SUPERBLOCK), b"").unwrap(),
            |folder| files::write_public(&folder.join(SUPERBLOCK), b"another disk").unwrap(),
        ];
        for damage in damages {
            let folder = tempfile::tempdir().unwrap();
            let mut seen = None;
            for name in [SUPERBLOCK, "00000000.seg", "00000001.seg"] {
                files::write_public(&folder.path().join(name), b"x").unwrap();
                // As if the folder had changed long before the next change.
                seen = check_files(folder.path(), seen).unwrap().map(|files| Files { changed: (0, 0), ..files });
            }
            damage(folder.path());
            assert!(check_files(folder.path(), seen).is_err());
        }
    }

    #[test]
    fn a_refused_disk_stays_refused_with_its_reason() {
        let folder = tempfile::tempdir().unwrap();
        assert!(require_accepted(folder.path()).is_ok());
        mark_refused(folder.path(), "an old image").unwrap();
        assert_eq!(require_accepted(folder.path()).unwrap_err().text, "an old image");
    }
}
