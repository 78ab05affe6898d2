//! Start-up of a voter: opens its Raft log, and each group's database, replica and tasks.

use super::proposer::Proposer;
use super::reads::Reads;
use super::voter::{Fenced, Inner, OpenGroup};
use super::voter_file::{self, LogPlan, VoterFile};
use crate::clock::NodeClock;
use crate::log::LogId;
use crate::log::handle::{GroupLog, LogConfig, NodeLog};
use crate::log::record::VoteWords;
use crate::mutex::lock;
use crate::raft::child::Nursery;
use crate::raft::group::RaftGroup;
use crate::raft::machine::{RegistryHook, Shard, ShardMachine};
use crate::raft::network::Wires;
use crate::retention::Retention;
use crate::room::Room;
use crate::voter_registry::VoterRegistry;
use crate::voter_starts::{self, Start};
use crate::{MetaConfig, MetaError};
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::cluster::ranges::Split;
use plinth_protocol::meta::{Query, Reply, VoterRecord};
use plinth_protocol::{GROUP_SYSTEM, GroupId, NodeId};
use plinth_state::store::file_system::Files;
use plinth_state::{Database, Reader};
use plinth_transport::Link;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use tokio::sync::mpsc::UnboundedSender;

/// The Raft log's folder in that of a voter.
pub(super) const LOG: &str = "log";
/// The folder in that of a voter which has one for each group.
pub(super) const GROUPS: &str = "groups";
/// Most groups on one voter.
const GROUPS_MAX: usize = 1024;

/// Opens the log of a voter. Returns the groups that are to be opened, too.
pub(super) async fn open_node(
    config: MetaConfig,
    link: Arc<dyn Link>,
    fenced: UnboundedSender<Fenced>,
    made: UnboundedSender<Split>,
) -> Result<(Arc<Inner>, BTreeSet<GroupId>), MetaError> {
    let env = config.env.clone();
    let opening = config.clone();
    let session = mix(config.seed ^ 0x5e55);
    let open = move || {
        let (log, voter) = open_log(&opening)?;
        let start = Start { boot: log.boot, session, log_end: log.log_end, floor: log.floor.load(Ordering::Acquire) };
        let starts = voter_starts::record(opening.env.files.as_ref(), &opening.folder, start);
        Ok((log, voter, starts))
    };
    let (log, voter, starts) = env.blocking(open).await?;
    let (lost, absent) = voter.map(|voter| (voter.lost, BTreeMap::from_iter(voter.absent))).unwrap_or_default();
    let voter_registry = VoterRegistry::new(config.node, log.log_id, log.boot, session, log.floor.clone());
    let voter_registry = Arc::new(voter_registry.with_starts(starts));
    voter_registry.set_lost(lost);
    let limits = config.limits.clone();
    let clock = Arc::new(NodeClock::new(config.node, env.clock.clone()));
    let wires = Arc::new(Wires {
        link,
        voter_registry: voter_registry.clone(),
        env,
        limits,
        clock,
        room: Room::default(),
        stalls: Default::default(),
        seed: config.seed,
        retention: Retention::default(),
        transfers: AtomicU64::new(0),
        confirmations: Default::default(),
        started: tokio::time::Instant::now(),
    });
    let mut groups = existing_groups(&config)?;
    groups.extend(log.known_groups());
    let clock = Some(wires.clock.clone());
    let inner = Arc::new(Inner {
        nursery: Arc::new(Nursery { groups: groups_folder(&config), making: Mutex::default(), made, clock }),
        config,
        wires,
        voter_registry,
        log: tokio::sync::Mutex::new(Some(log)),
        groups: RwLock::default(),
        conditions: Mutex::default(),
        absent: Mutex::new(absent),
        transit: Mutex::default(),
        shards: Mutex::default(),
        fenced,
        background: Mutex::default(),
        scrubbed: Mutex::new(super::repair::scrubbed::Scrubbed::new(tokio::time::Instant::now())),
        requests: AtomicU64::new(0),
        voters: tokio::sync::Mutex::default(),
        leaving: AtomicBool::new(false),
        quotas: Arc::default(),
        level: AtomicU32::new(0),
    });
    if let Some(found) = inner.config.found.as_ref().map(|found| found.map.clone()) {
        groups.extend(found_groups(&found, inner.config.node).into_keys());
    }
    groups.retain(|group| !inner.is_absent(*group));
    Ok((inner, groups))
}

/// Opens the log, or makes one. Returns the voter file of a log that was there, too.
fn open_log(config: &MetaConfig) -> Result<(NodeLog, Option<VoterFile>), MetaError> {
    let files = config.env.files.as_ref();
    let folder = log_folder(config);
    let log_id = u128::from(mix(config.seed)) << 64 | u128::from(mix(config.seed ^ 0x1065));
    let plan = voter_file::plan(files, &config.folder, &folder, config.cluster, config.node, log_id)?;
    match plan {
        LogPlan::Open(voter) => Ok((open_journal(config, None)?, Some(voter))),
        LogPlan::Format(log_id) => {
            let log = open_journal(config, Some(log_id))?;
            voter_file::confirm(files, &config.folder)?;
            Ok((log, None))
        }
    }
}

pub(super) fn log_folder(config: &MetaConfig) -> PathBuf {
    config.folder.join(LOG)
}

/// Opens the log that is there, or makes an empty one under an id.
pub(super) fn open_journal(config: &MetaConfig, format: Option<u128>) -> Result<NodeLog, MetaError> {
    let limits = &config.limits;
    NodeLog::open(LogConfig {
        node: config.node,
        cluster: config.cluster,
        folder: log_folder(config),
        format,
        segment_bytes: limits.log_segment_bytes,
        segment_count_max: limits.log_segments_max,
        cache_bytes_max: limits.log_cache_bytes,
        host: config.env.host.clone(),
    })
}

pub(super) fn groups_folder(config: &MetaConfig) -> PathBuf {
    config.folder.join(GROUPS)
}

pub(super) fn existing_groups(config: &MetaConfig) -> Result<BTreeSet<GroupId>, MetaError> {
    groups_in(config.env.files.as_ref(), &groups_folder(config))
}

pub(super) fn has_folder(config: &MetaConfig, group: GroupId) -> bool {
    existing_groups(config).is_ok_and(|groups| groups.contains(&group))
}

/// Returns the groups that have a folder.
pub(super) fn groups_in(files: &dyn Files, folder: &Path) -> Result<BTreeSet<GroupId>, MetaError> {
    let names = files.list(folder).map_err(MetaError::io("list the groups"))?;
    Ok(names.iter().filter_map(|name| name.parse().ok()).map(GroupId).collect())
}

/// Returns the groups of a founding map in which the node votes, with the addresses of their voters.
fn found_groups(map: &ClusterMap, node: NodeId) -> BTreeMap<GroupId, BTreeMap<NodeId, String>> {
    let addresses = |voters: &[NodeId]| -> BTreeMap<NodeId, String> {
        let address = |node: &NodeId| map.node(*node).map(|record| record.address.clone()).unwrap_or_default();
        voters.iter().map(|node| (*node, address(node))).collect()
    };
    let shards = map.shards.iter().map(|shard| (shard.group, shard.voters.as_slice()));
    std::iter::once((GROUP_SYSTEM, map.voters.as_slice()))
        .chain(shards)
        .filter(|(_, voters)| voters.contains(&node))
        .map(|(group, voters)| (group, addresses(voters)))
        .collect()
}

/// Opens a group, where it is not open: its database, its replica, its queues and tasks.
pub(super) async fn join(inner: &Arc<Inner>, group: GroupId) -> Result<Arc<OpenGroup>, MetaError> {
    let log = inner.log.lock().await;
    if let Ok(open) = inner.group(group) {
        return Ok(open);
    }
    let Some(log) = log.as_ref() else {
        return Err(MetaError::Stopped("the voter is stopping".into()));
    };
    if inner.is_absent(group) {
        return Err(MetaError::NoGroup(group));
    }
    if inner.open_groups().len() >= GROUPS_MAX {
        return Err(MetaError::Invalid(format!("more than {GROUPS_MAX} groups")));
    }
    let open = Arc::new(open_group(inner, group, log.group(group)).await?);
    inner.groups.write().unwrap_or_else(|e| e.into_inner()).insert(group, open.clone());
    Ok(open)
}

/// Refuses a database that lacks entries which the log no longer has: they were flushed before they were purged, so
/// the database was lost or rolled back, and what it would say is not what this voter has promised.
pub(super) fn check_database(node: NodeId, group: GroupId, log: &GroupLog, shard: &Shard) -> Result<(), MetaError> {
    match lost_entries(group, log.with_view(|view| view.purged), shard.flushed()) {
        Some(reason) => Err(MetaError::Damaged { node, reason }),
        None => Ok(()),
    }
}

/// Says what neither log nor database have any more: the log was purged up to one entry, the database ends with another.
pub(super) fn lost_entries(group: GroupId, purged: Option<LogId>, flushed: Option<LogId>) -> Option<String> {
    let purged = purged.filter(|purged| flushed.is_none_or(|flushed| flushed.index < purged.index))?;
    let held = flushed.map_or("nothing".to_owned(), |flushed| format!("entries up to {flushed}"));
    Some(format!("the database of {group} holds {held}, but the log was purged up to {purged}"))
}

/// Brings the log in line with rows that came from a peer, where a crash or a close came before that: what the log holds
/// up to the rows' end is done with, and where it holds another entry there, all of it was never committed.
pub(super) async fn reconcile(log: &GroupLog, shard: &Shard) -> Result<(), MetaError> {
    let Some(end) = shard.flushed() else { return Ok(()) };
    // A shard that a split has made continues its parent's terms.
    if log.with_view(|view| view.vote.is_none()) && end.term > 0 {
        log.save_vote(VoteWords { term: end.term, node: end.leader, committed: false }).await?;
    }
    let (purged, last, at_end) = log.with_view(|view| (view.purged, view.last(), view.id_at(end.index)));
    if at_end == Some(end) || purged.is_some_and(|purged| purged.index >= end.index) {
        return Ok(());
    }
    if last.is_some_and(|last| last.index >= end.index) {
        tracing::warn!(%end, "entries that were never committed are dropped from the log");
        log.truncate_after(purged).await?;
    }
    log.purge(end).await
}

async fn open_group(inner: &Arc<Inner>, group: GroupId, log: GroupLog) -> Result<OpenGroup, MetaError> {
    let (folder, shard, machine) = open_database(inner, group).await?;
    let opened = open_replica(inner, group, log, folder, shard.clone(), machine).await;
    // Whatever failed on the way: damage is why.
    opened.map_err(|error| match shard.damage() {
        Some(reason) => MetaError::DatabaseDamaged { group, reason },
        None => error,
    })
}

/// Makes the folder of a group, where it has none.
pub(super) async fn make_folder(inner: &Inner, group: GroupId) -> Result<PathBuf, MetaError> {
    let (files, nursery) = (inner.config.env.files.clone(), inner.nursery.clone());
    let make = move || {
        let (folder, _making) = (nursery.groups.join(group.0.to_string()), lock(&nursery.making));
        files.create_folder(&folder).map_err(MetaError::io("make a group's folder")).map(|()| folder)
    };
    inner.config.env.blocking(make).await
}

async fn open_database(inner: &Arc<Inner>, group: GroupId) -> Result<(PathBuf, Arc<Shard>, ShardMachine), MetaError> {
    let folder = make_folder(inner, group).await?;
    let hook = (group == GROUP_SYSTEM).then(|| registry_hook(inner.voter_registry.clone(), inner.wires.clock.clone()));
    let (env, database, nursery) = (inner.config.env.clone(), folder.clone(), inner.nursery.clone());
    let opening = move || Shard::open(group, env, database, hook).inspect(|(it, _)| drop(it.nursery.set(nursery)));
    let (shard, machine) = inner.config.env.blocking(opening).await?;
    Ok((folder, shard, machine))
}

async fn open_replica(
    inner: &Arc<Inner>,
    group: GroupId,
    log: GroupLog,
    folder: PathBuf,
    shard: Arc<Shard>,
    machine: ShardMachine,
) -> Result<OpenGroup, MetaError> {
    let config = &inner.config;
    check_database(config.node, group, &log, &shard)?;
    reconcile(&log, &shard).await?;
    if group == GROUP_SYSTEM {
        let records = voter_records(&shard.reader())?;
        inner.voter_registry.check_self(&records).map_err(|reason| MetaError::Damaged { node: config.node, reason })?;
    }
    let raft = RaftGroup::start(group, config.node, inner.wires.clone(), log, shard, machine, folder).await?;
    if let Some(found) = &config.found
        && let Some(voters) = found_groups(&found.map, config.node).get(&group)
    {
        raft.initialize(voters).await?;
    }
    let proposer = Proposer::new(raft.clone(), config.limits.clone(), inner.wires.clock.clone());
    let reads = Reads::new(raft.clone(), config.limits.queue_reads_max);
    let leader_changes = Arc::new(AtomicU64::new(0));
    let mut tasks = vec![
        tokio::spawn(proposer.clone().run()),
        tokio::spawn(reads.clone().run()),
        tokio::spawn(raft.clone().beat()),
        tokio::spawn(super::maintenance::keep(raft.clone(), proposer.clone(), config.found.is_some())),
        tokio::spawn(super::maintenance::watch(Arc::downgrade(inner), raft.clone(), leader_changes.clone())),
    ];
    if group != GROUP_SYSTEM {
        tasks.push(tokio::spawn(super::maintenance::tend(Arc::downgrade(inner), group)));
        tasks.push(tokio::spawn(super::splits::tend(Arc::downgrade(inner), group)));
    }
    let is_fenced = AtomicBool::new(false);
    Ok(OpenGroup {
        raft,
        proposer,
        reads,
        leader_changes,
        is_fenced,
        index_differs: AtomicBool::new(false),
        load: Default::default(),
        size: Default::default(),
        tasks,
    })
}

/// Keeps the voter registry and the clock in step with what group 0 holds, as far as this replica has applied it.
fn registry_hook(voter_registry: Arc<VoterRegistry>, clock: Arc<crate::clock::NodeClock>) -> RegistryHook {
    let turn = Mutex::new(());
    Arc::new(move |reader: &Reader<Database>| {
        let _turn = lock(&turn);
        // Rows that can't be read say nothing: what is known of the voters stays.
        if let Ok(records) = voter_records(reader) {
            voter_registry.set_recorded(records);
        }
        if let Ok(Reply::Map(map)) = reader.query(&Query::Map(None)) {
            clock.set_offset_ms(map.calendar.offset_ms());
            voter_registry.set_names(map.nodes.iter().map(|node| (node.node, node.name.clone())).collect());
            voter_registry.set_addresses(map.nodes.into_iter().map(|node| (node.node, node.address)).collect());
        }
    })
}

pub(super) fn voter_records(reader: &Reader<Database>) -> Result<Vec<VoterRecord>, MetaError> {
    match reader.query(&Query::Voters) {
        Ok(Reply::Voters(list)) => Ok(list.voters),
        Ok(_) => Ok(Vec::new()),
        Err(failure) => Err(MetaError::Database(format!("the voters can't be read: {failure}"))),
    }
}

/// Spreads a seed over 64 bits (splitmix64).
fn mix(seed: u64) -> u64 {
    let mut word = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Env;
    use crate::log::record::{EntryKind, LogEntry};

    const GROUP: GroupId = GroupId(1);

    fn id(term: u64, index: u64) -> LogId {
        LogId { term, leader: NodeId(term), index }
    }

    fn entries(ids: impl IntoIterator<Item = LogId>) -> Vec<LogEntry> {
        ids.into_iter().map(|id| LogEntry { id, kind: EntryKind::Membership, payload: vec![7; 9].into() }).collect()
    }

    fn env() -> Env {
        Env::system(Arc::new(|| 0), 1 << 20)
    }

    async fn opened(folder: &Path, format: Option<u128>) -> NodeLog {
        let config = LogConfig {
            node: NodeId(1),
            cluster: plinth_protocol::ClusterId(1),
            folder: folder.join("log"),
            format,
            segment_bytes: 256 << 10,
            segment_count_max: 16,
            cache_bytes_max: 0,
            host: plinth_journal::Host::system(),
        };
        env().blocking(move || NodeLog::open(config)).await.unwrap()
    }

    async fn append(log: &GroupLog, ids: impl IntoIterator<Item = LogId>) -> Result<(), MetaError> {
        log.append(entries(ids), Box::new(|_| {})).await?;
        log.settle().await
    }

    /// Returns rows that end with an entry, as the installation of a snapshot leaves them.
    fn rows_up_to(folder: &Path, end: LogId) -> Arc<Shard> {
        std::fs::create_dir(folder.join("groups")).unwrap();
        let (shard, mut machine) = Shard::open(GROUP, env(), folder.join("groups/1"), None).unwrap();
        machine.apply_blank(end);
        shard.flush().unwrap();
        shard
    }

    /// What a log holds before, and what is left of it: the last entry that was purged, and the last entry.
    type Case = (&'static str, Vec<LogId>, Option<LogId>, (Option<LogId>, Option<LogId>));

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_log_is_brought_in_line_with_rows_that_a_crash_left_ahead_of_it() {
        let end = id(2, 20);
        let run = |term, last| (1..=last).map(move |index| id(term, index)).collect::<Vec<_>>();
        let cases: [Case; 6] = [
            ("a log that never held anything", vec![], None, (Some(end), Some(end))),
            ("a log that ends before the rows", run(1, 10), None, (Some(end), Some(end))),
            ("entries that were never committed, up to the rows' end", run(1, 20), None, (Some(end), Some(end))),
            ("entries that were never committed, beyond it", run(1, 30), Some(id(1, 5)), (Some(end), Some(end))),
            ("the same entries, and later ones", run(2, 30), Some(id(2, 5)), (Some(id(2, 5)), Some(id(2, 30)))),
            ("a log that was purged beyond the rows", run(2, 30), Some(id(2, 25)), (Some(id(2, 25)), Some(id(2, 30)))),
        ];
        for (what, held, purged, left) in cases {
            let folder = tempfile::tempdir().unwrap();
            let shard = rows_up_to(folder.path(), end);
            let node = opened(folder.path(), Some(77)).await;
            let log = node.group(GROUP);
            append(&log, held).await.unwrap();
            if let Some(purged) = purged {
                log.purge(purged).await.unwrap();
            }
            reconcile(&log, &shard).await.unwrap();
            let view = |log: &GroupLog| log.with_view(|view| (view.purged, view.last()));
            assert_eq!(view(&log), left, "{what}");
            // What comes next is appended, and is still there after another start.
            let next = id(3, left.1.map_or(1, |last| last.index + 1));
            append(&log, [next]).await.unwrap_or_else(|error| panic!("{what}: {error}"));
            drop(log);
            node.close().await;
            let node = opened(folder.path(), None).await;
            let log = node.group(GROUP);
            assert_eq!(view(&log), (left.0, Some(next)), "{what}, after a restart");
            reconcile(&log, &shard).await.unwrap();
            assert_eq!(view(&log), (left.0, Some(next)), "{what}, a second time");
            drop(log);
            node.close().await;
        }
    }
}
