//! Explains why background jobs are waiting, from the state of the cluster, for `plinth job`, `status` and layout
//! plans.

use crate::health::verdict::Collected;
use crate::wording::span_text;
use plinth_protocol::cluster::map::{DiskRecord, State};
use plinth_protocol::meta::{JobKind, JobRow, JobState, RepackCursor, ShardStat};
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, Role};
use plinth_state::cluster::replacement;
use std::collections::BTreeSet;

/// Most disks that a reason names.
const DISKS_NAMED_MAX: usize = 5;

/// What is known of a cluster whose jobs are explained.
pub struct Waits<'a> {
    /// With the shards' counts, the jobs and the backup agents.
    pub collected: Collected<'a>,
    /// How long deleted data is kept, in milliseconds.
    pub retention_ms: u64,
    /// The time of the system group, in milliseconds.
    pub now_ms: u64,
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
            JobKind::Repair if self.total(|shard| shard.fill_ins) > 0 => self.disks(replacement::is_lost),
            JobKind::Garbage if self.has_deletes() => self.deletion(),
            JobKind::Relocation if self.is_relocating() => self.relocation(),
            JobKind::Repair | JobKind::Garbage | JobKind::Relocation | JobKind::Buckets => return Vec::new(),
            JobKind::Rebalance => self.rebalance(),
            JobKind::Repack => self.kms().into_iter().chain(self.room(job)).collect(),
            JobKind::Encrypt | JobKind::Inventory => self.kms().into_iter().chain(self.writes()).collect(),
            JobKind::Clone | JobKind::Recover | JobKind::Resync => {
                self.kms().into_iter().chain(self.queues()).collect()
            }
            JobKind::Lifecycle => Vec::from_iter(self.queues()),
            JobKind::Census => Vec::new(),
        };
        self.gateway().into_iter().chain(self.shards()).chain(own).collect()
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

    fn room(&self, job: &JobRow) -> Option<String> {
        let pool =
            RepackCursor::decode(job.cursor.as_deref().unwrap_or_default()).map(|it| it.pool).unwrap_or_default();
        let failure = plinth_jobs::check_repack_target(self.collected.map, pool).err()?;
        Some(format!("disks: {}", failure.text))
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
        let more = (silent.len() > DISKS_NAMED_MAX).then_some("…");
        let names = Vec::from_iter(silent.iter().copied().take(DISKS_NAMED_MAX).chain(more)).join(", ");
        (!silent.is_empty()).then(|| format!("disks that do not serve, until they do or are given up: {names}"))
    }

    /// Returns the disks that fragments can't be written to: silent ones, and missing successors of those that `go`.
    fn disks(&self, go: fn(&DiskRecord) -> bool) -> Vec<String> {
        let map = self.collected.map;
        let going: BTreeSet<DiskId> = map.disks.iter().filter(|disk| go(disk)).map(|disk| disk.disk).collect();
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

    /// A lost stripe can't be copied, so it keeps its disks from being emptied.
    fn lost_objects(&self) -> Option<String> {
        let is_held = self.stats().iter().any(|it| it.away.unwrap_or(0) > 0 && it.damaged_lost.unwrap_or(0) > 0);
        is_held.then(|| "lost objects to be restored or deleted: plinth repair queue --below 0".into())
    }

    fn relocation(&self) -> Vec<String> {
        let moves = self.collected.map.slot_moves();
        // A shard that has not counted the latest moves yet reports nothing to copy.
        let is_copied = self.stats().iter().all(|it| it.moves.unwrap_or(0) >= moves && it.away.unwrap_or(0) == 0);
        if !is_copied || !self.collected.map.has_copies_to_delete() {
            let mut waits = self.disks(|disk| disk.leaving && disk.state != State::Retired);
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
            return vec![format!("a whole cluster: {obstacle}")];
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
            return vec!["an operator to go on with it: plinth upgrade start".into()];
        }
        let step = String::from_utf8_lossy(job.cursor.as_deref().unwrap_or_default());
        Vec::from_iter(step.strip_prefix("waits: ").map(|why| format!("the cluster: {why}")))
    }
}
