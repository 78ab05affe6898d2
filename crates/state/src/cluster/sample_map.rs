//! Test support: the map of a newly founded cluster, for the tests of planners here and in `plinth_meta`.

use crate::cluster::placement;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, NodeRecord, State};
use plinth_protocol::stripe::Code;
use plinth_protocol::{ClusterId, DiskId, Epoch, Incarnation, NodeId, Role};

pub(crate) fn node(id: u64) -> NodeRecord {
    NodeRecord {
        node: NodeId(id),
        name: format!("s{id}"),
        roles: vec![Role::Storage],
        address: format!("10.0.0.{id}:7000"),
        incarnation: Incarnation(1),
        state: State::Up,
        domain: format!("s{id}"),
        version: None,
        public_key: None,
    }
}

pub(crate) fn disk(id: u64, number: u64) -> DiskRecord {
    DiskRecord {
        disk: DiskId(u128::from(id) << 8 | u128::from(number)),
        node: NodeId(id),
        incarnation: Incarnation(1),
        state: State::Up,
        name: format!("s{id}/d{number}"),
        size_bytes: 1 << 40,
        used_bytes: None,
        quarantined: None,
        write_stop_bytes: None,
        leaving: false,
        marks: vec![],
        class: None,
        pool: Default::default(),
    }
}

/// As `plinth init` lays it out: `nodes` storage nodes of `disks` disks each.
pub fn founded(nodes: u64, disks: u64, code: Code) -> ClusterMap {
    let mut map = ClusterMap {
        cluster: ClusterId(1),
        epoch: Epoch(1),
        nodes: (1..=nodes).map(node).collect(),
        disks: (1..=nodes).flat_map(|id| (0..disks).map(move |number| disk(id, number))).collect(),
        code,
        fragment_bytes_max: 1 << 20,
        name: "test".into(),
        voters: vec![NodeId(1)],
        feature_level: 1,
        ..ClusterMap::empty()
    };
    map.pgs = placement::plan(&map, code).expect("the test gives enough disks").add;
    map
}
