//! Samples for the golden files: layout plans and repacking.

use super::Samples;
use super::object::TIME;
use super::registry::DISK;
use bytes::Bytes;
use plinth_protocol::meta::*;
use plinth_protocol::object::Body;
use plinth_protocol::stripe::{Code, Owner};
use plinth_protocol::{BucketId, Epoch, StripeId};

const CODE: Code = Code::new(4, 2);
const NAME: PlanName = PlanName { id: 42, hash: 0x9b1f_03c2_a7d4_5e68 };

pub fn request() -> PlanRequest {
    PlanRequest {
        code: Some(CODE),
        skip_down: true,
        less_redundancy: true,
        drain: vec!["s4".into()],
        replace: vec!["s5/d0".into()],
        rebalance: true,
        repack: true,
        by: "mai".into(),
        reason: "a new rack".into(),
        pool: Default::default(),
    }
}

fn plans(samples: &mut Samples) {
    let node = NodeForecast { name: "s4".into(), before: 300, incoming: 1, outgoing: 200 };
    let forecast = Forecast {
        groups: Some(super::admin::layout_outcome()),
        nodes: vec![node.clone()],
        moved_slots: 100,
        moved_bytes: 200,
        rounds: 2,
        repacked_bytes: 300,
        peak_percent: 61,
        losses_borne: 2,
    };
    let applied = Some(JobChange { by: "mai".into(), at: TIME, reason: "agreed".into() });
    let plan = LayoutPlan {
        name: NAME,
        version: 41,
        basis: 7,
        request: request(),
        forecast: Some(forecast.clone()),
        created: TIME,
        expires: TIME,
        applied,
    };
    let listed = LayoutPlan { request: PlanRequest::default(), forecast: None, applied: None, ..plan.clone() };
    let list = PlanList { plans: vec![listed.clone()], version: 41 };
    let answer = PlanAnswer { plan: listed.clone(), changed: true };
    samples.record([NAME]);
    samples.record([request()]);
    samples.record([node]);
    samples.record([forecast]);
    samples.record([plan]);
    samples.record([list.clone()]);
    samples.record([answer.clone()]);
    samples.choice([Query::Plans(Some(42)), Query::Plans(None)]);
    samples.choice([Reply::Plans(list)]);
    samples.choice([Outcome::Plan(Box::new(answer.clone()))]);
    samples.choice([AdminReply::Plan(Box::new(answer))]);
    samples.families([Command::Cluster(ClusterCommand::CreatePlan(Box::new(listed)))]);
}

pub fn samples(samples: &mut Samples) {
    plans(samples);
    let approval = PlanApproval { name: NAME, by: "mai".into(), reason: "agreed".into() };
    let placement = Some(super::commands::change_placement());
    let steps = PlanSteps {
        placement,
        drain: vec![DISK],
        replace: vec![DISK],
        rebalance: true,
        repack: Some(CODE),
        pool: Default::default(),
    };
    let commit = CommitPlan { approval: approval.clone(), checked_on: Epoch(42), steps: PlanSteps::default() };
    let owner =
        Owner { bucket: BucketId(7), key: "k".into(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
    let repack = Repack { owner, old: vec![StripeId(9)], size_bytes: 0, body: Body::Stripes(vec![]), transition: None };
    let after = Some(StripesPlace { holder: StripeHolder::Part, row: Bytes::from_static(b"row"), is_in_index: false });
    samples.record([approval.clone()]);
    samples.record([steps]);
    samples.record([commit.clone()]);
    samples.record([repack.clone()]);
    samples.record([RepackCursor {
        after,
        total: Some(300),
        found: true,
        obstacle: Some("k: lost".into()),
        ..RepackCursor::new(Default::default(), CODE)
    }]);
    samples.choice([AdminRequest::MakePlan(request()), AdminRequest::ApplyPlan(approval)]);
    samples.families([
        Command::Cluster(ClusterCommand::CommitPlan(Box::new(commit))),
        Command::Job(JobCommand::Repack(repack)),
    ]);
}
