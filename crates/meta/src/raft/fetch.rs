//! Fetches a copy of a peer's database at a replica's own request, to replace a damaged database or for a move.
//!
//! The peer makes a checkpoint and keeps it while pieces of it are requested. Before the copy is used, the requester
//! checks sizes, the transport checks each piece, and RocksDB checks every file against the checksum in its manifest.
//! Raft is not involved: a peer has applied only committed entries, so its rows are correct for every replica whose log
//! continues from there.

use super::machine::Shard;
use super::message::{FetchBegin, FetchFile, FetchOffer, FetchPiece, RaftCall, SnapshotWords};
use super::network::{PIECE_RETRY, PIECE_TRIES_MAX, PIECES_IN_FLIGHT, Wires};
use super::snapshot::{FolderGuard, Incoming};
use super::words::SnapshotMeta;
use crate::MetaError;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GroupId, NodeId};
use plinth_state::Fault;
use plinth_transport::Peer;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a checkpoint is kept although nothing of it is asked for.
const OFFER_IDLE_MAX: Duration = Duration::from_secs(60);
/// Most bytes of one piece.
const PIECE_BYTES_MAX: u64 = 4 << 20;

/// A checkpoint that a peer fetches.
struct Offer {
    transfer: u128,
    folder: FolderGuard,
    used: Instant,
}

/// Gives a replica's rows to a peer.
pub(super) struct Giver {
    shard: Arc<Shard>,
    offer: Mutex<Option<Offer>>,
}

impl Giver {
    pub(super) fn new(shard: Arc<Shard>) -> Self {
        Giver { shard, offer: Mutex::default() }
    }

    /// Makes a checkpoint for a peer. One at a time: an earlier one goes.
    pub(super) async fn handle_begin(&self, begin: FetchBegin) -> Result<Bytes, Failure> {
        if self.shard.damage().is_some() {
            return Err(Failure::new(FailureKind::Unavailable, "this replica is damaged itself"));
        }
        let shard = self.shard.clone();
        let (meta, folder) = self.shard.env.blocking(move || shard.checkpoint()).await?;
        let (files, path) = (self.shard.env.files.clone(), folder.path().to_owned());
        let listed = self.shard.env.blocking(move || {
            let io = |error| MetaError::io("list a checkpoint")(error);
            let names = files.list(&path).map_err(io)?;
            let sized = names.into_iter().map(|name| {
                let size_bytes = files.file_bytes(&path.join(&name)).map_err(io)?;
                Ok(FetchFile { name, size_bytes })
            });
            sized.collect::<Result<Vec<_>, MetaError>>()
        });
        let files = listed.await?;
        let offer = Offer { transfer: begin.transfer, folder, used: Instant::now() };
        let before = self.offer.lock().await.replace(offer);
        self.shard.env.drop_away(before).await?;
        Ok(FetchOffer { snapshot: SnapshotWords::from_raft(&meta), files }.to_bytes())
    }

    /// Reads a piece of a checkpoint.
    pub(super) async fn handle_piece(&self, piece: FetchPiece) -> Result<Bytes, Failure> {
        let path = {
            let mut slot = self.offer.lock().await;
            let Some(offer) = slot.as_mut().filter(|offer| offer.transfer == piece.transfer) else {
                return Err(Failure::new(FailureKind::Conflict, "the checkpoint has gone"));
            };
            offer.used = Instant::now();
            offer.folder.path().to_owned()
        };
        let (files, length) = (self.shard.env.files.clone(), piece.length.min(PIECE_BYTES_MAX) as usize);
        let read = move || {
            let io = |error| MetaError::io("read a checkpoint")(error);
            // Only what was offered: a name from outside is no path.
            if !files.list(&path).map_err(io)?.contains(&piece.name) {
                return Err(MetaError::Invalid("the checkpoint has no such file".into()));
            }
            files.read_at(&path.join(&piece.name), piece.offset, length).map_err(io)
        };
        Ok(Bytes::from(self.shard.env.blocking(read).await?))
    }

    /// Lets a checkpoint go that nobody asks for any more, or whose asker is done.
    pub(super) async fn drop_offer(&self, transfer: Option<u128>) -> Result<(), Failure> {
        let gone = self.offer.lock().await.take_if(|offer| match transfer {
            Some(transfer) => offer.transfer == transfer,
            None => offer.used.elapsed() >= OFFER_IDLE_MAX,
        });
        if gone.is_some() {
            self.shard.env.drop_away(gone).await?;
        }
        Ok(())
    }
}

/// How far a copy is, and how fast it may go.
pub(crate) struct Progress {
    pub(crate) bytes: AtomicU64,
    pub(crate) total_bytes: AtomicU64,
    /// 0 for no bound.
    bytes_per_s: u64,
}

impl Progress {
    pub(crate) fn new(bytes_per_s: u64) -> Self {
        Progress { bytes: AtomicU64::new(0), total_bytes: AtomicU64::new(0), bytes_per_s }
    }

    /// Counts bytes that have come, and waits until a copy that began then is no faster than its bound.
    async fn add(&self, bytes: u64, began: Instant) {
        let bytes = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if let Some(due_ms) = bytes.saturating_mul(1000).checked_div(self.bytes_per_s) {
            tokio::time::sleep_until(began + Duration::from_millis(due_ms)).await;
        }
    }
}

/// Takes a peer's rows, for a replica that may be closed.
pub(crate) struct Taker {
    pub(crate) wires: Arc<Wires>,
    pub(crate) group: GroupId,
    /// The folder of the group's databases.
    pub(crate) folder: PathBuf,
    /// Absent for a repair, which is not slowed down.
    pub(crate) progress: Option<Arc<Progress>>,
}

impl Taker {
    /// Fetches a peer's rows into a folder beside the databases, durable and verified on return.
    pub(crate) async fn fetch(&self, peer: NodeId, address: String) -> Result<(SnapshotMeta, FolderGuard), Failure> {
        let peer = Peer { node: peer, incarnation: None, address };
        let (transfer, deadline) = (self.wires.transfer(), Duration::from_millis(self.wires.limits.snapshot_chunk_ms));
        let begin = FetchBegin { transfer }.to_bytes();
        let (offer, _) =
            self.wires.exchange(&peer, self.group, RaftCall::FetchBegin, begin, Vec::new(), deadline).await?;
        let fetched = self.fetch_files(&peer, transfer, FetchOffer::decode(&offer)?).await;
        let end = FetchBegin { transfer }.to_bytes();
        // Where the peer does not hear it, it lets go by itself.
        let _ = self.wires.exchange(&peer, self.group, RaftCall::FetchEnd, end, Vec::new(), deadline).await;
        fetched
    }

    async fn fetch_files(
        &self,
        peer: &Peer,
        transfer: u128,
        offer: FetchOffer,
    ) -> Result<(SnapshotMeta, FolderGuard), Failure> {
        let meta = offer.snapshot.to_raft()?;
        let (files, folder) = (self.wires.env.files.clone(), self.folder.clone());
        let mut incoming = self.wires.env.blocking(move || Incoming::begin(files, &folder, transfer)).await?;
        let chunk = (self.wires.limits.snapshot_chunk_bytes as u64).min(PIECE_BYTES_MAX);
        // The last piece of a file is one that is not full, if only an empty one.
        let offsets = |file: &FetchFile| (0..=file.size_bytes / chunk).map(move |number| number * chunk);
        let wanted = offer.files.iter().flat_map(|file| {
            let name = file.name.clone();
            offsets(file).map(move |offset| FetchPiece { transfer, name: name.clone(), offset, length: chunk })
        });
        let mut pieces = stream::iter(wanted.collect::<Vec<_>>())
            .map(|piece| async move { Ok::<_, Failure>((self.fetch_piece(peer, &piece).await?, piece)) })
            .buffered(PIECES_IN_FLIGHT);
        let (began, total_bytes) = (Instant::now(), offer.files.iter().map(|file| file.size_bytes).sum());
        while let Some((bytes, piece)) = pieces.try_next().await? {
            if let Some(progress) = &self.progress {
                progress.total_bytes.store(total_bytes, Ordering::Relaxed);
                progress.add(bytes.len() as u64, began).await;
            }
            let taken = self.wires.env.blocking(move || {
                incoming.take(&piece.name, piece.offset, bytes)?;
                Ok(incoming)
            });
            incoming = taken.await?;
        }
        drop(pieces);
        let databases = self.wires.env.databases.clone();
        let folder = self.wires.env.blocking(move || {
            let folder = incoming.finish_sizes(&offer.files)?;
            databases.verify_checkpoint(folder.path())?;
            Ok(folder)
        });
        Ok((meta, folder.await?))
    }

    /// Asks for a piece, again where the call fails: a connection that breaks does not cost what has come.
    async fn fetch_piece(&self, peer: &Peer, piece: &FetchPiece) -> Result<Bytes, Failure> {
        let deadline = Duration::from_millis(self.wires.limits.snapshot_chunk_ms);
        let mut tries = 0;
        loop {
            let asked = self
                .wires
                .exchange(peer, self.group, RaftCall::FetchPiece, piece.to_bytes(), Vec::new(), deadline)
                .await;
            tries += 1;
            match asked {
                Ok((_, bytes)) => return Ok(bytes),
                Err(failure) if tries >= PIECE_TRIES_MAX || failure.kind == FailureKind::Conflict => {
                    return Err(failure);
                }
                Err(_) => tokio::time::sleep(PIECE_RETRY).await,
            }
        }
    }
}

impl Shard {
    /// Returns why the database must not answer reads any longer, where that has shown.
    pub(crate) fn damage(&self) -> Option<String> {
        match self.reader().store().fault() {
            Some(Fault::Damaged(text)) => Some(text.clone()),
            _ => None,
        }
    }

    /// Returns whether the database has stopped for want of space.
    pub(crate) fn lacks_space(&self) -> bool {
        matches!(self.reader().store().fault(), Some(Fault::NoSpace(_)))
    }
}
