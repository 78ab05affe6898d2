//! The warnings about four eyes: too few approvers, and officers who were appointed without one.

use plinth_protocol::cluster::map::{ClusterMap, State};
use plinth_protocol::meta::NodeReason;
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::{NodeId, Role};

/// Days before the end of a needed term from which the status warns.
const WARN_DAYS: u64 = 30;

/// Returns the warnings, if this is the first metadata node that is up: `plinth status` shows them once.
pub fn reasons(map: &ClusterMap, own: NodeId, now_ms: u64) -> Vec<NodeReason> {
    let speaker = map.nodes.iter().find(|node| node.roles.contains(&Role::Meta) && node.state == State::Up);
    let (security, mut found) = (map.security(), Vec::new());
    if !security.has_roles || speaker.is_none_or(|node| node.node != own) {
        return found;
    }
    let mut warn = |code: &str, text, next: &str| found.push(NodeReason { code: code.into(), text, next: next.into() });
    if security.approvers(now_ms) < 2 {
        warn("A907", "fewer than two persons can approve".into(), "plinth explain A907");
    } else if security.approvers(now_ms + WARN_DAYS * DAY_MS) < 2 {
        warn("A907", format!("within {WARN_DAYS} days, fewer than two persons can approve"), "plinth access list");
    }
    if !security.unapproved.is_empty() {
        let text = format!("appointed without a second person: {}", security.unapproved.join(", "));
        warn("A908", text, "plinth access review");
    }
    found
}
