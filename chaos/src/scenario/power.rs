//! Chaos scenarios in which drives lose power, fail, lie or slow down.

use super::storage::{exchange_if_failing, replace_disk};
use crate::cluster::Role;
use crate::cluster::operator::{Operator, each, text};
use crate::disk::{self, Grade, Survivors};
use crate::error::{Error, Result};
use crate::fault::Fault;
use crate::figures::Requests;
use crate::run::Run;
use rand::RngExt;
use std::time::Duration;

/// Restarts of a disk after which the tool's unflushed block was gone. With nine disks that takes about nine cuts.
const PROVEN_RESTARTS_MIN: usize = 60;
const CUTS_MAX: usize = 40;
/// Flushes that take this long are still under way at the cut, which so finds the nodes' writes in the drives' caches.
const STALLED_FLUSH: disk::Fault = disk::Fault::SlowFlush(Duration::from_secs(2));
/// Cuts that follow each other before the cluster may serve again.
const RECOVERY_CUTS: usize = 4;
const RECOVERY_FLUSH: disk::Fault = disk::Fault::SlowFlush(Duration::from_millis(100));
/// Cuts that must come before the command of a split or a move has returned.
const CUT_SHORT_MIN: usize = 3;
const SURVIVORS: [Survivors; 3] = [Survivors::None, Survivors::Sectors, Survivors::Blocks];

fn drive(run: &mut Run, node: &str, fault: disk::Fault, share: f64) -> Fault {
    Fault::Drive(vec![node.to_string()], fault, share, run.seed())
}

/// Cuts the power of nodes under load, and returns when it came back. The flushes of `stalled` hang just before.
///
/// With storage nodes stalled, a write that is acknowledged early is lost. With metadata nodes, a commit is.
fn cut(run: &mut Run, nodes: Vec<String>, grade: Grade, stalled: Vec<String>) -> Result<f64> {
    let (seed, seconds) = (run.seed(), run.rng.random_range(1.0..2.5));
    run.hold(seconds)?;
    let slow =
        (!stalled.is_empty()).then(|| run.inject(Fault::Drive(stalled, STALLED_FLUSH, 1.0, seed))).transpose()?;
    slow.iter().try_for_each(|slow| run.await_hit(slow))?;
    run.hold(0.3)?;
    let off = run.inject(Fault::PowerCut(nodes, grade, seed))?;
    slow.map(|slow| run.heal(slow)).transpose()?;
    run.heal(off)
}

pub(super) fn cut_all(run: &mut Run) -> Result<()> {
    // The outage is the plan, not a reason to abort.
    run.watch = None;
    let (mut serving, mut round) = (Vec::new(), 0);
    let proven = |run: &Run| run.proofs.iter().filter(|proof| proof.unflushed_vanished).count();
    while run.goes_on(round, 1) || proven(run) < PROVEN_RESTARTS_MIN && round < CUTS_MAX {
        // Every fourth cut comes without warning.
        let stalled = [Some(Role::Storage), Some(Role::Meta), Some(Role::Storage), None][round % 4];
        let stalled = stalled.map(|role| run.cluster.of_role(role)).unwrap_or_default();
        let on = cut(run, run.cluster.names(), Grade::DriveCache(SURVIVORS[round % 3]), stalled)?;
        serving.push(run.writes_resume(on)?);
        run.all_ready()?;
        round += 1;
    }
    run.measure_times("power back everywhere, until a PUT succeeds", &serving, Some(30.0));
    if proven(run) < PROVEN_RESTARTS_MIN || run.proofs.iter().all(|proof| proof.writes_volatile == 0) {
        return Err(Error::Unproved("too few cuts have found writes in the drives' caches".into()));
    }
    Ok(())
}

pub(super) fn cut_recovery(run: &mut Run) -> Result<()> {
    run.watch = None;
    let (mut with_disks, mut round) = (run.cluster.of_role(Role::Meta), 0);
    with_disks.extend(run.cluster.of_role(Role::Storage));
    while run.goes_on(round, 2) {
        let stalled = run.cluster.of_role([Role::Storage, Role::Meta][round % 2]);
        let mut on = cut(run, run.cluster.names(), Grade::DriveCache(Survivors::Sectors), stalled)?;
        for again in 0..RECOVERY_CUTS {
            // A start takes a few flushes. Slow ones give the cut a chance to fall between any two of them.
            let (seed, seconds) = (run.seed(), run.rng.random_range(0.0..2.0));
            let slow = run.inject(Fault::Drive(with_disks.clone(), RECOVERY_FLUSH, 1.0, seed))?;
            run.hold(seconds)?;
            let grade = Grade::DriveCache(SURVIVORS[(round + again) % 3]);
            let off = run.inject(Fault::PowerCut(run.cluster.names(), grade, seed))?;
            run.heal(slow)?;
            on = run.heal(off)?;
        }
        run.writes_resume(on)?;
        run.all_ready()?;
        round += 1;
    }
    Ok(())
}

pub(super) fn cut_split(run: &mut Run) -> Result<()> {
    cut_shard_command(run, run.cluster.names(), ("split", 2.5), |shard| {
        format!("shard split {} --wait", shard["group"])
    })
}

pub(super) fn cut_move(run: &mut Run) -> Result<()> {
    // A node that joins has no image, so it keeps its power.
    let (nodes, voters) = (run.cluster.names(), run.cluster.of_role(Role::Meta));
    let new = run.join(Role::Meta, None)?;
    for node in voters.iter().skip(3).chain([&new]) {
        run.request(&["raft", "remove", node])?;
        run.request(&["raft", "add", node, "--set", "2"])?;
    }
    cut_shard_command(run, nodes, ("move", 9.0), |shard| {
        format!("shard move {} --to {} --wait", shard["group"], if shard["set"] == 1 { 2 } else { 1 })
    })
}

/// Cuts the power of these nodes while a command changes the largest shard, again and again: up to so many seconds after it has begun.
fn cut_shard_command(
    run: &mut Run,
    nodes: Vec<String>,
    (what, seconds_max): (&str, f64),
    command: fn(&serde_json::Value) -> String,
) -> Result<()> {
    run.watch = None;
    let voters = Vec::from_iter(run.cluster.of_role(Role::Meta).into_iter().filter(|node| nodes.contains(node)));
    let (mut cut_short, mut round) = (0, 0);
    while (run.goes_on(round, 4) || cut_short < CUT_SHORT_MIN) && round < CUTS_MAX {
        run.hold(1.0)?;
        let shards = run.request(&["shard", "list"])?;
        let largest = each(&shards["items"]).max_by_key(|shard| shard["objects"].as_u64());
        let line = largest.map_or(String::new(), command);
        // Slow flushes give the cut a chance to fall between any two steps.
        let (seed, seconds) = (run.seed(), run.rng.random_range(0.2..seconds_max));
        let slow = run.inject(Fault::Drive(voters.clone(), RECOVERY_FLUSH, 1.0, seed))?;
        let operator = Operator::of(&run.cluster);
        let asked = std::thread::spawn(move || operator.ask(&line.split(' ').collect::<Vec<_>>()));
        run.hold(seconds)?;
        let is_under_way = !asked.is_finished();
        let off = run.inject(Fault::PowerCut(nodes.clone(), Grade::DriveCache(SURVIVORS[round % 3]), seed))?;
        run.heal(slow)?;
        let on = run.heal(off)?;
        run.writes_resume(on)?;
        run.all_ready()?;
        // The command may fail with the cut. Whatever it has planned is finished without it.
        drop(asked.join());
        run.expect(&format!("no {what} is unfinished"), |run| sets_at_rest(run).is_some())?;
        let has_changed = sets_at_rest(run).is_some_and(|sets| sets != sets_of(&shards));
        cut_short += usize::from(is_under_way && has_changed);
        round += 1;
    }
    run.note(format!("{cut_short} of {round} cuts fell into a {what}"));
    if cut_short < CUT_SHORT_MIN {
        return Err(Error::Unproved(format!("too few cuts fell into a {what}")));
    }
    Ok(())
}

fn sets_of(shards: &serde_json::Value) -> Vec<Option<u64>> {
    each(&shards["items"]).map(|shard| shard["set"].as_u64()).collect()
}

/// Returns the set of each shard, if each has a leader and none splits or moves.
fn sets_at_rest(run: &Run) -> Option<Vec<Option<u64>>> {
    let shards = run.operator.ask(&["shard", "list"]).ok()?;
    let is_at_rest = |shard: &serde_json::Value| {
        shard["leader"].is_string() && ["splits_into", "trimmed_rows", "moves_to"].iter().all(|it| shard[it].is_null())
    };
    each(&shards["items"]).all(is_at_rest).then(|| sets_of(&shards))
}

/// Cuts the power of all nodes while a pack job works on the load's objects, which keep being replaced and deleted.
pub(super) fn cut_pack(run: &mut Run) -> Result<()> {
    run.watch = None;
    let mut cut_short = 0;
    let mut round = 0;
    while (run.goes_on(round, CUT_SHORT_MIN) || cut_short < CUT_SHORT_MIN) && round < CUTS_MAX {
        run.hold(1.0)?;
        let job = text(&run.request(&["job", "start", "pack"])?["id"]);
        let has_ended = |run: &Run| run.operator.ask(&["job", "show", &job]).is_ok_and(|it| it["state"] == "done");
        // The first cut of three falls among the writes of packs, and the others among their switches.
        run.hold([0.0, 2.0, 3.5][round % 3])?;
        cut_short += usize::from(!has_ended(run));
        let stalled = run.cluster.of_role([Role::Storage, Role::Meta][round % 2]);
        let on = cut(run, run.cluster.names(), Grade::DriveCache(SURVIVORS[round % 3]), stalled)?;
        run.writes_resume(on)?;
        run.all_ready()?;
        // The job would go on for as long as the load writes keys ahead of it.
        run.pause_load();
        run.expect("the pack job has ended", has_ended)?;
        run.start_load()?;
        round += 1;
    }
    run.pause_load();
    run.settle()?;
    run.request(&["job", "start", "pack"])?;
    let packing = |run: &Run| run.operator.ask(&["pack", "status"]).ok().map(|it| it["packing"].clone());
    run.expect("objects are packed, and every pack is in use", |run| {
        packing(run).is_some_and(|it| it["packed_objects"].as_u64() > Some(0) && it["unswitched_packs"] == 0)
    })?;
    run.start_load()?;
    run.note(format!("{cut_short} of {round} cuts followed the start of a pack job that had not ended"));
    if cut_short < CUT_SHORT_MIN {
        return Err(Error::Unproved("too few cuts fell into a pack job".into()));
    }
    Ok(())
}

pub(super) fn cut_one(run: &mut Run) -> Result<()> {
    let (mut serving, mut round) = (Vec::new(), 0);
    while run.goes_on(round, 4) {
        let node = if round % 2 == 0 { run.leader()?.0 } else { run.pick(Role::Storage) };
        let grade = if round % 4 < 2 { Grade::PageCache } else { Grade::DriveCache(SURVIVORS[round % 3]) };
        let on = cut(run, vec![node.clone()], grade, vec![node])?;
        serving.push(run.all_ready()? - on);
        run.settle()?;
        round += 1;
    }
    run.measure_times("power back on one node, until it serves", &serving, Some(30.0));
    Ok(())
}

/// Restarts a machine whose file system has given up. Whatever its drive had not flushed is lost.
fn reboot(run: &mut Run, node: &str) -> Result<()> {
    let seed = run.seed();
    run.suffer(Fault::PowerCut(vec![node.to_string()], Grade::DriveCache(Survivors::None), seed), 0.0).map(drop)
}

/// Has a storage drive fail until its disk is out of service, and brings that back.
fn fail_disk(run: &mut Run, node: &str, how: disk::Fault) -> Result<()> {
    let (disk, fault) = (format!("{node}/d0"), drive(run, node, how, 1.0));
    let failing = run.inject(fault)?;
    let is_out = |run: &Run| run.state("disk", &disk).is_some_and(|state| ["DOWN", "FAILED"].contains(&&*state));
    let fenced = run.expect(&format!("{disk} is out of service"), is_out)? - failing.since;
    run.measure_times(&format!("{how:?}, until the status shows the disk out of service"), &[fenced], None);
    run.writes_resume(run.now())?;
    run.hold(run.share(6))?;
    run.heal(failing)?;
    reboot(run, node)?;
    back_in_service(run, node)
}

pub(super) fn fsync_eio(run: &mut Run) -> Result<()> {
    let node = run.pick(Role::Storage);
    fail_disk(run, &node, disk::Fault::FlushError)?;
    let leader = run.leader()?.0;
    run.may_exit.insert(leader.clone());
    let fault = drive(run, &leader, disk::Fault::FlushError, 1.0);
    let failing = run.inject(fault)?;
    run.expect("another voter leads", |run| run.leader_now().is_some_and(|(now, _)| now != leader))?;
    let resumed = run.writes_resume(failing.since)?;
    run.measure_times("the leader's flushes fail, until the next PUT succeeds", &[resumed], Some(4.0));
    run.hold(run.share(6))?;
    run.heal(failing)?;
    reboot(run, &leader)
}

/// Takes a disk back that was declared lost for its errors.
fn back_in_service(run: &mut Run, node: &str) -> Result<()> {
    let disk = format!("{node}/d0");
    run.expect(&format!("{disk} serves again"), |run| match run.state("disk", &disk).as_deref() {
        Some("FAILED") => run.operator.ask(&["disk", "return", &disk]).is_ok(),
        state => state == Some("UP"),
    })?;
    run.settle().map(drop)
}

pub(super) fn slow_disk(run: &mut Run) -> Result<()> {
    let (node, slow) = (run.pick(Role::Storage), disk::Fault::Slow(Duration::from_secs(1)));
    let (disk, fault) = (format!("{node}/d0"), drive(run, &node, slow, 1.0));
    let held = run.inject(fault)?;
    let (since, mut flagged) = (held.since, None);
    while run.now() < since + run.share(2).max(15.0) {
        run.hold(1.0)?;
        if flagged.is_none() && run.state("disk", &disk).is_some_and(|state| state != "UP") {
            flagged = Some(run.now() - since);
        }
    }
    let until = run.heal(held)?;
    run.settle()?;
    run.measure_p99("disk 1 s slower, p99 of GET", Requests::stored_gets, (since, until), 2.0);
    let measured = flagged.map_or(format!("not within {:.0} s", until - since), |seconds| format!("{seconds:.1} s"));
    let met = Some(flagged.is_some_and(|seconds| seconds <= 10.0));
    run.measure("disk 1 s slower, until the status flags it", measured, "≤ 10 s", met);
    let fault = drive(run, &node, slow, 0.1);
    let bursts = run.suffer(fault, run.share(2))?;
    run.settle()?;
    run.measure_p99("disk 1 s slower at times, p99 of GET", Requests::stored_gets, bursts, 2.0);
    let fault = Fault::Segments(node, slow, 1.0, run.seed());
    let region = run.suffer(fault, run.share(4))?;
    run.measure_p99("one region of a disk 1 s slower, p99 of GET", Requests::stored_gets, region, 2.0);
    Ok(())
}

pub(super) fn disk_errors(run: &mut Run) -> Result<()> {
    let node = run.pick(Role::Storage);
    for (fault, what) in [(disk::Fault::ReadError, "fail"), (disk::Fault::CorruptRead, "have a flipped bit")] {
        let fault = drive(run, &node, fault, 0.5);
        let (since, until) = run.suffer(fault, run.share(3))?;
        run.rebuild()?;
        exchange_if_failing(run, &node)?;
        let whole = run.settle()? - until;
        let reads = run.requests().begun(since, until).stored_gets();
        let failed = run.requests().begun(since, until).that(|one| !one.verb.writes() && !one.ok).0.len();
        let measured = format!("{} GETs succeed, {failed} fail; whole {whole:.1} s later", reads.succeeded());
        let met = Some(failed == 0 && whole <= 60.0);
        run.measure(&format!("half the reads of a drive {what}"), measured, "none fails, ≤ 60 s", met);
    }
    Ok(())
}

pub(super) fn lying_flush(run: &mut Run) -> Result<()> {
    let torn = run.pick(Role::Storage);
    let rolled_back = run.pick_but(Role::Storage, &torn);
    lie_about_flushes(run, torn, Survivors::Blocks)?;
    lie_about_flushes(run, rolled_back, Survivors::None)
}

fn lie_about_flushes(run: &mut Run, node: String, survivors: Survivors) -> Result<()> {
    run.settle()?;
    run.with_gaps.push(run.cluster.store(&node)?);
    let fault = drive(run, &node, disk::Fault::LyingFlush, 1.0);
    let lying = run.inject(fault)?;
    run.hold(run.share(4))?;
    let seed = run.seed();
    let off = run.inject(Fault::PowerCut(vec![node.clone()], Grade::DriveCache(survivors), seed))?;
    run.heal(lying)?;
    run.heal(off)?;
    run.see("the cut has lost writes that the drive had called flushed", |run| {
        run.proofs.last().is_some_and(|proof| proof.loss.dropped + proof.loss.torn > 1)
    })?;
    let (disk, machine) = (format!("{node}/d0"), run.cluster.node(&node)?.clone());
    let serves = run.promise("the disk serves, or the status says why not", |run| match machine.readiness()? {
        true => Some(true),
        false => run.operator.row("disk", &disk)?["reason"].as_str().filter(|_| run.reports("S206")).map(|_| false),
    })?;
    run.note(format!("{disk} {}", if serves { "serves again" } else { "is refused" }));
    if !serves {
        replace_disk(run, &node)?;
    }
    scrub_and_rebuild(run, &node)
}

/// A fragment whose head is right looks whole until it is read.
fn scrub_and_rebuild(run: &mut Run, node: &str) -> Result<()> {
    exchange_if_failing(run, node)?;
    let since = run.all_ready()?;
    run.expect("the scrub has read everything again", |run| {
        let oldest =
            run.operator.status().ok().and_then(|status| status["scrub"]["oldest_unverified_seconds"].as_f64());
        oldest.is_some_and(|oldest| oldest + 2.0 < run.now() - since)
    })?;
    run.rebuild()?;
    exchange_if_failing(run, node)
}

pub(super) fn disk_lies(run: &mut Run) -> Result<()> {
    use disk::Fault::{LostWrite, MisdirectedRead, MisdirectedWrite, TornWrite};
    let node = run.pick(Role::Storage);
    for lie in [MisdirectedRead(-64), LostWrite, TornWrite, MisdirectedWrite(-64)] {
        let fault = Fault::Segments(node.clone(), lie, 0.1, run.seed());
        run.suffer(fault, run.share(8))?;
    }
    scrub_and_rebuild(run, &node)?;
    run.see("the scrub has found damage", |run| {
        run.operator.status().is_ok_and(|status| status["scrub"]["found"]["fragment"].as_u64() > Some(0))
    })?;
    run.with_gaps.push(run.cluster.store(&node)?);
    Ok(())
}

pub(super) fn disk_vanishes(run: &mut Run) -> Result<()> {
    for fault in [disk::Fault::WriteError, disk::Fault::Dead] {
        let node = run.pick(Role::Storage);
        fail_disk(run, &node, fault)?;
    }
    Ok(())
}
