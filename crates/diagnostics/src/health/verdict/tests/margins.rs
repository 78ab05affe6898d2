//! Tests of the health verdict on lagging voters, layouts that the loss of one machine would break, and waiting jobs.

use super::*;
use crate::jobs::waits::Waits;
use plinth_protocol::cluster::map::MovedSlot;
use plinth_protocol::meta::{JobChange, JobKind, JobState, RepackCursor};
use plinth_protocol::{HybridTime, JobId};

fn job(kind: JobKind, state: JobState) -> JobRow {
    let created = JobChange { by: "mai".into(), at: HybridTime(0), reason: String::new() };
    JobRow { state, ..JobRow::new(JobId(100), kind, created) }
}

/// m3 has 75 of the shard's 377 entries, since so many milliseconds.
fn behind(lag_ms: u64) -> Scene {
    let mut scene = scene(6, 3, 2);
    let leader = scene.report("m1");
    let shard = &mut leader.raft.as_mut().unwrap().groups[1];
    (shard.last_log, shard.applied, shard.matched) = (377, 377, vec![(NodeId(2), 377), (NodeId(3), 75)]);
    leader.voters[1].lag_ms = Some(lag_ms);
    scene
}

#[test]
fn a_voter_that_lags_is_not_counted_on() {
    assert_eq!(behind(500).verdict().health(), "OK");
    let mut scene = behind(45_000);
    let verdict = scene.verdict();
    assert_eq!((codes(&verdict), verdict.health(), verdict.metadata.can_lose), (vec!["M115"], "WARN", 0));
    assert!(stops(&scene, "m1").1.contains("m3 lags") && stops(&scene, "m3").0.is_empty());
    assert!(!stop_together(&scene.collected(), &BTreeSet::from([NodeId(2)])).stops.is_empty());
    scene.kill("m2");
    assert!(scene.verdict().reasons.iter().any(|it| it.severity == "CRITICAL" && it.text.contains("writes wait")));
}

#[test]
fn two_voters_are_told_to_add_a_node_that_has_joined() {
    let mut scene = scene(6, 3, 2);
    scene.map.voters.pop();
    scene.map.shards[0].voters.pop();
    assert_eq!(scene.verdict().reasons[0].next, "plinth raft add m3");
    scene.kill("m3");
    assert_eq!(scene.verdict().reasons[0].next, "plinth cluster token create --roles meta");
}

#[test]
fn a_critical_machine_is_a_warning_until_a_repack_has_emptied_its_groups() {
    let mut scene = scene(6, 3, 2);
    let old = PlacementGroup { pg: PgId(99), closed: true, ..groups(1, Code::new(1, 0)).remove(0) };
    scene.map.pgs.push(old);
    let verdict = scene.verdict();
    assert_eq!((codes(&verdict), &*verdict.reasons[0].next), (vec!["L402"], "plinth layout plan --code 3+2 --repack"));
    let jobs = [JobRow {
        result: Some(RepackCursor::result(scene.map.pools(), Default::default(), scene.map.code)),
        ..job(JobKind::Repack, JobState::Done)
    }];
    assert_eq!(judge(&Collected { jobs: &jobs, ..scene.collected() }).health(), "OK");
}

#[test]
fn an_only_machine_and_unused_disks_are_notes() {
    let single = scene(1, 1, 0);
    assert!(single.verdict().health() == "OK" && single.collected().layout_notes()[0].contains("one machine, s1"));
    let mut grown = scene(6, 3, 2);
    grown.map.pgs = groups(5, grown.map.code);
    assert_eq!(grown.collected().layout_notes(), ["1 disk takes no new objects yet: plinth layout plan"]);
}

#[test]
fn a_job_that_waits_says_for_what() {
    fn moving(scene: &mut Scene) {
        scene.map.pgs[0].moved = vec![MovedSlot { slot: 0, since: 2, from: Some(DiskId(16)), settled: false }];
    }
    let rows: [(JobKind, Hurt, &str); 8] = [
        (JobKind::Census, |scene| scene.kill("g1"), "a gateway"),
        (JobKind::Lifecycle, |scene| scene.shards.clear(), "1 object shards"),
        (JobKind::Rebalance, |scene| scene.down(&["s1"]), "s1/d0 does not serve"),
        (JobKind::Rebalance, moving, "retention period"),
        (JobKind::Relocation, |scene| scene.map.disks[0].leaving = true, "a free failure domain"),
        (JobKind::Encrypt, |scene| scene.down(&["s1", "s2", "s3", "s4"]), "writes to resume"),
        (
            JobKind::Repair,
            |scene| {
                scene.shards[0].fill_ins = 1;
                scene.down(&["s2"]);
            },
            "s2/d0",
        ),
        (
            JobKind::Garbage,
            |scene| (scene.shards[0].deferred_deletes, scene.shards[0].expiry_held_ms) = (1, Some(1)),
            "clock confirm",
        ),
    ];
    for (kind, hurt, words) in rows {
        let told = |scene: &Scene, state| {
            Waits { collected: scene.collected(), retention_ms: 900_000, now_ms: 0 }.of(&job(kind, state)).join("; ")
        };
        let mut scene = scene(6, 3, 2);
        assert_eq!(told(&scene, JobState::Running), "", "{kind}");
        hurt(&mut scene);
        assert!(told(&scene, JobState::Running).contains(words), "{kind}: {}", told(&scene, JobState::Running));
        assert_eq!(told(&scene, JobState::Paused), "", "{kind}");
    }
}

#[test]
fn a_cold_pool_that_takes_no_writes_is_critical_and_the_other_classes_go_on() {
    use plinth_protocol::cluster::pools::*;
    let (mut scene, pool) = (scene(6, 1, 2), PoolId(1));
    let striping = scene.map.striping(PoolId::DEFAULT);
    let class = plinth_protocol::object::class::StorageClass::InfrequentAccess;
    let record = PoolRecord { pool, name: "cold".into(), device: None, striping };
    scene.map.pools = Some(Box::new(Pools {
        pools: vec![record],
        classes: vec![ClassRecord { class, pool, small: None }],
        packs_daily: false,
    }));
    scene.map.disks[3..].iter_mut().for_each(|disk| disk.pool = pool);
    let last = scene.map.pgs.pop().unwrap();
    scene.map.pgs.splice(1.., [PlacementGroup { pool, ..last }]);
    assert_eq!(scene.verdict().health(), "OK");
    scene.kill("s4");
    assert!(stops(&scene, "s5").1.contains("pool cold") && stops(&scene, "s1").0.is_empty());
    scene.kill("s5");
    let verdict = scene.verdict();
    assert_eq!((codes(&verdict)[0], verdict.health(), verdict.writes()), ("L403", "CRITICAL", true));
    assert!(stops(&scene, "s1").0.is_empty());
}
