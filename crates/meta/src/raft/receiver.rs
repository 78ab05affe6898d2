//! Receives snapshots of a group from its leader, one at a time.
//!
//! Any call may arrive twice, because the leader repeats unanswered calls. A second call to end a transfer waits for
//! the installation that the first one began, and gets the same answer.

use super::ending::Ending;
use super::machine::{RaftSnapshot, ShardMachine, SnapshotFolder};
use super::message::{SnapshotBegin, SnapshotChunk, SnapshotEnd, check_term, nothing};
use super::network::overrules;
use super::snapshot::Incoming;
use super::words::{Config, from_raft_vote, stopped, to_raft_vote};
use crate::Env;
use crate::log::record::VoteWords;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::Shared;
use openraft::Raft;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GroupId};
use plinth_transport::BoxFuture;
use std::path::PathBuf;
use tokio::sync::Mutex;

/// What becomes of a transfer that has ended: the vote that stands at this replica.
type Installation = Shared<BoxFuture<'static, Result<VoteWords, Failure>>>;

/// The last transfer that began.
enum Transfer {
    Receiving(Incoming),
    /// All files have come. Kept until the next transfer begins.
    Ended(u128, Installation),
}

/// Receives a group's snapshots.
pub(super) struct Receiver {
    group: GroupId,
    raft: Raft<Config, ShardMachine>,
    ending: Ending,
    env: Env,
    /// The folder of the group's databases.
    folder: PathBuf,
    transfer: Mutex<Option<Transfer>>,
}

impl Receiver {
    pub(super) fn new(
        group: GroupId,
        raft: Raft<Config, ShardMachine>,
        ending: Ending,
        env: Env,
        folder: PathBuf,
    ) -> Self {
        Receiver { group, raft, ending, env, folder, transfer: Mutex::default() }
    }

    /// Begins a transfer, where the sender still leads by this replica's `standing` vote; one that broke off goes.
    pub(super) async fn handle_begin(&self, begin: SnapshotBegin, standing: VoteWords) -> Result<Bytes, Failure> {
        check_term(begin.vote.term)?;
        if !overrules(&standing, &begin.vote) {
            let (files, folder) = (self.env.files.clone(), self.folder.clone());
            let incoming = self.env.blocking(move || Incoming::begin(files, &folder, begin.transfer)).await?;
            let before = self.transfer.lock().await.replace(Transfer::Receiving(incoming));
            self.env.drop_away(before).await?;
        }
        Ok(standing.to_bytes())
    }

    /// Takes a piece of a file.
    pub(super) async fn handle_chunk(&self, chunk: SnapshotChunk, payload: Bytes) -> Result<Bytes, Failure> {
        let mut slot = self.transfer.lock().await;
        let mut incoming = match slot.take() {
            Some(Transfer::Receiving(incoming)) if incoming.transfer() == chunk.transfer => incoming,
            other => {
                *slot = other;
                return Err(another());
            }
        };
        // On an error the transfer is dropped, and its folder with it.
        let taken = self.env.blocking(move || {
            incoming.take(&chunk.name, chunk.offset, payload)?;
            Ok(incoming)
        });
        *slot = Some(Transfer::Receiving(taken.await?));
        Ok(nothing())
    }

    /// Checks what has come, makes it durable and has it installed; returns once that is done.
    pub(super) async fn handle_end(&self, end: SnapshotEnd) -> Result<Bytes, Failure> {
        check_term(end.vote.term)?;
        let installation = {
            let mut slot = self.transfer.lock().await;
            let (transfer, installation) = match slot.take() {
                Some(Transfer::Receiving(incoming)) if incoming.transfer() == end.transfer => {
                    (end.transfer, self.install(incoming, end))
                }
                Some(Transfer::Ended(transfer, installation)) if transfer == end.transfer => (transfer, installation),
                other => {
                    *slot = other;
                    return Err(another());
                }
            };
            *slot = Some(Transfer::Ended(transfer, installation.clone()));
            installation
        };
        Ok(installation.await?.to_bytes())
    }

    /// Begins to install a snapshot in a task of its own: it goes on where the caller no longer waits.
    fn install(&self, incoming: Incoming, end: SnapshotEnd) -> Installation {
        let (group, raft, ending, env) = (self.group, self.raft.clone(), self.ending.clone(), self.env.clone());
        let installing = tokio::spawn(async move {
            let files = end.files;
            let folder = env.blocking(move || incoming.finish(&files)).await?;
            let meta = end.snapshot.to_raft()?;
            tracing::info!(%group, last = ?end.snapshot.last, "snapshot received");
            let snapshot = RaftSnapshot { meta, snapshot: SnapshotFolder::Files(folder) };
            let response =
                ending.guard(Box::pin(raft.install_full_snapshot(to_raft_vote(&end.vote), snapshot))).await?;
            Ok(from_raft_vote(&response.map_err(|fatal| stopped(&fatal))?.vote))
        });
        let installed = async move {
            let unfinished = |error| Failure::new(FailureKind::Unavailable, format!("the installation ended: {error}"));
            installing.await.map_err(unfinished)?
        };
        (Box::pin(installed) as BoxFuture<'static, _>).shared()
    }
}

fn another() -> Failure {
    Failure::new(FailureKind::Conflict, "another snapshot is being received")
}
