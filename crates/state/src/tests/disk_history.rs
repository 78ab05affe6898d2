//! Tests of the system group's history of each disk: the refusal of old images, copies and other nodes' disks when they
//! start, and the time of a disk's last change of state.

use super::system::{disk, moved, system};
use super::*;
use plinth_protocol::cluster::map::State;

const DISK: DiskId = DiskId(1);

/// A start of the founding disk of node 1.
fn boot(boot: u64, session: u64, floor: u64) -> DiskBoot {
    DiskBoot { disk: DISK, node: NodeId(1), incarnation: Incarnation(1), boot, session, floor }
}

fn record(boot: DiskBoot) -> Command {
    Command::Cluster(ClusterCommand::RecordDisk(boot))
}

fn history(system: &Replica<MemoryStore>, disk: DiskId) -> DiskHistory {
    match system.query(Query::Disk(disk)) {
        Reply::Disk(history) => history,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn refused(outcome: Outcome, kind: RefusalKind, text: &str) {
    let Outcome::Refused(refusal) = outcome else { panic!("{outcome:?}") };
    assert!(refusal.kind == kind && refusal.text.contains(text), "{refusal:?}");
}

#[test]
fn a_disk_that_was_rolled_back_or_copied_is_refused() {
    let mut system = system();
    // It was founded before starts were recorded, and has been started often since.
    assert_eq!(moved(&mut system, record(boot(40, 1, 500))), (Outcome::Done, 0), "the map does not change");
    assert_eq!(system.run(record(boot(40, 1, 500))), Outcome::Done, "told again: the answer was lost");
    assert_eq!(system.run(record(boot(41, 2, 900))), Outcome::Done);
    refused(system.run(record(boot(40, 3, 9_000))), RefusalKind::OutdatedDisk, "start 40 is not newer than start 41");
    refused(system.run(record(boot(41, 3, 9_000))), RefusalKind::OutdatedDisk, "a copy");
    refused(system.run(record(boot(42, 3, 899))), RefusalKind::OutdatedDisk, "ends at 899, and had reached 900");
    assert_eq!(history(&system, DISK).boot, Some(boot(41, 2, 900)), "what is refused leaves no trace");
    assert_eq!(system.run(record(boot(43, 4, 900))), Outcome::Done, "the disk itself comes back");
}

#[test]
fn a_start_that_may_be_of_a_recent_image_is_noted_for_a_census() {
    let mut system = system();
    system.run(Command::Cluster(ClusterCommand::RaiseFeatureLevel(plinth_protocol::cluster::map::FEATURE_LEVEL)));
    for (start, is_noted) in [(boot(1, 1, 10), false), (boot(1, 1, 20), false), (boot(2, 2, 20), true)] {
        assert_eq!(system.run(record(start)), Outcome::Done);
        assert_eq!(history(&system, DISK).restarted.is_some(), is_noted);
    }
}

#[test]
fn a_report_that_was_overtaken_does_not_lower_the_floor() {
    let mut system = system();
    for floor in [10, 30, 20] {
        assert_eq!(system.run(record(boot(1, 1, floor))), Outcome::Done);
    }
    assert_eq!(history(&system, DISK).boot, Some(boot(1, 1, 30)));
}

#[test]
fn a_disk_of_another_node_is_refused() {
    let mut system = system();
    let elsewhere = |boot| DiskBoot { node: NodeId(2), ..boot };
    refused(system.run(record(elsewhere(boot(1, 1, 0)))), RefusalKind::ForeignDisk, "n1/d1, a disk of another node");
    // With that on record, the disk would count as an old image at its own node.
    let newer = DiskBoot { incarnation: Incarnation(2), ..elsewhere(boot(1, 1, 0)) };
    refused(system.run(record(newer)), RefusalKind::ForeignDisk, "a disk of another node");
    assert_eq!(system.run(record(boot(2, 2, 5))), Outcome::Done);
    // An old copy is known as one wherever it is.
    refused(system.run(record(elsewhere(boot(2, 3, 5)))), RefusalKind::OutdatedDisk, "a copy");
    refused(system.run(record(DiskBoot { node: NodeId(77), ..boot(3, 3, 5) })), RefusalKind::NoSuchNode, "n77");
}

#[test]
fn a_disk_that_was_set_up_anew_counts_from_one() {
    let mut system = system();
    assert_eq!(system.run(record(boot(40, 1, 500))), Outcome::Done);
    let anew = DiskBoot { incarnation: Incarnation(2), ..boot(1, 2, 0) };
    assert_eq!(system.run(record(anew)), Outcome::Done);
    refused(system.run(record(boot(41, 3, 900))), RefusalKind::OutdatedDisk, "it is i1, and i2 is known");
}

#[test]
fn the_time_of_a_state_is_that_of_its_last_change() {
    let mut system = system();
    let set = |state, used_bytes| SetDiskState { disk: DISK, state, used_bytes, quarantined: None };
    let set = |state, used| Command::Cluster(ClusterCommand::SetDiskState(set(state, used)));
    assert_eq!(history(&system, DISK).since, None, "as it was founded");
    system.run(set(Some(State::Down), None));
    let since = history(&system, DISK).since.expect("a change of state");
    system.now_ms += 60_000;
    system.run(set(Some(State::Down), Some(400_000)));
    assert_eq!(history(&system, DISK).since, Some(since), "only its figures have changed");
    system.run(Command::Cluster(ClusterCommand::SetLeaving(SetLeaving { disks: vec![DISK], leaving: true })));
    assert!(history(&system, DISK).since.is_some_and(|later| later.millis() >= since.millis() + 60_000));
    assert_eq!(history(&system, DiskId(9)).since, None);
    system.run(Command::Cluster(ClusterCommand::RegisterDisk(disk(9, 1))));
    assert!(history(&system, DiskId(9)).since.is_some(), "a new disk");
}

#[test]
fn voters_below_the_feature_level_keep_no_times() {
    let mut founding = super::system::founding();
    founding.map.feature_level = 2;
    let mut system = Replica::new(MemoryStore::new(), GROUP_SYSTEM);
    system.run(Command::Cluster(ClusterCommand::Found(Box::new(founding))));
    let down = SetDiskState { disk: DISK, state: Some(State::Down), used_bytes: None, quarantined: None };
    system.run(Command::Cluster(ClusterCommand::SetDiskState(down)));
    let rows = dump(&system.machine.store().view()).unwrap();
    assert!(rows.iter().all(|row| row.0 != Family::Registry || row.1[0] != row_keys::registry::DISK_HISTORY));
}
