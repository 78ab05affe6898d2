//! Chaos scenarios with network partitions and degraded links between nodes.

use crate::cluster::Role;
use crate::cluster::operator::has_code;
use crate::error::{Error, Result};
use crate::fault::Fault;
use crate::net::Impairment;
use crate::run::Run;
use crate::s3::answer_on;
use plinth_history::{Outcome, Verb};
use std::time::Duration;

pub(super) fn partition_leader(run: &mut Run) -> Result<()> {
    let (mut resumed, mut round) = (Vec::new(), 0);
    while run.goes_on(round, 4) {
        let (leader, term) = run.leader()?;
        let (alone, others) = (vec![leader.clone()], run.all_but(std::slice::from_ref(&leader)));
        run.note(format!("{leader} leads in term {term}"));
        let fault = match round % 4 {
            0 => Fault::Partition(alone, others, true),
            1 => Fault::Partition(alone, others, false),
            2 => Fault::Partition(others, alone, false),
            // The third voter is a bridge.
            _ => Fault::Partition(alone, vec![run.pick_but(Role::Meta, &leader)], true),
        };
        let cut = run.inject(fault)?;
        resumed.push(run.writes_resume(cut.since)?);
        if round % 4 != 3 {
            run.expect("another voter leads", |run| run.leader_now().is_some_and(|(now, _)| now != leader))?;
        }
        run.hold(cut.since + run.share(8).max(3.0) - run.now())?;
        run.writes_resume(run.now())?;
        run.heal(cut)?;
        run.settle()?;
        round += 1;
    }
    run.measure_times("leader cut off, until the next PUT succeeds", &resumed, Some(4.0));
    run.try_until("a commit has taken effect without its answer", lost_answer)?;
    deposed_leader(run)?;
    minority(run)
}

/// A gateway repeats a commit whose answer is lost, while another one overwrites the key. It must take effect once.
/// Returns whether the commit came before the overwrite.
fn lost_answer(run: &mut Run, attempt: u32) -> Result<bool> {
    let key = &format!("repeated/{attempt}");
    let (leader, gateways) = (run.leader()?.0, run.cluster.of_role(Role::Gateway));
    // A gateway on the leader's own node can't be cut off from it.
    let deaf = usize::from(gateways[0] == leader);
    let (mut first, mut second) = (run.client(), run.client());
    first.s3.move_to(deaf);
    second.s3.move_to(1 - deaf);
    let (request, input) = first.draft(key, 100, None);
    let cut = run.inject(Fault::Partition(vec![leader], vec![gateways[deaf].clone()], false))?;
    let (begun, stream) = (first.begin(Verb::Put, key, input), first.s3.begin(&request, 0)?);
    run.hold(0.5)?;
    let is_committed = run.promise("the key is read", |_| second.get(key))?.status == Some(200);
    run.promise("the key is overwritten", |_| second.put(key, 100))?;
    run.hold(2.0)?;
    run.heal(cut)?;
    run.recorder.add(begun, &answer_on(stream));
    run.promise("the key is read", |_| second.get(key).map(|_| is_committed))
}

/// A gateway that only reads has no reason to leave a leader that the other voters have replaced.
fn deposed_leader(run: &mut Run) -> Result<()> {
    run.pause_load();
    let (mut reader, mut writer, leader) = (run.client(), run.client(), run.leader()?.0);
    reader.s3.move_to(0);
    writer.s3.move_to(1);
    run.promise("an object is written", |_| reader.put("deposed", 100))?;
    let mut others = run.cluster.of_role(Role::Meta);
    others.retain(|voter| *voter != leader);
    let cut = run.inject(Fault::Partition(vec![leader], others, true))?;
    run.promise("the key is overwritten", |_| writer.put("deposed", 100))?;
    run.promise("the key is read", |_| reader.get("deposed"))?;
    run.heal(cut)?;
    run.start_load()?;
    run.settle().map(drop)
}

/// The leader keeps a gateway, which must refuse its clients.
fn minority(run: &mut Run) -> Result<()> {
    let mut side = vec![run.leader()?.0, run.cluster.of_role(Role::Gateway).remove(0)];
    side.dedup();
    let voters = run.cluster.of_role(Role::Meta);
    if 2 * voters.iter().filter(|voter| side.contains(voter)).count() > voters.len() {
        side.remove(0);
    }
    let mut client = run.client();
    let cut = run.inject(Fault::Partition(side.clone(), run.all_but(&side), true))?;
    let mut probe = || {
        client.s3.move_to(0);
        let (request, input) = client.draft("minority", 100, None);
        let (began, begun) = (run.now(), client.begin(Verb::Put, "minority", input));
        let answer = client.s3.attempt(&request);
        (run.recorder.add(begun, &answer).outcome, answer.ok().map(|answer| answer.status), run.now() - began)
    };
    let answers = [probe(), probe()];
    for (which, (outcome, status, seconds)) in ["the first PUT", "the next PUT"].into_iter().zip(answers) {
        if outcome == Outcome::Ok {
            return Err(Error::Broken(format!("{} acknowledged a write without a majority", side.join(" and "))));
        }
        let measured =
            format!("{} after {seconds:.2} s", status.map_or("no answer".into(), |status| status.to_string()));
        let met = Some(status == Some(503) && seconds <= 3.0);
        run.measure(&format!("{which} on the minority's side"), measured, "503 within 3 s", met);
    }
    run.note("the minority has not taken a write");
    run.writes_resume(cut.since)?;
    run.heal(cut).map(drop)
}

fn impair(run: &mut Run, impairment: Impairment, parts: u32) -> Result<()> {
    let fault = Fault::Packets(run.cluster.names(), run.cluster.names(), impairment, run.seed());
    let situation = fault.to_string().split(" between").next().unwrap_or_default().to_string();
    let bad = run.inject(fault)?;
    let since = bad.since;
    run.hold(run.share(parts))?;
    run.writes_resume(since)?;
    let until = run.heal(bad)?;
    run.settle()?;
    let during = run.requests().begun(since, until);
    let measured = format!("p99 {:.0} ms; {} succeed", during.latency_ms(0.99).unwrap_or(0.0), during.success_text());
    run.measure(&situation, measured, "", None);
    Ok(())
}

pub(super) fn lossy(run: &mut Run) -> Result<()> {
    let (none, ms) = (Impairment::default(), Duration::from_millis);
    impair(run, Impairment { loss: 0.05, ..none }, 3)?;
    impair(run, Impairment { duplication: 0.1, reordering: 0.1, delay: ms(2), jitter: ms(20), ..none }, 3)?;
    impair(run, Impairment { loss: 0.2, ..none }, 3)
}

pub(super) fn corrupt(run: &mut Run) -> Result<()> {
    impair(run, Impairment { corruption: 0.002, ..Impairment::default() }, 2)?;
    impair(run, Impairment { corruption: 0.02, ..Impairment::default() }, 2)
}

/// The cluster ends both. The tool never does: that could undo a request that an operator has sent meanwhile.
pub(super) fn cordon_and_deny(run: &mut Run) -> Result<()> {
    let (node, time) =
        (run.pick(Role::Storage), format!("{:.0}s", run.share(2).max(10.0).min(run.options.expiry as f64)));
    for (verb, code) in [("cordon", "N203"), ("deny", "N202")] {
        run.during(format!("{verb} {node} for {time}, also if the run is aborted"), |run| {
            run.request(&["node", verb, &node, "--for", &time])?;
            run.see(&format!("the status has {code}"), |run| run.reports(code))?;
            run.writes_resume(run.now())?;
            let is_over = |run: &Run| run.operator.status().is_ok_and(|status| !has_code(&status, code));
            run.expect("the cluster has ended it", is_over).map(drop)
        })?;
        run.settle()?;
    }
    Ok(())
}
