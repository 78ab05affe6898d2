//! Builds a stripe from an object's bytes, which are copied once, straight to their place in a frame.
//!
//! A full frame is sealed and gets its checksum trailer at once, and a full row of frames gets its parity, while the
//! bytes are still in the processor's cache.

use crate::geometry::{StripeShape, frame_range};
use crate::keys::sealing::{DataKey, FramePlace};
use bytes::Bytes;
use plinth_erasure::{Codec, ErasureError, Shape, WIDTH_MAX};
use plinth_memory::buffer::AlignedBuf;
use plinth_memory::classes::Pool;
use plinth_protocol::frame::{
    FRAME_BYTES, FRAME_PAYLOAD_BYTES, SEAL_BYTES, TRAILER_BYTES, fragment_bytes, frame_count, write_trailer,
};
use plinth_protocol::stripe::{Code, Sealing};
use plinth_protocol::{Failure, FailureKind, FragmentId, StripeId};
use std::ops::Range;
use std::sync::Arc;

/// Returns the codec of a code; `Invalid` where its matrix or shape is not known here.
pub(crate) fn codec_of(code: Code) -> Result<Arc<Codec>, Failure> {
    Codec::get(Shape { matrix: code.matrix, k: code.k, m: code.m })
        .map_err(|error: ErasureError| Failure::new(FailureKind::Invalid, error.to_string()))
}

/// Where the seals of a stripe's frames come from.
pub(crate) enum Seals {
    /// They stay zero.
    None,
    /// Each frame is sealed with this key. The place is that of the first one.
    Key(DataKey, FramePlace),
    /// The bytes are sealed already; this is the seal of the frame that is open.
    Given(Sealing, [u8; SEAL_BYTES]),
}

/// A stripe that is being filled.
pub(crate) struct Filling {
    stripe: StripeId,
    code: Code,
    codec: Arc<Codec>,
    shape: StripeShape,
    pool: Arc<Pool>,
    data: Vec<AlignedBuf>,
    parity: Vec<AlignedBuf>,
    payload: usize,
    /// Rows whose parity is made.
    rows_coded: usize,
    pub(crate) seals: Seals,
}

/// A stripe whose fragments are complete: every frame has its trailer.
pub(crate) struct ClosedStripe {
    pub(crate) stripe: StripeId,
    pub(crate) code: Code,
    pub(crate) payload_bytes: u64,
    pub(crate) fragment_payload_bytes: u32,
    pub(crate) sealing: Option<Sealing>,
    /// Index and frames of each fragment: data, then parity from k.
    pub(crate) fragments: Vec<(u8, Bytes)>,
    /// It is a piece of a wider stripe.
    pub(crate) is_narrow: bool,
}

impl Filling {
    /// Starts an empty stripe.
    pub(crate) fn new(stripe: StripeId, code: Code, shape: StripeShape, pool: &Arc<Pool>) -> Result<Self, Failure> {
        let codec = codec_of(code)?;
        let (data, parity) = (Vec::with_capacity(shape.data_count()), Vec::with_capacity(code.m.into()));
        let (pool, seals) = (pool.clone(), Seals::None);
        Ok(Filling { stripe, code, codec, shape, pool, data, parity, payload: 0, rows_coded: 0, seals })
    }

    /// Returns the payload bytes so far.
    pub(crate) fn payload(&self) -> usize {
        self.payload
    }

    /// Returns the payload bytes of the stripe when it is full.
    pub(crate) fn payload_max(&self) -> usize {
        self.shape.payload_max
    }

    /// Returns whether the stripe takes no more bytes.
    pub(crate) fn is_full(&self) -> bool {
        self.payload == self.shape.payload_max
    }

    /// Takes as many bytes as fit; returns how many.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> usize {
        let mut taken = 0;
        while taken < bytes.len() && !self.is_full() {
            taken += self.take_into_frame(&bytes[taken..]);
        }
        taken
    }

    /// Copies bytes into the frame that is open, up to its end.
    fn take_into_frame(&mut self, bytes: &[u8]) -> usize {
        let (index, in_fragment) =
            (self.payload / self.shape.fragment_payload, self.payload % self.shape.fragment_payload);
        let (row, in_frame) = (in_fragment / FRAME_PAYLOAD_BYTES, in_fragment % FRAME_PAYLOAD_BYTES);
        if index == self.data.len() {
            self.data.push(self.pool.take(fragment_bytes(self.shape.fragment_payload_of(index))));
        }
        let fragment_left = self.shape.fragment_payload - in_fragment;
        let stripe_left = self.shape.payload_max - self.payload;
        let count = bytes.len().min(FRAME_PAYLOAD_BYTES - in_frame).min(fragment_left).min(stripe_left);
        let at = row * FRAME_BYTES + in_frame;
        self.data[index][at..at + count].copy_from_slice(&bytes[..count]);
        self.payload += count;
        if in_frame + count == FRAME_PAYLOAD_BYTES {
            self.finish_data_frame(index, row, FRAME_PAYLOAD_BYTES);
            if index + 1 == self.shape.data_count() {
                self.code_row(row);
            }
        }
        count
    }

    /// Seals a frame, zeroes what the payload leaves of it and writes its trailer.
    fn finish_data_frame(&mut self, index: usize, row: usize, in_frame: usize) {
        let range = frame_range(row * FRAME_PAYLOAD_BYTES + in_frame, row);
        let frame = &mut self.data[index][range];
        let body = frame.len() - TRAILER_BYTES;
        assert!(in_frame + SEAL_BYTES <= body);
        let seal = match &self.seals {
            Seals::None => [0; SEAL_BYTES],
            Seals::Given(_, seal) => *seal,
            Seals::Key(key, first) => {
                let offset = first.offset + (index * self.shape.fragment_payload + row * FRAME_PAYLOAD_BYTES) as u64;
                key.seal_frame(FramePlace { offset, ..*first }, &mut frame[..in_frame])
            }
        };
        frame[in_frame..body - SEAL_BYTES].fill(0);
        frame[body - SEAL_BYTES..body].copy_from_slice(&seal);
        write_trailer(frame, FragmentId { stripe: self.stripe, index: index as u8 }, row as u16);
    }

    /// Returns the payload bytes that data fragment `index` holds so far.
    fn payload_of(&self, index: usize) -> usize {
        self.payload.saturating_sub(index * self.shape.fragment_payload).min(self.shape.fragment_payload)
    }

    /// Makes the parity frames of a row whose data frames all have their trailers.
    fn code_row(&mut self, row: usize) {
        assert_eq!(row, self.rows_coded, "rows are coded in order");
        self.rows_coded += 1;
        if self.code.m == 0 {
            return;
        }
        while self.parity.len() < usize::from(self.code.m) {
            self.parity.push(self.pool.take(fragment_bytes(self.shape.fragment_payload_of(0))));
        }
        let mut data: [&[u8]; WIDTH_MAX] = [&[]; WIDTH_MAX];
        for (index, fragment) in self.data.iter().enumerate() {
            data[index] = coded_bytes(fragment, self.payload_of(index), row);
        }
        // Parity frames are as long as those of the first data fragment, the longest.
        let range = frame_range(self.payload_of(0), row);
        let mut cells: [&mut [u8]; WIDTH_MAX] = std::array::from_fn(|_| Default::default());
        for (cell, fragment) in cells.iter_mut().zip(&mut self.parity) {
            *cell = &mut fragment[range.start..range.end - TRAILER_BYTES];
        }
        self.codec.encode(&data[..self.data.len()], &mut cells[..usize::from(self.code.m)]);
        for (offset, fragment) in self.parity.iter_mut().enumerate() {
            let index = self.code.k + offset as u8;
            write_trailer(&mut fragment[range.clone()], FragmentId { stripe: self.stripe, index }, row as u16);
        }
    }

    /// Closes the stripe, full or not; it holds at least one byte.
    pub(crate) fn close(mut self) -> ClosedStripe {
        assert!(self.payload > 0, "a stripe holds at least one byte");
        let last = self.data.len() - 1;
        let in_last = self.payload_of(last);
        let (row, in_frame) = (in_last / FRAME_PAYLOAD_BYTES, in_last % FRAME_PAYLOAD_BYTES);
        if in_frame > 0 {
            self.finish_data_frame(last, row, in_frame);
        }
        for row in self.rows_coded..frame_count(self.payload_of(0)) {
            self.code_row(row);
        }
        let parity_bytes = fragment_bytes(self.payload_of(0));
        let sizes: Vec<usize> = (0..self.data.len()).map(|index| fragment_bytes(self.payload_of(index))).collect();
        let data = self.data.into_iter().zip(sizes).enumerate().map(|(index, fragment)| (index as u8, fragment));
        let k = self.code.k;
        let parity =
            self.parity.into_iter().enumerate().map(|(index, buffer)| (k + index as u8, (buffer, parity_bytes)));
        let fragments = data.chain(parity).map(|(index, (mut buffer, bytes))| {
            buffer.set_len(bytes);
            (index, buffer.freeze())
        });
        ClosedStripe {
            stripe: self.stripe,
            code: self.code,
            payload_bytes: self.payload as u64,
            fragment_payload_bytes: self.shape.fragment_payload as u32,
            sealing: match self.seals {
                Seals::None => None,
                Seals::Key(_, FramePlace { sealing, .. }) | Seals::Given(sealing, _) => Some(sealing),
            },
            fragments: fragments.collect(),
            is_narrow: false,
        }
    }
}

/// Returns the bytes of a fragment's frame that the code runs over; none where the fragment, which
/// carries `payload` bytes, ends before the row.
pub(crate) fn coded_bytes(fragment: &[u8], payload: usize, row: usize) -> &[u8] {
    let range = frame_range(payload, row);
    if payload == 0 || range.is_empty() { &[] } else { &fragment[range.start..range.end - TRAILER_BYTES] }
}

impl ClosedStripe {
    /// Returns how many data fragments it has.
    pub(crate) fn data_count(&self) -> usize {
        self.fragments.len() - usize::from(self.code.m)
    }

    /// Returns a narrow stripe with some of the data fragments, and with parity of its own. The seals stay valid, because they
    /// name only offsets in the object.
    pub(crate) fn piece(&self, data: Range<usize>, stripe: StripeId, pool: &Arc<Pool>) -> Result<Self, Failure> {
        let each = self.fragment_payload_bytes as usize;
        let payload_max = (self.payload_bytes as usize).min(data.end * each) - data.start * each;
        let shape = StripeShape { fragment_payload: each, payload_max };
        let mut filling = Filling::new(stripe, self.code, shape, pool)?;
        for (_, fragment) in &self.fragments[data] {
            for frame in fragment.chunks(FRAME_BYTES) {
                let seal = frame[..frame.len() - TRAILER_BYTES].last_chunk().expect("every frame has a seal");
                filling.seals = self.sealing.map_or(Seals::None, |sealing| Seals::Given(sealing, *seal));
                let in_frame = (payload_max - filling.payload()).min(FRAME_PAYLOAD_BYTES);
                filling.take(&frame[..in_frame]);
            }
        }
        assert!(filling.is_full(), "only the last data fragment of a stripe ends within a frame");
        Ok(ClosedStripe { is_narrow: true, ..filling.close() })
    }

    /// Gives the stripe another id: copies every fragment and writes new trailers. The old
    /// fragments may still be in flight, so they can't be changed in place.
    pub(crate) fn renamed(self, stripe: StripeId, pool: &Arc<Pool>) -> ClosedStripe {
        let fragments = self.fragments.into_iter().map(|(index, bytes)| {
            let mut copy = pool.take(bytes.len());
            copy.copy_from_slice(&bytes);
            for (row, frame) in copy.chunks_mut(FRAME_BYTES).enumerate() {
                write_trailer(frame, FragmentId { stripe, index }, row as u16);
            }
            (index, copy.freeze())
        });
        let fragments = fragments.collect();
        ClosedStripe { stripe, fragments, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::frame::verify_frames;
    use proptest::prelude::*;

    fn fill(code: Code, left: Option<u64>, bytes: &[u8], step: usize, pool: &Arc<Pool>) -> ClosedStripe {
        let shape = StripeShape::choose(crate::geometry::striping(code, 4 * FRAME_BYTES as u32), left);
        let mut filling = Filling::new(StripeId(7), code, shape, pool).unwrap();
        for part in bytes.chunks(step) {
            assert_eq!(filling.take(part), part.len());
        }
        filling.close()
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(64))]

        #[test]
        fn frames_verify_and_parity_fits(
            k in 1u8..5, m in 0u8..3, size in 1usize..700_000, step in 1usize..200_000, known: bool, seed: u8,
        ) {
            let code = Code::new(k, m);
            let pool = Pool::new(32 << 20);
            // Dirty the pool: whatever a recycled buffer holds must not show.
            drop((0..6).map(|_| { let mut b = pool.take(300_000); b.fill(0xdd); b }).collect::<Vec<_>>());
            let size = size.min(usize::from(k) * 4 * FRAME_PAYLOAD_BYTES);
            let bytes: Vec<u8> = (0..size).map(|i| (i as u8).wrapping_mul(31).wrapping_add(seed)).collect();
            let closed = fill(code, known.then_some(size as u64), &bytes, step, &pool);
            let each = closed.fragment_payload_bytes as usize;
            let mut payload = Vec::new();
            for (index, fragment) in &closed.fragments {
                let id = FragmentId { stripe: StripeId(7), index: *index };
                prop_assert_eq!(verify_frames(fragment, id, 0), Ok(()));
                if *index < k {
                    let mut left = size.saturating_sub(usize::from(*index) * each).min(each);
                    for frame in fragment.chunks(FRAME_BYTES) {
                        let take = left.min(FRAME_PAYLOAD_BYTES);
                        payload.extend_from_slice(&frame[..take]);
                        prop_assert!(frame[take..frame.len() - TRAILER_BYTES].iter().all(|&byte| byte == 0));
                        left -= take;
                    }
                }
            }
            prop_assert_eq!(&payload, &bytes);
            // Parity by hand, row by row.
            let codec = codec_of(code).unwrap();
            let data: Vec<_> = closed.fragments.iter().filter(|(index, _)| *index < k).collect();
            for row in 0..frame_count(size.min(each)) {
                let cells: Vec<&[u8]> = data.iter().map(|(index, fragment)| {
                    coded_bytes(fragment, size.saturating_sub(usize::from(*index) * each).min(each), row)
                }).collect();
                let mut parity = vec![vec![0; cells[0].len()]; m.into()];
                codec.encode(&cells, &mut parity.iter_mut().map(Vec::as_mut_slice).collect::<Vec<_>>());
                for (offset, cell) in parity.iter().enumerate() {
                    let (_, fragment) = &closed.fragments[data.len() + offset];
                    prop_assert_eq!(coded_bytes(fragment, size.min(each), row), &cell[..]);
                }
            }
        }
    }

    #[test]
    fn a_piece_equals_a_stripe_that_was_filled_with_its_bytes() {
        let code = Code::new(5, 4);
        let pool = Pool::new(32 << 20);
        for size in [10 * FRAME_PAYLOAD_BYTES, 10 * FRAME_PAYLOAD_BYTES - 1, 8 * FRAME_PAYLOAD_BYTES + 1] {
            let bytes: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            let whole = fill(code, Some(size as u64), &bytes, 50_000, &pool);
            let each = whole.fragment_payload_bytes as usize;
            for data in [0..2, 2..4, 4..5] {
                let own = &bytes[data.start * each..size.min(data.end * each)];
                let shape = StripeShape { fragment_payload: each, payload_max: own.len() };
                let mut filling = Filling::new(StripeId(8), code, shape, &pool).unwrap();
                filling.take(own);
                let piece = whole.piece(data, StripeId(8), &pool).unwrap();
                assert!(piece.is_narrow && piece.fragments == filling.close().fragments, "{size} bytes");
            }
        }
    }

    #[test]
    fn renamed_stripes_carry_the_same_bytes_under_the_new_id() {
        let pool = Pool::new(1 << 20);
        let closed = fill(Code::new(2, 1), Some(150_000), &[9; 150_000], 150_000, &pool);
        let before: Vec<Bytes> = closed.fragments.iter().map(|(_, bytes)| bytes.clone()).collect();
        let renamed = closed.renamed(StripeId(8), &pool);
        for ((index, after), before) in renamed.fragments.iter().zip(&before) {
            assert_eq!(verify_frames(after, FragmentId { stripe: StripeId(8), index: *index }, 0), Ok(()));
            assert_eq!(after[..FRAME_PAYLOAD_BYTES.min(4000)], before[..FRAME_PAYLOAD_BYTES.min(4000)]);
        }
    }
}
