//! Groups the stripes that a scan has found for one key into object versions. It does no I/O.
//!
//! A fragment names its bucket, key, upload, part and offset, but neither its write nor the object's size. So stripes
//! are joined where one ends and the next begins. One write uses ascending stripe ids of one writer, which tells the
//! writes of a key apart unless they overlap in time. Every guess is marked with a `Doubt`.

use plinth_protocol::{StripeId, UploadId};
use std::collections::{BTreeMap, BTreeSet};

/// Smallest part in bytes that another part may follow.
const INNER_PART_BYTES_MIN: u64 = 5 << 20;

/// What is known of one stripe.
#[derive(Debug, Clone, Copy)]
pub struct Piece {
    /// The stripe.
    pub stripe: StripeId,
    /// The upload and the part, if it is of one.
    pub part: Option<(UploadId, u16)>,
    /// Where it begins in its object or part.
    pub offset: u64,
    /// Its bytes.
    pub bytes: u64,
    /// Whether all its data fragments are full, as in each stripe of an object but the last.
    pub is_full: bool,
    /// Whether enough of its fragments are whole.
    pub is_readable: bool,
    /// Whether its object or part is. Offset and bytes are those that are stored.
    pub is_compressed: bool,
    /// When its oldest fragment was written.
    pub made: u64,
}

/// Why some bytes may not be an object that a client has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Doubt {
    /// Bytes before these are missing.
    NoBeginning,
    /// More bytes may have followed.
    MayBeCutShort,
    /// Its stripes or parts may be of several writes.
    MayBeMixed,
    /// Its part numbers have gaps.
    PartsMissing,
}

/// Stripes that seem to be of one write.
#[derive(Debug, Default)]
pub struct Version {
    /// Positions among the pieces, in the order of the bytes.
    pub pieces: Vec<usize>,
    /// Their bytes.
    pub bytes: u64,
    /// Time and id of the newest one.
    pub made: (u64, u128),
    /// What speaks against it.
    pub doubts: BTreeSet<Doubt>,
}

/// Joins the pieces of a key. Returns the newest version first; each readable piece is in exactly one.
pub fn versions(pieces: &[Piece]) -> Vec<Version> {
    let mut parts: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (at, piece) in pieces.iter().enumerate() {
        parts.entry(piece.part).or_default().push(at);
    }
    let mut all = Vec::new();
    let mut uploads: BTreeMap<UploadId, Vec<(u16, Vec<Version>)>> = BTreeMap::new();
    for (part, members) in parts {
        match part {
            None => all.extend(join_stripes(pieces, members)),
            Some((upload, number)) => uploads.entry(upload).or_default().push((number, join_stripes(pieces, members))),
        }
    }
    for parts in uploads.into_values() {
        join_parts(pieces, parts, &mut all);
    }
    all.sort_by_key(|version| std::cmp::Reverse(version.made));
    all
}

/// Joins the stripes of all writes of one object, or of one part.
fn join_stripes(pieces: &[Piece], mut members: Vec<usize>) -> Vec<Version> {
    members.sort_by_key(|at| (pieces[*at].offset, pieces[*at].stripe));
    let end = |at: usize| pieces[at].offset.saturating_add(pieces[at].bytes);
    let has_rivals = members.windows(2).any(|pair| end(pair[0]) > pieces[pair[1]].offset);
    let (readable, lost): (Vec<usize>, Vec<usize>) = members.into_iter().partition(|at| pieces[*at].is_readable);
    let mut chains: Vec<Version> = Vec::new();
    // By where they end: the last stripe of each chain, and the chain.
    let mut ends: BTreeMap<u64, Vec<(StripeId, usize)>> = BTreeMap::new();
    for at in readable {
        let piece = pieces[at];
        let fitting = ends.entry(piece.offset).or_default();
        let is_own = |(last, _): &(StripeId, usize)| last.writer() == piece.stripe.writer() && *last < piece.stripe;
        let own: Vec<_> = fitting.iter().copied().filter(is_own).collect();
        let candidates = if own.is_empty() { &*fitting } else { &own };
        if has_rivals && own.len() != 1 {
            candidates.iter().for_each(|(_, chain)| chains[*chain].doubts.extend([Doubt::MayBeMixed]));
        }
        let chosen = candidates.iter().max().map_or(chains.len(), |(_, chain)| *chain);
        fitting.retain(|(_, chain)| *chain != chosen);
        if chosen == chains.len() {
            let doubts = (piece.offset > 0).then_some(Doubt::NoBeginning).into_iter().collect();
            chains.push(Version { doubts, ..Version::default() });
        }
        let chain = &mut chains[chosen];
        chain.pieces.push(at);
        (chain.bytes, chain.made) = (chain.bytes + piece.bytes, chain.made.max((piece.made, piece.stripe.0)));
        ends.entry(end(at)).or_default().push((piece.stripe, chosen));
    }
    // Stripes that no chain leads to may be the rest of any chain that ends before them.
    let loose = chains.iter().map(|chain| chain.pieces[0]).chain(lost).map(|at| pieces[at].offset).max();
    for chain in &mut chains {
        let last = chain.pieces[chain.pieces.len() - 1];
        if pieces[last].is_full || loose >= Some(end(last)) {
            chain.doubts.insert(Doubt::MayBeCutShort);
        }
    }
    chains
}

/// Joins the best write of each part of an upload. The other writes stay by themselves.
fn join_parts(pieces: &[Piece], parts: Vec<(u16, Vec<Version>)>, all: &mut Vec<Version>) {
    let (mut object, mut sizes) = (Version::default(), Vec::new());
    for (expected, (number, mut writes)) in (1u32..).zip(parts) {
        writes.sort_by_key(|write| (write.doubts.is_empty(), write.made));
        let best = writes.pop();
        if best.is_none() || expected != u32::from(number) {
            object.doubts.insert(Doubt::PartsMissing);
        }
        let Some(best) = best else { continue };
        for mut other in writes {
            // A part that is sent again takes the place of the earlier one, if it has arrived whole.
            object.doubts.extend((other.made > best.made).then_some(Doubt::MayBeMixed));
            other.doubts.insert(Doubt::PartsMissing);
            all.push(Version { made: other.made.min((best.made.0, 0)), ..other });
        }
        sizes.push(best.bytes);
        (object.bytes, object.made) = (object.bytes + best.bytes, object.made.max(best.made));
        object.pieces.extend(best.pieces);
        object.doubts.extend(best.doubts);
    }
    let Some((&last, inner)) = sizes.split_last() else { return };
    // Clients cut an object into equal parts and a shorter one.
    let is_shorter = inner.len() > 1 && inner.iter().all(|size| *size == inner[0] && last < *size);
    let is_compressed = object.pieces.last().is_some_and(|at| pieces[*at].is_compressed);
    if last >= INNER_PART_BYTES_MIN && !is_shorter || is_compressed {
        object.doubts.insert(Doubt::MayBeCutShort);
    }
    all.push(object);
}

#[cfg(test)]
mod tests {
    use super::Doubt::*;
    use super::*;
    use plinth_protocol::WriterId;

    const FULL: u64 = 12 << 20;

    /// Pieces in the order in which they were written: writer, offset in full stripes, bytes.
    fn written(stripes: &[(u64, u64, u64)]) -> Vec<Piece> {
        let piece = |(made, &(writer, offset, bytes))| {
            let (stripe, offset) = (StripeId::new(WriterId(writer), made, 0), offset * FULL);
            Piece {
                stripe,
                part: None,
                offset,
                bytes,
                is_full: bytes == FULL,
                is_readable: true,
                is_compressed: false,
                made,
            }
        };
        (0..).zip(stripes).map(piece).collect()
    }

    fn joined(pieces: &[Piece]) -> Vec<(Vec<usize>, Vec<Doubt>)> {
        versions(pieces).into_iter().map(|version| (version.pieces, version.doubts.into_iter().collect())).collect()
    }

    #[test]
    fn writes_that_overlap_or_break_off_are_never_mixed_without_a_doubt() {
        // Every order of two writes of up to three stripes, through one gateway or two.
        for (count, other_writer) in (1..=6).flat_map(|count| [(count, 1), (count, 2)]) {
            for order in 0..1usize << count {
                let (mut next, mut stripes) = ([0, 0], Vec::new());
                for write in (0..count).map(|at| order >> at & 1) {
                    stripes.push(([1, other_writer][write], next[write], if next[write] == 2 { 9 } else { FULL }));
                    next[write] += 1;
                }
                if next.iter().any(|stripes| *stripes > 3) {
                    continue;
                }
                let all = joined(&written(&stripes));
                assert_eq!(all.iter().map(|(pieces, _)| pieces.len()).sum::<usize>(), count);
                let sure: Vec<_> = all.iter().filter(|(_, doubts)| doubts.is_empty()).collect();
                for (pieces, _) in &sure {
                    let is_one_write = pieces.iter().all(|at| order >> at & 1 == order >> pieces[0] & 1);
                    assert!(pieces.len() == 3 && is_one_write, "{stripes:?}: {all:?}");
                }
                if other_writer == 2 || order == 0b111_000 {
                    assert_eq!(sure.len(), next.iter().filter(|stripes| **stripes == 3).count(), "{stripes:?}");
                }
            }
        }
    }

    #[test]
    fn stripes_that_were_written_again_by_another_writer_are_joined() {
        assert_eq!(joined(&written(&[(1, 1, 9), (2, 0, FULL)])), [(vec![1, 0], vec![])]);
        let both = written(&[(1, 0, FULL), (1, 1, 9), (2, 0, FULL + 9)]);
        assert_eq!(joined(&both), [(vec![2], vec![]), (vec![0, 1], vec![])]);
    }

    #[test]
    fn a_lost_stripe_leaves_doubts_on_both_sides() {
        let mut pieces = written(&[(1, 0, FULL), (1, 1, FULL), (1, 2, 9)]);
        (pieces[0].is_full, pieces[1].is_readable) = (false, false);
        assert_eq!(joined(&pieces), [(vec![2], vec![NoBeginning]), (vec![0], vec![MayBeCutShort])]);
    }

    #[test]
    fn an_upload_is_doubtful_unless_its_parts_are_in_a_row_and_the_last_one_is_short() {
        let upload = |parts: &[(u16, u64)]| {
            let mut pieces = written(&parts.iter().map(|(_, mib)| (1, 0, mib << 20)).collect::<Vec<_>>());
            pieces.iter_mut().zip(parts).for_each(|(piece, (number, _))| piece.part = Some((UploadId(1), *number)));
            joined(&pieces).remove(0)
        };
        assert_eq!(upload(&[(3, 6), (1, 8), (2, 8)]), (vec![1, 2, 0], vec![]));
        assert_eq!(upload(&[(1, 8), (2, 1), (1, 8)]), (vec![2, 1], vec![]));
        assert_eq!(upload(&[(1, 8), (2, 8)]).1, [MayBeCutShort]);
        assert_eq!(upload(&[(1, 8), (3, 1)]).1, [PartsMissing]);
    }
}
