//! Declares disks lost, after a time-out or at an operator's request, and has other disks take their slots.
//!
//! A disk that is declared lost is `Failed` for good. Its slots go to other disks (`state/cluster/replacement.rs`), and the
//! object shards record its fragments as missing (`state/repair/moves.rs`). The steps are: the disk's state, the placement
//! groups, the rows, the fragments. Each step is decided by a commit, so a new leader continues from the last one.

use super::states::decide;
use crate::node::voter::Inner;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, Feature, PlacementGroup, State};
use plinth_protocol::meta::{ClusterCommand, Command, Member, Outcome};
use plinth_protocol::repair::damage::ReplaceUnneeded;
use plinth_protocol::{DiskId, Failure, FailureKind, GROUP_SYSTEM};
use plinth_state::cluster::replacement;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a command of the leader's own may take.
pub(crate) const COMMAND_MAX: Duration = Duration::from_secs(5);
/// Changes of placement that one order waits for; the leader's next rounds make the others.
const CHANGES_MAX: usize = 100;
/// Share of all failure domains, as one part in so many, up to which disks are declared lost by themselves. More at
/// once is a switch or a power supply, and comes back.
const DOMAINS_PARTS: usize = 20;
/// A disk without a successor is looked at again after one part in so many of the time after which disks are declared lost.
const LOOK_AGAIN_PARTS: u32 = 60;

/// Whether group 0 has a disk as serving, and its node.
pub fn serves(map: &ClusterMap, disk: &DiskRecord) -> bool {
    let is_there = |state| !matches!(state, State::Down | State::Failed | State::Retired);
    is_there(disk.state) && map.node(disk.node).is_some_and(|node| is_there(node.state))
}

/// Returns how many placement groups of a disk that does not serve have too few others to rebuild it from. Such a disk may
/// hold what nothing else does: it is never declared lost. Disks that have taken a place count only once they hold what
/// belongs there. While a slot moves, its stripes are spread over the disk before and the next one, and need both.
pub fn groups_that_need(map: &ClusterMap, disk: DiskId) -> usize {
    let is_sound = |disk: &&DiskRecord| serves(map, disk) && !disk.is_failing();
    let serving: BTreeSet<DiskId> = map.disks.iter().filter(is_sound).map(|disk| disk.disk).collect();
    let has_to_do =
        |pg: &&PlacementGroup| pg.disks.contains(&disk) || pg.moved.iter().any(|moved| moved.from == Some(disk));
    let is_short = |pg: &&PlacementGroup| {
        let is_readable = |slot: &usize| pg.is_readable(*slot, |holder| holder != disk && serving.contains(&holder));
        (0..pg.disks.len()).filter(is_readable).count() < usize::from(pg.code.k)
    };
    map.pgs.iter().filter(has_to_do).filter(is_short).count()
}

/// Returns the disks that are down if they are in so many failure domains that none is declared lost without a request.
pub fn mass_failure(map: &ClusterMap) -> Vec<&DiskRecord> {
    let away = || map.disks.iter().filter(|disk| !replacement::is_lost(disk) && !serves(map, disk));
    let rack = |disk: &DiskRecord| map.node(disk.node).map(|node| &node.domain);
    // In a cluster of one failure domain each machine counts as one.
    let is_one = map.disks.windows(2).all(|pair| rack(&pair[0]) == rack(&pair[1]));
    let domain = |disk: &DiskRecord| (rack(disk), is_one.then_some(disk.node));
    let domains: BTreeSet<_> = map.disks.iter().map(domain).collect();
    let missing: BTreeSet<_> = away().map(domain).collect();
    if missing.len() > (domains.len() / DOMAINS_PARTS).max(1) { away().collect() } else { Vec::new() }
}

/// Since when disks don't serve, as the leader of the system group has seen it.
#[derive(Default)]
pub(crate) struct LostDisks(BTreeMap<DiskId, Instant>);

impl LostDisks {
    /// Takes note of a map; returns the disks that are to be declared lost now.
    fn handle_map(&mut self, map: &ClusterMap, lost_after: Duration, now: Instant) -> Vec<DiskId> {
        let away = map.disks.iter().filter(|disk| !replacement::is_lost(disk) && !serves(map, disk));
        let away: Vec<&DiskRecord> = away.collect();
        self.0 = away.iter().map(|disk| (disk.disk, self.0.get(&disk.disk).copied().unwrap_or(now))).collect();
        if !mass_failure(map).is_empty() {
            return Vec::new();
        }
        let due = self.0.iter().filter(|(_, since)| now.duration_since(**since) >= lost_after).map(|(disk, _)| *disk);
        let mut due: Vec<DiskId> = due.filter(|disk| groups_that_need(map, *disk) == 0).collect();
        // Such a disk stays down, so that it serves again without a command when it returns.
        let kept = replacement::without_successor(map, &due);
        due.retain(|disk| !kept.contains(disk));
        for since in self.0.iter_mut().filter(|(disk, _)| kept.contains(disk)).map(|(_, since)| since) {
            *since += lost_after / LOOK_AGAIN_PARTS;
        }
        due
    }
}

/// Declares disks lost that have been away for too long, and has other disks take the places of lost ones.
pub(crate) async fn tend(inner: &Arc<Inner>, map: &ClusterMap, lost: &mut LostDisks) {
    if !map.has(Feature::SlotMoves) {
        return;
    }
    let lost_after = Duration::from_millis(inner.config.limits.lost_after_ms);
    for disk in lost.handle_map(map, lost_after, Instant::now()) {
        let reason = format!("it was declared lost after {} s out of service", lost_after.as_secs());
        let name = map.disk(disk).map_or("", |disk| &disk.name);
        tracing::error!(event = "disk_given_up", %disk, name, "disk declared lost: its data is rebuilt on other disks");
        if let Err(failure) = decide(inner, Member::Disk(disk), State::Failed, &reason).await {
            tracing::debug!(%disk, %failure, "disk not declared lost yet; retrying");
        }
    }
    if let Some(change) = replacement::plan(map) {
        let groups = change.add.len();
        match inner.command(GROUP_SYSTEM, Command::Cluster(ClusterCommand::ChangePlacement(change)), COMMAND_MAX).await
        {
            Ok(Outcome::Refused(refusal)) => tracing::debug!(reason = refusal.text, "slots not moved yet; retrying"),
            Ok(_) => tracing::info!(event = "slots_moved", groups, "other disks take the places of lost ones"),
            Err(failure) => tracing::debug!(%failure, "slots not moved yet; retrying"),
        }
    }
}

/// Has other disks take the slots that are to be given away; returns of how many placement groups.
pub(crate) async fn move_slots(inner: &Arc<Inner>, unneeded: Option<DiskId>) -> Result<usize, Failure> {
    let mut moved = 0;
    for _ in 0..CHANGES_MAX {
        let Some(change) = replacement::plan_without(&inner.cluster_map().await?, unneeded) else { break };
        let groups = change.add.len();
        let command = Command::Cluster(ClusterCommand::ChangePlacement(change));
        // Where the map has moved on in between, the next plan is for the new one.
        if !matches!(inner.command(GROUP_SYSTEM, command, COMMAND_MAX).await?, Outcome::Refused(_)) {
            moved += groups;
        }
    }
    Ok(moved)
}

/// Carries out an operator's request to declare a disk lost. Refuses it for a disk that serves, and where too few disks
/// would be left to rebuild from.
pub(crate) async fn replace(inner: &Arc<Inner>, name: &str) -> Result<String, Failure> {
    let map = inner.cluster_map().await?;
    let Some(disk) = map.disks.iter().find(|disk| disk.name == name || disk.disk.to_string() == name) else {
        return refuse(FailureKind::NotFound, format!("no disk is named {name}; see plinth disk list"));
    };
    if !map.has(Feature::SlotMoves) {
        return refuse(FailureKind::Conflict, "some metadata nodes run an older version: upgrade them first".into());
    }
    if serves(&map, disk) {
        let text = format!("{name} serves: only a disk that is down can be replaced");
        return refuse(FailureKind::Conflict, text);
    }
    let short = groups_that_need(&map, disk.disk);
    if short > 0 {
        let text = format!(
            "{short} placement groups have too few other disks to rebuild {name} from: first bring back the disks \
             that are down (plinth disk list), and wait until the fragments that are already missing have been \
             rebuilt (plinth status)"
        );
        return refuse(FailureKind::Conflict, text);
    }
    declare_lost(inner, disk, None).await
}

/// Declares a disk as lost that is down or failing, whatever its placement groups have left: the operator's program has
/// read the rows, and no stripe needs the disk.
pub(crate) async fn replace_unneeded(inner: &Arc<Inner>, request: &ReplaceUnneeded) -> Result<String, Failure> {
    let map = inner.cluster_map().await?;
    let Some(disk) = map.disk(request.disk) else {
        return refuse(FailureKind::NotFound, format!("there is no disk {}", request.disk));
    };
    if serves(&map, disk) && !disk.is_failing() {
        return refuse(FailureKind::Conflict, format!("{} serves again", disk.name));
    }
    let was_counted_on = |other: &&DiskRecord| other.disk != request.disk && !request.without.contains(&other.disk);
    if let Some(other) = map.disks.iter().filter(was_counted_on).find(|other| !serves(&map, other)) {
        return refuse(FailureKind::Conflict, format!("{} has stopped serving meanwhile: try again", other.name));
    }
    declare_lost(inner, disk, Some(disk.disk)).await
}

fn refuse<T>(kind: FailureKind, text: String) -> Result<T, Failure> {
    Err(Failure::new(kind, format!("{text}. Nothing was changed")))
}

async fn declare_lost(inner: &Arc<Inner>, disk: &DiskRecord, unneeded: Option<DiskId>) -> Result<String, Failure> {
    decide(inner, Member::Disk(disk.disk), State::Failed, "an operator has declared it lost").await?;
    let moved = move_slots(inner, unneeded).await?;
    let (map, name) = (inner.cluster_map().await?, &disk.name);
    let waiting = replacement::waiting(&map).filter(|pg| pg.disks.contains(&disk.disk)).count();
    let again = if unneeded.is_some() { ", then repeat this command" } else { "" };
    let rest = match waiting {
        0 => "its data is rebuilt there; plinth status tells how much is left".to_owned(),
        _ => format!(
            "{waiting} placement groups wait for a disk in its place: add the disk or the machine that plinth status \
             asks for{again}"
        ),
    };
    Ok(match (moved, waiting) {
        (0, 0) => format!("{name} is declared lost: other disks have its place already; {rest}"),
        (0, _) => format!("{name} is declared lost: {rest}"),
        _ => format!("{name} is declared lost: other disks have taken its place in {moved} placement groups; {rest}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::cluster::map::{MovedSlot, NodeRecord};
    use plinth_protocol::stripe::Code;
    use plinth_protocol::{ClusterId, Epoch, Incarnation, NodeId, PgId, Role};

    fn map(nodes: u64) -> ClusterMap {
        let node = |id| NodeRecord {
            node: NodeId(id),
            name: format!("s{id}"),
            roles: vec![Role::Storage],
            address: String::new(),
            incarnation: Incarnation(1),
            state: State::Up,
            domain: format!("s{id}"),
            version: None,
            public_key: None,
        };
        let disk = |id: u64| DiskRecord {
            disk: DiskId(id.into()),
            node: NodeId(id),
            incarnation: Incarnation(1),
            state: State::Up,
            name: format!("s{id}/d0"),
            size_bytes: 1 << 40,
            used_bytes: None,
            quarantined: None,
            write_stop_bytes: None,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        };
        ClusterMap {
            cluster: ClusterId(1),
            epoch: Epoch(1),
            nodes: (1..=nodes).map(node).collect(),
            disks: (1..=nodes).map(disk).collect(),
            code: Code::new(3, 2),
            fragment_bytes_max: 1 << 20,
            name: "test".into(),
            feature_level: 3,
            ..ClusterMap::empty()
        }
    }

    #[test]
    fn a_disk_is_declared_lost_after_its_time_and_a_mass_of_them_never() {
        let (mut map, mut lost, limit) = (map(6), LostDisks::default(), Duration::from_secs(60));
        let start = Instant::now();
        let mut look = |map: &ClusterMap, seconds| lost.handle_map(map, limit, start + Duration::from_secs(seconds));
        map.disks[0].state = State::Down;
        assert_eq!(look(&map, 0), []);
        assert_eq!(look(&map, 59), []);
        assert_eq!(look(&map, 60), [DiskId(1)]);
        map.disks[0].state = State::Up;
        assert_eq!(look(&map, 61), []);
        map.nodes[1].state = State::Down;
        assert_eq!(look(&map, 62), []);
        map.disks[0].state = State::Down;
        assert_eq!(look(&map, 200), [], "two of six nodes at once come back");
        map.disks[0].state = State::Failed;
        assert_eq!(look(&map, 200), [DiskId(2)], "one that was given up counts no more");
    }

    /// Returns the disks that are declared lost after their time.
    fn declared_lost(map: &ClusterMap) -> Vec<DiskId> {
        let (mut lost, now, limit) = (LostDisks::default(), Instant::now(), Duration::from_secs(60));
        lost.handle_map(map, limit, now);
        lost.handle_map(map, limit, now + limit)
    }

    /// The same in a cluster that has one more disk, which could take any slot.
    fn declared_lost_beside_a_spare(without: &ClusterMap) -> Vec<DiskId> {
        let mut spare = map(9);
        let mut grown = without.clone();
        grown.nodes.extend(spare.nodes.pop());
        grown.disks.extend(spare.disks.pop());
        declared_lost(&grown)
    }

    #[test]
    fn a_disk_is_not_declared_lost_while_no_other_could_take_its_slots() {
        let mut small = map(5);
        small.pgs = plinth_state::cluster::placement::plan(&small, small.code).unwrap().add;
        small.disks[0].state = State::Down;
        assert_eq!(declared_lost(&small), []);
        let mut grown = ClusterMap { pgs: small.pgs, ..map(6) };
        grown.disks[0].state = State::Down;
        assert_eq!(declared_lost(&grown), [DiskId(1)]);
    }

    #[test]
    fn while_a_slot_moves_both_of_its_disks_are_needed() {
        let mut map = map(6);
        let moved = vec![MovedSlot { slot: 0, since: 2, from: Some(DiskId(6)), settled: false }];
        let disks = (1..=5).map(DiskId).collect();
        map.pgs = vec![PlacementGroup {
            pg: PgId(0),
            generation: 2,
            code: map.code,
            disks,
            closed: false,
            moved,
            pool: Default::default(),
        }];
        let without = |disk: usize, others: &[usize]| {
            let mut map = map.clone();
            others.iter().for_each(|other| map.disks[*other].state = State::Failed);
            map.disks[disk].state = State::Down;
            declared_lost_beside_a_spare(&map)
        };
        for disk in [0, 5] {
            assert_eq!(without(disk, &[1]), [map.disks[disk].disk], "three others hold all stripes");
            assert_eq!(without(disk, &[1, 2]), [], "some stripes have their third fragment only there");
        }
    }

    #[test]
    fn a_disk_that_others_can_not_be_read_without_is_never_declared_lost() {
        let mut map = map(6);
        map.pgs = plinth_state::cluster::placement::plan(&map, map.code).unwrap().add;
        map.disks[0].state = State::Down;
        map.disks[1].state = State::Failed;
        assert_eq!(declared_lost_beside_a_spare(&map), [DiskId(1)]);
        map.disks[2].state = State::Failed;
        assert_eq!(
            declared_lost_beside_a_spare(&map),
            [],
            "some groups have two disks left of the three that they need"
        );
        // A disk that has taken a lost one's place holds nothing yet.
        map.disks[2].state = State::Up;
        let mut after = map.clone();
        while let Some(change) = replacement::plan(&after) {
            for pg in change.add {
                let at = after.pgs.iter().position(|known| known.pg == pg.pg).unwrap();
                after.pgs[at] = pg;
            }
        }
        assert!(after.slot_moves() > 0);
        after.disks[2].state = State::Failed;
        assert_eq!(declared_lost_beside_a_spare(&after), [], "only two disks hold what the first one held, too");
        after.pgs.iter_mut().for_each(|pg| replacement::settle(&mut pg.moved));
        assert_eq!(declared_lost_beside_a_spare(&after), [DiskId(1)], "by now it is rebuilt");
    }
}
