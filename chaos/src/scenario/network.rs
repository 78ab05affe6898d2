//! Nodes can't reach each other, or only badly.

use crate::body::Object;
use crate::cluster::Role;
use crate::error::{Error, Result};
use crate::fault::Fault;
use crate::net::Impairment;
use crate::run::Run;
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
    minority(run)
}

/// The leader keeps a gateway, whose clients would be the ones to get stale answers.
fn minority(run: &mut Run) -> Result<()> {
    let mut side = vec![run.leader()?.0, run.cluster.of_role(Role::Gateway).remove(0)];
    side.dedup();
    let voters = run.cluster.of_role(Role::Meta);
    if 2 * voters.iter().filter(|voter| side.contains(voter)).count() > voters.len() {
        side.remove(0);
    }
    let mut client = run.client();
    let cut = run.inject(Fault::Partition(side.clone(), run.all_but(&side), true))?;
    client.s3.move_to(0);
    let request = client.request("PUT", "minority").body(client.body(100));
    let begun = client.begin(Verb::Put, "minority", Object::of(&request.body).input());
    let answer = client.s3.attempt(&request);
    if run.recorder.add(begun, &answer).outcome == Outcome::Ok {
        return Err(Error::Broken(format!("{} acknowledged a write without a majority", side.join(" and "))));
    }
    let waited = run.now() - cut.since;
    let measured = match &answer {
        Ok(answer) => format!("{} after {waited:.2} s", answer.status),
        Err(_) => format!("no answer within {waited:.0} s"),
    };
    run.measure("a PUT on the minority's side", measured, "503 within 1 s", Some(answer.is_ok() && waited <= 1.0));
    run.note("the minority has not taken a write");
    run.writes_resume(cut.since)?;
    run.hold(run.share(8).max(3.0))?;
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

pub(super) fn cordon_and_deny(run: &mut Run) -> Result<()> {
    let node = run.pick(Role::Storage);
    for (fault, code) in [(Fault::Cordon(node.clone()), "N203"), (Fault::Deny(node.clone()), "N202")] {
        let out = run.inject(fault)?;
        run.see(&format!("the status has {code}"), |run| run.reports(code))?;
        run.hold(run.share(2))?;
        run.writes_resume(run.now())?;
        run.heal(out)?;
        run.settle()?;
    }
    Ok(())
}
