//! Carries out an operator's command against a cluster.

use crate::operator::client::{COMMAND_TIME_MAX, Operator, deadline, find_node, refused, works_on_files};
use crate::operator::command::{
    BucketCommand, ClockCommand, ClusterCommand, Command, NodeCommand, RaftCommand, RepairCommand, RoleChoice,
    TokenCommand,
};
use crate::operator::disks;
use crate::operator::durability;
use crate::operator::inspect::command::{InspectCommand, PlacementCommand, RequestCommand, SlowCommand};
use crate::operator::jobs;
use crate::operator::layout;
use crate::operator::leader::unexpected_answer;
use crate::operator::look::{admitting, mark};
use crate::operator::report::{Report, table};
use crate::operator::{census, certificates, doctor, lines, nodes, placement, stripes, top};
use plinth_iam::secret::JoinToken;
use plinth_node::admin::error::{Error, ErrorCode, Exit};
use plinth_node::admin::view;
use plinth_node::admin::wording::{bytes_text, time_text};
use plinth_protocol::cluster::map::NodeRecord;
use plinth_protocol::meta::{
    AdminReply, AdminRequest, ClusterCommand as ClusterChange, Command as Change, JoinTokenRow, Outcome, Query, Reply,
};
use plinth_protocol::{GROUP_SYSTEM, HybridTime, Role};
use serde_json::json;

/// Carries out a command.
pub async fn run(operator: &Operator, command: &Command) -> Result<Report, Error> {
    match command {
        Command::Status(args) => super::status::run(operator, args.exit_status).await,
        Command::Durability(args) => durability::run(operator, args).await,
        Command::Node(NodeCommand::List) => node_list(operator).await,
        Command::Node(NodeCommand::Stop { name }) => demo_node(operator, AdminRequest::StopNode(name.clone())).await,
        Command::Node(NodeCommand::Start { name }) => demo_node(operator, AdminRequest::StartNode(name.clone())).await,
        Command::Node(NodeCommand::Deny { name, lasts }) => certificates::node_deny(operator, name, true, *lasts).await,
        Command::Node(NodeCommand::Undeny { name }) => certificates::node_deny(operator, name, false, None).await,
        Command::Node(NodeCommand::StopCheck { names }) => stripes::stop_check(operator, names).await,
        Command::Node(NodeCommand::Show { name }) => nodes::show(operator, name).await,
        Command::Node(NodeCommand::Cordon { name, reason, lasts }) => {
            nodes::cordon(operator, name, Some(reason), *lasts).await
        }
        Command::Node(NodeCommand::Uncordon { name }) => nodes::cordon(operator, name, None, None).await,
        Command::Repair(RepairCommand::Queue { below, limit }) => stripes::queue(operator, *below, *limit).await,
        Command::Node(NodeCommand::Drain(args)) => disks::drain(operator, args).await,
        Command::Node(NodeCommand::Remove { name }) => disks::node_remove(operator, name).await,
        Command::Disk(command) => disks::run(operator, command).await,
        Command::Bucket(BucketCommand::List) => bucket_list(operator).await,
        Command::Bucket(BucketCommand::Snapshot(command)) => super::buckets::snapshot(operator, command).await,
        Command::Bucket(BucketCommand::Clone(args)) => super::buckets::clone(operator, args).await,
        Command::Bucket(BucketCommand::Recover(args)) => super::buckets::recover(operator, args).await,
        Command::Identity(command) => super::identities::run(operator, command).await,
        Command::Cluster(ClusterCommand::Token(TokenCommand::Create { roles, minutes })) => {
            token_create(operator, roles, *minutes).await
        }
        Command::Cluster(ClusterCommand::Token(TokenCommand::List)) => certificates::token_list(operator).await,
        Command::Cluster(ClusterCommand::Token(TokenCommand::Revoke { id })) => {
            certificates::token_revoke(operator, id).await
        }
        Command::Cert(command) => certificates::run(operator, command).await,
        Command::Kek(command) => super::keks::run(operator, command).await,
        Command::SessionKey(command) => super::credentials::session_key(operator, command).await,
        Command::Lockout(command) => super::credentials::lockout(operator, command).await,
        Command::Raft(RaftCommand::Status) => raft_status(operator).await,
        Command::Raft(RaftCommand::Add { name }) => voter(operator, name, AdminRequest::AddVoter).await,
        Command::Raft(RaftCommand::Remove { name }) => voter(operator, name, AdminRequest::RemoveVoter).await,
        Command::Raft(RaftCommand::Recover { .. }) => Err(works_on_files()),
        Command::Layout(command) => layout::run(operator, command).await,
        Command::Clock(ClockCommand::Confirm) => clock_confirm(operator).await,
        Command::Job(command) => jobs::run(operator, command).await,
        Command::Quota(command) => super::quota::run(operator, command).await,
        Command::Event(command) => super::events::run(operator, command).await,
        Command::Replication(command) => super::replication::run(operator, command).await,
        Command::Gc(command) => jobs::run_gc(operator, command).await,
        Command::Census(command) => census::run(operator, command).await,
        Command::Upgrade(command) => Box::pin(super::upgrade::run(operator, command)).await,
        Command::Inspect(command) => inspect(operator, command).await,
    }
}

async fn inspect(operator: &Operator, command: &InspectCommand) -> Result<Report, Error> {
    match command {
        InspectCommand::Doctor { config: None } => Ok(doctor::of_cluster(operator, &operator.look().await?).await),
        InspectCommand::Doctor { .. } | InspectCommand::Diag(_) => Err(works_on_files()),
        InspectCommand::Top(args) => top::run(operator, args).await,
        InspectCommand::Slow(SlowCommand::List { limit }) => lines::slow(operator, *limit).await,
        InspectCommand::Request(RequestCommand::Show { id }) => lines::request(operator, id).await,
        InspectCommand::Events(args) => lines::events(operator, args).await,
        InspectCommand::Placement(PlacementCommand::Show { target, limit }) => {
            placement::show(operator, target, *limit).await
        }
    }
}

async fn node_list(operator: &Operator) -> Result<Report, Error> {
    let look = operator.look().await?;
    let shards = operator.shard_stats(&look).await;
    let nodes = view::nodes(&look.collected(look.confirmed.then_some(&shards[..])));
    let rows: Vec<Vec<String>> = nodes.iter().map(view::NodeView::cells).collect();
    let text = table(&["NODE", "ROLE", "DOMAIN", "STATE", "DISKS", "ADDRESS", "SAFE TO STOP"], &rows);
    let (value, text) = mark(&look, json!({ "items": nodes }), text);
    Ok(Report::done("NodeList", value, text))
}

async fn demo_node(operator: &Operator, request: AdminRequest) -> Result<Report, Error> {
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
                return Ok(Report::done("NodeChange", json!({"node": name, "message": text}), text));
            }
            Ok(_) => return Err(unexpected_answer()),
            Err(error) if error.exit() == Exit::Unreachable => last = Some(error),
            Err(error) => return Err(error),
        }
    }
    Err(last.unwrap_or_else(|| Error::new(ErrorCode::Unreachable, "the cluster has no metadata node")))
}

async fn bucket_list(operator: &Operator) -> Result<Report, Error> {
    let map = operator.map().await?;
    let mut usage = std::collections::BTreeMap::new();
    for shard in &map.shards {
        if let Reply::ShardStat(stat) = operator.client.query(shard.group, Query::ShardStat, deadline()).await? {
            for (bucket, part) in stat.buckets {
                let whole = usage.entry(bucket).or_insert((0u64, 0u64));
                *whole = (whole.0.saturating_add(part.objects), whole.1.saturating_add(part.bytes));
            }
        }
    }
    let restores = plinth_node::admin::restores::unfinished(&operator.client, deadline()).await?;
    let (mut items, mut rows, mut notes) = (Vec::new(), Vec::new(), String::new());
    let mut buckets = operator.client.all_buckets(None).patience(COMMAND_TIME_MAX);
    while let Some(bucket) = buckets.next().await? {
        let (objects, bytes) = usage.get(&bucket.bucket).copied().unwrap_or_default();
        let created = time_text(bucket.created.millis());
        let shard = map.shard(bucket.bucket, "").map(|shard| shard.group);
        let is_unfinished = restores.iter().any(|restore| plinth_backup::restore::has_made(restore, &bucket));
        if is_unfinished {
            notes += &format!("{}: its restore is unfinished; see plinth status\n", bucket.name);
        }
        rows.push(vec![
            bucket.name.clone(),
            bucket.owner.clone(),
            objects.to_string(),
            bytes_text(bytes),
            shard.map_or("-".into(), |group| group.to_string()),
            created.clone(),
        ]);
        items.push(json!({"name": bucket.name, "id": bucket.bucket.to_string(), "owner": bucket.owner,
                "objects": objects, "bytes": bytes, "shard": shard.map(|group| group.0), "created": created,
                "restore_unfinished": is_unfinished}));
    }
    Ok(Report::done(
        "BucketList",
        json!({ "items": items }),
        table(&["BUCKET", "OWNER", "OBJECTS", "BYTES", "SHARD", "CREATED"], &rows) + &notes,
    ))
}

async fn token_create(operator: &Operator, roles: &[RoleChoice], minutes: u64) -> Result<Report, Error> {
    let look = operator.look_confirmed().await?;
    let token = JoinToken::new(operator.ca_fingerprint);
    let expires = operator.cluster_ms().saturating_add(minutes.saturating_mul(60_000));
    let row = JoinTokenRow {
        hash: token.hash(),
        expires: HybridTime::from_millis(expires),
        roles: roles.iter().map(|&role| Role::from(role)).collect(),
        used: None,
    };
    operator.change(Change::Cluster(ClusterChange::CreateJoinToken(row))).await?;
    let address = admitting(&look).map(|node| node.address.clone()).unwrap_or_default();
    let join = join_line(roles, &address);
    let text = format!(
        "Token (admits one node, expires {}):\n  {}\nOn the new node, with the token in FILE:\n  {join}\n",
        time_text(expires),
        token.text()
    );
    let id = certificates::token_id(&token.hash());
    let value = json!({"token": token.text(), "id": id, "expires": time_text(expires), "meta": address, "join": join});
    Ok(Report::done("JoinToken", value, text))
}

/// Returns the command that uses a token, with every flag that these roles need.
fn join_line(roles: &[RoleChoice], meta: &str) -> String {
    let words: Vec<String> = roles.iter().map(|&role| Role::from(role).to_string()).collect();
    let s3 = if roles.contains(&RoleChoice::Gateway) { " --s3 HOST:PORT" } else { "" };
    let disk = if roles.contains(&RoleChoice::Storage) { " [--disk MOUNT_POINT]..." } else { "" };
    format!(
        "plinth join --token-file FILE --meta {meta} --roles {} --name NAME --data DIR --listen HOST:PORT \
         --health HOST:PORT{s3}{disk}",
        words.join(",")
    )
}

async fn raft_status(operator: &Operator) -> Result<Report, Error> {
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
            items.push(json!({"node": node.name, "group": group.group.0, "leader": leader, "term": group.term,
                "last_log": group.last_log, "applied": group.applied, "voters": voters, "learners": learners}));
        }
    }
    let text = table(&["NODE", "GROUP", "LEADER", "TERM", "LAST", "APPLIED", "VOTERS", "LEARNERS"], &rows);
    let (value, text) = mark(&look, json!({ "items": items }), text);
    Ok(Report::done("RaftStatus", value, text))
}

async fn voter(
    operator: &Operator,
    name: &str,
    request: fn(plinth_protocol::NodeId) -> AdminRequest,
) -> Result<Report, Error> {
    let map = operator.map().await?;
    let node = find_node(&map, name)?.node;
    let AdminReply::Done(text) = operator.ask_leader(request(node)).await? else {
        return Err(unexpected_answer());
    };
    let map = operator.map().await?;
    let name_of = |id: &plinth_protocol::NodeId| map.node(*id).map_or(id.to_string(), |node| node.name.clone());
    let voters: Vec<String> = map.voters.iter().map(name_of).collect();
    let value = json!({"node": name, "id": node.0, "votes": map.voters.contains(&node), "voters": voters,
        "groups": 1 + map.shards.len(), "message": text});
    Ok(Report::done("VoterChange", value, text))
}

async fn clock_confirm(operator: &Operator) -> Result<Report, Error> {
    let map = operator.map().await?;
    for group in std::iter::once(GROUP_SYSTEM).chain(map.shards.iter().map(|shard| shard.group)) {
        if let Outcome::Refused(refusal) =
            operator.client.mutate(group, Change::Cluster(ClusterChange::ConfirmTime), None, deadline()).await?
        {
            return Err(refused(&refusal));
        }
    }
    let (now, groups) = (time_text(operator.cluster_ms()), 1 + map.shards.len());
    let text = format!("The cluster's time is {now}; what expires goes by it again in {groups} groups");
    Ok(Report::done("ClockChange", json!({"time": now, "groups": groups}), text))
}

#[cfg(test)]
mod tests;
