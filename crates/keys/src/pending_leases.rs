//! Coalesces and bounds the requests for key leases while the KMS is creating or unwrapping their KEKs.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use plinth_protocol::keys::encryption::{KekQuery, KekScope};
use plinth_protocol::meta::Reply;
use plinth_protocol::{Failure, FailureKind};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Most KEKs of buckets that are being made or unwrapped at a time. The KEK of the secrets, without which nobody can sign a
/// request, waits for no more than these.
const KEY_LEASES_AT_A_TIME_MAX: usize = 16;

type Name = (KekScope, Option<u32>);
type PendingLease = Shared<BoxFuture<'static, Result<Reply, Failure>>>;

/// The key leases that are under way. Whoever asks again, or for the same, waits for the same work.
#[derive(Clone, Default)]
pub struct PendingLeases(Arc<Mutex<BTreeMap<Name, PendingLease>>>);

impl PendingLeases {
    /// Returns the work for a query, and begins it unless it is under way; nothing if too much is.
    pub fn join(
        &self,
        query: &KekQuery,
        work: impl Future<Output = Result<Reply, Failure>> + Send + 'static,
    ) -> Option<PendingLease> {
        let (name, all) = ((query.scope, query.version), self.clone());
        let mut key_leases = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !key_leases.contains_key(&name)
            && (query.scope == KekScope::Secrets || key_leases.len() < KEY_LEASES_AT_A_TIME_MAX)
        {
            let task = tokio::spawn(async move {
                let reply = work.await;
                all.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&name);
                reply
            });
            let stopped = |_| Err(Failure::new(FailureKind::Unavailable, "the node is stopping"));
            key_leases.insert(name, task.map(move |done| done.unwrap_or_else(stopped)).boxed().shared());
        }
        key_leases.get(&name).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::BucketId;
    use plinth_protocol::meta::RefusalKind;

    #[tokio::test]
    async fn one_kek_is_unwrapped_once_at_a_time_and_buckets_leave_room_for_the_secrets() {
        let key_leases = PendingLeases::default();
        let of = |bucket| KekQuery { scope: KekScope::Bucket(BucketId(bucket)), version: None };
        let answer = |kind| std::future::ready(Ok(Reply::Absent(kind)));
        let first = key_leases.join(&of(0), answer(RefusalKind::NoSuchKek)).unwrap();
        assert!(
            (1..KEY_LEASES_AT_A_TIME_MAX as u64)
                .all(|bucket| key_leases.join(&of(bucket), std::future::pending()).is_some())
        );
        assert!(key_leases.join(&of(100), std::future::pending()).is_none());
        assert!(
            key_leases
                .join(&KekQuery { scope: KekScope::Secrets, version: None }, answer(RefusalKind::Invalid))
                .is_some()
        );
        assert_eq!(key_leases.join(&of(0), answer(RefusalKind::Invalid)).unwrap().await, first.await);
        tokio::task::yield_now().await;
        assert!(key_leases.join(&of(100), std::future::pending()).is_some());
    }
}
