//! Samples for the golden files: mutations of the namespace and the registry.

use super::Samples;
use super::fragment::{fragment, owner, stripe};
use super::object::*;
use super::registry::{
    DISK, access_key, certificate, disk, disk_boot, founding, join_token, moved_slot, node, pg, shard, voter,
};
use bytes::Bytes;
use plinth_protocol::cluster::map::State;
use plinth_protocol::iam::{Actor, BucketAccess};
use plinth_protocol::meta::*;
use plinth_protocol::object::{ChecksumAlgorithm, ChecksumKind};
use plinth_protocol::stripe::Code;
use plinth_protocol::{Epoch, GROUP_SYSTEM, GroupId, NodeId, PgId, WriterId};

fn expectation() -> Expectation {
    Expectation { kind: ExpectationKind::Matches, etag: Some("d41d8cd98f00b204e9800998ecf8427e".into()) }
}

pub fn put_object() -> PutObject {
    PutObject {
        bucket: BUCKET,
        key: key(),
        size_bytes: 16,
        etag: etag(),
        checksum: Some(checksum()),
        body: object_body(),
        expectation: Some(expectation()),
        acl: None,
        lock: None,
        tags: Vec::new(),
        version: None,
        via: None,
        replica: None,
        class: Default::default(),
    }
}

fn delete_object() -> DeleteObject {
    DeleteObject {
        bucket: BUCKET,
        key: key(),
        expectation: Some(expectation()),
        bypass: false,
        version: None,
        replica: None,
    }
}

pub fn create_upload() -> CreateUpload {
    CreateUpload {
        bucket: BUCKET,
        key: key(),
        upload: UPLOAD,
        headers: headers(),
        algorithm: Some(ChecksumAlgorithm::Crc32c),
        kind: Some(ChecksumKind::FullObject),
        acl: None,
        initiator: None,
        lock: None,
        tags: Vec::new(),
        envelope: None,
        replica: None,
        class: Default::default(),
    }
}

fn put_part() -> PutPart {
    PutPart { bucket: BUCKET, key: key(), upload: UPLOAD, number: 10_000, part: part_row() }
}

fn complete_part() -> CompletePart {
    CompletePart {
        number: 10_000,
        etag: "d41d8cd98f00b204e9800998ecf8427e".into(),
        checksum: Some(Bytes::from_static(b"\x01\x02\x03\x04")),
    }
}

fn complete_upload() -> CompleteUpload {
    CompleteUpload {
        bucket: BUCKET,
        key: key(),
        upload: UPLOAD,
        parts: vec![CompletePart { number: 1, checksum: None, ..complete_part() }, complete_part()],
        expectation: Some(Expectation { kind: ExpectationKind::Absent, etag: None }),
        size_bytes: Some(5 << 30),
        checksum: Some(checksum()),
    }
}

fn abort_upload() -> AbortUpload {
    AbortUpload { bucket: BUCKET, key: key(), upload: UPLOAD }
}

fn set_object_acl() -> SetObjectAcl {
    SetObjectAcl {
        bucket: BUCKET,
        key: key(),
        version: REQUEST,
        old: object_acl(),
        new: object_acl(),
        version_id: None,
    }
}

pub fn filled_in() -> FilledIn {
    FilledIn { owner: owner(), stripe: fragment().stripe, fragments: 0b101, generation: None }
}

fn slot_moves() -> SlotMoves {
    SlotMoves { moves: 300, groups: vec![moved_group()], complete: true }
}

fn moved_group() -> MovedGroup {
    MovedGroup { is_open: false, pg: pg().pg, slots: vec![moved_slot()], generation: 300 }
}

fn set_leaving() -> SetLeaving {
    SetLeaving { disks: vec![DISK], leaving: true }
}

fn finish_deletes() -> FinishDeletes {
    FinishDeletes { rows: vec![Bytes::from_static(b"\x00row 1"), Bytes::from_static(b"\x00row 2")] }
}

fn orphan() -> Orphan {
    Orphan { owner: owner(), stripe: stripe() }
}

fn condemn() -> Condemn {
    Condemn { orphans: vec![orphan()] }
}

fn restore() -> Restore {
    Restore { stripes: vec![stripe().stripe] }
}

fn create_bucket() -> CreateBucket {
    CreateBucket {
        bucket: BUCKET,
        name: "a-bucket".into(),
        owner: "root".into(),
        location: Some("eu-central-1".into()),
        numbered: true,
        access: None,
        changes: Vec::new(),
    }
}

fn bucket_attempt() -> BucketAttempt {
    BucketAttempt { bucket: BUCKET, attempt: 5 << 16 | 1 }
}

fn register_node() -> RegisterNode {
    RegisterNode { node: node(), public_key: Some(std::array::from_fn(|at| 0x40 + at as u8)) }
}

fn node_address() -> NodeAddress {
    NodeAddress { node: NodeId(7), address: "node-7.example:7400".into() }
}

fn set_node_state() -> SetNodeState {
    SetNodeState { node: NodeId(7), state: State::Down }
}

fn set_disk_state() -> SetDiskState {
    SetDiskState { disk: DISK, state: Some(State::Failed), used_bytes: Some(7 << 40), quarantined: Some(3) }
}

fn bare_disk_state() -> SetDiskState {
    SetDiskState { state: None, used_bytes: None, quarantined: None, ..set_disk_state() }
}

pub fn change_placement() -> ChangePlacement {
    ChangePlacement {
        planned_on: Epoch(41),
        add: vec![pg()],
        close: vec![PgId(1), PgId(2)],
        code: Some(Code::new(4, 2)),
    }
}

fn consume_join_token() -> ConsumeJoinToken {
    ConsumeJoinToken { hash: join_token().hash, roles: join_token().roles }
}

fn admit_node() -> AdmitNode {
    AdmitNode { token: join_token().hash, register: register_node() }
}

pub fn recovery() -> Recovery {
    Recovery { node: NodeId(3), lost: vec![NodeId(1), NodeId(2)], at_ms: 1_800_000_000_000, groups: Vec::new() }
}

fn shard_commands() -> Vec<Command> {
    vec![
        Command::Object(ObjectCommand::PutObject(put_object())),
        Command::Object(ObjectCommand::DeleteObject(delete_object())),
        Command::Object(ObjectCommand::CreateUpload(create_upload())),
        Command::Object(ObjectCommand::PutPart(put_part())),
        Command::Object(ObjectCommand::CompleteUpload(complete_upload())),
        Command::Object(ObjectCommand::AbortUpload(abort_upload())),
        Command::Object(ObjectCommand::SetObjectAcl(set_object_acl())),
        Command::Bucket(BucketCommand::OpenBucket(BUCKET)),
        Command::Bucket(BucketCommand::CloseBucket(BUCKET)),
        Command::Job(JobCommand::FillIn(filled_in())),
        Command::Job(JobCommand::FinishDeletes(finish_deletes())),
        Command::Cluster(ClusterCommand::RaiseFence(WriterId(9))),
        Command::Cluster(ClusterCommand::RaiseRules(RULES_STRICT)),
        Command::Job(JobCommand::TakeApart),
        Command::Job(JobCommand::LearnMoves(slot_moves())),
        Command::Job(JobCommand::ScanMoved),
        Command::Job(JobCommand::Condemn(condemn())),
        Command::Job(JobCommand::SettleMoves(300)),
        Command::Job(JobCommand::Restore(restore())),
        Command::Bucket(BucketCommand::OpenAttempt(bucket_attempt())),
        Command::Bucket(BucketCommand::CloseAttempt(bucket_attempt())),
        Command::Cluster(ClusterCommand::ConfirmTime),
        Command::Cluster(ClusterCommand::Recover(recovery())),
    ]
}

fn system_commands() -> Vec<Command> {
    vec![
        Command::Bucket(BucketCommand::CreateBucket(create_bucket())),
        Command::Bucket(BucketCommand::ActivateBucket(BUCKET)),
        Command::Bucket(BucketCommand::BeginDeleteBucket(BUCKET)),
        Command::Bucket(BucketCommand::KeepBucket(BUCKET)),
        Command::Bucket(BucketCommand::RemoveBucket(BUCKET)),
        Command::Cluster(ClusterCommand::RegisterWriter(NodeId(7))),
        Command::Cluster(ClusterCommand::Found(Box::new(founding()))),
        Command::Cluster(ClusterCommand::RegisterNode(register_node())),
        Command::Cluster(ClusterCommand::RegisterDisk(disk())),
        Command::Cluster(ClusterCommand::AnnounceAddress(node_address())),
        Command::Cluster(ClusterCommand::SetNodeState(set_node_state())),
        Command::Cluster(ClusterCommand::SetDiskState(set_disk_state())),
        Command::Cluster(ClusterCommand::ChangePlacement(change_placement())),
        Command::Cluster(ClusterCommand::SetVoters(SetVoters { shard: shard() })),
        Command::Iam(IamCommand::CreateAccessKey(access_key())),
        Command::Iam(IamCommand::RevokeAccessKey("PLEXAMPLE".into())),
        Command::Cluster(ClusterCommand::CreateJoinToken(join_token())),
        Command::Cluster(ClusterCommand::ConsumeJoinToken(consume_join_token())),
        Command::Cluster(ClusterCommand::RecordVoter(voter())),
        Command::Bucket(BucketCommand::ActivateAttempt(bucket_attempt())),
        Command::Bucket(BucketCommand::BeginDeleteAttempt(BUCKET)),
        Command::Bucket(BucketCommand::ReopenBucket(bucket_attempt())),
        Command::Bucket(BucketCommand::RemoveAttempt(bucket_attempt())),
        Command::Cluster(ClusterCommand::AdmitNode(Box::new(admit_node()))),
        Command::Cluster(ClusterCommand::RevokeJoinToken(join_token().hash)),
        Command::Cluster(ClusterCommand::RecordCertificate(certificate())),
        Command::Cluster(ClusterCommand::RevokeCertificate(certificate().serial)),
        Command::Cluster(ClusterCommand::DenyNode(DenyNode { node: NodeId(8), denied: true })),
        Command::Cluster(ClusterCommand::RaiseFeatureLevel(2)),
        Command::Cluster(ClusterCommand::SetLeaving(set_leaving())),
        Command::Cluster(ClusterCommand::EndMoves(300)),
        Command::Cluster(ClusterCommand::SettleRebuilt(vec![super::moves::rebuilt()])),
        Command::Cluster(ClusterCommand::RecordDisk(disk_boot())),
    ]
}

fn token() -> ClientToken {
    ClientToken {
        scope: 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10,
        parameters: 0x1112_1314_1516_1718_191a_1b1c_1d1e_1f20,
        retention_ms: TOKEN_RETENTION_MS,
        strict: true,
    }
}

pub fn mutation() -> Mutation {
    Mutation {
        group: GroupId(1),
        request: REQUEST,
        writer: Some(WriterId(9)),
        token: Some(token()),
        command: Command::Object(ObjectCommand::DeleteObject(delete_object())),
        issued: None,
        seen: None,
        actor: None,
        is_room_sought: false,
    }
}

fn timed_mutation() -> Mutation {
    Mutation { issued: Some(TIME), seen: Some(TIME.next()), ..mutation() }
}

fn bare_mutation() -> Mutation {
    let command = Command::Cluster(ClusterCommand::RegisterWriter(NodeId(7)));
    Mutation {
        group: GROUP_SYSTEM,
        request: REQUEST,
        writer: None,
        token: None,
        command,
        issued: None,
        seen: None,
        actor: None,
        is_room_sought: false,
    }
}

pub fn samples(samples: &mut Samples) {
    samples.numbered(ExpectationKind::ALL);
    samples.record([expectation(), Expectation { kind: ExpectationKind::Present, etag: None }]);
    let with_acl = PutObject { acl: object_acl(), ..put_object() };
    samples.record([put_object(), PutObject { checksum: None, expectation: None, ..put_object() }, with_acl]);
    samples.record([set_object_acl()]);
    samples.record([delete_object(), DeleteObject { expectation: None, ..delete_object() }]);
    let with_acl = CreateUpload { acl: object_acl(), initiator: Some("sales".into()), ..create_upload() };
    samples.record([create_upload(), CreateUpload { algorithm: None, kind: None, ..create_upload() }, with_acl]);
    samples.record([put_part()]);
    samples.record([complete_part(), CompletePart { checksum: None, ..complete_part() }]);
    let bare =
        CompleteUpload { parts: vec![], expectation: None, size_bytes: None, checksum: None, ..complete_upload() };
    samples.record([complete_upload(), bare]);
    samples.record([abort_upload()]);
    samples.record([filled_in(), FilledIn { generation: Some(300), ..filled_in() }]);
    samples.record([slot_moves(), SlotMoves { groups: vec![], complete: false, ..slot_moves() }]);
    samples.record([moved_group()]);
    samples.record([finish_deletes(), FinishDeletes { rows: vec![] }]);
    samples.record([condemn(), Condemn { orphans: vec![] }]);
    samples.record([orphan()]);
    samples.record([restore(), Restore { stripes: vec![] }]);
    let unnumbered = CreateBucket { numbered: false, ..create_bucket() };
    let shared = CreateBucket { access: Some(BucketAccess::private(create_bucket().bucket)), ..create_bucket() };
    samples.record([create_bucket(), CreateBucket { location: None, ..unnumbered.clone() }, unnumbered, shared]);
    samples.record([bucket_attempt()]);
    samples.record([register_node(), RegisterNode { public_key: None, ..register_node() }]);
    samples.record([set_node_state()]);
    samples.record([node_address()]);
    samples.record([set_disk_state(), bare_disk_state()]);
    let bare = ChangePlacement { add: vec![], close: vec![], code: None, ..change_placement() };
    samples.record([change_placement(), bare]);
    samples.record([SetVoters { shard: shard() }]);
    samples.record([recovery(), Recovery { lost: vec![], ..recovery() }]);
    samples.record([consume_join_token()]);
    samples.record([admit_node()]);
    samples.record([DenyNode { node: NodeId(8), denied: true }, DenyNode { node: NodeId(8), denied: false }]);
    samples.record([set_leaving(), SetLeaving { disks: vec![], leaving: false }]);
    samples.families(shard_commands());
    samples.families(system_commands());
    samples.families(super::jobs::commands());
    samples.family::<ObjectCommand>();
    samples.family::<BucketCommand>();
    samples.family::<ClusterCommand>();
    samples.family::<IamCommand>();
    samples.family::<JobCommand>();
    samples.record([token(), ClientToken { strict: false, ..token() }]);
    let attributed = Mutation { actor: Some(Actor { node: Some(NodeId(3)), ..Actor::default() }), ..bare_mutation() };
    samples.record([mutation(), bare_mutation(), timed_mutation(), attributed]);
}
