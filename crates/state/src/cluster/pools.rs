//! Applies operators' changes of pools and storage classes in the system group.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, decided, refusal};
use crate::store::row_keys::{self, registry};
use crate::store::{Family, View};
use plinth_protocol::DiskId;
use plinth_protocol::cluster::map::{DiskRecord, PlacementGroup};
use plinth_protocol::cluster::pools::{ClassRecord, POOLS_MAX, PoolChange, PoolId, PoolRecord, Pools};
use plinth_protocol::meta::{Outcome, Refusal, RefusalKind};
use std::collections::BTreeSet;

fn conflict(text: String) -> Result<(), Refusal> {
    Err(refusal(RefusalKind::PreconditionFailed, text))
}

fn require(pools: &Pools, pool: PoolId) -> Result<(), Refusal> {
    if pools.ids().any(|known| known == pool) { Ok(()) } else { conflict("there is no such pool".into()) }
}

fn create(pools: &mut Pools, new: &PoolRecord) -> Result<(), Refusal> {
    if pools.named(&new.name).is_some() {
        return Err(refusal(RefusalKind::AlreadyExists, format!("there is a pool {} already", new.name)));
    }
    if pools.pools.len() >= POOLS_MAX {
        return conflict(format!("a cluster has at most {POOLS_MAX} pools beside the default one"));
    }
    let rival = pools.of_new_disk(new.device);
    if rival != PoolId::DEFAULT {
        return conflict(format!("new disks of this class join the pool {} already", pools.name(rival)));
    }
    let pool = PoolId(pools.ids().map(|pool| pool.0).max().unwrap_or(0).saturating_add(1));
    pools.pools.push(PoolRecord { pool, ..new.clone() });
    Ok(())
}

fn map_class(pools: &mut Pools, groups: &[PlacementGroup], mapping: ClassRecord) -> Result<(), Refusal> {
    mapping.pools().try_for_each(|pool| require(pools, pool))?;
    let is_moved = pools.mapping(mapping.class).is_none_or(|now| now.pool != mapping.pool);
    if is_moved {
        require_groups(pools, groups, mapping.pool)?;
    }
    pools.classes.retain(|known| known.class != mapping.class);
    pools.classes.push(mapping);
    Ok(())
}

fn require_groups(pools: &Pools, groups: &[PlacementGroup], pool: PoolId) -> Result<(), Refusal> {
    if groups.iter().any(|pg| pg.pool == pool && !pg.closed) {
        return Ok(());
    }
    let (name, option) = (pools.name(pool), pools.option(pool));
    conflict(format!("the pool {name} has no placement groups yet: plinth layout plan{option} --apply"))
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn change_pools(&mut self, change: &PoolChange) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        let mut pools = header.record.pools.take().unwrap_or_default();
        let groups: Vec<PlacementGroup> = self.registered(registry::PG)?;
        let changed = match change {
            PoolChange::Create(new) => create(&mut pools, new),
            PoolChange::Assign((pool, disks)) => match require(&pools, *pool) {
                Ok(()) => self.assign_disks(&groups, *pool, disks)?,
                refused => refused,
            },
            PoolChange::Remove(name) => self.remove_pool(&mut pools, &groups, name)?,
            PoolChange::Map(mapping) => map_class(&mut pools, &groups, *mapping),
            PoolChange::StartDailyPacking | PoolChange::StopDailyPacking => {
                pools.packs_daily = *change == PoolChange::StartDailyPacking;
                Ok(())
            }
            PoolChange::Unmap(class) => match Pools::NONE.mapping(*class) {
                Some(first) => map_class(&mut pools, &groups, first),
                None => {
                    pools.classes.retain(|known| known.class != *class);
                    Ok(())
                }
            },
        };
        if let Err(refusal) = changed {
            return Ok(Outcome::Refused(refusal));
        }
        header.record.pools = Some(pools);
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    fn assign_disks(&mut self, groups: &[PlacementGroup], pool: PoolId, disks: &[DiskId]) -> Decided<()> {
        let sources = groups.iter().flat_map(|pg| &pg.moved).filter_map(|moved| moved.from);
        let placed: BTreeSet<DiskId> = groups.iter().flat_map(|pg| pg.disks.iter().copied()).chain(sources).collect();
        let mut rows = Vec::new();
        for disk in disks {
            let Some(row) = self.read_kept::<DiskRecord>(Family::Registry, &row_keys::disk(*disk))? else {
                return Ok(Err(refusal(RefusalKind::NoSuchDisk, format!("disk {disk} is not registered"))));
            };
            if row.record.pool != pool && placed.contains(disk) {
                let name = &row.record.name;
                return Ok(conflict(format!("{name} is in placement groups of its pool: drain it, and add it anew")));
            }
            rows.push(row);
        }
        for mut row in rows {
            row.record.pool = pool;
            self.rewrite(row_keys::disk(row.record.disk), &row);
        }
        Ok(Ok(()))
    }

    fn remove_pool(&mut self, pools: &mut Pools, groups: &[PlacementGroup], name: &str) -> Decided<()> {
        let Some(pool) = pools.named(name).filter(|pool| *pool != PoolId::DEFAULT) else {
            return Ok(conflict(format!("there is no pool {name} that could be removed")));
        };
        if groups.iter().any(|pg| pg.pool == pool) {
            return Ok(conflict(format!("the pool {name} has placement groups, which may hold data")));
        }
        if let Some(mapping) = pools.mappings().find(|mapping| mapping.pools().any(|used| used == pool)) {
            let class = mapping.class.name();
            return Ok(conflict(format!("{class} uses the pool {name}: plinth pool unmap {class}")));
        }
        pools.pools.retain(|record| record.pool != pool);
        let disks: Vec<DiskRecord> = self.registered(registry::DISK)?;
        let own: Vec<DiskId> = disks.iter().filter(|disk| disk.pool == pool).map(|disk| disk.disk).collect();
        self.assign_disks(groups, PoolId::DEFAULT, &own)
    }
}
