//! The operators' commands for nodes: listing them, showing a node's state and the reason for it, and cordoning it.

use super::answers;
use crate::cluster::feature::require;
use crate::columns::table;
use crate::operator::COMMAND_TIME_MAX;
use crate::operator::leader::unexpected_answer;
use crate::operator::look::Look;
use crate::operator::{Operator, deadline, find_node};
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::health::view;
use plinth_diagnostics::wording::{state_text, time_text};
use plinth_protocol::cluster::map::NodeRecord;
use plinth_protocol::cluster::map::{ClusterMap, DiskMark, Feature};
use plinth_protocol::meta::{AdminReply, AdminRequest};
use plinth_protocol::meta::{Cause, ClusterCommand, Cordon, Member, Query, Reply, Restrict, StateNote};
use plinth_protocol::{DiskId, GROUP_SYSTEM, NodeId, Role};
use std::time::Duration;

/// Returns what the system group knows of a state; nothing if it can't be asked.
pub(crate) async fn note(operator: &Operator, look: &Look, member: Member) -> StateNote {
    if look.confirmed
        && look.map.has(Feature::StateNotes)
        && let Ok(Reply::State(note)) = operator.client.query(GROUP_SYSTEM, Query::State(member), deadline()).await
    {
        return note;
    }
    StateNote::default()
}

/// Shows all that is known of a node.
pub(crate) async fn show(operator: &Operator, name: &str) -> Result<Report<answers::Node>, Error> {
    let mut look = operator.look().await?;
    look.backups = operator.backups(&look).await;
    let node = find_node(&look.map, name)?;
    let (shards, note) = tokio::join!(operator.shard_stats(&look), note(operator, &look, Member::Node(node.node)));
    let collected = look.collected(look.confirmed.then_some(&shards[..]));
    let listed = view::nodes(&collected).into_iter().find(|view| view.id == node.node.0).expect("a node of the map");
    let disks: Vec<_> = view::disks(&collected).into_iter().filter(|disk| disk.node == node.name).collect();
    // This look may know worse than the system group does.
    let changed = note.changed.filter(|_| listed.state == state_text(node.state));
    let problems: Vec<String> = match look.answers.get(&node.node) {
        Some(Ok(report)) => report.reasons.iter().map(|reason| format!("{} {}", reason.code, reason.text)).collect(),
        Some(Err(why)) => vec![why.clone()],
        None => Vec::new(),
    };
    let since = |cause: &Cause| format!("since {}: {}", time_text(cause.at.millis()), cause.reason);
    let mut lines = vec![
        (
            "NODE",
            format!("{} ({}) at {}, failure domain {}", node.name, listed.roles.join(","), node.address, node.domain),
        ),
        ("STATE", format!("{} {}", listed.state, changed.as_ref().map(since).unwrap_or_default())),
        ("MAY STOP", format!("{}{}", if listed.safe_to_stop { "" } else { "no: " }, listed.reason)),
    ];
    let [cordon_ends, denial_ends] = [note.cordon_ends, note.denial_ends].map(|at| at.map(Time::from));
    let until = cordon_ends.as_ref().map(|at| format!("until {at}, ")).unwrap_or_default();
    lines.extend(note.cordon.as_ref().map(|cordon| ("CORDONED", until + &since(cordon))));
    lines.extend(denial_ends.iter().map(|at| ("DENIED", format!("until {at}"))));
    lines.extend(disks.iter().map(|disk| ("DISK", format!("{} {}", disk.name, disk.state))));
    lines.extend(problems.iter().map(|problem| ("PROBLEM", problem.clone())));
    let text: String = lines.iter().map(|(subject, text)| format!("{subject:<10} {}\n", text.trim_end())).collect();
    let [changed, cordon] =
        [changed, note.cordon].map(|cause| cause.map(|it| answers::Cause { at: it.at.into(), reason: it.reason }));
    let authoritative = look.confirmed;
    let answer =
        answers::Node { node: listed, changed, cordon, disks, problems, cordon_ends, denial_ends, authoritative };
    Ok(Report::done(answer, look.marked(text)))
}

/// Returns the request to cordon a node for a time; without a reason, to deny it.
pub(crate) fn restriction(
    map: &ClusterMap,
    node: NodeId,
    cordon: Option<String>,
    lasts: Duration,
) -> Result<ClusterCommand, Error> {
    require(map, Feature::TimedRestrictions)?;
    Ok(ClusterCommand::Restrict(Restrict { node, cordon, lasts_ms: lasts.as_millis() as u64 }))
}

/// Cordons a node for a reason; without one, ends its cordon.
pub(crate) async fn cordon(
    operator: &Operator,
    name: &str,
    why: Option<&str>,
    lasts: Option<Duration>,
) -> Result<Report<answers::NodeChange>, Error> {
    let map = operator.map().await?;
    require(&map, Feature::StateNotes)?;
    let node = find_node(&map, name)?;
    if !node.roles.contains(&Role::Storage) {
        return Err(Error::new(ErrorCode::Invalid, format!("{name} keeps no disks: there is nothing to cordon")));
    }
    let is_free = |disk: &DiskId| {
        map.disk(*disk).is_some_and(|disk| disk.node != node.node && !disk.marks.contains(&DiskMark::Cordoned))
    };
    let has_free_group =
        |pool| map.pgs.iter().any(|pg| pg.pool == pool && map.is_open(pg) && pg.disks.iter().all(is_free));
    if why.is_some() && !map.pools().mappings().all(|mapping| has_free_group(mapping.pool)) {
        let text = format!("every placement group needs {name} or a node that is cordoned. Nothing was changed");
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    let by = operator.name();
    let reason = why.map(|why| if why.is_empty() { format!("by {by}") } else { format!("by {by}: {why}") });
    let command = match lasts {
        Some(lasts) => restriction(&map, node.node, reason, lasts)?,
        None => ClusterCommand::Cordon(Cordon { node: node.node, reason }),
    };
    operator.change(command.into()).await?;
    let time = lasts.map(|lasts| format!(" for {} s", lasts.as_secs())).unwrap_or_default();
    let text = match why {
        Some(_) => {
            format!("{name} is cordoned{time}: new stripes avoid its disks. To end that: plinth node uncordon {name}")
        }
        None => format!("{name} takes new stripes"),
    };
    Ok(Report::done(
        answers::NodeChange { node: name.into(), cordoned: Some(why.is_some()), denied: None, message: text.clone() },
        text,
    ))
}

/// Lists all nodes.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::NodeList>, Error> {
    let mut look = operator.look().await?;
    // An old backup agent prevents narrow stripes, and so decides whether a node is safe to stop.
    look.backups = operator.backups(&look).await;
    let shards = operator.shard_stats(&look).await;
    let nodes = view::nodes(&look.collected(look.confirmed.then_some(&shards[..])));
    let rows: Vec<Vec<String>> = nodes.iter().map(view::NodeView::cells).collect();
    let text = table(&["NODE", "ROLE", "DOMAIN", "STATE", "DISKS", "ADDRESS", "SAFE TO STOP"], &rows);
    Ok(Report::done(answers::NodeList { items: nodes, authoritative: look.confirmed }, look.marked(text)))
}

/// Stops or starts a node of a demo.
pub(crate) async fn demo_node(
    operator: &Operator,
    request: AdminRequest,
) -> Result<Report<answers::NodeChange>, Error> {
    // Without a majority too: what a stopped node lacks is to be started.
    let look = operator.look().await?;
    let map = &look.map;
    let name = match &request {
        AdminRequest::StopNode(name) | AdminRequest::StartNode(name) => name.clone(),
        other => unreachable!("only stop and start come here, not {other:?}"),
    };
    find_node(map, &name)?;
    // Any metadata node of the process can do it that answers; one that is stopped itself can't.
    let mut last = None;
    let answers = |node: &&NodeRecord| look.answers.get(&node.node).is_some_and(Result::is_ok);
    let metas = map.nodes.iter().filter(|node| node.roles.contains(&Role::Meta)).filter(answers);
    let mut asked: Vec<&NodeRecord> = metas.collect();
    // The named one last: its answer would wait for its own end.
    asked.sort_by_key(|node| node.name == name);
    for node in asked {
        match operator.ask(node, &request, COMMAND_TIME_MAX).await {
            Ok(AdminReply::Done(text)) => {
                return Ok(changed(&name, text));
            }
            Ok(_) => return Err(unexpected_answer()),
            Err(error) if error.exit() == Exit::Unreachable => last = Some(error),
            Err(error) => return Err(error),
        }
    }
    Err(last.unwrap_or_else(|| Error::new(ErrorCode::Unreachable, "the cluster has no metadata node")))
}

/// Reports a change of a node in the words of the node that has made it.
pub(crate) fn changed(name: &str, message: String) -> Report<answers::NodeChange> {
    Report::done(
        answers::NodeChange { node: name.into(), cordoned: None, denied: None, message: message.clone() },
        message,
    )
}
