//! Chaos scenarios in which processes die, pause, restart, change their version, or run out of resources.

use crate::cluster::Role;
use crate::cluster::operator::Operator;
use crate::driver::founding::install;
use crate::error::{Doing, Error, Result};
use crate::fault::Fault;
use crate::figures::{Requests, percentile};
use crate::run::Run;
use crate::run::options::Kind;
use crate::s3::{Request, S3};
use rand::RngExt;
use time::macros::format_description;

const MINUTE_MS: i64 = 60_000;
/// A node's clock, compared with the cluster's time.
const CLOCK_OFFSET: &str = "plinth_clock_offset_seconds";
/// For feature levels, a request that a cluster below them must refuse.
const GATES: [(u64, &str); 1] = [(9, "node cordon NODE --for 1s")];
/// Of requests with retries. No busy machine explains so many failures.
const NOTICED_BELOW_PERCENT: f64 = 99.0;
/// Far beyond the time-out of an election.
const SURELY_SUPERSEDED_SECONDS: f64 = 5.0;

pub(super) fn kill_loop(run: &mut Run) -> Result<()> {
    let (mut failovers, mut restarts, mut round) = (Vec::new(), Vec::new(), 0);
    while run.goes_on(round, 6) {
        let role = (round % 2 == 1).then_some([Role::Storage, Role::Gateway, Role::Meta][round / 2 % 3]);
        let node = match role {
            Some(role) => run.pick(role),
            None => run.leader()?.0,
        };
        let dead = run.inject(Fault::Kill(vec![node]))?;
        let resumed = run.writes_resume(dead.since)?;
        failovers.extend(role.is_none().then_some(resumed));
        let started = run.heal(dead)?;
        let ready = run.all_ready()?;
        restarts.extend((role == Some(Role::Storage)).then_some(ready - started));
        run.recover()?;
        let rest = run.rng.random_range(0.5..2.5);
        run.hold(rest)?;
        round += 1;
    }
    let [median, longest] = [0.5, 1.0].map(|share| percentile(&failovers, share).unwrap_or(f64::MAX));
    let measured = format!("median {median:.2} s, longest {longest:.2} s of {}", failovers.len());
    let met = Some(median <= 1.5 && longest <= 4.0);
    run.measure("leader killed, until the next PUT succeeds", measured, "median ≤ 1.5 s, longest ≤ 4 s", met);
    run.measure_times("storage node started, until it serves", &restarts, Some(5.0));
    Ok(())
}

pub(super) fn pause_leader(run: &mut Run) -> Result<()> {
    let (mut resumed, mut round) = (Vec::new(), 0);
    while run.goes_on(round, 4) {
        let drawn = run.rng.random_range(1.0..30.0f64).min(run.share(1));
        let seconds = [1.0, 2.0, SURELY_SUPERSEDED_SECONDS, 10.0].get(round).copied().unwrap_or(drawn);
        let (leader, term) = run.leader()?;
        let paused = run.inject(Fault::Pause(leader.clone()))?;
        if seconds >= SURELY_SUPERSEDED_SECONDS {
            resumed.push(run.writes_resume(paused.since)?);
        }
        run.hold(paused.since + seconds - run.now())?;
        run.heal(paused)?;
        if seconds >= SURELY_SUPERSEDED_SECONDS {
            run.see(&format!("the term {term} of {leader} is over"), |run| {
                run.leader_now().is_some_and(|now| now.1 > term)
            })?;
        }
        run.recover()?;
        run.hold(1.0)?;
        round += 1;
    }
    run.measure_times("leader paused, until the next PUT succeeds", &resumed, Some(4.0));
    Ok(())
}

fn measure_restarts(run: &mut Run, situation: &str) -> Result<()> {
    let end = run.now();
    // Requests that are still being repeated belong to it.
    run.hold(3.0)?;
    let all = run.requests().begun(run.began, end);
    for (retries, manner, least) in [(true, "with SDK retries", 100.0), (false, "without retries", 99.9)] {
        let some = all.that(|one| one.retries == retries);
        let met = some.success_percent().map(|percent| percent >= least);
        run.measure(&format!("{situation}, {manner}"), some.success_text(), &format!("{least} %"), met);
    }
    if !run.was_paused {
        let stall = run.requests().gap(run.began, end);
        run.measure_times(&format!("{situation}, longest stall"), &[stall], Some(0.25));
    }
    let repeated = all.that(|one| one.retries);
    match repeated.success_percent() < Some(NOTICED_BELOW_PERCENT) {
        true => Err(Error::Broken(format!("{situation}: only {} succeed with retries", repeated.success_text()))),
        false => Ok(()),
    }
}

pub(super) fn rolling_restart(run: &mut Run) -> Result<()> {
    let (nodes, mut round) = (run.cluster.names(), 0);
    while run.goes_on(round, nodes.len()) {
        run.suffer(Fault::Stop(vec![nodes[round % nodes.len()].clone()]), 0.5)?;
        run.settle()?;
        round += 1;
    }
    measure_restarts(run, "rolling restart")
}

pub(super) fn rolling_upgrade(run: &mut Run) -> Result<()> {
    let (old, new, all) = (run.cluster.plinth.clone(), run.options.binary.clone(), run.cluster.names());
    // Until the upgrade is finalized there is a way back.
    run.expected = vec!["M113"];
    let (newer, storage) = (Operator { plinth: new.clone(), ..run.operator.clone() }, run.pick(Role::Storage));
    let [old_level, new_level] = [&run.operator, &newer].map(|operator| operator.ask(&["version"]));
    let levels = (old_level?["feature_level"].as_u64(), new_level?["feature_level"].as_u64());
    let gate = GATES.iter().find(|(level, _)| levels.0 < Some(*level) && Some(*level) <= levels.1);
    let gate = gate.map(|(_, words)| words.replace("NODE", &storage));
    let gate: Option<Vec<&str>> = gate.as_ref().map(|words| words.split(' ').collect());
    for binary in [&new, &old, &new] {
        run.note(format!("nodes now get {}", binary.display()));
        for node in &all {
            run.while_stopped(&[node], |run| install(&run.cluster, node, binary))?;
            run.settle()?;
        }
        if let Some(words) = gate.as_ref().filter(|_| *binary == new) {
            match newer.ask(words) {
                Err(refusal) if refusal.to_string().contains("older version") => run.note(refusal.to_string()),
                other => {
                    return Err(Error::Broken(format!("a new order was not refused by mixed versions: {other:?}")));
                }
            }
        }
    }
    (run.cluster.plinth, run.operator) = (new, newer);
    let name = run.operator.status()?["cluster"].as_str().unwrap_or_default().to_owned();
    run.request(&["upgrade", "finalize", "--confirm", &name])?;
    run.expected.clear();
    run.settle()?;
    if let Some(words) = gate {
        run.request(&words)?;
    }
    measure_restarts(run, "rolling upgrade")
}

pub(super) fn node_loss(run: &mut Run) -> Result<()> {
    let node = run.pick(Role::Storage);
    let dead = run.inject(Fault::Kill(vec![node]))?;
    let since = dead.since + 2.0;
    run.hold(run.share(2).max(4.0))?;
    run.writes_resume(since)?;
    let until = run.heal(dead)?;
    run.settle()?;
    run.measure_p99("storage node lost, p99 of PUT after 2 s", Requests::stored_puts, (since, until), 1.5);
    let node = run.pick(Role::Storage);
    let paused = run.suffer(Fault::Pause(node), run.share(2))?;
    run.settle()?;
    run.measure_p99("storage node paused, p99 of GET", Requests::stored_gets, paused, 2.0);
    Ok(())
}

/// Writes an object that is locked for an hour, and returns the request that would destroy it.
fn lock_an_object(run: &mut Run, s3: &mut S3) -> Result<Request> {
    let until = time::OffsetDateTime::now_utc() + time::Duration::HOUR;
    let until =
        until.format(format_description!("[year]-[month]-[day]T[hour]:[minute]:[second]Z")).doing("tell the time")?;
    s3.insist(&Request::new("PUT", "/locked").header("x-amz-bucket-object-lock-enabled", true), run.patience())?;
    let put = Request::new("PUT", "/locked/key").header("x-amz-object-lock-mode", "COMPLIANCE");
    // The checksum of no bytes.
    let put = put.header("x-amz-object-lock-retain-until-date", until).header("x-amz-checksum-crc32", "AAAAAA==");
    let answer = s3.insist(&put, run.patience())?;
    let version = answer.header("x-amz-version-id").ok_or_else(|| answer.text()).doing("lock an object")?;
    Ok(Request::new("DELETE", "/locked/key").query("versionId", version))
}

pub(super) fn clock_chaos(run: &mut Run) -> Result<()> {
    let mut s3 = S3::new(&run.access, 0);
    let destroy = lock_an_object(run, &mut s3)?;
    // No role is the leader. The last clock runs backwards.
    let (meta, storage, gateway) = (Some(Role::Meta), Some(Role::Storage), Some(Role::Gateway));
    for (role, minutes, drift) in [
        (None, 180, 0),
        (meta, 25 * 60, 0),
        (None, -20, 0),
        (storage, 25 * 60, 0),
        (gateway, 4, 0),
        (gateway, -4, 0),
        (None, 2, 500),
        (None, -2, -2000),
    ] {
        let name = match role {
            Some(role) => run.pick(role),
            None => run.leader()?.0,
        };
        let node = run.cluster.node(&name)?.clone();
        let wrong = run.inject(Fault::Clock(name.clone(), minutes * MINUTE_MS, drift))?;
        run.hold(run.share(10).max(2.0))?;
        run.writes_resume(run.now())?;
        let mut witnesses = run.cluster.nodes.iter().filter(|other| other.s3.is_some() && other.name != name);
        if witnesses.any(|other| other.metric(CLOCK_OFFSET).is_some_and(|off| off.abs() > 60.0)) {
            return Err(Error::Broken(format!("the cluster's time has followed the clock of {name}")));
        }
        if s3.insist(&destroy, run.patience())?.status < 300 {
            return Err(Error::Broken("an object that is locked for an hour was destroyed".into()));
        }
        run.see(&format!("{name} tells that its clock is off"), |_| {
            node.metric(CLOCK_OFFSET).is_some_and(|off| off / 60.0 / minutes as f64 > 0.5)
        })?;
        run.heal(wrong)?;
        // A jump of the cluster's time would show here, as M111.
        run.settle()?;
    }
    Ok(())
}

pub(super) fn resources_out(run: &mut Run) -> Result<()> {
    for role in [Role::Gateway, Role::Storage, Role::Meta] {
        let name = run.pick(role);
        let node = run.cluster.node(&name)?.clone();
        run.may_exit.insert(name.clone());
        let out = run.inject(Fault::Descriptors(name.clone()))?;
        run.see(&format!("{name} takes no connection"), |_| node.readiness().is_none())?;
        run.hold(run.share(4))?;
        run.writes_resume(out.since)?;
        run.heal(out)?;
        run.settle()?;
    }
    let name = run.pick(Role::Gateway);
    let (node, mut client) = (run.cluster.node(&name)?.clone(), run.client());
    let index = run.cluster.of_role(Role::Gateway).iter().position(|other| *other == name).unwrap_or(0);
    let started = node.metric("process_start_time_seconds");
    run.may_exit.insert(name.clone());
    let out = run.inject(Fault::Memory(name.clone()))?;
    run.see(&format!("a large PUT fails, or {name} ends"), |_| {
        client.s3.move_to(index);
        client.put("large", 24 << 20).is_none() || node.metric("process_start_time_seconds") != started
    })?;
    run.heal(out).map(drop)
}

pub(super) fn random(run: &mut Run) -> Result<()> {
    let (nodes, mut round) = (run.cluster.names(), 0);
    while run.goes_on(round, 3) {
        let node = nodes[run.rng.random_range(0..nodes.len())].clone();
        let fault = match run.options.faults[run.rng.random_range(0..run.options.faults.len())] {
            Kind::Kill => Fault::Kill(vec![node]),
            Kind::Stop => Fault::Stop(vec![node]),
            Kind::Pause => Fault::Pause(node),
            Kind::Net => Fault::Partition(vec![node.clone()], run.all_but(&[node]), true),
        };
        let seconds = run.rng.random_range(2.0..8.0);
        let (_, healed) = run.suffer(fault, seconds)?;
        run.recover()?;
        run.hold(healed + seconds * (1.0 / run.options.intensity - 1.0) - run.now())?;
        round += 1;
    }
    Ok(())
}
