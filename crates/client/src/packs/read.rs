//! Reads the members and the tables of packs.
//!
//! A member is first read by the hint in its row, which needs no further query. If that fails, it is read by the pack's
//! row, with all checks and retries. Only that second read reports the pack as unreadable.

use super::digest;
use crate::client::Client;
use crate::config::piece_frames;
use crate::geometry::{Piece, frame_range, pieces};
use crate::read::check_stripe;
use crate::read::fetch::{Proof, Rows};
use bytes::Bytes;
use futures_util::future::try_join_all;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::frame::{FRAME_BYTES, FRAME_PAYLOAD_BYTES, SEAL_BYTES, TRAILER_BYTES};
use plinth_protocol::packs::{Member, PackTable, PackView, pack_owner};
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{Failure, FailureKind, FragmentId};
use std::collections::BTreeSet;
use std::ops::Range;

/// Bytes of a full block and its seal in a pack.
const SEALED_BLOCK_BYTES: u64 = (FRAME_PAYLOAD_BYTES + SEAL_BYTES) as u64;

/// How the frames of a pack are fetched.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// Once, for a client. Their checksums are not compared, because the seals prove the bytes.
    Foreground,
    /// Once, in the disks' background class.
    Background,
    /// With checksums and retries.
    Patient,
    /// The same, but this fragment may be forged, and is rebuilt from the others.
    Without(FragmentId),
}

/// Some consecutive stripes of a pack.
#[derive(Clone, Copy)]
struct Span<'a> {
    stripes: &'a [StripeRef],
    /// The offset of the first one in the pack.
    offset: u64,
}

impl<'a> Span<'a> {
    /// Returns the pieces that hold a range of the pack.
    fn pieces(self, client: &Client, range: &Range<u64>) -> Result<Vec<(&'a StripeRef, Piece)>, Failure> {
        let mut all = Vec::new();
        let mut start = self.offset;
        for stripe in self.stripes {
            check_stripe(stripe)?;
            let end = start.saturating_add(stripe.payload_bytes);
            let wanted = range.start.clamp(start, end) - start..range.end.clamp(start, end) - start;
            let cut = pieces(stripe, wanted, piece_frames(client.view().class_of(stripe)));
            all.extend(cut.into_iter().map(|piece| (stripe, piece)));
            start = end;
        }
        let is_covered = self.offset <= range.start && range.end <= start;
        is_covered.then_some(all).ok_or_else(|| corrupt("the pack's stripes do not hold the entry"))
    }
}

fn corrupt(text: &str) -> Failure {
    Failure::new(FailureKind::Corrupt, text)
}

/// Returns a reference that leads to the disks which the stripe's slots have now.
fn on_present_disks(map: &ClusterMap, stripe: &StripeRef) -> StripeRef {
    let generation = map.pg(stripe.pg).map_or(stripe.generation, |pg| pg.generation.max(stripe.generation));
    StripeRef { generation, missing: None, away: None, ..stripe.clone() }
}

/// Returns whether a hint is worth a try. While a slot moves, only the pack's row knows which disk has its fragment. And
/// after a change of the pool's code, the stripe has probably been replaced.
fn is_promising(map: &ClusterMap, hint: &StripeRef) -> bool {
    map.pg(hint.pg).is_some_and(|pg| pg.code == map.striping(pg.pool).code && pg.moved.iter().all(|it| it.settled))
}

/// Copies the next bytes of consecutive slices.
fn take(slices: &mut &mut [Bytes], mut out: &mut [u8]) {
    while let (Some(first), false) = (slices.first_mut(), out.is_empty()) {
        let (head, rest) = out.split_at_mut(first.len().min(out.len()));
        head.copy_from_slice(&first.split_to(head.len()));
        out = rest;
        if first.is_empty() {
            slices.split_off_first_mut();
        }
    }
}

impl Client {
    /// Returns some blocks of a member as the frames that they would be in a stripe of one data fragment, which `rows`
    /// names. `opens` tells whether the seals of such frames open.
    pub(crate) async fn fetch_member_frames(
        &self,
        member: &Member,
        rows: Rows<'_>,
        mut opens: impl FnMut(&[u8]) -> bool,
    ) -> Result<Bytes, Failure> {
        let whole = member.range();
        let payload = rows.stripe.fragment_payload(0);
        let offset_of = |block: usize| whole.start.saturating_add(block as u64 * SEALED_BLOCK_BYTES).min(whole.end);
        let accept = |mut slices: Vec<Bytes>| {
            let mut frames = self.inner.pool.take(rows.bytes_in(0));
            let mut slices = &mut slices[..];
            for (row, frame) in (rows.first..).zip(frames.chunks_mut(FRAME_BYTES)) {
                let seal_end = frame_range(payload, row).len() - TRAILER_BYTES;
                take(&mut slices, &mut frame[..(payload - row * FRAME_PAYLOAD_BYTES).min(FRAME_PAYLOAD_BYTES)]);
                take(&mut slices, &mut frame[seal_end - SEAL_BYTES..seal_end]);
            }
            opens(&frames).then(|| frames.freeze())
        };
        let range = offset_of(rows.first)..offset_of(rows.first + rows.count);
        self.read_entry(member, range, Attempt::Foreground, accept).await
    }

    /// Returns the blocks of a member as [`Client::read_stripe`] has returned them for its original stripe. They are
    /// checked against the digest in its row, so this needs no key.
    pub async fn read_member(&self, member: &Member) -> Result<Bytes, Failure> {
        check_stripe(&member.original)?;
        let accept = |slices: Vec<Bytes>| Some(slices.concat()).filter(|bytes| digest(bytes) == member.digest);
        self.read_entry(member, member.range(), Attempt::Background, accept).await.map(Bytes::from)
    }

    /// Returns the table of a pack, checked against the digest in its row.
    pub async fn read_table(&self, pack: &PackView) -> Result<PackTable, Failure> {
        let facts = &pack.row.facts;
        let accept = |slices: Vec<Bytes>| Some(slices.concat()).filter(|bytes| digest(bytes) == facts.table_digest);
        let span = Span { stripes: &pack.stripes, offset: 0 };
        Ok(PackTable::from_head(&self.read_verified(span, &(0..facts.table_bytes), accept).await?)?.0)
    }

    /// Reads a part of a member's entry until `accept` finds its bytes right.
    async fn read_entry<T>(
        &self,
        member: &Member,
        range: Range<u64>,
        first: Attempt,
        mut accept: impl FnMut(Vec<Bytes>) -> Option<T>,
    ) -> Result<T, Failure> {
        let map = self.map();
        let hint = Vec::from_iter(member.hint.iter().map(|stripe| on_present_disks(&map, stripe)));
        let hinted = Span { stripes: &hint, offset: member.hint_offset };
        if hint.iter().all(|stripe| is_promising(&map, stripe))
            && let Some(found) = self.read_slices(hinted, &range, first).await.ok().and_then(&mut accept)
        {
            return Ok(found);
        }
        // Boxed, so that the futures of plain reads stay small.
        Box::pin(async {
            let pack = self.pack(&member.at.pack).await;
            let Ok(Some(pack)) = pack else {
                // Without the row, a failure may only mean that the hint is out of date.
                let read = self.read_verified(hinted, &range, accept).await;
                return read.map_err(|failure| pack.err().unwrap_or(failure));
            };
            let span = Span { stripes: &pack.stripes, offset: 0 };
            let read = self.read_verified(span, &range, accept).await;
            if let Err(failure) = &read {
                for (stripe, _) in span.pieces(self, &range)? {
                    self.note_unreadable(stripe, failure, pack_owner(&pack.key));
                }
            }
            read
        })
        .await
    }

    /// Reads a range with all checks. If `accept` refuses the bytes, each fragment in turn is taken for forged.
    async fn read_verified<T>(
        &self,
        span: Span<'_>,
        range: &Range<u64>,
        mut accept: impl FnMut(Vec<Bytes>) -> Option<T>,
    ) -> Result<T, Failure> {
        if let Some(found) = accept(self.read_slices(span, range, Attempt::Patient).await?) {
            return Ok(found);
        }
        self.inner.counters.seals_broken.add(1);
        let pieces = span.pieces(self, range)?;
        let suspects = BTreeSet::from_iter(pieces.iter().map(|(stripe, piece)| stripe.fragment(piece.index)));
        let stripe = suspects.first().map(|fragment| fragment.stripe.to_string());
        tracing::error!(event = "seal_broken", stripe, "frames of a pack with a right checksum were altered");
        for suspect in suspects {
            if let Some(found) =
                self.read_slices(span, range, Attempt::Without(suspect)).await.ok().and_then(&mut accept)
            {
                return Ok(found);
            }
        }
        Err(corrupt("the bytes of a pack were altered, and too few fragments are left to tell what is right"))
    }

    /// Returns the bytes of a range of a pack, as consecutive slices of its frames.
    async fn read_slices(&self, span: Span<'_>, range: &Range<u64>, attempt: Attempt) -> Result<Vec<Bytes>, Failure> {
        let pieces = span.pieces(self, range)?;
        let mut fetches = Vec::with_capacity(pieces.len());
        for (stripe, piece) in &pieces {
            fetches.push(self.fetch_of_pack(Rows::new(stripe, piece.index, piece.first, piece.count), attempt));
        }
        let fetched = try_join_all(fetches).await?;
        let mut slices = Vec::new();
        for ((_, piece), frames) in pieces.iter().zip(fetched) {
            slices.extend(crate::geometry::payload_slices(&frames, piece.wanted.clone()));
        }
        Ok(slices)
    }

    async fn fetch_of_pack(&self, rows: Rows<'_>, attempt: Attempt) -> Result<Bytes, Failure> {
        match attempt {
            Attempt::Foreground => self.fetch_once_in_turn(Rows { proof: Proof::Seals, ..rows }).await,
            Attempt::Background => match Box::pin(self.read_in_background(rows)).await {
                Some(frames) => Ok(frames),
                None => Box::pin(self.fetch_once_in_turn(rows)).await,
            },
            Attempt::Without(suspect) if suspect == rows.stripe.fragment(rows.index) => {
                Box::pin(self.rebuild(&self.view(), rows, IoClass::DegradedRead)).await
            }
            Attempt::Patient | Attempt::Without(_) => Box::pin(self.fetch_in_turn(rows)).await,
        }
    }
}
