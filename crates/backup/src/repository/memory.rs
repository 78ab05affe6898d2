//! In-memory storage for a backup repository's files, for tests. It has versions and object lock, counts its reads, and
//! can be damaged and disconnected.

use super::error::{Damage, RepositoryError, Result};
use super::limits::Room;
use super::target::{Removal, Stored, Target};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Clone)]
struct Version {
    id: String,
    bytes: Bytes,
    lock_ms: u64,
}

#[derive(Clone, Default)]
struct Files {
    /// The name of a file whose reads fail.
    unreadable: Option<String>,
    versions: BTreeMap<String, Vec<Version>>,
    written: u64,
    now_ms: u64,
    changes_left: Option<u64>,
    listed_max: Option<usize>,
    capacity_bytes: Option<u64>,
    reads: u64,
    read_bytes: u64,
}

impl Files {
    fn add(&mut self, name: &str, bytes: Bytes, lock_ms: u64) {
        self.written += 1;
        self.versions.entry(name.into()).or_default().push(Version { id: self.written.to_string(), bytes, lock_ms });
    }

    fn room(&self) -> Option<Room> {
        let total_bytes = self.capacity_bytes?;
        let used_bytes = self.versions.values().flatten().map(|version| version.bytes.len() as u64).sum();
        Some(Room { total_bytes, free_bytes: total_bytes.saturating_sub(used_bytes) })
    }

    fn find(&mut self, file: &Stored) -> Result<&mut Version> {
        let mut versions = self.versions.get_mut(&file.name).into_iter().flatten();
        versions
            .find(|version| Some(&version.id) == file.version.as_ref())
            .ok_or_else(|| Damage::Missing.of(&file.name))
    }
}

/// Files in memory.
#[derive(Default)]
pub struct Memory(Mutex<Files>);

impl Memory {
    fn held(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns another target with the same files.
    pub fn fork(&self) -> Memory {
        Memory(Mutex::new(self.held().clone()))
    }

    /// Returns the oldest version of each file whose name begins with a prefix.
    pub fn files(&self, prefix: &str) -> Vec<(String, Bytes)> {
        let held = self.held();
        let named = held.versions.iter().filter(|(name, _)| name.starts_with(prefix));
        named.filter_map(|(name, versions)| Some((name.clone(), versions.first()?.bytes.clone()))).collect()
    }

    /// Replaces or removes all versions of a file whatever their locks, as a failing or lying target does.
    pub fn damage(&self, name: &str, bytes: Option<Bytes>) {
        let mut held = self.held();
        held.versions.remove(name);
        if let Some(bytes) = bytes {
            held.add(name, bytes, 0);
        }
    }

    /// Has every read of a file fail.
    pub fn make_unreadable(&self, name: &str) {
        self.held().unreadable = Some(name.into());
    }

    /// Adds a version, as anybody with the target's credentials can.
    pub fn overwrite(&self, name: &str, bytes: Bytes, lock_ms: u64) {
        self.held().add(name, bytes, lock_ms);
    }

    /// Sets the time by which locks end.
    pub fn set_time(&self, now_ms: u64) {
        self.held().now_ms = now_ms;
    }

    /// Lets so many more changes take effect, and answers nothing from the last of them on. Nothing ends that.
    pub fn fail_after(&self, changes: Option<u64>) {
        self.held().changes_left = changes;
    }

    /// Refuses listings of more than so many files, as a bucket does.
    pub fn limit_listings(&self, files_max: usize) {
        self.held().listed_max = Some(files_max);
    }

    /// Refuses files that would take it past a size, as a disk does.
    pub fn limit_bytes(&self, capacity_bytes: u64) {
        self.held().capacity_bytes = Some(capacity_bytes);
    }

    /// Returns how many reads there have been, and their bytes.
    pub fn reads(&self) -> (u64, u64) {
        let held = self.held();
        (held.reads, held.read_bytes)
    }

    async fn run<T>(&self, is_change: bool, work: impl FnOnce(&mut Files) -> Result<T>) -> Result<T> {
        // Other tasks get their turn, as with a real target.
        tokio::task::yield_now().await;
        let cut_off = || Err(RepositoryError::Unavailable("it is cut off".into()));
        let mut held = self.held();
        if held.changes_left == Some(0) {
            return cut_off();
        }
        held.changes_left = held.changes_left.map(|left| left - u64::from(is_change));
        let result = work(&mut held);
        if held.changes_left == Some(0) { cut_off() } else { result }
    }
}

impl Target for Memory {
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes, lock_ms: Option<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(self.run(true, move |held| {
            if held.room().is_some_and(|room| room.free_bytes < bytes.len() as u64) {
                return Err(RepositoryError::Full(super::limits::Limit::Space));
            }
            let is_free = held.versions.get(name).is_none_or(Vec::is_empty);
            if is_free {
                held.add(name, bytes, lock_ms.unwrap_or(0));
            }
            Ok(is_free)
        }))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Stored>>> {
        Box::pin(self.run(false, move |held| {
            let mut files = Vec::new();
            for (name, versions) in held.versions.iter().filter(|(name, _)| name.starts_with(prefix)) {
                for Version { id, bytes, .. } in versions {
                    files.push(Stored { name: name.clone(), version: Some(id.clone()), bytes: bytes.len() as u64 });
                }
            }
            if held.listed_max.is_some_and(|max| files.len() > max) {
                return Err(RepositoryError::LongListing(prefix.into()));
            }
            Ok(files)
        }))
    }

    fn read<'a>(&'a self, file: &'a Stored, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(self.run(false, move |held| {
            if held.unreadable.as_ref() == Some(&file.name) {
                return Err(RepositoryError::Unavailable("the read has broken off".into()));
            }
            held.reads += 1;
            held.read_bytes += range.end - range.start;
            let bytes = held.find(file)?.bytes.get(range.start as usize..range.end as usize);
            bytes.map(Bytes::copy_from_slice).ok_or_else(|| Damage::Truncated.of(&file.name))
        }))
    }

    fn remove<'a>(&'a self, file: &'a Stored) -> BoxFuture<'a, Result<Removal>> {
        Box::pin(self.run(true, move |held| {
            let lock_ms = held.find(file).map_or(0, |version| version.lock_ms);
            if lock_ms > held.now_ms {
                return Ok(Removal::Locked(lock_ms));
            }
            if let Some(versions) = held.versions.get_mut(&file.name) {
                versions.retain(|version| Some(&version.id) != file.version.as_ref());
            }
            Ok(Removal::Gone)
        }))
    }

    fn lock<'a>(&'a self, file: &'a Stored, until_ms: u64) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.run(true, move |held| held.find(file).map(|found| found.lock_ms = found.lock_ms.max(until_ms))))
    }

    fn room(&self) -> BoxFuture<'_, Result<Option<Room>>> {
        Box::pin(async { Ok(self.held().room()) })
    }
}
