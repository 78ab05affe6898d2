//! Decodes the payload of a stripe from whole fragments that the caller supplies, without a cluster.

use crate::keys::sealing::{DataKey, FramePlace};
use crate::write::filling::{codec_of, coded_bytes};
use bytes::Bytes;
use plinth_protocol::frame::{
    FRAME_PAYLOAD_BYTES, SEAL_BYTES, TRAILER_BYTES, fragment_bytes, frame_bytes, verify_frames,
};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{Failure, FailureKind};
use std::collections::BTreeMap;

/// Returns the payload of a stripe from the frames of some of its fragments, by their index. A sealed stripe needs
/// its key, and the part and the offset that its owner names.
///
/// Fails with `Corrupt` where a fragment is not what the stripe says, where they are too few, or where a seal does not open.
pub fn decode_stripe(
    stripe: &StripeRef,
    fragments: &BTreeMap<u8, Bytes>,
    key: Option<&DataKey>,
    (part, mut offset): (Option<u16>, u64),
) -> Result<Vec<u8>, Failure> {
    stripe.check()?;
    let corrupt = |why: String| Failure::new(FailureKind::Corrupt, format!("stripe {}: {why}", stripe.stripe));
    for (&index, frames) in fragments {
        verify_frames(frames, stripe.fragment(index), 0).map_err(|error| corrupt(error.to_string()))?;
        if frames.len() != fragment_bytes(stripe.fragment_payload(index)) {
            return Err(corrupt(format!("fragment {index} has another length")));
        }
    }
    let present: Vec<u8> = fragments.keys().copied().collect();
    let absent: Vec<u8> = (0..stripe.data_count()).filter(|index| !fragments.contains_key(index)).collect();
    let plan = codec_of(stripe.code)?.plan(stripe.data_count(), &present, &absent);
    let plan = plan.map_err(|error| corrupt(error.to_string()))?;
    let cell = |index: u8, row| coded_bytes(&fragments[&index], stripe.fragment_payload(index), row);
    let mut payload = vec![0; stripe.payload_bytes as usize];
    for (index, share) in (0..).zip(payload.chunks_mut(stripe.fragment_payload_bytes as usize)) {
        for (row, out) in share.chunks_mut(FRAME_PAYLOAD_BYTES).enumerate() {
            let mut rebuilt = vec![0; frame_bytes(out.len()) - TRAILER_BYTES];
            let coded = if absent.contains(&index) {
                let cells: Vec<&[u8]> = plan.inputs().iter().map(|input| cell(*input, row)).collect();
                plan.rebuild(index, &cells, &mut rebuilt);
                &rebuilt
            } else {
                cell(index, row)
            };
            let (stored, seal) = (&coded[..out.len()], &coded[coded.len() - SEAL_BYTES..]);
            match (stripe.sealing, key) {
                (None, _) => out.copy_from_slice(stored),
                (Some(sealing), Some(key)) => {
                    key.open_frame(FramePlace { sealing, part, offset }, stored, seal, out)?
                }
                (Some(_), None) => return Err(corrupt("it is sealed".into())),
            }
            offset = offset.saturating_add(out.len() as u64);
        }
    }
    Ok(payload)
}
