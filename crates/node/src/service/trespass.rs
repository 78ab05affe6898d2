//! Test support: a set of requests that every node must deny.
//!
//! The tests of the TLS server, the demo and the simulator's cluster all send them. A server that lacks one of the
//! checks of callers grants one of these requests.

use super::disk_reports::{BAD_DISK_NAME, FOREIGN_DISK};
use super::repair::UNKNOWN_TOKEN;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord};
use plinth_protocol::meta::{ClusterCommand, Command, GroupQuery, MetaRequest, Mutation, Query};
use plinth_protocol::repair::{RepairRequest, RequestWithToken};
use plinth_protocol::storage::{IoClass, ListFragments, StorageAction, StorageRequest};
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, FailureKind, GROUP_SYSTEM, Incarnation, Method, NodeId, RequestId, Role};
use plinth_state::machine::rights::ROLES_DENIED;
use plinth_transport::{Call, Identity, Link, METHOD_DENIED, Peer};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The node that asks: none of the cluster's, as one that has just joined.
const CALLER: NodeId = NodeId(7_000);
/// How long a cluster may take until somebody in it can judge a request.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);
/// Pause before nodes that could not judge a request are asked again.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// One request that must be denied.
struct Trespass {
    /// Who asks, and for what.
    what: &'static str,
    /// Part of the answer of the check that must deny it.
    denial: &'static str,
    /// The role of who asks.
    role: Role,
    method: Method,
    header: bytes::Bytes,
}

/// Asks a cluster for what nobody may have, through links that `link_of` makes for its callers, and returns what was not
/// denied. The cluster has at least one disk.
pub async fn granted(map: &ClusterMap, link_of: impl Fn(Identity) -> Arc<dyn Link>) -> Vec<String> {
    let mut granted = Vec::new();
    for trespass in trespasses(map) {
        let identity =
            Identity { cluster: map.cluster, node: CALLER, roles: vec![trespass.role], incarnation: Incarnation(1) };
        if let Err(answer) = ask(map, &*link_of(identity), &trespass).await {
            granted.push(format!("{}: {answer}", trespass.what));
        }
    }
    granted
}

fn trespasses(map: &ClusterMap) -> Vec<Trespass> {
    let disk = map.disks.first().expect("a cluster with a disk");
    let query = MetaRequest::Query(GroupQuery { group: GROUP_SYSTEM, query: Query::AccessKeys, seen: None });
    let register = |record| {
        let command = Command::Cluster(ClusterCommand::RegisterDisk(DiskRecord { node: CALLER, ..record }));
        let (group, request) = (GROUP_SYSTEM, RequestId(1));
        let mutation = Mutation {
            group,
            request,
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        };
        MetaRequest::Mutate(mutation).to_bytes()
    };
    let request = |action| {
        let (disk, incarnation) = (disk.disk, disk.incarnation);
        StorageRequest { disk, incarnation, class: IoClass::Read, action }
    };
    vec![
        Trespass {
            what: "a storage node reads all access keys",
            denial: ROLES_DENIED,
            role: Role::Storage,
            method: Method::Meta,
            header: query.to_bytes(),
        },
        Trespass {
            what: "a storage node takes over another's disk",
            denial: FOREIGN_DISK,
            role: Role::Storage,
            method: Method::Meta,
            header: register(disk.clone()),
        },
        Trespass {
            what: "a storage node gives its disk the name of another's",
            denial: BAD_DISK_NAME,
            role: Role::Storage,
            method: Method::Meta,
            header: register(DiskRecord { disk: DiskId(0), ..disk.clone() }),
        },
        Trespass {
            what: "a storage node orders something of another's disk",
            denial: METHOD_DENIED,
            role: Role::Storage,
            method: Method::Storage,
            header: request(StorageAction::Disk).to_bytes(),
        },
        Trespass {
            what: "a metadata node lists a disk",
            denial: METHOD_DENIED,
            role: Role::Meta,
            method: Method::Storage,
            header: request(StorageAction::List(ListFragments { after: None, limit: 1 })).to_bytes(),
        },
        Trespass {
            what: "a storage node makes up a ticket",
            denial: UNKNOWN_TOKEN,
            role: Role::Storage,
            method: Method::Repair,
            header: RepairRequest::WithToken(RequestWithToken { fence: 1, request: request(StorageAction::Disk) })
                .to_bytes(),
        },
    ]
}

/// Asks the nodes that could answer one by one until one of them judges. Fails with the answer where it is no denial.
async fn ask(map: &ClusterMap, link: &dyn Link, trespass: &Trespass) -> Result<(), String> {
    let role = if trespass.method == Method::Meta { Role::Meta } else { Role::Storage };
    let disk_node = map.disks.first().map(|disk| disk.node);
    let asked = map.nodes.iter().filter(|node| match role {
        Role::Storage => Some(node.node) == disk_node,
        _ => node.roles.contains(&role),
    });
    let peers: Vec<Peer> = asked
        .map(|node| Peer { node: node.node, incarnation: Some(node.incarnation), address: node.address.clone() })
        .collect();
    let until = Instant::now() + ANSWER_TIME_MAX;
    let mut last = "nobody was asked".to_owned();
    while Instant::now() < until {
        for peer in &peers {
            let header = trespass.header.clone();
            let call = Call { method: trespass.method, header, payload: Vec::new(), deadline: ANSWER_TIME_MAX };
            match link.call(peer, call).await {
                Ok(_) => return Err("granted".into()),
                Err(failure) => match failure.kind {
                    // Another check may deny it too: the one that is meant must have.
                    FailureKind::Denied if failure.text.contains(trespass.denial) => return Ok(()),
                    FailureKind::Unavailable | FailureKind::NotLeader | FailureKind::Unknown | FailureKind::Busy => {
                        last = failure.to_string();
                    }
                    _ => return Err(failure.to_string()),
                },
            }
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
    Err(last)
}
