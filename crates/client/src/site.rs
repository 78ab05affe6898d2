//! The cluster's side of a pair of sites: its state, the comparison of versions, and the copies of accounts that `read` makes
//! and `follow` takes.

pub(crate) mod entities;
pub(crate) mod follow;
pub(crate) mod read;

use crate::client::{Client, unexpected};
use futures_util::future::try_join_all;
use plinth_iam::secret::{self, WrappingKey};
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::secrets::split_version;
use plinth_protocol::meta::{IamCommand, ObjectQuery, Outcome, Query, RefusalKind, Reply};
use plinth_protocol::object::{BucketRow, BucketState, ObjectRow};
use plinth_protocol::replication::ReplicationChange;
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::calls::{Likeness, VersionFacts};
use plinth_protocol::site::state::{SiteReport, SiteView};
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, VersionId};
use std::time::Duration;
use tokio::time::Instant;
use zeroize::Zeroizing;

/// How long a group may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// Versions that are looked up at a time, and buckets that are changed.
const REQUESTS_AT_A_TIME: usize = 32;

impl Client {
    /// Returns the cluster's pair. Only `with_keys` does it name object keys, which not every role may see.
    pub async fn site(&self, with_keys: bool) -> Result<SiteView, Failure> {
        if !self.has_feature(Feature::Sites) {
            return Ok(SiteView::default());
        }
        match self.query(GROUP_SYSTEM, Query::Site(with_keys), Instant::now() + ANSWER_TIME_MAX).await? {
            Reply::Site(view) => Ok(*view),
            _ => Err(unexpected("Site")),
        }
    }

    /// Returns the system group's time in milliseconds since 1970, or the clock's until that is known.
    pub fn system_ms(&self) -> u64 {
        self.group_time(GROUP_SYSTEM).unwrap_or_else(|| self.now()).millis()
    }

    /// Commits a change of the pair. A refusal is a `Conflict`.
    pub async fn change_site(&self, command: IamCommand) -> Result<(), Failure> {
        match self.mutate(GROUP_SYSTEM, command.into(), None, Instant::now() + ANSWER_TIME_MAX).await? {
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Ok(()),
        }
    }

    /// Commits a report about the pair.
    pub async fn report_site(&self, report: SiteReport) -> Result<(), Failure> {
        self.change_site(IamCommand::ReportSite(Box::new(report))).await
    }

    /// Returns the secret of a pair. `own` is as for [`Client::wrapping_key`].
    pub async fn site_secret(&self, site: &SiteRow, own: Option<&WrappingKey>) -> Result<Zeroizing<String>, Failure> {
        let key = self.wrapping_key(Some(split_version(&site.wrapped_secret).0), own).await?;
        Ok(Zeroizing::new(secret::unwrap(key.expose(), &site.wrapped_secret)?))
    }

    /// Brings the buckets of a pair to the site's position, in every shard. Returns how many there are.
    pub async fn align_buckets(&self, site: &SiteRow) -> Result<usize, Failure> {
        let is_of_pair = |row: &BucketRow| site.has(&row.owner) && row.rules().site_rule().is_some();
        let mut rows = self.all_buckets(None).filter(is_of_pair).await?;
        let count = rows.len();
        rows.retain(|row| row.state == BucketState::Active && (row.unsettled || !site.is_obeyed_by(row.rules())));
        self.join_buckets(site, &rows).await.map(|()| count)
    }

    /// Makes buckets a part of a pair, at the site's position.
    pub async fn join_buckets(&self, site: &SiteRow, rows: &[BucketRow]) -> Result<(), Failure> {
        for some in rows.chunks(REQUESTS_AT_A_TIME) {
            try_join_all(some.iter().map(|row| self.join_bucket(site, row))).await?;
        }
        Ok(())
    }

    async fn join_bucket(&self, site: &SiteRow, row: &BucketRow) -> Result<(), Failure> {
        if row.rules().site_rule().is_some() && site.is_obeyed_by(row.rules()) {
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

    /// Returns the row of a version or a delete marker, if the key has it.
    pub async fn version_row(&self, bucket: BucketId, key: &str, id: VersionId) -> Result<Option<ObjectRow>, Failure> {
        let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: false, version: Some(id) });
        match self.query(self.group_of(bucket, key), query, Instant::now() + ANSWER_TIME_MAX).await? {
            Reply::Object(view) => Ok(Some(view.row)),
            Reply::Marker(row) => Ok(Some(row)),
            Reply::Absent(RefusalKind::NoSuchVersion | RefusalKind::NoSuchKey) => Ok(None),
            Reply::Absent(kind) => Err(Failure::new(FailureKind::Unavailable, format!("{kind:?}"))),
            _ => Err(unexpected("Object")),
        }
    }

    /// Says for each of the other site's versions how a bucket here has it.
    pub async fn compare_versions(&self, bucket: BucketId, all: &[VersionFacts]) -> Result<Vec<Likeness>, Failure> {
        let mut found = Vec::new();
        for some in all.chunks(REQUESTS_AT_A_TIME) {
            found.extend(try_join_all(some.iter().map(|theirs| self.compare_version(bucket, theirs))).await?);
        }
        Ok(found)
    }

    async fn compare_version(&self, bucket: BucketId, theirs: &VersionFacts) -> Result<Likeness, Failure> {
        // The replica of a `null` version has an id.
        for id in [theirs.version, VersionId::NULL] {
            let own = self.version_row(bucket, &theirs.key, id).await?.map(|row| VersionFacts::of(&theirs.key, &row));
            if let Some(own) = own.filter(|own| own.version == theirs.version) {
                let is_same = theirs.are_met_by(&own, self.system_ms());
                return Ok(if is_same { Likeness::Same } else { Likeness::Different });
            }
        }
        Ok(Likeness::Missing)
    }
}
