//! `plinth raft`: the state of the Raft groups, and changes of their voters.

use super::answers;
use crate::columns::table;
use crate::operator::leader::unexpected_answer;
use crate::operator::{Operator, find_node};
use crate::report::Report;
use plinth_diagnostics::error::Error;
use plinth_protocol::cluster::sets::{FIRST_SET, SetMember};
use plinth_protocol::meta::{AdminReply, AdminRequest};

/// Shows every group as every metadata node sees it.
pub(crate) async fn raft_status(operator: &Operator) -> Result<Report<answers::RaftStatus>, Error> {
    let look = operator.look().await?;
    let map = &look.map;
    let (mut rows, mut items) = (Vec::new(), Vec::new());
    for (node, report) in look.voters_reports() {
        for group in report.raft.iter().flat_map(|status| &status.groups) {
            let leader =
                group.leader.and_then(|leader| map.node(leader)).map_or("-".into(), |leader| leader.name.clone());
            let name = |id: &plinth_protocol::NodeId| map.node(*id).map_or(id.to_string(), |node| node.name.clone());
            let voters: Vec<String> = group.voters.iter().map(name).collect();
            let learners: Vec<String> = group.learners.iter().map(name).collect();
            let cells = [group.term, group.last_log, group.applied].map(|number| number.to_string());
            let mut row = vec![node.name.clone(), group.group.to_string(), leader.clone()];
            row.extend(cells);
            row.extend([voters.join(","), learners.join(",")]);
            rows.push(row);
            items.push(answers::RaftGroup {
                node: node.name.clone(),
                group: group.group.0,
                leader,
                term: group.term,
                last_log: group.last_log,
                applied: group.applied,
                voters,
                learners,
            });
        }
    }
    let text = table(&["NODE", "GROUP", "LEADER", "TERM", "LAST", "APPLIED", "VOTERS", "LEARNERS"], &rows);
    Ok(Report::done(answers::RaftStatus { items, authoritative: look.confirmed }, look.marked(text)))
}

/// Adds a node to a set.
pub(crate) async fn add(operator: &Operator, name: &str, set: u32) -> Result<Report<answers::VoterChange>, Error> {
    // Older nodes know only the first request.
    let request = |node| match set {
        FIRST_SET => AdminRequest::AddVoter(node),
        _ => AdminRequest::AddToSet(SetMember { node, set }),
    };
    voter(operator, name, request).await
}

/// Adds or removes a voter.
pub(crate) async fn voter(
    operator: &Operator,
    name: &str,
    request: impl FnOnce(plinth_protocol::NodeId) -> AdminRequest,
) -> Result<Report<answers::VoterChange>, Error> {
    let map = operator.map().await?;
    let node = find_node(&map, name)?.node;
    let left = map.set_of(node);
    let AdminReply::Done(text) = operator.ask_leader(request(node)).await? else {
        return Err(unexpected_answer());
    };
    let map = operator.map().await?;
    let name_of = |id: &plinth_protocol::NodeId| map.node(*id).map_or(id.to_string(), |node| node.name.clone());
    let (votes, set) = (map.set_of(node).is_some(), map.set_of(node).or(left).unwrap_or(FIRST_SET));
    let voters = map.all_sets().iter().filter(|it| it.number == set).flat_map(|it| &it.nodes).map(name_of).collect();
    let groups = usize::from(set == FIRST_SET) + map.shards.iter().filter(|shard| shard.set() == set).count();
    Ok(Report::done(
        answers::VoterChange { node: name.into(), id: node.0, votes, voters, groups, message: text.clone() },
        text,
    ))
}
