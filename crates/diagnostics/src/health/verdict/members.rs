//! The health verdict's reasons about single disks and nodes: those that don't serve or are full, and what nodes say of
//! themselves.

use super::*;

/// The reason with which a node reports the use of an emergency certificate.
const EMERGENCY: &str = "A904";

impl Collected<'_> {
    /// Whether object shards still lack, or look for, fragments of disks that were declared lost.
    pub(super) fn is_healing(&self) -> bool {
        let moves = self.map.slot_moves();
        let shards = self.shards.unwrap_or_default();
        shards.iter().any(|shard| shard.fill_ins > 0 || shard.moves.unwrap_or(0) < moves)
    }

    /// Disks that don't serve although their node does, and disks that are full or nearly so.
    pub(super) fn disk_reasons(&self, found: &mut Found) {
        let is_healing = self.is_healing();
        let leaving =
            self.map.disks.iter().filter(|disk| disk.leaving && !matches!(disk.state, State::Failed | State::Retired));
        let leaving: Vec<&str> = leaving.filter(|disk| !disk.is_failing()).map(|disk| disk.name.as_str()).collect();
        if !leaving.is_empty() {
            let away = self.shards.into_iter().flatten().filter_map(|shard| shard.away).fold(0, u64::saturating_add);
            let names = leaving.join(", ");
            let text =
                format!("{names} being drained: {away} stripes still have fragments there; leave the disk running");
            found.warn("D205", text, self.command("disk list"));
        }
        for disk in self.map.disks.iter().filter(|disk| disk.state != State::Retired) {
            if disk.state != State::Up {
                // The node knows its folder, and better what to do.
                let id = disk.disk.to_string();
                let reasons = self.report(disk.node).map_or(&[][..], |report| &report.reasons);
                let is_told = reasons.iter().any(|reason| reason.code == "D201" && reason.text.contains(&id))
                    || self.is_stalled(disk);
                let in_use = self.map.pgs.iter().any(|pg| pg.disks.contains(&disk.disk));
                // Others have its place and all that it held.
                let is_replaced = disk.state == State::Failed && !in_use && !is_healing;
                if is_replaced {
                    self.dead_reason(disk, found);
                } else if !is_told {
                    self.absent_disk_reason(disk, in_use, found);
                }
            } else if let Some((is_full, text)) = full_reason(self.map, disk).filter(|_| self.disk_serves(disk)) {
                let next = "add a disk (plinth disk add) or delete objects".to_string();
                match is_full {
                    true => found.critical("D204", text, next, Stops::Nothing),
                    false => found.warn("D203", text, next),
                }
            }
        }
    }

    /// Tells of a disk that is down or declared lost. `in_use` says whether it still has slots in placement groups.
    fn absent_disk_reason(&self, disk: &DiskRecord, in_use: bool, found: &mut Found) {
        let node = self.map.node(disk.node);
        let mut text = format!("disk {} is {}", disk.name, state_text(disk.state));
        let next = match (node, node.and_then(|node| self.return_of_many(node))) {
            (_, Some(take_back)) => {
                text.push_str(
                    " and declared lost, like all disks of its node, although the node is up. Return them if they are healthy",
                );
                take_back
            }
            _ if disk.state == State::Failed && !in_use => {
                text.push_str(" and declared lost: repair rebuilds its data on other disks");
                self.command("job show repair")
            }
            (Some(node), _) if !self.serves(node) => self.remedy_of(node),
            (Some(node), _) if disk.state == State::Failed => {
                text.push_str("; some placement groups can't replace it until a free failure domain has a disk");
                let plan = format!("layout plan{} --apply", self.map.pools().option(disk.pool));
                format!("{} && {}", self.successor_command(disk, node), self.command(&plan))
            }
            (Some(node), _) if in_use => {
                text.push_str(&format!(
                "; {0} runs without it. Mount it and start {0} again, or, if it is permanently lost, rebuild its data \
                 on other disks",
                node.name
            ));
                self.command(&format!("disk replace {}", disk.name))
            }
            _ => self.command("disk list"),
        };
        found.warn_about(self.domain_of(disk.node), "D201", text, next);
    }

    /// Returns the commands that give a lost disk of this node a successor. A successor must be in the lost disk's pool, but
    /// a new disk joins the pool of its drive's class.
    pub fn successor_command(&self, lost: &DiskRecord, node: &NodeRecord) -> String {
        let pools = self.map.pools();
        let pool_add = |disk: &str| self.command(&format!("pool add {} {disk}", pools.name(lost.pool)));
        let is_unused = |disk: &DiskRecord| self.map.groups_of(disk.disk) == 0 && !disk.leaving;
        let is_misplaced = |disk: &DiskRecord| disk.pool != lost.pool && disk.pool == pools.of_new_disk(disk.class);
        let mut nearby = self.map.disks.iter().filter(|disk| self.domain_of(disk.node) == Some(&node.domain));
        if let Some(new) = nearby.find(|disk| self.disk_serves(disk) && is_misplaced(disk) && is_unused(disk)) {
            return pool_add(&new.name);
        }
        if !self.serves(node) {
            return self.command("cluster token create --roles storage");
        }
        let add = self.command(&format!("disk add {} PATH", node.name));
        match pools.of_new_disk(lost.class) == lost.pool {
            true => add,
            false => format!("{add} && {}", pool_add("NEW-DISK")),
        }
    }

    /// Tells once of each use of emergency certificates, which every node reports that they have called.
    fn emergency_reasons(&self, found: &mut Found) {
        let mut witnesses = BTreeMap::<(&str, &str), Vec<&str>>::new();
        for node in &self.map.nodes {
            let reasons = self.report(node.node).into_iter().flat_map(|report| &report.reasons);
            for reason in reasons.filter(|reason| reason.code == EMERGENCY) {
                witnesses.entry((&reason.text, &reason.next)).or_default().push(&node.name);
            }
        }
        for ((text, next), names) in witnesses {
            let who = match names[..] {
                [only] => format!("{only} says"),
                _ => format!("{} nodes say", names.len()),
            };
            found.warn(EMERGENCY, format!("{who}: {text}"), next.replacen("plinth ", &self.command(""), 1));
        }
    }

    /// What nodes say of themselves, and nodes that don't serve.
    pub(super) fn node_reasons(&self, found: &mut Found) {
        self.emergency_reasons(found);
        let votes_in_shard = |node| self.map.shards.iter().any(|shard| shard.voters.contains(&node));
        let is_voter = |node| self.map.voters.contains(&node) || votes_in_shard(node);
        // A metadata node that votes nowhere has nothing to do: it was removed, or is to be added.
        let has_work = |node: &&NodeRecord| self.map.set_of(node.node).is_some() || node.roles != [Role::Meta];
        for node in self.map.nodes.iter().filter(|node| node.state != State::Retired).filter(has_work) {
            if let Some(report) = self.report(node.node) {
                // Its groups may have said the same.
                let is_told = |reason: &NodeReason| {
                    let mut groups = report.raft.iter().flat_map(|raft| &raft.groups);
                    groups.any(|group| group.condition.as_ref() == Some(&reason.text))
                };
                for reason in report.reasons.iter().filter(|reason| !is_told(reason) && reason.code != EMERGENCY) {
                    let next = advice::checked(self.map, node, &reason.next);
                    let next = next.replacen("plinth ", &self.command(""), 1);
                    let severity = if reason.code == "K703" { "CRITICAL" } else { "WARN" };
                    found.add(
                        severity,
                        &reason.code,
                        format!("{} says: {}", node.name, reason.text),
                        next,
                        Stops::Nothing,
                    );
                }
            }
            if self.serves(node) || is_voter(node.node) {
                continue;
            }
            if self.is_denied(node.node) {
                let text = format!("node {} is denied by an operator: the others refuse it", node.name);
                found.warn("N202", text, self.remedy_of(node));
                continue;
            }
            let mut text = match self.answers.get(&node.node) {
                Some(Err(why)) if node.state == State::Up => format!("node {} does not answer: {why}", node.name),
                _ => format!("node {} is {}", node.name, state_text(node.state)),
            };
            if node.roles.contains(&Role::Storage) && self.is_given_up(node) {
                let back = self.command(&format!("disk return {}", node.name));
                text += &format!(". Its disks were declared lost. If it comes back: {back}");
            }
            found.warn_about(Some(&node.domain), "N201", text, self.remedy_of(node));
        }
    }
}
