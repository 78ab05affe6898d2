//! Warns during `plinth init` if the chosen erasure code would lose data with one machine or one failure domain.

use super::plan::Plan;
use plinth_protocol::stripe::Code;
use plinth_protocol::{DiskId, NodeId};
use plinth_state::cluster::placement::{Candidate, Spread, count_domains};

/// Returns the disks of machines, each given by its failure domain and its number of disks. Their sizes are not known yet.
pub fn candidates(machines: impl Iterator<Item = (String, usize)>) -> Vec<Candidate> {
    let mut disks = Vec::new();
    for ((domain, count), node) in machines.zip(1..) {
        for _ in 0..count {
            let disk = DiskId(disks.len() as u128);
            disks.push(Candidate { disk, node: NodeId(node), domain: domain.clone(), weight: 1 });
        }
    }
    disks
}

/// Returns the disks of a plan's default pool.
pub fn of_plan(plan: &Plan) -> Vec<Candidate> {
    candidates(plan.nodes.iter().map(|node| (plan.domains.of(node).to_owned(), node.disks.len() - node.nvme_disks)))
}

/// Returns the code for some disks: the chosen one, or the default for their failure domains. Fails with the reason in words.
pub fn code(disks: &[Candidate], chosen: Option<Code>) -> Result<Code, String> {
    let domains = count_domains(disks);
    let code = chosen.unwrap_or(Code::for_domains(domains));
    match Spread::of(disks, code) {
        Some(spread) if spread.is_allowed(code) => Ok(code),
        _ if disks.len() < code.width() => {
            Err(format!("code {code} needs {} disks, and there are {}", code.width(), disks.len()))
        }
        _ => Err(format!("code {code} needs more than {domains} failure domains")),
    }
}

/// Returns a warning if the loss of one machine, or of one of several failure domains, would lose data.
pub fn warning(disks: &[Candidate], code: Code) -> Option<String> {
    let spread = Spread::of(disks, code)?;
    let (place, fragments) = match spread {
        Spread { machines: 1, .. } => return Some("all data is on one machine, and would be lost with it".into()),
        _ if !spread.survives_machine(code) => ("machine", spread.per_machine),
        Spread { domains: 2.., per_domain, .. } if per_domain > usize::from(code.m) => ("failure domain", per_domain),
        _ => return plinth_diagnostics::health::verdict::planned_writes_warning(disks, code),
    };
    Some(format!(
        "the loss of one {place} would lose data: it holds up to {fragments} fragments of a stripe, and code {code} \
         tolerates the loss of {}. Leave the code out to get one that fits",
        code.m
    ))
}
