//! `plinth event`: the backlogs of notifications; testing a target, replaying and dropping its events.

pub mod command;

use crate::operator::client::{Operator, deadline, refused};
use crate::operator::report::{Report, harmless, table};
use command::{EventCommand, Queues};
use plinth_node::admin::error::{Error, ErrorCode, Exit};
use plinth_node::admin::events;
use plinth_node::admin::wording::bytes_text;
use plinth_protocol::GroupId;
use plinth_protocol::events::{QueueChange, QueueName, QueueRow};
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// How often a shard is asked whether a test event has been delivered.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// How long that may take: longer than a target has to confirm.
const TEST_TIME_MAX: Duration = Duration::from_secs(20);

/// Carries out a command for notifications.
pub async fn run(operator: &Operator, command: &EventCommand) -> Result<Report, Error> {
    operator.map().await?;
    operator.client.refresh_map().await?;
    match command {
        EventCommand::List => list(operator).await,
        EventCommand::Test { target } => test(operator, target).await,
        EventCommand::Replay { queues, since } => {
            let mut events = 0;
            for (group, before) in find(operator, queues).await? {
                let now = operator.client.group_time(group).unwrap_or_else(|| operator.client.now());
                let replay = QueueChange::Replay(now.before(since.as_millis() as u64));
                let after = change(operator, group, &before.name, replay).await?;
                events += before.next.number.saturating_sub(after.next.number);
            }
            Ok(Report::done("EventReplay", json!({ "events": events }), format!("Events to send again: {events}.\n")))
        }
        EventCommand::Drop { queues, dry_run } => {
            let mut events = 0;
            for (group, before) in find(operator, queues).await? {
                events += match dry_run {
                    true => before.backlog(),
                    false => {
                        let after = change(operator, group, &before.name, QueueChange::Drop).await?;
                        after.dropped.saturating_sub(before.dropped)
                    }
                };
            }
            let text = format!("Events that {} dropped: {events}.\n", if *dry_run { "would be" } else { "were" });
            Ok(Report::done("EventDrop", json!({ "events": events, "dry_run": dry_run }), text))
        }
    }
}

async fn list(operator: &Operator) -> Result<Report, Error> {
    let backlogs = events::ask(&operator.client, deadline()).await?;
    let cells = |of: &events::Backlog| {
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
    Ok(Report::done("EventList", json!({ "items": backlogs }), text))
}

async fn test(operator: &Operator, target: &str) -> Result<Report, Error> {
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
    let value = json!({ "target": target, "delivered": error.is_none(), "error": error });
    let Some(error) = error else {
        return Ok(Report::done("EventTest", value, format!("{target} has confirmed the test event.\n")));
    };
    // Nobody waits for it any more, and its age would raise alerts.
    change(operator, group, &name, QueueChange::Drop).await?;
    let text = format!("The test event was not delivered: {}\n", harmless(&error));
    Ok(Report { exit: Exit::Problem, ..Report::done("EventTest", value, text) })
}

async fn find(operator: &Operator, wanted: &Queues) -> Result<Vec<(GroupId, QueueRow)>, Error> {
    let mut queues = events::queues(&operator.client, deadline()).await?;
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
