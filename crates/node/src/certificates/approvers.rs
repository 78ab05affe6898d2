//! The warnings for security officers: too few approvers, officers who were appointed without one, and flaws of the trail.

use plinth_protocol::access::OperatorRole;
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
    if speaker.is_none_or(|node| node.node != own) {
        return found;
    }
    found.extend(flaw_reason(&security.flaws));
    if !security.has_roles {
        return found;
    }
    let mut warn = |code: &str, text, next: &str| found.push(NodeReason { code: code.into(), text, next: next.into() });
    if security.officers(now_ms) < 2 {
        warn("A907", "fewer than two persons can approve".into(), "plinth explain A907");
    } else if security.officers(now_ms + WARN_DAYS * DAY_MS) < 2 {
        warn("A907", format!("within {WARN_DAYS} days, fewer than two persons can approve"), "plinth access list");
    }
    // Officers who sign in need the console, and an emergency certificate when they can't.
    let lasting =
        security.operators.iter().filter(|row| matches!(row.role, OperatorRole::Console | OperatorRole::Emergency));
    let ending = lasting.filter(|row| row.is_active(now_ms) && !row.is_active(now_ms + WARN_DAYS * DAY_MS));
    let names = Vec::from_iter(ending.map(|row| row.name.as_str()));
    if !names.is_empty() {
        warn("A907", format!("within {WARN_DAYS} days, these terms end: {}", names.join(", ")), "plinth access list");
    }
    if !security.unapproved.is_empty() {
        let text = format!("appointed without a second person: {}", security.unapproved.join(", "));
        warn("A908", text, "plinth access review");
    }
    found
}

/// Returns the alarm about the flaws that nobody has acknowledged.
fn flaw_reason(flaws: &[plinth_protocol::audit::TrailFlaw]) -> Option<NodeReason> {
    let mut open = flaws.iter().filter(|flaw| !flaw.is_acknowledged);
    let (first, more) = (open.next()?, if open.next().is_some() { ", and others" } else { "" });
    let text = format!("audit records are edited or lost: {} {}-{}{more}", first.stream, first.first, first.last);
    Some(NodeReason { code: "A909".into(), text, next: "plinth audit verify".into() })
}
