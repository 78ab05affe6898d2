//! Decides an operator's request to lay out the placement groups. The result is no change, a new plan, or a refusal.
//!
//! Placement is never replanned without need, and never with less redundancy unless the operator asks for that:
//!
//! - Disks that are down, or on nodes that are down, keep their slots: they are expected back, and writers avoid their
//!   groups meanwhile. They are left out only on request.
//! - The erasure code stays. That of the default pool follows the table of [`Code::for_domains`] only if it did before,
//!   failure domains were added, and the table's code tolerates at least as many losses over at least as many domains.
//!   It never changes while a machine's rack is unnamed, because the number of domains may then be wrong.
//! - Failures never cause two fragments of a stripe to share a failure domain. That takes a request that names the
//!   code, or a cluster that has fewer domains than its code has fragments.
//! - Nothing changes if the open groups already use these disks and this code, and are spread as widely.

use super::placement::{Candidate, PlacementError, Spread, count_domains, plan_over};
use super::racks;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, NodeRecord, PlacementGroup, State};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::{ChangePlacement, LayoutOutcome, LayoutRequest};
use plinth_protocol::stripe::{Code, MATRIX_VANDERMONDE, WIDTH_MAX};
use plinth_protocol::{DiskId, NodeId, Role};
use std::collections::{BTreeMap, BTreeSet};

/// Share of a disk's memberships, as one part in so many, by which groups may be off balance before they are planned
/// anew.
const IMBALANCE_PARTS: u64 = 10;
/// Memberships by which they may be off in any case.
const IMBALANCE_MIN: u64 = 2;

/// Why a request is refused; each says what would allow it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The code asked for is none.
    #[error("{0} is not a code that this version knows")]
    Code(Code),
    /// The code tolerates fewer losses than the current one.
    #[error(
        "code {to} tolerates {} lost fragments, the current {from} tolerates {}: to allow it for new objects, \
         add --less-redundancy", to.m, from.m
    )]
    LessRedundancy {
        /// The present code.
        from: Code,
        /// The one asked for.
        to: Code,
    },
    /// Too few failure domains.
    #[error(
        "code {code} needs {} failure domains and there are {domains}{}: bring the others back, or write new objects \
         with another code: {remedy}", code.width(), without(left_out)
    )]
    Domains {
        /// The code.
        code: Code,
        /// Domains with disks that may be used.
        domains: usize,
        /// Disks that were left out.
        left_out: Vec<String>,
        /// The command that would be carried out.
        remedy: String,
    },
    /// The code shares failure domains, and does not fit the disks that are not left out.
    #[error(
        "code {code} does not fit the disks that are left{}: bring those back, or add machines in their place. The \
         current layout stays, and plinth status says whether it takes writes",
        without(left_out)
    )]
    Disks {
        /// The code.
        code: Code,
        /// Disks that were left out.
        left_out: Vec<String>,
    },
    /// The plan would be too large.
    #[error("{0} placement groups are too many")]
    Groups(u64),
}

fn without(left_out: &[String]) -> String {
    match left_out {
        [] => String::new(),
        names => format!(" without {}", names.join(", ")),
    }
}

/// Decides a request for one pool: the change to commit, where there is one, and what to tell.
pub fn arrange(
    map: &ClusterMap,
    pool: PoolId,
    request: &LayoutRequest,
) -> Result<(Option<ChangePlacement>, LayoutOutcome), LayoutError> {
    let are_racks_known = racks::unnamed(map).is_empty();
    let map = &*map.of_pool(pool);
    let seats = seats(map, request.skip_down);
    let candidates = || seats.taken.iter().map(|(disk, node)| candidate(disk, node)).collect::<Vec<_>>();
    let code = match request.code {
        Some(code) => checked(code)?,
        None if pool == PoolId::DEFAULT && are_racks_known => default_code(map, &candidates()),
        None => map.code,
    };
    if code.m < map.code.m && !request.less_redundancy {
        return Err(LayoutError::LessRedundancy { from: map.code, to: code });
    }
    let may_share = |spread: &Spread| spread.domains == 1 || request.code.is_some() || has_few_domains(map, code);
    let spread = Spread::of(&candidates(), code).filter(|spread| spread.is_allowed(code));
    let Some(spread) = spread.filter(|spread| spread.per_domain == 1 || may_share(spread)) else {
        let error = PlacementError::Domains { code, domains: count_domains(&candidates()) };
        return Err(refusal(map, pool, request, &seats, error));
    };
    let change = plan_over(map, candidates(), code).map_err(|error| refusal(map, pool, request, &seats, error))?;
    let open: Vec<&PlacementGroup> = map.pgs.iter().filter(|pg| !pg.closed).collect();
    let changed = !is_settled(&open, &change, code) || is_crowded(&open, &candidates(), spread);
    let names = |disks: &[(&DiskRecord, &NodeRecord)]| disks.iter().map(|(disk, _)| disk.name.clone()).collect();
    let outcome = LayoutOutcome {
        changed,
        added: if changed { change.add.len() as u64 } else { 0 },
        closed: if changed { change.close.len() as u64 } else { 0 },
        code,
        code_before: map.code,
        disks: names(&seats.taken),
        kept_down: seats
            .taken
            .iter()
            .filter(|(disk, node)| !serves(disk, node))
            .map(|seat| seat.0.name.clone())
            .collect(),
        left_out: names(&seats.left_out),
        dry_run: request.dry_run,
    };
    Ok(((changed && !request.dry_run).then_some(change), outcome))
}

/// The disks of a map, each with its node: those that are planned over, and the others.
struct Seats<'a> {
    taken: Vec<(&'a DiskRecord, &'a NodeRecord)>,
    left_out: Vec<(&'a DiskRecord, &'a NodeRecord)>,
}

fn seats(map: &ClusterMap, skip_down: bool) -> Seats<'_> {
    let mut seats = Seats { taken: Vec::new(), left_out: Vec::new() };
    for disk in &map.disks {
        let Some(node) = map.node(disk.node) else { continue };
        // Disks that are lost or leaving take no new data; a silent one is expected back.
        let declared_lost = |state| matches!(state, State::Failed | State::Draining | State::Retired);
        let is_left_out = declared_lost(disk.state)
            || disk.leaving
            || declared_lost(node.state)
            || !node.roles.contains(&Role::Storage)
            || (skip_down && !serves(disk, node));
        match (is_left_out, disk.state == State::Retired || node.state == State::Retired) {
            (false, _) => seats.taken.push((disk, node)),
            (true, false) => seats.left_out.push((disk, node)),
            // Gone for good: nobody needs to hear of it.
            (true, true) => {}
        }
    }
    seats
}

fn serves(disk: &DiskRecord, node: &NodeRecord) -> bool {
    disk.state == State::Up && node.state == State::Up
}

fn candidate(disk: &DiskRecord, node: &NodeRecord) -> Candidate {
    Candidate { disk: disk.disk, node: node.node, domain: node.domain.clone(), weight: disk.size_bytes }
}

fn checked(code: Code) -> Result<Code, LayoutError> {
    let is_known = code.matrix == MATRIX_VANDERMONDE && code.k > 0 && code.width() <= WIDTH_MAX;
    if is_known { Ok(code) } else { Err(LayoutError::Code(code)) }
}

/// Returns the disks that a plan without options is over: those that serve, and those that are expected back.
pub fn expected_candidates(map: &ClusterMap) -> Vec<Candidate> {
    seats(map, false).taken.iter().map(|(disk, node)| candidate(disk, node)).collect()
}

/// Whether the storage nodes, in whatever state, have fewer failure domains than the code has fragments.
fn has_few_domains(map: &ClusterMap, code: Code) -> bool {
    let nodes = map.nodes.iter().filter(|node| node.roles.contains(&Role::Storage) && node.state != State::Retired);
    nodes.map(|node| &node.domain).collect::<BTreeSet<_>>().len() < code.width()
}

/// Whether some group has more disks in one failure domain or machine than new groups would.
fn is_crowded(open: &[&PlacementGroup], candidates: &[Candidate], spread: Spread) -> bool {
    let places: BTreeMap<DiskId, (&str, NodeId)> =
        candidates.iter().map(|it| (it.disk, (&*it.domain, it.node))).collect();
    open.iter().any(|pg| {
        let mut held: Vec<_> = pg.disks.iter().filter_map(|disk| places.get(disk)).collect();
        held.sort_unstable();
        held.chunk_by(|a, b| a.0 == b.0).any(|domain| domain.len() > spread.per_domain)
            || held.chunk_by(|a, b| a == b).any(|machine| machine.len() > spread.per_machine)
    })
}

fn default_code(map: &ClusterMap, candidates: &[Candidate]) -> Code {
    let open: BTreeSet<DiskId> = map.pgs.iter().filter(|pg| !pg.closed).flat_map(|pg| pg.disks.clone()).collect();
    let placed = |disk: &DiskId| map.disk(*disk).and_then(|disk| Some(candidate(disk, map.node(disk.node)?)));
    let before = count_domains(&open.iter().filter_map(placed).collect::<Vec<_>>());
    let table = Code::for_domains(count_domains(candidates));
    // A code that was chosen by hand is not the cluster's to change.
    let follows = open.is_empty() || map.code == Code::for_domains(before);
    if follows && table.m >= map.code.m && table.width() >= map.code.width() { table } else { map.code }
}

fn refusal(
    map: &ClusterMap,
    pool: PoolId,
    request: &LayoutRequest,
    seats: &Seats<'_>,
    error: PlacementError,
) -> LayoutError {
    let left_out = Vec::from_iter(seats.left_out.iter().map(|(disk, _)| disk.name.clone()));
    match error {
        PlacementError::Groups(groups) => LayoutError::Groups(groups),
        // A code that follows the few domains that are left would have far less parity than narrow stripes have.
        PlacementError::Domains { code, .. }
            if code == map.code && !left_out.is_empty() && racks::are_shared(map) && has_few_domains(map, code) =>
        {
            LayoutError::Disks { code, left_out }
        }
        PlacementError::Domains { code, domains } => {
            let other = Code::for_domains(domains);
            let skip = if request.skip_down { " --skip-down" } else { "" };
            let less = if other.m < map.code.m { " --less-redundancy" } else { "" };
            let remedy = format!("plinth layout plan{}{skip} --code {other}{less}", map.pools().option(pool));
            LayoutError::Domains { code, domains, left_out, remedy }
        }
    }
}

/// Whether the open groups are what the plan would make anew: the same disks, each with about as many memberships.
fn is_settled(open: &[&PlacementGroup], plan: &ChangePlacement, code: Code) -> bool {
    let count = |groups: &mut dyn Iterator<Item = &PlacementGroup>| {
        let mut counts: BTreeMap<DiskId, u64> = BTreeMap::new();
        for disk in groups.flat_map(|pg| &pg.disks) {
            *counts.entry(*disk).or_default() += 1;
        }
        counts
    };
    let (now, wanted) = (count(&mut open.iter().copied()), count(&mut plan.add.iter()));
    let is_near = |(disk, wanted): (&DiskId, &u64)| {
        now.get(disk).is_some_and(|now| now.abs_diff(*wanted) <= (wanted / IMBALANCE_PARTS).max(IMBALANCE_MIN))
    };
    !open.is_empty() && open.iter().all(|pg| pg.code == code) && now.len() == wanted.len() && wanted.iter().all(is_near)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::sample_map::{disk, founded, node};

    fn by_default() -> LayoutRequest {
        LayoutRequest { code: None, skip_down: false, less_redundancy: false, dry_run: false }
    }

    fn told(map: &ClusterMap, request: &LayoutRequest) -> (bool, String, Vec<String>, Vec<String>) {
        let (change, outcome) = arrange(map, PoolId::DEFAULT, request).unwrap();
        assert_eq!(change.is_some(), outcome.changed && !request.dry_run);
        (outcome.changed, outcome.code.to_string(), outcome.kept_down, outcome.left_out)
    }

    fn apply(map: &mut ClusterMap, request: &LayoutRequest) {
        let change = arrange(map, PoolId::DEFAULT, request).unwrap().0.expect("a change");
        map.pgs.iter_mut().filter(|pg| change.close.contains(&pg.pg)).for_each(|pg| pg.closed = true);
        map.pgs.extend(change.add);
        map.code = change.code.unwrap_or(map.code);
    }

    #[test]
    fn an_unchanged_cluster_is_left_alone_whatever_its_code() {
        for (nodes, disks, code) in
            [(5, 1, "3+2"), (6, 1, "2+1"), (6, 4, "3+2"), (1, 1, "1+0"), (1, 4, "2+2"), (12, 2, "8+3")]
        {
            let mut map = founded(nodes, disks, code.parse().unwrap());
            assert_eq!(told(&map, &by_default()), (false, code.into(), vec![], vec![]), "{nodes} × {disks}");
            // Sizes as the nodes report them differ a little from those at the founding.
            map.disks.iter_mut().enumerate().for_each(|(at, disk)| disk.size_bytes -= (at as u64 % 7) << 30);
            assert!(!told(&map, &by_default()).0, "{nodes} × {disks} with sizes as measured");
        }
    }

    #[test]
    fn a_node_that_is_down_changes_neither_the_code_nor_the_plan() {
        for state in [State::Suspect, State::Down] {
            let mut map = founded(5, 1, Code::new(3, 2));
            map.nodes[4].state = state;
            assert_eq!(told(&map, &by_default()), (false, "3+2".into(), vec!["s5/d0".into()], vec![]));
        }
        // The same for a disk whose folder is not mounted.
        let mut map = founded(6, 2, Code::new(3, 2));
        map.disks[3].state = State::Down;
        assert_eq!(told(&map, &by_default()), (false, "3+2".into(), vec!["s2/d1".into()], vec![]));
        // Growth beside it goes on.
        map.nodes.push(node(7));
        map.disks.push(disk(7, 0));
        assert_eq!(told(&map, &by_default()), (true, "4+2".into(), vec!["s2/d1".into()], vec![]));
    }

    #[test]
    fn fewer_domains_are_used_only_when_the_request_names_the_code() {
        let mut map = founded(5, 1, Code::new(3, 2));
        map.nodes[4].state = State::Down;
        let skip = LayoutRequest { skip_down: true, ..by_default() };
        let error = arrange(&map, PoolId::DEFAULT, &skip).unwrap_err();
        let text = error.to_string();
        assert!(text.contains("needs 5 failure domains and there are 4 without s5/d0"), "{text}");
        assert!(text.ends_with("plinth layout plan --skip-down --code 2+2"), "{text}");
        let named = LayoutRequest { code: Some(Code::new(2, 2)), ..skip.clone() };
        assert_eq!(told(&map, &named), (true, "2+2".into(), vec![], vec!["s5/d0".into()]));
        // Two gone: what is left bears one loss less, which takes one more word.
        map.nodes[3].state = State::Down;
        map.nodes[2].state = State::Down;
        let text = arrange(&map, PoolId::DEFAULT, &skip).unwrap_err().to_string();
        assert!(text.ends_with("plinth layout plan --skip-down --code 1+1 --less-redundancy"), "{text}");
        let less = LayoutRequest { code: Some(Code::new(1, 1)), ..skip };
        assert!(matches!(arrange(&map, PoolId::DEFAULT, &less), Err(LayoutError::LessRedundancy { .. })));
        assert!(told(&map, &LayoutRequest { less_redundancy: true, ..less }).0);
    }

    #[test]
    fn a_rack_that_is_down_is_no_reason_to_advise_a_weaker_code() {
        let mut map = founded(9, 1, Code::new(5, 4));
        for (index, node) in map.nodes.iter_mut().enumerate() {
            node.domain = format!("rack{}", index % 3);
            node.address = format!("10.0.0.{index}:9021");
            node.state = if index % 3 == 0 { State::Down } else { State::Up };
        }
        let skip = LayoutRequest { skip_down: true, ..by_default() };
        let text = arrange(&map, PoolId::DEFAULT, &skip).unwrap_err().to_string();
        assert!(text.starts_with("code 5+4 does not fit the disks that are left without s1/d0"), "{text}");
    }

    #[test]
    fn a_failed_disk_is_left_out_without_asking_but_not_at_the_cost_of_the_code() {
        let mut map = founded(6, 2, Code::new(3, 2));
        map.disks[0].state = State::Failed;
        assert_eq!(told(&map, &by_default()), (true, "3+2".into(), vec![], vec!["s1/d0".into()]));
        apply(&mut map, &by_default());
        assert!(!told(&map, &by_default()).0, "once is enough");
        let mut narrow = founded(5, 1, Code::new(3, 2));
        narrow.disks[0].state = State::Failed;
        assert!(matches!(
            arrange(&narrow, PoolId::DEFAULT, &by_default()),
            Err(LayoutError::Domains { domains: 4, .. })
        ));
    }

    #[test]
    fn added_nodes_take_the_cluster_up_the_table_and_a_code_of_ones_own_stays() {
        let mut map = founded(1, 1, Code::new(1, 0));
        for (nodes, code) in [(3, "1+2"), (4, "2+2"), (6, "3+2"), (7, "4+2"), (12, "8+3")] {
            for id in map.nodes.len() as u64 + 1..=nodes {
                map.nodes.push(node(id));
                map.disks.push(disk(id, 0));
            }
            assert_eq!(told(&map, &by_default()), (true, code.into(), vec![], vec![]), "{nodes} nodes");
            apply(&mut map, &by_default());
            assert!(!told(&map, &by_default()).0);
        }
        let mut own = founded(6, 1, Code::new(2, 1));
        own.nodes.push(node(7));
        own.disks.push(disk(7, 0));
        assert_eq!(told(&own, &by_default()), (true, "2+1".into(), vec![], vec![]));
    }

    #[test]
    fn a_dry_run_tells_and_changes_nothing() {
        let mut map = founded(3, 1, Code::new(1, 2));
        map.nodes.push(node(4));
        map.disks.push(disk(4, 0));
        let (change, outcome) =
            arrange(&map, PoolId::DEFAULT, &LayoutRequest { dry_run: true, ..by_default() }).unwrap();
        assert!(change.is_none() && outcome.changed && outcome.added > 0 && outcome.dry_run);
    }

    #[test]
    fn a_code_that_does_not_exist_is_refused() {
        let map = founded(6, 1, Code::new(3, 2));
        for code in [Code { matrix: 9, k: 3, m: 2 }, Code::new(0, 2), Code::new(200, 100)] {
            let request = LayoutRequest { code: Some(code), ..by_default() };
            assert_eq!(arrange(&map, PoolId::DEFAULT, &request).unwrap_err(), LayoutError::Code(code));
        }
    }
}
