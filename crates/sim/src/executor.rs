//! The simulator's single-threaded executor: blocking work runs inline in its caller, and the loops of threads run as
//! tasks.

use plinth_env::{Ended, EventLoop, Executor, MakeLoop, Work, Worker};
use send_wrapper::SendWrapper;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Runs work inside the calling task. Needs a tokio runtime of one thread around its callers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Inline;

impl Executor for Inline {
    fn block(&self, work: Work) {
        work();
    }

    fn worker(&self, _name: &str) -> io::Result<Worker> {
        Ok(Box::new(|work| work()))
    }

    fn drive(&self, _name: &str, make: MakeLoop) -> io::Result<Ended> {
        let (alive, ended) = oneshot::channel();
        if let Some(looping) = make() {
            // The runtime's one thread is this one.
            tokio::spawn(SendWrapper::new(run(looping, alive)));
        }
        Ok(ended)
    }
}

/// Drives a loop on virtual time until it ends.
async fn run(mut looping: Box<dyn EventLoop>, alive: oneshot::Sender<()>) {
    let woken = Arc::new(Notify::new());
    let wake = woken.clone();
    looping.set_waker(Arc::new(move || wake.notify_one()));
    while let Some(idle) = looping.turn(Instant::now().into_std()) {
        tokio::select! {
            biased;
            () = woken.notified() => {}
            () = tokio::time::sleep(idle) => {}
        }
        looping.wait(Duration::ZERO);
    }
    drop(looping);
    drop(alive);
}
