//! Client calls that list, read and change the replication queues in the object shards.

use crate::client::{Client, unexpected};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{JobCommand, Outcome, Query, Refusal, Reply};
use plinth_protocol::replication::{
    ChangeCopies, CopiesPage, CopiesQuery, CopyChange, CopyEntry, CopyQueue, CopyQueueName, CopyQueuesQuery, Lane,
};
use plinth_protocol::{Failure, GroupId};
use tokio::time::Instant;

impl Client {
    /// Returns whether every node knows replication.
    pub fn can_replicate(&self) -> bool {
        self.has_feature(Feature::Replication)
    }

    /// Lists the queues of a shard; none before feature level 8.
    pub async fn copy_queues(&self, group: GroupId, deadline: Instant) -> Result<Vec<CopyQueue>, Failure> {
        let (mut queues, mut more) = (Vec::<CopyQueue>::new(), self.can_replicate());
        while more {
            let query = Query::CopyQueues(CopyQueuesQuery { after: queues.last().map(|row| row.name.clone()) });
            let Reply::CopyQueues(page) = self.query(group, query, deadline).await? else {
                return Err(unexpected("CopyQueues"));
            };
            queues.extend(page.queues);
            more = page.more;
        }
        Ok(queues)
    }

    /// Reads a page of a lane.
    pub async fn copies(&self, group: GroupId, query: CopiesQuery, deadline: Instant) -> Result<CopiesPage, Failure> {
        match self.query(group, Query::Copies(query), deadline).await? {
            Reply::Copies(page) => Ok(page),
            _ => Err(unexpected("Copies")),
        }
    }

    /// Reads a lane until it ends, or more than `entries_max` entries are read. Returns them, and whether they are all.
    pub async fn first_copies(
        &self,
        group: GroupId,
        queue: &CopyQueueName,
        lane: Lane,
        entries_max: usize,
        deadline: Instant,
    ) -> Result<(Vec<CopyEntry>, bool), Failure> {
        let (mut entries, mut after) = (Vec::new(), None);
        while entries.len() <= entries_max {
            let page = self.copies(group, CopiesQuery { queue: queue.clone(), lane, after }, deadline).await?;
            if page.last.is_none() {
                return Ok((entries, true));
            }
            entries.extend(page.entries);
            after = page.last;
        }
        Ok((entries, false))
    }

    /// Changes a queue, and returns its new row or the shard's refusal.
    pub async fn change_copies(
        &self,
        group: GroupId,
        queue: &CopyQueueName,
        change: CopyChange,
        deadline: Instant,
    ) -> Result<Result<CopyQueue, Refusal>, Failure> {
        let command = JobCommand::ChangeCopies(ChangeCopies { queue: queue.clone(), change });
        match self.mutate(group, command.into(), None, deadline).await? {
            Outcome::CopyQueue(row) => Ok(Ok(*row)),
            Outcome::Refused(refusal) => Ok(Err(refusal)),
            _ => Err(unexpected("CopyQueue")),
        }
    }
}
