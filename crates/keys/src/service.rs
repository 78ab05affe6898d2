//! The key service: the leader of the system group has the KMS unwrap key-encryption keys (KEKs), and leases them to
//! the nodes that read and write objects.
//!
//! The leader caches no KEK itself. So a key that is withdrawn in the KMS stops working once its key leases have ended.

use plinth_iam::kms::{Kms, KmsError, SecretKey};
use plinth_meta::MetaNode;
use plinth_protocol::cluster::map::FEATURE_LEVEL;
use plinth_protocol::keys::encryption::{AddKek, KekLease, KekQuery, KekRing, KekScope, KekVersion, KmsKey};
use plinth_protocol::meta::{GroupQuery, KeyCommand, MetaRequest, Outcome, Query, RefusalKind, Reply};
use plinth_protocol::{ClusterId, Epoch, Failure, FailureKind, GROUP_SYSTEM, HybridTime};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The KMS of a metadata node.
#[derive(Clone)]
pub struct KeyService {
    /// The cluster, whose id is part of the names of its keys.
    pub cluster: ClusterId,
    /// All providers that may have wrapped a KEK, by name.
    pub providers: BTreeMap<String, Arc<dyn Kms>>,
    /// The provider that wraps new KEKs.
    pub provider: String,
    /// Its key that wraps all of them. Absent: each version gets a key of its own, and can be shredded.
    pub root_key: Option<String>,
    /// How long a borrower may keep a KEK.
    pub keep: Duration,
    /// The cluster's feature level as last seen. Providers wrap only in forms that all programs of that level open.
    pub feature_level: Arc<AtomicU32>,
}

/// Why there is no KEK.
#[derive(Debug, thiserror::Error)]
pub enum KekError {
    /// The system group has said so.
    #[error("refused: {0:?}")]
    Refused(RefusalKind),
    /// The KMS has failed.
    #[error(transparent)]
    Kms(#[from] KmsError),
    /// This node does not lead the system group, or that has not decided in time.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl KeyService {
    /// Answers [`Query::Kek`].
    pub async fn lend(&self, meta: &MetaNode, query: KekQuery, deadline: Instant) -> Result<Reply, Failure> {
        match self.find(meta, &query, deadline).await {
            Ok((stored, key)) => {
                let (version, key, keep_ms) = (stored.number, (*key.expose()).into(), self.keep.as_millis() as u64);
                Ok(Reply::Kek(KekLease { version, key, keep_ms, stored: Some(stored) }))
            }
            Err(KekError::Refused(kind)) => Ok(Reply::Absent(kind)),
            Err(KekError::Failed(failure)) => Err(failure),
            Err(KekError::Kms(error)) => {
                tracing::error!(event = "kms_failed", scope = ?query.scope, %error, "a KEK can't be had");
                Ok(Reply::Absent(RefusalKind::KmsUnavailable))
            }
        }
    }

    async fn find(
        &self,
        meta: &MetaNode,
        query: &KekQuery,
        deadline: Instant,
    ) -> Result<(KekVersion, SecretKey), KekError> {
        let mut ring = ring(meta, query.scope, deadline).await?;
        if ring.versions.is_empty() && query.version.is_none() {
            self.add_version(meta, &ring, deadline).await?;
            ring = self::ring(meta, query.scope, deadline).await?;
        }
        let found = ring.versions.iter().rfind(|version| query.version.is_none_or(|wanted| wanted == version.number));
        let found = found.filter(|version| Some(version.number) >= ring.condemned);
        let found = found.ok_or(KekError::Refused(RefusalKind::NoSuchKek))?;
        match self.unwrap_kek(found).await {
            Err(KmsError::NoSuchKey(_)) if self.is_retired_and_gone(&ring, found).await => {
                Err(KekError::Refused(RefusalKind::NoSuchKek))
            }
            key => Ok((found.clone(), key?)),
        }
    }

    /// Returns whether a version that the KMS lacks counts as destroyed, as after a recovery that has missed its destruction.
    /// No row may need it, and the newest version must open, which shows that this is the right KMS.
    async fn is_retired_and_gone(&self, ring: &KekRing, version: &KekVersion) -> bool {
        let is_retired = ring.retired.iter().any(|retired| version.number < retired.below);
        match ring.versions.last() {
            Some(newest) if is_retired && newest.kms_key.provider == version.kms_key.provider => {
                self.unwrap_kek(newest).await.is_ok()
            }
            _ => false,
        }
    }

    /// Has the KMS unwrap a version of a KEK.
    pub async fn unwrap_kek(&self, version: &KekVersion) -> Result<SecretKey, KmsError> {
        self.kms(&version.kms_key.provider)?.unwrap_key(&version.kms_key.name, &version.wrapped).await
    }

    /// Tells the providers the cluster's feature level, before they make or use a key for wrapping.
    pub fn note_feature_level(&self, meta: &MetaNode) {
        if self.feature_level.load(Ordering::Relaxed) < FEATURE_LEVEL
            && let Some(map) = meta.own_map(Epoch(0))
        {
            self.feature_level.fetch_max(map.feature_level, Ordering::Relaxed);
        }
    }

    /// Returns a provider.
    pub fn kms(&self, provider: &str) -> Result<&dyn Kms, KmsError> {
        let unknown = || KmsError::Unavailable(format!("this node's configuration has no provider {provider}"));
        self.providers.get(provider).map(Arc::as_ref).ok_or_else(unknown)
    }

    /// Gives a KEK the version after those of `ring`, unless somebody else has meanwhile.
    pub async fn add_version(&self, meta: &MetaNode, ring: &KekRing, deadline: Instant) -> Result<(), KekError> {
        if let Some((kind, _)) = plinth_state::why_not_to_grow(ring) {
            return Err(KekError::Refused(kind));
        }
        let (scope, number) = (ring.scope, ring.versions.last().map_or(1, |last| last.number.saturating_add(1)));
        let own_name = || match scope {
            KekScope::Bucket(bucket) => format!("plinth-{:032x}-{:016x}-{number}", self.cluster.0, bucket.0),
            KekScope::Secrets => format!("plinth-{:032x}-secrets-{number}", self.cluster.0),
        };
        let (kms, name) = (self.kms(&self.provider)?, self.root_key.clone().unwrap_or_else(own_name));
        self.note_feature_level(meta);
        if self.root_key.is_none() {
            kms.create(&name).await?;
        }
        let key = SecretKey::draw();
        let wrapped = kms.wrap(&name, &key).await?;
        // Everything that is written under it would be lost.
        if kms.unwrap_key(&name, &wrapped).await?.expose() != key.expose() {
            return Err(KmsError::Unavailable("it unwraps another key than it has wrapped".into()).into());
        }
        let kms_key = KmsKey { provider: self.provider.clone(), name: name.clone(), is_own: self.root_key.is_none() };
        let version = KekVersion { number, kms_key, wrapped, created: HybridTime(0) };
        match meta.command(GROUP_SYSTEM, KeyCommand::AddKek(AddKek { scope, version }).into(), deadline).await? {
            Outcome::Refused(refusal) if refusal.kind != RefusalKind::AlreadyExists => {
                // The ring has ended meanwhile, so no version will ever need the key.
                if self.root_key.is_none() && matches!(refusal.kind, RefusalKind::NoSuchBucket | RefusalKind::NoSuchKek)
                {
                    kms.destroy(&name).await?;
                }
                Err(KekError::Refused(refusal.kind))
            }
            _ => Ok(()),
        }
    }
}

/// Reads the versions of a KEK, on the leader of the system group.
pub async fn ring(meta: &MetaNode, scope: KekScope, deadline: Instant) -> Result<KekRing, KekError> {
    let query = GroupQuery { group: GROUP_SYSTEM, query: Query::KekRing(scope), seen: None };
    match meta.handle_meta(MetaRequest::Query(query), deadline).await? {
        Reply::KekRing(ring) => Ok(ring),
        Reply::Absent(kind) => Err(KekError::Refused(kind)),
        _ => Err(Failure::new(FailureKind::Internal, "unexpected answer: KekRing").into()),
    }
}
