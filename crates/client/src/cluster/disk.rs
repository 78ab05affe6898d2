//! Calls to a single disk: storing, reading, listing and deleting fragments. Their outcomes update the client's record
//! of the disk's health.

use crate::client::{Client, Inner, unexpected};
use crate::cluster::health::DiskHealth;
use crate::cluster::view::Location;
use crate::counters::Timed;
use crate::read::fetch::Proof;
use bytes::Bytes;
use plinth_protocol::frame::verify_frames;
use plinth_protocol::repair::{RepairRequest, RequestWithToken};
use plinth_protocol::storage::{
    DAMAGED_FRAGMENTS_MAX, DamagedPage, DeleteFragments, IoClass, ListDamaged, ReadFrames, StorageAction, StorageReply,
    StorageRequest,
};
use plinth_protocol::stripe::FragmentHeader;
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, Failure, FailureKind, FragmentId, Method, PgId, StripeId};
use plinth_transport::{Call, Reply};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Longest wait for a delete or an inquiry.
const OTHER_TIMEOUT: Duration = Duration::from_secs(10);
/// Shortest and longest pause before a request to a full queue is repeated.
const BUSY_PAUSE_MIN: Duration = Duration::from_millis(2);
const BUSY_PAUSE_MAX: Duration = Duration::from_millis(500);

impl Client {
    /// Stores a fragment durably.
    pub(crate) async fn put_fragment(
        &self,
        location: &Location,
        class: IoClass,
        header: FragmentHeader,
        frames: Bytes,
    ) -> Result<(), Failure> {
        let _carried = location.health.carry(frames.len());
        let started = Instant::now();
        let timeout = self.patience(location.class).put_timeout();
        let reply = self.ask_disk(location, class, StorageAction::Put(header), Some(frames), timeout).await;
        match reply {
            Ok((StorageReply::Stored, _)) => {
                location.health.stored();
                self.inner.counters.times[Timed::Write as usize].note(started.elapsed());
                Ok(())
            }
            Ok(_) => Err(unexpected("Put")),
            Err(failure) => {
                self.inner.counters.fragment_writes_failed.add(1);
                Err(failure)
            }
        }
    }

    /// Reads `count` frames of a fragment from frame `first` on and verifies each; `bytes` is what
    /// they must amount to. `Corrupt` where they are damaged or another fragment's.
    pub(crate) async fn read_frames(
        &self,
        location: &Location,
        class: IoClass,
        fragment: FragmentId,
        first: usize,
        count: usize,
        bytes: usize,
    ) -> Result<Bytes, Failure> {
        let read = ReadFrames { fragment, first: first as u16, count: count as u16 };
        let frames = self.read_frames_unverified(location, class, read, bytes, Proof::Checksums).await?;
        if let Err(error) = verify_frames(&frames, fragment, first as u16) {
            self.inner.counters.fragments_corrupt.add(1);
            tracing::warn!(%fragment, disk = %location.disk, %error, "fragment damaged");
            return Err(Failure::new(FailureKind::Corrupt, format!("{fragment}: {error}")));
        }
        Ok(frames)
    }

    /// As [`Client::read_frames`], for a caller that applies the proof itself. The storage node has compared the
    /// checksums. Frames that their seals will prove are not checked on their way from there.
    pub(crate) async fn read_frames_unverified(
        &self,
        location: &Location,
        class: IoClass,
        read: ReadFrames,
        bytes: usize,
        proof: Proof,
    ) -> Result<Bytes, Failure> {
        let _carried = location.health.carry(bytes);
        let (started, fragment, timeout) =
            (Instant::now(), read.fragment, self.patience(location.class).read_timeout());
        let reply = self.call_disk(location, class, StorageAction::Read(read), None, timeout, proof).await;
        let counters = &self.inner.counters;
        let (answer, reply) = match reply {
            Ok(answered) => answered,
            Err(failure) => {
                match failure.kind {
                    FailureKind::NotFound => counters.fragments_absent.add(1),
                    FailureKind::Corrupt => counters.fragments_corrupt.add(1),
                    _ => return Err(failure),
                }
                tracing::warn!(%fragment, disk = %location.disk, %failure, "fragment damaged or absent");
                return Err(failure);
            }
        };
        if answer != StorageReply::Frames || reply.payload.len() != bytes {
            return Err(unexpected("Read"));
        }
        counters.times[Timed::Read as usize].note(started.elapsed());
        Ok(reply.payload)
    }

    /// Deletes fragments durably; returns how many there were.
    pub(crate) async fn delete_fragments(
        &self,
        location: &Location,
        fragments: Vec<FragmentId>,
        generations: Vec<(PgId, u32)>,
    ) -> Result<u32, Failure> {
        let started = Instant::now();
        let action = StorageAction::Delete(DeleteFragments { fragments, generations });
        match self.ask_disk(location, IoClass::Background, action, None, OTHER_TIMEOUT).await? {
            (StorageReply::Deleted(deleted), _) => {
                self.inner.counters.times[Timed::Other as usize].note(started.elapsed());
                Ok(deleted.found)
            }
            _ => Err(unexpected("Delete")),
        }
    }

    /// Returns a page of the fragments that the disk keeps as damaged.
    pub(crate) async fn damaged_fragments(
        &self,
        location: &Location,
        after: Option<FragmentId>,
    ) -> Result<DamagedPage, Failure> {
        let action = StorageAction::Damaged(ListDamaged { after, limit: DAMAGED_FRAGMENTS_MAX });
        match self.ask_disk(location, IoClass::Repair, action, None, OTHER_TIMEOUT).await? {
            (StorageReply::Damaged(page), _) => Ok(page),
            _ => Err(unexpected("Damaged")),
        }
    }

    /// Returns whether the disk has a fragment, and has not found it damaged.
    pub(crate) async fn has_fragment(&self, location: &Location, fragment: FragmentId) -> Result<bool, Failure> {
        match self.fragment_header(location, fragment).await {
            Err(failure) if failure.kind == FailureKind::Corrupt => Ok(false),
            header => Ok(header?.is_some()),
        }
    }

    /// Returns what a fragment says of itself, where the disk has it.
    pub(crate) async fn fragment_header(
        &self,
        location: &Location,
        fragment: FragmentId,
    ) -> Result<Option<FragmentHeader>, Failure> {
        match self.ask_disk(location, IoClass::Repair, StorageAction::Stat(fragment), None, OTHER_TIMEOUT).await {
            Ok((StorageReply::Header(header), _)) => Ok(Some(header)),
            Ok(_) => Err(unexpected("Stat")),
            Err(failure) if failure.kind == FailureKind::NotFound => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// As [`Client::call_disk`], with all checks of the transport.
    async fn ask_disk(
        &self,
        location: &Location,
        class: IoClass,
        action: StorageAction,
        payload: Option<Bytes>,
        timeout: Duration,
    ) -> Result<(StorageReply, Reply), Failure> {
        self.call_disk(location, class, action, payload, timeout, Proof::Checksums).await
    }

    /// Sends a request to a disk; waits and repeats while its queue is full. Notes at the disk's
    /// health what the outcome says.
    async fn call_disk(
        &self,
        location: &Location,
        class: IoClass,
        action: StorageAction,
        payload: Option<Bytes>,
        timeout: Duration,
        proof: Proof,
    ) -> Result<(StorageReply, Reply), Failure> {
        let is_put = matches!(action, StorageAction::Put(_));
        let request = StorageRequest { disk: location.disk, incarnation: location.incarnation, class, action };
        let (method, header) = match self.token {
            None => (Method::Storage, request.to_bytes()),
            Some(fence) => (Method::Repair, RepairRequest::WithToken(RequestWithToken { fence, request }).to_bytes()),
        };
        let payload: Vec<Bytes> = payload.into_iter().collect();
        let mut waited = Duration::ZERO;
        loop {
            let started = Instant::now();
            let call = Call { method, header: header.clone(), payload: payload.clone(), deadline: timeout };
            let calling = match proof {
                Proof::Checksums => self.inner.link.call(&location.peer, call),
                Proof::Seals => self.inner.link.call_unchecked(&location.peer, call),
            };
            let failure = match calling.await {
                Ok(reply) => {
                    let took = started.elapsed();
                    location.health.answered(took);
                    if matches!(class, IoClass::Read | IoClass::Write) {
                        self.inner.counters.foreground_requests.add(1);
                        self.inner.counters.foreground_us.add(took.as_micros() as u64);
                    }
                    location.health.streak.answered(is_put, took <= self.patience(location.class).prompt());
                    return Ok((StorageReply::decode(&reply.header)?, reply));
                }
                Err(failure) => failure,
            };
            if failure.kind == FailureKind::Busy && waited < self.patience(location.class).busy_max() {
                self.inner.counters.busy_waits.add(1);
                let told = Duration::from_millis(failure.retry_after_ms.unwrap_or(0));
                let pause = self.inner.rng.jitter(told.clamp(BUSY_PAUSE_MIN, BUSY_PAUSE_MAX));
                waited += pause;
                tokio::time::sleep(pause).await;
                continue;
            }
            self.note_failure(location, is_put, &failure);
            return Err(failure);
        }
    }

    /// Gives the disk a strike: it gets no more stripes until a probe in the background has been answered.
    pub(crate) fn strike(&self, location: &Location) {
        location.health.strike(self.inner.uptime.ms());
        if location.health.begins_probing() {
            let (inner, disk, health) = (Arc::downgrade(&self.inner), location.disk, location.health.clone());
            tokio::spawn(probe_until_back(inner, disk, health));
        }
    }

    /// Asks the disk's thread something small. True where it answers, whatever it says, within the time that a write
    /// would be waited for.
    pub(crate) async fn probe(&self, location: &Location) -> bool {
        let action = StorageAction::Stat(FragmentId { stripe: StripeId(0), index: 0 });
        let header =
            StorageRequest { disk: location.disk, incarnation: location.incarnation, class: IoClass::Read, action };
        let call = Call {
            method: Method::Storage,
            header: header.to_bytes(),
            payload: Vec::new(),
            deadline: self.patience(location.class).write_hedge(),
        };
        let has_answered = match self.inner.link.call(&location.peer, call).await {
            Ok(_) => true,
            Err(failure) => matches!(failure.kind, FailureKind::NotFound | FailureKind::Busy),
        };
        if !has_answered {
            location.health.note_unreachable();
        }
        has_answered
    }

    /// Notes at a disk's health what a failure says about it.
    fn note_failure(&self, location: &Location, is_put: bool, failure: &Failure) {
        let now_ms = self.inner.uptime.ms();
        match failure.kind {
            FailureKind::Full => location.health.is_full(now_ms),
            // The fragment is there, or was deleted. It may also be that our map is too old for this request.
            FailureKind::Conflict => self.refresh_map_soon(),
            // The disk answered; the error concerns one fragment or the request.
            FailureKind::NotFound | FailureKind::Corrupt | FailureKind::Invalid => {}
            // A worker may not probe a disk, so a strike would never end.
            _ if self.token.is_some() => self.refresh_map_soon(),
            // Overloaded or gone, fenced, or known to us under a stale incarnation.
            _ => {
                self.strike(location);
                if failure.kind != FailureKind::Busy {
                    location.health.note_unreachable();
                }
                location
                    .health
                    .streak
                    .describe(is_put, !matches!(failure.kind, FailureKind::Busy | FailureKind::Unknown));
                tracing::debug!(disk = %location.disk, %failure, "disk failed a request");
                self.refresh_map_soon();
            }
        }
    }
}

/// Probes a disk until it answers, is gone from the map, or the client has ended.
async fn probe_until_back(inner: Weak<Inner>, disk: DiskId, health: Arc<DiskHealth>) {
    loop {
        let Some(pause) = inner.upgrade().map(|inner| health.probe_in(inner.uptime.ms())) else { return };
        tokio::time::sleep(pause).await;
        let Some(inner) = inner.upgrade() else { return };
        let client = Client::own(inner);
        let view = client.view();
        // Under another incarnation it is another disk, with a health of its own.
        let Some(location) = view.location(disk).filter(|location| Arc::ptr_eq(&location.health, &health)) else {
            return health.ends_probing();
        };
        if !client.probe(location).await {
            health.strike(client.inner.uptime.ms());
            continue;
        }
        tracing::debug!(%disk, "disk answers again");
        health.is_back();
        health.ends_probing();
        // A strike that came in between has found us still probing.
        if !health.begins_probing() {
            return;
        }
    }
}
