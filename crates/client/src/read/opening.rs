//! Decrypts and authenticates (opens) the frames that a read has fetched.
//!
//! A frame that opens is proved, so its checksum is not compared. If one does not open, the rows are read again with
//! checksums, which name the disk that is to be repaired.
//!
//! A checksum detects only accidents. An attacker who alters a frame writes a new checksum too, and only the frame's
//! seal reveals that. Such a frame is rebuilt from the other fragments for the read. It is not repaired, because its
//! disk cannot be trusted.

use crate::client::Client;
use crate::geometry::Piece;
use crate::keys::sealing::{DataKey, FramePlace};
use crate::read::fetch::{Proof, Rows};
use bytes::Bytes;
use plinth_protocol::Failure;
use plinth_protocol::frame::{FRAME_BYTES, FRAME_PAYLOAD_BYTES, SEAL_BYTES, TRAILER_BYTES};
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::StripeRef;

/// A stripe, and what opens it if it is sealed.
pub(crate) struct SealedStripe {
    pub(crate) reference: StripeRef,
    pub(crate) key: Option<DataKey>,
    pub(crate) part: Option<u16>,
    /// Of its first byte, among the stored bytes of its object or part.
    pub(crate) offset: u64,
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

impl Client {
    /// Returns the frames of a piece, each with its plain payload at its place.
    pub(crate) async fn fetch_opened(&self, stripe: &SealedStripe, piece: &Piece) -> Result<Bytes, Failure> {
        let rows = Rows::new(&stripe.reference, piece.index, piece.first, piece.count);
        let Some((key, sealing)) = stripe.key.as_ref().zip(stripe.reference.sealing) else {
            return self.fetch_in_turn(rows).await;
        };
        let in_stripe = u64::from(piece.index) * u64::from(stripe.reference.fragment_payload_bytes);
        let offset = stripe.offset + in_stripe + (piece.first * FRAME_PAYLOAD_BYTES) as u64;
        let first = FramePlace { sealing, part: stripe.part, offset };
        let opened =
            self.open_frames(key, first, rows, &self.fetch_in_turn(Rows { proof: Proof::Seals, ..rows }).await?);
        match opened {
            Ok(opened) => Ok(opened),
            Err(_) => Box::pin(self.open_damaged(key, first, rows)).await,
        }
    }

    /// Returns the opened frames of rows that have failed to open once.
    async fn open_damaged(&self, key: &DataKey, first: FramePlace, rows: Rows<'_>) -> Result<Bytes, Failure> {
        let failure = match self.open_frames(key, first, rows, &self.fetch_in_turn(rows).await?) {
            Ok(opened) => return Ok(opened),
            Err(failure) => failure,
        };
        self.inner.counters.seals_broken.add(1);
        let (id, index) = (rows.stripe.stripe, rows.index);
        tracing::error!(event = "seal_broken", stripe = %id, index, "frames with a right checksum do not open");
        let rebuilt = self.rebuild(&self.view(), rows, IoClass::DegradedRead).await;
        self.open_frames(key, first, rows, &rebuilt.map_err(|_| failure)?)
    }

    fn open_frames(
        &self,
        key: &DataKey,
        mut place: FramePlace,
        rows: Rows<'_>,
        frames: &[u8],
    ) -> Result<Bytes, Failure> {
        let mut out = self.inner.pool.take(frames.len());
        for ((payload, seal), plain) in blocks(rows, frames).zip(out.chunks_mut(FRAME_BYTES)) {
            key.open_frame(place, payload, &seal, &mut plain[..payload.len()])?;
            place.offset += payload.len() as u64;
        }
        Ok(out.freeze())
    }
}
