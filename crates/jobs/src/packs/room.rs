//! Bounds the room that the pack job takes from clients. A new pack frees space only once its objects are switched and their
//! old places are destroyed.
//!
//! The job leaves clients half of the room that a pool had when the job first wrote to it. Once it has written the other
//! half, it postpones all writing, switches its packs, and waits for garbage collection. If that frees nothing in time, it
//! gives the pool up, so that other pools and the next job get their turn.

use super::run::Run;
use crate::bucket_scan::time_ms;
use crate::repair::repack::{check_target, free_bytes};
use futures_util::{StreamExt, stream};
use plinth_client::Client;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, State};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::packs::PoolRoom;
use plinth_protocol::{Failure, GROUP_SYSTEM};

/// Time for garbage collection and the disks' reports, beyond the two retention periods after which an old pack is destroyed.
const REPORT_MS: u64 = 15_000;
/// The job gives a pool up after so many times the wait for garbage collection.
const WAITS_MAX: u64 = 3;
/// How many disks are asked for their used bytes at a time.
const DISKS_AT_A_TIME: usize = 64;

/// Returns the free bytes of a pool by what its disks say now. Their last reports lack what clients have written since.
async fn measure_free_bytes(client: &Client, pool: PoolId) -> u64 {
    let mut map = ClusterMap::clone(&client.map());
    let disks = map.disks.iter_mut().filter(|disk| disk.pool == pool && disk.state == State::Up);
    let questions = Vec::from_iter(disks.map(|disk| take_present_use(client, disk)));
    stream::iter(questions).buffer_unordered(DISKS_AT_A_TIME).count().await;
    free_bytes(&map, pool)
}

/// Updates a disk's used bytes. A disk that does not answer keeps those of its last report.
async fn take_present_use(client: &Client, disk: &mut DiskRecord) {
    if let Ok(stat) = client.disk_stat(disk.disk).await {
        disk.used_bytes = Some(stat.used_bytes);
    }
}

impl Run<'_> {
    /// Returns the room in a pool, once the job has measured it.
    fn room(&mut self, pool: PoolId) -> Option<&mut PoolRoom> {
        self.cursor.rooms.iter_mut().find(|room| room.pool == pool)
    }

    /// Returns whether the job writes nothing more to a pool.
    pub(super) fn has_given_up(&self, pool: PoolId) -> bool {
        self.cursor.rooms.iter().any(|room| room.pool == pool && room.is_given_up)
    }

    fn may_write(&mut self, pool: PoolId) -> bool {
        self.room(pool).is_some_and(|room| room.allowed_bytes > 0) && check_target(&self.client.map(), pool).is_ok()
    }

    /// Returns whether a pack may be written to a pool now, and notes the postponement otherwise.
    pub(super) async fn has_room(&mut self, pool: PoolId) -> bool {
        if self.cursor.postponed.is_some() {
            return false;
        }
        if self.room(pool).is_none() {
            let half = measure_free_bytes(self.client, pool).await / 2;
            self.cursor.rooms.push(PoolRoom { pool, reserve_bytes: half, allowed_bytes: half, is_given_up: false });
        }
        if !self.may_write(pool) {
            self.cursor.postponed = Some((self.cursor.packs_from.clone(), pool));
        }
        self.cursor.postponed.is_none()
    }

    /// Counts the bytes of a new pack.
    pub(super) fn take_room(&mut self, pool: PoolId, bytes: u64) {
        if let Some(room) = self.room(pool) {
            room.allowed_bytes = room.allowed_bytes.saturating_sub(bytes);
        }
    }

    /// Returns whether the wait for room in a pool is over, because there is some or because the pool is given up. All
    /// packs must have been switched.
    pub(super) fn ends_wait_for_room(&mut self, pool: PoolId) -> Result<bool, Failure> {
        let now_ms = time_ms(self.client, GROUP_SYSTEM)?;
        let waited_ms = now_ms.saturating_sub(*self.cursor.short_since_ms.get_or_insert(now_ms));
        let collected_ms = self.retention_ms.saturating_mul(2).saturating_add(REPORT_MS);
        let map = self.client.map();
        if waited_ms >= collected_ms {
            for room in &mut self.cursor.rooms {
                room.allowed_bytes = free_bytes(&map, room.pool).saturating_sub(room.reserve_bytes);
            }
        }
        if !self.may_write(pool) {
            if waited_ms < collected_ms.saturating_mul(WAITS_MAX) {
                return Ok(false);
            }
            if let Some(room) = self.room(pool) {
                room.is_given_up = true;
            }
            let what = format!("those of the pool {}", map.pools().name(pool));
            self.count_left(&what, "it has too little room, or too few disks that accept writes");
        }
        self.cursor.short_since_ms = None;
        Ok(true)
    }
}
