//! Fetches a range of frames (`Rows`) of one fragment: from its disk, or by rebuilding them from the same range of the
//! stripe's other fragments.
//!
//! The plain read comes first. If it fails, the frames are rebuilt. If it is only slow, it is hedged: a rebuild starts
//! beside it, and the first result wins. Slow means later than the 95th percentile of recent reads, as long as hedges
//! stay below 2% of reads. A stall, which is far later than that, is always hedged. It also costs the disk a strike, so
//! that later reads do not wait for that disk at all.

use crate::client::Client;
use crate::cluster::view::{ClusterView, Location};
use crate::geometry::{frame_range, run_bytes};
use crate::read::shared::{KeptReads, ReadKey};
use crate::write::filling::codec_of;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use plinth_env::{Backoff, RarePath, reached};
use plinth_erasure::{Plan, WIDTH_MAX};
use plinth_protocol::frame::{FRAME_BYTES, TRAILER_BYTES};
use plinth_protocol::storage::{IoClass, ReadFrames};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{Failure, FailureKind};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::time::Instant;

/// How often a read is tried before it fails, the map refreshed in between.
const ROUNDS_MAX: u32 = 4;
/// Pauses between those rounds.
const ROUND_BACKOFF: Backoff = Backoff::unbounded(50);

/// What the smallest fetch counts as: it costs more than its bytes.
const TURN_BYTES_MIN: usize = 64 << 10;

/// Rows of one fragment of a stripe.
#[derive(Clone, Copy)]
pub(crate) struct Rows<'a> {
    pub(crate) stripe: &'a StripeRef,
    pub(crate) index: u8,
    /// First row, which is the number of the first frame.
    pub(crate) first: usize,
    pub(crate) count: usize,
    pub(crate) proof: Proof,
    /// What the reader of an object keeps of this stripe. Rows without it are read from the disk anew, and shared with
    /// nobody: checks and repairs need that.
    pub(crate) kept: Option<&'a KeptReads>,
}

/// What shows that fetched frames are the ones that were written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    /// Their checksums, which the fetch compares.
    Checksums,
    /// Their seals, which the caller must open.
    Seals,
}

impl<'a> Rows<'a> {
    /// Names rows whose checksums are to be compared.
    pub(crate) fn new(stripe: &'a StripeRef, index: u8, first: usize, count: usize) -> Self {
        Rows { stripe, index, first, count, proof: Proof::Checksums, kept: None }
    }

    /// Returns the bytes that the rows take in fragment `index` of the stripe: none where that
    /// fragment ends before them.
    pub(crate) fn bytes_in(&self, index: u8) -> usize {
        let payload = self.stripe.fragment_payload(index);
        if payload == 0 { 0 } else { run_bytes(payload, self.first, self.count) }
    }

    /// Returns how many frames of fragment `index` the rows meet.
    fn frames_in(&self, index: u8) -> usize {
        self.bytes_in(index).div_ceil(FRAME_BYTES)
    }
}

impl Client {
    /// As [`Client::fetch`], when it is the tenant's turn.
    pub(crate) async fn fetch_in_turn(&self, rows: Rows<'_>) -> Result<Bytes, Failure> {
        let bytes = (rows.count * FRAME_BYTES).max(TURN_BYTES_MIN);
        self.inner.fetch_turns.in_turn(&self.tenant, bytes, self.fetch(rows)).await
    }

    /// As [`Client::fetch_in_turn`], without a second round: the caller has a better reference to try next.
    pub(crate) async fn fetch_once_in_turn(&self, rows: Rows<'_>) -> Result<Bytes, Failure> {
        let bytes = (rows.count * FRAME_BYTES).max(TURN_BYTES_MIN);
        self.inner.fetch_turns.in_turn(&self.tenant, bytes, self.fetch_once(rows)).await
    }

    /// Returns the frames of the rows, each with its read or rebuilt payload at its place; the
    /// trailers are not to be looked at.
    pub(crate) async fn fetch(&self, rows: Rows<'_>) -> Result<Bytes, Failure> {
        let mut round = 0;
        loop {
            round += 1;
            let failure = match self.fetch_once(rows).await {
                Ok(frames) => return Ok(frames),
                Err(failure) => failure,
            };
            if round == ROUNDS_MAX || failure.kind == FailureKind::Invalid {
                tracing::warn!(stripe = %rows.stripe.stripe, index = rows.index, %failure, "rows cannot be read");
                return Err(failure);
            }
            // The disks may have moved, or be coming back.
            if let Err(failure) = self.refresh_old_map().await {
                tracing::debug!(%failure, "map not refreshed");
            }
            tokio::time::sleep(self.inner.rng.jitter(ROUND_BACKOFF.pause(round - 1))).await;
        }
    }

    async fn fetch_once(&self, rows: Rows<'_>) -> Result<Bytes, Failure> {
        let view = self.view();
        let location = view.fragment_location(rows.stripe, rows.index).filter(|_| !rows.stripe.is_missing(rows.index));
        let Some(location) = location else { return self.rebuild(&view, rows, IoClass::DegradedRead).await };
        if !location.readable || location.ejected || !location.health.admits(self.inner.uptime.ms()) {
            // Expected to fail or stall: the others first.
            return match self.rebuild(&view, rows, IoClass::DegradedRead).await {
                Ok(frames) => Ok(frames),
                Err(_) => self.read_plain(location, rows).await,
            };
        }
        self.inner.extra_reads.earn();
        let mut plain = std::pin::pin!(self.read_plain(location, rows));
        tokio::select! {
            biased;
            frames = &mut plain => match frames {
                Ok(frames) => return Ok(frames),
                // Without parity nothing can be rebuilt, and the disk's answer tells whether the data is lost.
                Err(failure) if rows.stripe.code.m == 0 => return Err(failure),
                Err(_) => return self.rebuild(&view, rows, IoClass::DegradedRead).await,
            },
            () = self.lose_patience(location) => {}
        }
        let mut rebuilt = std::pin::pin!(self.rebuild(&view, rows, IoClass::DegradedRead));
        tokio::select! {
            frames = &mut plain => match frames {
                Err(_) if rows.stripe.code.m > 0 => rebuilt.await,
                frames => frames,
            },
            frames = &mut rebuilt => match frames {
                Ok(frames) => Ok(frames),
                Err(_) => plain.await,
            },
        }
    }

    async fn read_plain(&self, location: &Location, rows: Rows<'_>) -> Result<Bytes, Failure> {
        let frames = self.read_shared(location, IoClass::Read, rows).await;
        frames.inspect_err(|failure| self.note_damage(rows.stripe, rows.index, failure))
    }

    /// As [`Client::read_rows`], but the rows of an object's reader may come from a read that is in flight or kept.
    async fn read_shared(&self, location: &Location, class: IoClass, rows: Rows<'_>) -> Result<Bytes, Failure> {
        let Some(kept) = rows.kept else { return self.read_rows(location, class, rows).await };
        let (Rows { stripe, index, first, proof, .. }, budget) = (rows, &self.inner.read_budget);
        let join = |rows: Rows<'_>| {
            let (disk, fragment, is_checked) = (location.disk, stripe.fragment(index), proof == Proof::Checksums);
            let key = ReadKey { disk, fragment, first: rows.first, count: rows.frames_in(index), is_checked };
            self.inner.shared_reads.join(key)
        };
        let keeping = kept.widened(stripe, index, first..first + rows.frames_in(index)).and_then(|frames| {
            let whole = Rows { first: frames.start, count: frames.len(), ..rows };
            let (read, bytes) = (join(whole), whole.bytes_in(index));
            let share = || {
                // The other half of the budget is for reading ahead.
                let (free, own) = budget.free_and_own(&self.tenant);
                (own + 2 * bytes <= free).then(|| budget.try_acquire(&self.tenant, bytes))?
            };
            kept.keep(&read, share).then_some((read, whole))
        });
        let (read, whole) = keeping.unwrap_or_else(|| (join(rows), rows));
        let outcome = read.outcome.get_or_init(|| self.read_rows(location, class, whole)).await;
        let frames = outcome.as_ref().map_err(Failure::clone).inspect_err(|_| kept.discard(&read))?;
        let start = (first - whole.first) * FRAME_BYTES;
        Ok(frames.slice(start..start + rows.bytes_in(index)))
    }

    /// Reads the frames that a fragment has in the rows from its disk.
    async fn read_rows(&self, location: &Location, class: IoClass, rows: Rows<'_>) -> Result<Bytes, Failure> {
        let (Rows { stripe, index, first, proof, .. }, started) = (rows, Instant::now());
        let (fragment, count, bytes) = (stripe.fragment(index), rows.frames_in(index), rows.bytes_in(index));
        let frames = match proof {
            Proof::Checksums => self.read_frames(location, class, fragment, first, count, bytes).await?,
            Proof::Seals => {
                let read = ReadFrames { fragment, first: first as u16, count: count as u16 };
                self.read_frames_unverified(location, class, read, bytes, proof).await?
            }
        };
        if class == IoClass::Read {
            self.patience(location.class).reads.note(started.elapsed());
            self.inner.counters.fragment_reads_plain.add(1);
        }
        Ok(frames)
    }

    /// Ends when a read that began now should be hedged.
    async fn lose_patience(&self, location: &Location) {
        let (started, patience) = (Instant::now(), self.patience(location.class));
        let stall = patience.read_stall();
        tokio::time::sleep_until(started + patience.read_hedge()).await;
        if self.inner.extra_reads.spend() {
            self.inner.counters.fragment_reads_hedged.add(1);
            return;
        }
        tokio::time::sleep_until(started + stall).await;
        self.strike(location);
    }

    /// Rebuilds rows of a fragment from the same rows of as many others as it takes. The frames'
    /// trailers are arbitrary.
    pub(crate) async fn rebuild(&self, view: &ClusterView, rows: Rows<'_>, class: IoClass) -> Result<Bytes, Failure> {
        let codec = codec_of(rows.stripe.code)?;
        let needed = usize::from(rows.stripe.data_count());
        // A storage node has admitted its workers' rebuilds within a budget of its own.
        let _held = match self.token {
            Some(_) => None,
            None => Some(self.inner.rebuild_budget.acquire(&self.tenant, needed * rows.count * FRAME_BYTES).await),
        };
        let inputs = self.gather(view, rows, needed, class).await?;
        let indexes: Vec<u8> = inputs.iter().map(|(index, _)| *index).collect();
        let plan = codec
            .plan(rows.stripe.data_count(), &indexes, &[rows.index])
            .map_err(|error| Failure::new(FailureKind::Internal, error.to_string()))?;
        reached(RarePath::StripeRebuilt);
        self.inner.counters.fragment_reads_degraded.add(1);
        Ok(self.rebuild_rows(rows, &plan, &inputs))
    }

    /// Reads the rows of `needed` fragments other than the one that is to be rebuilt.
    async fn gather(
        &self,
        view: &ClusterView,
        rows: Rows<'_>,
        needed: usize,
        class: IoClass,
    ) -> Result<Vec<(u8, Bytes)>, Failure> {
        let others: Vec<u8> = rows.stripe.indexes().filter(|&index| index != rows.index).collect();
        // Fragments that end before the rows are known without a read: zeros.
        let (beyond, read): (Vec<u8>, Vec<u8>) = others.into_iter().partition(|&index| rows.bytes_in(index) == 0);
        let mut have: Vec<(u8, Bytes)> = beyond.into_iter().map(|index| (index, Bytes::new())).collect();
        let mut queue = self.in_order_of_trust(view, rows, read);
        let mut reads = FuturesUnordered::new();
        let start = |index: u8, location: Arc<Location>| async move {
            (index, self.read_shared(&location, class, Rows { index, ..rows }).await)
        };
        let mut last = Failure::new(FailureKind::Unavailable, format!("{}: too few fragments", rows.stripe.stripe));
        let patience = self.patience(view.class_of(rows.stripe)).read_stall();
        let mut extra = 0;
        let mut stalled = std::pin::pin!(tokio::time::sleep(patience));
        while have.len() < needed {
            while have.len() + reads.len() < needed + extra {
                match queue.pop_front() {
                    Some((index, location)) => reads.push(start(index, location)),
                    None if have.len() + reads.len() < needed => return Err(last),
                    None => break,
                }
            }
            tokio::select! {
                biased;
                Some((index, frames)) = reads.next() => match frames {
                    Ok(frames) => have.push((index, frames)),
                    Err(failure) => {
                        self.note_damage(rows.stripe, index, &failure);
                        last = failure;
                    }
                },
                // One of them is slow: ask one more.
                () = &mut stalled, if extra == 0 => extra = 1,
            }
        }
        have.truncate(needed);
        Ok(have)
    }

    /// Orders fragments for rebuilding: those that are durable and on sound disks first; missing ones never.
    fn in_order_of_trust(
        &self,
        view: &ClusterView,
        Rows { stripe, kept, .. }: Rows<'_>,
        indexes: Vec<u8>,
    ) -> VecDeque<(u8, Arc<Location>)> {
        // A reader that keeps its reads takes the data fragments, which it needs anyway, and always the same parity.
        let by_load = !kept.is_some_and(KeptReads::is_keeping);
        let present = indexes.into_iter().filter(|&index| !stripe.is_missing(index));
        let now_ms = self.inner.uptime.ms();
        let located = present.filter_map(|index| {
            let known = view.fragment_location(stripe, index);
            // Lost when its slot moved, and perhaps rebuilt since this reference to the stripe was read.
            let location = known.or_else(|| view.fragment_place(stripe, index))?;
            let doubt = match known {
                None => 2,
                Some(_) => u8::from(!location.readable || location.ejected || !location.health.is_sound(now_ms)),
            };
            Some(((doubt, if by_load { location.health.load() >> 20 } else { 0 }), index, location.clone()))
        });
        let mut located: Vec<_> = located.collect();
        located.sort_by_key(|(order, ..)| *order);
        located.into_iter().map(|(_, index, location)| (index, location)).collect()
    }

    fn rebuild_rows(&self, rows: Rows<'_>, plan: &Plan, inputs: &[(u8, Bytes)]) -> Bytes {
        let payload = rows.stripe.fragment_payload(rows.index);
        let mut out = self.inner.pool.take(rows.bytes_in(rows.index));
        for row in rows.first..rows.first + rows.count {
            let mut cells: [&[u8]; WIDTH_MAX] = [&[]; WIDTH_MAX];
            for (cell, wanted) in cells.iter_mut().zip(plan.inputs()) {
                let (index, frames) = inputs.iter().find(|(index, _)| index == wanted).expect("the plan is over these");
                *cell = coded_cell(frames, rows.stripe.fragment_payload(*index), rows.first, row);
            }
            let range = frame_range(payload, row);
            let start = range.start - rows.first * FRAME_BYTES;
            let cell = &mut out[start..start + range.len() - TRAILER_BYTES];
            plan.rebuild(rows.index, &cells[..plan.inputs().len()], cell);
        }
        out.freeze()
    }
}

/// Returns the bytes of one row that the code runs over, in a run of frames that starts at row
/// `first` of a fragment that carries `payload` bytes.
fn coded_cell(frames: &[u8], payload: usize, first: usize, row: usize) -> &[u8] {
    let range = frame_range(payload, row);
    if payload == 0 || range.is_empty() {
        return &[];
    }
    let start = range.start - first * FRAME_BYTES;
    &frames[start..start + range.len() - TRAILER_BYTES]
}
