//! `Keeper`: signs checkpoints of the node's stream and of the groups that it leads, and removes the records that are
//! archived and exported.

use super::trail::{Audit, blocking};
use crate::certificates::identity::load_certificate;
use plinth_audit::chain;
use plinth_audit::segment::SEGMENT_BYTES;
use plinth_client::Client;
use plinth_meta::MetaNode;
use plinth_protocol::audit::*;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::{Failure, GROUP_SYSTEM, Incarnation};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often streams are signed.
const SIGN_EVERY: Duration = Duration::from_secs(60);
/// How often the spool is looked at.
const TICK: Duration = Duration::from_secs(1);
/// Checkpoints that wait for the syslog server. A later one covers what a dropped one has covered.
const WAITING_MAX: usize = 256;
/// Bytes of a group's records at which they are archived without further waiting.
const GROUP_CLOSE_BYTES: u64 = 8 << 20;
/// How long a node that stops waits for its last checkpoint.
const LAST_TIME_MAX: Duration = Duration::from_secs(1);
/// How long one round may remove a group's records.
const TRIM_TIME_MAX: Duration = Duration::from_secs(10);

/// The streams that a node answers for.
#[derive(Clone)]
pub struct Keeper {
    /// The node's trail.
    pub audit: Arc<Audit>,
    /// Its client.
    pub client: Client,
    /// Its meta role.
    pub meta: Option<MetaNode>,
}

impl Keeper {
    /// Returns the node itself, and the groups that it leads.
    pub(super) fn writers(&self) -> Vec<Writer> {
        let map = self.client.map();
        let groups = [GROUP_SYSTEM].into_iter().chain(map.shards.iter().map(|shard| shard.group));
        let led = groups.filter(|group| self.meta.as_ref().is_some_and(|meta| meta.leads(*group)));
        [Writer::Node(self.audit.node)].into_iter().chain(led.map(Writer::Group)).collect()
    }

    /// Does the work for ever.
    pub async fn run(&self) {
        let spool = &self.audit.spool;
        let close_bytes = SEGMENT_BYTES.min(spool.capacity_bytes() / 4);
        // The bytes that this process had written when it last closed a segment.
        let mut closed_at = None;
        let mut signed_at = Instant::now();
        let mut has_resumed = false;
        let mut is_announced = false;
        loop {
            self.audit.record_counts(crate::clock::wall_clock_ms());
            if self.client.map().has(Feature::Audit) {
                has_resumed = has_resumed || self.resume().await.is_ok();
                is_announced = is_announced || (has_resumed && self.announce().await);
                let state = spool.state();
                let is_large = state.held_bytes >= close_bytes;
                let closes =
                    is_large && closed_at.is_none_or(|at| state.written.1 - at >= close_bytes || !spool.has_room());
                let is_due = has_resumed && signed_at.elapsed() >= SIGN_EVERY;
                if is_due || (has_resumed && closes) {
                    match self.sign(closes, is_due).await {
                        Ok(()) => closed_at = if closes { Some(state.written.1) } else { closed_at },
                        Err(failure) => tracing::warn!(%failure, "the audit trail is not signed yet"),
                    }
                    signed_at = if is_due { Instant::now() } else { signed_at };
                }
                if (is_due || is_large)
                    && let Err(failure) = self.trim().await
                {
                    tracing::warn!(%failure, "archived audit records are not removed yet");
                }
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Tells the cluster by a first checkpoint that the node's stream goes on. Returns whether the cluster knows it now.
    async fn announce(&self) -> bool {
        if !self.client.map().has(Feature::OpenStreams) {
            return false;
        }
        // Only durable records are signed, and the record of the start may be the first.
        self.audit.spool.flush().await;
        self.sign(false, false).await.is_ok()
    }

    /// Goes on behind the last checkpoint if the folder is older than that, as after a restore of the machine.
    /// Signed records that are lost that way are a flaw.
    async fn resume(&self) -> Result<(), Failure> {
        if !self.audit.work().is_resumed {
            let rows = self.client.audit_streams().await?;
            let own =
                rows.iter().find(|row| row.stream == self.audit.spool.stream() && row.signed.number > self.audit.found);
            let mut work = self.audit.work();
            // Once another task has come here, the row may show a checkpoint of this process.
            if !std::mem::replace(&mut work.is_resumed, true)
                && let Some(row) = own
            {
                self.audit.spool.resume_after(row.signed);
                work.lost_until = Some(row.signed.number).filter(|signed| *signed > row.archived);
            }
        }
        let Some(last) = self.audit.work().lost_until else { return Ok(()) };
        self.client.note_flaw(self.audit.spool.stream(), self.audit.found + 1, last).await?;
        self.audit.work().lost_until = None;
        Ok(())
    }

    /// Signs the records of a node that stops, so that nobody can cut them off unseen. Without a majority, only the syslog
    /// server gets the checkpoint.
    pub async fn sign_last(&self) {
        self.audit.work().has_ended = true;
        let signing = async {
            self.audit.spool.flush().await;
            self.sign_stream(Writer::Node(self.audit.node), &[], false).await
        };
        if self.client.map().has(Feature::Audit)
            && !matches!(tokio::time::timeout(LAST_TIME_MAX, signing).await, Ok(Ok(())))
        {
            tracing::info!("the cluster has not taken the last audit checkpoint");
        }
    }

    /// Signs the streams that have grown. With `closes`, their records are archived now.
    pub async fn sign(&self, closes: bool, with_groups: bool) -> Result<(), Failure> {
        self.resume().await?;
        let (rows, mut first_failure) = (self.client.audit_streams().await?, Ok(()));
        for writer in self.writers().into_iter().take(if with_groups { usize::MAX } else { 1 }) {
            // One group without a majority must not keep the others unsigned.
            first_failure = first_failure.and(self.sign_stream(writer, &rows, closes).await);
        }
        if closes {
            self.audit.wake_archiver.notify_one();
        }
        first_failure
    }

    async fn sign_stream(&self, writer: Writer, rows: &[StreamRow], closes: bool) -> Result<(), Failure> {
        let RecordsPage { stream, head, held_bytes, .. } = self.audit.records(&self.client, writer, u64::MAX).await?;
        let closes = closes || (matches!(writer, Writer::Group(_)) && held_bytes >= GROUP_CLOSE_BYTES);
        let row = rows.iter().find(|row| row.stream == stream);
        let is_open = matches!(writer, Writer::Node(_))
            && self.client.map().has(Feature::OpenStreams)
            && !self.audit.work().has_ended;
        let is_known = head.number <= row.map_or(0, |row| if closes { row.closed } else { row.signed.number });
        if is_known && row.is_none_or(|row| row.is_open == is_open) {
            return Ok(());
        }
        let statement = chain::statement(self.client.map().cluster, &stream, &head, self.client.now().millis());
        let (chain_file, key_file) = self.audit.signer.clone();
        let line = blocking(move || {
            let (own, _) =
                load_certificate(&chain_file, &key_file, Incarnation(1)).map_err(|error| error.to_string())?;
            let signature = own.sign_document(&statement).map_err(|error| error.to_string())?;
            Ok::<_, String>(chain::checkpoint(&statement, &signature.value, &signature.certificate))
        });
        let checkpoint = Checkpoint { stream, head, line: line.await?, closes, is_open };
        self.offer_to_syslog(&checkpoint);
        self.client.change_audit(AuditCommand::AddCheckpoint(checkpoint)).await
    }

    fn offer_to_syslog(&self, checkpoint: &Checkpoint) {
        let mut work = self.audit.work();
        if work.exported.is_some() {
            let beyond = (work.checkpoints.len() + 1).saturating_sub(WAITING_MAX);
            work.checkpoints.drain(..beyond);
            work.checkpoints.push_back(checkpoint.clone());
        }
    }

    async fn trim(&self) -> Result<(), Failure> {
        let (writers, deadline) = (self.writers(), Instant::now() + TRIM_TIME_MAX);
        for row in self.client.audit_streams().await? {
            let exported = self.audit.work().exported.as_ref().map(|all| all.get(&row.stream).copied().unwrap_or(0));
            let last = row.archived.min(exported.unwrap_or(u64::MAX));
            match (Writer::of(&row.stream).filter(|writer| last > 0 && writers.contains(writer)), &self.meta) {
                (Some(Writer::Node(_)), _) if row.stream == self.audit.spool.stream() => {
                    let spool = self.audit.spool.clone();
                    blocking(move || spool.trim(last)).await?;
                }
                (Some(writer @ Writer::Group(group)), Some(meta)) => {
                    while Instant::now() < deadline
                        && self.client.audit_records(writer, u64::MAX, None).await?.trimmed < last
                    {
                        meta.command(group, AuditCommand::TrimRecords(last).into(), deadline).await?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}
