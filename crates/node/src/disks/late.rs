//! Takes disks into service whose drives are mounted after the node's start, as when a Tang server is late, or have hung then.

use super::{KnownDisk, Memory, Obstacle, at, blocking, class, folder, lock, plain};
use crate::certificates::peers::PeerCheck;
use crate::config::Config;
use plinth_local::files;
use plinth_storage::{DiskConfig, StorageNode};
use std::path::PathBuf;
use std::time::Duration;

/// Pause between two looks at the folders.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Opens each disk whose folder held none at the start, once the same disk is there. Formats nothing, and never returns.
pub async fn await_late(storage: &StorageNode, memory: &Memory, config: &Config, peers: &PeerCheck) {
    let mut awaited = std::mem::take(&mut *lock(&memory.unmounted));
    while !awaited.is_empty() {
        tokio::time::sleep(LOOK_EVERY).await;
        for known in std::mem::take(&mut awaited) {
            if !try_open(storage, memory, config, peers, &known).await {
                awaited.push(known);
            }
        }
    }
    std::future::pending().await
}

/// Returns whether the wait for a disk is over.
async fn try_open(
    storage: &StorageNode,
    memory: &Memory,
    config: &Config,
    peers: &PeerCheck,
    known: &KnownDisk,
) -> bool {
    if memory.hangs(&known.path) {
        return false;
    }
    let (_alone, path) = (memory.adding.lock().await, &known.path);
    let Some((id, _)) = known.identity().filter(|_| at(storage, path).is_none()) else { return true };
    let host = storage.host().clone();
    let settings = config.clone();
    let has_profile = peers.security().profile.is_some();
    let folder = path.clone();
    let found = blocking(move || {
        let is_there = folder::disk_in(&host, &folder).ok()? == Some(id) && folder::require_accepted(&folder).is_ok();
        is_there.then(|| admit(&settings, has_profile, folder))
    });
    let disk = match found.await {
        None => return false,
        Some(Ok(disk)) => disk,
        Some(Err(why)) => {
            memory.note_obstacle(path, Obstacle { why, next: Some("plinth disk list".into()) });
            return false;
        }
    };
    // Opening a copy of a disk in service would make it look newer than that.
    if storage.disks().iter().any(|open| open.disk == id) {
        return true;
    }
    match storage.add_disk(disk).await {
        Ok(_) => {
            plain::bar(storage, config, peers).await;
            lock(&memory.obstacles).remove(path);
            tracing::info!(disk = %id, "disk is mounted and in service");
        }
        Err(error) if error.is_locked() => return false,
        Err(error) => memory.note_error(path, &error.to_string()),
    }
    true
}

/// Returns how the disk in a folder is opened, or why it must wait until its drive is mounted in another way. Blocks.
fn admit(config: &Config, has_profile: bool, path: PathBuf) -> Result<DiskConfig, String> {
    if !files::is_writable(&path) {
        return Err(format!("{} is mounted, but can't be written", path.display()));
    }
    // The start has checked the configured folders that held a disk then. A plain disk that was added by command is only barred.
    if has_profile && config.storage.disks.contains(&path) {
        crate::compliance::check_drive(config, &path)?;
    }
    Ok(DiskConfig { class: class::class_of(&config.storage, &path), path, expected: None })
}
