//! The health verdict's findings about writes: which pools take new stripes, and with which nodes that would end.
//!
//! A placement group takes a stripe if enough of its disks take writes. With several unreachable disks it may still take narrow
//! stripes, which skip those disks ([`Code::skips`]). The gateways decide that in `client/write/skipping.rs`.

use super::*;
use plinth_protocol::object::class::StorageClass;
use plinth_state::cluster::placement::{Candidate, Spread};

/// Returns the pools that take new stripes.
pub fn takes_writes(collected: &Collected<'_>) -> BTreeSet<PoolId> {
    Writes::count(collected).0.into_iter().filter(|(_, groups)| groups.writable > 0).map(|(pool, _)| pool).collect()
}

/// Returns the pools in which every large write is narrow. Each comes with the ratio of what fits on its disks as narrow
/// stripes to what would fit as whole ones.
pub fn narrow_capacities(collected: &Collected<'_>) -> BTreeMap<PoolId, f64> {
    let ratio = |(pool, groups): (PoolId, OpenGroups)| {
        let code = collected.map.striping(pool).code;
        let skipped = groups.slots_always_skipped(code)?;
        let share_of_disks = (code.width() - skipped) as f64 / code.width() as f64;
        Some((pool, share_of_disks * narrow_cost(code, 0) / narrow_cost(code, skipped)))
    };
    Writes::count(collected).0.into_iter().filter_map(ratio).collect()
}

impl OpenGroups {
    /// Returns the fewest slots that a large write skips, or none if some group takes whole stripes.
    fn slots_always_skipped(&self, code: Code) -> Option<usize> {
        let fewest = self.skipping.iter().min().copied();
        fewest.filter(|skipped| self.skipping.len() == self.writable && code.skips(*skipped))
    }
}

/// The disks of a placement group that take no writes.
#[derive(Clone, Copy)]
struct Gaps {
    /// Those that don't serve or are failing. Narrow stripes skip them.
    unreachable: usize,
    /// The others that have no room. They are never skipped, and a group that has one takes no narrow stripes.
    full: usize,
}

impl Gaps {
    fn of_unreachable(unreachable: usize) -> Gaps {
        Gaps { unreachable, full: 0 }
    }

    fn disks_left(self, code: Code) -> usize {
        code.width().saturating_sub(self.unreachable + self.full)
    }

    /// Returns how many slots a new stripe skips, or none if the group takes no stripe.
    fn slots_skipped(self, code: Code, may_skip: bool) -> Option<usize> {
        let skipped = if may_skip && code.skips(self.unreachable) { self.unreachable } else { 0 };
        let narrowed = Code { k: code.k - skipped as u8, ..code };
        let has_room = skipped == 0 || self.full == 0;
        (has_room && self.disks_left(code) >= write_quorum(narrowed)).then_some(skipped)
    }
}

/// What keeps gateways from writing narrow stripes.
struct Obstacle {
    text: String,
    remedy: String,
}

impl Collected<'_> {
    fn narrowing_obstacle(&self) -> Option<Obstacle> {
        if !self.map.has(Feature::NarrowStripes) {
            let remedy = format!("upgrade all nodes, then: {}", self.command("upgrade finalize"));
            return Some(Obstacle { text: "the upgrade is not finalized".into(), remedy });
        }
        let agent = self.backups.iter().find(|agent| agent.prevents_narrow_stripes())?;
        let text = format!("the backup agent {} may be too old to read them", agent.name());
        Some(Obstacle { text, remedy: agent_remedy(agent.name()) })
    }

    /// Warns of backup agents that keep a code from skipping slots.
    fn old_agent_reasons(&self, found: &mut Found) {
        let map = self.map;
        let could_skip = || map.pgs.iter().any(|pg| map.is_open(pg) && pg.code.skips(2));
        for agent in self.backups.iter().filter(|agent| agent.prevents_narrow_stripes()) {
            if map.has(Feature::NarrowStripes) && could_skip() {
                let text = format!(
                    "backup agent {} has made no backup with a program that reads narrow stripes. Until it has, none \
                     are written, so large writes can stop while a rack or several disks are down",
                    agent.name()
                );
                found.warn("B807", text, agent_remedy(agent.name()));
            }
        }
    }
}

fn agent_remedy(name: &str) -> String {
    format!("on {name}: upgrade the program, then: plinth backup create")
}

/// A failure domain whose loss would stop something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NeededDomain {
    /// What would stop without which domain, and why.
    pub text: String,
    /// What removes the dependence.
    pub remedy: String,
}

/// Returns the failure domains that the placement groups, the voters or whole pools can't do without.
/// It judges the layout, as if all nodes were up.
pub fn needed_domains(collected: &Collected<'_>) -> Vec<NeededDomain> {
    let for_service = needed_by_groups(collected).into_iter().chain(needed_by_voters(collected));
    for_service.chain(pools_in_one_domain(collected.map)).collect()
}

/// Returns the failure domains of some members, each with the number of its members.
fn by_domain<'a>(domains: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for domain in domains {
        *counts.entry(domain).or_default() += 1;
    }
    counts
}

fn needed_by_groups(collected: &Collected<'_>) -> Option<NeededDomain> {
    let map = collected.map;
    let disks: HashMap<DiskId, &str> =
        map.disks.iter().filter_map(|disk| Some((disk.disk, collected.domain_of(disk.node)?))).collect();
    // A pool needs a domain if each of its open groups does.
    let find = |may_skip: bool| {
        let needed_by = |pg: &PlacementGroup| {
            let mut counts = by_domain(pg.disks.iter().filter_map(|disk| disks.get(disk).copied()));
            counts.retain(|_, count| Gaps::of_unreachable(*count).slots_skipped(pg.code, may_skip).is_none());
            BTreeSet::from_iter(counts.into_keys())
        };
        map.pools().mappings().find_map(|mapping| {
            let open = map.pgs.iter().filter(|pg| pg.pool == mapping.pool && map.is_open(pg));
            let domain = open.map(needed_by).reduce(|all, next| &all & &next)?.pop_first()?;
            Some(format!("writes stop without the failure domain {domain}: {}", need(map, mapping.pool)))
        })
    };
    if let Some(text) = find(true) {
        let remedy = "add failure domains, or choose a narrower code: docs/operations/sizing.md".into();
        return Some(NeededDomain { text, remedy });
    }
    let obstacle = collected.narrowing_obstacle()?;
    let text = format!("{}, and no narrow stripes are written because {}", find(false)?, obstacle.text);
    Some(NeededDomain { text, remedy: obstacle.remedy })
}

fn needed_by_voters(collected: &Collected<'_>) -> Option<NeededDomain> {
    let map = collected.map;
    std::iter::once(&map.voters).chain(map.shards.iter().map(|shard| &shard.voters)).find_map(|voters| {
        let counts = by_domain(voters.iter().filter_map(|voter| collected.domain_of(*voter)));
        let (domain, count) = counts.into_iter().find(|(_, count)| 2 * count >= voters.len())?;
        let text = format!(
            "reads and writes stop without the failure domain {domain}: it has {count} of the {} voters",
            voters.len()
        );
        let mut remedy = format!(
            "spread the voters over three failure domains or more: join a metadata node in another one, then {}",
            collected.command("raft add NODE")
        );
        let crowding = voters.iter().rfind(|voter| count > 1 && collected.domain_of(**voter) == Some(domain));
        if let Some(voter) = crowding {
            remedy += &format!(" && {}", collected.command(&format!("raft remove {}", collected.name(*voter))));
        }
        Some(NeededDomain { text, remedy })
    })
}

/// Warns of a planned code whose writes would need every one of several failure domains, even as narrow stripes.
pub fn planned_writes_warning(disks: &[Candidate], code: Code) -> Option<String> {
    let spread = Spread::of(disks, code)?;
    let width = code.width();
    let without_one = width - slots_of_busiest_domain(disks, spread, width);
    let would_stop = Gaps::of_unreachable(width.saturating_sub(without_one)).slots_skipped(code, true).is_none();
    (spread.domains > 1 && would_stop).then(|| {
        format!(
            "writes would stop with the loss of one failure domain: code {code} needs {} of its {width} disks, and the \
             other domains have {without_one}. Add failure domains, or choose a narrower code",
            write_quorum(code)
        )
    })
}

/// Returns the fewest slots that the busiest failure domain has in any group. The planner deals a group's slots to the domains
/// by their sizes, up to the number that the spread and each domain's disks allow.
fn slots_of_busiest_domain(disks: &[Candidate], spread: Spread, width: usize) -> usize {
    let mut domains = BTreeMap::<&str, (u128, BTreeMap<NodeId, usize>)>::new();
    for disk in disks {
        let (size, machines) = domains.entry(&disk.domain).or_default();
        *size += u128::from(disk.weight.max(1));
        *machines.entry(disk.node).or_default() += 1;
    }
    let with_limit = |(size, machines): &(u128, BTreeMap<NodeId, usize>)| {
        let slots: usize = machines.values().map(|disks| spread.per_machine.min(*disks)).sum();
        (*size, slots.min(spread.per_domain) as u128)
    };
    let mut domains = Vec::from_iter(domains.values().map(with_limit));
    // The domains that reach their limits come first, because the others share the slots that they leave.
    domains.sort_by(|(size, limit), (other_size, other_limit)| (limit * other_size).cmp(&(other_limit * size)));
    let mut size_left: u128 = domains.iter().map(|(size, _)| size).sum();
    let mut slots_left = width as u128;
    let mut busiest = 0;
    for (size, limit) in domains {
        let slots = limit.min(slots_left * size / size_left);
        busiest = busiest.max(slots);
        if slots == limit {
            slots_left -= limit;
            size_left -= size;
        }
    }
    busiest as usize
}

/// Returns the pools whose disks are all in one failure domain, although the cluster has disks in others.
pub fn pools_in_one_domain(map: &ClusterMap) -> Vec<NeededDomain> {
    let mut pools = BTreeMap::<PoolId, BTreeSet<&str>>::new();
    for disk in map.disks.iter().filter(|disk| disk.state != State::Retired) {
        pools.entry(disk.pool).or_default().extend(map.node(disk.node).map(|node| node.domain.as_str()));
    }
    let has_several = BTreeSet::from_iter(pools.values().flatten()).len() > 1;
    pools.retain(|pool, domains| has_several && domains.len() == 1 && map.pgs.iter().any(|pg| pg.pool == *pool));
    let describe = |(pool, domains): (PoolId, BTreeSet<&str>)| {
        let name = map.pools().name(pool);
        let domain = domains.first()?;
        let text =
            format!("all disks of the pool {name} are in the failure domain {domain}, so its loss would lose data");
        let plan = format!("plinth layout plan{} --rebalance", map.pools().option(pool));
        Some(NeededDomain { text, remedy: format!("give the pool disks in other failure domains, then: {plan}") })
    };
    pools.into_iter().filter_map(describe).collect()
}

/// Returns the bytes on disks for each byte of a large object, if its stripes skip so many slots. Each piece of a split stripe
/// has all parity fragments.
fn narrow_cost(code: Code, skipped: usize) -> f64 {
    let data = usize::from(code.k);
    let pieces = data.div_ceil(data - skipped);
    (data + pieces * usize::from(code.m)) as f64 / data as f64
}

/// Says what a write to a pool needs.
fn need(map: &ClusterMap, pool: PoolId) -> String {
    let code = map.striping(pool).code;
    let place = map.pools().get(pool).map(|record| format!(" of the pool {}", record.name)).unwrap_or_default();
    format!("code {code}{place} needs {} disks of a placement group", write_quorum(code))
}

impl Writes {
    pub(super) fn count(collected: &Collected<'_>) -> Writes {
        let map = collected.map;
        let may_skip = collected.narrowing_obstacle().is_none();
        let is_reachable = |disk: &&DiskRecord| collected.disk_serves(disk) && !disk.is_failing();
        let disks: HashMap<_, _> = map.disks.iter().filter(is_reachable).map(|disk| (disk.disk, disk)).collect();
        let mut pools: BTreeMap<PoolId, OpenGroups> =
            map.pools().ids().map(|pool| (pool, OpenGroups::default())).collect();
        for pg in map.pgs.iter().filter(|pg| map.is_open(pg)) {
            let reachable: Vec<&DiskRecord> = pg.disks.iter().filter_map(|disk| disks.get(disk).copied()).collect();
            let full: Vec<&DiskRecord> = reachable.iter().copied().filter(|disk| is_full(map, disk)).collect();
            let gaps = Gaps { unreachable: pg.code.width().saturating_sub(reachable.len()), full: full.len() };
            let groups = pools.entry(pg.pool).or_default();
            groups.open += 1;
            groups.best = groups.best.max(gaps.disks_left(pg.code));
            let Some(skipped) = gaps.slots_skipped(pg.code, may_skip) else {
                groups.could_skip |= gaps.slots_skipped(pg.code, true).is_some();
                continue;
            };
            groups.writable += 1;
            groups.skipping.extend((skipped > 0).then_some(skipped));
            for (node, count) in by_node(&reachable) {
                let other_full = full.iter().filter(|disk| disk.node != node).count();
                let without_node = Gaps { unreachable: gaps.unreachable + count, full: other_full };
                if without_node.slots_skipped(pg.code, may_skip).is_none() {
                    *groups.needing.entry(node).or_default() += 1;
                }
            }
        }
        Writes(pools)
    }

    /// Warns of the pools in which every large write is narrow, and says what that costs.
    fn narrow_reasons(&self, collected: &Collected<'_>, next: &str, found: &mut Found) {
        let map = collected.map;
        for (&pool, groups) in &self.0 {
            let code = map.striping(pool).code;
            let Some(skipped) = groups.slots_always_skipped(code) else { continue };
            let open = map.pgs.iter().filter(|pg| pg.pool == pool && map.is_open(pg));
            let placed = BTreeSet::from_iter(open.flat_map(|pg| &pg.disks));
            let disks = map.disks.iter().filter(|disk| placed.contains(&disk.disk));
            let place = map.pools().get(pool).map(|record| format!(" of the pool {}", record.name)).unwrap_or_default();
            let text = format!(
                "large objects{place} are written in narrow stripes, with full parity. Until they are widened they take \
                 {:.1} bytes per byte instead of {:.1}, on {} of the {} disks",
                narrow_cost(code, skipped),
                narrow_cost(code, 0),
                disks.clone().filter(|disk| collected.disk_serves(disk)).count(),
                disks.count()
            );
            found.warn("L404", text, next.into());
        }
    }

    /// Returns the pools that storage classes can't do without, as far as they have been laid out.
    fn needed<'a>(&'a self, map: &'a ClusterMap) -> impl Iterator<Item = (PoolId, &'a OpenGroups)> {
        let pools = map.pools().mappings().filter_map(|mapping| Some((mapping.pool, self.0.get(&mapping.pool)?)));
        pools.filter(|(_, groups)| groups.open > 0)
    }

    pub(super) fn reasons(&self, collected: &Collected<'_>, next: &str, found: &mut Found) {
        let map = collected.map;
        // Why a pool takes no stripes, whether for lack of a plan, and what helps.
        let obstacle = |pool: PoolId| match self.0.get(&pool)? {
            OpenGroups { open: 0, .. } => {
                let plan = collected.command(&format!("layout plan{} --apply", map.pools().option(pool)));
                Some(("no placement group takes new stripes".to_owned(), true, plan))
            }
            OpenGroups { writable: 0, best, could_skip, .. } => {
                let mut why = format!("{} that take writes, the best has {best}", need(map, pool));
                if let Some(Obstacle { text, .. }) = collected.narrowing_obstacle().filter(|_| *could_skip) {
                    why += &format!(". No narrow stripes are written because {text}");
                }
                Some((why, false, next.to_owned()))
            }
            _ => None,
        };
        for mapping in map.pools().mappings() {
            let class = mapping.class.name();
            match obstacle(mapping.pool) {
                Some((why, _, next)) if mapping.class != StorageClass::Standard => {
                    let text = format!("objects of the class {class} can't be written: {why}");
                    found.critical("L403", text, next, Stops::Nothing);
                }
                Some((why, true, next)) => found.critical("L401", why, next, Stops::Writes),
                Some((why, false, next)) => {
                    // A small object has one data fragment, and succeeds if its slots happen to be on disks that take writes.
                    let smallest = Code { k: 1, ..map.striping(mapping.pool).code };
                    let takes_small = self.0.get(&mapping.pool).is_some_and(|it| it.best >= write_quorum(smallest));
                    let except = if takes_small { ", except for some small ones" } else { "" };
                    let text = format!("objects above 4 KiB can't be written{except}: {why}");
                    found.critical("S203", text, next, Stops::Writes);
                }
                None => {}
            }
            if let Some((pool, (why, _, next))) = mapping.small.and_then(|it| Some((it.pool, obstacle(it.pool)?))) {
                let name = map.pools().name(pool);
                found.warn("L403", format!("small objects of the class {class} avoid the pool {name}: {why}"), next);
            }
        }
        self.narrow_reasons(collected, next, found);
        collected.old_agent_reasons(found);
    }

    /// Says why writes of some storage class would stop with a node.
    pub(super) fn stop(&self, collected: &Collected<'_>, node: &NodeRecord) -> Option<String> {
        let map = collected.map;
        let ends = |(_, groups): &(PoolId, &OpenGroups)| groups.needing.get(&node.node) == Some(&groups.writable);
        let ended = self.needed(map).find(ends).map(|(pool, _)| need(map, pool));
        let has_stopped = |(pool, groups): (PoolId, &OpenGroups)| {
            let is_in_pool = || map.disks.iter().any(|disk| disk.node == node.node && disk.pool == pool);
            groups.writable == 0 && (map.pools().pools.is_empty() || is_in_pool())
        };
        let takes_part = node.roles.contains(&Role::Storage) && collected.serves(node);
        ended.or_else(|| (takes_part && self.needed(map).any(has_stopped)).then(|| "they have stopped already".into()))
    }

    /// Says why some storage class can't be written to one of these pools.
    pub(super) fn stopped(&self, map: &ClusterMap, pools: &BTreeSet<PoolId>) -> Option<String> {
        let stopped = self.needed(map).find(|(pool, groups)| groups.writable == 0 && pools.contains(pool));
        stopped.map(|(pool, _)| need(map, pool))
    }
}
