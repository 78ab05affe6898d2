//! Machines and the racks (failure domains) that they stand in.
//!
//! The map gives each node an address and a failure domain, and nothing else. So this module derives the rest: which nodes
//! are one machine, and which machines have only a default domain because nobody has named their rack. Such a machine counts
//! as a rack of its own. If it really stands beside others, the loss of that rack takes more fragments than any plan expects.

use crate::StateError;
use crate::machine::apply::{Apply, decided, refuse};
use crate::store::rows::NodeRow;
use crate::store::{Family, View, row_keys};
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, State};
use plinth_protocol::meta::{Outcome, RefusalKind, SetDomain};
use plinth_protocol::{NodeId, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use unicode_normalization::UnicodeNormalization;

/// What printed commands have where the operator must write a rack's name.
pub const PLACEHOLDER: &str = "RACK";

/// The longest name of a new failure domain.
pub const NAME_BYTES_MAX: usize = 63;

/// Most nodes that a warning names.
const WARNED_NODES_MAX: usize = 5;

fn host(node: &NodeRecord) -> &str {
    node.address.rsplit_once(':').map_or(&node.address, |(host, _)| host)
}

/// Returns the machines of a cluster, each as its nodes that are not retired.
///
/// The nodes at one host are one machine. The exception is a trial cluster, whose many storage nodes run on one computer:
/// there, each node stands for a machine.
pub fn machines(map: &ClusterMap) -> Vec<Vec<&NodeRecord>> {
    let mut hosts: BTreeMap<&str, Vec<&NodeRecord>> = BTreeMap::new();
    for node in map.nodes.iter().filter(|node| node.state != State::Retired) {
        hosts.entry(host(node)).or_default().push(node);
    }
    let has_one_host = hosts.len() == 1;
    let mut machines = Vec::new();
    for nodes in hosts.into_values() {
        let is_loopback = nodes[0].address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
        let storage_nodes = nodes.iter().filter(|node| node.roles.contains(&Role::Storage)).count();
        if storage_nodes > 1 && (has_one_host || is_loopback) {
            machines.extend(nodes.into_iter().map(|node| vec![node]));
        } else {
            machines.push(nodes);
        }
    }
    machines.sort_by_key(|nodes| nodes[0].node);
    machines
}

/// Returns the nodes of a node's machine, itself included. A retired node has no machine.
pub fn machine_of(map: &ClusterMap, node: NodeId) -> Vec<&NodeRecord> {
    machines(map).into_iter().find(|nodes| nodes.iter().any(|own| own.node == node)).unwrap_or_default()
}

/// Returns the failure domains that have nodes of several machines. Gateways don't count: they hold neither fragments nor votes.
fn shared<'a>(machines: &[Vec<&'a NodeRecord>]) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    let domains_of = |nodes: &Vec<&'a NodeRecord>| {
        BTreeSet::from_iter(nodes.iter().filter(|node| node.roles != [Role::Gateway]).map(|node| node.domain.as_str()))
    };
    machines.iter().flat_map(domains_of).filter(|domain| !seen.insert(*domain)).collect()
}

/// Returns whether any two machines share a failure domain.
pub fn are_shared(map: &ClusterMap) -> bool {
    !shared(&machines(map)).is_empty()
}

/// Returns whether a domain is one that a node gets by default: its own name, or `machineN` for the nodes `gN`, `mN` and
/// `sN` of a cluster file.
pub fn is_default(node: &NodeRecord, domain: &str) -> bool {
    let number = node.name.strip_prefix(['g', 'm', 's']).filter(|number| number.parse::<u32>().is_ok());
    domain == node.name || (number.is_some() && domain.strip_prefix("machine") == number)
}

/// Returns one node of each machine whose rack nobody has named, in a cluster where other machines share racks.
///
/// Gateways hold neither fragments nor votes, so their racks may stay unnamed.
pub fn unnamed(map: &ClusterMap) -> Vec<&NodeRecord> {
    let machines = machines(map);
    let shared = shared(&machines);
    if shared.is_empty() {
        return Vec::new();
    }
    let is_unnamed = |node: &NodeRecord| is_default(node, &node.domain) && !shared.contains(node.domain.as_str());
    let mut found = Vec::new();
    for nodes in &machines {
        let with = |role: Role| nodes.iter().copied().find(|node| node.roles.contains(&role) && is_unnamed(node));
        found.extend(with(Role::Storage).or_else(|| with(Role::Meta)));
    }
    found
}

/// Returns the command that names the rack of a node's machine, without `plinth`. The operator replaces [`PLACEHOLDER`].
pub fn naming_command(node: &NodeRecord) -> String {
    format!("node set-domain {} {PLACEHOLDER}", node.name)
}

/// Returns the warning about the machines of [`unnamed`], with its remedy.
pub fn unnamed_warning(map: &ClusterMap) -> Option<String> {
    let nodes = unnamed(map);
    let command = naming_command(nodes.first()?);
    let names = nodes.iter().map(|node| node.name.as_str()).take(WARNED_NODES_MAX);
    let names = Vec::from_iter(names.chain((nodes.len() > WARNED_NODES_MAX).then_some("…"))).join(", ");
    Some(format!(
        "no rack is named for {names}, although other machines share racks. Such a machine counts as a failure domain of \
         its own, so the loss of its real rack can lose data. To name the rack: plinth {command}"
    ))
}

/// Returns the names of the failure domains that are in use, in alphabetical order.
pub fn names(map: &ClusterMap) -> BTreeSet<&str> {
    map.nodes.iter().filter(|node| node.state != State::Retired).map(|node| node.domain.as_str()).collect()
}

/// Returns two names in use that look alike. They count as two racks, although they probably mean one.
pub fn twins(map: &ClusterMap) -> Option<(&str, &str)> {
    let mut seen = BTreeMap::new();
    names(map).into_iter().find_map(|name| Some((seen.insert(folded(name), name)?, name)))
}

/// Returns a name without what the eye does not tell apart. Keyboards write a Vietnamese accent in two ways.
fn folded(name: &str) -> String {
    let is_seen =
        |letter: &char| !letter.is_whitespace() && !matches!(letter, '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}');
    name.to_lowercase().chars().filter(is_seen).nfkc().collect()
}

/// Returns whether two names are different, but only in case, blanks or the encoding of accents.
pub fn are_confusable(one: &str, other: &str) -> bool {
    one != other && folded(one) == folded(other)
}

/// Checks the name of the rack that a machine is to stand in, given the names that other machines use.
///
/// Fails with the reason in words. A name that is in use always passes, because cluster files allow more characters.
pub fn check_name(name: &str, known: &BTreeSet<&str>) -> Result<(), String> {
    if known.contains(name) {
        return Ok(());
    }
    if let Some(similar) = known.iter().find(|known| are_confusable(name, known)) {
        return Err(format!(
            "the failure domain {name:?} differs from {similar:?} only in case or blanks, or in how its accents are \
             encoded: write {similar:?} as plinth node list prints it, or choose another name"
        ));
    }
    if name == PLACEHOLDER {
        return Err(format!("{PLACEHOLDER} is a placeholder: replace it with the name of the machine's rack"));
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(format!("a failure domain is 1 to {NAME_BYTES_MAX} letters, digits, dots, dashes and underlines"));
    }
    Ok(())
}

/// Returns the rack without which the other voters are no majority, and the number of its voters.
pub fn voter_majority<'a>(racks_of_voters: &[&'a str]) -> Option<(&'a str, usize)> {
    let count = |rack: &&'a str| (*rack, racks_of_voters.iter().filter(|other| *other == rack).count());
    racks_of_voters.iter().map(count).find(|(_, voters)| 2 * voters >= racks_of_voters.len())
}

impl<V: View> Apply<'_, V> {
    /// Puts nodes into a failure domain, all or none. No data moves: that takes a layout plan.
    pub(crate) fn set_domain(&mut self, set: &SetDomain) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        let mut changed = Vec::new();
        for node in &set.nodes {
            let key = row_keys::node(*node);
            let Some(mut row) = self.read_kept::<NodeRow>(Family::Registry, &key)? else {
                return Ok(refuse(RefusalKind::NoSuchNode, format!("{node} is not registered")));
            };
            if row.record.node.state == State::Retired {
                return Ok(refuse(RefusalKind::NoSuchNode, format!("{node} is retired for good")));
            }
            if row.record.node.domain != set.domain {
                row.record.node.domain.clone_from(&set.domain);
                changed.push((key, row));
            }
        }
        if !changed.is_empty() {
            changed.into_iter().for_each(|(key, row)| self.rewrite(key, &row));
            self.bump_epoch(header);
        }
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests;
