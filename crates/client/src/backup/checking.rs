//! Reads a stripe for a backup, and detects fragments that were altered on their disks.
//!
//! Checksums are not enough, because an attacker who alters a fragment writes a new checksum too. If the stripe's key
//! is available, the seals (authentication tags) reveal the change. Otherwise the parity does, since it is on other
//! disks.

use crate::client::Client;
use crate::config::CHUNK_BYTES_MAX;
use crate::keys::sealing::{DataKey, FramePlace};
use crate::read::check_stripe;
use crate::read::fetch::Rows;
use crate::write::filling::{codec_of, coded_bytes};
use bytes::Bytes;
use futures_util::future::join_all;
use plinth_protocol::frame::{FRAME_BYTES, FRAME_PAYLOAD_BYTES, SEAL_BYTES, TRAILER_BYTES, frame_bytes, frame_count};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, Failure, FailureKind, FragmentId};

/// What opens the blocks of one stripe.
#[derive(Clone)]
pub struct StripeKey {
    /// The DEK of its object or part.
    pub key: DataKey,
    /// The number of its part.
    pub part: Option<u16>,
    /// Of its first byte, among the stored bytes of its object or part.
    pub offset: u64,
}

impl StripeKey {
    /// Returns whether a payload, as [`Client::read_stripe`] returns it, is whole and all its seals open.
    pub fn opens(&self, stripe: &StripeRef, payload: &[u8]) -> bool {
        self.open(stripe, payload, |_| {})
    }

    /// As [`StripeKey::opens`], and shows each block in clear.
    pub fn open(&self, stripe: &StripeRef, payload: &[u8], mut show: impl FnMut(&[u8])) -> bool {
        let Some(sealing) = stripe.sealing else { return false };
        let (mut plain, mut done) = (vec![0; payload.len().min(FRAME_PAYLOAD_BYTES)], 0);
        let are_open = payload.chunks(FRAME_PAYLOAD_BYTES + SEAL_BYTES).all(|sealed| {
            let Some((block, seal)) = sealed.split_last_chunk::<SEAL_BYTES>() else { return false };
            let place = FramePlace { sealing, part: self.part, offset: self.offset.saturating_add(done) };
            done += block.len() as u64;
            let plain = &mut plain[..block.len()];
            self.key.open_frame(place, block, seal, plain).map(|()| show(plain)).is_ok()
        });
        are_open && done == stripe.payload_bytes
    }
}

/// A stripe that has been read.
pub struct CheckedStripe {
    /// As [`Client::read_stripe`] returns it.
    pub payload: Bytes,
    /// False if there was neither a key nor a spare fragment.
    pub is_checked: bool,
    /// Some disk has sent altered bytes.
    pub was_altered: bool,
    /// That disk, unless it has sent the right bytes when it was asked again.
    pub altered_on: Option<DiskId>,
    /// All that was read for it.
    pub read_bytes: u64,
}

/// Whole fragments with their indexes, in ascending order: data before parity.
type Fragments = Vec<(u8, Bytes)>;

/// Returns the payload that the first fragments give; nothing if they are too few, or if the others disagree with them.
fn join(stripe: &StripeRef, fragments: &[&(u8, Bytes)]) -> Option<Vec<u8>> {
    let (inputs, spares) = fragments.split_at_checked(stripe.data_count().into())?;
    let (indexes, all): (Vec<u8>, Vec<u8>) = (inputs.iter().map(|it| it.0).collect(), stripe.indexes().collect());
    let plan = codec_of(stripe.code).ok()?.plan(stripe.data_count(), &indexes, &all).ok()?;
    fn cell<'a>(stripe: &StripeRef, (index, frames): &'a (u8, Bytes), row: usize) -> &'a [u8] {
        coded_bytes(frames, stripe.fragment_payload(*index), row)
    }
    let rebuild = |index: u8, row: usize, bytes: usize| {
        let (cells, mut out) = (inputs.iter().map(|it| cell(stripe, it, row)).collect::<Vec<_>>(), vec![0; bytes]);
        plan.rebuild(index, &cells, &mut out);
        out
    };
    for spare in spares {
        let agrees = |row| rebuild(spare.0, row, cell(stripe, spare, row).len()) == cell(stripe, spare, row);
        (0..frame_count(stripe.fragment_payload(spare.0))).all(agrees).then_some(())?;
    }
    let mut payload = Vec::with_capacity(inputs.iter().map(|it| it.1.len()).sum());
    for index in 0..stripe.data_count() {
        let bytes = stripe.fragment_payload(index);
        for row in 0..frame_count(bytes) {
            let block_bytes = (bytes - row * FRAME_PAYLOAD_BYTES).min(FRAME_PAYLOAD_BYTES);
            let rebuilt;
            let coded = match inputs.iter().find(|it| it.0 == index) {
                Some(own) => cell(stripe, own, row),
                None => {
                    rebuilt = rebuild(index, row, frame_bytes(block_bytes) - TRAILER_BYTES);
                    &rebuilt
                }
            };
            payload.extend_from_slice(&coded[..block_bytes]);
            if stripe.sealing.is_some() {
                payload.extend_from_slice(&coded[coded.len() - SEAL_BYTES..]);
            }
        }
    }
    Some(payload)
}

/// Leaves no fragment out, or one, or two, until the rest passes. Returns the payload, and one that had to be left out.
fn join_without_altered(
    stripe: &StripeRef,
    fragments: &Fragments,
    key: Option<&StripeKey>,
) -> Option<(Vec<u8>, Option<u8>)> {
    let indexes = || fragments.iter().map(|it| it.0);
    let pairs = indexes().flat_map(|one| indexes().filter(move |other| one < *other).map(move |other| [one, other]));
    let singles = indexes().map(|one| vec![one]);
    [vec![]].into_iter().chain(singles).chain(pairs.map(Vec::from)).find_map(|out| {
        let rest: Vec<_> = fragments.iter().filter(|it| !out.contains(&it.0)).collect();
        // Without a spare, any fragments agree.
        let can_tell = key.is_some() || rest.len() > stripe.data_count().into();
        let payload = can_tell.then(|| join(stripe, &rest))??;
        key.is_none_or(|key| key.opens(stripe, &payload)).then_some((payload, out.first().copied()))
    })
}

impl Client {
    /// As [`Client::read_stripe`], but fragments that were altered are found out, and rebuilt from the others.
    ///
    /// Fails with `Corrupt` if too few are left to tell what is right.
    pub async fn read_stripe_checked(
        &self,
        stripe: &StripeRef,
        key: Option<&StripeKey>,
    ) -> Result<CheckedStripe, Failure> {
        check_stripe(stripe)?;
        let (mut unread, mut fragments, mut read_bytes) = (stripe.indexes(), Fragments::new(), 0);
        let needed = usize::from(stripe.data_count());
        if key.is_none() {
            read_bytes += self.read_fragments(stripe, &mut unread, needed + 1, &mut fragments).await;
        }
        let first = match key {
            None if fragments.len() >= needed => join(stripe, &fragments.iter().collect::<Vec<_>>()).map(Bytes::from),
            _ => {
                let payload = self.read_stripe(stripe).await?;
                read_bytes += payload.len() as u64;
                key.is_none_or(|key| key.opens(stripe, &payload)).then_some(payload)
            }
        };
        if let Some(payload) = first {
            let is_checked = key.is_some() || fragments.len() > needed;
            return Ok(CheckedStripe { payload, is_checked, was_altered: false, altered_on: None, read_bytes });
        }
        read_bytes += self.read_fragments(stripe, &mut unread, stripe.code.width(), &mut fragments).await;
        self.inner.counters.seals_broken.add(1);
        let text = "its fragments were altered, and too few are left to tell what is right";
        let (payload, index) =
            join_without_altered(stripe, &fragments, key).ok_or_else(|| Failure::new(FailureKind::Corrupt, text))?;
        tracing::error!(event = "seal_broken", stripe = %stripe.stripe, index, "frames with a right checksum were altered");
        let altered_on = index.and_then(|index| Some(self.view().fragment_location(stripe, index)?.disk));
        Ok(CheckedStripe { payload: payload.into(), is_checked: true, was_altered: true, altered_on, read_bytes })
    }

    /// Reads a stripe from the disks that have listed its fragments, wherever the map expects them. With `needs_spare`,
    /// returns nothing unless the parity confirms the bytes.
    pub(crate) async fn read_listed(
        &self,
        stripe: &StripeRef,
        listed: &[(DiskId, FragmentId)],
        needs_spare: bool,
    ) -> Option<Vec<u8>> {
        let (view, mut fragments) = (self.view(), Fragments::new());
        for index in stripe.indexes() {
            let holders = listed.iter().filter(|(_, fragment)| *fragment == stripe.fragment(index));
            for location in holders.filter_map(|(disk, _)| view.location(*disk)).filter(|it| it.readable) {
                if let Some(frames) = self.copy_fragment(location, stripe, index).await {
                    fragments.push((index, frames));
                    break;
                }
            }
        }
        let confirmed = join_without_altered(stripe, &fragments, None).map(|(payload, _)| payload);
        if confirmed.is_some() || needs_spare {
            return confirmed;
        }
        join(stripe, &Vec::from_iter(fragments.iter().take(stripe.data_count().into())))
    }

    /// Reads further fragments, each from its own disk, until there are so many or no more. Returns their bytes.
    async fn read_fragments(
        &self,
        stripe: &StripeRef,
        unread: &mut impl Iterator<Item = u8>,
        wanted: usize,
        fragments: &mut Fragments,
    ) -> u64 {
        let had = fragments.len();
        loop {
            let reads: Vec<_> =
                unread.take(wanted - fragments.len()).map(|index| self.read_fragment(stripe, index)).collect();
            if reads.is_empty() {
                return fragments[had..].iter().map(|it| it.1.len() as u64).sum();
            }
            fragments.extend(join_all(reads).await.into_iter().flatten());
        }
    }

    async fn read_fragment(&self, stripe: &StripeRef, index: u8) -> Option<(u8, Bytes)> {
        let (rows, step) = (frame_count(stripe.fragment_payload(index)), CHUNK_BYTES_MAX / FRAME_BYTES);
        let mut frames = Vec::new();
        for first in (0..rows).step_by(step) {
            frames.push(self.read_in_background(Rows::new(stripe, index, first, step.min(rows - first))).await?);
        }
        Some((index, frames.concat().into()))
    }
}
