//! Validates the disk reports that storage nodes send to a metadata node.
//!
//! Reports go into the cluster map, which every node needs and keeps in memory. So a compromised node must not be able
//! to fill the map, pass a disk off as another node's, or undo operators' decisions.

use crate::config::NODE_DISKS_MAX;
use plinth_diagnostics::health::verdict::advice;
use plinth_meta::MetaNode;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, State};
use plinth_protocol::meta::{ClusterCommand, Command, GroupQuery, MetaRequest, Query, Reply, SetDiskState};
use plinth_protocol::{DiskId, Failure, FailureKind, GROUP_SYSTEM, NodeId};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

/// Longest name of a disk in bytes: that of a node, `/d` and a number.
const NAME_BYTES_MAX: usize = 80;
/// The words with which a report about another node's disk is denied. The self-test looks for them.
pub(super) const FOREIGN_DISK: &str = "is another node's";
/// The words with which a new disk's name is denied. The self-test looks for them.
pub(super) const BAD_DISK_NAME: &str = "a new disk needs an unused name of the form NODE/dNUMBER, with its own node";

/// Checks the reports that reach a metadata node.
#[derive(Default)]
pub struct DiskReports {
    /// New disks are registered one at a time, so that each is counted against those before it.
    registering: Mutex<()>,
}

impl DiskReports {
    /// Fails with `Denied` if the request is a report that the caller may not make. Keep the result until the request is
    /// decided.
    pub(super) async fn check(
        &self,
        meta: &MetaNode,
        asked: &MetaRequest,
        caller: NodeId,
        deadline: Instant,
    ) -> Result<Option<MutexGuard<'_, ()>>, Failure> {
        let MetaRequest::Mutate(mutation) = asked else { return Ok(None) };
        let mut turn = None;
        let checked = match &mutation.command {
            Command::Cluster(ClusterCommand::SetDiskState(set)) => {
                check_state(&map(meta, deadline).await?, caller, set)
            }
            Command::Cluster(ClusterCommand::RegisterDisk(record)) => {
                let mut known = map(meta, deadline).await?;
                if known.disk(record.disk).is_none() {
                    turn = Some(self.registering.lock().await);
                    known = map(meta, deadline).await?;
                }
                check_record(&known, caller, record)
            }
            _ => Ok(()),
        };
        checked.map(|()| turn).map_err(|text| Failure::new(FailureKind::Denied, text))
    }
}

async fn map(meta: &MetaNode, deadline: Instant) -> Result<ClusterMap, Failure> {
    let query = GroupQuery { group: GROUP_SYSTEM, query: Query::Map(None), seen: None };
    match meta.handle_meta(MetaRequest::Query(query), deadline).await? {
        Reply::Map(map) => Ok(map),
        _ => Err(Failure::new(FailureKind::Unavailable, "the cluster has not been founded")),
    }
}

/// Returns the map's record of a disk. Fails if the disk is another node's.
fn own_disk(map: &ClusterMap, caller: NodeId, disk: DiskId) -> Result<Option<&DiskRecord>, String> {
    match map.disk(disk) {
        Some(known) if known.node != caller => Err(format!("disk {disk} {FOREIGN_DISK}")),
        known => Ok(known),
    }
}

/// A node reports that a disk is missing or has failed. Only operators take back a disk that was declared lost.
fn check_state(map: &ClusterMap, caller: NodeId, set: &SetDiskState) -> Result<(), String> {
    let known = own_disk(map, caller, set.disk)?.map(|known| known.state);
    let is_declared_lost = matches!(known, Some(State::Failed | State::Retired));
    match set.state {
        None => Ok(()),
        Some(State::Down | State::Failed) if !is_declared_lost || set.state == known => Ok(()),
        Some(state) => Err(format!("a node may not make disk {} {state:?}", set.disk)),
    }
}

fn check_record(map: &ClusterMap, caller: NodeId, record: &DiskRecord) -> Result<(), String> {
    if let Some(known) = own_disk(map, caller, record.disk)? {
        // A disk that is formatted again gets a new id.
        let is_same = known.name == record.name && record.incarnation <= known.incarnation;
        return is_same.then_some(()).ok_or_else(|| format!("{} keeps its name and its incarnation", known.name));
    }
    let is_others = |name: &str| map.nodes.iter().any(|node| node.name == name && node.node != caller);
    let is_own_name = record.name.len() <= NAME_BYTES_MAX
        && advice::is_plain(&record.name)
        && record
            .name
            .rsplit_once("/d")
            .is_some_and(|(node, number)| number.parse::<u32>().is_ok() && !is_others(node));
    if !is_own_name || map.disks.iter().any(|disk| disk.name == record.name) {
        return Err(BAD_DISK_NAME.into());
    }
    if record.leaving || !matches!(record.state, State::Up | State::Failed) {
        return Err("a new disk is up, or has failed".into());
    }
    if map.disks.iter().filter(|disk| disk.node == caller).count() >= NODE_DISKS_MAX {
        return Err(format!("a node has at most {NODE_DISKS_MAX} disks"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fake::{self, ASKER};
    use plinth_protocol::Incarnation;

    fn disk(number: usize, state: State) -> DiskRecord {
        DiskRecord {
            disk: DiskId(number as u128),
            node: ASKER,
            incarnation: Incarnation(1),
            state,
            name: format!("s1/d{number}"),
            size_bytes: 1 << 40,
            used_bytes: None,
            quarantined: None,
            write_stop_bytes: None,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        }
    }

    #[test]
    fn a_node_does_not_take_back_a_disk_that_was_declared_lost() {
        let may = |known, state| {
            let set = SetDiskState { disk: DiskId(0), state, used_bytes: None, quarantined: None };
            check_state(&fake::map(vec![disk(0, known)]), ASKER, &set).is_ok()
        };
        assert!(may(State::Up, Some(State::Down)) && may(State::Up, Some(State::Failed)));
        assert!(may(State::Failed, Some(State::Failed)) && may(State::Retired, None));
        assert!(!may(State::Failed, Some(State::Up)) && !may(State::Failed, Some(State::Down)));
        assert!(!may(State::Retired, Some(State::Failed)) && !may(State::Up, Some(State::Retired)));
        let newer = DiskRecord { incarnation: Incarnation(2), ..disk(0, State::Up) };
        assert!(check_record(&fake::map(vec![disk(0, State::Retired)]), ASKER, &newer).is_err());
    }

    #[test]
    fn disks_have_short_names_of_their_own() {
        let map = fake::map(vec![disk(0, State::Up)]);
        let may = |number, name: &str| {
            check_record(&map, ASKER, &DiskRecord { name: name.into(), ..disk(number, State::Up) }).is_ok()
        };
        assert!(may(0, "s1/d0") && may(1, "s1/d1") && !may(0, "s1/d1"));
        let long = format!("{}/d1", "s".repeat(NAME_BYTES_MAX));
        for name in ["s1/d0", "m1/d0", "s1\n/d1", "$(id)/d1", "--all/d1", &DiskId(0).to_string(), &long] {
            assert!(!may(1, name), "{name}");
        }
    }

    #[test]
    fn a_node_has_a_bounded_number_of_disks() {
        let map = |count| fake::map((0..count).map(|number| disk(number, State::Up)).collect());
        let next = disk(NODE_DISKS_MAX, State::Up);
        assert_eq!(check_record(&map(NODE_DISKS_MAX - 1), ASKER, &next), Ok(()));
        assert!(check_record(&map(NODE_DISKS_MAX), ASKER, &next).is_err());
        assert!(check_record(&map(0), ASKER, &disk(0, State::Down)).is_err());
    }
}
