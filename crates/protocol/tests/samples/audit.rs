//! Samples for the golden files: the audit trail, operators and proposals.

use super::Samples;
use bytes::Bytes;
use plinth_protocol::access::*;
use plinth_protocol::audit::*;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::iam::Actor;
use plinth_protocol::meta::*;
use plinth_protocol::{BucketId, HybridTime, NodeId};

pub fn samples(samples: &mut Samples) {
    trail(samples);
    access(samples);
}

fn trail(samples: &mut Samples) {
    let (stream, head) = (|| node_stream(NodeId(7), 0xab), Head { number: 9, hash: [3; 32] });
    let place = StreamPlace { stream: stream(), number: 8 };
    let checkpoint = Checkpoint { stream: stream(), head, line: "{}".into(), closes: true, is_open: false };
    let signed_at = Some(HybridTime(5));
    let row = StreamRow {
        archived_hash: None,
        is_open: false,
        stream: stream(),
        signed: head,
        signed_at,
        closed: 8,
        archived: 7,
        expired: 6,
        checkpoints: 2,
    };
    let page = RecordsPage { stream: stream(), head, trimmed: 4, held_bytes: 900, lines: Bytes::from_static(b"{}\n") };
    let segment = Segment { stream: stream(), first: 1, last: 7, bytes: 300, stored: HybridTime(6) };
    let [person, address, action, detail, refusal] = ["mai", "192.0.2.7", "SignIn", "x", "no"].map(String::from);
    let event = ConsoleEvent { at_ms: 11, person, address, action, detail, refusal };
    samples.record([head]);
    samples.record([place.clone()]);
    samples.record([checkpoint.clone()]);
    samples.record([row.clone()]);
    samples.record([GroupTrail { head, trimmed: 4, bytes: 900 }]);
    samples.record([page.clone()]);
    samples.record([segment.clone()]);
    samples.record([event.clone()]);
    samples.record([AuditCall { node: NodeId(7), request: AuditRequest::Sign(true) }]);
    samples.choice([
        AuditRequest::Records(8),
        AuditRequest::Segments(place.clone()),
        AuditRequest::Read((segment.clone(), 100)),
        AuditRequest::Sign(false),
        AuditRequest::Report(vec![event]),
    ]);
    samples.choice([AuditReply::Done, AuditReply::Records(page.clone()), AuditReply::Segments(vec![segment])]);
    samples.choice([Query::AuditRecords(8), Query::AuditStreams, Query::Checkpoints(place.clone())]);
    samples.choice([
        Reply::AuditRecords(page),
        Reply::AuditStreams(vec![row]),
        Reply::Checkpoints(vec![checkpoint.clone()]),
    ]);
    let commands = [
        AuditCommand::AddCheckpoint(checkpoint),
        AuditCommand::NoteArchived(place.clone()),
        AuditCommand::NoteExpired(place),
        AuditCommand::TrimRecords(8),
    ];
    samples.family::<AuditCommand>();
    samples.families(commands.map(Command::Audit));
}

fn access(samples: &mut Samples) {
    let (name, role) = ("mai".to_owned(), OperatorRole::SecurityOfficer);
    let row = OperatorRow { name: name.clone(), role, key: [1; 32], ends_ms: 99, needs_login: true, is_revoked: true };
    let review = Review { by: name.clone(), at: HybridTime(5), digest: [2; 32] };
    let (operators, exempt_buckets) = (vec![row.clone()], vec![("lake".into(), BucketId(4))]);
    let security = Security {
        wipes: Vec::new(),
        operators,
        has_roles: true,
        profile: Some(3),
        exempt_buckets,
        review: Some(review.clone()),
        authorities: None,
        is_strict: false,
        unapproved: Vec::new(),
        flaws: Vec::new(),
        ended_links: Vec::new(),
        edition: None,
    };
    let [statement, by, reason] = ["make a token", "nam", "a new rack"].map(String::from);
    let (ends, state) = (HybridTime(8), ProposalState::Approved);
    let proposal =
        Proposal { id: 3, statement, by, reason, ends, state, decided_by: Some(name.clone()), findings: None };
    let last_acts = [(name.clone(), HybridTime(7))].into();
    let state = AccessState { consoles: Vec::new(), proposals: vec![proposal.clone()], last_proposal: 3, last_acts };
    let behalf = Behalf { person: Some(name.clone()), reason: Some("why".into()) };
    let [action, resource, version, owner, detail, reason] = ["a", "r", "v", "o", "d", "w"].map(String::from);
    let act = Act { action, resource, version, owner, detail, reason };
    let (request, certified) = (Some((6, "PutBucketPolicy".into())), Some("console".into()));
    let details = ActorDetails { request, certified, behalf: behalf.clone(), is_operator: true, act: act.clone() };
    samples.numbered(OperatorRole::ALL);
    samples.numbered(ProposalState::ALL);
    samples.record([row.clone()]);
    samples.record([review]);
    samples.record([security.clone()]);
    samples.record([proposal]);
    samples.record([state.clone()]);
    samples.record([behalf]);
    samples.record([act]);
    samples.record([details.clone()]);
    samples.grown("with details", Actor { details: Some(Box::new(details)), ..Actor::default() });
    samples.grown("with security", ClusterMap { security: Some(Box::new(security)), ..super::registry::map() });
    samples.choice([Query::Access]);
    samples.choice([Reply::Access(state)]);
    let commands = [
        AccessCommand::PutOperator(row),
        AccessCommand::RevokeOperator(name),
        AccessCommand::EnforceRoles,
        AccessCommand::SetProfile(Some(3)),
        AccessCommand::ExemptReads(("lake".into(), true)),
        AccessCommand::Approve(3),
        AccessCommand::Reject(3),
        AccessCommand::ConfirmReview([2; 32]),
    ];
    samples.family::<AccessCommand>();
    samples.families(commands.map(Command::Access));
    authorities(samples);
}

fn authorities(samples: &mut Samples) {
    use plinth_protocol::cluster::authorities::*;
    let (node, certificate) = (plinth_protocol::NodeId(2), bytes::Bytes::from_static(b"der"));
    let root = RootRow { certificate: certificate.clone(), fingerprint: [3; 32] };
    let signer = SignerRow { node, certificate, serial: 7, ends_s: 99 };
    let current = Generation { root: root.clone(), signers: vec![signer.clone()] };
    let begin = BeginRotation { next: current.clone(), founding: Some(root.clone()) };
    let (step, outgoing, former) = (RotationStep::Nodes, vec![current.clone()], vec![root.clone()]);
    let all = Authorities { number: 3, step, current: current.clone(), outgoing, former, denied: vec![(6, 98)] };
    let trust = NodeTrust { number: 2, obstacle: Some("why".into()) };
    samples.numbered(RotationStep::ALL);
    samples.record([root]);
    samples.record([signer]);
    samples.record([current]);
    samples.record([begin.clone()]);
    samples.record([all.clone()]);
    samples.record([trust.clone()]);
    samples.grown("with authorities", Security { authorities: Some(all), ..Security::NONE });
    let certificate = super::registry::certificate();
    samples.grown("with a signer", plinth_protocol::meta::CertificateRow { signer: Some(7), ..certificate });
    samples
        .choice([plinth_protocol::meta::AdminRequest::RequestSigner, plinth_protocol::meta::AdminRequest::ShowTrust]);
    samples.choice([plinth_protocol::meta::AdminReply::Trust(trust)]);
    let commands =
        [AccessCommand::BeginRotation(begin), AccessCommand::AdvanceRotation(3), AccessCommand::DenySigner(node)];
    samples.families(commands.map(Command::Access));
}
