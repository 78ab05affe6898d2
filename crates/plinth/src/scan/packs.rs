//! Finds the members of packs in a scan of disks, by the tables of the packs.

use super::disks::{Disks, Found, InPack, Keys};
use super::keys::Unlocker;
use super::versions::{Doubt, Piece, versions};
use plinth_protocol::packs::{PACKS, PackTable};
use std::collections::VecDeque;
use std::rc::Rc;

/// Packs that are kept decoded. Objects are written in the order of their keys, and a pack holds neighbours.
const DECODED_MAX: usize = 8;

/// The packs that a scan has found.
#[derive(Default)]
pub struct Packs {
    /// The stripes of each, in the order of its bytes.
    stripes: Vec<Vec<Found>>,
    decoded: VecDeque<(usize, Rc<Vec<u8>>)>,
}

/// Reads stripes up to the first that can't be read.
fn read_all(disks: &mut Disks, stripes: &[Found]) -> Vec<u8> {
    stripes.iter().map_while(|found| disks.read(found).ok()).collect::<Vec<_>>().concat()
}

impl Packs {
    /// Replaces the packs among the keys by their members. A pack whose table can't be read stays, as unreadable.
    pub fn take_from(keys: &mut Keys, disks: &mut Disks, mut unlocker: Option<&mut Unlocker>) -> Packs {
        let mut packs = Packs::default();
        let names = Vec::from_iter(keys.keys().filter(|(bucket, _)| *bucket == PACKS).cloned());
        for name in names {
            let found = keys.remove(&name).unwrap_or_default();
            let pieces: Vec<Piece> = found.iter().map(Found::piece).collect();
            // A repack leaves two copies of a pack for a while. The longer one has more members.
            let copies = versions(&pieces).into_iter().filter(|copy| !copy.doubts.contains(&Doubt::NoBeginning));
            let longest = copies.max_by_key(|copy| copy.bytes).unwrap_or_default();
            let stripes = Vec::from_iter(longest.pieces.iter().map(|at| found[*at].clone()));
            let bytes = read_all(disks, &stripes);
            let Ok((table, table_bytes)) = PackTable::from_head(&bytes) else {
                keys.insert(name, found.into_iter().map(Found::into_unreadable).collect());
                continue;
            };
            for (_, entry, range) in table.located(table_bytes) {
                let place = InPack { pack: packs.stripes.len(), range: range.start as usize..range.end as usize };
                let place = Some(place).filter(|place| place.range.end <= bytes.len());
                let unlock = |unlocker: &mut Unlocker| unlocker.unlock(entry.envelope.as_deref(), table.kek_of(entry));
                let member = Found::of_member(entry, place, unlocker.as_deref_mut().and_then(unlock));
                add(keys.entry((table.bucket, entry.key.clone())).or_default(), member);
            }
            packs.stripes.push(stripes);
        }
        packs
    }

    /// Reads the bytes of a stripe, from its pack if it is a member, and from its fragments otherwise.
    pub fn read(&mut self, disks: &mut Disks, found: &Found) -> Result<Vec<u8>, String> {
        let Some(place) = &found.in_pack else { return disks.read(found) };
        let known = self.decoded.iter().find(|(pack, _)| *pack == place.pack).map(|(_, bytes)| bytes.clone());
        let bytes = known.unwrap_or_else(|| {
            let bytes = Rc::new(read_all(disks, &self.stripes[place.pack]));
            self.decoded.push_front((place.pack, bytes.clone()));
            self.decoded.truncate(DECODED_MAX);
            bytes
        });
        found.open(bytes.get(place.range.clone()).ok_or("its pack can't be read any more")?)
    }
}

/// Adds a member to the stripes of its key. Its original stripe, or another pack, may still have the same bytes.
fn add(known: &mut Vec<Found>, member: Found) {
    let id = member.piece().stripe;
    let at = known.partition_point(|found| found.piece().stripe < id);
    match known.get_mut(at).filter(|found| found.piece().stripe == id) {
        Some(same) if same.piece().is_readable => {}
        Some(same) => *same = member,
        None => known.insert(at, member),
    }
}
