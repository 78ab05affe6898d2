//! Tests of what is left in the shards after an interrupted command, or a recovery of the system group from a voter that was behind.

use crate::moves::ask;
use crate::objects::{bucket, content, deadline, get, put, put_version};
use crate::world::shard_stat;
use plinth_client::Client;
use plinth_env::RarePath;
use plinth_jobs::census::{self, CensusLimits};
use plinth_protocol::bucket::snapshots::OriginKind;
use plinth_protocol::bucket::{BucketChange, Versioning};
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::SplitRequest;
use plinth_protocol::cluster::sets::{PlanMove, SetMember};
use plinth_protocol::keys::erasure::{Selector, StartErasure};
use plinth_protocol::meta::*;
use plinth_protocol::object::BucketRow;
use plinth_protocol::{GROUP_SYSTEM, GroupId, NodeId, Role};
use plinth_sim::{Shape, Speed, Trace, World};
use std::time::Duration;

const SURVIVOR: NodeId = NodeId(3);

/// Stops a voter of the first set, lets something happen without it, and then recovers that set from it.
pub fn miss(world: &mut World, happen: impl FnOnce(&mut World)) {
    recover_without_confirming(world, happen);
    confirm(world);
}

fn recover_without_confirming(world: &mut World, happen: impl FnOnce(&mut World)) {
    world.wait(Duration::from_secs(5));
    world.crash(SURVIVOR);
    happen(world);
    world.lose(NodeId(1));
    world.lose(NodeId(2));
    world.recover_from(SURVIVOR).unwrap();
    world.restart(SURVIVOR);
}

fn confirm(world: &mut World) {
    operate(world, async |operator| {
        for group in std::iter::once(GROUP_SYSTEM).chain(operator.each_shard()) {
            operator.mutate(group, ClusterCommand::ConfirmTime.into(), None, deadline()).await.unwrap();
        }
    });
}

fn operate(world: &mut World, work: impl AsyncFnOnce(Client) + 'static) {
    world.operator_client(async move |operator| work(operator).await);
    assert!(world.run(Duration::from_secs(120)), "the operator is done");
}

async fn row(client: &Client, name: &str) -> BucketRow {
    BucketRow::clone(&client.bucket_now(name).await.unwrap().unwrap())
}

/// Makes the versioned bucket `source` with the key `a`.
fn make_source(world: &mut World) {
    ask(world, "a bucket is made", async |client| {
        let versioned = vec![BucketChange::Versioning(Versioning::Enabled)];
        client.create_bucket("source", "root", None, None, versioned).await.unwrap();
        put_version(&client, row(&client, "source").await.bucket, "a", b"rows", client.draw_version()).await.unwrap();
    });
}

/// Makes a snapshot of `source`, and a clone that nothing fills.
async fn derive_both(operator: &Client) {
    for (parent, kind, name) in [("source", OriginKind::Snapshot, "snapshot"), ("snapshot", OriginKind::Clone, "clone")]
    {
        operator.derive_bucket(&row(operator, parent).await, kind, name).await.unwrap().unwrap();
    }
}

async fn delete_version(client: &Client, name: &str, key: &str) -> Outcome {
    let bucket = row(client, name).await.bucket;
    let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: false, version: None });
    let group = client.group_of(bucket, key);
    let Ok(Reply::Object(view)) = client.query(group, query, deadline()).await else { panic!("{key} is absent") };
    let version = view.row.version;
    let delete = DeleteObject { bucket, key: key.into(), expectation: None, bypass: false, version, replica: None };
    client.mutate(group, ObjectCommand::DeleteObject(delete).into(), None, deadline()).await.unwrap()
}

/// Starts a cluster whose second set is empty.
fn with_two_sets() -> World {
    let mut world =
        World::start(1, Shape { metas: 6, storages: 7, ..Shape::default() }, Speed::FLASH, Trace::default());
    for node in world.nodes_with(Role::Meta).split_off(3) {
        world.request(AdminRequest::AddToSet(SetMember { node, set: 2 }));
    }
    world
}

fn move_to_second_set(world: &mut World) {
    world.request(AdminRequest::MoveShard(PlanMove { group: GroupId(1), set: 2, reason: String::new() }));
    assert!(world.run(Duration::from_secs(120)));
    world.wait(Duration::from_secs(10));
}

/// Starts a cluster whose only shard is on a second set.
fn on_two_sets() -> World {
    let mut world = with_two_sets();
    move_to_second_set(&mut world);
    world
}

/// Makes the log of the shard much longer than that of a voter which is down.
fn write_many(world: &mut World) {
    ask(world, "objects are written", async |client| {
        let bucket = bucket(&client).await;
        for number in 0..100 {
            put(&client, bucket, &format!("o{number}"), b"rows").await;
        }
    });
}

#[test]
fn the_abandoned_copy_of_a_moved_shard_does_not_come_back() {
    let mut world = with_two_sets();
    assert!(world.run(Duration::from_secs(120)));
    let second_set = world.nodes_with(Role::Meta).split_off(3);
    let mut copies = 0;
    miss(&mut world, |world| {
        move_to_second_set(world);
        write_many(world);
        // Its leader learns of the recovery last, and calls nodes that have dropped their replicas.
        let leader = world.raft_status(second_set[0], GroupId(1)).unwrap().leader.unwrap();
        world.hold(leader, Duration::from_secs(30));
        copies = RarePath::ShardCopied.visits();
    });
    world.wait(Duration::from_secs(60));
    assert_eq!(RarePath::ShardCopied.visits(), copies);
    assert!(second_set.iter().all(|node| world.raft_status(*node, GroupId(1)).is_none()));
}

#[test]
fn a_move_ends_although_its_destination_has_entries_that_a_recovery_has_missed() {
    let mut world = on_two_sets();
    let shard = GroupId(1);
    let mut first_set = world.nodes_with(Role::Meta);
    let second_set = first_set.split_off(3);
    let move_back = AdminRequest::MoveShard(PlanMove { group: shard, set: 1, reason: String::new() });
    world.crash(second_set[0]);
    write_many(&mut world);
    world.request(move_back.clone());
    let deadline = world.elapsed() + Duration::from_secs(60);
    while first_set.iter().all(|node| world.raft_status(*node, shard).is_none()) {
        assert!(world.elapsed() < deadline, "no node has copied the shard");
        world.wait(Duration::from_millis(10));
    }
    world.lose(second_set[1]);
    world.lose(second_set[2]);
    world.recover_from(second_set[0]).unwrap();
    world.restart(second_set[0]);
    // The recovery takes the move back.
    world.wait(Duration::from_secs(15));
    world.request(move_back);
    world.wait(Duration::from_secs(30));
    for node in first_set {
        let status = world.raft_status(node, shard).expect("the node has the shard");
        assert!(status.stopped.is_none() && status.voters.contains(&node), "{status:?}");
    }
}

#[test]
fn a_further_set_repairs_a_lost_disk_after_a_recovery_that_has_missed_a_drain() {
    const OBJECTS: u64 = 30;
    let mut world = on_two_sets();
    ask(&mut world, "objects are written", async |client| {
        let bucket = bucket(&client).await;
        for number in 0..OBJECTS {
            put(&client, bucket, &format!("o{number}"), &content(number, 5_000)).await;
        }
    });
    let disks = world.map.disks.clone();
    miss(&mut world, |world| {
        world.request(AdminRequest::Drain(DrainRequest { names: vec![disks[0].name.clone()], dry_run: false }));
        world.wait(Duration::from_secs(30));
    });
    world.crash(disks[1].node);
    world.request(AdminRequest::ReplaceDisk(disks[1].name.clone()));
    world.wait(Duration::from_secs(60));
    let found = ask(&mut world, "a census is taken", async |client| {
        census::run(&client, &mut |_, _| {}, CensusLimits::default()).await.unwrap()
    });
    assert_eq!(found.stripes.whole, OBJECTS, "{found:?}");
}

#[test]
fn a_further_set_follows_a_change_of_rules_after_a_recovery_that_has_missed_one() {
    let mut world = on_two_sets();
    let set_versioning = |world: &mut World, versioning| {
        ask(world, "versioning is set", async move |client| {
            let bucket = row(&client, "warehouse").await;
            client.configure_bucket(&bucket, BucketChange::Versioning(versioning)).await.unwrap();
        });
    };
    ask(&mut world, "a bucket is made", async |client| bucket(&client).await);
    miss(&mut world, |world| set_versioning(world, Versioning::Suspended));
    set_versioning(&mut world, Versioning::Enabled);
    ask(&mut world, "both versions are kept", async |client| {
        let bucket = row(&client, "warehouse").await.bucket;
        for bytes in [b"old", b"new"] {
            put_version(&client, bucket, "a", bytes, client.draw_version()).await.unwrap();
        }
        assert_eq!(shard_stat(&client).await.objects, 2);
    });
}

#[test]
fn an_erasure_covers_a_late_clone_and_completes_it_without_its_job() {
    let mut world = World::start(1, Shape::default(), Speed::FLASH, Trace::default());
    make_source(&mut world);
    operate(&mut world, async |operator| {
        derive_both(&operator).await;
        // The clone is not named, as if it had been made after the operator's look.
        let buckets = vec![row(&operator, "source").await.bucket];
        let selectors = vec![Selector { key: "a".into(), is_prefix: false }];
        let reason = "a request".into();
        let start = StartErasure { buckets, selectors, reason, found: Vec::new(), until: None, tables: Vec::new() };
        let started = operator.mutate(GROUP_SYSTEM, ErasureCommand::StartErasure(start).into(), None, deadline()).await;
        assert_eq!(started, Ok(Outcome::Changed(1)));
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(operator.erasures(false).await.unwrap()[0].turn().is_none(), "it still deletes");
    });
    ask(&mut world, "the clone is read", async |client| {
        assert_eq!(get(&client, row(&client, "clone").await.bucket, "a").await, None);
    });
}

#[test]
fn a_snapshot_and_its_clone_that_only_a_further_set_knows_can_be_deleted() {
    let mut world = on_two_sets();
    make_source(&mut world);
    miss(&mut world, |world| operate(world, async |operator| derive_both(&operator).await));
    let refused = ask(&mut world, "a delete is decided", async |client| delete_version(&client, "source", "a").await);
    assert!(matches!(refused, Outcome::Refused(Refusal { kind: RefusalKind::VersionInUse, .. })), "{refused:?}");
    operate(&mut world, async |operator| {
        assert!(operator.bucket_now("snapshot").await.unwrap().is_none());
        let [snapshot, clone] = <[_; 2]>::try_from(operator.rediscover_buckets().await.unwrap()).unwrap();
        assert_eq!((snapshot.parent.as_deref(), clone.parent.as_ref()), (Some("source"), Some(&snapshot.name)));
        assert_eq!(operator.rediscover_buckets().await, Ok(Vec::new()));
        let empty = row(&operator, &clone.name).await;
        assert_eq!(operator.delete_unlisted_bucket(&empty.name, empty.bucket).await, Ok(Outcome::Done));
        operator.delete_snapshot(&row(&operator, &snapshot.name).await).await.unwrap().unwrap();
    });
    let deleted = ask(&mut world, "a delete is decided", async |client| delete_version(&client, "source", "a").await);
    assert!(!matches!(deleted, Outcome::Refused(_)), "{deleted:?}");
}

#[test]
fn a_clone_is_completed_although_some_shards_have_lost_its_snapshot() {
    let mut world = on_two_sets();
    make_source(&mut world);
    let bucket = ask(&mut world, "the bucket is found", async |client| row(&client, "source").await.bucket);
    world.request(AdminRequest::SplitShard(SplitRequest::At(ShardStart { bucket, key: "l".into() })));
    world.wait(Duration::from_secs(5));
    world.request(AdminRequest::MoveShard(PlanMove { group: GroupId(1), set: 1, reason: String::new() }));
    world.wait(Duration::from_secs(10));
    miss(&mut world, |world| operate(world, async |operator| derive_both(&operator).await));
    operate(&mut world, async |operator| {
        let found = operator.rediscover_buckets().await.unwrap();
        let name_of = |parent: &str| found.iter().find(|it| it.parent.as_deref() == Some(parent)).unwrap().name.clone();
        let snapshot = row(&operator, &name_of("source")).await;
        let name = name_of(&snapshot.name);
        operator.derive_bucket(&snapshot, OriginKind::Clone, &name).await.unwrap().unwrap();
    });
    ask(&mut world, "the clone is filled", async |client| {
        let clones = client.all_buckets(None).filter(|row| row.name.starts_with("clone-")).await.unwrap();
        let filled = client.fill_clone(clones[0].bucket).await.unwrap().unwrap();
        assert_eq!((filled.is_ready, filled.linked), (true, 1));
    });
}

#[test]
fn a_bucket_that_only_a_further_set_knows_can_be_emptied_and_deleted() {
    let mut world = on_two_sets();
    miss(&mut world, make_source);
    operate(&mut world, async |operator| assert_eq!(operator.rediscover_buckets().await.unwrap().len(), 1));
    ask(&mut world, "it is deleted", async |client| {
        let [found] = <[_; 1]>::try_from(client.all_buckets(None).filter(|_| true).await.unwrap()).unwrap();
        assert_eq!(found.rules().versioning, Some(Versioning::Enabled));
        delete_version(&client, &found.name, "a").await;
        assert_eq!(client.delete_bucket(&found.name, found.bucket).await, Ok(Outcome::Done));
    });
}

#[test]
fn no_split_takes_an_id_before_a_recovery_is_confirmed() {
    let mut world = on_two_sets();
    let bucket = ask(&mut world, "a bucket is made", async |client| bucket(&client).await);
    let split_at = |key: &str| AdminRequest::SplitShard(SplitRequest::At(ShardStart { bucket, key: key.into() }));
    recover_without_confirming(&mut world, |world| {
        world.request(split_at("m"));
        world.wait(Duration::from_secs(5));
    });
    world.request(split_at("c"));
    let starts = |world: &World| Vec::from_iter(world.current_map().unwrap().shards.into_iter().map(|it| it.start.key));
    world.wait(Duration::from_secs(10));
    assert_eq!(starts(&world), ["", "m"]);
    confirm(&mut world);
    world.wait(Duration::from_secs(10));
    assert_eq!(starts(&world), ["", "c", "m"]);
}
