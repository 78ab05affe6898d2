//! `plinth replication`: backlogs and failed versions, resynchronisation, failover and failback.

use super::answers;
use super::requests::FailBack;
use super::{senders, tables};
use crate::bucket::list::find;
use crate::columns::table;
use crate::operator::{Operator, deadline, refused};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::replication::backlog::{self, Backlog};
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::meta::Outcome;
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::{
    CopiesQuery, CopyChange, CopyQueue, Lane, ReplicationChange, Resync, Senders, Standing, is_table_commit,
};
use plinth_protocol::{GroupId, HybridTime, VersionId};
use std::time::Duration;
use tokio::time::Instant;

/// How often a failback looks at the backlog.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// How much earlier than a failover a failback looks for writes, in milliseconds: the times of groups differ.
const SINCE_SLACK_MS: u64 = 5_000;

/// Names the principals from which a bucket takes replicas.
pub(crate) async fn accept(
    operator: &Operator,
    bucket: &str,
    from: &[String],
) -> Result<Report<answers::ReplicationAccept>, Error> {
    let row = find(operator, bucket).await?;
    let principals = senders::find(operator, &row, from).await?;
    let text = senders::text(Some(&principals));
    change(operator, &row, ReplicationChange::Accept(Senders { principals: principals.clone() })).await?;
    Ok(Report::done(answers::ReplicationAccept { bucket: bucket.into(), senders: principals }, text))
}

/// Has a job queue all versions of a bucket.
pub(crate) async fn resync(operator: &Operator, bucket: &str) -> Result<Report<answers::ReplicationResync>, Error> {
    let all = ReplicationChange::Resync(Resync { all: true, ..Resync::default() });
    change(operator, &find(operator, bucket).await?, all).await?;
    let text = "A job queues the versions within seconds; to follow it: plinth job watch resync\n";
    Ok(Report::done(answers::ReplicationResync { bucket: bucket.into() }, text))
}

/// Makes the bucket here the one that takes writes.
pub(crate) async fn failover(operator: &Operator, bucket: &str) -> Result<Report<answers::ReplicationFailover>, Error> {
    let row = find(operator, bucket).await?;
    let old = row.rules().standing();
    // Writes of an earlier failover may still have to go back.
    let since = old.since.or(Some(HybridTime::from_millis(operator.cluster_ms())));
    let generation = next_generation(operator, &old);
    stand(operator, &row, Standing { generation, is_standby: false, heir: None, since }).await?;
    let text = format!("{bucket} takes writes here, in generation {generation}. Earlier ones are refused.\n");
    Ok(Report::done(answers::ReplicationFailover { bucket: bucket.into(), generation }, text))
}

/// Returns a generation above all so far, also those that this cluster has never heard of.
fn next_generation(operator: &Operator, old: &Standing) -> u64 {
    old.generation.saturating_add(1).max(operator.cluster_ms() / 1000)
}

/// Returns the new row, once every shard decides by it.
async fn change(operator: &Operator, row: &BucketRow, change: ReplicationChange) -> Result<BucketRow, Error> {
    match operator.client.configure_bucket(row, BucketChange::Replication(change)).await? {
        Outcome::Bucket(row) => Ok(row),
        Outcome::Refused(refusal) => Err(refused(&refusal)),
        _ => Err(Error::new(ErrorCode::UnexpectedAnswer, "the cluster has not answered with the bucket")),
    }
}

async fn stand(operator: &Operator, row: &BucketRow, new: Standing) -> Result<BucketRow, Error> {
    change(operator, row, ReplicationChange::Stand((row.rules().standing(), new))).await
}

/// Returns the backlog of each destination of a bucket, also of those that have never had any.
fn backlogs_of(row: &BucketRow, all: &[Backlog]) -> Vec<Backlog> {
    let destinations = row.rules().replication.iter().flat_map(|all| all.destinations()).map(ToString::to_string);
    let backlog = |destination: String| {
        let found = all.iter().find(|of| of.bucket == row.name && of.destination == destination).cloned();
        found.unwrap_or(Backlog { bucket: row.name.clone(), destination, ..Backlog::default() })
    };
    destinations.map(backlog).collect()
}

fn backlog_table(backlogs: &[Backlog]) -> String {
    let cells = |of: &Backlog| {
        vec![
            of.bucket.clone(),
            of.destination.clone(),
            format!("{} s", of.lag_seconds),
            of.pending.to_string(),
            bytes_text(of.pending_bytes),
            of.failed.to_string(),
            of.done.to_string(),
            of.error.clone().unwrap_or_else(|| "-".into()),
        ]
    };
    let columns = ["BUCKET", "DESTINATION", "LAG", "PENDING", "BYTES", "FAILED", "DONE", "ERROR"];
    table(&columns, &backlogs.iter().map(cells).collect::<Vec<_>>())
}

/// Lists the backlog of each bucket and destination.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::ReplicationList>, Error> {
    let (all, mut backlogs) = (backlog::ask(&operator.client, deadline()).await?, Vec::new());
    let mut buckets = operator.client.all_buckets(None);
    while let Some(row) = buckets.next().await? {
        backlogs.extend(backlogs_of(&row, &all));
    }
    let text = backlog_table(&backlogs);
    Ok(Report::done(answers::ReplicationList { items: backlogs }, text))
}

async fn queues_of(operator: &Operator, row: &BucketRow) -> Result<Vec<(GroupId, CopyQueue)>, Error> {
    let mut queues = backlog::queues(&operator.client, deadline()).await?;
    queues.retain(|(_, queue)| queue.name.bucket == row.bucket);
    Ok(queues)
}

/// Returns the first entries of a lane of each queue: destination, key, version and reason.
async fn first_entries(operator: &Operator, row: &BucketRow, lane: Lane) -> Result<Vec<[String; 4]>, Error> {
    let mut lines = Vec::new();
    for (group, queue) in queues_of(operator, row).await? {
        let query = CopiesQuery { queue: queue.name.clone(), lane, after: None };
        for entry in operator.client.copies(group, query, deadline()).await?.entries {
            let version = if entry.version == VersionId::NULL { "null".into() } else { entry.version.to_string() };
            let reason = entry.reason.unwrap_or_else(|| "an earlier version of the key waits".into());
            lines.push([queue.name.destination.to_string(), entry.key, version, reason]);
        }
    }
    Ok(lines)
}

/// Shows the replication of one bucket.
pub(crate) async fn show(operator: &Operator, bucket: &str) -> Result<Report<answers::Replication>, Error> {
    let row = &find(operator, bucket).await?;
    let backlogs = backlogs_of(row, &backlog::ask(&operator.client, deadline()).await?);
    let failed = first_entries(operator, row, Lane::Failed).await?;
    let deferred = first_entries(operator, row, Lane::Deferred).await?;
    let Standing { generation, is_standby, .. } = row.rules().standing();
    let (takes, resyncs) = (if is_standby { "only replicas" } else { "writes" }, row.rules().resync.is_some());
    let mut text = format!("{} takes {takes}, in generation {generation}.\n", row.name);
    let senders = senders::of(operator, row);
    text += &format!("{}\n\n{}", senders::text(senders), backlog_table(&backlogs));
    if resyncs {
        text += "\nMore versions are to be queued: plinth job watch resync\n";
    }
    for (lines, heading) in [(&deferred, "DEFERRED BECAUSE"), (&failed, "FAILED BECAUSE")] {
        if !lines.is_empty() {
            text += &format!(
                "\n{}",
                table(
                    &["DESTINATION", "KEY", "VERSION", heading],
                    &Vec::from_iter(lines.iter().map(|line| line.to_vec()))
                )
            );
        }
    }
    let held_tables = tables::held(operator, &queues_of(operator, row).await?, &[Lane::Deferred, Lane::Failed]).await?;
    text += &tables::text(&held_tables, "COMMITS WAIT FOR");
    let [deferred, failed] = [deferred, failed].map(|lines| {
        let named = |[destination, key, version, reason]: [String; 4]| answers::UnsentVersion {
            destination,
            key,
            version,
            reason,
        };
        lines.into_iter().map(named).collect()
    });
    let answer = answers::Replication {
        bucket: row.name.clone(),
        standby: is_standby,
        generation,
        resync: resyncs,
        destinations: backlogs,
        deferred,
        failed,
        held_tables,
        senders: senders.map(<[_]>::to_vec),
    };
    Ok(Report::done(answer, text))
}

/// Has failed versions sent again, or gives them up.
pub(crate) async fn retry(
    operator: &Operator,
    bucket: &str,
    give_up: bool,
) -> Result<Report<answers::ReplicationRetry>, Error> {
    let queues = queues_of(operator, &find(operator, bucket).await?).await?;
    let broken_tables = if give_up { tables::held(operator, &queues, &[Lane::Failed]).await? } else { Vec::new() };
    let (mut versions, mut left_over_commits) = (0u64, 0u64);
    for (group, mut queue) in queues {
        if !give_up && queue.holds().has_commits {
            let failed = tables::entries(operator, group, &queue, Lane::Failed).await?;
            left_over_commits += failed.iter().filter(|it| it.is_fenced() && is_table_commit(&it.key)).count() as u64;
        }
        // What fails again meanwhile is left.
        let before = operator.client.group_time(group).unwrap_or_else(|| operator.client.now()).after(1);
        versions += queue.failed.versions;
        while queue.failed.since.is_some_and(|since| since < before) {
            let command = if give_up { CopyChange::GiveUp(before) } else { CopyChange::Retry(before) };
            let changed = operator.client.change_copies(group, &queue.name, command, deadline()).await?;
            queue = changed.map_err(|refusal| refused(&refusal))?;
        }
    }
    let versions = versions.saturating_sub(left_over_commits);
    let mut text = format!("Versions {}: {versions}.\n", if give_up { "that were given up" } else { "to send again" });
    if left_over_commits > 0 {
        text += &format!("Commits of tables from before a failover, which are never sent: {left_over_commits}.\n");
    }
    if !broken_tables.is_empty() {
        text += "These tables are broken at their destinations once their commits arrive:\n";
        text += &tables::text(&broken_tables, "LACKS");
    }
    Ok(Report::done(answers::ReplicationRetry { versions, give_up, left_over_commits, broken_tables }, text))
}

/// Hands the writes of a bucket to another location, once nothing is left to send.
pub(crate) async fn failback(
    operator: &Operator,
    request: &FailBack,
) -> Result<Report<answers::ReplicationFailback>, Error> {
    let FailBack { bucket, to: target, location, wait, both } = request;
    let (target, to) = (target.as_str(), location.as_deref().unwrap_or(target));
    let (mut row, end) = (find(operator, bucket).await?, Instant::now() + *wait);
    let conflict = |text: String| Error::new(ErrorCode::Conflict, text);
    let (old, rules) = (row.rules().standing(), row.rules().replication.iter().flat_map(|all| &all.rules));
    let handed = Standing { heir: Some(to.into()), ..Standing::default() };
    if to.is_empty() || ReplicationChange::Stand((old.clone(), handed)).check().is_err() {
        return Err(Error::new(ErrorCode::Invalid, format!("{to:?} can't be the name of a location")));
    }
    // One that an interrupted failback has stopped has a time.
    if old.is_standby && old.since.is_none() {
        return Err(conflict(format!("{bucket} is a standby here: run the failback where it takes writes")));
    }
    if !rules.clone().any(|rule| rule.enabled && rule.replicates_markers() && rule.destination.target == target) {
        let text = format!("{bucket} has no enabled rule that replicates to the target {target}, with delete markers");
        return Err(conflict(format!("{text}; see plinth replication show {bucket}")));
    }
    // The rules may be younger than the failover.
    if let Some(since) = old.since {
        let due = Resync { since: Some(since.before(SINCE_SLACK_MS)), ..Resync::default() };
        row = change(operator, &row, ReplicationChange::Resync(due)).await?;
    }
    while row.rules().resync.is_some() {
        if Instant::now() >= end {
            pending(operator, &row).await?;
            return Err(conflict("versions are still being queued: see plinth job watch resync, and try again".into()));
        }
        tokio::time::sleep(POLL_EVERY).await;
        row = find(operator, bucket).await?;
    }
    pending(operator, &row).await?;
    let since = old.since.or(Some(HybridTime::from_millis(operator.cluster_ms())));
    let stopped = Standing { is_standby: true, since, heir: None, ..old.clone() };
    row = change(operator, &row, ReplicationChange::Stand((old.clone(), stopped))).await?;
    if let Err(error) = drain(operator, &row, end).await {
        stand(operator, &row, Standing { is_standby: false, ..old }).await?;
        return Err(error);
    }
    let generation = next_generation(operator, &old);
    stand(operator, &row, Standing { generation, is_standby: !both, heir: Some(to.into()), since: None }).await?;
    let text = format!("Nothing is left to send. {to} takes writes within seconds, in generation {generation}.\n");
    Ok(Report::done(answers::ReplicationFailback { bucket: bucket.clone(), to: to.into(), generation }, text))
}

/// Returns how many versions of a bucket wait. Fails if waiting for them is of no use.
async fn pending(operator: &Operator, row: &BucketRow) -> Result<u64, Error> {
    let backlogs = backlogs_of(row, &backlog::ask(&operator.client, deadline()).await?);
    for Backlog { destination, failed, error, .. } in &backlogs {
        let text = match error {
            _ if *failed > 0 => format!("{failed} versions have failed: plinth replication show {}", row.name),
            Some(error) => format!("{destination} takes nothing: {error}"),
            None => continue,
        };
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    Ok(backlogs.iter().map(|of| of.pending).sum())
}

async fn drain(operator: &Operator, row: &BucketRow, end: Instant) -> Result<(), Error> {
    loop {
        match pending(operator, row).await? {
            0 => return Ok(()),
            left if Instant::now() >= end => {
                return Err(Error::new(
                    ErrorCode::Conflict,
                    format!("{left} versions are still to be sent: try again"),
                ));
            }
            _ => tokio::time::sleep(POLL_EVERY).await,
        }
    }
}
