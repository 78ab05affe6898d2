//! Tests that a census rescues the objects of a pack whose row a recovery has lost.

use super::*;
use crate::moves::ask;
use crate::recoveries::miss;
use crate::world::{bucket_of, shard_stat};
use plinth_jobs::census::{self, CensusLimits};
use plinth_protocol::storage::{DeleteFragments, IoClass, StorageAction, StorageRequest};
use plinth_transport::{Call, Peer};

const OBJECTS: u64 = 5;
const BYTES: usize = 60_000;
const WRITER_AGE: Duration = Duration::from_secs(25);

/// Drains the disks of more of a pack's fragments than its code can do without. A drained disk keeps its old copies, so they are
/// deleted here, as they are after a rebalance.
fn move_fragments(world: &mut World) {
    let (map, link) = (world.current_map().unwrap(), world.gateway_link());
    let moved = Vec::from_iter(world.stored_fragments().into_iter().skip(2));
    let names = moved.iter().map(|(disk, _)| map.disk(*disk).unwrap().name.clone()).collect();
    world.request(AdminRequest::Drain(DrainRequest { names, dry_run: false }));
    let end = world.elapsed() + SETTLE;
    while world.stored_fragments().len() < 5 + moved.len() {
        assert!(world.elapsed() < end, "the fragments are copied");
        world.wait(Duration::from_millis(100));
    }
    ask(world, "the old copies are deleted", async move |_| {
        for (disk, fragment) in moved {
            let action = StorageAction::Delete(DeleteFragments { fragments: vec![fragment], generations: Vec::new() });
            let request = StorageRequest { disk, incarnation: Incarnation(1), class: IoClass::Repair, action };
            let call = Call { method: Method::Storage, header: request.to_bytes(), payload: vec![], deadline: SETTLE };
            let peer = Peer { node: map.disk(disk).unwrap().node, incarnation: None, address: String::new() };
            link.call(&peer, call).await.unwrap();
        }
    });
    assert_eq!(world.stored_fragments().len(), 5, "only the pack is left, without old copies");
}

fn rescue(is_moved: bool) {
    let shape = Shape { metas: 3, storages: 9, fragment_bytes_max: 128 << 10, ..Shape::default() };
    let mut world = World::start_with(1, shape, Speed::FLASH, Trace::default(), |limits| {
        limits.retention_ms = 6_000;
        limits.writer_age_ms = WRITER_AGE.as_millis() as u64;
    });
    world.operator_client(hold_daily_job_off);
    // The census of the test is to be the first one after the recovery.
    world.operator_client(|operator| hold_job_off(operator, plinth_protocol::meta::JobKind::Census));
    ask(&mut world, "objects are written", async |client| {
        let bucket = bucket(&client).await;
        for number in 0..OBJECTS {
            put(&client, bucket, &format!("k{number}"), &content(number, BYTES)).await;
        }
    });
    miss(&mut world, |world| {
        ask(world, "they are packed", async |client| drop(run_job(&client, requested(false)).await));
        world.wait(SETTLE);
        assert_eq!(world.stored_fragments().len(), 5, "only the pack is left");
        if is_moved {
            move_fragments(world);
        }
    });
    ask(&mut world, "they are rescued", async |client| {
        let register = async || {
            let entry = ClusterCommand::RegisterWriter(client.config().node);
            client.mutate(GROUP_SYSTEM, entry.into(), None, deadline()).await.unwrap()
        };
        // Writers grow old by the entries of the system group.
        let Outcome::Writer(writer) = register().await else { panic!("no writer") };
        while shard_stat(&client).await.fence <= writer {
            sleep(WRITER_AGE / 5).await;
            register().await;
        }
        let limits = CensusLimits { orphans_percent_max: 100, ..CensusLimits::default() };
        let found = census::run(&client, &mut |_, _| {}, limits).await.unwrap();
        assert_eq!(found.condemned, 0, "{found:?}");
        let bucket = bucket_of(&client).await;
        for number in 0..OBJECTS {
            assert!(get(&client, bucket, &format!("k{number}")).await == Some(content(number, BYTES)));
        }
    });
}

#[test]
fn the_objects_of_a_pack_without_a_row_get_stripes_of_their_own() {
    rescue(false);
}

#[test]
fn they_do_so_also_if_the_recovery_has_missed_moves_of_the_pack() {
    rescue(true);
}
