//! Transitions in a simulated run with a cold pool: a rule that moves every object at once, and the job that applies it.

use crate::SecondPool;
use plinth_client::Client;
use plinth_jobs::{LifecycleWorker, Next, Progress, Worker};
use plinth_protocol::bucket::lifecycle::*;
use plinth_protocol::bucket::{BucketChange, BucketDocument, DocumentKind, DocumentName};
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::Outcome;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::Wire;
use std::time::Duration;

const CLASS: StorageClass = StorageClass::InfrequentAccess;
/// Pause after each step of the job.
const PAUSE: Duration = Duration::from_millis(300);

/// Returns whether a cluster has a cold pool.
pub(crate) fn are_wanted(map: &ClusterMap) -> bool {
    map.pools().mapping(CLASS).is_some()
}

/// Returns what gives a bucket the rule.
fn rule() -> BucketChange {
    let filter =
        LifecycleFilter { form: FilterForm::And, prefix: None, tags: vec![], larger_than: Some(0), smaller_than: None };
    let rule = LifecycleRule {
        id: "cold".into(),
        enabled: true,
        filter,
        expiration: None,
        noncurrent: None,
        abort_days: None,
        transitions: vec![CurrentTransition { class: CLASS, due: Expiration::Days(0) }],
        noncurrent_transitions: vec![],
    };
    let name = DocumentName { kind: DocumentKind::Lifecycle, id: String::new() };
    BucketChange::PutDocument(BucketDocument {
        name,
        content: Lifecycle { rules: vec![rule], minimum_varies: false }.to_bytes(),
    })
}

/// Gives the workload's bucket the rule, then does one lifecycle job after the other, for ever.
pub(crate) async fn run(client: &Client) {
    loop {
        if let Ok(Some(row)) = client.bucket_now(crate::recorder::BUCKET).await
            && client.configure_bucket(&row, rule()).await.is_ok_and(|it| !matches!(it, Outcome::Refused(_)))
        {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    let mut cursor = None;
    loop {
        if let Ok(step) = (LifecycleWorker { day_ms: 1 }).step(client, cursor.clone(), &Progress::default()).await {
            cursor = match step.next {
                Next::GoOn(next) => Some(next),
                Next::Done(_) | Next::Partial(_) => None,
            };
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns a stripe that should have moved to the cold pool by now.
pub(crate) fn left_behind(map: &ClusterMap, stripes: Vec<StripeRef>) -> Option<StripeRef> {
    let is_warm = |stripe: &StripeRef| map.pg(stripe.pg).is_some_and(|pg| pg.pool != SecondPool::ID);
    stripes.into_iter().filter(|_| are_wanted(map)).find(is_warm)
}
