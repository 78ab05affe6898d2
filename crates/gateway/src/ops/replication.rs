//! The operations on a bucket's replication configuration. A destination must be a bucket that operators have allowed
//! for the account.

mod document;
pub(crate) mod replicas;

use http::{Response, StatusCode};
use plinth_protocol::bucket::{BucketChange, Versioning};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::replication::{DESTINATIONS_MAX, REPLICATION_BYTES_MAX, Replication, ReplicationChange};

use super::bucket::configuration::configure;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::reply::{self, Body};
use crate::request_trace::Stage;
use crate::support::REPLICATION;

/// GetBucketReplication.
pub(super) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let mut replication = call.store.rules(call.grant()?).await?.replication;
    // The rule for the other site is the operators'.
    replication.iter_mut().for_each(|all| all.rules.retain(|rule| !rule.destination.is_site()));
    let replication = replication.filter(|all| !all.rules.is_empty());
    call.trace.end(Stage::Row);
    let missing =
        || S3Error::from(Code::ReplicationConfigurationNotFoundError).element("BucketName", call.head.bucket());
    Ok(reply::xml(document::write(&*replication.ok_or_else(missing)?)))
}

/// PutBucketReplication. Every write that begins after the answer follows it. The destinations are not asked.
pub(super) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let root = call.xml(&REPLICATION).await?;
    call.store.check_can_replicate()?;
    let (role, rules) = document::read(&root, &call.store.draw_upload().to_string())?;
    let (bucket, targets) = (call.bucket()?, &call.inner.config.replication_targets);
    for rule in &rules {
        call.access.check_may_pass(&rule.destination.target)?;
        // Another account's target or bucket is refused as one that does not exist is.
        let granted = targets.get(&rule.destination.target);
        if !granted.is_some_and(|granted| granted.allows(&bucket.owner, &rule.destination.bucket)) {
            return Err(S3Error::argument(
                "Bucket",
                &rule.arn,
                "The account has no such target, or no such bucket there.",
            ));
        }
        let target = &rule.destination.target;
        call.access.check_place(target, call.inner.config.replication_places.get(target))?;
        if rule.enabled {
            call.access.check_may_read_all(&rule.filter)?;
        }
        // A decision can take a millisecond.
        tokio::task::yield_now().await;
    }
    let is_checked = call.store.has_feature(Feature::NamedSenders);
    let replication =
        Replication { bucket: bucket.name.clone(), account: bucket.owner.clone(), role, rules, is_checked };
    if replication.check().is_err() {
        let text =
            format!("The rules take at most {REPLICATION_BYTES_MAX} bytes, and have {DESTINATIONS_MAX} destinations.");
        return Code::InvalidRequest.fail(text);
    }
    if call.store.rules(call.grant()?).await?.versioning != Some(Versioning::Enabled) {
        return Code::InvalidRequest
            .fail("Versioning must be enabled on the bucket to apply a replication configuration.");
    }
    configure(call, StatusCode::OK, BucketChange::Replication(ReplicationChange::Configure(replication))).await
}

/// DeleteBucketReplication. What waits is not sent any more.
pub(super) async fn delete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    if call.store.rules(call.grant()?).await?.replication.is_none() {
        return Ok(reply::empty(StatusCode::NO_CONTENT));
    }
    configure(call, StatusCode::NO_CONTENT, BucketChange::Replication(ReplicationChange::Remove)).await
}
