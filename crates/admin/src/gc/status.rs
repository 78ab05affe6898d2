//! `plinth gc status`: shows the garbage collection job, its safe point, and the reasons why it is held back.

use crate::jobs::answers::{GarbageState, Job, JobChange};
use crate::jobs::control::{self, Shown};
use crate::jobs::requests::JobName;
use crate::operator::{Operator, deadline};
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::Error;
use plinth_diagnostics::gc::garbage::Garbage;
use plinth_diagnostics::wording::{bytes_text, time_text};
use plinth_protocol::meta::JobState;
use plinth_protocol::meta::{JobKind, JobRequest};

const JOB: JobName = JobName::Kind(JobKind::Garbage);

/// Pauses or resumes garbage collection.
pub(crate) async fn steer(operator: &Operator, request: JobRequest, reason: &str) -> Result<Report<JobChange>, Error> {
    control::steer(operator, JOB, request, reason).await
}

/// Shows the job, with what the shards tell.
pub(crate) async fn show(operator: &Operator) -> Result<Report<Job>, Error> {
    let look = control::look(operator).await?;
    let row = control::find(control::rows(operator, false, deadline()).await?, JOB)?;
    let (shards, garbage, backups) =
        tokio::join!(operator.shard_stats(&look), Garbage::ask(&operator.client), operator.backups(&look));
    let (map, job) = (&look.map, Shown::new(row, &look.map, &shards));
    let mut text = job.text();
    let mut reasons: Vec<String> = garbage.silent.iter().map(|group| format!("{group} does not answer")).collect();
    if job.row.state == JobState::Paused {
        reasons.push("it is paused: plinth gc resume".into());
    }
    if shards.iter().any(|shard| shard.recovered.is_some() || shard.expiry_held_ms.is_some()) {
        reasons.push("a recovery or a jump of time is not confirmed: plinth clock confirm".into());
    }
    for shard in &garbage.shards {
        for hold in &shard.first_holds {
            let node = map.node(hold.node).map_or_else(|| hold.node.to_string(), |node| node.name.clone());
            let version = time_text(hold.version.millis());
            reasons.push(format!("{node} reads {:?} in bucket {}, as written at {version}", hold.key, hold.bucket));
        }
        let more = shard.holds.saturating_sub(shard.first_holds.len() as u64);
        reasons.extend((more > 0).then(|| format!("{more} more reads")));
    }
    for (disk, count) in garbage.parked() {
        let name = map.disk(disk).map_or_else(|| disk.to_string(), |disk| disk.name.clone());
        reasons.push(format!("{count} deletes wait until {name} answers or is declared lost"));
    }
    let safe_point = garbage.safe_point().map(Time::from);
    let retention = garbage.shards.iter().filter_map(|shard| shard.retention_ms).min().map(|ms| ms / 1000);
    reasons.extend(backups.iter().filter_map(|agent| agent.holds_back(retention? * 1000)));
    let bytes = garbage.total(|shard| shard.pending_bytes);
    text.extend(bytes.map(|bytes| format!("PENDING   {}\n", bytes_text(bytes))));
    text.push_str(&match safe_point.as_ref().zip(retention) {
        Some((time, seconds)) => format!("RETENTION {seconds} s; the safe point is {time}\n"),
        None => "RETENTION not every shard has told its safe point\n".into(),
    });
    text.extend(reasons.iter().map(|reason| format!("HELD BACK {reason}\n")));
    let holds = garbage.total(|shard| shard.holds);
    let state =
        GarbageState { safe_point, retention_seconds: retention, pending_bytes: bytes, holds, held_back: reasons };
    Ok(Report::done(Job { job: job.item(), garbage: Some(state) }, text))
}
