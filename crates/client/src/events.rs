//! Client calls that list, read and change the event queues (the outbox) in the object shards.

use crate::client::Client;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::events::{ChangeQueue, EventsPage, QueueChange, QueueName, QueueRow, QueuesQuery};
use plinth_protocol::meta::{JobCommand, Outcome, Query, Refusal, Reply};
use plinth_protocol::{Failure, FailureKind, GroupId};
use tokio::time::Instant;

fn unexpected(wanted: &str) -> Failure {
    Failure::new(FailureKind::Internal, format!("unexpected answer: {wanted}"))
}

impl Client {
    /// Lists the queues of a shard; none before feature level 6.
    pub async fn queues(&self, group: GroupId, deadline: Instant) -> Result<Vec<QueueRow>, Failure> {
        let (mut queues, mut more) = (Vec::<QueueRow>::new(), self.has_feature(Feature::Events));
        while more {
            let query = Query::Queues(QueuesQuery { after: queues.last().map(|row| row.name.clone()) });
            let Reply::Queues(page) = self.query(group, query, deadline).await? else {
                return Err(unexpected("Queues"));
            };
            queues.extend(page.queues);
            more = page.more;
        }
        Ok(queues)
    }

    /// Reads the oldest events of a queue that are not delivered.
    pub async fn events(&self, group: GroupId, queue: &QueueName, deadline: Instant) -> Result<EventsPage, Failure> {
        match self.query(group, Query::Events(queue.clone()), deadline).await? {
            Reply::Events(page) => Ok(page),
            _ => Err(unexpected("Events")),
        }
    }

    /// Changes a queue, and returns its new row or the shard's refusal.
    pub async fn change_queue(
        &self,
        group: GroupId,
        queue: &QueueName,
        change: QueueChange,
        deadline: Instant,
    ) -> Result<Result<QueueRow, Refusal>, Failure> {
        let command = JobCommand::ChangeQueue(ChangeQueue { queue: queue.clone(), change });
        match self.mutate(group, command.into(), None, deadline).await? {
            Outcome::Queue(row) => Ok(Ok(*row)),
            Outcome::Refused(refusal) => Ok(Err(refusal)),
            _ => Err(unexpected("Queue")),
        }
    }
}
