//! Disks, and nodes as far as they hold any: adding, giving up, emptying, taking back, removing.

use crate::operator::client::{COMMAND_TIME_MAX, Operator, deadline, find_node};
use crate::operator::command::{DiskCommand, DrainArgs};
use crate::operator::leader::unexpected_answer;
use crate::operator::look::{Look, mark};
use crate::operator::report::{Report, table};
use plinth_node::disk_view::{self, DiskFacts, OwedCount};
use plinth_node::error::{Error, ErrorCode, Exit};
use plinth_node::{verdict, view};
use plinth_protocol::map::{ClusterMap, DiskRecord, NodeRecord, State};
use plinth_protocol::meta::{
    AdminReply, AdminRequest, DiskDetails, DiskFolder, DrainOrder, DueQuery, LIST_ENTRIES_MAX, Query, Reply, WipeOrder,
};
use plinth_protocol::{DiskId, GROUP_SYSTEM, HybridTime, Role};
use serde_json::json;
use std::collections::BTreeSet;

/// Carries out a command about disks.
pub async fn run(operator: &Operator, command: &DiskCommand) -> Result<Report, Error> {
    match command {
        DiskCommand::List => list(operator).await,
        DiskCommand::Show { name } => show(operator, name).await,
        DiskCommand::Add { node, path, create } => add(operator, node, path, *create).await,
        DiskCommand::Replace { name } => change(operator, name, AdminRequest::ReplaceDisk(name.clone())).await,
        DiskCommand::Return { name } => change(operator, name, AdminRequest::ReturnDisk(name.clone())).await,
        DiskCommand::Drain(args) => drain(operator, args).await,
        DiskCommand::Wipe { name, confirm } => wipe(operator, name, confirm.as_deref()).await,
    }
}

async fn change(operator: &Operator, name: &str, request: AdminRequest) -> Result<Report, Error> {
    match operator.ask_leader(request).await? {
        AdminReply::Done(text) => Ok(Report::done("DiskChange", json!({"disk": name, "message": text}), text)),
        _ => Err(unexpected_answer()),
    }
}

/// Has disks emptied, or all disks of nodes.
pub async fn drain(operator: &Operator, args: &DrainArgs) -> Result<Report, Error> {
    let order = DrainOrder { names: args.names.clone(), dry_run: args.dry_run };
    match operator.ask_leader(AdminRequest::Drain(order)).await? {
        AdminReply::Done(text) => {
            let value = json!({"names": args.names, "dry_run": args.dry_run, "message": text});
            Ok(Report::done("DiskChange", value, text))
        }
        _ => Err(unexpected_answer()),
    }
}

/// Removes a node for good.
pub async fn node_remove(operator: &Operator, name: &str) -> Result<Report, Error> {
    match operator.ask_leader(AdminRequest::RemoveNode(name.to_owned())).await? {
        AdminReply::Done(text) => Ok(Report::done("NodeChange", json!({"node": name, "message": text}), text)),
        _ => Err(unexpected_answer()),
    }
}

/// Says whether nodes may stop at the same time; exits 8 where something would stop with them.
pub async fn stop_check(operator: &Operator, names: &[String]) -> Result<Report, Error> {
    let look = operator.look_confirmed().await?;
    let shards = operator.shard_stats(&look).await;
    let nodes = names.iter().map(|name| find_node(&look.map, name).map(|node| node.node));
    let nodes: BTreeSet<_> = nodes.collect::<Result<_, Error>>()?;
    let answer = verdict::stop_together(&look.collected(Some(&shards)), &nodes);
    let is_safe = answer.stops.is_empty();
    let stops: Vec<&str> = answer.stops.iter().map(|(what, _)| *what).collect();
    let list = names.join(", ");
    let text = match is_safe {
        true => format!("{list} may stop together: reads, writes and service go on\n"),
        false => format!("{list} must not stop together: {}\n", view::reason_text(&answer)),
    };
    let value = json!({"nodes": names, "safe_to_stop": is_safe, "stops": stops, "reason": text.trim_end()});
    let exit = if is_safe { Exit::Done } else { Exit::Problem };
    Ok(Report { kind: "StopCheck", value, text, exit })
}

async fn list(operator: &Operator) -> Result<Report, Error> {
    let look = operator.look().await?;
    let disks = view::disks(&look.collected(None));
    let rows: Vec<Vec<String>> = disks.iter().map(view::DiskView::cells).collect();
    let mut text = table(&["DISK", "NODE", "STATE", "SIZE", "USED", "FILL", "DAMAGED", "GROUPS", "ID"], &rows);
    for disk in &disks {
        if let Some(reason) = &disk.reason {
            text.push_str(&format!("{}: {reason}\n", disk.name));
        }
    }
    let (value, text) = mark(&look, json!({ "items": disks }), text);
    Ok(Report::done("DiskList", value, text))
}

async fn wipe(operator: &Operator, name: &str, confirm: Option<&str>) -> Result<Report, Error> {
    if confirm.is_some_and(|confirm| confirm != name) {
        return Err(Error::new(ErrorCode::Invalid, format!("--confirm must repeat {name}. Nothing was changed")));
    }
    let map = operator.map().await?;
    let disk = find_disk(&map, name)?;
    let node = find_node(&map, &disk.node.to_string())?;
    if node.address.ends_with(":0") {
        return Err(Error::new(ErrorCode::FixedInDemo, "a demo's disks are fixed"));
    }
    if disk.state == State::Failed {
        for shard in &map.shards {
            let Reply::ShardStat(stat) = operator.client.query(shard.group, Query::ShardStat, deadline()).await? else {
                return Err(unexpected_answer());
            };
            if let Some(lost @ 1..) = stat.lost {
                let text = format!(
                    "{lost} stripes are lost, and {name} may hold their last fragments: plinth census run names their \
                     objects. Nothing was changed"
                );
                return Err(Error::new(ErrorCode::Conflict, text));
            }
        }
    }
    let order = WipeOrder { disk: disk.disk, dry_run: confirm.is_none() };
    match operator.ask(node, &AdminRequest::WipeDisk(order), COMMAND_TIME_MAX).await? {
        AdminReply::Done(mut text) => {
            if confirm.is_none() {
                text.push_str(&format!("; to destroy what is on it: plinth disk wipe {name} --confirm {name}"));
            }
            let value = json!({"disk": name, "wiped": confirm.is_some(), "message": text});
            Ok(Report::done("DiskChange", value, text))
        }
        _ => Err(unexpected_answer()),
    }
}

fn find_disk<'a>(map: &'a ClusterMap, name: &str) -> Result<&'a DiskRecord, Error> {
    let found = map.disks.iter().find(|disk| disk.name == name || disk.disk.to_string() == name);
    found.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("no disk is named {name}; see plinth disk list")))
}

/// Most pages of owed stripes that are read of a shard to count what is owed to one disk.
const OWED_PAGES_MAX: usize = 20;

async fn show(operator: &Operator, name: &str) -> Result<Report, Error> {
    let look = operator.look().await?;
    let disk = find_disk(&look.map, name)?;
    let mut facts = DiskFacts { details: details(operator, &look, disk).await, ..DiskFacts::default() };
    if look.confirmed {
        let (history, owed) = tokio::join!(
            operator.client.query(GROUP_SYSTEM, Query::Disk(disk.disk), deadline()),
            count_owed(operator, &look.map, disk.disk)
        );
        facts.history = match history {
            Ok(Reply::Disk(history)) => Some(history),
            // Metadata nodes of an older version keep none.
            _ => None,
        };
        facts.owed = owed;
    }
    let collected = look.collected(None);
    let shown = disk_view::disk(&collected, disk, &facts).expect("the disk is one of the map's");
    let value = serde_json::to_value(&shown).expect("a disk has a JSON form");
    let (value, text) = mark(&look, value, shown.text());
    Ok(Report::done("Disk", value, text))
}

/// Asks a disk's node what it knows of it; nodes of a demo have no sockets, and its metadata nodes answer for them.
async fn details(operator: &Operator, look: &Look, disk: &DiskRecord) -> Option<DiskDetails> {
    let has_socket = |node: &&NodeRecord| !node.address.ends_with(":0");
    let answers = |node: &&NodeRecord| look.answers.get(&node.node).is_some_and(Result::is_ok);
    let own = look.map.node(disk.node);
    let asked = match own.filter(has_socket) {
        Some(node) => Some(node),
        None => look.map.nodes.iter().filter(has_socket).find(answers),
    };
    let request = AdminRequest::DescribeDisk(disk.disk);
    match operator.ask(asked.filter(answers)?, &request, COMMAND_TIME_MAX).await {
        Ok(AdminReply::Disk(details)) => Some(*details),
        _ => None,
    }
}

/// Counts the fragments that stripes still have to write to a disk; none where a shard does not answer.
async fn count_owed(operator: &Operator, map: &ClusterMap, disk: DiskId) -> Option<OwedCount> {
    let mut owed = OwedCount { fragments: 0, complete: true };
    for shard in &map.shards {
        let mut after = None;
        for page_number in 1.. {
            let query = DueQuery { before: HybridTime(u64::MAX), after, limit: LIST_ENTRIES_MAX, age_ms: None };
            let Ok(Reply::FillIns(page)) = operator.client.query(shard.group, Query::FillIns(query), deadline()).await
            else {
                return None;
            };
            owed.fragments += page.rows.iter().map(|row| disk_view::owed_to(map, disk, &row.stripe)).sum::<u64>();
            after = page.rows.last().map(|row| row.row.clone());
            if !page.more || after.is_none() {
                break;
            }
            if page_number >= OWED_PAGES_MAX {
                owed.complete = false;
                break;
            }
        }
    }
    Some(owed)
}

async fn add(operator: &Operator, name: &str, path: &str, create: bool) -> Result<Report, Error> {
    let map = operator.map().await?;
    let node = find_node(&map, name)?;
    if node.address.ends_with(":0") {
        return Err(Error::new(
            ErrorCode::FixedInDemo,
            "a demo's disks are fixed; plinth init makes a cluster that grows",
        ));
    }
    if !node.roles.contains(&Role::Storage) {
        return Err(Error::new(ErrorCode::Invalid, format!("{name} keeps no disks: it has not the role storage")));
    }
    let folder = DiskFolder { path: path.to_string(), create };
    match operator.ask(node, &AdminRequest::AddDiskFolder(folder), COMMAND_TIME_MAX).await? {
        AdminReply::Done(text) => {
            Ok(Report::done("DiskChange", json!({"node": name, "path": path, "message": text}), text))
        }
        _ => Err(unexpected_answer()),
    }
}
