//! Reads and changes this cluster's side of a pair of sites: the pair's state, and the settings of its buckets.
//!
//! `read` builds the copy of the accounts that the active site sends, and `follow` applies that copy at the standby.
//! `keys` compares and settles single keys, and `backlog` lists the gaps that a standby can find without its peer.

mod backlog;
pub(crate) mod entities;
pub(crate) mod follow;
mod ids;
mod keys;
pub(crate) mod read;

use crate::client::{Client, unexpected};
use futures_util::future::try_join_all;
use plinth_iam::secret::{self, WrappingKey};
use plinth_protocol::bucket::lifecycle::Lifecycle;
use plinth_protocol::bucket::{BucketChange, BucketDocument, DocumentKind};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::secrets::split_version;
use plinth_protocol::meta::{IamCommand, Outcome, Query, RefusalKind, Reply};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::{CopyQueue, ReplicationChange};
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::state::{SiteReport, SiteView};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use zeroize::Zeroizing;

/// How long a group may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// How many lookups of versions, or changes of buckets, are in flight at once.
const REQUESTS_AT_A_TIME: usize = 32;

impl Client {
    /// Returns the cluster's pair. Object keys are included only if `with_keys` is set, because not every role may see
    /// them.
    pub async fn site(&self, with_keys: bool) -> Result<SiteView, Failure> {
        // Without a map, the client would take the cluster for one that can't have a pair.
        if self.map().shards.is_empty() {
            self.refresh_map().await?;
        }
        if !self.has_feature(Feature::Sites) {
            return Ok(SiteView::default());
        }
        match self.query(GROUP_SYSTEM, Query::Site(with_keys), Instant::now() + ANSWER_TIME_MAX).await? {
            Reply::Site(view) => Ok(*view),
            _ => Err(unexpected("Site")),
        }
    }

    /// Returns whether the cluster has the feature level at which the sites of a pair compare their keys.
    pub fn checks_site_keys(&self) -> bool {
        self.has_feature(Feature::SiteChecks)
    }

    /// Returns the queues for the other site. Fails unless every shard answers.
    pub async fn site_queues(&self) -> Result<Vec<(GroupId, CopyQueue)>, Failure> {
        let mut all = Vec::new();
        for group in self.each_shard() {
            for queue in self.copy_queues(group, Instant::now() + ANSWER_TIME_MAX).await? {
                all.extend((queue.name.destination.is_site() && !queue.is_abandoned).then_some((group, queue)));
            }
        }
        Ok(all)
    }

    /// Returns the date of the system group's time in milliseconds since 1970, or the clock's until that is known.
    pub fn system_ms(&self) -> u64 {
        self.group_date_ms(GROUP_SYSTEM).unwrap_or_else(|| self.now().millis())
    }

    /// Commits a change of the pair. A refusal is a `Conflict`.
    pub async fn change_site(&self, command: IamCommand) -> Result<(), Failure> {
        match self.mutate(GROUP_SYSTEM, command.into(), None, Instant::now() + ANSWER_TIME_MAX).await? {
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Ok(()),
        }
    }

    /// Commits a report about the pair.
    pub async fn report_site(&self, mut report: SiteReport) -> Result<(), Failure> {
        if !self.checks_site_keys() {
            report.remove_newer_fields();
        }
        self.change_site(IamCommand::ReportSite(Box::new(report))).await
    }

    /// Returns the secret of a pair. `own` is the wrapping key from the caller's own file, if it has one (see
    /// [`Client::wrapping_key`]).
    pub async fn site_secret(&self, site: &SiteRow, own: Option<&WrappingKey>) -> Result<Zeroizing<String>, Failure> {
        let key = self.wrapping_key(Some(split_version(&site.wrapped_secret).0), own).await?;
        Ok(Zeroizing::new(secret::unwrap(key.expose(), &site.wrapped_secret)?))
    }

    /// Returns the buckets of a pair.
    pub async fn paired_buckets(&self, site: &SiteRow) -> Result<Vec<BucketRow>, Failure> {
        self.all_buckets(None).filter(|row| site.has(&row.owner) && row.rules().site_rule().is_some()).await
    }

    /// Returns the number of the pair's buckets, and those of them that don't match the site's position. At a site that leads,
    /// those include the buckets that have not finished their return.
    pub async fn unaligned_buckets(&self, site: &SiteRow) -> Result<(usize, Vec<BucketRow>), Failure> {
        let mut rows = self.paired_buckets(site).await?;
        let count = rows.len();
        let is_aligned = |row: &BucketRow| {
            let is_returning = site.position.role.leads() && row.rules().rewind.is_some();
            !row.unsettled && site.is_obeyed_by(row.rules()) && !is_returning
        };
        rows.retain(|row| row.state == BucketState::Active && !is_aligned(row));
        Ok((count, rows))
    }

    /// Takes those buckets out of `rows` that must not take the writes of a failover before a gateway has judged their unsent
    /// changes, although they have no mark which would see to that. There are none from feature level 22 on.
    pub async fn take_unmarked_returns(
        &self,
        site: &SiteRow,
        rows: &mut Vec<BucketRow>,
    ) -> Result<Vec<BucketRow>, Failure> {
        let is_taking_over = |row: &BucketRow| {
            let standing = row.rules().standing();
            site.position.role.leads() && standing.is_standby && standing.generation < site.position.fence
        };
        if !self.checks_site_keys() || self.has_feature(Feature::Rewinds) || !rows.iter().any(is_taking_over) {
            return Ok(Vec::new());
        }
        let queues = self.site_queues().await?;
        let unsent = BTreeSet::from_iter(queues.iter().filter(|(_, it)| it.has_unsent()).map(|(_, it)| it.name.bucket));
        Ok(rows.extract_if(.., |row| is_taking_over(row) && unsent.contains(&row.bucket)).collect())
    }

    /// Makes buckets a part of a pair, at the site's position.
    pub async fn join_buckets(&self, site: &SiteRow, rows: &[BucketRow]) -> Result<(), Failure> {
        for some in rows.chunks(REQUESTS_AT_A_TIME) {
            try_join_all(some.iter().map(|row| self.join_bucket(site, row))).await?;
        }
        Ok(())
    }

    /// Removes the lifecycle rules with which a standby was emptying a bucket whose deletion it had accepted. Only a
    /// gateway can call this, because only gateways may read the rules.
    pub async fn stop_emptying(&self, row: &BucketRow) -> Result<(), Failure> {
        let rules = self.cached_document::<Lifecycle>(row, DocumentKind::Lifecycle).await?;
        if rules.is_some_and(|rules| *rules == Lifecycle::emptying()) {
            self.configure_bucket(row, BucketChange::DeleteDocument(BucketDocument::emptying().name)).await?;
        }
        Ok(())
    }

    async fn join_bucket(&self, site: &SiteRow, row: &BucketRow) -> Result<(), Failure> {
        let has_joined = row.rules().site_rule().is_some_and(|rule| rule.destination.target == site.target());
        if has_joined && site.is_obeyed_by(row.rules()) {
            return self.resume_bucket(row.clone()).await;
        }
        let change = BucketChange::Replication(ReplicationChange::Join(site.bucket(&row.name, &row.owner)));
        match self.configure_bucket(row, change).await? {
            Outcome::Refused(refusal) if refusal.kind != RefusalKind::NoSuchBucket => {
                Err(Failure::new(FailureKind::Conflict, format!("{}: {}", row.name, refusal.text)))
            }
            _ => Ok(()),
        }
    }
}
