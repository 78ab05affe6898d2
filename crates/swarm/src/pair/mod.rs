//! Runs of two sites: a pair whose clients write toy tables and plain objects, while its operators fail over, fail back, unpair
//! and pair again, and while the lines between the sites and the sites themselves fail.
//!
//! The steps of a run follow one another, and the product's background work goes on beside them. After each step, the oracles
//! look at both sites as their users do.

mod catalog;
mod collisions;
mod erasures;
mod history;
mod line;
mod objects;
mod operator;
mod oracles;
mod plan;
mod run;
mod sides;
mod steps;
mod tables;
mod tagged;
mod takeovers;
mod whole_tables;

pub use plan::{PAIR_SEEDS, PairPlan};
pub use sides::PAIR_EVENTS;
