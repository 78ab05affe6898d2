//! `Archiver`: a gateway's task that checks signed records, moves them into locked segments, and deletes expired segments.
//!
//! Each gateway archives its own streams. The first gateway that is up archives all others. Should two do the same work,
//! their segments overlap, which readers allow for.

use super::trail::{Audit, blocking};
use plinth_audit::chain::{self, Link};
use plinth_audit::segment::Packer;
use plinth_audit::verify::Verifier;
use plinth_client::Client;
use plinth_protocol::audit::*;
use plinth_protocol::cluster::map::{ClusterMap, Feature, State};
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::{Failure, Role};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often the streams are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How long signed records wait for more, and how many checkpoints.
const WAIT_MAX: Duration = Duration::from_secs(15 * 60);
const CHECKPOINTS_MAX: u64 = 15;
/// How often old segments are looked for.
const EXPIRE_EVERY: Duration = Duration::from_secs(3600);
/// How long a failure lasts before the status shows it.
const FAILING_TIME_MAX: Duration = Duration::from_secs(60);

/// The archiving of one gateway.
pub struct Archiver {
    /// The node's trail.
    pub audit: Arc<Audit>,
    /// The gateway's client.
    pub client: Client,
}

impl Archiver {
    fn is_mine(&self, map: &ClusterMap, writer: Writer) -> bool {
        let gateways =
            || map.nodes.iter().filter(|node| node.roles.contains(&Role::Gateway) && node.state != State::Retired);
        match writer {
            Writer::Node(node) if gateways().any(|gateway| gateway.node == node) => node == self.audit.node,
            // A node that is down keeps its records until it is back.
            Writer::Node(node) if map.node(node).is_some_and(|it| !matches!(it.state, State::Up | State::Retired)) => {
                false
            }
            _ => map.first_gateway() == Some(self.audit.node),
        }
    }

    /// Does the work for ever.
    pub async fn run(&self) {
        let (mut waiting, mut expired_at, mut worked_at) = (BTreeMap::new(), None::<Instant>, Instant::now());
        loop {
            let _ = tokio::time::timeout(LOOK_EVERY, self.audit.wake_archiver.notified()).await;
            let expires = expired_at.is_none_or(|at| at.elapsed() >= EXPIRE_EVERY);
            expired_at = if expires { Some(Instant::now()) } else { expired_at };
            let failure = self.round(&mut waiting, expires).await.err();
            worked_at = if failure.is_none() { Instant::now() } else { worked_at };
            self.audit.work().archive_failure =
                failure.filter(|_| worked_at.elapsed() >= FAILING_TIME_MAX).map(|it| it.to_string());
        }
    }

    /// Archives what is due. `waiting` has the time since when each stream has had records to archive.
    pub async fn round(&self, waiting: &mut BTreeMap<String, Instant>, expires: bool) -> Result<(), Failure> {
        let (map, mut first_failure) = (self.client.map(), Ok(()));
        if !map.has(Feature::Audit) {
            return Ok(());
        }
        for row in self.client.audit_streams().await? {
            let Some(writer) = Writer::of(&row.stream).filter(|writer| self.is_mine(&map, *writer)) else { continue };
            if row.signed.number > row.archived {
                let since = *waiting.entry(row.stream.clone()).or_insert_with(Instant::now);
                if row.closed > row.archived || row.checkpoints >= CHECKPOINTS_MAX || since.elapsed() >= WAIT_MAX {
                    let archived = self.archive(writer, &row).await;
                    if archived.is_ok() {
                        waiting.remove(&row.stream);
                        // A backlog takes several segments.
                        self.audit.wake_archiver.notify_one();
                    }
                    first_failure = first_failure.and(archived);
                }
            }
            if expires {
                first_failure = first_failure.and(self.expire(&row).await);
            }
        }
        if expires
            && map.first_gateway() == Some(self.audit.node)
            && let deleted @ 1.. = self.client.expire_restored_trails(self.retained_from_ms()).await?
        {
            self.audit.record_own("ExpireSegment", &format!("{deleted} segments of restored trails"));
        }
        first_failure
    }

    fn retained_from_ms(&self) -> u64 {
        self.client.now().millis().saturating_sub(u64::from(RETENTION_DAYS + 1) * DAY_MS)
    }

    /// Stores the next segment of a stream.
    async fn archive(&self, writer: Writer, row: &StreamRow) -> Result<(), Failure> {
        let place = |number| StreamPlace { stream: row.stream.clone(), number };
        // An earlier try may have stored it without saying so.
        let stored = self.client.segments(&place(row.archived)).await?;
        let (last, hash) = match stored.iter().find(|it| it.first == row.archived + 1 && it.last <= row.signed.number) {
            Some(segment) => (segment.last, None),
            None => {
                let (last, content, verifier) = self.pack(writer, row).await?;
                let hash = self.report_flaws(row, last, verifier).await?;
                self.client.store_segment(&row.stream, row.archived + 1, last, &content).await?;
                (last, hash)
            }
        };
        let command = match hash.filter(|_| self.client.map().has(Feature::CheckedTrail)) {
            Some(hash) => AuditCommand::NoteChecked((row.stream.clone(), Head { number: last, hash })),
            None => AuditCommand::NoteArchived(place(last)),
        };
        self.client.change_audit(command).await
    }

    /// Raises the alarm about a segment's flaws. It is archived all the same, as evidence. Returns its last hash, if it has no flaw.
    async fn report_flaws(
        &self,
        row: &StreamRow,
        last: u64,
        verifier: Verifier<'_>,
    ) -> Result<Option<[u8; 32]>, Failure> {
        let (streams, mut found) = verifier.finish();
        // Later checkpoints are those of the next segment.
        found.retain(|it| it.stream == row.stream && it.first <= last);
        let Some((first, until)) = found.iter().map(|it| it.first).min().zip(found.iter().map(|it| it.last).max())
        else {
            return Ok(streams.get(&row.stream).map(|it| it.head.hash));
        };
        self.client.note_flaw(&row.stream, first, until.min(last)).await.map(|()| None)
    }

    /// Returns the last number that the next segment covers, its content and its check. Records that their writer has lost are
    /// covered too: the checkpoints then show the loss to every verification.
    async fn pack(&self, writer: Writer, row: &StreamRow) -> Result<(u64, Vec<u8>, Verifier<'static>), Failure> {
        let (checkpoints, map) = (self.client.checkpoints(&row.stream).await?, self.client.map());
        // The system group has taken the checkpoints from their writer alone.
        let mut verifier = Verifier::new(Box::new(|_, _| true), false);
        verifier.expect_records(&row.stream, row.archived, row.signed.number);
        if let Some(hash) = row.archived_hash {
            verifier.follow(&row.stream, Head { number: row.archived, hash });
        }
        verifier.handle_checkpoints(checkpoints.as_bytes());
        let mut packer =
            blocking(move || Packer::new().and_then(|mut it| it.add(checkpoints.as_bytes()).map(|()| it))).await?;
        let is_gone =
            matches!(writer, Writer::Node(node) if map.node(node).is_none_or(|it| it.state == State::Retired));
        let (mut reached, signed) = (row.archived, row.signed.number);
        while reached < signed && !packer.is_full() {
            let page = if is_gone { None } else { Some(self.audit.records(&self.client, writer, reached).await?) };
            let mut lines = page.filter(|page| page.stream == row.stream).map(|page| page.lines).unwrap_or_default();
            let is_signed = |line: &&[u8]| Link::read(line).is_none_or(|link| link.head.number <= signed);
            lines.truncate(
                lines
                    .split_inclusive(|byte| *byte == b'\n')
                    .take_while(|line| is_signed(&line.trim_ascii_end()))
                    .map(<[u8]>::len)
                    .sum(),
            );
            reached = chain::last(&lines).map(|link| link.head.number).filter(|last| *last > reached).unwrap_or(signed);
            let after = row.archived;
            (packer, verifier) = blocking(move || {
                verifier.handle_records(&lines, after);
                packer.add(&lines).map(|()| (packer, verifier))
            })
            .await?;
        }
        Ok((reached, blocking(move || packer.finish()).await?, verifier))
    }

    /// Deletes the segments of a stream whose retention has ended. The mark moves first, so that none is missed.
    async fn expire(&self, row: &StreamRow) -> Result<(), Failure> {
        let place = |number| StreamPlace { stream: row.stream.clone(), number };
        let before_ms = self.retained_from_ms();
        let segments = self.client.segments(&place(0)).await?;
        for segment in segments
            .iter()
            .take_while(|it| self.client.calendar().date_ms(it.stored) < before_ms && it.last <= row.archived)
        {
            // The lock does not count jumps of the clock, so it may outlast the date.
            if !self.client.unlock_segment(segment).await? {
                break;
            }
            self.client.change_audit(AuditCommand::NoteExpired(place(segment.last))).await?;
            self.client.delete_segment(segment).await?;
            self.audit.record_own("ExpireSegment", &format!("{} {}-{}", segment.stream, segment.first, segment.last));
        }
        Ok(())
    }
}
