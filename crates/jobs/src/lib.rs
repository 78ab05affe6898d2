//! Background jobs: repair, garbage collection, the census, lifecycle rules, inventories, events and replication.
//!
//! A job decides on the next step and its timing. It changes stripes and rows only through the cluster's client.
//! `plinth-node` starts the jobs together with the gateway.
//!
//! [`Maintenance`] is the continuous work. All gateways take part, several may do the same step at once, and each step must
//! be idempotent. A [`Runner`] runs one-off jobs, each job or part of one on one gateway at a time; a new kind of one-off
//! job is a [`Worker`]. Operators control both through the job rows of the system group
//! (`plinth_protocol::meta::JobRow`).
//!
//! [`census::run`] counts the fragments on all disks and compares them with the rows of the metadata. It proves that a
//! cluster has healed, and is the only search for fragments that have vanished unnoticed. Gateways request a census
//! each week by themselves (`schedule.rs`), and each day the jobs of [`LifecycleWorker`] and [`InventoryWorker`] if
//! some bucket needs them.
//!
//! The periodic work of metadata nodes, such as detecting failed nodes, is in `crates/meta/src/node/maintenance.rs`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod bucket_scan;
pub mod census;
mod configured;
mod controls;
mod emptied;
mod encrypt;
mod erasure;
pub mod events;
mod first_gateway;
mod gc;
mod inventory;
mod lanes;
mod lifecycle;
mod maintenance;
mod open_data;
mod packs;
mod repair;
pub mod replication;
mod runner;
mod schedule;
pub mod site;
mod snapshots;
mod usage;

pub use encrypt::EncryptWorker;
pub use inventory::{INVENTORY_FILE_ROWS, InventoryWorker};
pub use lifecycle::LifecycleWorker;
pub use maintenance::Maintenance;
pub use packs::PackWorker;
pub use repair::repack::RepackWorker;
pub use runner::{Daily, Next, Parts, Progress, Runner, Step, Worker};
pub use snapshots::{CloneWorker, RecoverWorker};

/// Samples stored bytes, carries out erasures and writes the catalogue of open data, for ever. Only the first gateway that is up
/// does this work.
pub fn first_gateway_work(client: plinth_client::Client) -> futures_util::future::BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::join!(usage::run(&client), erasure::run(&client), open_data::run(&client));
    })
}

/// Returns the workers with which every gateway starts its [`Runner`]: one for each kind of one-off job that it can do.
/// `day_ms` is the length of a day for lifecycle rules, inventories and packs.
pub fn workers(day_ms: u64, census: census::CensusLimits) -> Vec<Box<dyn Worker>> {
    vec![
        Box::new(census::CensusWorker { limits: census }),
        Box::new(RepackWorker),
        Box::new(EncryptWorker),
        Box::new(site::ResyncAndLeave),
        Box::new(PackWorker { day_ms }),
        Box::new(CloneWorker),
        Box::new(RecoverWorker),
        Box::new(LifecycleWorker { day_ms }),
        Box::new(InventoryWorker { day_ms, file_rows: INVENTORY_FILE_ROWS }),
    ]
}
