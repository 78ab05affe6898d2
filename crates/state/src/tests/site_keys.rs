//! Tests of the notes that the shards of a pair take of keys, and of the steps that settle those keys.

use super::*;
use crate::check_row;
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::object::lock::{DefaultRetention, LegalHold, LockRule, ObjectLock, RetentionMode};
use plinth_protocol::object::versions::{Expire, Expiry, VersionsQuery};
use plinth_protocol::replication::{Replica, *};
use plinth_protocol::site::keys::*;
use plinth_protocol::site::rewind::Rewind;

type Shard = super::Replica<MemoryStore>;

fn name() -> CopyQueueName {
    CopyQueueName { bucket: BUCKET, destination: Destination { target: "_site-south-1".into(), bucket: "logs".into() } }
}

fn take_role(shard: &mut Shard, revision: u64, is_standby: bool, lock: LockRule) {
    learn(shard, rules_of(revision, is_standby, lock));
}

fn take_mark(shard: &mut Shard, revision: u64, is_standby: bool, rewind: Option<Rewind>) {
    learn(shard, BucketRules { rewind, ..rules_of(revision, is_standby, LockRule::default()) });
}

fn rules_of(revision: u64, is_standby: bool, lock: LockRule) -> BucketRules {
    let join =
        SiteBucket { destination: name().destination, account: "a".into(), generation: 0, is_standby, is_empty: true };
    let mut rules =
        BucketRules { versioning: Some(Versioning::Enabled), lock: Some(lock), revision, ..BucketRules::default() };
    crate::replication::replicas::change_rules(&mut rules, &ReplicationChange::Join(join)).unwrap();
    rules
}

fn learn(shard: &mut Shard, rules: BucketRules) {
    assert_eq!(shard.run(BucketCommand::LearnRules(LearnRules { bucket: BUCKET, rules }).into()), Outcome::Done);
}

fn site(is_standby: bool) -> Shard {
    let mut shard = shard();
    assert_eq!(shard.run(ClusterCommand::RaiseRules(RULES_SITE_CHECKS).into()), Outcome::Done);
    take_role(&mut shard, 1, is_standby, LockRule::default());
    shard
}

/// Returns what makes a write the replica with this id, whose time is the id in milliseconds.
fn replica(id: u128) -> Option<Box<Replica>> {
    Replica::parse(&format!("1,{id:x},{},south,0,,,", HybridTime::from_millis(id as u64).0)).map(Box::new)
}

fn receive(shard: &mut Shard, id: u128, lock: Option<ObjectLock>) -> Outcome {
    let put = PutObject { replica: replica(id), lock: lock.map(Box::new), ..put_inline("k", b"abc") };
    shard.run(ObjectCommand::PutObject(put).into())
}

fn receive_marker(shard: &mut Shard, id: u128) {
    let outcome = shard.run(ObjectCommand::DeleteObject(DeleteObject { replica: replica(id), ..delete("k") }).into());
    assert!(matches!(outcome, Outcome::Removed(_)), "{outcome:?}");
}

fn write(shard: &mut Shard, id: u128) {
    let put = PutObject { version: Some(VersionId(id)), ..put_inline("k", b"abc") };
    object_row(shard.run(ObjectCommand::PutObject(put).into()));
}

fn remove(shard: &mut Shard, id: u128) {
    let delete = DeleteObject { version: Some(VersionId(id)), ..delete("k") };
    assert!(matches!(shard.run(ErasureCommand::EraseVersion(delete).into()), Outcome::Removed(_)));
}

fn step(shard: &mut Shard, action: KeyAction) -> KeyResult {
    let steps = vec![KeyStep { key: "k".into(), action }];
    let Outcome::Settled(results) = shard.run(JobCommand::SettleKeys(SettleKeys { bucket: BUCKET, steps }).into())
    else {
        panic!("refused")
    };
    results[0]
}

fn state(seen: u128, latest: Option<u128>) -> KeyState {
    let version =
        |id| LatestVersion { version: VersionId(id), time: HybridTime::from_millis(id as u64), marker: false };
    KeyState { seen: Some(VersionId(seen)), latest: latest.map(version), is_erased: false }
}

fn tell(shard: &mut Shard, state: KeyState) -> KeyResult {
    step(shard, KeyAction::Follow(FollowKey { deleted: None, state: Some(state), is_listed: false }))
}

fn versions(shard: &Shard) -> Vec<ObjectRow> {
    let (prefix, delimiter, after, after_version, after_modified) = Default::default();
    let query = VersionsQuery { bucket: BUCKET, prefix, delimiter, after, after_version, after_modified, limit: 100 };
    let Reply::Versions(page) = shard.query(Query::Versions(query)) else { panic!("no page") };
    page.entries.into_iter().map(|entry| entry.row).collect()
}

/// Returns the ids of the key's versions, newest first. A marker that hides a version counts as 0.
fn ids(shard: &Shard) -> Vec<u128> {
    versions(shard).iter().map(|row| if row.is_hiding_marker() { 0 } else { row.version_id().0 }).collect()
}

fn entries(shard: &Shard, lane: Lane) -> Vec<CopyEntry> {
    let Reply::Copies(page) = shard.query(Query::Copies(CopiesQuery { queue: name(), lane, after: None })) else {
        panic!()
    };
    page.entries
}

/// Returns the lanes that have entries, and checks the queue's counters and rows.
fn lanes(shard: &Shard) -> Vec<Lane> {
    for (family, key, row) in dump(&shard.machine.store().view()).unwrap() {
        assert!(check_row(family, &key, &row).is_ok(), "fsck knows {key:?}");
    }
    let Reply::CopyQueues(all) = shard.query(Query::CopyQueues(CopyQueuesQuery { after: None })) else { panic!() };
    let mut lanes = Vec::new();
    for &lane in Lane::ALL.iter().filter(|lane| lane.is_queued()) {
        let count = all.queues.first().map_or(0, |queue| queue.count(lane).versions);
        assert_eq!(count, entries(shard, lane).len() as u64, "{lane:?}");
        lanes.extend((count > 0).then_some(lane));
    }
    lanes
}

#[test]
fn a_removal_is_noted_only_if_the_other_site_may_answer_otherwise() {
    let mut shard = site(true);
    for id in [1, 2, 3] {
        receive(&mut shard, id, None);
    }
    take_role(&mut shard, 2, false, LockRule::default());
    remove(&mut shard, 2);
    assert_eq!(lanes(&shard), [], "a surplus noncurrent version is no gap");
    remove(&mut shard, 3);
    assert_eq!(lanes(&shard), [Lane::Unchecked]);
    let note = entries(&shard, Lane::Unchecked).remove(0);
    step(&mut shard, KeyAction::Forget((Lane::Unchecked, note)));
    write(&mut shard, 8);
    write(&mut shard, 9);
    remove(&mut shard, 8);
    assert_eq!(entries(&shard, Lane::Unchecked)[0].version, VersionId(8), "it may still arrive");
}

#[test]
fn a_moved_in_version_is_queued_for_the_standby_and_the_peers_replica_is_not() {
    let mut active = site(false);
    let mut standby = site(true);
    for shard in [&mut active, &mut standby] {
        receive(shard, 1, None);
        receive_marker(shard, 2);
    }
    assert_eq!((lanes(&active), lanes(&standby)), (vec![Lane::New, Lane::Trailing], vec![]));
}

#[test]
fn a_standby_removes_markers_at_the_active_sites_word_but_no_version() {
    let mut shard = site(true);
    receive(&mut shard, 1, None);
    receive(&mut shard, 2, None);
    receive_marker(&mut shard, 3);
    assert_eq!(tell(&mut shard, state(2, Some(2))), KeyResult::Again, "the marker may be newer than what was read");
    tell(&mut shard, state(3, Some(1)));
    assert_eq!((ids(&shard), lanes(&shard)), (vec![3, 2, 1], vec![Lane::Surplus]), "the marker hides deleted data");
    tell(&mut shard, state(3, Some(2)));
    assert_eq!((ids(&shard), lanes(&shard)), (vec![2, 1], vec![]));
    tell(&mut shard, state(2, None));
    assert_eq!((ids(&shard), lanes(&shard)), (vec![2, 1], vec![Lane::Surplus]));
    receive(&mut shard, 4, None);
    assert_eq!(lanes(&shard), [], "the surplus is noncurrent now");
}

#[test]
fn an_acceptance_deletes_what_was_recorded_before_it_and_hides_what_is_locked() {
    let mut shard = site(true);
    receive(&mut shard, 1, None);
    receive(&mut shard, 2, Some(ObjectLock { legal_hold: Some(LegalHold::On), ..ObjectLock::default() }));
    receive(&mut shard, 3, None);
    tell(&mut shard, state(3, Some(1)));
    let recorded = entries(&shard, Lane::Surplus)[0].queued.unwrap();
    step(&mut shard, KeyAction::Accept(recorded.before(1)));
    assert_eq!(ids(&shard), [3, 2, 1]);
    step(&mut shard, KeyAction::Accept(recorded));
    assert_eq!((ids(&shard), lanes(&shard)), (vec![1, 2], vec![Lane::Doubted]));
    assert_eq!(shard.object("k").unwrap().row.version_id(), VersionId(1));
}

#[test]
fn a_version_that_the_standby_has_deleted_comes_back_unless_its_own_erasure_covers_it() {
    let mut shard = site(true);
    receive(&mut shard, 1, None);
    receive(&mut shard, 2, None);
    remove(&mut shard, 2);
    tell(&mut shard, KeyState { is_erased: true, ..state(1, Some(2)) });
    assert_eq!(lanes(&shard), [Lane::Erased]);
    assert!(matches!(receive(&mut shard, 2, None), Outcome::Refused(_)));
    assert_eq!(tell(&mut shard, state(1, Some(2))), KeyResult::Lacks);
    object_row(receive(&mut shard, 2, None));
    tell(&mut shard, state(2, Some(2)));
    assert_eq!((ids(&shard), lanes(&shard)), (vec![2, 1], vec![]));
}

#[test]
fn a_version_that_was_deleted_on_its_way_does_not_land_later() {
    let mut shard = site(true);
    step(&mut shard, KeyAction::Follow(FollowKey { deleted: Some(VersionId(5)), state: None, is_listed: false }));
    assert!(matches!(receive(&mut shard, 5, None), Outcome::Refused(_)));
    assert_eq!(ids(&shard), []);
}

#[test]
fn an_unsent_version_is_never_deleted_and_a_hidden_one_loses_against_an_earlier_time() {
    let mut shard = site(false);
    write(&mut shard, 900);
    take_role(&mut shard, 2, true, LockRule::default());
    tell(&mut shard, state(900, None));
    step(&mut shard, KeyAction::Accept(HybridTime(u64::MAX)));
    assert_eq!((ids(&shard), lanes(&shard)), (vec![900], vec![Lane::New]));
    assert_eq!(step(&mut shard, KeyAction::Hide((VersionId(900), HybridTime::from_millis(5)))), KeyResult::Done);
    assert_eq!((ids(&shard), lanes(&shard)), (vec![0, 900], vec![Lane::Doubted, Lane::Hidden]));
    receive(&mut shard, 5, None);
    assert_eq!(ids(&shard), [5, 0, 900]);
    remove(&mut shard, 900);
    assert!(!lanes(&shard).contains(&Lane::Hidden), "its entry has moved with it");
}

#[test]
fn a_replica_at_a_standby_gets_no_default_lock() {
    let mut shard = site(true);
    let default = Some(DefaultRetention { mode: RetentionMode::Compliance, count: 10, in_years: true });
    take_role(&mut shard, 2, true, LockRule { default });
    assert_eq!(object_row(receive(&mut shard, 1, None)).lock, None);
}

#[test]
fn a_change_that_overtakes_a_refused_one_is_still_sent() {
    let mut shard = site(false);
    write(&mut shard, 1);
    let tag = |shard: &mut Shard, value: &str| {
        let change = ObjectChange::Tags(vec![("round".into(), value.into())]);
        let change = ChangeObject { bucket: BUCKET, key: "k".into(), version: None, request: None, change };
        object_row(shard.run(ObjectCommand::ChangeObject(change).into())).replicated.unwrap().changed
    };
    let refuse = |shard: &mut Shard, changed| {
        let mut run = |change| shard.run(JobCommand::ChangeCopies(ChangeCopies { queue: name(), change }).into());
        let Outcome::CopyQueue(queue) = run(CopyChange::Lease(NodeId(1))) else { panic!("no lease") };
        let end = CopyEnd::Refused("403".into());
        let results = vec![CopyResult { key: "k".into(), version: VersionId(1), changed, end }];
        run(CopyChange::Report(CopyReport { fence: queue.lease.unwrap().fence, results, error: None }));
    };
    let sent = tag(&mut shard, "1");
    let later = tag(&mut shard, "2");
    refuse(&mut shard, sent);
    assert_eq!((entries(&shard, Lane::New).len(), entries(&shard, Lane::Failed).len()), (1, 0));
    refuse(&mut shard, later);
    assert_eq!((entries(&shard, Lane::New).len(), entries(&shard, Lane::Failed).len()), (0, 1));
}

/// Returns an active site's shard whose key has the shared object 1 under an unsent delete marker, and that marker's row.
fn with_unsent_marker() -> (Shard, ObjectRow) {
    let mut shard = site(true);
    assert_eq!(shard.run(ClusterCommand::RaiseRules(RULES_REWRITES).into()), Outcome::Done);
    receive(&mut shard, 1, None);
    take_mark(&mut shard, 2, false, None);
    assert!(matches!(shard.run(ObjectCommand::DeleteObject(delete("k")).into()), Outcome::Removed(_)));
    let marker = versions(&shard).remove(0);
    (shard, marker)
}

#[test]
fn a_returning_bucket_takes_replicas_after_its_rewind_and_writes_after_its_mark() {
    let (mut shard, marker) = with_unsent_marker();
    let removal = KeyAction::RemoveMarker(marker.version_id());
    assert_eq!(step(&mut shard, removal.clone()), KeyResult::Again, "an open bucket keeps what clients write");
    for (revision, mark) in [(3, Rewind::Asking), (4, Rewind::Rewinding)] {
        take_mark(&mut shard, revision, true, Some(mark));
        assert!(matches!(receive(&mut shard, 2, None), Outcome::Refused(_)), "{mark:?}");
    }
    assert_eq!((step(&mut shard, removal), ids(&shard)), (KeyResult::Done, vec![1]));
    take_mark(&mut shard, 5, true, Some(Rewind::Waiting));
    object_row(receive(&mut shard, 2, None));
    take_mark(&mut shard, 6, false, Some(Rewind::Waiting));
    let refused = shard.run(ObjectCommand::PutObject(put_inline("k", b"abc")).into());
    assert!(matches!(refused, Outcome::Refused(refusal) if refusal.kind == RefusalKind::Standby));
    take_mark(&mut shard, 7, false, None);
    write(&mut shard, 900);
}

#[test]
fn a_version_does_not_expire_while_the_other_site_serves_it() {
    let (mut shard, marker) = with_unsent_marker();
    let row = versions(&shard).remove(1);
    let (version, request, successor) = (row.version_id(), row.request, Some(marker.modified));
    let expiries = vec![Expiry { key: "k".into(), version, request, successor, tags: vec![] }];
    let outcome = shard.run(JobCommand::Expire(Expire { bucket: BUCKET, revision: 2, expiries }).into());
    assert_eq!((outcome, ids(&shard).len()), (Outcome::Changed(0), 2));
}
