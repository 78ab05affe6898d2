//! Tests that compare the state machine with the models of its protocols, on random paths: answers and states must be
//! equal.

mod bucket_saga;
mod late_retry;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Draws numbers below a bound.
fn draws(seed: u64) -> impl FnMut(usize) -> usize {
    let mut rng = StdRng::seed_from_u64(seed);
    move |bound| rng.random_range(0..bound)
}
