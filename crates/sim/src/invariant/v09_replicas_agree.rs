//! Invariant V9: replicas that have applied the same log entries have the same rows.

use crate::World;
use std::collections::BTreeMap;

/// Returns a group whose replicas have not applied the same entries, and how far each of them is.
pub(super) fn unequally_far(world: &World) -> Option<String> {
    let mut far: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for replica in world.replicas() {
        far.entry(replica.group).or_default().push((replica.node, replica.applied().map(|applied| applied.position)));
    }
    let (group, positions) = far.into_iter().find(|(_, all)| all.iter().any(|(_, position)| *position != all[0].1))?;
    Some(format!("replicas of {group} are not equally far: {positions:?}"))
}

pub(super) fn judge(world: &World) -> Vec<String> {
    let mut seen = BTreeMap::new();
    let mut broken = Vec::new();
    for replica in world.replicas() {
        let Some(applied) = replica.applied() else { continue };
        let rows = replica.dump();
        let (node, known) =
            seen.entry((replica.group, applied.position.index)).or_insert_with(|| (replica.node, rows.clone()));
        if let Some((ours, theirs)) = rows.iter().zip(known.iter()).find(|(ours, theirs)| ours != theirs) {
            broken.push(format!(
                "{} of {} and of {node} differ at entry {}: {ours:?} and {theirs:?}",
                replica.group, replica.node, applied.position.index
            ));
        } else if rows.len() != known.len() {
            broken.push(format!("{} of {} and of {node} have different numbers of rows", replica.group, replica.node));
        }
    }
    broken
}
