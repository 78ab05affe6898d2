//! Explains why background jobs are waiting, from the state of the cluster, for `plinth job`, `status` and layout
//! plans.

use crate::health::verdict::Collected;
use crate::repair::redundancy::Redundancy;
use crate::wording::{names_text, span_text};
use plinth_client::rewrites::{Admitted, PoolRoom, Purpose, Rewrite, Survey, Wait};
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, PlacementGroup, State};
use plinth_protocol::meta::{JobKind, JobRow, JobState, ShardStat};
use plinth_protocol::packs::PackCursor;
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, HybridTime, Role};
use plinth_state::cluster::replacement;
use std::collections::BTreeSet;

/// What is known of a cluster whose jobs are explained.
pub struct Waits<'a> {
    /// With the shards' counts, the jobs and the backup agents.
    pub collected: Collected<'a>,
    /// How long deleted data is kept, in milliseconds.
    pub retention_ms: u64,
    /// The time of the system group, in milliseconds.
    pub now_ms: u64,
}

/// Returns the disks that are declared lost and still have slots. Their fragments can't be rebuilt, and the shards don't count
/// them, until other disks take those slots.
pub fn unreplaced_disks(map: &ClusterMap) -> Vec<&DiskRecord> {
    let placed: BTreeSet<DiskId> = map.pgs.iter().flat_map(|pg| pg.disks.iter().copied()).collect();
    map.disks.iter().filter(|disk| replacement::is_lost(disk) && placed.contains(&disk.disk)).collect()
}

impl Waits<'_> {
    /// Returns what a job waits for, each to follow the words "waits for". Empty if it works, is paused, or has nothing
    /// to do.
    pub fn of(&self, job: &JobRow) -> Vec<String> {
        if !matches!(job.state, JobState::Queued | JobState::Running) {
            return Vec::new();
        }
        let own = match job.kind {
            JobKind::Upgrade => return self.upgrade(job),
            JobKind::Rekey | JobKind::Shred => return self.kms().into_iter().chain(self.shards()).collect(),
            JobKind::Repair if self.has_repairs() => {
                [self.silent_disks(), self.successors(), self.full_disks()].into_iter().flatten().collect()
            }
            JobKind::Garbage if self.has_deletes() => self.deletion(),
            JobKind::Relocation if self.is_relocating() => self.relocation(),
            JobKind::Repair | JobKind::Garbage | JobKind::Relocation | JobKind::Buckets => return Vec::new(),
            JobKind::Rebalance => self.rebalance(),
            JobKind::Repack => Vec::from_iter(self.kms()),
            JobKind::Encrypt | JobKind::Inventory => self.kms().into_iter().chain(self.writes()).collect(),
            JobKind::Clone | JobKind::Recover | JobKind::Resync => {
                self.kms().into_iter().chain(self.queues()).collect()
            }
            JobKind::Lifecycle => Vec::from_iter(self.queues()),
            JobKind::Pack if job.wait().is_none() => Vec::from_iter(self.packing(job)),
            JobKind::Pack | JobKind::Census => Vec::new(),
        };
        self.gateway().into_iter().chain(self.shards()).chain(own).chain(job.wait().map(String::from)).collect()
    }

    /// Returns what a pack job waits for, by its cursor.
    fn packing(&self, job: &JobRow) -> Option<String> {
        let cursor = PackCursor::decode(job.cursor.as_deref().unwrap_or_default()).unwrap_or_default();
        if cursor.is_waiting {
            return Some("the retention period, after which it switches the objects to their new packs".into());
        }
        let name = self.collected.map.pools().name(cursor.postponed?.1);
        Some(format!("room in the pool {name}, on disks that accept writes: plinth gc status, plinth disk list"))
    }

    /// Returns what the moves of a plan will wait for, beyond the copying and the retention period.
    pub fn of_moves(&self, rounds: u64) -> Vec<String> {
        let mut waits = Vec::from_iter(self.resumption(JobKind::Relocation));
        if rounds > 0 {
            waits.extend(self.resumption(JobKind::Garbage).into_iter().chain(self.confirmation()));
            let backups = self.collected.backups.iter().filter_map(crate::backup::agents::Agent::next_backup);
            waits.extend(backups.map(|backup| format!("{backup}, once in each of {rounds} rounds")));
        }
        waits
    }

    /// Returns what the widening of narrow stripes waits for. Empty if it works or has nothing to do.
    pub fn of_widening(&self) -> Vec<String> {
        if self.stats().iter().all(|shard| shard.narrow.is_none()) {
            return Vec::new();
        }
        let waits = [self.gateway(), self.kms(), self.resumption(JobKind::Relocation), self.whole_group()];
        waits.into_iter().chain([self.earlier_parity(), self.admission_of_widening()]).flatten().collect()
    }

    /// Returns why the admission of rewrites refuses a shard's narrow rows of mean size. Widening has no worker to report that.
    fn admission_of_widening(&self) -> Option<String> {
        let Collected { map, jobs, backups, .. } = self.collected;
        let backlogs = backups.first().map(|agent| agent.backlogs(map));
        let survey = Survey::new(map, (jobs, HybridTime::from_millis(self.now_ms)), self.stats(), 0, backlogs);
        let pool = map.pgs.iter().find(|pg| pg.code.skips(2))?.pool;
        // The counts name no shard, so they can be told apart only if all shards have answered.
        let shards = map.shards.iter().zip(self.stats()).filter(|_| self.stats().len() == map.shards.len());
        let mut waits = shards.filter_map(|(shard, stat)| {
            let bytes = stat.narrow.map(|narrow| narrow.bytes / narrow.rows.max(1))?;
            let rewrite = Rewrite { purpose: Purpose::Widening, group: shard.group, pool, bytes };
            survey.judge(rewrite, &Admitted::default()).err()
        });
        let wait = waits.find(|wait| !wait.is_about_pool())?;
        Some(format!("{wait} (meanwhile narrow stripes keep their extra room, but are as safe as others)"))
    }

    /// Says that objects of an earlier code with more parity can't be widened, because no rewrite lowers redundancy.
    fn earlier_parity(&self) -> Option<String> {
        let map = self.collected.map;
        let earlier = map.pgs.iter().filter(|pg| pg.code.skips(2) && pg.code.m > map.striping(pg.pool).code.m);
        let PlacementGroup { code, pool, .. } = earlier.max_by_key(|pg| pg.code.m)?;
        let plan = self.collected.command(&format!("layout plan{} --code {code} --apply", map.pools().option(*pool)));
        Some(format!("a code with at least {} parity fragments, if they were written with {code}: {plan}", code.m))
    }

    /// Says that a pool whose code can skip slots has no placement group to take whole stripes.
    fn whole_group(&self) -> Option<String> {
        let map = self.collected.map;
        let gone = self.collected.gone_disks();
        let open = || map.pgs.iter().filter(|pg| map.is_open(pg));
        let is_whole = |pg: &PlacementGroup| pg.disks.iter().all(|disk| !gone.contains(disk));
        let pools = BTreeSet::from_iter(open().filter(|pg| pg.code.skips(2)).map(|pg| pg.pool));
        let pool = pools.into_iter().find(|pool| {
            !open().any(|pg| pg.pool == *pool && is_whole(pg)) || PoolRoom::of(map, *pool).widening_bytes == 0
        })?;
        let code = map.striping(pool).code;
        let down = self.collected.down_domains().into_iter().map(|domain| format!("; {} is down", domain.name));
        Some(format!("a placement group of code {code} with all its disks up and with room{}", String::from_iter(down)))
    }

    /// Names the full disks that have slots. A write leaves their fragments out.
    fn full_disks(&self) -> Option<String> {
        let map = self.collected.map;
        let is_full = |disk: &&DiskRecord| !disk.takes(map.striping(disk.pool).fragment_bytes_max);
        let full = map
            .disks
            .iter()
            .filter(is_full)
            .filter(|disk| self.collected.disk_serves(disk) && map.groups_of(disk.disk) > 0);
        let names = names_text(full.map(|disk| &*disk.name));
        // A rebalance waits for repair, so a new disk alone makes no room.
        let remedy = "Delete objects, or add disks and drain the full ones: plinth disk drain NAME";
        (!names.is_empty())
            .then(|| format!("room on full disks, for the fragments that belong there: {names}. {remedy}"))
    }

    fn has_repairs(&self) -> bool {
        self.total(|shard| shard.fill_ins) > 0 || !unreplaced_disks(self.collected.map).is_empty()
    }

    /// Names the disk or the machine that is needed in the place of lost disks, and the command that adds it.
    fn successors(&self) -> Option<String> {
        let map = self.collected.map;
        let lost = unreplaced_disks(map);
        let ids = BTreeSet::from_iter(lost.iter().map(|disk| disk.disk));
        let groups = map.pgs.iter().filter(|pg| pg.disks.iter().any(|disk| ids.contains(disk))).count();
        let first = lost.first()?;
        let node = map.node(first.node)?;
        let in_pool = map.pools().get(first.pool).map(|pool| format!(" in the pool {}", pool.name));
        let needed = match self.collected.serves(node) {
            true => format!("a disk with room{}", in_pool.unwrap_or_default()),
            false => {
                let disks = in_pool.map(|in_pool| format!(", with disks{in_pool}")).unwrap_or_default();
                format!("a machine in the failure domain {} or in a new one{disks}", node.domain)
            }
        };
        let names = names_text(lost.iter().map(|disk| &*disk.name));
        let counted = |stripes: &Redundancy| {
            let least = if stripes.complete { "" } else { "at least " };
            format!(" ({least}{} stripes lack fragments)", stripes.hurt())
        };
        let stripes = self.collected.stripes.map(counted).unwrap_or_default();
        let command = self.collected.successor_command(first, node);
        Some(format!("{needed}, to take the place of {names} in {groups} placement groups{stripes}: {command}"))
    }

    fn stats(&self) -> &[ShardStat] {
        self.collected.shards.unwrap_or_default()
    }

    fn total(&self, of: fn(&ShardStat) -> u64) -> u64 {
        self.stats().iter().map(of).fold(0, u64::saturating_add)
    }

    fn has_deletes(&self) -> bool {
        self.total(|shard| shard.deferred_deletes.saturating_sub(shard.condemned.unwrap_or(0))) > 0
    }

    fn is_relocating(&self) -> bool {
        let map = self.collected.map;
        let is_moving = map.pgs.iter().flat_map(|pg| &pg.moved).any(|moved| moved.from.is_some() && !moved.settled);
        is_moving || map.disks.iter().any(|disk| disk.leaving && !replacement::is_lost(disk))
    }

    fn gateway(&self) -> Option<String> {
        let mut gateways = self.collected.map.nodes.iter().filter(|node| node.roles.contains(&Role::Gateway));
        (!gateways.any(|node| self.collected.serves(node))).then(|| "a gateway: none serves".into())
    }

    fn shards(&self) -> Option<String> {
        let silent = self.collected.map.shards.len().saturating_sub(self.collected.shards?.len());
        (silent > 0).then(|| format!("{silent} object shards that do not answer: plinth raft status"))
    }

    fn kms(&self) -> Option<String> {
        let mut reasons = self.collected.answers.values().flatten().flat_map(|report| &report.reasons);
        reasons.any(|reason| reason.code == "K701").then(|| "the KMS, whose last call has failed".into())
    }

    fn queues(&self) -> Option<String> {
        crate::events::backlog::describe_full(self.collected.backlogs)
            .map(|text| format!("room in a queue of events: {text}"))
    }

    fn writes(&self) -> Option<String> {
        let verdict = crate::health::verdict::judge(&self.collected);
        let reason =
            verdict.reasons.into_iter().find(|reason| reason.stops == crate::health::verdict::Stops::Writes)?;
        Some(format!("writes to resume: {}", reason.text))
    }

    fn resumption(&self, kind: JobKind) -> Option<String> {
        let is_paused = self.collected.jobs.iter().any(|job| job.kind == kind && job.state == JobState::Paused);
        is_paused.then(|| format!("the paused job {kind}: plinth job resume {kind}"))
    }

    fn confirmation(&self) -> Option<String> {
        let is_held = self.stats().iter().any(|shard| shard.recovered.is_some() || shard.expiry_held_ms.is_some());
        is_held.then(|| "the confirmation of a recovery or a jump of time: plinth clock confirm".into())
    }

    /// Names the disks that are down and have slots, or old copies of them.
    fn silent_disks(&self) -> Option<String> {
        let map = self.collected.map;
        let sources = map.pgs.iter().flat_map(|pg| &pg.moved).filter_map(|moved| moved.from);
        let used: BTreeSet<DiskId> = map.pgs.iter().flat_map(|pg| pg.disks.iter().copied()).chain(sources).collect();
        let expected = map.disks.iter().filter(|disk| used.contains(&disk.disk) && !replacement::is_lost(disk));
        let silent: Vec<&str> = expected.filter(|disk| !self.collected.disk_serves(disk)).map(|it| &*it.name).collect();
        let names = names_text(silent.iter().copied());
        (!silent.is_empty()).then(|| format!("disks that do not serve, until they do or are declared lost: {names}"))
    }

    /// Returns the disks that fragments can't be copied to: silent ones, and missing successors of those that are leaving.
    fn targets(&self) -> Vec<String> {
        let map = self.collected.map;
        let leaving = map.disks.iter().filter(|disk| disk.leaving && disk.state != State::Retired);
        let going: BTreeSet<DiskId> = leaving.map(|disk| disk.disk).collect();
        let stuck = map.pgs.iter().filter(|pg| pg.disks.iter().any(|disk| going.contains(disk))).count();
        let successor = format!("a disk with room in a free failure domain, for {stuck} placement groups");
        self.silent_disks().into_iter().chain((stuck > 0).then_some(successor)).collect()
    }

    /// Returns what keeps deleted fragments beyond the retention period.
    fn deletion(&self) -> Vec<String> {
        let holding = self.collected.backups.iter().filter(|agent| agent.holds_back(self.retention_ms).is_some());
        let backups = holding.filter_map(crate::backup::agents::Agent::next_backup);
        backups.chain(self.confirmation()).chain(self.silent_disks()).collect()
    }

    /// A lost stripe can't be copied or rebuilt, so it keeps the moves of slots from ending.
    fn lost_objects(&self) -> Option<String> {
        let is_held =
            |stat: &ShardStat| stat.away.max(stat.unsettled) > Some(0) && stat.lost.max(stat.damaged_lost) > Some(0);
        let text = "lost objects to be restored or deleted: plinth repair queue --below 0. To go on without that: \
                    plinth census run --accept-losses";
        self.stats().iter().any(is_held).then(|| text.into())
    }

    fn relocation(&self) -> Vec<String> {
        let is_unchecked = self.stats().iter().any(|shard| shard.unchecked_recovery_ms.is_some());
        is_unchecked.then(|| Wait::Census.to_string()).into_iter().chain(self.copies()).collect()
    }

    /// Returns what keeps fragments from being copied to their new disks, or from being deleted on the old ones.
    fn copies(&self) -> Vec<String> {
        let moves = self.collected.map.slot_moves();
        // A shard that has not counted the latest moves yet reports nothing to copy.
        let is_copied = self.stats().iter().all(|it| it.moves.unwrap_or(0) >= moves && it.away.unwrap_or(0) == 0);
        if !is_copied || !self.collected.map.has_copies_to_delete() {
            let mut waits = self.targets();
            // A drained disk keeps its deleted data until the backup agents have copied that.
            let keeps_deleted = self.stats().iter().any(|it| it.leftovers == Some(true));
            if is_copied && waits.is_empty() && keeps_deleted && !self.collected.backups.is_empty() {
                waits = self.deletion();
                waits.extend(self.resumption(JobKind::Garbage));
                waits.push("the end of the retention period of data that was deleted during the drain".into());
            }
            waits.extend(self.lost_objects());
            return waits;
        }
        let mut waits = self.deletion();
        waits.extend(self.resumption(JobKind::Garbage));
        if waits.is_empty() {
            let retention = span_text(self.retention_ms / 1000);
            waits.push(format!("the deletion of old copies, after the retention period of {retention}"));
        }
        waits
    }

    fn rebalance(&self) -> Vec<String> {
        let Some(obstacle) = plinth_meta::rebalance_obstacle(self.collected.map) else { return Vec::new() };
        if !self.is_relocating() {
            return vec![format!("a healthy cluster: {obstacle}")];
        }
        let mut waits = Vec::from_iter(self.resumption(JobKind::Relocation));
        waits.extend(self.relocation());
        if waits.is_empty() {
            waits.push(format!("the job relocation, with {} stripes left", self.total(|it| it.away.unwrap_or(0))));
        }
        waits
    }

    /// The operator's program keeps its present step in the cursor.
    fn upgrade(&self, job: &JobRow) -> Vec<String> {
        if job.lease.as_ref().is_none_or(|lease| lease.until.millis() <= self.now_ms) {
            return vec!["an operator to resume it: plinth upgrade start".into()];
        }
        let step = String::from_utf8_lossy(job.cursor.as_deref().unwrap_or_default());
        Vec::from_iter(step.strip_prefix("waits: ").map(|why| format!("the cluster: {why}")))
    }
}
