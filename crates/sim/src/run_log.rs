//! The trace of a simulated run, with one line for each event. Its hash tells whether two runs were identical.

use crate::follow::Follower;
use plinth_protocol::meta::{Command, JobCommand};
use plinth_protocol::{GroupId, NodeId};
use plinth_state::AppliedBatch;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The events of a run. Clones are the same trace.
#[derive(Clone, Default)]
pub struct Trace {
    state: Arc<Mutex<State>>,
    /// Milliseconds since the start of the run.
    now_ms: Arc<AtomicU64>,
    logs: Arc<Mutex<Logs>>,
    /// Stands before each event.
    subject: String,
}

#[derive(Default)]
struct State {
    hasher: DefaultHasher,
    events: u64,
    prints: bool,
}

/// The logs of all groups, and what their models do not allow.
#[derive(Default)]
struct Logs {
    follower: Follower,
    /// Whether the logs are no longer one history, so that the models can't follow them.
    has_stopped: bool,
    listener: Option<Listener>,
    /// The last entry of each group that has taken condemned stripes back.
    restorations: BTreeMap<GroupId, u64>,
    broken: Vec<String>,
}

/// Is told of every entry that a replica applies, so of each entry several times.
type Listener = Box<dyn FnMut(&AppliedBatch) + Send>;

/// Most findings in the logs that are kept: the first ones say what is wrong.
const FINDINGS_MAX: usize = 20;

impl Trace {
    /// Makes a trace that prints each event, or only counts and hashes them.
    pub fn new(prints: bool) -> Trace {
        Trace { state: Arc::new(Mutex::new(State { prints, ..State::default() })), ..Trace::default() }
    }

    /// Returns the same trace for the events of one machine.
    pub(crate) fn about(&self, node: NodeId) -> Trace {
        Trace { subject: format!("{}{node} ", self.subject), ..self.clone() }
    }

    /// Lets the time of later events be this.
    pub(crate) fn set_time(&self, now_ms: u64) {
        self.now_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Whether events are printed.
    pub(crate) fn prints(&self) -> bool {
        self.lock().prints
    }

    /// Returns an event with its time and subject.
    fn line(&self, event: fmt::Arguments) -> String {
        let now_ms = self.now_ms.load(Ordering::Relaxed);
        format!("{:>4}.{:03} {}{event}", now_ms / 1000, now_ms % 1000, self.subject)
    }

    /// Prints what explains events, but is none.
    pub fn explain(&self, text: fmt::Arguments) {
        if self.prints() {
            println!("{}", self.line(text));
        }
    }

    /// Writes down an event.
    pub fn note(&self, event: fmt::Arguments) {
        self.note_about(event, String::new);
    }

    /// Writes down an event, with what it is about where events are printed. That is no part of the hash.
    pub(crate) fn note_about(&self, event: fmt::Arguments, about: impl FnOnce() -> String) {
        let line = self.line(event);
        let mut state = self.lock();
        state.hasher.write(line.as_bytes());
        state.events += 1;
        if state.prints {
            let line = format!("{line} {}", about());
            println!("{}", line.trim_end());
        }
    }

    /// Compares a log entry that a replica has applied with the models of its protocols.
    pub(crate) fn follow(&self, applied: &AppliedBatch) {
        let mut logs = self.logs.lock().unwrap_or_else(PoisonError::into_inner);
        let at = self.now_ms.load(Ordering::Relaxed) as f64 / 1e3;
        logs.listener.iter_mut().for_each(|listener| listener(applied));
        if applied.mutations.iter().any(|it| matches!(it.command, Command::Job(JobCommand::Restore(_)))) {
            let last = logs.restorations.entry(applied.group).or_default();
            *last = applied.index.max(*last);
        }
        if logs.has_stopped {
            return;
        }
        for text in logs.follower.follow(applied) {
            self.note(format_args!("BROKEN V17: {text}"));
            if logs.broken.len() < FINDINGS_MAX {
                logs.broken.push(format!("{text} (at {at:.1} s)"));
            }
        }
    }

    /// Has a function told of every log entry that a replica applies.
    pub fn listen(&self, listener: impl FnMut(&AppliedBatch) + Send + 'static) {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner).listener = Some(Box::new(listener));
    }

    /// Returns a number that changes whenever a group takes condemned stripes back.
    pub(crate) fn restorations(&self, group: GroupId) -> u64 {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner).restorations.get(&group).copied().unwrap_or(0)
    }

    /// Ends the comparison of the logs with the models.
    pub(crate) fn stop_following(&self) {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner).has_stopped = true;
    }

    /// Returns the same trace for a further cluster, which has its own logs. Its events begin with its name.
    pub fn of_cluster(&self, name: &str) -> Trace {
        Trace { logs: Arc::default(), subject: format!("{name} "), ..self.clone() }
    }

    /// Returns what the models did not allow.
    pub(crate) fn against_models(&self) -> Vec<String> {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner).broken.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the hash of all events so far, and their number.
    pub fn hash(&self) -> (u64, u64) {
        let state = self.lock();
        (state.hasher.finish(), state.events)
    }
}
