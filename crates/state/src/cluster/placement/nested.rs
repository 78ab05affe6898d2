//! Plans placement groups for a code with more fragments than there are failure domains.
//!
//! Failure domains, machines and disks form a tree. Each member is due a share of its parent's slots by its weight, up to the
//! limit that [`Spread`] sets. For each group the slots are dealt from the root down, to the members that are furthest behind.

use super::arithmetic::{SLOT, mix};
use super::spread::{Candidate, Spread, hierarchy};
use plinth_protocol::DiskId;
use plinth_protocol::stripe::Code;
use std::collections::BTreeMap;

/// The cluster, a failure domain, a machine or a disk.
pub(super) struct Member {
    disk: Option<DiskId>,
    children: Vec<Member>,
    weight: u128,
    /// Most slots of one group.
    slots_max: usize,
    /// Slots due per group, in units of [`SLOT`].
    share: i64,
    /// Slots due and not given yet, in the same units.
    due: i64,
}

impl Member {
    /// Returns the tree of a cluster. `spread` is that of these candidates and this code.
    pub(super) fn cluster(candidates: &[Candidate], code: Code, spread: Spread) -> Member {
        let disk = |(disk, weight): (DiskId, u64)| Member {
            disk: Some(disk),
            children: Vec::new(),
            weight: weight.into(),
            slots_max: 1,
            share: 0,
            due: 0,
        };
        let machine = |disks: BTreeMap<DiskId, u64>| Member::parent(disks.into_iter().map(disk), spread.per_machine);
        let domains = hierarchy(candidates).into_values();
        let domains = domains.map(|machines| Member::parent(machines.into_values().map(machine), spread.per_domain));
        let mut cluster = Member::parent(domains, code.width());
        cluster.divide(code.width() as i64 * SLOT);
        cluster
    }

    fn parent(children: impl Iterator<Item = Member>, limit: usize) -> Member {
        let children: Vec<Member> = children.collect();
        let slots_max = children.iter().map(|child| child.slots_max).sum::<usize>().min(limit);
        let weight = children.iter().map(|child| child.weight).sum();
        Member { disk: None, children, weight, slots_max, share: 0, due: 0 }
    }

    /// Divides a share among the children by weight. What exceeds a child's limit goes to the others.
    fn divide(&mut self, share: i64) {
        self.share = share;
        let (mut left, mut weight) = (share as u128, self.weight);
        let mut children: Vec<&mut Member> = self.children.iter_mut().collect();
        // Those that reach their limit first come first.
        children.sort_by(|a, b| (b.weight * a.slots_max as u128).cmp(&(a.weight * b.slots_max as u128)));
        for child in children {
            let own = (left * child.weight / weight).min(child.slots_max as u128 * SLOT as u128);
            (left, weight) = (left - own, weight - child.weight);
            child.divide(own as i64);
        }
    }

    /// Adds the share of each disk below this member.
    pub(super) fn add_shares(&self, shares: &mut BTreeMap<DiskId, i64>) {
        shares.extend(self.disk.map(|disk| (disk, self.share)));
        self.children.iter().for_each(|child| child.add_shares(shares));
    }

    /// Returns the disks of the next placement group.
    pub(super) fn next_group(&mut self, number: u64) -> Vec<DiskId> {
        let mut disks = Vec::with_capacity(self.slots_max);
        self.deal(self.slots_max, number, &mut disks);
        // Small objects use only the first slots of a group: no machine may always come first.
        disks.sort_by_key(|disk| mix(number, 0, (disk.0 ^ disk.0 >> 64) as usize));
        disks
    }

    fn deal(&mut self, slots: usize, seed: u64, disks: &mut Vec<DiskId>) {
        disks.extend(self.disk.filter(|_| slots > 0));
        if self.children.is_empty() {
            return;
        }
        // Whole slots first: a member that is due one in every group can't catch up later.
        let mut given: Vec<usize> = self.children.iter().map(|child| (child.share / SLOT) as usize).collect();
        self.children.iter_mut().for_each(|child| child.due += child.share % SLOT);
        for _ in given.iter().sum::<usize>()..slots {
            let free = (0..given.len()).filter(|at| given[*at] < self.children[*at].slots_max);
            // Up to half a slot of noise varies the partners of a disk, which spreads its repair.
            let urgency = |at: &usize| self.children[*at].due + (mix(seed, 1, *at) % (SLOT as u64 / 2)) as i64;
            let at = free.max_by_key(urgency).expect("a member gets no more slots than its children take");
            given[at] += 1;
            self.children[at].due -= SLOT;
        }
        for (at, (child, slots)) in self.children.iter_mut().zip(given).enumerate() {
            child.deal(slots, mix(seed, 2, at), disks);
        }
    }
}
