//! A node's wall clock, which tests can set wrong on purpose. The rest of a node gets the time from here.

use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

/// How often `test.clock_file` is read.
const FOLLOW_EVERY: Duration = Duration::from_millis(100);

/// By how many milliseconds the wall clock is wrong on purpose; 0 outside tests (`config::TestSection`).
static CLOCK_OFFSET_MS: AtomicI64 = AtomicI64::new(0);

/// Returns the wall clock.
#[allow(clippy::disallowed_methods)]
pub fn wall_clock() -> SystemTime {
    let offset_ms = CLOCK_OFFSET_MS.load(Ordering::Relaxed);
    let offset = Duration::from_millis(offset_ms.unsigned_abs());
    let now = SystemTime::now();
    let shifted = if offset_ms < 0 { now.checked_sub(offset) } else { now.checked_add(offset) };
    shifted.unwrap_or(now)
}

/// Sets the process's wall clock wrong, and says so.
pub fn shift_wall_clock(offset_ms: i64) {
    if offset_ms != 0 {
        CLOCK_OFFSET_MS.store(offset_ms, Ordering::Relaxed);
        tracing::error!(
            event = "test_clock",
            offset_ms,
            "test.clock_offset_ms is set: this node's wall clock is wrong on purpose"
        );
    }
}

/// Keeps the process's wall clock wrong by the milliseconds that a file holds, and says so. While the file holds no
/// number, the last one stays.
pub(crate) fn follow_offset(file: PathBuf) {
    tracing::error!(event = "test_clock", "test.clock_file is set: this node's wall clock is wrong on purpose");
    let read = move || {
        if let Some(offset_ms) =
            plinth_local::files::read_verbatim(&file).ok().and_then(|text| text.trim().parse().ok())
        {
            CLOCK_OFFSET_MS.store(offset_ms, Ordering::Relaxed);
        }
    };
    read();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(FOLLOW_EVERY).await;
            read();
        }
    });
}

/// Returns the wall clock in milliseconds since 1970.
pub fn wall_clock_ms() -> u64 {
    wall_clock().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Fails unless the kernel says that a time service keeps its clock synchronised.
#[allow(unsafe_code)]
pub fn check_synchronised() -> Result<(), String> {
    // SAFETY: the record is plain numbers, and lives during the call. With no mode set, the call only reads.
    let state = unsafe { libc::adjtimex(&mut std::mem::zeroed::<libc::timex>()) };
    match state {
        -1 => Err(format!("it may not ask the kernel about its clock ({})", std::io::Error::last_os_error())),
        libc::TIME_ERROR => Err("the kernel's clock is not synchronised: see timedatectl".into()),
        _ => Ok(()),
    }
}
