//! `UringDisk`, the real disk: a folder of files, opened with O_DIRECT and driven through one io_uring.
//!
//! The ring belongs to the thread that made it (SINGLE_ISSUER), and delivers completions only when that thread asks
//! (DEFER_TASKRUN). All data goes through it: writes, reads and syncs of segments and super area, and the zeros of a
//! new segment if they are written. A write that must be durable at once carries RWF_DSYNC. Each operation keeps its
//! buffers until the kernel has completed it; dropping the disk waits for that.
//!
//! An operation that meets a shortage of descriptors or memory, EAGAIN or EINTR is postponed and retried: these errors
//! say nothing about the disk. Only a sync is never retried, because the kernel may have dropped the data that it could
//! not write.
#![allow(clippy::disallowed_methods)]

#[cfg(test)]
mod tests;

use crate::disk::{
    Action, Area, Completion, Disk, DiskError, Done, Fill, OPERATIONS_MAX, OpId, Operation, SegmentIndex, Waker,
};
use crate::error::JournalError;
use crate::folder::{Folder, NotOpen, SEGMENTS_WAIT_MAX, Use, is_shortage};
use crate::open_segments::Usage;
use crate::ring;
use bytes::Bytes;
use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{IoUring, opcode, squeue};
use plinth_memory::buffer::AlignedBuf;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::marker::PhantomData;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Entries of the submission queue: each flight has at most one, and the wake-up has one.
const ENTRIES: u32 = 512;
/// Bytes of zeros that one write puts into a new segment.
const ZEROS_BYTES: usize = 1 << 20;
/// Names the read of the wake-up counter.
const WAKE: u64 = u64::MAX;
/// Pause before an operation that has met a shortage or a lock is started again.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// Least time between two log lines about shortages.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

/// A segment on its way into being.
struct Creation {
    /// Zeros written so far.
    written: u64,
    step: CreationStep,
    /// Until it has its name.
    file: Option<File>,
}

impl Creation {
    /// Returns whether its file could not be named, and is closed. After a shortage such a creation begins anew.
    fn is_abandoned(&self) -> bool {
        self.file.is_none() && self.step != CreationStep::SyncDirectory
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CreationStep {
    Allocate,
    Zero,
    Sync,
    SyncDirectory,
}

/// An operation from its submission to its completion.
struct Flight {
    id: OpId,
    action: Action,
    /// The parts of a write, as the kernel reads them.
    vector: Vec<libc::iovec>,
    /// The segment that it keeps open while it is in the ring.
    uses: Option<(SegmentIndex, Usage)>,
    creation: Option<Creation>,
    /// Bytes of its longest short transfer. It is repeated as a whole for as long as that grows.
    transferred: u64,
    /// When it first found its segment locked.
    locked_since: Option<Instant>,
}

/// Why a flight is not in the ring.
enum Halt {
    /// It waits until another operation has ended, and a file can be closed.
    Crowded,
    /// It is started again after a pause.
    Postponed,
    Failed(DiskError),
}

/// A disk in a folder. Lives on the thread that made it.
pub struct UringDisk {
    ring: IoUring,
    folder: Folder,
    flights: Vec<Option<Flight>>,
    free: Vec<usize>,
    /// Flights that wait for a file to be closed; writes and syncs first.
    crowded: VecDeque<usize>,
    /// Flights that are started again at `retry_at`.
    postponed: Vec<usize>,
    retry_at: Option<Instant>,
    warned_at: Option<Instant>,
    /// Operations that failed before they reached the ring.
    failed: Vec<Completion>,
    zeros: Bytes,
    wake: Arc<File>,
    wake_buffer: Box<[u8; 8]>,
    is_wake_armed: bool,
    /// Not to be sent to another thread: the ring would refuse its calls.
    thread: PhantomData<*const ()>,
}

impl UringDisk {
    /// Opens a formatted folder and locks it against other processes.
    pub fn open(folder: &Path) -> Result<UringDisk, JournalError> {
        UringDisk::over(Folder::open(folder, Use::Mount, open_files_max())?)
    }

    /// Opens a formatted folder to look at it. Nothing in it changes: writes fail. While a journal is mounted there, this
    /// fails with `Locked`, and as long as the disk is open, none can be mounted.
    pub fn open_read_only(folder: &Path) -> Result<UringDisk, JournalError> {
        UringDisk::over(Folder::open(folder, Use::Read, open_files_max())?)
    }

    /// Makes the super area in an empty folder (made where absent) and opens it. Refuses a folder
    /// that carries anything but an empty `lost+found`.
    pub fn create(folder: &Path) -> Result<UringDisk, JournalError> {
        UringDisk::over(Folder::create(folder, open_files_max())?)
    }

    fn over(folder: Folder) -> Result<UringDisk, JournalError> {
        let failed = |what: &str| {
            let what = what.to_string();
            move |source| JournalError::Folder { what, source }
        };
        Ok(UringDisk {
            ring: ring::make(ENTRIES)?,
            folder,
            flights: (0..OPERATIONS_MAX).map(|_| None).collect(),
            free: (0..OPERATIONS_MAX).rev().collect(),
            crowded: VecDeque::new(),
            postponed: Vec::new(),
            retry_at: None,
            warned_at: None,
            failed: Vec::new(),
            zeros: AlignedBuf::zeroed(ZEROS_BYTES).freeze(),
            wake: Arc::new(eventfd().map_err(failed("make the wake-up counter"))?),
            wake_buffer: Box::new([0; 8]),
            is_wake_armed: false,
            thread: PhantomData,
        })
    }

    /// Puts an entry into the submission queue.
    fn push(&mut self, entry: squeue::Entry, name: u64) {
        let entry = entry.user_data(name);
        // SAFETY: whatever the entry points to belongs to a flight (or to the disk itself: zeros,
        // wake buffer) that is dropped only after the entry's completion; see `Drop`.
        let pushed = unsafe { self.ring.submission().push(&entry) };
        pushed.expect("the queue has room for every flight and the wake-up");
    }

    /// Returns the descriptor of an area, whose file is opened if need be. A file that is gone is never made anew, and one
    /// that was cut short is not extended by a write.
    fn descriptor(&mut self, area: Area, is_write: bool, locked_since: &mut Option<Instant>) -> Result<Fd, Halt> {
        let Area::Segment(segment) = area else { return Ok(Fd(self.folder.superblock.as_raw_fd())) };
        let wanted = *self.folder.segments.get(&segment).ok_or(Halt::Failed(DiskError::NoArea(area)))?;
        match self.folder.open_segment(segment) {
            Ok(done) if is_write && done < wanted => Err(Halt::Failed(DiskError::Short { done, wanted })),
            Ok(_) => Ok(Fd(self.folder.open.get(segment).expect("just opened").file.as_raw_fd())),
            Err(NotOpen::Crowded) => Err(Halt::Crowded),
            Err(NotOpen::Locked) if locked_since.get_or_insert_with(Instant::now).elapsed() < SEGMENTS_WAIT_MAX => {
                Err(Halt::Postponed)
            }
            Err(NotOpen::Locked) => Err(Halt::Failed(DiskError::Locked(segment))),
            Err(NotOpen::Failed(error)) if error.kind() == io::ErrorKind::NotFound => {
                Err(Halt::Failed(DiskError::NoArea(area)))
            }
            Err(NotOpen::Failed(error)) => Err(self.halt(&error)),
        }
    }

    /// Sorts an error: a shortage postpones the operation, any other one ends it.
    fn halt(&mut self, error: &io::Error) -> Halt {
        if !error.raw_os_error().is_some_and(is_shortage) {
            return Halt::Failed(disk_error(error));
        }
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(%error, "disk operations wait for a resource of the process");
        }
        Halt::Postponed
    }

    /// Returns the entry with which a flight goes on.
    fn entry(&mut self, flight: &mut Flight) -> Result<squeue::Entry, Halt> {
        let Flight { action, vector, uses, creation, locked_since, .. } = flight;
        let (area, usage, entry) = match action {
            Action::Write { area, offset, parts, durable } => {
                let fd = self.descriptor(*area, true, locked_since)?;
                let usage = match *area {
                    Area::Segment(segment) => self.folder.open.usage_of_write(segment, *durable),
                    Area::Super if *durable => Usage::Settled,
                    Area::Super => Usage::Volatile,
                };
                let flags = if matches!(usage, Usage::Settled) { libc::RWF_DSYNC } else { 0 };
                let entry = if let [part] = parts.as_slice() {
                    opcode::Write::new(fd, part.as_ptr(), part.len() as u32).offset(*offset).rw_flags(flags).build()
                } else {
                    *vector = parts.iter().map(iovec).collect();
                    opcode::Writev::new(fd, vector.as_ptr(), vector.len() as u32)
                        .offset(*offset)
                        .rw_flags(flags)
                        .build()
                };
                (*area, usage, entry)
            }
            Action::Read { area, offset, buffer } => {
                let fd = self.descriptor(*area, false, locked_since)?;
                let entry = opcode::Read::new(fd, buffer.as_mut_ptr(), buffer.len() as u32).offset(*offset).build();
                (*area, Usage::Settled, entry)
            }
            Action::Sync { area } => {
                let fd = self.descriptor(*area, false, locked_since)?;
                let usage = match *area {
                    Area::Segment(segment) => self.folder.open.usage_of_sync(segment),
                    Area::Super => Usage::Settled,
                };
                (*area, usage, opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build())
            }
            Action::Create { segment, bytes, .. } => {
                if creation.as_ref().is_none_or(Creation::is_abandoned) {
                    *creation = None;
                    let file = self.folder.begin_segment(*segment).map_err(|error| self.halt(&error))?;
                    *creation = Some(Creation { written: 0, step: CreationStep::Allocate, file: Some(file) });
                }
                return Ok(self.creation_entry(creation.as_ref().expect("set just above"), *bytes));
            }
            Action::Remove { segment } => {
                self.folder.remove_segment(*segment).map_err(|error| self.halt(&error))?;
                return Ok(opcode::Fsync::new(Fd(self.folder.directory.as_raw_fd())).build());
            }
        };
        if let Area::Segment(segment) = area {
            self.folder.open.begin(segment, usage);
            *uses = Some((segment, usage));
        }
        Ok(entry)
    }

    /// Puts a flight into the ring, or wherever it waits.
    fn start(&mut self, index: usize, mut flight: Flight) {
        match self.entry(&mut flight) {
            Ok(entry) => {
                self.push(entry, index as u64);
                self.flights[index] = Some(flight);
            }
            Err(halt) => self.hold(index, flight, halt),
        }
    }

    fn hold(&mut self, index: usize, flight: Flight, halt: Halt) {
        match halt {
            Halt::Crowded if matches!(flight.action, Action::Read { .. }) => self.crowded.push_back(index),
            Halt::Crowded => self.crowded.push_front(index),
            Halt::Postponed => {
                self.postponed.push(index);
                self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_PAUSE);
            }
            Halt::Failed(error) => {
                if let (Action::Create { segment, .. }, Some(creation)) = (&flight.action, &flight.creation)
                    && creation.step != CreationStep::SyncDirectory
                {
                    self.folder.drop_unfinished(*segment);
                }
                self.free.push(index);
                return self.failed.push(Completion { id: flight.id, result: Err(error) });
            }
        }
        self.flights[index] = Some(flight);
    }

    /// Starts the waiting flights whose turn has come.
    fn resume(&mut self) {
        let mut due = Vec::from(std::mem::take(&mut self.crowded));
        if self.retry_at.take_if(|at| Instant::now() >= *at).is_some() {
            due.append(&mut self.postponed);
        }
        for index in due {
            let flight = self.flights[index].take().expect("a waiting flight keeps its place");
            self.start(index, flight);
        }
    }

    /// Takes the end of one entry; returns the operation's success. Its failure goes to `failed`.
    fn finish(&mut self, index: usize, result: i32) -> Option<Completion> {
        let mut flight = self.flights[index].take().expect("an entry's flight lives until its completion");
        if let Some((segment, usage)) = flight.uses.take() {
            self.folder.open.end(segment, usage, result >= 0);
        }
        let is_done = match &flight.action {
            Action::Write { parts, .. } => {
                let wanted = parts.iter().map(|part| part.len() as u64).sum();
                self.judge_transfer(result, wanted, &mut flight.transferred)
            }
            Action::Read { buffer, .. } => self.judge_transfer(result, buffer.len() as u64, &mut flight.transferred),
            Action::Sync { .. } | Action::Remove { .. } if result < 0 => Err(Halt::Failed(DiskError::Errno(-result))),
            Action::Sync { .. } | Action::Remove { .. } => Ok(true),
            &Action::Create { segment, bytes, fill } => {
                let creation = flight.creation.as_mut().expect("its first entry has begun it");
                self.continue_creation(creation, segment, bytes, fill, result)
            }
        };
        match is_done {
            Ok(true) => {
                self.free.push(index);
                return Some(Completion { id: flight.id, result: Ok(done(flight.action)) });
            }
            Ok(false) => self.start(index, flight),
            Err(halt) => self.hold(index, flight, halt),
        }
        None
    }

    /// Returns whether a read or write is complete; false if it is to be repeated at once.
    fn judge_transfer(&mut self, result: i32, wanted: u64, transferred: &mut u64) -> Result<bool, Halt> {
        match u64::try_from(result) {
            Ok(done) if done == wanted => Ok(true),
            Ok(done) if done > std::mem::replace(transferred, done) => Ok(false),
            Ok(done) => Err(Halt::Failed(DiskError::Short { done, wanted })),
            Err(_) if is_shortage(-result) => Err(self.halt(&io::Error::from_raw_os_error(-result))),
            Err(_) => Err(Halt::Failed(DiskError::Errno(-result))),
        }
    }

    /// Takes the next step of a new segment: space, zeros where they are to be written, sync, name, sync of the directory.
    /// Returns whether that was the last one.
    fn continue_creation(
        &mut self,
        creation: &mut Creation,
        segment: SegmentIndex,
        bytes: u64,
        fill: Fill,
        result: i32,
    ) -> Result<bool, Halt> {
        let is_unsupported = creation.step == CreationStep::Allocate && result == -libc::EOPNOTSUPP;
        if result < 0 && !is_unsupported {
            let error = io::Error::from_raw_os_error(-result);
            let is_sync = matches!(creation.step, CreationStep::Sync | CreationStep::SyncDirectory);
            return Err(if is_sync { Halt::Failed(disk_error(&error)) } else { self.halt(&error) });
        }
        match creation.step {
            // Blocks that are set aside read as zeros, and the sync makes size and space durable before the segment
            // has a name: nothing that is written to it later depends on more than its own sync.
            CreationStep::Allocate if fill == Fill::Allocated && !is_unsupported => creation.step = CreationStep::Sync,
            CreationStep::Allocate => creation.step = CreationStep::Zero,
            CreationStep::Zero if result == 0 => return Err(self.halt(&io::ErrorKind::WriteZero.into())),
            CreationStep::Zero => {
                creation.written += result as u64;
                if creation.written == bytes {
                    creation.step = CreationStep::Sync;
                }
            }
            CreationStep::Sync => {
                let file = creation.file.take().expect("the file is ours until it has its name");
                if let Err(error) = self.folder.finish_segment(segment, file, bytes) {
                    return Err(self.halt(&error));
                }
                creation.step = CreationStep::SyncDirectory;
            }
            CreationStep::SyncDirectory => return Ok(true),
        }
        Ok(false)
    }

    fn creation_entry(&self, creation: &Creation, bytes: u64) -> squeue::Entry {
        let fd = Fd(creation.file.as_ref().unwrap_or(&self.folder.directory).as_raw_fd());
        match creation.step {
            CreationStep::Allocate => opcode::Fallocate::new(fd, bytes).build(),
            CreationStep::Zero => {
                let count = (bytes - creation.written).min(ZEROS_BYTES as u64) as u32;
                opcode::Write::new(fd, self.zeros.as_ptr(), count).offset(creation.written).build()
            }
            CreationStep::Sync | CreationStep::SyncDirectory => opcode::Fsync::new(fd).build(),
        }
    }

    fn arm_wake(&mut self) {
        if !self.is_wake_armed {
            let fd = Fd(self.wake.as_raw_fd());
            let entry = opcode::Read::new(fd, self.wake_buffer.as_mut_ptr(), 8).build();
            self.push(entry, WAKE);
            self.is_wake_armed = true;
        }
    }

    /// Submits what is queued and waits for one completion, at most as long as `timeout`.
    fn enter(&mut self, timeout: Option<Duration>) {
        let entered = match timeout {
            Some(Duration::ZERO) => {
                let mut queue = self.ring.submission();
                queue.sync();
                if queue.is_empty() && !queue.taskrun() {
                    return;
                }
                drop(queue);
                self.ring.submit()
            }
            Some(timeout) => {
                let time = Timespec::from(timeout);
                self.ring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&time))
            }
            None => self.ring.submit_and_wait(1),
        };
        match entered {
            Ok(_) => {}
            // Nothing happened in time, or the kernel wants us to reap first: the caller comes back.
            Err(error)
                if matches!(
                    error.raw_os_error(),
                    Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN | libc::ENOMEM)
                ) => {}
            // Flights can neither be finished nor given up: their memory is the kernel's.
            Err(error) => panic!("the ring of a disk is broken: {error}"),
        }
    }

    /// Sleeps until a waker is called, at most as long as `timeout`. The kernel counts a sleep in the ring as iowait, so an
    /// idle node would look overloaded.
    ///
    /// No call is missed: the ring's read empties the counter only while this thread is in the ring (DEFER_TASKRUN).
    fn sleep_outside_ring(&self, timeout: Option<Duration>) {
        let mut counter = libc::pollfd { fd: self.wake.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let time = timeout.map(|timeout| libc::timespec {
            tv_sec: timeout.as_secs().try_into().unwrap_or(libc::time_t::MAX),
            tv_nsec: timeout.subsec_nanos().into(),
        });
        let time = time.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
        // SAFETY: both pointers are to locals that outlive the call. After an error the caller comes back.
        unsafe { libc::ppoll(&mut counter, 1, time, std::ptr::null()) };
    }

    /// Takes what has ended, and starts what has waited for that or for its time.
    fn collect(&mut self, completions: &mut Vec<Completion>) {
        loop {
            let Some(entry) = self.ring.completion().next() else { break };
            if entry.user_data() == WAKE {
                self.is_wake_armed = false;
            } else if let Some(completion) = self.finish(entry.user_data() as usize, entry.result()) {
                completions.push(completion);
            }
        }
        self.resume();
        completions.append(&mut self.failed);
    }

    fn flights_count(&self) -> usize {
        OPERATIONS_MAX - self.free.len()
    }
}

fn iovec(part: &Bytes) -> libc::iovec {
    libc::iovec { iov_base: part.as_ptr().cast_mut().cast(), iov_len: part.len() }
}

fn done(action: Action) -> Done {
    match action {
        Action::Write { .. } => Done::Written,
        Action::Read { buffer, .. } => Done::Read(buffer),
        Action::Sync { .. } => Done::Synced,
        Action::Create { .. } => Done::Created,
        Action::Remove { .. } => Done::Removed,
    }
}

/// Returns how many files this process may open.
fn open_files_max() -> usize {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call fills a live rlimit. If it fails, the limit stays 0, and disks keep their fewest files.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) };
    usize::try_from(limit.rlim_cur).unwrap_or(usize::MAX)
}

fn disk_error(error: &io::Error) -> DiskError {
    match error.raw_os_error() {
        Some(libc::ENOSPC | libc::EDQUOT) => DiskError::NoSpace,
        Some(errno) => DiskError::Errno(errno),
        None => DiskError::Errno(libc::EIO),
    }
}

fn eventfd() -> io::Result<File> {
    // SAFETY: no memory is passed; the result is checked before it is used.
    let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and nobody else's.
    Ok(File::from(unsafe { OwnedFd::from_raw_fd(fd) }))
}

impl Disk for UringDisk {
    fn segments(&self) -> Vec<(SegmentIndex, u64)> {
        self.folder.segments.iter().map(|(segment, bytes)| (*segment, *bytes)).collect()
    }

    fn room(&self) -> usize {
        self.free.len()
    }

    fn submit(&mut self, operation: Operation) {
        operation.action.assert_aligned();
        let Operation { id, action } = operation;
        let index = self.free.pop().expect("the driver asks for room first");
        let (vector, uses, creation, locked_since) = (Vec::new(), None, None, None);
        self.start(index, Flight { id, action, vector, uses, creation, transferred: 0, locked_since });
    }

    fn reap(&mut self, timeout: Option<Duration>, completions: &mut Vec<Completion>) {
        let before = completions.len();
        completions.append(&mut self.failed);
        self.folder.open.trim();
        let has_wakers = Arc::strong_count(&self.wake) > 1;
        if has_wakers {
            self.arm_wake();
        }
        let nothing_comes = self.flights_count() == 0 && !has_wakers;
        let waits = completions.len() == before && !(timeout.is_none() && nothing_comes);
        // A completion that is here already must not be waited behind.
        self.collect(completions);
        let waits = waits && completions.len() == before && (self.is_wake_armed || !has_wakers);
        let until_retry = self.retry_at.map(|at| at.saturating_duration_since(Instant::now()));
        let timeout = timeout.into_iter().chain(until_retry).min();
        let is_idle = self.flights_count() == 0;
        if waits && is_idle && timeout != Some(Duration::ZERO) {
            self.sleep_outside_ring(timeout);
        }
        self.enter(if waits && !is_idle { timeout } else { Some(Duration::ZERO) });
        self.collect(completions);
    }

    fn waker(&self) -> Waker {
        let wake = Arc::clone(&self.wake);
        Waker::new(move || {
            // The counter is full only where nobody has slept for 2⁶⁴ calls: then nobody needs waking.
            let _ = (&*wake).write(&1u64.to_ne_bytes());
        })
    }
}

/// Waits until the kernel has given back all memory.
impl Drop for UringDisk {
    fn drop(&mut self) {
        if self.is_wake_armed {
            let _ = (&*self.wake).write(&1u64.to_ne_bytes());
        }
        let mut completions = Vec::new();
        loop {
            // Flights that are not in the ring are dropped: they might wait for ever.
            self.retry_at = None;
            self.free.extend(self.crowded.drain(..).chain(self.postponed.drain(..)));
            if self.flights_count() == 0 && !self.is_wake_armed {
                return;
            }
            self.enter(None);
            self.collect(&mut completions);
        }
    }
}
