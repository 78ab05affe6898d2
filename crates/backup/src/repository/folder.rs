//! Storage for a backup repository's files in a local folder. A file is written as a draft, synced, and then
//! hard-linked to its name.

// This is the repository's seam to the file system.
#![allow(clippy::disallowed_methods)]

use super::error::{Damage, RepositoryError, Result};
use super::limits::{Limit, Room};
use super::target::{DRAFTS, KEKS, Removal, Stored, Target};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_iam::secret::draw;
use plinth_sigv4::hex;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// How often a file is written whose draft a prune has removed meanwhile.
const DRAFT_TRIES_MAX: usize = 4;

/// A folder on a file system that has hard links. It has neither versions nor object lock.
#[derive(Debug, Clone)]
pub struct Folder(PathBuf);

impl Folder {
    /// Names a folder. It is made with its first file.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Folder(path.into())
    }

    async fn run<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (root, own) = (self.0.clone(), name.to_owned());
        let done = tokio::task::spawn_blocking(move || work(&root, &own)).await;
        done.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| {
            let text = format!("{}: {error}", self.0.join(name).display());
            match error.kind() {
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => RepositoryError::Denied(text),
                ErrorKind::StorageFull => RepositoryError::Full(Limit::Space),
                _ => RepositoryError::Unavailable(text),
            }
        })
    }
}

fn no_lock() -> RepositoryError {
    RepositoryError::Invalid("a folder has no object lock".into())
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn make_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    make_folder(folder_of(folder))?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    File::open(folder_of(folder))?.sync_all()
}

/// Turns the error of a file that is not there into nothing.
fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn create(root: &Path, name: &str, bytes: &[u8]) -> io::Result<bool> {
    let (file, drafts) = (root.join(name), root.join(DRAFTS));
    make_folder(&drafts)?;
    make_folder(folder_of(&file))?;
    for _ in 0..DRAFT_TRIES_MAX {
        let draft = drafts.join(hex(&draw::<16>()));
        let mut handle = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
        let linked =
            handle.write_all(bytes).and_then(|()| handle.sync_all()).and_then(|()| fs::hard_link(&draft, &file));
        found(fs::remove_file(&draft))?;
        let is_new = match linked {
            Ok(()) => true,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        File::open(folder_of(&file))?.sync_all()?;
        return Ok(is_new);
    }
    Err(io::Error::other("its drafts keep disappearing"))
}

fn list(root: &Path, prefix: &str) -> io::Result<Vec<Stored>> {
    let (folder, start) = prefix.split_once('/').unwrap_or((prefix, ""));
    let Some(entries) = found(fs::read_dir(root.join(folder)))? else { return Ok(Vec::new()) };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let Some(name) = entry.file_name().into_string().ok().filter(|name| name.starts_with(start)) else { continue };
        if let Some(facts) = found(entry.metadata())?.filter(fs::Metadata::is_file) {
            files.push(Stored { name: format!("{folder}/{name}"), version: None, bytes: facts.len() });
        }
    }
    // A process that was killed after the link has not synced the name, and the caller may build on it. A medium that is
    // read-only may refuse the sync, and needs none.
    let _ = File::open(root.join(folder)).and_then(|folder| folder.sync_all());
    Ok(files)
}

fn read(path: &Path, range: Range<u64>) -> io::Result<Result<Bytes, Damage>> {
    let Some(handle) = found(File::open(path))? else { return Ok(Err(Damage::Missing)) };
    let mut bytes = vec![0; (range.end - range.start) as usize];
    match handle.read_exact_at(&mut bytes, range.start) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(Err(Damage::Truncated)),
        other => other.map(|()| Ok(bytes.into())),
    }
}

fn remove(root: &Path, name: &str) -> io::Result<Removal> {
    let path = root.join(name);
    if name.starts_with(KEKS)
        && let Some(mut handle) = found(OpenOptions::new().write(true).open(&path))?
    {
        io::copy(&mut io::repeat(0).take(handle.metadata()?.len()), &mut handle)?;
        handle.sync_all()?;
    }
    found(fs::remove_file(&path))?;
    File::open(folder_of(&path))?.sync_all().map(|()| Removal::Gone)
}

impl Target for Folder {
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes, lock_ms: Option<u64>) -> BoxFuture<'a, Result<bool>> {
        if lock_ms.is_some() {
            return Box::pin(async { Err(no_lock()) });
        }
        Box::pin(self.run(name, move |root, name| create(root, name, &bytes)))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Stored>>> {
        Box::pin(self.run(prefix, list))
    }

    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<Stored>>> {
        Box::pin(self.run(name, |root, name| {
            let facts = found(fs::metadata(root.join(name)))?;
            Ok(Vec::from_iter(facts.map(|facts| Stored { name: name.into(), version: None, bytes: facts.len() })))
        }))
    }

    fn read<'a>(&'a self, file: &'a Stored, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>> {
        let reading = self.run(&file.name, move |root, name| read(&root.join(name), range));
        Box::pin(async move { reading.await?.map_err(|damage| damage.of(&file.name)) })
    }

    fn remove<'a>(&'a self, file: &'a Stored) -> BoxFuture<'a, Result<Removal>> {
        Box::pin(self.run(&file.name, remove))
    }

    fn lock<'a>(&'a self, _: &'a Stored, _: u64) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Err(no_lock()) })
    }

    fn room(&self) -> BoxFuture<'_, Result<Option<Room>>> {
        Box::pin(self.run("", |root, _| {
            let stat = rustix::fs::statvfs(root)?;
            let room = Room { total_bytes: stat.f_blocks * stat.f_frsize, free_bytes: stat.f_bavail * stat.f_frsize };
            // Some file systems in user space report no size.
            Ok((room.total_bytes > 0).then_some(room))
        }))
    }
}
