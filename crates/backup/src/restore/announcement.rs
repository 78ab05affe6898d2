//! The announcement of a restore over existing data: a record in the target that holds the start of the command.
//!
//! The record of the restore itself needs the restored time, so it can only be made after the check. The announcement gives
//! the same start to a command that is repeated after an interrupted check, and to all agents of a joint restore. It is deleted
//! once the restore has begun, or when the command that has made it is refused.

use super::request::{RestoreRequest, Scope, When, recorded_subject, request_id};
use super::target_cluster::{accepted, commit, is_passing, restores, unexpected};
use crate::restore_error::{RestoreError, Result};
use plinth_client::Client;
use plinth_protocol::backup::restored_ids::derived_id;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{ImportCommand, Outcome, RestoreRow};
use plinth_protocol::{ClusterId, GROUP_SYSTEM, HybridTime};

/// A moment in the target. What changes after it wins over the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    /// A stamp after that of every change which the target had acknowledged.
    pub(super) time: HybridTime,
    /// The number of the last change of its IAM directory.
    pub(super) directory: u64,
}

/// An announcement that the target has.
pub(super) struct Announcement {
    pub(super) id: u128,
    /// The start of the earlier command that has made it. Absent if this command has.
    pub(super) earlier: Option<Mark>,
}

/// Returns whether a row records an unfinished restore of a scope. That has its start already.
fn is_unfinished(row: &RestoreRow, scope: &Scope) -> bool {
    let times = [When::Unsaid, When::Latest, When::BeforeDeletes];
    row.ended.is_none() && times.iter().any(|when| row.id == request_id(row.source, scope, *when))
}

fn new_row(id: u128, scope: &Scope, own: Mark) -> RestoreRow {
    RestoreRow {
        id,
        source: ClusterId(0),
        source_name: String::new(),
        subject: recorded_subject(scope),
        at: HybridTime(0),
        began: own.time,
        ended: None,
        succeeds: None,
        erased_until: None,
        unsettled: Vec::new(),
        joint: None,
        directory: Some(own.directory),
        is_opened: false,
        is_announcement: true,
    }
}

impl Announcement {
    /// Finds the announcement of the request's scope, or makes it if the request will write over existing data. `target` speaks
    /// in its own stamps.
    pub(super) async fn find_or_make(
        target: &Client,
        request: &RestoreRequest,
        own: Mark,
    ) -> Result<Option<Announcement>> {
        let scope = &request.scope;
        if !target.map().has(Feature::GuardedRestores) || matches!(scope, Scope::Cluster { .. }) {
            return Ok(None);
        }
        let id = derived_id(&[b"announcement", &request_id(ClusterId(0), scope, When::Unsaid).to_le_bytes()]);
        let mark_of = |row: &RestoreRow| row.directory.map(|directory| Mark { time: row.began, directory });
        let known = restores(target).await?;
        if let Some(row) = known.iter().find(|row| row.id == id) {
            return Ok(Some(Announcement { id, earlier: mark_of(row) }));
        }
        if request.is_dry_run || request.confirm.is_none() || known.iter().any(|row| is_unfinished(row, scope)) {
            return Ok(None);
        }
        // Another agent may announce at the same moment. Its start is then as good as this one.
        match accepted(commit(target, GROUP_SYSTEM, ImportCommand::BeginRestore(new_row(id, scope, own))).await?)? {
            Outcome::Restore(_) => Ok(Some(Announcement { id, earlier: None })),
            _ => Err(unexpected()),
        }
    }

    /// Deletes it.
    pub(super) async fn end(&self, target: &Client) -> Result<()> {
        accepted(commit(target, GROUP_SYSTEM, ImportCommand::EndRestore(self.id)).await?).map(drop)
    }

    /// Deletes it if this command has made it. After a failure it stays, and the status says how to abandon it.
    pub(super) async fn withdraw(&self, target: &Client) {
        if self.earlier.is_none()
            && let Err(error) = self.end(target).await
        {
            tracing::warn!(%error, "the announcement of the restore stays in the target");
        }
    }

    /// Withdraws it after an error that a repeated command would meet again.
    pub(super) async fn withdraw_after(&self, target: &Client, error: &RestoreError) {
        if !is_passing(error) {
            self.withdraw(target).await;
        }
    }
}
