//! Plans placement groups: explicit lists of disks, spread over failure domains, then machines, then disks.
//!
//! Pure and deterministic, in integers: the same disks give the same groups everywhere. Every disk
//! gets memberships in proportion to its weight, about [`MEMBERSHIPS`] on average; a domain whose
//! weight would want more than one slot of a group gets exactly one. Among the disks that are due,
//! those are taken that have met the group's other disks least often, so that the loss of a disk
//! spreads its repair over many others.
//!
//! That is the planner for a code with a failure domain for each fragment. With fewer domains, [`Spread`] limits what one domain
//! and one machine get, and `nested` plans within these limits.

mod arithmetic;
mod nested;
mod spread;

pub(crate) use arithmetic::{SLOT, mix};
pub use spread::{Candidate, Spread, count_domains};

use plinth_protocol::cluster::map::{ClusterMap, PlacementGroup, State};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::ChangePlacement;
use plinth_protocol::stripe::Code;
use plinth_protocol::{DiskId, PgId, Role};
use std::collections::BTreeMap;

/// Placement groups that a disk of average weight is a member of.
pub const MEMBERSHIPS: u64 = 100;
/// Most placement groups in one plan.
pub const GROUPS_MAX: u64 = 1 << 20;
/// Most placement groups that one command adds, and most that it closes.
pub const PART_GROUPS_MAX: usize = 3_000;
/// Domains weighed against each other for one slot.
const WINDOW: usize = 16;

/// Why no placement can be planned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// The code has more fragments than there are disks.
    #[error("code {code} needs {} failure domains, there are {domains}", code.width())]
    Domains {
        /// The code asked for.
        code: Code,
        /// Domains with usable disks.
        domains: usize,
    },
    /// The plan would be larger than [`GROUPS_MAX`].
    #[error("{0} placement groups are too many")]
    Groups(u64),
}

/// Plans placement over the disks of a map that are up, on nodes that are up, with this code; closes the groups that
/// are open. The disks must be of one pool ([`ClusterMap::of_pool`]).
pub fn plan(map: &ClusterMap, code: Code) -> Result<ChangePlacement, PlacementError> {
    plan_over(map, candidates(map), code)
}

/// As [`plan`], over disks that the caller chose.
pub fn plan_over(map: &ClusterMap, candidates: Vec<Candidate>, code: Code) -> Result<ChangePlacement, PlacementError> {
    let mut add = build(&candidates, code, map.first_free_pg())?;
    let pool = map.disks.first().map(|disk| disk.pool).unwrap_or_default();
    add.iter_mut().for_each(|pg| pg.pool = pool);
    let close = map.pgs.iter().filter(|pg| !pg.closed).map(|pg| pg.pg).collect();
    let code = (code != map.code).then_some(code);
    Ok(ChangePlacement { planned_on: map.epoch, add, close, code })
}

/// Cuts a change into commands that fit into the log; most changes stay whole. The first new groups come with the code,
/// and the old groups are closed last: there are open groups of the map's code after each part.
pub fn in_parts(change: ChangePlacement) -> Vec<ChangePlacement> {
    if change.add.len().max(change.close.len()) <= PART_GROUPS_MAX {
        return vec![change];
    }
    let none = ChangePlacement { planned_on: change.planned_on, add: Vec::new(), close: Vec::new(), code: None };
    let adds = change.add.chunks(PART_GROUPS_MAX).map(|add| ChangePlacement { add: add.to_vec(), ..none.clone() });
    let closes =
        change.close.chunks(PART_GROUPS_MAX).map(|close| ChangePlacement { close: close.to_vec(), ..none.clone() });
    let mut parts: Vec<ChangePlacement> = adds.chain(closes).collect();
    parts[0].code = change.code;
    parts
}

/// Returns how many slots of each placement group the disks are due, in units of [`SLOT`]; none where the code needs
/// more disks.
pub(crate) fn shares(candidates: &[Candidate], code: Code) -> Option<BTreeMap<DiskId, i64>> {
    let spread = Spread::of(candidates, code)?;
    if spread.per_domain == 1 {
        return Some(Planner::new(candidates, code).disks.into_iter().map(|disk| (disk.disk, disk.share)).collect());
    }
    let mut shares = BTreeMap::new();
    nested::Member::cluster(candidates, code, spread).add_shares(&mut shares);
    Some(shares)
}

/// Returns how many bytes of each slot fit on disks whose weights are their room in bytes; none where they are too few.
pub fn slot_capacity(candidates: &[Candidate], code: Code) -> Option<u64> {
    let shares = shares(candidates, code)?;
    let fits =
        |disk: &Candidate| (u128::from(disk.weight) * SLOT as u128).checked_div(*shares.get(&disk.disk)? as u128);
    candidates.iter().filter_map(fits).min().map(|bytes| u64::try_from(bytes).unwrap_or(u64::MAX))
}

/// Returns the disks of a map that may take new stripes.
pub fn candidates(map: &ClusterMap) -> Vec<Candidate> {
    let usable = map.disks.iter().filter(|disk| disk.state == State::Up && !disk.leaving);
    usable
        .filter_map(|disk| {
            let node = map.node(disk.node)?;
            let serves = node.state == State::Up && node.roles.contains(&Role::Storage);
            serves.then(|| Candidate {
                disk: disk.disk,
                node: node.node,
                domain: node.domain.clone(),
                weight: disk.size_bytes,
            })
        })
        .collect()
}

/// Builds placement groups numbered from `first` over the candidates.
pub fn build(candidates: &[Candidate], code: Code, first: PgId) -> Result<Vec<PlacementGroup>, PlacementError> {
    let too_few = || PlacementError::Domains { code, domains: count_domains(candidates) };
    let spread = Spread::of(candidates, code).ok_or_else(too_few)?;
    let mut next_group: Box<dyn FnMut(u64) -> Vec<DiskId>> = if spread.per_domain == 1 {
        let mut planner = Planner::new(candidates, code);
        Box::new(move |number| planner.next_group(number))
    } else {
        let mut cluster = nested::Member::cluster(candidates, code, spread);
        Box::new(move |number| cluster.next_group(number))
    };
    let disks = candidates.iter().filter(|candidate| candidate.weight > 0).count() as u64;
    let groups = (MEMBERSHIPS * disks).div_ceil(code.width() as u64);
    if groups > GROUPS_MAX || u64::from(first.0) + groups > u64::from(u32::MAX) {
        return Err(PlacementError::Groups(groups));
    }
    Ok((0..groups)
        .map(|number| PlacementGroup {
            pg: PgId(first.0 + number as u32),
            generation: 1,
            code,
            disks: next_group(number),
            closed: false,
            moved: Vec::new(),
            pool: PoolId::DEFAULT,
        })
        .collect())
}

struct PlannedDisk {
    disk: DiskId,
    /// Slots due per group, in units of [`SLOT`].
    share: i64,
    /// Slots due and not given yet.
    due: i64,
    /// How often this disk met others, by their number.
    met: BTreeMap<usize, u32>,
}

struct Domain {
    disks: Vec<usize>,
    share: i64,
    due: i64,
}

struct Planner {
    width: usize,
    disks: Vec<PlannedDisk>,
    domains: Vec<Domain>,
}

impl Planner {
    fn new(candidates: &[Candidate], code: Code) -> Self {
        let mut by_domain: BTreeMap<&str, BTreeMap<DiskId, u64>> = BTreeMap::new();
        for candidate in candidates.iter().filter(|candidate| candidate.weight > 0) {
            by_domain.entry(&candidate.domain).or_default().insert(candidate.disk, candidate.weight);
        }
        let width = code.width();
        let weights: Vec<u64> =
            by_domain.values().map(|disks| disks.values().fold(0, |sum: u64, own| sum.saturating_add(*own))).collect();
        let shares = domain_shares(&weights, width);
        let mut planner = Planner { width, disks: Vec::new(), domains: Vec::new() };
        for ((members, weight), share) in by_domain.into_values().zip(weights).zip(shares) {
            let start = planner.disks.len();
            for (disk, own) in members {
                let share = (share as i128 * own as i128 / weight.max(1) as i128) as i64;
                planner.disks.push(PlannedDisk { disk, share, due: 0, met: BTreeMap::new() });
            }
            planner.domains.push(Domain { disks: (start..planner.disks.len()).collect(), share, due: 0 });
        }
        planner
    }

    fn next_group(&mut self, number: u64) -> Vec<DiskId> {
        for domain in &mut self.domains {
            domain.due += domain.share;
        }
        for disk in &mut self.disks {
            disk.due += disk.share;
        }
        let mut chosen: Vec<usize> = Vec::with_capacity(self.width);
        let mut taken = vec![false; self.domains.len()];
        for slot in 0..self.width {
            let (domain, disk) = self.choose(&chosen, &taken, number, slot);
            taken[domain] = true;
            self.domains[domain].due -= SLOT;
            self.disks[disk].due -= SLOT;
            chosen.push(disk);
        }
        for &disk in &chosen {
            for &other in chosen.iter().filter(|other| **other != disk) {
                *self.disks[disk].met.entry(other).or_default() += 1;
            }
        }
        // Domains that are in every group come first above: turn the list, so that no slot is theirs alone.
        chosen.rotate_left(number as usize % self.width);
        chosen.into_iter().map(|disk| self.disks[disk].disk).collect()
    }

    /// Picks the next slot's disk: of the domains most due, the disk that met the chosen ones least.
    fn choose(&self, chosen: &[usize], taken: &[bool], group: u64, slot: usize) -> (usize, usize) {
        // A domain that is due a slot of every group can't catch up later.
        let full = (0..self.domains.len()).find(|domain| !taken[*domain] && self.domains[*domain].share == SLOT);
        if let Some(domain) = full {
            return (domain, self.most_due(domain, group));
        }
        let free = (0..self.domains.len()).filter(|domain| !taken[*domain]);
        let mut due: Vec<(i64, u64, usize)> =
            free.map(|domain| (-self.domains[domain].due, mix(group, slot, domain), domain)).collect();
        due.sort_unstable();
        let most = due[0].0;
        // A domain may wait for another's sake, but never for more than half a slot.
        let window = due.into_iter().take(WINDOW).take_while(|(lacking, _, _)| lacking - most <= SLOT / 2);
        window
            .map(|(_, chance, domain)| {
                let disk = self.most_due(domain, group);
                let met: u32 = chosen.iter().map(|other| self.disks[disk].met.get(other).copied().unwrap_or(0)).sum();
                (met, chance, domain, disk)
            })
            .min()
            .map(|(_, _, domain, disk)| (domain, disk))
            .expect("there are at least as many domains as slots")
    }

    fn most_due(&self, domain: usize, group: u64) -> usize {
        let disks = self.domains[domain].disks.iter().copied();
        disks
            .min_by_key(|disk| (-self.disks[*disk].due, mix(group, domain, *disk)))
            .expect("a domain is made of its disks")
    }
}

/// Returns each domain's slots per group, in units of [`SLOT`]: in proportion to weight, at most one.
fn domain_shares(weights: &[u64], width: usize) -> Vec<i64> {
    let mut shares = vec![0i64; weights.len()];
    let mut full = vec![false; weights.len()];
    loop {
        let left: u128 = weights.iter().zip(&full).filter(|(_, full)| !**full).map(|(w, _)| u128::from(*w)).sum();
        let slots = (width - full.iter().filter(|full| **full).count()) as u128;
        let mut capped = false;
        for (domain, weight) in weights.iter().enumerate() {
            if full[domain] {
                continue;
            }
            let share = (u128::from(*weight) * slots * SLOT as u128 / left.max(1)) as i64;
            if share >= SLOT {
                (shares[domain], full[domain], capped) = (SLOT, true, true);
            } else {
                shares[domain] = share;
            }
        }
        if !capped {
            return shares;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::NodeId;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn disks(domains: &[&[u64]]) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        for (number, weights) in domains.iter().enumerate() {
            for &weight in *weights {
                let disk = DiskId(candidates.len() as u128 + 1);
                candidates.push(Candidate { disk, node: NodeId(number as u64), domain: format!("n{number}"), weight });
            }
        }
        candidates
    }

    fn memberships(groups: &[PlacementGroup]) -> BTreeMap<DiskId, u64> {
        let mut counts = BTreeMap::new();
        for disk in groups.iter().flat_map(|group| &group.disks) {
            *counts.entry(*disk).or_default() += 1;
        }
        counts
    }

    fn assert_distinct_domains(candidates: &[Candidate], groups: &[PlacementGroup]) {
        let domain: BTreeMap<DiskId, &str> = candidates.iter().map(|c| (c.disk, c.domain.as_str())).collect();
        for group in groups {
            let domains: BTreeSet<&str> = group.disks.iter().map(|disk| domain[disk]).collect();
            assert_eq!(domains.len(), group.code.width(), "{group:?}");
        }
    }

    #[test]
    fn demo_of_six_disks_gets_even_groups() {
        let candidates = disks(&[&[1], &[1], &[1], &[1], &[1], &[1]]);
        let groups = build(&candidates, Code::new(3, 2), PgId(0)).unwrap();
        assert_eq!(groups.len(), 120);
        assert!(memberships(&groups).values().all(|count| *count == 100));
        assert_distinct_domains(&candidates, &groups);
        let left_out: BTreeSet<Vec<DiskId>> = groups
            .iter()
            .map(|group| {
                let mut disks = group.disks.clone();
                disks.sort();
                disks
            })
            .collect();
        assert_eq!(left_out.len(), 6, "every disk is left out by some groups");
    }

    #[test]
    fn overlap_of_two_disks_is_bounded() {
        let weights: Vec<u64> = vec![1; 4];
        let nodes: Vec<&[u64]> = vec![&weights; 20];
        let candidates = disks(&nodes);
        let groups = build(&candidates, Code::new(8, 3), PgId(0)).unwrap();
        let mut pairs: BTreeMap<(DiskId, DiskId), u32> = BTreeMap::new();
        for group in &groups {
            for one in &group.disks {
                for other in group.disks.iter().filter(|other| *other > one) {
                    *pairs.entry((*one, *other)).or_default() += 1;
                }
            }
        }
        // 80 disks, 100 memberships of 10 neighbours each, 76 possible partners: 13 on average.
        assert_eq!(pairs.len(), 80 * 76 / 2, "every possible pair meets");
        assert!(pairs.values().all(|met| *met <= 26), "{:?}", pairs.values().max());
    }

    #[test]
    fn heavy_domain_gets_one_slot_of_every_group() {
        let candidates = disks(&[&[1000], &[10], &[10], &[10], &[10], &[10]]);
        let groups = build(&candidates, Code::new(2, 2), PgId(5)).unwrap();
        assert_eq!(groups[0].pg, PgId(5));
        assert!(groups.iter().all(|group| group.disks.contains(&DiskId(1))));
        assert_distinct_domains(&candidates, &groups);
    }

    #[test]
    fn the_disks_of_an_only_node_keep_their_code() {
        use plinth_protocol::cluster::map::{DiskRecord, NodeRecord};
        use plinth_protocol::{ClusterId, Epoch, Incarnation};
        let node = NodeRecord {
            node: NodeId(1),
            name: "n1".into(),
            roles: vec![Role::Storage],
            address: String::new(),
            incarnation: Incarnation(1),
            state: State::Up,
            domain: "n1".into(),
            version: None,
            public_key: None,
        };
        let disk = |number: u128| DiskRecord {
            disk: DiskId(number),
            node: NodeId(1),
            incarnation: Incarnation(1),
            state: State::Up,
            name: format!("n1/d{number}"),
            size_bytes: 1 << 30,
            used_bytes: None,
            quarantined: None,
            write_stop_bytes: None,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        };
        let map = ClusterMap {
            cluster: ClusterId(1),
            epoch: Epoch(1),
            nodes: vec![node],
            disks: (0..3).map(disk).collect(),
            code: Code::new(1, 2),
            fragment_bytes_max: 1 << 20,
            name: "one".into(),
            voters: vec![NodeId(1)],
            feature_level: 1,
            ..ClusterMap::empty()
        };
        let plan = plan(&map, Code::new(1, 2)).unwrap();
        assert_eq!((plan.code, plan.add[0].code, plan.add[0].disks.len()), (None, Code::new(1, 2), 3));
    }

    #[test]
    fn too_few_disks_are_refused() {
        let candidates = disks(&[&[1, 0], &[1], &[0]]);
        let refused = build(&candidates, Code::new(2, 1), PgId(0));
        assert_eq!(refused, Err(PlacementError::Domains { code: Code::new(2, 1), domains: 2 }));
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(48))]
        #[test]
        fn domains_are_distinct_and_balance_holds(
            nodes in proptest::collection::vec(proptest::collection::vec(500u64..2_000, 1..5), 5..14),
            k in 1u8..4, m in 0u8..3,
        ) {
            let nodes: Vec<&[u64]> = nodes.iter().map(Vec::as_slice).collect();
            let candidates = disks(&nodes);
            let code = Code::new(k, m);
            let groups = build(&candidates, code, PgId(0)).unwrap();
            prop_assert_eq!(&groups, &build(&candidates, code, PgId(0)).unwrap());
            assert_distinct_domains(&candidates, &groups);
            let planner = Planner::new(&candidates, code);
            let counts = memberships(&groups);
            for disk in &planner.disks {
                let wanted = disk.share as f64 * groups.len() as f64 / SLOT as f64;
                let got = counts.get(&disk.disk).copied().unwrap_or(0) as f64;
                prop_assert!((got - wanted).abs() <= (wanted * 0.1).max(2.0), "{} of {}", got, wanted);
            }
        }
    }
}
