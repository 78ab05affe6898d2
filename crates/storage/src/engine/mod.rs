//! The storage engine of one disk: a state machine that handles fragment requests and does no I/O itself.
//!
//! Requests come in through [`Engine::handle_request`], wait in the queue of their class, and become appends and reads
//! of the journal. The journal's events arrive in log order and are applied to the index in that order. So the index in
//! RAM always equals the index that a recovery of the durable records would build. No change is acknowledged before it
//! is durable.

mod background;
mod checkpointing;
mod compaction;
mod damage;
mod delete;
mod fsck;
mod hurry;
mod progress;
mod put;
mod read;
mod recovery;
mod request;
mod round;
mod scrub;
mod scrub_index;

pub use fsck::{DiskCheck, DiskPart, DiskProblem, PROBLEMS_TOLD_MAX, ScannedDisk, check_disk, scan_disk};
pub use recovery::{Opened, RecoveryReport};
pub use request::{Answer, Command, Request, Responder};

use crate::dead::DeadRecords;
use crate::index::{Index, IndexEntry};
use crate::queue::{Queues, limit};
use crate::space::{Space, stop_bytes};
use crate::stats::{DiskStats, add};
use background::Background;
use bytes::Bytes;
use plinth_journal::{
    Completion, Event, Journal, JournalOptions, NewSegments, Operation, Placed, ReadToken, SegmentIndex, Sequence,
};
use plinth_memory::buffer::BLOCK_BYTES;
use plinth_wire::ids::{DiskId, Incarnation};
use plinth_wire::storage::{
    DeviceClass, DiskStat, FragmentEntry, FragmentPage, IoClass, LIST_FRAGMENTS_MAX, ListFragments, StorageAction,
    StorageReply,
};
use plinth_wire::{Failure, FailureKind, FragmentId};
use progress::{Admitted, Appended, Checkpointing, Compaction, Deletes, Effect, Pending, ReadWork, Waiter};
use round::{Burst, SCRUB_EVERY, Scrub};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Bytes of reads that are with the journal at one time: what a waiting read may have to let pass.
pub const READS_IN_FLIGHT_BYTES_MAX: u64 = 16 << 20;
/// Reads that a rotating drive has at one time: enough for it to sort, and the rest stay in reach of the I/O classes.
const ROTATING_READS_MAX: usize = 16;
/// Bytes for one sync on a rotating drive: four full fragments with their heads. Each sync costs seeks, and reads wait for it.
const ROTATING_BATCH_BYTES_MAX: usize = 20 << 20;
/// Bytes of requests begun in one turn, so that the disk gets its first write while others are checked.
const TURN_BYTES_MAX: u64 = 4 << 20;
/// How often waiting requests are looked through for passed deadlines.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(50);
/// Bytes that a request without payload counts in its queue.
const SMALL_REQUEST_BYTES: u64 = BLOCK_BYTES as u64;

/// Bounds and habits of an engine.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// The journal's own.
    pub journal: JournalOptions,
    /// Bytes appended after which a checkpoint is written; also at least sixteen times its own size.
    pub checkpoint_log_bytes: u64,
    /// How often segments are looked through for some to release or compact.
    pub reclaim_interval: Duration,
    /// Within which time every fragment is read again and verified.
    pub scrub_every: Duration,
    /// The kind of drive.
    pub class: DeviceClass,
}

impl EngineOptions {
    /// Returns the journal's options, adapted to the kind of drive.
    fn journal_of_class(&self) -> JournalOptions {
        let journal = self.journal.clone();
        match self.class {
            DeviceClass::Hdd => {
                JournalOptions { leaves_table: true, batch_bytes_max: ROTATING_BATCH_BYTES_MAX, ..journal }
            }
            DeviceClass::Nvme => journal,
        }
    }
}

impl Default for EngineOptions {
    fn default() -> Self {
        EngineOptions {
            // Most of what a disk holds came in large records: each of their bytes is written once.
            journal: JournalOptions { new_segments: NewSegments::ByBatch, ..JournalOptions::default() },
            checkpoint_log_bytes: 1 << 30,
            reclaim_interval: Duration::from_millis(200),
            scrub_every: SCRUB_EVERY,
            class: DeviceClass::Nvme,
        }
    }
}

/// How the engine comes to its end.
#[derive(PartialEq, Eq, Clone, Copy)]
enum Phase {
    Serving,
    /// Asked to stop: finishes what it holds, then writes a checkpoint.
    Draining,
    /// The last checkpoint is set or was given up; the journal comes to rest.
    Stopping,
    /// The handles vanished without a shutdown: stops as if killed.
    Abandoned,
}

/// The engine of one disk.
pub struct Engine<T> {
    disk: DiskId,
    incarnation: Incarnation,
    options: EngineOptions,
    journal: Journal,
    segment_bytes: u64,
    index: Index,
    dead: DeadRecords,
    space: Space,
    /// Damage that is no fragment's entry: unknown kinds, unreadable stretches.
    damage_count: u64,
    /// Segments that hold such damage; each checkpoint says so, since a start from it does not look again.
    damaged_segments: BTreeSet<u32>,
    queues: Queues<Admitted<T>>,
    appended: VecDeque<Appended<T>>,
    pending: HashMap<FragmentId, Pending>,
    deletes: Deletes<T>,
    reads: HashMap<ReadToken, (u64, ReadWork<T>)>,
    read_token: u64,
    read_bytes: u64,
    reads_blocked: bool,
    writes_blocked: bool,
    /// A put of this turn waits for a free segment. One that waits for the journal's queue is woken by the disk.
    waits_for_room: bool,
    /// The live bytes at which a put was refused for lack of segments, unless one has been taken since.
    exhausted_at_bytes: Option<u64>,
    compaction: Option<Compaction>,
    /// A copy found no room: nothing is compacted until a record dies or a segment comes free.
    compaction_stuck: bool,
    reclaim_due: bool,
    /// When segments were last looked through.
    reclaimed: Option<Instant>,
    /// How often segments were looked through.
    looks: u64,
    /// The segment of the last append.
    last_segment: u32,
    checkpointing: Checkpointing,
    scrub: Scrub,
    burst: Burst,
    /// Always free on flash.
    background: Background,
    fenced: Option<String>,
    phase: Phase,
    /// More could be begun at once.
    turn_again: Option<Instant>,
    expiry_at: Option<Instant>,
    stats: Arc<DiskStats>,
}

impl<T: Responder> Engine<T> {
    /// Returns the counters, shared with whoever exports them.
    pub fn stats(&self) -> Arc<DiskStats> {
        self.stats.clone()
    }

    /// Returns sizes and counters as `DiskStat` words.
    pub fn stat(&self) -> DiskStat {
        DiskStat {
            disk: self.disk,
            incarnation: self.incarnation,
            size_bytes: self.journal.size_bytes(),
            used_bytes: self.space.live_bytes(),
            fragments: self.index.count() as u64,
            fenced: self.fenced.clone(),
            quarantined: self.index.quarantined() as u64 + self.damage_count,
            write_stop_bytes: Some(self.write_stop_bytes()),
        }
    }

    fn rotates(&self) -> bool {
        self.options.class == DeviceClass::Hdd
    }

    /// Returns the live bytes at which puts stop. That is less than planned while the segments have run out before, as they do
    /// where large fragments leave much of each small segment unused.
    fn write_stop_bytes(&self) -> u64 {
        let planned = stop_bytes(self.journal.size_bytes(), self.segment_bytes, false);
        let still_holds = |bytes: &u64| self.space.live_bytes() + self.segment_bytes > *bytes && self.lacks_segments();
        self.exhausted_at_bytes.filter(still_holds).map_or(planned, |bytes| bytes.min(planned))
    }

    /// Returns whether only the segments are free that puts never fill. A full file system refuses puts with more.
    fn lacks_segments(&self) -> bool {
        self.journal.free_bytes() <= crate::space::SEGMENTS_APART * self.segment_bytes
    }

    /// Returns what is known of a fragment: for the tests and the simulator's invariants.
    pub fn entry(&self, fragment: FragmentId) -> Option<IndexEntry> {
        self.index.get(fragment)
    }

    /// Returns what is known of all fragments, in the order of their ids: for the simulator's invariants.
    pub fn entries(&self) -> impl Iterator<Item = IndexEntry> + '_ {
        self.index.iter_after(None)
    }

    /// Returns the bytes of memory that the index takes.
    pub fn index_memory_bytes(&self) -> usize {
        self.index.memory_bytes()
    }

    /// Returns how often all segments were looked through for some to release or compact: for the tests.
    pub fn looks(&self) -> u64 {
        self.looks
    }

    /// Returns how many requests wait or are under way.
    pub fn in_flight(&self) -> usize {
        self.queues.count() + self.appended.len() + self.reads.len() + self.deletes.waiting()
    }

    /// Takes a request: refuses it, answers it from RAM, or queues it.
    pub fn handle_request(&mut self, now: Instant, request: Request<T>) {
        if self.phase != Phase::Serving {
            return self.refuse(request, Failure::new(FailureKind::Unavailable, "the disk is shutting down"));
        }
        let bytes = match &request.action {
            StorageAction::Put(_) => request.payload.len() as u64 + SMALL_REQUEST_BYTES,
            StorageAction::Read(read) => match self.index.get(read.fragment) {
                None => return self.refuse(request, Failure::new(FailureKind::NotFound, "no such fragment")),
                Some(entry) => {
                    let frames = u64::from(read.count) * plinth_wire::frame::FRAME_BYTES as u64;
                    frames.min(u64::from(entry.place.payload_blocks) * BLOCK_BYTES as u64)
                }
            },
            StorageAction::Delete(_) | StorageAction::Stat(_) | StorageAction::Damaged(_) => SMALL_REQUEST_BYTES,
            StorageAction::List(list) => {
                let page = self.list(list);
                return self.answer(now, request, page);
            }
            StorageAction::Verify(bytes) => {
                let verification = StorageReply::Verification(self.verify(now, *bytes));
                return self.answer(now, request, Ok((verification, Bytes::new())));
            }
            StorageAction::Disk => {
                let stat = StorageReply::Disk(self.stat());
                return self.answer(now, request, Ok((stat, Bytes::new())));
            }
        };
        let class = request.class;
        if let Err(admitted) = self.queues.push(class, bytes, Admitted { request, checked: None, reserved: false }) {
            add(&self.stats.refused_busy, 1);
            let retry_after_ms = Some(limit(class).retry_after_ms);
            let busy = Failure::new(FailureKind::Busy, format!("the {class:?} queue is full"));
            self.refuse(admitted.request, Failure { retry_after_ms, ..busy });
        }
        self.expiry_at.get_or_insert(now + EXPIRY_INTERVAL);
    }

    fn list(&self, list: &ListFragments) -> Answer {
        if list.limit == 0 || list.limit > LIST_FRAGMENTS_MAX {
            return Err(Failure::new(FailureKind::Invalid, format!("a page has 1 to {LIST_FRAGMENTS_MAX} fragments")));
        }
        // A quarantined fragment is none that anybody could count on.
        let mut entries = self.index.iter_after(list.after).filter(|entry| !entry.quarantined);
        let fragments: Vec<FragmentEntry> = entries
            .by_ref()
            .take(list.limit as usize)
            .map(|entry| FragmentEntry {
                fragment: entry.fragment,
                bytes: u32::from(entry.place.payload_blocks) * BLOCK_BYTES as u32,
            })
            .collect();
        let more = entries.next().is_some();
        Ok((StorageReply::Fragments(FragmentPage { fragments, more }), Bytes::new()))
    }

    fn refuse(&self, request: Request<T>, failure: Failure) {
        request.responder.answer(Err(failure));
    }

    fn answer(&self, now: Instant, request: Request<T>, answer: Answer) {
        let Request { class, arrived, responder, .. } = request;
        self.finish(now, Waiter { class, arrived, responder }, answer);
    }

    /// Answers and counts the time that it took.
    fn finish(&self, now: Instant, waiter: Waiter<T>, answer: Answer) {
        let operations = &self.stats.operations[waiter.class as usize - 1];
        operations.record_duration(now.saturating_duration_since(waiter.arrived));
        waiter.responder.answer(answer);
    }

    /// Begins what the queues, the journal and the bounds allow.
    fn pump(&mut self, now: Instant) {
        let mut begun_bytes = 0;
        loop {
            if begun_bytes >= TURN_BYTES_MAX {
                self.turn_again = Some(now);
                return;
            }
            let is_deep = self.rotates() && self.reads.len() >= ROTATING_READS_MAX;
            let (writes, reads) = (!self.writes_blocked, !self.reads_blocked && !is_deep);
            let has_turn = self.background.is_free();
            let room = READS_IN_FLIGHT_BYTES_MAX.saturating_sub(self.read_bytes);
            let idle = self.read_bytes == 0;
            let ready = |_: IoClass, bytes: u64, admitted: &Admitted<T>| match admitted.request.action {
                _ if !has_turn && takes_turn(&admitted.request) => false,
                StorageAction::Put(_) => writes,
                StorageAction::Read(_) | StorageAction::Stat(_) => reads && (bytes <= room || idle),
                _ => true,
            };
            let Some((_, bytes, admitted)) = self.queues.pop(ready) else { return };
            begun_bytes += bytes;
            let (in_turn, next_read) = (takes_turn(&admitted.request), self.read_token);
            let is_clients = matches!(admitted.request.class, IoClass::Read | IoClass::Write | IoClass::DegradedRead);
            self.begin(now, bytes, admitted);
            match (self.rotates(), in_turn) {
                (true, true) if self.read_token > next_read => self.note_background_read(now, 1, bytes),
                (true, true) => self.background.take(now, 1, bytes),
                (true, false) if is_clients => self.background.note_client(now),
                _ => {}
            }
        }
    }

    fn begin(&mut self, now: Instant, bytes: u64, admitted: Admitted<T>) {
        let request = &admitted.request;
        if request.responder.is_cancelled() && !matches!(request.action, StorageAction::Delete(_)) {
            add(&self.stats.cancelled, 1);
            return;
        }
        if now >= request.deadline {
            return self.expire(admitted);
        }
        match request.action {
            StorageAction::Put(_) => self.begin_put(now, bytes, admitted),
            StorageAction::Read(_) => self.begin_read(now, bytes, admitted),
            StorageAction::Stat(_) => self.begin_stat(now, bytes, admitted),
            StorageAction::Delete(_) => self.begin_delete(now, admitted.request),
            StorageAction::Damaged(_) => self.begin_damaged(now, admitted),
            StorageAction::List(_) | StorageAction::Disk | StorageAction::Verify(_) => {
                unreachable!("answered on arrival")
            }
        }
    }

    fn expire(&self, admitted: Admitted<T>) {
        add(&self.stats.errors_timeout, 1);
        let text = "the deadline passed before the work began";
        self.refuse(admitted.request, Failure::new(FailureKind::Unavailable, text));
    }

    /// Puts a request back to the front of its queue: the journal or the disk has no room right now.
    fn put_back(&mut self, bytes: u64, admitted: Admitted<T>) {
        self.queues.push_front(admitted.request.class, bytes, admitted);
    }

    fn expire_waiting(&mut self, now: Instant) {
        if self.expiry_at.is_none_or(|at| now < at) {
            return;
        }
        let gone =
            |admitted: &Admitted<T>| now >= admitted.request.deadline || admitted.request.responder.is_cancelled();
        for admitted in self.queues.drain_where(gone) {
            if admitted.request.responder.is_cancelled() {
                add(&self.stats.cancelled, 1);
            } else {
                self.expire(admitted);
            }
        }
        self.expiry_at = (self.queues.count() > 0).then_some(now + EXPIRY_INTERVAL);
    }

    fn drain_events(&mut self, now: Instant) {
        let mut others = Vec::new();
        // The journal may reuse a released segment as soon as anything is appended: what is known of
        // its old life goes before anything else is done.
        while let Some(event) = self.journal.poll_event() {
            match event {
                Event::Released(segment) => self.handle_released(segment),
                other => others.push(other),
            }
        }
        for event in others {
            match event {
                Event::Durable(sequence) => self.handle_durable(now, sequence),
                Event::Read(token, result) => self.handle_read(now, token, result),
                Event::Released(_) => unreachable!("taken out above"),
                Event::CheckpointSet => self.handle_checkpoint_set(),
                Event::Fenced(reason) => self.handle_fenced(now, reason),
            }
        }
    }

    fn handle_released(&mut self, segment: SegmentIndex) {
        self.dead.release(segment.0);
        self.space.forget(segment.0);
        (self.reclaim_due, self.compaction_stuck) = (true, false);
        add(&self.stats.segments_released, 1);
    }

    /// Applies, in log order, every append that is durable now.
    fn handle_durable(&mut self, now: Instant, durable: Sequence) {
        let mut records = 0;
        let mut oldest = now;
        while self.appended.front().is_some_and(|front| front.sequence <= durable) {
            let Appended { queued, effect, .. } = self.appended.pop_front().expect("front was seen");
            oldest = oldest.min(queued);
            records += 1;
            match effect {
                Effect::Put { fragment, place, payload, waiters } => {
                    self.apply_put(fragment, place);
                    add(&self.stats.written_bytes, payload.len() as u64);
                    for waiter in waiters {
                        self.finish(now, waiter, Ok((StorageReply::Stored, Bytes::new())));
                    }
                }
                Effect::Tombstone { fragments, segment } => self.apply_tombstone(&fragments, segment),
                Effect::TombstoneMoved { fragments, segment } => self.apply_tombstone_moved(&fragments, segment),
                Effect::Moved { fragment, from, to } => self.apply_moved(fragment, from, to),
                Effect::CheckpointPart { place } => self.apply_checkpoint_part(place),
                Effect::CheckpointRoot { place } => self.apply_checkpoint_root(place),
            }
        }
        if records > 0 {
            self.stats.sync.record_duration(now.saturating_duration_since(oldest));
            self.stats.batch_records.record(records);
        }
        self.finish_deletes(now, durable);
    }

    fn handle_fenced(&mut self, now: Instant, reason: String) {
        tracing::error!(disk = %self.disk, reason, "disk fenced: it takes no more writes");
        add(&self.stats.errors_eio, 1);
        let failure = fenced_failure(&reason);
        self.fenced = Some(reason);
        for appended in std::mem::take(&mut self.appended) {
            if let Effect::Put { waiters, .. } = appended.effect {
                waiters.into_iter().for_each(|waiter| self.finish(now, waiter, Err(failure.clone())));
            }
        }
        self.pending.clear();
        self.fail_deletes(now, &failure);
        self.compaction = None;
        self.checkpointing = Checkpointing::default();
    }

    fn stop_if_drained(&mut self, now: Instant) {
        if self.phase != Phase::Draining || self.in_flight() > 0 {
            return;
        }
        // What the last checkpoint does not hold would have to be scanned for at the next start.
        if self.fenced.is_none() && self.checkpointing.is_idle() && self.checkpointing.has_changes() {
            return self.begin_checkpoint(now);
        }
        if self.checkpointing.is_idle() {
            self.phase = Phase::Stopping;
            self.journal.stop();
        }
    }

    fn publish(&self) {
        let stats = &self.stats;
        stats.used_bytes.store(self.space.live_bytes(), Relaxed);
        stats.size_bytes.store(self.journal.size_bytes(), Relaxed);
        stats.write_stop_bytes.store(self.write_stop_bytes(), Relaxed);
        stats.fragments.store(self.index.count() as u64, Relaxed);
        stats.finished_writes.store(self.journal.finished_writes(), Relaxed);
        stats.log_floor.store(self.journal.durable().0, Relaxed);
        stats.quarantined.store(self.index.quarantined() as u64 + self.damage_count, Relaxed);
        if self.fenced.is_some() && stats.fenced.get().is_none() {
            let _ = stats.fenced.set(self.fenced.clone().unwrap_or_default());
        }
    }

    /// Notes an append and what it will do.
    fn note_append(&mut self, now: Instant, placed: Placed, effect: Effect<T>) {
        // Effects are applied from the front of the queue, and a repeated put finds the first one by a binary search.
        assert!(self.appended.back().is_none_or(|last| last.sequence < placed.sequence), "appends queue in log order");
        assert!(placed.sequence > self.journal.durable(), "a new record lies above the durable floor");
        let segment = placed.position.segment.0;
        self.space.begin(segment);
        // A segment was finished for this one to be opened: perhaps it can be released now.
        self.reclaim_due |= std::mem::replace(&mut self.last_segment, segment) != segment;
        if !matches!(effect, Effect::CheckpointPart { .. } | Effect::CheckpointRoot { .. }) {
            self.checkpointing.note_change();
        }
        self.appended.push_back(Appended { sequence: placed.sequence, queued: now, effect });
    }
}

impl<T: Responder + Send + 'static> plinth_journal::Engine for Engine<T> {
    type Request = Command<T>;

    fn handle_request(&mut self, now: Instant, command: Command<T>) {
        match command {
            Command::Serve(request) => Engine::handle_request(self, now, request),
            Command::Shutdown => self.handle_shutdown(),
            Command::Probe => self.journal.probe(now),
        }
    }

    fn handle_completion(&mut self, now: Instant, completion: Completion) {
        Engine::handle_completion(self, now, completion);
    }

    fn poll_disk(&mut self, now: Instant) -> Option<Operation> {
        Engine::poll_disk(self, now)
    }

    fn handle_turn(&mut self, now: Instant) {
        Engine::handle_turn(self, now);
    }

    fn deadline(&self) -> Option<Instant> {
        Engine::deadline(self)
    }

    fn is_finished(&self) -> bool {
        Engine::is_finished(self)
    }

    fn handle_hangup(&mut self, _now: Instant) {
        if self.phase == Phase::Serving {
            self.phase = Phase::Abandoned;
        }
    }
}

/// The face of the engine to a loop that drives it: the disk's thread, a test, the simulator.
impl<T: Responder> Engine<T> {
    /// Takes the end of a disk operation.
    pub fn handle_completion(&mut self, now: Instant, completion: Completion) {
        self.journal.handle_completion(now, completion);
    }

    /// Returns the next operation for the disk.
    pub fn poll_disk(&mut self, now: Instant) -> Option<Operation> {
        self.journal.poll_disk(now)
    }

    /// Does what is due: applies what the journal tells, begins what can begin, reclaims space.
    pub fn handle_turn(&mut self, now: Instant) {
        self.drain_events(now);
        if self.phase == Phase::Abandoned {
            return;
        }
        self.expire_waiting(now);
        (self.writes_blocked, self.waits_for_room, self.reads_blocked) = (false, false, false);
        self.background.rests_until.take_if(|until| now >= *until);
        let works = self.fenced.is_none() && self.phase != Phase::Stopping;
        self.turn_again = None;
        match self.background.turns % 3 {
            1 if works => self.step_scrub(now),
            2 if works => self.step_compaction(now),
            _ => {}
        }
        self.pump(now);
        self.flush_deletes(now);
        if works {
            self.reclaim(now);
            self.step_index_scrub(now);
            self.step_checkpoint(now);
            self.watch_for_burst(now);
            self.step_scrub(now);
        }
        self.stop_if_drained(now);
        self.publish();
        self.publish_scrub(now);
    }

    /// Asks for a graceful end: what was begun is finished, a checkpoint is written.
    pub fn handle_shutdown(&mut self) {
        if self.phase == Phase::Serving {
            self.phase = Phase::Draining;
            self.compaction = None;
        }
    }

    /// Returns when [`Engine::handle_turn`] should come again although nothing happens.
    pub fn deadline(&self) -> Option<Instant> {
        // A fenced disk reclaims nothing: what is due would have its thread turn without an end.
        let reclaims = self.reclaim_due && self.fenced.is_none() && self.phase != Phase::Stopping;
        let reclaim_at = self.next_look().filter(|_| reclaims);
        let due = [self.journal.deadline(), self.turn_again, self.expiry_at, reclaim_at, self.scrub_at()];
        due.into_iter().flatten().chain(self.index_scrub_at()).chain(self.background.rests_until).min()
    }

    /// Returns whether the end has come: nothing is under way any more.
    pub fn is_finished(&self) -> bool {
        match self.phase {
            Phase::Serving | Phase::Draining => false,
            Phase::Stopping => self.journal.is_idle() || self.fenced.is_some(),
            Phase::Abandoned => self.journal.is_idle(),
        }
    }
}

/// Returns whether a request is background work that moves a fragment's bytes.
fn takes_turn<T>(request: &Request<T>) -> bool {
    matches!(request.class, IoClass::Repair | IoClass::Scrub | IoClass::Background)
        && matches!(request.action, StorageAction::Put(_) | StorageAction::Read(_))
}

fn fenced_failure(reason: &str) -> Failure {
    Failure::new(FailureKind::Unavailable, format!("the disk is fenced: {reason}"))
}
