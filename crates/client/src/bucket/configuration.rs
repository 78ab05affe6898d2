//! Changes the configuration of a bucket, and reads its configuration documents.

use crate::bucket::saga;
use crate::client::{Client, unexpected};
use crate::share::Tenant;
use plinth_protocol::bucket::{BucketChange, DocumentKind, DocumentName, DocumentsPage, DocumentsQuery};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{ConfigureBucket, Outcome, Query, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, HybridTime};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the question for a page of documents may take.
const DOCUMENTS_TIMEOUT: Duration = Duration::from_secs(10);

impl Client {
    /// Changes the configuration of a bucket. The outcome is its new row, once every shard decides by it, or a refusal.
    pub async fn configure_bucket(&self, bucket: &BucketRow, change: BucketChange) -> Result<Outcome, Failure> {
        self.configure_bucket_at(bucket, change, None).await
    }

    /// As [`Client::configure_bucket`]. With a revision, it is refused as `PreconditionFailed` if the bucket has another.
    pub async fn configure_bucket_at(
        &self,
        bucket: &BucketRow,
        change: BucketChange,
        revision: Option<u64>,
    ) -> Result<Outcome, Failure> {
        self.send_configuration(bucket, ConfigureBucket { bucket: bucket.bucket, change, revision, over: None }).await
    }

    /// As [`Client::configure_bucket`], for a restore that began at `before`. It is refused as `PreconditionFailed` if
    /// somebody else has changed the setting since, and the cluster has recorded that.
    pub async fn roll_back_bucket(
        &self,
        bucket: &BucketRow,
        change: BucketChange,
        before: HybridTime,
    ) -> Result<Outcome, Failure> {
        let over = self.has_feature(Feature::GuardedRestores).then_some(before);
        self.send_configuration(bucket, ConfigureBucket { bucket: bucket.bucket, change, revision: None, over }).await
    }

    async fn send_configuration(&self, bucket: &BucketRow, configure: ConfigureBucket) -> Result<Outcome, Failure> {
        let outcome = saga::configure(&self.groups(), configure).await;
        self.inner.buckets.forget(&bucket.name);
        outcome
    }

    /// Returns a page of a bucket's documents, with every change that was acknowledged. Fails with `NotFound` if the
    /// bucket has gone.
    pub async fn documents(&self, query: DocumentsQuery) -> Result<DocumentsPage, Failure> {
        match self.query(GROUP_SYSTEM, Query::Documents(query), Instant::now() + DOCUMENTS_TIMEOUT).await? {
            Reply::Documents(page) => Ok(page),
            Reply::Absent(_) => Err(Failure::new(FailureKind::NotFound, "the bucket has gone")),
            _ => Err(unexpected("Documents")),
        }
    }

    /// Has `meter` told the tenant and the bytes whenever [`Client::cached_document`] must fetch. The first meter stays.
    pub fn meter_documents(&self, meter: impl Fn(&Tenant, u64) + Send + Sync + 'static) {
        self.inner.buckets.meter.get_or_init(|| Box::new(meter));
    }

    /// Returns a bucket's only document of a kind, at least as new as the row. The system group is asked once for each
    /// revision, and never about a kind that the row does not list.
    pub async fn cached_document<T: Wire + Send + Sync + 'static>(
        &self,
        bucket: &BucketRow,
        kind: DocumentKind,
    ) -> Result<Option<Arc<T>>, Failure> {
        if !bucket.documents.contains(&kind) {
            return Ok(None);
        }
        if let Some(known) = self.inner.buckets.document(bucket, kind) {
            return Ok(Some(known));
        }
        let query = DocumentsQuery { bucket: bucket.bucket, from: DocumentName { kind, id: String::new() }, limit: 1 };
        let page = match Box::pin(self.documents(query)).await {
            Err(failure) if failure.kind == FailureKind::NotFound => return Ok(None),
            page => page?,
        };
        let Some(document) = page.documents.first() else { return Ok(None) };
        if let Some(meter) = self.inner.buckets.meter.get() {
            meter(&self.tenant, document.content.len() as u64);
        }
        let unreadable = |error| Failure::new(FailureKind::Corrupt, format!("{kind:?} of {}: {error}", bucket.bucket));
        let content = Arc::new(T::decode(&document.content).map_err(unreadable)?);
        self.inner.buckets.put_document((bucket.bucket, kind), page.revision, content.clone(), document.content.len());
        Ok(Some(content))
    }
}
