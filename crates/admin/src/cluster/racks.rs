//! `plinth node set-domain`: records the rack that a machine stands in, and shows what that means for stored data.
//!
//! The operator states a fact, so the command never refuses for the sake of redundancy. It moves no data either: a layout
//! plan does that.

use super::answers;
use crate::cluster::feature::require;
use crate::cluster::requests::SetDomain;
use crate::jobs::control;
use crate::operator::{Operator, find_node};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::count_text;
use plinth_protocol::cluster::map::{ClusterMap, Feature, NodeRecord, PlacementGroup, State};
use plinth_protocol::meta::{self, ClusterCommand, JobRow, PlanRequest};
use plinth_protocol::{DiskId, NodeId};
use plinth_state::cluster::{exposure, racks};
use std::collections::{BTreeMap, BTreeSet};

/// The command that moves data to where the racks now need it.
const REBALANCE: &str = "plinth layout plan --rebalance";

/// Puts a node's machine into a failure domain.
pub(crate) async fn set_domain(operator: &Operator, args: &SetDomain) -> Result<Report<answers::DomainChange>, Error> {
    let look = operator.look_confirmed().await?;
    let before: &ClusterMap = &look.map;
    require(before, Feature::DomainChanges)?;
    let node = find_node(before, &args.name)?;
    if node.state == State::Retired {
        return Err(Error::new(
            ErrorCode::Conflict,
            format!("{} is permanently retired. Nothing was changed", node.name),
        ));
    }
    let machine = if args.node_only { vec![node] } else { racks::machine_of(before, node.node) };
    let domain = chosen_name(before, &machine, &args.domain)?;
    let ids: Vec<NodeId> = machine.iter().map(|node| node.node).collect();
    let mut after = before.clone();
    after.nodes.iter_mut().filter(|node| ids.contains(&node.node)).for_each(|node| node.domain.clone_from(&domain));

    let is_news = machine.iter().any(|node| node.domain != domain);
    if is_news && !args.dry_run {
        let set = meta::SetDomain { nodes: ids, domain: domain.clone() };
        operator.change(ClusterCommand::SetDomain(set).into()).await?;
    }

    let jobs = control::known(operator, &look).await;
    let planned = plinth_meta::map_after_plan(&after, &PlanRequest { rebalance: true, ..PlanRequest::default() });
    let needs_plan = planned.as_ref().is_none_or(|planned| planned.pgs != after.pgs);
    let answer = answers::DomainChange {
        nodes: machine.iter().map(|node| node.name.clone()).collect(),
        domain,
        domain_before: node.domain.clone(),
        changed: is_news && !args.dry_run,
        redundancy_before: redundancy(before),
        redundancy: redundancy(&after),
        redundancy_planned: planned.as_ref().filter(|_| needs_plan).map(redundancy),
        warnings: warnings(&after, planned.as_ref(), &jobs),
        next: needs_plan.then(|| REBALANCE.into()),
    };
    let text = describe(&answer, &after, is_news);
    Ok(Report::done(answer, text))
}

/// Checks the operator's name for a machine's rack, and returns the name to record.
fn chosen_name(map: &ClusterMap, machine: &[&NodeRecord], name: &str) -> Result<String, Error> {
    let others = map.nodes.iter().filter(|node| node.state != State::Retired && !machine.contains(node));
    let mut known: BTreeSet<&str> = others.map(|node| node.domain.as_str()).collect();
    // A default name would still count as unnamed, although the operator has just said that the machine stands alone.
    let is_default = !known.contains(name) && machine.iter().any(|node| racks::is_default(node, name));
    let name = if is_default { format!("rack-{name}") } else { name.to_owned() };
    known.extend(machine.iter().map(|node| node.domain.as_str()).filter(|domain| *domain == name));
    match racks::check_name(&name, &known) {
        Ok(()) => Ok(name),
        Err(why) => Err(Error::new(ErrorCode::Invalid, format!("{why}. Nothing was changed"))),
    }
}

/// Says what the stored data survives, by the placement group that has the most to lose in one rack.
fn redundancy(map: &ClusterMap) -> String {
    let domains: BTreeMap<DiskId, &str> =
        map.disks.iter().filter_map(|disk| Some((disk.disk, map.node(disk.node)?.domain.as_str()))).collect();
    let spare_fragments = |pg: &PlacementGroup| {
        // While a slot moves, its fragments are on two disks.
        let moving = pg.moved.iter().filter(|moved| !moved.settled);
        let sources = moving.filter_map(|moved| Some((moved.slot as usize, moved.from?)));
        let mut slots: BTreeMap<Option<&&str>, BTreeSet<usize>> = BTreeMap::new();
        for (slot, disk) in pg.disks.iter().copied().enumerate().chain(sources) {
            slots.entry(domains.get(&disk)).or_default().insert(slot);
        }
        usize::from(pg.code.m).checked_sub(slots.values().map(BTreeSet::len).max().unwrap_or(0))
    };
    match map.pgs.iter().map(spare_fragments).min() {
        None => "there are no placement groups yet".into(),
        Some(None) => {
            let exposed = map.pgs.iter().filter(|pg| spare_fragments(pg).is_none()).count();
            format!("the loss of one rack can lose data, in {exposed} of {} placement groups", map.pgs.len())
        }
        Some(Some(0)) => "the layout survives the loss of any one rack".into(),
        Some(Some(disks)) => {
            format!("the layout survives the loss of any one rack and {}", count_text(disks as u64, "more disk"))
        }
    }
}

/// Returns what a rebalance will not mend.
fn warnings(map: &ClusterMap, planned: Option<&ClusterMap>, jobs: &[JobRow]) -> Vec<String> {
    let exposure = planned.and_then(|planned| exposure::judge(planned, exposure::repacked(planned, jobs)));
    let exposure = exposure.map(|exposure| format!("even after a rebalance, {}", exposure.line()));
    let voters: Vec<&str> = map.voters.iter().filter_map(|id| map.node(*id)).map(|node| node.domain.as_str()).collect();
    let majority = racks::voter_majority(&voters).filter(|_| racks::names(map).len() > 1).map(|(rack, count)| {
        format!(
            "{rack} has {count} of {} voters, so reads and writes stop without it. To move a voter: plinth raft add, and \
             then plinth raft remove",
            voters.len()
        )
    });
    [exposure, majority, racks::unnamed_warning(map)].into_iter().flatten().collect()
}

fn describe(change: &answers::DomainChange, after: &ClusterMap, is_news: bool) -> String {
    let answers::DomainChange { domain, domain_before, .. } = change;
    let nodes = change.nodes.join(", ");
    let is_alone = after.nodes.iter().all(|node| node.domain != *domain || change.nodes.contains(&node.name));
    let alone = if is_alone { ", which has no other machine" } else { "" };
    let mut text = match (is_news, change.changed) {
        (false, _) => format!("{nodes}: in the failure domain {domain} already{alone}\n"),
        (true, true) => format!("{nodes}: moved from the failure domain {domain_before} to {domain}{alone}\n"),
        (true, false) => format!("{nodes}: would move from the failure domain {domain_before} to {domain}{alone}\n"),
    };
    if is_news {
        text += &format!("as recorded before:  {}\n", change.redundancy_before);
    }
    text += &format!("with these racks:    {}\n", change.redundancy);
    text.extend(change.redundancy_planned.iter().map(|planned| format!("after a rebalance:   {planned}\n")));
    text.extend(change.warnings.iter().map(|warning| format!("WARNING: {warning}\n")));
    text += &match (&change.next, &change.redundancy_planned) {
        _ if is_news && !change.changed => "Nothing was changed".into(),
        (None, _) => "No data needs to move".into(),
        (Some(next), Some(_)) => format!("No data has moved yet. To move it: {next}"),
        (Some(next), None) => format!("No data has moved yet, and no plan can be made now. To see why: {next}"),
    };
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::stripe::Code;
    use plinth_state::cluster::sample_map::founded;

    #[test]
    fn redundancy_follows_the_fullest_rack() {
        let mut map = founded(6, 1, Code::new(3, 2));
        assert!(redundancy(&map).ends_with("any one rack and 1 more disk"));
        map.nodes[..2].iter_mut().for_each(|node| node.domain = "rack1".into());
        assert!(redundancy(&map).ends_with("any one rack"));
        map.nodes[2].domain = "rack1".into();
        assert!(redundancy(&map).contains("can lose data, in 60 of 120"), "{}", redundancy(&map));
    }

    #[test]
    fn a_machine_that_is_named_as_its_own_rack_is_no_longer_unnamed() {
        let mut map = founded(4, 1, Code::new(1, 2));
        map.nodes[..3].iter_mut().for_each(|node| node.domain = "rack1".into());
        let chosen = |name: &str| chosen_name(&map, &[&map.nodes[3]], name).map_err(|error| error.code);
        assert_eq!(chosen("rack1").as_deref(), Ok("rack1"));
        assert_eq!(chosen("Rack1"), Err(ErrorCode::Invalid));
        map.nodes[3].domain = chosen("s4").unwrap();
        assert!(racks::unnamed(&map).is_empty());
    }
}
