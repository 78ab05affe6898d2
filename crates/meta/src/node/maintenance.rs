//! Periodic maintenance by a voter: every replica keeps its log short; the leader of the system group also
//! founds the cluster, records voters and runs the failure detector.

use super::cluster::failure_detector::{FailureDetector, Ping, watched};
use super::cluster::lost_disks::{self, LostDisks};
use super::gc::fences::Fences;
use super::proposer::Proposer;
use super::voter::Inner;
use crate::MetaError;
use crate::raft::group::RaftGroup;
use crate::room::Sizes;
use plinth_env::{RarePath, reached};
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, Feature, NodeRecord};
use plinth_protocol::cluster::map::{MetaSet, PlacementGroup, ShardRecord};
use plinth_protocol::meta::{
    ClusterCommand, Command, JobCommand, MOVED_GROUPS_MAX, Member, MovedGroup, Outcome, Query, RULES_STRICT,
    RefusalKind, Reply, SlotMoves,
};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Epoch, Failure, FailureKind, GROUP_SYSTEM, GroupId, Method, NodeId};
use plinth_state::Background;
use plinth_state::machine::commands;
use plinth_state::{Database, Reader};
use plinth_transport::{Call, Peer};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How often a replica looks whether its database should be flushed and its log purged.
const KEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How often a voter looks at its room.
const ROOM_INTERVAL: Duration = Duration::from_secs(1);
/// How often leadership is given away for want of room at most.
const GIVE_AWAY_INTERVAL: Duration = Duration::from_secs(10);
/// How often a leader looks for maintenance to do.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a command of the leader's own may take.
const COMMAND_MAX: Duration = Duration::from_secs(5);
/// Commands of background work of one shard in one round, and the pause between two.
const COMMANDS_PER_ROUND_MAX: usize = 100;
const COMMAND_PAUSE: Duration = Duration::from_millis(20);
/// How long a node may take to answer a ping.
const PING_TIME_MAX: Duration = Duration::from_secs(2);
/// How often floors that moved are recorded at most.
const FLOOR_INTERVAL: Duration = Duration::from_secs(5);

/// Flushes and purges a replica, and keeps its time running where it leads, for as long as it lives.
pub(super) async fn keep(group: RaftGroup, proposer: Arc<Proposer>, is_founder: bool) {
    let (mut flushed_at, mut flushed_sets) = (Instant::now(), None);
    loop {
        tokio::time::sleep(KEEP_INTERVAL).await;
        // A recovery from one voter needs a map outside the log. A founder has the first one in a file.
        let shard = group.shard();
        let lacks_map = group.group == GROUP_SYSTEM && !is_founder && shard.flushed().is_none();
        let is_due = lacks_map && shard.reader().shards().is_ok_and(|shards| !shards.is_empty());
        // It also goes by the sets in that map, and by the shards of each.
        let sets = (group.group == GROUP_SYSTEM).then(|| sets_and_shards(&shard.reader())).flatten();
        let is_due = is_due || sets != flushed_sets;
        if group.keep(if is_due { Duration::MAX } else { flushed_at.elapsed() }).await {
            (flushed_at, flushed_sets) = (Instant::now(), sets);
        }
        // As in `tend`: no entry of its own for a damaged database.
        if group.shard().damage().is_none() {
            proposer.keep_time().await;
        }
    }
}

/// Returns the sets and the shards in the rows of the system group, if there are several sets.
fn sets_and_shards(system: &Reader<Database>) -> Option<(Vec<MetaSet>, Vec<ShardRecord>)> {
    Some((system.sets().ok().filter(|sets| sets.len() > 1)?, system.shards().ok()?))
}

/// Looks at the room of log and file system, for as long as the node lives. A leader without room gives leadership to
/// a voter that has some.
pub(super) async fn watch_room(node: Weak<Inner>) {
    let mut given_away: Option<Instant> = None;
    loop {
        let Some(inner) = node.upgrade() else { return };
        if let Some(sizes) = measure_room(&inner).await {
            inner.wires.room.note_own(&sizes);
        }
        if inner.wires.room.is_short() && given_away.is_none_or(|at| at.elapsed() >= GIVE_AWAY_INTERVAL) {
            given_away = Some(Instant::now());
            for group in inner.open_groups() {
                group
                    .raft
                    .give_away_to(|voter| {
                        !inner.wires.room.is_peer_short(voter) && !inner.wires.stalls.is_peer_unsteady(voter)
                    })
                    .await;
            }
        }
        drop(inner);
        tokio::time::sleep(ROOM_INTERVAL).await;
    }
}

/// Returns how much room the voter has; none where it is stopping, or its file system does not say.
async fn measure_room(inner: &Arc<Inner>) -> Option<Sizes> {
    let log = inner.log.lock().await.as_ref()?.stat().await?;
    let (files, folder) = (inner.wires.env.files.clone(), inner.config.folder.clone());
    let free =
        inner.wires.env.blocking(move || files.free_bytes(&folder).map_err(MetaError::io("look for room"))).await;
    Some(Sizes { log, free_bytes: free.ok()?, free_bytes_min: inner.config.limits.room_bytes_min })
}

/// Moves of slots in the newest cluster map that a shard's leader has seen.
#[derive(Default)]
struct SeenMoves {
    epoch: Option<Epoch>,
    moves: u64,
}

impl SeenMoves {
    /// Looks at this node's own replica of the system group, which may be behind: what it lacks is seen in a later round.
    fn look(&mut self, inner: &Inner) -> u64 {
        if let Some(map) = own_map(inner, self.epoch) {
            *self = SeenMoves { epoch: Some(map.epoch), moves: map.slot_moves() };
        }
        self.moves
    }
}

/// Returns the cluster map of this node's own replica, where it is not the one of this epoch.
fn own_map(inner: &Inner, known: Option<Epoch>) -> Option<ClusterMap> {
    let system = inner.group(GROUP_SYSTEM).ok()?;
    match system.raft.shard().reader().query(&Query::Map(known)) {
        Ok(Reply::Map(map)) => Some(map),
        _ => None,
    }
}

/// Tells a shard which slots have moved: the last part tells it that it knows all.
async fn tell_moves(inner: &Arc<Inner>, group: GroupId) -> Result<(), Failure> {
    let Some(map) = own_map(inner, None) else { return Ok(()) };
    // After a recovery, a group without moves has a later generation too. The shard then forgets the moves that the map has lost.
    let moved = map.pgs.iter().filter(|pg| !pg.moved.is_empty() || pg.generation > 1);
    let told = |pg: &PlacementGroup| MovedGroup {
        pg: pg.pg,
        slots: pg.moved.clone(),
        generation: pg.generation,
        is_open: !pg.closed && map.has(Feature::SkippedCounters),
    };
    let moved: Vec<MovedGroup> = moved.map(told).collect();
    // The groups that have moved may all have left the map.
    let last = moved.len().saturating_sub(1) / MOVED_GROUPS_MAX;
    for number in 0..=last {
        let part = moved.chunks(MOVED_GROUPS_MAX).nth(number).unwrap_or_default();
        let moves = SlotMoves { moves: map.slot_moves(), groups: part.to_vec(), complete: number == last };
        inner.command(group, Command::Job(JobCommand::LearnMoves(moves)), COMMAND_MAX).await?;
    }
    Ok(())
}

/// What the leader of an object shard does: has it decide by the rules that this version knows, fence old writers, take
/// apart what heavy commands have put off, record the fragments that stripes lack since slots have moved, and fill the
/// index of stripes.
pub(super) async fn tend(node: Weak<Inner>, group: GroupId) {
    let (mut seen, mut fences) = (SeenMoves::default(), Fences::default());
    let mut safe_point = super::gc::safe_point::Steps::default();
    loop {
        tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        let Some(inner) = node.upgrade() else { return };
        let Ok(open) = inner.group(group) else { continue };
        // Applying a command over damaged rows stops the replica, and a lone voter would answer no more reads.
        if !open.raft.is_leader() || open.raft.shard().damage().is_some() {
            continue;
        }
        let known = open.raft.shard().reader().background().map_or(u64::MAX, |background| background.moves);
        if inner.level() >= Feature::SlotMoves.level()
            && seen.look(&inner) > known
            && let Err(failure) = tell_moves(&inner, group).await
        {
            tracing::debug!(%group, %failure, "moves of slots not told yet; retrying");
        }
        if inner.level() >= Feature::WriterFences.level() {
            fences.tend(&inner, &open).await;
        }
        super::calendar::tend(&inner, &open).await;
        super::archive::tend(&inner, &open).await;
        safe_point.tend(&inner, &open).await;
        let wanted = commands::rules_at(inner.level());
        let raise = Command::Cluster(ClusterCommand::RaiseRules(wanted));
        for _ in 0..COMMANDS_PER_ROUND_MAX {
            let Ok(background) = open.raft.shard().reader().background() else { break };
            let command = match background {
                _ if !open.raft.is_leader() => break,
                // Voters that can't read the command would stop.
                Background { rules, .. } if rules < RULES_STRICT && inner.level() < commands::rule(&raise).level => {
                    break;
                }
                Background { rules, .. } if rules < wanted => raise.clone(),
                Background { discards: 1.., .. } => Command::Job(JobCommand::TakeApart),
                Background { searches: true, .. } => Command::Job(JobCommand::ScanMoved),
                Background { is_indexed: false, .. } if inner.level() >= Feature::StripeIndex.level() => {
                    Command::Job(JobCommand::IndexStripes)
                }
                _ => break,
            };
            if let Err(failure) = inner.command(group, command, COMMAND_MAX).await {
                tracing::debug!(%group, %failure, "background command failed; retrying");
                break;
            }
            // Others' mutations come first.
            tokio::time::sleep(COMMAND_PAUSE).await;
        }
    }
}

/// Counts changes of leadership, and reports a replica that stops.
pub(super) async fn watch(node: Weak<Inner>, group: RaftGroup, leader_changes: Arc<AtomicU64>) {
    let mut changes = group.changes();
    let mut last = None;
    while changes.next().await {
        if let Some(reason) = group.failure() {
            if let Some(inner) = node.upgrade() {
                super::repair::replica_health::handle_stop(&inner, group.group, &reason);
            }
            return;
        }
        let moment = group.moment();
        let leads = moment.leader.map(|leader| (leader, moment.term));
        if leads.is_some() && leads != last {
            reached(RarePath::LeaderElected);
            leader_changes.fetch_add(1, Ordering::Relaxed);
            let leader = moment.leader.map_or_else(|| "none".to_string(), |leader| leader.to_string());
            tracing::info!(group = %group.group, leader, term = moment.term, "leader");
            last = leads;
        }
    }
}

/// What the leader of the system group keeps between two rounds, until it loses leadership.
struct Leadership {
    founded: bool,
    recorded: Option<Instant>,
    pinged: Option<Instant>,
    failure_detector: FailureDetector,
    lost_disks: LostDisks,
}

impl Leadership {
    fn new() -> Self {
        Leadership {
            founded: false,
            recorded: None,
            pinged: None,
            failure_detector: FailureDetector::new(Instant::now()),
            lost_disks: LostDisks::default(),
        }
    }
}

/// Maintenance by the system group's leader, for as long as the node lives.
pub(super) async fn run(node: Weak<Inner>) {
    let mut leadership: Option<Leadership> = None;
    loop {
        tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        let Some(inner) = node.upgrade() else { return };
        let leads = inner.group(GROUP_SYSTEM).is_ok_and(|group| group.raft.is_leader());
        if !leads {
            leadership = None;
            continue;
        }
        maintain(&inner, leadership.get_or_insert_with(Leadership::new)).await;
    }
}

async fn maintain(inner: &Arc<Inner>, leadership: &mut Leadership) {
    if !leadership.founded {
        leadership.founded = found(inner).await;
        if !leadership.founded {
            return;
        }
    }
    record_voters(inner, leadership).await;
    if let Ok(open) = inner.group(GROUP_SYSTEM) {
        super::calendar::tend(inner, &open).await;
        super::archive::tend(inner, &open).await;
    }
    let interval = Duration::from_millis(inner.config.limits.ping_ms);
    if leadership.pinged.is_none_or(|at| at.elapsed() >= interval) {
        leadership.pinged = Some(Instant::now());
        if let Some(map) = ping_nodes(inner, &mut leadership.failure_detector).await {
            super::cluster::states::end_ejections(inner, &map).await;
            super::cluster::states::end_restrictions(inner, &map).await;
            lost_disks::tend(inner, &map, &mut leadership.lost_disks).await;
            if let Err(failure) = super::cluster::incomplete_disks::tend(inner, &map).await {
                tracing::debug!(%failure, "census not ordered yet; retrying");
            }
            if let Err(failure) = super::cluster::rebalancing::tend(inner, &map).await {
                tracing::debug!(%failure, "next round of the rebalance not begun yet; retrying");
            }
        }
    }
}

/// Founds the cluster, where that has not been done. Returns whether it is founded.
async fn found(inner: &Arc<Inner>) -> bool {
    if inner.cluster_map().await.is_ok() {
        return true;
    }
    let Some(founding) = inner.config.found.clone() else { return false };
    match inner.command(GROUP_SYSTEM, Command::Cluster(ClusterCommand::Found(Box::new(founding))), COMMAND_MAX).await {
        Ok(Outcome::Refused(refusal)) if refusal.kind != RefusalKind::AlreadyFounded => {
            tracing::error!(reason = refusal.text, "the cluster can't be founded");
            false
        }
        Ok(_) => true,
        Err(failure) => {
            tracing::warn!(%failure, "founding the cluster failed; retrying");
            false
        }
    }
}

/// Writes down what has been heard of the voters: new ones and new starts at once, floors now and then.
async fn record_voters(inner: &Arc<Inner>, leadership: &mut Leadership) {
    let due = leadership.recorded.is_none_or(|at| at.elapsed() >= FLOOR_INTERVAL);
    let step = if due { inner.config.limits.floor_step } else { u64::MAX };
    for mut record in inner.voter_registry.unrecorded(step) {
        // Older voters would store the record without it.
        record.session.take_if(|_| inner.level() < Feature::VoterSessions.level());
        leadership.recorded = Some(Instant::now());
        let voter = record.node;
        match inner.command(GROUP_SYSTEM, Command::Cluster(ClusterCommand::RecordVoter(record)), COMMAND_MAX).await {
            Ok(Outcome::Refused(refusal)) => tracing::error!(%voter, reason = refusal.text, "voter not recorded"),
            Ok(_) => {}
            Err(failure) => tracing::debug!(%voter, %failure, "voter not recorded yet; retrying"),
        }
    }
}

/// Raises the cluster's feature level as far as all nodes know it. Fails with `Conflict` unless that is this version's.
pub(super) async fn finalize_upgrade(inner: &Arc<Inner>) -> Result<String, Failure> {
    let (map, own) = (inner.cluster_map().await?, inner.config.node);
    if map.feature_level >= FEATURE_LEVEL {
        return Ok(format!("the cluster is at feature level {} already", map.feature_level));
    }
    let pings = map.nodes.iter().filter(|node| node.node != own && watched(node.state)).map(|node| ping(inner, node));
    let heard = futures_util::future::join_all(pings).await;
    let next = inner.next_level(&map, heard.iter().map(|(.., level)| *level));
    if let Some(level) = next {
        let raise = Command::Cluster(ClusterCommand::RaiseFeatureLevel(level));
        if let Outcome::Refused(refusal) = inner.command(GROUP_SYSTEM, raise, COMMAND_MAX).await? {
            return Err(Failure::new(FailureKind::Conflict, refusal.text));
        }
        tracing::info!(event = "feature_level", level, "feature level raised");
    }
    let level = next.unwrap_or(map.feature_level);
    if level == FEATURE_LEVEL {
        return Ok(format!("the cluster is at feature level {level} now; older programs are refused"));
    }
    let behind = heard.iter().filter(|(.., level)| *level < FEATURE_LEVEL).filter_map(|(node, ..)| map.node(*node));
    let names: Vec<&str> = behind.map(|node| node.name.as_str()).collect();
    let who = if names.is_empty() { "some voters".into() } else { names.join(", ") };
    let text = format!("the cluster stays at feature level {level}: {who} run an older version, or don't answer");
    Err(Failure::new(FailureKind::Conflict, text))
}

/// Pings every node and records the states that have changed. Returns the map from before; none where the round counts for
/// nothing.
async fn ping_nodes(inner: &Arc<Inner>, detector: &mut FailureDetector) -> Option<ClusterMap> {
    let map = inner.cluster_map().await.ok()?;
    let own = inner.config.node;
    let pings = map.nodes.iter().filter(|node| node.node != own && watched(node.state)).map(|node| ping(inner, node));
    let heard = futures_util::future::join_all(pings).await;
    // A node that is stopping has said so; who leads next watches from here.
    if inner.leaving.load(Ordering::Acquire) {
        return None;
    }
    let now = Instant::now();
    detector.handle_pings(
        heard.into_iter().map(|(node, ping, _)| (node, ping)).chain([(own, Ping::Answered)]).collect(),
        now,
    );
    for node in map.nodes.iter().filter(|node| watched(node.state)) {
        let state = detector.state(node.node, node.state, &inner.config.limits, now);
        if state != node.state {
            let (address, from) = (&node.address, node.state);
            tracing::info!(event = "node_state", node = %node.node, address, ?from, to = ?state, "node state");
            let reason = detector.reason(node.node, now);
            if let Err(failure) = super::cluster::states::decide(inner, Member::Node(node.node), state, &reason).await {
                tracing::debug!(node = %node.node, %failure, "node state not recorded yet; retrying");
            }
        }
    }
    Some(map)
}

/// Also returns the feature level that the node knows; 0 if it has not told.
async fn ping(inner: &Arc<Inner>, node: &NodeRecord) -> (NodeId, Ping, u32) {
    let peer = Peer { node: node.node, incarnation: Some(node.incarnation), address: node.address.clone() };
    let call = Call { method: Method::Ping, header: Default::default(), payload: Vec::new(), deadline: PING_TIME_MAX };
    let started = Instant::now();
    let answer = inner.wires.link.call(&peer, call).await;
    let level = answer.as_ref().map_or(0, |answer| u32::decode(&answer.header).unwrap_or(0));
    let ping = match answer {
        Ok(_) => Ping::Answered,
        // Too busy to answer is alive.
        Err(failure) if failure.kind == FailureKind::Busy => Ping::Answered,
        Err(_) if started.elapsed() < PING_TIME_MAX / 2 => Ping::Refused,
        Err(_) => Ping::Silent,
    };
    (node.node, ping, level)
}
