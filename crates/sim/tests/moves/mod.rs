//! Tests of rebalancing while disks fail, and while gateways stall or send false reports.

mod large_map;

use crate::objects::{bucket, content, deadline, get, put};
use crate::world::{bucket_of, shard_stat};
use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::*;
use plinth_protocol::object::Body;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, FailureKind, GROUP_SYSTEM, GroupId, HybridTime, NodeId, Role};
use plinth_sim::{Shape, Speed, Trace, World};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const OBJECTS: u64 = 30;
const BYTES: usize = 5_000;
const SHARD: GroupId = GroupId(1);
/// The node whose disk is new.
const NEW: NodeId = NodeId(2);
const POLL: Duration = Duration::from_millis(200);
const STEP_MAX: Duration = Duration::from_secs(120);

/// Has a client work, and returns its result. Other clients may go on.
pub fn ask<T: 'static>(world: &mut World, what: &str, work: impl AsyncFnOnce(Client) -> T + 'static) -> T {
    let result = Rc::new(RefCell::new(None));
    let told = result.clone();
    world.client(async move |client| drop(told.replace(Some(work(client).await))));
    let end = world.elapsed() + STEP_MAX;
    while result.borrow().is_none() {
        assert!(world.elapsed() < end, "{what}");
        world.run(POLL);
    }
    result.take().unwrap()
}

/// Waits until the map is as wanted and the shard has nothing to write.
fn await_map(world: &mut World, what: &str, is_wanted: impl Fn(&ClusterMap) -> bool + 'static) -> Arc<ClusterMap> {
    ask(world, what, async move |client| {
        loop {
            let (map, stat) = (client.current_map(deadline()).await.unwrap(), shard_stat(&client).await);
            if is_wanted(&map) && stat.moves == Some(map.slot_moves()) && stat.fill_ins == 0 && stat.away.is_none() {
                return map;
            }
            tokio::time::sleep(POLL).await;
        }
    })
}

/// Returns a cluster with objects on all disks but the new one.
fn grown(storages: u64) -> World {
    let shape = Shape { metas: 1, storages, ..Shape::default() };
    let mut world = World::start_grown(Some(NEW), 7, shape, Speed::FLASH, Trace::default());
    ask(&mut world, "objects are written", async |client| {
        let bucket = bucket(&client).await;
        for number in 0..OBJECTS {
            put(&client, bucket, &format!("o{number}"), &content(number, BYTES)).await;
        }
    });
    world
}

/// Returns a cluster in which a rebalance has copied everything. The old copies are not deleted yet.
fn rebalanced(storages: u64) -> (World, Arc<ClusterMap>) {
    let mut world = grown(storages);
    world.request(AdminRequest::Rebalance(RebalanceRequest { dry_run: false }));
    let map = await_map(&mut world, "fragments are copied", ClusterMap::has_copies_to_delete);
    (world, map)
}

fn lose(world: &mut World, map: &ClusterMap, disk: DiskId) {
    let disk = map.disk(disk).unwrap();
    world.crash(disk.node);
    world.request(AdminRequest::ReplaceDisk(disk.name.clone()));
}

fn await_end_without(world: &mut World, disk: DiskId) {
    await_map(world, "the moves end without the lost disk", move |map| {
        map.groups_of(disk) == 0 && map.pgs.iter().flat_map(|pg| &pg.moved).all(|moved| moved.settled)
    });
    ask(world, "everything is read back", async |client| {
        let bucket = bucket_of(&client).await;
        for number in 0..OBJECTS {
            assert_eq!(get(&client, bucket, &format!("o{number}")).await, Some(content(number, BYTES)));
        }
    });
}

/// Returns the deletes of the old copies of all objects.
async fn old_copies(client: &Client) -> Vec<DueDelete> {
    let (bucket, map) = (bucket_of(client).await, client.current_map(deadline()).await.unwrap());
    let delete = |stripe: StripeRef| {
        let moved = map.pg(stripe.pg)?.moved.first()?;
        let index = stripe.indexes().find(|index| stripe.slot(*index) == moved.slot as usize)?;
        let copies = Some(LeftCopies { disk: moved.from?, fragments: 1 << index });
        Some(DueDelete {
            row: Bytes::from_static(b"done"),
            at: HybridTime(0),
            stripes: vec![stripe],
            copies,
            condemned: None,
            is_in_use: false,
            release: None,
        })
    };
    let mut rows = Vec::new();
    for number in 0..OBJECTS {
        let query = Query::Object(ObjectQuery { bucket, key: format!("o{number}"), body: true, version: None });
        let Reply::Object(view) = client.query(SHARD, query, deadline()).await.unwrap() else { panic!("an object") };
        let Body::Stripes(stripes) = view.body.unwrap().body else { panic!("stripes") };
        rows.extend(stripes.into_iter().filter_map(delete));
    }
    assert!(!rows.is_empty());
    rows
}

#[test]
fn slots_return_to_their_sources_if_their_next_disk_is_lost_before_they_are_copied() {
    let mut world = grown(6);
    let (gateway, map) = (world.nodes_with(Role::Gateway)[0], world.map.clone());
    world.crash(gateway);
    world.request(AdminRequest::Rebalance(RebalanceRequest { dry_run: false }));
    assert!(world.run(STEP_MAX), "the order is carried out");
    let new = map.disks.iter().find(|disk| disk.node == NEW).unwrap().disk;
    lose(&mut world, &map, new);
    world.restart(gateway);
    await_end_without(&mut world, new);
}

#[test]
fn a_late_delete_leaves_fragments_alone_whose_slots_have_returned() {
    let (mut world, map) = rebalanced(6);
    let rows = ask(&mut world, "old copies are found", async |client| old_copies(&client).await);
    let (link, is_stalled) = (world.gateway_link(), Rc::new(Cell::new(true)));
    let (stalls, moves) = (is_stalled.clone(), map.slot_moves());
    world.client(async move |client| {
        let stalled = Client::unconnected(client.config().clone(), link);
        assert_eq!(stalled.current_map(deadline()).await.unwrap().slot_moves(), moves);
        while stalls.get() {
            tokio::time::sleep(POLL).await;
        }
        let count = async || {
            let mut fragments = 0;
            for disk in client.map().disks.iter().filter(|disk| disk.node != NEW) {
                fragments += client.count_fragments(disk.disk).await.unwrap();
            }
            fragments
        };
        assert_eq!(count().await, 3 * OBJECTS, "one data and two parity fragments each");
        stalled.delete_page(SHARD, rows).await.unwrap();
        assert_eq!(count().await, 3 * OBJECTS, "the late delete is refused");
    });
    let new = map.disks.iter().find(|disk| disk.node == NEW).unwrap().disk;
    lose(&mut world, &map, new);
    await_end_without(&mut world, new);
    for node in world.nodes_with(Role::Storage).into_iter().filter(|node| *node != NEW) {
        world.crash(node);
        world.restart(node);
    }
    world.wait(Duration::from_secs(5));
    is_stalled.set(false);
    assert!(world.run(STEP_MAX), "the delete is answered");
}

#[test]
fn old_copies_stay_while_the_new_ones_are_lost() {
    let (mut world, map) = rebalanced(6);
    let new = map.disks.iter().find(|disk| disk.node == NEW).unwrap().disk;
    let old_copies = |world: &mut World| world.stored_fragments().iter().filter(|(disk, _)| *disk != new).count();
    assert_eq!(old_copies(&mut world) as u64, 3 * OBJECTS, "one data and two parity fragments each");
    world.destroy_drives(NEW);
    world.wait(STEP_MAX);
    assert_eq!(old_copies(&mut world) as u64, 3 * OBJECTS);
    lose(&mut world, &map, new);
    await_end_without(&mut world, new);
}

#[test]
fn rebuilt_slots_count_while_old_copies_wait_for_a_lost_disk() {
    let (mut world, map) = rebalanced(10);
    let rows = ask(&mut world, "old copies are found", async |client| old_copies(&client).await);
    let last = rows[0].copies.as_ref().unwrap().disk;
    let group = map.pgs.iter().find(|pg| pg.disks.contains(&last) && pg.moved.is_empty()).unwrap();
    let first: Vec<DiskId> = group.disks.iter().copied().filter(|disk| *disk != last).take(2).collect();
    first.iter().for_each(|disk| lose(&mut world, &map, *disk));
    let map =
        await_map(&mut world, "two disks are rebuilt", move |map| first.iter().all(|disk| map.groups_of(*disk) == 0));
    assert!(map.has_copies_to_delete());
    lose(&mut world, &map, last);
    await_end_without(&mut world, last);
}

#[test]
fn a_gateway_can_not_end_moves_early() {
    let (mut world, map) = rebalanced(6);
    ask(&mut world, "the gateway is answered", async move |client| {
        let (settle, end) = (JobCommand::SettleMoves(map.slot_moves()), ClusterCommand::EndMoves(map.slot_moves()));
        let end = async || {
            client.mutate(GROUP_SYSTEM, end.clone().into(), None, deadline()).await.map_err(|failure| failure.kind)
        };
        assert_eq!(end().await, Err(FailureKind::Conflict), "the shard has not settled them");
        assert_eq!(client.mutate(SHARD, settle.into(), None, deadline()).await, Ok(Outcome::Done));
        assert_eq!(end().await, Err(FailureKind::Conflict), "old copies are left");
    });
}
