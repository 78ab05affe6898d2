//! Invariant V18: if a read has failed permanently, the health verdict is not OK and reports lost stripes. Otherwise it
//! reports none.
//!
//! No fault of a run destroys more fragments than the erasure code tolerates. So after all other checks, this one flips
//! bits in as many fragments of each stripe as the code tolerates, or in one more. It then reads a key, and computes
//! the verdict as the metrics would.

use crate::World;
use crate::replica::Replica;
use plinth_diagnostics::health::verdict::{Answers, Verdict};
use plinth_node::metrics::overview::Overview;
use plinth_protocol::Role;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// How long after a failed read the verdict must know of it.
const TOLD_WITHIN: Duration = Duration::from_secs(2);
/// How long a client of a cluster without faults may take.
const CLIENT_TIME_MAX: Duration = Duration::from_secs(60);

/// How long no disk must have written before the damage, how often that is looked at, and how long it is waited for.
const QUIET_FOR: Duration = Duration::from_millis(250);
const QUIET_STEP: Duration = Duration::from_millis(8);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(10);

/// Lets compactions end. One that has read a fragment already would replace the damaged copy with a sound one.
fn await_quiet_disks(world: &mut World) {
    let end = world.elapsed() + QUIET_WAIT_MAX;
    let mut quiet_at = world.elapsed() + QUIET_FOR;
    while world.elapsed() < quiet_at.min(end) {
        world.wait(QUIET_STEP);
        if world.nodes_with(Role::Storage).iter().any(|node| world.machines[node].disks.are_writing()) {
            quiet_at = world.elapsed() + QUIET_FOR;
        }
    }
}

/// Damages the cluster, reads a key, and compares the outcome with the verdict.
pub(crate) fn judge(world: &mut World) -> Result<(), String> {
    let beyond = (world.draw() % 2) as usize;
    await_quiet_disks(world);
    damage(world, beyond);
    let records = world.read_first_key();
    world.run(CLIENT_TIME_MAX);
    let has_failed = !records.has_success();
    if has_failed != (beyond > 0) {
        return Err(format!("{beyond} fragments beyond the code are damaged, and a read has failed: {has_failed}"));
    }
    if has_failed {
        world.wait(TOLD_WITHIN);
    }
    let verdict = verdict(world).ok_or("the cluster can't be judged")?;
    match (has_failed, verdict.reasons.iter().any(|reason| reason.code == "R303")) {
        (true, false) => {
            Err(format!("a read has failed for good, and the verdict is {}: {:?}", verdict.health(), verdict.reasons))
        }
        (false, true) => Err(format!("no stripe is lost, and the verdict says {:?}", verdict.reasons)),
        _ => Ok(()),
    }
}

/// Flips a bit in so many more fragments of each stripe than it has parity, on every disk that has a copy of them.
fn damage(world: &mut World, beyond: usize) {
    let stripes: Vec<_> = world.foremost().values().flat_map(Replica::live_stripes).collect();
    for node in world.nodes_with(Role::Storage) {
        let Ok(disk) = world.disk_after_power_cut(node) else { continue };
        for stripe in &stripes {
            let indexes = stripe.indexes().take(usize::from(stripe.code.m) + beyond);
            for entry in indexes.filter_map(|index| disk.engine.entry(stripe.fragment(index))) {
                let drawn = world.draw();
                world.machines[&node].disks.rot(entry.place, drawn);
            }
        }
    }
}

fn verdict(world: &mut World) -> Option<Verdict> {
    let judged = Rc::new(RefCell::new(None));
    let shared = judged.clone();
    world.client_as(world.operator(), async move |client| {
        let overview = Overview::ask(&client, Default::default()).await;
        shared.replace(Some(overview.verdict(&client.map(), Answers::new())));
    });
    world.run(CLIENT_TIME_MAX);
    judged.take()
}
