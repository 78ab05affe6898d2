//! Replies to a request for a key lease before the caller's time-out, however slow the KMS is.

use super::{Parts, started};
use plinth_iam::kms::SecretKey;
use plinth_iam::recipient;
use plinth_keys::secrets::SecretKeys;
use plinth_protocol::keys::encryption::{KekQuery, KekScope};
use plinth_protocol::meta::{GroupQuery, MetaRequest, Query, RefusalKind, Reply};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, NodeId};
use std::time::Duration;
use tokio::time::Instant;

/// How long an answer is waited for. A client takes a leader that is silent for 1.5 s for lost, with all its other requests.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(1200);
/// How long the work goes on without its asker: a version is still made, and a failure noted.
const WORK_TIME_MAX: Duration = Duration::from_secs(15);

impl Parts {
    pub(super) fn secret_keys(&self) -> Result<SecretKeys<'_>, Failure> {
        let (keys, meta) = (started(&self.keys, "KMS")?, started(&self.meta, "metadata")?);
        Ok(SecretKeys { keys, meta, first: self.wrapping_key.get() })
    }

    /// Gives a backup agent a KEK, sealed to the recipient of its grant.
    pub(super) async fn lend_sealed(
        &self,
        domain: NodeId,
        query: KekQuery,
        deadline: Instant,
    ) -> Result<Reply, Failure> {
        let grants = MetaRequest::Query(GroupQuery { group: GROUP_SYSTEM, query: Query::Grants, seen: None });
        let bound = match started(&self.meta, "metadata")?.handle_meta(grants, deadline).await? {
            Reply::Grants(grants) => grants.rows.into_iter().find(|row| row.grant.domain == domain),
            _ => None,
        };
        let denied = |why: &str| Failure::new(FailureKind::Denied, format!("no KEK is sealed for {domain}: {why}"));
        let to = bound.and_then(|row| row.grant.recipient).ok_or_else(|| denied("it has no grant with a recipient"))?;
        match self.lend(query, deadline).await? {
            Reply::Kek(key_lease) => SecretKey::new(&*key_lease.key)
                .and_then(|key| recipient::seal(&to, &key))
                .map(Reply::SealedKek)
                .map_err(|error| denied(&error.to_string())),
            absent => Ok(absent),
        }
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
        match tokio::time::timeout(ANSWER_TIME_MAX, self.key_leases.join(&query, work).ok_or_else(busy)?).await {
            Ok(Ok(Reply::Absent(RefusalKind::KmsUnavailable))) => {
                self.kms_probe.suspect(query.scope);
                Ok(Reply::Absent(RefusalKind::KmsUnavailable))
            }
            Ok(done) => done,
            Err(_) if !self.kms_health.failures().is_empty() => Ok(Reply::Absent(RefusalKind::KmsUnavailable)),
            // The asker comes again.
            Err(_) => Err(busy()),
        }
    }
}
