//! Chaos scenarios in which machines misbehave without an error: drives hang, and clocks are wrong at boot.

use crate::cluster::Role;
use crate::disk;
use crate::error::{Error, Result};
use crate::fault::Fault;
use crate::run::Run;
use std::time::Duration;

/// Longer than any time-out of the cluster.
const HANG: disk::Fault = disk::Fault::SlowFlush(Duration::from_secs(20));
/// The manual's bound for a leader whose drive hangs.
const HAND_OVER_SECONDS_MAX: f64 = 10.0;
/// A hardware clock in Vietnamese local time.
const AHEAD_MS: i64 = 7 * 60 * 60 * 1000;
/// The bound for gateways to be ready again after the clocks are corrected.
const READY_SECONDS_MAX: f64 = 120.0;

fn may_stop(run: &Run, node: &str) -> Result<bool> {
    Ok(run.operator.insist(&["node", "stop-check", node])?["safe_to_stop"] == true)
}

pub(super) fn hung_drive(run: &mut Run) -> Result<()> {
    let leader = run.leader()?.0;
    let seed = run.seed();
    let hung = run.inject(Fault::Drive(vec![leader.clone()], HANG, 1.0, seed))?;
    let replaced = run.expect("another voter leads", |run| run.leader_now().is_some_and(|(now, _)| now != leader))?;
    run.measure_times(
        "a leader's drive hangs, until another voter leads",
        &[replaced - hung.since],
        Some(HAND_OVER_SECONDS_MAX),
    );
    run.expect("the status names the hung drive", |run| run.reports("M119"))?;
    let other = run.pick_but(Role::Meta, &leader);
    if may_stop(run, &other)? {
        return Err(Error::Broken(format!("stop-check lets {other} stop while the drive of {leader} hangs")));
    }
    run.writes_resume(run.now())?;
    run.heal(hung)?;
    run.settle()?;
    stop_beside_hung_disk(run)
}

/// Stops a storage node while another one's drive hangs, if `stop-check` allows it.
fn stop_beside_hung_disk(run: &mut Run) -> Result<()> {
    let node = run.pick(Role::Storage);
    let seed = run.seed();
    let hung = run.inject(Fault::Drive(vec![node.clone()], HANG, 1.0, seed))?;
    run.expect("the status names the hung disk", |run| run.reports("D212"))?;
    let other = run.pick_but(Role::Storage, &node);
    let stopped = may_stop(run, &other)?.then(|| run.inject(Fault::Kill(vec![other]))).transpose()?;
    run.writes_resume(run.now())?;
    stopped.map(|stopped| run.heal(stopped)).transpose()?;
    run.heal(hung)?;
    run.settle().map(drop)
}

pub(super) fn wrong_clock_at_boot(run: &mut Run) -> Result<()> {
    let voters = run.cluster.of_role(Role::Meta);
    let dead = run.inject(Fault::Kill(voters.clone()))?;
    let ahead =
        voters.into_iter().map(|voter| run.inject(Fault::Clock(voter, AHEAD_MS, 0))).collect::<Result<Vec<_>>>()?;
    run.heal(dead)?;
    run.see("the gateways disagree with the cluster's time", |run| run.reports("S211"))?;
    let corrected = run.now();
    ahead.into_iter().try_for_each(|clock| run.heal(clock).map(drop))?;
    let ready = run.all_ready()?;
    run.measure_times(
        "the clocks are corrected, until all nodes are ready",
        &[ready - corrected],
        Some(READY_SECONDS_MAX),
    );
    run.expect("the status says that the cluster's time is ahead", |run| run.reports("M120"))?;
    run.operator.insist(&["clock", "correct"])?;
    run.expect("the correction ends the warning", |run| !run.reports("M120"))?;
    run.writes_resume(ready).map(drop)
}
