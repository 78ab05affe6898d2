//! Samples for the golden files: changes of the map, and slots that are rebuilt.

use super::Samples;
use super::queries::{due_delete, left_copies};
use super::registry::map;
use bytes::Bytes;
use plinth_protocol::PgId;
use plinth_protocol::cluster::map_changes::{MapCursor, MapPage};
use plinth_protocol::meta::{DueDelete, MovedGroup, Query, RebuiltSlots, Reply};

pub fn rebuilt() -> RebuiltSlots {
    RebuiltSlots { pg: PgId(300), generation: 3, slots: 0b101 }
}

pub fn samples(samples: &mut Samples) {
    let cursor = MapCursor { revision: 300, after: Some(Bytes::from_static(&[4, 0, 0, 1, 44])) };
    let page = MapPage { part: map(), restarts: true, next: cursor.clone() };
    samples.record([cursor.clone(), MapCursor::default()]);
    samples.record([page.clone()]);
    samples.choice([Query::MapChanges(cursor)]);
    samples.choice([Reply::MapChanges(Box::new(page))]);
    samples.record([rebuilt()]);
}

pub fn copies_in_use(samples: &mut Samples) {
    samples.grown("in use", DueDelete { copies: Some(left_copies()), is_in_use: true, ..due_delete() });
}

pub fn open_groups(samples: &mut Samples) {
    samples.grown("open", MovedGroup { pg: PgId(300), slots: Vec::new(), generation: 10_001, is_open: true });
}
