//! Draws the operator's steps for each feature of a plan.

use super::{ACTIVE, Act, Plan, Step};
use crate::dice::Dice;
use crate::feature::Feature;
use std::time::Duration;

/// One step in so many is interrupted and repeated.
const CUT_OFF_ONE_IN: u64 = 5;
/// One step in so many waits for a log entry of a feature.
const AWAITS_ONE_IN: u64 = 4;

/// Returns a feature's acts. The first list is done in its order. Each of the second is done in every other run.
fn acts(feature: Feature) -> (&'static [Act], &'static [Act]) {
    use Act::*;
    match feature {
        Feature::Versions | Feature::Appends | Feature::NarrowStripes | Feature::RaftRecover => (&[], &[]),
        Feature::Replacements => (&[Haste], &[Haste, Steer("repair"), Command("repair queue")]),
        Feature::Expiry => (&[], &[Command("job start lifecycle"), Steer("lifecycle")]),
        Feature::Quotas => (&[Quota, Quota], &[]),
        Feature::Packs => (
            &[Command("job start pack"), Unload, Command("job start pack --rewrite")],
            &[Command("pack daily on"), Command("job start pack"), Steer("pack"), Load, Command("pack status")],
        ),
        Feature::Snapshots => {
            (&[Snapshot, Clone, Snapshot, Clone], &[Snapshot, Clone, DeleteSnapshot, DeleteSnapshot, Unload])
        }
        Feature::RecoveryToTime => (&[Recover, Recover, Recover], &[Recover, Recover, Steer("recover")]),
        Feature::Splits => (&[Split, Move, Split, Split], &[Move, Split, Reindex]),
        Feature::Transitions => (&[Transition], &[Load, Steer("lifecycle")]),
        Feature::Repacks => (&[Repack], &[Haste, Repack, Steer("repack")]),
        Feature::Reencryption => (&[Reencrypt, Reencrypt], &[Steer("encrypt")]),
        Feature::KeyRotation => (&[Rotate, Rotate], &[Command("kms rekey-secrets"), Veto, Steer("rekey")]),
        Feature::Shreds => (&[Shred, Shred], &[Shred, Veto]),
        Feature::Erasures => (&[Erase, Erase, Erase], &[Erase, Veto]),
        Feature::Drains => (&[Drain, Rebalance], &[Haste, Haste, Cordon, Steer("relocation")]),
        Feature::Backups => {
            (&[], &[Prune, Prune, Copy, Copy, Verify, DelayAgent, NoteCoverage, KillBackup, CutRepository])
        }
        Feature::SeveralAgents => (&[Ranges(2), Ranges(3)], &[Ranges(2), NoteCoverage, Prune, Prune]),
        Feature::Restores => (&[RestoreBeside, RestoreOver, RestoreBeside], &[RestoreBeside, RestoreOver]),
        Feature::Census => (
            &[Command("census run --any-orphans"), Steer("gc"), Command("census run --wait --any-orphans")],
            &[Command("gc condemned restore --all"), Steer("census"), Command("gc status")],
        ),
    }
}

/// Draws the steps. They are numbered after the incidents.
pub(super) fn draw(plan: &Plan, dice: &Dice) -> Vec<Step> {
    let mut steps = Vec::new();
    for &feature in &plan.features {
        let (ordered, optional) = acts(feature);
        // Each ordered act has its own part of the run, so that a feature spans most of it and meets the others.
        let part = ACTIVE.as_secs() / ordered.len().max(2) as u64;
        let ordered = ordered.iter().zip(0..).map(|(act, place)| (*act, place * part..(place + 1) * part));
        let optional = optional.iter().filter(|_| dice.one_in(2)).map(|act| (*act, 0..ACTIVE.as_secs()));
        for (act, seconds) in ordered.chain(optional) {
            let cut_off_after = dice.one_in(CUT_OFF_ONE_IN).then(|| Duration::from_millis(dice.within(20..600)));
            let awaits =
                dice.choose(&Vec::from_iter(plan.features.iter().copied())).filter(|_| dice.one_in(AWAITS_ONE_IN));
            steps.push(Step { number: 0, feature, awaits, begins: dice.seconds(seconds), cut_off_after, act });
        }
    }
    steps.sort_by_key(|step| step.begins);
    for (step, number) in steps.iter_mut().zip(plan.incidents.len()..) {
        step.number = number;
    }
    steps
}
