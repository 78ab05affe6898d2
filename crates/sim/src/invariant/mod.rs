//! The invariants that must hold in every simulated run, with one file for each.
//!
//! | | invariant | judged |
//! | --- | --- | --- |
//! | V1–V5 | answers are those of a correct store | at the end, by `plinth_history` (`answers.rs`) |
//! | V6 | acknowledged writes are durable; after repair, all fragments are | at writes, by each census, and at the end |
//! | V7 | no action of ours lowers redundancy | at each delete that a disk is sent |
//! | V8 | a census condemns every orphan of a fenced writer | at the end |
//! | V9 | replicas with the same applied index have the same rows | at the end |
//! | V10 | no voter returns to an earlier leader, and an index has one entry | every 100 ms |
//! | V11 | deleted data stays for the retention in true time; no row names a stripe that is to be deleted | every 100 ms |
//! | V12 | disks start from whatever a power cut leaves, undamaged | at the end |
//! | V13 | once all is healed, each request succeeds within 10 s; none fails once a rack has been down for 10 s | at the end |
//! | V14 | bytes in flight stay within their bound, and are given back | every 100 ms |
//! | V15 | nothing panics; no error is logged but those that a fault explains | at the end |
//! | V16 | usage counters are the sums of the rows; the index of stripes equals the rows | at the end |
//! | V17 | each log entry is a step that the models of Plinth's protocols allow (`crate::follow`) | at each entry |
//! | V18 | whenever a read has failed for good, the verdict is not OK and reports lost stripes; otherwise it reports none | after the end, on a cluster that is damaged for it |
//! | V19 | the map and the shards agree on the ranges; no shard keeps rows of another | at the end |
//! | stale caches | nothing is written to a bucket after its deletion; a revoked key ends within its bound | at the end |

mod answers;
pub(crate) mod evidence;
pub(crate) mod stale_caches;
pub(crate) mod v06_write_quorum;
mod v07_redundancy;
mod v08_orphans;
mod v09_replicas_agree;
mod v10_raft;
mod v11_retention;
mod v12_recovery;
mod v13_availability;
mod v14_bounds;
mod v15_errors;
mod v16_usage;
mod v17_models;
pub(crate) mod v18_loss_is_told;
mod v19_ranges;

use crate::World;
use crate::replica::Replica;
use evidence::Evidence;
use plinth_protocol::meta::{JobKind, JobState};
use plinth_protocol::{DiskId, GROUP_SYSTEM, NodeId};

pub use v15_errors::{explains, listening, take_logged_errors};

/// Judges an ended run by one invariant: returns what is broken.
type Judge = fn(&Evidence) -> Vec<String>;

/// Returns what an ended run has broken, of the invariants that need its plan or its requests.
pub(crate) fn judge(evidence: &Evidence) -> Vec<String> {
    let judges: [(&str, Judge); 6] = [
        ("", answers::judge),
        ("V6: ", v06_write_quorum::judge),
        ("V8: ", v08_orphans::judge),
        ("V12: ", v12_recovery::judge),
        ("V13: ", v13_availability::judge),
        ("V15: ", v15_errors::judge),
    ];
    judges
        .iter()
        .flat_map(|(name, judge)| judge(evidence).into_iter().map(move |text| format!("{name}{text}")))
        .collect()
}

/// The invariants that hold for every simulated cluster, whatever its clients and operators do.
#[derive(Default)]
pub(crate) struct Watch {
    raft: v10_raft::Raft,
    retention: v11_retention::Retention,
    bounds: v14_bounds::Bounds,
    broken: Vec<String>,
}

/// Most findings of a run that are kept: the first ones say what is wrong.
const FINDINGS_MAX: usize = 20;

impl crate::world::Judge for Watch {
    fn look(&mut self, world: &World) {
        // A recovery from one voter takes back log entries, and deletions with them.
        let is_one_history = !world.has_recovered;
        let found = [
            v07_redundancy::look(world).err().map(|text| format!("V7: {text}")),
            is_one_history.then(|| self.raft.look(world).err()).flatten().map(|text| format!("V10: {text}")),
            is_one_history.then(|| self.retention.look(world).err()).flatten().map(|text| format!("V11: {text}")),
            self.bounds.look(world).err().map(|text| format!("V14: {text}")),
        ];
        let at = world.elapsed().as_secs_f64();
        let found = found.into_iter().flatten().map(|text| {
            world.trace.note(format_args!("BROKEN {text}"));
            format!("{text} (at {at:.1} s)")
        });
        self.broken.extend(found.take(FINDINGS_MAX.saturating_sub(self.broken.len())));
    }

    fn verdict(self: Box<Self>, world: &World) -> Vec<String> {
        let found = [
            ("V9", v09_replicas_agree::judge(world)),
            ("V16", v16_usage::judge(world)),
            ("V11", v11_retention::judge(world)),
            ("V17", v17_models::judge(world)),
            ("V19", v19_ranges::judge(world)),
        ];
        let named =
            found.into_iter().flat_map(|(name, all)| all.into_iter().map(move |text| format!("{name}: {text}")));
        self.broken.into_iter().chain(named).collect()
    }
}

/// Returns what the background work has left to do, where nothing is broken any more. `gone` are the nodes whose disks are lost
/// or emptied.
pub(crate) fn unfinished(world: &World, gone: &[NodeId]) -> Option<String> {
    let foremost = world.foremost();
    let groups = foremost.get(&GROUP_SYSTEM).map_or_else(Vec::new, Replica::placement_groups);
    let gone: Vec<DiskId> =
        world.map.disks.iter().filter(|disk| gone.contains(&disk.node)).map(|disk| disk.disk).collect();
    let removed = foremost.get(&GROUP_SYSTEM).and_then(Replica::removed_moves);
    let moves: u64 = groups.iter().map(|group| u64::from(group.generation - 1)).chain(removed).sum();
    if groups.iter().flat_map(|group| &group.moved).any(|moved| moved.from.is_some()) {
        return Some("slots have moved, and the disks that had them still count".into());
    }
    if groups.iter().any(|group| group.disks.iter().any(|disk| gone.contains(disk))) {
        return Some("placement groups have disks that are gone".into());
    }
    let jobs = foremost.get(&GROUP_SYSTEM).map_or_else(Vec::new, Replica::jobs);
    if let Some(job) = jobs.iter().find(|job| job.kind == JobKind::Repack && job.state != JobState::Done) {
        return Some(format!("the repack is {}: {:?}", job.state, job.result));
    }
    for (group, replica) in &foremost {
        let degraded = replica.degraded();
        if !degraded.is_empty() {
            return Some(format!("{group} owes {degraded:?}"));
        }
        if let Some(stripe) = crate::transitions::left_behind(&world.map, replica.object_stripes()) {
            return Some(format!("{group} has not moved {} to the cold pool", stripe.stripe));
        }
        if let Some(stripe) = replica.live_stripes().into_iter().find(|stripe| stripe.is_narrow) {
            return Some(format!("{group} has not widened {}", stripe.stripe));
        }
        if !replica.has_learned(moves) {
            return Some(format!("{group} has not gone through its rows for {moves} moves"));
        }
    }
    v19_ranges::unfinished(world).or_else(|| v09_replicas_agree::unequally_far(world))
}
