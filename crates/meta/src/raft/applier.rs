//! The thread that applies a replica's committed entries. It is separate from the async workers, because heartbeats,
//! votes and other groups must continue however long an entry, the database or its disk takes.
//!
//! The state machine moves to the thread with a run of entries, and comes back after the last one: one thread switch
//! for all entries committed so far. Only one owner has the machine at a time, so a snapshot is never installed while
//! an entry is applied.

use crate::{Env, MetaError};
use bytes::Bytes;
use plinth_env::Worker;
use plinth_protocol::GroupId;
use plinth_protocol::meta::Outcome;
use plinth_state::{Database, LogPosition, Machine};
use std::sync::Arc;
use tokio::sync::oneshot;

/// What an entry asks for.
pub(crate) enum Work {
    /// Nothing: a new leader's first entry.
    Blank,
    /// A batch of mutations.
    Batch(Bytes),
    /// A Raft membership, in stored form.
    Membership(Vec<u8>),
}

/// An entry on its way to the thread.
pub(crate) struct Step {
    pub(crate) at: LogPosition,
    pub(crate) work: Work,
    /// Takes the outcomes, where somebody waits for them.
    pub(crate) answer: Option<Answer>,
}

/// Takes the outcomes of an entry.
pub(crate) type Answer = Box<dyn FnOnce(Vec<Outcome>) + Send>;

/// Applies one entry; the last argument tells whether the replica has been stopped meanwhile, so that nothing needs to
/// be waited for.
type Apply = dyn Fn(&mut Machine<Database>, Step, &dyn Fn() -> bool) -> Result<(), MetaError> + Send + Sync;

/// A replica's thread; it ends when this is dropped.
pub(crate) struct Applier {
    thread: Worker,
    apply: Arc<Apply>,
}

impl Applier {
    /// Starts the thread.
    pub(crate) fn start(
        group: GroupId,
        env: &Env,
        apply: impl Fn(&mut Machine<Database>, Step, &dyn Fn() -> bool) -> Result<(), MetaError> + Send + Sync + 'static,
    ) -> Result<Applier, MetaError> {
        let thread = env.host.executor.worker(&format!("apply-{}", group.0));
        let thread = thread.map_err(MetaError::io("start the thread that applies entries"))?;
        Ok(Applier { thread, apply: Arc::new(apply) })
    }

    /// Applies entries in their order; the machine comes back with what became of them.
    pub(crate) async fn apply(
        &self,
        mut machine: Machine<Database>,
        steps: Vec<Step>,
    ) -> Result<(Machine<Database>, Result<(), MetaError>), MetaError> {
        let (done, answer) = oneshot::channel();
        let apply = self.apply.clone();
        (self.thread)(Box::new(move || {
            let is_stopped = || done.is_closed();
            let taken = steps.into_iter().try_for_each(|step| apply(&mut machine, step, &is_stopped));
            // Where nobody waits any more the machine ends here.
            let _ = done.send((machine, taken));
        }));
        answer.await.map_err(|_| MetaError::Stopped("the thread that applies entries has ended".into()))
    }
}
