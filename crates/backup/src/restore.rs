//! Restore: writes a backup's state at a point in time into a running cluster, by ordinary commits.
//!
//! [`Restore::prepare`] replays the rows, plans the restore and checks the backup. It only announces its start.
//! [`Restore::run`] writes. Each of its steps is idempotent, so repeating the request resumes a restore that was killed.
//!
//! | module | subject |
//! | --- | --- |
//! | `start`, `announcement` | the target when the command began: later changes win over the backup |
//! | `plan`, `deletion` | the time, the buckets, and the confirmations that the operator must give |
//! | `choice` | the backup that is used for a time |
//! | `joint` | the steps of one agent among several, each of which has a range of shards |
//! | `several`, `agreement` | one process that runs the parts of several agents, and their time |
//! | `places` | the keys that a scope needs, and those that missing ranges have |
//! | `notes` | other times that the operator may have meant, and what other agents may have |
//! | `left_out` | keys deleted shortly before a time that the operator has not named |
//! | `check` | checks of the backup before the target is changed |
//! | `accounts`, `buckets`, `objects` | the writing, in this order; bucket rules that act on objects come last |
//! | `erased` | versions that stay out or are hidden, because they were erased since |
//! | `controls` | a cluster's erasures and vetoes, and the controls that are only named |
//! | `tables` | Iceberg tables that may be left unreadable |
//! | `lost` | existing versions whose data cannot be read |
//! | `tombstones` | deleted versions that replication must not bring back |

mod accounts;
mod agreement;
mod announcement;
mod buckets;
mod check;
mod choice;
mod controls;
mod deletion;
mod erased;
mod joint;
mod left_out;
mod lost;
mod notes;
mod objects;
mod places;
mod plan;
mod prepared;
mod request;
mod several;
mod source;
mod start;
mod steps;
mod tables;
mod target_cluster;
mod tombstones;

pub use crate::restore_error::RestoreError;
pub use agreement::PartError;
pub use places::MissingKeys;
pub use prepared::Restore;
pub use request::{Company, Count, Forecast, JointOutcome, Progress, RestoreRequest, Scope, When};
pub use several::{Part, Several};
pub(crate) use source::Source;
pub(crate) use target_cluster::ask;
