//! Says at once what would keep a new cluster from enforcing its security profile. Only the drives are left to the machines.

use super::plan::{Plan, PlannedNode};
use plinth_node::config::Config;
use plinth_protocol::access::OperatorRole;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Returns what is lacking, in the words of the cluster file. `nodes` have their configuration files.
pub fn lacking(plan: &Plan, nodes: &[(PlannedNode, PathBuf)]) -> Vec<String> {
    let level = plan.keys.profile.level();
    if level == 0 || !plan.is_for_other_machines() {
        return Vec::new();
    }
    let mut found = BTreeSet::new();
    for (node, file) in nodes {
        let breaches = match Config::load(file, &[]) {
            Ok(config) => plinth_node::compliance::breaches(&config, level),
            Err(error) => return vec![error.to_string()],
        };
        found.extend(breaches.into_iter().filter(|it| !it.is_of_drive()).map(|breach| match &*breach.topic {
            "syslog" => "siem and siem_ca_certificate must name a syslog server".into(),
            "tls" => "the gateways need HTTPS: leave plain_http out".into(),
            "health" => format!("the observability_address {} must be private", node.health.ip()),
            _ => breach.text,
        }));
    }
    if plan.keys.location.allowed_places.is_none() {
        found.insert("the compliance report fails without place and allowed_places".into());
    }
    if !plan.safeguards.has_health_tls && nodes.iter().any(|(node, _)| !node.health.ip().is_loopback()) {
        found.insert("the compliance report fails without observability_tls = true".into());
    }
    let officers = plan.safeguards.operators.iter().filter(|it| it.row.role == OperatorRole::SecurityOfficer);
    if officers.count() < 2 {
        found.insert("four eyes need two security officers: name them under [[operator]], or add them later".into());
    }
    Vec::from_iter(found)
}
