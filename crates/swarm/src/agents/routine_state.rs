//! The state of a backup agent's routine.

use crate::plan::ROUTINE_DAY;
use plinth_backup::routine::{Records, Routine};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// How often the routine verifies, and how often a backup is a full one.
pub(super) const WEEK: Duration = ROUTINE_DAY.saturating_mul(7);

/// What an agent's routine keeps between its steps.
#[derive(Default)]
pub(super) struct State {
    /// The routine of the agent's present process.
    pub running: RefCell<Option<Rc<Routine>>>,
    pub records: RefCell<Records>,
    /// Ends that process.
    pub kill: tokio::sync::Notify,
    /// The packs that its first repository had before the last copy that has succeeded.
    pub copied_packs: RefCell<Vec<String>>,
    /// Whether a repository is short of room, and whether one has a rotten pack.
    pub is_cramped: Cell<bool>,
    pub has_rot: Cell<bool>,
    /// The times, in milliseconds, at which a verification has found its first repository damaged.
    pub found_damaged_ms: RefCell<Vec<u64>>,
    pub is_at_work: Cell<bool>,
}
