//! Finds the drives that hang while their node starts, so that the start does not wait for them.

use plinth_local::files;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How long a drive may take for its first write. One that is merely slower is opened as soon as it has answered.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// Pause between two looks at the writes.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// A write to the file system of a disk's folder.
pub(super) struct Probe {
    pub(super) folder: PathBuf,
    has_ended: Arc<AtomicBool>,
}

impl Probe {
    /// The write has a thread of its own, because the end of the process would wait for one of the runtime's.
    fn start(folder: PathBuf) -> Probe {
        let has_ended = Arc::new(AtomicBool::new(false));
        let path = folder.clone();
        let ended = has_ended.clone();
        let writing = std::thread::Builder::new().name("probe".into()).spawn(move || {
            // A failure is an answer too, and opening the disk reports it.
            let _ = files::touch_folder(&path);
            ended.store(true, Ordering::Release);
        });
        has_ended.fetch_or(writing.is_err(), Ordering::AcqRel);
        Probe { folder, has_ended }
    }

    pub(super) fn hangs(&self) -> bool {
        !self.has_ended.load(Ordering::Acquire)
    }
}

/// Writes to all folders at once, and returns the writes that have not ended in time.
pub(super) async fn find(folders: Vec<PathBuf>) -> Vec<Probe> {
    let mut probes = Vec::from_iter(folders.into_iter().map(Probe::start));
    let deadline = Instant::now() + ANSWER_TIME_MAX;
    while probes.iter().any(Probe::hangs) && Instant::now() < deadline {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    probes.retain(Probe::hangs);
    probes
}
