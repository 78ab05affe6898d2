//! Interfaces to the wall clock, threads and blocking calls, which code receives as arguments.
//!
//! Library code gets these from its caller, so that the simulator can run the same code on one thread and on virtual
//! time. Monotonic time and tasks come from tokio in both cases. Disks, files and databases are arguments too:
//! `plinth_journal::Disks`, `plinth_meta::Files`, `plinth_state::Databases`. [`Backoff`] computes the pauses of retries.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod backoff;
mod fault_injection;
mod processors;
mod rare_path;
mod seeded_secrets;
mod threads;

pub use backoff::Backoff;
pub use fault_injection::{InjectedFault, injected};
pub use processors::{pretend_processors, processors};
pub use rare_path::{RarePath, reached};
pub use seeded_secrets::{fill_seeded, seed_secrets};
pub use threads::Threads;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A function that returns the wall-clock time in milliseconds since 1970.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// A closure that may block.
pub type Work = Box<dyn FnOnce() + Send>;

/// Submits work to a thread that runs it in order, one item at a time. The thread ends when this is dropped.
pub type Worker = Box<dyn Fn(Work) + Send + Sync>;

/// Builds an event loop on the thread that will drive it. Returns `None` on failure.
pub type MakeLoop = Box<dyn FnOnce() -> Option<Box<dyn EventLoop>> + Send>;

/// Resolves once an event loop has ended and released its resources.
pub type Ended = oneshot::Receiver<()>;

/// Runs blocking work and event loops outside async tasks, so that they do not stall the runtime.
pub trait Executor: Send + Sync + 'static {
    /// Runs work that may block, concurrently with other such work.
    fn block(&self, work: Work);

    /// Starts a thread that runs work in order. Fails if the system cannot start a thread.
    fn worker(&self, name: &str) -> io::Result<Worker>;

    /// Starts a thread that builds an event loop and drives it until it ends. Fails if the system cannot start a
    /// thread.
    fn drive(&self, name: &str, make: MakeLoop) -> io::Result<Ended>;
}

impl dyn Executor {
    /// Runs work that may block and returns its result, or `None` if the process ends first. A panic in the work
    /// propagates to the caller.
    pub fn run<R, F>(&self, work: F) -> impl Future<Output = Option<R>> + Send + use<R, F>
    where
        R: Send + 'static,
        F: FnOnce() -> R + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        self.block(Box::new(move || {
            // A caller that has gone is not told.
            let _ = done.send(catch_unwind(AssertUnwindSafe(work)));
        }));
        async move { result.await.ok().map(|result| result.unwrap_or_else(|panic| resume_unwind(panic))) }
    }
}

/// An event loop that alternates between a turn of work and a wait for events.
pub trait EventLoop {
    /// Registers `wake`, which is called whenever the loop needs a turn before its wait is over. For executors that do
    /// not wait in [`EventLoop::wait`]. Called before the first turn or not at all.
    fn set_waker(&mut self, wake: Arc<dyn Fn() + Send + Sync>);

    /// Runs one turn. Returns how long the loop may wait afterwards, or `None` if the loop has ended.
    fn turn(&mut self, now: Instant) -> Option<Duration>;

    /// Waits up to `at_most` for an event, and collects the events for the next turn.
    fn wait(&mut self, at_most: Duration);
}

/// Drives an event loop on this thread until it ends.
pub fn drive(looping: &mut dyn EventLoop, clock: impl Fn() -> Instant) {
    // Read once a turn, after the wait: reading it costs as much as a small decision.
    let mut now = clock();
    while let Some(idle) = looping.turn(now) {
        looping.wait(idle);
        now = clock();
    }
}
