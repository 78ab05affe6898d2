//! Restores: what a backup had at one time is written into a living cluster by ordinary commits (decision 116).
//!
//! [`Restore::prepare`] replays the rows, decides what goes where, and checks the backup. It changes nothing.
//! [`Restore::run`] writes. Every step of it may be repeated, so the same order resumes a restore that was killed.
//!
//! | module | hides |
//! | --- | --- |
//! | `plan`, `deletion` | which time, which buckets, and what must be confirmed |
//! | `left_out` | what was deleted shortly before a time that the operator has not named |
//! | `check` | what can be known of a backup before the target is touched |
//! | `accounts`, `buckets`, `objects` | the writing, in this order; the rules of buckets that act come last |
//! | `lost` | living versions whose data can't be read |
//! | `tombstones` | deleted versions that replication must not bring back |

mod accounts;
mod buckets;
mod check;
mod deletion;
mod left_out;
mod lost;
mod objects;
mod order;
mod plan;
mod prepared;
mod run;
mod source;
mod target;
mod tombstones;

pub use crate::restore_error::RestoreError;
pub use order::{Count, Forecast, Order, Progress, Scope, When};
pub use plan::has_made;
pub use prepared::Restore;
pub(crate) use source::Source;
pub(crate) use target::ask;
