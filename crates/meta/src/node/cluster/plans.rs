//! Layout plans: the leader computes a plan for an operator's change of disks or placement, and later applies it by its
//! hash.
//!
//! A plan stores the operator's request and a hash of the layout that it assumes, not the placement groups themselves.
//! To apply it, the leader computes the plan again on the current map. So every guard is checked again, and the plan is
//! stale only if the layout or the steps differ.

mod draft;
mod forecast;
#[cfg(test)]
mod spread_tests;
#[cfg(test)]
mod tests;

use super::lost_disks::COMMAND_MAX;
use crate::node::voter::Inner;
use draft::Draft;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::{
    ChangePlacement, ClusterCommand, CommitPlan, LayoutPlan, Outcome, PlanAnswer, PlanApproval, PlanName, PlanRequest,
    PlanSteps, Query, RefusalKind, Reply,
};
use plinth_protocol::{Epoch, Failure, FailureKind, GROUP_SYSTEM, HybridTime};
use plinth_state::cluster::placement::in_parts;
use plinth_state::cluster::plans::{find, overtaken};
use std::sync::Arc;
use tokio::time::Instant;

/// How often a plan is checked again because the map has changed between the check and the commit.
const APPLY_TRIES_MAX: usize = 10;

fn unexpected() -> Failure {
    Failure::new(FailureKind::Internal, "unexpected answer: Plan")
}

/// Works a request out on the present map. That takes a while in a large cluster.
async fn work_out(inner: &Arc<Inner>, request: &PlanRequest) -> Result<(Epoch, Result<Draft, Failure>), Failure> {
    let (map, request) = (inner.cluster_map().await?, request.clone());
    Ok(inner.wires.env.blocking(move || Ok((map.epoch, draft::draft(&map, &request)))).await?)
}

/// Returns the map as it will be once a request is carried out; none if the request would be refused.
pub fn map_after_plan(map: &ClusterMap, request: &PlanRequest) -> Option<ClusterMap> {
    draft::draft(map, request).ok().map(|draft| draft.after)
}

/// Makes a plan, and keeps it if it has anything to do.
pub(crate) async fn make(inner: &Arc<Inner>, request: PlanRequest) -> Result<Box<PlanAnswer>, Failure> {
    request.check()?;
    let Draft { steps, basis, forecast, .. } = work_out(inner, &request).await?.1?;
    let plan = LayoutPlan {
        name: PlanName { id: 0, hash: 0 },
        version: 0,
        basis,
        request,
        forecast: Some(forecast),
        created: HybridTime(0),
        expires: HybridTime(0),
        applied: None,
    };
    if steps == PlanSteps::default() {
        return Ok(Box::new(PlanAnswer { plan, changed: false }));
    }
    match inner.command(GROUP_SYSTEM, ClusterCommand::CreatePlan(Box::new(plan)).into(), COMMAND_MAX).await? {
        Outcome::Plan(answer) => Ok(answer),
        Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
        _ => Err(unexpected()),
    }
}

/// Commits the placement groups that did not fit into the commit of their plan.
async fn commit_rest(inner: &Arc<Inner>, parts: impl Iterator<Item = ChangePlacement>) -> Result<(), Failure> {
    for part in parts {
        let why = match inner.command(GROUP_SYSTEM, ClusterCommand::ChangePlacement(part).into(), COMMAND_MAX).await {
            Ok(Outcome::Refused(refusal)) => refusal.text,
            Ok(_) => continue,
            Err(failure) => failure.text,
        };
        let text =
            format!("the plan is applied with a part of its placement groups: {why}; run plinth layout plan again");
        return Err(Failure::new(FailureKind::Conflict, text));
    }
    Ok(())
}

/// Applies a plan, unless that was done before. Fails with `Conflict` where it is stale.
pub(crate) async fn apply(inner: &Arc<Inner>, approval: PlanApproval) -> Result<Box<PlanAnswer>, Failure> {
    let name = approval.name;
    let stale = |why: &str| {
        let text = format!("plan {name} is stale: {why}; run plinth layout plan again");
        Failure::new(FailureKind::Conflict, text)
    };
    let read =
        async || match inner.query(GROUP_SYSTEM, Query::Plans(Some(name.id)), Instant::now() + COMMAND_MAX).await? {
            Reply::Plans(list) => Ok((find(&list.plans, name)?.clone(), list.version)),
            _ => Err(unexpected()),
        };
    let request = read().await?.0.request;
    for _ in 0..APPLY_TRIES_MAX {
        let (checked_on, draft) = work_out(inner, &request).await?;
        // After the map: if somebody else has just applied this plan, it must not seem stale.
        let (plan, version) = read().await?;
        if plan.applied.is_some() {
            return Ok(Box::new(PlanAnswer { plan, changed: false }));
        }
        if let Some(why) = overtaken(&plan, version) {
            return Err(stale(&why));
        }
        let Draft { mut steps, basis, .. } = draft.map_err(|failure| stale(&failure.text))?;
        if basis != plan.basis {
            return Err(stale("disks or placement groups have changed since it was made"));
        }
        let mut parts = steps.placement.take().map(in_parts).unwrap_or_default().into_iter();
        steps.placement = parts.next();
        let commit = Box::new(CommitPlan { approval: approval.clone(), checked_on, steps });
        match inner.command(GROUP_SYSTEM, ClusterCommand::CommitPlan(commit).into(), COMMAND_MAX).await? {
            Outcome::Plan(answer) => {
                if answer.changed {
                    commit_rest(inner, parts).await?;
                }
                tracing::info!(event = "layout_applied", plan = %name, by = approval.by, "layout plan applied");
                return Ok(answer);
            }
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::StaleEpoch => {}
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::NeedsApproval => {
                return Err(Failure::new(FailureKind::Denied, refusal.text));
            }
            Outcome::Refused(refusal) => return Err(stale(&refusal.text)),
            _ => return Err(unexpected()),
        }
    }
    Err(Failure::new(FailureKind::Busy, "the cluster map keeps changing: try again"))
}
