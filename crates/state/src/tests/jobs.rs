//! Tests of the system group's jobs: one worker at a time, operators' commands, and how many finished jobs are kept.

#[cfg(feature = "rocksdb")]
mod differential;

use super::system::system;
use super::*;

const LEASE_MS: u64 = 30_000;
const FIRST: JobId = JobId(JOB_ID_FIRST);

fn create(reason: &str) -> Command {
    let (by, reason) = ("mai".into(), reason.into());
    Command::Job(JobCommand::CreateJob(CreateJob { kind: JobKind::Census, by, reason, idle_ms: None, cursor: None }))
}

fn take(job: JobId, node: u64) -> Command {
    Command::Job(JobCommand::LeaseJob(LeaseJob { job, node: NodeId(node), lease_ms: LEASE_MS, part: None }))
}

/// A worker's report that it has come to `done`.
fn report(job: JobId, fence: u64, done: u64, end: Option<JobEnd>) -> Command {
    let progress = Some(JobProgress { done, total: None, unit: "stripes".into() });
    let cursor = Some(Bytes::copy_from_slice(&done.to_be_bytes()));
    Command::Job(JobCommand::ReportJob(ReportJob {
        job,
        fence,
        lease_ms: LEASE_MS,
        progress,
        cursor,
        end,
        part: None,
        failure: None,
        is_partial: false,
    }))
}

fn request(job: JobId, request: JobRequest, reason: &str) -> Command {
    Command::Job(JobCommand::ControlJob(ControlJob { job, request, by: "kim".into(), reason: reason.into() }))
}

#[track_caller]
fn job(outcome: Outcome) -> JobRow {
    match outcome {
        Outcome::Job(row) => *row,
        other => panic!("{other:?}"),
    }
}

fn jobs<S: Store>(system: &Replica<S>, finished: bool) -> Vec<JobRow> {
    match system.query(Query::Jobs(JobsQuery::new(finished))) {
        Reply::Jobs(list) => list.jobs,
        other => panic!("{other:?}"),
    }
}

#[test]
fn one_worker_at_a_time_has_a_job_and_the_next_goes_on_from_its_cursor() {
    let mut system = system();
    let created = job(system.run(create("after a move")));
    assert_eq!((created.id, created.state, created.created.by.as_str()), (FIRST, JobState::Queued, "mai"));
    assert_refused(system.run(create("again")), RefusalKind::JobConflict);
    assert_refused(system.run(report(FIRST, 0, 1, None)), RefusalKind::JobConflict);

    let leased = job(system.run(take(FIRST, 1)));
    assert_eq!((leased.state, leased.changed.by.as_str()), (JobState::Running, "a"), "by its name");
    assert_eq!(leased.lease.unwrap().fence, 1);
    assert_refused(system.run(take(FIRST, 2)), RefusalKind::JobConflict);
    job(system.run(report(FIRST, 1, 40, None)));
    system.now_ms += LEASE_MS - 5;
    assert_refused(system.run(take(FIRST, 2)), RefusalKind::JobConflict);

    // The first worker has not been heard for as long as its lease.
    system.now_ms += 5;
    let taken = job(system.run(take(FIRST, 2)));
    assert_eq!((taken.lease.unwrap().fence, taken.cursor), (2, Some(Bytes::copy_from_slice(&40u64.to_be_bytes()))));
    assert_refused(system.run(report(FIRST, 1, 41, None)), RefusalKind::JobConflict);
    let end = JobEnd::Done("all there".into());
    assert_refused(system.run(report(FIRST, 1, 99, Some(end.clone()))), RefusalKind::JobConflict);

    let done = job(system.run(report(FIRST, 2, 50, Some(end))));
    assert_eq!((done.state, done.result.as_deref(), done.cursor), (JobState::Done, Some("all there"), None));
    assert_refused(system.run(take(FIRST, 1)), RefusalKind::JobConflict);
    assert_refused(system.run(request(FIRST, JobRequest::Resume, "")), RefusalKind::JobConflict);
    assert_eq!(job(system.run(create("the next one"))).id, JobId(JOB_ID_FIRST + 1));
}

#[test]
fn a_node_takes_over_from_its_earlier_run_at_once() {
    let mut system = system();
    system.run(create(""));
    job(system.run(take(FIRST, 1)));
    assert_eq!(job(system.run(take(FIRST, 1))).lease.unwrap().fence, 2);
    assert_refused(system.run(report(FIRST, 1, 1, None)), RefusalKind::JobConflict);
}

#[test]
fn operators_pause_resume_throttle_and_cancel_and_it_is_known_who_and_why() {
    let mut system = system();
    system.run(create(""));
    assert_eq!(job(system.run(request(FIRST, JobRequest::Pause, "too early"))).state, JobState::Paused);
    assert_refused(system.run(take(FIRST, 1)), RefusalKind::JobConflict);
    assert_eq!(job(system.run(request(FIRST, JobRequest::Resume, ""))).state, JobState::Queued, "nobody had it yet");
    system.run(take(FIRST, 1));
    let paused = job(system.run(request(FIRST, JobRequest::Pause, "busy hour")));
    assert_eq!((paused.changed.by.as_str(), paused.changed.reason.as_str()), ("kim", "busy hour"));
    // What the worker has done until it hears of that is not lost, and it lets go.
    let told = job(system.run(report(FIRST, 1, 7, None)));
    assert_eq!((told.state, told.progress.unwrap().done), (JobState::Paused, 7));
    let again = job(system.run(request(FIRST, JobRequest::Pause, "another reason")));
    assert_eq!(again.changed.reason, "busy hour", "a job is paused once");
    assert_refused(system.run(request(FIRST, JobRequest::Throttle(Some(1 << 20)), "")), RefusalKind::Invalid);
    assert_eq!(job(system.run(request(FIRST, JobRequest::Resume, ""))).state, JobState::Running);
    assert_eq!(job(system.run(take(FIRST, 2))).lease.unwrap().fence, 2, "whoever comes first goes on");
    assert_eq!(job(system.run(request(FIRST, JobRequest::Cancel, "not needed"))).state, JobState::Cancelled);
    assert_refused(system.run(report(FIRST, 2, 8, None)), RefusalKind::JobConflict);
    assert_refused(system.run(request(JobId(7_000), JobRequest::Pause, "")), RefusalKind::NoSuchJob);
}

#[test]
fn standing_work_always_exists_and_rests_only_on_request() {
    let mut system = system();
    let repair = JobKind::Repair.standing_id().unwrap();
    let garbage = JobKind::Garbage.standing_id().unwrap();
    let states =
        |system: &Replica<MemoryStore>| jobs(system, false)[..3].iter().map(|row| row.state).collect::<Vec<_>>();
    assert_eq!(states(&system), [JobState::Running; 3]);
    job(system.run(request(garbage, JobRequest::Pause, "a wrong delete")));
    assert_eq!(states(&system), [JobState::Running, JobState::Paused, JobState::Running]);
    let throttled = job(system.run(request(repair, JobRequest::Throttle(Some(1 << 20)), "slowly")));
    let rate = throttled.rate.unwrap();
    assert_eq!((rate.bytes, rate.set.reason.as_str(), throttled.changed.reason.as_str()), (1 << 20, "slowly", ""));
    assert_eq!(job(system.run(request(repair, JobRequest::Throttle(None), ""))).rate, None);
    assert_eq!(job(system.run(request(garbage, JobRequest::Resume, ""))).state, JobState::Running);
    assert_refused(system.run(request(repair, JobRequest::Cancel, "")), RefusalKind::Invalid);
    assert_refused(system.run(request(garbage, JobRequest::Throttle(Some(1 << 20)), "")), RefusalKind::Invalid);
    assert_refused(system.run(take(repair, 1)), RefusalKind::Invalid);
    let (by, reason) = (String::new(), String::new());
    let standing = CreateJob { kind: JobKind::Repair, by, reason, idle_ms: None, cursor: None };
    assert_refused(system.run(Command::Job(JobCommand::CreateJob(standing))), RefusalKind::Invalid);
}

#[test]
fn the_oldest_finished_jobs_go_and_the_longest_list_fits_into_one_message() {
    let mut system = system();
    let (text, result) = ("x".repeat(JOB_TEXT_BYTES_MAX), "r".repeat(JOB_RESULT_BYTES_MAX));
    let rounds = FINISHED_JOBS_MAX as u64 + 5;
    for round in 0..rounds {
        let id = job(system.run(create(&text))).id;
        assert_eq!(id, JobId(JOB_ID_FIRST + round), "ids are not used again");
        system.run(take(id, 1));
        system.run(request(id, JobRequest::Throttle(Some(1 << 20)), &text));
        let end = report(id, 1, round, Some(JobEnd::Failed(result.clone())));
        let mutation = system.mutation(end.clone());
        assert_eq!(crate::check(GROUP_SYSTEM, &mutation), Ok(()));
        job(system.run(end));
    }
    system.run(create(&text));
    let kept = jobs(&system, true);
    let finished: Vec<JobId> = kept.iter().filter(|row| row.state.is_finished()).map(|row| row.id).collect();
    assert_eq!(finished.len(), FINISHED_JOBS_MAX);
    assert_eq!(finished[0], JobId(JOB_ID_FIRST + 5));
    assert_eq!(jobs(&system, false).len(), 5, "standing work and the unfinished one");
    let bytes = Reply::Jobs(JobList { jobs: kept }).to_wire().len();
    assert!(bytes < plinth_transport::HEADER_BYTES_MAX * 3 / 4, "{bytes}");
}

#[test]
fn the_leader_refuses_what_is_too_long_or_too_slow() {
    let mut system = system();
    let long = "x".repeat(JOB_TEXT_BYTES_MAX + 1);
    let cursor = Some(Bytes::from(vec![0; JOB_CURSOR_BYTES_MAX + 1]));
    let (job, node) = (FIRST, NodeId(1));
    for command in [
        create(&long),
        request(FIRST, JobRequest::Pause, &long),
        request(FIRST, JobRequest::Throttle(Some(JOB_RATE_BYTES_MIN - 1)), ""),
        Command::Job(JobCommand::LeaseJob(LeaseJob { job, node, lease_ms: JOB_LEASE_MS_MAX + 1, part: None })),
        Command::Job(JobCommand::ReportJob(ReportJob {
            job,
            fence: 1,
            lease_ms: 1,
            progress: None,
            cursor,
            end: None,
            part: None,
            failure: None,
            is_partial: false,
        })),
        report(FIRST, 1, 1, Some(JobEnd::Done("x".repeat(JOB_RESULT_BYTES_MAX + 1)))),
    ] {
        let mutation = system.mutation(command);
        let refused = crate::check(GROUP_SYSTEM, &mutation).unwrap_err();
        assert_eq!(refused.kind, FailureKind::Invalid, "{:?}", mutation.command);
    }
}

#[test]
fn gateways_make_a_job_only_where_none_has_ended_for_long() {
    let mut system = system();
    let weekly = || {
        let (by, reason, idle_ms) = ("g1".into(), "weekly".into(), Some(7 * JOB_IDLE_MS_MIN));
        Command::Job(JobCommand::CreateJob(CreateJob { kind: JobKind::Census, by, reason, idle_ms, cursor: None }))
    };
    let first = job(system.run(weekly())).id;
    assert_refused(system.run(weekly()), RefusalKind::JobConflict);
    job(system.run(request(first, JobRequest::Cancel, "")));
    for _ in 0..6 {
        system.now_ms += JOB_IDLE_MS_MIN;
        assert_refused(system.run(weekly()), RefusalKind::JobConflict);
    }
    system.now_ms += JOB_IDLE_MS_MIN;
    let second = job(system.run(weekly())).id;
    job(system.run(request(second, JobRequest::Cancel, "")));
    // An operator does not wait, and says where the worker begins.
    let (by, reason, cursor) = ("mai".into(), "now".into(), Some(Bytes::from_static(b"here")));
    let now = CreateJob { kind: JobKind::Census, by, reason, idle_ms: None, cursor: cursor.clone() };
    assert_eq!(job(system.run(Command::Job(JobCommand::CreateJob(now)))).cursor, cursor);
}

#[test]
fn a_worker_can_not_let_a_census_condemn_any_number_of_orphans() {
    let mut system = system();
    job(system.run(create("weekly")));
    job(system.run(take(FIRST, 1)));
    let cursor = Some(Bytes::from_static(ANY_ORPHANS));
    let forged = ReportJob {
        job: FIRST,
        fence: 1,
        lease_ms: 0,
        progress: None,
        cursor,
        end: None,
        part: None,
        failure: None,
        is_partial: false,
    };
    assert_refused(system.run(Command::Job(JobCommand::ReportJob(forged))), RefusalKind::Invalid);
}

#[test]
fn older_gateways_are_told_only_of_kinds_that_they_can_read() {
    let mut system = system();
    let (by, reason) = ("mai".into(), "a test".into());
    system.run(
        JobCommand::CreateJob(CreateJob { kind: JobKind::Repack, by, reason, idle_ms: None, cursor: None }).into(),
    );
    let Reply::Jobs(list) = system.query(Query::Jobs(JobsQuery { finished: true, level: None, parts_of: None })) else {
        panic!()
    };
    let kinds: Vec<JobKind> = list.jobs.iter().map(|job| job.kind).collect();
    assert_eq!(kinds, [JobKind::Repair, JobKind::Garbage, JobKind::Relocation]);
    assert_eq!(jobs(&system, true).len(), 5);
}

#[test]
fn one_program_at_a_time_drives_an_upgrade_and_no_gateway() {
    let step = |fence, end| {
        let report = ReportJob {
            job: FIRST,
            fence,
            lease_ms: LEASE_MS,
            progress: None,
            cursor: None,
            end,
            part: None,
            failure: None,
            is_partial: false,
        };
        Command::Job(JobCommand::ReportUpgrade(report))
    };
    let mut census = system();
    job(census.run(create("no upgrade")));
    assert_refused(census.run(step(7, None)), RefusalKind::JobConflict);

    let mut system = system();
    let create = CreateJob { kind: JobKind::Upgrade, by: "mai".into(), reason: "".into(), idle_ms: None, cursor: None };
    job(system.run(Command::Job(JobCommand::CreateJob(create))));
    assert_refused(system.run(take(FIRST, 1)), RefusalKind::JobConflict);
    assert_eq!(job(system.run(step(7, None))).state, JobState::Running);
    assert_refused(system.run(report(FIRST, 7, 1, None)), RefusalKind::JobConflict);
    assert_refused(system.run(step(8, None)), RefusalKind::JobConflict);
    job(system.run(request(FIRST, JobRequest::Pause, "")));
    system.now_ms += LEASE_MS + 1;
    assert_eq!(job(system.run(step(8, None))).state, JobState::Paused, "only an order resumes it");
    assert_refused(system.run(step(7, None)), RefusalKind::JobConflict);
    assert_eq!(job(system.run(step(8, Some(JobEnd::Done("3 nodes".into()))))).state, JobState::Done);
    assert_refused(system.run(step(8, None)), RefusalKind::JobConflict);
}

#[test]
fn the_latest_repack_outlasts_later_jobs() {
    let mut system = system();
    let (by, reason) = ("mai".into(), String::new());
    let repack = CreateJob { kind: JobKind::Repack, by, reason, idle_ms: None, cursor: None };
    let later = (0..FINISHED_JOBS_MAX + 5).map(|_| create(""));
    for command in std::iter::once(Command::Job(JobCommand::CreateJob(repack))).chain(later) {
        let id = job(system.run(command)).id;
        job(system.run(request(id, JobRequest::Cancel, "")));
    }
    assert!(jobs(&system, true).iter().any(|row| (row.id, row.kind) == (FIRST, JobKind::Repack)));
}

/// Returns the system group with a lifecycle job in two parts.
fn divided() -> Replica<MemoryStore> {
    let mut system = system();
    let create =
        CreateJob { kind: JobKind::Lifecycle, by: "mai".into(), reason: String::new(), idle_ms: None, cursor: None };
    job(system.run(JobCommand::CreateJob(create).into()));
    job(system.run(take(FIRST, 1)));
    assert_refused(system.run(divide(2)), RefusalKind::JobConflict);
    assert!(job(system.run(divide(1))).is_divided);
    assert_refused(system.run(divide(1)), RefusalKind::JobConflict);
    system
}

fn divide(fence: u64) -> Command {
    let part = (Bytes::from_static(b"first"), JobProgress { done: 0, total: Some(5), unit: "objects".into() });
    JobCommand::DivideJob(DivideJob { job: FIRST, fence, parts: vec![part; 2] }).into()
}

/// Turns a command for a job into one for its part.
fn of_part(part: u16, command: Command) -> Command {
    match command {
        Command::Job(JobCommand::LeaseJob(take)) => JobCommand::LeaseJob(LeaseJob { part: Some(part), ..take }).into(),
        Command::Job(JobCommand::ReportJob(it)) => JobCommand::ReportJob(ReportJob { part: Some(part), ..it }).into(),
        other => panic!("{other:?}"),
    }
}

fn parts(system: &Replica<MemoryStore>) -> Vec<JobRow> {
    let query = JobsQuery { parts_of: Some(FIRST), ..JobsQuery::new(false) };
    let Reply::Jobs(list) = system.query(Query::Jobs(query)) else { panic!("no list") };
    list.jobs
}

#[test]
fn each_part_has_one_worker_at_a_time_and_goes_with_its_job() {
    let mut system = divided();
    job(system.run(of_part(0, take(FIRST, 1))));
    assert_refused(system.run(of_part(0, take(FIRST, 2))), RefusalKind::JobConflict);
    assert_refused(system.run(of_part(2, take(FIRST, 2))), RefusalKind::JobConflict);
    job(system.run(of_part(0, report(FIRST, 1, 3, None))));
    system.now_ms += LEASE_MS;
    let taken = job(system.run(of_part(0, take(FIRST, 2))));
    assert_eq!(taken.cursor.as_deref(), Some(&3u64.to_be_bytes()[..]));
    assert_refused(system.run(of_part(0, report(FIRST, 1, 4, None))), RefusalKind::JobConflict);
    job(system.run(of_part(0, report(FIRST, 2, 5, Some(JobEnd::Done(String::new()))))));
    assert_refused(system.run(of_part(0, take(FIRST, 2))), RefusalKind::JobConflict);
    assert_eq!(Vec::from_iter(parts(&system).iter().map(|part| part.state)), [JobState::Done, JobState::Queued]);
    job(system.run(of_part(1, take(FIRST, 2))));
    assert!(!job(system.run(request(FIRST, JobRequest::Cancel, "enough"))).is_divided);
    assert_refused(system.run(of_part(1, report(FIRST, 1, 1, None))), RefusalKind::JobConflict);
    assert_eq!(parts(&system), []);
}

#[test]
fn the_parts_share_the_rate_of_their_job_and_rest_with_it() {
    let mut system = divided();
    job(system.run(request(FIRST, JobRequest::Throttle(Some(8 << 20)), "slowly")));
    let rate = |row: JobRow| row.rate.unwrap().bytes;
    assert_eq!(rate(job(system.run(of_part(0, take(FIRST, 1))))), 8 << 20);
    assert_eq!(rate(job(system.run(of_part(1, take(FIRST, 2))))), 4 << 20);
    job(system.run(request(FIRST, JobRequest::Pause, "wait")));
    assert_eq!(job(system.run(of_part(0, report(FIRST, 1, 2, None)))).state, JobState::Paused);
    assert_refused(system.run(of_part(0, take(FIRST, 1))), RefusalKind::JobConflict);
    job(system.run(request(FIRST, JobRequest::Resume, "go on")));
    assert_eq!(job(system.run(of_part(0, take(FIRST, 3)))).state, JobState::Running, "the paused part was let go");
}

#[test]
fn the_parts_of_a_repack_share_its_usual_rate() {
    let mut system = system();
    let create =
        CreateJob { kind: JobKind::Repack, by: "mai".into(), reason: String::new(), idle_ms: None, cursor: None };
    job(system.run(JobCommand::CreateJob(create).into()));
    job(system.run(take(FIRST, 1)));
    job(system.run(divide(1)));
    let rates = [0, 1].map(|part| job(system.run(of_part(part, take(FIRST, 1 + u64::from(part))))).rate.unwrap().bytes);
    assert_eq!(rates, [50 << 20, 25 << 20]);
}
