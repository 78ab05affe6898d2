//! Tests of the configuration of buckets in the system group.

use super::system::system;
use super::*;
use plinth_protocol::bucket::*;
use plinth_protocol::object::lock::LockRule;

type System = Replica<MemoryStore>;

fn row(outcome: Outcome) -> BucketRow {
    let Outcome::Bucket(row) = outcome else { panic!("{outcome:?}") };
    row
}

fn create(system: &mut System, changes: Vec<BucketChange>) -> Outcome {
    let (name, owner) = ("photos".into(), "root".into());
    let create = CreateBucket { bucket: BUCKET, name, owner, location: None, numbered: false, access: None, changes };
    system.run(BucketCommand::CreateBucket(create).into())
}

fn with_bucket(changes: Vec<BucketChange>) -> System {
    let mut system = system();
    row(create(&mut system, changes));
    row(system.run(BucketCommand::ActivateBucket(BUCKET).into()));
    system
}

fn configure(system: &mut System, change: BucketChange) -> Outcome {
    system.run(
        BucketCommand::ConfigureBucket(ConfigureBucket { bucket: BUCKET, change, revision: None, over: None }).into(),
    )
}

fn inventory(number: usize) -> DocumentName {
    DocumentName { kind: DocumentKind::Inventory, id: format!("{number:04}") }
}

fn put(name: DocumentName) -> BucketChange {
    BucketChange::PutDocument(BucketDocument { name, content: vec![0; NAMED_DOCUMENT_BYTES_MAX].into() })
}

#[test]
fn versioning_lock_and_scope_depend_on_each_other() {
    let (enable, suspend) =
        (BucketChange::Versioning(Versioning::Enabled), BucketChange::Versioning(Versioning::Suspended));
    let lock = BucketChange::Lock(LockRule::default());
    let mut plain = with_bucket(Vec::new());
    assert_refused(configure(&mut plain, lock.clone()), RefusalKind::WrongBucketState);
    assert_refused(configure(&mut plain, BucketChange::Atomic), RefusalKind::Invalid);
    row(configure(&mut plain, enable.clone()));
    row(configure(&mut plain, lock));
    assert_refused(configure(&mut plain, suspend), RefusalKind::WrongBucketState);
    assert_refused(
        configure(&mut with_bucket(vec![BucketChange::Atomic]), enable.clone()),
        RefusalKind::WrongBucketState,
    );
    let mut system = system();
    let rows = system.rows(Family::Registry);
    assert_refused(
        create(&mut system, vec![put(inventory(1)), enable, BucketChange::Atomic]),
        RefusalKind::WrongBucketState,
    );
    assert_eq!(system.rows(Family::Registry), rows, "nothing is stored");
}

#[test]
fn only_the_latest_revision_settles_a_row() {
    let mut system = with_bucket(Vec::new());
    let [first, second] = [1, 2].map(|number| row(configure(&mut system, put(inventory(number)))).rules().revision);
    let mut settle =
        |revision| row(system.run(BucketCommand::SettleRules(SettleRules { bucket: BUCKET, revision }).into()));
    assert!(settle(first).unsettled);
    assert!(!settle(second).unsettled);
    assert!(!settle(first).unsettled);
}

#[test]
fn documents_are_bounded_and_go_with_their_bucket() {
    let mut system = with_bucket(Vec::new());
    let rows = system.rows(Family::Registry);
    (0..DOCUMENTS_MAX).for_each(|number| _ = row(configure(&mut system, put(inventory(number)))));
    assert_refused(configure(&mut system, put(inventory(DOCUMENTS_MAX))), RefusalKind::TooManyDocuments);
    assert_eq!(row(configure(&mut system, put(inventory(0)))).documents, [DocumentKind::Inventory]);
    let absent = BucketChange::DeleteDocument(inventory(DOCUMENTS_MAX));
    assert_refused(configure(&mut system, absent), RefusalKind::NoSuchDocument);
    let reply = system.query(Query::Documents(DocumentsQuery { bucket: BUCKET, from: inventory(7), limit: u32::MAX }));
    assert!(reply.to_wire().len() < REPLY_BYTES_MAX);
    assert!(matches!(reply, Reply::Documents(page) if page.more && page.documents[0].name == inventory(7)));
    system.run(BucketCommand::BeginDeleteBucket(BUCKET).into());
    assert_refused(configure(&mut system, put(inventory(0))), RefusalKind::NoSuchBucket);
    system.run(BucketCommand::RemoveBucket(BUCKET).into());
    assert!(system.rows(Family::Registry) < rows);
}

#[test]
fn a_shard_keeps_the_latest_rules_while_the_bucket_is_open() {
    let rules = |revision, versioning| BucketRules { revision, ..super::versions::with_versioning(versioning) };
    let open = |attempt, rules| {
        Command::from(BucketCommand::OpenWithRules(OpenWithRules {
            change: BucketAttempt { bucket: BUCKET, attempt },
            rules,
        }))
    };
    let mut shard = Replica::new(MemoryStore::new(), SHARD);
    shard.run(open(1, rules(2, Versioning::Enabled)));
    shard.run(open(1, rules(1, Versioning::Suspended)));
    let put = object_row(shard.run(ObjectCommand::PutObject(super::versions::put_version("k", 1)).into()));
    assert_eq!(put.version, Some(VersionId(1)));
    shard.run(ObjectCommand::DeleteObject(super::versions::delete_version("k", VersionId(1))).into());
    assert_eq!(
        shard.run(BucketCommand::CloseAttempt(BucketAttempt { bucket: BUCKET, attempt: 2 }).into()),
        Outcome::Done
    );
    assert_eq!(
        crate::View::get(&shard.machine.store().view(), Family::State, &row_keys::bucket_rules(BUCKET)).unwrap(),
        None
    );
    assert_refused(shard.run(open(1, rules(3, Versioning::Enabled))), RefusalKind::StaleAttempt);
}
