//! Notices when other files have taken the room that a disk counts on.
//!
//! A disk makes its segments only when it needs them. Its engine would learn of a full file system from the first one that fails,
//! and until then the cluster would count on the disk for writes.

use plinth_local::files;
use plinth_protocol::DiskId;
use plinth_storage::StorageNode;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Pause between two looks at the file systems.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// A file system with so many free bytes has room for the next segments, and its folder is not read.
const AMPLE_FREE_BYTES: u64 = 512 << 20;
/// The segments that a disk keeps free for compaction and for its open ends.
const SEGMENTS_KEPT: u64 = 5;

/// The write stops of the disks whose file systems are nearly full.
#[derive(Default)]
pub(crate) struct Crowding(Mutex<BTreeMap<DiskId, u64>>);

/// Returns the live bytes that a disk can hold, if its file system is nearly full. Blocks.
fn write_stop_bytes(folder: &Path) -> io::Result<Option<u64>> {
    let space = rustix::fs::statvfs(folder)?;
    let free_bytes = space.f_bavail.saturating_mul(space.f_frsize);
    if free_bytes >= AMPLE_FREE_BYTES {
        return Ok(None);
    }
    let mut sizes = Vec::new();
    for file in files::list(folder)? {
        if file.extension().is_some_and(|extension| extension == "seg") {
            sizes.push(file.metadata()?.len());
        }
    }
    let segment_bytes = sizes.iter().copied().max().unwrap_or(0).max(1);
    let segments = (sizes.iter().sum::<u64>() + free_bytes) / segment_bytes;
    // A write stop of 0 would mean that the disk is barred.
    Ok(Some((segments.saturating_sub(SEGMENTS_KEPT) * segment_bytes).max(1)))
}

impl Crowding {
    fn stops(&self) -> MutexGuard<'_, BTreeMap<DiskId, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a disk's write stop, lowered to what its file system has room for.
    pub(crate) fn limit(&self, disk: DiskId, planned_bytes: u64) -> u64 {
        self.stops().get(&disk).map_or(planned_bytes, |bytes| planned_bytes.min(*bytes))
    }

    /// Looks at the file systems of the open disks. Never returns.
    pub(crate) async fn follow(&self, storage: &StorageNode) {
        loop {
            let stalled = storage.stalled_disks();
            for open in storage.metrics().into_iter().filter(|open| stalled.iter().all(|(disk, _)| *disk != open.disk))
            {
                let looked = tokio::task::spawn_blocking(move || write_stop_bytes(&open.path)).await;
                match looked.map_err(io::Error::other).flatten() {
                    Ok(Some(bytes)) => drop(self.stops().insert(open.disk, bytes)),
                    Ok(None) => drop(self.stops().remove(&open.disk)),
                    Err(error) => {
                        tracing::debug!(disk = %open.disk, %error, "the room of a disk's file system is not known")
                    }
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}
