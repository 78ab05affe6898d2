//! Samples for the golden files: feature level 6: configurations of buckets, versions, locks, appends and transactions.

use super::Samples;
use super::fragment::{owner, stripe};
use super::object::*;
use bytes::Bytes;
use plinth_protocol::VersionId;
use plinth_protocol::bucket::*;
use plinth_protocol::iam::BucketAccess;
use plinth_protocol::meta::*;
use plinth_protocol::object::lock::*;
use plinth_protocol::object::versions::*;
use plinth_protocol::object::*;
use plinth_protocol::stripe::Owner;

const LEVEL: &str = "level 6";
const VERSION: VersionId = VersionId(0x0f1e_2d3c_4b5a_6978_8796_a5b4_c3d2_e1f0);
const RETENTION: Retention = Retention { mode: RetentionMode::Compliance, until_ms: 1_893_456_000_000 };
const LOCK: ObjectLock = ObjectLock { retention: Some(RETENTION), legal_hold: Some(LegalHold::On), jumped_ms: Some(9) };
const DEFAULT: DefaultRetention = DefaultRetention { mode: RetentionMode::Governance, count: 7, in_years: true };
const RULE: LockRule = LockRule { default: Some(DEFAULT) };

fn tags() -> Tags {
    vec![("class".into(), "mật".into()), ("empty".into(), String::new())]
}

fn lock() -> Option<Box<ObjectLock>> {
    Some(Box::new(LOCK))
}

fn absent() -> Option<Expectation> {
    Some(Expectation { kind: ExpectationKind::Absent, etag: None })
}

pub fn samples(samples: &mut Samples) {
    locks(samples);
    configurations(samples);
    rows(samples);
    commands(samples);
    listings(samples);
    transactions(samples);
}

fn locks(samples: &mut Samples) {
    samples.numbered(RetentionMode::ALL);
    samples.numbered(LegalHold::ALL);
    samples.record([RETENTION]);
    samples.record([LOCK]);
    samples.record([DEFAULT]);
    samples.record([RULE, LockRule::default()]);
}

fn configurations(samples: &mut Samples) {
    #[allow(clippy::needless_update)]
    let rules = BucketRules {
        revision: 300,
        atomic: true,
        versioning: Some(Versioning::Enabled),
        lock: Some(RULE),
        ..BucketRules::default()
    };
    let name = DocumentName { kind: DocumentKind::Inventory, id: "daily".into() };
    let document = BucketDocument { name: name.clone(), content: Bytes::from_static(b"a record") };
    let query = DocumentsQuery { bucket: BUCKET, from: name.clone(), limit: 100 };
    let page = DocumentsPage { documents: vec![document.clone()], more: true, revision: 300 };
    let configure = ConfigureBucket { bucket: BUCKET, change: BucketChange::Lock(RULE), revision: None, over: None };
    let learn = LearnRules { bucket: BUCKET, rules: rules.clone() };
    let settle = SettleRules { bucket: BUCKET, revision: 300 };
    let open = OpenWithRules { change: BucketAttempt { bucket: BUCKET, attempt: 5 }, rules: rules.clone() };
    samples.numbered(Versioning::ALL);
    samples.numbered(DocumentKind::ALL);
    samples.record([rules.clone()]);
    samples.record([name.clone()]);
    samples.record([document.clone()]);
    samples.record([query.clone()]);
    samples.record([page.clone()]);
    samples.record([configure.clone(), ConfigureBucket { revision: Some(300), ..configure.clone() }]);
    samples.record([learn.clone()]);
    samples.record([settle.clone()]);
    samples.record([open.clone()]);
    samples.choice([
        BucketChange::Versioning(Versioning::Suspended),
        BucketChange::Lock(RULE),
        BucketChange::Atomic,
        BucketChange::PutDocument(document),
        BucketChange::DeleteDocument(name),
    ]);
    let commands = [
        BucketCommand::ConfigureBucket(configure),
        BucketCommand::LearnRules(learn),
        BucketCommand::SettleRules(settle),
        BucketCommand::OpenWithRules(open),
    ];
    samples.families(commands.map(Command::Bucket));
    samples.choice([Query::Documents(query)]);
    samples.choice([Reply::Documents(page)]);
    let (rules, documents) = (Some(Box::new(rules)), vec![DocumentKind::Tags, DocumentKind::Cors]);
    samples.grown(LEVEL, BucketRow { rules, documents, unsettled: true, ..bucket_row() });
    let (name, owner, access) = ("a-bucket".into(), "root".into(), Some(BucketAccess::private(BUCKET)));
    let changes = vec![BucketChange::Atomic];
    samples.grown(LEVEL, CreateBucket { bucket: BUCKET, name, owner, location: None, numbered: true, access, changes });
}

fn rows(samples: &mut Samples) {
    let (home, version) = (Home { key: Some(key()), id: VERSION }, Some(VERSION));
    samples.record([home.clone()]);
    let (home, made) = (Some(Box::new(home)), Some(TIME));
    samples.grown(LEVEL, ObjectRow { version, marker: true, tags: tags(), lock: lock(), home, made, ..object_row() });
    samples.grown(LEVEL, PartSpan { number: 2, size_bytes: 9, checksum: None, md5: Some(etag().md5) });
    samples.grown(LEVEL, UploadRow { tags: tags(), lock: lock(), ..upload_row() });
    let (holder, bucket, stripes) = (StripeHolder::Object, BUCKET, vec![stripe()]);
    samples.grown(
        LEVEL,
        StripesRow {
            holder,
            bucket,
            key: key(),
            upload: None,
            part: None,
            stripes,
            condemned: None,
            version,
            damage: vec![],
        },
    );
    samples.grown(LEVEL, ObjectQuery { bucket, key: key(), body: true, version });
    samples.choice([Query::Body(Owner { version, ..owner() })]);
    samples.choice([Reply::Body(inline()), Reply::Marker(ObjectRow { marker: true, ..bare_object_row() })]);
}

fn commands(samples: &mut Samples) {
    let (bucket, version) = (BUCKET, Some(VERSION));
    samples.numbered(&WriteKind::ALL[..2]);
    samples.grown(
        LEVEL,
        PutObject {
            bucket,
            key: key(),
            size_bytes: 16,
            etag: etag(),
            checksum: None,
            body: object_body(),
            expectation: None,
            acl: None,
            version,
            tags: tags(),
            lock: lock(),
            via: Some(WriteKind::Copy),
            replica: None,
            class: Default::default(),
        },
    );
    samples.grown(LEVEL, DeleteObject { bucket, key: key(), expectation: None, version, bypass: true, replica: None });
    samples.grown(
        LEVEL,
        CreateUpload {
            bucket,
            key: key(),
            upload: UPLOAD,
            headers: headers(),
            algorithm: None,
            kind: None,
            acl: None,
            initiator: None,
            tags: tags(),
            lock: lock(),
            envelope: None,
            replica: None,
            class: Default::default(),
        },
    );
    samples
        .grown(LEVEL, SetObjectAcl { bucket, key: key(), version: REQUEST, old: None, new: None, version_id: version });
    let retention = RetentionChange { retention: Some(RETENTION), bypass: true };
    let change =
        ChangeObject { bucket, key: key(), version, request: Some(REQUEST), change: ObjectChange::Tags(tags()) };
    let append = AppendObject {
        bucket,
        key: key(),
        offset: 1_000_000,
        base: Some((REQUEST, TIME)),
        upload: UPLOAD,
        head: Some(part_row()),
        number: 2,
        part: part_row(),
        expectation: absent(),
        headers: headers(),
        acl: object_acl(),
        tags: tags(),
    };
    let removal = Removal { version: VERSION, marker: true };
    samples.record([retention.clone()]);
    samples.record([change.clone()]);
    samples.record([append.clone()]);
    samples.record([removal]);
    samples.choice([
        ObjectChange::Tags(Tags::new()),
        ObjectChange::Retention(retention),
        ObjectChange::LegalHold(LegalHold::Off),
    ]);
    samples.families(
        [ObjectCommand::ChangeObject(change), ObjectCommand::AppendObject(Box::new(append))].map(Command::Object),
    );
    samples.choice([Outcome::Removed(removal)]);
}

fn listings(samples: &mut Samples) {
    let query = VersionsQuery {
        bucket: BUCKET,
        prefix: "folder/".into(),
        delimiter: Some("/".into()),
        after: Some(key()),
        after_version: Some(VersionId::NULL),
        after_modified: Some(TIME),
        limit: 1000,
    };
    let entry = VersionEntry { key: key(), row: bare_object_row(), latest: true };
    let page = VersionsPage { entries: vec![entry.clone()], prefixes: vec!["folder/a/".into()], more: true };
    let expiry = Expiry { key: key(), version: VERSION, request: REQUEST, successor: Some(TIME), tags: tags() };
    let expire = Expire { bucket: BUCKET, revision: 300, expiries: vec![expiry.clone()] };
    samples.record([query.clone()]);
    samples.record([entry]);
    samples.record([page.clone()]);
    samples.record([expiry]);
    samples.record([expire.clone()]);
    samples.choice([Query::Versions(query)]);
    samples.choice([Reply::Versions(page)]);
    samples.families([Command::Job(JobCommand::Expire(expire))]);
}

fn transactions(samples: &mut Samples) {
    let (bucket, source) = (BUCKET, StepSource { key: "from".into(), request: REQUEST, modified: TIME });
    let rename = RenameStep { source: source.clone(), key: key(), expectation: absent(), acl: object_acl() };
    let copy = CopyStep {
        source: source.clone(),
        key: key(),
        expectation: absent(),
        version: VERSION,
        body: Some(Body::Stripes(vec![stripe()])),
        etag: etag(),
        checksum: Some(checksum()),
        acl: object_acl(),
        compression: None,
        envelope: None,
    };
    let parts = vec![CompletePart { number: 1, etag: "d0".into(), checksum: None }];
    let steps = vec![
        Step::Complete(CompleteUpload {
            bucket,
            key: key(),
            upload: UPLOAD,
            parts,
            expectation: None,
            size_bytes: None,
            checksum: None,
        }),
        Step::Copy(copy.clone()),
        Step::Rename(rename.clone()),
        Step::Delete(DeleteObject {
            bucket,
            key: key(),
            expectation: None,
            version: None,
            bypass: false,
            replica: None,
        }),
    ];
    let transaction = Transaction { bucket, steps: steps[2..].to_vec() };
    let abort = Abort { step: 2, refusal: Refusal { kind: RefusalKind::SourceChanged, text: "gone".into() } };
    let result = StepResult { etag: Some(etag()) };
    samples.record([source]);
    samples.record([rename]);
    samples.record([copy]);
    samples.record([transaction.clone()]);
    samples.record([abort.clone()]);
    samples.record([result.clone()]);
    samples.choice(steps);
    samples.families([Command::Object(ObjectCommand::Transact(transaction))]);
    samples.choice([Outcome::Committed(vec![result, StepResult { etag: None }]), Outcome::Aborted(abort)]);
}
