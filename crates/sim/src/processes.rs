//! Runs each seed in a process of its own, so that no run inherits state from an earlier one. Both programs that simulate
//! clusters use this.

// For programs of development, which start themselves and measure their own time.
#![allow(clippy::disallowed_methods)]

use serde::de::DeserializeOwned;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

/// Exit code: a promise is broken.
pub const EXIT_BROKEN: u8 = 1;
/// Exit code: too little was tried.
pub const EXIT_NOT_PROVED: u8 = 2;

/// After how much processor time a run counts as one that never ends: most take a few seconds.
const RUN_ENDS_WITHIN: Duration = Duration::from_secs(180);
/// After what time it does in any case: a run that waits for ever uses no processor. A busy machine must not get there.
const RUN_WAITS_AT_MOST: Duration = Duration::from_secs(1_800);
/// How often the processor time is read.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Returns the processor time that this process's first thread has used, which does all the work of a run; 0 where the
/// system does not tell.
pub fn cpu_ms() -> u64 {
    let told = std::fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    told.split(' ').next().and_then(|ns| ns.parse::<u64>().ok()).unwrap_or(0) / 1_000_000
}

/// Returns how many runs can go on at a time.
pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Ends this process unless the returned value goes in time. `result` makes its last line of the reason.
pub fn limit_time(result: impl FnOnce(String) -> String + Send + 'static) -> Sender<()> {
    let (running, ended) = mpsc::channel::<()>();
    let began = Instant::now();
    std::thread::spawn(move || {
        while ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
            let (used, waited) = (Duration::from_millis(cpu_ms()), began.elapsed());
            if used >= RUN_ENDS_WITHIN || waited >= RUN_WAITS_AT_MOST {
                let (used, waited) = (used.as_secs(), waited.as_secs());
                println!(
                    "{}",
                    result(format!("the run did not end within {used} s of processor time, {waited} s in all"))
                );
                std::process::exit(EXIT_BROKEN.into());
            }
        }
    });
    running
}

/// Starts this program again for one seed, and returns the JSON of its last line. Fails with how it has ended otherwise.
pub fn run_alone<T: DeserializeOwned>(seed: u64, options: &[String]) -> Result<T, String> {
    let run =
        || Command::new(std::env::current_exe()?).args(["run", "--json", &seed.to_string()]).args(options).output();
    let output = run().map_err(|error| format!("the run did not start: {error}"))?;
    let told = String::from_utf8_lossy(&output.stdout);
    told.lines().last().and_then(|line| serde_json::from_str(line).ok()).ok_or_else(|| {
        let errors = String::from_utf8_lossy(&output.stderr);
        let panic = Vec::from_iter(errors.lines().skip_while(|line| !line.contains("panicked")).take(2));
        if panic.is_empty() { format!("the run ended with {}", output.status) } else { panic.join(" ") }
    })
}

/// Runs seeds, as many at a time as `jobs` says, while `goes_on` says so of the next one's number. Tells `hear` of each;
/// it returns whether that is enough.
pub fn run_seeds<T: Send>(
    jobs: usize,
    goes_on: impl Fn(u64) -> bool + Sync,
    run: impl Fn(u64) -> T + Sync,
    mut hear: impl FnMut(u64, T) -> bool,
) {
    let (next, is_enough) = (AtomicU64::new(0), AtomicBool::new(false));
    let (sender, results) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            let (sender, next, is_enough, goes_on, run) = (sender.clone(), &next, &is_enough, &goes_on, &run);
            scope.spawn(move || {
                while !is_enough.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if !goes_on(number) || sender.send((number, run(number))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for (number, result) in results {
            if hear(number, result) {
                is_enough.store(true, Ordering::Relaxed);
            }
        }
    });
}
