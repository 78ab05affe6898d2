//! Invariant V17: each entry of the groups' logs is a step that the protocol models allow. `crate::follow` compares
//! them while the cluster runs.

use crate::World;

pub(super) fn judge(world: &World) -> Vec<String> {
    world.trace.against_models()
}
