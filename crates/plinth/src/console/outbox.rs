//! `Outbox`: the console's audit events that the cluster has not taken yet, each in a file of its own.
//!
//! People can sign in while the cluster is down. An event is durable before its answer, and a crash may repeat it.

use plinth_local::files;
use plinth_protocol::audit::ConsoleEvent;
use plinth_protocol::wire::Wire;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Most events that wait; each has less than 1 KiB.
const WAITING_MAX: usize = 16_384;
const EXTENSION: &str = "event";

/// The events of one console. The methods block.
pub struct Outbox {
    folder: PathBuf,
    /// The events that the last look has found, and those that were added since.
    waiting: AtomicUsize,
    /// Keeps the events of one millisecond apart, and in sequence.
    added: AtomicUsize,
}

impl Outbox {
    /// Returns the outbox in a console's data folder.
    pub fn of(data: &Path) -> Outbox {
        Outbox { folder: data.join("outbox"), waiting: AtomicUsize::new(0), added: AtomicUsize::new(0) }
    }

    /// Adds an event durably.
    pub fn add(&self, event: &ConsoleEvent) -> io::Result<()> {
        if self.waiting.fetch_add(1, Relaxed) >= WAITING_MAX {
            return Err(io::Error::other("the cluster has taken none for too long"));
        }
        let (process, number) = (std::process::id(), self.added.fetch_add(1, Relaxed));
        files::make_folder(&self.folder)?;
        files::write_secret(
            &self.folder.join(format!("{:015}-{process}-{number:012}.{EXTENSION}", event.at_ms)),
            &event.to_wire(),
        )
    }

    /// Returns the files of the events, the oldest first.
    pub fn list(&self) -> Vec<PathBuf> {
        let mut all = files::list(&self.folder).unwrap_or_default();
        all.retain(|file| file.extension().is_some_and(|it| it == EXTENSION));
        all.sort();
        self.waiting.store(all.len(), Relaxed);
        all
    }

    /// Returns the event of a file. A damaged one becomes an event that says so.
    pub fn read(file: &Path) -> ConsoleEvent {
        let event = files::read_secret(file).ok().and_then(|bytes| ConsoleEvent::decode(&bytes).ok());
        event.unwrap_or_else(|| {
            let (at_ms, person, action) = (plinth_node::clock::wall_clock_ms(), "console".into(), "LoseEvent".into());
            ConsoleEvent { at_ms, person, action, detail: file.display().to_string(), ..ConsoleEvent::default() }
        })
    }
}
