//! The health verdict's findings about writes: which pools take new stripes, and with which nodes that would end.

use super::*;
use plinth_protocol::object::class::StorageClass;
use plinth_state::cluster::placement::{Candidate, Spread};

/// Returns the pools that take new stripes.
pub fn takes_writes(collected: &Collected<'_>) -> BTreeSet<PoolId> {
    Writes::count(collected).0.into_iter().filter(|(_, groups)| groups.writable > 0).map(|(pool, _)| pool).collect()
}

/// Names a failure domain without which writes would stop, by the layout alone.
pub fn needed_domain(map: &ClusterMap) -> Option<String> {
    let domain_of = |node: NodeId| Some(&*map.node(node)?.domain);
    let disks: HashMap<DiskId, &str> = map.disks.iter().filter_map(|it| Some((it.disk, domain_of(it.node)?))).collect();
    // The domains that have more members than a quorum can spare.
    let crowded = |members: Vec<&str>, quorum: usize| -> BTreeSet<String> {
        let is_needed = |domain: &&&str| members.iter().filter(|other| other != domain).count() < quorum;
        members.iter().filter(is_needed).map(ToString::to_string).collect()
    };
    let of_pools = map.pools().mappings().find_map(|mapping| {
        let open = map.pgs.iter().filter(|pg| pg.pool == mapping.pool && map.is_open(pg));
        let each = open.map(|pg| {
            crowded(pg.disks.iter().filter_map(|it| disks.get(it).copied()).collect(), write_quorum(pg.code))
        });
        Some((each.reduce(|all, next| &all & &next)?.pop_first()?, need(map, mapping.pool)))
    });
    let of_voters = || {
        std::iter::once(&map.voters).chain(map.shards.iter().map(|shard| &shard.voters)).find_map(|voters| {
            let domain =
                crowded(voters.iter().copied().filter_map(domain_of).collect(), voters.len() / 2 + 1).pop_first()?;
            Some((domain, "the other metadata nodes are no majority".to_owned()))
        })
    };
    of_pools.or_else(of_voters).map(|(domain, why)| format!("writes stop without the failure domain {domain}: {why}"))
}

/// Warns of a planned code whose writes would need every one of several failure domains.
pub fn planned_writes_warning(disks: &[Candidate], code: Code) -> Option<String> {
    let (Spread { per_domain, domains, .. }, width, quorum) =
        (Spread::of(disks, code)?, code.width(), write_quorum(code));
    let without_one = (domains - 1) * per_domain;
    (domains > 1 && without_one < quorum).then(|| {
        format!(
            "writes would stop with the loss of one failure domain: code {code} needs {quorum} of its {width} disks, and the \
             other domains have {without_one}. Add failure domains, or choose a narrower code"
        )
    })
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
        let takes = |disk: &&DiskRecord| collected.disk_serves(disk) && !is_full(map, disk) && !disk.is_failing();
        let disks: HashMap<_, _> = map.disks.iter().filter(takes).map(|disk| (disk.disk, disk)).collect();
        let mut pools: BTreeMap<PoolId, OpenGroups> =
            map.pools().ids().map(|pool| (pool, OpenGroups::default())).collect();
        for pg in map.pgs.iter().filter(|pg| map.is_open(pg)) {
            let taking: Vec<&DiskRecord> = pg.disks.iter().filter_map(|disk| disks.get(disk).copied()).collect();
            let groups = pools.entry(pg.pool).or_default();
            groups.open += 1;
            groups.best = groups.best.max(taking.len());
            let Some(spare) = taking.len().checked_sub(write_quorum(pg.code)) else { continue };
            groups.writable += 1;
            for (node, _) in by_node(&taking).into_iter().filter(|(_, count)| *count > spare) {
                *groups.needing.entry(node).or_default() += 1;
            }
        }
        Writes(pools)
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
            OpenGroups { writable: 0, best, .. } => {
                Some((format!("{} that take writes, the best has {best}", need(map, pool)), false, next.to_owned()))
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
                    found.critical("S203", format!("objects above 4 KiB can't be written: {why}"), next, Stops::Writes);
                }
                None => {}
            }
            if let Some((pool, (why, _, next))) = mapping.small.and_then(|it| Some((it.pool, obstacle(it.pool)?))) {
                let name = map.pools().name(pool);
                found.warn("L403", format!("small objects of the class {class} avoid the pool {name}: {why}"), next);
            }
        }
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
