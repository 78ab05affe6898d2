//! Coalesces and rate-limits look-ups of bucket names that a gateway has not seen. Anybody can cause such look-ups, and
//! each is a query of the system group.
//!
//! Absence is never cached, so that a new bucket is visible at once. Instead, concurrent look-ups of one name share a query
//! that began after they did, and look-ups that find nothing use up their tenant's rate.

use crate::share::Tenant;
use plinth_protocol::object::BucketRow;
use plinth_protocol::{Failure, FailureKind};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// What a look-up that finds nothing costs its tenant: 500 of them a second.
const MISS_COST: Duration = Duration::from_millis(2);
/// How far a tenant may be ahead of that rate without waiting.
const BURST: Duration = Duration::from_secs(1);
/// How long a look-up waits for the rate before it is refused.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Tenants or names beyond which the idle ones are forgotten.
const ENTRIES_MAX: usize = 16_384;

type Found = Result<Option<Arc<BucketRow>>, Failure>;
/// The last answer about a name, with the tick at which its query began.
type Latest = tokio::sync::Mutex<Option<(u64, Found)>>;

/// The rates of tenants, and the look-ups under way.
#[derive(Default)]
pub(crate) struct UnknownBuckets {
    /// For each tenant, when its look-ups so far are paid for.
    paid: Mutex<HashMap<Tenant, Instant>>,
    names: Mutex<HashMap<String, Weak<Latest>>>,
    /// Orders arrivals and queries.
    ticks: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl UnknownBuckets {
    /// Returns the answer of `query`, or of another query for the name that began after this call.
    ///
    /// # Errors
    /// `Busy` if the tenant is too far ahead of its rate.
    pub(crate) async fn look_up(&self, tenant: &Tenant, name: &str, query: impl Future<Output = Found>) -> Found {
        let arrived = self.ticks.fetch_add(1, SeqCst);
        let wait = self.pay(tenant)?;
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        let shared = self.latest(name);
        let mut latest = shared.lock().await;
        let found = match latest.as_ref().filter(|(began, _)| *began > arrived) {
            Some((_, found)) => found.clone(),
            None => latest.insert((self.ticks.fetch_add(1, SeqCst), query.await)).1.clone(),
        };
        if !matches!(found, Ok(None))
            && let Some(paid) = lock(&self.paid).get_mut(tenant)
        {
            *paid = paid.checked_sub(MISS_COST).unwrap_or(*paid);
        }
        found
    }

    /// Charges a miss in advance, and returns how long the tenant must wait for it.
    fn pay(&self, tenant: &Tenant) -> Result<Duration, Failure> {
        let (mut all, now) = (lock(&self.paid), Instant::now());
        if all.len() >= ENTRIES_MAX {
            all.retain(|_, paid| *paid > now + BURST);
        }
        let paid = all.entry(tenant.clone()).or_insert(now);
        let wait = paid.saturating_duration_since(now + BURST);
        if wait > WAIT_MAX {
            return Err(Failure::new(FailureKind::Busy, "too many requests for buckets that do not exist"));
        }
        *paid = now.max(*paid) + MISS_COST;
        Ok(wait)
    }

    fn latest(&self, name: &str) -> Arc<Latest> {
        let mut names = lock(&self.names);
        if names.len() >= ENTRIES_MAX {
            names.retain(|_, latest| latest.strong_count() > 0);
        }
        names.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let latest = Arc::default();
            names.insert(name.to_owned(), Arc::downgrade(&latest));
            latest
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    fn tenant(account: &str) -> Tenant {
        Tenant { account: account.into(), source: [127, 0, 0, 1].into() }
    }

    async fn absent(queries: &AtomicU64) -> Found {
        queries.fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(5)).await;
        Ok(None)
    }

    #[tokio::test(start_paused = true)]
    async fn look_ups_of_a_name_share_only_a_query_that_began_after_them() {
        let (unknown, queries, tenant) = (UnknownBuckets::default(), AtomicU64::new(0), tenant("a"));
        join_all((0..100).map(|_| unknown.look_up(&tenant, "b", absent(&queries)))).await;
        assert_eq!(queries.load(SeqCst), 2, "the first, and one for all that came during it");
        unknown.look_up(&tenant, "b", absent(&queries)).await.unwrap();
        assert_eq!(queries.load(SeqCst), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_names_is_slowed_down_and_then_refused_but_not_for_other_tenants() {
        let (unknown, queries, began) = (UnknownBuckets::default(), AtomicU64::new(0), Instant::now());
        let (names, flooding): (Vec<String>, _) = ((0..5000).map(|number| number.to_string()).collect(), tenant("a"));
        let flood = join_all(names.iter().map(|name| unknown.look_up(&flooding, name, absent(&queries))));
        let other = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            unknown.look_up(&tenant("b"), "other", absent(&queries)).await.map(|_| began.elapsed())
        };
        let (answers, other) = tokio::join!(flood, other);
        assert!(other.unwrap() < Duration::from_millis(110) && began.elapsed() >= WAIT_MAX);
        assert_eq!(answers.iter().filter(|answer| answer.is_ok()).count(), 3001);
    }
}
