//! Handles operators' requests to drain, take back or retire a disk, and to remove a node.

use super::lost_disks::{COMMAND_MAX, move_slots, serves};
use super::states::decide;
use crate::node::voter::Inner;
use plinth_protocol::cluster::map::{ClusterMap, DiskMark, DiskRecord, Feature, NodeRecord, State};
use plinth_protocol::meta::{ClusterCommand, Command, DrainRequest, Member, Outcome, RetireRequest, SetLeaving};
use plinth_protocol::repair::damage::MarkDisk;
use plinth_protocol::{DiskId, Failure, FailureKind, GROUP_SYSTEM, Role};
use plinth_state::cluster::{racks, replacement};
use std::collections::BTreeSet;
use std::sync::Arc;

fn refuse<T>(kind: FailureKind, text: impl std::fmt::Display) -> Result<T, Failure> {
    Err(Failure::new(kind, format!("{text}. Nothing was changed")))
}

/// Returns the disks that a request names, each once: by their own names, or by that of their node.
pub fn named<'a>(map: &'a ClusterMap, names: &[String]) -> Result<Vec<&'a DiskRecord>, Failure> {
    let mut found: Vec<&DiskRecord> = Vec::new();
    for name in names {
        let node = map.nodes.iter().find(|node| node.name == *name && node.state != State::Retired);
        let is_named = |disk: &&DiskRecord| match node {
            Some(node) => disk.node == node.node && !replacement::is_lost(disk),
            None => disk.name == *name || disk.disk.to_string() == *name,
        };
        let before = found.len();
        found.extend(map.disks.iter().filter(is_named));
        if let Some(node) = node.filter(|_| found.len() == before) {
            // All that it had has been emptied.
            found.extend(map.disks.iter().filter(|disk| disk.node == node.node && disk.state == State::Retired));
        }
        if found.len() == before {
            let text = match node {
                Some(_) => format!("{name} has no disks to empty"),
                None => format!("no disk or node is named {name}; see plinth disk list"),
            };
            return refuse(FailureKind::NotFound, text);
        }
    }
    let mut seen = BTreeSet::new();
    found.retain(|disk| seen.insert(disk.disk));
    Ok(found)
}

fn names_of(disks: &[&DiskRecord]) -> String {
    disks.iter().map(|disk| disk.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Says why some placement groups still have a disk that goes, in a map in which all possible moves are made.
pub(crate) fn without_successor(after: &ClusterMap, goes: impl Fn(&DiskId) -> bool) -> Option<String> {
    let stuck = || after.pgs.iter().filter(|pg| pg.disks.iter().any(&goes));
    let code = stuck().map(|pg| pg.code).max_by_key(|code| code.width())?;
    let is_emptied = |node: &&NodeRecord| after.disks.iter().any(|disk| disk.node == node.node && goes(&disk.disk));
    let unnamed = racks::unnamed(after).into_iter().find(is_emptied).map(|node| {
        let command = racks::naming_command(node);
        format!(". {} counts as a rack of its own. If it shares a rack, name that first: plinth {command}", node.name)
    });
    Some(format!(
        "{} placement groups would find no disk with room in another failure domain. Their code {code} has {} fragments, which \
         must stay spread as widely as they are, even if new objects get another code: add a storage node first, or repack to a narrower code \
         and wait until they have left the map{}",
        stuck().count(),
        code.width(),
        unnamed.unwrap_or_default()
    ))
}

/// Says why disks can't be emptied, where that is so: `after` is the map as it would be then.
fn obstacle(map: &ClusterMap, after: &ClusterMap, disks: &[&DiskRecord]) -> Option<String> {
    if let Some(disk) = disks.iter().find(|disk| !serves(map, disk) && disk.state != State::Retired) {
        return Some(format!(
            "{} does not serve: start its node, or declare it lost: plinth disk replace {}",
            disk.name, disk.name
        ));
    }
    let ids: BTreeSet<DiskId> = disks.iter().map(|disk| disk.disk).collect();
    if let Some(why) = without_successor(after, |disk| ids.contains(disk)) {
        return Some(why);
    }
    let used = |disk: &DiskRecord| disk.used_bytes.unwrap_or(0);
    map.pools().ids().find_map(|pool| {
        // Those that are being emptied already have had their room counted.
        let sources = disks.iter().filter(|disk| !disk.leaving && disk.pool == pool);
        let to_move = sources.map(|disk| used(disk)).fold(0, u64::saturating_add);
        let targets = after.disks.iter().filter(|disk| disk.state == State::Up && !disk.leaving && disk.pool == pool);
        let room = targets.map(|disk| disk.write_stop().saturating_sub(used(disk))).fold(0, u64::saturating_add);
        (to_move > room).then(|| {
            format!("{} MiB are to be moved, and the other disks have room for {} MiB", to_move >> 20, room >> 20)
        })
    })
}

/// Has disks emptied. Refused where the others can't take what they hold.
pub(crate) async fn drain(inner: &Arc<Inner>, request: &DrainRequest) -> Result<String, Failure> {
    let map = inner.cluster_map().await?;
    if !map.has(Feature::SlotMoves) {
        return refuse(FailureKind::Conflict, "some metadata nodes run an older version: upgrade them first");
    }
    let disks = named(&map, &request.names)?;
    if disks.iter().all(|disk| disk.state == State::Retired) {
        return Ok(format!("{} emptied and retired already: nothing was changed", names_of(&disks)));
    }
    let ids: Vec<DiskId> = disks.iter().map(|disk| disk.disk).collect();
    let mut after = map.clone();
    after.disks.iter_mut().filter(|disk| ids.contains(&disk.disk)).for_each(|disk| disk.leaving = true);
    replacement::foresee(&mut after);
    if let Some(why) = obstacle(&map, &after, &disks) {
        return refuse(FailureKind::Conflict, why);
    }
    let (names, moves) = (names_of(&disks), after.slot_moves().saturating_sub(map.slot_moves()));
    let bytes: u64 = disks.iter().filter_map(|disk| disk.used_bytes).fold(0, u64::saturating_add);
    // As last reported, which may be a while ago.
    let amount = if bytes >> 20 == 0 { String::new() } else { format!("about {} MiB in ", bytes >> 20) };
    let what = format!("{amount}{moves} placement groups go to other disks");
    if request.dry_run {
        return Ok(format!("{names} can be emptied: {what}. Nothing was changed"));
    }
    let leave = Command::Cluster(ClusterCommand::SetLeaving(SetLeaving { disks: ids, leaving: true }));
    if let Outcome::Refused(refusal) = inner.command(GROUP_SYSTEM, leave, COMMAND_MAX).await? {
        return refuse(FailureKind::Conflict, refusal.text);
    }
    move_slots(inner, None).await?;
    Ok(format!(
        "{names}: {what}. Leave the disk and its node running until plinth disk list shows RETIRED; plinth status tells how \
         much is left"
    ))
}

/// Takes a disk back that was declared lost or is being emptied.
pub(crate) async fn take_back(inner: &Arc<Inner>, name: &str) -> Result<String, Failure> {
    let map = inner.cluster_map().await?;
    let names = [name.to_owned()];
    let Some(disk) = map.disks.iter().find(|disk| disk.name == name || disk.disk.to_string() == name) else {
        return named(&map, &names)
            .and_then(|_| refuse(FailureKind::Invalid, format!("{name} is a node: name its disk")));
    };
    match disk.state {
        State::Retired => {
            let text = format!(
                "{name} is permanently retired. If objects are lost, keep it for plinth recover scan. Otherwise empty its \
                 folder and add it as a new disk (plinth disk add)"
            );
            return refuse(FailureKind::Conflict, text);
        }
        State::Failed => {}
        _ if disk.leaving => {}
        _ => return Ok(format!("{name} is neither declared lost nor being drained: nothing was changed")),
    }
    if disk.is_failing() {
        let (disk, mark) = (disk.disk, DiskMark::Failing);
        let unmark = MarkDisk { disk, mark, is_set: false, node: None, reason: String::new() };
        inner.command(GROUP_SYSTEM, ClusterCommand::MarkDisk(unmark).into(), COMMAND_MAX).await?;
    }
    if disk.leaving {
        let stay = SetLeaving { disks: vec![disk.disk], leaving: false };
        if let Outcome::Refused(refusal) =
            inner.command(GROUP_SYSTEM, Command::Cluster(ClusterCommand::SetLeaving(stay)), COMMAND_MAX).await?
        {
            return refuse(FailureKind::Conflict, refusal.text);
        }
    }
    let when = match disk.state {
        // Its node knows whether it works: the next report says so.
        State::Failed => {
            decide(inner, Member::Disk(disk.disk), State::Down, "an operator has returned it to service").await?;
            "is taken back as soon as its node reports that it works, within seconds"
        }
        _ if disk.is_failing() => "stays, if its node was restarted since it found the damage",
        _ => "stays",
    };
    Ok(format!(
        "{name} {when}. Slots that it has given away stay where they are; plinth layout plan --rebalance \
         moves data back to it. If objects are unreadable, plinth census run copies their fragments back first"
    ))
}

/// Lets go of a disk for good. Refused while anything may still be read from it.
pub(crate) async fn retire(inner: &Arc<Inner>, request: &RetireRequest) -> Result<String, Failure> {
    let map = inner.cluster_map().await?;
    let Some(disk) = map.disk(request.disk) else {
        return refuse(FailureKind::NotFound, format!("there is no disk {}", request.disk));
    };
    let (name, groups) = (&disk.name, map.groups_of(disk.disk));
    if disk.state == State::Retired {
        return Ok(format!("{name} was retired before: nothing was changed"));
    }
    if groups > 0 && disk.leaving && serves(&map, disk) {
        return refuse(FailureKind::Conflict, format!("{name} is still being emptied: plinth job show relocation"));
    }
    if groups > 0 {
        let remedy = if serves(&map, disk) { "drain" } else { "replace" };
        let text = format!("{groups} placement groups would lose a disk: plinth disk {remedy} {name} first");
        return refuse(FailureKind::Conflict, text);
    }
    let is_rebuilding = map.pgs.iter().flat_map(|pg| &pg.moved).any(|moved| moved.from.is_none() && !moved.settled);
    if is_rebuilding {
        let text = format!("fragments are still being rebuilt, and {name} may have some: plinth job watch repair");
        return refuse(FailureKind::Conflict, text);
    }
    if request.dry_run {
        return Ok(format!(
            "{name} can be permanently retired: plinth disk retire {name} --confirm {name}. Nothing was changed"
        ));
    }
    decide(inner, Member::Disk(disk.disk), State::Retired, "an operator has retired it").await?;
    Ok(format!("{name} is permanently retired. If it is still mounted, plinth disk wipe {name} destroys what is on it"))
}

/// Removes a node that holds nothing any more, for good.
pub(crate) async fn remove_node(inner: &Arc<Inner>, name: &str) -> Result<String, Failure> {
    let map = inner.cluster_map().await?;
    let Some(node) = map.nodes.iter().find(|node| node.name == name) else {
        return refuse(FailureKind::NotFound, format!("no node is named {name}; see plinth node list"));
    };
    if node.state == State::Retired {
        return Ok(format!("{name} was removed before: nothing was changed"));
    }
    if map.set_of(node.node).is_some() || map.shards.iter().any(|shard| shard.voters.contains(&node.node)) {
        return refuse(FailureKind::Conflict, format!("{name} votes: plinth raft remove {name} first"));
    }
    let is_needed =
        |disk: &&DiskRecord| disk.node == node.node && disk.state != State::Retired && map.groups_of(disk.disk) > 0;
    let needed: Vec<&DiskRecord> = map.disks.iter().filter(is_needed).collect();
    if !needed.is_empty() {
        let remedy = match () {
            () if needed.iter().all(|disk| replacement::is_lost(disk)) => {
                "no other disks have taken their place yet; see plinth job show repair".to_owned()
            }
            () if node.state == State::Up => format!("plinth node drain {name} first"),
            () => format!("start it and run plinth node drain {name}, or if it is lost: plinth disk replace {name}"),
        };
        let text = format!("{name} holds data on {}: {remedy}", names_of(&needed));
        return refuse(FailureKind::Conflict, text);
    }
    if node.state == State::Up {
        return refuse(FailureKind::Conflict, format!("{name} still runs: stop its process first"));
    }
    for disk in map.disks.iter().filter(|disk| disk.node == node.node && disk.state != State::Retired) {
        decide(inner, Member::Disk(disk.disk), State::Retired, "its node was removed").await?;
    }
    decide(inner, Member::Node(node.node), State::Retired, "an operator has removed it").await?;
    let role = if node.roles.contains(&Role::Storage) { " and its disks" } else { "" };
    Ok(format!("{name}{role} removed: it can't come back under its identity"))
}
