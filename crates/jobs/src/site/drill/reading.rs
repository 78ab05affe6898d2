//! Reads versions from the disks of both sites, and compares the digests of their pieces.

use crate::site::peer::{Peer, with_retries};
use bytes::Bytes;
use plinth_protocol::Failure;
use plinth_protocol::object::BucketRow;
use plinth_protocol::site::calls::{PIECE_BYTES, PIECES_MAX, Piece, SiteCall, VersionFacts};
use plinth_protocol::site::state::DrillContents;
use std::ops::Range;

/// How many versions of each bucket a drill reads, unless it reads all. It reads one piece of each.
const SAMPLE_VERSIONS: usize = 64;

/// A version, and the pieces that are yet to be read.
struct Chosen {
    facts: VersionFacts,
    pieces: Range<u64>,
}

/// The versions of one bucket that are to be read.
pub(super) struct Sample {
    takes_all: bool,
    offered: u128,
    chosen: Vec<Chosen>,
}

impl Sample {
    /// Makes an empty one, which keeps either all versions or a random choice.
    pub fn new(takes_all: bool) -> Self {
        Sample { takes_all, offered: 0, chosen: Vec::new() }
    }

    /// Offers a version to the sample. This is reservoir sampling: in the end, each version that is not empty has the
    /// same chance of being in the sample. `random` chooses both the slot and the piece to read.
    pub fn offer(&mut self, facts: VersionFacts, random: u128) {
        if facts.size_bytes == 0 {
            return;
        }
        self.offered += 1;
        let count = facts.size_bytes.div_ceil(PIECE_BYTES);
        let drawn = (random >> u64::BITS) as u64 % count;
        let chosen = Chosen { facts, pieces: if self.takes_all { 0..count } else { drawn..drawn + 1 } };
        if self.takes_all || self.chosen.len() < SAMPLE_VERSIONS {
            self.chosen.push(chosen);
        } else if let Some(place) = self.chosen.get_mut((random % self.offered) as usize) {
            *place = chosen;
        }
    }

    /// Reads about one piece's worth of bytes at both sites. Returns false if nothing was left to read.
    pub async fn read_some(
        &mut self,
        peer: &Peer<'_>,
        row: &BucketRow,
        found: &mut DrillContents,
    ) -> Result<bool, Failure> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < PIECES_MAX
            && bytes < PIECE_BYTES
            && let Some(chosen) = self.chosen.pop()
        {
            bytes += chosen.next_bytes();
            batch.push(chosen);
        }
        let pieces: Vec<Piece> = batch.iter().map(Chosen::next_piece).collect();
        for (mut chosen, digests) in batch.into_iter().zip(read(peer, row, &pieces).await?) {
            let is_sound = |(own, theirs): &(Bytes, Bytes)| !own.is_empty() && own == theirs;
            // Read a piece again if it differs or is unreadable, because a site may have been busy. If it fails again,
            // it counts as a fault, unless a client has deleted the version.
            let digests =
                if is_sound(&digests) { digests } else { read(peer, row, &[chosen.next_piece()]).await?.remove(0) };
            if is_sound(&digests) {
                found.read_bytes += chosen.next_bytes();
                chosen.pieces.start += 1;
                found.read_versions += u64::from(chosen.pieces.is_empty());
                self.chosen.extend(Some(chosen).filter(|chosen| !chosen.pieces.is_empty()));
            } else if peer.client.replicated_row(row.bucket, &chosen.facts.key, chosen.facts.version).await?.is_some() {
                let is_unreadable = digests.0.is_empty() || digests.1.is_empty();
                found.read_versions += 1;
                found.unreadable += u64::from(is_unreadable);
                found.different_bytes += u64::from(!is_unreadable);
            }
        }
        Ok(!pieces.is_empty())
    }
}

impl Chosen {
    fn next_piece(&self) -> Piece {
        Piece { key: self.facts.key.clone(), version: self.facts.version, index: self.pieces.start }
    }

    fn next_bytes(&self) -> u64 {
        (self.facts.size_bytes - self.pieces.start * PIECE_BYTES).min(PIECE_BYTES)
    }
}

/// Returns this site's digest and the standby's for each piece.
async fn read(peer: &Peer<'_>, row: &BucketRow, pieces: &[Piece]) -> Result<Vec<(Bytes, Bytes)>, Failure> {
    let theirs =
        with_retries(|| peer.call_for_each(pieces.len(), SiteCall::Digests((row.name.clone(), pieces.to_vec()))));
    let (own, theirs) = tokio::join!(peer.client.piece_digests(row.bucket, pieces), theirs);
    Ok(own.into_iter().zip(theirs?).collect())
}
