//! The health verdict's findings about whole failure domains that are down, and its advice about nodes that were given up.
//!
//! The loss of a rack causes a reason for each of its nodes and disks. They all stay in the verdict, because alerts and scripts
//! know their codes. One more reason names the rack, and the others are marked as parts of it, so that screens can fold them.

use super::*;
use crate::wording::{count_text, domain_option};
use plinth_protocol::cluster::sets::FIRST_SET;
use plinth_state::cluster::racks;

impl<'a> Collected<'a> {
    /// Returns the failure domains that are down, in the order of their names. A domain of one node is left out: the node's
    /// own reason says as much.
    pub fn down_domains(&self) -> Vec<DownDomain> {
        let mut domains: BTreeMap<&str, Vec<&NodeRecord>> = BTreeMap::new();
        for node in self.map.nodes.iter().filter(|node| node.state != State::Retired) {
            domains.entry(&node.domain).or_default().push(node);
        }
        if domains.len() < 2 {
            return Vec::new();
        }
        domains.retain(|_, nodes| nodes.len() > 1 && nodes.iter().all(|node| self.is_down(node)));
        let view = |(name, nodes): (&str, Vec<&NodeRecord>)| DownDomain {
            name: name.into(),
            nodes: nodes.iter().map(|node| node.name.clone()).collect(),
        };
        domains.into_iter().map(view).collect()
    }

    /// Returns whether a node neither serves nor answers, for another reason than an operator's denial.
    fn is_down(&self, node: &NodeRecord) -> bool {
        !self.serves(node) && self.report(node.node).is_none() && !self.is_denied(node.node)
    }

    fn nodes_in(&self, domain: &str) -> Vec<&'a NodeRecord> {
        self.map.nodes.iter().filter(|node| node.domain == domain && node.state != State::Retired).collect()
    }

    fn disks_of(&self, nodes: &[&NodeRecord]) -> Vec<&'a DiskRecord> {
        let ids = BTreeSet::from_iter(nodes.iter().map(|node| node.node));
        self.map.disks.iter().filter(|disk| ids.contains(&disk.node) && disk.state != State::Retired).collect()
    }

    /// Returns whether some nodes have disks, and all of these are declared lost.
    fn has_only_lost_disks(&self, nodes: &[&NodeRecord]) -> bool {
        let disks = self.disks_of(nodes);
        !disks.is_empty() && disks.iter().all(|disk| disk.state == State::Failed)
    }

    /// Returns whether a node is down, and all its disks are declared lost. For a node without the role storage, the disks of
    /// its machine or its failure domain count. Without a majority nothing can be replaced, so no node counts as given up.
    pub(super) fn is_given_up(&self, node: &NodeRecord) -> bool {
        let are_given_up =
            |nodes: &[&NodeRecord]| nodes.iter().all(|node| self.is_down(node)) && self.has_only_lost_disks(nodes);
        match () {
            () if !self.confirmed || !self.is_down(node) => false,
            () if node.roles.contains(&Role::Storage) => are_given_up(&[node]),
            () => are_given_up(&racks::machine_of(self.map, node.node)) || are_given_up(&self.nodes_in(&node.domain)),
        }
    }

    /// Returns the next step in the replacement of a node that was given up.
    pub(super) fn replacement_step(&self, node: &NodeRecord) -> String {
        let has_slots = |node: &NodeRecord| self.disks_of(&[node]).iter().any(|disk| self.map.groups_of(disk.disk) > 0);
        let lacks_gateway = !of_role(self.map, Role::Gateway).any(|gateway| self.serves(gateway));
        if let Some(lost) = self.disks_of(&[node]).into_iter().find(|disk| self.map.groups_of(disk.disk) > 0) {
            return self.successor_command(lost, node);
        }
        if let Some(set) = self.map.set_of(node.node) {
            return self.voter_replacement_step(node, set);
        }
        if lacks_gateway && node.roles.contains(&Role::Gateway) {
            return self.command("cluster token create --roles gateway");
        }
        if self.is_healing() || plinth_state::cluster::replacement::waiting(self.map).next().is_some() {
            return self.command("job show repair");
        }
        let mut removable = self.nodes_in(&node.domain);
        removable.retain(|other| self.is_given_up(other) && self.map.set_of(other.node).is_none() && !has_slots(other));
        self.command(&format!("node remove {}", Vec::from_iter(removable.iter().map(|node| &*node.name)).join(" ")))
    }

    /// A new voter is added before the old one is removed, so an even number of voters means that it has been added.
    pub(super) fn voter_replacement_step(&self, voter: &NodeRecord, set: u32) -> String {
        let remove = self.command(&format!("raft remove {}", voter.name));
        let members = self.map.nodes.iter().filter(|node| self.map.set_of(node.node) == Some(set)).count();
        let option = if set == FIRST_SET { String::new() } else { format!(" --set {set}") };
        match self.spare_metadata_node() {
            _ if members.is_multiple_of(2) => remove,
            Some(spare) => format!("{} && {remove}", self.command(&format!("raft add {}{option}", spare.name))),
            None => self.command("cluster token create --roles meta"),
        }
    }

    /// Returns a metadata node that serves and could become a voter. One that was removed as a voter is refused or stopped.
    pub(super) fn spare_metadata_node(&self) -> Option<&'a NodeRecord> {
        let is_sound = |node: &NodeRecord| self.report(node.node).is_none_or(|it| it.refused_by.is_empty());
        let spare = of_role(self.map, Role::Meta).filter(|node| self.map.set_of(node.node).is_none());
        spare.filter(|node| self.serves(node) && is_sound(node) && !self.is_log_stalled(node.node)).last()
    }

    /// Returns the one command that takes back all disks of a node that serves, or of its failure domain, if there are
    /// several and all are declared lost. Then the machine was away, and its drives are probably sound.
    pub(super) fn return_of_many(&self, node: &NodeRecord) -> Option<String> {
        let rack = self.nodes_in(&node.domain);
        let own_count = self.disks_of(&[node]).len();
        match () {
            () if !self.serves(node) || !self.has_only_lost_disks(&[node]) => None,
            () if self.has_only_lost_disks(&rack) && self.disks_of(&rack).len() > own_count => {
                Some(self.command(&format!("disk return {}", domain_option(&node.domain))))
            }
            () => (own_count > 1).then(|| self.command(&format!("disk return {}", node.name))),
        }
    }

    /// Adds one reason for each failure domain that is down.
    pub(super) fn outage_reasons(&self, down: &[DownDomain], found: &mut Found) {
        for DownDomain { name, .. } in down {
            let nodes = self.nodes_in(name);
            let option = domain_option(name);
            let disk_count = self.disks_of(&nodes).len() as u64;
            let mut text = format!("{name} is down, with {} nodes and {}", nodes.len(), count_text(disk_count, "disk"));
            let mut next = format!("start the nodes of {name} (on each machine: systemctl start plinth.target)");
            let storage_node = nodes.iter().find(|node| !self.disks_of(&[node]).is_empty());
            match storage_node.filter(|_| self.confirmed) {
                Some(node) if self.has_only_lost_disks(&nodes) => {
                    let back = self.command(&format!("disk return {option}"));
                    text += &format!(". Its disks were declared lost. If it comes back: {back}");
                    next = self.replacement_step(node);
                }
                Some(_) => {
                    text += &format!(
                        ". Only if it is permanently lost: {}",
                        self.command(&format!("disk replace {option}"))
                    );
                }
                None => {}
            }
            found.warn_about(Some(name), DOMAIN_DOWN, text, next);
        }
    }
}
