//! Tests of the admission of rewrites, by which gateways decide and the status explains.

use super::*;
use plinth_client::rewrites::{Admitted, PoolRoom, Purpose, Rewrite, Survey, Wait};
use plinth_protocol::backup::archive::*;
use plinth_protocol::backup::backlog::Backlogs;
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::{JobChange, JobKind, JobRow, JobState, STANDING_URGENCY_MS};
use plinth_protocol::{GroupId, HybridTime, JobId, NodeId, Role};

const MIB: u64 = 1 << 20;
const PURPOSES: [Purpose; 6] =
    [Purpose::Pack, Purpose::Switch, Purpose::Repack, Purpose::Transition, Purpose::Widening, Purpose::Reseal];

struct Facts {
    scene: Scene,
    jobs: Vec<JobRow>,
    now: HybridTime,
    pending_bytes: u64,
    backlogs: Option<Backlogs>,
    admitted: Admitted,
}

impl Facts {
    /// Six disks that take 1,000 MiB each, and have used so many.
    fn new(used_mib: u64) -> Facts {
        let mut scene = scene(6, 3, 2);
        for disk in &mut scene.map.disks {
            disk.size_bytes = 1_000 * MIB;
            disk.write_stop_bytes = Some(1_000 * MIB);
            disk.used_bytes = Some(used_mib * MIB);
        }
        let admitted = Admitted::default();
        Facts { scene, jobs: Vec::new(), now: HybridTime(0), pending_bytes: 0, backlogs: None, admitted }
    }

    fn add_job(&mut self, kind: JobKind, state: JobState, urged: Option<HybridTime>) {
        let change = JobChange { by: String::new(), at: HybridTime(0), reason: String::new() };
        self.jobs.push(JobRow { state, urged, ..JobRow::new(JobId(100), kind, change) });
    }

    /// Adds an agent that may hold 100 MiB in each of two shards, and `shared_mib` in both together.
    fn add_agent(&mut self, held_mib: [u64; 2], shared_mib: u64) {
        let limits = GrantLimits { hold_bytes: 100 * MIB, ..GrantLimits::default() };
        let (domain, name, role) = (NodeId(1), "vault".to_owned(), Role::Backup);
        let row = GrantRow {
            grant: Grant { domain, name, role, limits, recipient: None, shards: None, skips_handover: false },
            granted: self.now,
            following: Some(Following { since: self.now, next_entry: 0, totals: Default::default(), copied: self.now }),
            marked: None,
            dropped: None,
            backups: Default::default(),
            drills: Default::default(),
            level: None,
            repository: None,
            range_changed: None,
        };
        let grants = |mib: u64| {
            let totals = ArchiveTotals { archived_bytes: 0, deleted_bytes: mib * MIB };
            Grants { rows: vec![row.clone()], archive: ArchiveState { totals, ..ArchiveState::default() } }
        };
        let shards = Vec::from_iter((1..).map(GroupId).zip(held_mib.map(grants)));
        self.backlogs = Some(Backlogs { system: grants(0), shards, shared_bytes_max: shared_mib * MIB });
    }

    fn wait(&self, purpose: Purpose, mib: u64) -> Option<Wait> {
        let Facts { scene, jobs, now, pending_bytes, backlogs, admitted } = self;
        let survey = Survey::new(&scene.map, (jobs, *now), &scene.shards, *pending_bytes, backlogs.clone());
        survey.judge(Rewrite { purpose, group: GroupId(1), pool: PoolId::DEFAULT, bytes: mib * MIB }, admitted).err()
    }

    /// Returns the purposes for which 10 MiB are admitted.
    fn admits(&self) -> Vec<Purpose> {
        Vec::from_iter(PURPOSES.into_iter().filter(|purpose| self.wait(*purpose, 10).is_none()))
    }
}

#[test]
fn rewrites_leave_clients_their_headroom_and_as_much_room_as_waits_to_be_freed() {
    use Purpose::*;
    let mut facts = Facts::new(500);
    assert_eq!(facts.admits(), PURPOSES);
    let free_bytes = PoolRoom::of(&facts.scene.map, PoolId::DEFAULT).free_bytes;
    facts.admitted.written.insert(PoolId::DEFAULT, free_bytes * 45 / 100);
    assert_eq!(facts.admits(), PURPOSES);
    facts.admitted.written.insert(PoolId::DEFAULT, free_bytes / 2);
    assert_eq!(facts.admits(), [Switch, Transition, Widening]);
    let facts = Facts { pending_bytes: free_bytes * 3 / 5, ..Facts::new(500) };
    assert!(matches!(facts.wait(Reseal, 10), Some(Wait::Garbage(..))));
    assert_eq!(Facts::new(960).admits(), [Switch, Widening]);
    assert_eq!(Facts::new(1_010).admits(), [Switch]);
}

#[test]
fn rewrites_leave_clients_half_of_every_limit_of_an_agent() {
    let wait = |held_mib, shared_mib, mib| {
        let mut facts = Facts::new(0);
        facts.add_agent(held_mib, shared_mib);
        assert_eq!(facts.wait(Purpose::Pack, mib), None, "a new pack replaces nothing yet");
        facts.wait(Purpose::Widening, mib)
    };
    let backup = Some(Wait::Backup(Purpose::Widening, "vault".into()));
    assert_eq!(wait([40, 0], 100, 10), None);
    assert_eq!(wait([41, 0], 100, 10), backup);
    assert_eq!(wait([20, 21], 100, 10), backup, "the limit over all shards");
    assert_eq!(wait([20, 90], 1_000, 10), None, "another shard's limit");
    assert!(matches!(wait([0, 0], 100, 51), Some(Wait::Limit(..))));
}

#[test]
fn packs_that_no_job_will_switch_are_not_waited_for() {
    use plinth_protocol::packs::{PackCounts, Tally};
    for (state, waits) in [(JobState::Running, true), (JobState::Paused, false), (JobState::Cancelled, false)] {
        let mut facts = Facts::new(700);
        let packs = Tally { count: 1, bytes: 1_200 * MIB, disk_bytes: 2_000 * MIB };
        facts.scene.shards[0].packs = Some(PackCounts { packs, unswitched: 1, ..PackCounts::new(facts.now) });
        facts.add_job(JobKind::Pack, state, None);
        assert_eq!(facts.wait(Purpose::Reseal, 10).is_some(), waits, "{state:?}");
    }
}

#[test]
fn each_gateway_takes_only_its_share_of_a_limit() {
    let mut facts = Facts::new(0);
    facts.add_agent([0, 0], 100);
    facts.scene.map.nodes.iter_mut().for_each(|node| node.roles.retain(|role| *role != Role::Gateway));
    facts.scene.map.nodes[..3].iter_mut().for_each(|node| node.roles.push(Role::Gateway));
    assert_eq!(facts.wait(Purpose::Widening, 16), None);
    assert_eq!(facts.wait(Purpose::Widening, 17), Some(Wait::Limit(Purpose::Widening, "vault".into(), 102 * MIB)));
    assert_eq!(facts.wait(Purpose::Switch, 50), None, "one gateway runs the pack job");
}

#[test]
fn an_urgent_job_waits_only_for_room_and_for_a_recovery() {
    let mut facts = Facts::new(500);
    facts.add_agent([90, 0], 100);
    facts.add_job(JobKind::Garbage, JobState::Paused, None);
    assert_eq!(facts.admits(), []);
    facts.add_job(JobKind::Encrypt, JobState::Running, Some(facts.now));
    facts.add_job(JobKind::Relocation, JobState::Running, Some(facts.now));
    assert_eq!(facts.admits(), [Purpose::Widening, Purpose::Reseal]);
    assert!(matches!(facts.wait(Purpose::Reseal, 5_000), Some(Wait::Room(_))));
    facts.now = facts.now.after(STANDING_URGENCY_MS);
    assert_eq!(facts.admits(), [Purpose::Reseal], "standing work is urgent for a day");
    facts.scene.shards[0].unchecked_recovery_ms = Some(1);
    assert_eq!(facts.wait(Purpose::Reseal, 10), Some(Wait::Census));
    assert_eq!(codes(&facts.scene.verdict()), ["M118"]);
}

#[test]
fn a_wait_that_a_worker_reports_is_shown_and_warns_only_once_it_needs_an_operator() {
    use plinth_protocol::meta::{STUCK_WAITING_FOR, WAITS_FOR};
    let mut facts = Facts::new(0);
    facts.scene.down(&["s1", "s2"]);
    let wait = facts.wait(Purpose::Repack, 1).unwrap();
    assert!(matches!(wait, Wait::Disks(..)));
    facts.add_job(JobKind::Repack, JobState::Running, None);
    for (prefix, warns) in [(WAITS_FOR, false), (STUCK_WAITING_FOR, true)] {
        facts.jobs[0].result = Some(format!("{prefix}{wait}"));
        let collected = Collected { jobs: &facts.jobs, ..facts.scene.collected() };
        assert_eq!(codes(&judge(&collected)).contains(&"J602"), warns);
        let waits = crate::jobs::waits::Waits { collected, retention_ms: 0, now_ms: 0 };
        assert_eq!(waits.of(&facts.jobs[0]), [wait.to_string()]);
    }
}
