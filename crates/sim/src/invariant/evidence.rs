//! `Evidence`: the final state and the records of a run, which all invariants are checked against.

use crate::World;
use crate::census::Censuses;
use crate::disk::Recovered;
use crate::fault::{Event, Fault};
use crate::replica::Claims;
use plinth_history::{History, Report};
use plinth_journal::JournalError;
use plinth_protocol::NodeId;
use std::collections::BTreeMap;

/// What is left to judge when a run has ended.
pub(crate) struct Evidence<'a> {
    pub(crate) events: &'a [Event],
    pub(crate) world: &'a World,
    pub(crate) history: &'a History,
    pub(crate) report: &'a Report,
    /// When everything had been healed, by the history's clock.
    pub(crate) healed_ns: u64,
    pub(crate) censuses: &'a Censuses,
    /// What the rows claimed when the last census began.
    pub(crate) before_census: &'a Claims,
    /// The disk of each storage node, as a power cut at the end of the run leaves it.
    pub(crate) disks: BTreeMap<NodeId, Result<Recovered, JournalError>>,
}

impl Evidence<'_> {
    /// Returns the faults of the run.
    pub(super) fn faults(&self) -> impl Iterator<Item = Fault> {
        self.events.iter().map(|event| event.fault)
    }

    /// Returns the disks that start, and that were neither lost nor emptied.
    pub(super) fn disks_in_service(&self) -> impl Iterator<Item = (NodeId, &Recovered)> {
        let started = self.disks.iter().filter_map(|(node, disk)| Some((*node, disk.as_ref().ok()?)));
        started.filter(|(node, _)| self.faults().all(|fault| fault.removes() != Some(*node)))
    }
}
