//! Samples for the golden files: failures, the operator's requests, and admission of new nodes.

use super::Samples;
use super::registry::{DISK, map, node};
use super::storage::stat;
use bytes::Bytes;
use plinth_protocol::meta::*;
use plinth_protocol::repair::scrub::*;
use plinth_protocol::stripe::Code;
use plinth_protocol::{Epoch, Failure, FailureCause, FailureKind, GroupId, Method, NodeId, Role};

fn scrub_report() -> ScrubReport {
    let damage = vec![ScrubCount { part: ScrubPart::Index, found: 2, repaired: 1 }];
    ScrubReport { verified_bytes: 1 << 30, oldest_unverified_seconds: 86_400, damage }
}

fn corrupt_request() -> CorruptRequest {
    CorruptRequest { name: "s1/d0".into(), part: ScrubPart::Fragment, count: 5 }
}

fn failure() -> Failure {
    Failure {
        kind: FailureKind::NotLeader,
        text: "another node leads".into(),
        retry_after_ms: Some(500),
        leader: Some(NodeId(300)),
        leader_address: Some("node-300.example:7400".into()),
        cause_number: None,
    }
}

/// Adds what failures and reports have gained so that nobody needs to parse their texts.
pub fn causes(samples: &mut Samples) {
    samples.numbered(FailureCause::ALL);
    samples.grown("with a cause", Failure::denied(FailureCause::NodeDenied, "denied by an operator"));
    let condition = Some("no room for growth".into());
    samples.grown("with a shortage", RaftGroupStatus { condition, is_shortage: Some(true), ..group() });
}

fn group() -> RaftGroupStatus {
    RaftGroupStatus {
        group: GroupId(1),
        leader: Some(NodeId(1)),
        term: 5,
        last_log: 1_000,
        applied: 999,
        voters: vec![NodeId(1), NodeId(2), NodeId(3)],
        learners: vec![NodeId(4)],
        matched: vec![(NodeId(2), 998), (NodeId(3), 1_000)],
        stopped: None,
        condition: None,
        is_shortage: None,
    }
}

fn lone_group() -> RaftGroupStatus {
    let stopped = Some("no space left on device".into());
    RaftGroupStatus { leader: None, voters: vec![], learners: vec![], matched: vec![], stopped, ..group() }
}

fn status() -> RaftStatus {
    RaftStatus { groups: vec![group(), lone_group()], copies: Vec::new() }
}

pub fn join_request() -> JoinRequest {
    JoinRequest {
        token: String::from("plj-0123456789").into(),
        csr: "-----BEGIN CERTIFICATE REQUEST-----".into(),
        name: "node-7".into(),
        roles: vec![Role::Storage],
        address: "node-7.example:7400".into(),
        domain: Some("rack-1".into()),
        level: None,
        breaches: Vec::new(),
    }
}

fn join_reply() -> JoinReply {
    JoinReply {
        node: node(),
        certificate: "-----BEGIN CERTIFICATE-----".into(),
        ca: "-----BEGIN CERTIFICATE----- (CA)".into(),
        map: map(),
        wrapping_key: Some(Bytes::from_static(&[0x5a; 32]).into()),
        ca_private_key: Some(Bytes::from_static(b"-----BEGIN PRIVATE KEY-----").into()),
        certificate_lifetime_s: Some(7_776_000),
        settings: None,
        key_files: vec![],
    }
}

fn disk_folder() -> DiskFolder {
    DiskFolder { path: "/srv/disk-7".into(), create: true }
}

fn drain_request() -> DrainRequest {
    DrainRequest { names: vec!["node-7".into(), "node-8/d1".into()], dry_run: true }
}

fn layout_request() -> LayoutRequest {
    LayoutRequest { code: Some(Code::new(2, 2)), skip_down: true, less_redundancy: true, dry_run: true }
}

pub fn layout_outcome() -> LayoutOutcome {
    LayoutOutcome {
        changed: true,
        added: 100,
        closed: 120,
        code: Code::new(2, 2),
        code_before: Code::new(3, 2),
        disks: vec!["s1/d0".into(), "s2/d0".into()],
        kept_down: vec!["s2/d0".into()],
        left_out: vec!["s3/d0".into()],
        dry_run: true,
    }
}

fn sight() -> VoterSight {
    VoterSight { node: NodeId(2), heard_ms: Some(250), lag_ms: None, refused: Some("its log was wiped".into()) }
}

fn reason() -> NodeReason {
    NodeReason { code: "S206".into(), text: "no disk".into(), next: "plinth disk add s1 /data/d0".into() }
}

fn report() -> NodeReport {
    NodeReport {
        node: NodeId(1),
        map: Some(map()),
        raft: Some(status()),
        voters: vec![sight()],
        refused_by: vec![(NodeId(3), "boot 2 is older than boot 3".into())],
        reasons: vec![reason()],
        repaired: Some(repaired()),
        pace: None,
        kms: None,
        stalled_disks: vec![],
    }
}

fn repaired() -> Repaired {
    Repaired { bytes: 5 << 30, busy_ms: 60_000 }
}

fn lone_report() -> NodeReport {
    let (voters, refused_by, reasons) = (vec![], vec![], vec![]);
    NodeReport { map: None, raft: None, voters, refused_by, reasons, repaired: None, ..report() }
}

fn bare_join_reply() -> JoinReply {
    JoinReply { wrapping_key: None, ca_private_key: None, certificate_lifetime_s: None, ..join_reply() }
}

fn certify_operator() -> CertifyOperator {
    CertifyOperator { name: "mai".into(), csr: "-----BEGIN CERTIFICATE REQUEST-----".into(), days: 365, role: None }
}

fn disk_details() -> DiskDetails {
    DiskDetails {
        path: "/disks/0".into(),
        stat: Some(stat()),
        obstacle: None,
        boot: 300,
        device_errors: 1,
        checksum_errors: 2,
        scrub_corruptions: 3,
        oldest_unverified_seconds: 86_400,
    }
}

fn sights() -> [VoterSight; 3] {
    [sight(), VoterSight { heard_ms: None, refused: None, ..sight() }, VoterSight { lag_ms: Some(2_500), ..sight() }]
}

pub fn samples(samples: &mut Samples) {
    samples.numbered(Role::ALL);
    samples.numbered(Method::ALL);
    samples.numbered(FailureKind::ALL);
    samples.record([failure(), Failure::new(FailureKind::Internal, "")]);
    samples.choice([
        AdminRequest::RaftStatus,
        AdminRequest::AddVoter(NodeId(4)),
        AdminRequest::RemoveVoter(NodeId(4)),
        AdminRequest::RebuildPlacement,
        AdminRequest::AddDisk("data/d1".into()),
        AdminRequest::StopNode("storage-1".into()),
        AdminRequest::StartNode("storage-1".into()),
        AdminRequest::ApplyLayout(layout_request()),
        AdminRequest::AddDiskFolder(disk_folder()),
        AdminRequest::ReplaceDisk("node-7/d0".into()),
        AdminRequest::Drain(drain_request()),
        AdminRequest::ReturnDisk("node-7/d0".into()),
        AdminRequest::RemoveNode("node-7".into()),
        AdminRequest::Rebalance(RebalanceRequest { dry_run: true }),
        AdminRequest::Report(Epoch(42)),
        AdminRequest::CertifyOperator(certify_operator()),
        AdminRequest::DescribeDisk(DISK),
        AdminRequest::WipeDisk(WipeRequest { disk: DISK, dry_run: true }),
        AdminRequest::Scrub,
        AdminRequest::ScrubOfDemo,
        AdminRequest::Corrupt(corrupt_request()),
    ]);
    let condition = Some("no room for growth".into());
    samples.record([group(), lone_group(), RaftGroupStatus { condition, ..group() }]);
    samples.record([status(), RaftStatus { groups: vec![], copies: Vec::new() }]);
    samples.choice([
        AdminReply::Done("epoch 42".into()),
        AdminReply::RaftStatus(status()),
        AdminReply::Layout(layout_outcome()),
        AdminReply::Report(Box::new(lone_report())),
        AdminReply::Certificate("-----BEGIN".into()),
        AdminReply::Disk(Box::new(disk_details())),
        AdminReply::Scrub(vec![scrub_report()]),
    ]);
    samples
        .record([disk_details(), DiskDetails { stat: None, obstacle: Some("an old image".into()), ..disk_details() }]);
    samples.record(sights());
    samples.numbered(ScrubPart::ALL);
    samples.record([scrub_report().damage.remove(0)]);
    samples.record([scrub_report(), ScrubReport { damage: vec![], ..scrub_report() }]);
    samples.record([corrupt_request()]);
    samples.record([reason()]);
    samples.record([repaired()]);
    samples
        .grown("with stalled drives", NodeReport { stalled_disks: vec![plinth_protocol::DiskId(7)], ..lone_report() });
    let with_kms = NodeReport { kms: Some("vault".into()), ..lone_report() };
    samples.record([
        report(),
        lone_report(),
        NodeReport { pace: Some(super::states::PACE), ..lone_report() },
        with_kms,
    ]);
    samples.record([layout_request(), LayoutRequest { code: None, ..layout_request() }]);
    samples.record([layout_outcome()]);
    samples.record([drain_request(), DrainRequest { names: vec![], dry_run: false }]);
    samples.record([RebalanceRequest { dry_run: true }, RebalanceRequest { dry_run: false }]);
    samples.record([WipeRequest { disk: DISK, dry_run: true }, WipeRequest { disk: DISK, dry_run: false }]);
    samples.record([disk_folder(), DiskFolder { create: false, ..disk_folder() }]);
    samples.record([certify_operator()]);
    let csr = Some("-----BEGIN CERTIFICATE REQUEST-----".to_string());
    samples.record([CertifyRequest { csr }, CertifyRequest { csr: None }]);
    let certificate = Some("-----BEGIN CERTIFICATE-----".to_string());
    samples.record([CertifyReply { certificate }, CertifyReply { certificate: None }]);
    let with_level = JoinRequest { level: Some(10), ..join_request() };
    samples.record([join_request(), JoinRequest { roles: vec![], domain: None, ..join_request() }, with_level]);
    let (settings, key) = (Some("profile = \"none\"".into()), Bytes::from_static(&[0xa5; 32]).into());
    let with_kms = JoinReply { settings, key_files: vec![("root".into(), key)], ..bare_join_reply() };
    samples.record([join_reply(), bare_join_reply(), with_kms]);
}
