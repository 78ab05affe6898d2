//! The health verdict's reasons about voters that answer, but on which no commit can count: they lack committed entries or
//! room, or their drives finish no writes.

use super::*;

/// A voter counts as lagging once it has lacked an entry for so many milliseconds.
const LAG_MS_MAX: u64 = 2_000;

/// The reason with which a voter reports its own stalled drive.
const LOG_STALLED: &str = "M119";
/// The reason with which a voter reports that the leader lacks committed entries.
const LOG_FORKED: &str = "M121";

impl Collected<'_> {
    pub(super) fn is_log_stalled(&self, voter: NodeId) -> bool {
        self.report(voter).is_some_and(|report| report.reasons.iter().any(|reason| reason.code == LOG_STALLED))
    }

    pub(super) fn lacks_room(&self, id: GroupId, voter: NodeId) -> bool {
        self.report(voter).and_then(|report| group_of(report, id)).is_some_and(RaftGroupStatus::lacks_room)
    }

    /// Returns how many committed entries of a group a voter lacks, if its leader reports it as lagging.
    pub(super) fn entries_behind(&self, id: GroupId, voter: NodeId) -> Option<u64> {
        let report = self.report(leader(self, id)?.0)?;
        let group = group_of(report, id)?;
        let (_, matched) = group.matched.iter().find(|(peer, _)| *peer == voter)?;
        let is_late = sight(report, voter)?.lag_ms? >= LAG_MS_MAX;
        (is_late && *matched < group.applied).then(|| group.applied - matched)
    }
}

impl Votes {
    /// Says so if stalled drives leave a group without a majority. Each such voter has its own reason beside this one.
    pub(super) fn stall_reason(&self, collected: &Collected<'_>, found: &mut Found) {
        let is_stopped = |group: &&Group| group.present.len() - group.stalled.len() < group.quorum();
        let needed = BTreeSet::from_iter(self.groups.iter().filter(is_stopped).flat_map(|group| &group.stalled));
        if !needed.is_empty() {
            let names = Vec::from_iter(needed.into_iter().map(|voter| collected.name(*voter))).join(", ");
            let text =
                format!("writes wait for the stalled drives of {names}, because the other voters are no majority");
            found.critical(LOG_STALLED, text, collected.command("explain M119"), Stops::Writes);
        }
    }

    /// Says so if the cluster serves without writes that it has acknowledged. The voter that has them gives its own reason too.
    pub(super) fn fork_reason(&self, collected: &Collected<'_>, found: &mut Found) {
        let has_fork = |voter: &&NodeId| {
            collected.report(**voter).is_some_and(|it| it.reasons.iter().any(|it| it.code == LOG_FORKED))
        };
        if let Some(voter) = collected.map.voters.iter().find(has_fork) {
            let name = collected.name(*voter);
            let text = format!(
                "an old copy of a metadata node has led, and the log of {name} differs from that of the leader. Acknowledged writes may be \
                 hidden. Remove no voter"
            );
            found.critical(LOG_FORKED, text, collected.command("explain M121"), Stops::Nothing);
        }
    }

    /// Adds a reason for each voter that lags.
    pub(super) fn lag_reasons(&self, collected: &Collected<'_>, found: &mut Found) {
        let mut behind: BTreeMap<NodeId, (u64, bool)> = BTreeMap::new();
        for group in &self.groups {
            for (voter, entries) in &group.lagging {
                let (sum, is_needed) = behind.entry(*voter).or_default();
                *sum = sum.saturating_add(*entries);
                *is_needed |= group.current().count() < group.quorum();
            }
        }
        for (voter, (entries, is_needed)) in behind {
            let (severity, effect) = match is_needed {
                true => ("CRITICAL", "writes wait until it has caught up".to_owned()),
                false => ("WARN", format!("it does not count, and {} more may be lost", self.metadata.can_lose)),
            };
            let text = format!("voter {} lags {entries} entries behind: {effect}", collected.name(voter));
            found.add(severity, "M115", text, collected.command("raft status"), Stops::Nothing);
        }
    }
}

impl Group {
    /// Returns the voters that take part and neither lag nor stall.
    pub(super) fn current(&self) -> impl Iterator<Item = &NodeId> {
        self.present.difference(&self.stalled).filter(|voter| !self.lagging.contains_key(voter))
    }

    /// Returns the current voters that have room for growth.
    pub(super) fn with_room(&self) -> impl Iterator<Item = &NodeId> {
        self.current().filter(|voter| !self.short.contains(voter))
    }

    /// Returns whether the leader would refuse growth without these nodes, because the majority needs a voter that has no room.
    pub(super) fn lacks_room_without(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let storing = self.present.difference(&self.stalled).filter(|voter| !nodes.contains(voter));
        !self.short.is_subset(nodes) && storing.filter(|voter| !self.short.contains(voter)).count() < self.quorum()
    }

    /// Adds that writes would stop if the majority came to depend on a voter without room; returns whether they would.
    fn stop_growth(&self, collected: &Collected<'_>, nodes: &BTreeSet<NodeId>, answer: &mut StopAnswer) -> bool {
        let would_stop = self.lacks_room_without(nodes) && !self.lacks_room_without(&BTreeSet::new());
        if would_stop {
            let names = Vec::from_iter(self.short.difference(nodes).map(|voter| collected.name(*voter))).join(", ");
            answer
                .stops
                .push(("writes", format!("the majority would need {names}, where there is no room for growth")));
        }
        would_stop
    }

    /// Adds what would stop in this group with these nodes; returns whether anything would.
    pub(super) fn stop(&self, collected: &Collected<'_>, nodes: &BTreeSet<NodeId>, answer: &mut StopAnswer) -> bool {
        let (left, quorum) = (self.current().filter(|voter| !nodes.contains(voter)).count(), self.quorum());
        if self.present.is_disjoint(nodes) {
            return false;
        }
        if left >= quorum {
            return self.stop_growth(collected, nodes, answer);
        }
        let mut why = match &self.voters[..] {
            [only] => format!("{} is the only metadata node", collected.name(*only)),
            _ => format!("{quorum} voters must take part and {left} would"),
        };
        for voter in self.lagging.keys().filter(|voter| !nodes.contains(voter)) {
            why += &format!(", since {} lags", collected.name(*voter));
        }
        for voter in self.stalled.difference(nodes) {
            why += &format!(", since the drive of {} is stalled", collected.name(*voter));
        }
        answer.stops.extend([("reads", why.clone()), ("writes", why)]);
        true
    }
}
