//! Manages the KEK that wraps the secrets of access keys and session keys, on the leader of the system group: leases
//! its version 0, and rewraps all secrets under the newest version.

use crate::service::{self, KekError, KeyService};
use plinth_iam::secret::WrappingKey;
use plinth_meta::MetaNode;
use plinth_protocol::iam::secrets::{NEW_SECRETS_MAX, NewSecrets, split_version};
use plinth_protocol::iam::{DirectoryPage, DirectoryRow};
use plinth_protocol::keys::destruction::OldKeks;
use plinth_protocol::keys::encryption::{KekLease, KekQuery, KekScope};
use plinth_protocol::meta::{GroupQuery, IamCommand, KeyCommand, MetaRequest, Outcome, Query, RefusalKind, Reply};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// What a metadata node opens secrets with.
pub struct SecretKeys<'a> {
    /// Its KMS.
    pub keys: &'a KeyService,
    /// Its voter.
    pub meta: &'a MetaNode,
    /// Its `security.wrapping_key`.
    pub first: Option<&'a WrappingKey>,
}

/// Not `Unavailable`: that would be tried again at the next leader.
fn conflict(text: String) -> Failure {
    Failure::new(FailureKind::Conflict, text)
}

impl SecretKeys<'_> {
    /// Lends version 0, until a rotation has left no secret under it. It may be the root key of a cluster that had no KMS.
    pub async fn lend_first(&self, deadline: Instant) -> Result<Reply, Failure> {
        let ring = service::ring(self.meta, KekScope::Secrets, deadline).await.map_err(|error| match error {
            KekError::Failed(failure) => failure,
            other => conflict(other.to_string()),
        })?;
        Ok(match self.first.and_then(|key| <[u8; 32]>::try_from(key.expose()).ok()) {
            _ if ring.min_version() > 1 => Reply::Absent(RefusalKind::NoSuchKek),
            Some(key) => Reply::Kek(KekLease {
                version: 0,
                key: key.into(),
                stored: None,
                keep_ms: self.keys.keep.as_millis() as u64,
            }),
            None => {
                tracing::error!(event = "kms_failed", "secrets need security.wrapping_key, which this node lacks");
                Reply::Absent(RefusalKind::KmsUnavailable)
            }
        })
    }

    /// Returns a version, or nothing if there is no such one.
    async fn key(&self, version: Option<u32>, deadline: Instant) -> Result<Option<WrappingKey>, Failure> {
        if version == Some(0) {
            return Ok(self.first.cloned());
        }
        match self.keys.lend(self.meta, KekQuery { scope: KekScope::Secrets, version }, deadline).await? {
            Reply::Kek(key_lease) => Ok(Some(WrappingKey::new(key_lease.version, &*key_lease.key))),
            Reply::Absent(RefusalKind::NoSuchKek) => Ok(None),
            _ => Err(conflict("the KMS is not available; see plinth kms show".into())),
        }
    }

    async fn page(&self, after: u64, deadline: Instant) -> Result<DirectoryPage, Failure> {
        let query = GroupQuery { group: GROUP_SYSTEM, query: Query::Directory(after), seen: None };
        match self.meta.handle_meta(MetaRequest::Query(query), deadline).await? {
            Reply::Directory(page) => Ok(page),
            _ => Err(Failure::new(FailureKind::Internal, "unexpected answer: Directory")),
        }
    }

    /// Wraps all secrets under the newest version, and returns of how many entities. On success, none is under an older one,
    /// and those are retired.
    ///
    /// An entity that changes moves to the end of the directory, so one pass that reaches the end has seen each as it is. And
    /// no secret is accepted under an older version meanwhile.
    pub async fn rewrap(&self, deadline: Instant) -> Result<u64, Failure> {
        let newest = self.key(None, deadline).await?.ok_or_else(|| conflict("the secrets have no KEK".into()))?;
        let (mut keys, mut after, mut count, mut closed) = (BTreeMap::new(), 0, 0, BTreeSet::new());
        loop {
            let (page, mut changes) = (self.page(after, deadline).await?, Vec::new());
            for DirectoryRow { number, key, entity } in page.rows {
                after = number;
                let (old, mut new) = (entity.map(|entity| entity.secrets()).unwrap_or_default(), Vec::new());
                if old.iter().all(|secret| split_version(secret).0 >= newest.version) {
                    continue;
                }
                for secret in &old {
                    let version = split_version(secret).0;
                    if let Entry::Vacant(place) = keys.entry(version) {
                        place.insert(self.key(Some(version), deadline).await?);
                    }
                    new.extend(keys[&version].as_ref().and_then(|key| newest.rewrap(key, secret).ok()).map(Into::into));
                }
                if new.len() == old.len() {
                    changes.push(NewSecrets { key, old, new });
                } else {
                    closed.insert(key.name);
                }
            }
            if changes.is_empty() && !page.more {
                break;
            }
            for some in changes.chunks(NEW_SECRETS_MAX) {
                let command = IamCommand::RewrapSecrets(some.to_vec()).into();
                if let Outcome::Refused(refusal) = self.meta.command(GROUP_SYSTEM, command, deadline).await? {
                    return Err(conflict(refusal.text));
                }
                count += some.len() as u64;
            }
        }
        match closed.first() {
            None => {
                let old = OldKeks { scope: KekScope::Secrets, below: newest.version };
                match self.meta.command(GROUP_SYSTEM, KeyCommand::RetireKeks(old).into(), deadline).await? {
                    Outcome::Refused(refusal) => Err(conflict(refusal.text)),
                    _ => Ok(count),
                }
            }
            Some(first) => Err(conflict(format!(
                "the secrets of {} keys do not open, such as that of {first}: check security.wrapping_key of the metadata \
                 nodes, or revoke them",
                closed.len()
            ))),
        }
    }
}
