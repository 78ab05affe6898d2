//! `plinth event`: the backlogs of notifications; testing a target, replaying and dropping its events.

use super::answers;
use super::requests::{DropEvents, ReplayEvents};
use crate::columns::table;
use crate::events::requests::Queues;
use crate::operator::{Operator, deadline, refused};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::events::backlog;
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::GroupId;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::events::{QueueChange, QueueName, QueueRow};
use std::time::Duration;
use tokio::time::Instant;

/// How often a shard is asked whether a test event has been delivered.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// How long that may take: longer than a target has to confirm.
const TEST_TIME_MAX: Duration = Duration::from_secs(20);

/// Has delivered or dropped events sent again.
pub(crate) async fn replay(operator: &Operator, request: &ReplayEvents) -> Result<Report<answers::EventReplay>, Error> {
    let (mut events, mut queues) = (0, find(operator, &request.queues).await?);
    // A key's earlier events are in the shards that its own was split from, which have lower numbers.
    queues.sort_by_key(|(group, _)| *group);
    let map = operator.client.map();
    let parent = |group: &GroupId| map.shards.iter().find(|shard| shard.group == *group)?.parent;
    for (group, before) in queues {
        let now = operator.client.group_time(group).unwrap_or_else(|| operator.client.now());
        let since = now.before(request.since.as_millis() as u64);
        let replay = match parent(&group).filter(|_| map.has(Feature::OrderedReplays)) {
            None => QueueChange::Replay(since),
            first => QueueChange::ReplayAfter((since, std::iter::successors(first, parent).collect())),
        };
        let after = change(operator, group, &before.name, replay).await?;
        events += before.next.number.saturating_sub(after.next.number);
    }
    Ok(Report::done(answers::EventReplay { events }, format!("Events to send again: {events}.\n")))
}

/// Drops the events that wait for a target.
pub(crate) async fn drop(operator: &Operator, request: &DropEvents) -> Result<Report<answers::EventDrop>, Error> {
    let (mut events, dry_run) = (0, request.dry_run);
    for (group, before) in find(operator, &request.queues).await? {
        events += match dry_run {
            true => before.backlog(),
            false => {
                let after = change(operator, group, &before.name, QueueChange::Drop).await?;
                after.dropped.saturating_sub(before.dropped)
            }
        };
    }
    let text = format!("Events that {} dropped: {events}.\n", if dry_run { "would be" } else { "were" });
    Ok(Report::done(answers::EventDrop { events, dry_run }, text))
}

/// Lists the backlog of each target and account.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::EventList>, Error> {
    let backlogs = backlog::ask(&operator.client, deadline()).await?;
    let cells = |of: &backlog::Backlog| {
        vec![
            of.target.clone(),
            if of.account.is_empty() { "-".into() } else { of.account.clone() },
            of.events.to_string(),
            bytes_text(of.bytes),
            format!("{:.0} %", of.used_ratio * 100.0),
            format!("{} s", of.age_seconds),
            of.kept.to_string(),
            of.dropped.to_string(),
            of.error.clone().unwrap_or_else(|| "-".into()),
        ]
    };
    let columns = ["TARGET", "ACCOUNT", "WAITING", "BYTES", "USED", "OLDEST", "KEPT", "DROPPED", "ERROR"];
    let text = table(&columns, &backlogs.iter().map(cells).collect::<Vec<_>>());
    Ok(Report::done(answers::EventList { items: backlogs }, text))
}

/// Has a gateway send a test event, and waits for its delivery.
pub(crate) async fn test(operator: &Operator, target: &str) -> Result<Report<answers::EventTest>, Error> {
    let name = QueueName { target: target.to_owned(), account: String::new() };
    name.check().map_err(|_| Error::new(ErrorCode::NotFound, format!("{target} can't be the name of a target")))?;
    let group = operator.client.group_of(plinth_protocol::BucketId(0), "");
    let number = change(operator, group, &name, QueueChange::Test(String::new())).await?.end.number;
    let end = Instant::now() + TEST_TIME_MAX;
    let error = loop {
        tokio::time::sleep(POLL_EVERY).await;
        match operator.client.queues(group, deadline()).await?.into_iter().find(|row| row.name == name) {
            Some(row) if row.next.number >= number => break None,
            Some(QueueRow { error: Some(error), .. }) => break Some(error.reason),
            _ if Instant::now() >= end => break Some("no gateway that runs has this target".to_owned()),
            _ => {}
        }
    };
    let answer = answers::EventTest { target: target.into(), delivered: error.is_none(), error: error.clone() };
    let Some(error) = error else {
        return Ok(Report::done(answer, format!("{target} has confirmed the test event.\n")));
    };
    // Nobody waits for it any more, and its age would raise alerts.
    change(operator, group, &name, QueueChange::Drop).await?;
    let text = format!("The test event was not delivered: {error}\n");
    Ok(Report { exit: Exit::Problem, ..Report::done(answer, text) })
}

async fn find(operator: &Operator, wanted: &Queues) -> Result<Vec<(GroupId, QueueRow)>, Error> {
    let mut queues = backlog::queues(&operator.client, deadline()).await?;
    queues.retain(|(_, QueueRow { name, .. })| {
        name.target == wanted.target && wanted.account.as_ref().is_none_or(|account| *account == name.account)
    });
    if queues.is_empty() {
        return Err(Error::new(ErrorCode::NotFound, "there are no such events: plinth event list"));
    }
    Ok(queues)
}

async fn change(operator: &Operator, group: GroupId, name: &QueueName, change: QueueChange) -> Result<QueueRow, Error> {
    operator.client.change_queue(group, name, change, deadline()).await?.map_err(|refusal| refused(&refusal))
}
