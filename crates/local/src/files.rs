//! Reads and writes a node's own small files, such as its configuration, secrets and markers. The lint rules forbid
//! direct access to the file system elsewhere, with a few marked exceptions.
#![allow(clippy::disallowed_methods)]

use crate::typed_text;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Returns a path without symbolic links.
pub fn real_path(path: &Path) -> io::Result<PathBuf> {
    fs::canonicalize(path)
}

/// Reads a text file that a person may have written or copied, as [`typed_text::lines`] does.
pub fn read_text(file: &Path) -> io::Result<String> {
    typed_text::lines(&fs::read(file)?).map(|mut text| std::mem::take(&mut *text))
}

/// Reads a text file of the system, or one that only Plinth writes, byte for byte.
pub fn read_verbatim(file: &Path) -> io::Result<String> {
    fs::read_to_string(file)
}

/// Fails unless a file or a folder is its owner's alone.
pub fn check_closed(path: &Path) -> io::Result<()> {
    let found = fs::metadata(path)?;
    let (mode, wanted) = (found.permissions().mode(), if found.is_dir() { 700 } else { 600 });
    if mode & 0o077 != 0 {
        let text = format!("readable by others (mode {:o}): chmod {wanted} it", mode & 0o777);
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok(())
}

/// Reads a file that must be readable by its owner alone.
pub fn read_secret(file: &Path) -> io::Result<Vec<u8>> {
    check_closed(file)?;
    fs::read(file)
}

/// As [`read_text`], for a file that must be readable by its owner alone.
pub fn read_secret_text(file: &Path) -> io::Result<Zeroizing<String>> {
    typed_text::lines(&Zeroizing::new(read_secret(file)?))
}

/// Characters of the secrets that Plinth, AWS and MinIO draw for access keys.
const DRAWN_SECRET_CHARACTERS: usize = 40;

/// As [`read_secret`], for a password: one line, with the spaces around it.
pub fn read_secret_line(file: &Path) -> io::Result<Zeroizing<String>> {
    let line = typed_text::password(&Zeroizing::new(read_secret(file)?))?;
    if line.trim().len() < line.len() {
        tracing::warn!(file = %file.display(), "a secret begins or ends with a blank, which counts as part of it");
    }
    Ok(line)
}

/// As [`read_secret_line`], for the secret of an S3 access key. Blanks around one that a store has drawn are no part of it.
pub fn read_access_secret(file: &Path) -> io::Result<Zeroizing<String>> {
    let text = read_secret_text(file)?;
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/".contains(&byte);
    match text.trim() {
        drawn if drawn.len() == DRAWN_SECRET_CHARACTERS && drawn.bytes().all(is_base64) => Ok(drawn.to_owned().into()),
        _ => read_secret_line(file),
    }
}

/// Returns the major and minor number of a block device, or of the one that a file is on.
pub fn device_of(path: &Path) -> io::Result<(u32, u32)> {
    let found = fs::metadata(path)?;
    let device = if found.file_type().is_block_device() { found.rdev() } else { found.dev() };
    Ok((rustix::fs::major(device), rustix::fs::minor(device)))
}

/// Opens a file to read it piece by piece.
pub fn reader(file: &Path) -> io::Result<io::BufReader<fs::File>> {
    fs::File::open(file).map(io::BufReader::new)
}

/// Waits until no other process has the lock of a folder, and holds it until the result is dropped.
pub fn lock_folder(folder: &Path) -> io::Result<fs::File> {
    fs::File::open(folder).and_then(|folder| folder.lock().map(|()| folder))
}

/// Lists a folder's entries in name order.
pub fn list(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut entries =
        fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<Vec<_>, _>>()?;
    entries.sort();
    Ok(entries)
}

/// Name of the folder that `mkfs.ext4` leaves in every new file system.
const LOST_AND_FOUND: &str = "lost+found";

/// Whether a folder with these entries holds nothing: a new file system counts as empty.
pub fn is_blank(entries: &[PathBuf]) -> bool {
    entries.iter().all(|entry| entry.file_name().is_some_and(|name| name == LOST_AND_FOUND))
}

/// Returns what the file system knows of a file or folder.
pub fn metadata(path: &Path) -> io::Result<fs::Metadata> {
    fs::metadata(path)
}

/// Whether a path exists.
pub fn exists(path: &Path) -> bool {
    path.exists()
}

/// Makes a durable write to a folder's file system that changes nothing.
pub fn touch_folder(folder: &Path) -> io::Result<()> {
    let folder = std::fs::File::open(folder)?;
    folder.set_modified(folder.metadata()?.modified()?)?;
    folder.sync_all()
}

/// Whether this process may make files in a folder.
pub fn is_writable(folder: &Path) -> bool {
    rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok()
}

/// Makes a folder and its parents, readable by the owner alone.
pub fn make_folder(folder: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Makes a folder of the user's own where others may write too, as below `/tmp`: a folder that is already there
/// must be the user's, and closed to all others. Whoever made it before us could otherwise exchange what is in it.
pub fn make_own_folder(folder: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        other => return other,
    }
    let found = fs::symlink_metadata(folder)?;
    let own = fs::metadata("/proc/self")?.uid();
    if !found.is_dir() || found.uid() != own || found.permissions().mode() & 0o077 != 0 {
        let text = "exists and is not a folder of yours that is closed to others; remove it";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok(())
}

/// Writes a file that anyone may read, durably, replacing what was there.
pub fn write_public(file: &Path, content: &[u8]) -> io::Result<()> {
    write(file, content, 0o644)
}

/// Writes a file that only its owner may read, durably, replacing what was there.
pub fn write_secret(file: &Path, content: &[u8]) -> io::Result<()> {
    write(file, content, 0o600)
}

/// Replaces the content of a file durably, and keeps its mode.
pub fn rewrite(file: &Path, content: &[u8]) -> io::Result<()> {
    let permissions = fs::metadata(file)?.permissions();
    replace(file, 0o600, |handle| handle.write_all(content).and_then(|()| handle.set_permissions(permissions)))
}

/// As [`write_secret`], but leaves a file that is there. Of several processes that write at once, one wins.
pub fn write_secret_once(file: &Path, content: &[u8]) -> io::Result<()> {
    let draft = file.with_extension(format!("{:016x}.draft", u64::from_le_bytes(plinth_iam::secret::draw())));
    let mut handle = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
    let linked = handle.write_all(content).and_then(|()| handle.sync_all()).and_then(|()| fs::hard_link(&draft, file));
    fs::remove_file(&draft)?;
    match linked {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => sync_folder(folder_of(file)),
    }
}

/// Overwrites a file, which other links to it see too, and removes it durably. Succeeds if there is none.
pub fn erase(file: &Path) -> io::Result<()> {
    match fs::OpenOptions::new().write(true).open(file) {
        Ok(mut handle) => {
            io::copy(&mut io::Read::take(io::repeat(0), handle.metadata()?.len()), &mut handle)?;
            handle.sync_all()?;
            fs::remove_file(file)?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    sync_folder(folder_of(file))
}

/// Writes a file that anyone may read piece by piece, durably, replacing what was there once it is whole.
pub fn write_public_by(file: &Path, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    write_by(file, 0o644, write)
}

/// As [`write_public_by`], for a file that only its owner may read.
pub fn write_secret_by(file: &Path, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    write_by(file, 0o600, write)
}

fn write_by(file: &Path, mode: u32, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    replace(file, mode, |handle| {
        let mut out = io::BufWriter::new(handle);
        write(&mut out)?;
        out.flush()
    })
}

/// Whether a file is, or would be, in a folder or below it.
pub fn is_within(file: &Path, folder: &Path) -> io::Result<bool> {
    Ok(folder_of(file).canonicalize()?.starts_with(folder.canonicalize()?))
}

/// Removes a folder and everything below it.
pub fn remove_tree(folder: &Path) -> io::Result<()> {
    fs::remove_dir_all(folder)
}

/// Moves a file to a name that is free, and makes the folders on the way.
pub fn move_to_new(file: &Path, to: &Path) -> io::Result<()> {
    make_folder(folder_of(to))?;
    if to.try_exists()? { Err(io::ErrorKind::AlreadyExists.into()) } else { fs::rename(file, to) }
}

/// Makes everything on the file system of a folder survive a power cut.
pub fn sync_file_system(folder: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(fs::File::open(folder)?)?)
}

/// Removes a file.
pub fn remove(file: &Path) -> io::Result<()> {
    fs::remove_file(file)
}

/// Makes what was added to a folder or removed from it survive a power cut.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    fs::File::open(folder)?.sync_all()
}

/// Share of a file system that a disk takes where no size is set, in percent: the rest is the file system's own.
pub const SPACE_PERCENT: u64 = 95;

/// Returns the bytes that a disk may take on the file system of a folder.
pub fn space_bytes(folder: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(folder)?;
    Ok(stat.f_bavail * stat.f_frsize / 100 * SPACE_PERCENT)
}

fn write(file: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    replace(file, mode, |handle| handle.write_all(content))
}

/// Writes beside the target, syncs, renames over it and syncs the folder: a crash leaves the old or the new file.
fn replace(file: &Path, mode: u32, write: impl FnOnce(&mut fs::File) -> io::Result<()>) -> io::Result<()> {
    let folder = folder_of(file);
    let draft = file.with_extension("draft");
    // A draft of an earlier crash may have other rights, and below /tmp it may be another user's link.
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut handle = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&draft)?;
    write(&mut handle)?;
    handle.sync_all()?;
    fs::rename(&draft, file)?;
    fs::File::open(folder)?.sync_all()
}

/// Returns the folder that a file is in: the current one where the path is a name alone.
fn folder_of(file: &Path) -> &Path {
    file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_file_named_without_its_folder_is_in_the_current_one() {
        for (file, folder) in [("demo.env", "."), ("./demo.env", "."), ("a/demo.env", "a"), ("/demo.env", "/")] {
            assert_eq!(folder_of(Path::new(file)), Path::new(folder), "{file}");
            assert!(fs::File::open(folder_of(Path::new(file))).is_ok() || folder == "a", "{file}");
        }
    }

    #[test]
    fn blanks_are_dropped_only_where_they_cannot_be_part_of_a_secret() {
        let root = tempfile::tempdir().unwrap();
        let (file, drawn) = (root.path().join("secret"), "aB3+/".repeat(8));
        write_secret(&file, format!("{drawn} \r\n").as_bytes()).unwrap();
        assert_eq!(*read_access_secret(&file).unwrap(), drawn);
        assert_eq!(*read_secret_line(&file).unwrap(), format!("{drawn} "));
        write_secret(&file, b"chosen by a person \n").unwrap();
        assert_eq!(*read_access_secret(&file).unwrap(), "chosen by a person ");
    }

    #[test]
    fn a_folder_that_others_can_reach_is_not_taken_for_our_own() {
        let root = tempfile::tempdir().unwrap();
        let own = root.path().join("own");
        make_own_folder(&own).unwrap();
        make_own_folder(&own).unwrap();
        let open = root.path().join("open");
        fs::DirBuilder::new().mode(0o777).create(&open).unwrap();
        fs::set_permissions(&open, fs::Permissions::from_mode(0o777)).unwrap();
        assert_eq!(make_own_folder(&open).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        let link = root.path().join("link");
        symlink(&own, &link).unwrap();
        assert_eq!(make_own_folder(&link).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
    }

    #[test]
    fn a_secret_is_never_written_through_what_stands_in_its_way() {
        let root = tempfile::tempdir().unwrap();
        let (file, victim) = (root.path().join("node.key"), root.path().join("victim"));
        write_public(&victim, b"untouched").unwrap();
        symlink(&victim, file.with_extension("draft")).unwrap();
        write_secret(&file, b"secret").unwrap();
        assert_eq!(fs::read(&victim).unwrap(), b"untouched");
        assert_eq!(read_secret(&file).unwrap(), b"secret");
        // A draft that anyone may read, left behind by a crash.
        write_public(&file.with_extension("draft"), b"old").unwrap();
        write_secret(&file, b"again").unwrap();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
