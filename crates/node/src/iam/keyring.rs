//! The gateway's source of credentials: checks access keys and sessions against the IAM directory, and reports their
//! use.
//!
//! Until the directory has adopted the access keys of older releases, a key that it lacks is looked up in the system
//! group.

use plinth_client::Client;
use plinth_iam::activity::Activity;
use plinth_iam::directory::Directory;
use plinth_iam::keys::{Attempt, EndedKey, KeyError};
use plinth_iam::secret::{self, WrappingKey};
use plinth_iam::session::SessionToken;
use plinth_iam::{Credential, KeyRing};
use plinth_protocol::iam::DirectoryEpoch;
use plinth_protocol::iam::key_activity::LockoutRules;
use plinth_protocol::iam::secrets::split_version;
use plinth_protocol::meta::{IamCommand, Outcome, Query, Reply, is_access_key_id};
use plinth_protocol::site::{SITE_ACCESS_KEY, SITE_ACCOUNT};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
use plinth_transport::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How long the answer about a key outside the directory is cached: a revoked one works for so long at most.
const OLD_KEY_TIME_MAX: Duration = Duration::from_secs(3);
/// How long the system group may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// Estimated bytes of the cache at which it is emptied.
const CACHE_BYTES_MAX: usize = 64 << 20;
/// What an entry counts as, and how much more for each byte of its token, whose policy is kept parsed.
const ENTRY_BYTES: usize = 2048;
const BYTES_PER_TOKEN_BYTE: usize = 8;
/// Pause between two reports: it bounds the commits that a flood of wrong signatures causes.
const REPORT_EVERY: Duration = Duration::from_millis(500);
/// Pause between two looks at the key leases: well below half of the shortest one.
const BORROW_EVERY: Duration = Duration::from_millis(500);

type Found = Result<Arc<Credential>, KeyError>;

/// The credentials of the cluster's accounts.
pub struct ClusterKeys {
    client: Client,
    /// Version 0 of the KEK of the secrets, if it is in a file here.
    wrapping_key: Option<WrappingKey>,
    state: Mutex<State>,
}

struct State {
    cache: BTreeMap<String, Cached>,
    cache_bytes: usize,
    activity: Activity,
    /// The versions of the KEK of the secrets that have been borrowed.
    versions: BTreeSet<u32>,
}

struct Cached {
    /// Absent if the system group knows no such key.
    credential: Option<Arc<Credential>>,
    /// The state of the directory for which the entry holds.
    epoch: DirectoryEpoch,
    token: Option<Arc<SessionToken>>,
    /// When the system group was asked, for a key outside the directory.
    asked: Option<Instant>,
}

impl Cached {
    fn answer(&self, epoch: DirectoryEpoch, attempt: &Attempt<'_>) -> Option<Found> {
        let is_fresh = self.epoch == epoch && self.asked.is_none_or(|asked| asked.elapsed() < OLD_KEY_TIME_MAX);
        let holds = is_fresh
            && self.token.as_ref().map(|token| token.text()) == attempt.token
            && self.credential.as_ref().is_none_or(|credential| attempt.now_ms < credential.ends_ms);
        holds.then(|| self.credential.clone().ok_or(KeyError::UnknownKey))
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.token.as_ref().map_or(0, |token| token.text().len() * BYTES_PER_TOKEN_BYTE)
    }
}

impl ClusterKeys {
    /// Makes a key ring, and starts the tasks that report its use and renew its key leases for as long as it exists.
    pub fn start(client: Client, wrapping_key: Option<WrappingKey>, lockout: LockoutRules) -> Arc<Self> {
        let state = Mutex::new(State {
            cache: BTreeMap::new(),
            cache_bytes: 0,
            activity: Activity::new(lockout),
            versions: BTreeSet::new(),
        });
        let keys = Arc::new(ClusterKeys { client, wrapping_key, state });
        tokio::spawn(keep_reporting(Arc::downgrade(&keys)));
        tokio::spawn(keep_borrowing(Arc::downgrade(&keys)));
        keys
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn group_ms(&self) -> u64 {
        self.client.system_ms()
    }

    fn keep(&self, id: &str, entry: Cached) -> Found {
        let (found, mut state) = (entry.credential.clone(), self.state());
        if state.cache_bytes >= CACHE_BYTES_MAX {
            (state.cache, state.cache_bytes) = (BTreeMap::new(), 0);
        }
        state.cache_bytes += entry.bytes();
        let replaced = state.cache.insert(id.to_owned(), entry);
        state.cache_bytes -= replaced.map_or(0, |entry| entry.bytes());
        found.ok_or(KeyError::UnknownKey)
    }

    fn unless_locked(&self, state: &State, credential: Arc<Credential>, attempt: &Attempt<'_>) -> Found {
        match state.activity.is_locked(&credential, attempt.source, || self.group_ms()) {
            true => Err(KeyError::Locked),
            false => Ok(credential),
        }
    }

    fn cached(&self, directory: &Directory, attempt: &Attempt<'_>) -> Option<Found> {
        let state = self.state();
        let found = state.cache.get(attempt.access_key)?.answer(directory.epoch(), attempt)?;
        Some(found.and_then(|credential| self.unless_locked(&state, credential, attempt)))
    }

    /// Returns the key that opens a secret.
    async fn key_for(&self, wrapped: &[u8]) -> Result<WrappingKey, Failure> {
        let key = self.client.wrapping_key(Some(split_version(wrapped).0), self.wrapping_key.as_ref()).await?;
        if key.version > 0 || self.wrapping_key.is_none() {
            self.state().versions.insert(key.version);
        }
        Ok(key)
    }

    async fn read(&self, directory: &Directory, attempt: &Attempt<'_>) -> Found {
        let (credential, token) = match attempt.token {
            None if attempt.access_key == SITE_ACCESS_KEY => {
                let site = directory.site().ok_or(KeyError::UnknownKey)?;
                let secret = self.client.site_secret(site, self.wrapping_key.as_ref()).await?;
                (Credential::new(SITE_ACCESS_KEY, secret.as_str(), SITE_ACCOUNT), None)
            }
            None => {
                let (_, row) = directory.key(attempt.access_key).ok_or(KeyError::UnknownKey)?;
                (Credential::of_key(directory, attempt, self.key_for(&row.wrapped_secret).await?.expose())?, None)
            }
            Some(text) => {
                // A change of the directory does not change whether the token's signature is right.
                let known = self.state().cache.get(attempt.access_key).and_then(|entry| entry.token.clone());
                let token = match known.filter(|token| token.text() == text) {
                    Some(token) => token,
                    None => Arc::new(SessionToken::verify(directory, text)?),
                };
                let signer = directory.session_keys().get(token.signer()).ok_or(KeyError::RevokedToken)?;
                let key = self.key_for(&signer.row.wrapped_seed).await?;
                (token.credential(directory, attempt, key.expose())?, Some(token))
            }
        };
        let credential = Some(Arc::new(credential));
        self.keep(attempt.access_key, Cached { credential, epoch: directory.epoch(), token, asked: None })
    }

    async fn look_up(&self, directory: &Directory, attempt: &Attempt<'_>) -> Found {
        match self.read(directory, attempt).await {
            // The key or the session may be newer than this gateway's copy.
            Err(KeyError::UnknownKey | KeyError::RevokedToken) => {}
            // Or a rotation has retired the version that the copy names.
            Err(KeyError::Failed(failure)) if failure.kind == FailureKind::Denied => {}
            found => return found,
        }
        let directory = self.client.directory_now().await?;
        if directory.is_adopted() || attempt.token.is_some() || directory.key(attempt.access_key).is_some() {
            return self.read(&directory, attempt).await;
        }
        let (asked, query) = (Instant::now(), Query::AccessKey(attempt.access_key.to_owned()));
        let credential = match self.client.query(GROUP_SYSTEM, query, asked + ANSWER_TIME_MAX).await? {
            Reply::AccessKey(row) => {
                let secret = secret::unwrap(self.key_for(&row.wrapped_secret).await?.expose(), &row.wrapped_secret)?;
                Some(Arc::new(Credential::new(row.id, secret, row.account)))
            }
            Reply::Absent(_) => None,
            other => return Err(Failure::new(FailureKind::Internal, format!("unexpected reply {other:?}")).into()),
        };
        self.keep(attempt.access_key, Cached { credential, epoch: directory.epoch(), token: None, asked: Some(asked) })
    }
}

impl KeyRing for ClusterKeys {
    fn find<'a>(&'a self, attempt: &'a Attempt<'a>) -> BoxFuture<'a, Found> {
        Box::pin(async move {
            // Such an id is nobody's: it costs neither a question nor a place in the cache.
            if !is_access_key_id(attempt.access_key) {
                return Err(KeyError::UnknownKey);
            }
            let directory = self.client.directory().await?;
            if let Some(found) = self.cached(&directory, attempt) {
                return found;
            }
            let credential = Box::pin(self.look_up(&directory, attempt)).await?;
            self.unless_locked(&self.state(), credential, attempt)
        })
    }

    fn find_ended<'a>(&'a self, attempt: &'a Attempt<'a>) -> BoxFuture<'a, Option<EndedKey>> {
        Box::pin(async move {
            let directory = self.client.directory().await.ok()?;
            let (_, row) = directory.key(attempt.access_key).filter(|_| attempt.token.is_none())?;
            Credential::of_ended_key(&directory, attempt, self.key_for(&row.wrapped_secret).await.ok()?.expose())
        })
    }

    fn record(&self, credential: &Credential, attempt: &Attempt<'_>, is_correct: bool) {
        match is_correct {
            _ if !credential.is_tracked() => {}
            true => self.state().activity.handle_success(credential, attempt),
            false => self.state().activity.handle_failure(credential, attempt, self.group_ms()),
        }
    }
}

/// Cached credentials don't use their KEK, so its key lease would end unnoticed. The next change of the directory empties the
/// cache, and an outage of the KMS would then stop all requests at once.
async fn keep_borrowing(keys: Weak<ClusterKeys>) {
    loop {
        tokio::time::sleep(BORROW_EVERY).await;
        let Some(keys) = keys.upgrade() else { return };
        let versions = keys.state().versions.clone();
        for version in versions {
            if keys.client.wrapping_key(Some(version), None).await.is_err_and(|why| why.kind == FailureKind::Denied) {
                keys.state().versions.remove(&version);
            }
        }
    }
}

async fn keep_reporting(keys: Weak<ClusterKeys>) {
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        let Some(keys) = keys.upgrade() else { return };
        let Some(report) = keys.state().activity.poll_report() else { continue };
        let (command, deadline) = (IamCommand::ReportKeys(report).into(), Instant::now() + ANSWER_TIME_MAX);
        let outcome = keys.client.mutate(GROUP_SYSTEM, command, None, deadline).await;
        // The gateway's own counts hold until its copy of the directory has the group's.
        let committed = matches!(outcome, Ok(Outcome::Done)) && keys.client.directory_now().await.is_ok();
        if !committed {
            tracing::debug!(?outcome, "the use of access keys may not be recorded");
        }
        keys.state().activity.handle_reported(committed);
    }
}
