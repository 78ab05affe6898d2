//! The runner: the task in each gateway that runs one-off jobs, such as a census or a repack.
//!
//! Every gateway looks for unclaimed jobs, claims one with a lease from the system group, and runs it step by step
//! while renewing the lease. Each progress report carries a cursor, from which another gateway resumes if this one
//! stops. The worker is stopped in the middle of a step once the job is paused or cancelled, or once the lease has
//! ended by this machine's clock: by then another gateway may have the job.
//!
//! If there are other gateways, a worker may divide its job. Each gateway then takes one part after the other in the same
//! way. The holder of the job's lease does so too, adds up the parts' progress, and ends the job after the last part.

use crate::lanes;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::Client;
use plinth_client::rewrites::{Steering, time_of};
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    Command, DivideJob, JOB_CURSOR_BYTES_MAX, JOB_RESULT_BYTES_MAX, JOB_TEXT_BYTES_MAX, JobCommand, JobEnd, JobKind,
    JobProgress, JobRow, JobState, JobsQuery, LeaseJob, Outcome, Query, Reply, ReportJob, STUCK_WAITING_FOR, WAITS_FOR,
};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, HybridTime, JobId};
use std::cmp::Reverse;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Pause between two looks for jobs that nobody has.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How long a job waits for a gateway that does not report any more.
const LEASE: Duration = Duration::from_secs(30);
/// How often a worker reports. A request takes effect as fast.
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// Pause before a step or a report is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// For how long steps must fail before the job records why: longer than an election or the restart of a node.
const FAILING_TIME_MAX: Duration = Duration::from_secs(60);
/// How often a gateway tries for a part at one look, while others are faster.
const TAKE_TRIES_MAX: usize = 8;
/// How often the holder of a divided job looks at its parts.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// How long a request for jobs may take.
const META_TIMEOUT: Duration = Duration::from_secs(10);

/// Does one kind of one-off job.
///
/// All that a worker knows between two steps is in the cursor, since another gateway may do the next one. A step may take as
/// long as it likes. It may be stopped wherever it awaits something, and may be done again from the same cursor.
pub trait Worker: Send + Sync + 'static {
    /// Returns the kind of job.
    fn kind(&self) -> JobKind;

    /// Returns when gateways request the job by themselves, if they do so every day.
    fn daily(&self) -> Option<Daily> {
        None
    }

    /// Does the continuous work that belongs to the kind of job, if there is any, for as long as the gateway runs.
    fn accompany<'a>(&'a self, _client: &'a Client) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    /// Returns parts that together do what the job would do from this cursor. With fewer than two it is done as a whole.
    fn divide<'a>(&'a self, _client: &'a Client, _cursor: Option<Bytes>) -> BoxFuture<'a, Result<Parts, Failure>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns whether the job is divided even for a single gateway, because a part is the least that it can resume from.
    fn resumes_by_parts(&self) -> bool {
        false
    }

    /// Does what is left of a divided job after its parts, given their last cursors, and returns its result. As a step, it may
    /// be stopped and done again.
    fn sum_up<'a>(&'a self, _client: &'a Client, _cursors: &'a [Bytes]) -> BoxFuture<'a, Result<String, Failure>> {
        Box::pin(async { Err(Failure::new(FailureKind::Internal, format!("{} has no parts", self.kind()))) })
    }

    /// Returns whether the parts, given their last cursors, left something undone that the result names.
    fn have_parts_left_work(&self, _cursors: &[Bytes]) -> bool {
        false
    }

    /// Does the next step of the job: from the beginning without a cursor, else from where that one says.
    ///
    /// It tells meanwhile how far the whole job is. Failures that pass by themselves (`Unavailable`, `Busy` and their like)
    /// have the step done again later; others end the job.
    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>>;
}

/// The parts of a job, each with its first cursor and its amount of work.
pub type Parts = Vec<(Bytes, JobProgress)>;

/// When a daily job is due: after each midnight of the system group's time.
#[derive(Debug, Clone, Copy)]
pub struct Daily {
    /// Only if some bucket has a document of this kind.
    pub needs: DocumentKind,
    /// The length of a day in milliseconds.
    pub day_ms: u64,
}

/// How far a job is, as its worker tells; reports to the system group take it from here.
#[derive(Debug, Default)]
pub struct Progress {
    told: Mutex<Option<JobProgress>>,
    /// The job's rate as of the last report; 0 for none.
    rate: AtomicU64,
    /// Why the steps keep failing, of the job or of one of its parts.
    failure: Mutex<Option<String>>,
    failing_since: Mutex<Option<Instant>>,
}

impl Progress {
    /// Tells what has been done, out of how much where that is known, and what is counted, in the plural.
    pub fn tell(&self, done: u64, total: Option<u64>, unit: &'static str) {
        *self.lock() = Some(JobProgress { done, total, unit: unit.into() });
    }

    /// Notes why a step has failed, or with nothing that the job goes on. The job's row shows a wait at once, and a failure
    /// only if it lasts.
    fn note_failure(&self, failure: Option<&Failure>) {
        let mut since = self.failing_since.lock().unwrap_or_else(PoisonError::into_inner);
        let wait = failure.and_then(|failure| failure.text.strip_prefix(WAITS_FOR));
        let is_ordinary = failure.is_none_or(|failure| wait.is_some() && failure.kind == FailureKind::Busy);
        *since = (!is_ordinary).then(|| since.unwrap_or_else(Instant::now));
        let lasts = since.is_some_and(|since| since.elapsed() >= FAILING_TIME_MAX);
        let mut text = match (failure, wait) {
            (Some(_), Some(what)) if lasts => Some(format!("{STUCK_WAITING_FOR}{what}")),
            (Some(_), None) if !lasts => return,
            (failure, _) => failure.map(|failure| failure.text.clone()),
        };
        text.iter_mut().for_each(|text| text.truncate(text.floor_char_boundary(JOB_TEXT_BYTES_MAX)));
        *self.failure() = text;
    }

    fn failure(&self) -> MutexGuard<'_, Option<String>> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Option<JobProgress>> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Steering for Progress {
    fn rate(&self) -> Option<u64> {
        Some(self.rate.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    fn note_wait(&self, wait: Option<&Failure>) {
        // A permit ends a wait. Whether the step's failures have ended shows only at its end.
        let is_wait = |text: &String| text.starts_with(WAITS_FOR) || text.starts_with(STUCK_WAITING_FOR);
        if wait.is_some() || self.failure().as_ref().is_some_and(is_wait) {
            self.note_failure(wait);
        }
    }
}

/// What a step has come to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Bytes that the step has moved: they count for the job's rate.
    pub bytes: u64,
    /// What comes next.
    pub next: Next,
}

/// What comes after a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Another step, from this cursor of at most [`JOB_CURSOR_BYTES_MAX`].
    GoOn(Bytes),
    /// Nothing: the job is done, with this result for operators.
    Done(String),
    /// Nothing: the job is done, but this result names something that it left undone.
    Partial(String),
}

/// The background task that does one-off jobs; ends when this is dropped.
pub struct Runner {
    task: JoinHandle<()>,
}

impl Runner {
    /// Starts to look for jobs that one of these workers can do. Different kinds are done side by side.
    pub fn start(client: &Client, workers: Vec<Box<dyn Worker>>) -> Runner {
        let client = client.clone();
        let task = tokio::spawn(async move {
            let kinds = futures_util::future::join_all(workers.iter().map(|worker| serve(&client, &**worker)));
            let daily = workers.iter().filter_map(|worker| Some((worker.kind(), worker.daily()?)));
            let daily = daily.map(|(kind, daily)| crate::schedule::run_daily(&client, kind, daily.needs, daily.day_ms));
            let daily = futures_util::future::join_all(daily);
            let beside = futures_util::future::join_all(workers.iter().map(|worker| worker.accompany(&client)));
            futures_util::future::join4(kinds, daily, beside, crate::schedule::run(&client)).await;
        });
        Runner { task }
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(client: &Client, worker: &dyn Worker) {
    let mut has_helped = false;
    loop {
        if !std::mem::take(&mut has_helped) {
            tokio::time::sleep(client.jitter(LOOK_EVERY)).await;
        }
        match take(client, worker.kind()).await {
            Ok(Some(held)) => {
                has_helped = held.part.is_some();
                note_end(held.job, held.part, run(held, worker).await);
            }
            Ok(None) => {}
            Err(failure) => tracing::debug!(%failure, "jobs are not known"),
        }
    }
}

fn note_end(job: JobId, part: Option<u16>, end: Result<(), Stopped>) {
    match end {
        Ok(()) => tracing::info!(%job, part, "job ended"),
        Err(Stopped(why)) => tracing::info!(%job, part, why, "job left"),
    }
}

async fn list(client: &Client, parts_of: Option<JobId>) -> Result<Vec<JobRow>, Failure> {
    let query = Query::Jobs(JobsQuery { parts_of, ..JobsQuery::new(false) });
    match client.query(GROUP_SYSTEM, query, Instant::now() + META_TIMEOUT).await? {
        Reply::Jobs(list) => Ok(list.jobs),
        _ => Err(Failure::new(FailureKind::Internal, "unexpected answer: Jobs")),
    }
}

fn is_free(client: &Client, job: &JobRow) -> bool {
    job.is_free(client.config().node, client.group_time(GROUP_SYSTEM).unwrap_or(HybridTime(0)))
}

/// Takes over a job of this kind that nobody has, or else such a part of one.
async fn take(client: &Client, kind: JobKind) -> Result<Option<Held<'_>>, Failure> {
    if !client.map().has(Feature::Jobs) {
        return Ok(None);
    }
    match list(client, None).await?.into_iter().find(|job| job.kind == kind) {
        Some(job) if is_free(client, &job) => lease(client, job.id, None).await,
        Some(job) if job.is_divided && job.state == JobState::Running => take_part(client, job.id).await,
        _ => Ok(None),
    }
}

/// Takes the free part with the most work, so that the small ones fill the gaps at the end.
async fn take_part(client: &Client, job: JobId) -> Result<Option<Held<'_>>, Failure> {
    let mut parts = Vec::from_iter((0..).zip(list(client, Some(job)).await?).filter(|(_, part)| is_free(client, part)));
    parts.sort_by_key(|(_, part)| Reverse(part.progress.as_ref().and_then(|it| it.total)));
    for (number, _) in parts.into_iter().take(TAKE_TRIES_MAX) {
        if let Some(held) = lease(client, job, Some(number)).await? {
            return Ok(Some(held));
        }
    }
    Ok(None)
}

async fn lease(client: &Client, job: JobId, part: Option<u16>) -> Result<Option<Held<'_>>, Failure> {
    let sent = Instant::now();
    let take = LeaseJob { job, node: client.config().node, lease_ms: LEASE.as_millis() as u64, part };
    match client.mutate(GROUP_SYSTEM, Command::Job(JobCommand::LeaseJob(take)), None, sent + META_TIMEOUT).await? {
        Outcome::Job(row) => {
            tracing::info!(%job, part, kind = %row.kind, fence = row.lease.as_ref().map(|it| it.fence), "job taken over");
            Ok(Held::new(client, *row, part, sent))
        }
        // Another gateway was faster, or an operator.
        Outcome::Refused(_) => Ok(None),
        _ => Err(Failure::new(FailureKind::Internal, "unexpected answer: Job")),
    }
}

/// Does what was taken over: a part, a whole job, or the direction of a divided one.
async fn run(mut held: Held<'_>, worker: &dyn Worker) -> Result<(), Stopped> {
    let (client, job, map) = (held.client, held.job, held.client.map());
    let gains_by_parts = worker.resumes_by_parts() || lanes::gateways(&map).len() > 1;
    if held.part.is_none() && !held.is_divided && map.has(Feature::JobParts) && gains_by_parts {
        // The first step meets the same failure, and deals with it.
        let parts = held.during(worker.divide(client, held.cursor.clone())).await?.unwrap_or_default();
        if parts.len() > 1 {
            let command = Command::Job(JobCommand::DivideJob(DivideJob { job, fence: held.fence, parts }));
            match client.mutate(GROUP_SYSTEM, command, None, Instant::now() + META_TIMEOUT).await {
                Ok(Outcome::Job(_)) => held.is_divided = true,
                // The next lease tells whether it has parts.
                _ => return Err(Stopped("it could not be divided".into())),
            }
        }
    }
    if !held.is_divided {
        return carry_out(held, worker).await;
    }
    let progress = held.progress.clone();
    let parts = async {
        tokio::select! {
            biased;
            parts = watch_parts(client, job, &progress) => parts,
            never = work_on_parts(client, job, worker) => match never {},
        }
    };
    let parts = held.during(parts).await?;
    if let Some(failed) = parts.iter().find(|part| part.state != JobState::Done) {
        return held.end(JobEnd::Failed(failed.result.clone().unwrap_or_default())).await;
    }
    let cursors: Vec<Bytes> = parts.into_iter().filter_map(|part| part.cursor).collect();
    loop {
        match held.during(worker.sum_up(client, &cursors)).await? {
            Ok(result) => {
                held.is_partial = worker.have_parts_left_work(&cursors);
                return held.end(JobEnd::Done(result)).await;
            }
            Err(failure) if passes(failure.kind) => held.wait_after(&failure).await?,
            Err(failure) => return held.end(JobEnd::Failed(failure.to_string())).await,
        }
    }
}

/// Tells the sum of the parts' progress until all have ended, and returns them.
async fn watch_parts(client: &Client, job: JobId, progress: &Progress) -> Vec<JobRow> {
    loop {
        if let Ok(parts) = list(client, Some(job)).await {
            *progress.lock() = parts.iter().filter_map(|part| part.progress.clone()).reduce(|sum, part| JobProgress {
                done: sum.done.saturating_add(part.done),
                total: sum.total.zip(part.total).map(|(sum, part)| sum.saturating_add(part)),
                ..sum
            });
            *progress.failure() =
                parts.iter().find_map(|part| part.result.clone().filter(|_| !part.state.is_finished()));
            if parts.iter().all(|part| part.state.is_finished()) {
                return parts;
            }
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

async fn work_on_parts(client: &Client, job: JobId, worker: &dyn Worker) -> Infallible {
    loop {
        match take_part(client, job).await {
            Ok(Some(held)) => note_end(job, held.part, carry_out(held, worker).await),
            _ => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}

/// Why a job is not this worker's any more.
struct Stopped(String);

/// A job, or a part of one, that this gateway has.
struct Held<'a> {
    client: &'a Client,
    job: JobId,
    part: Option<u16>,
    is_divided: bool,
    fence: u64,
    progress: Arc<Progress>,
    cursor: Option<Bytes>,
    /// When another gateway may have the job, unless a report comes through before.
    ends_at: Instant,
    report_at: Instant,
    /// The job is ending with a result that names something left undone.
    is_partial: bool,
}

async fn carry_out(mut held: Held<'_>, worker: &dyn Worker) -> Result<(), Stopped> {
    let progress = held.progress.clone();
    loop {
        let step = worker.step(held.client, held.cursor.clone(), &progress);
        let step = match held.during(step).await? {
            Ok(step) => step,
            Err(failure) if passes(failure.kind) => {
                held.wait_after(&failure).await?;
                continue;
            }
            Err(failure) => return held.end(JobEnd::Failed(failure.to_string())).await,
        };
        progress.note_failure(None);
        match step.next {
            Next::GoOn(cursor) if cursor.len() <= JOB_CURSOR_BYTES_MAX => held.cursor = Some(cursor),
            Next::GoOn(cursor) => {
                let text = format!("a bug: a cursor of {} bytes can't be kept", cursor.len());
                return held.end(JobEnd::Failed(text)).await;
            }
            Next::Done(result) => return held.end(JobEnd::Done(result)).await,
            Next::Partial(result) => {
                held.is_partial = true;
                return held.end(JobEnd::Done(result)).await;
            }
        }
        if let Some(rate) = progress.rate() {
            held.during(tokio::time::sleep(time_of(step.bytes, rate))).await?;
        }
        if Instant::now() >= held.report_at {
            held.report(None).await?;
        }
    }
}

/// Whether a failure says nothing of the job itself.
fn passes(kind: FailureKind) -> bool {
    use FailureKind::{Busy, Conflict, Fenced, Full, NotLeader, Unavailable, Unknown};
    matches!(kind, Busy | Conflict | Fenced | Full | NotLeader | Unavailable | Unknown)
}

impl<'a> Held<'a> {
    /// Returns the job of a lease that was asked for at `sent`: it lasts at least from then.
    fn new(client: &'a Client, row: JobRow, part: Option<u16>, sent: Instant) -> Option<Self> {
        Some(Held {
            client,
            job: row.id,
            part,
            is_divided: row.is_divided,
            fence: row.lease?.fence,
            progress: Arc::new(Progress {
                told: Mutex::new(row.progress),
                failure: Mutex::new(row.result),
                failing_since: Mutex::default(),
                rate: AtomicU64::new(row.rate.map_or(0, |rate| rate.bytes)),
            }),
            cursor: row.cursor,
            ends_at: sent + LEASE,
            report_at: sent + REPORT_EVERY,
            is_partial: false,
        })
    }

    /// Does something while reports keep the job, and stops in the middle of it once it is not this worker's any more.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Stopped> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            stopped = self.keep() => Err(stopped),
        }
    }

    async fn wait_after(&mut self, failure: &Failure) -> Result<(), Stopped> {
        // A wait may last for days.
        if !failure.text.starts_with(WAITS_FOR) || self.progress.failure().is_none() {
            tracing::info!(job = %self.job, %failure, "a step is done again");
        }
        self.progress.note_failure(Some(failure));
        self.during(tokio::time::sleep(RETRY_AFTER)).await
    }

    async fn keep(&mut self) -> Stopped {
        loop {
            tokio::time::sleep_until(self.report_at).await;
            if let Err(stopped) = self.report(None).await {
                return stopped;
            }
        }
    }

    /// Reports how the job has ended until the system group knows it.
    async fn end(&mut self, mut end: JobEnd) -> Result<(), Stopped> {
        let (JobEnd::Done(text) | JobEnd::Failed(text)) = &mut end;
        text.truncate(text.floor_char_boundary(JOB_RESULT_BYTES_MAX));
        while !self.report(Some(end.clone())).await? {
            tokio::time::sleep_until(self.report_at).await;
        }
        Ok(())
    }

    /// Reports once; returns whether the system group has answered.
    ///
    /// A report that is given up while it is under way may come in after a later one. The job's cursor is then an older
    /// one, and a few steps are done again if this worker stops.
    async fn report(&mut self, end: Option<JobEnd>) -> Result<bool, Stopped> {
        let (sent, is_end) = (Instant::now(), end.is_some());
        let report = ReportJob {
            job: self.job,
            fence: self.fence,
            lease_ms: LEASE.as_millis() as u64,
            progress: self.progress.lock().clone(),
            cursor: self.cursor.clone(),
            end,
            part: self.part,
            failure: self.progress.failure().clone().filter(|_| self.client.map().has(Feature::JobFailures)),
            is_partial: self.is_partial && self.client.map().has(Feature::PartialResults),
        };
        let command = Command::Job(JobCommand::ReportJob(report));
        // A worker that gets no answer before its lease ends has lost the job.
        let answer =
            tokio::time::timeout_at(self.ends_at, self.client.mutate(GROUP_SYSTEM, command, None, self.ends_at));
        match answer.await {
            Ok(Ok(Outcome::Job(row))) => {
                (self.ends_at, self.report_at) = (sent + LEASE, sent + REPORT_EVERY);
                self.progress.rate.store(row.rate.as_ref().map_or(0, |rate| rate.bytes), Ordering::Relaxed);
                match row.state {
                    JobState::Running => Ok(true),
                    _ if is_end => Ok(true),
                    state => Err(Stopped(format!("it is {state}"))),
                }
            }
            Ok(Ok(Outcome::Refused(refusal))) => Err(Stopped(refusal.text)),
            Ok(Ok(_)) => Err(Stopped("the system group gave an unexpected answer".into())),
            Ok(Err(failure)) if Instant::now() < self.ends_at => {
                tracing::info!(job = %self.job, %failure, "a report is sent again");
                self.report_at = (Instant::now() + RETRY_AFTER).min(self.ends_at);
                Ok(false)
            }
            Ok(Err(_)) | Err(_) => Err(Stopped("the system group does not answer and the lease has ended".into())),
        }
    }
}
