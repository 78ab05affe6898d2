//! The pack job: it copies small objects into packs, switches them to those packs, and rewrites packs that have become
//! sparse. docs/internals/packs.md explains the protocol.
//!
//! The keys of packs ascend with their time, and the job visits the packs in that order. So it first does what the packs of
//! earlier jobs need, and then meets each of its own when that is a retention period old. While the next pack is too young,
//! it searches the buckets for further objects. Every step may be repeated, and two workers at once only waste work.

mod conditions;
mod filling;
mod lost;
mod phase;
mod postponing;
mod run;
mod schedule;
mod visiting;

use crate::bucket_scan::time_ms;
use crate::runner::{Next, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use phase::{Action, Phase};
use plinth_client::Client;
use plinth_client::rewrites::{Purpose, Rewriter};
use plinth_protocol::meta::JobKind;
use plinth_protocol::packs::PackCursor;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, GROUP_SYSTEM};
use run::Run;
use std::time::Duration;

/// Longest pause of a step that waits for room, or for a pack to become old enough.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Packs small objects.
pub struct PackWorker {
    /// The length of a day in milliseconds.
    pub day_ms: u64,
}

impl Worker for PackWorker {
    fn kind(&self) -> JobKind {
        JobKind::Pack
    }

    fn accompany<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, ()> {
        Box::pin(schedule::run(client, self.day_ms))
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let cursor = cursor.map_or(Ok(PackCursor::default()), |bytes| PackCursor::decode(&bytes))?;
            let writing = &Rewriter::new(client, Purpose::Pack, progress);
            let switching = &Rewriter::new(client, Purpose::Switch, progress);
            let mut run =
                Run { client, progress, writing, switching, day_ms: self.day_ms, cursor, bytes: 0, retention_ms: 0 };
            let next = if run.advance().await? { Next::GoOn(run.cursor.to_bytes()) } else { end(&run.cursor) };
            Ok(Step { bytes: run.bytes, next })
        })
    }
}

impl Run<'_> {
    /// Does the step. Returns whether another one follows.
    async fn advance(&mut self) -> Result<bool, Failure> {
        if self.cursor.since.is_none() {
            self.cursor.since = Some(conditions::latest_count(self.client).await?);
            self.cursor.began_ms = time_ms(self.client, GROUP_SYSTEM)?;
        }
        self.cursor.has_searched |= !self.cursor.is_requested && !self.client.map().pools().packs_daily;
        let switched_before = self.cursor.switched;
        let visit = self.visit_packs().await?;
        let action = Phase::of(&self.cursor).action(visit);
        self.cursor.is_waiting = matches!(action, Action::AwaitAge(_));
        match action {
            Action::GoOn | Action::End => {}
            Action::CatchUp => self.cursor.has_caught_up = true,
            Action::Search => self.search_buckets().await?,
            Action::AwaitAge(time) => tokio::time::sleep(time.min(WAIT_MAX)).await,
            Action::AwaitRoom(pool) => {
                tokio::time::sleep(WAIT_MAX).await;
                self.end_postponement(pool).await?;
            }
        }
        // A step of the search tells its own progress. Switches go first, and can hold the search up for several backups.
        let PackCursor { copied, switched, has_searched, has_caught_up, .. } = self.cursor;
        if has_searched || !has_caught_up || switched > switched_before {
            self.progress.tell(switched, Some(copied.max(switched)), "objects switched to their packs");
        }
        Ok(action != Action::End)
    }
}

fn end(cursor: &PackCursor) -> Next {
    let text = format!("{} objects moved into packs; {} packs rewritten", cursor.switched, cursor.rewritten);
    match &cursor.obstacle {
        None => Next::Done(text),
        Some(last) => {
            Next::Partial(format!("{text}; {} objects or packs were left as they are, such as {last}", cursor.left))
        }
    }
}
