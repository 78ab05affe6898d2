//! The leader's periodic task that trims its group's archive of row changes for backups. `state/backup/grants.rs` applies the
//! command.

use super::voter::{Inner, OpenGroup};
use plinth_protocol::backup::archive::ArchiveCommand;
use std::time::Duration;

/// How long the command may take.
const COMMAND_MAX: Duration = Duration::from_secs(5);

/// Takes one step, if this node leads and there is something to do.
pub(super) async fn tend(inner: &Inner, open: &OpenGroup) {
    let has_work = || open.raft.shard().reader().has_archive_work(|| open.proposer.now(None)).unwrap_or(false);
    if open.raft.is_leader()
        && has_work()
        && let Err(failure) = inner.command(open.raft.group, ArchiveCommand::TrimArchive.into(), COMMAND_MAX).await
    {
        tracing::debug!(group = %open.raft.group, %failure, "archive not trimmed yet; retrying");
    }
}
