//! Samples for the golden files: jobs, and the commands for them.

use super::Samples;
use super::object::TIME;
use bytes::Bytes;
use plinth_protocol::meta::*;
use plinth_protocol::repair::damage::{BadFragment, RecordDamage, WriteOff};
use plinth_protocol::{DiskId, JobId, NodeId};

fn change() -> JobChange {
    JobChange { by: "mai".into(), at: TIME, reason: "maintenance window".into() }
}

fn rate() -> JobRate {
    JobRate { bytes: 50 << 20, set: change() }
}

fn lease() -> JobLease {
    JobLease { node: NodeId(7), fence: 300, until: TIME }
}

pub fn progress() -> JobProgress {
    JobProgress { done: 300, total: Some(1_000), unit: "stripes".into() }
}

pub fn job() -> JobRow {
    JobRow {
        id: JobId(101),
        kind: JobKind::Census,
        state: JobState::Paused,
        created: change(),
        changed: JobChange { reason: String::new(), ..change() },
        rate: Some(rate()),
        lease: Some(lease()),
        progress: Some(progress()),
        cursor: Some(Bytes::from_static(b"\x00row 1")),
        result: Some("nothing is missing".into()),
        is_divided: false,
        urged: None,
        is_partial: false,
    }
}

fn create() -> CreateJob {
    let (by, reason) = ("mai".into(), "after the move".into());
    CreateJob { kind: JobKind::Census, by, reason, idle_ms: None, cursor: None }
}

pub fn take() -> LeaseJob {
    LeaseJob { job: JobId(JOB_ID_FIRST), node: NodeId(1), lease_ms: 30_000, part: None }
}

pub fn report() -> ReportJob {
    ReportJob {
        job: JobId(JOB_ID_FIRST),
        fence: 1,
        lease_ms: 30_000,
        progress: Some(progress()),
        cursor: Some(Bytes::from_static(b"\x00row 1")),
        end: Some(JobEnd::Done("nothing is missing".into())),
        part: None,
        failure: None,
        is_partial: false,
    }
}

fn control(request: JobRequest) -> ControlJob {
    ControlJob { job: JobId(JOB_ID_FIRST), request, by: "mai".into(), reason: "maintenance window".into() }
}

pub fn commands() -> Vec<Command> {
    vec![
        Command::Job(JobCommand::CreateJob(create())),
        Command::Job(JobCommand::LeaseJob(take())),
        Command::Job(JobCommand::ReportJob(report())),
        Command::Job(JobCommand::ControlJob(control(JobRequest::Pause))),
        Command::Job(JobCommand::IssueToken(super::repair::scope())),
        Command::Job(JobCommand::MarkMissing(super::repair::damaged())),
    ]
}

pub fn samples(samples: &mut Samples) {
    samples.numbered(JobKind::ALL);
    samples.numbered(JobState::ALL);
    samples.record([change()]);
    samples.record([rate()]);
    samples.record([lease()]);
    samples.record([progress(), JobProgress { total: None, ..progress() }]);
    samples.record([job(), JobRow::standing(JobId(1)).unwrap()]);
    samples.record([
        JobsQuery { finished: true, level: None, parts_of: None },
        JobsQuery { finished: false, level: None, parts_of: None },
        JobsQuery { finished: false, level: Some(4), parts_of: None },
    ]);
    samples.record([JobList { jobs: vec![job()] }, JobList { jobs: vec![] }]);
    let cursor = Some(Bytes::from_static(b"\x00row 1"));
    samples.record([create(), CreateJob { idle_ms: Some(86_400_000), ..create() }, CreateJob { cursor, ..create() }]);
    samples.record([take()]);
    samples.record([report(), ReportJob { progress: None, cursor: None, end: None, ..report() }]);
    samples.choice([JobEnd::Done("nothing is missing".into()), JobEnd::Failed("a disk is away".into())]);
    samples.record([control(JobRequest::Cancel)]);
    samples.choice([
        JobRequest::Pause,
        JobRequest::Resume,
        JobRequest::Cancel,
        JobRequest::Throttle(Some(50 << 20)),
        JobRequest::Throttle(None),
    ]);
}

pub fn rewrites(samples: &mut Samples) {
    const WHEN: &str = "with the admission of rewrites";
    samples.families([Command::Job(JobCommand::SettleRecovery(300))]);
    let seen = super::repair::damaged();
    let bad = vec![BadFragment { index: 3, disk: DiskId(7) }];
    let lost =
        WriteOff { found: RecordDamage { owner: seen.owner, stripe: seen.stripe, bad, unknown: 2 }, generation: 4 };
    samples.record([lost.clone()]);
    samples.families([Command::Job(JobCommand::WriteOff(lost))]);
    samples.choice([JobRequest::Urge]);
    samples.grown(WHEN, JobRow { urged: Some(plinth_protocol::HybridTime(7)), ..job() });
    samples.grown(WHEN, ShardStat { unchecked_recovery_ms: Some(300), ..super::queries::shard_stat() });
    let cursor = plinth_protocol::bucket::lifecycle::LifecycleCursor::default();
    samples.grown(WHEN, plinth_protocol::bucket::lifecycle::LifecycleCursor { awaited: Some("room".into()), ..cursor });
    super::clock::add(samples);
    super::editions::add(samples);
    super::site_checks::add_rewinds(samples);
}
