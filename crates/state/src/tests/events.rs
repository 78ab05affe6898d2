//! Tests of the outbox: which changes cause events, and the life cycle of an event queue.

use super::*;
use crate::check_row;
use crate::store::rows;
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::events::{EventKind as Kind, *};
use plinth_protocol::object::versions::{Expire, Expiry};

type Shard = Replica<MemoryStore>;

const ALL: [Kind; 5] = [Kind::AnyCreated, Kind::AnyRemoved, Kind::AnyExpired, Kind::AnyTagging, Kind::AclPut];

fn name(target: &str) -> QueueName {
    QueueName { target: target.into(), account: "sales".into() }
}

/// A shard whose bucket sends all events of keys that begin with `a` to the target `a`, and likewise for `b`.
fn notifying(rules: BucketRules) -> Shard {
    let rule = |name: &str| EventRule {
        id: name.into(),
        arn: format!("arn:aws:sqs:::{name}"),
        kinds: ALL.into(),
        prefix: name.into(),
        suffix: String::new(),
        filters: Vec::new(),
    };
    let asked = Notifications { bucket: "logs".into(), account: "sales".into(), rules: vec![rule("a"), rule("b")] };
    let rules = BucketRules { revision: 1, notifications: Some(Box::new(asked)), ..rules };
    let mut shard = shard();
    assert_eq!(shard.run(BucketCommand::LearnRules(LearnRules { bucket: BUCKET, rules }).into()), Outcome::Done);
    shard
}

fn put(shard: &Shard, key: &str) -> Command {
    let version = Some(VersionId(1 << 64 | shard.requests));
    ObjectCommand::PutObject(PutObject { version, ..put_inline(key, b"abc") }).into()
}

/// Makes an object of the stripe of this number by an append.
fn first_append(key: &str, number: u64) -> Command {
    let append = AppendObject {
        bucket: BUCKET,
        key: key.into(),
        offset: 0,
        base: None,
        upload: UploadId(1 << 64 | u128::from(number)),
        head: None,
        number: 1,
        part: super::uploads::part(1, 9000, number).part,
        expectation: None,
        headers: headers(),
        acl: None,
        tags: Vec::new(),
    };
    ObjectCommand::AppendObject(Box::new(append)).into()
}

fn write(shard: &mut Shard, key: &str) -> ObjectRow {
    object_row(shard.run(put(shard, key)))
}

fn events(shard: &Shard, target: &str) -> Vec<Event> {
    for (family, key, row) in dump(&shard.machine.store().view()).unwrap() {
        assert!(family != Family::Outbox || check_row(family, &key, &row).is_ok(), "fsck knows {key:?}");
    }
    let Reply::Events(page) = shard.query(Query::Events(name(target))) else { panic!("no page") };
    page.events
}

fn told(shard: &Shard) -> Vec<String> {
    events(shard, "a").iter().map(|event| format!("{:?} {}", event.kind, event.key)).collect()
}

fn change(shard: &mut Shard, change: QueueChange) -> Outcome {
    shard.run(JobCommand::ChangeQueue(ChangeQueue { queue: name("a"), change }).into())
}

#[track_caller]
fn row(outcome: Outcome) -> QueueRow {
    let Outcome::Queue(row) = outcome else { panic!("{outcome:?}") };
    *row
}

fn lease(shard: &mut Shard, node: u64) -> Outcome {
    change(shard, QueueChange::Lease(LeaseQueue { node: NodeId(node), backlog_bytes_max: 1000 }))
}

fn fence(outcome: Outcome) -> u64 {
    row(outcome).lease.unwrap().fence
}

fn report(shard: &mut Shard, fence: u64, delivered: u64, error: Option<&str>) -> Outcome {
    change(shard, QueueChange::Report(QueueReport { fence, delivered, error: error.map(str::to_owned) }))
}

fn expire(shard: &mut Shard, key: &str, row: &ObjectRow) -> Outcome {
    let expiry =
        Expiry { key: key.into(), version: row.version_id(), request: row.request, successor: None, tags: vec![] };
    shard.run(JobCommand::Expire(Expire { bucket: BUCKET, revision: 1, expiries: vec![expiry] }).into())
}

#[test]
fn each_change_leaves_one_event_and_what_changes_nothing_leaves_none() {
    let mut shard = notifying(BucketRules::default());
    let first = shard.mutation(put(&shard, "a1"));
    let made = object_row(shard.apply(vec![first.clone(), first]).remove(0));
    let absent = PutObject { expectation: expect(ExpectationKind::Absent, None), ..put_inline("a1", b"x") };
    assert_refused(shard.run(ObjectCommand::PutObject(absent).into()), RefusalKind::PreconditionFailed);
    for tags in [vec![("k".into(), "v".into())], vec![]] {
        let (key, change) = ("a1".into(), ObjectChange::Tags(tags));
        let change = ChangeObject { bucket: BUCKET, key, version: None, request: None, change };
        object_row(shard.run(ObjectCommand::ChangeObject(change).into()));
    }
    assert_eq!(expire(&mut shard, "a1", &made), Outcome::Changed(1));
    assert_eq!(expire(&mut shard, "a1", &made), Outcome::Changed(0));
    for key in ["a2", "b", "c"] {
        write(&mut shard, key);
    }
    for existed in [true, false] {
        assert_eq!(shard.run(ObjectCommand::DeleteObject(delete("a2")).into()), Outcome::Deleted(existed));
    }
    assert_eq!(told(&shard), ["Put a1", "TagsPut a1", "TagsDeleted a1", "Expired a1", "Put a2", "Deleted a2"]);
    assert_eq!(events(&shard, "b").len(), 1);
    let event = events(&shard, "a").remove(0);
    assert_eq!((event.size_bytes, event.etag, event.request), (Some(3), Some(made.etag.to_string()), made.request));
}

#[test]
fn a_replica_that_changes_tags_leaves_one_event_from_level_eleven_on() {
    use plinth_protocol::replication::{ChangeTimes, Origin, ReplicaState};
    let mut shard = notifying(BucketRules { versioning: Some(Versioning::Enabled), ..BucketRules::default() });
    let made = write(&mut shard, "a");
    for (after_ms, value, announces) in [(1, "old", false), (2, "new", true), (2, "new", true)] {
        let replica = plinth_protocol::replication::Replica {
            version: made.version_id(),
            origin: Origin { time: made.modified, location: "north".into() },
            generation: 0,
            changed: ChangeTimes { tags: Some(made.modified.after(after_ms)), ..ChangeTimes::default() },
            here: String::new(),
            bypass: false,
            announces,
            is_from_outside: false,
            offset_ms: None,
        };
        let state = ReplicaState {
            replica,
            tags: vec![("k".into(), value.into())],
            lock: Default::default(),
            lost_entry: None,
        };
        let change = ObjectChange::Replica(Box::new(state));
        let change = ChangeObject { bucket: BUCKET, key: "a".into(), version: None, request: None, change };
        assert_eq!(object_row(shard.run(ObjectCommand::ChangeObject(change).into())).tags[0].1, value);
    }
    assert_eq!(told(&shard), ["Put a", "TagsPut a"]);
}

#[test]
fn events_name_versions_and_markers() {
    let mut shard = notifying(BucketRules { versioning: Some(Versioning::Enabled), ..BucketRules::default() });
    let made = write(&mut shard, "a");
    let Outcome::Removed(marker) = shard.run(ObjectCommand::DeleteObject(delete("a")).into()) else { panic!() };
    shard.run(ObjectCommand::DeleteObject(DeleteObject { version: Some(marker.version), ..delete("a") }).into());
    assert_eq!(expire(&mut shard, "a", &made), Outcome::Changed(1));
    assert_eq!(told(&shard), ["Put a", "MarkerCreated a", "Deleted a", "ExpiredWithMarker a"]);
    let versions: Vec<_> = events(&shard, "a").iter().map(|event| event.version).collect();
    assert_eq!(versions[..3], [made.version, Some(marker.version), Some(marker.version)]);
    assert!(versions[3].is_some_and(|version| !versions[..3].contains(&Some(version))));
}

#[test]
fn an_aborted_transaction_leaves_no_event_and_a_committed_one_has_them_in_order() {
    let mut shard = notifying(BucketRules { atomic: true, ..BucketRules::default() });
    for key in ["a1", "a2"] {
        write(&mut shard, key);
    }
    let transact = |last| {
        let steps = vec![Step::Delete(delete("a2")), Step::Delete(last)];
        Command::from(ObjectCommand::Transact(Transaction { bucket: BUCKET, steps }))
    };
    let missing = DeleteObject { expectation: expect(ExpectationKind::Present, None), ..delete("a3") };
    assert!(matches!(shard.run(transact(missing)), Outcome::Aborted(_)));
    assert!(matches!(shard.run(transact(delete("a1"))), Outcome::Committed(_)));
    assert_eq!(told(&shard), ["Put a1", "Put a2", "Deleted a2", "Deleted a1"]);
    assert!(events(&shard, "a").is_sorted_by(|one, next| (one.at, one.ordinal) < (next.at, next.ordinal)));
}

#[test]
fn a_full_queue_refuses_its_changes_and_no_others() {
    let mut shard = notifying(BucketRules::default());
    let made = write(&mut shard, "a");
    let fence = fence(lease(&mut shard, 1));
    let taken =
        (0..99).take_while(|at| matches!(shard.run(put(&shard, &format!("a{at}"))), Outcome::Object(_))).count();
    assert!((5..20).contains(&taken), "{taken} events in 1,000 bytes");
    let large = put_stripes("a", vec![stripe(1, 9000)]);
    assert_refused(shard.run(ObjectCommand::PutObject(large).into()), RefusalKind::QueueFull);
    assert_eq!(shard.doomed(), [stripe(1, 9000).stripe]);
    assert_refused(shard.run(first_append("append", 2)), RefusalKind::QueueFull);
    assert_eq!(shard.doomed(), [1, 2].map(|number| stripe(number, 9000).stripe));
    assert_refused(shard.run(ObjectCommand::DeleteObject(delete("a")).into()), RefusalKind::QueueFull);
    assert_eq!(expire(&mut shard, "a", &made), Outcome::Changed(0));
    assert_eq!((shard.object("a").unwrap().row, told(&shard).len()), (made, taken + 1));
    for key in ["b", "c"] {
        write(&mut shard, key);
    }
    row(report(&mut shard, fence, 2, None));
    object_row(shard.run(first_append("append", 3)));
    assert_eq!(told(&shard).last().unwrap(), "Put append");
    shard.assert_counters();
}

#[test]
fn only_the_last_lease_reports_and_failures_back_off() {
    let mut shard = notifying(BucketRules::default());
    assert_refused(lease(&mut shard, 1), RefusalKind::NoSuchQueue);
    write(&mut shard, "a");
    let old = fence(lease(&mut shard, 1));
    assert_refused(lease(&mut shard, 2), RefusalKind::JobConflict);
    shard.now_ms += QUEUE_LEASE_MS;
    let mut new = fence(lease(&mut shard, 2));
    assert_refused(report(&mut shard, old, 1, None), RefusalKind::JobConflict);
    assert_refused(report(&mut shard, new, 2, None), RefusalKind::Invalid);
    for pause_ms in [250, 500, 1000, 2000, 4000, 8000, 16_000, 16_000] {
        row(report(&mut shard, new, 0, Some("503")));
        shard.now_ms += pause_ms - 2;
        assert_refused(lease(&mut shard, 1), RefusalKind::JobConflict);
        new = fence(lease(&mut shard, 1));
    }
    let done = row(report(&mut shard, new, 1, None));
    assert_eq!((done.backlog(), done.backlog_bytes(), done.next.at, done.error), (0, 0, None, None));
}

#[test]
fn events_can_be_replayed_for_a_day_and_a_backlog_is_never_trimmed() {
    let mut shard = notifying(BucketRules::default());
    let times = ["a0", "a1", "a2"].map(|key| write(&mut shard, key).modified);
    let fence = fence(lease(&mut shard, 1));
    row(report(&mut shard, fence, 2, None));
    assert_eq!((row(change(&mut shard, QueueChange::Drop)).dropped, told(&shard).len()), (1, 0));
    row(change(&mut shard, QueueChange::Replay(times[1])));
    assert_refused(report(&mut shard, fence, 3, None), RefusalKind::JobConflict);
    for (hours, rows) in [(23, 4), (2, 3)] {
        shard.now_ms += hours * 3_600_000;
        row(change(&mut shard, QueueChange::Trim));
        assert_eq!(shard.rows(Family::Outbox), rows);
    }
    row(change(&mut shard, QueueChange::Replay(HybridTime(0))));
    assert_eq!(told(&shard), ["Put a1", "Put a2"]);
    for command in [QueueChange::Drop, QueueChange::Trim] {
        row(change(&mut shard, command));
    }
    assert_eq!(shard.rows(Family::Outbox), 0);
}

#[test]
fn rows_of_the_outbox_keep_their_bytes() {
    let mut shard = notifying(BucketRules::default());
    write(&mut shard, "a");
    let all = dump(&shard.machine.store().view()).unwrap();
    let own: Vec<_> = all.into_iter().filter(|row| row.0 == Family::Outbox).collect();
    assert_eq!(rows::decode::<QueueRow>(Family::Outbox, &own[0].2).unwrap().end.offset, own[1].2.len() as u64);
    let rows = [("queue-key", &own[0].1), ("queue", &own[0].2), ("event-key", &own[1].1), ("event", &own[1].2)];
    let rows = rows.map(|(name, bytes)| (name, bytes.clone()));
    crate::golden::assert_golden("meta_outbox_rows.hex", &rows);
}

#[test]
fn only_operators_drop_and_replay_and_a_gateway_leases_for_itself_alone() {
    let mut shard = shard();
    let mut allows = |change, role| {
        let mutation = shard.mutation(JobCommand::ChangeQueue(ChangeQueue { queue: name("a"), change }).into());
        crate::machine::rights::check_caller(&MetaRequest::Mutate(mutation), NodeId(5), &[role]).is_ok()
    };
    for command in [QueueChange::Drop, QueueChange::Replay(HybridTime(0))] {
        assert!(allows(command.clone(), Role::Admin) && !allows(command, Role::Gateway));
    }
    let take = |node| QueueChange::Lease(LeaseQueue { node: NodeId(node), backlog_bytes_max: 1 });
    assert!(allows(take(5), Role::Gateway) && !allows(take(6), Role::Gateway) && !allows(take(5), Role::Storage));
}

#[test]
fn events_stay_in_the_left_half_and_the_right_one_waits_for_them() {
    let mut left = notifying(BucketRules::default());
    ["a1", "a9", "a9"].into_iter().for_each(|key| drop(write(&mut left, key)));
    let mut right = super::splits::split(&mut left, "a5");
    let split_at = left.machine.time();
    write(&mut right, "a9");
    [&mut left, &mut right].into_iter().for_each(super::splits::trim);
    let keys = |half: &Shard| Vec::from_iter(events(half, "a").into_iter().map(|event| event.key));
    assert_eq!((keys(&left), keys(&right)), (vec!["a1".into(), "a9".into(), "a9".into()], vec![]));
    assert_eq!(right.rows(Family::Outbox), 2, "the queue and its one event");
    assert_eq!(row(change(&mut right, QueueChange::Trim)).waits_for, [(left.group, split_at)]);
    assert_eq!(row(lease(&mut right, 7)).waits_for, []);
    assert_eq!(keys(&right), ["a9"], "nobody reads it before the wait has ended");
}

#[test]
fn new_metadata_is_announced_as_a_copy() {
    let mut shard = notifying(BucketRules::default());
    shard.run(ObjectCommand::PutObject(put_stripes("a", vec![stripe(1, 9000)])).into());
    let new = super::copies::new_metadata(&shard, "a");
    object_row(shard.run(ObjectCommand::ReplaceMetadata(new).into()));
    assert_eq!(told(&shard), ["Put a", "Copy a"]);
}
