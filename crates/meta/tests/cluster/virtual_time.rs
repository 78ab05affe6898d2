//! Virtual time for voters with real files and databases, so that a busy machine causes no election and no time-out.
//!
//! The test and each voter have a tokio runtime whose clock is paused. One thread advances them in turn, a millisecond at
//! a time. Disk operations and blocking work take no virtual time. Outside of [`on_virtual_time`], voters get the
//! system's clocks and threads.

use crate::executor::Inline;
use plinth_journal::{Completion, Disk, Disks, Host, JournalError, Operation, SegmentIndex, UringDisks, Waker};
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{Instant, advance, timeout_at};

const STEP: Duration = Duration::from_millis(1);
/// The clock of a new runtime starts at the real time and can't go back, so virtual time starts this far ahead.
const HEAD_START: Duration = Duration::from_secs(3600);
/// The wall clock at the start of a test, in milliseconds since 1970.
const START_MS: u64 = 1_800_000_000_000;

thread_local! {
    /// The virtual time since the start of this thread's test.
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
    static RUNTIMES: RefCell<Vec<Weak<Runtime>>> = const { RefCell::new(Vec::new()) };
}

/// Runs a test, and the processes that it starts.
pub fn on_virtual_time(test: impl Future<Output = ()>) {
    let (runtime, start) = (paused_runtime(), Instant::now() + HEAD_START);
    let mut test = pin!(test);
    for elapsed in (0..).map(|steps| STEP * steps) {
        ELAPSED.set(Some(elapsed));
        if step(&runtime, start + elapsed, &mut test) {
            break;
        }
        for process in RUNTIMES.with_borrow(|all| all.iter().filter_map(Weak::upgrade).collect::<Vec<_>>()) {
            step(&process, start + elapsed, std::future::pending());
        }
    }
    ELAPSED.set(None);
}

fn paused_runtime() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

/// Runs a runtime's tasks and `work` for one step from `now`. Returns whether `work` has ended.
fn step(runtime: &Runtime, now: Instant, work: impl Future<Output = ()>) -> bool {
    runtime.block_on(async {
        // A new runtime catches up before its first task runs.
        advance(now.saturating_duration_since(Instant::now())).await;
        timeout_at(now + STEP, work).await.is_ok()
    })
}

/// Returns the wall clock, in milliseconds since 1970.
pub fn wall_ms() -> u64 {
    match ELAPSED.get() {
        Some(elapsed) => START_MS + elapsed.as_millis() as u64,
        None => SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64,
    }
}

/// Returns the disks and the executor for a voter.
pub fn host() -> Host {
    match ELAPSED.get() {
        Some(_) => Host { disks: Arc::new(InstantDisks), executor: Arc::new(Inline) },
        None => Host::system(),
    }
}

/// The runtime of one voter. Dropping it ends the voter's tasks where they stand.
pub struct Process(Option<Arc<Runtime>>);

impl Process {
    pub fn start() -> Process {
        let runtime = Arc::new(match ELAPSED.get() {
            Some(_) => paused_runtime(),
            None => Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap(),
        });
        RUNTIMES.with_borrow_mut(|all| all.push(Arc::downgrade(&runtime)));
        Process(Some(runtime))
    }

    pub fn handle(&self) -> &Handle {
        self.0.as_ref().unwrap().handle()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A runtime that is simply dropped inside a task panics.
        Arc::into_inner(self.0.take().unwrap()).expect("a voter does not end itself").shutdown_background();
    }
}

struct InstantDisks;

impl Disks for InstantDisks {
    fn open(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError> {
        UringDisks.open(folder).map(InstantDisk::around)
    }

    fn open_read_only(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError> {
        UringDisks.open_read_only(folder).map(InstantDisk::around)
    }

    fn create(&self, folder: &Path) -> Result<Box<dyn Disk>, JournalError> {
        UringDisks.create(folder).map(InstantDisk::around)
    }
}

/// A real disk whose `reap` holds the thread, and so the virtual time, until all operations have ended.
struct InstantDisk {
    disk: Box<dyn Disk>,
    in_flight: usize,
}

impl InstantDisk {
    fn around(disk: Box<dyn Disk>) -> Box<dyn Disk> {
        Box::new(InstantDisk { disk, in_flight: 0 })
    }
}

impl Disk for InstantDisk {
    fn segments(&self) -> Vec<(SegmentIndex, u64)> {
        self.disk.segments()
    }

    fn room(&self) -> usize {
        self.disk.room()
    }

    fn submit(&mut self, operation: Operation) {
        self.in_flight += 1;
        self.disk.submit(operation);
    }

    fn reap(&mut self, _: Option<Duration>, completions: &mut Vec<Completion>) {
        let all = completions.len() + std::mem::take(&mut self.in_flight);
        while completions.len() < all {
            self.disk.reap(None, completions);
        }
    }

    fn waker(&self) -> Waker {
        self.disk.waker()
    }

    fn next_completion(&self) -> Option<std::time::Instant> {
        (self.in_flight > 0).then(|| Instant::now().into_std())
    }
}
