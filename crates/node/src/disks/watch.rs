//! Watches a node's disks for damage, and has the system group mark them.
//!
//! A disk that has found damage is marked `Damaged`, so that gateways record it in the shards. A disk whose start has found
//! gaps is marked `Incomplete`, for a census. A disk whose damage is beyond the bound, or whose files are gone, is marked
//! `Failing`: it takes no more writes, and is emptied. The marks are in the cluster map, so they outlive restarts.

use super::folder::{self, Files};
use crate::stopping::unless_stopped;
use plinth_client::Client;
use plinth_protocol::cluster::map::{DiskMark, DiskRecord, Feature, State};
use plinth_protocol::meta::{ClusterCommand, Outcome};
use plinth_protocol::repair::damage::MarkDisk;
use plinth_protocol::storage::{IoClass, StorageAction, StorageRequest};
use plinth_protocol::{DiskId, Failure, FailureKind, GROUP_SYSTEM, NodeId};
use plinth_storage::{DiskMetrics, DiskStatsSnapshot, StorageNode};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Pause between two looks at the disks' counters and folders.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long the system group or a disk may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
/// A disk is failing once it has found so many damaged fragments since its start.
const DAMAGED_FRAGMENTS_MAX: u64 = 100;
/// A disk that holds few fragments is failing once at least so many of them are damaged, and nine in ten.
const DAMAGED_FRAGMENTS_OF_FEW: u64 = 8;

/// Says why a disk's damage is beyond the bound, if it is.
fn beyond_bound(stats: &DiskStatsSnapshot) -> Option<String> {
    let found = stats.fragments_damaged.saturating_sub(stats.quarantined_at_start);
    let is_most = found >= DAMAGED_FRAGMENTS_OF_FEW && found >= stats.fragments - stats.fragments / 10;
    (found >= DAMAGED_FRAGMENTS_MAX || is_most).then(|| format!("it has found {found} damaged fragments"))
}

/// What is known of one disk since it was opened.
#[derive(Default)]
struct Watched {
    /// Damaged fragments, and gaps at the start, that the system group has been told of.
    damage_told: u64,
    gaps_told: u64,
    /// Whether its marks from before this start have been acted on.
    is_resumed: bool,
    /// Why it is failing, if this process has found that out.
    failure: Option<String>,
    /// Its files at the last look, and the look that is under way. A folder that hangs holds up no other disk.
    files: Option<Files>,
    looking: Option<JoinHandle<Result<Option<Files>, String>>>,
}

impl Watched {
    /// Takes the result of the last look at the folder, and begins the next one.
    async fn look_at_folder(&mut self, open: &DiskMetrics) {
        if let Some(looked) = self.looking.take_if(|looking| looking.is_finished()) {
            match looked.await {
                Ok(Ok(files)) => self.files = files,
                Ok(Err(why)) => self.failure = self.failure.take().or(Some(why)),
                // The process is ending.
                Err(_) => {}
            }
        }
        if self.looking.is_none() && self.failure.is_none() {
            let (path, before) = (open.path.clone(), self.files);
            self.looking = Some(tokio::task::spawn_blocking(move || folder::check_files(&path, before)));
        }
    }
}

/// The watch over the disks of one node.
pub struct Watch {
    /// The node's client.
    pub client: Client,
    /// Its disks.
    pub storage: StorageNode,
    /// Its id.
    pub node: NodeId,
    /// Whether the disks are folders of this machine, whose files can vanish.
    pub has_folders: bool,
}

impl Watch {
    /// Looks at the disks until the node stops.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let looking = async {
            let mut watched: BTreeMap<(DiskId, u64), Watched> = BTreeMap::new();
            loop {
                let open = self.storage.metrics();
                watched.retain(|known, _| open.iter().any(|open| (open.disk, open.boot) == *known));
                for open in &open {
                    if let Err(failure) = self.look(open, watched.entry((open.disk, open.boot)).or_default()).await {
                        tracing::debug!(disk = %open.disk, %failure, "a disk's damage is not reported yet; retrying");
                    }
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        unless_stopped(&mut stop, looking).await;
    }

    async fn look(&self, open: &DiskMetrics, watched: &mut Watched) -> Result<(), Failure> {
        if self.has_folders {
            watched.look_at_folder(open).await;
        }
        let (map, stats) = (self.client.map(), &open.stats);
        let known = map.disk(open.disk).filter(|disk| disk.state == State::Up);
        let Some(disk) = known.filter(|_| map.has(Feature::DamageRecords)) else { return Ok(()) };
        watched.failure = watched.failure.take().or_else(|| beyond_bound(stats));
        self.storage.refuse_puts(open.disk, watched.failure.is_some() || disk.is_failing());
        if !watched.is_resumed && disk.marks.contains(&DiskMark::Damaged) {
            // The last process may have ended in the middle of a verification.
            self.verify_all(disk).await?;
        }
        watched.is_resumed = true;
        if stats.gaps_at_start > watched.gaps_told {
            self.mark(disk, DiskMark::Incomplete, "").await?;
        }
        if stats.fragments_damaged > watched.damage_told || stats.gaps_at_start > watched.gaps_told {
            self.mark(disk, DiskMark::Damaged, "").await?;
            (watched.damage_told, watched.gaps_told) = (stats.fragments_damaged, stats.gaps_at_start);
        }
        if let Some(why) = watched.failure.as_ref().filter(|_| !disk.is_failing()) {
            // Files that were removed may still be open, and readable. A verification tells which are not.
            self.verify_all(disk).await?;
            self.mark(disk, DiskMark::Damaged, "").await?;
            self.mark(disk, DiskMark::Failing, why).await?;
            tracing::error!(event = "disk_failing", disk = %open.disk, reason = why, "disk takes no more writes");
            self.client.refresh_map().await?;
        }
        Ok(())
    }

    async fn verify_all(&self, disk: &DiskRecord) -> Result<(), Failure> {
        let (class, action) = (IoClass::Scrub, StorageAction::Verify(u64::MAX));
        let request = StorageRequest { disk: disk.disk, incarnation: disk.incarnation, class, action };
        self.storage.handle(request, Default::default(), Instant::now() + ANSWER_TIME_MAX).await.map(drop)
    }

    async fn mark(&self, disk: &DiskRecord, mark: DiskMark, reason: &str) -> Result<(), Failure> {
        let mark = MarkDisk { disk: disk.disk, mark, is_set: true, node: Some(self.node), reason: reason.into() };
        let command = ClusterCommand::MarkDisk(mark).into();
        match self.client.mutate(GROUP_SYSTEM, command, None, Instant::now() + ANSWER_TIME_MAX).await? {
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_failing_by_much_damage_or_by_nearly_all_of_little() {
        let is_failing = |fragments, quarantined, quarantined_at_start| {
            let sound = plinth_storage::DiskStats::default().snapshot();
            let stats = DiskStatsSnapshot {
                fragments,
                quarantined,
                fragments_damaged: quarantined,
                quarantined_at_start,
                ..sound
            };
            beyond_bound(&stats).is_some()
        };
        assert!(is_failing(1 << 30, 100, 0) && is_failing(20, 18, 0));
        assert!(!is_failing(1 << 30, 99, 0) && !is_failing(20, 17, 0) && !is_failing(5, 5, 0) && !is_failing(0, 0, 0));
        assert!(!is_failing(200, 200, 200), "an operator may take a disk back after a restart");
    }
}
