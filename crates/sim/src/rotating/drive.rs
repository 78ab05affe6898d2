//! The time that a rotating drive and its file system take: seeks, rotation, zones, a queue, and the file system's log.

use plinth_journal::{Action, Area, Completion, Disk, Fill, Operation, SegmentIndex, Waker};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The drive's size in bytes.
pub(super) const DRIVE_BYTES: u64 = 20_000_000_000_000;
/// One turn at 7,200 a minute, in seconds.
const ROTATION: f64 = 1.0 / 120.0;
/// Bytes a second on the outermost and on the innermost track.
const RATES: (f64, f64) = (270e6, 130e6);
/// A seek takes the first time, and the second by the root of its share of the stroke, in seconds.
const SEEK: (f64, f64) = (0.001, 0.014);
/// How far ahead of the head an operation may begin without a seek.
const READ_AHEAD_BYTES: u64 = 128 << 10;
/// Operations among which the drive chooses.
const QUEUE_DEPTH: usize = 32;
/// Each second that an operation has waited counts as so many less of positioning, so that far ones don't starve.
const AGEING: f64 = 0.02;
/// The file system's log lies in the middle.
const LOG_ADDRESS: u64 = DRIVE_BYTES / 2;
const BLOCK_BYTES: u64 = 4096;
/// Files whose inodes one read brings in, when a folder is listed for the first time.
const INODES_PER_READ: usize = 64;

/// What a drive has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Seeks for reads.
    pub read_seeks: u64,
    /// Seeks for writes, those to the file system's log included.
    pub write_seeks: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// The time for which it was busy.
    pub busy: Duration,
}

struct Waiting {
    operation: Operation,
    since: Instant,
}

/// A disk that takes the time of a rotating drive. `M` keeps the bytes; an operation reaches it when it completes.
pub struct Spinning<M> {
    medium: M,
    /// Bytes of the drive from the start of one segment to that of the next: few segments still span the whole stroke.
    stride: u64,
    /// The clock outside. It stands still while somebody waits in `reap`.
    clock: Box<dyn Fn() -> Instant>,
    start: Instant,
    /// The end of the last such wait.
    waited_until: Instant,
    free_at: Instant,
    head: u64,
    waiting: Vec<Waiting>,
    /// What ends at `free_at`.
    serving: Option<Operation>,
    /// For segments whose blocks were only set aside: how far they are written, and whether the log has yet to say so.
    unwritten: BTreeMap<SegmentIndex, (u64, bool)>,
    counts: Arc<Mutex<Counts>>,
}

impl<M: Disk> Spinning<M> {
    /// Opens a drive with room for so many segments, which takes the time of listing its files.
    pub fn open(medium: M, segments_max: u32, clock: Box<dyn Fn() -> Instant>, counts: Arc<Mutex<Counts>>) -> Self {
        let (stride, start) = (DRIVE_BYTES / (u64::from(segments_max) + 1), clock());
        let (waiting, serving, unwritten) = Default::default();
        let mut drive = Spinning {
            medium,
            stride,
            clock,
            start,
            waited_until: start,
            free_at: start,
            head: 0,
            waiting,
            serving,
            unwritten,
            counts,
        };
        for (segment, _) in drive.medium.segments().into_iter().step_by(INODES_PER_READ) {
            drive.transfer(drive.address(Area::Segment(segment), 0), 8 * BLOCK_BYTES, true);
        }
        drive
    }

    /// Returns what keeps the bytes. Operations in flight are lost.
    pub fn into_medium(self) -> M {
        self.medium
    }

    /// Returns when the drive has done, or will have done, what it has begun.
    pub fn free_at(&self) -> Instant {
        self.free_at
    }

    fn address(&self, area: Area, offset: u64) -> u64 {
        match area {
            Area::Super => offset,
            Area::Segment(segment) => (u64::from(segment.0) + 1) * self.stride + offset,
        }
    }

    /// Returns the seconds until the head is at an address, and whether it has to seek.
    fn positioning(&self, address: u64) -> (f64, bool) {
        if (self.head..=self.head + READ_AHEAD_BYTES).contains(&address) {
            return ((address - self.head) as f64 / rate(address), false);
        }
        let seek = SEEK.0 + SEEK.1 * (address.abs_diff(self.head) as f64 / DRIVE_BYTES as f64).sqrt();
        let angle = (address as f64 / (rate(address) * ROTATION)).fract();
        let arrival = ((self.free_at - self.start).as_secs_f64() + seek) / ROTATION;
        (seek + (angle - arrival).rem_euclid(1.0) * ROTATION, true)
    }

    fn transfer(&mut self, address: u64, bytes: u64, is_read: bool) {
        let (positioning, seeks) = self.positioning(address);
        let time = Duration::from_secs_f64(positioning + bytes as f64 / rate(address));
        (self.free_at, self.head) = (self.free_at + time, address + bytes);
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.busy += time;
        counts.read_bytes += if is_read { bytes } else { 0 };
        *(if is_read { &mut counts.read_seeks } else { &mut counts.write_seeks }) += u64::from(seeks);
    }

    /// Makes an area durable. Writes go straight to the platter, so only the file system's log is left.
    fn sync(&mut self, area: Area) {
        if let Area::Segment(segment) = area
            && self.unwritten.get_mut(&segment).is_some_and(|(_, is_owed)| std::mem::take(is_owed))
        {
            self.transfer(LOG_ADDRESS, BLOCK_BYTES, false);
        }
    }

    fn carry_out(&mut self, action: &Action) {
        match *action {
            Action::Read { area, offset, ref buffer } => {
                self.transfer(self.address(area, offset), buffer.len() as u64, true)
            }
            Action::Write { area, offset, ref parts, durable } => {
                let bytes = parts.iter().map(|part| part.len() as u64).sum();
                self.transfer(self.address(area, offset), bytes, false);
                // The second head of a segment is written early, and says nothing of the blocks before it.
                if let Area::Segment(segment) = area
                    && let Some((end, is_owed)) = self.unwritten.get_mut(&segment).filter(|it| offset + bytes > it.0)
                {
                    (*end, *is_owed) = (if offset <= *end + BLOCK_BYTES { offset + bytes } else { *end }, true);
                }
                if durable {
                    self.sync(area);
                }
            }
            Action::Sync { area } => self.sync(area),
            Action::Create { segment, bytes, fill } => {
                match fill {
                    Fill::Written => self.transfer(self.address(Area::Segment(segment), 0), bytes, false),
                    Fill::Allocated => drop(self.unwritten.insert(segment, (0, false))),
                }
                self.transfer(LOG_ADDRESS, BLOCK_BYTES, false);
            }
            Action::Remove { .. } => self.transfer(LOG_ADDRESS, BLOCK_BYTES, false),
        }
    }

    /// Begins the operation that is nearest in time, of those that were there when the drive came free.
    fn begin_next(&mut self) {
        let Some(first) = self.waiting.first().filter(|_| self.serving.is_none()) else { return };
        self.free_at = self.free_at.max(first.since);
        let cost = |Waiting { operation, since }: &Waiting| match operation.action {
            Action::Read { area, offset, .. } | Action::Write { area, offset, .. } => {
                self.positioning(self.address(area, offset)).0 - AGEING * (self.free_at - *since).as_secs_f64()
            }
            _ => f64::MIN,
        };
        let queue = self.waiting.iter().take(QUEUE_DEPTH).take_while(|it| it.since <= self.free_at).map(cost);
        let nearest = queue.enumerate().min_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(at, _)| at);
        let operation = self.waiting.remove(nearest).operation;
        self.carry_out(&operation.action);
        self.serving = Some(operation);
    }
}

/// Returns the bytes a second at an address.
fn rate(address: u64) -> f64 {
    RATES.0 - (RATES.0 - RATES.1) * (address as f64 / DRIVE_BYTES as f64).min(1.0)
}

impl<M: Disk> Disk for Spinning<M> {
    fn segments(&self) -> Vec<(SegmentIndex, u64)> {
        self.medium.segments()
    }

    fn room(&self) -> usize {
        self.medium.room() - self.waiting.len() - usize::from(self.serving.is_some())
    }

    fn submit(&mut self, operation: Operation) {
        self.waiting.push(Waiting { operation, since: (self.clock)().max(self.waited_until) });
        self.begin_next();
    }

    fn reap(&mut self, timeout: Option<Duration>, completions: &mut Vec<Completion>) {
        let mut waits = timeout != Some(Duration::ZERO);
        let now = (self.clock)();
        while let Some(operation) = self.serving.take_if(|_| std::mem::take(&mut waits) || self.free_at <= now) {
            self.waited_until = self.free_at;
            let before = completions.len();
            self.medium.submit(operation);
            while completions.len() == before {
                self.medium.reap(None, completions);
            }
            self.begin_next();
        }
    }

    fn waker(&self) -> Waker {
        // Nobody sleeps in `reap`.
        Waker::new(|| {})
    }

    fn next_completion(&self) -> Option<Instant> {
        self.serving.as_ref().map(|_| self.free_at)
    }
}
