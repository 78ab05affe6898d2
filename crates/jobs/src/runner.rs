//! The runner: the task in each gateway that runs one-off jobs, such as a census or a repack.
//!
//! Every gateway looks for unclaimed jobs, claims one with a lease from the system group, and runs it step by step
//! while renewing the lease. Each progress report carries a cursor, from which another gateway resumes if this one
//! stops. The worker is stopped in the middle of a step once the job is paused or cancelled, or once the lease has
//! ended by this machine's clock: by then another gateway may have the job.

use crate::controls::time_of;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::Client;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    Command, JOB_CURSOR_BYTES_MAX, JOB_RESULT_BYTES_MAX, JobCommand, JobEnd, JobKind, JobProgress, JobRow, JobState,
    JobsQuery, LeaseJob, Outcome, Query, Reply, ReportJob,
};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, HybridTime, JobId};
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

    /// Does the next part of the job: from the beginning without a cursor, else from where that one says.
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
}

impl Progress {
    /// Tells what has been done, out of how much where that is known, and what is counted, in the plural.
    pub fn tell(&self, done: u64, total: Option<u64>, unit: &'static str) {
        *self.lock() = Some(JobProgress { done, total, unit: unit.into() });
    }

    /// Returns the job's limit in bytes a second, for workers whose steps are too long to rest only after them.
    pub fn rate(&self) -> Option<u64> {
        Some(self.rate.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    fn lock(&self) -> MutexGuard<'_, Option<JobProgress>> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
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
            futures_util::future::join3(kinds, daily, crate::schedule::run(&client)).await;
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
    loop {
        tokio::time::sleep(client.jitter(LOOK_EVERY)).await;
        match take(client, worker.kind()).await {
            Ok(Some(held)) => {
                let job = held.job;
                tracing::info!(%job, kind = %worker.kind(), fence = held.fence, "job taken over");
                match carry_out(held, worker).await {
                    Ok(()) => tracing::info!(%job, "job ended"),
                    Err(Stopped(why)) => tracing::info!(%job, why, "job left"),
                }
            }
            Ok(None) => {}
            Err(failure) => tracing::debug!(%failure, "jobs are not known"),
        }
    }
}

/// Takes a job over that nobody has, where there is one of this kind.
async fn take(client: &Client, kind: JobKind) -> Result<Option<Held<'_>>, Failure> {
    if !client.map().has(Feature::Jobs) {
        return Ok(None);
    }
    let unexpected = || Failure::new(FailureKind::Internal, "unexpected answer: Jobs");
    let query = Query::Jobs(JobsQuery::new(false));
    let Reply::Jobs(list) = client.query(GROUP_SYSTEM, query, Instant::now() + META_TIMEOUT).await? else {
        return Err(unexpected());
    };
    let (node, now) = (client.config().node, client.group_time(GROUP_SYSTEM).unwrap_or(HybridTime(0)));
    let Some(job) = list.jobs.into_iter().find(|job| job.kind == kind && job.is_free(node, now)) else {
        return Ok(None);
    };
    let sent = Instant::now();
    let take = LeaseJob { job: job.id, node, lease_ms: LEASE.as_millis() as u64 };
    match client.mutate(GROUP_SYSTEM, Command::Job(JobCommand::LeaseJob(take)), None, sent + META_TIMEOUT).await? {
        Outcome::Job(row) => Ok(Held::new(client, *row, sent)),
        // Another gateway was faster, or an operator.
        Outcome::Refused(_) => Ok(None),
        _ => Err(unexpected()),
    }
}

/// Why a job is not this worker's any more.
struct Stopped(String);

/// A job that this gateway has.
struct Held<'a> {
    client: &'a Client,
    job: JobId,
    fence: u64,
    progress: Arc<Progress>,
    cursor: Option<Bytes>,
    /// When another gateway may have the job, unless a report comes through before.
    ends_at: Instant,
    report_at: Instant,
}

async fn carry_out(mut held: Held<'_>, worker: &dyn Worker) -> Result<(), Stopped> {
    let progress = held.progress.clone();
    loop {
        let step = worker.step(held.client, held.cursor.clone(), &progress);
        let step = match held.during(step).await? {
            Ok(step) => step,
            Err(failure) if passes(failure.kind) => {
                tracing::info!(job = %held.job, %failure, "a step is done again");
                held.during(tokio::time::sleep(RETRY_AFTER)).await?;
                continue;
            }
            Err(failure) => return held.end(JobEnd::Failed(failure.to_string())).await,
        };
        match step.next {
            Next::GoOn(cursor) if cursor.len() <= JOB_CURSOR_BYTES_MAX => held.cursor = Some(cursor),
            Next::GoOn(cursor) => {
                let text = format!("a bug: a cursor of {} bytes can't be kept", cursor.len());
                return held.end(JobEnd::Failed(text)).await;
            }
            Next::Done(result) => return held.end(JobEnd::Done(result)).await,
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
    fn new(client: &'a Client, row: JobRow, sent: Instant) -> Option<Self> {
        Some(Held {
            client,
            job: row.id,
            fence: row.lease?.fence,
            progress: Arc::new(Progress {
                told: Mutex::new(row.progress),
                rate: AtomicU64::new(row.rate.map_or(0, |rate| rate.bytes)),
            }),
            cursor: row.cursor,
            ends_at: sent + LEASE,
            report_at: sent + REPORT_EVERY,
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
