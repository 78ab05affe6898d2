//! Tests of a shard leader's background tasks: raising the shard's rules to the latest version, and removing the rows
//! that large deletions have left.

use crate::harness::*;
use plinth_meta::MetaLimits;
use plinth_protocol::meta::*;
use plinth_protocol::object::{Body, PartRow, StoredHeaders};
use plinth_protocol::stripe::{Code, StripeRef};
use plinth_protocol::*;
use std::sync::atomic::{AtomicU64, Ordering};

fn create_upload(key: &str, upload: UploadId) -> Command {
    let headers = StoredHeaders { standard: vec![], user: vec![] };
    Command::Object(ObjectCommand::CreateUpload(CreateUpload {
        bucket: BUCKET,
        key: key.into(),
        upload,
        headers,
        algorithm: None,
        kind: None,
        acl: None,
        initiator: None,
        lock: None,
        tags: Vec::new(),
        envelope: None,
        replica: None,
        class: Default::default(),
    }))
}

fn put_part(key: &str, upload: UploadId, number: u16) -> Command {
    let stripe = StripeRef {
        stripe: StripeId::new(WriterId(1), upload.0 as u64 * 1_000 + u64::from(number), 0),
        pg: PgId(0),
        generation: 1,
        code: Code::new(1, 0),
        payload_bytes: 9,
        fragment_payload_bytes: 9,
        missing: None,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    };
    let (modified, request) = (HybridTime(0), RequestId(0));
    let body = Body::Stripes(vec![stripe]);
    let part = PartRow {
        size_bytes: 9,
        md5: [0; 16],
        modified,
        checksum: None,
        body,
        request,
        compression: None,
        envelope: None,
    };
    Command::Object(ObjectCommand::PutPart(PutPart { bucket: BUCKET, key: key.into(), upload, number, part }))
}

/// Completes an upload of one part.
fn complete_upload(key: &str, upload: UploadId) -> Command {
    let parts = vec![CompletePart { number: 1, etag: "0".repeat(32), checksum: None }];
    let (bucket, key) = (BUCKET, key.into());
    let (expectation, size_bytes, checksum) = (None, None, None);
    Command::Object(ObjectCommand::CompleteUpload(CompleteUpload {
        bucket,
        key,
        upload,
        parts,
        expectation,
        size_bytes,
        checksum,
    }))
}

/// Waits until the shard decides by the strict rules, as a client can tell: those refuse the id of a finished upload.
async fn await_strict_rules(cluster: &Cluster) {
    let round = AtomicU64::new(0);
    let strict = until(|| async {
        let upload = UploadId(100 + u128::from(round.fetch_add(1, Ordering::Relaxed)));
        let key = format!("rules{}", upload.0);
        assert_eq!(cluster.run(SHARD, create_upload(&key, upload)).await, Outcome::Done);
        assert!(matches!(cluster.run(SHARD, put_part(&key, upload, 1)).await, Outcome::Part(_)));
        let object = cluster.run(SHARD, complete_upload(&key, upload)).await;
        assert!(matches!(object, Outcome::Object(_)), "{object:?}");
        matches!(cluster.run(SHARD, create_upload(&key, upload)).await, Outcome::Refused(_)).then_some(())
    });
    strict.await.expect("nobody has told the shard to decide by the strict rules");
}

#[test]
fn a_leader_has_its_shard_decide_by_the_latest_rules_and_its_followers_go_on_by_them() {
    on_virtual_time(async {
        let cluster = Cluster::started(3).await;
        cluster.open_bucket().await;
        await_strict_rules(&cluster).await;
        // The next leader finds them in its rows: the first command that it decides is decided by them.
        assert_eq!(cluster.run(SHARD, create_upload("k", UploadId(1))).await, Outcome::Done);
        assert!(matches!(cluster.run(SHARD, put_part("k", UploadId(1), 1)).await, Outcome::Part(_)));
        assert!(matches!(cluster.run(SHARD, complete_upload("k", UploadId(1))).await, Outcome::Object(_)));
        cluster.kill(cluster.await_leader(SHARD).await);
        let again = cluster.run(SHARD, create_upload("k", UploadId(1))).await;
        assert!(matches!(again, Outcome::Refused(_)), "{again:?}");
    });
}

/// Whoever leads takes apart what heavy commands put off.
#[test]
fn dropped_uploads_are_taken_apart_by_whoever_leads() {
    on_virtual_time(async {
        let cluster = Cluster::started(3).await;
        cluster.open_bucket().await;
        await_strict_rules(&cluster).await;
        // Rounds from before the rules leave their uploads open.
        let Reply::ShardStat(before) = cluster.query(SHARD, Query::ShardStat).await else {
            panic!("the shard's counts")
        };
        let upload = UploadId(7);
        let key = || "big".to_string();
        assert_eq!(cluster.run(SHARD, create_upload("big", upload)).await, Outcome::Done);
        for number in 1..=150u16 {
            assert!(matches!(cluster.run(SHARD, put_part("big", upload, number)).await, Outcome::Part(_)));
        }
        let abort = AbortUpload { bucket: BUCKET, key: key(), upload };
        assert_eq!(cluster.run(SHARD, Command::Object(ObjectCommand::AbortUpload(abort))).await, Outcome::Done);
        cluster.kill(cluster.await_leader(SHARD).await);
        let done = until(|| async {
            let Reply::ShardStat(stat) = cluster.query(SHARD, Query::ShardStat).await else { return None };
            // All parts are of one key: their stripes share a row.
            (stat.discards.is_none() && stat.deferred_deletes > 0).then_some(stat)
        });
        let stat = done.await.expect("taken apart");
        assert_eq!((stat.uploads, stat.deferred_deletes), (before.uploads, 1));
    });
}

#[test]
fn leaders_fence_writers_that_were_handed_out_long_ago() {
    on_virtual_time(async {
        let cluster = Cluster::new(3, MetaLimits { writer_age_ms: 1_000, ..quick_limits() });
        for node in 1..=3 {
            cluster.start(NodeId(node)).await.unwrap();
        }
        // Shards serve before the system group has founded the cluster.
        cluster.map().await;
        let register = || cluster.run(GROUP_SYSTEM, Command::Cluster(ClusterCommand::RegisterWriter(NodeId(1))));
        let Outcome::Writer(first) = register().await else { panic!("a writer") };
        let fenced = until(|| async {
            // The system group's time goes on with its log.
            let Outcome::Writer(last) = register().await else { panic!("a writer") };
            let Reply::ShardStat(stat) = cluster.query(SHARD, Query::ShardStat).await else {
                panic!("the shard's counts")
            };
            assert!(stat.fence.0 <= last.0 + 1, "whoever comes next is above it");
            (stat.fence > first).then_some(())
        });
        fenced.await.expect("the first writer is fenced");
    });
}
