//! Transitions in a simulated run with a cold pool: a rule that has the daily job move every object.

use crate::{SecondPool, World};
use plinth_protocol::bucket::lifecycle::*;
use plinth_protocol::bucket::{BucketChange, BucketDocument, DocumentKind, DocumentName};
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::Outcome;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::Wire;
use std::time::Duration;

const CLASS: StorageClass = StorageClass::InfrequentAccess;
/// The length of a day in such a run, in milliseconds.
pub(crate) const DAY_MS: u64 = 2_000;
/// Pause before the client tries again to set the rule.
const PAUSE: Duration = Duration::from_millis(300);

/// Returns whether a cluster has a cold pool.
fn are_wanted(map: &ClusterMap) -> bool {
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

impl World {
    /// Has a client give the workload's bucket the rule.
    pub(crate) fn start_transitions(&mut self) {
        self.client(async |client| {
            loop {
                if let Ok(Some(row)) = client.bucket_now(crate::recorder::BUCKET).await
                    && client.configure_bucket(&row, rule()).await.is_ok_and(|it| !matches!(it, Outcome::Refused(_)))
                {
                    return;
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
    }
}

/// Returns a stripe that should have moved to the cold pool by now.
pub(crate) fn left_behind(map: &ClusterMap, stripes: Vec<StripeRef>) -> Option<StripeRef> {
    let is_warm = |stripe: &StripeRef| map.pg(stripe.pg).is_some_and(|pg| pg.pool != SecondPool::ID);
    stripes.into_iter().filter(|_| are_wanted(map)).find(is_warm)
}
