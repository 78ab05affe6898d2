//! What the pack job does when a pool does not admit a new pack. A pack frees room only once its objects are switched, so
//! the job can't simply wait: it postpones all writing, switches its packs, and comes back. If garbage collection frees
//! nothing in time, it gives the pool up, so that other pools and the next job get their turn.

use super::run::Run;
use crate::bucket_scan::time_ms;
use plinth_client::rewrites::{Permit, Wait};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::packs::{PACKS, PoolRoom};
use plinth_protocol::{Failure, GROUP_SYSTEM};

/// Time for garbage collection, beyond the two retention periods after which an old pack is destroyed.
const COLLECTION_MS: u64 = 15_000;
/// The job gives a pool up after so many times the wait for garbage collection.
const WAITS_MAX: u64 = 3;

impl<'a> Run<'a> {
    /// Returns whether the job writes nothing more to a pool.
    pub(super) fn has_given_up(&self, pool: PoolId) -> bool {
        self.cursor.rooms.iter().any(|room| room.pool == pool && room.is_given_up)
    }

    /// Asks for the permit to write a pack. Fails if the whole job has to wait, and returns the wait if only the pool has to.
    async fn ask_pool(&self, pool: PoolId, bytes: u64) -> Result<Result<Permit<'a>, Wait>, Failure> {
        match self.writing.admit(self.client.group_of(PACKS, &self.new_key()?), pool, bytes).await {
            Err(wait) if !wait.is_about_pool() => Err(wait.into()),
            answer => Ok(answer),
        }
    }

    /// Returns the permit to write a pack. Without one, the job postpones its writing, and later visits the packs again from
    /// the key `from`.
    pub(super) async fn admit_pack(
        &mut self,
        pool: PoolId,
        bytes: u64,
        from: &str,
    ) -> Result<Option<Permit<'a>>, Failure> {
        if self.cursor.postponed.is_some() {
            return Ok(None);
        }
        let permit = self.ask_pool(pool, bytes).await?.ok();
        if permit.is_none() {
            self.cursor.postponed = Some((from.into(), pool));
        }
        Ok(permit)
    }

    /// Goes back to the postponed work if the pool has room, or has been waited for long enough. All packs must have been
    /// switched.
    pub(super) async fn end_postponement(&mut self, pool: PoolId) -> Result<(), Failure> {
        let now_ms = time_ms(self.client, GROUP_SYSTEM)?;
        let waited_ms = now_ms.saturating_sub(*self.cursor.short_since_ms.get_or_insert(now_ms));
        let collected_ms = self.retention_ms.saturating_mul(2).saturating_add(COLLECTION_MS);
        let is_over = waited_ms >= collected_ms.saturating_mul(WAITS_MAX);
        // The cursor does not say how large the postponed pack is. Once the garbage is gone, any room is worth a try.
        let bytes = if waited_ms < collected_ms || is_over { self.new_plan(pool).await?.bytes_max() } else { 1 };
        match self.ask_pool(pool, bytes).await? {
            Ok(_) => {}
            Err(_) if is_over => self.give_up(pool),
            Err(_) => return Ok(()),
        }
        if let Some((from, _)) = self.cursor.postponed.take() {
            self.cursor.packs_from = from;
        }
        Ok(())
    }

    fn give_up(&mut self, pool: PoolId) {
        self.cursor.rooms.retain(|room| room.pool != pool);
        self.cursor.rooms.push(PoolRoom { pool, reserve_bytes: 0, allowed_bytes: 0, is_given_up: true });
        self.cursor.short_since_ms = None;
        let what = format!("those of the pool {}", self.client.map().pools().name(pool));
        self.count_left(&what, "it has too little room, or too few disks that accept writes");
    }
}
