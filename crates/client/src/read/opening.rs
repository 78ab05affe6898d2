//! Decrypts and authenticates (opens) the frames that a read has fetched.
//!
//! A frame that opens is proved, so neither the transport nor the client checks it in any other way. If one does not
//! open, the rows are read again with all checks. Only that read names a disk that is to be repaired: the first one
//! may have been damaged on the network.
//!
//! A checksum detects only accidents. An attacker who alters a frame writes a new checksum too, and only the frame's
//! seal reveals that. Such a frame is rebuilt from the other fragments for the read. It is not repaired, because its
//! disk cannot be trusted.

use crate::client::Client;
use crate::geometry::Piece;
use crate::keys::sealing::{DataKey, FramePlace};
use crate::read::fetch::{Proof, Rows};
use crate::read::shared::KeptReads;
use bytes::Bytes;
use plinth_protocol::Failure;
use plinth_protocol::frame::{FRAME_BYTES, FRAME_PAYLOAD_BYTES, SEAL_BYTES, TRAILER_BYTES};
use plinth_protocol::packs::Member;
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::StripeRef;

/// A stripe, and what opens it if it is sealed.
pub(crate) struct SealedStripe {
    pub(crate) reference: StripeRef,
    pub(crate) key: Option<DataKey>,
    pub(crate) part: Option<u16>,
    /// Of its first byte, among the stored bytes of its object or part.
    pub(crate) offset: u64,
    pub(crate) kept: KeptReads,
    /// Present if the blocks are in a pack. The reference then only says how they are cut into frames.
    pub(crate) member: Option<Box<Member>>,
}

/// Returns payload and seal of each of the frames that were fetched for some rows of a data fragment.
pub(crate) fn blocks<'a>(
    rows: Rows<'_>,
    frames: &'a [u8],
) -> impl Iterator<Item = (&'a [u8], [u8; SEAL_BYTES])> + use<'a> {
    let mut left = rows.stripe.fragment_payload(rows.index) - rows.first * FRAME_PAYLOAD_BYTES;
    frames.chunks(FRAME_BYTES).map(move |frame| {
        let payload = &frame[..left.min(FRAME_PAYLOAD_BYTES)];
        left -= payload.len();
        (payload, *frame[..frame.len() - TRAILER_BYTES].last_chunk().expect("a fetch returns whole frames"))
    })
}

/// Opens the frames of one piece, into a buffer that has each plain payload at its frame's place.
struct Opener<'a> {
    key: &'a DataKey,
    /// The place of the piece's first frame.
    place: FramePlace,
    piece: Rows<'a>,
}

impl Opener<'_> {
    /// Opens consecutive frames of the piece, of which the first has the number `first` in its fragment.
    fn open(&self, first: usize, frames: &[u8], out: &mut [u8]) -> Result<(), Failure> {
        let skipped = first - self.piece.first;
        let mut place = FramePlace { offset: self.place.offset + (skipped * FRAME_PAYLOAD_BYTES) as u64, ..self.place };
        let plains = out[skipped * FRAME_BYTES..].chunks_mut(FRAME_BYTES);
        for ((payload, seal), plain) in blocks(Rows { first, ..self.piece }, frames).zip(plains) {
            self.key.open_frame(place, payload, &seal, &mut plain[..payload.len()])?;
            place.offset += payload.len() as u64;
        }
        Ok(())
    }
}

impl Client {
    /// Returns the frames of a piece, each with its plain payload at its place.
    pub(crate) async fn fetch_opened(
        &self,
        stripe: &SealedStripe,
        piece: &Piece,
        uses_cache: bool,
    ) -> Result<Bytes, Failure> {
        let rows =
            Rows { kept: Some(&stripe.kept), ..Rows::new(&stripe.reference, piece.index, piece.first, piece.count) };
        let Some((key, sealing)) = stripe.key.as_ref().zip(stripe.reference.sealing) else {
            return self.fetch_in_turn(rows).await;
        };
        let in_stripe = u64::from(piece.index) * u64::from(stripe.reference.fragment_payload_bytes);
        let offset = stripe.offset + in_stripe + (piece.first * FRAME_PAYLOAD_BYTES) as u64;
        let opener = Opener { key, place: FramePlace { sealing, part: stripe.part, offset }, piece: rows };
        let (cache, fragment) = (self.inner.cache.as_ref().filter(|_| uses_cache), rows.stripe.fragment(rows.index));

        // The buffer is taken as late as possible, so that a read that waits for a disk holds none.
        let (mut out, take) = (None, || self.inner.pool.take(rows.bytes_in(rows.index)));
        let mut missing = rows.first..rows.first + rows.count;
        if let Some(cache) = cache {
            let open = |number, frame: &[u8]| opener.open(number, frame, out.get_or_insert_with(take)).is_ok();
            missing = cache.serve(fragment, missing, open);
            self.inner.counters.frames_cached.add((rows.count - missing.len()) as u64);
            self.inner.counters.frames_uncached.add(missing.len() as u64);
        }
        if !missing.is_empty() {
            let rest = Rows { first: missing.start, count: missing.len(), ..rows };
            let frames = if let Some(member) = &stripe.member {
                let opens = |frames: &[u8]| opener.open(rest.first, frames, out.get_or_insert_with(take)).is_ok();
                Box::pin(self.fetch_member_frames(member, rest, opens)).await?
            } else {
                let frames = self.fetch_in_turn(Rows { proof: Proof::Seals, ..rest }).await?;
                let out = out.get_or_insert_with(take);
                match opener.open(rest.first, &frames, out) {
                    Ok(()) => frames,
                    Err(_) => Box::pin(self.open_damaged(&opener, Rows { kept: None, ..rest }, out)).await?,
                }
            };
            if let Some(cache) = cache {
                cache.offer(fragment, rest.first, &frames);
            }
        }
        Ok(out.expect("a piece has a frame").freeze())
    }

    /// Opens rows that have failed to open once. Returns the sealed frames that have opened.
    async fn open_damaged(&self, opener: &Opener<'_>, rows: Rows<'_>, out: &mut [u8]) -> Result<Bytes, Failure> {
        self.inner.counters.fragment_reads_repeated.add(1);
        let frames = self.fetch_in_turn(rows).await?;
        let Err(failure) = opener.open(rows.first, &frames, out) else { return Ok(frames) };
        self.inner.counters.seals_broken.add(1);
        let (id, index) = (rows.stripe.stripe, rows.index);
        tracing::error!(event = "seal_broken", stripe = %id, index, "frames with a right checksum do not open");
        let rebuilt = self.rebuild(&self.view(), rows, IoClass::DegradedRead).await.map_err(|_| failure)?;
        opener.open(rows.first, &rebuilt, out).map(|()| rebuilt)
    }
}
