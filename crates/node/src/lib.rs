//! A Plinth node: its configuration and roles, the dispatch of its requests, and its health.
//!
//! [`node::Node`] starts the configured roles in order, supervises them, and stops them in reverse order. Every
//! request, from the network or from within the process, goes through one dispatcher, [`service::NodeService`], which
//! checks the caller's rights before any role sees the request. The other modules manage the node's disks, its list of
//! voters, its certificate, the admission of new nodes, and encryption keys. They also produce its logs, metrics and
//! readiness, and the verdict: the assessment of the cluster's health that operators see.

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
