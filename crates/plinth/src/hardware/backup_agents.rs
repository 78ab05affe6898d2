//! Estimates for `plinth size` how many backup agents a planned cluster needs, and how long they take.
//!
//! Three things bound one agent: the packs of its repository, the size of its manifest, and the time for its first backup.
//! The estimate takes the fewest agents that meet all three, and then the smallest packs that suffice for them.

use crate::answers::SizedBackup;
use plinth_backup::repository::{MANIFEST_BYTES_MAX, PACK_BYTES_DEFAULT, PACK_BYTES_MAX, PACKS_MAX};
use plinth_diagnostics::wording::{bytes_text, count_text, span_text};
use plinth_protocol::backup::archive::GRANTS_MAX;
use std::time::Duration;

/// The share of a repository's limits that one backup of the full cluster may use. The rest is for older backups and changes.
const PLANNED_SHARE: f64 = 0.5;
/// The size by which the objects in the NVMe pool are counted.
pub(super) const SMALL_OBJECT_BYTES: u64 = 64 << 10;
/// The mean bytes of a blob of rows.
const ROW_BLOB_BYTES: f64 = 131_072.0;
/// What a manifest has for each blob of rows, for each pack, and for each blob in a pack.
const MANIFEST_ROW_BLOB_BYTES: f64 = 32.0;
const MANIFEST_PACK_BYTES: f64 = 17.0;
const MANIFEST_BLOB_BYTES: f64 = 0.125;
/// Seconds for the rows of one object in a backup and in a restore, and for one blob in an incremental backup. They were
/// measured at ten million, with a development build on two cores: docs/scale.md has the method.
const BACKUP_OBJECT_SECONDS: f64 = 12e-6;
const RESTORE_OBJECT_SECONDS: f64 = 53e-6;
const INCREMENTAL_BLOB_SECONDS: f64 = 6.5e-6;
/// The listings of all packs in a day of the routine: two for backups, six for copies, and six for each of two prunes.
const DAILY_LISTINGS: u64 = 20;
/// The names in one page of an S3 listing.
const LISTED_PER_REQUEST: u64 = 1_000;
/// A lock is read, and then extended.
const REQUESTS_PER_RENEWAL: u64 = 2;

/// What a full cluster holds, and what is assumed of its agents.
pub(super) struct Load {
    pub objects: f64,
    /// The stripes of all objects, and the mean bytes of one.
    pub stripes: f64,
    pub stripe_bytes: f64,
    /// The objects in the NVMe pool, each a stripe of [`SMALL_OBJECT_BYTES`]. `objects` includes them, and `stripes` does not.
    pub small_stripes: f64,
    /// The bytes of all rows, with the objects that are stored in them.
    pub row_bytes: f64,
    /// Bytes a second that one agent moves, in either direction.
    pub bytes_per_second: u64,
    /// The time in which the first backup must finish.
    pub within: Duration,
}

impl Load {
    fn blobs(&self) -> f64 {
        self.stripes + self.small_stripes + self.row_bytes / ROW_BLOB_BYTES
    }

    /// Returns the bytes of the blobs that are so small that they fill packs without waste.
    fn small_bytes(&self) -> f64 {
        self.small_stripes * SMALL_OBJECT_BYTES as f64 + self.row_bytes
    }

    /// Returns the seconds that a single agent would need for all bytes, and for so much work on each object.
    fn seconds(&self, object_seconds: f64) -> f64 {
        let bytes = self.stripes * self.stripe_bytes + self.small_bytes();
        bytes / self.bytes_per_second.max(1) as f64 + self.objects * object_seconds
    }

    /// Returns how many packs of this size hold it all.
    fn packs(&self, pack_bytes: usize) -> f64 {
        // A stripe is never divided among packs.
        let stripes_in_pack = (pack_bytes as f64 / self.stripe_bytes).floor().max(1.0);
        self.stripes / stripes_in_pack + self.small_bytes() / pack_bytes as f64
    }

    /// Returns how many repositories with packs of this size hold it all.
    fn repositories(&self, pack_bytes: usize) -> f64 {
        let packs = self.packs(pack_bytes);
        let manifest_bytes = self.row_bytes / ROW_BLOB_BYTES * MANIFEST_ROW_BLOB_BYTES
            + packs * MANIFEST_PACK_BYTES
            + self.blobs() * MANIFEST_BLOB_BYTES;
        ((packs / PACKS_MAX as f64).max(manifest_bytes / MANIFEST_BYTES_MAX as f64) / PLANNED_SHARE).ceil()
    }

    /// Returns the agents that it needs, and their times.
    pub(super) fn estimate(&self) -> SizedBackup {
        let in_time = (self.seconds(BACKUP_OBJECT_SECONDS) / self.within.as_secs_f64()).ceil();
        let agents = in_time.max(self.repositories(PACK_BYTES_MAX)).max(1.0);
        let mut pack_bytes = PACK_BYTES_DEFAULT;
        while pack_bytes < PACK_BYTES_MAX && self.repositories(pack_bytes) > agents {
            pack_bytes *= 2;
        }
        let of_one_agent = |total: f64| (total / agents).ceil() as u64;
        let packs = of_one_agent(self.packs(pack_bytes));
        SizedBackup {
            packs,
            daily_listing_requests: DAILY_LISTINGS * packs.div_ceil(LISTED_PER_REQUEST),
            daily_lock_requests: REQUESTS_PER_RENEWAL * packs,
            agents: agents as u64,
            agents_max: GRANTS_MAX as u64,
            pack_bytes: pack_bytes as u64,
            first_backup_seconds: of_one_agent(self.seconds(BACKUP_OBJECT_SECONDS)),
            incremental_seconds: of_one_agent(self.blobs() * INCREMENTAL_BLOB_SECONDS),
            restore_seconds: of_one_agent(self.seconds(RESTORE_OBJECT_SECONDS)),
            assumed_bytes_per_second: self.bytes_per_second,
        }
    }
}

/// Returns the lines of `plinth size` about backups.
pub(super) fn text(backup: &SizedBackup) -> String {
    let agents = count_text(backup.agents, "agent");
    let packs = bytes_text(backup.pack_bytes);
    let rate = bytes_text(backup.assumed_bytes_per_second);
    let first = span_text(backup.first_backup_seconds);
    let incremental = span_text(backup.incremental_seconds);
    let restore = span_text(backup.restore_seconds);
    let mut text = format!(
        "BACKUP      {agents} when full, with volumes of {packs}; the first backup in {first}, later ones in {incremental} plus their changes\n\
         RESTORE     everything in {restore}. Both assume equal ranges of shards, and {rate}/s for each agent\n"
    );
    text += &format!(
        "REPOSITORY  {} volumes for each agent. Beside the backups, they cost about {} listing requests a day, and under object lock {} more\n",
        backup.packs, backup.daily_listing_requests, backup.daily_lock_requests
    );
    if backup.agents > backup.agents_max {
        text.push_str(&format!(
            "TOO LARGE   a cluster has at most {} agents: plan several clusters. --backup-rate and --backup-within help \
             only if the first backup takes about as long as --backup-within\n",
            backup.agents_max
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(objects: f64, object_bytes: f64, within_days: u64) -> Load {
        Load {
            objects,
            stripes: objects,
            stripe_bytes: object_bytes,
            small_stripes: 0.0,
            row_bytes: objects * 440.0,
            bytes_per_second: 500_000_000,
            within: Duration::from_secs(within_days * 24 * 3600),
        }
    }

    #[test]
    fn a_small_cluster_has_one_agent_with_the_default_packs() {
        let backup = load(1e6, 1e6, 2).estimate();
        assert_eq!((backup.agents, backup.pack_bytes), (1, PACK_BYTES_DEFAULT as u64));
        assert_eq!(load(0.0, 1e6, 2).estimate().agents, 1);
    }

    #[test]
    fn the_time_of_the_first_backup_decides_for_large_objects() {
        let backup = load(1e9, 1e7, 2).estimate();
        assert_eq!((backup.agents, backup.pack_bytes), (116, 64 << 20));
        assert!(backup.first_backup_seconds <= 2 * 24 * 3600 && backup.restore_seconds > backup.first_backup_seconds);
    }

    #[test]
    fn the_manifest_decides_for_small_objects_however_long_a_backup_may_take() {
        assert_eq!(load(1e9, 8192.0, 1_000).estimate().agents, 7);
    }

    #[test]
    fn objects_in_the_nvme_pool_need_as_many_agents_as_those_on_the_main_disks() {
        let on_disks = load(1e9, SMALL_OBJECT_BYTES as f64, 2);
        let in_pool = Load { stripes: 0.0, small_stripes: 1e9, ..on_disks }.estimate();
        let wanted = on_disks.estimate();
        assert_eq!((in_pool.agents, in_pool.restore_seconds), (wanted.agents, wanted.restore_seconds));
    }

    #[test]
    fn more_agents_than_a_cluster_can_have_are_pointed_out() {
        assert!(text(&load(1e10, 1e7, 2).estimate()).contains("TOO LARGE"));
    }
}
