//! Tests of what is left in the shards after a recovery of the system group from a voter that was behind.

use crate::moves::ask;
use crate::objects::{deadline, put_version};
use plinth_client::Client;
use plinth_protocol::bucket::snapshots::OriginKind;
use plinth_protocol::bucket::{BucketChange, Versioning};
use plinth_protocol::cluster::sets::{PlanMove, SetMember};
use plinth_protocol::meta::*;
use plinth_protocol::object::BucketRow;
use plinth_protocol::{GROUP_SYSTEM, GroupId, NodeId, Role};
use plinth_sim::{Shape, Speed, Trace, World};
use std::time::Duration;

const SURVIVOR: NodeId = NodeId(3);

/// Stops a voter of the first set, lets something happen without it, and then recovers that set from it.
pub fn miss(world: &mut World, happen: impl FnOnce(&mut World)) {
    world.wait(Duration::from_secs(5));
    world.crash(SURVIVOR);
    happen(world);
    world.lose(NodeId(1));
    world.lose(NodeId(2));
    world.recover_from(SURVIVOR).unwrap();
    world.restart(SURVIVOR);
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

async fn delete_version(client: &Client, key: &str) -> Outcome {
    let bucket = row(client, "source").await.bucket;
    let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: false, version: None });
    let group = client.group_of(bucket, key);
    let Ok(Reply::Object(view)) = client.query(group, query, deadline()).await else { panic!("{key} is absent") };
    let version = view.row.version;
    let delete = DeleteObject { bucket, key: key.into(), expectation: None, bypass: false, version, replica: None };
    client.mutate(group, ObjectCommand::DeleteObject(delete).into(), None, deadline()).await.unwrap()
}

#[test]
fn a_snapshot_and_its_clone_that_only_a_further_set_knows_can_be_deleted() {
    let mut world = World::start(1, Shape { metas: 6, ..Shape::default() }, Speed::FLASH, Trace::default());
    for node in world.nodes_with(Role::Meta).split_off(3) {
        world.request(AdminRequest::AddToSet(SetMember { node, set: 2 }));
    }
    world.request(AdminRequest::MoveShard(PlanMove { group: GroupId(1), set: 2, reason: String::new() }));
    assert!(world.run(Duration::from_secs(120)));
    world.wait(Duration::from_secs(10));
    ask(&mut world, "a bucket is made", async |client| {
        let versioned = vec![BucketChange::Versioning(Versioning::Enabled)];
        client.create_bucket("source", "root", None, None, versioned).await.unwrap();
        put_version(&client, row(&client, "source").await.bucket, "a", b"rows", client.draw_version()).await.unwrap();
    });
    miss(&mut world, |world| {
        operate(world, async |operator| {
            for (parent, kind, name) in [("source", OriginKind::Snapshot, "lost"), ("lost", OriginKind::Clone, "empty")]
            {
                operator.derive_bucket(&row(&operator, parent).await, kind, name).await.unwrap().unwrap();
            }
        });
    });
    let refused = ask(&mut world, "a delete is decided", async |client| delete_version(&client, "a").await);
    assert!(matches!(refused, Outcome::Refused(Refusal { kind: RefusalKind::VersionInUse, .. })), "{refused:?}");
    operate(&mut world, async |operator| {
        assert!(operator.bucket_now("lost").await.unwrap().is_none());
        let [snapshot, clone] = <[_; 2]>::try_from(operator.rediscover_derived().await.unwrap()).unwrap();
        assert_eq!((&*snapshot.parent, &clone.parent), ("source", &snapshot.name));
        assert_eq!(operator.rediscover_derived().await, Ok(Vec::new()));
        let empty = row(&operator, &clone.name).await;
        assert_eq!(operator.delete_unlisted_bucket(&empty.name, empty.bucket).await, Ok(Outcome::Done));
        operator.delete_snapshot(&row(&operator, &snapshot.name).await).await.unwrap().unwrap();
    });
    let deleted = ask(&mut world, "a delete is decided", async |client| delete_version(&client, "a").await);
    assert!(!matches!(deleted, Outcome::Refused(_)), "{deleted:?}");
}
