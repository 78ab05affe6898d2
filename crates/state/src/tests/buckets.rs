//! Tests of the opening and closing of buckets in an object shard, which closes only a bucket that has no objects.

use super::*;

#[test]
fn unopened_bucket_is_refused_for_reads_and_writes() {
    let mut shard = shard();
    let other = BucketId(9);
    let put = PutObject { bucket: other, ..put_inline("k", b"x") };
    assert_refused(shard.run(Command::Object(ObjectCommand::PutObject(put))), RefusalKind::NoSuchBucket);
    let absent = Reply::Absent(RefusalKind::NoSuchBucket);
    assert_eq!(
        shard.query(Query::Object(ObjectQuery { bucket: other, key: "k".into(), body: true, version: None })),
        absent
    );
    let list =
        ListQuery { bucket: other, prefix: "".into(), delimiter: None, after: None, after_prefix: false, limit: 9 };
    assert_eq!(shard.query(Query::List(list)), absent, "L6");
}

#[test]
fn b3_close_wants_no_objects_and_aborts_uploads() {
    let mut shard = shard();
    shard.run(Command::Object(ObjectCommand::PutObject(put_inline("k", b"x"))));
    assert_refused(shard.run(Command::Bucket(BucketCommand::CloseBucket(BUCKET))), RefusalKind::BucketNotEmpty);
    shard.run(Command::Object(ObjectCommand::DeleteObject(delete("k"))));
    for id in [1, 2] {
        let create = CreateUpload {
            bucket: BUCKET,
            key: "u".into(),
            upload: UploadId(id),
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
        shard.run(Command::Object(ObjectCommand::CreateUpload(create)));
        let part = PartRow {
            size_bytes: 8,
            md5: md5_of(b"p"),
            modified: HybridTime(0),
            checksum: None,
            body: Body::Stripes(vec![stripe(id as u64, 8)]),
            request: RequestId(0),
            compression: None,
            envelope: None,
        };
        shard.run(Command::Object(ObjectCommand::PutPart(PutPart {
            bucket: BUCKET,
            key: "u".into(),
            upload: UploadId(id),
            number: 1,
            part,
        })));
    }
    assert_eq!(shard.run(Command::Bucket(BucketCommand::CloseBucket(BUCKET))), Outcome::Done);
    assert_eq!(shard.run(Command::Bucket(BucketCommand::CloseBucket(BUCKET))), Outcome::Done, "closing is repeatable");
    assert_eq!((shard.rows(Family::Uploads), shard.rows(Family::Parts), shard.doomed().len()), (0, 0, 2));
    assert_refused(
        shard.run(Command::Object(ObjectCommand::PutObject(put_inline("k", b"x")))),
        RefusalKind::NoSuchBucket,
    );
    shard.assert_counters();
}

#[test]
fn b3_racing_put_and_close_in_one_entry_one_fails() {
    for put_first in [true, false] {
        let mut shard = shard();
        let put = shard.mutation(Command::Object(ObjectCommand::PutObject(put_inline("k", b"x"))));
        let close = shard.mutation(Command::Bucket(BucketCommand::CloseBucket(BUCKET)));
        let outcomes = shard.apply(if put_first { vec![put, close] } else { vec![close, put] });
        assert!(!matches!(outcomes[0], Outcome::Refused(_)));
        let kind = if put_first { RefusalKind::BucketNotEmpty } else { RefusalKind::NoSuchBucket };
        assert_refused(outcomes[1].clone(), kind);
    }
}

fn open(attempt: u64) -> Command {
    Command::Bucket(BucketCommand::OpenAttempt(BucketAttempt { bucket: BUCKET, attempt }))
}

fn close(attempt: u64) -> Command {
    Command::Bucket(BucketCommand::CloseAttempt(BucketAttempt { bucket: BUCKET, attempt }))
}

#[test]
fn open_that_is_older_than_the_last_close_is_refused() {
    let mut shard = shard();
    assert_eq!(shard.run(open(5)), Outcome::Done);
    assert_eq!(shard.run(close(6)), Outcome::Done);
    for late in [open(5), open(1), Command::Bucket(BucketCommand::OpenBucket(BUCKET))] {
        assert_refused(shard.run(late), RefusalKind::StaleAttempt);
    }
    assert_refused(
        shard.run(Command::Object(ObjectCommand::PutObject(put_inline("k", b"x")))),
        RefusalKind::NoSuchBucket,
    );
    assert_eq!(shard.run(close(6)), Outcome::Done, "a step may be repeated");
    assert_eq!(shard.run(open(7)), Outcome::Done, "a later change opens it");
    object_row(shard.run(Command::Object(ObjectCommand::PutObject(put_inline("k", b"x")))));
}

#[test]
fn close_that_is_older_than_the_last_open_is_refused() {
    let mut shard = shard();
    assert_eq!(shard.run(open(7)), Outcome::Done);
    for late in [close(6), Command::Bucket(BucketCommand::CloseBucket(BUCKET))] {
        assert_refused(shard.run(late), RefusalKind::StaleAttempt);
    }
    object_row(shard.run(Command::Object(ObjectCommand::PutObject(put_inline("k", b"x")))));
}

#[test]
fn close_of_a_bucket_that_was_never_open_stands_against_its_late_creation() {
    let mut shard = Replica::new(MemoryStore::new(), SHARD);
    assert_eq!(shard.run(close(6)), Outcome::Done);
    assert_refused(shard.run(open(5)), RefusalKind::StaleAttempt);
    assert_eq!(shard.run(open(8)), Outcome::Done);
}

#[test]
fn usage_is_counted_per_bucket() {
    let mut shard = shard();
    shard.run(Command::Bucket(BucketCommand::OpenBucket(BucketId(1))));
    shard.run(Command::Bucket(BucketCommand::OpenBucket(BUCKET)));
    shard.run(Command::Object(ObjectCommand::PutObject(put_inline("k", b"four"))));
    shard.run(Command::Object(ObjectCommand::PutObject(put_inline("k", b"seven77"))));
    shard.run(Command::Object(ObjectCommand::PutObject(PutObject { bucket: BucketId(1), ..put_inline("k", b"xx") })));
    let usage = |objects, bytes| BucketUsage { objects, bytes };
    assert_eq!(shard.stat().buckets, [(BucketId(1), usage(1, 2)), (BUCKET, usage(1, 7))]);
    shard.assert_counters();
}
