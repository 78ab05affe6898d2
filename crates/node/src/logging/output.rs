//! The log's way to standard error. The lines of S3 requests are gathered while many come, so that a busy gateway makes
//! one system call for many requests, and its workers don't queue behind each other's.
//!
//! Any other line is written at once, after those that were gathered. A process that is killed loses the lines of its
//! last [`GATHER_TIME`] of requests.

use std::io::{self, Write};
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// How long a request's line may wait for others.
const GATHER_TIME: Duration = Duration::from_millis(10);
/// Bytes of gathered lines from which a request writes them itself. So a slow reader of the log slows requests down.
const GATHERED_BYTES_MAX: usize = 256 << 10;

static STANDARD_ERROR: LazyLock<Output<io::Stderr>> = LazyLock::new(|| Output::new(io::stderr()));

/// Lines on their way to a file.
struct Output<W> {
    /// Taken before `gathered`, which keeps the lines in order.
    file: Mutex<W>,
    gathered: Mutex<Gathered>,
    opened: Condvar,
}

#[derive(Default)]
struct Gathered {
    lines: Vec<u8>,
    /// Whether the thread is going to write `lines`. Until then, a request's line is written at once.
    is_open: bool,
    has_thread: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<W: Write> Output<W> {
    fn new(file: W) -> Self {
        Output { file: Mutex::new(file), gathered: Mutex::default(), opened: Condvar::new() }
    }

    /// Writes the gathered lines, and then this one.
    fn write(&self, line: &[u8]) {
        let mut file = lock(&self.file);
        let earlier = std::mem::take(&mut lock(&self.gathered).lines);
        // There is nowhere to say that standard error is gone.
        let _ = file.write_all(&earlier).and_then(|()| file.write_all(line));
    }

    /// Takes a request's line. The first after a pause is written at once, and those that follow it are gathered.
    fn gather(&self, line: &[u8]) {
        let mut gathered = lock(&self.gathered);
        if gathered.is_open && gathered.lines.len() < GATHERED_BYTES_MAX {
            return gathered.lines.extend_from_slice(line);
        }
        gathered.is_open = gathered.has_thread;
        drop(gathered);
        self.opened.notify_one();
        self.write(line);
    }

    /// Writes the gathered lines. If there are none, the gathering ends.
    fn end_round(&self) {
        let mut gathered = lock(&self.gathered);
        gathered.is_open = !gathered.lines.is_empty();
        drop(gathered);
        self.write(&[]);
    }

    /// The thread's work. It has no timer running while no requests come.
    #[allow(clippy::disallowed_methods, reason = "this thread exists to wait")]
    fn run(&self) {
        lock(&self.gathered).has_thread = true;
        loop {
            drop(self.opened.wait_while(lock(&self.gathered), |gathered| !gathered.is_open));
            std::thread::sleep(GATHER_TIME);
            self.end_round();
        }
    }
}

/// Starts the thread that writes gathered lines. Without it, every line is written at once.
pub(super) fn start_gathering() -> io::Result<()> {
    std::thread::Builder::new().name("log".into()).spawn(|| STANDARD_ERROR.run()).map(drop)
}

/// Writes the gathered lines: before the process ends.
pub(super) fn flush() {
    write("");
}

/// Writes the gathered lines, and then this one.
pub(super) fn write(line: &str) {
    STANDARD_ERROR.write(line.as_bytes());
}

/// Standard error, as `tracing` writes to it.
#[derive(Clone, Copy, Default)]
pub(super) struct StandardError {
    gathers: bool,
}

impl MakeWriter<'_> for StandardError {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, line: &Metadata<'_>) -> Self {
        StandardError { gathers: *line.level() == Level::INFO && line.target() == "plinth_gateway::request_trace" }
    }
}

impl Write for StandardError {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self.gathers {
            true => STANDARD_ERROR.gather(line),
            false => STANDARD_ERROR.write(line),
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{GATHERED_BYTES_MAX, Output, lock};
    use std::io::{self, Write};

    /// Keeps each system call's bytes.
    #[derive(Default)]
    struct Calls(Vec<String>);

    impl Write for Calls {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.push(String::from_utf8(bytes.into()).unwrap());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// An output whose rounds the test ends.
    fn output() -> Output<Calls> {
        let output = Output::new(Calls::default());
        lock(&output.gathered).has_thread = true;
        output
    }

    #[test]
    fn requests_share_a_call_and_no_line_overtakes_another() {
        let output = output();
        [b"1", b"2", b"3"].into_iter().for_each(|line| output.gather(line));
        assert_eq!(lock(&output.file).0, ["1"]);
        output.end_round();
        output.gather(b"4");
        output.write(b"error");
        output.end_round();
        output.gather(b"5");
        assert_eq!(lock(&output.file).0, ["1", "23", "4", "error", "5"]);
    }

    #[test]
    fn gathered_lines_are_bounded_and_none_is_dropped() {
        let (output, line) = (output(), [b'x'; 1000]);
        for _ in 0..1000 {
            output.gather(&line);
            assert!(lock(&output.gathered).lines.len() < GATHERED_BYTES_MAX + line.len());
        }
        output.end_round();
        assert_eq!(lock(&output.file).0.concat().len(), 1_000_000);
    }

    #[test]
    fn without_a_thread_nothing_waits() {
        let output = Output::new(Calls::default());
        [b"1", b"2"].into_iter().for_each(|line| output.gather(line));
        assert_eq!(lock(&output.file).0, ["1", "2"]);
    }
}
