//! `Distant`: a repository's files in memory, behind a delay. Without one, a prune or a copy would never meet a backup.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_backup::repository::{Memory, Removal, RepositoryError, Room, Stored, Target};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The delays of consecutive requests, in milliseconds.
const DELAYS_MS: [u64; 7] = [1, 12, 2, 40, 1, 5, 90];

type Answer<'a, T> = BoxFuture<'a, Result<T, RepositoryError>>;

pub(super) struct Distant {
    files: Arc<Memory>,
    requests: AtomicUsize,
}

impl Distant {
    pub(super) fn new(files: Arc<Memory>) -> Distant {
        Distant { files, requests: AtomicUsize::new(0) }
    }

    fn later<'a, T: 'a>(&self, request: Answer<'a, T>) -> Answer<'a, T> {
        let delay_ms = DELAYS_MS[self.requests.fetch_add(1, Ordering::Relaxed) % DELAYS_MS.len()];
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            request.await
        })
    }
}

impl Target for Distant {
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes, lock_ms: Option<u64>) -> Answer<'a, bool> {
        self.later(self.files.create(name, bytes, lock_ms))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Answer<'a, Vec<Stored>> {
        self.later(self.files.list(prefix))
    }

    fn read<'a>(&'a self, file: &'a Stored, range: Range<u64>) -> Answer<'a, Bytes> {
        self.files.read(file, range)
    }

    fn remove<'a>(&'a self, file: &'a Stored) -> Answer<'a, Removal> {
        self.later(self.files.remove(file))
    }

    fn lock<'a>(&'a self, file: &'a Stored, until_ms: u64) -> Answer<'a, ()> {
        self.files.lock(file, until_ms)
    }

    fn room(&self) -> Answer<'_, Option<Room>> {
        self.files.room()
    }
}
