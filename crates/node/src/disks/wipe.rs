//! The safety check before a disk is wiped: the cluster must no longer need any of its data.

use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, MovedSlot, State};
use plinth_protocol::{Failure, FailureKind};

/// Refuses to wipe a disk while anything may still be read from it, and says what would be lost.
pub fn check(map: &ClusterMap, disk: &DiskRecord) -> Result<(), Failure> {
    let refuse = |text: String| Err(Failure::new(FailureKind::Conflict, format!("{text}. Nothing was changed")));
    let name = &disk.name;
    let serves = matches!(disk.state, State::Up | State::Suspect | State::Draining);
    let remedy = if serves { "drain" } else { "replace" };
    match map.groups_of(disk.disk) {
        0 => {}
        _ if disk.leaving => {
            return refuse(format!("{name} is still being emptied: wait until plinth disk list shows RETIRED"));
        }
        groups => {
            return refuse(format!(
                "the stripes of {groups} placement groups would lose a fragment each: plinth disk {remedy} {name} first"
            ));
        }
    }
    if !matches!(disk.state, State::Failed | State::Retired) {
        return refuse(format!("{name} is a disk of the cluster: plinth disk {remedy} {name} first"));
    }
    // What a lost disk held may be read from it again, should others be lost before the repair has ended.
    let is_lacking = |moved: &MovedSlot| moved.from.is_none() && !moved.settled;
    let groups = map.pgs.iter().filter(|pg| pg.moved.iter().any(is_lacking)).count();
    if disk.state == State::Failed && groups > 0 {
        return refuse(format!(
            "fragments of {groups} placement groups are still being rebuilt, and {name} may have some of them: wait \
             until plinth status shows no stripes with missing fragments"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fake;
    use plinth_protocol::cluster::map::PlacementGroup;
    use plinth_protocol::stripe::Code;
    use plinth_protocol::{DiskId, Incarnation, PgId};

    fn disk(state: State, leaving: bool) -> DiskRecord {
        DiskRecord {
            disk: DiskId(5),
            node: fake::ASKER,
            incarnation: Incarnation(1),
            state,
            name: "s1/d0".into(),
            size_bytes: 1 << 40,
            used_bytes: None,
            quarantined: None,
            write_stop_bytes: None,
            leaving,
            marks: vec![],
            class: None,
            pool: Default::default(),
        }
    }

    fn group(disks: [u128; 2], moved: Vec<MovedSlot>) -> PlacementGroup {
        let disks = disks.map(DiskId).to_vec();
        PlacementGroup {
            pg: PgId(0),
            generation: 2,
            code: Code::new(1, 1),
            disks,
            closed: true,
            moved,
            pool: Default::default(),
        }
    }

    #[test]
    fn a_disk_is_wiped_only_where_nothing_needs_it() {
        let moved = |from, settled| vec![MovedSlot { slot: 0, since: 2, from, settled }];
        let refusals = [
            (disk(State::Up, false), group([5, 6], vec![]), "1 placement groups would lose a fragment"),
            (disk(State::Up, false), group([5, 6], vec![]), "plinth disk drain s1/d0"),
            (disk(State::Failed, false), group([5, 6], vec![]), "plinth disk replace s1/d0"),
            (disk(State::Up, true), group([7, 6], moved(Some(DiskId(5)), false)), "still being emptied"),
            (disk(State::Up, false), group([7, 6], vec![]), "is a disk of the cluster"),
            (disk(State::Down, false), group([7, 6], vec![]), "plinth disk replace s1/d0"),
            (disk(State::Failed, false), group([7, 6], moved(None, false)), "still being rebuilt"),
        ];
        for (disk, group, why) in refusals {
            let map = ClusterMap { pgs: vec![group], ..fake::map(vec![disk.clone()]) };
            let refused = check(&map, &disk).unwrap_err();
            assert!(refused.text.contains(why) && refused.text.contains("Nothing was changed"), "{refused:?}");
        }
        let allowed = [
            (disk(State::Failed, false), group([7, 6], moved(None, true))),
            (disk(State::Retired, true), group([7, 6], moved(None, false))),
        ];
        for (disk, group) in allowed {
            let map = ClusterMap { pgs: vec![group], ..fake::map(vec![disk.clone()]) };
            assert_eq!(check(&map, &disk), Ok(()));
        }
    }
}
