//! A node's life: which roles it has, what it answers, and how it is.
//!
//! [`node::Node`] starts the roles of a configuration in order, watches them and stops them in reverse. Whatever arrives
//! for it, over the wire or inside a process, goes through one dispatch, [`service::NodeService`], which checks what each
//! caller may ask before any role hears of it. Around that stand the node's disks, the voters that it knows, its
//! certificate and the admission of others, and what it says of itself: logs, metrics, readiness, and the verdict on the
//! cluster that operators are shown.

pub mod admission;
pub mod announce;
pub mod backlog;
pub mod backups;
pub mod clock;
pub mod config;
pub mod connect;
pub mod disk_loss;
pub mod disk_place;
pub mod disk_view;
pub mod disks;
pub mod durability;
mod ending_keys;
pub mod error;
pub mod export;
pub mod files;
pub mod founding;
pub mod fsck;
pub mod garbage;
pub mod healing_metrics;
pub mod https;
pub mod identity;
pub mod inheritance;
pub mod issuers;
pub mod keeper;
pub mod keks;
pub mod key_orders;
pub mod key_queries;
pub mod keyring;
pub mod kms;
mod kms_probe;
mod loans_under_way;
pub mod logging;
pub mod machine;
pub mod measure;
pub mod node;
pub mod observe;
pub mod overview;
pub mod peers;
pub mod process_metrics;
pub mod program;
pub mod quantities;
pub mod quotas;
pub mod redundancy;
pub mod registry;
pub mod renewal;
pub mod replication;
pub mod residency;
pub mod restores;
pub mod scrub;
pub mod secrets;
pub mod security_profile;
pub mod server;
pub mod service;
pub mod sinks;
pub mod swap;
pub mod temporary_keys;
pub mod text;
pub mod traces;
pub mod traffic;
pub mod verdict;
pub mod view;
pub mod voters;
pub mod waits;
pub mod wording;
