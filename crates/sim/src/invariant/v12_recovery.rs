//! Invariant V12: a disk starts from any state that a power cut leaves, and finds no damage.

use super::evidence::Evidence;
use crate::fault::Fault;

pub(super) fn judge(evidence: &Evidence) -> Vec<String> {
    let mut broken = Vec::new();
    for (node, disk) in &evidence.disks {
        match disk {
            Err(error) => broken.push(format!("the disk of {node} does not start: {error}")),
            Ok(_) if evidence.faults().any(|fault| fault == Fault::BitRot(*node)) => {}
            Ok(opened) => {
                let report = &opened.report;
                broken.extend(report.damage.iter().map(|damage| format!("the disk of {node} is damaged: {damage:?}")));
                broken.extend(
                    report.foreign.iter().map(|(place, why)| format!("{node}: unknown record at {place:?}: {why}")),
                );
                broken.extend(
                    report.checkpoint_rejected.iter().map(|why| format!("{node}: the checkpoint is unusable: {why}")),
                );
            }
        }
    }
    broken
}
