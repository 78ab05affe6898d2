//! Records the stripes that a rewrite writes, so that those which no commit names can be deleted.
//!
//! What a gateway has in memory when it stops is left to the census.

use plinth_protocol::object::Body;
use plinth_protocol::stripe::{Owner, StripeRef};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The most memory that the queue takes, in bytes. Further stripes are left to the census.
const QUEUE_BYTES_MAX: usize = 16 << 20;

type Stripe = (Owner, StripeRef);

fn memory_bytes((owner, _): &Stripe) -> usize {
    size_of::<Stripe>() + owner.key.len()
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The stripes that wait to be discarded.
#[derive(Default)]
pub(crate) struct Abandoned {
    stripes: VecDeque<Stripe>,
    bytes: usize,
}

impl Abandoned {
    pub(super) fn push(&mut self, stripe: Stripe) {
        if self.bytes + memory_bytes(&stripe) <= QUEUE_BYTES_MAX {
            self.bytes += memory_bytes(&stripe);
            self.stripes.push_back(stripe);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Stripe> {
        self.stripes.pop_front().inspect(|stripe| self.bytes -= memory_bytes(stripe))
    }
}

/// The stripes that one rewrite has tried to write. They are abandoned when its permit and all its writes are gone.
pub(crate) struct Attempts {
    stripes: Mutex<Vec<Stripe>>,
    has_written: AtomicBool,
    abandoned: Arc<Mutex<Abandoned>>,
}

impl Attempts {
    pub(super) fn new(abandoned: Arc<Mutex<Abandoned>>) -> Attempts {
        Attempts { stripes: Mutex::default(), has_written: AtomicBool::new(false), abandoned }
    }

    /// Notes a stripe before its fragments are sent.
    pub(crate) fn note(&self, owner: &Owner, stripe: &StripeRef) {
        self.has_written.store(true, Ordering::Relaxed);
        lock(&self.stripes).push((owner.clone(), stripe.clone()));
    }

    /// Leaves the stripes of a body to the commit that is about to be sent, whatever becomes of it.
    pub(crate) fn hand_over(&self, body: &Body) {
        lock(&self.stripes).retain(|(_, tried)| body.stripes().iter().all(|stripe| stripe.stripe != tried.stripe));
    }

    pub(super) fn has_written(&self) -> bool {
        self.has_written.load(Ordering::Relaxed)
    }
}

impl Drop for Attempts {
    fn drop(&mut self) {
        for stripe in lock(&self.stripes).drain(..) {
            lock(&self.abandoned).push(stripe);
        }
    }
}
