//! Copies the rows of one Raft group into a backup. For a run of rows that the repository already has, only a digest
//! crosses the network.
//!
//! Each key range comes from one reply of the group, as a digest or as rows, and the ranges have no gap. So they are
//! equivalent to pages: replaying the archived changes makes them consistent.

use super::copier::{Copier, Origin};
use super::outcome::{Progress, PullError, unexpected};
use crate::contents::{BlobId, Rows};
use futures_util::future::try_join_all;
use plinth_client::Client;
use plinth_protocol::backup::archive::{Cutter, RowChange, RowPlace, RowsQuery};
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, GroupId};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a query may take: longer than an election.
pub(crate) const QUERY_TIME_MAX: Duration = Duration::from_secs(30);
/// Runs that are read from the repository at a time.
const RUNS_AT_A_TIME: usize = 16;

/// The copy of one group's rows.
pub(super) struct RowCopy<'a, 'b> {
    pub(super) client: &'a Client,
    pub(super) progress: &'a watch::Sender<Progress>,
    pub(super) copier: &'a mut Copier<'b>,
    pub(super) group: GroupId,
    /// The runs so far.
    pub(super) blobs: &'a mut Vec<BlobId>,
}

impl RowCopy<'_, '_> {
    /// Copies all rows, and what they name.
    pub(super) async fn run(mut self) -> Result<(), PullError> {
        if !self.copier.writer.has_found_any() {
            return self.fetch(RowsQuery { after: None, last: None }).await;
        }
        let (mut copied, mut listed, mut more) = (None, None::<RowPlace>, true);
        while more {
            let query = Query::RowDigests(RowsQuery { after: listed.clone(), last: None });
            let Reply::RowDigests(page) = ask(self.client, self.group, query).await? else {
                return Err(unexpected("RowDigests"));
            };
            self.progress.send_modify(|done| done.read_bytes += page.to_wire().len() as u64);
            more = page.more;
            if more && page.runs.is_empty() {
                return Err(unexpected("RowDigests, with an empty page"));
            }
            for runs in page.runs.chunks(RUNS_AT_A_TIME) {
                let reads: Vec<_> = runs.iter().map(|run| self.copier.writer.found_content(&run.hash)).collect();
                let found = try_join_all(reads).await?;
                for (run, found) in runs.iter().zip(found) {
                    let before = listed.replace(run.last.clone());
                    if listed <= before {
                        return Err(unexpected("RowDigests, out of order"));
                    }
                    let Some((id, bytes)) = found else { continue };
                    if copied != before {
                        self.fetch(RowsQuery { after: copied, last: before.clone() }).await?;
                    }
                    self.keep(id, &bytes, &RowsQuery { after: before, last: listed.clone() }).await?;
                    copied = listed.clone();
                }
            }
        }
        if copied != listed {
            self.fetch(RowsQuery { after: copied, last: None }).await?;
        }
        Ok(())
    }

    /// Takes a run of the repository for a range.
    async fn keep(&mut self, id: BlobId, bytes: &[u8], range: &RowsQuery) -> Result<(), PullError> {
        let rows = Rows::decode(bytes).map(|run| run.rows).unwrap_or_default();
        if rows.first().map(RowChange::place) <= range.after || rows.last().map(RowChange::place) != range.last {
            return Err(unexpected("RowDigests, with the digest of other rows"));
        }
        for row in &rows {
            self.copier.copy_named(row, Origin::Repository).await?;
        }
        self.blobs.push(id);
        Ok(())
    }

    /// Has the cluster send the rows of a range.
    async fn fetch(&mut self, mut range: RowsQuery) -> Result<(), PullError> {
        let (mut cutter, mut more) = (Cutter::default(), true);
        while more {
            let Reply::Rows(page) = ask(self.client, self.group, Query::Rows(range.clone())).await? else {
                return Err(unexpected("Rows"));
            };
            more = page.more;
            if more && page.rows.is_empty() {
                return Err(unexpected("Rows, with an empty page"));
            }
            for row in page.rows {
                let place = Some(row.place());
                if place <= range.after || range.last.is_some() && place > range.last {
                    return Err(unexpected("Rows, out of order"));
                }
                range.after = place;
                self.copier.copy_named(&row, Origin::Cluster).await?;
                self.put(cutter.push(row)).await?;
            }
        }
        self.put(cutter.finish()).await
    }

    async fn put(&mut self, run: Option<Vec<RowChange>>) -> Result<(), PullError> {
        if let Some(rows) = run {
            // A later backup believes the stripes of a run that it finds, even if this one fails.
            self.copier.end_comparisons().await?;
            self.blobs.push(self.copier.writer.put_content(Rows { rows }.to_bytes()).await?);
        }
        Ok(())
    }
}

/// Asks a group, and waits for it through an election.
pub(super) async fn ask(client: &Client, group: GroupId, query: Query) -> Result<Reply, Failure> {
    client.query(group, query, Instant::now() + QUERY_TIME_MAX).await
}
