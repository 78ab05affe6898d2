//! Lets the simulator take keys and random names from its seed. The names of a backup's files, for example, decide the order
//! in which they are read, so a run could not be repeated otherwise.
//!
//! Like injected faults, this exists only in builds with debug assertions, and no setting or flag reaches it.

#[cfg(debug_assertions)]
mod switch {
    use std::cell::RefCell;

    /// Fills a buffer with the next bytes of a seeded sequence.
    type Source = Box<dyn FnMut(&mut [u8])>;

    thread_local! {
        static SOURCE: RefCell<Option<Source>> = const { RefCell::new(None) };
    }

    /// Has this thread take its secrets from a source that is not secret.
    pub fn seed_secrets(source: impl FnMut(&mut [u8]) + 'static) {
        SOURCE.set(Some(Box::new(source)));
    }

    /// Fills a buffer from this thread's seeded source. Returns whether it has one.
    pub fn fill_seeded(bytes: &mut [u8]) -> bool {
        SOURCE.with_borrow_mut(|source| source.as_mut().map(|fill| fill(bytes)).is_some())
    }
}

#[cfg(debug_assertions)]
pub use switch::{fill_seeded, seed_secrets};

/// Does nothing: in this build, secrets always come from the system.
#[cfg(not(debug_assertions))]
pub fn seed_secrets(_: impl FnMut(&mut [u8]) + 'static) {}

/// Returns whether this thread has a seeded source: never, in this build.
#[cfg(not(debug_assertions))]
pub const fn fill_seeded(_: &mut [u8]) -> bool {
    false
}
