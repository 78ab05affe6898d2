//! The first gateway's rounds with the other site. Each round can be repeated, so a crash anywhere only delays the next one.

use super::peer::Peer;
use super::{progress, unsent};
use crate::bucket_scan::META_TIMEOUT;
use aws_lc_rs::digest;
use plinth_client::{CopyReader, ReadCopy};
use plinth_protocol::bucket::{BucketChange, BucketDocument};
use plinth_protocol::meta::{CreateJob, DAILY_IDLE_MS_MIN, IamCommand, JobCommand, JobKind};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::site::calls::{CopyTaken, Greeting, SiteCall, SiteCopy};
use plinth_protocol::site::state::{SiteProgress, SiteReport, SiteState};
use plinth_protocol::site::{MoveSite, SiteRole};
use plinth_protocol::text::REASON_BYTES_MAX;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two rounds.
const ROUND_EVERY: Duration = Duration::from_secs(2);
/// The same while clients wait for the writes to move.
const MOVING_ROUND_EVERY: Duration = Duration::from_millis(250);
/// How often a copy is sent although it has not changed: a gap may have closed at the standby.
const COPY_EVERY: Duration = Duration::from_secs(30);
/// Most buckets that begin to replicate in one round. The next round may bring a revocation.
const JOINS_MAX: usize = 128;

/// The last copy that the standby has answered.
struct Sent {
    at: Instant,
    /// Of the copy, and of the count of accepted changes.
    digest: Vec<u8>,
    taken: CopyTaken,
}

struct Rounds<'a> {
    peer: &'a Peer<'a>,
    reader: CopyReader,
    sent: Option<Sent>,
    /// The writes are stopped, and the peer has them all.
    is_drained: bool,
    /// No queue has an entry from before the last failover.
    is_settled: bool,
}

pub(super) async fn run<'a>(peer: &'a Peer<'a>) {
    let mut rounds = Rounds { peer, reader: CopyReader::default(), sent: None, is_drained: false, is_settled: false };
    let (client, role) = (peer.client, peer.site.position.role);
    let pause = if matches!(role, SiteRole::Active | SiteRole::Standby) { ROUND_EVERY } else { MOVING_ROUND_EVERY };
    loop {
        if !peer.is_first_gateway() {
            (rounds.sent, rounds.is_drained) = (None, false);
        } else if let Err(failure) = rounds.round().await {
            tracing::warn!(event = "site_waits", name = peer.site.peer, %failure, "no exchange with the other site");
            if role.leads()
                && let Ok(view) = client.site(false).await
            {
                let text = &failure.text[..failure.text.floor_char_boundary(REASON_BYTES_MAX)];
                let progress = SiteProgress { error: Some(text.into()), ..view.state.progress };
                let _ = client.report_site(SiteReport::Progress(progress)).await;
            }
        }
        tokio::time::sleep(pause).await;
    }
}

impl Rounds<'_> {
    async fn round(&mut self) -> Result<(), Failure> {
        let Peer { client, site, .. } = *self.peer;
        let (own, was_drained) = (site.position, std::mem::take(&mut self.is_drained));
        // It needs no peer, so it also finishes a failover whose command was cut off.
        client.align_buckets(site).await?;
        let SiteState { progress: last, peer_paired_s, .. } = client.site(false).await?.state;
        let told = if own.role.leads() { last.clone() } else { SiteProgress::default() };
        let greeting: Greeting = self.peer.call(SiteCall::Hello((own, told))).await?;
        // A rebuilt peer lacks what was sent to its predecessor, whatever the queues say.
        if peer_paired_s.is_some_and(|it| it != greeting.paired_s)
            || greeting.peer_paired_s.is_some_and(|it| it != site.paired_s)
        {
            let text =
                "one site was paired anew, and the other was not: run plinth site unpair at both, and pair again";
            return Err(Failure::new(FailureKind::Conflict, text));
        }
        let theirs = greeting.position;
        if peer_paired_s.is_none() {
            // A mistyped URL may lead back to this site, which must not be remembered as the peer.
            if theirs == own {
                let text = format!("{} answers as {} too: check --url and --as", site.url, own.role.name());
                return Err(Failure::new(FailureKind::Conflict, format!("{text}, and repeat plinth site pair")));
            }
            client.report_site(SiteReport::Met(greeting.paired_s)).await?;
        }
        // A claim begins these rounds anew, so the queues are looked at once more before the writes come back.
        if !own.role.leads() && !self.is_settled && own.fence == theirs.fence {
            unsent::settle(self.peer).await?;
            self.is_settled = true;
        }
        if let Some(to) = own.next(theirs, was_drained, client.system_ms() / 1000) {
            client.change_site(IamCommand::FollowSite(MoveSite { from: own, to })).await?;
            let (role, generation) = (to.role.name(), to.generation);
            tracing::warn!(event = "site_moved", name = site.peer, role, generation, "this site has another role");
            // The new row ends these rounds.
            return std::future::pending().await;
        }
        if !own.role.leads() {
            return Ok(());
        }
        if !theirs.follows(own) {
            let text = format!("{} is {} in generation {}", site.peer, theirs.role.name(), theirs.generation);
            return Err(Failure::new(FailureKind::Conflict, format!("{text}, and does not follow this site")));
        }
        let now = self.lead(greeting.accepted).await?;
        let has_losses = now.gaps.iter().any(|gap| gap.is_loss);
        self.is_drained = now.complete_ms.is_some() && now.pending == 0 && (theirs.leaves_gaps || !has_losses);
        let complete_ms = now.complete_ms.or(last.complete_ms);
        client.report_site(SiteReport::Progress(SiteProgress { complete_ms, ..now })).await
    }

    /// Sends the accounts if they have changed, lets new buckets replicate, and returns the progress.
    async fn lead(&mut self, accepted: u64) -> Result<SiteProgress, Failure> {
        let Peer { client, site, own_key, .. } = *self.peer;
        let ReadCopy { copy, rows, mut gaps } = self.reader.read(client, site, own_key).await?;
        let read_ms = copy.read_ms;
        self.keep_undeleted(&copy, &rows).await?;
        let taken = self.send(copy, accepted).await?;
        let held: BTreeSet<BucketId> = taken.held.iter().copied().collect();
        let rows: Vec<&BucketRow> = rows.iter().filter(|row| held.contains(&row.bucket)).collect();
        let is_new = |row: &BucketRow| row.state == BucketState::Active && row.rules().site_rule().is_none();
        let new: Vec<BucketRow> =
            rows.iter().filter(|row| is_new(row)).take(JOINS_MAX).map(|row| (*row).clone()).collect();
        client.join_buckets(site, &new).await?;
        if !new.is_empty() || rows.iter().any(|row| row.rules().resync.is_some()) {
            let (by, reason, idle_ms) = ("a gateway".into(), "a bucket asks for it".into(), Some(DAILY_IDLE_MS_MIN));
            let create = JobCommand::CreateJob(CreateJob { kind: JobKind::Resync, by, reason, idle_ms, cursor: None });
            // It is refused while there is one.
            client.mutate(GROUP_SYSTEM, create.into(), None, Instant::now() + META_TIMEOUT).await?;
        }
        gaps.extend(taken.gaps);
        let mut now = progress::measure(client, &rows, read_ms, gaps).await?;
        if taken.is_partial {
            (now.complete_ms, now.copying) = (None, now.copying.max(1));
        }
        Ok(now)
    }

    async fn send(&mut self, copy: SiteCopy, accepted: u64) -> Result<CopyTaken, Failure> {
        let content = [copy.accounts.to_wire(), copy.orders.to_wire(), accepted.to_wire()].concat();
        let digest = digest::digest(&digest::SHA256, &content).as_ref().to_vec();
        // After a call without an answer nobody knows what the standby has.
        let sent = match self.sent.take() {
            Some(sent) if sent.digest == digest && !sent.taken.is_partial && sent.at.elapsed() < COPY_EVERY => sent,
            _ => Sent { taken: self.peer.call(SiteCall::Copy(copy)).await?, at: Instant::now(), digest },
        };
        Ok(self.sent.insert(sent).taken.clone())
    }

    /// Stops the emptying of buckets whose deletion a failover has overtaken: clients can write to them again.
    async fn keep_undeleted(&self, copy: &SiteCopy, rows: &[BucketRow]) -> Result<(), Failure> {
        let emptying = BucketDocument::emptying();
        let buckets: Vec<_> = copy.accounts.iter().flat_map(|account| &account.buckets).collect();
        for (bucket, row) in buckets.into_iter().zip(rows) {
            if bucket.documents.contains(&emptying) {
                self.peer.client.configure_bucket(row, BucketChange::DeleteDocument(emptying.name.clone())).await?;
            }
        }
        Ok(())
    }
}
