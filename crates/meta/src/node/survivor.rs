//! Disaster recovery from one surviving voter, after the majority is lost for good: `plinth raft recover`.
//!
//! The command works offline, on the folder of a stopped voter. It appends two entries to each group's log: a
//! membership of this voter alone, and a [`Recovery`], which tells the state machine the same. At its next start the
//! voter elects itself, and its whole log is committed. So openraft sees nothing unusual: a log that ends with a
//! membership change.
//!
//! Among several sets a recovery concerns the voter's own. The others may hold entries that it lacks: as learners of the system
//! group, or by a move. So the terms skip ahead, and so does each group's log, which then sends such nodes a snapshot.
//!
//! Old voters may come back, and two of three are a majority. They must be refused even before the entries are applied,
//! so the voter file lists them. The file is written before the first log changes, with a flag that a recovery is under
//! way, and again after the last. In between the voter does not start, and the command can be repeated.

use super::groups::{self, check_database, existing_groups, groups_folder, log_folder, reconcile, voter_records};
use super::voter_file::{self, VoterFile};
use crate::log::LogId;
use crate::log::handle::{GroupLog, NodeLog};
use crate::log::record::{EntryKind, LogEntry, VoteWords};
use crate::raft::child::Nursery;
use crate::raft::machine::Shard;
use crate::raft::words::{MembershipWords, StoredMembershipWords};
use crate::voter_registry::VoterRegistry;
use crate::{MetaConfig, MetaError};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::cluster::sets::FIRST_SET;
use plinth_protocol::meta::{ClusterCommand, Command, Mutation, Query, Recovery, Reply};
use plinth_protocol::wire::Wire;
use plinth_protocol::{GROUP_SYSTEM, GroupId, HybridTime, NodeId, RequestId, Role};
use plinth_state::machine::log_entry::{BatchBuilder, decode_batch, encode_mutation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a group's last entries may take to become durable: a log without room keeps them waiting.
const APPEND_TIME_MAX: Duration = Duration::from_secs(30);
/// Terms and entries that the lost voters may have reached beyond this log.
const TERMS_SKIPPED: u64 = 1_000_000;
const ENTRIES_SKIPPED: u64 = 1_000_000_000;

/// What a voter holds that may be all that is left of a cluster's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survivor {
    /// The cluster's name.
    pub cluster: String,
    /// The voter's name.
    pub name: String,
    /// Its set, if the cluster has several.
    pub set: Option<u32>,
    /// The groups that go on from it.
    pub groups: Vec<HeldGroup>,
    /// The shards of which it is only a learner, because a move was bringing them here or taking them away. The other set may
    /// still serve such a shard, or may have left it to the lost voters. This voter can't tell which.
    pub moving: Vec<GroupId>,
    /// The other voters and learners.
    pub others: Vec<OtherVoter>,
    /// Whether the voter is the only one of all groups, so that there is nothing to recover.
    pub is_alone: bool,
    /// Whether a recovery has begun and not ended.
    pub is_interrupted: bool,
}

/// What a voter holds of one group. The log that reaches farthest has the highest term and, of those, the highest index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldGroup {
    /// The group.
    pub group: GroupId,
    /// The term of the last entry.
    pub term: u64,
    /// The number of the last entry.
    pub last: u64,
    /// The time of the last command, in the group's own time.
    pub time: HybridTime,
    /// Who votes in the group, as this voter knows.
    pub voters: Vec<NodeId>,
}

/// Another member of the groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherVoter {
    /// Its id.
    pub node: NodeId,
    /// Its name; its id where the map does not have it.
    pub name: String,
    /// Where it was last known.
    pub address: String,
    /// Whether it has other roles, too: a recovery denies it, and its disks may be sound.
    pub has_other_roles: bool,
}

/// Looks at a stopped voter: what it holds, and who else voted. Opens log and databases as a start does, and changes
/// nothing of what they hold. Fails with `Damaged` or `DatabaseDamaged` where nothing can be recovered from it, with
/// `Locked` where it runs.
pub fn look(config: &MetaConfig) -> BoxFuture<'_, Result<Survivor, MetaError>> {
    Box::pin(async move {
        let (voter, log) = open(config).await?;
        let found = survey(config, &voter, &log, &[]).await;
        log.close().await;
        found
    })
}

/// Makes a stopped voter the only one of its groups, and returns what it was before. Does nothing where it is. `cluster`
/// must be the cluster's name. After a failure on the way the voter does not start until this has been repeated.
pub fn recover<'a>(config: &'a MetaConfig, cluster: &'a str) -> BoxFuture<'a, Result<Survivor, MetaError>> {
    recover_taking(config, cluster, &[])
}

/// As [`recover`]. Of the [`Survivor::moving`] shards, those in `taken` go on from this voter too.
pub fn recover_taking<'a>(
    config: &'a MetaConfig,
    cluster: &'a str,
    taken: &'a [GroupId],
) -> BoxFuture<'a, Result<Survivor, MetaError>> {
    Box::pin(async move {
        let (voter, log) = open(config).await?;
        let recovered = go_on_alone(config, cluster, voter, &log, taken).await;
        log.close().await;
        recovered
    })
}

async fn open(config: &MetaConfig) -> Result<(VoterFile, NodeLog), MetaError> {
    let opening = config.clone();
    let open = move || {
        let (files, folder) = (opening.env.files.as_ref(), &opening.folder);
        let voter = voter_file::read(files, folder, &log_folder(&opening), opening.cluster, opening.node)?;
        let nobody = || MetaError::Refused(format!("{} holds no voter that has ever started", folder.display()));
        let voter = voter.ok_or_else(nobody)?;
        Ok((voter, groups::open_journal(&opening, None)?))
    };
    config.env.blocking(open).await
}

async fn open_rows(config: &MetaConfig, group: GroupId) -> Result<Arc<Shard>, MetaError> {
    let (env, folder) = (config.env.clone(), groups_folder(config).join(group.0.to_string()));
    // Nothing is applied here: the rows are enough.
    config.env.blocking(move || Ok(Shard::open(group, env, folder, None)?.0)).await
}

async fn survey(
    config: &MetaConfig,
    voter: &VoterFile,
    log: &NodeLog,
    taken: &[GroupId],
) -> Result<Survivor, MetaError> {
    let mut known = existing_groups(config)?;
    known.extend(log.known_groups());
    let map = system_map(config, log).await?;
    let own = map.set_of(config.node).unwrap_or(FIRST_SET);
    let is_foreign = |group: &GroupId| match map.shards.iter().find(|shard| shard.group == *group) {
        Some(shard) => !shard.concerns(own),
        None => *group == GROUP_SYSTEM && own != FIRST_SET,
    };
    known.retain(|group| voter.absent.iter().all(|(absent, _)| absent != group));
    // The rows of the system group may be older than the move that has brought a shard here.
    let foreign = BTreeSet::from_iter(known.extract_if(.., is_foreign).filter(|group| *group != GROUP_SYSTEM));
    let shards = needed_groups(&map, own, voter, &known);
    let named = shards.iter().copied();
    if let Some(missing) = { named }.find(|group| !known.contains(group)) {
        let text = format!("this node has nothing of {missing}: recover from another one. Nothing was changed");
        return Err(MetaError::Refused(text));
    }
    let (mut held, mut moving, mut members) = (Vec::new(), Vec::new(), BTreeMap::new());
    for id in known.union(&foreign) {
        let Some((group, membership)) = survey_group(config, *id, &log.group(*id)).await? else { continue };
        // A move may have taken a shard away, or not have brought it yet.
        let is_moving = !map.sets.is_empty() && *id != GROUP_SYSTEM && !group.voters.contains(&config.node);
        moving.extend(is_moving.then_some(*id));
        let goes_on = if is_moving { taken.contains(id) } else { known.contains(id) };
        if goes_on {
            held.push(group);
            members.extend(membership.nodes);
        }
    }
    // A learner that has only just joined has a folder and nothing in it.
    if let Some(missing) = shards.into_iter().find(|group| held.iter().all(|held| held.group != *group)) {
        let text = format!("this node holds nothing of {missing} yet: recover from another one. Nothing was changed");
        return Err(MetaError::Refused(text));
    }
    let is_alone = !voter.is_recovering && held.iter().all(|group| group.voters == [config.node]);
    let nodes =
        map.all_sets().into_iter().filter(|set| set.number == own).flat_map(|set| set.nodes).collect::<Vec<_>>();
    let unheard = voter.lost.iter().chain(&nodes).filter(|node| !is_alone && !members.contains_key(node));
    let unheard: Vec<NodeId> = unheard.copied().collect();
    members.extend(unheard.into_iter().map(|node| (node, String::new())));
    members.retain(|node, _| *node != config.node && map.set_of(*node).is_none_or(|set| set == own));
    Ok(Survivor {
        name: map.node(config.node).map_or_else(|| config.node.to_string(), |record| record.name.clone()),
        set: (!map.sets.is_empty()).then_some(own),
        groups: held,
        moving,
        others: members.into_iter().map(|(node, address)| other_voter(&map, node, address)).collect(),
        is_alone,
        is_interrupted: voter.is_recovering,
        cluster: map.name,
    })
}

/// Returns the groups without which a set can't go on from a voter.
fn needed_groups(map: &ClusterMap, set: u32, voter: &VoterFile, known: &BTreeSet<GroupId>) -> Vec<GroupId> {
    let stays = |shard: &&ShardRecord| {
        // The map may be older than a replica's departure.
        let has_left = voter.absent.iter().any(|(group, floor)| *group == shard.group && *floor > 0);
        shard.set() == set && shard.destination() == set && (shard.moving.is_some() || !has_left)
    };
    // A shard whose split has not reached this voter is split off again after the recovery, from a parent that is here.
    let is_made_again = |shard: &ShardRecord| {
        let parent = map.shards.iter().find(|parent| Some(parent.group) == shard.parent);
        !known.contains(&shard.group) && parent.is_some_and(|parent| parent.set() == set)
    };
    let shards = map.shards.iter().filter(stays).filter(|shard| !is_made_again(shard)).map(|shard| shard.group);
    (set == FIRST_SET).then_some(GROUP_SYSTEM).into_iter().chain(shards).collect()
}

fn other_voter(map: &ClusterMap, node: NodeId, address: String) -> OtherVoter {
    let record = map.node(node);
    OtherVoter {
        node,
        name: record.map_or_else(|| node.to_string(), |record| record.name.clone()),
        address: record.map_or(address, |record| record.address.clone()),
        has_other_roles: record.is_some_and(|record| record.roles != [Role::Meta]),
    }
}

/// Returns the map that the rows of the system group hold or, where they were never flushed, the one that the cluster began
/// with. Makes sure that this voter's log is the one that the system group knows.
async fn system_map(config: &MetaConfig, log: &NodeLog) -> Result<ClusterMap, MetaError> {
    let rows = open_rows(config, GROUP_SYSTEM).await?;
    let reader = rows.reader();
    let own = VoterRegistry::new(config.node, log.log_id, log.boot, 0, log.floor.clone());
    let damaged = |reason| MetaError::Damaged { node: config.node, reason };
    own.check_self(&voter_records(&reader)?).map_err(damaged)?;
    let founding = config.found.as_ref().map(|found| found.map.clone());
    let map = match reader.query(&Query::Map(None)) {
        Ok(Reply::Map(map)) => Some(map),
        _ => founding,
    };
    drop(reader);
    config.env.drop_away(rows).await?;
    map.ok_or_else(|| MetaError::Refused("this node has no map of the cluster: recover from another one".into()))
}

/// Returns what is there of a group, and its members; none where it never took part.
async fn survey_group(
    config: &MetaConfig,
    group: GroupId,
    log: &GroupLog,
) -> Result<Option<(HeldGroup, MembershipWords)>, MetaError> {
    let rows = open_rows(config, group).await?;
    check_database(config.node, group, log, &rows)?;
    let last = log.with_view(|view| view.last()).max(rows.flushed());
    let membership = membership(log, &rows).await?;
    let time = log.time().max(rows.time());
    config.env.drop_away(rows).await?;
    let Some(LogId { term, index, .. }) = last else { return Ok(None) };
    let voters: BTreeSet<NodeId> = membership.configs.iter().flatten().copied().collect();
    let held = HeldGroup { group, term, last: index, time, voters: voters.into_iter().collect() };
    Ok(Some((held, membership)))
}

/// Returns the last membership that the log holds or, where it has none that is newer, the one in the rows.
async fn membership(log: &GroupLog, rows: &Shard) -> Result<MembershipWords, MetaError> {
    let stored = rows.reader().applied()?.membership;
    let stored = stored.map(|bytes| StoredMembershipWords::decode(&bytes)).transpose()?;
    let applied = stored.as_ref().and_then(|stored| stored.at).map(|at| at.index);
    let newest = log.with_view(|view| {
        let memberships = view.slots(0..u64::MAX).filter(|slot| slot.kind == EntryKind::Membership);
        memberships.map(|slot| slot.id.index).max()
    });
    if let Some(index) = newest.filter(|index| Some(*index) > applied) {
        let entries = log.read(index..index + 1, usize::MAX).await?;
        let entry = entries.first().ok_or_else(|| MetaError::Corrupt(format!("the log lacks entry {index}")))?;
        return Ok(MembershipWords::decode(&entry.payload)?);
    }
    let nobody = MembershipWords { configs: Vec::new(), nodes: BTreeMap::new() };
    Ok(stored.map_or(nobody, |stored| stored.membership))
}

async fn go_on_alone(
    config: &MetaConfig,
    cluster: &str,
    voter: VoterFile,
    log: &NodeLog,
    taken: &[GroupId],
) -> Result<Survivor, MetaError> {
    let found = survey(config, &voter, log, taken).await?;
    if found.cluster != cluster {
        let text = format!("the cluster's name is {}, not {cluster}. Nothing was changed", found.cluster);
        return Err(MetaError::Refused(text));
    }
    if found.is_alone {
        return Ok(found);
    }
    let lost: Vec<NodeId> = found.others.iter().map(|other| other.node).collect();
    let begun = VoterFile { lost: lost.clone(), is_recovering: true, ..voter };
    rewrite(config, begun.clone()).await?;
    // A new shard inherits the voters from before the recovery, so the splits in the logs come first.
    let (mut found, mut applied) = (found, BTreeSet::from([GROUP_SYSTEM]));
    while let Some(group) = found.groups.iter().map(|held| held.group).find(|group| !applied.contains(group)) {
        applied.insert(group);
        let entries = unapplied(config, group, &log.group(group)).await?;
        if entries.iter().any(is_split) {
            apply(config, group, entries).await?;
            found.groups = survey(config, &begun, log, taken).await?.groups;
        }
    }
    let shards = found.groups.iter().map(|held| held.group).filter(|it| *it != GROUP_SYSTEM && found.set.is_some());
    let recovery = Recovery { node: config.node, lost, at_ms: (config.env.clock)(), groups: shards.collect() };
    for group in found.groups.iter().map(|held| held.group) {
        let last = go_on_in_group(config, group, &log.group(group), &recovery, found.set.is_some()).await?;
        if found.set.is_some() {
            let mut entries = unapplied(config, group, &log.group(group)).await?;
            let id = LogId { index: last.index + ENTRIES_SKIPPED, ..last };
            entries.push(LogEntry { id, kind: EntryKind::Blank, payload: Bytes::new() });
            apply(config, group, entries).await?;
        }
    }
    rewrite(config, VoterFile { is_recovering: false, ..begun }).await?;
    Ok(found)
}

/// Returns the entries of a group's log that its rows lack.
async fn unapplied(config: &MetaConfig, group: GroupId, log: &GroupLog) -> Result<Vec<LogEntry>, MetaError> {
    let rows = open_rows(config, group).await?;
    reconcile(log, &rows).await?;
    let first = rows.flushed().map_or(0, |flushed| flushed.index + 1);
    config.env.drop_away(rows).await?;
    log.read(first..log.with_view(|view| view.next_index()), usize::MAX).await
}

fn is_split(entry: &LogEntry) -> bool {
    let splits = |mutation: &Mutation| matches!(mutation.command, Command::Shard(ShardCommand::Split(_)));
    entry.kind == EntryKind::Batch && decode_batch(&entry.payload).is_ok_and(|(_, batch)| batch.iter().any(splits))
}

/// Applies entries to a group's rows, durably.
async fn apply(config: &MetaConfig, group: GroupId, entries: Vec<LogEntry>) -> Result<(), MetaError> {
    let (env, groups) = (config.env.clone(), groups_folder(config));
    let folder = groups.join(group.0.to_string());
    let (rows, mut machine) = config.env.blocking(move || Shard::open(group, env, folder, None)).await?;
    let made = tokio::sync::mpsc::unbounded_channel().0;
    drop(rows.nursery.set(Arc::new(Nursery { groups, making: Default::default(), made, clock: None })));
    machine.apply_offline(entries).await?;
    config.env.drop_away(machine).await?;
    config.env.blocking(move || rows.flush().map(drop)).await
}

async fn rewrite(config: &MetaConfig, voter: VoterFile) -> Result<(), MetaError> {
    let (files, folder) = (config.env.files.clone(), config.folder.clone());
    config.env.blocking(move || voter_file::rewrite(files.as_ref(), &folder, &voter)).await
}

/// Ends a group's log with a membership of this voter alone and with the recovery, as a leader of a later term would.
/// Returns the last entry.
async fn go_on_in_group(
    config: &MetaConfig,
    group: GroupId,
    log: &GroupLog,
    recovery: &Recovery,
    has_sets: bool,
) -> Result<LogId, MetaError> {
    let node = config.node;
    let rows = open_rows(config, group).await?;
    reconcile(log, &rows).await?;
    let mut nodes = membership(log, &rows).await?.nodes;
    // The nodes of other sets stay learners of the system group.
    nodes.retain(|other, _| *other == node || (group == GROUP_SYSTEM && !recovery.lost.contains(other)));
    nodes.entry(node).or_default();
    let time = log.time().max(rows.time()).next();
    config.env.drop_away(rows).await?;
    let (voted, last, next) = log.with_view(|view| {
        (view.vote.as_ref().map_or(0, |vote| vote.term), view.last().map_or(0, |last| last.term), view.next_index())
    });
    let term = voted.max(last) + if has_sets { TERMS_SKIPPED } else { 1 };
    log.save_vote(VoteWords { term, node, committed: true }).await?;
    let alone = MembershipWords { configs: vec![vec![node]], nodes };
    let entry = |index, kind, payload| LogEntry { id: LogId { term, leader: node, index }, kind, payload };
    let entries = vec![
        entry(next, EntryKind::Membership, alone.to_bytes()),
        entry(next + 1, EntryKind::Batch, batch(config, group, recovery, time)),
    ];
    let (done, durable) = oneshot::channel();
    log.append(entries, Box::new(move |result| drop(done.send(result)))).await?;
    let stopped = |why: &str| MetaError::Stopped(format!("the log of {group} can't be written: {why}"));
    match tokio::time::timeout(APPEND_TIME_MAX, durable).await {
        Ok(Ok(result)) => {
            result.map(|()| LogId { term, leader: node, index: next + 1 }).map_err(|reason| stopped(&reason))
        }
        Ok(Err(_)) => Err(stopped("its thread has ended")),
        Err(_) => Err(stopped("it has no room")),
    }
}

fn batch(config: &MetaConfig, group: GroupId, recovery: &Recovery, time: HybridTime) -> Bytes {
    let request = RequestId(u128::from(recovery.at_ms) << 80 | u128::from(config.seed) << 16);
    let command = Command::Cluster(ClusterCommand::Recover(recovery.clone()));
    let mutation = Mutation {
        group,
        request,
        writer: None,
        token: None,
        command,
        issued: None,
        seen: None,
        actor: None,
        is_room_sought: false,
    };
    let mut batch = BatchBuilder::with_capacity(0);
    batch.push(&encode_mutation(&mutation));
    batch.finish(time)
}
