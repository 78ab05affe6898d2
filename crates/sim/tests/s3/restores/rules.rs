//! Tests of how a restore treats the rules of buckets, and changes that were in progress during the backup.

use super::*;
use crate::s3::client::OTHER_KEY;
use crate::s3::snapshots::derive;
use plinth_protocol::bucket::lifecycle::FilterForm;
use plinth_protocol::bucket::{BucketChange, BucketRules, Versioning};
use plinth_protocol::events::{EventKind, EventRule, Notifications};
use plinth_protocol::meta::{BucketAttempt, BucketCommand, ConfigureBucket, CreateBucket, Outcome};
use plinth_protocol::replication::*;
use plinth_protocol::{BucketId, GROUP_SYSTEM};

impl Server {
    async fn configure(&self, bucket: &str, change: BucketChange) {
        let is_of_operators = matches!(change, BucketChange::Replication(ReplicationChange::Stand(_)));
        let sender = if is_of_operators { &self.operator } else { &self.client };
        let outcome = sender.configure_bucket(&self.row(bucket).await, change).await.unwrap();
        assert!(matches!(outcome, Outcome::Bucket(_)), "{outcome:?}");
    }

    async fn rules(&self, bucket: &str) -> BucketRules {
        BucketRules { revision: 0, ..self.row(bucket).await.rules().clone() }
    }

    /// Returns how many queues of events and of replication the shards have.
    async fn queues(&self) -> (usize, usize) {
        let (mut events, mut copies) = (0, 0);
        for group in self.client.all_groups().into_iter().skip(1) {
            events += self.client.queues(group, soon()).await.unwrap().len();
            copies += self.client.copy_queues(group, soon()).await.unwrap().len();
        }
        (events, copies)
    }

    async fn step(&self, group: GroupId, command: BucketCommand) -> Outcome {
        let outcome = self.client.mutate(group, command.into(), None, soon()).await.unwrap();
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        outcome
    }
}

/// Returns the changes that have a bucket tell of new objects, and replicate them.
fn outward_rules(bucket: String, account: String) -> [BucketChange; 2] {
    let (arn, kinds, [prefix, suffix]) = ("arn:aws:sqs:::all".into(), vec![EventKind::AnyCreated], Default::default());
    let rules = vec![EventRule { id: "r".into(), arn, kinds, prefix, suffix, filters: Vec::new() }];
    let rule = ReplicationRule {
        id: "r".into(),
        enabled: true,
        priority: None,
        filter: ReplicationFilter { form: FilterForm::Single, prefix: None, tags: Vec::new(), not: None },
        destination: Destination { target: "south".into(), bucket: "copy".into() },
        arn: "arn:aws:s3:::copy".into(),
        markers: Some(true),
        existing: None,
        replica_changes: None,
        kms_objects: None,
        kms_key: None,
        names_class: false,
    };
    let replication = Replication {
        bucket: bucket.clone(),
        account: account.clone(),
        role: "south".into(),
        rules: vec![rule],
        is_checked: false,
    };
    [
        BucketChange::Notifications(Notifications { bucket, account, rules }),
        BucketChange::Replication(ReplicationChange::Configure(replication)),
    ]
}

#[tokio::test]
async fn rules_come_back_and_act_only_on_what_clients_write_afterwards() {
    let (old, new, beside) =
        tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW), Server::alone(ClusterId(3), NEW));
    let s3 = &old.s3;
    s3.done(request("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true")).await;
    for change in outward_rules(s3.own("bucket"), s3.own("account-1")) {
        s3.configure("bucket", change).await;
    }
    let held = with_md5(request("PUT", "/bucket/held").body("a")).header("x-amz-object-lock-legal-hold", "ON");
    let held = crate::s3::versions::id(&s3.done(held).await);
    let default = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
        <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    s3.set("/bucket?object-lock", default).await;
    let retained = crate::s3::versions::id(&s3.done(with_md5(request("PUT", "/bucket/retained").body("b"))).await);
    derive(s3, "bucket", OriginKind::Snapshot, "then").await;
    old.back_up().await;
    let (rules, bare) = (s3.rules("bucket").await, BucketRules::default());

    old.restore(&beside, RestoreRequest::new(Scope::Cluster { is_beside: true })).await.unwrap();
    assert_eq!(beside.rules("bucket").await, BucketRules { versioning: rules.versioning, lock: rules.lock, ..bare });
    old.back_up().await;
    old.restore(&new, whole()).await.unwrap();
    assert_eq!((new.rules("bucket").await, new.buckets().await.len(), new.queues().await), (rules.clone(), 1, (0, 0)));
    let delete = |key, id| request("DELETE", &format!("/bucket/{key}?versionId={id}"));
    new.over_tls(delete("held", &held)).await.expect_status(403);
    new.over_tls(delete("retained", &retained)).await.expect_status(403);
    new.set("/bucket/held?legal-hold", "<LegalHold><Status>OFF</Status></LegalHold>").await;
    new.done(delete("held", &held)).await;
    new.done(with_md5(request("PUT", "/bucket/k").body("c"))).await;
    assert_eq!(new.queues().await, (1, 1));

    // Over a living bucket they are set back, too.
    new.configure("bucket", BucketChange::Replication(ReplicationChange::Remove)).await;
    let none = Notifications { bucket: new.own("bucket"), account: new.own("account-1"), rules: Vec::new() };
    new.configure("bucket", BucketChange::Notifications(none)).await;
    old.restore(&new, RestoreRequest { keeps_new: true, ..old.over("bucket") }).await.unwrap();
    assert_eq!(new.rules("bucket").await, rules);
    assert_eq!(new.current("bucket").await.into_keys().collect::<Vec<_>>(), ["held", "k", "retained"]);
}

#[tokio::test]
async fn a_restored_standby_takes_no_version_again_that_was_deleted_before_or_after_the_restore() {
    let (old, new) = tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW));
    let (s3, time) = (&old.s3, (plinth_node::clock::wall_clock_ms() - 86_400_000) << 16);
    let replica = |method, number: u64, generation: u64| {
        let header = format!("1,{number:032x},{},north,{generation},,,", time + number);
        request(method, "/bucket/k").header("x-plinth-replica", &header)
    };
    let delete = |number: u64| request("DELETE", &format!("/bucket/k?versionId={number:032x}"));
    s3.done(request("PUT", "/bucket")).await;
    s3.keep_versions("bucket", "Enabled").await;
    let all = [("PUT", 1), ("DELETE", 2), ("PUT", 3), ("PUT", 4)];
    for (method, number) in all {
        s3.done(replica(method, number, 0)).await;
    }
    s3.done(delete(1)).await;
    let standby = Standing { generation: 7, is_standby: true, ..Standing::default() };
    s3.configure("bucket", BucketChange::Replication(ReplicationChange::Stand((Standing::default(), standby)))).await;
    old.back_up().await;
    old.restore(&new, whole()).await.unwrap();

    assert_eq!(new.rules("bucket").await, s3.rules("bucket").await);
    assert_same(&new.objects("bucket").await, &s3.objects("bucket").await);
    assert_eq!(new.rows("bucket").await, s3.rows("bucket").await);
    assert!(new.over_tls(request("PUT", "/bucket/k")).await.status >= 400);
    assert!(new.over_tls(replica("PUT", 5, 6)).await.status >= 400);
    let standing = new.rules("bucket").await.standing();
    let active = Standing { is_standby: false, ..standing.clone() };
    new.configure("bucket", BucketChange::Replication(ReplicationChange::Stand((standing, active)))).await;
    for number in [2, 4] {
        new.done(delete(number)).await;
    }
    for (method, number) in all {
        new.over_tls(replica(method, number, 7)).await;
    }
    assert_eq!(new.all_versions("bucket").await.1, [("k".into(), format!("{:032x}", 3), false)]);
    new.done(replica("PUT", 5, 7)).await;
}

#[tokio::test]
async fn buckets_that_were_being_created_deleted_or_changed_are_absent_or_whole() {
    let (old, new) = tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW));
    let s3 = &old.s3;
    for bucket in ["changed", "closed", "full"] {
        s3.done(request("PUT", &format!("/{bucket}"))).await;
    }
    s3.store("/full/k", 9000).await;
    s3.store_parts(request("POST", "/changed/customer?uploads"), &[(3, 9000)]).await;
    let upload = s3.done(request("POST", "/changed/open?uploads")).await.element("UploadId").unwrap();
    s3.store(&format!("/changed/open?partNumber=1&uploadId={upload}"), 9000).await;
    old.back_up().await;
    let (name, owner, bucket) = (s3.own("opening"), s3.own("account-1"), BucketId(77));
    let create = CreateBucket { bucket, name, owner, location: None, numbered: true, access: None, changes: vec![] };
    s3.step(GROUP_SYSTEM, BucketCommand::CreateBucket(create)).await;
    let (bucket, change) = (s3.row("changed").await.bucket, BucketChange::Versioning(Versioning::Enabled));
    s3.step(
        GROUP_SYSTEM,
        BucketCommand::ConfigureBucket(ConfigureBucket { bucket, change, revision: None, over: None }),
    )
    .await;
    for name in ["closed", "full"] {
        let bucket = s3.row(name).await.bucket;
        let Outcome::Bucket(row) = s3.step(GROUP_SYSTEM, BucketCommand::BeginDeleteAttempt(bucket)).await else {
            panic!()
        };
        // Every shard that has nothing of it has closed it.
        let has_nothing = |group: &GroupId| name == "closed" || *group != s3.client.group_of(bucket, "k");
        for group in s3.client.all_groups().into_iter().skip(1).filter(has_nothing) {
            s3.step(group, BucketCommand::CloseAttempt(BucketAttempt { bucket, attempt: row.attempt.unwrap() })).await;
        }
    }
    old.back_up().await;

    old.restore(&new, whole()).await.unwrap();
    assert_eq!(new.buckets().await, ["changed", "closed", "full"].map(|name| new.own(name)));
    assert!(new.done(request("GET", "/full/k")).await.body == content(9000));
    assert!(new.done(request("GET", "/changed/customer")).await.body == content(9000));
    assert!(new.done(request("GET", "/changed?uploads")).await.elements("UploadId").is_empty());
    assert!(new.store("/changed/k", 1).await.header("x-amz-version-id").is_some());
    new.store("/closed/k", 1).await;
    new.done(request("PUT", "/opening")).await;
    // In the target, too, a deletion may have stopped half-way.
    old.restore(s3, RestoreRequest { when: When::Latest, ..old.bucket("closed", None, None) }).await.unwrap();
    s3.store("/closed/k", 1).await;
}

#[tokio::test]
async fn another_owner_gets_every_object_and_the_first_one_keeps_no_access() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    s3.done(request("PUT", "/bucket").header("x-plinth-bucket-scope", "atomic")).await;
    s3.set("/bucket?ownershipControls", &ownership("ObjectWriter")).await;
    let granted = format!("id={}", s3.own("account-1"));
    s3.done(request("PUT", "/bucket/granted").header("x-amz-grant-full-control", &granted).body(content(9000))).await;
    s3.done(request("PUT", "/bucket/kms").header("x-amz-server-side-encryption", "aws:kms").body(content(9000))).await;
    s3.store_parts(request("POST", "/bucket/first?uploads"), &[(1, 9000)]).await;
    s3.done(rename("first", "renamed")).await;
    old.back_up().await;
    let for_owner = |new_name: Option<&str>, keys, owner| {
        let (name, new_name) = (s3.own("bucket"), new_name.map(|name| s3.own(name)));
        RestoreRequest::new(Scope::Bucket { name, keys, new_name, new_owner: Some(s3.own(owner)) })
    };
    for (request, reason) in
        [(for_owner(None, None, "account-2"), "belongs to"), (for_owner(Some("x"), None, "nobody"), "no account")]
    {
        assert!(old.restore(s3, request).await.unwrap_err().to_string().contains(reason));
    }
    old.restore(s3, for_owner(Some("theirs"), None, "account-2")).await.unwrap();
    let one = Keys { prefix: "renamed".into(), is_exact: true };
    old.restore(s3, for_owner(Some("one"), Some(one), "account-2")).await.unwrap();
    for path in ["/theirs/granted", "/theirs/kms", "/theirs/renamed", "/one/renamed"] {
        assert!(s3.done(Request { access_key: OTHER_KEY.into(), ..request("GET", path) }).await.body == content(9000));
        s3.over_tls(request("GET", path)).await.expect_status(403);
    }
}
