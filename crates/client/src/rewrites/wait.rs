//! The reasons for which a rewrite is not admitted, as operators read them.

use super::purpose::Purpose;
use plinth_protocol::meta::{ShardStat, WAITS_FOR};
use plinth_protocol::stripe::Code;
use plinth_protocol::{Failure, FailureKind};
use std::fmt;

/// What a rewrite waits for. Its text follows the words "waits for", and says how to end the wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait {
    /// A part of the metadata has not answered the survey.
    Answer(String),
    /// A recovery is not confirmed, so nothing is freed.
    Confirmation,
    /// No census has checked a recovery, so a stripe that seems replaced may be a last copy.
    Census,
    /// Garbage collection is paused.
    Resumption,
    /// The named agent would be beyond half of a limit.
    Backup(Purpose, String),
    /// One rewrite alone needs so many bytes as the named agent's limit.
    Limit(Purpose, String, u64),
    /// The named pool has no placement group whose disks are all up.
    Disks(String, Code),
    /// The named pool is full.
    Room(String),
    /// More bytes wait to be freed than the named pool has room left.
    Garbage(Purpose, String),
    /// The last rewrites have failed for this reason.
    Retry(String),
}

impl Wait {
    /// Returns what a recovery of one of these shards still needs.
    pub fn after_recovery<'a>(shards: impl IntoIterator<Item = &'a ShardStat> + Copy) -> Option<Wait> {
        let is_unchecked = shards.into_iter().any(|shard| shard.unchecked_recovery_ms.is_some());
        let is_unconfirmed = shards.into_iter().any(|shard| shard.recovered.is_some());
        is_unconfirmed.then_some(Wait::Confirmation).or(is_unchecked.then_some(Wait::Census))
    }

    /// Returns whether the pool is the obstacle, so that work on other pools may go on.
    pub fn is_about_pool(&self) -> bool {
        matches!(self, Wait::Disks(..) | Wait::Room(_) | Wait::Garbage(..))
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        // A job that leaves transitions to the next one has ended when its result is read, so it can't be made urgent.
        let urge = |purpose: &Purpose, risk: &str| match purpose {
            Purpose::Transition => "Then: plinth job start lifecycle".into(),
            _ => format!("To go on at the risk of {risk}: plinth job resume {} --urgent", purpose.job()),
        };
        match self {
            Wait::Answer(failure) => write!(out, "an answer of the metadata: {failure}"),
            Wait::Confirmation => write!(out, "the confirmation of a recovery: plinth clock confirm"),
            Wait::Census => write!(out, "a census to check what a recovery has missed: plinth census run"),
            Wait::Resumption => write!(out, "garbage collection, which is paused: plinth gc resume"),
            Wait::Backup(purpose, agent) => write!(
                out,
                "the next backup by {agent}, which holds back the replaced stripes. {}",
                urge(purpose, "losing restore points")
            ),
            Wait::Limit(purpose, agent, bytes) => write!(
                out,
                "a higher limit of the backup agent {agent}, because of a large object. Grant it at least --hold-bytes {bytes}. {}",
                urge(purpose, "losing restore points")
            ),
            Wait::Disks(pool, code) => {
                write!(
                    out,
                    "a placement group of code {code} in the pool {pool} with all its disks up: plinth disk list"
                )
            }
            Wait::Room(pool) => write!(out, "room in the pool {pool}. Delete objects, or add disks: plinth disk add"),
            Wait::Garbage(purpose, pool) => write!(
                out,
                "room in the pool {pool}, until replaced and deleted data is freed: plinth gc status. {}",
                urge(purpose, "refusing clients' writes")
            ),
            Wait::Retry(failure) => write!(out, "its next try, because several rewrites have failed: {failure}"),
        }
    }
}

/// The failure is `Busy` if the wait ends without an operator, or if the status has a warning of its own for the cause.
impl From<Wait> for Failure {
    fn from(wait: Wait) -> Failure {
        let kind = match wait {
            Wait::Confirmation | Wait::Census | Wait::Resumption | Wait::Backup(..) | Wait::Garbage(..) => {
                FailureKind::Busy
            }
            Wait::Answer(_) | Wait::Limit(..) | Wait::Disks(..) | Wait::Room(_) | Wait::Retry(_) => {
                FailureKind::Unavailable
            }
        };
        Failure::new(kind, format!("{WAITS_FOR}{wait}"))
    }
}
