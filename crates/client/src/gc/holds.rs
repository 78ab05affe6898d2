//! Holds for long reads. A hold keeps garbage collection from destroying an object that is deleted while it is being
//! read.
//!
//! A read does not take a hold itself. Once a second the client looks for readers that were already open at its
//! previous look. Each of them gets a task, which takes a hold after a quarter of the shard's retention period and
//! renews it. If the hold is not granted in time, the task aborts the read.

use crate::client::{Client, Inner, unexpected};
use crate::read::readers::{LongRead, Reclaimable};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Command, GarbageStat, JobCommand, Outcome, Query, ReadHold, Reply};
use plinth_protocol::{Failure, FailureKind, GroupId, HybridTime};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How often long reads are looked for, and the shortest pause between two requests for a hold.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long one request to a group may take.
const META_TIMEOUT: Duration = Duration::from_secs(5);
/// A hold is asked for after one part in so many of the time for which the read is safe.
const RENEWAL_SHARE: u32 = 4;
/// One part in so many of that time is not counted on: clocks differ, and a row is read before its reader is opened.
const DOUBT_SHARE: u32 = 8;
/// Tries in one retention period where a hold is not granted.
const TRIES_PER_RETENTION: u32 = 32;

/// Gives each long read a task, until the last clone of the client is gone.
async fn watch_readers(inner: Weak<Inner>) {
    let mut numbers = 0..0;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(client) = inner.upgrade().map(Client::own) else { return };
        if client.has_feature(Feature::SafePoint) {
            let (windows, next) = client.inner.readers.among(numbers.clone());
            numbers = numbers.end..next;
            for window in windows {
                tokio::spawn(client.clone().protect(window));
            }
        }
    }
}

impl Client {
    /// Starts to look for long reads.
    pub(crate) fn start_holds(&self) {
        tokio::spawn(watch_readers(Arc::downgrade(&self.inner)));
    }

    /// Returns a shard's safe point, and what garbage collection waits for there. It needs feature level 4.
    pub async fn garbage_stat(&self, group: GroupId) -> Result<GarbageStat, Failure> {
        match self.query(group, Query::Garbage, Instant::now() + META_TIMEOUT).await? {
            Reply::Garbage(stat) => Ok(stat),
            _ => Err(unexpected("Garbage")),
        }
    }

    /// Holds what a reader reads until it is dropped, or breaks it off.
    async fn protect(self, window: Weak<Mutex<dyn Reclaimable>>) {
        let read = window.upgrade().map(|window| window.lock().unwrap_or_else(PoisonError::into_inner).as_long_read());
        let Some(LongRead { bucket, key, version, opened, ended }) = read else { return };
        // A repack reads stripes, not a version of an object. If they go meanwhile, it has nothing left to do.
        if version == HybridTime(0) {
            return;
        }
        let group = self.group_of(bucket, &key);
        let mut sent = None;
        let holding = async {
            let retention = self.retention(group, opened).await;
            tokio::time::sleep((retention / RENEWAL_SHARE).saturating_sub(opened.elapsed())).await;
            let age_ms = (opened.elapsed() + retention / DOUBT_SHARE).as_millis() as u64;
            let since = self.group_time(group).map_or(HybridTime(0), |time| time.before(age_ms));
            let hold = ReadHold { bucket, key, version, node: self.config().node, read: self.draw(), since };
            self.renew(group, sent.insert(hold), opened, retention).await
        };
        tokio::select! {
            biased;
            _ = ended => {}
            why = holding => if let Some(window) = window.upgrade() {
                let failure = Failure::new(FailureKind::Conflict, format!("the read has no hold: {why}"));
                window.lock().unwrap_or_else(PoisonError::into_inner).break_off(failure);
            },
        }
        if let Some(hold) = sent {
            let release = Command::Job(JobCommand::ReleaseRead(hold));
            if let Err(failure) = self.mutate(group, release, None, Instant::now() + META_TIMEOUT).await {
                tracing::debug!(%group, %failure, "hold not released: it expires automatically");
            }
        }
    }

    /// Returns a shard's retention period; this client's own where the shard has not told it by the time for a hold.
    async fn retention(&self, group: GroupId, opened: Instant) -> Duration {
        let own = self.config().deferred_delete_after;
        loop {
            match self.garbage_stat(group).await.ok().and_then(|stat| stat.retention_ms) {
                Some(ms) => return Duration::from_millis(ms),
                None if opened.elapsed() >= own / RENEWAL_SHARE => return own,
                None => tokio::time::sleep(LOOK_EVERY).await,
            }
        }
    }

    /// Takes a hold and renews it for as long as that succeeds in time. Returns why it has not.
    async fn renew(&self, group: GroupId, hold: &ReadHold, opened: Instant, retention: Duration) -> String {
        let (mut safe_from, mut safe_for) = (opened, retention);
        loop {
            let (sent, command) = (Instant::now(), Command::Job(JobCommand::HoldRead(hold.clone())));
            let why = match self.mutate(group, command, None, sent + META_TIMEOUT).await {
                Ok(Outcome::Held(ms)) => {
                    (safe_from, safe_for) = (sent, Duration::from_millis(ms));
                    tokio::time::sleep((safe_for / RENEWAL_SHARE).max(LOOK_EVERY)).await;
                    continue;
                }
                Ok(Outcome::Refused(refusal)) => refusal.text,
                Ok(_) => unexpected("HoldRead").text,
                Err(failure) => failure.text,
            };
            if safe_from.elapsed() >= safe_for - safe_for / DOUBT_SHARE {
                return why;
            }
            tokio::time::sleep((retention / TRIES_PER_RETENTION).max(LOOK_EVERY)).await;
        }
    }
}
