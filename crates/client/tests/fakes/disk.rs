//! A fake disk: an in-memory map of fragments, whose misbehaviour (`Mood`) a test can set.

use super::reply_bytes;
use bytes::Bytes;
use plinth_memory::buffer::{AlignedBuf, is_block_aligned};
use plinth_protocol::frame::{FRAME_BYTES, fragment_bytes, verify_frames};
use plinth_protocol::storage::{
    DamagedFragment, DamagedPage, DeletedFragments, DiskStat, FragmentEntry, FragmentPage, ListFragments,
    StorageAction, StorageReply, StorageRequest,
};
use plinth_protocol::stripe::FragmentHeader;
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, Failure, FailureKind, FragmentId, Incarnation, Method};
use plinth_transport::{Request, Response};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// How a disk behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mood {
    Well,
    /// Every answer takes this long.
    Slow(Duration),
    /// Requests are answered one after the other, each after this long.
    Narrow(Duration),
    /// Every put takes this long.
    SlowWrites(Duration),
    /// Acknowledges nothing more.
    Fenced,
    Full,
    /// Every put meets a fragment that was deleted, or a disk of another incarnation.
    Conflict,
    /// This many requests are told to come back.
    Busy(usize),
}

pub struct FakeDisk {
    id: DiskId,
    fragments: Mutex<BTreeMap<FragmentId, (FragmentHeader, Bytes)>>,
    /// Those of them that are damaged, each with whether its header is whole.
    quarantined: Mutex<BTreeMap<FragmentId, bool>>,
    mood: Mutex<Mood>,
    queue: tokio::sync::Mutex<()>,
    /// Flips a byte of every frame that is read.
    pub rotten: AtomicBool,
    pub puts: AtomicUsize,
    pub reads: AtomicUsize,
    /// Frames that were read.
    pub frames: AtomicUsize,
    /// Acknowledges puts and forgets them, for measurements of the sender alone.
    pub forgets: AtomicBool,
    /// Lists fragments that it does not have, without end.
    pub invents: AtomicBool,
    /// Its node takes repair tokens, but leaves the rebuilding to the gateway that has one.
    pub takes_tokens: AtomicBool,
}

impl FakeDisk {
    pub fn new(id: DiskId) -> Self {
        FakeDisk {
            id,
            fragments: Mutex::default(),
            quarantined: Mutex::default(),
            mood: Mutex::new(Mood::Well),
            queue: tokio::sync::Mutex::default(),
            rotten: AtomicBool::new(false),
            takes_tokens: AtomicBool::new(false),
            puts: AtomicUsize::new(0),
            reads: AtomicUsize::new(0),
            frames: AtomicUsize::new(0),
            forgets: AtomicBool::new(false),
            invents: AtomicBool::new(false),
        }
    }

    pub fn set_mood(&self, mood: Mood) {
        *self.mood.lock().unwrap() = mood;
    }

    pub fn fragments(&self) -> Vec<FragmentId> {
        self.fragments.lock().unwrap().keys().copied().collect()
    }

    pub fn header(&self, fragment: FragmentId) -> Option<FragmentHeader> {
        self.fragments.lock().unwrap().get(&fragment).map(|(header, _)| header.clone())
    }

    pub fn frames_of(&self, fragment: FragmentId) -> Bytes {
        self.fragments.lock().unwrap()[&fragment].1.clone()
    }

    /// Changes the frames of a fragment, and gives them right checksums.
    pub fn forge_frames(&self, fragment: FragmentId, change: impl FnOnce(&mut [u8])) {
        let mut frames = self.frames_of(fragment).to_vec();
        change(&mut frames);
        for (number, frame) in (0..).zip(frames.chunks_mut(FRAME_BYTES)) {
            plinth_protocol::frame::write_trailer(frame, fragment, number);
        }
        self.fragments.lock().unwrap().get_mut(&fragment).unwrap().1 = frames.into();
    }

    pub fn stored_bytes(&self) -> usize {
        self.fragments.lock().unwrap().values().map(|(_, frames)| frames.len()).sum()
    }

    /// Loses a fragment, as a disk never should.
    pub fn lose(&self, fragment: FragmentId) {
        self.fragments.lock().unwrap().remove(&fragment).expect("the fragment is here");
    }

    /// Tells lies about a fragment from now on.
    pub fn forge(&self, fragment: FragmentId, change: impl FnOnce(&mut FragmentHeader)) {
        change(&mut self.fragments.lock().unwrap().get_mut(&fragment).expect("the fragment is here").0);
    }

    /// Finds a fragment damaged, its header too or not.
    pub fn quarantine(&self, fragment: FragmentId, has_header: bool) {
        assert!(self.header(fragment).is_some(), "the fragment is here");
        self.quarantined.lock().unwrap().insert(fragment, has_header);
    }

    /// Returns what the disk keeps as damaged.
    pub fn quarantined(&self) -> Vec<FragmentId> {
        self.quarantined.lock().unwrap().keys().copied().collect()
    }

    fn check_whole(&self, fragment: FragmentId) -> Result<(), Failure> {
        match self.quarantined.lock().unwrap().contains_key(&fragment) {
            true => Err(Failure::new(FailureKind::Corrupt, "quarantined")),
            false => Ok(()),
        }
    }

    /// Takes a copy of another disk's fragment, which does not belong here.
    pub fn copy(&self, other: &FakeDisk, fragment: FragmentId) {
        let copy = other.fragments.lock().unwrap()[&fragment].clone();
        self.fragments.lock().unwrap().insert(fragment, copy);
    }

    pub async fn serve(&self, request: Request) -> Result<Response, Failure> {
        if request.method == Method::Repair {
            return Err(Failure::new(FailureKind::Unavailable, "it rebuilds nothing"));
        }
        if request.method == Method::Ping && self.takes_tokens.load(Ordering::Relaxed) {
            return Ok(reply_bytes(&plinth_protocol::cluster::map::FEATURE_LEVEL));
        }
        if request.method == Method::Ping {
            // As a node that is no repair worker.
            return Ok(Response::default());
        }
        assert_eq!(request.method, Method::Storage);
        let head = StorageRequest::decode(&request.header)?;
        assert_eq!(head.disk, self.id);
        let mood = *self.mood.lock().unwrap();
        match mood {
            Mood::Well | Mood::Full | Mood::Conflict => {}
            Mood::Slow(delay) => tokio::time::sleep(delay).await,
            Mood::Narrow(delay) => {
                let _turn = self.queue.lock().await;
                tokio::time::sleep(delay).await;
            }
            Mood::SlowWrites(delay) if matches!(head.action, StorageAction::Put(_)) => tokio::time::sleep(delay).await,
            Mood::SlowWrites(_) => {}
            Mood::Fenced => return Err(Failure::new(FailureKind::Unavailable, "fenced")),
            Mood::Busy(0) => self.set_mood(Mood::Well),
            Mood::Busy(left) => {
                self.set_mood(Mood::Busy(left - 1));
                return Err(Failure { retry_after_ms: Some(1), ..Failure::new(FailureKind::Busy, "full queue") });
            }
        }
        match head.action {
            StorageAction::Put(_) if mood == Mood::Full => Err(Failure::new(FailureKind::Full, "no room")),
            StorageAction::Put(_) if mood == Mood::Conflict => Err(Failure::new(FailureKind::Conflict, "deleted")),
            StorageAction::Put(header) => self.put(header, request.payload),
            StorageAction::Read(read) => {
                self.check_whole(read.fragment)?;
                self.reads.fetch_add(1, Ordering::Relaxed);
                self.frames.fetch_add(read.count.into(), Ordering::Relaxed);
                let fragments = self.fragments.lock().unwrap();
                let absent = || Failure::new(FailureKind::NotFound, "no such fragment");
                let (_, frames) = fragments.get(&read.fragment).ok_or_else(absent)?;
                let start = usize::from(read.first) * FRAME_BYTES;
                let end = (start + usize::from(read.count) * FRAME_BYTES).min(frames.len());
                assert!(end > start + (usize::from(read.count) - 1) * FRAME_BYTES, "reads stay inside the fragment");
                let mut payload = frames.slice(start..end);
                if self.rotten.load(Ordering::Relaxed) {
                    let mut copy = payload.to_vec();
                    copy[17] ^= 4;
                    payload = copy.into();
                }
                Ok(Response { header: StorageReply::Frames.to_bytes(), payload: vec![payload] })
            }
            StorageAction::Delete(delete) => {
                let mut fragments = self.fragments.lock().unwrap();
                let found = delete.fragments.iter().filter(|id| fragments.remove(id).is_some()).count() as u32;
                self.quarantined.lock().unwrap().retain(|fragment, _| fragments.contains_key(fragment));
                Ok(reply_bytes(&StorageReply::Deleted(DeletedFragments { found })))
            }
            StorageAction::Stat(fragment) => match self.header(fragment) {
                Some(header) if self.check_whole(fragment).is_ok() => Ok(reply_bytes(&StorageReply::Header(header))),
                Some(_) => Err(Failure::new(FailureKind::Corrupt, "quarantined")),
                None => Err(Failure::new(FailureKind::NotFound, "no such fragment")),
            },
            StorageAction::Damaged(list) => {
                let quarantined = self.quarantined.lock().unwrap().clone();
                let after = |fragment: &FragmentId| list.after.is_none_or(|after| *fragment > after);
                let mut rows = quarantined.iter().filter(|(fragment, _)| after(fragment));
                let page = rows.by_ref().take(list.limit as usize).map(|(&fragment, &has_header)| DamagedFragment {
                    fragment,
                    header: self.header(fragment).filter(|_| has_header),
                });
                let fragments = page.collect();
                Ok(reply_bytes(&StorageReply::Damaged(DamagedPage { fragments, more: rows.next().is_some() })))
            }
            StorageAction::Verify(_) => {
                let verification = plinth_protocol::repair::damage::Verification { is_running: false, found: 0 };
                Ok(reply_bytes(&StorageReply::Verification(verification)))
            }
            StorageAction::List(list) => Ok(reply_bytes(&StorageReply::Fragments(self.list(&list)))),
            StorageAction::Disk => Ok(reply_bytes(&StorageReply::Disk(self.stat()))),
        }
    }

    fn list(&self, list: &ListFragments) -> FragmentPage {
        if self.invents.load(Ordering::Relaxed) {
            let stripes = (list.after.map_or(0, |after| after.stripe.0 + 1)..).map(plinth_protocol::StripeId);
            let entries =
                stripes.map(|stripe| FragmentEntry { fragment: FragmentId { stripe, index: 0 }, bytes: 4096 });
            return FragmentPage { fragments: entries.take(list.limit as usize).collect(), more: true };
        }
        let (fragments, damaged) = (self.fragments.lock().unwrap(), self.quarantined());
        let after = list.after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut entries = fragments
            .range((after, Bound::Unbounded))
            .filter(|(fragment, _)| !damaged.contains(fragment))
            .map(|(fragment, (_, frames))| FragmentEntry { fragment: *fragment, bytes: frames.len() as u32 });
        let fragments = entries.by_ref().take(list.limit as usize).collect();
        FragmentPage { fragments, more: entries.next().is_some() }
    }

    fn stat(&self) -> DiskStat {
        DiskStat {
            disk: self.id,
            incarnation: Incarnation(1),
            size_bytes: 1 << 40,
            used_bytes: self.stored_bytes() as u64,
            fragments: self.fragments().len() as u64,
            fenced: None,
            quarantined: self.quarantined().len() as u64,
            write_stop_bytes: None,
        }
    }

    fn put(&self, header: FragmentHeader, frames: Bytes) -> Result<Response, Failure> {
        let fragment = header.fragment;
        assert_eq!(fragment.stripe, header.stripe.stripe);
        assert!(header.owner.is_some(), "fragments describe themselves");
        assert!(is_block_aligned(&frames), "the disk can write the frames as they are");
        assert_eq!(frames.len(), fragment_bytes(header.stripe.fragment_payload(fragment.index)));
        assert_eq!(verify_frames(&frames, fragment, 0), Ok(()));
        self.puts.fetch_add(1, Ordering::Relaxed);
        if self.forgets.load(Ordering::Relaxed) {
            return Ok(reply_bytes(&StorageReply::Stored));
        }
        let mut kept = AlignedBuf::zeroed(frames.len());
        kept.copy_from_slice(&frames);
        let kept = kept.freeze();
        self.fragments.lock().unwrap().insert(fragment, (header, kept));
        self.quarantined.lock().unwrap().remove(&fragment);
        Ok(reply_bytes(&StorageReply::Stored))
    }
}
