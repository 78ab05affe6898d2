//! Tests of a node's dispatcher over the real transport: which caller may send which request.

use super::*;
use plinth_protocol::access::{FIRST_OPERATOR, OperatorRole, OperatorRow, Security};
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::iam::secrets::{VERSION_IN_TRANSIT, join_version};
use plinth_protocol::meta::{
    AccessKeyRow, BucketAttempt, BucketCommand, BucketsPage, Command, IamCommand, LearnRules, Mutation, OpenWithRules,
    Reply,
};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::storage::{DeleteFragments, IoClass, ListDamaged, ListFragments, ReadFrames};
use plinth_protocol::stripe::{Code, FragmentHeader, StripeRef};
use plinth_protocol::*;
use plinth_transport::{Authority, Call, Credentials, Identity, Link, Peer, Server, ServerConfig, TlsLink};
use std::time::Duration;

const CLUSTER: ClusterId = ClusterId(7);

/// A served node, and the authority that its callers need.
struct Rig {
    authority: Authority,
    server: Server,
}

impl Rig {
    async fn new() -> Rig {
        let authority = Authority::create(CLUSTER, crate::clock::wall_clock()).unwrap();
        let credentials = credentials(&authority, 1, &[Role::Meta, Role::Storage]);
        let service = Arc::new(NodeService::default());
        let server = Server::bind("127.0.0.1:0", ServerConfig::new(credentials), service).await.unwrap();
        Rig { authority, server }
    }

    async fn ask(&self, roles: &[Role], method: Method, header: Bytes) -> FailureKind {
        let link = TlsLink::new(credentials(&self.authority, 2, roles));
        let address = self.server.address().to_string();
        let peer = Peer { node: NodeId(1), incarnation: None, address };
        let call = Call { method, header, payload: Vec::new(), deadline: Duration::from_secs(30) };
        link.call(&peer, call).await.expect_err("no part of this node has started").kind
    }
}

fn credentials(authority: &Authority, node: u64, roles: &[Role]) -> Arc<Credentials> {
    let identity =
        Identity { cluster: CLUSTER, node: NodeId(node), roles: roles.to_vec(), incarnation: Incarnation(1) };
    let life = Duration::from_secs(3600);
    let certificate = authority.issue(&identity, life, crate::clock::wall_clock()).unwrap();
    Arc::new(Credentials::new(&certificate, authority.certificate_pem(), identity.incarnation).unwrap())
}

/// Every action, each with whether a gateway may request it.
fn actions() -> Vec<(StorageAction, bool)> {
    let fragment = FragmentId { stripe: StripeId::new(WriterId(1), 1, 1), index: 0 };
    let stripe = StripeRef {
        stripe: fragment.stripe,
        pg: PgId(0),
        generation: 1,
        code: Code::new(1, 0),
        payload_bytes: 1,
        fragment_payload_bytes: 1,
        missing: None,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    };
    vec![
        (
            StorageAction::Put(FragmentHeader {
                fragment,
                stripe,
                owner: None,
                made: 1,
                envelope: None,
                is_compressed: false,
                kek: None,
            }),
            true,
        ),
        (StorageAction::Read(ReadFrames { fragment, first: 0, count: 1 }), true),
        (StorageAction::Delete(DeleteFragments { fragments: vec![fragment], generations: vec![] }), true),
        (StorageAction::List(ListFragments { after: None, limit: 1 }), true),
        (StorageAction::Stat(fragment), true),
        (StorageAction::Disk, true),
        (StorageAction::Damaged(ListDamaged { after: None, limit: 1 }), true),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_storage_node_reads_lists_or_deletes_what_another_keeps() {
    let rig = Rig::new().await;
    let every_role =
        [Role::Gateway, Role::Meta, Role::Storage, Role::Admin, Role::Backup, Role::Restore].map(|role| vec![role]);
    for roles in every_role.into_iter().chain([vec![Role::Meta, Role::Storage], vec![Role::Gateway, Role::Storage]]) {
        for (action, gateway_may) in actions() {
            let request = StorageRequest { disk: DiskId(1), incarnation: Incarnation(1), class: IoClass::Read, action };
            let kind = rig.ask(&roles, Method::Storage, request.to_bytes()).await;
            // What is let through finds that the disk's part has not started here.
            let passes = gateway_may && (roles.contains(&Role::Gateway) || roles == [Role::Restore])
                || roles == [Role::Backup] && matches!(request.action, StorageAction::Read(_));
            let wanted = if passes { FailureKind::Unavailable } else { FailureKind::Denied };
            assert_eq!(kind, wanted, "{:?} by {roles:?}", request.action);
        }
    }
}

fn request_of_operator() -> Request {
    let caller = Identity { cluster: CLUSTER, node: NodeId(2), roles: vec![Role::Admin], incarnation: Incarnation(1) };
    let (header, payload, deadline) = (Bytes::new(), Bytes::new(), Instant::now() + Duration::from_secs(30));
    Request { caller, certificate: None, source: None, method: Method::Meta, header, payload, deadline }
}

fn mutation(group: GroupId, command: Command) -> MetaRequest {
    MetaRequest::Mutate(Mutation {
        group,
        request: RequestId(1),
        writer: None,
        token: None,
        command,
        issued: None,
        seen: None,
        actor: None,
        is_room_sought: false,
    })
}

#[tokio::test]
async fn an_operator_carries_only_the_rules_of_the_system_group_to_a_shard() {
    let (role, name) = (OperatorRole::Emergency, FIRST_OPERATOR.into());
    let operator = OperatorRow { name, role, key: [0; 32], ends_ms: u64::MAX, needs_login: false, is_revoked: false };
    let security = Security { operators: vec![operator], has_roles: true, ..Security::default() };
    let known = BucketRules { revision: 3, ..BucketRules::default() };
    let row = BucketRow {
        bucket: BucketId(5),
        name: "lake".into(),
        created: HybridTime(1),
        state: BucketState::Active,
        owner: "root".into(),
        location: None,
        attempt: None,
        reopening: false,
        rules: Some(Box::new(known.clone())),
        documents: Vec::new(),
        unsettled: true,
        changed: Vec::new(),
    };
    let map = ClusterMap { security: Some(security.into()), ..fake::map(Vec::new()) };
    let page = move |_| Ok(Reply::Buckets(BucketsPage { buckets: vec![row.clone()], more: false }));
    let (folder, parts) = (tempfile::tempdir().unwrap(), Parts::default());
    let client = fake::client_of(map, |_| unreachable!(), page).await;
    parts.peers.get_or_init(|| PeerCheck::of_node(folder.path())).set_client(client);

    let request = request_of_operator();
    let forged = BucketRules { atomic: true, ..known.clone() };
    let conflict = Some(FailureKind::Conflict);
    for (bucket, rules, wanted) in [(5, &known, None), (5, &forged, conflict), (6, &known, conflict)] {
        let (bucket, rules) = (BucketId(bucket), rules.clone());
        let change = BucketAttempt { bucket, attempt: 1 };
        let opening = BucketCommand::OpenWithRules(OpenWithRules { change, rules: rules.clone() });
        for command in [opening, BucketCommand::LearnRules(LearnRules { bucket, rules })] {
            let mut asked = mutation(GroupId(1), command.into());
            assert_eq!(parts.vouch(&mut asked, &request).await.err().map(|it| it.kind), wanted, "{asked:?}");
        }
    }
}

#[tokio::test]
async fn a_node_without_its_client_passes_no_handed_secret_on() {
    let wrapped_secret = join_version(VERSION_IN_TRANSIT, Bytes::from_static(&[9; 48])).into();
    let key = AccessKeyRow {
        id: "key".into(),
        wrapped_secret,
        account: "root".into(),
        created: HybridTime(1),
        description: None,
    };
    let mut asked = mutation(GROUP_SYSTEM, IamCommand::CreateAccessKey(key).into());
    let refused = Parts::default().vouch(&mut asked, &request_of_operator()).await;
    assert_eq!(refused.map_err(|failure| failure.kind), Err(FailureKind::Unavailable));
}
