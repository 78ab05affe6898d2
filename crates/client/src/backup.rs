//! The client calls that backups use: managing grants, reporting results, and reading stripes as they are stored.

pub(crate) mod checking;
pub(crate) mod import;

use crate::client::{Client, unexpected};
use crate::config::piece_frames;
use crate::geometry::{pieces, run_bytes};
use crate::read::check_stripe;
use crate::read::fetch::Rows;
use crate::read::opening::blocks;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use plinth_protocol::backup::archive::{ArchiveCommand, BackupReport, Grants, Location, SealedKek};
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::frame::{FRAME_BYTES, FRAME_PAYLOAD_BYTES, SEAL_BYTES};
use plinth_protocol::keys::encryption::{KekQuery, KekScope};
use plinth_protocol::meta::{Outcome, Query, REASON_BYTES_MAX, RefusalKind, Reply};
use plinth_protocol::object::Body;
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long a command may take: longer than an election.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Pieces of one stripe that are read at a time.
const PIECES_AT_A_TIME: usize = 4;
/// How long a read gives way to clients before it competes with them: a backup must end.
const YIELD_TIME_MAX: Duration = Duration::from_secs(30);
/// Pause after a disk was too busy.
const YIELD_PAUSE: Duration = Duration::from_millis(250);
/// How long the question for the location or a KEK may take.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// Returns all groups, the system group first.
    pub fn all_groups(&self) -> Vec<GroupId> {
        let groups: BTreeSet<GroupId> = self.map().shards.iter().map(|shard| shard.group).collect();
        std::iter::once(GROUP_SYSTEM).chain(groups).collect()
    }

    /// Returns what a group knows of backup agents.
    pub async fn grants(&self, group: GroupId, deadline: Instant) -> Result<Grants, Failure> {
        match self.query(group, Query::Grants, deadline).await? {
            Reply::Grants(grants) => Ok(grants),
            _ => Err(unexpected("Grants")),
        }
    }

    /// Returns where the cluster stands, and where its data may go.
    pub async fn location(&self) -> Result<Location, Failure> {
        match self.query(GROUP_SYSTEM, Query::Location, Instant::now() + QUERY_TIMEOUT).await? {
            Reply::Location(location) => Ok(location),
            _ => Err(unexpected("Location")),
        }
    }

    /// Returns a version of a KEK, sealed to the recipient of this client's grant; nothing if it has been destroyed.
    pub async fn sealed_kek(&self, scope: KekScope, version: u32) -> Result<Option<SealedKek>, Failure> {
        let query = Query::SealedKek(KekQuery { scope, version: Some(version) });
        match self.query(GROUP_SYSTEM, query, Instant::now() + QUERY_TIMEOUT).await? {
            Reply::SealedKek(sealed) => Ok(Some(sealed)),
            Reply::Absent(RefusalKind::NoSuchKek | RefusalKind::NoSuchBucket) => Ok(None),
            Reply::Absent(_) => Err(Failure::new(FailureKind::Unavailable, "the KMS is not available")),
            _ => Err(unexpected("SealedKek")),
        }
    }

    /// Commits a command in one group. Fails with `Denied` if the grant is missing, and with `Conflict` on other refusals.
    pub async fn change_archive(&self, group: GroupId, command: ArchiveCommand) -> Result<Outcome, Failure> {
        match self.mutate(group, command.into(), None, Instant::now() + COMMAND_TIMEOUT).await? {
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::NoSuchNode => {
                Err(Failure::new(FailureKind::Denied, refusal.text))
            }
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::NeedsApproval => {
                Err(Failure::new(FailureKind::Denied, refusal.text))
            }
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            outcome => Ok(outcome),
        }
    }

    /// Commits a grant or its revocation in every group. After a failure it is to be repeated.
    pub async fn tell_all_groups(&self, command: ArchiveCommand) -> Result<(), Failure> {
        self.tell_groups_in(&ShardSpan::WHOLE, command).await
    }

    /// Commits a grant or its revocation in the system group, and then in the shards of a range. After a failure it is
    /// to be repeated.
    pub async fn tell_groups_in(&self, span: &ShardSpan, command: ArchiveCommand) -> Result<(), Failure> {
        self.change_archive(GROUP_SYSTEM, command.clone()).await?;
        // This order includes the shards that are split off meanwhile.
        for group in self.each_shard() {
            if self.map().shards.iter().any(|shard| shard.group == group && span.has_shard(shard)) {
                self.change_archive(group, command.clone()).await?;
            }
        }
        Ok(())
    }

    /// Tells the cluster that a backup of this client's domain has succeeded, or why not.
    pub async fn report_backup(&self, failure: Option<&str>) -> Result<(), Failure> {
        self.report_attempt(false, failure).await
    }

    /// Tells the cluster that a drill, or another restore that was verified, has passed, or why not.
    pub async fn report_drill(&self, failure: Option<&str>) -> Result<(), Failure> {
        self.report_attempt(true, failure).await
    }

    async fn report_attempt(&self, is_drill: bool, failure: Option<&str>) -> Result<(), Failure> {
        let failure = failure.map(|text| text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned());
        let report = BackupReport { domain: self.config().node, is_drill, failure };
        self.change_archive(GROUP_SYSTEM, ArchiveCommand::ReportBackup(report)).await.map(drop)
    }

    /// As [`Client::read_stripe`] for one of a body's [stored stripes](Body::stored_stripes), which may be in a pack.
    pub async fn read_stored(&self, body: &Body, stripe: &StripeRef) -> Result<Bytes, Failure> {
        match body.member() {
            Some(member) => self.read_member(member).await,
            None => self.read_stripe(stripe).await,
        }
    }

    /// Returns the payload of a stripe without opening it: its blocks in order, each followed by its seal if it is sealed.
    ///
    /// Disks serve it in their background class. What a disk lacks is rebuilt from the others.
    pub async fn read_stripe(&self, stripe: &StripeRef) -> Result<Bytes, Failure> {
        check_stripe(stripe)?;
        let seals = (stripe.payload_bytes as usize / FRAME_PAYLOAD_BYTES + usize::from(stripe.code.k)) * SEAL_BYTES;
        let mut payload = Vec::with_capacity(stripe.payload_bytes as usize + seals);
        let pieces = pieces(stripe, 0..stripe.payload_bytes, piece_frames(self.view().class_of(stripe)));
        let fetch = |piece: crate::geometry::Piece| async move {
            let rows = Rows::new(stripe, piece.index, piece.first, piece.count);
            self.fetch_in_background(rows).await.map(|frames| (rows, frames))
        };
        let fetches: Vec<_> = pieces.into_iter().map(fetch).collect();
        let mut fetched = futures_util::stream::iter(fetches).buffered(PIECES_AT_A_TIME);
        while let Some((rows, frames)) = fetched.try_next().await? {
            for (block, seal) in blocks(rows, &frames) {
                payload.extend_from_slice(block);
                if stripe.sealing.is_some() {
                    payload.extend_from_slice(&seal);
                }
            }
        }
        Ok(payload.into())
    }

    async fn fetch_in_background(&self, rows: Rows<'_>) -> Result<Bytes, Failure> {
        match self.read_in_background(rows).await {
            Some(frames) => Ok(frames),
            // Boxed, so that the futures of plain reads stay small.
            None => Box::pin(self.fetch_in_turn(rows)).await,
        }
    }

    /// Returns frames as their own disk has them; nothing if that fails, or stays busy.
    pub(crate) async fn read_in_background(&self, rows: Rows<'_>) -> Option<Bytes> {
        let (Rows { stripe, index, first, count, .. }, began) = (rows, Instant::now());
        let (fragment, bytes) = (stripe.fragment(index), run_bytes(stripe.fragment_payload(index), first, count));
        while !stripe.is_missing(index) && began.elapsed() < YIELD_TIME_MAX {
            let view = self.view();
            let Some(location) = view.fragment_location(stripe, index) else { break };
            if !location.readable || location.ejected || !location.health.admits(self.inner.uptime.ms()) {
                break;
            }
            let read = self.read_frames(location, IoClass::Background, fragment, first, count, bytes);
            match self.inner.fetch_turns.in_turn(&self.tenant, count * FRAME_BYTES, read).await {
                Ok(frames) => return Some(frames),
                Err(failure) if failure.kind == FailureKind::Busy => tokio::time::sleep(YIELD_PAUSE).await,
                Err(_) => break,
            }
        }
        None
    }
}
