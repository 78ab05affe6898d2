//! Tests of replication: which versions are queued, the life cycle of queue entries, and the receipt of replicas.

use super::*;
use crate::check_row;
use plinth_protocol::bucket::lifecycle::FilterForm;
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::cluster::calendar::{Calendar, ClockNote, LogGap};
use plinth_protocol::object::lock::{LegalHold, LockRule, ObjectLock, Retention, RetentionMode};
use plinth_protocol::object::versions::{Expire, Expiry, VersionsQuery};
use plinth_protocol::replication::{Replica, *};

type Shard = super::Replica<MemoryStore>;

fn name() -> CopyQueueName {
    CopyQueueName { bucket: BUCKET, destination: Destination { target: "south".into(), bucket: "copy".into() } }
}

/// Rules that replicate all keys but those that begin with `x`.
fn rules() -> BucketRules {
    let not = Some(Exclusion { is_list: false, prefixes: vec!["x".into()], tags: Vec::new() });
    let rule = ReplicationRule {
        id: "all".into(),
        enabled: true,
        priority: None,
        filter: ReplicationFilter { form: FilterForm::Single, prefix: None, tags: Vec::new(), not },
        destination: name().destination,
        arn: String::new(),
        markers: Some(true),
        existing: Some(true),
        replica_changes: None,
        kms_objects: None,
        kms_key: None,
        names_class: false,
    };
    let all = Replication {
        bucket: "logs".into(),
        account: "sales".into(),
        role: String::new(),
        rules: vec![rule],
        is_checked: false,
    };
    let (versioning, lock) = (Some(Versioning::Enabled), Some(LockRule::default()));
    BucketRules { versioning, lock, replication: Some(Box::new(all)), ..BucketRules::default() }
}

fn learn(shard: &mut Shard, revision: u64, rules: BucketRules) {
    let learn = LearnRules { bucket: BUCKET, rules: BucketRules { revision, ..rules } };
    assert_eq!(shard.run(BucketCommand::LearnRules(learn).into()), Outcome::Done);
}

fn replicating() -> Shard {
    let mut shard = shard();
    learn(&mut shard, 1, rules());
    shard
}

fn put(shard: &mut Shard, key: &str) -> Outcome {
    let version = Some(VersionId(1 << 64 | shard.requests));
    shard.run(ObjectCommand::PutObject(PutObject { version, ..put_inline(key, b"abc") }).into())
}

fn tag(shard: &mut Shard, key: &str, value: &str) {
    let change = ObjectChange::Tags(vec![("k".into(), value.into())]);
    let change = ChangeObject { bucket: BUCKET, key: key.into(), version: None, request: None, change };
    object_row(shard.run(ObjectCommand::ChangeObject(change).into()));
}

fn remove(shard: &mut Shard, key: &str, version: Option<VersionId>) -> Outcome {
    shard.run(ObjectCommand::DeleteObject(DeleteObject { version, ..delete(key) }).into())
}

/// Returns the entries of a lane, and checks the queue's counters against them.
fn entries(shard: &Shard, lane: Lane) -> Vec<CopyEntry> {
    for (family, key, row) in dump(&shard.machine.store().view()).unwrap() {
        assert!(family != Family::Outbox || check_row(family, &key, &row).is_ok(), "fsck knows {key:?}");
    }
    let Reply::Copies(page) = shard.query(Query::Copies(CopiesQuery { queue: name(), lane, after: None })) else {
        panic!()
    };
    let Reply::CopyQueues(mut all) = shard.query(Query::CopyQueues(CopyQueuesQuery { after: None })) else { panic!() };
    let count = all.queues.first_mut().map(|queue| *queue.lane(lane)).unwrap_or_default();
    let bytes = page.entries.iter().map(|entry| entry.size_bytes).sum();
    assert_eq!(
        (count.versions, count.bytes, count.since.is_some()),
        (page.entries.len() as u64, bytes, count.versions > 0)
    );
    page.entries
}

fn keys(shard: &Shard, lane: Lane) -> String {
    entries(shard, lane).into_iter().map(|entry| entry.key).collect()
}

fn change(shard: &mut Shard, change: CopyChange) -> Outcome {
    shard.run(JobCommand::ChangeCopies(ChangeCopies { queue: name(), change }).into())
}

/// Reports an end of the first entry of a lane, as one who has read a version that was never changed.
fn end_first(shard: &mut Shard, lane: Lane, end: CopyEnd) {
    let Outcome::CopyQueue(queue) = change(shard, CopyChange::Lease(NodeId(1))) else { panic!("no lease") };
    let CopyEntry { key, version, .. } = entries(shard, lane).remove(0);
    let results = vec![CopyResult { key, version, changed: ChangeTimes::default(), end }];
    let report = CopyReport { fence: queue.lease.unwrap().fence, results, error: None };
    assert!(matches!(change(shard, CopyChange::Report(report)), Outcome::CopyQueue(_)));
}

fn status(shard: &Shard, key: &str) -> Option<&'static str> {
    shard.object(key).unwrap().row.replicated?.status()
}

fn replica(id: u128, time: HybridTime, location: &str) -> Replica {
    let (origin, changed) = (Origin { time, location: location.into() }, ChangeTimes::default());
    Replica {
        version: VersionId(id),
        origin,
        generation: 0,
        changed,
        here: "here".into(),
        bypass: false,
        announces: false,
        is_from_outside: false,
        offset_ms: None,
    }
}

fn receive(shard: &mut Shard, replica: Replica) -> Outcome {
    shard
        .run(ObjectCommand::PutObject(PutObject { replica: Some(Box::new(replica)), ..put_inline("k", b"abc") }).into())
}

fn receive_marker(shard: &mut Shard, replica: Replica) -> Outcome {
    shard.run(ObjectCommand::DeleteObject(DeleteObject { replica: Some(Box::new(replica)), ..delete("k") }).into())
}

fn versions(shard: &Shard) -> Vec<u128> {
    let (prefix, delimiter, after, after_version, after_modified) = Default::default();
    let query = VersionsQuery { bucket: BUCKET, prefix, delimiter, after, after_version, after_modified, limit: 100 };
    let Reply::Versions(page) = shard.query(Query::Versions(query)) else { panic!("no page") };
    page.entries.iter().map(|entry| entry.row.version_id().0).collect()
}

#[test]
fn each_selected_version_has_one_entry_until_it_is_sent_as_it_is_or_destroyed() {
    let mut shard = replicating();
    let made = ["b", "x", "a", "c"].map(|key| object_row(put(&mut shard, key)));
    remove(&mut shard, "a", None);
    tag(&mut shard, "b", "v");
    assert_eq!(
        (keys(&shard, Lane::New), status(&shard, "b"), status(&shard, "x")),
        ("baca".into(), Some("PENDING"), None)
    );
    end_first(&mut shard, Lane::New, CopyEnd::Stored(String::new()));
    assert_eq!(keys(&shard, Lane::New), "baca", "it was sent without its tags");
    remove(&mut shard, "b", made[0].version);
    for _ in 0..2 {
        end_first(&mut shard, Lane::New, CopyEnd::Stored(String::new()));
    }
    assert_eq!((keys(&shard, Lane::New), status(&shard, "c")), ("a".into(), Some("COMPLETED")));
    tag(&mut shard, "c", "v");
    assert_eq!((keys(&shard, Lane::New), status(&shard, "c")), ("ac".into(), Some("PENDING")));
}

#[test]
fn a_failed_version_leaves_the_way_and_is_not_expired_until_it_is_given_up() {
    let mut shard = replicating();
    let made = ["a", "b", "c"].map(|key| object_row(put(&mut shard, key)));
    let expire = |shard: &mut Shard| {
        let (version, request) = (made[0].version_id(), made[0].request);
        let expiries = vec![Expiry { key: "a".into(), version, request, successor: None, tags: vec![] }];
        shard.run(JobCommand::Expire(Expire { bucket: BUCKET, revision: 1, expiries }).into())
    };
    assert_eq!(expire(&mut shard), Outcome::Changed(0));
    end_first(&mut shard, Lane::New, CopyEnd::Refused("403".into()));
    end_first(&mut shard, Lane::New, CopyEnd::Error("500".into()));
    for _ in 1..COPY_TRIES_MAX {
        assert_eq!([Lane::New, Lane::Deferred].map(|lane| keys(&shard, lane)), ["c", "b"]);
        end_first(&mut shard, Lane::Deferred, CopyEnd::Error("500".into()));
    }
    assert_eq!((keys(&shard, Lane::Failed), status(&shard, "a")), ("ab".into(), Some("FAILED")));
    assert_eq!(expire(&mut shard), Outcome::Changed(0));
    change(&mut shard, CopyChange::Retry(HybridTime(u64::MAX)));
    assert_eq!([Lane::New, Lane::Old, Lane::Failed].map(|lane| keys(&shard, lane)), ["c", "ab", ""]);
    end_first(&mut shard, Lane::Old, CopyEnd::Refused("403".into()));
    change(&mut shard, CopyChange::GiveUp(HybridTime(u64::MAX)));
    assert_eq!(expire(&mut shard), Outcome::Changed(1));
    assert_eq!(keys(&shard, Lane::New), "c", "the marker of a lifecycle rule stays here");
}

#[test]
fn a_deferred_version_stays_pending_and_keeps_its_time_and_its_generation() {
    let mut shard = replicating();
    let made = ["a", "b", "c", "d"].map(|key| object_row(put(&mut shard, key)));
    let standing = Some(Box::new(Standing { generation: 5, ..Standing::default() }));
    learn(&mut shard, 2, BucketRules { standing, ..rules() });
    end_first(&mut shard, Lane::New, CopyEnd::Later("503".into()));
    end_first(&mut shard, Lane::New, CopyEnd::Behind);
    (0..2 * COPY_TRIES_MAX).for_each(|_| end_first(&mut shard, Lane::Deferred, CopyEnd::Later("503".into())));
    end_first(&mut shard, Lane::New, CopyEnd::Stored(String::new()));
    let deferred = entries(&shard, Lane::Deferred).into_iter().map(|it| (it.key, it.generation, it.from));
    assert_eq!(Vec::from_iter(deferred), ["a", "b"].map(|key| (key.to_owned(), 0, Some(Lane::New))));
    let state = |shard: &mut Shard| {
        let Outcome::CopyQueue(queue) = change(shard, CopyChange::Lease(NodeId(1))) else { panic!("it is held up") };
        (queue.deferred().since, queue.error.map(|error| error.reason))
    };
    assert_eq!(
        (state(&mut shard), status(&shard, "a")),
        ((Some(made[0].modified), Some("503".into())), Some("PENDING"))
    );
    remove(&mut shard, "a", made[0].version);
    assert_eq!(state(&mut shard).0, Some(made[1].modified));
    end_first(&mut shard, Lane::Deferred, CopyEnd::Stored(String::new()));
    assert_eq!((state(&mut shard), status(&shard, "b")), ((None, None), Some("COMPLETED")));
    end_first(&mut shard, Lane::New, CopyEnd::Behind);
    learn(&mut shard, 3, BucketRules { replication: None, ..rules() });
    (0..2).for_each(|_| drop(change(&mut shard, CopyChange::Clear)));
    assert_eq!((shard.rows(Family::Outbox), status(&shard, "d")), (0, None));
}

#[test]
fn only_a_queue_without_its_destination_is_cleared_and_existing_versions_fill_it_again() {
    let mut shard = replicating();
    let made = ["a", "x"].map(|key| (key.to_owned(), object_row(put(&mut shard, key)).version_id()));
    assert_refused(change(&mut shard, CopyChange::Clear), RefusalKind::JobConflict);
    learn(&mut shard, 2, BucketRules { replication: None, ..rules() });
    (0..2).for_each(|_| drop(change(&mut shard, CopyChange::Clear)));
    assert_eq!((shard.rows(Family::Outbox), status(&shard, "a")), (0, None));
    let queue: Command =
        JobCommand::QueueCopies(QueueCopies { bucket: BUCKET, revision: 3, versions: made.into() }).into();
    assert_refused(shard.run(queue.clone()), RefusalKind::StaleEpoch);
    learn(&mut shard, 3, BucketRules { resync: Some(Resync { existing: true, ..Resync::default() }), ..rules() });
    assert_eq!([shard.run(queue.clone()), shard.run(queue)], [Outcome::Changed(1), Outcome::Changed(0)]);
    assert_eq!(keys(&shard, Lane::Old), "a");
}

#[test]
fn replicas_end_in_one_order_however_they_arrive_and_go_no_further() {
    let time = |ms| HybridTime::from_millis(ms);
    // The second and the third have one time. The fourth is a delete marker.
    let all = [replica(1, time(1), "b"), replica(2, time(2), "a"), replica(3, time(2), "b"), replica(4, time(3), "a")];
    for code in 0..4usize.pow(4) {
        let mut shard = replicating();
        // Some come twice.
        for at in (0..4).map(|digit| code >> (2 * digit) & 3).chain(0..4) {
            let outcome = if at == 3 { receive_marker } else { receive }(&mut shard, all[at].clone());
            assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
            let listed = versions(&shard);
            assert!(listed.is_sorted_by(|new, old| new > old), "{code}: {listed:?}");
            let query = ObjectQuery { bucket: BUCKET, key: "k".into(), body: false, version: None };
            let current = match shard.query(Query::Object(query)) {
                Reply::Object(view) => Some(view.row.version_id().0),
                _ => None,
            };
            assert_eq!(current, Some(listed[0]).filter(|latest| *latest != 4));
        }
        assert_eq!((versions(&shard), shard.stat().objects, shard.rows(Family::Outbox)), (vec![4, 3, 2, 1], 3, 0));
    }
}

#[test]
fn a_replica_at_the_time_of_a_local_version_is_placed_by_the_names_of_the_locations() {
    for (location, wins) in [("ahead", false), ("later", true)] {
        let mut shard = replicating();
        let own = object_row(put(&mut shard, "k"));
        receive(&mut shard, replica(7, own.modified, location));
        assert_eq!((status(&shard, "k") == Some("REPLICA"), versions(&shard).len()), (wins, 2));
    }
}

#[test]
fn a_replica_is_taken_only_with_the_calendar_that_gives_it_its_true_stamp() {
    const HOUR_MS: u64 = 3_600_000;
    let mut shard = replicating();
    let note = |shard: &mut Shard, calendar: &Calendar, lead_ms| {
        shard.run(ClusterCommand::NoteClock(ClockNote { calendar: calendar.clone(), lead_ms }).into())
    };
    let uncorrected = Calendar::default();
    note(&mut shard, &uncorrected, None);
    let from_ms = shard.now_ms;
    shard.now_ms += HOUR_MS + 5_000;
    note(&mut shard, &uncorrected, Some(HOUR_MS));
    let corrected = uncorrected.corrected(HOUR_MS, &[LogGap { from_ms, to_ms: shard.now_ms }]);
    let date = HybridTime::from_millis(from_ms + 6_000);
    let by = |calendar: &Calendar| Replica {
        offset_ms: Some(calendar.offset_ms()),
        ..replica(1, calendar.stamp(date), "a")
    };
    assert_refused(receive(&mut shard, by(&uncorrected)), RefusalKind::StaleEpoch);
    assert_refused(receive(&mut shard, by(&corrected)), RefusalKind::StaleEpoch);
    note(&mut shard, &corrected, None);
    assert_refused(receive(&mut shard, by(&uncorrected)), RefusalKind::StaleEpoch);
    assert_eq!(corrected.date(object_row(receive(&mut shard, by(&corrected))).modified), date);
}

#[test]
fn what_was_deleted_fenced_or_written_in_the_future_is_not_taken() {
    let mut shard = replicating();
    let now = object_row(put(&mut shard, "other")).modified;
    object_row(receive(&mut shard, replica(1, now, "a")));
    remove(&mut shard, "k", Some(VersionId(1)));
    assert_refused(receive(&mut shard, replica(1, now, "a")), RefusalKind::VersionDeleted);
    let ahead = replica(2, now.after(2 * SOURCE_AHEAD_MS_MAX), "a");
    assert_refused(receive(&mut shard, ahead), RefusalKind::SourceInFuture);
    let standing = Some(Box::new(Standing { generation: 5, is_standby: true, ..Standing::default() }));
    learn(&mut shard, 2, BucketRules { standing, ..rules() });
    for fenced in [receive, receive_marker] {
        assert_refused(
            fenced(&mut shard, Replica { generation: 4, ..replica(3, now, "a") }),
            RefusalKind::StaleGeneration,
        );
    }
    assert_refused(put(&mut shard, "k"), RefusalKind::Standby);
    assert_refused(remove(&mut shard, "other", None), RefusalKind::Standby);
    assert!(shard.object("k").is_none());
    object_row(receive(&mut shard, Replica { generation: 5, ..replica(3, now, "a") }));
}

#[test]
fn the_later_change_of_each_kind_wins_and_none_shortens_a_retention() {
    let mut shard = replicating();
    let then = object_row(put(&mut shard, "other")).modified;
    object_row(receive(&mut shard, replica(1, then, "a")));
    tag(&mut shard, "k", "here");
    let mut update = |changed, lock| {
        let (replica, tags) = (Replica { changed, ..replica(1, then, "a") }, vec![("k".into(), "there".into())]);
        let change = ObjectChange::Replica(Box::new(ReplicaState { replica, tags, lock, lost_entry: None }));
        let change = ChangeObject { bucket: BUCKET, key: "k".into(), version: None, request: None, change };
        shard.run(ObjectCommand::ChangeObject(change).into())
    };
    let retention = Some(Retention { mode: RetentionMode::Compliance, until_ms: u64::MAX >> 20 });
    let lock = ObjectLock { retention, legal_hold: Some(LegalHold::On), jumped_ms: None };
    let row = object_row(update(ChangeTimes { tags: Some(then), retention: Some(then), legal_hold: Some(then) }, lock));
    assert_eq!((&*row.tags[0].1, row.lock), ("here", Some(Box::new(lock))));
    let (later, none) = (Some(then.after(60_000)), ObjectLock::default());
    assert_refused(update(ChangeTimes { retention: later, ..ChangeTimes::default() }, none), RefusalKind::ObjectLocked);
    let row = object_row(update(ChangeTimes { tags: later, ..ChangeTimes::default() }, none));
    assert_eq!((&*row.tags[0].1, row.lock), ("there", Some(Box::new(lock))));
}

#[test]
fn each_half_of_a_split_sends_the_versions_of_its_own_keys() {
    let mut left = replicating();
    ["n", "a", "m", "b"].into_iter().for_each(|key| drop(put(&mut left, key)));
    change(&mut left, CopyChange::Lease(NodeId(7)));
    let mut right = super::splits::split(&mut left, "m");
    for half in [&left, &right] {
        let Reply::Copies(page) =
            half.query(Query::Copies(CopiesQuery { queue: name(), lane: Lane::New, after: None }))
        else {
            panic!()
        };
        assert_eq!(page.entries.len(), 2);
    }
    assert!(matches!(change(&mut right, CopyChange::Lease(NodeId(8))), Outcome::CopyQueue(_)));
    for (half, own) in [(&mut left, ["a", "b"]), (&mut right, ["n", "m"])] {
        super::splits::trim(half);
        assert!(entries(half, Lane::New).iter().map(|entry| &entry.key).eq(own));
        let Reply::CopyQueues(page) = half.query(Query::CopyQueues(CopyQueuesQuery { after: None })) else { panic!() };
        assert_eq!((page.queues[0].new.versions, page.queues[0].new.bytes), (2, 6));
    }
}

/// A shard at the feature level that holds commits back.
fn holding() -> Shard {
    let mut shard = replicating();
    assert_eq!(shard.run(ClusterCommand::RaiseRules(RULES_SPLIT_SAFE).into()), Outcome::Done);
    shard
}

fn queue(shard: &Shard) -> CopyQueue {
    let Reply::CopyQueues(mut all) = shard.query(Query::CopyQueues(CopyQueuesQuery { after: None })) else { panic!() };
    all.queues.remove(0)
}

#[test]
fn commits_and_delete_markers_get_lanes_of_their_own_from_the_feature_level_on() {
    let mut shard = replicating();
    put(&mut shard, "_delta_log/0");
    assert_eq!(queue(&shard).holds, None, "nodes of the level before can read the row");
    shard.run(ClusterCommand::RaiseRules(RULES_SPLIT_SAFE).into());
    ["a", "_delta_log/1", "~catalog"].into_iter().for_each(|key| drop(put(&mut shard, key)));
    ["a", "_delta_log/0"].into_iter().for_each(|key| drop(remove(&mut shard, key, None)));
    let lanes = [Lane::New, Lane::Commits, Lane::Trailing].map(|lane| keys(&shard, lane));
    assert_eq!(lanes, ["_delta_log/0a", "_delta_log/1_delta_log/0", "~cataloga"]);
    assert_eq!(status(&shard, "_delta_log/1"), Some("PENDING"));
    end_first(&mut shard, Lane::Commits, CopyEnd::Stored(String::new()));
    assert_eq!(status(&shard, "_delta_log/1"), Some("COMPLETED"));
    learn(&mut shard, 2, BucketRules { replication: None, ..rules() });
    (0..4).for_each(|_| drop(change(&mut shard, CopyChange::Clear)));
    assert_eq!(shard.rows(Family::Outbox), 0);
}

#[test]
fn the_rewrite_of_a_key_takes_its_held_markers_along_and_the_lag_stays() {
    let mut shard = holding();
    put(&mut shard, "s");
    end_first(&mut shard, Lane::New, CopyEnd::Stored(String::new()));
    ["s", "v", "s"].into_iter().for_each(|key| drop(remove(&mut shard, key, None)));
    let (since, markers) = (queue(&shard).lags_since(), entries(&shard, Lane::Trailing));
    assert_eq!(markers.len(), 3, "a second delete releases nothing");
    put(&mut shard, "_delta_log/1");
    let rewritten = object_row(put(&mut shard, "s")).version_id();
    let new = entries(&shard, Lane::New);
    assert_eq!(Vec::from_iter(new.iter().map(|it| it.version)), [markers[0].version, markers[2].version, rewritten]);
    assert!(new.iter().all(|entry| entry.queued == queue(&shard).holds().latest));
    assert_eq!((keys(&shard, Lane::Trailing), queue(&shard).lags_since()), ("v".into(), since));
    (0..3).for_each(|_| end_first(&mut shard, Lane::New, CopyEnd::Stored(String::new())));
    assert_eq!(keys(&shard, Lane::New), "");
}

#[test]
fn a_retried_commit_goes_before_later_ones_unless_a_failover_has_left_it_over() {
    let mut shard = holding();
    ["a/_delta_log/1", "b/_delta_log/1", "b/_delta_log/2"].into_iter().for_each(|key| drop(put(&mut shard, key)));
    end_first(&mut shard, Lane::Commits, CopyEnd::Refused(FENCED.into()));
    end_first(&mut shard, Lane::Commits, CopyEnd::Refused("403".into()));
    assert_eq!(queue(&shard).holds().requeued, None);
    change(&mut shard, CopyChange::Retry(HybridTime(u64::MAX)));
    let lanes = [Lane::Commits, Lane::Failed].map(|lane| keys(&shard, lane));
    assert_eq!(lanes, ["b/_delta_log/1b/_delta_log/2", "a/_delta_log/1"]);
    let requeued = queue(&shard).holds().requeued;
    assert!(requeued.is_some() && entries(&shard, Lane::Commits)[0].queued == requeued);
    assert!(entries(&shard, Lane::Failed)[0].is_fenced());
}

#[test]
fn a_split_keeps_a_folder_of_commits_together_and_hands_its_entries_over() {
    let mut left = holding();
    let all = ["a", "t/_delta_log/1", "t/_delta_log/2", "t/_delta_log/3", "t/_delta_log/4", "u"];
    all.into_iter().for_each(|key| drop(put(&mut left, key)));
    remove(&mut left, "b", None);
    let middle = left.machine.reader().middle(&super::splits::whole_range()).unwrap().unwrap();
    assert_eq!(middle.key, "t/_delta_log/");
    let mut right = super::splits::split(&mut left, &middle.key);
    for (half, counts) in [(&mut left, [1, 0, 1]), (&mut right, [1, 4, 0])] {
        super::splits::trim(half);
        assert_eq!([Lane::New, Lane::Commits, Lane::Trailing].map(|lane| entries(half, lane).len()), counts);
    }
}
