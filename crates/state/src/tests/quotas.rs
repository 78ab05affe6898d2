//! Tests of quotas, with a system group and two shards. The tests run the leaders' update rounds explicitly.

use super::system::founding;
use super::uploads::{UPLOAD, complete, create, listed, part};
use super::*;
use crate::bucket::quota_plan::{Plan, QuotaPlanner, Replicas};
use crate::store::rows::{self, AccountQuotaRow};
use plinth_protocol::bucket::quotas::*;
use plinth_protocol::iam::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// A second bucket in the shard of [`BUCKET`], and one in the other shard.
const NEAR: BucketId = BucketId(0xb1);
const FAR: BucketId = BucketId(1 << 63);

struct Cluster {
    groups: [Replica<MemoryStore>; 3],
    planner: QuotaPlanner,
    stripes: u64,
}

fn bytes(max: u64) -> Option<Quota> {
    Some(Quota { bytes: Some(max), objects: None })
}

impl Cluster {
    fn new(buckets: &[BucketId]) -> Self {
        let mut founding = founding();
        let mut second = founding.map.shards[0].clone();
        (second.group, second.start.bucket) = (GroupId(2), FAR);
        founding.map.shards.push(second);
        let groups = [0, 1, 2].map(|group| Replica::new(MemoryStore::new(), GroupId(group)));
        let mut cluster = Cluster { groups, planner: QuotaPlanner::default(), stripes: 100 };
        assert_eq!(cluster.groups[0].run(ClusterCommand::Found(Box::new(founding)).into()), Outcome::Done);
        buckets.iter().for_each(|bucket| cluster.create(*bucket, ACCOUNT_ROOT));
        cluster
    }

    fn replicas(&self) -> Replicas<MemoryStore> {
        self.groups.iter().map(|replica| (replica.group, replica.machine.reader())).collect()
    }

    fn tell(&mut self, plan: Plan) {
        for (group, learn) in plan {
            assert_eq!(self.groups[group.0 as usize].run(JobCommand::LearnQuotas(learn).into()), Outcome::Done);
        }
    }

    fn round(&mut self) {
        let plan = self.planner.plan_all(&self.replicas()).unwrap();
        self.tell(plan);
        assert_eq!(self.planner.plan_all(&self.replicas()).unwrap(), [], "an idle cluster commits nothing");
    }

    fn create(&mut self, bucket: BucketId, owner: &str) {
        let create = CreateBucket {
            bucket,
            name: bucket.to_string(),
            owner: owner.into(),
            location: None,
            numbered: false,
            access: None,
            changes: Vec::new(),
        };
        self.groups[0].run(BucketCommand::CreateBucket(create).into());
        self.groups[1..].iter_mut().for_each(|shard| drop(shard.run(BucketCommand::OpenBucket(bucket).into())));
        let plan = self.planner.plan_bucket(&self.replicas(), bucket).unwrap();
        self.tell(plan);
    }

    /// Sets the quotas of the root account and of [`BUCKET`].
    fn set(&mut self, quota: Option<Quota>, of_bucket: Option<Quota>) {
        let Reply::Directory(page) = self.groups[0].query(Query::Directory(u64::MAX)) else { panic!("no directory") };
        let bucket_quotas = of_bucket.map(|quota| (BUCKET.to_string(), quota)).into_iter().collect();
        let limits = AccountLimits { quota, bucket_quotas, ..AccountLimits::default() };
        let edits = vec![Edit::Put(Entity::Account(AccountRow { limits, ..AccountRow::new(1) }))];
        let change = DirectoryChange { account: ACCOUNT_ROOT.into(), seen: page.epoch, edits, has_priority: false };
        assert_eq!(self.groups[0].run(IamCommand::ChangeDirectory(change).into()), Outcome::Done);
        self.round();
    }

    /// Returns whether the write is accepted. The question before it must agree, and a refusal must free the stripe.
    fn write(&mut self, fit: FitQuery, command: ObjectCommand) -> bool {
        let shard = &mut self.groups[1 + usize::from(fit.bucket >= FAR)];
        let fits = shard.query(Query::Fit(fit)) == Reply::Outcome(Outcome::Done);
        let (mutation, doomed) = (shard.mutation(command.into()), shard.doomed());
        let outcome = shard.apply(vec![mutation.clone(), mutation]).remove(1);
        assert_eq!(fits, !matches!(outcome, Outcome::Refused(_)));
        if !fits {
            assert_refused(outcome, RefusalKind::QuotaExceeded);
            assert_eq!(shard.doomed()[doomed.len()..], [stripe(self.stripes, 1).stripe]);
        }
        self.stripes += 1;
        fits
    }

    fn put(&mut self, bucket: BucketId, key: impl ToString, size_bytes: u64) -> bool {
        let put = PutObject { bucket, ..put_stripes(&key.to_string(), vec![stripe(self.stripes, size_bytes)]) };
        self.write(FitQuery { bucket, key: key.to_string(), part: None, size_bytes }, ObjectCommand::PutObject(put))
    }

    fn part(&mut self, number: u16, size_bytes: u64) -> Option<PutPart> {
        let put = part(number, size_bytes, self.stripes);
        let fit = FitQuery { bucket: BUCKET, key: "k".into(), part: Some((UPLOAD, number)), size_bytes };
        self.write(fit, ObjectCommand::PutPart(put.clone())).then_some(put)
    }

    fn run(&mut self, command: impl Into<Command>) -> Outcome {
        self.groups[1].run(command.into())
    }

    /// Returns the bytes that the first shard counts for the account, which must be the sum of its buckets.
    fn used(&self) -> Option<u64> {
        let shard = &self.groups[1];
        shard.assert_counters();
        let Reply::Quotas(page) = shard.query(Query::Quotas(BucketId(0))) else { panic!("no quotas") };
        let row: Option<AccountQuotaRow> = crate::machine::paging::read(
            &shard.machine.store().view(),
            Family::State,
            &row_keys::account_quota(ACCOUNT_ROOT),
        )
        .unwrap();
        let used = row.map(|row| row.used);
        assert_eq!(used, page.buckets.iter().map(|row| row.used).reduce(QuotaUsage::plus));
        used.map(|used| used.bytes)
    }
}

#[test]
fn parts_count_until_their_upload_ends() {
    let mut cluster = Cluster::new(&[BUCKET]);
    cluster.set(bytes(100), None);
    cluster.run(ObjectCommand::CreateUpload(create("k", UPLOAD)));
    assert!(cluster.part(1, 60).is_some() && cluster.part(2, 41).is_none() && !cluster.put(BUCKET, "a", 41));
    assert!(cluster.part(1, 100).is_some(), "it replaces the first one");
    cluster.run(ObjectCommand::AbortUpload(AbortUpload { bucket: BUCKET, key: "k".into(), upload: UPLOAD }));
    assert_eq!(cluster.used(), Some(0));

    cluster.run(ObjectCommand::CreateUpload(create("k", UPLOAD)));
    let (kept, _unlisted) = (cluster.part(1, 70).unwrap(), cluster.part(2, 30).unwrap());
    let finish = ObjectCommand::CompleteUpload(complete(listed(&[&kept])));
    cluster.set(bytes(1), Some(Quota { bytes: None, objects: Some(0) }));
    assert_refused(cluster.run(finish.clone()), RefusalKind::QuotaExceeded);
    cluster.set(bytes(1), None);
    assert_eq!(object_row(cluster.run(finish)).size_bytes, 70, "its bytes have been counted already");
    assert_eq!(cluster.used(), Some(70));
}

#[test]
fn parts_from_before_a_quota_count_when_their_upload_is_completed() {
    let mut cluster = Cluster::new(&[BUCKET]);
    cluster.set(bytes(1_000), None);
    cluster.run(ObjectCommand::CreateUpload(create("k", UPLOAD)));
    let (early, _) = (cluster.part(1, 200).unwrap(), cluster.part(2, 500));
    cluster.set(None, None);
    cluster.set(bytes(100), None);
    assert!(cluster.part(2, 101).is_none() && cluster.part(2, 10).is_some());
    let finish = ObjectCommand::CompleteUpload(complete(listed(&[&early])));
    assert_refused(cluster.run(finish.clone()), RefusalKind::QuotaExceeded);
    cluster.set(bytes(200), None);
    object_row(cluster.run(finish));
    assert_eq!(cluster.used(), Some(200));
}

#[test]
fn a_new_bucket_is_covered_at_once_and_a_deleted_one_gives_its_parts_back() {
    let mut cluster = Cluster::new(&[BUCKET]);
    assert_eq!(cluster.planner.plan_bucket(&Replicas::<MemoryStore>::new(), FAR), Ok(vec![]), "no quotas, no waiting");
    cluster.set(bytes(100), None);
    assert!(cluster.planner.plan_bucket(&cluster.replicas(), FAR).is_err(), "a replica that lags fails closed");
    cluster.run(ObjectCommand::CreateUpload(create("k", UPLOAD)));
    cluster.part(1, 100).unwrap();
    for (bucket, owner) in [(NEAR, ACCOUNT_ROOT), (FAR, ACCOUNT_ROOT), (BucketId(7), "other")] {
        cluster.create(bucket, owner);
        assert_eq!(cluster.put(bucket, "a", 1), owner == "other");
    }
    assert_eq!(cluster.run(BucketCommand::CloseBucket(BUCKET)), Outcome::Done);
    assert_eq!(cluster.used(), Some(0));
}

#[test]
fn the_overshoot_is_at_most_what_other_shards_took_since_the_last_round() {
    for per_round in [1, 7, 30, 500] {
        let mut cluster = Cluster::new(&[BUCKET, FAR]);
        cluster.set(bytes(101), None);
        let mut taken = 0;
        for key in 1..=150 {
            taken += u64::from(cluster.put(BUCKET, key, 1)) + u64::from(cluster.put(FAR, key, 1));
            if key % per_round == 0 {
                cluster.round();
            }
        }
        assert!((102..=101 + per_round.min(101)).contains(&taken), "{taken} at {per_round} a round");
    }
}

#[test]
fn a_leader_whose_system_group_lags_lifts_no_quota() {
    let (mut cluster, lagging) = (Cluster::new(&[BUCKET]), Cluster::new(&[BUCKET]));
    cluster.set(bytes(1), None);
    let mut replicas = cluster.replicas();
    replicas.insert(GROUP_SYSTEM, lagging.groups[0].machine.reader());
    let (_, release) = QuotaPlanner::default().plan_all(&replicas).unwrap().remove(0);
    assert_refused(cluster.run(JobCommand::LearnQuotas(release)), RefusalKind::StaleEpoch);
    assert!(!cluster.put(BUCKET, "a", 2));
}

#[test]
fn a_node_that_outlives_a_recovery_plans_by_the_recovered_quotas() {
    let mut cluster = Cluster::new(&[BUCKET]);
    cluster.set(None, bytes(1));
    cluster.set(None, None);
    let mut survivor = Cluster::new(&[BUCKET]);
    survivor.set(None, bytes(1));
    let recovery = Recovery { node: NodeId(1), lost: vec![], at_ms: cluster.groups[0].now_ms, groups: Vec::new() };
    assert_eq!(survivor.groups[0].run(ClusterCommand::Recover(recovery).into()), Outcome::Done);
    std::mem::swap(&mut cluster.groups[0], &mut survivor.groups[0]);
    cluster.round();
    assert!(!cluster.put(BUCKET, "a", 2), "the quota that the recovery has brought back counts");
}

#[test]
fn rows_of_quotas_keep_their_bytes() {
    let (quota, used) = (Quota { bytes: Some(300), objects: Some(2) }, QuotaUsage { bytes: 4, objects: 1 });
    let own = rows::BucketQuota {
        account: "a".into(),
        quota,
        parts: CountedParts { since: HybridTime(9), bytes: 3 },
        room: None,
    };
    let bucket = rows::OpenBucketRow {
        opened: HybridTime(8),
        objects: 1,
        bytes: 1,
        attempt: None,
        quota: Some(own),
        has_rules: false,
        markers: None,
        min_kek_version: None,
        gate: None,
        snapshot_at: None,
        ahead: None,
        imported_at: None,
        pause: None,
    };
    let account = AccountQuotaRow { quota, buckets: 1, used, elsewhere: used.plus(used), as_of: Some(HybridTime(7)) };
    let rows = [
        ("counted-bucket", rows::encode(&bucket)),
        ("account-key", row_keys::account_quota("a")),
        ("account", rows::encode(&account)),
    ];
    crate::golden::assert_golden("meta_quota_rows.hex", &rows);
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(64))]

    #[test]
    fn one_shard_refuses_exactly_what_grows_beyond_a_quota(
        steps in prop::collection::vec((0..8, any::<bool>(), 0..4u64, 1..40u64), 60),
    ) {
        let mut cluster = Cluster::new(&[BUCKET, NEAR]);
        let (mut objects, mut quotas) = (BTreeMap::new(), [None; 2]);
        for (kind, is_near, key, size) in steps {
            let bucket = if is_near { NEAR } else { BUCKET };
            if kind == 0 {
                quotas[usize::from(is_near)] = (key > 0).then_some(Quota { bytes: Some(3 * size), objects: Some(key) });
                cluster.set(quotas[0], quotas[1]);
            } else if kind < 3 {
                let delete = ObjectCommand::DeleteObject(DeleteObject { bucket, ..delete(&key.to_string()) });
                assert_eq!(cluster.run(delete), Outcome::Deleted(objects.remove(&(bucket, key)).is_some()));
            } else {
                let mut after = objects.clone();
                after.insert((bucket, key), size);
                let fits = quotas.iter().zip([NEAR, BUCKET]).all(|(quota, last)| {
                    let sizes = [&objects, &after].map(|all| all.range(..(last, 9)).map(|(_, size)| *size));
                    let [old, new] = sizes.map(|all| (Some(all.clone().sum()), Some(all.count() as u64)));
                    quota.is_none_or(|quota| new.0 <= quota.bytes.max(old.0) && new.1 <= quota.objects.max(old.1))
                });
                assert_eq!(cluster.put(bucket, key, size), fits);
                objects = if fits { after } else { objects };
            }
            assert_eq!(cluster.used(), quotas[0].or(quotas[1]).map(|_| objects.values().sum()));
        }
    }
}
