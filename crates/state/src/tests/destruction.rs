//! Tests of key destruction in the system group: waiting times, vetoes, shreds, and the rights to request them.

use super::system::system;
use super::*;
use plinth_protocol::iam::{AccountRow, DirectoryChange, Edit, Entity};
use plinth_protocol::keys::destruction::*;
use plinth_protocol::keys::encryption::{ALL_VERSIONS, AddKek, KekRing, KekScope, KekVersion, KmsKey, MinKekVersion};
use plinth_protocol::keys::erasure::{ErasurePlace, ErasuresQuery, ReportErasure, Selector, StartErasure};
use plinth_protocol::keys::rotation::{KeyTarget, Rewrap, RingsQuery};
use plinth_protocol::object::lock::DAY_MS;

type System = Replica<MemoryStore>;

const SCOPE: KekScope = KekScope::Bucket(BUCKET);
const OLD: OldKeks = OldKeks { scope: SCOPE, below: 2 };
const SECRET: [u8; 32] = [7; 32];
const JOB: JobId = JobId(JOB_ID_FIRST);
const MINUTE_MS: u64 = 60_000;
/// One tick is an hour.
const SPEED: u64 = 60;

fn run(system: &mut System, command: impl Into<Command>) -> Result<(), RefusalKind> {
    match system.run(command.into()) {
        Outcome::Refused(refusal) => Err(refusal.kind),
        _ => Ok(()),
    }
}

fn tick(system: &mut System, group_ms: u64, elapsed_ms: u64) {
    system.now_ms += group_ms;
    run(system, KeyCommand::TickKeys(KeyTick { elapsed_ms, speed: SPEED })).unwrap();
}

fn wait(system: &mut System, hours: u64) {
    (0..hours).for_each(|_| tick(system, MINUTE_MS, MINUTE_MS));
}

fn create(system: &mut System, bucket: BucketId) -> Result<(), RefusalKind> {
    let (name, owner, changes) = (format!("b{}", bucket.0), "me".into(), Vec::new());
    let create = CreateBucket { bucket, name, owner, location: None, numbered: false, access: None, changes };
    run(system, BucketCommand::CreateBucket(create))
}

fn remove(system: &mut System, bucket: BucketId) {
    run(system, BucketCommand::BeginDeleteBucket(bucket))
        .and(run(system, BucketCommand::RemoveBucket(bucket)))
        .unwrap();
}

fn add(system: &mut System, bucket: BucketId, number: u32, is_own: bool) -> Result<(), RefusalKind> {
    let kms_key = KmsKey { provider: "file".into(), name: format!("key-{number}"), is_own };
    let version = KekVersion { number, kms_key, wrapped: Bytes::from_static(b"w"), created: HybridTime(0) };
    run(system, KeyCommand::AddKek(AddKek { scope: KekScope::Bucket(bucket), version }))
}

/// A bucket with two versions, of which the first may be under a shared key.
fn rotated(is_own: bool) -> System {
    rotated_in(system(), is_own)
}

fn rotated_in(mut system: System, is_own: bool) -> System {
    tick(&mut system, 0, 0);
    create(&mut system, BUCKET)
        .and(add(&mut system, BUCKET, 1, is_own))
        .and(add(&mut system, BUCKET, 2, true))
        .unwrap();
    system
}

fn ring(system: &System) -> Option<KekRing> {
    if let Reply::KekRing(ring) = system.query(Query::KekRing(SCOPE)) { Some(ring) } else { None }
}

fn veto(system: &mut System, name: &str, target: KeyTarget, until_ms: Option<u64>) -> Result<(), RefusalKind> {
    let placed = JobChange { by: "backup".into(), at: HybridTime(0), reason: String::new() };
    let digest = plinth_iam::secret::sha256(&SECRET);
    run(system, KeyCommand::PlaceVeto(Veto { name: name.into(), target, digest, placed, until_ms }))
}

fn lift(system: &mut System, secret: [u8; 32]) -> Result<(), RefusalKind> {
    run(system, KeyCommand::LiftVeto(LiftVeto { name: "v".into(), secret: secret.into() }))
}

fn request(is_erasure: bool) -> StartShred {
    let (account, bucket) = ("me".into(), Some(format!("b{}", BUCKET.0)));
    StartShred { account, bucket, buckets: vec![BUCKET], is_erasure, by: "mai".into(), reason: "why".into() }
}

fn shred(system: &System) -> ShredRow {
    let Reply::Shreds(mut page) = system.query(Query::Shreds(JOB)) else { panic!("no page of shreds") };
    page.shreds.remove(0)
}

fn step(system: &mut System, step: ShredStep) -> Result<ShredState, RefusalKind> {
    let seen = shred(system).step;
    run(system, KeyCommand::StepShred(StepShred { job: JOB, seen, step })).map(|()| shred(system).state)
}

fn cancel(system: &mut System) -> Result<(), RefusalKind> {
    run(system, KeyCommand::CancelShred(CancelShred { job: JOB, by: "an".into(), reason: "no".into() }))
}

fn job_state(system: &System) -> JobState {
    let Reply::Jobs(list) = system.query(Query::Jobs(JobsQuery::new(true))) else { panic!("no list of jobs") };
    list.jobs.iter().find(|job| job.id == JOB).unwrap().state
}

#[test]
fn retired_version_waits_seven_days_whatever_any_clock_does() {
    let mut system = rotated(true);
    assert_eq!(run(&mut system, KeyCommand::RetireKeks(OldKeks { below: 3, ..OLD })), Err(RefusalKind::NoSuchKek));
    // The time since the last tick is not part of the wait.
    system.now_ms += MINUTE_MS;
    run(&mut system, KeyCommand::RetireKeks(OLD)).unwrap();
    tick(&mut system, 0, MINUTE_MS);
    for _ in 0..200 {
        tick(&mut system, 30 * DAY_MS, 0);
        tick(&mut system, 0, 30 * DAY_MS);
    }
    run(&mut system, ClusterCommand::ConfirmTime).unwrap();
    wait(&mut system, 7 * 24 - 1);
    assert_eq!(run(&mut system, KeyCommand::CondemnKeks(OLD)), Err(RefusalKind::NotDue));
    assert_eq!(run(&mut system, KeyCommand::ForgetKeks(OLD)), Err(RefusalKind::NotDue));
    wait(&mut system, 2);
    assert_eq!(run(&mut system, KeyCommand::CondemnKeks(OldKeks { below: 3, ..OLD })), Err(RefusalKind::NotDue));
    run(&mut system, KeyCommand::CondemnKeks(OLD)).and(run(&mut system, KeyCommand::ForgetKeks(OLD))).unwrap();
    let ring = ring(&system).unwrap();
    assert_eq!((ring.versions.len(), ring.versions[0].number, ring.retired.len(), ring.min_version()), (1, 2, 0, 2));
}

#[test]
fn veto_holds_until_its_secret_is_shown_or_its_time_is_over() {
    for target in [KeyTarget::All, KeyTarget::Account("me".into()), KeyTarget::Bucket(BUCKET)] {
        let mut system = rotated(true);
        run(&mut system, KeyCommand::RetireKeks(OLD)).unwrap();
        veto(&mut system, "of another", KeyTarget::Account("you".into()), None).unwrap();
        veto(&mut system, "v", target.clone(), None).unwrap();
        assert_eq!(veto(&mut system, "v", target.clone(), Some(0)), Err(RefusalKind::AlreadyExists));
        wait(&mut system, 8 * 24);
        assert_eq!(lift(&mut system, plinth_iam::secret::sha256(&SECRET)), Err(RefusalKind::PreconditionFailed));
        assert_eq!(run(&mut system, KeyCommand::CondemnKeks(OLD)), Err(RefusalKind::NotDue));
        lift(&mut system, SECRET).and(veto(&mut system, "for a day", target, Some(DAY_MS))).unwrap();
        wait(&mut system, 23);
        assert_eq!(run(&mut system, KeyCommand::CondemnKeks(OLD)), Err(RefusalKind::NotDue));
        wait(&mut system, 2);
        assert_eq!(run(&mut system, KeyCommand::CondemnKeks(OLD)), Ok(()));
    }
}

#[test]
fn full_list_of_vetoes_and_an_unconfirmed_recovery_hold_everything() {
    let mut system = rotated(true);
    run(&mut system, KeyCommand::RetireKeks(OLD)).unwrap();
    wait(&mut system, 8 * 24);
    for name in (1..VETOES_MAX).map(|number| number.to_string()).chain(["v".into()]) {
        veto(&mut system, &name, KeyTarget::Account("you".into()), None).unwrap();
    }
    assert_eq!(veto(&mut system, "backup", KeyTarget::All, None), Err(RefusalKind::LimitExceeded));
    assert_eq!(run(&mut system, KeyCommand::CondemnKeks(OLD)), Err(RefusalKind::NotDue));
    lift(&mut system, SECRET).unwrap();
    run(
        &mut system,
        ClusterCommand::Recover(Recovery { node: NodeId(1), lost: vec![], at_ms: START_MS, groups: Vec::new() }),
    )
    .unwrap();
    assert_eq!(run(&mut system, KeyCommand::CondemnKeks(OLD)), Err(RefusalKind::NotDue));
    run(&mut system, ClusterCommand::ConfirmTime).unwrap();
    assert_eq!(run(&mut system, KeyCommand::CondemnKeks(OLD)), Ok(()));
}

#[test]
fn keks_of_deleted_buckets_wait_and_count_against_their_account() {
    let mut system = rotated(true);
    let mut account = AccountRow::new(1);
    account.limits.buckets = Some(1);
    let Reply::Directory(page) = system.query(Query::Directory(u64::MAX)) else { panic!("no directory") };
    let edits = vec![Edit::Put(Entity::Account(account))];
    let change = DirectoryChange { account: "me".into(), seen: page.epoch, edits, has_priority: true };
    run(&mut system, IamCommand::ChangeDirectory(change)).unwrap();
    remove(&mut system, BUCKET);
    assert_eq!(add(&mut system, BUCKET, 3, true), Err(RefusalKind::NoSuchBucket));
    assert_eq!(create(&mut system, BUCKET), Err(RefusalKind::AlreadyExists));
    for bucket in (1..10).map(BucketId) {
        create(&mut system, bucket).and(add(&mut system, bucket, 1, true)).unwrap();
        remove(&mut system, bucket);
    }
    assert_eq!(create(&mut system, BucketId(10)), Err(RefusalKind::TooManyBuckets));
    let query =
        RingsQuery { target: KeyTarget::Account("me".into()), after: Some(KekScope::Bucket(BucketId(7))), limit: 2 };
    let Reply::KekRings(page) = system.query(Query::KekRings(query)) else { panic!("no page of rings") };
    assert_eq!((page.rings.len(), page.next), (2, Some(KekScope::Bucket(BucketId(9)))));
    let all = OldKeks { scope: SCOPE, below: ALL_VERSIONS };
    assert_eq!(run(&mut system, KeyCommand::CondemnKeks(all)), Err(RefusalKind::NotDue));
    wait(&mut system, 8 * 24);
    run(&mut system, KeyCommand::CondemnKeks(all)).and(run(&mut system, KeyCommand::ForgetKeks(all))).unwrap();
    assert_eq!((ring(&system), create(&mut system, BucketId(10))), (None, Ok(())));
}

#[test]
fn bucket_that_was_ever_under_a_shared_key_is_not_shredded() {
    let mut system = rotated(false);
    assert_eq!(run(&mut system, KeyCommand::StartShred(request(false))), Err(RefusalKind::NotShreddable));
    run(&mut system, KeyCommand::RetireKeks(OLD)).unwrap();
    wait(&mut system, 8 * 24);
    run(&mut system, KeyCommand::CondemnKeks(OLD)).and(run(&mut system, KeyCommand::ForgetKeks(OLD))).unwrap();
    assert_eq!(run(&mut system, KeyCommand::StartShred(request(false))), Err(RefusalKind::NotShreddable));
}

#[test]
fn shred_takes_its_steps_in_their_order_and_none_early() {
    for (is_erasure, days) in [(false, 7), (true, 3)] {
        let mut system = rotated(true);
        let foreign = StartShred { account: "you".into(), ..request(false) };
        assert_eq!(run(&mut system, KeyCommand::StartShred(foreign)), Err(RefusalKind::Invalid));
        run(&mut system, KeyCommand::StartShred(request(is_erasure))).unwrap();
        assert_eq!(run(&mut system, KeyCommand::StartShred(request(true))), Err(RefusalKind::NotShreddable));
        wait(&mut system, days * 24 - 1);
        for early in [ShredStep::Freeze, ShredStep::Destroy(vec![(0, 0)]), ShredStep::Finish] {
            assert_eq!(step(&mut system, early), Err(RefusalKind::NotDue));
        }
        wait(&mut system, 2);
        assert_eq!(step(&mut system, ShredStep::Freeze), Ok(ShredState::Checking));
        assert_eq!(step(&mut system, ShredStep::Destroy(vec![(5, 9)])), Ok(ShredState::Destroying));
        assert_eq!(cancel(&mut system), Err(RefusalKind::JobConflict));
        assert_eq!(step(&mut system, ShredStep::Destroyed(0)), Err(RefusalKind::NotDue));
        run(&mut system, KeyCommand::ForgetKeks(OldKeks { scope: SCOPE, below: ALL_VERSIONS })).unwrap();
        assert_eq!(step(&mut system, ShredStep::Destroyed(0)), Ok(ShredState::Evicting));
        wait(&mut system, 1);
        assert_eq!(step(&mut system, ShredStep::Finish), Err(RefusalKind::NotDue), "a lease may last an hour");
        wait(&mut system, 1);
        assert_eq!((step(&mut system, ShredStep::Finish), job_state(&system)), (Ok(ShredState::Done), JobState::Done));
        assert_eq!(add(&mut system, BUCKET, 1, true), Err(RefusalKind::NoSuchKek));
        let of = shred(&system).buckets.remove(0);
        assert_eq!((of.objects, of.bytes, of.keys.len()), (5, 9, 2));
        for (family, key, row) in dump(&system.machine.store().view()).unwrap() {
            assert_eq!(crate::check_row(family, &key, &row), Ok(()), "fsck knows the row under {key:?}");
        }
    }
}

#[test]
fn shred_names_the_backup_domains_that_could_borrow_its_keys() {
    use plinth_protocol::backup::archive::{ArchiveCommand, GrantLimits};
    let (mut system, domain) = (system(), |number| NodeId(OPERATOR_NODE_MIN + number));
    for (number, role) in [(1, Role::Backup), (2, Role::Backup), (3, Role::Backup), (4, Role::Restore)] {
        super::archive::grant(&mut system, domain(number), role, GrantLimits::default());
    }
    run(&mut system, ArchiveCommand::RevokeGrant(domain(1))).unwrap();
    tick(&mut system, 2 * MINUTE_MS, 0);
    create(&mut system, BUCKET).and(add(&mut system, BUCKET, 1, true)).unwrap();
    run(&mut system, ArchiveCommand::RevokeGrant(domain(2))).unwrap();
    run(&mut system, KeyCommand::StartShred(request(true))).unwrap();
    wait(&mut system, 3 * 24 + 1);
    step(&mut system, ShredStep::Freeze).and(step(&mut system, ShredStep::Destroy(vec![(0, 0)]))).unwrap();
    assert_eq!(shred(&system).backups, ["d2", "d3"]);
}

#[test]
fn veto_or_cancellation_during_the_check_stops_a_shred() {
    let mut system = rotated(true);
    run(&mut system, KeyCommand::StartShred(request(true))).unwrap();
    wait(&mut system, 4 * 24);
    step(&mut system, ShredStep::Freeze).unwrap();
    let late = StepShred { job: JOB, seen: shred(&system).step, step: ShredStep::Destroy(vec![(0, 0)]) };
    veto(&mut system, "v", KeyTarget::Bucket(BUCKET), None).unwrap();
    assert_eq!(step(&mut system, late.step.clone()), Ok(ShredState::Waiting));
    assert_eq!(step(&mut system, ShredStep::Freeze), Err(RefusalKind::NotDue));
    lift(&mut system, SECRET).unwrap();
    step(&mut system, ShredStep::Thawed).and(step(&mut system, ShredStep::Freeze)).unwrap();
    assert_eq!(run(&mut system, KeyCommand::StepShred(late.clone())), Err(RefusalKind::JobConflict), "an older check");
    cancel(&mut system).unwrap();
    assert_eq!((step(&mut system, late.step), job_state(&system)), (Err(RefusalKind::NotDue), JobState::Running));
    step(&mut system, ShredStep::Thawed).unwrap();
    let ring = ring(&system).unwrap();
    assert_eq!((job_state(&system), ring.shred, ring.condemned), (JobState::Cancelled, None, None));
}

#[test]
fn gateway_has_no_part_in_rotations_and_destructions() {
    let mut system = rotated(true);
    let create = |kind, idle_ms| {
        JobCommand::CreateJob(CreateJob { kind, by: String::new(), reason: String::new(), idle_ms, cursor: None })
    };
    let refused: [Command; 9] = [
        KeyCommand::RaiseMinKekVersion(MinKekVersion { bucket: BUCKET, version: 2 }).into(),
        KeyCommand::Rewrap(Rewrap { bucket: BUCKET, version: 2, rows: vec![] }).into(),
        KeyCommand::SetGate(SetGate { bucket: BUCKET, gate: None, step: 1 }).into(),
        KeyCommand::TickKeys(KeyTick { elapsed_ms: 1, speed: 1 }).into(),
        KeyCommand::RetireKeks(OLD).into(),
        KeyCommand::CondemnKeks(OLD).into(),
        KeyCommand::StartShred(request(true)).into(),
        create(JobKind::Rekey, Some(DAY_MS)).into(),
        create(JobKind::Shred, Some(DAY_MS)).into(),
    ];
    for command in refused {
        let request = MetaRequest::Mutate(system.mutation(command));
        assert!(crate::machine::rights::check_caller(&request, NodeId(1), &[Role::Gateway]).is_err(), "{request:?}");
    }
    run(&mut system, create(JobKind::Rekey, None)).unwrap();
    let take = LeaseJob { job: JOB, node: NodeId(2), lease_ms: 1, part: None };
    assert_eq!(run(&mut system, JobCommand::LeaseJob(take)), Err(RefusalKind::JobConflict));
    let progress = JobProgress { done: 0, total: None, unit: "objects".into() };
    let report = ReportRekey { job: JOB, node: NodeId(1), progress, cursor: Bytes::from_static(b"at"), end: None };
    run(&mut system, KeyCommand::ReportRekey(report)).unwrap();
    let forged = ReportJob {
        job: JOB,
        fence: 0,
        lease_ms: 1,
        progress: None,
        cursor: None,
        end: None,
        part: None,
        failure: None,
        is_partial: false,
    };
    assert_eq!(run(&mut system, JobCommand::ReportJob(forged)), Err(RefusalKind::JobConflict));
}

/// A bucket with two versions of its KEK, in which erasure 1 has ended its deletion.
pub(super) fn erased(system: System) -> System {
    let (mut system, selectors) = (rotated_in(system, true), vec![Selector { key: "a".into(), is_prefix: false }]);
    let start = StartErasure {
        buckets: vec![BUCKET],
        selectors,
        reason: "why".into(),
        found: Vec::new(),
        until: None,
        tables: Vec::new(),
    };
    run(&mut system, ErasureCommand::StartErasure(start)).unwrap();
    let to = ErasurePlace { turn: 1, after: None };
    let report = ErasureCommand::ReportErasure(ReportErasure {
        id: 1,
        from: Default::default(),
        to,
        findings: Default::default(),
    });
    assert_eq!([(); 2].map(|()| run(&mut system, report.clone())), [Ok(()), Err(RefusalKind::JobConflict)]);
    system
}

#[test]
fn an_erasure_names_each_of_the_most_agents_that_a_cluster_can_have() {
    use plinth_protocol::backup::archive::{GRANTS_MAX, GrantLimits};
    let mut system = system();
    for number in 0..GRANTS_MAX as u64 {
        super::archive::grant(&mut system, NodeId(OPERATOR_NODE_MIN + number), Role::Backup, GrantLimits::default());
    }
    let reply = erased(system).query(Query::Erasures(ErasuresQuery { from: 0, is_open: true }));
    let Reply::Erasures(rows) = reply else { panic!("{reply:?}") };
    assert_eq!((rows[0].findings.remnants.len(), rows[0].findings.unnamed), (GRANTS_MAX, 0));
}

#[test]
fn an_erasure_is_done_within_72_hours_but_not_before_its_keks_are_destroyed() {
    let (mut system, all) = (erased(system()), OldKeks { below: 3, ..OLD });
    let is_done_after = |system: &mut System, hours| {
        wait(system, hours);
        run(system, ErasureCommand::AdvanceErasure(1)).unwrap();
        system.query(Query::Erasures(ErasuresQuery { from: 0, is_open: true })) == Reply::Erasures(Vec::new())
    };
    // A rotation that began before the deletion may have wrapped the erased keys under version 2.
    run(&mut system, KeyCommand::RetireKeks(OLD)).unwrap();
    assert!(!is_done_after(&mut system, 0));
    assert_eq!(job_state(&system), JobState::Queued, "a new rotation is requested");
    add(&mut system, BUCKET, 3, true).and(run(&mut system, KeyCommand::RetireKeks(all))).unwrap();
    assert!(!is_done_after(&mut system, 0) && !is_done_after(&mut system, 47));
    assert_eq!(run(&mut system, KeyCommand::CondemnKeks(all)), Err(RefusalKind::NotDue));
    assert!(!is_done_after(&mut system, 2));
    run(&mut system, KeyCommand::CondemnKeks(all)).and(run(&mut system, KeyCommand::ForgetKeks(all))).unwrap();
    assert!(!is_done_after(&mut system, 0), "gateways may still have them");
    assert!(is_done_after(&mut system, 2));
}
