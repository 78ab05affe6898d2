//! The object locks of a repository's files.
//!
//! A backup is published only when all that it needs is locked, and the time that it demands moves on by a day at midnight.
//! Extending every pack's lock then would hold backups up for long, so a schedule does that a day ahead, beside its backups.

use super::error::Result;
use super::handle::{Repository, held};
use super::target::{REQUESTS_MAX, Stored, gather};
use plinth_protocol::object::lock::DAY_MS;
use std::sync::Arc;

/// Locks that are renewed at a time. The rest of the target's capacity is left to backups.
const RENEWALS_AT_ONCE: usize = 4;

impl Repository {
    /// Returns until when what is written now is to be locked.
    pub(super) fn lock_ms(&self) -> Option<u64> {
        self.0.options.lock_days.map(|days| (self.now_ms() / DAY_MS + u64::from(days) + 1) * DAY_MS)
    }

    fn unlocked<'a>(&self, files: &'a [Stored], until_ms: u64) -> Vec<&'a Stored> {
        let known = held(&self.0.locks);
        files.iter().filter(|file| known.until_ms.get(file).is_none_or(|known_ms| *known_ms < until_ms)).collect()
    }

    async fn lock_one(&self, file: &Stored, until_ms: u64) -> Result<()> {
        self.target().lock(file, until_ms).await?;
        let mut known = held(&self.0.locks);
        let known_ms = known.until_ms.entry(file.clone()).or_default();
        *known_ms = until_ms.max(*known_ms);
        Ok(())
    }

    /// Locks files at least until a time.
    pub(super) async fn lock(&self, files: &[Stored], until_ms: Option<u64>) -> Result<()> {
        let Some(until_ms) = until_ms else { return Ok(()) };
        let locks = self.unlocked(files, until_ms).into_iter().map(|file| self.lock_one(file, until_ms));
        gather(locks.collect(), REQUESTS_MAX).await.map(drop)
    }

    /// Remembers the files of a backup that is being published, and forgets the locks that no backup accepts any more.
    pub(super) fn note_needed(&self, files: Vec<Stored>) {
        if let Some(lock_ms) = self.lock_ms() {
            let mut known = held(&self.0.locks);
            known.until_ms.retain(|_, until_ms| *until_ms >= lock_ms);
            known.needed = Arc::new(files);
        }
    }

    /// Locks the files of this process's last backup for as long as tomorrow's backups demand. Returns how many needed that.
    pub async fn renew_locks(&self) -> Result<usize> {
        let Some(until_ms) = self.lock_ms().map(|lock_ms| lock_ms + DAY_MS) else { return Ok(0) };
        let needed = held(&self.0.locks).needed.clone();
        let mut renewals = Vec::new();
        for file in self.unlocked(&needed, until_ms) {
            renewals.push(async move {
                match self.lock_one(file, until_ms).await {
                    // A prune has moved its blobs, or it is lost. The next backup finds out which.
                    Err(error) if error.is_missing() => self.forget_listing(),
                    renewed => renewed?,
                }
                Ok(())
            });
        }
        Ok(gather(renewals, RENEWALS_AT_ONCE).await?.len())
    }
}
