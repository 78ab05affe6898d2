//! `Spool`: a node's own stream, in files of its data folder, until the records are archived and exported.
//!
//! Callers add records to a queue. One thread numbers, hashes and writes them, with one sync for all records of
//! [`COMMIT_EVERY`]. Readers see durable records only, so no crash takes back what was signed or exported.

mod files;
#[cfg(test)]
mod tests;

use crate::chain;
use crate::entry::Entry;
use files::Files;
use plinth_protocol::audit::{Head, RecordsPage};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// How long a record that nobody waits for stays in memory before it is written.
const COMMIT_EVERY: Duration = Duration::from_millis(40);
/// Free bytes from which writing resumes on a file system that was full, or a quarter of a small one.
const RESUME_BYTES_MIN: u64 = 8 << 20;
/// Pause after a write that has failed.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Bytes in the queue at which the spool counts as full. At twice as many, records are lost.
const QUEUE_BYTES: usize = 16 << 20;
/// Size of a file. A small spool has at least [`FILES_MIN`] of them, so that most of it can be freed.
const FILE_BYTES: u64 = 8 << 20;
const FILES_MIN: u64 = 16;
/// Percent of the capacity beyond it that records take which can't be refused.
const RESERVE_PERCENT: u64 = 10;

/// The figures of a spool.
#[derive(Debug, Clone, Default)]
pub struct SpoolState {
    /// The last durable record.
    pub head: Head,
    /// The records up to this one are removed.
    pub trimmed: u64,
    /// Bytes of the files.
    pub held_bytes: u64,
    /// Records that this process has made durable, and their bytes.
    pub written: (u64, u64),
    /// Why the last write has failed.
    pub failure: Option<String>,
}

#[derive(Default)]
struct Queue {
    /// The fields of records, each ended by a line feed.
    fields: Vec<u8>,
    /// Records that this process has queued, and that it has lost.
    queued: u64,
    lost: u64,
    is_urgent: bool,
    is_closed: bool,
    /// A head that the stream must go on from, unless it is beyond it.
    resume: Option<Head>,
}

struct Shared {
    stream: String,
    folder: Option<PathBuf>,
    capacity_bytes: u64,
    queue: Mutex<Queue>,
    wake: Condvar,
    files: Mutex<Files>,
    state: watch::Sender<SpoolState>,
    is_full: AtomicBool,
}

/// A handle on a spool. Clones share everything.
#[derive(Clone)]
pub struct Spool(Arc<Shared>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Spool {
    /// Opens the spool of a folder, or one in memory. A new one has the stream `fresh`. Also returns the last line that
    /// an earlier process has left. Blocks.
    pub fn open(folder: Option<&Path>, fresh: &str, capacity_bytes: u64) -> io::Result<(Spool, String)> {
        let stream = folder.map_or_else(|| Ok(fresh.into()), |folder| files::stream_name(folder, fresh))?;
        let (files, end) = Files::open(folder)?;
        let unread = Head { number: files.parts.back().map_or(0, |last| last.first), ..Head::default() };
        let state = SpoolState { head: chain::last(&end).map_or(unread, |link| link.head), ..SpoolState::default() };
        let last = String::from_utf8_lossy(chain::lines(&end).last().unwrap_or_default()).into_owned();
        let shared = Arc::new(Shared {
            stream,
            folder: folder.map(Into::into),
            capacity_bytes,
            queue: Mutex::default(),
            wake: Condvar::new(),
            files: Mutex::new(files),
            state: watch::Sender::new(state),
            is_full: AtomicBool::new(false),
        });
        shared.publish(|_| {});
        let writer = shared.clone();
        std::thread::Builder::new().name("audit".into()).spawn(move || writer.write_all())?;
        Ok((Spool(shared), last))
    }

    /// Returns the name of the stream.
    pub fn stream(&self) -> &str {
        &self.0.stream
    }

    /// Returns the bytes that it may hold.
    pub fn capacity_bytes(&self) -> u64 {
        self.0.capacity_bytes
    }

    /// Returns whether its records outlive the process.
    pub fn is_durable(&self) -> bool {
        self.0.folder.is_some()
    }

    /// Returns whether new work may begin: the spool is not full, and its disk takes writes.
    pub fn has_room(&self) -> bool {
        !self.0.is_full.load(Ordering::Relaxed)
    }

    /// Returns its figures.
    pub fn state(&self) -> SpoolState {
        self.0.state.borrow().clone()
    }

    /// Returns the number of records that found no room.
    pub fn lost(&self) -> u64 {
        lock(&self.0.queue).lost
    }

    /// Adds a record, which is durable a moment later.
    pub fn add(&self, entry: &Entry<'_>) {
        self.enqueue(entry, false);
    }

    /// Adds a record at once. The future says whether it has become durable.
    pub fn add_durably(&self, entry: &Entry<'_>) -> impl Future<Output = bool> + Send + use<> {
        let (place, mut state) = (self.enqueue(entry, true), self.0.state.subscribe());
        async move {
            let Some(place) = place else { return false };
            let end = state.wait_for(|state| state.written.0 >= place || state.failure.is_some()).await;
            end.is_ok_and(|state| state.written.0 >= place)
        }
    }

    /// Makes the records so far durable. The future ends once they are, or a write has failed.
    pub fn flush(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut queue, mut state) = (lock(&self.0.queue), self.0.state.subscribe());
        queue.is_urgent = !queue.fields.is_empty();
        self.0.wake.notify_one();
        let place = queue.queued;
        async move { drop(state.wait_for(|state| state.written.0 >= place || state.failure.is_some()).await) }
    }

    fn enqueue(&self, entry: &Entry<'_>, is_urgent: bool) -> Option<u64> {
        thread_local! {
            /// Keeps the formatting outside the lock without an allocation.
            static FIELDS: std::cell::RefCell<Vec<u8>> = const { std::cell::RefCell::new(Vec::new()) };
        }
        FIELDS.with_borrow_mut(|fields| {
            fields.clear();
            entry.write(fields);
            fields.push(b'\n');
            let is_beyond_reserve = !self.has_room()
                && self.0.state.borrow().held_bytes >= self.0.capacity_bytes / 100 * (100 + RESERVE_PERCENT);
            let mut queue = lock(&self.0.queue);
            if is_beyond_reserve || queue.is_closed || queue.fields.len() >= 2 * QUEUE_BYTES {
                queue.lost += 1;
                return None;
            }
            if queue.fields.is_empty() || is_urgent {
                self.0.wake.notify_one();
            }
            queue.fields.extend_from_slice(fields);
            (queue.queued, queue.is_urgent) = (queue.queued + 1, queue.is_urgent || is_urgent);
            if queue.fields.len() >= QUEUE_BYTES {
                self.0.is_full.store(true, Ordering::Relaxed);
            }
            Some(queue.queued)
        })
    }

    /// Has the next record follow a head that was signed, if the spool has fallen behind it.
    pub fn resume_after(&self, head: Head) {
        lock(&self.0.queue).resume = Some(head);
    }

    /// Returns a page of the durable records after a number. Blocks.
    pub fn read(&self, after: u64) -> io::Result<RecordsPage> {
        let SpoolState { head, trimmed, held_bytes, .. } = self.state();
        let mut lines = Vec::new();
        for skip in (0..).take_while(|_| after < head.number) {
            let Some(part) = lock(&self.0.files).for_reading(after, skip)? else { break };
            lines = part.read(after)?;
            if !lines.is_empty() {
                break;
            }
        }
        Ok(RecordsPage { stream: self.0.stream.clone(), head, trimmed, held_bytes, lines: lines.into() })
    }

    /// Removes whole files of records up to a number. Blocks.
    pub fn trim(&self, number: u64) -> io::Result<()> {
        let trimmed = lock(&self.0.files).trim(number);
        self.0.publish(|_| {});
        trimmed
    }

    /// Ends the thread once it has written the queue. Later records are lost.
    pub fn close(&self) {
        lock(&self.0.queue).is_closed = true;
        self.0.wake.notify_one();
    }
}

impl Shared {
    /// Changes the figures, and counts the files anew.
    fn publish(&self, change: impl FnOnce(&mut SpoolState)) {
        let is_long = lock(&self.queue).fields.len() >= QUEUE_BYTES;
        let files = lock(&self.files);
        self.state.send_modify(|state| {
            change(state);
            state.held_bytes = files.parts.iter().map(|part| part.bytes).sum();
            state.trimmed = files.parts.front().map_or(0, |first| first.first.saturating_sub(1));
            let is_full = is_long || state.failure.is_some() || state.held_bytes >= self.capacity_bytes;
            self.is_full.store(is_full, Ordering::Relaxed);
        });
    }

    /// Waits for records, and exchanges them for an empty buffer. Returns the head to go on from; nothing at the end.
    fn take(&self, fields: &mut Vec<u8>, head: Head) -> Option<Head> {
        let queue = self.wake.wait_while(lock(&self.queue), |queue| queue.fields.is_empty() && !queue.is_closed);
        let queue = queue.unwrap_or_else(PoisonError::into_inner);
        let waited = self.wake.wait_timeout_while(queue, COMMIT_EVERY, |queue| !queue.is_urgent && !queue.is_closed);
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        std::mem::swap(fields, &mut queue.fields);
        queue.is_urgent = false;
        (!fields.is_empty()).then(|| queue.resume.take().filter(|signed| signed.number > head.number).unwrap_or(head))
    }

    fn write_all(&self) {
        let (mut fields, mut lines, mut head) = (Vec::new(), Vec::new(), self.state.borrow().head);
        while let Some(before) = self.take(&mut fields, head) {
            head = before;
            chain::lines(&fields).for_each(|fields| chain::append(&self.stream, &mut head, fields, &mut lines));
            let mut was_full = false;
            while let Err(error) = self.check_room(was_full).and_then(|()| self.write(before.number + 1, &lines)) {
                was_full = error.kind() == io::ErrorKind::StorageFull;
                self.publish(|state| state.failure = Some(error.to_string()));
                let queue = self.wake.wait_timeout_while(lock(&self.queue), RETRY_AFTER, |queue| !queue.is_closed);
                if queue.unwrap_or_else(PoisonError::into_inner).0.is_closed {
                    return;
                }
            }
            self.publish(|state| {
                state.written = (state.written.0 + head.number - before.number, state.written.1 + lines.len() as u64);
                (state.head, state.failure) = (head, None);
            });
            for buffer in [&mut fields, &mut lines] {
                buffer.clear();
                buffer.shrink_to(1 << 20);
            }
        }
    }

    /// Fails until a file system that was full has more than scraps of room. Otherwise every file that the node replaces there
    /// would make a gateway ready for a moment.
    fn check_room(&self, was_full: bool) -> io::Result<()> {
        let Some(folder) = self.folder.as_deref().filter(|_| was_full) else { return Ok(()) };
        let space = rustix::fs::statvfs(folder)?;
        let wanted_bytes = RESUME_BYTES_MIN.min(space.f_blocks.saturating_mul(space.f_frsize) / 4);
        match space.f_bavail.saturating_mul(space.f_frsize) < wanted_bytes {
            true => Err(rustix::io::Errno::NOSPC.into()),
            false => Ok(()),
        }
    }

    fn write(&self, first: u64, lines: &[u8]) -> io::Result<()> {
        let mut part = lock(&self.files).for_writing(first, FILE_BYTES.min(self.capacity_bytes / FILES_MIN))?;
        part.append(lines, self.folder.as_deref())?;
        lock(&self.files).handle_written(part);
        Ok(())
    }
}
