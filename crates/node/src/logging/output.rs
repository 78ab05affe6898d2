//! The log's way to standard error. On a gateway one thread writes it, so that a slow or blocked reader delays no request.
//!
//! The lines of S3 requests are gathered while many come, so that a busy gateway makes one system call for many requests. A process
//! that is killed loses those of its last [`GATHER_TIME`]. The thread writes any other line at once, but its author does not wait for
//! that. When too many bytes wait, further lines are dropped and counted, those of requests first. Audit records don't
//! pass through here.

#![allow(clippy::disallowed_methods, reason = "the log's thread waits for a real reader, in real time")]

use std::io::{self, Write};
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// How long a request's line may wait for others.
const GATHER_TIME: Duration = Duration::from_millis(10);
/// Bytes of gathered lines from which they are written before that time has passed.
const BATCH_BYTES: usize = 256 << 10;
/// Waiting bytes from which the lines of requests are dropped.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Waiting bytes from which all lines are dropped.
const WAITING_BYTES_MAX: usize = 9 << 20;
/// How long a process that ends waits for the reader.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(5);

static STANDARD_ERROR: LazyLock<Output<io::Stderr>> = LazyLock::new(|| Output::new(io::stderr()));

/// Lines on their way to a file.
struct Output<W> {
    file: Mutex<W>,
    queue: Mutex<Queue>,
    has_work: Condvar,
    has_written: Condvar,
}

#[derive(Default)]
struct Queue {
    lines: Vec<u8>,
    has_thread: bool,
    /// Whether the thread waits without a timer.
    is_asleep: bool,
    /// Whether `lines` must be written without waiting for more.
    is_urgent: bool,
    /// Whether a flush has waited in vain. Later ones don't wait again.
    is_given_up: bool,
    rounds_begun: u64,
    rounds_ended: u64,
    dropped_lines: u64,
}

impl Queue {
    fn push(&mut self, line: &[u8], bytes_max: usize) {
        match self.lines.len() < bytes_max {
            true => self.lines.extend_from_slice(line),
            false => self.dropped_lines += u64::from(!line.is_empty()),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<W: Write> Output<W> {
    fn new(file: W) -> Self {
        Output {
            file: Mutex::new(file),
            queue: Mutex::default(),
            has_work: Condvar::new(),
            has_written: Condvar::new(),
        }
    }

    fn write_now(&self, bytes: &[u8]) {
        // There is nowhere to say that standard error is gone.
        let _ = lock(&self.file).write_all(bytes);
    }

    /// Has the gathered lines and then this one written at once, without waiting for that.
    fn write(&self, line: &[u8]) {
        let mut queue = lock(&self.queue);
        if !queue.has_thread {
            drop(queue);
            return self.write_now(line);
        }
        queue.push(line, WAITING_BYTES_MAX);
        queue.is_urgent = true;
        self.has_work.notify_one();
    }

    /// Waits until all lines so far are written, or the reader has taken too long.
    fn flush(&self) {
        let mut queue = lock(&self.queue);
        queue.is_urgent = true;
        let round = queue.rounds_begun + 1;
        self.has_work.notify_one();
        let is_behind = |queue: &mut Queue| queue.has_thread && !queue.is_given_up && queue.rounds_ended < round;
        let (mut queue, waited) = self
            .has_written
            .wait_timeout_while(queue, FLUSH_TIME_MAX, is_behind)
            .unwrap_or_else(PoisonError::into_inner);
        queue.is_given_up |= waited.timed_out();
    }

    /// Takes a request's line, without waiting. The first after a pause is written at once, and those that follow it are gathered.
    fn gather(&self, line: &[u8]) {
        let mut queue = lock(&self.queue);
        if !queue.has_thread {
            drop(queue);
            return self.write_now(line);
        }
        queue.push(line, REQUEST_BYTES_MAX);
        if !queue.is_urgent && (queue.is_asleep || queue.lines.len() >= BATCH_BYTES) {
            queue.is_urgent = true;
            drop(queue);
            self.has_work.notify_one();
        }
    }

    /// Writes what waits. Before, when there is room for a line again, `report` is told how many have been dropped in all.
    fn write_round(&self, report: impl FnOnce(u64)) {
        let mut queue = lock(&self.queue);
        let lines = std::mem::take(&mut queue.lines);
        queue.is_asleep = false;
        queue.is_urgent = false;
        queue.rounds_begun += 1;
        let dropped = queue.dropped_lines;
        drop(queue);
        report(dropped);
        self.write_now(&lines);
        let mut queue = lock(&self.queue);
        queue.rounds_ended += 1;
        self.has_written.notify_all();
    }

    /// Waits until the next round is due. No timer runs while no requests come.
    fn await_lines(&self) {
        let gathered = self.has_work.wait_timeout_while(lock(&self.queue), GATHER_TIME, |queue| !queue.is_urgent);
        let (mut queue, _) = gathered.unwrap_or_else(PoisonError::into_inner);
        if queue.lines.is_empty() {
            queue.is_asleep = true;
            drop(self.has_work.wait_while(queue, |queue| !queue.is_urgent));
        }
    }

    /// The thread's work.
    fn run(&self) {
        let mut reported = 0;
        loop {
            self.await_lines();
            self.write_round(|dropped| {
                let lines = dropped - std::mem::replace(&mut reported, dropped);
                if lines > 0 {
                    tracing::warn!(
                        event = "log_lines_dropped",
                        lines,
                        "the log's reader was too slow, so lines were dropped"
                    );
                }
            });
        }
    }
}

/// Starts the thread that writes the log. Without it, each line is written by its author.
pub(super) fn start_gathering() -> io::Result<()> {
    std::thread::Builder::new().name("log".into()).spawn(|| STANDARD_ERROR.run())?;
    lock(&STANDARD_ERROR.queue).has_thread = true;
    Ok(())
}

/// Writes the gathered lines: before the process ends.
pub fn flush() {
    STANDARD_ERROR.flush();
}

/// Writes the gathered lines, and then this one.
pub(super) fn write(line: &str) {
    STANDARD_ERROR.write(line.as_bytes());
}

/// Returns how many lines this process has dropped because the reader of its log was too slow.
pub fn dropped_lines() -> u64 {
    lock(&STANDARD_ERROR.queue).dropped_lines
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
        StandardError { gathers: *line.level() > Level::ERROR && line.target() == "plinth_gateway::request_trace" }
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
    use super::{Output, REQUEST_BYTES_MAX, WAITING_BYTES_MAX, lock};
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

    /// An output whose rounds the test writes.
    fn output() -> Output<Calls> {
        let output = Output::new(Calls::default());
        lock(&output.queue).has_thread = true;
        output
    }

    #[test]
    fn requests_share_a_call_and_no_line_overtakes_another() {
        let output = output();
        [b"1", b"2", b"3"].into_iter().for_each(|line| output.gather(line));
        output.write_round(drop);
        output.gather(b"4");
        output.write(b"error");
        output.gather(b"5");
        output.write_round(drop);
        assert_eq!(lock(&output.file).0, ["123", "4error5"]);
    }

    #[test]
    fn a_blocked_reader_costs_the_lines_of_requests_first_and_each_is_counted() {
        let output = output();
        let line = [b'x'; 1 << 10];
        (0..10_000).for_each(|_| output.gather(&line));
        assert_eq!(lock(&output.queue).lines.len(), REQUEST_BYTES_MAX);
        (0..2_000).for_each(|_| output.write(&line));
        output.write_round(|dropped| assert_eq!(dropped as usize, 12_000 - WAITING_BYTES_MAX / line.len()));
        assert_eq!(lock(&output.file).0.concat().len(), WAITING_BYTES_MAX);
    }

    #[test]
    fn no_author_waits_for_a_reader_that_takes_nothing() {
        let output = output();
        let _blocked = lock(&output.file);
        let began = std::time::Instant::now();
        (0..1_000).for_each(|_| output.write(b"a warning"));
        assert!(began.elapsed() < super::FLUSH_TIME_MAX);
    }

    #[test]
    fn without_a_thread_nothing_waits() {
        let output = Output::new(Calls::default());
        [b"1", b"2"].into_iter().for_each(|line| output.gather(line));
        assert_eq!(lock(&output.file).0, ["1", "2"]);
    }
}
