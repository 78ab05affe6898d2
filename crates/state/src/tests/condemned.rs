//! Tests of orphan stripes: which are condemned, for how long, how they are restored, and the writer fence that comes
//! first.

use super::moves::{learn, learn_from, search};
use super::system::system;
use super::*;
use crate::store::rows;
use crate::{Batch, CONDEMNED_MS};
use plinth_protocol::cluster::map::MovedSlot;
use plinth_protocol::stripe::Owner;

/// Large enough to stand in stripes.
const BYTES: u64 = 60_000;
const UPLOAD: UploadId = UploadId(9);

fn orphan(key: &str, part: Option<u16>, sequence: u64) -> Orphan {
    let upload = part.map(|_| UPLOAD);
    let owner = Owner { bucket: BUCKET, key: key.into(), upload, part, ordinal: 0, offset: 0, version: None };
    Orphan { owner, stripe: stripe(sequence, BYTES) }
}

fn changed(outcome: Outcome) -> u64 {
    match outcome {
        Outcome::Changed(count) => count,
        other => panic!("{other:?}"),
    }
}

fn condemn(shard: &mut Replica<MemoryStore>, orphans: Vec<Orphan>) -> u64 {
    changed(shard.run(Command::Job(JobCommand::Condemn(Condemn { orphans }))))
}

fn restore(shard: &mut Replica<MemoryStore>, sequence: u64) -> u64 {
    let stripes = vec![stripe(sequence, BYTES).stripe];
    changed(shard.run(Command::Job(JobCommand::Restore(Restore { stripes }))))
}

/// Fences the writer of all stripes here.
fn fence(shard: &mut Replica<MemoryStore>) {
    assert_eq!(shard.run(Command::Cluster(ClusterCommand::RaiseFence(WriterId(6)))), Outcome::Done);
}

fn put(shard: &mut Replica<MemoryStore>, key: &str, sequence: u64) -> Outcome {
    shard.run(Command::Object(ObjectCommand::PutObject(put_stripes(key, vec![stripe(sequence, BYTES)]))))
}

fn put_part(shard: &mut Replica<MemoryStore>, number: u16, sequence: u64) -> Outcome {
    let part = PartRow {
        size_bytes: BYTES,
        md5: [0; 16],
        modified: HybridTime(0),
        checksum: None,
        body: Body::Stripes(vec![stripe(sequence, BYTES)]),
        request: RequestId(0),
        compression: None,
        envelope: None,
    };
    let put = PutPart { bucket: BUCKET, key: "u".into(), upload: UPLOAD, number, part };
    shard.run(Command::Object(ObjectCommand::PutPart(put)))
}

/// A shard with the object `k` of stripe 1, and an upload for `u` whose part 1 has stripe 2.
fn with_rows() -> Replica<MemoryStore> {
    let mut shard = shard();
    object_row(put(&mut shard, "k", 1));
    let create = CreateUpload {
        bucket: BUCKET,
        key: "u".into(),
        upload: UPLOAD,
        headers: headers(),
        algorithm: None,
        kind: None,
        acl: None,
        initiator: None,
        lock: None,
        tags: Vec::new(),
        envelope: None,
        replica: None,
        class: Default::default(),
    };
    assert_eq!(shard.run(Command::Object(ObjectCommand::CreateUpload(create))), Outcome::Done);
    assert!(matches!(put_part(&mut shard, 1, 2), Outcome::Part(_)));
    shard
}

/// Deferred deletes that are due at this time of the shard.
fn due(shard: &Replica<MemoryStore>, at_ms: u64) -> usize {
    let query = DueQuery { before: HybridTime::from_millis(at_ms), after: None, limit: 1000, age_ms: None, lane: None };
    match shard.query(Query::DueDeletes(query)) {
        Reply::DueDeletes(page) => page.rows.len(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_stripes_of_fenced_writers_that_nothing_refers_to_are_condemned() {
    let mut shard = with_rows();
    let all = || vec![orphan("k", None, 1), orphan("u", Some(1), 2), orphan("k", None, 3), orphan("u", Some(2), 4)];
    assert_eq!(condemn(&mut shard, all()), 0, "their writer may still publish them");
    fence(&mut shard);
    assert_eq!(condemn(&mut shard, all()), 2);
    assert_eq!(shard.doomed(), [stripe(3, BYTES).stripe, stripe(4, BYTES).stripe]);
    assert_eq!(condemn(&mut shard, all()), 0, "none twice");
    assert_eq!((shard.stat().condemned, shard.stat().deferred_deletes), (Some(2), 2));
    let mut packed = orphan("k", None, 5);
    packed.stripe.pack_offset = Some(0);
    let mut impossible = orphan("k", None, 6);
    impossible.stripe.payload_bytes = 0;
    let mut newer = orphan("k", None, 7);
    newer.stripe.stripe = StripeId::new(WriterId(6), 7, 0);
    assert_eq!(condemn(&mut shard, vec![packed, impossible, newer]), 0);
    shard.assert_counters();
}

#[test]
fn a_part_that_has_become_an_object_keeps_its_stripes() {
    let mut shard = with_rows();
    fence(&mut shard);
    let parts = vec![CompletePart { number: 1, etag: "0".repeat(32), checksum: None }];
    let complete = CompleteUpload {
        bucket: BUCKET,
        key: "u".into(),
        upload: UPLOAD,
        parts,
        expectation: None,
        size_bytes: None,
        checksum: None,
    };
    // The fence is no obstacle: the part had its row before.
    object_row(shard.run(Command::Object(ObjectCommand::CompleteUpload(complete))));
    assert_eq!(condemn(&mut shard, vec![orphan("u", Some(1), 2)]), 0);
}

#[test]
fn stripes_whose_slots_have_moved_keep_their_rows() {
    let mut shard = with_rows();
    fence(&mut shard);
    // The fragments still say how it was before the moves.
    let all = || vec![orphan("k", None, 1), orphan("u", Some(1), 2)];
    let away = MovedSlot { slot: 1, since: 2, from: Some(DiskId(7)), settled: false };
    learn_from(&mut shard, 1, vec![away]);
    assert_eq!(condemn(&mut shard, all()), 0, "while the rows are looked through");
    search(&mut shard);
    assert_eq!((shard.stat().away, condemn(&mut shard, all())), (Some(2), 0), "while they are copied");
    learn(&mut shard, 2, &[(1, 2), (2, 3)]);
    search(&mut shard);
    assert_eq!((shard.stat().fill_ins, condemn(&mut shard, all())), (2, 0), "while they are rebuilt");
    for row in shard.lacking() {
        let (owner, stripe, fragments) = (row.owner, row.stripe.stripe, u32::MAX);
        let filled = FilledIn { owner, stripe, fragments, generation: Some(3) };
        shard.run(Command::Job(JobCommand::FillIn(filled)));
    }
    assert_eq!(shard.run(Command::Job(JobCommand::SettleMoves(2))), Outcome::Done);
    assert_eq!(condemn(&mut shard, all()), 0, "after the moves have ended");
    shard.assert_counters();
}

#[test]
fn one_command_reads_a_bounded_number_of_bytes() {
    let mut shard = with_rows();
    let stripes = (100..140).map(|sequence| stripe(sequence, BYTES)).collect();
    object_row(shard.run(Command::Object(ObjectCommand::PutObject(put_stripes("large", stripes)))));
    fence(&mut shard);
    let all = || vec![orphan("large", None, 3), orphan("large", None, 4), orphan("k", None, 5)];
    assert_eq!(condemn(&mut shard, all()), 1);
    assert_eq!(condemn(&mut shard, all()), 1, "each command gets further");
    assert_eq!(condemn(&mut shard, all()), 1);
    assert_eq!(condemn(&mut shard, all()), 0);
}

#[test]
fn what_a_fenced_writer_commits_late_is_refused() {
    let mut shard = with_rows();
    fence(&mut shard);
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 3), orphan("u", Some(2), 4)]), 2);
    assert_refused(put(&mut shard, "k", 3), RefusalKind::WriterFenced);
    assert_refused(put_part(&mut shard, 2, 4), RefusalKind::WriterFenced);
    assert_eq!(shard.due_rows().len(), 2, "nothing refers to them");
}

#[test]
fn condemned_stripes_are_due_after_two_weeks() {
    let mut shard = with_rows();
    fence(&mut shard);
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 3)]), 1);
    shard.run(Command::Object(ObjectCommand::DeleteObject(delete("k"))));
    let now = shard.now_ms;
    assert_eq!(due(&shard, now + 1), 1, "the deleted object is not held up");
    assert_eq!(due(&shard, now - 1 + CONDEMNED_MS), 1);
    assert_eq!(due(&shard, now + CONDEMNED_MS), 2);
    let rows: Vec<Bytes> = shard.due_rows().into_iter().map(|row| row.row).collect();
    assert_eq!(shard.run(Command::Job(JobCommand::FinishDeletes(FinishDeletes { rows }))), Outcome::Done);
    assert_eq!((shard.stat().condemned, shard.stat().deferred_deletes), (None, 0));
    shard.assert_counters();
}

#[test]
fn condemned_stripes_can_be_taken_back() {
    let mut shard = with_rows();
    fence(&mut shard);
    assert_eq!(restore(&mut shard, 3), 0);
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 3), orphan("k", None, 4)]), 2);
    assert_eq!(restore(&mut shard, 3), 1);
    assert_eq!(shard.doomed(), [stripe(4, BYTES).stripe]);
    assert_eq!(restore(&mut shard, 3), 0);
    shard.assert_counters();
    shard.run(Command::Object(ObjectCommand::DeleteObject(delete("k"))));
    assert_eq!(restore(&mut shard, 1), 0, "what was deleted by order stays deleted");
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 3)]), 1, "by a later census");
}

#[test]
fn a_condemned_stripe_with_a_row_is_never_handed_out() {
    let mut shard = with_rows();
    fence(&mut shard);
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 3), orphan("k", None, 4)]), 2);
    // No command does this: it stands for a bug.
    let mut batch = Batch::new();
    let body = ObjectBody {
        headers: headers(),
        body: Body::Stripes(vec![stripe(3, BYTES)]),
        compression: None,
        envelope: None,
    };
    batch.put(Family::Bodies, row_keys::object(BUCKET, "k"), rows::encode(&body));
    shard.machine.store().write(&batch).unwrap();
    assert_eq!(shard.doomed(), [stripe(4, BYTES).stripe]);
}

#[test]
fn a_census_is_told_which_stripes_are_condemned() {
    let mut shard = with_rows();
    fence(&mut shard);
    shard.run(Command::Object(ObjectCommand::DeleteObject(delete("k"))));
    assert_eq!(condemn(&mut shard, vec![orphan("u", Some(2), 4)]), 1);
    let after = Some(StripesPlace { holder: StripeHolder::Deleted, row: Bytes::new(), is_in_index: false });
    let Reply::Stripes(page) =
        shard.query(Query::Stripes(StripesQuery { after, from: StripeId(0), to: None, groups: Vec::new() }))
    else {
        panic!("a page of stripes")
    };
    let told: Vec<_> = page.rows.iter().map(|row| (row.key.as_str(), row.part, row.condemned)).collect();
    let at = HybridTime::from_millis(shard.now_ms + CONDEMNED_MS);
    assert_eq!(told, [("k", None, None), ("u", Some(2), Some(at))]);
}

#[test]
fn after_a_recovery_nothing_is_condemned_until_it_is_confirmed() {
    let mut shard = with_rows();
    fence(&mut shard);
    let recovery = Recovery { node: NodeId(1), lost: vec![NodeId(2)], at_ms: START_MS, groups: Vec::new() };
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 4), orphan("k", None, 5)]), 2);
    assert_eq!(shard.run(Command::Cluster(ClusterCommand::Recover(recovery))), Outcome::Done);
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 3)]), 0);
    assert_eq!(shard.doomed(), [], "what was condemned before is not destroyed");
    assert_eq!(restore(&mut shard, 4), 1, "but can be taken back");
    assert_eq!(shard.run(Command::Cluster(ClusterCommand::ConfirmTime)), Outcome::Done);
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 3)]), 1);
    assert_eq!(shard.doomed(), [stripe(5, BYTES).stripe, stripe(3, BYTES).stripe]);
}

#[test]
fn after_a_jump_of_time_nothing_is_condemned_until_it_is_confirmed() {
    let mut shard = with_rows();
    fence(&mut shard);
    shard.run(Command::Cluster(ClusterCommand::RaiseRules(RULES_STRICT)));
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 4)]), 1);
    shard.now_ms += 2 * CONDEMNED_MS;
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 3)]), 0);
    assert_eq!(due(&shard, shard.now_ms), 0, "14 days have not gone by");
    assert_eq!(shard.run(Command::Cluster(ClusterCommand::ConfirmTime)), Outcome::Done);
    assert_eq!(due(&shard, shard.now_ms), 1);
    assert_eq!(condemn(&mut shard, vec![orphan("k", None, 3)]), 1);
}

/// Hands out a writer, and lets a second go by.
fn register(system: &mut Replica<MemoryStore>) -> WriterId {
    match system.run(Command::Cluster(ClusterCommand::RegisterWriter(NodeId(1)))) {
        Outcome::Writer(writer) => {
            system.now_ms += 1_000;
            writer
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_jump_of_time_makes_no_writer_old_until_it_is_confirmed() {
    let mut system = system();
    let first = register(&mut system);
    system.now_ms += CONDEMNED_MS;
    let second = register(&mut system);
    let old = |system: &Replica<MemoryStore>| system.machine.reader().writers_older_than(5_000, WriterId(0)).unwrap();
    assert_eq!(old(&system), first, "it may be in use");
    assert_eq!(system.run(Command::Cluster(ClusterCommand::ConfirmTime)), Outcome::Done);
    assert_eq!(old(&system), second);
}

#[test]
fn writers_grow_old_by_the_time_of_the_log() {
    let mut system = system();
    let (first, second) = (register(&mut system), register(&mut system));
    let next = WriterId(second.0 + 1);
    let old = |age_ms, known| system.machine.reader().writers_older_than(age_ms, known).unwrap();
    // The clock has gone on since, but nothing here tells so.
    assert_eq!(old(0, WriterId(0)), next);
    assert_eq!(old(500, WriterId(0)), second);
    assert_eq!(old(5_000, WriterId(0)), first);
    assert_eq!(old(5_000, second), second, "known to be old");
    assert_eq!(old(0, WriterId(next.0 + 5)), WriterId(next.0 + 5), "this replica is behind");
}
