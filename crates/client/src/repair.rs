//! Repair of single fragments: copies or rebuilds a fragment's bytes, and replaces the fragments that reads have found
//! damaged or absent.
//!
//! The background jobs decide when and where this runs. Every step is idempotent.

pub(crate) mod damage;
pub(crate) mod examine;
pub(crate) mod fill_in;
mod renamed;
pub(crate) mod repack;
mod transition;

use crate::client::Client;
use crate::cluster::view::{ClusterView, Location};
use crate::config::piece_frames;
use crate::geometry::{frame_range, run_bytes};
use crate::read::fetch::Rows;
use bytes::Bytes;
use plinth_env::{RarePath, reached};
use plinth_protocol::frame::{FRAME_BYTES, frame_count, write_trailer};
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::{FragmentHeader, Owner, StripeRef};
use plinth_protocol::{DiskId, Failure, FailureKind};
use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

/// Most damaged fragments that a client keeps in mind: the next read of the others finds them again.
const DAMAGED_MAX: usize = 1024;

impl Client {
    /// Takes note of a failed read: a fragment that its disk keeps damaged, or does not have although a row says so, is to
    /// be written anew.
    pub(crate) fn note_damage(&self, stripe: &StripeRef, index: u8, failure: &Failure) {
        if matches!(failure.kind, FailureKind::Corrupt | FailureKind::NotFound) {
            let mut damaged = self.inner.damaged.lock().unwrap_or_else(PoisonError::into_inner);
            if damaged.len() < DAMAGED_MAX {
                damaged.insert(stripe.fragment(index), stripe.clone());
            }
        }
    }

    /// Records the damaged fragments that reads have come across since the last time, and writes them anew.
    pub async fn mend(&self) {
        self.handle_noted(true).await;
    }

    /// As [`Client::mend`]; without `may_mend` the fragments are only recorded.
    pub async fn handle_noted(&self, may_mend: bool) {
        let found = std::mem::take(&mut *self.inner.damaged.lock().unwrap_or_else(PoisonError::into_inner));
        let view = self.view();
        let is_in_place = |stripe: &StripeRef, index| {
            let places = view.fragment_location(stripe, index).zip(view.fragment_place(stripe, index));
            places.is_some_and(|(location, place)| location.disk == place.disk)
        };
        for (fragment, stripe) in found {
            let (view, is_in_place) = (&view, is_in_place(&stripe, fragment.index));
            let handled = async {
                if let Some(owner) = self.other_header(view, &stripe, fragment.index).await?.owner {
                    self.record_damage_of_read(&owner, stripe.stripe).await?;
                }
                // A reader with an old reference looks for fragments on disks that their slots have left. They must not
                // come back there.
                if may_mend && is_in_place { self.mend_missing(&stripe, fragment.index).await } else { Ok(()) }
            };
            if let Err(failure) = handled.await {
                // Deleted meanwhile, or its disk is away: the next read tells.
                tracing::debug!(%fragment, %failure, "damaged fragment not rebuilt");
            }
        }
    }

    /// Returns the header of another fragment of the stripe: it names the owner.
    async fn other_header(&self, view: &ClusterView, stripe: &StripeRef, index: u8) -> Result<FragmentHeader, Failure> {
        for other in stripe.indexes().filter(|other| *other != index && !stripe.is_missing(*other)) {
            let Some(place) = view.fragment_location(stripe, other).filter(|place| place.readable) else { continue };
            let header = self.fragment_header(place, stripe.fragment(other)).await.ok().flatten();
            if let Some(header) = header.filter(|header| header.fragment == stripe.fragment(other)) {
                return Ok(header);
            }
        }
        Err(Failure::new(FailureKind::NotFound, "no other fragment of the stripe is there"))
    }

    /// Rebuilds a fragment and stores it where it belongs, over what its disk may keep of it as damaged. It is recorded
    /// as missing meanwhile, so that it is counted, and repair takes it over if this fails.
    pub(crate) async fn mend_fragment(&self, stripe: &StripeRef, index: u8) -> Result<(), Failure> {
        let view = self.view();
        let nowhere = || Failure::new(FailureKind::Unavailable, "the damaged fragment's disk takes no writes");
        let location = view.fragment_location(stripe, index).filter(|location| location.up && !location.failing);
        let location = location.ok_or_else(nowhere)?;
        // Only the other fragments know whose the stripe is. The rest of the header comes from the row.
        let like = self.other_header(&view, stripe, index).await?;
        let frames = self.rebuild_fragment(stripe, index).await?;
        // Not before: a fragment that can't be rebuilt would be missing for ever, and no move of slots would end.
        let lacking = self.mark_missing(location, like.owner.as_ref(), stripe, index).await;
        let whole = StripeRef { missing: None, away: None, ..stripe.clone() };
        let header = FragmentHeader { fragment: stripe.fragment(index), stripe: whole, ..like };
        self.put_fragment(location, IoClass::Repair, header, frames).await?;
        reached(RarePath::FragmentMended);
        if let Some((group, owner)) = lacking {
            self.record_filled(&view, group, &owner, stripe, 1 << index).await?;
        }
        Ok(())
    }

    /// Copies missing fragments to where they belong, from disks that the map no longer counts on. They are recorded together,
    /// because a row changes only if its stripe is no longer lost then.
    pub async fn salvage(
        &self,
        owner: &Owner,
        stripe: &StripeRef,
        copies: &BTreeMap<u8, DiskId>,
    ) -> Result<(), Failure> {
        let view = self.view_for(stripe).await?;
        let mut fragments = 0;
        let mut outcome = Ok(());
        for (&index, &from) in copies {
            match self.copy_back(&view, stripe, index, from).await {
                Ok(()) => fragments |= 1 << index,
                Err(failure) => outcome = Err(failure),
            }
        }
        if fragments != 0 {
            self.record_filled(&view, self.group_of(owner.bucket, &owner.key), owner, stripe, fragments).await?;
        }
        outcome
    }

    /// Every frame names its fragment, so no other bytes can be taken for it.
    async fn copy_back(&self, view: &ClusterView, stripe: &StripeRef, index: u8, from: DiskId) -> Result<(), Failure> {
        let unavailable = |text| Failure::new(FailureKind::Unavailable, text);
        let location = view.fragment_place(stripe, index).filter(|location| location.up);
        let location = location.ok_or_else(|| unavailable("the fragment's new disk does not serve"))?;
        let fragment = stripe.fragment(index);
        if !self.has_fragment(location, fragment).await? {
            let source = view.location(from).ok_or_else(|| unavailable("the copy's disk is not on the map"))?;
            let header = self.fragment_header(source, fragment).await?.filter(|header| header.fragment == fragment);
            let frames = self.copy_fragment(source, stripe, index).await;
            let (header, frames) = header.zip(frames).ok_or_else(|| unavailable("the copy can't be read"))?;
            let whole = StripeRef { missing: None, away: None, ..stripe.clone() };
            self.put_fragment(location, IoClass::Repair, FragmentHeader { stripe: whole, ..header }, frames).await?;
        }
        Ok(())
    }

    /// Takes note of a time in which stripes were filled in, several at once: with the bytes it tells how fast repair
    /// is.
    pub fn count_fill_in_time(&self, took: Duration) {
        self.inner.counters.fill_in_us.add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns the frames of a fragment that is to be written: copied from the disk that is being emptied, where it is
    /// there, else rebuilt. A disk that is expected to fail is asked last.
    pub(crate) async fn fragment_for(
        &self,
        view: &ClusterView,
        stripe: &StripeRef,
        index: u8,
    ) -> Result<Bytes, Failure> {
        let source = view.fragment_location(stripe, index).filter(|_| stripe.is_away(index));
        if let Some(source) = source.filter(|source| source.readable)
            && let Some(frames) = self.copy_fragment(source, stripe, index).await
        {
            return Ok(frames);
        }
        match (self.rebuild_fragment(stripe, index).await, source.filter(|source| !source.readable)) {
            (Err(failure), Some(source)) => self.copy_fragment(source, stripe, index).await.ok_or(failure),
            (rebuilt, _) => rebuilt,
        }
    }

    /// Reads a whole fragment from a disk; none where that does not give it.
    pub(crate) async fn copy_fragment(&self, location: &Location, stripe: &StripeRef, index: u8) -> Option<Bytes> {
        let payload = stripe.fragment_payload(index);
        let frames = frame_count(payload);
        let bytes = frame_range(payload, frames - 1).end;
        let _held = self.inner.write_budget.acquire(&self.tenant, bytes).await;
        let (mut whole, fragment) = (self.inner.pool.take(bytes), stripe.fragment(index));
        let step = piece_frames(location.class);
        for first in (0..frames).step_by(step) {
            let count = step.min(frames - first);
            let length = run_bytes(payload, first, count);
            let run = self.read_frames(location, IoClass::Repair, fragment, first, count, length).await.ok()?;
            whole[first * FRAME_BYTES..first * FRAME_BYTES + run.len()].copy_from_slice(&run);
        }
        Some(whole.freeze())
    }

    /// Rebuilds a whole fragment from others, with trailers.
    async fn rebuild_fragment(&self, stripe: &StripeRef, index: u8) -> Result<Bytes, Failure> {
        let view = self.view();
        let payload = stripe.fragment_payload(index);
        let frames = frame_count(payload);
        let bytes = frame_range(payload, frames - 1).end;
        let _held = self.inner.write_budget.acquire(&self.tenant, bytes).await;
        let mut whole = self.inner.pool.take(bytes);
        let step = piece_frames(view.class_of(stripe));
        for first in (0..frames).step_by(step) {
            let rows = Rows::new(stripe, index, first, step.min(frames - first));
            let run = self.rebuild(&view, rows, IoClass::Repair).await?;
            whole[first * FRAME_BYTES..first * FRAME_BYTES + run.len()].copy_from_slice(&run);
        }
        for (number, frame) in whole.chunks_mut(FRAME_BYTES).enumerate() {
            write_trailer(frame, stripe.fragment(index), number as u16);
        }
        Ok(whole.freeze())
    }
}
