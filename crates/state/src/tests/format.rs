//! Tests that compare the encodings of database keys and rows with the golden files in `tests/format`.
//!
//! `PLINTH_BLESS=1` writes the files anew; a change there is a change of the format.

use super::*;
use crate::View;
use crate::golden::{assert_golden, line};
use crate::store::row_keys;
use crate::store::rows::{self, *};
use plinth_protocol::cluster::map::*;
use plinth_protocol::stripe::{Owner, Sealing};
use proptest::prelude::*;

const KEY: &str = "a\u{0}/\u{e9}";

#[test]
fn keys_are_those_of_the_golden_file() {
    let bucket = BucketId(0x0102_0304_0506_0708);
    let upload = UploadId(0x1122_3344_5566_7788_99aa_bbcc_ddee_ff00);
    let holder = row_keys::object(bucket, "k");
    assert_golden(
        "meta_keys.hex",
        &[
            ("object", row_keys::object(bucket, KEY)),
            ("upload", row_keys::upload(bucket, KEY, upload)),
            ("part", row_keys::part(bucket, KEY, upload, 258)),
            ("deferred", row_keys::deferred(HybridTime(0x0102_0304_0506_0708), 9, 10)),
            ("condemned-delete", row_keys::condemned_delete(HybridTime(7), StripeId::new(WriterId(1), 2, 3))),
            ("condemned", row_keys::condemned(StripeId::new(WriterId(1), 2, 3))),
            ("fill-in", row_keys::fill_in(StripeId::new(WriterId(1), 2, 3), &holder)),
            ("memory-request", row_keys::outcome(row_keys::OutcomeKind::Request, 5)),
            ("memory-token", row_keys::outcome(row_keys::OutcomeKind::Token, 5)),
            ("memory-upload", row_keys::outcome(row_keys::OutcomeKind::Upload, 5)),
            ("expiry", row_keys::expiry(row_keys::OutcomeKind::Token, HybridTime(7), 5)),
            ("applied", row_keys::APPLIED.to_vec()),
            ("membership", row_keys::MEMBERSHIP.to_vec()),
            ("shard", row_keys::SHARD.to_vec()),
            ("open-bucket", row_keys::open_bucket(bucket)),
            ("closed-bucket", row_keys::closed_bucket(bucket)),
            ("discarded-upload", row_keys::discarded_upload(bucket, KEY, upload)),
            ("discarded-bucket", row_keys::discarded_bucket(bucket)),
            ("header", row_keys::header()),
            ("node", row_keys::node(NodeId(1))),
            ("disk", row_keys::disk(DiskId(2))),
            ("pg", row_keys::pg(PgId(3))),
            ("registry-shard", row_keys::shard(GroupId(4))),
            ("voter", row_keys::voter(NodeId(5))),
            ("writer", row_keys::writer(WriterId(6))),
            ("bucket-name", row_keys::bucket_name("photos")),
            ("bucket-id", row_keys::bucket_id(bucket)),
            ("access-key", row_keys::access_key("AK")),
            ("join-token", row_keys::join_token(&[7; 32])),
            ("job", row_keys::job(JobId(101))),
            ("disk-history", row_keys::disk_history(DiskId(2))),
        ],
    );
}

fn full_stripe() -> StripeRef {
    StripeRef {
        missing: Some(5),
        plain_bytes: Some(2_000),
        sealing: Some(Sealing { algorithm: 1, key: 2, id: 3 }),
        pack_offset: Some(4_096),
        ..stripe(9, 1_000)
    }
}

fn full_object() -> ObjectRow {
    ObjectRow {
        size_bytes: 1_000,
        etag: Etag { md5: [0xe7; 16], parts: Some(3) },
        modified: HybridTime::from_millis(START_MS),
        checksum: Some(Checksum {
            algorithm: ChecksumAlgorithm::Crc32c,
            kind: ChecksumKind::Composite,
            value: Bytes::from_static(&[1, 2, 3, 4]),
            parts: Some(3),
        }),
        upload: Some(UploadId(6)),
        request: RequestId(7),
        acl: None,
        home: None,
        lock: None,
        made: None,
        amended: None,
        marker: false,
        tags: Vec::new(),
        version: None,
        encryption: None,
        replicated: None,
        link: None,
        arrived: None,
        class: Default::default(),
    }
}

fn full_owner() -> Owner {
    Owner {
        bucket: BUCKET,
        key: "k".into(),
        upload: Some(UploadId(6)),
        part: Some(2),
        ordinal: 1,
        offset: 500,
        version: None,
    }
}

fn full_part(object: &ObjectRow) -> PartRow {
    PartRow {
        size_bytes: 1_000,
        md5: [3; 16],
        modified: object.modified,
        checksum: object.checksum.clone(),
        body: Body::Stripes(vec![full_stripe()]),
        request: RequestId(7),
        compression: None,
        envelope: None,
    }
}

#[test]
fn shard_rows_are_those_of_the_golden_file() {
    let object = full_object();
    let spans = vec![PartSpan { number: 2, size_bytes: 1_000, checksum: Some(Bytes::from_static(&[1])), md5: None }];
    let body = |body| ObjectBody { headers: headers(), body, compression: None, envelope: None };
    let part = full_part(&object);
    let upload = UploadRow {
        counted: None,
        initiated: object.modified,
        headers: headers(),
        algorithm: Some(ChecksumAlgorithm::Sha256),
        kind: Some(ChecksumKind::Composite),
        request: RequestId(7),
        acl: None,
        initiator: None,
        lock: None,
        tags: Vec::new(),
        envelope: None,
        replica: None,
        class: Default::default(),
    };
    let deferred = DeferredDelete {
        at: object.modified,
        bucket: BUCKET,
        key: "k".into(),
        stripes: vec![stripe(1, 9)],
        upload: None,
        part: None,
        copies: None,
        version: None,
        id: None,
        lock: None,
        release: None,
    };
    let condemned = DeferredDelete { upload: Some(UploadId(6)), part: Some(2), ..deferred.clone() };
    let left = LeftCopies { disk: DiskId(7), fragments: 2 };
    let left_copies = DeferredDelete { copies: Some(left), ..deferred.clone() };
    let lacking = MissingFragments { at: object.modified, owner: full_owner(), stripe: full_stripe() };
    let outcome = Outcome::Object(object.clone());
    let remembered = Remembered { expires: object.modified, outcome, parameters: Some(8) };
    let shard = ShardRow {
        fence: WriterId(1),
        objects: 2,
        object_bytes: 3,
        uploads: 4,
        deferred_deletes: 5,
        fill_ins: 6,
        requests: 7,
        tokens: 8,
        finished_uploads: 9,
        requests_due: Some(HybridTime(10)),
        tokens_due: Some(HybridTime(11)),
        uploads_due: Some(HybridTime(12)),
        rules: None,
        discards: None,
        forgotten: None,
        expiry_held_ms: None,
        moves: None,
        searches: false,
        exposed: None,
        lost: None,
        away: None,
        degraded: None,
        searched: None,
        unsettled: None,
        settled: None,
        left_at: None,
        safe_point: None,
        recovered: None,
        unchecked_recovery_ms: None,
        clock: None,
        indexes_skipped: None,
        condemned: None,
        damaged: None,
        damaged_lost: None,
        jumped_ms: None,
        archive: None,
        is_indexed: None,
        range: None,
        trim: None,
        has_sealed: false,
        narrow: None,
        is_index_wrong: false,
        packing: None,
    };
    let ruled = ShardRow { rules: Some(RULES_STRICT), discards: Some(13), ..shard.clone() };
    let open = OpenBucketRow {
        opened: object.modified,
        objects: 1,
        bytes: 2,
        attempt: None,
        quota: None,
        has_rules: false,
        markers: None,
        min_kek_version: None,
        gate: None,
        snapshot_at: None,
        ahead: None,
        imported_at: None,
        pause: None,
    };
    let timed = ShardRow { forgotten: Some(HybridTime(20)), expiry_held_ms: Some(21), ..shard.clone() };
    let moved =
        ShardRow { moves: Some(22), searches: true, exposed: Some(24), lost: Some(25), away: Some(3), ..shard.clone() };
    let settled = ShardRow {
        degraded: Some(27),
        searched: Some(HybridTime(28)),
        unsettled: Some(29),
        settled: Some(22),
        ..shard.clone()
    };
    let leaving = ShardRow { left_at: Some(HybridTime(28)), ..shard.clone() };
    let recovery = Recovery { node: NodeId(3), lost: vec![NodeId(1)], at_ms: 26, groups: Vec::new() };
    let recovered = ShardRow { recovered: Some(recovery), indexes_skipped: Some(27), ..shard.clone() };
    let slots = MovedSlots {
        slots: vec![MovedSlot { slot: 1, since: 2, from: None, settled: false }],
        generation: 2,
        is_searched: false,
        is_sealed: false,
    };
    let search =
        MoveSearch { parts: true, after: Some(Bytes::from_static(b"row")), lost: 3, by_index: false, passed: None };
    let bad = vec![plinth_protocol::repair::damage::BadFragment { index: 3, disk: DiskId(7) }];
    let damage = rows::DamageRow { owner: full_owner(), bad, is_lost: true };
    let damaged = ShardRow { damaged: Some(41), damaged_lost: Some(42), ..shard.clone() };
    assert_golden(
        "meta_damage_rows.hex",
        &[
            ("damage-key", row_keys::damage(full_stripe().stripe)),
            ("damage", rows::encode(&damage)),
            ("shard-with-damage", rows::encode(&damaged)),
        ],
    );
    assert_golden(
        "meta_shard_rows.hex",
        &[
            ("object", rows::encode(&object)),
            ("body-inline", rows::encode(&body(Body::Inline(Bytes::from_static(b"bytes"))))),
            ("body-stripes", rows::encode(&body(Body::Stripes(vec![full_stripe(), stripe(2, 7)])))),
            ("body-parts", rows::encode(&body(Body::Parts(spans)))),
            ("upload", rows::encode(&upload)),
            ("part", rows::encode(&part)),
            ("deferred-delete", rows::encode(&deferred)),
            ("deferred-delete-of-condemned", rows::encode(&condemned)),
            ("condemned-stripe", rows::encode(&CondemnedStripe { at: object.modified })),
            ("shard-with-condemned", rows::encode(&ShardRow { condemned: Some(28), ..shard.clone() })),
            ("owed-fragments", rows::encode(&lacking)),
            ("remembered", rows::encode(&remembered)),
            ("applied", rows::encode(&AppliedRow { position: position(300), time: object.modified })),
            ("shard", rows::encode(&shard)),
            ("open-bucket", rows::encode(&open)),
            ("shard-with-moves", rows::encode(&moved)),
            ("shard-settled", rows::encode(&settled)),
            ("moved-slots", rows::encode(&slots)),
            ("move-search", rows::encode(&search)),
            ("shard-with-rules", rows::encode(&ruled)),
            ("open-bucket-by-attempt", rows::encode(&OpenBucketRow { attempt: Some(3 << 16 | 1), ..open.clone() })),
            ("closed-bucket", rows::encode(&ClosedBucketRow { attempt: 3 << 16 | 1 })),
            (
                "discarded-upload",
                rows::encode(&DiscardedUpload { at: object.modified, from: Some(7), version: None, lock: None }),
            ),
            (
                "discarded-bucket",
                rows::encode(&DiscardedBucket { at: object.modified, after: Some(Bytes::from_static(b"row")) }),
            ),
            ("shard-with-clock", rows::encode(&ShardRow { clock: Some(clock_row()), ..shard.clone() })),
            ("shard-timed", rows::encode(&timed)),
            ("shard-recovered", rows::encode(&recovered)),
            ("expiring", rows::encode(&Expiring { issued: Some(HybridTime(22)) })),
            ("deferred-delete-of-copies", rows::encode(&left_copies)),
            ("shard-with-leftovers", rows::encode(&leaving)),
        ],
    );
}

fn full_node() -> NodeRecord {
    NodeRecord {
        node: NodeId(1),
        name: "n".into(),
        roles: vec![Role::Meta, Role::Storage],
        address: "host:1".into(),
        incarnation: Incarnation(2),
        state: State::Up,
        domain: "rack".into(),
        version: Some("0.1".into()),
        public_key: None,
    }
}

fn full_disk() -> DiskRecord {
    DiskRecord {
        disk: DiskId(9),
        node: NodeId(1),
        incarnation: Incarnation(1),
        state: State::Draining,
        name: "n/d0".into(),
        size_bytes: 10,
        used_bytes: Some(5),
        quarantined: Some(3),
        write_stop_bytes: None,
        leaving: false,
        marks: vec![],
        class: None,
        pool: Default::default(),
    }
}

fn full_disk_boot() -> DiskBoot {
    DiskBoot { disk: DiskId(9), node: NodeId(1), incarnation: Incarnation(1), boot: 3, session: 7, floor: 4 }
}

fn full_pg() -> PlacementGroup {
    let disks = vec![DiskId(8), DiskId(9)];
    PlacementGroup {
        pg: PgId(1),
        generation: 2,
        code: Code::new(1, 1),
        disks,
        closed: true,
        moved: vec![],
        pool: Default::default(),
    }
}

fn full_registry_shard() -> ShardRecord {
    let start = ShardStart { bucket: BUCKET, key: "m".into() };
    ShardRecord {
        group: GroupId(1),
        start,
        voters: vec![NodeId(1)],
        parent: None,
        split: None,
        set: None,
        moving: None,
    }
}

fn full_access_key() -> AccessKeyRow {
    AccessKeyRow {
        id: "AK".into(),
        wrapped_secret: Bytes::from_static(b"w").into(),
        account: "root".into(),
        created: HybridTime(5),
        description: Some("d".into()),
    }
}

fn full_certificate() -> CertificateRow {
    CertificateRow {
        signer: None,
        serial: 6,
        node: NodeId(1),
        roles: vec![Role::Meta],
        valid_from_s: 7,
        valid_until_s: 8,
        public_key: [4; 32],
        operator: Some("o".into()),
    }
}

fn full_job() -> JobRow {
    let change = JobChange { by: "mai".into(), at: HybridTime(5), reason: "why".into() };
    JobRow {
        state: JobState::Paused,
        rate: Some(JobRate { bytes: 1 << 20, set: change.clone() }),
        lease: Some(JobLease { node: NodeId(1), fence: 2, until: HybridTime(6) }),
        progress: Some(JobProgress { done: 3, total: Some(4), unit: "stripes".into() }),
        cursor: Some(Bytes::from_static(b"row")),
        result: Some("r".into()),
        ..JobRow::new(JobId(101), JobKind::Census, change)
    }
}

/// The commands for jobs.
fn job_commands() -> [JobCommand; 4] {
    let (job, by, reason) = (JobId(101), || "mai".to_string(), || "why".to_string());
    let end = Some(JobEnd::Done("r".into()));
    let JobRow { progress, cursor, .. } = full_job();
    [
        JobCommand::CreateJob(CreateJob {
            kind: JobKind::Census,
            by: by(),
            reason: reason(),
            idle_ms: None,
            cursor: None,
        }),
        JobCommand::LeaseJob(LeaseJob { job, node: NodeId(1), lease_ms: 7, part: None }),
        JobCommand::ReportJob(ReportJob {
            job,
            fence: 2,
            lease_ms: 7,
            progress,
            cursor,
            end,
            part: None,
            failure: None,
            is_partial: false,
        }),
        JobCommand::ControlJob(ControlJob {
            job,
            request: JobRequest::Throttle(Some(1 << 20)),
            by: by(),
            reason: reason(),
        }),
    ]
}

fn full_founding() -> Founding {
    let map = ClusterMap {
        cluster: ClusterId(1),
        epoch: Epoch(2),
        nodes: vec![full_node()],
        disks: vec![full_disk()],
        pgs: vec![full_pg()],
        shards: vec![full_registry_shard()],
        code: Code::new(1, 1),
        fragment_bytes_max: 1 << 20,
        name: "c".into(),
        voters: vec![NodeId(1)],
        feature_level: 1,
        denied_nodes: vec![NodeId(2)],
        revoked_certificates: vec![6],
        ..ClusterMap::empty()
    };
    Founding::new(map, vec![full_access_key()])
}

#[test]
fn registry_rows_are_those_of_the_golden_file() {
    let code = Code::new(1, 1);
    let header = MapHeader {
        cluster: ClusterId(1),
        epoch: Epoch(2),
        code,
        fragment_bytes_max: 1 << 20,
        name: "c".into(),
        voters: vec![NodeId(1)],
        feature_level: 1,
        next_node: NodeId(3),
        next_writer: WriterId(4),
        denied: vec![NodeId(2)],
        revoked: vec![RevokedCertificate { serial: 6, valid_until_s: 7 }],
        next_pg: None,
        guards_replicas: false,
        security: None,
        pools: None,
        sets: Vec::new(),
        removed_moves: None,
        calendar: Default::default(),
    };
    let bucket = BucketRow {
        bucket: BUCKET,
        name: "photos".into(),
        created: HybridTime(5),
        state: BucketState::Active,
        owner: "root".into(),
        location: Some("eu".into()),
        attempt: None,
        reopening: false,
        documents: Vec::new(),
        rules: None,
        unsettled: false,
        changed: Vec::new(),
    };
    let numbered = BucketRow { attempt: Some(3 << 16 | 1), reopening: true, ..bucket.clone() };
    let used = Some(UsedToken { node: NodeId(1), public_key: [4; 32] });
    let token = JoinTokenRow {
        hash: [7; 32],
        expires: HybridTime(5),
        roles: vec![Role::Meta],
        used: None,
        names: Vec::new(),
        admitted: Vec::new(),
    };
    let used_token = JoinTokenRow { used, ..token.clone() };
    assert_golden(
        "meta_registry_rows.hex",
        &[
            ("header", rows::encode(&header)),
            ("header-guarding-replicas", rows::encode(&MapHeader { guards_replicas: true, ..header.clone() })),
            (
                "header-with-calendar",
                rows::encode(&MapHeader { calendar: clock_row().note.calendar, ..header.clone() }),
            ),
            ("header-with-pools", rows::encode(&MapHeader { pools: Some(super::pools::cold()), ..header.clone() })),
            ("node", rows::encode(&NodeRow { node: full_node(), public_key: Some([4; 32]) })),
            ("disk", rows::encode(&full_disk())),
            ("pg", rows::encode(&full_pg())),
            ("shard", rows::encode(&full_registry_shard())),
            ("voter", rows::encode(&VoterRecord { node: NodeId(1), log: 2, boot: 3, floor: 4, session: None })),
            ("writer", rows::encode(&WriterRow { node: NodeId(1), at: HybridTime(5) })),
            ("bucket", rows::encode(&bucket)),
            ("bucket-in-attempt", rows::encode(&numbered)),
            ("bucket-name", rows::encode(&BucketName { name: "photos".into() })),
            ("access-key", rows::encode(&full_access_key())),
            ("join-token", rows::encode(&token)),
            ("buckets-by-account", rows::encode(&BucketsByAccount { through: Some("photos".into()), complete: true })),
            ("used-join-token", rows::encode(&used_token)),
            ("certificate", rows::encode(&full_certificate())),
            ("job", rows::encode(&full_job())),
            (
                "disk-history",
                rows::encode(&DiskHistory {
                    boot: Some(full_disk_boot()),
                    since: Some(HybridTime(5)),
                    restarted: None,
                }),
            ),
        ],
    );
}

/// The record that every founding voter proposes; `plinth init` writes it after the version byte 1.
#[test]
fn founding_record_is_that_of_the_golden_file() {
    let (name, record) = line("founding-record", &full_founding());
    assert_golden("founding_record.hex", &[(name, [&[1], record.as_slice()].concat())]);
}

/// What the Raft log holds inside a batch, command by command.
#[test]
fn object_commands_are_those_of_the_golden_file() {
    let (bucket, key, upload) = (BUCKET, || "k".to_owned(), UploadId(6));
    let expectation = || expect(ExpectationKind::Matches, Some("\"e\""));
    let object = full_object();
    let part = full_part(&object);
    let put = PutObject {
        checksum: object.checksum.clone(),
        expectation: expectation(),
        ..put_stripes("k", vec![full_stripe()])
    };
    let (algorithm, kind) = (Some(ChecksumAlgorithm::Crc32c), Some(ChecksumKind::Composite));
    let create = CreateUpload {
        bucket,
        key: key(),
        upload,
        headers: headers(),
        algorithm,
        kind,
        acl: None,
        initiator: None,
        lock: None,
        tags: Vec::new(),
        envelope: None,
        replica: None,
        class: Default::default(),
    };
    let complete = CompleteUpload {
        bucket,
        key: key(),
        upload,
        parts: vec![CompletePart { number: 2, etag: "e".into(), checksum: Some(Bytes::from_static(&[1])) }],
        expectation: expectation(),
        size_bytes: Some(1_000),
        checksum: object.checksum.clone(),
    };
    let filled =
        FilledIn { owner: full_owner(), stripe: StripeId::new(WriterId(5), 9, 0), fragments: 5, generation: None };
    let groups = vec![MovedGroup {
        is_open: false,
        pg: PgId(1),
        slots: vec![MovedSlot { slot: 1, since: 2, from: None, settled: false }],
        generation: 2,
    }];
    let moves = SlotMoves { moves: 3, groups, complete: true };
    let condemn = Condemn { orphans: vec![Orphan { owner: full_owner(), stripe: stripe(1, 9) }] };
    let token = ClientToken { scope: 8, parameters: 9, retention_ms: 10, strict: true };
    let mutation = Mutation {
        group: SHARD,
        request: RequestId(7),
        writer: Some(WriterId(5)),
        token: Some(token),
        command: Command::Bucket(BucketCommand::OpenBucket(bucket)),
        issued: None,
        seen: None,
        actor: None,
        is_room_sought: false,
    };
    assert_golden(
        "meta_object_commands.hex",
        &[
            line("mutation", &mutation),
            line("put-object", &Command::Object(ObjectCommand::PutObject(put))),
            line("put-inline", &Command::Object(ObjectCommand::PutObject(put_inline("k", b"bytes")))),
            line(
                "delete-object",
                &Command::Object(ObjectCommand::DeleteObject(DeleteObject {
                    expectation: expectation(),
                    ..delete("k")
                })),
            ),
            line("create-upload", &Command::Object(ObjectCommand::CreateUpload(create))),
            line(
                "put-part",
                &Command::Object(ObjectCommand::PutPart(PutPart { bucket, key: key(), upload, number: 2, part })),
            ),
            line("complete-upload", &Command::Object(ObjectCommand::CompleteUpload(complete))),
            line(
                "abort-upload",
                &Command::Object(ObjectCommand::AbortUpload(AbortUpload { bucket, key: key(), upload })),
            ),
            line("open-bucket", &Command::Bucket(BucketCommand::OpenBucket(bucket))),
            line("close-bucket", &Command::Bucket(BucketCommand::CloseBucket(bucket))),
            line("fill-in", &Command::Job(JobCommand::FillIn(filled))),
            line(
                "finish-deletes",
                &Command::Job(JobCommand::FinishDeletes(FinishDeletes { rows: vec![Bytes::from_static(b"row")] })),
            ),
            line("raise-fence", &Command::Cluster(ClusterCommand::RaiseFence(WriterId(5)))),
            line("raise-rules", &Command::Cluster(ClusterCommand::RaiseRules(RULES_STRICT))),
            line("take-apart", &Command::Job(JobCommand::TakeApart)),
            line("owe-moved", &Command::Job(JobCommand::ScanMoved)),
            line("condemn", &Command::Job(JobCommand::Condemn(condemn))),
            line("restore", &Command::Job(JobCommand::Restore(Restore { stripes: vec![stripe(1, 9).stripe] }))),
            line("learn-moves", &Command::Job(JobCommand::LearnMoves(moves))),
            line(
                "open-attempt",
                &Command::Bucket(BucketCommand::OpenAttempt(BucketAttempt { bucket, attempt: 3 << 16 | 1 })),
            ),
            line(
                "close-attempt",
                &Command::Bucket(BucketCommand::CloseAttempt(BucketAttempt { bucket, attempt: 3 << 16 | 1 })),
            ),
        ],
    );
}

#[test]
fn system_commands_are_those_of_the_golden_file() {
    let bucket = BUCKET;
    let (name, owner, location) = ("photos".into(), "root".into(), Some("eu".into()));
    let create = CreateBucket { bucket, name, owner, location, numbered: false, access: None, changes: Vec::new() };
    let attempt = || BucketAttempt { bucket, attempt: 3 << 16 | 1 };
    let placement = ChangePlacement {
        planned_on: Epoch(2),
        add: vec![full_pg()],
        close: vec![PgId(7)],
        code: Some(Code::new(1, 1)),
    };
    let disk_state =
        SetDiskState { disk: DiskId(9), state: Some(State::Up), used_bytes: Some(5), quarantined: Some(3) };
    let token = JoinTokenRow {
        hash: [7; 32],
        expires: HybridTime(5),
        roles: vec![Role::Meta],
        used: None,
        names: Vec::new(),
        admitted: Vec::new(),
    };
    let register = RegisterNode { node: full_node(), public_key: Some([4; 32]) };
    let voter = VoterRecord { node: NodeId(1), log: 2, boot: 3, floor: 4, session: None };
    let [create_job, lease_job, report_job, control_job] = job_commands();
    assert_golden(
        "meta_system_commands.hex",
        &[
            line("create-bucket", &Command::Bucket(BucketCommand::CreateBucket(create.clone()))),
            line(
                "create-numbered-bucket",
                &Command::Bucket(BucketCommand::CreateBucket(CreateBucket { numbered: true, ..create })),
            ),
            line("activate-attempt", &Command::Bucket(BucketCommand::ActivateAttempt(attempt()))),
            line("begin-delete-attempt", &Command::Bucket(BucketCommand::BeginDeleteAttempt(bucket))),
            line("reopen-bucket", &Command::Bucket(BucketCommand::ReopenBucket(attempt()))),
            line("remove-attempt", &Command::Bucket(BucketCommand::RemoveAttempt(attempt()))),
            line("activate-bucket", &Command::Bucket(BucketCommand::ActivateBucket(bucket))),
            line("begin-delete-bucket", &Command::Bucket(BucketCommand::BeginDeleteBucket(bucket))),
            line("keep-bucket", &Command::Bucket(BucketCommand::KeepBucket(bucket))),
            line("remove-bucket", &Command::Bucket(BucketCommand::RemoveBucket(bucket))),
            line("register-writer", &Command::Cluster(ClusterCommand::RegisterWriter(NodeId(1)))),
            line("found", &Command::Cluster(ClusterCommand::Found(Box::new(full_founding())))),
            line("register-node", &Command::Cluster(ClusterCommand::RegisterNode(register.clone()))),
            line("register-disk", &Command::Cluster(ClusterCommand::RegisterDisk(full_disk()))),
            line(
                "announce-address",
                &Command::Cluster(ClusterCommand::AnnounceAddress(NodeAddress {
                    node: NodeId(1),
                    address: "10.0.0.9:7000".into(),
                })),
            ),
            line(
                "set-node-state",
                &Command::Cluster(ClusterCommand::SetNodeState(SetNodeState {
                    node: NodeId(1),
                    state: State::Suspect,
                })),
            ),
            line("set-disk-state", &Command::Cluster(ClusterCommand::SetDiskState(disk_state))),
            line("change-placement", &Command::Cluster(ClusterCommand::ChangePlacement(placement))),
            line(
                "set-voters",
                &Command::Cluster(ClusterCommand::SetVoters(SetVoters { shard: full_registry_shard() })),
            ),
            line("create-access-key", &Command::Iam(IamCommand::CreateAccessKey(full_access_key()))),
            line("revoke-access-key", &Command::Iam(IamCommand::RevokeAccessKey("AK".into()))),
            line("create-join-token", &Command::Cluster(ClusterCommand::CreateJoinToken(token))),
            line(
                "consume-join-token",
                &Command::Cluster(ClusterCommand::ConsumeJoinToken(ConsumeJoinToken {
                    hash: [7; 32],
                    roles: vec![Role::Meta],
                })),
            ),
            line("record-voter", &Command::Cluster(ClusterCommand::RecordVoter(voter))),
            line(
                "admit-node",
                &Command::Cluster(ClusterCommand::AdmitNode(Box::new(AdmitNode {
                    token: [7; 32],
                    register: register.clone(),
                }))),
            ),
            line("revoke-join-token", &Command::Cluster(ClusterCommand::RevokeJoinToken([7; 32]))),
            line("record-certificate", &Command::Cluster(ClusterCommand::RecordCertificate(full_certificate()))),
            line("revoke-certificate", &Command::Cluster(ClusterCommand::RevokeCertificate(6))),
            line("raise-feature-level", &Command::Cluster(ClusterCommand::RaiseFeatureLevel(2))),
            line("deny-node", &Command::Cluster(ClusterCommand::DenyNode(DenyNode { node: NodeId(2), denied: true }))),
            line("create-job", &Command::Job(create_job)),
            line("lease-job", &Command::Job(lease_job)),
            line("report-job", &Command::Job(report_job)),
            line("control-job", &Command::Job(control_job)),
            line("record-disk", &Command::Cluster(ClusterCommand::RecordDisk(full_disk_boot()))),
        ],
    );
}

/// A striped object should take about 190 bytes of rows; LIST reads far less.
#[test]
fn rows_of_a_striped_object_are_small() {
    let mut shard = shard();
    shard.run(Command::Object(ObjectCommand::PutObject(put_stripes("photos/2026/11/a.jpg", vec![stripe(1, 1 << 20)]))));
    let view = shard.machine.store().view();
    let key = row_keys::object(BUCKET, "photos/2026/11/a.jpg");
    let row = view.get(Family::Objects, &key).unwrap().unwrap();
    let body = view.get(Family::Bodies, &key).unwrap().unwrap();
    assert!(row.len() <= 64, "{}", row.len());
    assert!(row.len() + body.len() + 2 * key.len() <= 280, "{} {}", row.len(), body.len());
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(256))]

    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>, tail: Vec<u8>) {
        let mut versioned = vec![ROW_VERSION];
        versioned.extend_from_slice(&tail);
        for row in [&bytes, &versioned] {
            let _ = rows::decode::<ObjectRow>(Family::Objects, row);
            let _ = rows::decode::<ObjectBody>(Family::Bodies, row);
            let _ = rows::decode::<UploadRow>(Family::Uploads, row);
            let _ = rows::decode::<PartRow>(Family::Parts, row);
            let _ = rows::decode::<DeferredDelete>(Family::Deletes, row);
            let _ = rows::decode::<MissingFragments>(Family::FillIns, row);
            let _ = rows::decode::<Remembered>(Family::Tokens, row);
            let _ = Kept::<ShardRow>::decode(Family::State, row);
            let _ = Kept::<MapHeader>::decode(Family::Registry, row);
            let _ = Kept::<NodeRow>::decode(Family::Registry, row);
            let _ = Kept::<PlacementGroup>::decode(Family::Registry, row);
        }
    }

    /// One changed byte in a real row: read as something or refused, never a panic.
    #[test]
    fn damaged_rows_never_panic(at in 0usize..400, bit in 0u8..8) {
        let lacking = MissingFragments { at: HybridTime(5), owner: full_owner(), stripe: full_stripe() };
        let body = ObjectBody { headers: headers(), body: Body::Stripes(vec![full_stripe(), stripe(2, 7)]), compression: None, envelope: None };
        for mut row in [rows::encode(&lacking), rows::encode(&body), rows::encode(&full_object())] {
            let at = at % row.len();
            row[at] ^= 1 << bit;
            let _ = Kept::<MissingFragments>::decode(Family::FillIns, &row).map(|kept| kept.encode());
            let _ = rows::decode::<ObjectBody>(Family::Bodies, &row);
            let _ = rows::decode::<ObjectRow>(Family::Objects, &row);
        }
    }
}

#[test]
fn stamps_of_the_map_keep_their_bytes() {
    let first = rows::MapStamp { revision: 3, epoch: Epoch(2) };
    let stamp = rows::encode(&first);
    let revision = rows::encode(&rows::MapRevision { revision: 300, first });
    assert_golden("meta_map_rows.hex", &[("map-stamp", stamp), ("map-revision", revision)]);
}

#[test]
fn rows_of_garbage_collection_keep_their_bytes() {
    let (at, version, bucket, key) = (HybridTime(9), HybridTime(8), BUCKET, || "k".to_string());
    let periods = GarbagePeriods { retention_ms: 1, condemned_ms: 2 };
    let point = rows::SafePoint { at, periods, holds: 3, pending_bytes: 4, counted_after: version };
    let hold = ReadHold { bucket, key: key(), version, node: NodeId(5), read: 6, since: at };
    let (upload, disk) = (UploadId(6), DiskId(7));
    let (stripes, known) = (vec![stripe(1, 9)], Some(version));
    let delete = DeferredDelete {
        at,
        bucket,
        key: key(),
        stripes,
        upload: None,
        part: None,
        copies: None,
        version: known,
        id: None,
        lock: None,
        release: None,
    };
    assert_golden(
        "meta_garbage_rows.hex",
        &[
            ("safe-point", rows::encode(&point)),
            ("deferred-delete", rows::encode(&delete)),
            ("discarded-upload", rows::encode(&DiscardedUpload { at, from: None, version: known, lock: None })),
            ("hold-key", row_keys::hold(&hold)),
            ("hold", rows::encode(&rows::HoldRow { hold, until: at, began: at })),
            ("kept-part-key", row_keys::kept_part(&row_keys::part(bucket, "k", upload, 2))),
            ("kept-upload-key", row_keys::kept_upload(at, &row_keys::upload(bucket, "k", upload))),
            ("kept-upload", rows::encode(&rows::KeptUpload { bucket, key: key(), upload, version })),
            ("parked-key", row_keys::parked(disk, &row_keys::deferred(at, 1, 2))),
            ("parked-count-key", row_keys::parked_count(disk)),
            ("parked-count", rows::encode(&rows::ParkedCount { disk, rows: 3 })),
        ],
    );
}

#[test]
fn rows_of_the_iam_directory_keep_their_bytes() {
    use plinth_protocol::iam::{EntityKey, EntityKind};
    let entity = EntityKey { account: "a".into(), kind: EntityKind::User, name: "u".into() };
    assert_golden(
        "meta_directory_rows.hex",
        &[
            ("header-key", row_keys::directory_header()),
            ("header", rows::encode(&rows::DirectoryHeader { number: 1, bytes: 2, removals: 3, horizon: 4 })),
            ("row-key", row_keys::directory_row(300)),
            ("stamp-key", row_keys::directory_stamp(&entity)),
            ("account-key", row_keys::directory_account("a")),
            ("removal-key", row_keys::directory_removal(300)),
            ("stamp", rows::encode(&rows::DirectoryStamp { number: 300, bytes: 2, reserved_until_ms: Some(3) })),
            ("key-owner-key", row_keys::key_owner("K")),
            ("key-owner", rows::encode(&rows::KeyOwner { account: "a".into() })),
        ],
    );
}

#[test]
fn rows_of_versions_keep_their_bytes() {
    use plinth_protocol::bucket::DocumentKind;
    use plinth_protocol::object::lock::{LegalHold, ObjectLock};
    let (at, id, bucket) = (HybridTime(9), Some(VersionId(0x0102)), BUCKET);
    let body = row_keys::body(bucket, KEY, id);
    let lock = Some(ObjectLock { legal_hold: Some(LegalHold::Off), ..ObjectLock::default() });
    let (key, stripes) = ("k".into(), vec![stripe(1, 9)]);
    let delete = DeferredDelete {
        at,
        bucket,
        key,
        stripes,
        upload: None,
        part: None,
        copies: None,
        version: None,
        id,
        lock,
        release: None,
    };
    let open = OpenBucketRow {
        opened: at,
        objects: 1,
        bytes: 2,
        attempt: None,
        quota: None,
        markers: Some(3),
        has_rules: true,
        min_kek_version: None,
        gate: None,
        snapshot_at: None,
        ahead: None,
        imported_at: None,
        pause: None,
    };
    assert_golden(
        "meta_version_rows.hex",
        &[
            ("body-key", body.clone()),
            ("history-key", row_keys::history(bucket, KEY, at)),
            ("index-key", row_keys::index(&body)),
            ("index", rows::encode(&VersionRow { modified: at, stripes: true, gone: true })),
            ("gone-key", row_keys::gone(at, &body)),
            ("gone", rows::encode(&GoneVersion { modified: at })),
            ("rules-key", row_keys::bucket_rules(bucket)),
            ("document-key", row_keys::document(bucket, DocumentKind::Inventory, "daily")),
            ("open-bucket", rows::encode(&open)),
            ("deferred-delete", rows::encode(&delete)),
            ("discarded-upload", rows::encode(&DiscardedUpload { at, from: None, version: None, lock })),
        ],
    );
}

fn clock_row() -> rows::ClockRow {
    use plinth_protocol::cluster::calendar::{Calendar, ClockNote, Correction, LogGap};
    let calendar = Calendar(vec![Correction { from_ms: 400, skipped_ms: 800_000 }]);
    let note = ClockNote { calendar, lead_ms: Some(900_000) };
    let gaps = vec![LogGap { from_ms: 300, to_ms: 900_000 }];
    rows::ClockRow { note, gaps, corrections: vec![(899_700, 800_000)] }
}
