//! The operators' commands that add disks, declare them lost, drain them and return them to service, and that drain and
//! remove nodes.

use super::answers;
use crate::cluster::disk_view::{self, DiskFacts, MissingCount};
use crate::cluster::feature::require;
use crate::cluster::nodes;
use crate::cluster::requests::{Drain, ReplaceDisk, RetireDisk};
use crate::columns::table;
use crate::operator::leader::unexpected_answer;
use crate::operator::look::Look;
use crate::operator::{COMMAND_TIME_MAX, Operator, deadline, find_node};
use crate::repair::stripes;
use crate::report::Report;
use plinth_diagnostics::answer::Document;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::health::view;
use plinth_diagnostics::jobs::waits;
use plinth_protocol::access::AccessCommand;
use plinth_protocol::cluster::map::{ClusterMap, DiskMark, DiskRecord, Feature, NodeRecord, State};
use plinth_protocol::meta::{
    AdminReply, AdminRequest, Cause, DiskDetails, DiskFolder, DrainRequest, DueQuery, LIST_ENTRIES_MAX, Member, Query,
    Reply, RetireRequest, WipeRequest,
};
use plinth_protocol::repair::damage::ReplaceUnneeded;
use plinth_protocol::{DiskId, GROUP_SYSTEM, HybridTime, NodeId, Role};
use std::collections::BTreeSet;

/// Has the leader change a disk.
pub(crate) async fn change(
    operator: &Operator,
    name: &str,
    request: AdminRequest,
) -> Result<Report<answers::DiskChange>, Error> {
    match operator.ask_leader(request).await? {
        AdminReply::Done(text) => Ok(Report::done(
            answers::DiskChange::Changed { disk: name.into(), wiped: None, message: text.clone() },
            text,
        )),
        _ => Err(unexpected_answer()),
    }
}

/// Returns the nodes that a command means by a failure domain or by a name; none if the name is no node's.
fn named_nodes(map: &ClusterMap, name: Option<&str>, domain: Option<&str>) -> Result<Option<BTreeSet<NodeId>>, Error> {
    let is_named = |node: &&NodeRecord| Some(&*node.name) == name || Some(&*node.domain) == domain;
    let nodes = map.nodes.iter().filter(|node| node.state != State::Retired).filter(is_named);
    let nodes = BTreeSet::from_iter(nodes.map(|node| node.node));
    match domain {
        Some(domain) if nodes.is_empty() => {
            Err(Error::new(ErrorCode::NotFound, format!("no failure domain is named {domain}; see plinth node list")))
        }
        _ => Ok((!nodes.is_empty()).then_some(nodes)),
    }
}

/// Adds to the error of one step what the steps before it have done, which stays done.
fn after_steps(error: Error, failed: &str, done: &[String], what: &str) -> Error {
    match done.is_empty() {
        true => error,
        false => {
            let why = error.text.trim_end_matches(". Nothing was changed");
            Error::new(error.code, format!("{} {what}, but not {failed}: {why}", done.join(", ")))
        }
    }
}

fn several(disks: Vec<String>, message: String) -> Report<answers::DiskChange> {
    Report::done(answers::DiskChange::Several { disks, message: message.clone() }, message)
}

/// Declares a disk lost, or all disks of a node or a failure domain that are down.
pub(crate) async fn replace(operator: &Operator, request: &ReplaceDisk) -> Result<Report<answers::DiskChange>, Error> {
    let name = request.name.as_deref();
    let domain = request.domain.as_deref();
    let look = operator.look_confirmed().await?;
    let map = &look.map;
    let Some(nodes) = named_nodes(map, name, domain)? else {
        return replace_one(operator, &look, name.unwrap_or_default(), request.accept_losses).await;
    };
    let is_down = |disk: &&DiskRecord| disk.state != State::Retired && !plinth_meta::serves(map, disk);
    let disks = Vec::from_iter(map.disks.iter().filter(|disk| nodes.contains(&disk.node)).filter(is_down));
    if disks.is_empty() {
        let text = format!(
            "no disk of {} is down. A node that has just stopped answering counts as down within a minute. Nothing was \
             changed",
            name.or(domain).unwrap_or_default()
        );
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    let mut done = Vec::new();
    for disk in disks {
        // A disk that is declared lost already is named again while it has slots: they may be free to move now.
        if disk.state != State::Failed || map.groups_of(disk.disk) > 0 {
            let replaced = replace_one(operator, &look, &disk.name, request.accept_losses).await;
            replaced.map_err(|error| after_steps(error, &disk.name, &done, "declared lost"))?;
        }
        done.push(disk.name.clone());
    }
    let after = operator.look_confirmed().await?;
    let rest = match waits::unreplaced_disks(&after.map).iter().any(|disk| nodes.contains(&disk.node)) {
        true => "Some placement groups have no other disks in their place yet: plinth job show repair says what to add",
        false => "Other disks have taken their place, and their data is rebuilt there: plinth job watch repair",
    };
    let message = format!("{} declared lost. {rest}", done.join(", "));
    Ok(several(done, message))
}

/// Declares a disk lost. The leader judges by placement groups alone. If these can't tell, because a group is short of
/// disks or fragments are damaged, the rows of the stripes decide.
async fn replace_one(
    operator: &Operator,
    look: &Look,
    name: &str,
    accepts_losses: bool,
) -> Result<Report<answers::DiskChange>, Error> {
    let map = &look.map;
    let by_groups = AdminRequest::ReplaceDisk(name.into());
    let disk = find_disk(map, name)?;
    let is_in_service = plinth_meta::serves(map, disk) && !disk.is_failing();
    if !map.has(Feature::DamageRecords) || is_in_service || disk.state == State::Retired {
        return change(operator, name, by_groups).await;
    }
    let is_damaged = operator.shard_stats(look).await.iter().any(|shard| shard.damaged.is_some());
    if !is_damaged && !disk.is_failing() && plinth_meta::groups_that_need(map, disk.disk) == 0 {
        return change(operator, name, by_groups).await;
    }
    let without = stripes::require_unneeded(operator, look, disk, accepts_losses).await?;
    change(operator, name, AdminRequest::ReplaceUnneeded(ReplaceUnneeded { disk: disk.disk, without })).await
}

/// Takes a disk back, or all disks of a node or a failure domain that were declared lost. A failing disk must be named itself,
/// because taking it back also clears that mark.
pub(crate) async fn take_back(
    operator: &Operator,
    name: Option<&str>,
    domain: Option<&str>,
) -> Result<Report<answers::DiskChange>, Error> {
    let map = operator.look_confirmed().await?.map;
    let Some(nodes) = named_nodes(&map, name, domain)? else {
        let name = name.unwrap_or_default();
        return change(operator, name, AdminRequest::ReturnDisk(name.into())).await;
    };
    let lost = map.disks.iter().filter(|disk| nodes.contains(&disk.node) && disk.state == State::Failed);
    let (failing, sound): (Vec<&DiskRecord>, Vec<&DiskRecord>) = lost.partition(|disk| disk.is_failing());
    let mut done = Vec::new();
    for disk in &sound {
        let returned = change(operator, &disk.name, AdminRequest::ReturnDisk(disk.name.clone())).await;
        returned.map_err(|error| after_steps(error, &disk.name, &done, "taken back"))?;
        done.push(disk.name.clone());
    }
    let mut message = match done.is_empty() {
        true => format!("{} has no disk to take back: nothing was changed", name.or(domain).unwrap_or_default()),
        false => format!("{} taken back: each serves as soon as its node reports that it works", done.join(", ")),
    };
    if let Some(disk) = sound.iter().find(|disk| map.groups_of(disk.disk) == 0) {
        let pool = map.pools().option(disk.pool);
        message += &format!(
            ". Slots that were given away stay where they are; plinth layout plan{pool} --rebalance moves data back. If \
             objects are unreadable, plinth census run copies their fragments back first"
        );
    }
    for DiskRecord { name, .. } in failing {
        message +=
            &format!(". {name} was failing and stays declared lost; if it is healthy: plinth disk return {name}");
    }
    Ok(several(done, message))
}

/// Has disks emptied, or all disks of nodes.
pub(crate) async fn drain(operator: &Operator, args: &Drain) -> Result<Report<answers::DiskChange>, Error> {
    let request = DrainRequest { names: args.names.clone(), dry_run: args.dry_run };
    match operator.ask_leader(AdminRequest::Drain(request)).await? {
        AdminReply::Done(text) => {
            let answer = answers::DiskChange::Drained {
                names: args.names.clone(),
                dry_run: args.dry_run,
                message: text.clone(),
            };
            Ok(Report::done(answer, text))
        }
        _ => Err(unexpected_answer()),
    }
}

/// Removes nodes for good, one after another. The answer is about the first, and its message about all.
pub(crate) async fn node_remove(
    operator: &Operator,
    request: &super::requests::RemoveNode,
) -> Result<Report<answers::NodeChange>, Error> {
    let first = request.name.as_str();
    let names = || std::iter::once(first).chain(request.more.iter().map(String::as_str));
    // A mistyped name must not leave the command half done.
    let map = operator.map().await?;
    if let Some(name) = names().find(|name| map.nodes.iter().all(|node| node.name != *name)) {
        let text = format!("no node is named {name}; see plinth node list. Nothing was changed");
        return Err(Error::new(ErrorCode::NotFound, text));
    }
    // The nodes' disks are retired with them. The leader refuses those that have slots, but does not know of lost stripes.
    let is_named = |disk: &DiskRecord| map.node(disk.node).is_some_and(|node| names().any(|name| name == node.name));
    let is_unplaced = |disk: &DiskRecord| disk.state != State::Retired && map.groups_of(disk.disk) == 0;
    if let Some(disk) = map.disks.iter().find(|disk| is_named(disk) && is_unplaced(disk)) {
        stripes::guard(operator, &operator.look_confirmed().await?, disk).await?;
    }
    let leaving = Vec::from_iter(map.nodes.iter().filter(|node| names().any(|name| name == node.name)));
    let remains = super::remains::of_nodes(operator, &map, &leaving, request.lose_records).await?;
    let mut done = Vec::new();
    let mut messages = Vec::new();
    for name in names() {
        let reply = operator.ask_leader(AdminRequest::RemoveNode(name.to_owned())).await;
        let AdminReply::Done(text) = reply.map_err(|error| after_steps(error, name, &done, "removed"))? else {
            return Err(unexpected_answer());
        };
        done.push(name.to_owned());
        messages.push(text);
    }
    messages.extend(remains);
    Ok(nodes::changed(first, messages.join("\n")))
}

/// Lists all disks.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::DiskList>, Error> {
    let look = operator.look().await?;
    let disks = view::disks(&look.collected(None));
    let rows: Vec<Vec<String>> = disks.iter().map(view::DiskView::cells).collect();
    let mut text =
        table(&["DISK", "NODE", "STATE", "SIZE", "USED", "FILL", "DAMAGED", "GROUPS", "ID", "CLASS", "POOL"], &rows);
    for disk in &disks {
        if let Some(reason) = &disk.reason {
            text.push_str(&format!("{}: {reason}\n", disk.name));
        }
    }
    Ok(Report::done(answers::DiskList { items: disks, authoritative: look.confirmed }, look.marked(text)))
}

fn check_confirmation(name: &str, confirm: Option<&str>) -> Result<(), Error> {
    match confirm.is_some_and(|confirm| confirm != name) {
        true => Err(Error::new(ErrorCode::Invalid, format!("--confirm must repeat {name}. Nothing was changed"))),
        false => Ok(()),
    }
}

/// Retires a disk that no stripe needs; without a confirmation it only checks.
pub(crate) async fn retire(operator: &Operator, request: &RetireDisk) -> Result<Report<answers::DiskChange>, Error> {
    let name = &request.name;
    let confirm = request.confirm.as_deref();
    check_confirmation(name, confirm)?;
    let look = operator.look_confirmed().await?;
    require(&look.map, Feature::StateNotes)?;
    let disk = find_disk(&look.map, name)?;
    if !request.accept_losses || look.map.groups_of(disk.disk) > 0 {
        stripes::guard(operator, &look, disk).await?;
    }
    change(operator, name, AdminRequest::RetireDisk(RetireRequest { disk: disk.disk, dry_run: confirm.is_none() }))
        .await
}

/// Asks a disk's node which drive it is.
pub(crate) async fn locate(operator: &Operator, name: &str) -> Result<Report<answers::DiskPlace>, Error> {
    let look = operator.look().await?;
    let disk = find_disk(&look.map, name)?;
    let node = node_of(&look.map, disk)?;
    if node.address.ends_with(":0") {
        return Err(Error::new(ErrorCode::FixedInDemo, "a demo's disks are not devices"));
    }
    let AdminReply::Place(place) = operator.ask(node, &AdminRequest::LocateDisk(disk.disk), COMMAND_TIME_MAX).await?
    else {
        return Err(unexpected_answer());
    };
    let NodeRecord { name, domain, address, .. } = node.clone();
    let answer = answers::DiskPlace {
        disk: disk.name.clone(),
        node: name,
        domain,
        address,
        path: place.path,
        mount: place.mount_point,
        device: place.device,
        model: place.model,
        serial: place.serial,
    };
    let (value, subjects) =
        (Document::of(&answer).0, ["disk", "node", "domain", "address", "path", "mount", "device", "model", "serial"]);
    let lines =
        subjects.map(|subject| format!("{:<10} {}\n", subject.to_uppercase(), value[subject].as_str().unwrap_or("?")));
    Ok(Report::done(answer, lines.concat()))
}

/// Returns when and why a disk came into the state that is shown. That may be its node's doing.
async fn cause(operator: &Operator, look: &Look, disk: &DiskRecord) -> Option<Cause> {
    let of_node = nodes::note(operator, look, Member::Node(disk.node));
    match disk.state {
        State::Up if look.map.node(disk.node)?.state != State::Up => of_node.await.changed,
        State::Up if !look.collected(None).disk_serves(disk) => None,
        State::Up if !disk.leaving && disk.marks == [DiskMark::Cordoned] => of_node.await.cordon,
        _ => nodes::note(operator, look, Member::Disk(disk.disk)).await.changed,
    }
}

/// Destroys the content of a disk that no stripe needs; without a confirmation it only checks.
pub(crate) async fn wipe(
    operator: &Operator,
    name: &str,
    confirm: Option<&str>,
) -> Result<Report<answers::DiskChange>, Error> {
    check_confirmation(name, confirm)?;
    let look = operator.look_confirmed().await?;
    let disk = find_disk(&look.map, name)?;
    let node = node_of(&look.map, disk)?;
    if node.address.ends_with(":0") {
        return Err(Error::new(ErrorCode::FixedInDemo, "a demo's disks are fixed"));
    }
    stripes::guard(operator, &look, disk).await?;
    let request = |dry_run| AdminRequest::WipeDisk(WipeRequest { disk: disk.disk, dry_run });
    if confirm.is_some() && look.map.security().holds_back_wipe(disk.disk, operator.cluster_ms()) {
        // The second person is asked only about a disk that can be wiped.
        operator.ask(node, &request(true), COMMAND_TIME_MAX).await?;
        operator.change(AccessCommand::AllowWipe(disk.disk).into()).await?;
    }
    match operator.ask(node, &request(confirm.is_none()), COMMAND_TIME_MAX).await? {
        AdminReply::Done(mut text) => {
            if confirm.is_none() {
                text.push_str(&format!("; to destroy what is on it: plinth disk wipe {name} --confirm {name}"));
            }
            Ok(Report::done(
                answers::DiskChange::Changed {
                    disk: name.into(),
                    wiped: Some(confirm.is_some()),
                    message: text.clone(),
                },
                text,
            ))
        }
        _ => Err(unexpected_answer()),
    }
}

fn node_of<'a>(map: &'a ClusterMap, disk: &DiskRecord) -> Result<&'a NodeRecord, Error> {
    map.node(disk.node).ok_or_else(|| Error::new(ErrorCode::NotFound, format!("{} has no node", disk.name)))
}

fn find_disk<'a>(map: &'a ClusterMap, name: &str) -> Result<&'a DiskRecord, Error> {
    let found = map.disks.iter().find(|disk| disk.name == name || disk.disk.to_string() == name);
    found.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("no disk is named {name}; see plinth disk list")))
}

/// Most pages of degraded stripes that are read of a shard to count the fragments that one disk lacks.
const DEGRADED_PAGES_MAX: usize = 20;

/// Shows one disk.
pub(crate) async fn show(operator: &Operator, name: &str) -> Result<Report<answers::Disk>, Error> {
    let look = operator.look().await?;
    let disk = find_disk(&look.map, name)?;
    let mut facts = DiskFacts { details: details(operator, &look, disk).await, ..DiskFacts::default() };
    if look.confirmed {
        let (history, lacking) = tokio::join!(
            operator.client.query(GROUP_SYSTEM, Query::Disk(disk.disk), deadline()),
            count_missing(operator, &look.map, disk.disk)
        );
        facts.history = match history {
            Ok(Reply::Disk(history)) => Some(history),
            // Metadata nodes of an older version keep none.
            _ => None,
        };
        facts.lacking = lacking;
        facts.cause = cause(operator, &look, disk).await;
    }
    let collected = look.collected(None);
    let shown = disk_view::disk(&collected, disk, &facts).expect("the disk is one of the map's");
    let text = look.marked(shown.text());
    Ok(Report::done(answers::Disk { disk: shown, authoritative: look.confirmed }, text))
}

/// Asks a disk's node what it knows of it; nodes of a demo have no sockets, and its metadata nodes answer for them.
pub(crate) async fn details(operator: &Operator, look: &Look, disk: &DiskRecord) -> Option<DiskDetails> {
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
async fn count_missing(operator: &Operator, map: &ClusterMap, disk: DiskId) -> Option<MissingCount> {
    let mut lacking = MissingCount { fragments: 0, complete: true };
    for shard in &map.shards {
        let mut after = None;
        for page_number in 1.. {
            let query =
                DueQuery { before: HybridTime(u64::MAX), after, limit: LIST_ENTRIES_MAX, age_ms: None, lane: None };
            let Ok(Reply::FillIns(page)) = operator.client.query(shard.group, Query::FillIns(query), deadline()).await
            else {
                return None;
            };
            lacking.fragments += page.rows.iter().map(|row| disk_view::missing_on(map, disk, &row.stripe)).sum::<u64>();
            after = page.rows.last().map(|row| row.row.clone());
            if !page.more || after.is_none() {
                break;
            }
            if page_number >= DEGRADED_PAGES_MAX {
                lacking.complete = false;
                break;
            }
        }
    }
    Some(lacking)
}

/// Returns a warning if a node's new disk may replace a lost one of another pool. Once a plan has used it, its pool is fixed.
fn pool_advice(map: &ClusterMap, node: NodeId, added: Option<&DiskRecord>) -> Option<String> {
    let joined = added.map(|disk| disk.pool).unwrap_or_default();
    let is_lost = |disk: &&DiskRecord| disk.node == node && matches!(disk.state, State::Down | State::Failed);
    let lost = map.disks.iter().filter(is_lost).find(|disk| disk.pool != joined)?;
    let pool = map.pools().name(lost.pool);
    let name = added.map_or("DISK", |disk| &disk.name);
    Some(format!(
        "\nWARNING: {} is in the pool {pool}. If the new disk replaces it, run this before any plan: plinth pool add {pool} {name}",
        lost.name
    ))
}

/// Fails if a folder holds a disk of another node. The cluster does not register such a disk, and the node closes it again.
fn refuse_foreign(map: &ClusterMap, node: &NodeRecord, disk: &DiskRecord, path: &str) -> Result<(), Error> {
    if disk.node == node.node {
        return Ok(());
    }
    let owner = &node_of(map, disk)?.name;
    let text = format!("{path} holds {}, a disk of the node {owner}: put the drive back into that node", disk.name);
    Err(Error::new(ErrorCode::Conflict, text))
}

/// Has a storage node open one more folder as a disk.
pub(crate) async fn add(
    operator: &Operator,
    name: &str,
    path: &str,
    create: bool,
) -> Result<Report<answers::DiskChange>, Error> {
    let map = operator.map().await?;
    let node = find_node(&map, name)?;
    if node.address.ends_with(":0") {
        return Err(Error::new(
            ErrorCode::FixedInDemo,
            "a demo's disks are fixed; plinth init makes a cluster that grows",
        ));
    }
    if !node.roles.contains(&Role::Storage) {
        return Err(Error::new(
            ErrorCode::Invalid,
            format!("{name} keeps no disks: it does not have the role storage"),
        ));
    }
    let folder = DiskFolder { path: path.to_string(), create };
    match operator.ask(node, &AdminRequest::AddDiskFolder(folder), COMMAND_TIME_MAX).await? {
        AdminReply::Done(mut text) => {
            // The node's answer names the disk, and ends with the command that plans the default pool.
            let map = operator.map().await.unwrap_or(map.clone());
            let added = map.disks.iter().find(|disk| text.contains(&disk.disk.to_string()));
            if let Some(disk) = added {
                refuse_foreign(&map, node, disk, path)?;
                text = format!("The new disk is {}. {text}", disk.name);
            }
            text.extend(added.map(|disk| map.pools().option(disk.pool)));
            text.extend(pool_advice(&map, node.node, added));
            Ok(Report::done(
                answers::DiskChange::Added { node: name.into(), path: path.into(), message: text.clone() },
                text,
            ))
        }
        _ => Err(unexpected_answer()),
    }
}
