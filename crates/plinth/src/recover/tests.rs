//! Tests of `plinth raft recover`: its output, and the nodes that it accepts.

use super::*;
use crate::init::{Plan, PlannedNode, lay};
use plinth_protocol::stripe::Code;
use plinth_protocol::{GroupId, HybridTime};
use std::time::Duration;

fn found() -> Survivor {
    let held = |group, last| HeldGroup {
        group: GroupId(group),
        term: 4,
        last,
        time: HybridTime::from_millis(1_800_000_000_000),
        voters: (1..=3).map(NodeId).collect(),
    };
    let other = |node: u64| OtherVoter {
        node: NodeId(node),
        name: format!("m{node}"),
        address: format!("10.0.0.{node}:7000"),
        has_other_roles: node == 2,
    };
    Survivor {
        cluster: "plinth".into(),
        name: "m3".into(),
        groups: vec![held(0, 812), held(1, 9_120)],
        moving: Vec::new(),
        others: vec![other(1), other(2)],
        is_alone: false,
        is_interrupted: false,
        set: None,
    }
}

#[test]
fn only_a_shard_that_the_node_has_can_be_taken() {
    let found = Survivor { moving: vec![GroupId(7)], ..found() };
    assert!(survey_text(&found, Path::new("f")).contains("add --take g7"));
    assert!(check_taken(&found, &[GroupId(7), GroupId(1)]).is_ok());
    assert!(check_taken(&found, &[GroupId(8)]).unwrap_err().text.contains("no copy of g8"));
}

#[test]
fn a_look_says_what_can_be_compared_and_what_would_be_lost() {
    let text = survey_text(&found(), Path::new("m3/plinth.toml"));
    for expected in [
        "g1     4     9120  2027-01-15T08:00:00Z  m1,m2,m3",
        "m1 (10.0.0.1:7000), m2 (10.0.0.2:7000)",
        "Nothing was changed.",
        "What only the others have acknowledged is lost",
        "plinth raft recover --config m3/plinth.toml --confirm plinth",
    ] {
        assert!(text.contains(expected), "{expected} in {text}");
    }
    let interrupted = survey_text(&Survivor { is_interrupted: true, ..found() }, Path::new("f"));
    assert!(interrupted.contains("begun and not ended") && !interrupted.contains("Nothing was changed"));
    let alone = survey_text(&Survivor { is_alone: true, others: vec![], ..found() }, Path::new("f"));
    assert!(alone.contains("nothing to recover") && !alone.contains("--confirm"), "{alone}");
    assert!(recovered_text(&found(), Path::new("f")).contains("m2: denied"));
}

fn node(folder: &Path, name: &str, roles: &[RoleName], port: u16) -> PlannedNode {
    let address = |port| std::net::SocketAddr::from(([127, 0, 0, 1], port));
    let disks = if roles.contains(&RoleName::Storage) { vec![folder.join(name).join("d0")] } else { vec![] };
    PlannedNode {
        name: name.into(),
        roles: roles.to_vec(),
        listen: address(port),
        s3: None,
        health: address(port + 1),
        disks,
        nvme_disks: Default::default(),
    }
}

#[tokio::test]
async fn only_a_metadata_node_that_has_started_can_be_recovered_from() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("c");
    let plan = Plan {
        name: "plinth".into(),
        nodes: vec![node(&folder, "m1", &[RoleName::Meta], 9_100), node(&folder, "s1", &[RoleName::Storage], 9_102)],
        folder,
        shards: 1,
        code: Code::new(1, 0),
        fragment_bytes_max: 1 << 20,
        cache_bytes: 16 << 20,
        segment_bytes: crate::init::SEGMENT_BYTES_EMBEDDED,
        capacity_bytes: 0,
        deferred_delete_seconds: 60,
        certificate_life: Duration::from_secs(3600),
        keys: Default::default(),
        https: Default::default(),
        domains: Default::default(),
        safeguards: Default::default(),
    };
    let laid = lay(&plan).unwrap();
    for ((_, file), expected) in laid.nodes.iter().zip(["holds no voter", "does not have the role meta"]) {
        let config = Config::load(file, &[]).unwrap();
        for confirm in [None, Some("plinth")] {
            let error = run(file, &config, crate::env::system(&config), confirm, &[]).await.unwrap_err();
            assert_eq!(error.code, ErrorCode::NotRecovered, "{error}");
            assert!(error.text.contains(expected), "{error}");
        }
    }
}
