//! Tests of pools and storage classes in the system group.

use super::system::{disk, map, system};
use super::*;
use crate::cluster::layout::arrange;
use plinth_protocol::cluster::map::DiskRecord;
use plinth_protocol::cluster::pools::*;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::storage::DeviceClass;

const COLD: PoolId = PoolId(1);
const MAPPING: ClassRecord = ClassRecord { class: StorageClass::InfrequentAccess, pool: COLD, small: None };

pub fn cold() -> Box<Pools> {
    let striping = Striping { code: Code::new(2, 1), fragment_bytes_max: 1 << 20, split_bytes: SPLIT_BYTES };
    let record = PoolRecord { pool: COLD, name: "cold".into(), device: Some(DeviceClass::Hdd), striping };
    Box::new(Pools { pools: vec![record], classes: vec![MAPPING], packs_daily: false })
}

fn change(system: &mut Replica<MemoryStore>, change: PoolChange) -> Outcome {
    system.run(ClusterCommand::ChangePools(change).into())
}

fn register(system: &mut Replica<MemoryStore>, id: u128, class: DeviceClass, pool: PoolId) -> PoolId {
    let record = DiskRecord { class: Some(class), pool, ..disk(id, id as u64 % 3 + 1) };
    assert_eq!(system.run(ClusterCommand::RegisterDisk(record).into()), Outcome::Done);
    map(system).disk(DiskId(id)).unwrap().pool
}

fn plan(system: &Replica<MemoryStore>, pool: PoolId) -> Command {
    let request = LayoutRequest { code: None, skip_down: false, less_redundancy: false, dry_run: false };
    ClusterCommand::ChangePlacement(arrange(&map(system), pool, &request).unwrap().0.unwrap()).into()
}

fn with_cold_disks() -> Replica<MemoryStore> {
    let mut system = system();
    assert_eq!(change(&mut system, PoolChange::Create(cold().pools.remove(0))), Outcome::Done);
    (4..7).for_each(|id| assert_eq!(register(&mut system, id, DeviceClass::Hdd, PoolId::DEFAULT), COLD));
    system
}

#[test]
fn no_node_chooses_the_pool_of_its_disk() {
    let mut system = with_cold_disks();
    assert_eq!(register(&mut system, 7, DeviceClass::Nvme, COLD), PoolId::DEFAULT);
    assert_eq!(register(&mut system, 7, DeviceClass::Hdd, COLD), PoolId::DEFAULT);
    assert_eq!(register(&mut system, 4, DeviceClass::Nvme, PoolId::DEFAULT), COLD);
}

#[test]
fn a_plan_stays_within_its_pool_and_what_is_laid_out_stays_there() {
    let mut system = with_cold_disks();
    assert_refused(change(&mut system, PoolChange::Map(MAPPING)), RefusalKind::PreconditionFailed);
    for pool in [PoolId::DEFAULT, COLD] {
        assert_eq!(system.run(plan(&system, pool)), Outcome::Done);
    }
    assert_eq!(change(&mut system, PoolChange::Map(MAPPING)), Outcome::Done);
    let found = map(&system);
    assert_eq!((found.pools.clone(), found.code), (Some(cold()), Code::new(1, 2)));
    for pg in &found.pgs {
        assert!(found.is_open(pg) && pg.disks.iter().all(|disk| found.disk(*disk).unwrap().pool == pg.pool));
    }
    for refused in [PoolChange::Assign((PoolId::DEFAULT, vec![DiskId(4)])), PoolChange::Remove("cold".into())] {
        assert_refused(change(&mut system, refused), RefusalKind::PreconditionFailed);
    }
    assert_eq!(map(&system), found);
}

#[test]
fn a_plan_is_stale_once_one_of_its_disks_has_left_the_pool() {
    let mut system = with_cold_disks();
    let planned = plan(&system, COLD);
    assert_eq!(change(&mut system, PoolChange::Assign((PoolId::DEFAULT, vec![DiskId(4)]))), Outcome::Done);
    assert_refused(system.run(planned), RefusalKind::StaleEpoch);
}
