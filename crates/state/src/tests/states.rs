//! Tests of the recorded reasons for states of disks and nodes, and of the limited effect of gateways' reports (hints)
//! that a disk stalls or fails.

use super::system::{disk, founding, map, moved};
use super::*;
use plinth_protocol::cluster::map::{DiskMark, DiskRecord, State};

const DISK: DiskId = DiskId(1);

pub(super) fn system(level: u32, disks: u128) -> Replica<MemoryStore> {
    let mut founding = founding();
    founding.map.feature_level = level;
    founding.map.disks = (1..=disks).map(|id| disk(id, 1)).collect();
    let mut system = Replica::new(MemoryStore::new(), GROUP_SYSTEM);
    assert_eq!(system.run(ClusterCommand::Found(Box::new(founding)).into()), Outcome::Done);
    system
}

fn hint(disk: u128, fails: bool) -> Command {
    ClusterCommand::HintDisk(DiskHint { node: NodeId(2), disk: DiskId(disk), fails }).into()
}

fn decide(member: Member, state: State, reason: &str) -> Command {
    ClusterCommand::DecideState(DecideState { member, state, reason: reason.into() }).into()
}

fn changed(system: &Replica<MemoryStore>, member: Member) -> Option<(u64, String)> {
    let Reply::State(note) = system.query(Query::State(member)) else { panic!("no note") };
    note.changed.map(|cause| (cause.at.millis(), cause.reason))
}

fn marks_after(system: &mut Replica<MemoryStore>, seconds: u64) -> Vec<DiskMark> {
    system.now_ms += seconds * 1000;
    system.run(ClusterCommand::EndEjection(DISK).into());
    map(system).disk(DISK).unwrap().marks.clone()
}

#[test]
fn a_mark_ends_after_the_last_hint_and_later_after_a_relapse() {
    let mut system = system(4, 6);
    assert_eq!(moved(&mut system, hint(1, false)), (Outcome::Changed(1), 1));
    assert!(changed(&system, Member::Disk(DISK)).unwrap().1.contains("stall"));
    assert_eq!(marks_after(&mut system, 20), [DiskMark::Slow]);
    assert_eq!(moved(&mut system, hint(1, true)), (Outcome::Changed(1), 0), "further hints cost no epoch");
    assert_eq!(marks_after(&mut system, 29), [DiskMark::Slow]);
    assert_eq!(marks_after(&mut system, 1), []);
    system.run(hint(1, true));
    assert_eq!(marks_after(&mut system, 59), [DiskMark::Suspect]);
    assert_eq!(marks_after(&mut system, 3_600), []);
    system.run(hint(1, true));
    assert_eq!(marks_after(&mut system, 30), [], "an hour without a hint is a new start");
}

#[test]
fn hints_about_all_disks_mark_one_in_twenty_and_cost_none() {
    for (disks, most) in [(6, 1), (60, 3)] {
        let mut system = system(4, disks);
        (1..=disks).for_each(|disk| drop(system.run(hint(disk, true))));
        let disks = map(&system).disks;
        assert_eq!(disks.iter().filter_map(DiskRecord::ejection).count(), most);
        assert!(disks.iter().all(|disk| disk.state == State::Up));
        assert_refused(system.run(hint(999, true)), RefusalKind::NoSuchDisk);
    }
}

#[test]
fn a_silent_node_explains_its_disks() {
    let mut system = system(4, 6);
    system.run(hint(1, false));
    system.run(decide(Member::Node(NodeId(1)), State::Suspect, "silent"));
    assert_eq!(marks_after(&mut system, 0), []);
    assert_eq!(system.run(hint(1, false)), Outcome::Changed(0));
}

#[test]
fn a_cordon_covers_new_disks_and_no_node_changes_marks() {
    let mut system = system(4, 6);
    let cordon =
        |reason: Option<&str>| ClusterCommand::Cordon(Cordon { node: NodeId(1), reason: reason.map(Into::into) });
    system.run(cordon(Some("fans")).into());
    for id in [1, 9] {
        system.run(ClusterCommand::RegisterDisk(DiskRecord { marks: vec![DiskMark::Slow], ..disk(id, 1) }).into());
        assert_eq!(map(&system).disk(DiskId(id)).unwrap().marks, [DiskMark::Cordoned]);
    }
    system.run(hint(1, false));
    system.run(cordon(None).into());
    assert_eq!(marks_after(&mut system, 0), [DiskMark::Slow]);
}

fn restrict(cordon: Option<&str>, lasts_ms: u64) -> Command {
    ClusterCommand::Restrict(Restrict { node: NodeId(2), cordon: cordon.map(Into::into), lasts_ms }).into()
}

/// Returns whether node 2 is cordoned, and whether it is denied.
fn restrictions_after(system: &mut Replica<MemoryStore>, seconds: u64) -> (bool, bool) {
    system.now_ms += seconds * 1000;
    system.run(ClusterCommand::EndRestrictions(NodeId(2)).into());
    let Reply::State(note) = system.query(Query::State(Member::Node(NodeId(2)))) else { panic!("no note") };
    (note.cordon.is_some(), map(system).denied_nodes.contains(&NodeId(2)))
}

#[test]
fn a_cordon_and_a_denial_each_end_at_their_own_time() {
    let mut system = system(9, 6);
    assert_eq!(system.run(restrict(Some("fans"), 10_000)), Outcome::Done);
    assert_eq!(system.run(restrict(None, 20_000)), Outcome::Done);
    assert_eq!(system.run(restrict(None, 1_000)), Outcome::Done, "it shortens nothing");
    assert_eq!(restrictions_after(&mut system, 9), (true, true));
    assert_eq!(restrictions_after(&mut system, 2), (false, true));
    assert_eq!(restrictions_after(&mut system, 10), (false, false));
}

#[test]
fn a_request_without_an_end_replaces_one_for_a_time_and_is_not_cut_short() {
    let (mut system, node) = (system(9, 6), NodeId(2));
    let for_ever = [
        (Some("fans"), ClusterCommand::Cordon(Cordon { node, reason: Some("fans".into()) })),
        (None, ClusterCommand::DenyNode(DenyNode { node, denied: true })),
    ];
    for (cordon, command) in for_ever {
        assert_eq!(system.run(restrict(cordon, 10_000)), Outcome::Done);
        system.run(command.into());
        assert_refused(system.run(restrict(cordon, 10_000)), RefusalKind::Invalid);
    }
    assert_eq!(restrictions_after(&mut system, 60), (true, true));
}

#[test]
fn states_keep_their_first_reason_and_retired_is_final() {
    for member in [Member::Disk(DISK), Member::Node(NodeId(1))] {
        let mut system = system(4, 6);
        system.run(decide(member, State::Retired, "by order"));
        let at = system.now_ms;
        system.run(decide(member, State::Retired, "again"));
        assert_refused(system.run(decide(member, State::Up, "a late ping")), RefusalKind::Invalid);
        assert_eq!(changed(&system, member), Some((at, "by order".into())));
    }
}

#[test]
fn reasons_are_kept_from_the_fourth_feature_level_on() {
    for level in [3, 4] {
        let mut system = system(level, 6);
        system.run(ClusterCommand::SetNodeState(SetNodeState { node: NodeId(1), state: State::Down }).into());
        assert_eq!(changed(&system, Member::Node(NodeId(1))).is_some(), level == 4);
    }
}
