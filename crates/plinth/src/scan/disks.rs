//! Scans the disks of a stopped cluster, and groups the stripes by the object keys that their fragments name.

use super::keys::{Unlocked, Unlocker};
use super::versions::Piece;
use plinth_client::{StripeKey, decode_stripe};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_journal::Disk;
use plinth_node::fsck::open_disk;
use plinth_protocol::BucketId;
use plinth_protocol::packs::{PACKS, TableEntry};
use plinth_protocol::stripe::{FragmentHeader, StripeRef};
use plinth_storage::{ScannedDisk, scan_disk};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;

/// Where the blocks of a pack's member are.
#[derive(Clone)]
pub struct InPack {
    /// The position of its pack among those that the scan has found.
    pub pack: usize,
    pub range: Range<usize>,
}

/// A stripe of which whole fragments were found, or whose blocks were found in a pack.
#[derive(Clone)]
pub struct Found {
    piece: Piece,
    stripe: StripeRef,
    /// The index of each fragment, and the position of its disk.
    copies: Vec<(u8, usize)>,
    unlocked: Option<Unlocked>,
    pub in_pack: Option<InPack>,
}

/// The stripes of each key, in the order of their ids.
pub type Keys = BTreeMap<(BucketId, String), Vec<Found>>;

impl Found {
    /// Returns the original stripe of a pack's member. Without a place, that part of the pack is lost.
    pub fn of_member(entry: &TableEntry, in_pack: Option<InPack>, unlocked: Option<Unlocked>) -> Found {
        let stripe = entry.original.clone();
        let piece = Piece {
            stripe: stripe.stripe,
            part: None,
            offset: 0,
            bytes: stripe.payload_bytes,
            // Only objects of one stripe are packed.
            is_full: false,
            is_readable: false,
            is_compressed: entry.is_compressed,
            made: entry.made.unwrap_or(0),
        };
        Found { piece, stripe, copies: Vec::new(), unlocked, in_pack }
    }

    /// Decrypts the blocks of a member, each of which is followed by its seal.
    pub fn open(&self, blocks: &[u8]) -> Result<Vec<u8>, String> {
        let key = self.unlocked.as_ref().and_then(Unlocked::key).ok_or("it is sealed")?;
        let key = StripeKey { key, part: None, offset: 0 };
        let mut bytes = Vec::new();
        match key.open(&self.stripe, blocks, |block| bytes.extend_from_slice(block)) {
            true => Ok(bytes),
            false => Err("a sealed block does not open".into()),
        }
    }

    /// Returns the same stripe without its fragments.
    pub fn into_unreadable(self) -> Found {
        Found { copies: Vec::new(), ..self }
    }

    /// Returns whether the stripe is sealed, and none of its fragments has a key that opens.
    pub fn lacks_key(&self) -> bool {
        self.stripe.sealing.is_some() && self.unlocked.is_none()
    }

    /// Returns what is known of the stripe.
    pub fn piece(&self) -> Piece {
        let indexes: BTreeSet<u8> = self.copies.iter().map(|(index, _)| *index).collect();
        let stripe = &self.stripe;
        // This version writes no other stripes, and could not open them.
        let is_plain = stripe.plain_bytes.is_none() && stripe.pack_offset.is_none() && !self.lacks_key();
        let is_there = self.in_pack.is_some() || indexes.len() >= usize::from(stripe.data_count());
        Piece { is_readable: is_plain && is_there, ..self.piece }
    }
}

/// Disks that are open for reading. No node can start on them meanwhile.
pub struct Disks(Vec<ScannedDisk<Box<dyn Disk>>>);

impl Disks {
    /// Reads and verifies all disks.
    pub fn scan(paths: &[PathBuf], mut unlocker: Option<&mut Unlocker>) -> Result<(Disks, Keys), Error> {
        let refused = |path: &PathBuf, why: String| {
            Error::new(ErrorCode::NotChecked, format!("{}: {why}; leave it out", path.display()))
        };
        // All are opened first: a wrong path shall not show after hours.
        let (env, mut opened, mut first) = (crate::fsck::env(), Vec::new(), None);
        for path in paths {
            let mut disk = open_disk(path, &env)?;
            let superblock = plinth_journal::inspect(&mut disk).map_err(|error| refused(path, error.to_string()))?;
            if *first.get_or_insert(superblock.identity.cluster) != superblock.identity.cluster {
                return Err(refused(path, format!("it is of another cluster than {}", paths[0].display())));
            }
            opened.push(disk);
        }
        let (mut disks, mut keys) = (Vec::new(), Keys::new());
        for (at, (disk, path)) in opened.into_iter().zip(paths).enumerate() {
            let scanned = scan_disk(disk, &mut |header| note(&mut keys, at, header, unlocker.as_deref_mut()));
            disks.push(scanned.map_err(|error| refused(path, error.to_string()))?);
            let needs_key = |((bucket, _), found): (&(BucketId, String), &Vec<Found>)| {
                *bucket == PACKS || found.iter().any(Found::lacks_key)
            };
            if unlocker.is_none() && keys.iter().any(needs_key) {
                let text = "the disks hold encrypted objects: name the configuration of a metadata node with --kms";
                return Err(Error::new(ErrorCode::Invalid, text));
            }
        }
        Ok((Disks(disks), keys))
    }

    /// Returns how much damage the disks have, and fragments that name no owner.
    pub fn problems(&self) -> u64 {
        self.0.iter().map(|disk| disk.check.problem_count + disk.check.unowned).sum()
    }

    /// Reads the bytes of a stripe, from parity where data fragments are absent.
    pub fn read(&mut self, found: &Found) -> Result<Vec<u8>, String> {
        let (mut copies, mut fragments) = (found.copies.clone(), BTreeMap::new());
        copies.sort_unstable();
        for (index, disk) in copies {
            if fragments.len() < usize::from(found.stripe.data_count()) && !fragments.contains_key(&index) {
                fragments.extend(self.0[disk].frames(found.stripe.fragment(index)).map(|frames| (index, frames)));
            }
        }
        let (key, Piece { part, offset, .. }) = (found.unlocked.as_ref().and_then(Unlocked::key), found.piece);
        decode_stripe(&found.stripe, &fragments, key.as_ref(), (part.map(|(_, number)| number), offset))
            .map_err(|failure| failure.text)
    }
}

fn note(keys: &mut Keys, disk: usize, header: FragmentHeader, unlocker: Option<&mut Unlocker>) {
    let unlocked = unlocker.and_then(|unlocker| unlocker.unlock(header.envelope.as_deref(), header.kek.as_deref()));
    let FragmentHeader { fragment, stripe, owner: Some(owner), made, is_compressed, .. } = header else { return };
    let piece = Piece {
        stripe: stripe.stripe,
        part: owner.upload.zip(owner.part),
        offset: owner.offset,
        bytes: stripe.payload_bytes,
        is_full: is_full(&stripe),
        is_readable: false,
        is_compressed,
        made,
    };
    // Fragments that disagree about their stripe are never decoded together.
    let order = |piece: &Piece, stripe: &StripeRef| {
        let form = (stripe.plain_bytes, stripe.sealing.is_some(), stripe.pack_offset);
        (piece.stripe, piece.part, piece.offset, piece.bytes, stripe.code, stripe.fragment_payload_bytes, form)
    };
    let known = keys.entry((owner.bucket, owner.key)).or_insert_with(|| Vec::with_capacity(1));
    let at = known.binary_search_by_key(&order(&piece, &stripe), |found| order(&found.piece, &found.stripe));
    let at = at.unwrap_or_else(|at| {
        known.insert(at, Found { piece, stripe, copies: Vec::new(), unlocked: None, in_pack: None });
        at
    });
    known[at].copies.push((fragment.index, disk));
    // A fragment that was rebuilt has the time of its repair, and may know nothing of keys and compression.
    known[at].unlocked = known[at].unlocked.take().or(unlocked);
    known[at].piece.is_compressed |= is_compressed;
    known[at].piece.made = known[at].piece.made.min(made);
}

fn is_full(stripe: &StripeRef) -> bool {
    let each = u64::from(stripe.fragment_payload_bytes);
    let has_whole_frames = each.is_multiple_of(plinth_protocol::frame::FRAME_PAYLOAD_BYTES as u64);
    // Any piece of a split stripe may have been followed by another.
    let data_count = if stripe.is_narrow { stripe.data_count() } else { stripe.code.k };
    has_whole_frames && stripe.payload_bytes == each * u64::from(data_count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::stripe::Code;
    use plinth_protocol::{PgId, StripeId};

    #[test]
    fn a_narrow_stripe_that_ends_with_a_full_fragment_may_not_be_the_last() {
        let each = plinth_protocol::frame::FRAME_PAYLOAD_BYTES as u32;
        let short = StripeRef {
            stripe: StripeId(1),
            pg: PgId(1),
            generation: 1,
            code: Code::new(5, 4),
            payload_bytes: 2 * u64::from(each),
            fragment_payload_bytes: each,
            missing: None,
            plain_bytes: None,
            sealing: None,
            pack_offset: None,
            away: None,
            skipped: Some(0b111),
            is_narrow: false,
        };
        let narrow = StripeRef { is_narrow: true, ..short.clone() };
        assert!(!is_full(&short) && is_full(&narrow));
        assert!(!is_full(&StripeRef { payload_bytes: narrow.payload_bytes - 1, ..narrow }));
    }
}
