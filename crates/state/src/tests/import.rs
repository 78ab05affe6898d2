//! Tests of the commands by which a restore imports versions.

use super::system::founding;
use super::uploads::{UPLOAD, part};
use super::versions::{Shard, advance, all_versions, delete_version, limit, put_version, ruled_by, with_versioning};
use super::*;
use plinth_protocol::backup::joint::{JointRestore, LastErasure, RangeReport};
use plinth_protocol::backup::span::{ShardSpan, SpanBound};
use plinth_protocol::bucket::quotas::Quota;
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::object::lock::{LegalHold, LockRule, ObjectLock};
use plinth_protocol::stripe::Owner;
use rand::SeedableRng;
use rand::seq::SliceRandom;

const ANY_TIME: Option<HybridTime> = Some(HybridTime(u64::MAX));

/// Returns a version of the key `k` whose id, time and stripe have the same number. Each third one is a delete marker.
fn version(number: u64) -> ImportedVersion {
    let (put, marker) = (put_version("k", number), number.is_multiple_of(3));
    let row = ObjectRow::new(put.size_bytes, put.etag, HybridTime::from_millis(number), RequestId(!u128::from(number)));
    let row = ObjectRow { version: put.version, marker, size_bytes: if marker { 0 } else { row.size_bytes }, ..row };
    ImportedVersion { key: put.key, row, body: (!marker).then_some(put.body), over: None, parts: None }
}

fn unnamed(mut version: ImportedVersion) -> ImportedVersion {
    version.row.version = None;
    version
}

fn import(shard: &mut Shard, versions: &[ImportedVersion]) -> Vec<Imported> {
    let outcome = shard.run(ImportCommand::Import(Import { bucket: BUCKET, versions: versions.to_vec() }).into());
    shard.assert_counters();
    let Outcome::Imported(results) = outcome else { panic!("{outcome:?}") };
    results
}

/// Returns the stripes that are queued for deletion. They are shown only once the safe point has passed them.
fn doomed(shard: &mut Shard) -> Vec<StripeId> {
    advance(shard, 120_000);
    shard.doomed()
}

fn rows(shard: &Shard) -> Vec<ObjectRow> {
    all_versions(shard, 100).into_iter().map(|entry| entry.row).collect()
}

#[test]
fn versions_take_their_places_in_whatever_order_and_however_often_they_come() {
    for seed in 0..40 {
        let (mut shard, mut rng) =
            (ruled_by(with_versioning(Versioning::Enabled)), rand::rngs::StdRng::seed_from_u64(seed));
        let mut versions: Vec<_> = (1..=5 + seed % 2).rev().map(version).collect();
        let null = seed as usize % versions.len();
        versions[null].row.version = None;
        let wanted: Vec<_> = versions.iter().map(|version| version.row.clone()).collect();
        versions.shuffle(&mut rng);
        for some in versions.chunks(2) {
            assert!(import(&mut shard, some).iter().all(|result| *result == Imported::Written));
        }
        assert!(import(&mut shard, &versions).iter().all(|result| *result == Imported::Unneeded));
        assert_eq!((rows(&shard), doomed(&mut shard)), (wanted.clone(), Vec::new()));
        // They are ordinary versions: each can be deleted, and leaves its stripe.
        for (at, row) in wanted.iter().enumerate() {
            assert_eq!(shard.rows(Family::Objects), usize::from(!row.marker));
            assert!(row.marker || shard.object("k").is_some_and(|view| view.row == *row));
            shard.run(ObjectCommand::DeleteObject(delete_version("k", row.version_id())).into());
            assert_eq!(rows(&shard), wanted[at + 1..]);
        }
        assert_eq!(doomed(&mut shard).len(), 4);
        assert_eq!(shard.run(BucketCommand::CloseBucket(BUCKET).into()), Outcome::Done);
    }
}

#[test]
fn over_a_bucket_with_versions_nothing_is_destroyed() {
    let locking = BucketRules { lock: Some(LockRule::default()), ..with_versioning(Versioning::Enabled) };
    for rules in [locking, with_versioning(Versioning::Suspended)] {
        let mut shard = ruled_by(rules);
        let living = object_row(shard.run(ObjectCommand::PutObject(put_version("k", 100)).into()));
        let late = ImportedVersion { over: Some(living.modified), ..version(1) };
        assert_eq!(import(&mut shard, &[late]), [Imported::Unneeded], "it was written after the restore began");
        assert_eq!(doomed(&mut shard), [stripe(1, 1).stripe]);
        let over = |number| ImportedVersion { over: ANY_TIME, ..version(number) };
        assert_eq!(import(&mut shard, &[unnamed(over(3)), over(2)]), [Imported::Unfit, Imported::Written]);
        assert_eq!(import(&mut shard, &[over(2), over(3), over(6)])[..2], [Imported::Unneeded, Imported::Written]);
        let all = rows(&shard);
        assert_eq!((all.len(), all[0].marker, all[1].version, &all[2]), (3, true, Some(VersionId(2)), &living));
        assert_eq!(doomed(&mut shard).len(), 1);
    }
}

#[test]
fn without_versions_an_object_is_replaced_only_on_request() {
    let mut shard = ruled_by(BucketRules::default());
    shard.run(ObjectCommand::PutObject(put_version("k", 100)).into());
    let mut locked = unnamed(version(4));
    locked.row.lock = Some(Box::new(ObjectLock { legal_hold: Some(LegalHold::On), ..ObjectLock::default() }));
    let results = import(&mut shard, &[unnamed(version(1)), version(2), unnamed(version(3)), locked]);
    assert_eq!(results, [Imported::Unneeded, Imported::Unfit, Imported::Unfit, Imported::Unfit]);
    let over = |number| ImportedVersion { over: ANY_TIME, ..unnamed(version(number)) };
    assert_eq!(import(&mut shard, &[over(5)]), [Imported::Written]);
    assert_eq!(rows(&shard), [over(5).row]);
    assert_eq!(import(&mut shard, &[over(6)]), [Imported::Written]);
    assert_eq!((rows(&shard), doomed(&mut shard).len()), (Vec::new(), 5));
}

#[test]
fn an_import_is_fenced_and_counted_but_no_quota_refuses_it() {
    let mut shard = ruled_by(with_versioning(Versioning::Enabled));
    limit(&mut shard, Quota { bytes: Some(1), objects: Some(1) });
    assert_eq!(import(&mut shard, &[version(2), version(3), version(1)]), [Imported::Written; 3]);
    let Reply::Quotas(page) = shard.query(Query::Quotas(BUCKET)) else { panic!("no page") };
    assert_eq!((page.buckets[0].used.objects, page.buckets[0].used.bytes), (3, 120_000));
    shard.run(ClusterCommand::RaiseFence(WriterId(6)).into());
    let fenced = ImportCommand::Import(Import { bucket: BUCKET, versions: vec![version(6), version(4)] });
    assert_refused(shard.run(fenced.into()), RefusalKind::WriterFenced);
    assert_eq!(rows(&shard).len(), 3);
}

#[test]
fn an_object_of_parts_is_imported_only_with_exactly_its_parts() {
    let parts = [part(1, 70_000, 1), part(3, 80_000, 2)];
    let key = parts[0].key.clone();
    let stage = |shard: &mut Shard, put: &PutPart| {
        let (key, number, part) = (key.clone(), put.number, put.part.clone());
        let import = ImportPart { bucket: BUCKET, key, upload: UPLOAD, envelope: None, number, part };
        shard.run(ImportCommand::ImportPart(Box::new(import)).into())
    };
    let span =
        |put: &PutPart| PartSpan { number: put.number, size_bytes: put.part.size_bytes, checksum: None, md5: None };
    let etag = crate::object::multipart_hashes::etag(parts.iter().map(|put| &put.part.md5));
    let row = ObjectRow { upload: Some(UPLOAD), ..ObjectRow::new(150_000, etag, HybridTime(1), RequestId(0)) };
    let body = Some(ObjectBody::new(headers(), Body::Parts(parts.iter().map(span).collect()).into()));
    let whole = [ImportedVersion { key: key.clone(), parts: Some(row.etag.md5), row, body, over: None }];
    let mut forged = part(3, 80_000, 3);
    forged.part.md5 = [9; 16];
    for last in [None, Some(&forged), Some(&parts[1])] {
        let mut shard = ruled_by(BucketRules::default());
        for put in [&parts[0], &parts[0]].into_iter().chain(last) {
            assert_eq!(stage(&mut shard, put), Outcome::Done);
        }
        let is_whole = last == Some(&parts[1]);
        assert_eq!(import(&mut shard, &whole), [if is_whole { Imported::Written } else { Imported::Stale }]);
        assert_eq!((shard.stat().uploads, shard.rows(Family::Parts)), (0, if is_whole { 2 } else { 0 }));
        if is_whole {
            assert_refused(stage(&mut shard, &forged), RefusalKind::AlreadyExists);
        }
    }
}

#[test]
fn a_cluster_succeeds_one_other_and_raises_its_epoch_once() {
    let mut system = Replica::new(MemoryStore::new(), GROUP_SYSTEM);
    assert_eq!(system.run(ClusterCommand::Found(Box::new(founding())).into()), Outcome::Done);
    let begin = |id, source, at, succeeds| {
        let (source, source_name, subject, at) = (ClusterId(source), "old".into(), "all".into(), HybridTime(at));
        let row = RestoreRow {
            id,
            source,
            source_name,
            subject,
            at,
            began: at,
            ended: None,
            succeeds,
            erased_until: None,
            unsettled: Vec::new(),
            joint: None,
            directory: None,
            is_opened: false,
            is_announcement: false,
        };
        Command::from(ImportCommand::BeginRestore(row))
    };
    assert_refused(system.run(begin(1, 1, 5, Some(Epoch(70)))), RefusalKind::AlreadyExists);
    let first = system.run(begin(1, 2, 5, Some(Epoch(70))));
    assert_eq!(system.run(begin(1, 2, 6, Some(Epoch(70)))), first, "it is unfinished");
    let Reply::Map(map) = system.query(Query::Map(None)) else { panic!("no map") };
    assert_eq!(map.epoch, Epoch(1_000_000_071));
    system.run(ImportCommand::EndRestore(1).into());
    assert_refused(system.run(begin(1, 2, 6, Some(Epoch(70)))), RefusalKind::AlreadyExists);
    for id in 2..2 * RESTORES_MAX as u128 {
        system.run(begin(id, 2, 5, None));
    }
    let Reply::Restores(known) = system.query(Query::Restores) else { panic!("no restores") };
    assert_eq!((known.len(), known[0].succeeds, known[1].id), (RESTORES_MAX, Some(Epoch(70)), 257));
}

/// Returns the source's shards from one bucket id up to another. Bucket 0 is the start, and bucket 9 the end.
fn shards(from: u64, to: u64) -> ShardSpan {
    let bound = |id: u64| {
        let start = plinth_protocol::cluster::map::ShardStart { bucket: BucketId(id), key: String::new() };
        (1..9).contains(&id).then_some(SpanBound { group: GroupId(id as _), start })
    };
    ShardSpan { from: bound(from), to: bound(to) }
}

/// Returns the record with which an agent joins, if its repository knows the erasures up to a time.
fn joining(erasure: u64) -> RestoreRow {
    let last_erasure = Some(LastErasure { ordered: HybridTime(erasure), known_by: Default::default() });
    RestoreRow {
        id: 1,
        source: ClusterId(2),
        source_name: "old".into(),
        subject: "a copy of the cluster".into(),
        at: HybridTime(5),
        began: HybridTime(0),
        ended: None,
        succeeds: None,
        erased_until: Some(HybridTime(erasure)),
        unsettled: vec![Control::Shred(format!("bucket-{erasure}"))],
        joint: Some(Box::new(JointRestore { last_erasure, ..JointRestore::default() })),
        directory: None,
        is_opened: false,
        is_announcement: false,
    }
}

fn report(row: &RestoreRow, buckets: u128, restored: ShardSpan) -> ImportCommand {
    ImportCommand::ReportRange(Box::new(RangeReport {
        restore: row.id,
        began: row.began,
        buckets,
        restored: Some(restored),
        incomplete_clones: Vec::new(),
        has_losses: false,
    }))
}

fn founded() -> Shard {
    let mut system = Replica::new(MemoryStore::new(), GROUP_SYSTEM);
    assert_eq!(system.run(ClusterCommand::Found(Box::new(founding())).into()), Outcome::Done);
    system
}

fn recorded(system: &mut Shard, command: ImportCommand) -> RestoreRow {
    match system.run(command.into()) {
        Outcome::Restore(row) => *row,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_joint_restore_misses_ranges_until_all_are_reported_for_the_same_buckets() {
    let mut system = founded();
    let row = recorded(&mut system, ImportCommand::BeginRestore(joining(7)));
    let mut missing = |buckets, span| recorded(&mut system, report(&row, buckets, span)).joint.unwrap().missing();
    assert_eq!(missing(1, shards(2, 4)), [shards(0, 2), shards(4, 9)]);
    assert_eq!(missing(1, shards(2, 4)), [shards(0, 2), shards(4, 9)], "a report may be repeated");
    assert_eq!(missing(1, shards(3, 9)), [shards(0, 2)], "ranges may overlap");
    assert_eq!(missing(2, shards(0, 2)), [shards(2, 9)], "a bucket was created again");
    assert_eq!(missing(2, shards(2, 9)), []);
    system.run(ImportCommand::EndRestore(1).into());
    assert_eq!(recorded(&mut system, report(&row, 3, shards(0, 2))).joint.unwrap().missing(), []);
}

#[test]
fn a_report_completes_neither_an_abandoned_restore_nor_the_next_one() {
    let mut system = founded();
    let row = recorded(&mut system, ImportCommand::BeginRestore(joining(7)));
    recorded(&mut system, report(&row, 1, shards(0, 4)));
    system.run(ImportCommand::EndRestore(1).into());
    assert_ne!(recorded(&mut system, report(&row, 1, shards(4, 9))).joint.unwrap().missing(), []);
    let mut claiming = joining(7);
    claiming.joint.as_mut().unwrap().restored = vec![ShardSpan::WHOLE];
    let next = recorded(&mut system, ImportCommand::BeginRestore(claiming));
    assert_eq!(next.joint.unwrap().missing(), [ShardSpan::WHOLE]);
    assert_refused(system.run(report(&row, 1, shards(0, 9)).into()), RefusalKind::NoSuchJob);
}

#[test]
fn a_joint_restore_keeps_what_any_agent_knows_and_what_all_have_honoured() {
    let mut system = founded();
    let rows = [7, 9, 6, 8].map(|erasure| recorded(&mut system, ImportCommand::BeginRestore(joining(erasure))));
    let row = &rows[3];
    assert_eq!(row.erased_until, Some(HybridTime(6)));
    assert_eq!(row.joint.as_ref().unwrap().last_erasure.unwrap().ordered, HybridTime(9));
    assert_eq!(row.unsettled.len(), 4);
    let other_time = RestoreRow { at: HybridTime(4), ..joining(1) };
    assert_eq!(recorded(&mut system, ImportCommand::BeginRestore(other_time)), *row);
    let other_cluster = RestoreRow { id: 2, source: ClusterId(3), ..joining(7) };
    assert_refused(system.run(ImportCommand::BeginRestore(other_cluster).into()), RefusalKind::AlreadyExists);
}

#[test]
fn lost_stripes_are_replaced_once_and_by_any_that_a_write_may_have() {
    let mut shard = ruled_by(with_versioning(Versioning::Enabled));
    import(&mut shard, &[version(1)]);
    let (before, size_bytes) = (rows(&shard), version(1).row.size_bytes);
    let replacement = |number| {
        let (bucket, version) = (BUCKET, Some(VersionId(1)));
        let owner = Owner { bucket, key: "k".into(), upload: None, part: None, ordinal: 0, offset: 0, version };
        let body = Body::Stripes(vec![StripeRef {
            missing: Some(1),
            ..put_version("k", number).body.body.stripes()[0].clone()
        }]);
        Repack { owner, old: vec![stripe(1, 1).stripe], size_bytes, body, transition: None }
    };
    assert_eq!(shard.run(JobCommand::Repack(replacement(2)).into()), Outcome::Changed(0));
    assert_eq!(shard.run(ImportCommand::ReplaceLost(replacement(3)).into()), Outcome::Changed(1));
    assert_eq!(shard.run(ImportCommand::ReplaceLost(replacement(4)).into()), Outcome::Changed(0));
    assert_eq!((rows(&shard), shard.stat().fill_ins), (before, 1));
    assert_eq!(doomed(&mut shard), [2, 1, 4].map(|number| put_version("k", number).body.body.stripes()[0].stripe));
}
