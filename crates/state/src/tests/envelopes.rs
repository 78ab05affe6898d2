//! Tests of a shard's part in key rotations and shreds: the minimum KEK version, the scan and compare-and-set of
//! envelopes, frozen and shredded buckets, and the count of a bucket's contents for a shred.

use super::uploads::{UPLOAD, complete, create, listed, part};
use super::versions::{Shard, advance, delete_version, ruled_by, with_versioning};
use super::*;
use plinth_env::InjectedFault;
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::keys::destruction::{Gate, SetGate, Survey, SurveyQuery};
use plinth_protocol::keys::encryption::{Envelope, MinKekVersion};
use plinth_protocol::keys::rotation::{EnvelopesPage, EnvelopesQuery, Rewrap, Rewrapped, RowKind, RowPlace};
use plinth_protocol::object::lock::{LegalHold, LockRule, ObjectLock, Retention, RetentionMode};

fn envelope(kek: u32) -> Option<Box<Envelope>> {
    Some(Box::new(Envelope { kek, wrapped: [kek as u8; 40], key: 9, kms: None, customer: None, hides_digests: false }))
}

/// The bytes of an object or part of four bytes.
fn sealed() -> Body {
    Body::Sealed(SealedBytes { key: 9, block: vec![0; 4 + frame::SEAL_BYTES].into() })
}

fn put(key: &str, number: u128, kek: u32) -> PutObject {
    let plain = put_inline(key, b"four");
    let body = ObjectBody { body: sealed(), envelope: envelope(kek), ..plain.body.clone() };
    PutObject { body, version: Some(VersionId(number)), ..plain }
}

fn write(shard: &mut Shard, put: PutObject) -> Outcome {
    shard.run(ObjectCommand::PutObject(put).into())
}

fn raise(shard: &mut Shard, version: u32) {
    assert_eq!(
        shard.run(KeyCommand::RaiseMinKekVersion(MinKekVersion { bucket: BUCKET, version }).into()),
        Outcome::Done
    );
}

fn page(shard: &Shard, below: u32, after: Option<RowPlace>) -> EnvelopesPage {
    match shard.query(Query::Envelopes(EnvelopesQuery { bucket: BUCKET, below, after })) {
        Reply::Envelopes(page) => page,
        other => panic!("{other:?}"),
    }
}

fn below(shard: &Shard, version: u32) -> Vec<(RowPlace, Envelope)> {
    let next = |last: &EnvelopesPage| last.next.clone().map(|after| page(shard, version, Some(after)));
    std::iter::successors(Some(page(shard, version, None)), next).flat_map(|page| page.rows).collect()
}

fn rewrap(shard: &mut Shard, version: u32, found: Vec<(RowPlace, Envelope)>) -> Outcome {
    let rows = found.into_iter().map(|(place, old)| Rewrapped { place, old, wrapped: [version as u8; 40] }).collect();
    shard.run(KeyCommand::Rewrap(Rewrap { bucket: BUCKET, version, rows }).into())
}

fn locking() -> Shard {
    ruled_by(BucketRules { lock: Some(LockRule::default()), ..with_versioning(Versioning::Enabled) })
}

fn held() -> Option<Box<ObjectLock>> {
    Some(Box::new(ObjectLock { legal_hold: Some(LegalHold::On), ..ObjectLock::default() }))
}

/// Opens an upload under version 1 with one part, which has an envelope of its own.
fn open_upload(shard: &mut Shard) -> Command {
    shard.run(ObjectCommand::CreateUpload(CreateUpload { envelope: envelope(1), ..create("k", UPLOAD) }).into());
    let mut only = part(1, 4, 1);
    (only.part.body, only.part.envelope) = (sealed(), envelope(1));
    assert!(matches!(shard.run(ObjectCommand::PutPart(only.clone()).into()), Outcome::Part(_)));
    ObjectCommand::CompleteUpload(complete(listed(&[&only]))).into()
}

fn rotate_past_a_late_write() -> Result<(), String> {
    let mut shard = shard();
    object_row(write(&mut shard, put("early", 1, 1)));
    raise(&mut shard, 2);
    let found = below(&shard, 2);
    assert_eq!(rewrap(&mut shard, 2, found), Outcome::Changed(1));
    match (write(&mut shard, put("late", 2, 1)), &below(&shard, 2)[..]) {
        (Outcome::Refused(refusal), []) if refusal.kind == RefusalKind::KekTooOld => Ok(()),
        _ => Err("an acknowledged object is under a version that will be destroyed".into()),
    }
}

#[test]
fn no_write_under_an_old_version_commits_after_the_rotation_has_passed() {
    assert_eq!(rotate_past_a_late_write(), Ok(()));
    plinth_tests::catches(InjectedFault::IgnoreMinKekVersion, "late commit", rotate_past_a_late_write);
}

#[test]
fn the_minimum_version_holds_before_a_bucket_is_opened_and_after_it_is_opened_again_and_never_falls() {
    let mut shard = Replica::new(MemoryStore::new(), SHARD);
    raise(&mut shard, 3);
    for _ in 0..2 {
        assert_eq!(shard.run(BucketCommand::OpenBucket(BUCKET).into()), Outcome::Done);
        assert_refused(write(&mut shard, put("k", 1, 2)), RefusalKind::KekTooOld);
        raise(&mut shard, 2);
        assert_refused(write(&mut shard, put("k", 1, 2)), RefusalKind::KekTooOld);
        assert_eq!(shard.run(BucketCommand::CloseBucket(BUCKET).into()), Outcome::Done);
    }
    shard.assert_counters();
}

#[test]
fn one_pass_leaves_no_envelope_whenever_an_upload_is_completed() {
    for completed_at in 0..4 {
        let mut shard = locking();
        for (number, key) in [(1, "a"), (2, "a"), (3, "b"), (4, "z")] {
            object_row(write(&mut shard, PutObject { lock: held(), ..put(key, number, 1) }));
        }
        let mut complete = Some(open_upload(&mut shard));
        raise(&mut shard, 2);
        let mut after = None;
        for number in 0.. {
            let found = page(&shard, 2, after);
            if number == completed_at {
                object_row(shard.run(complete.take().unwrap()));
            }
            rewrap(&mut shard, 2, found.rows);
            after = found.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!((complete, below(&shard, 2), below(&shard, 3).len()), (None, vec![], 6), "{completed_at}");
        assert_eq!(shard.object("a").unwrap().body.unwrap().envelope, envelope(2));
    }
}

#[test]
fn an_envelope_is_replaced_only_if_the_row_still_has_it_and_only_in_its_bucket() {
    let mut shard = shard();
    object_row(write(&mut shard, put("k", 1, 1)));
    let found = below(&shard, 2);
    let mut other = put("k", 2, 1);
    other.body.envelope.as_mut().unwrap().wrapped = [7; 40];
    object_row(write(&mut shard, other.clone()));
    assert_eq!(rewrap(&mut shard, 2, found), Outcome::Changed(0));
    let (place, old) = below(&shard, 2).remove(0);
    assert_eq!(place.kind, RowKind::Body);
    let rows = vec![Rewrapped { place, old, wrapped: [2; 40] }];
    let foreign = Rewrap { bucket: BucketId(7), version: 2, rows };
    assert_eq!(shard.run(KeyCommand::Rewrap(foreign).into()), Outcome::Changed(0));
    raise(&mut shard, 3);
    let found = below(&shard, 2);
    assert_refused(rewrap(&mut shard, 2, found), RefusalKind::KekTooOld);
    assert_eq!(shard.object("k").unwrap().body.unwrap(), other.body);
}

fn set_gate(shard: &mut Shard, gate: Option<Gate>, step: u64) -> Outcome {
    shard.run(KeyCommand::SetGate(SetGate { bucket: BUCKET, gate, step }).into())
}

#[test]
fn frozen_bucket_changes_in_no_way_and_a_shredded_one_only_empties() {
    let mut shard = locking();
    object_row(write(&mut shard, put("a", 1, 1)));
    let complete = open_upload(&mut shard);
    let change = ObjectChange::LegalHold(LegalHold::On);
    let hold = ChangeObject { bucket: BUCKET, key: "a".into(), version: None, request: None, change };
    let adding = [complete, ObjectCommand::PutObject(put("b", 2, 1)).into(), ObjectCommand::ChangeObject(hold).into()];
    let delete: Command = ObjectCommand::DeleteObject(delete_version("a", VersionId(1))).into();
    set_gate(&mut shard, Some(Gate::Frozen), 5);
    assert_refused(set_gate(&mut shard, None, 4), RefusalKind::StaleAttempt);
    for command in adding.iter().chain([&delete]) {
        assert_refused(shard.run(command.clone()), RefusalKind::BucketFrozen);
    }
    set_gate(&mut shard, None, 6);
    assert_refused(set_gate(&mut shard, Some(Gate::Frozen), 5), RefusalKind::StaleAttempt);
    object_row(write(&mut shard, put("c", 3, 1)));
    set_gate(&mut shard, Some(Gate::Shredded), 7);
    assert_refused(set_gate(&mut shard, None, 8), RefusalKind::StaleAttempt);
    adding.into_iter().for_each(|command| assert_refused(shard.run(command), RefusalKind::NoSuchKek));
    assert!(matches!(shard.run(delete), Outcome::Removed(_)));
    shard.assert_counters();
}

fn survey(shard: &Shard) -> Survey {
    let (mut all, mut after) = (Survey::default(), None);
    loop {
        let Reply::Survey(page) = shard.query(Query::Survey(SurveyQuery { bucket: BUCKET, after })) else { panic!() };
        all.add(page.survey);
        after = page.next;
        if after.is_none() {
            return all;
        }
    }
}

#[test]
fn survey_finds_locks_of_older_versions_and_bytes_in_clear() {
    let mut shard = locking();
    let retention = Some(Retention { mode: RetentionMode::Governance, until_ms: shard.now_ms + 60_000 });
    let lock = Some(Box::new(ObjectLock { retention, ..ObjectLock::default() }));
    object_row(write(&mut shard, PutObject { lock, ..put("kept", 1, 1) }));
    object_row(write(&mut shard, put("kept", 2, 1)));
    shard.run(ObjectCommand::DeleteObject(delete("kept")).into());
    assert_eq!(
        survey(&shard),
        Survey { objects: 2, bytes: 8, locked: 1, in_clear: 0, example: Some("kept".into()), is_shared: false }
    );
    advance(&mut shard, 60_000);
    assert_eq!(survey(&shard).why_not_to_shred("b"), None);
    object_row(write(&mut shard, PutObject { lock: held(), ..put("held", 3, 1) }));
    object_row(write(&mut shard, PutObject { version: Some(VersionId(4)), ..put_inline("clear", b"four") }));
    shard.run(ObjectCommand::CreateUpload(create("k", UPLOAD)).into());
    shard.run(ObjectCommand::PutPart(part(1, 5, 1)).into());
    assert_eq!(
        survey(&shard),
        Survey { objects: 4, bytes: 16, locked: 1, in_clear: 2, example: Some("k".into()), is_shared: false }
    );
}
