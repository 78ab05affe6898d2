//! Invariant V17: each entry of the groups' logs is a step that the protocol models allow. `crate::follow` compares
//! them while the cluster runs.

use super::evidence::Evidence;

pub(super) fn judge(evidence: &Evidence) -> Vec<String> {
    evidence.world.trace.against_models()
}
