//! The view of a cluster's pools: their disks, their capacity, and the storage classes that use them.

use crate::health::verdict::{self, Collected};
use crate::wording::bytes_text;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, State};
use plinth_protocol::cluster::pools::{ClassRecord, PoolId, Striping};
use plinth_state::cluster::placement::{Candidate, slot_capacity};
use schemars::JsonSchema;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A pool.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct PoolView {
    /// The pool's name.
    pub name: String,
    /// The class of new disks that join it: `hdd` or `nvme`.
    pub device: Option<&'static str>,
    /// The code of its new stripes.
    #[schemars(extend("pattern" = crate::answer::CODE))]
    pub code: String,
    /// Its largest fragment.
    pub fragment_bytes: u32,
    /// The largest object that it keeps as one data fragment.
    pub split_bytes: u32,
    /// Its disks that are up.
    pub disks_up: usize,
    /// Its disks in all.
    pub disks: usize,
    /// Whether it takes new stripes.
    pub writes: bool,
    /// Object bytes that fit until the write stop.
    pub usable_bytes: u64,
    /// Bytes on its disks, parity included.
    pub used_bytes: u64,
    /// The storage classes whose new objects go there.
    pub classes: Vec<ClassView>,
}

/// A storage class that uses a pool.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct ClassView {
    /// The class's name in S3.
    pub class: &'static str,
    /// Only objects up to this size go there; null for the class's main pool.
    pub object_bytes_max: Option<u64>,
}

/// Shows all pools, the default one first.
pub fn view(collected: &Collected<'_>) -> Vec<PoolView> {
    let map = collected.map;
    let writable = verdict::takes_writes(collected);
    let narrow_capacities = verdict::narrow_capacities(collected);
    let one = |pool: PoolId| {
        let own = map.of_pool(pool);
        let disks = || own.disks.iter().filter(|disk| disk.state != State::Retired);
        let serving: Vec<&DiskRecord> = disks().filter(|disk| collected.disk_serves(disk)).collect();
        let Striping { code, fragment_bytes_max, split_bytes } = map.striping(pool);
        let class = |ClassRecord { class, pool: main, small }| {
            let object_bytes_max =
                if main == pool { None } else { Some(small.filter(|it| it.pool == pool)?.bytes_max) };
            Some(ClassView { class: class.name(), object_bytes_max })
        };
        let usable_bytes = match narrow_capacities.get(&pool) {
            // No whole stripe fits on the disks that serve, so the figure starts from what all disks would take.
            Some(ratio) => (usable_bytes(&own, &Vec::from_iter(disks())) as f64 * ratio) as u64,
            None => usable_bytes(&own, &serving),
        };
        PoolView {
            name: map.pools().name(pool).into(),
            device: map.pools().get(pool).and_then(|record| record.device).map(|class| class.name()),
            code: code.to_string(),
            fragment_bytes: fragment_bytes_max,
            split_bytes,
            disks_up: serving.len(),
            disks: disks().count(),
            writes: writable.contains(&pool),
            usable_bytes,
            used_bytes: disks().filter_map(|disk| disk.used_bytes).fold(0, u64::saturating_add),
            classes: map.pools().mappings().filter_map(class).collect(),
        }
    };
    map.pools().ids().map(one).collect()
}

impl PoolView {
    /// Returns its storage classes for people.
    pub fn classes_text(&self) -> String {
        let text = |it: &ClassView| match it.object_bytes_max {
            Some(bytes) => format!("{} up to {}", it.class, bytes_text(bytes)),
            None => it.class.into(),
        };
        if self.classes.is_empty() {
            "no class".into()
        } else {
            Vec::from_iter(self.classes.iter().map(text)).join(", ")
        }
    }

    /// Returns its line of `plinth status`.
    pub fn line(&self) -> String {
        let PoolView { name, code, disks_up, disks, .. } = self;
        let [usable, used] = [self.usable_bytes, self.used_bytes].map(bytes_text);
        let (writes, classes) = (if self.writes { "yes" } else { "NO" }, self.classes_text());
        format!(
            "POOL       {name}: {disks_up}/{disks} disks, code {code}, writes {writes}, usable {usable}, on disks {used}; {classes}\n"
        )
    }
}

/// Returns how many object bytes fit until the write stop: each stripe wants as many failure domains as the code is
/// wide, or what is left of them down to the write quorum, so that a domain far larger than the others is not filled.
/// Disks that no open group uses take nothing.
fn usable_bytes(map: &ClusterMap, serving: &[&DiskRecord]) -> u64 {
    let open = map.pgs.iter().filter(|pg| !pg.closed && pg.code == map.code);
    let used: BTreeSet<_> = open.flat_map(|pg| pg.disks.iter().copied()).collect();
    let mut domains: BTreeMap<&str, u64> = BTreeMap::new();
    let taking: Vec<&&DiskRecord> = serving.iter().filter(|disk| used.contains(&disk.disk)).collect();
    for disk in &taking {
        let domain = map.node(disk.node).map_or("", |node| node.domain.as_str());
        let room = domains.entry(domain).or_default();
        *room = room.saturating_add(disk.write_stop());
    }
    let width = map.code.width();
    // With fewer failure domains the planner limits what each machine gets.
    let candidate = |disk: &&&DiskRecord| {
        let domain = map.node(disk.node)?.domain.clone();
        Some(Candidate { disk: disk.disk, node: disk.node, domain, weight: disk.write_stop() })
    };
    let shared = || slot_capacity(&taking.iter().filter_map(candidate).collect::<Vec<_>>(), map.code);
    let limit = (domains.len() < width).then(shared).flatten().unwrap_or(u64::MAX);
    let mut rooms: Vec<u64> = match domains.len() >= width {
        true => domains.into_values().collect(),
        false => taking.iter().map(|disk| disk.write_stop()).collect(),
    };
    rooms.sort_unstable_by_key(|room| Reverse(*room));
    let width = width.min(rooms.len());
    if width < verdict::write_quorum(map.code) {
        return 0;
    }
    // With the `largest` in every stripe, the others bear what is left of each.
    let stripes = (0..width).map(|largest| {
        let others = rooms.iter().skip(largest).copied().fold(0, u64::saturating_add);
        others / (width - largest) as u64
    });
    stripes.min().unwrap_or(0).min(limit).saturating_mul(u64::from(map.code.k))
}
