//! Computes the steps of a layout plan, and simulates them on a copy of the cluster map with the planners that will
//! carry them out.

use super::forecast::forecast;
use crate::node::cluster::leaving_disks::{named, without_successor};
use crate::node::cluster::lost_disks::{groups_that_need, serves};
use crate::node::cluster::rebalancing;
use plinth_protocol::cluster::map::{ClusterMap, Feature, State};
use plinth_protocol::cluster::pools::{DEFAULT_POOL, PoolId};
use plinth_protocol::meta::{Forecast, LayoutOutcome, LayoutRequest, PlanRequest, PlanSteps};
use plinth_protocol::stripe::{Code, WIDTH_MAX};
use plinth_protocol::wire::{Wire, encode_counted};
use plinth_protocol::{DiskId, Failure, FailureKind};
use plinth_state::cluster::layout::{LayoutError, arrange};
use plinth_state::cluster::plans::short_hash;
use plinth_state::cluster::{rebalance, replacement};
use std::collections::{BTreeMap, BTreeSet};

/// What a request comes to.
#[derive(Debug)]
pub(super) struct Draft {
    pub steps: PlanSteps,
    pub basis: u64,
    pub forecast: Forecast,
    /// The map once all moves have ended.
    pub after: ClusterMap,
}

fn refuse<T>(text: impl std::fmt::Display) -> Result<T, Failure> {
    Err(Failure::new(FailureKind::Conflict, format!("{text}. Nothing was changed")))
}

/// Works a request out. Fails with `Conflict` where the cluster can't carry it out.
pub(super) fn draft(map: &ClusterMap, request: &PlanRequest) -> Result<Draft, Failure> {
    if !map.has(Feature::LayoutPlans) {
        return refuse("some metadata nodes run an older version: upgrade them first");
    }
    let (drain, replace) = (to_drain(map, &request.drain)?, to_replace(map, &request.replace)?);
    let name = request.pool.as_deref().unwrap_or(DEFAULT_POOL);
    let Some(pool) = map.pools().named(name) else {
        return Err(Failure::new(FailureKind::NotFound, format!("no pool is named {name}; see plinth pool list")));
    };
    let mut steps = PlanSteps { drain, replace, pool, ..PlanSteps::default() };
    let mut after = map.clone();
    for disk in &mut after.disks {
        disk.leaving |= steps.drain.contains(&disk.disk);
        if steps.replace.contains(&disk.disk) {
            disk.state = State::Failed;
        }
    }
    let groups = place(&mut after, request, &mut steps)?;
    replacement::foresee(&mut after);
    let goes = |disk: &DiskId| steps.drain.contains(disk) || steps.replace.contains(disk);
    if let Some(why) = without_successor(&after, goes) {
        return refuse(format!("the plan does not fit: {why}"));
    }
    let rounds = if request.rebalance { balance(&mut after)? } else { 0 };
    steps.rebalance = rounds > 0;
    if request.repack {
        steps.repack = to_repack(&after.of_pool(pool))?;
    }
    if steps.placement.is_none() && steps.repack.is_none() {
        steps.pool = PoolId::DEFAULT;
    }
    let repack = steps.repack.map(|code| (pool, code));
    let forecast = Forecast { groups, rounds, ..forecast(map, &after, repack).or_else(refuse)? };
    Ok(Draft { basis: basis(map, &steps), steps, forecast, after })
}

fn to_drain(map: &ClusterMap, names: &[String]) -> Result<Vec<DiskId>, Failure> {
    let mut disks = named(map, names)?;
    disks.retain(|disk| !disk.leaving && disk.state != State::Retired);
    match disks.iter().find(|disk| !serves(map, disk)) {
        Some(disk) => {
            refuse(format!("{0} does not serve: start its node, or declare it lost: --replace {0}", disk.name))
        }
        None => Ok(disks.iter().map(|disk| disk.disk).collect()),
    }
}

fn to_replace(map: &ClusterMap, names: &[String]) -> Result<Vec<DiskId>, Failure> {
    let mut disks = named(map, names)?;
    disks.retain(|disk| !replacement::is_lost(disk));
    for disk in &disks {
        let (name, short) = (&disk.name, groups_that_need(map, disk.disk));
        if serves(map, disk) {
            return refuse(format!(
                "{name} serves: only a disk that is down can be replaced. To empty it: --drain {name}"
            ));
        }
        if short > 0 {
            return refuse(format!("{short} placement groups have too few other disks to rebuild {name} from"));
        }
    }
    Ok(disks.iter().map(|disk| disk.disk).collect())
}

/// Plans the placement groups of new objects. Disks that go hand their slots over: that alone needs no new groups.
fn place(
    after: &mut ClusterMap,
    request: &PlanRequest,
    steps: &mut PlanSteps,
) -> Result<Option<LayoutOutcome>, Failure> {
    let PlanRequest { code, skip_down, less_redundancy, .. } = *request;
    let removes = !request.drain.is_empty() || !request.replace.is_empty();
    if removes && code.is_none() && !skip_down {
        return Ok(None);
    }
    let asked = LayoutRequest { code, skip_down, less_redundancy, dry_run: false };
    let (change, outcome) = match arrange(after, steps.pool, &asked) {
        Ok(arranged) => arranged,
        Err(error @ LayoutError::Code(_)) => return Err(Failure::new(FailureKind::Invalid, error.to_string())),
        Err(error) => return refuse(error),
    };
    if let Some(change) = &change {
        after.pgs.iter_mut().for_each(|pg| pg.closed |= pg.pool == steps.pool);
        after.pgs.extend(change.add.iter().cloned());
        let own = after.pools.iter_mut().flat_map(|all| &mut all.pools).find(|record| record.pool == steps.pool);
        *own.map_or(&mut after.code, |record| &mut record.striping.code) = outcome.code;
    }
    steps.placement = change;
    Ok(Some(outcome))
}

/// Plays a rebalance through; returns its rounds. Each moves one slot of a group.
fn balance(after: &mut ClusterMap) -> Result<u64, Failure> {
    if let Some(why) = rebalancing::obstacle(after) {
        return refuse(why);
    }
    let mut rounds = 0;
    while rounds < WIDTH_MAX as u64 {
        let mut moved: BTreeMap<_, _> = rebalance::plan(after).groups.into_iter().map(|pg| (pg.pg, pg)).collect();
        if moved.is_empty() {
            break;
        }
        for pg in &mut after.pgs {
            if let Some(next) = moved.remove(&pg.pg) {
                pg.disks = next.disks;
            }
        }
        rounds += 1;
    }
    Ok(rounds)
}

/// Returns the code that stored data is to get; none where no placement group has another one.
fn to_repack(after: &ClusterMap) -> Result<Option<Code>, Failure> {
    let code = after.code;
    match after.pgs.iter().map(|pg| pg.code).filter(|other| *other != code).min_by_key(|other| other.m) {
        Some(other) if other.m > code.m => {
            refuse(format!("code {code} tolerates fewer losses than {other}, and a repack never lowers redundancy"))
        }
        other => Ok(other.map(|_| code)),
    }
}

/// Hashes what a plan rests on. Figures of disks, states that pass, addresses and nodes without disks are not in it.
fn basis(map: &ClusterMap, steps: &PlanSteps) -> u64 {
    let mut bytes = (map.cluster, map.striping(steps.pool).code).to_wire();
    for disk in map.disks.iter().filter(|disk| !replacement::is_lost(disk) && !disk.leaving) {
        let domain = map.node(disk.node).map(|node| node.domain.clone()).unwrap_or_default();
        encode_counted(&(disk.disk, domain), &mut bytes);
    }
    for pg in &map.pgs {
        encode_counted(&((pg.pg, pg.closed), pg.disks.clone()), &mut bytes);
    }
    // Which disks share a new group depends on their exact sizes, and makes no difference to the operator.
    let groups = steps.placement.iter().flat_map(|placement| &placement.add);
    let members: BTreeSet<(Code, DiskId)> =
        groups.flat_map(|pg| pg.disks.iter().map(|disk| (pg.code, *disk))).collect();
    encode_counted(&Vec::from_iter(members), &mut bytes);
    PlanSteps { placement: None, ..steps.clone() }.encode(&mut bytes);
    short_hash(&bytes)
}
