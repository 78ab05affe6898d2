//! The number of processors by which a process sizes its threads and queues.

use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

static PRETENDED: AtomicUsize = AtomicUsize::new(0);

/// Returns how many processors this process may use, within its affinity mask and its control group's quota.
pub fn processors() -> usize {
    NonZero::new(PRETENDED.load(Relaxed)).or_else(|| std::thread::available_parallelism().ok()).map_or(1, NonZero::get)
}

/// Makes [`processors`] return `count`, so that a small machine can test the settings of a large one. 0 undoes that.
pub fn pretend_processors(count: usize) {
    PRETENDED.store(count, Relaxed);
}
