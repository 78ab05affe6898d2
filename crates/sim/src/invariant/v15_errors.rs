//! Invariant V15: nothing panics, and the only errors logged are those that a fault of the run explains.

use super::evidence::Evidence;
use crate::disk::Ailment;
use crate::fault::Fault;
use crate::run_log::Trace;
use std::cell::RefCell;
use std::fmt;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::{Layer, Registry};

/// Most lines that are reported of a run.
const LINES_MAX: usize = 10;

thread_local! {
    static ERRORS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Keeps lines of the level ERROR, and has the trace print those of our own code from INFO on.
struct Errors(Trace);

/// Puts an event's fields into one line.
struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0 += &format!(" {field}={value:?}");
    }
}

impl<S: Subscriber> Layer<S> for Errors {
    fn on_event(&self, event: &Event, _: Context<S>) {
        let mut line = Line(event.metadata().target().to_string());
        event.record(&mut line);
        if event.metadata().target().starts_with("plinth") {
            self.0.explain(format_args!("log {} {}", event.metadata().level(), line.0));
        }
        // A node's log leaves out a change of voters that meets another one or a change of leader, and a heartbeat of a replica that was
        // closed meanwhile (`node/logging/filter.rs`).
        let is_left_out = line.0.starts_with("openraft::raft::api::management")
            && ["has to forward request", "already undergoing a configuration change"]
                .iter()
                .any(|it| line.0.contains(it))
            || line.0.starts_with("openraft::core::heartbeat") && line.0.contains("to RaftCore");
        if *event.metadata().level() == Level::ERROR && !is_left_out {
            ERRORS.with_borrow_mut(|errors| errors.push(line.0));
        }
    }
}

/// Runs a world on this thread and keeps the errors that its nodes log.
pub fn listening<R>(trace: &Trace, run: impl FnOnce() -> R) -> R {
    ERRORS.take();
    let level = if trace.prints() { LevelFilter::INFO } else { LevelFilter::ERROR };
    tracing::subscriber::with_default(Registry::default().with(Errors(trace.clone())).with(level), run)
}

/// Returns the errors that nodes have logged on this thread since the last call.
pub fn take_logged_errors() -> Vec<String> {
    ERRORS.take()
}

/// Whether a fault explains an error that a node logs.
pub fn explains(fault: Fault, line: &str) -> bool {
    let expected: &[&str] = match fault {
        Fault::SickDisk(_, Ailment::WriteErrors) => &["journal fenced", "disk fenced", "replica stopped", "openraft"],
        Fault::SickDisk(_, Ailment::ReadErrors) => &["can't be read back", "replica stopped", "openraft"],
        Fault::SickDisk(_, Ailment::Full) => &["replica stopped", "openraft"],
        Fault::ClockJump(..) | Fault::ClockDrift(..) => &["event=\"clock_"],
        Fault::LostDisk(_) => &["disk_given_up"],
        _ => &[],
    };
    expected.iter().any(|text| line.contains(text))
}

pub(super) fn judge(evidence: &Evidence) -> Vec<String> {
    let is_explained = |line: &String| evidence.faults().any(|fault| explains(fault, line));
    ERRORS.take().into_iter().filter(|line| !is_explained(line)).take(LINES_MAX).collect()
}
