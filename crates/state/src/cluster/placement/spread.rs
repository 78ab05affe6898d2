//! Limits on how many fragments of a stripe share a failure domain or a machine. A machine is a storage node.
//!
//! With enough failure domains both limits are 1. With fewer, they are chosen in this order:
//!
//! 1. A machine gets no more fragments than the code can lose, if the disks allow that.
//! 2. A failure domain gets as few as possible.
//! 3. A machine gets as few as possible.

use plinth_protocol::stripe::Code;
use plinth_protocol::{DiskId, NodeId};
use std::collections::BTreeMap;

/// A disk that may take fragments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The disk.
    pub disk: DiskId,
    /// Its machine.
    pub node: NodeId,
    /// What fails together.
    pub domain: String,
    /// Its share, usually its bytes; 0 leaves it out.
    pub weight: u64,
}

/// The weights of disks, by failure domain and machine.
pub(super) type Hierarchy<'a> = BTreeMap<&'a str, BTreeMap<NodeId, BTreeMap<DiskId, u64>>>;

pub(super) fn hierarchy(candidates: &[Candidate]) -> Hierarchy<'_> {
    let mut domains = Hierarchy::new();
    for disk in candidates.iter().filter(|disk| disk.weight > 0) {
        domains.entry(&disk.domain).or_default().entry(disk.node).or_default().insert(disk.disk, disk.weight);
    }
    domains
}

/// The widest spread of a code's fragments that some disks allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spread {
    /// Most fragments of a stripe in one failure domain.
    pub per_domain: usize,
    /// Most fragments of a stripe on one machine.
    pub per_machine: usize,
    /// Failure domains with usable disks.
    pub domains: usize,
    /// Machines with usable disks.
    pub machines: usize,
}

impl Spread {
    /// Returns the spread of a code over these disks; none if they are fewer than its fragments.
    pub fn of(candidates: &[Candidate], code: Code) -> Option<Spread> {
        let (domains, width) = (hierarchy(candidates), code.width());
        let fits = |per_domain: usize, per_machine: usize| {
            let slots = |machines: &BTreeMap<NodeId, BTreeMap<DiskId, u64>>| {
                machines.values().map(|disks| disks.len().min(per_machine)).sum::<usize>().min(per_domain)
            };
            domains.values().map(slots).sum::<usize>() >= width
        };
        let tolerable = (usize::from(code.m).max(1)..=width).find(|per_machine| fits(width, *per_machine))?;
        let per_domain = (1..=width).find(|per_domain| fits(*per_domain, tolerable))?;
        let per_machine = (1..=tolerable).find(|per_machine| fits(per_domain, *per_machine))?;
        let machines = domains.values().map(BTreeMap::len).sum();
        Some(Spread { per_domain, per_machine, domains: domains.len(), machines })
    }

    /// Whether stripes stay readable without any one machine.
    pub fn survives_machine(self, code: Code) -> bool {
        self.per_machine <= usize::from(code.m)
    }

    /// Whether a layout may be made with this spread. Several failure domains share stripes only if no machine is critical.
    pub fn is_allowed(self, code: Code) -> bool {
        self.per_domain == 1 || self.domains == 1 || self.survives_machine(code)
    }
}

/// Counts what [`Code::for_domains`] goes by: failure domains, or the machines of an only one, or the disks of an only machine.
pub fn count_domains(candidates: &[Candidate]) -> usize {
    let domains = hierarchy(candidates);
    let machines = || domains.values().flat_map(BTreeMap::values);
    let counts = [domains.len(), machines().count(), machines().map(BTreeMap::len).sum()];
    counts.into_iter().find(|count| *count != 1).unwrap_or(1)
}
