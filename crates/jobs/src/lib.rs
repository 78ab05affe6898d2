//! Background work: what keeps the cluster's data whole and its disks free of garbage.
//!
//! A job decides what to do next and when. It changes stripes and rows only through the cluster's client. `plinth-node`
//! starts the jobs together with the gateway.
//!
//! [`Maintenance`] is the standing work. Every gateway does all of it, so several may do the same at once, and each step must
//! be idempotent. A [`Runner`] does one-off jobs, each of which one gateway has at a time; a new kind of them is a
//! [`Worker`]. Operators steer both through the jobs of the system group (`plinth_protocol::meta::JobRow`).
//!
//! [`census::run`] counts the fragments on all disks and compares them with the rows of the metadata. It is the proof that a
//! cluster has healed, and the only place that notices a fragment which went without anybody's knowledge. Gateways
//! order one each week by themselves (`schedule.rs`), and each day a [`LifecycleWorker`]'s and an [`InventoryWorker`]'s job
//! if some bucket has a use for it.
//!
//! What metadata nodes do periodically for themselves, such as detecting failed nodes, is in
//! `crates/meta/src/node/maintenance.rs`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod census;
mod configured;
mod damage;
mod emptied;
mod encrypt;
pub mod events;
mod garbage;
mod inventory;
mod lifecycle;
mod maintenance;
mod orders;
mod repack;
mod repair;
pub mod replication;
mod runner;
mod schedule;
mod snapshots;
mod tour;

pub use encrypt::EncryptWorker;
pub use inventory::{INVENTORY_FILE_ROWS, InventoryWorker};
pub use lifecycle::LifecycleWorker;
pub use maintenance::Maintenance;
pub use repack::{REPACK_RATE_BYTES, RepackWorker, check_target as check_repack_target};
pub use runner::{Daily, Next, Progress, Runner, Step, Worker};
pub use snapshots::{CloneWorker, RecoverWorker};

/// Returns the workers with which every gateway starts its [`Runner`]: one for each kind of one-off job that it can do.
/// `day_ms` is the length of a day for lifecycle rules and inventories.
pub fn workers(day_ms: u64) -> Vec<Box<dyn Worker>> {
    vec![
        Box::new(census::CensusWorker),
        Box::new(RepackWorker),
        Box::new(EncryptWorker),
        Box::new(replication::ResyncWorker),
        Box::new(CloneWorker),
        Box::new(RecoverWorker),
        Box::new(LifecycleWorker { day_ms }),
        Box::new(InventoryWorker { day_ms, file_rows: INVENTORY_FILE_ROWS }),
    ]
}
