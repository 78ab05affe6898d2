//! The client's cached copy of the IAM directory, and the state of its refresh.

use crossbeam_utils::sync::ShardedLock;
use plinth_iam::directory::{Directory, Follower};
use plinth_protocol::Failure;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::time::Instant;

/// A client's copy of the directory.
#[derive(Default)]
pub(crate) struct DirectoryCopy {
    /// The latest state, and a time at which the system group had no later one.
    current: ShardedLock<(Arc<Directory>, Option<Instant>)>,
    /// Whether a task keeps the copy up to date.
    pub(crate) is_followed: AtomicBool,
    /// Number of refreshes that have begun.
    pub(crate) begun: AtomicU64,
    /// Held during a refresh.
    pub(crate) refresh: tokio::sync::Mutex<Refresh>,
    /// A lock for each account that is being changed, so that changes through one client do not make each other stale,
    /// and one for each principal that waits for such a lock.
    changing: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

/// What one refresh leaves to the next.
#[derive(Default)]
pub(crate) struct Refresh {
    pub(crate) follower: Follower,
    /// The number of the last refresh that has ended.
    pub(crate) ended: u64,
    /// Why it has failed.
    pub(crate) failure: Option<Failure>,
}

impl DirectoryCopy {
    pub(crate) fn current(&self) -> (Arc<Directory>, Option<Instant>) {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn confirm(&self, directory: &Directory, at: Instant) {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        if current.0.epoch() != directory.epoch() {
            current.0 = Arc::new(directory.clone());
        }
        current.1 = Some(at);
    }

    pub(crate) fn lock_of(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(name.to_owned(), Arc::downgrade(&lock));
        lock
    }
}
