//! Draws what goes wrong in a run. One incident lasts at a time, so that only a disaster goes beyond what Plinth survives.

use super::{ACTIVE, Incident, Plan, VOTERS, Woe, WrongClocks};
use crate::dice::Dice;
use crate::feature::Feature;
use plinth_journal::sim::SeededRng;
use plinth_protocol::NodeId;
use plinth_sim::{Ailment, Fault};
use std::time::Duration;

/// Of the nodes' outages, one in so many lasts for up to two minutes.
const LONG_ONE_IN: u64 = 6;
/// The number of the dice that draw hung drives.
const HANG_DICE: u64 = 999;
/// That of the dice that draw wrong clocks and displaced nodes.
const MACHINE_DICE: u64 = 998;
/// One run in so many begins with wrong clocks.
const WRONG_CLOCKS_ONE_IN: u64 = 4;

/// Draws the incidents, and adds the spare metadata nodes that their remedies need.
pub(super) fn draw(plan: &mut Plan, has_disaster: bool, dice: &Dice) -> Vec<Incident> {
    let loses_voter =
        plan.has(Feature::Replacements) && !plan.has(Feature::RaftRecover) && !has_disaster && dice.one_in(2);
    let spares = if plan.has(Feature::RaftRecover) { VOTERS - 1 } else { u64::from(loses_voter) };
    plan.spares = (1..=spares).map(|number| NodeId(plan.shape.metas + number)).collect();
    plan.shape.metas += spares;
    let voter = NodeId(1 + dice.below(VOTERS));
    let mut wanted = Vec::new();
    if plan.has(Feature::NarrowStripes) {
        wanted.push((Woe::RackOutage(dice.below(3)), dice.seconds(15..35)));
    }
    if has_disaster {
        wanted.push((Woe::LostDisks, dice.seconds(1..15)));
    } else if plan.has(Feature::Replacements) && dice.one_in(3) {
        wanted.push((Woe::WideOutage, dice.seconds(12..20)));
    } else if plan.has(Feature::Replacements) {
        wanted.extend(dice.choose(&plan.storage_nodes()).map(|node| (Woe::DeadDisk(node), dice.seconds(1..20))));
    }
    if loses_voter {
        wanted.push((Woe::LostVoter(voter), dice.seconds(1..10)));
    }
    if plan.has(Feature::RaftRecover) {
        let voter = dice.choose(&plan.second_set).filter(|_| dice.one_in(2)).unwrap_or(voter);
        wanted.push((Woe::LostMajority(voter), dice.seconds(5..50)));
    }
    let mut incidents = arrange(plan, wanted, dice);
    hang_drives(plan, &mut incidents);
    let dice = Dice::new(plan.seed, MACHINE_DICE);
    plan.wrong_clocks = dice.one_in(WRONG_CLOCKS_ONE_IN).then(|| draw_wrong_clocks(plan, &dice));
    displace_nodes(&mut incidents, &dice);
    incidents
}

fn draw_wrong_clocks(plan: &Plan, dice: &Dice) -> WrongClocks {
    // Nothing tells a jump of hours from an outage, and a day of lifecycle rules lasts only seconds here.
    let has_rules = plan.has(Feature::Expiry) || plan.has(Feature::Transitions);
    let hours = dice.pick([if has_rules { 48 } else { 7 }, 365 * 24]);
    WrongClocks {
        ahead: Duration::from_secs(hours * 3_600),
        spares_second_set: !plan.second_set.is_empty() && dice.one_in(2),
    }
}

/// Has copies displace some of the nodes that would have been lost.
fn displace_nodes(incidents: &mut [Incident], dice: &Dice) {
    for incident in incidents {
        incident.woe = match incident.woe {
            Woe::DeadDisk(node) if dice.one_in(2) => Woe::DisplacedStorage(node),
            Woe::LostVoter(node) if dice.one_in(2) => Woe::DisplacedVoter(node),
            _ => continue,
        };
        incident.lasts = dice.seconds(8..20);
    }
}

/// Has drives hang in the place of some checked stops, pauses and sick disks. It has dice of its own, so that the other
/// incidents of a seed stay as they are.
fn hang_drives(plan: &Plan, incidents: &mut [Incident]) {
    let dice = Dice::new(plan.seed, HANG_DICE);
    for incident in incidents {
        let node = match incident.woe {
            Woe::CheckedStop if dice.one_in(2) => NodeId(1 + dice.below(VOTERS)),
            Woe::Fault(Fault::SickDisk(node, Ailment::Slow | Ailment::Full) | Fault::Pause(node)) if dice.one_in(2) => {
                node
            }
            _ => continue,
        };
        incident.woe = Woe::HungDrive(node);
        incident.lasts = dice.seconds(12..16);
    }
}

/// Spreads the incidents of the features over the run, with ordinary faults between them.
fn arrange(plan: &Plan, mut wanted: Vec<(Woe, Duration)>, dice: &Dice) -> Vec<Incident> {
    let mut incidents = Vec::new();
    let mut begins = dice.seconds(2..15);
    while begins < ACTIVE || !wanted.is_empty() {
        let left: Duration = wanted.iter().map(|(_, lasts)| *lasts + Duration::from_secs(20)).sum();
        let is_due = !wanted.is_empty() && (begins + left >= ACTIVE || dice.one_in(3));
        let (woe, lasts) = if is_due { wanted.remove(0) } else { draw_ordinary(plan, &incidents, dice) };
        let awaits = dice.choose(&Vec::from_iter(plan.features.iter().copied())).filter(|_| is_due || dice.one_in(2));
        incidents.push(Incident { number: incidents.len(), begins, awaits, lasts, woe });
        begins += lasts + dice.seconds(2..20);
    }
    incidents
}

fn draw_ordinary(plan: &Plan, earlier: &[Incident], dice: &Dice) -> (Woe, Duration) {
    // Damaged fragments and a failed disk outlast their fault, so a run has only one thing that costs fragments.
    let costs_fragments = |woe| matches!(woe, Woe::Fault(Fault::BitRot(_) | Fault::SickDisk(_, Ailment::WriteErrors)));
    let may_cost = !plan.has(Feature::Replacements) && !earlier.iter().any(|incident| costs_fragments(incident.woe));
    let woe = loop {
        let woe = match dice.below(12) {
            0..2 => Woe::CheckedStop,
            2 => Woe::KmsOutage,
            3 => Woe::Fault(Fault::PowerCutOfJobs),
            4 => Woe::Fault(Fault::BitRot(dice.choose(&plan.storage_nodes()).expect("a cluster has storage nodes"))),
            _ => Woe::Fault(Fault::draw(&mut SeededRng::new(dice.draw()), &plan.shape)),
        };
        if may_cost || !costs_fragments(woe) {
            break woe;
        }
    };
    let lasts = match woe {
        Woe::Fault(Fault::PowerCut(_) | Fault::Kill(_)) if dice.one_in(LONG_ONE_IN) => dice.seconds(15..120),
        Woe::CheckedStop => dice.seconds(12..16),
        _ => dice.seconds(0..8),
    };
    (woe, lasts)
}
