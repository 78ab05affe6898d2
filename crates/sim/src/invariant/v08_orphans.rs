//! Invariant V8: a census misses no orphan, that is, no fragment of a fenced writer without a row. Afterwards each
//! fragment of such a writer has a row or a deferred delete.
//!
//! The 14 days for which a condemned stripe is kept are not simulated.

use super::evidence::Evidence;

pub(super) fn judge(evidence: &Evidence) -> Vec<String> {
    let (before, after) = (evidence.before_census, evidence.world.claims());
    let mut broken = Vec::new();
    for (node, disk) in evidence.disks_in_service() {
        // A disk keeps what is damaged, and does not list it.
        let fragments = disk.engine.entries().filter(|entry| !entry.quarantined).map(|entry| entry.fragment);
        let orphans = fragments
            .filter(|fragment| fragment.stripe.writer() < before.fence)
            .filter(|fragment| !before.stripes.contains(&fragment.stripe) && !after.stripes.contains(&fragment.stripe));
        broken.extend(
            orphans.map(|fragment| format!("nothing refers to {fragment} on {node}, and a census has left it")),
        );
    }
    broken
}
