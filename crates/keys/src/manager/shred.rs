//! Carries out the steps of a shred, which makes data unreadable by destroying its KEKs. `plinth_state` decides
//! whether each step may be taken.

use super::steps::{Steps, tell};
use crate::queries;
use crate::service::KekError;
use plinth_iam::kms::KmsError;
use plinth_protocol::keys::destruction::{Gate, SetGate, ShredRow, ShredState, ShredStep, StepShred};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::{JobKind, KeyCommand};
use plinth_protocol::{FailureKind, JobId};

pub(super) async fn run(steps: &Steps) {
    // The sets of metadata nodes when the gates were last checked. Every recovery changes them.
    let mut checked = None;
    loop {
        if steps.pause().await {
            let sets = steps.client.map().all_sets();
            if sets.len() > 1 && checked.as_ref() != Some(&sets) {
                checked = thaw_again(steps).await.is_ok().then_some(sets);
            }
            for job in steps.jobs(JobKind::Shred).await.unwrap_or_default() {
                tell("shred", carry_on(steps, job.id).await);
            }
        }
    }
}

/// Opens the gates again that shreds have closed and opened. The recovery of a further set may have missed the opening.
async fn thaw_again(steps: &Steps) -> Result<(), KekError> {
    for shred in queries::shreds(&steps.client).await? {
        let is_open = matches!(shred.state, ShredState::Waiting | ShredState::Cancelled | ShredState::Refused);
        if is_open && !shred.is_frozen && shred.step > 0 {
            match set_gates(steps, &shred, None).await {
                // A later shred has set the gate.
                Err(KekError::Failed(failure)) if failure.kind == FailureKind::Conflict => {}
                done => done?,
            }
        }
    }
    Ok(())
}

/// Takes steps until the shred has to wait.
async fn carry_on(steps: &Steps, job: JobId) -> Result<(), KekError> {
    loop {
        let shred = queries::shred(&steps.client, job).await?;
        let Some(step) = next(steps, &shred).await? else { return Ok(()) };
        steps.decide(KeyCommand::StepShred(StepShred { job, seen: shred.step, step: step.clone() })).await?;
        match step {
            ShredStep::Refuse(why) => tracing::error!(event = "shred_refused", %job, why, "nothing was destroyed"),
            ShredStep::Finish => tracing::info!(event = "shred_done", %job, "the shred has its certificate"),
            _ => {}
        }
    }
}

/// Does the work of a shred's state, and returns the step that records it.
async fn next(steps: &Steps, shred: &ShredRow) -> Result<Option<ShredStep>, KekError> {
    let state = queries::destructions(&steps.client).await?;
    let is_due = shred.due_ms <= state.clock.run_ms;
    Ok(Some(match shred.state {
        ShredState::Waiting | ShredState::Cancelled | ShredState::Refused if shred.is_frozen => {
            set_gates(steps, shred, None).await?;
            ShredStep::Thawed
        }
        ShredState::Waiting if is_due && shred.obstacle(&state).is_none() => ShredStep::Freeze,
        ShredState::Checking => check(steps, shred).await?,
        ShredState::Destroying => {
            set_gates(steps, shred, Some(Gate::Shredded)).await?;
            for of in &shred.buckets {
                steps.destroy(&steps.ring(KekScope::Bucket(of.bucket)).await?).await?;
            }
            ShredStep::Destroyed(steps.keys.keep.as_millis() as u64)
        }
        ShredState::Evicting if is_due => ShredStep::Finish,
        _ => return Ok(None),
    }))
}

async fn check(steps: &Steps, shred: &ShredRow) -> Result<ShredStep, KekError> {
    set_gates(steps, shred, Some(Gate::Frozen)).await?;
    let mut counts = Vec::new();
    for of in &shred.buckets {
        let survey = queries::survey(&steps.client, of.bucket).await?;
        if let Some(why) = survey.why_not_to_shred(&of.name) {
            return Ok(ShredStep::Refuse(why));
        }
        // A KMS says of a key that it never had that it is destroyed, so this must be the right one.
        let ring = steps.ring(KekScope::Bucket(of.bucket)).await?;
        for version in ring.versions.iter().filter(|version| Some(version.number) >= ring.condemned) {
            if let Err(error @ (KmsError::NoSuchKey(_) | KmsError::BadKey(_))) = steps.keys.unwrap_kek(version).await {
                return Ok(ShredStep::Refuse(format!("the KEK of {} is not in this KMS: {error}", of.name)));
            }
        }
        counts.push((survey.objects, survey.bytes));
    }
    Ok(ShredStep::Destroy(counts))
}

async fn set_gates(steps: &Steps, shred: &ShredRow, gate: Option<Gate>) -> Result<(), KekError> {
    for bucket in shred.buckets.iter().map(|of| of.bucket) {
        let set = |gate| KeyCommand::SetGate(SetGate { bucket, gate, step: shred.step });
        // A shard of another set may have closed the gate for good, in a step that a recovery has lost. The second command
        // tells whether that is the reason of a refusal. It changes nothing in a shard that has refused the first one as stale.
        steps.tell_shards_or(bucket, set(gate), Some(set(Some(Gate::Shredded)))).await?;
    }
    Ok(())
}
