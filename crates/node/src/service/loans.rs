//! Answers the question for a KEK before its asker gives this node up, however slow the KMS is.

use super::{Parts, started};
use crate::secrets::SecretKeys;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use plinth_protocol::encryption::{KekQuery, KekScope};
use plinth_protocol::meta::{RefusalKind, Reply};
use plinth_protocol::{Failure, FailureKind};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long an answer is waited for. A client takes a leader that is silent for 1.5 s for lost, with all its other requests.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(1200);
/// How long the work goes on without its asker: a version is still made, and a failure noted.
const WORK_TIME_MAX: Duration = Duration::from_secs(15);

/// Most KEKs of buckets that are being made or unwrapped at a time. The KEK of the secrets, without which nobody can sign a
/// request, waits for no more than these.
const LOANS_AT_A_TIME_MAX: usize = 16;

type Name = (KekScope, Option<u32>);
type Loan = Shared<BoxFuture<'static, Result<Reply, Failure>>>;

/// The loans that are under way. Whoever asks again, or for the same, waits for the same work.
#[derive(Clone, Default)]
pub(super) struct Loans(Arc<Mutex<BTreeMap<Name, Loan>>>);

impl Loans {
    /// Returns the work for a query, and begins it unless it is under way; nothing if too much is.
    fn join(
        &self,
        query: &KekQuery,
        work: impl Future<Output = Result<Reply, Failure>> + Send + 'static,
    ) -> Option<Loan> {
        let (name, all) = ((query.scope, query.version), self.clone());
        let mut loans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !loans.contains_key(&name) && (query.scope == KekScope::Secrets || loans.len() < LOANS_AT_A_TIME_MAX) {
            let task = tokio::spawn(async move {
                let reply = work.await;
                all.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&name);
                reply
            });
            let stopped = |_| Err(Failure::new(FailureKind::Unavailable, "the node is stopping"));
            loans.insert(name, task.map(move |done| done.unwrap_or_else(stopped)).boxed().shared());
        }
        loans.get(&name).cloned()
    }
}

impl Parts {
    pub(super) fn secret_keys(&self) -> Result<SecretKeys<'_>, Failure> {
        let (keys, meta) = (started(&self.keys, "KMS")?, started(&self.meta, "metadata")?);
        Ok(SecretKeys { keys, meta, first: self.wrapping_key.get() })
    }

    pub(super) async fn lend(&self, query: KekQuery, deadline: Instant) -> Result<Reply, Failure> {
        let own = self.secret_keys()?;
        if (query.scope, query.version) == (KekScope::Secrets, Some(0)) {
            return own.lend_first(deadline).await;
        }
        let (keys, meta) = (own.keys.clone(), own.meta.clone());
        let asked = query.clone();
        let work = async move { keys.lend(&meta, asked, Instant::now() + WORK_TIME_MAX).await };
        let busy = || Failure::new(FailureKind::Busy, "the KEK is not ready yet");
        match tokio::time::timeout(ANSWER_TIME_MAX, self.loans.join(&query, work).ok_or_else(busy)?).await {
            Ok(done) => done,
            Err(_) if !self.kms_health.failures().is_empty() => Ok(Reply::Absent(RefusalKind::KmsUnavailable)),
            // The asker comes again.
            Err(_) => Err(busy()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::BucketId;

    #[tokio::test]
    async fn one_kek_is_unwrapped_once_at_a_time_and_buckets_leave_room_for_the_secrets() {
        let loans = Loans::default();
        let of = |bucket| KekQuery { scope: KekScope::Bucket(BucketId(bucket)), version: None };
        let answer = |kind| std::future::ready(Ok(Reply::Absent(kind)));
        let first = loans.join(&of(0), answer(RefusalKind::NoSuchKek)).unwrap();
        assert!(
            (1..LOANS_AT_A_TIME_MAX as u64).all(|bucket| loans.join(&of(bucket), std::future::pending()).is_some())
        );
        assert!(loans.join(&of(100), std::future::pending()).is_none());
        assert!(
            loans.join(&KekQuery { scope: KekScope::Secrets, version: None }, answer(RefusalKind::Invalid)).is_some()
        );
        assert_eq!(loans.join(&of(0), answer(RefusalKind::Invalid)).unwrap().await, first.await);
        tokio::task::yield_now().await;
        assert!(loans.join(&of(100), std::future::pending()).is_some());
    }
}
