//! Validates a fragment's header and frames before any byte of a put is written.

use crate::index::Place;
use plinth_memory::buffer::BLOCK_BYTES;
use plinth_wire::frame::{fragment_bytes, verify_and_sum};
use plinth_wire::stripe::FragmentHeader;
use plinth_wire::wire::Wire;
use plinth_wire::{Failure, FailureKind};

pub use plinth_wire::stripe::FRAGMENT_BYTES_MAX;
/// Largest fragment header in wire bytes: a key is at most 1,024 bytes, the rest is small.
pub const HEADER_BYTES_MAX: usize = 3 << 10;

/// What the journal needs of a put that has passed its check.
pub struct CheckedPut {
    /// The header's wire bytes.
    pub body: Vec<u8>,
    /// The CRC-32 of all frames.
    pub payload_crc: u32,
}

/// Checks that header and payload fit each other and that every frame is whole and the right one.
///
/// Fails with `Invalid` where the geometry is impossible, with `Corrupt` where bytes are damaged.
pub fn check_put(header: &FragmentHeader, payload: &[u8]) -> Result<CheckedPut, Failure> {
    let invalid = |text: String| Failure::new(FailureKind::Invalid, text);
    check_geometry(header, payload.len()).map_err(invalid)?;
    let body = header.to_wire();
    if body.len() > HEADER_BYTES_MAX {
        return Err(invalid("the fragment's header is too long".to_owned()));
    }
    let payload_crc = verify_and_sum(payload, header.fragment)
        .map_err(|error| Failure::new(FailureKind::Corrupt, format!("fragment {}: {error}", header.fragment)))?;
    Ok(CheckedPut { body, payload_crc })
}

/// Checks that a header is possible, and that of a fragment with so many bytes of frames. Says what is wrong.
pub fn check_geometry(header: &FragmentHeader, payload_bytes: usize) -> Result<(), String> {
    let (stripe, index) = (&header.stripe, header.fragment.index);
    if header.fragment.stripe != stripe.stripe {
        return Err("the fragment is not of its stripe".to_owned());
    }
    stripe.check().map_err(|error| format!("the stripe is impossible: {error}"))?;
    if !stripe.indexes().any(|stored| stored == index) {
        return Err("the stripe stores no fragment of this index".to_owned());
    }
    let expected = fragment_bytes(stripe.fragment_payload(index));
    if payload_bytes != expected || expected > FRAGMENT_BYTES_MAX {
        return Err(format!("the fragment has {payload_bytes} bytes of frames, its header says {expected}"));
    }
    Ok(())
}

/// Returns the run of payload bytes that frames `first` to `first + count` of a record take; cut at its end.
/// `None` where `first` lies after the end or nothing is asked for.
pub fn frame_range(place: Place, first: u16, count: u16) -> Option<(usize, usize)> {
    use plinth_wire::frame::FRAME_BYTES;
    let total = usize::from(place.payload_blocks) * BLOCK_BYTES;
    let start = usize::from(first) * FRAME_BYTES;
    let end = (start + usize::from(count) * FRAME_BYTES).min(total);
    (start < end).then_some((start, end))
}
