//! Samples for the golden files: the rotation and the destruction of KEKs.

use super::Samples;
use super::object::TIME;
use bytes::Bytes;
use plinth_protocol::keys::destruction::*;
use plinth_protocol::keys::encryption::{Envelope, KekRing, KekScope, KekVersion, KmsKey, Retirement};
use plinth_protocol::keys::rotation::*;
use plinth_protocol::meta::*;
use plinth_protocol::{BucketId, GroupId, JobId, NodeId};

const BUCKET: BucketId = BucketId(0xb0);
const SCOPE: KekScope = KekScope::Bucket(BUCKET);
const JOB: JobId = JobId(104);

fn place() -> RowPlace {
    RowPlace { kind: RowKind::Body, row: Bytes::from_static(b"row") }
}

fn change() -> JobChange {
    JobChange { by: "mai".into(), at: TIME, reason: "ticket 7".into() }
}

fn kms_key() -> KmsKey {
    KmsKey { provider: "file".into(), name: "plinth-1".into(), is_own: true }
}

pub fn samples(samples: &mut Samples) {
    rotation(samples);
    rekey(samples);
    retirement(samples);
    shreds(samples);
}

fn rotation(samples: &mut Samples) {
    let old = Envelope { kek: 1, wrapped: [1; 40], key: 9, kms: None, customer: None, hides_digests: false };
    let query = EnvelopesQuery { bucket: BUCKET, below: 2, after: Some(place()) };
    let page = EnvelopesPage { rows: vec![(place(), old.clone())], bodies: 3, next: Some(place()) };
    let rewrapped = Rewrapped { place: place(), old, wrapped: [2; 40] };
    let rewrap = Rewrap { bucket: BUCKET, version: 2, rows: vec![rewrapped.clone()] };
    let provider = ProviderState { name: "file".into(), has_own_keys: true, error: Some("down".into()) };
    samples.numbered(RowKind::ALL);
    samples.choice([KeyTarget::All, KeyTarget::Account("sales".into()), KeyTarget::Bucket(BUCKET)]);
    samples.record([place()]);
    samples.record([query.clone()]);
    samples.record([page.clone()]);
    samples.record([rewrapped]);
    samples.record([rewrap.clone()]);
    samples.record([provider.clone()]);
    samples.families([Command::Key(KeyCommand::Rewrap(rewrap))]);
    samples.choice([Query::Envelopes(query)]);
    samples.choice([Reply::Envelopes(page)]);
    samples.choice([AdminRequest::ProbeKms, AdminRequest::AddKekVersion(SCOPE)]);
    samples.choice([AdminReply::Kms(provider), AdminReply::KekVersion(2)]);
}

fn rekey(samples: &mut Samples) {
    let turn = RekeyTurn { bucket: BUCKET, version: 2, shard: Some(GroupId(1)), after: Some(place()), verifies: true };
    let cursor = RekeyCursor {
        after: Some(SCOPE),
        turn: Some(turn.clone()),
        total: Some(9),
        failure: Some("why".into()),
        ..RekeyCursor::new(KeyTarget::All, 5)
    };
    let progress = JobProgress { done: 1, total: Some(9), unit: "objects".into() };
    let end = Some(JobEnd::Done("done".into()));
    let report = ReportRekey { job: JOB, node: NodeId(1), progress, cursor: Bytes::from_static(b"at"), end };
    samples.record([turn]);
    samples.record([cursor]);
    samples.record([report.clone()]);
    samples.families([Command::Key(KeyCommand::ReportRekey(report))]);
}

fn retirement(samples: &mut Samples) {
    let (retired, old) = (Retirement { below: 2, due_ms: 7 }, OldKeks { scope: SCOPE, below: 2 });
    let ring = KekRing {
        versions: vec![KekVersion { number: 2, kms_key: kms_key(), wrapped: Bytes::from_static(b"w"), created: TIME }],
        retired: vec![retired],
        condemned: Some(2),
        shred: Some(JOB),
        was_shared: true,
        is_deleted: true,
        ..KekRing::new(SCOPE, "sales".into(), "logs".into())
    };
    let query = RingsQuery { target: KeyTarget::All, after: Some(SCOPE), limit: 16 };
    let page = RingsPage { rings: vec![ring.clone()], next: Some(SCOPE) };
    let (clock, tick) = (KeyClock { run_ms: 5, at: Some(TIME), speed: 1 }, KeyTick { elapsed_ms: 60, speed: 1 });
    let veto = Veto { name: "v".into(), target: KeyTarget::All, digest: [3; 32], placed: change(), until_ms: Some(9) };
    let lift = LiftVeto { name: "v".into(), secret: [4; 32].into() };
    let state = Destructions { clock, vetoes: vec![veto.clone()], is_recovered: true, copied: None };
    samples.record([retired]);
    samples.record([old]);
    samples.grown("retired", ring);
    samples.record([query.clone()]);
    samples.record([page.clone()]);
    samples.record([clock]);
    samples.record([tick.clone()]);
    samples.record([veto.clone()]);
    samples.record([lift.clone()]);
    samples.record([state.clone()]);
    samples.families(
        [KeyCommand::RetireKeks, KeyCommand::CondemnKeks, KeyCommand::ForgetKeks].map(|of| Command::Key(of(old))),
    );
    samples.families(
        [KeyCommand::TickKeys(tick), KeyCommand::PlaceVeto(veto), KeyCommand::LiftVeto(lift)].map(Command::Key),
    );
    samples.choice([Query::KekRings(query), Query::Destructions]);
    samples.choice([Reply::KekRings(page), Reply::Destructions(state)]);
}

fn shreds(samples: &mut Samples) {
    let JobChange { by, reason, .. } = change();
    let cancel = CancelShred { job: JOB, by: by.clone(), reason: reason.clone() };
    let (account, bucket) = (String::from("sales"), Some("logs".into()));
    let request = StartShred { account: account.clone(), bucket, buckets: vec![BUCKET], is_erasure: true, by, reason };
    let of = ShredBucket { bucket: BUCKET, name: "logs".into(), objects: 1, bytes: 2, keys: vec![kms_key()] };
    let row = ShredRow {
        job: JOB,
        account,
        is_account: true,
        buckets: vec![of.clone()],
        is_erasure: true,
        ordered: change(),
        state: ShredState::Done,
        step: 8,
        due_ms: 7,
        is_frozen: true,
        destroyed: Some(TIME),
        ended: Some(change()),
        backups: Vec::new(),
    };
    let (shreds, step) = (
        ShredsPage { shreds: vec![row.clone()], more: true },
        StepShred { job: JOB, seen: 8, step: ShredStep::Freeze },
    );
    let gate = SetGate { bucket: BUCKET, gate: Some(Gate::Frozen), step: 8 };
    let survey = Survey { objects: 4, bytes: 3, locked: 2, in_clear: 1, example: Some("k".into()), is_shared: false };
    let query = SurveyQuery { bucket: BUCKET, after: Some(place()) };
    let page = SurveyPage { survey: survey.clone(), next: Some(place()) };
    let signed = SignedDocument { text: "{}".into(), signature: Bytes::from_static(b"sig"), signer: None };
    samples.numbered(Gate::ALL);
    samples.numbered(ShredState::ALL);
    samples.record([request.clone()]);
    samples.record([cancel.clone()]);
    samples.record([of]);
    samples.record([row.clone()]);
    samples.grown("backed up", ShredRow { backups: vec!["vault".into()], ..row });
    samples.record([shreds.clone()]);
    samples.record([step.clone()]);
    samples.record([gate.clone()]);
    samples.record([survey]);
    samples.record([query.clone()]);
    samples.record([page.clone()]);
    samples.record([signed.clone()]);
    samples.choice([ShredStep::Freeze, ShredStep::Refuse("locked".into()), ShredStep::Destroy(vec![(1, 2)])]);
    samples.choice([ShredStep::Destroyed(300), ShredStep::Finish, ShredStep::Thawed]);
    samples.families([KeyCommand::StartShred(request), KeyCommand::CancelShred(cancel)].map(Command::Key));
    samples.families([KeyCommand::StepShred(step), KeyCommand::SetGate(gate)].map(Command::Key));
    samples.choice([Query::Shreds(JOB), Query::Survey(query)]);
    samples.choice([Reply::Shreds(shreds), Reply::Survey(page)]);
    samples.choice([AdminRequest::CertifyShred(JOB)]);
    samples.grown("with a signer", SignedDocument { signer: Some("chain".into()), ..signed.clone() });
    samples.choice([AdminReply::Signed(signed)]);
}
