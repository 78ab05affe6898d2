//! The client's cache of leased key-encryption keys (KEKs). Each is kept until its key lease (`KeyLease`) ends.

use crate::keys::sealing::Kek;
use crossbeam_utils::sync::{ShardedLock, ShardedLockWriteGuard};
use plinth_protocol::Failure;
use plinth_protocol::keys::encryption::KekScope;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// Most KEKs that are remembered; beyond them the memory starts anew.
const KEKS_MAX: usize = 100_000;

/// A scope, and a version or the one for new keys.
pub(crate) type Name = (KekScope, Option<u32>);

/// An answer, and until when it counts.
#[derive(Clone)]
pub(crate) struct KeyLease {
    pub(crate) kek: Result<Arc<Kek>, Failure>,
    pub(crate) until: Instant,
    pub(crate) renew: Instant,
}

pub(crate) enum Entry {
    /// All who want it wait for one question.
    Asking(Arc<OnceCell<KeyLease>>),
    Known(KeyLease),
}

/// The borrowed KEKs.
#[derive(Default)]
pub(crate) struct Keks(ShardedLock<BTreeMap<Name, Entry>>);

impl Keks {
    pub(crate) fn lock(&self) -> ShardedLockWriteGuard<'_, BTreeMap<Name, Entry>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the answer of a key lease that is not due for renewal yet.
    pub(crate) fn fresh(&self, name: Name, now: Instant) -> Option<Result<Arc<Kek>, Failure>> {
        match self.0.read().unwrap_or_else(PoisonError::into_inner).get(&name)? {
            Entry::Known(key_lease) if now < key_lease.until.min(key_lease.renew) => Some(key_lease.kek.clone()),
            _ => None,
        }
    }

    /// Wipes what has been kept for long enough.
    pub(crate) fn forget_old(&self) {
        let now = Instant::now();
        self.lock().retain(|_, entry| match entry {
            Entry::Asking(asking) => Arc::strong_count(asking) > 1,
            Entry::Known(key_lease) => key_lease.until > now,
        });
    }

    pub(crate) fn keep(&self, (scope, version): Name, key_lease: &KeyLease) {
        let mut known = self.lock();
        if known.len() >= KEKS_MAX {
            known.clear();
        }
        if let Ok(kek) = &key_lease.kek {
            known.insert((scope, Some(kek.version)), Entry::Known(key_lease.clone()));
        }
        known.insert((scope, version), Entry::Known(key_lease.clone()));
    }
}
