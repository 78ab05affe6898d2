//! Judges whether the loss of one machine, or of one failure domain, would lose data.
//!
//! It reads the placement groups of the map, so it also holds for groups that an older version has planned.

use super::layout::expected_candidates;
use super::placement::{Candidate, Spread};
use plinth_protocol::DiskId;
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, PlacementGroup};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::{JobKind, JobRow, JobState, RepackCursor};
use plinth_protocol::stripe::Code;
use std::collections::{BTreeMap, BTreeSet};

/// Most machines or failure domains that a warning names.
const NAMES_MAX: usize = 5;

/// What a layout does not survive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The cluster's only storage node. No layout helps.
    OnlyMachine,
    /// One of several storage nodes.
    Machine,
    /// One of several failure domains.
    Domain,
}

/// A single loss that would lose data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exposure {
    /// What must not be lost.
    pub loss: Loss,
    /// The warning.
    pub text: String,
    /// The command that mends it, without `plinth`; none if that takes more hardware.
    pub command: Option<String>,
}

impl Exposure {
    /// Returns what mends it.
    pub fn remedy(&self) -> String {
        match (&self.command, self.loss) {
            (Some(command), _) => format!("plinth {command}"),
            (None, Loss::Domain) => "add failure domains, then: plinth layout plan --rebalance".into(),
            (None, _) => "add storage nodes, or keep a backup elsewhere".into(),
        }
    }

    /// Returns the warning with its remedy.
    pub fn line(&self) -> String {
        format!("{}. To fix it: {}", self.text, self.remedy())
    }
}

/// Returns the pool whose stored data the latest of these jobs' repacks has given the pool's code.
pub fn repacked(map: &ClusterMap, jobs: &[JobRow]) -> Option<PoolId> {
    let latest = jobs.iter().filter(|job| job.kind == JobKind::Repack).max_by_key(|job| job.id);
    let result = latest.filter(|job| job.state == JobState::Done)?.result.as_ref()?;
    map.pools().ids().find(|pool| *result == RepackCursor::result(map.pools(), *pool, map.striping(*pool).code))
}

/// Returns a single loss that would lose data, of the first pool that has one. The groups that a repack has emptied don't
/// count.
pub fn judge(map: &ClusterMap, repacked: Option<PoolId>) -> Option<Exposure> {
    map.pools().ids().find_map(|pool| {
        let Exposure { loss, text, command } = judge_pool(&map.of_pool(pool), repacked == Some(pool))?;
        let place = map.pools().get(pool).map(|record| format!("in the pool {}, ", record.name)).unwrap_or_default();
        let command = command.map(|command| command + &map.pools().option(pool));
        Some(Exposure { loss, text: place + &text, command })
    })
}

/// Returns the smallest single loss that would lose data.
fn judge_pool(map: &ClusterMap, is_repacked: bool) -> Option<Exposure> {
    let holds_data = |pg: &&PlacementGroup| !is_repacked || pg.code == map.code || pg.code.m > map.code.m;
    let groups: Vec<&PlacementGroup> = map.pgs.iter().filter(holds_data).collect();
    let candidates = expected_candidates(map);
    let (critical, exposed) = crowded(map, &groups, |node| &node.name);
    let (loss, place, critical, exposed) = match exposed.is_empty() {
        false if critical.len() == 1 && candidates.windows(2).all(|pair| pair[0].node == pair[1].node) => {
            let text = format!("all data is on one machine, {}, and would be lost with it", names(&critical));
            return Some(Exposure { loss: Loss::OnlyMachine, text, command: None });
        }
        false => (Loss::Machine, "machine", critical, exposed),
        true if candidates.windows(2).all(|pair| pair[0].domain == pair[1].domain) => return None,
        true => {
            let (critical, exposed) = crowded(map, &groups, |node| &node.domain);
            (Loss::Domain, "failure domain", critical, exposed)
        }
    };
    let text = format!(
        "the loss of one {place} would lose data: {} of {} placement groups have more fragments there than their code \
         can afford to lose ({})",
        exposed.len(),
        groups.len(),
        names(&critical)
    );
    (!exposed.is_empty()).then(|| Exposure { loss, text, command: command(map, &candidates, &exposed, loss) })
}

fn names(all: &BTreeSet<&str>) -> String {
    let more = (all.len() > NAMES_MAX).then_some("…");
    Vec::from_iter(all.iter().copied().take(NAMES_MAX).chain(more)).join(", ")
}

/// Returns the places that hold more fragments of a group than its code bears to lose, and the code of each such group.
fn crowded<'a>(
    map: &'a ClusterMap,
    groups: &[&PlacementGroup],
    place_of: fn(&NodeRecord) -> &str,
) -> (BTreeSet<&'a str>, Vec<Code>) {
    let places: BTreeMap<DiskId, &str> =
        map.disks.iter().filter_map(|disk| Some((disk.disk, place_of(map.node(disk.node)?)))).collect();
    let (mut critical, mut exposed) = (BTreeSet::new(), Vec::new());
    for pg in groups {
        // While a slot moves, some stripes have its fragment on the old disk and some on the new one.
        let moving = pg.moved.iter().filter(|moved| !moved.settled);
        let sources = moving.filter_map(|moved| Some((moved.slot as usize, moved.from?)));
        let slots = pg.disks.iter().copied().enumerate().chain(sources);
        let mut held: Vec<(&str, usize)> = slots.filter_map(|(slot, disk)| Some((*places.get(&disk)?, slot))).collect();
        held.sort_unstable();
        held.dedup();
        let too_many = held.chunk_by(|a, b| a.0 == b.0).filter(|slots| slots.len() > usize::from(pg.code.m));
        let here: Vec<&str> = too_many.map(|slots| slots[0].0).collect();
        exposed.extend((!here.is_empty()).then_some(pg.code));
        critical.extend(here);
    }
    (critical, exposed)
}

/// Returns the plan that mends the exposed groups: moves if their codes can be spread, and otherwise a narrower code.
fn command(map: &ClusterMap, candidates: &[Candidate], exposed: &[Code], loss: Loss) -> Option<String> {
    let is_safe = |code: &Code| {
        Spread::of(candidates, *code).is_some_and(|spread| match loss {
            Loss::Domain => spread.per_domain <= usize::from(code.m),
            Loss::Machine | Loss::OnlyMachine => spread.survives_machine(*code),
        })
    };
    let exposed: BTreeSet<Code> = exposed.iter().copied().collect();
    if exposed.iter().all(is_safe) {
        return Some("layout plan --rebalance".into());
    }
    // A repack never lowers redundancy.
    let m = map.pgs.iter().map(|pg| pg.code.m).fold(map.code.m.max(1), u8::max);
    let code = (1..=map.code.k).rev().map(|k| Code::new(k, m)).find(is_safe)?;
    let rebalance = if exposed.contains(&code) { " --rebalance" } else { "" };
    Some(format!("layout plan --code {code}{rebalance} --repack"))
}
