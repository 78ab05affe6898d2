//! Tests of layout plans: applied once, whole, and only as they were made.

use super::system::system;
use super::*;
use crate::cluster::{placement, plans};
use plinth_protocol::cluster::map::ClusterMap;

fn map(system: &Replica<MemoryStore>) -> ClusterMap {
    let Reply::Map(map) = system.query(Query::Map(None)) else { panic!("no map") };
    map
}

#[track_caller]
fn answer(outcome: Outcome) -> PlanAnswer {
    let Outcome::Plan(answer) = outcome else { panic!("{outcome:?}") };
    *answer
}

fn create(system: &mut Replica<MemoryStore>) -> LayoutPlan {
    let (name, request, never) = (PlanName { id: 0, hash: 0 }, PlanRequest::default(), HybridTime(0));
    let plan = LayoutPlan {
        name,
        version: 0,
        basis: 7,
        request,
        forecast: None,
        created: never,
        expires: never,
        applied: None,
    };
    answer(system.run(ClusterCommand::CreatePlan(Box::new(plan)).into())).plan
}

/// Applies a plan that changes the code, repacks, and empties a disk.
fn commit(system: &mut Replica<MemoryStore>, name: PlanName, k: u8, disk: u128) -> Outcome {
    let (map, code) = (map(system), Code::new(k, 0));
    let placement = placement::plan(&map, code).ok();
    let steps = PlanSteps { placement, drain: vec![DiskId(disk)], repack: Some(code), ..PlanSteps::default() };
    let approval = PlanApproval { name, by: "mai".into(), reason: String::new() };
    system.run(ClusterCommand::CommitPlan(Box::new(CommitPlan { approval, checked_on: map.epoch, steps })).into())
}

#[test]
fn a_plan_is_applied_once_and_makes_the_others_stale() {
    let mut system = system();
    let (first, second) = (create(&mut system).name, create(&mut system).name);
    assert!(answer(commit(&mut system, first, 1, 1)).changed);
    let after = map(&system);
    assert!(after.disks[0].leaving && after.code == Code::new(1, 0));
    assert!(!answer(commit(&mut system, first, 1, 1)).changed);
    assert_refused(commit(&mut system, second, 2, 1), RefusalKind::PreconditionFailed);
    assert_eq!(map(&system), after);
    let third = (0..2 * PLANS_KEPT_MAX).map(|_| create(&mut system).name).max_by_key(|name| name.id).unwrap();
    assert!(answer(commit(&mut system, third, 2, 1)).changed);
    let Reply::Plans(list) = system.query(Query::Plans(None)) else { panic!("no plans") };
    assert_eq!((list.version, list.plans.len(), list.plans[0].name), (3, PLANS_KEPT_MAX + 1, first));
    let Reply::Jobs(list) = system.query(Query::Jobs(JobsQuery::new(true))) else { panic!("no jobs") };
    let states: Vec<_> = list.jobs.iter().filter(|job| job.kind == JobKind::Repack).map(|job| job.state).collect();
    assert_eq!(states, [JobState::Cancelled, JobState::Queued], "the first one is for a code that is gone");
}

#[test]
fn forged_corrupt_and_expired_plans_change_nothing() {
    let mut system = system();
    let (plan, before) = (create(&mut system), map(&system));
    let name = plan.name;
    assert_eq!(name.to_string().parse(), Ok(name));
    assert_refused(commit(&mut system, PlanName { hash: name.hash ^ 1, ..name }, 1, 1), RefusalKind::Invalid);
    assert_refused(commit(&mut system, name, 1, 99), RefusalKind::NoSuchDisk);
    system.now_ms += PLAN_VALID_MS;
    assert_refused(commit(&mut system, name, 1, 1), RefusalKind::PreconditionFailed);
    assert_eq!(map(&system), before);
    let changed = LayoutPlan { request: PlanRequest { less_redundancy: true, ..PlanRequest::default() }, ..plan };
    assert_eq!(plans::find(&[changed], name).unwrap_err().kind, FailureKind::Corrupt);
}
