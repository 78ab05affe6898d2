//! A rotating drive of 20 TB as a model, and measurements of one storage engine on it.
//!
//! The figures are a model's: no real drive has confirmed them.

mod drive;
mod heads;
mod rig;

pub use drive::{Counts, Spinning};
pub use rig::{Filling, Latencies, Rig, random_reads_per_second};
