//! The random seed and the number of cases of every randomised test suite.
//!
//! `PLINTH_SEED` is any 64-bit number, or `random`, which draws one; without it every run has the same, so that a change
//! is judged by its own faults. `PLINTH_SEQUENCES` is the number of cases that a suite tries (sequences, crash states,
//! inputs); without it each suite has its own, divided by `PLINTH_DIVISOR` where `make test` sets that. A test that has
//! asked for its seed and panics prints the command that replays it.

use plinth_env::{InjectedFault, injected};
use proptest::test_runner::{Config, RngSeed};
use std::cell::Cell;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::Path;
use std::sync::OnceLock;

const SEED: &str = "PLINTH_SEED";
/// The seed where nobody names one.
const SEED_USUAL: u64 = 1;
const SEQUENCES: &str = "PLINTH_SEQUENCES";
const DIVISOR: &str = "PLINTH_DIVISOR";

/// What replays the test that runs on this thread.
#[derive(Clone, Copy)]
struct Replay {
    seed: u64,
    sequences: Option<u64>,
}

thread_local! {
    static REPLAY: Cell<Option<Replay>> = const { Cell::new(None) };
}

/// Returns the seed of this run.
pub fn seed() -> u64 {
    static RUN: OnceLock<u64> = OnceLock::new();
    let seed = *RUN.get_or_init(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            before(panic);
            // Once: a property test panics again for each smaller case that it tries.
            if let Some(replay) = REPLAY.take() {
                eprintln!("replay: {}", replay.command());
            }
        }));
        match std::env::var(SEED).as_deref() {
            Ok("random") => RandomState::new().build_hasher().finish(),
            _ => setting(SEED).unwrap_or(SEED_USUAL),
        }
    });
    REPLAY.set(Some(Replay { seed, sequences: setting(SEQUENCES) }));
    seed
}

/// Returns how many cases a suite tries that tries `usual` where nobody asks for another number.
pub fn sequences(usual: u64) -> u64 {
    setting(SEQUENCES).unwrap_or_else(|| divided(usual, setting(DIVISOR)))
}

/// Divides a number of cases, and leaves at least one. A search for an injected fault keeps all: its bound is what finds it.
fn divided(usual: u64, divisor: Option<u64>) -> u64 {
    let is_search = InjectedFault::ALL.iter().copied().any(injected);
    divisor.filter(|_| !is_search).map_or(usual, |divisor| usual.div_ceil(divisor.max(1)))
}

/// Runs each case of a suite with a seed of its own. One that panics is replayed alone.
pub fn each(usual: u64, mut case: impl FnMut(u64)) {
    let first = seed();
    for offset in 0..sequences(usual) {
        let seed = first.wrapping_add(offset);
        REPLAY.set(Some(Replay { seed, sequences: Some(1) }));
        case(seed);
    }
}

/// Returns the configuration of a property test that tries `usual` cases where nobody asks for another number.
pub fn cases(usual: u32) -> Config {
    Config {
        cases: sequences(usual.into()).try_into().unwrap_or(u32::MAX),
        rng_seed: RngSeed::Fixed(seed()),
        // The seed replays a failure; a case worth keeping becomes a test.
        failure_persistence: None,
        ..Config::default()
    }
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(parse(&text).unwrap_or_else(|| panic!("{name} is a number of 64 bits, decimal or 0x and hexadecimal: {text}")))
}

fn parse(text: &str) -> Option<u64> {
    match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}

impl Replay {
    fn command(self) -> String {
        let sequences = match (self.sequences, setting(DIVISOR)) {
            (Some(count), _) => format!("{SEQUENCES}={count} "),
            (None, Some(divisor)) => format!("{DIVISOR}={divisor} "),
            (None, None) => String::new(),
        };
        let program = std::env::current_exe().unwrap_or_default();
        // Cargo tells its tests of which package they are, and the harness names threads after tests.
        let package = std::env::var("CARGO_PKG_NAME").unwrap_or_default();
        let target = target(&program, &package);
        let test = std::thread::current().name().unwrap_or_default().to_string();
        format!("{SEED}={} {sequences}cargo test --workspace {target} -- --exact {test}", self.seed)
    }
}

/// Returns the option of `cargo test` that chooses programs like this one: cargo names it `TARGET-HASH`.
fn target(program: &Path, package: &str) -> String {
    let stem = program.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
    let name = stem.rsplit_once('-').map_or(stem, |(name, _)| name);
    if name == package.replace('-', "_") { "--lib".to_string() } else { format!("--test {name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_have_64_bits() {
        assert_eq!(parse("18446744073709551615"), Some(u64::MAX));
        assert_eq!(parse("0xffffffffffffffff"), Some(u64::MAX));
        assert_eq!((parse("18446744073709551616"), parse("one"), parse("-1")), (None, None, None));
    }

    #[test]
    fn a_failure_names_the_command_that_replays_it() {
        let command = Replay { seed: u64::MAX, sequences: Some(1) }.command();
        let expected = "PLINTH_SEED=18446744073709551615 PLINTH_SEQUENCES=1 cargo test --workspace --lib -- --exact \
                        seed::tests::a_failure_names_the_command_that_replays_it";
        assert_eq!(command, expected);
        assert_eq!(target(Path::new("/t/out/crash_states-0123abcd"), "plinth-journal"), "--test crash_states");
    }

    #[test]
    fn a_divisor_leaves_at_least_one_case_and_all_of_a_search() {
        assert_eq!([divided(100, None), divided(100, Some(5)), divided(2, Some(5))], [100, 20, 1]);
        assert_eq!(InjectedFault::SkipSync.inject(|| divided(100, Some(5))), 100);
    }

    #[test]
    fn each_case_has_a_seed_of_its_own() {
        let mut seeds = Vec::new();
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            each(100, |seed| {
                seeds.push(seed);
                assert!(seeds.len() < 3, "the third case fails");
            });
        }));
        assert!(result.is_err());
        assert_eq!(seeds, [seed(), seed().wrapping_add(1), seed().wrapping_add(2)]);
    }
}
