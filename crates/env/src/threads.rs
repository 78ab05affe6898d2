//! The executor that runs on operating-system threads and the system's monotonic clock. It starts the threads for all
//! code that takes an `Executor`.
#![allow(clippy::disallowed_methods)]

use crate::{Ended, Executor, MakeLoop, Work, Worker, drive};
use std::io;
use std::sync::mpsc::channel;
use std::thread::Builder;
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Runs work on threads of the system. Needs a tokio runtime around its callers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Threads;

impl Executor for Threads {
    fn block(&self, work: Work) {
        // Its end is told by the work itself.
        drop(tokio::task::spawn_blocking(work));
    }

    fn worker(&self, name: &str) -> io::Result<Worker> {
        let (sender, inbox) = channel::<Work>();
        let runtime = Handle::try_current().ok();
        Builder::new().name(name.to_owned()).spawn(move || {
            // What the work answers may start tasks.
            let _entered = runtime.as_ref().map(Handle::enter);
            inbox.into_iter().for_each(|work| work());
        })?;
        // A thread that has panicked takes no more work: whoever waits for its answer sees that.
        Ok(Box::new(move |work| drop(sender.send(work))))
    }

    fn drive(&self, name: &str, make: MakeLoop) -> io::Result<Ended> {
        let (alive, ended) = oneshot::channel();
        Builder::new().name(name.to_owned()).spawn(move || {
            if let Some(mut looping) = make() {
                drive(looping.as_mut(), Instant::now);
            }
            drop(alive);
        })?;
        Ok(ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[tokio::test]
    async fn work_returns_its_result_or_its_panic() {
        let threads: Arc<dyn Executor> = Arc::new(Threads);
        assert_eq!(threads.run(|| 7).await, Some(7));
        let work = threads.run(|| panic!("on purpose"));
        assert!(tokio::spawn(work).await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn a_worker_keeps_the_order() {
        let worker = Threads.worker("test").unwrap();
        let (done, results) = channel();
        for number in 0..100 {
            let done = done.clone();
            worker(Box::new(move || done.send((number, Handle::try_current().is_ok())).unwrap()));
        }
        drop((worker, done));
        assert!(results.into_iter().eq((0..100).map(|number| (number, true))));
    }
}
