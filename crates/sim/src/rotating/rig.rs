//! One storage engine on one rotating drive, driven from event to event, and the tool that fills that drive.

use super::drive::{Counts, DRIVE_BYTES, Spinning};
use super::heads::Heads;
use bytes::Bytes;
use plinth_journal::sim::SeededRng;
use plinth_journal::{
    Action, Append, Area, Disk, DiskIdentity, Fill, Format, OpId, Operation, Recovery, Refused, SegmentIndex, Stream,
};
use plinth_memory::buffer::AlignedBuf;
use plinth_protocol::frame::{FRAME_BYTES, FRAME_PAYLOAD_BYTES, fragment_bytes, write_trailer};
use plinth_protocol::storage::{DeleteFragments, DeviceClass, IoClass, ReadFrames, StorageAction};
use plinth_protocol::stripe::{Code, FragmentHeader, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::{ClusterId, DiskId, FragmentId, Incarnation, PgId, StripeId, WriterId};
use plinth_storage::tombstone::KIND_FRAGMENT;
use plinth_storage::{Answer, DiskStatsSnapshot, Engine, EngineOptions, Opened, Request, Responder};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const IDENTITY: DiskIdentity = DiskIdentity { cluster: ClusterId(7), disk: DiskId(9), incarnation: Incarnation(1) };
/// What a full drive holds when writes stop.
const FULL_BYTES: u64 = DRIVE_BYTES / 100 * 85;
/// The least time of a turn of the engine.
const TURN: Duration = Duration::from_micros(1);
/// Writers whose stripes lie side by side on a disk.
const WRITERS: u64 = 100;
const TURNS_AT_A_TIME: usize = 16;
const DELETES_AT_A_TIME: usize = 256;

/// What a drive is filled with.
#[derive(Debug, Clone, Copy)]
pub struct Filling {
    /// How many fragments.
    pub fragments: u64,
    /// The bytes of each, without its trailers.
    pub payload_bytes: usize,
    /// The size of segments.
    pub segment_bytes: u32,
}

impl Filling {
    /// Returns a filling with fragments of so many whole frames, in segments of the default size.
    pub fn of_frames(fragments: u64, frames: usize) -> Filling {
        Filling { fragments, payload_bytes: frames * FRAME_PAYLOAD_BYTES, segment_bytes: 256 << 20 }
    }

    fn bytes(&self) -> u64 {
        self.fragments * (fragment_bytes(self.payload_bytes) as u64 + 4096)
    }

    fn segments_max(&self) -> u32 {
        (self.bytes() / u64::from(self.segment_bytes) * 20 / 17 + 24) as u32
    }

    fn header(&self, number: u64) -> FragmentHeader {
        let (stripe, each) = (StripeId::new(WriterId(1 + number % WRITERS), number, 77), self.payload_bytes as u32);
        FragmentHeader {
            fragment: FragmentId { stripe, index: 0 },
            stripe: StripeRef {
                stripe,
                pg: PgId(1),
                generation: 1,
                code: Code::new(8, 3),
                payload_bytes: u64::from(each) * 8,
                fragment_payload_bytes: each,
                missing: None,
                plain_bytes: None,
                sealing: None,
                pack_offset: None,
                skipped: None,
                is_narrow: false,
                away: None,
            },
            owner: None,
            made: 1,
            envelope: None,
            is_compressed: false,
            kek: None,
        }
    }

    /// Writes the records straight to a journal, since an engine would check every byte of them.
    fn write(&self, mut now: Instant) -> Heads {
        let format = Format {
            identity: IDENTITY,
            segment_bytes: self.segment_bytes,
            segment_count_max: self.segments_max(),
            segment_count_initial: 1,
            fill: Fill::Allocated,
            stamp: 0x5eed,
        };
        let mut disk = Heads::default();
        plinth_journal::format(&mut disk, &format).expect("the medium is empty");
        let opened = Recovery::start(disk, None).and_then(|it| it.resume(now, EngineOptions::default().journal));
        let (mut journal, mut disk) = opened.expect("the medium is formatted");
        let payload = AlignedBuf::zeroed(fragment_bytes(self.payload_bytes)).freeze();
        let (mut number, mut completions) = (0, Vec::new());
        while number < self.fragments || !journal.is_idle() {
            while number < self.fragments {
                let (body, payload) = (&self.header(number).to_wire(), payload.clone());
                let append = Append { stream: Stream::Main, kind: KIND_FRAGMENT, body, payload, reserve: false };
                match journal.append_unchecked(append, 0) {
                    Err(Refused::Busy) => break,
                    appended => number += appended.map(|_| 1).expect("the drive has room"),
                }
                if number == self.fragments {
                    journal.stop();
                }
            }
            while let Some(operation) = journal.poll_disk(now) {
                disk.submit(operation);
            }
            disk.reap(None, &mut completions);
            completions.drain(..).for_each(|completion| journal.handle_completion(now, completion));
            while journal.poll_event().is_some() {}
            now += Duration::from_millis(1);
        }
        disk
    }
}

/// How long requests of one class have taken.
#[derive(Debug, Clone, Default)]
pub struct Latencies(Vec<Duration>);

impl Latencies {
    /// Returns the time within which 99 % were answered.
    pub fn p99(&mut self) -> Duration {
        self.0.sort_unstable();
        self.0[self.0.len() * 99 / 100]
    }
}

/// The way back of a request.
pub struct Reply {
    asked: Instant,
    clock: Rc<Cell<Instant>>,
    times: Rc<RefCell<Latencies>>,
}

impl Responder for Reply {
    fn is_cancelled(&self) -> bool {
        false
    }

    fn reserve(&mut self, _: u64) -> bool {
        true
    }

    fn answer(self, answer: Answer) {
        answer.expect("the drive is sound");
        self.times.borrow_mut().0.push(self.clock.get() - self.asked);
    }
}

/// An engine on a filled drive.
pub struct Rig {
    /// The engine.
    pub engine: Engine<Reply>,
    /// How long its start has taken on the drive.
    pub start: Duration,
    disk: Spinning<Heads>,
    filling: Filling,
    options: EngineOptions,
    clock: Rc<Cell<Instant>>,
    counts: Arc<Mutex<Counts>>,
    rng: SeededRng,
}

impl Rig {
    /// Fills a drive, and starts an engine that takes it for this class. Its scrub reads as fast as that of a full drive.
    pub fn fill(filling: Filling, class: DeviceClass) -> Rig {
        let (defaults, now) = (EngineOptions::default(), tokio::time::Instant::now().into_std());
        let scrub_every = defaults.scrub_every.mul_f64(filling.bytes() as f64 / FULL_BYTES as f64);
        Rig::open(filling.write(now), filling, EngineOptions { class, scrub_every, ..defaults }, now)
    }

    fn open(medium: Heads, filling: Filling, options: EngineOptions, now: Instant) -> Rig {
        let (clock, counts) = (Rc::new(Cell::new(now)), Arc::<Mutex<Counts>>::default());
        let outside = clock.clone();
        let disk = Spinning::open(medium, filling.segments_max(), Box::new(move || outside.get()), counts.clone());
        let start = if options.class == DeviceClass::Hdd { Recovery::start_quickly } else { Recovery::start };
        let opened = start(disk, Some(IDENTITY)).and_then(|recovery| Engine::recover(now, recovery, options.clone()));
        let Opened { engine, disk, report } = opened.expect("the drive mounts");
        assert!(report.damage.is_empty() && report.checkpoint_rejected.is_none(), "{report:?}");
        clock.set(disk.free_at());
        Rig { engine, start: disk.free_at() - now, disk, filling, options, clock, counts, rng: SeededRng::new(1) }
    }

    /// Cuts the power, and starts again.
    pub fn crash(self) -> Rig {
        let Rig { engine, disk, filling, options, clock, .. } = self;
        drop(engine);
        Rig::open(disk.into_medium(), filling, options, clock.get())
    }

    /// Stops cleanly, and starts again: with a scrub that reads nothing for weeks, if it `rests`.
    pub fn restart(mut self, rests: bool) -> Rig {
        self.engine.request_checkpoint();
        self.engine.handle_shutdown();
        self.run_until(|rig| rig.engine.is_finished());
        if rests {
            self.options.scrub_every *= 1_000_000;
        }
        self.crash()
    }

    /// Returns the rig's time.
    pub fn now(&self) -> Instant {
        self.clock.get()
    }

    /// Returns what the drive has done since the start.
    pub fn counts(&self) -> Counts {
        *self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns within which time the scrub shall read everything.
    pub fn scrub_every(&self) -> Duration {
        self.options.scrub_every
    }

    /// Takes one turn, and goes on to the next event, but not beyond `end`.
    fn turn(&mut self, end: Instant) {
        let now = self.now();
        self.engine.handle_turn(now);
        while self.disk.room() > 0
            && let Some(operation) = self.engine.poll_disk(now)
        {
            self.disk.submit(operation);
        }
        let next = [self.engine.deadline(), self.disk.next_completion()].into_iter().flatten().fold(end, Instant::min);
        self.clock.set(next.max(now + TURN));
        let mut completions = Vec::new();
        self.disk.reap(Some(Duration::ZERO), &mut completions);
        completions.into_iter().for_each(|completion| self.engine.handle_completion(self.clock.get(), completion));
    }

    /// Lets time pass until something holds.
    fn run_until(&mut self, holds: impl Fn(&Rig) -> bool) {
        while !holds(self) {
            self.turn(self.now() + Duration::from_secs(1));
        }
    }

    /// Lets the engine do its own work until its counters are as wanted.
    pub fn work_until(&mut self, holds: impl Fn(&DiskStatsSnapshot) -> bool) {
        while !holds(&self.engine.stats().snapshot()) {
            (0..TURNS_AT_A_TIME).for_each(|_| self.turn(self.now() + Duration::from_secs(1)));
        }
    }

    fn ask(&mut self, class: IoClass, action: StorageAction, payload: Bytes, times: &Rc<RefCell<Latencies>>) {
        let (asked, deadline) = (self.now(), self.now() + Duration::from_secs(3600));
        let responder = Reply { asked, clock: self.clock.clone(), times: times.clone() };
        self.engine.handle_request(asked, Request { class, action, payload, arrived: asked, deadline, responder });
    }

    /// Reads so many frames of a fragment whose number is a multiple of 4.
    fn read(&mut self, class: IoClass, count: u16, times: &Rc<RefCell<Latencies>>) {
        let fragment = self.filling.header(self.rng.below(self.filling.fragments) / 4 * 4).fragment;
        self.ask(class, StorageAction::Read(ReadFrames { fragment, first: 0, count }), Bytes::new(), times);
    }

    /// Writes so many more fragments, one after the other.
    pub fn put(&mut self, fragments: u64) {
        for number in self.filling.fragments..self.filling.fragments + fragments {
            let times = Rc::default();
            self.write(number, &times);
            self.run_until(|_| !times.borrow().0.is_empty());
        }
    }

    fn write(&mut self, number: u64, times: &Rc<RefCell<Latencies>>) {
        let header = self.filling.header(number);
        let mut frames = AlignedBuf::zeroed(fragment_bytes(self.filling.payload_bytes));
        frames.chunks_mut(FRAME_BYTES).zip(0..).for_each(|(frame, at)| write_trailer(frame, header.fragment, at));
        self.ask(IoClass::Write, StorageAction::Put(header), frames.freeze(), times);
    }

    /// Deletes three of each four among the first so many fragments, which has their segments compacted.
    pub fn thin_out(&mut self, fragments: u64) {
        let filling = self.filling;
        let dead = Vec::from_iter((0..fragments).filter(|number| number % 4 > 0).map(|it| filling.header(it).fragment));
        for some in dead.chunks(DELETES_AT_A_TIME) {
            let (delete, times) = (DeleteFragments { fragments: some.to_vec(), generations: vec![] }, Rc::default());
            self.ask(IoClass::Background, StorageAction::Delete(delete), Bytes::new(), &times);
            self.run_until(|_| !times.borrow().0.is_empty());
        }
    }

    /// Has clients read single frames at random moments, so many a second, and repair keep so many reads of whole
    /// fragments waiting. Returns the clients' latencies, and how many reads repair has got.
    pub fn serve(&mut self, lasts: Duration, per_second: f64, repairs: usize) -> (Latencies, usize) {
        self.serve_beside(lasts, per_second, repairs, |rig, _, times| rig.read(IoClass::Repair, u16::MAX, times))
    }

    /// As [`Rig::serve`], with writes of new fragments in the place of repair.
    pub fn serve_with_writes(&mut self, lasts: Duration, per_second: f64, writes: usize) -> (Latencies, usize) {
        self.serve_beside(lasts, per_second, writes, |rig, number, times| {
            rig.write(rig.filling.fragments + number, times)
        })
    }

    /// Serves the clients' reads, and keeps `depth` other requests waiting, each of which `ask` makes.
    fn serve_beside(
        &mut self,
        lasts: Duration,
        per_second: f64,
        depth: usize,
        ask: impl Fn(&mut Rig, u64, &Rc<RefCell<Latencies>>),
    ) -> (Latencies, usize) {
        let (end, mut next, mut asked) = (self.now() + lasts, self.now(), 0);
        let (clients, others) = <(Rc<RefCell<Latencies>>, Rc<RefCell<Latencies>>)>::default();
        while self.now() < end {
            if self.now() >= next {
                self.read(IoClass::Read, 1, &clients);
                let share = (self.rng.below(1 << 20) + 1) as f64 / f64::from(1 << 20);
                next += Duration::from_secs_f64(-share.ln() / per_second);
            }
            while asked < others.borrow().0.len() + depth {
                ask(self, asked as u64, &others);
                asked += 1;
            }
            self.turn(next.min(end));
        }
        (clients.take(), others.take().0.len())
    }
}

/// Returns the random reads of 4 KiB that the bare drive does in a second, with so many waiting.
pub fn random_reads_per_second(depth: u64) -> f64 {
    const READS: u64 = 5_000;
    const SEGMENTS: u32 = 70_000;
    let start = tokio::time::Instant::now().into_std();
    let mut drive = Spinning::open(Heads::default(), SEGMENTS, Box::new(move || start), Arc::default());
    let (mut rng, mut completions) = (SeededRng::new(1), Vec::new());
    for number in 0..READS + depth {
        if number >= depth {
            drive.reap(None, &mut completions);
        }
        let (area, offset) = (Area::Segment(SegmentIndex(rng.below(SEGMENTS.into()) as u32)), rng.below(1 << 16) << 12);
        drive.submit(Operation {
            id: OpId(number),
            action: Action::Read { area, offset, buffer: AlignedBuf::zeroed(4096) },
        });
    }
    READS as f64 / (drive.free_at() - start).as_secs_f64()
}
