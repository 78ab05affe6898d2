//! Stores layout plans in the system group, and applies each at most once.
//!
//! The leader computes a plan's steps, and checks them again before the plan is applied (`meta/node/cluster/plans.rs`). One commit
//! then applies all steps, except for placement groups that do not fit into one entry.

use crate::StateError;
use crate::machine::apply::{Apply, decided, refuse};
use crate::store::row_keys;
use crate::store::{Family, View};
use aws_lc_rs::digest;
use bytes::Bytes;
use plinth_protocol::cluster::map::{DiskRecord, State};
use plinth_protocol::meta::{
    CommitPlan, ControlJob, CreateJob, DecideState, JobChange, JobKind, JobRequest, JobRow, LayoutPlan, Member,
    Outcome, PLAN_VALID_MS, PLANS_KEPT_MAX, PlanAnswer, PlanList, PlanName, RefusalKind, RepackCursor, SetLeaving,
};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind};

/// Returns the first bytes of a SHA-256.
pub fn short_hash(bytes: &[u8]) -> u64 {
    digest::digest(&digest::SHA256, bytes).as_ref().iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

fn hash_of(plan: &LayoutPlan) -> u64 {
    short_hash(&LayoutPlan { name: PlanName { hash: 0, ..plan.name }, applied: None, ..plan.clone() }.to_wire())
}

/// Returns the plan of a name. Fails with `NotFound`, with `Corrupt` where the plan is not as it was made, and with
/// `Invalid` where the name has another hash.
pub fn find(plans: &[LayoutPlan], name: PlanName) -> Result<&LayoutPlan, Failure> {
    let (kind, text) = match plans.iter().find(|plan| plan.name.id == name.id) {
        None => (FailureKind::NotFound, "this cluster has no such plan; see plinth layout history"),
        Some(plan) if hash_of(plan) != plan.name.hash => {
            (FailureKind::Corrupt, "the stored plan does not match its hash; run plinth layout plan again")
        }
        Some(plan) if plan.name != name => {
            (FailureKind::Invalid, "this cluster's plan of that number has another hash; see plinth layout history")
        }
        Some(plan) => return Ok(plan),
    };
    Err(Failure::new(kind, format!("{name}: {text}")))
}

/// Says why a plan is stale at a version of the layout, where it is.
pub fn overtaken(plan: &LayoutPlan, version: u64) -> Option<String> {
    (plan.version != version).then(|| format!("it was made at version {}, the layout is at {version}", plan.version))
}

/// Returns the version of the layout. The plan that was applied last is never removed.
fn version(plans: &[LayoutPlan]) -> u64 {
    plans.iter().filter(|plan| plan.applied.is_some()).map(|plan| plan.version.saturating_add(1)).max().unwrap_or(1)
}

/// Returns one plan, or all without their forecasts.
pub(crate) fn listed(mut plans: Vec<LayoutPlan>, id: Option<u64>) -> PlanList {
    let version = version(&plans);
    match id {
        Some(id) => plans.retain(|plan| plan.name.id == id),
        None => plans.iter_mut().for_each(|plan| plan.forecast = None),
    }
    PlanList { plans, version }
}

fn answer(plan: LayoutPlan, changed: bool) -> Outcome {
    Outcome::Plan(Box::new(PlanAnswer { plan, changed }))
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn create_plan(&mut self, draft: &LayoutPlan) -> Result<Outcome, StateError> {
        let plans: Vec<LayoutPlan> = self.registered(row_keys::registry::PLAN)?;
        let Some(id) = plans.last().map_or(0, |plan| plan.name.id).checked_add(1) else {
            return Ok(refuse(RefusalKind::Invalid, "all plan numbers have been handed out"));
        };
        for is_applied in [false, true] {
            let alike = plans.iter().rev().filter(|plan| plan.applied.is_some() == is_applied);
            alike
                .skip(PLANS_KEPT_MAX - 1)
                .for_each(|old| self.batch.delete(Family::Registry, row_keys::plan(old.name.id)));
        }
        let mut plan = LayoutPlan {
            name: PlanName { id, hash: 0 },
            version: version(&plans),
            created: self.now,
            expires: self.now.after(PLAN_VALID_MS),
            applied: None,
            ..draft.clone()
        };
        plan.name.hash = hash_of(&plan);
        self.put(Family::Registry, row_keys::plan(id), &plan);
        Ok(answer(plan, true))
    }

    pub(crate) fn commit_plan(&mut self, commit: &CommitPlan) -> Result<Outcome, StateError> {
        let CommitPlan { approval, checked_on, steps } = commit;
        let plans: Vec<LayoutPlan> = self.registered(row_keys::registry::PLAN)?;
        let mut plan = match find(&plans, approval.name) {
            Ok(plan) if plan.applied.is_some() => return Ok(answer(plan.clone(), false)),
            Ok(plan) => plan.clone(),
            Err(failure) => return Ok(refuse(RefusalKind::Invalid, failure.text)),
        };
        let expired = (self.now >= plan.expires).then(|| "it has expired".to_owned());
        if let Some(why) = overtaken(&plan, version(&plans)).or(expired) {
            return Ok(refuse(RefusalKind::PreconditionFailed, why));
        }
        if decided!(self.header()).record.epoch != *checked_on {
            return Ok(refuse(RefusalKind::StaleEpoch, "the map has changed since the plan was checked"));
        }
        for disk in steps.drain.iter().chain(&steps.replace) {
            let record: Option<DiskRecord> = self.read(Family::Registry, &row_keys::disk(*disk))?;
            if record.is_none_or(|record| record.state == State::Retired) {
                return Ok(refuse(RefusalKind::NoSuchDisk, format!("disk {disk} is unknown or retired")));
            }
        }
        // A cluster has one repack at a time, and a new code cancels it.
        let recodes = steps.repack.or(steps.placement.as_ref().and_then(|placement| placement.code)).is_some();
        let is_of_other_pool = |job: &JobRow| {
            let cursor = job.cursor.as_ref().filter(|_| job.kind == JobKind::Repack && !job.state.is_finished());
            cursor.and_then(|bytes| RepackCursor::decode(bytes).ok()).is_some_and(|cursor| cursor.pool != steps.pool)
        };
        if recodes && self.registered(row_keys::registry::JOB)?.iter().any(is_of_other_pool) {
            return Ok(refuse(RefusalKind::PreconditionFailed, "the repack of another pool has not ended"));
        }
        // The only step that can still be refused comes first.
        if let Some(placement) = &steps.placement
            && let refused @ Outcome::Refused(_) = self.change_placement(placement)?
        {
            return Ok(refused);
        }
        self.set_leaving(&SetLeaving { disks: steps.drain.clone(), leaving: true })?;
        for &disk in &steps.replace {
            let reason = format!("it was given up by layout plan {}", approval.name);
            self.decide_state(&DecideState { member: Member::Disk(disk), state: State::Failed, reason })?;
        }
        self.start_jobs(commit)?;
        plan.applied = Some(JobChange { by: approval.by.clone(), at: self.now, reason: approval.reason.clone() });
        self.put(Family::Registry, row_keys::plan(plan.name.id), &plan);
        Ok(answer(plan, true))
    }

    /// Makes the jobs of a plan. An unfinished job of the same kind goes on in their place, but for a repack to a code that
    /// new objects no longer get.
    fn start_jobs(&mut self, commit: &CommitPlan) -> Result<(), StateError> {
        let (by, reason) = (&commit.approval.by, format!("layout plan {}", commit.approval.name));
        if commit.steps.placement.as_ref().is_some_and(|placement| placement.code.is_some()) {
            let jobs: Vec<JobRow> = self.registered(row_keys::registry::JOB)?;
            for job in jobs.iter().filter(|job| job.kind == JobKind::Repack && !job.state.is_finished()) {
                self.control_job(&ControlJob {
                    job: job.id,
                    request: JobRequest::Cancel,
                    by: by.clone(),
                    reason: reason.clone(),
                })?;
            }
        }
        let job = |kind, cursor: Option<Bytes>| CreateJob {
            kind,
            by: by.clone(),
            reason: reason.clone(),
            idle_ms: None,
            cursor,
        };
        if commit.steps.rebalance {
            self.create_job(&job(JobKind::Rebalance, None))?;
        }
        if let Some(code) = commit.steps.repack {
            self.create_job(&job(JobKind::Repack, Some(RepackCursor::new(commit.steps.pool, code).to_bytes())))?;
        }
        Ok(())
    }
}
