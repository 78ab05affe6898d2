//! The swarm: simulated clusters in which a few features run together, among faults, with the real S3 gateway, the operator's
//! real commands and real backup agents.
//!
//! A seed draws a [`Plan`]. Running it gives an [`Outcome`]: what the oracles have found, and what the run has reached. The
//! program `plinth-swarm` runs many seeds, replays one, and shrinks a failing one. See docs/testing.md and DESIGN.md.
//!
//! Development only: nothing that ships depends on it.

mod acts;
mod advice;
mod agents;
mod ambush;
mod attributes;
mod clients;
mod commands;
mod dice;
mod feature;
mod findings;
mod lost;
mod names;
mod nemesis;
mod objects;
mod oracle;
mod pair;
mod plan;
pub mod reached;
mod run;
mod s3;
mod scene;
mod shadow;
mod site;

pub use commands::drawn_operations;
pub use feature::Feature;
pub use findings::{Exemption, Finding, KnownFailure, Oracle};
pub use pair::{PAIR_EVENTS, PAIR_SEEDS, PairPlan};
pub use plan::{Act, Incident, Plan, Step, Woe};
pub use run::Outcome;
