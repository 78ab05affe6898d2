//! Incremental transfer of the cluster map: pages of changed records, and how a reader merges them into its copy.
//!
//! A reader without a map first gets all records in the order of their keys, and then those that have changed since it began.
//! So no page needs the state that an earlier one was read from. After the last page the reader has exactly the map that this
//! page was read from.

use crate::cluster::map::ClusterMap;
use crate::record;
use crate::wire::Wire;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Bytes of nodes, disks and placement groups in one page, but for the last record. A reply has room for 1 MiB.
pub const MAP_PAGE_BYTES_MAX: usize = 512 << 10;
/// Bytes of a map that travels inside another message.
pub const ABRIDGED_MAP_BYTES_MAX: usize = 896 << 10;
/// Most bytes of the length before a placement group in a list.
const LENGTH_BYTES_MAX: usize = 3;

record! {
    /// A reader's position in the map's changes. The default is that of a reader without a map.
    #[derive(Default)]
    pub struct MapCursor {
        /// Grows with each change of the map. Unlike the epoch, it also grows with the statistics of disks.
        1 => revision: u64,
        /// The last row of the page before, if more pages follow. Only the system group can read it.
        2 => after: Option<Bytes>,
    }
}

record! {
    /// Records of the map that a reader lacks.
    pub struct MapPage {
        /// The map with only these nodes, disks and placement groups. Its other fields are complete.
        1 => part: ClusterMap,
        /// The reader must forget the records that it has: all of them follow.
        2 => restarts: bool,
        /// The cursor for the next request. If it names no row, this page is the last.
        3 => next: MapCursor,
    }
}

impl MapPage {
    /// Returns a reader's map with this page in it. It is a state of the cluster only after the last page.
    pub fn apply_to(self, known: ClusterMap) -> ClusterMap {
        let part = self.part;
        if self.restarts {
            return part;
        }
        ClusterMap {
            nodes: merge(known.nodes, part.nodes, |node| node.node),
            disks: merge(known.disks, part.disks, |disk| disk.disk),
            pgs: merge(known.pgs, part.pgs, |pg| pg.pg),
            ..part
        }
    }
}

/// Replaces or adds records in a list that is in the order of their ids.
fn merge<T, Id: Ord>(mut known: Vec<T>, changed: Vec<T>, id: fn(&T) -> Id) -> Vec<T> {
    let mut added = BTreeMap::new();
    for record in changed {
        match known.binary_search_by_key(&id(&record), id) {
            Ok(at) => known[at] = record,
            Err(_) => drop(added.insert(id(&record), record)),
        }
    }
    known.extend(added.into_values());
    known.sort_by_key(id);
    known
}

impl ClusterMap {
    /// Returns the map with as many of its newest placement groups as fit into [`ABRIDGED_MAP_BYTES_MAX`]. It serves to
    /// describe a cluster, never to find fragments.
    pub fn abridged(mut self) -> ClusterMap {
        let mut pgs = std::mem::take(&mut self.pgs);
        let mut bytes = self.to_wire().len();
        let too_many = pgs.iter().rposition(|pg| {
            bytes += LENGTH_BYTES_MAX + pg.to_wire().len();
            bytes > ABRIDGED_MAP_BYTES_MAX
        });
        ClusterMap { pgs: pgs.split_off(too_many.map_or(0, |last| last + 1)), ..self }
    }
}
