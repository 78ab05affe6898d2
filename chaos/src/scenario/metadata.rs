//! Chaos scenarios in which Raft voters lose their state, are lost, or are added and removed.

use crate::cluster::Role;
use crate::cluster::operator::each;
use crate::disk::{self, Grade, Survivors};
use crate::driver::founding::{Shape, copy_folder};
use crate::error::Result;
use crate::fault::Fault;
use crate::run::Run;
use rand::RngExt;
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

/// Stretches the receiving of a small snapshot to a second or two.
const SLOW_FLUSH: disk::Fault = disk::Fault::SlowFlush(Duration::from_millis(150));

fn add_voter(run: &mut Run) -> Result<()> {
    let new = run.join(Role::Meta, None)?;
    run.request(&["raft", "add", &new]).map(drop)
}

fn remove_voter(run: &mut Run, voter: &str) -> Result<()> {
    run.request(&["raft", "remove", voter])?;
    run.abandon(voter)?;
    run.request(&["node", "remove", voter]).map(drop)
}

/// Does what `docs/operations/repair.md` says.
pub(super) fn replace_voter(run: &mut Run, voter: &str) -> Result<()> {
    remove_voter(run, voter)?;
    add_voter(run)?;
    run.settle().map(drop)
}

/// With the leader away, the voter that has forgotten would complete a majority. It must not.
fn stays_out(run: &mut Run, voter: &str) -> Result<()> {
    run.expect(&format!("{voter} is refused"), |run| run.reports("M110"))?;
    run.writes_resume(run.now())?;
    let leader = run.leader()?.0;
    let (since, until) = run.suffer(Fault::Kill(vec![leader]), run.share(4).max(5.0))?;
    let taken = run.requests().begun(since, until).that(|one| one.verb.writes() && one.ended < until).succeeded();
    if taken > 0 {
        return Err(crate::error::Error::Broken(format!("{taken} writes were taken with {voter} in the majority")));
    }
    run.writes_resume(until)?;
    replace_voter(run, voter)
}

pub(super) fn rollback(run: &mut Run) -> Result<()> {
    let voter = run.pick(Role::Meta);
    let store = run.cluster.store(&voter)?;
    let old = store.with_file_name("old");
    run.while_stopped(&[&voter], |_| copy_folder(&store, &old))?;
    run.settle()?;
    run.hold(run.share(4))?;
    run.while_stopped(&[&voter], |run| {
        // A restore takes its time, in which the leader records how far the voter had got.
        run.hold(4.0)?;
        Ok(fs::remove_dir_all(&store).and_then(|()| fs::rename(&old, &store))?)
    })?;
    stays_out(run, &voter)
}

pub(super) fn wipe(run: &mut Run) -> Result<()> {
    let voter = run.leader()?.0;
    run.while_stopped(&[&voter], |run| Ok(fs::remove_dir_all(run.cluster.store(&voter)?)?))?;
    stays_out(run, &voter)
}

pub(super) fn majority_loss(run: &mut Run) -> Result<()> {
    // What only the lost voters knew is lost by design, so the one that is left must have everything.
    run.pause_load();
    let survivor = run.leader()?.0;
    run.settle()?;
    run.promise("all voters have applied the same", |run| {
        let groups = run.operator.ask(&["raft", "status"]).ok()?;
        let places = each(&groups["items"]).map(|row| (row["group"].as_u64(), row["applied"].as_u64()));
        let places: BTreeSet<_> = places.filter(|(group, _)| *group != Some(0)).collect();
        (places.len() == 1).then_some(())
    })?;
    let mut lost = run.cluster.of_role(Role::Meta);
    lost.retain(|voter| *voter != survivor);
    let dead = run.inject(Fault::Kill(lost.clone()))?;
    lost.iter().try_for_each(|voter| run.abandon(voter))?;
    run.start_load()?;
    run.see("the metadata nodes have no majority", |run| run.reports("M106"))?;
    let (config, name) = (run.cluster.node_folder(&survivor).join("plinth.toml"), run.cluster.name.clone());
    let words = ["raft", "recover", "--config", &config.to_string_lossy(), "--confirm", &name];
    run.while_stopped(&[&survivor], |run| run.request(&words))?;
    let recovered = run.heal(dead)?;
    let resumed = run.writes_resume(recovered)?;
    run.measure_times("recovered from one voter, until a PUT succeeds", &[resumed], None);
    run.expect("deleted data is kept until the recovery is confirmed", |run| run.reports("M114"))?;
    for voter in &lost {
        add_voter(run)?;
        run.request(&["node", "remove", voter])?;
    }
    run.request(&["clock", "confirm"]).map(drop)
}

pub(super) fn short_log(shape: &mut Shape) {
    (shape.images, shape.loopback) = (true, true);
    shape.set("TEST__SHORT_LOG", true);
}

pub(super) fn snapshot_interrupt(run: &mut Run) -> Result<()> {
    let leader = run.leader()?.0;
    let voter = run.pick_but(Role::Meta, &leader);
    let (group, mut round) = (run.cluster.store(&voter)?.join("groups/1"), 0);
    let incoming = || {
        let names = fs::read_dir(&group).into_iter().flatten().flatten().map(|entry| entry.file_name());
        names.filter(|name| name.to_string_lossy().starts_with("incoming.")).collect::<BTreeSet<_>>()
    };
    while run.goes_on(round, 6) {
        // Long enough for the others to purge what it lacks.
        let away = run.inject(Fault::Kill(vec![voter.clone()]))?;
        run.writes_resume(away.since)?;
        run.hold(7.0)?;
        let (seed, old, leader) = (run.seed(), incoming(), run.leader()?.0);
        let slow = run.inject(Fault::Drive(vec![voter.clone()], SLOW_FLUSH, 1.0, seed))?;
        run.heal(away)?;
        run.see(&format!("{voter} receives a snapshot"), |_| !incoming().is_subset(&old))?;
        let seconds = if round < 3 { 0.0 } else { run.rng.random_range(0.0..2.0) };
        run.hold(seconds)?;
        let cut = run.inject(match round % 3 {
            0 => Fault::Kill(vec![voter.clone()]),
            1 => Fault::PowerCut(vec![voter.clone()], Grade::DriveCache(Survivors::Sectors), seed),
            _ => Fault::Kill(vec![leader]),
        })?;
        run.heal(slow)?;
        run.heal(cut)?;
        run.settle()?;
        round += 1;
    }
    // Only a leader's rows are read.
    for _ in 0..30 {
        let leader = run.leader()?.0;
        if leader == voter {
            let keys = run.read_back()?;
            run.note(format!("{keys} keys are read while {voter} leads"));
            return Ok(());
        }
        run.suffer(Fault::Kill(vec![leader]), 2.0)?;
        run.settle()?;
    }
    Err(crate::error::Error::Unproved(format!("{voter} has never come to lead")))
}

pub(super) fn membership_churn(run: &mut Run) -> Result<()> {
    // The third stays: the operator's profile knows only the first voters.
    let first = run.cluster.of_role(Role::Meta);
    for leaving in &first[..2] {
        let new = run.join(Role::Meta, None)?;
        run.all_ready()?;
        let away = vec![run.leader()?.0];
        let cut = run.inject(Fault::Partition(away.clone(), run.all_but(&away), true))?;
        // It may be refused, or break off halfway. Either must leave a cluster in which it can be repeated.
        let added = run.operator.ask(&["raft", "add", &new]);
        run.note(added.map_or_else(|error| error.to_string(), |_| format!("{new} is added during the partition")));
        run.hold(3.0)?;
        run.heal(cut)?;
        run.request(&["raft", "add", &new])?;
        let away = vec![leaving.clone()];
        let cut = run.inject(Fault::Partition(away.clone(), run.all_but(&away), true))?;
        run.request(&["raft", "remove", leaving])?;
        run.hold(3.0)?;
        // It comes back without knowing that it was removed.
        run.heal(cut)?;
        run.hold(3.0)?;
        run.writes_resume(run.now())?;
        run.abandon(leaving)?;
        run.request(&["node", "remove", leaving])?;
        run.settle()?;
    }
    Ok(())
}
