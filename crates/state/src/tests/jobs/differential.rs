//! Tests that apply random job commands to the RocksDB store and the in-memory store, which must end with the same
//! rows.

use super::*;
use crate::tests::system::founding;
use crate::{RocksMemory, RocksStore};
use proptest::prelude::*;
use std::collections::BTreeMap;

fn any_command() -> impl Strategy<Value = Command> {
    let any_job = || prop_oneof![1 => (1u64..5).prop_map(JobId), 6 => (JOB_ID_FIRST..JOB_ID_FIRST + 4).prop_map(JobId)];
    let any_request = prop_oneof![
        Just(JobRequest::Pause),
        Just(JobRequest::Resume),
        Just(JobRequest::Cancel),
        proptest::option::of(JOB_RATE_BYTES_MIN..u64::MAX).prop_map(JobRequest::Throttle),
    ];
    let any_end = prop_oneof![
        4 => Just(None),
        1 => Just(Some(JobEnd::Done("r".into()))),
        1 => Just(Some(JobEnd::Failed("r".into()))),
    ];
    prop_oneof![
        2 => Just(create("")),
        3 => (any_job(), 1u64..4).prop_map(|(job, node)| take(job, node)),
        4 => (any_job(), 0u64..5, any::<u64>(), any_end).prop_map(|(job, fence, done, end)| report(job, fence, done, end)),
        3 => (any_job(), any_request).prop_map(|(job, wanted)| request(job, wanted, "")),
    ]
}

/// Checks what holds in every state, given the fencing numbers seen before.
fn check_jobs(rows: &[JobRow], fences: &mut BTreeMap<JobId, u64>) {
    let unfinished = rows.iter().filter(|row| row.kind == JobKind::Census && !row.state.is_finished()).count();
    assert!(unfinished <= 1, "{rows:?}");
    for row in rows {
        let fence = row.lease.as_ref().map_or(0, |lease| lease.fence);
        let before = fences.insert(row.id, fence).unwrap_or(0);
        assert!(fence >= before && fence <= before + 1, "{row:?}");
        assert!(!row.kind.is_standing() || matches!(row.state, JobState::Running | JobState::Paused), "{row:?}");
        assert!(row.state != JobState::Queued || row.lease.is_none(), "{row:?}");
        assert!(!row.state.is_finished() || row.cursor.is_none(), "{row:?}");
    }
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(48))]

    #[test]
    fn both_stores_hold_the_same_jobs_and_no_order_of_commands_breaks_them(
        steps in proptest::collection::vec((any_command(), 0u64..LEASE_MS), 1..60)
    ) {
        let folder = tempfile::tempdir().unwrap();
        let store = RocksStore::open(folder.path(), &RocksMemory::new(1 << 20, 4 << 20)).unwrap();
        let mut memory = system();
        let mut rocks = Replica::new(store, GROUP_SYSTEM);
        rocks.run(Command::Cluster(ClusterCommand::Found(Box::new(founding()))));
        let mut fences = BTreeMap::new();
        for (command, pause_ms) in steps {
            (memory.now_ms, rocks.now_ms) = (memory.now_ms + pause_ms, rocks.now_ms + pause_ms);
            assert_eq!(memory.run(command.clone()), rocks.run(command));
            check_jobs(&jobs(&memory, true), &mut fences);
        }
        assert_eq!(dump(&memory.machine.store().view()).unwrap(), dump(&rocks.machine.store().view()).unwrap());
    }
}
