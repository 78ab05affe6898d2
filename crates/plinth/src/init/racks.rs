//! The racks of a new cluster: checks their names, and tells the operator what stands in each and what is wrong with that.

use super::codes::{self, Fit};
use super::plan::Plan;
use super::spread;
use crate::answers::LaidDomain;
use plinth_admin::columns::table;
use plinth_node::config::RoleName;
use plinth_protocol::cluster::pools::SPLIT_BYTES;
use plinth_protocol::stripe::Code;
use plinth_state::cluster::racks::{PLACEHOLDER, are_confusable, voter_majority};
use std::collections::{BTreeMap, BTreeSet};

/// Checks the failure domains of a cluster file. Fails with the reason in words.
pub fn check_names(names: &[String]) -> Result<(), String> {
    if let Some(index) = names.iter().position(|name| name.trim().is_empty()) {
        return Err(format!("machine {} has an empty domain: name its rack, or leave the line out", index + 1));
    }
    for (index, name) in names.iter().enumerate() {
        if let Some(earlier) = names[..index].iter().find(|earlier| are_confusable(name, earlier)) {
            return Err(format!(
                "the domains {earlier:?} and {name:?} differ only in case or blanks, or in how their accents are encoded, \
                 and would count as two racks: write them alike, or choose different names"
            ));
        }
    }
    Ok(())
}

/// What `plinth init` says about the racks.
#[derive(Default)]
pub struct Summary {
    /// The racks, in the order of their names.
    pub domains: Vec<LaidDomain>,
    /// What is wrong with them.
    pub warnings: Vec<String>,
    /// A code that gives more capacity, and still survives a rack and one more disk.
    pub cheaper_code: Option<Code>,
    /// The sentences about that code.
    pub advice: Option<String>,
}

impl Summary {
    /// Describes a plan's racks. It is empty for a cluster on one computer whose nodes were not dealt to racks.
    pub fn of(plan: &Plan) -> Summary {
        if plan.domains.of_node.is_empty() {
            return Summary::default();
        }
        let domains = listed(plan);
        let machines: usize = domains.iter().map(|domain| domain.machines.len()).sum();
        if plan.domains.unnamed.len() == machines || domains.len() == 1 {
            return Summary { domains, ..Summary::default() };
        }
        let warnings = [unnamed_warning(&plan.domains.unnamed), voter_warning(plan), gateway_warning(plan)];
        let warnings = warnings.into_iter().flatten().collect();
        // While a rack is unnamed, the number of racks is not known.
        let (cheaper_code, advice) = advice(plan).filter(|_| plan.domains.unnamed.is_empty()).unzip();
        Summary { domains, warnings, cheaper_code, advice }
    }

    /// Returns the table of the racks.
    pub fn table(&self) -> String {
        let row = |it: &LaidDomain| {
            let voters = if it.voters.is_empty() { "-".into() } else { it.voters.join(" ") };
            vec![it.name.clone(), voters, it.machines.join(" ")]
        };
        match Vec::from_iter(self.domains.iter().map(row)) {
            rows if rows.is_empty() => String::new(),
            rows => table(&["RACK", "VOTERS", "MACHINES"], &rows) + "\n",
        }
    }
}

fn listed(plan: &Plan) -> Vec<LaidDomain> {
    let mut domains: BTreeMap<&str, LaidDomain> = BTreeMap::new();
    for node in &plan.nodes {
        let name = plan.domains.of(node);
        let domain = domains.entry(name).or_insert_with(|| LaidDomain { name: name.into(), ..LaidDomain::default() });
        let machine = if plan.domains.are_elsewhere { node.listen.ip().to_string() } else { node.name.clone() };
        if !domain.machines.contains(&machine) {
            domain.machines.push(machine);
        }
        if node.roles.contains(&RoleName::Meta) {
            domain.voters.push(node.name.clone());
        }
    }
    domains.into_values().collect()
}

fn unnamed_warning(nodes: &[String]) -> Option<String> {
    let first = nodes.first()?;
    Some(format!(
        "the file names only some racks: no domain is given for {}. Such a machine counts as a rack of its own, so the \
         loss of its real rack can lose data. Correct the file and run init again with an empty folder, or once the \
         cluster runs: plinth node set-domain {first} {PLACEHOLDER}",
        nodes.join(", ")
    ))
}

fn voter_warning(plan: &Plan) -> Option<String> {
    let voters = plan.nodes.iter().filter(|node| node.roles.contains(&RoleName::Meta));
    let racks = Vec::from_iter(voters.map(|node| plan.domains.of(node)));
    let (rack, count) = voter_majority(&racks)?;
    Some(format!(
        "{rack} has {count} of {} voters, so reads and writes stop without it. Give the role meta to machines in three \
         different racks. In a running cluster, plinth raft add and plinth raft remove move a voter",
        racks.len()
    ))
}

/// Warns if one rack has all gateways. A trial cluster on one computer has one gateway by default, and gets no warning.
fn gateway_warning(plan: &Plan) -> Option<String> {
    let gateways = plan.nodes.iter().filter(|node| node.roles.contains(&RoleName::Gateway));
    let racks = BTreeSet::from_iter(gateways.map(|node| plan.domains.of(node)));
    let rack = racks.first().filter(|_| racks.len() == 1 && plan.domains.are_elsewhere)?;
    Some(format!(
        "all gateways are in {rack}, so S3 stops without it. Give the role gateway to a machine in another rack too"
    ))
}

fn advice(plan: &Plan) -> Option<(Code, String)> {
    let disks = spread::of_plan(plan);
    let present = Fit::of(&disks, plan.code)?;
    let cheaper = codes::cheaper(&disks, &present)?;
    let code = cheaper.code;
    let text = format!(
        "{code} would also survive a rack and one more disk, and makes {} % of the disks usable instead of {} %. Each \
         object up to {} KiB then has {} copies. To choose it: plinth layout plan --code {code} --apply",
        cheaper.usable_percent(),
        present.usable_percent(),
        SPLIT_BYTES >> 10,
        code.m + 1
    );
    Some((code, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// Describes machines of two disks each. Those with these numbers vote.
    fn summary(racks: &[Option<&str>], voters: [usize; 3]) -> Result<Summary, String> {
        let mut text = "name = \"test\"\ndir = \"cluster\"\n".to_owned();
        for (rack, number) in racks.iter().zip(1..) {
            let meta = if voters.contains(&number) { ", \"meta\"" } else { "" };
            text += &format!("[[machine]]\naddress = \"10.0.0.{number}\"\nroles = [\"gateway\", \"storage\"{meta}]\n");
            text += "disks = [\"/d0\", \"/d1\"]\n";
            text.extend(rack.map(|rack| format!("domain = {rack:?}\n")));
        }
        let plan = super::super::plan_machines(&toml::from_str(&text).unwrap(), Path::new(""));
        plan.map(|plan| Summary::of(&plan)).map_err(|error| error.text)
    }

    const THREE_RACKS: [Option<&str>; 6] =
        [Some("rack1"), Some("rack1"), Some("rack2"), Some("rack2"), Some("rack3"), Some("rack3")];

    #[test]
    fn sound_racks_are_listed_with_a_cheaper_code() {
        let summary = summary(&THREE_RACKS, [1, 3, 5]).unwrap();
        assert!(summary.table().contains("rack2  m3      10.0.0.3 10.0.0.4\n"), "{}", summary.table());
        assert_eq!((summary.warnings.len(), summary.cheaper_code), (0, Some(Code::new(5, 4))));
    }

    #[test]
    fn names_that_are_empty_or_nearly_alike_are_refused() {
        for (name, why) in [("Rack1", "case or blanks"), ("rack1 ", "case or blanks"), ("", "empty"), (" ", "empty")] {
            let mut racks = THREE_RACKS;
            racks[1] = Some(name);
            assert!(summary(&racks, [1, 3, 5]).err().unwrap().contains(why), "{name:?}");
        }
    }

    #[test]
    fn a_forgotten_domain_and_a_majority_of_voters_are_warned_of() {
        let mut racks = THREE_RACKS;
        racks[5] = None;
        let warnings = summary(&racks, [1, 2, 3]).unwrap().warnings;
        assert!(warnings[0].ends_with("plinth node set-domain s6 RACK"), "{warnings:?}");
        assert!(warnings[1].starts_with("rack1 has 2 of 3 voters, so reads and writes stop"), "{warnings:?}");
        assert!(summary(&[None; 6], [1, 2, 3]).unwrap().warnings.is_empty());
    }
}
