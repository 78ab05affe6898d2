//! Access keys, and the signing keys derived from them.

use crate::directory::{Account, Directory};
use crate::principal::{Identity, Principal, Resolved};
use crate::secret::{self, SecretError};
use aws_lc_rs::hmac;
use crossbeam_utils::sync::ShardedLock;
use plinth_protocol::Failure;
use plinth_protocol::iam::key_activity::SourceActivity;
use plinth_protocol::iam::{AccountState, DirectoryEpoch, KeyRow, Subject};
use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use zeroize::Zeroizing;

/// Most derived keys kept; when full, all are forgotten and derived anew.
const DERIVED_KEYS_MAX: usize = 4096;
/// Days without use after which a key of a user or a service account is refused, unless the account has its own limit.
pub const KEY_IDLE_DAYS: u32 = 45;
const DAY_MS: u64 = 24 * 3_600_000;

/// The service that a signature is made for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// Buckets and objects.
    S3,
    /// Identities and policies.
    Iam,
    /// Sessions.
    Sts,
}

impl Service {
    /// Returns the name in a signature's scope.
    pub const fn name(self) -> &'static str {
        match self {
            Service::S3 => "s3",
            Service::Iam => "iam",
            Service::Sts => "sts",
        }
    }
}

/// Whether an access key works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyState {
    /// It works.
    Active,
    /// It was switched off.
    Inactive,
    /// Its lifetime is over.
    Expired,
    /// It was not used for too long. Activating it makes it work again.
    Idle,
    /// Its user is disabled or gone, or its account is not active.
    Disabled,
}

impl KeyState {
    /// Returns the state as operators see it.
    pub const fn name(self) -> &'static str {
        match self {
            KeyState::Active => "ACTIVE",
            KeyState::Inactive => "INACTIVE",
            KeyState::Expired => "EXPIRED",
            KeyState::Idle => "IDLE",
            KeyState::Disabled => "DISABLED",
        }
    }
}

/// Returns whether a key of an account works at a time.
pub fn key_state(account: &Account, key: &KeyRow, now_ms: u64) -> KeyState {
    let is_enabled = |id: &str| account.users.by_id(id).is_some_and(|user| !user.row.disabled);
    let has_owner = match &key.subject {
        Subject::Root => true,
        Subject::User(id) => is_enabled(id),
        Subject::ServiceAccount(id) => {
            account.service_accounts.by_id(id).is_some_and(|own| is_enabled(&own.row.parent))
        }
        Subject::Role(_) => false,
    };
    if key.inactive {
        KeyState::Inactive
    } else if key.expires_ms.is_some_and(|at| at <= now_ms) {
        KeyState::Expired
    } else if !has_owner || account.row.state != AccountState::Active {
        KeyState::Disabled
    } else if key_ends_ms(account, key) <= now_ms {
        KeyState::Idle
    } else {
        KeyState::Active
    }
}

/// Returns when a key expires or becomes idle.
pub(crate) fn key_ends_ms(account: &Account, key: &KeyRow) -> u64 {
    // Keys of older versions are root keys, and an upgrade must not end them.
    let days = account.row.limits.key_idle_days.unwrap_or(if key.subject == Subject::Root { 0 } else { KEY_IDLE_DAYS });
    let used_ms = account.activity.get(&key.id).and_then(|activity| activity.row.used_ms);
    let since_ms = used_ms.max(key.activated_ms).unwrap_or(0).max(key.created_ms);
    let idle_ms = if days == 0 { u64::MAX } else { since_ms.saturating_add(u64::from(days) * DAY_MS) };
    idle_ms.min(key.expires_ms.unwrap_or(u64::MAX))
}

/// Returns when a working key will lock its holder out: when it expires or, if it has ever been used, becomes idle.
/// Nothing if that is after `until_ms`, or if the holder has another key that lasts beyond it.
pub fn locks_out_ms(account: &Account, key: &KeyRow, now_ms: u64, until_ms: u64) -> Option<u64> {
    let works = |key: &KeyRow| key_state(account, key, now_ms) == KeyState::Active;
    let is_used = account.activity.get(&key.id).is_some_and(|activity| activity.row.used_ms.is_some());
    let ends_ms = if is_used { key_ends_ms(account, key) } else { key.expires_ms? };
    let succeeds = |other: &KeyRow| works(other) && key_ends_ms(account, other) > until_ms;
    (ends_ms <= until_ms && works(key) && !account.keys_of(&key.subject).any(succeeds)).then_some(ends_ms)
}

/// The credentials that a request names, before its signature is checked.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// The access key id.
    pub access_key: &'a str,
    /// The session token.
    pub token: Option<&'a str>,
    /// The client's address; of an IPv6 address the first 64 bits.
    pub source: IpAddr,
    /// The service in the signature's scope.
    pub service: Service,
    /// The wall clock.
    pub now_ms: u64,
}

/// Why credentials are refused, whatever the signature.
#[derive(Debug, Clone, thiserror::Error)]
pub enum KeyError {
    /// The key does not exist or does not work. Key ids are public, so the two are not told apart.
    #[error("no working access key has this id")]
    UnknownKey,
    /// The token is malformed, forged, or that of another access key id.
    #[error("the session token is not valid")]
    InvalidToken,
    /// The directory does not back the token: its signing key, principal or access key is unknown, disabled or revoked.
    #[error("the session token is revoked")]
    RevokedToken,
    /// The session is over.
    #[error("the session token has expired")]
    ExpiredToken,
    /// The source has sent too many wrong signatures for the key.
    #[error("the access key is locked for this source")]
    Locked,
    /// The cluster can't tell.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl From<SecretError> for KeyError {
    fn from(error: SecretError) -> Self {
        KeyError::Failed(error.into())
    }
}

/// The revoke-before times of an account, and of a user or a role in it. Every revocation changes one of them, so comparing
/// them with those at a session's beginning needs no clock.
pub(crate) type Revocations = (Option<u64>, Option<u64>);

/// What must stay in the directory for a session to work.
pub(crate) struct SessionBasis {
    pub(crate) kid: String,
    /// The access key that called GetSessionToken.
    pub(crate) parent_key: Option<String>,
    pub(crate) revocations: Revocations,
}

/// An access key or a session with its secret. The secret is wiped when dropped, and never shown.
pub struct Credential {
    /// The access key id.
    pub access_key: Arc<str>,
    /// Who acts.
    pub principal: Arc<Principal>,
    /// The principal's ARN.
    pub arn: Arc<str>,
    /// When it stops working, unless the directory changes.
    pub ends_ms: u64,
    /// The state of the directory that it was read from.
    pub epoch: DirectoryEpoch,
    /// What the directory records of the key's sources. Absent for sessions, and for keys outside the directory.
    sources: Option<Vec<(IpAddr, SourceActivity)>>,
    pub(crate) session: Option<SessionBasis>,
    secret: Zeroizing<String>,
}

impl Credential {
    /// Returns the id of the access key that has obtained this session, if it has that key's rights.
    pub fn parent_key(&self) -> Option<&str> {
        self.session.as_ref()?.parent_key.as_deref()
    }

    /// Makes a root key that is not in the directory.
    pub fn new(access_key: impl AsRef<str>, secret: impl Into<String>, account: impl Into<Arc<str>>) -> Self {
        let identity = Identity { account: account.into(), subject: Subject::Root, session: None };
        Credential::of_identity(&Directory::default(), identity, access_key.as_ref(), secret.into(), u64::MAX)
    }

    pub(crate) fn of_identity(
        directory: &Directory,
        identity: Identity,
        id: &str,
        secret: String,
        ends_ms: u64,
    ) -> Self {
        let principal = Arc::new(Principal::Identity(identity));
        let arn = principal.arn(directory).into();
        Credential {
            access_key: id.into(),
            principal,
            arn,
            ends_ms,
            epoch: directory.epoch(),
            sources: None,
            session: None,
            secret: secret.into(),
        }
    }

    /// Reads an access key from the directory.
    ///
    /// # Errors
    /// `UnknownKey` unless the key is [`KeyState::Active`].
    pub fn of_key(directory: &Directory, attempt: &Attempt<'_>, wrapping_key: &[u8]) -> Result<Self, KeyError> {
        let works = |(account, key): &(&Account, &KeyRow)| key_state(account, key, attempt.now_ms) == KeyState::Active;
        let (account, key) = directory.key(attempt.access_key).filter(works).ok_or(KeyError::UnknownKey)?;
        let identity = Identity { account: account.name.clone(), subject: key.subject.clone(), session: None };
        let secret = secret::unwrap(wrapping_key, &key.wrapped_secret)?;
        let rows = account.activity.get(&key.id).into_iter().flat_map(|activity| &activity.row.sources);
        let sources = Some(rows.filter_map(|row| Some((row.source.parse().ok()?, row.clone()))).collect());
        Ok(Credential {
            sources,
            ..Credential::of_identity(directory, identity, &key.id, secret, key_ends_ms(account, key))
        })
    }

    /// Reads a key that has expired or is idle, and says which and since when. The credential has ended: it only serves
    /// to check a signature, so that nobody but the holder is told.
    pub fn of_ended_key(directory: &Directory, attempt: &Attempt<'_>, wrapping_key: &[u8]) -> Option<EndedKey> {
        let (account, key) = directory.key(attempt.access_key)?;
        let state = Some(key_state(account, key, attempt.now_ms));
        let state = state.filter(|state| matches!(state, KeyState::Expired | KeyState::Idle))?;
        let ends_ms =
            key.expires_ms.filter(|_| state == KeyState::Expired).unwrap_or_else(|| key_ends_ms(account, key));
        let identity = Identity { account: account.name.clone(), subject: key.subject.clone(), session: None };
        let secret = secret::unwrap(wrapping_key, &key.wrapped_secret).ok()?;
        Some((Arc::new(Credential::of_identity(directory, identity, &key.id, secret, ends_ms)), state))
    }

    /// Checks that the credential still works. A request that acts on a newer directory than it was authenticated by calls this.
    pub fn check(&self, directory: &Directory, now_ms: u64) -> Result<(), KeyError> {
        let works = |id: &str| {
            directory.key(id).is_some_and(|(account, key)| key_state(account, key, now_ms) == KeyState::Active)
        };
        let Some(basis) = &self.session else {
            return (!self.is_tracked() || works(&self.access_key)).then_some(()).ok_or(KeyError::UnknownKey);
        };
        let caller =
            Resolved::find(directory, &self.principal).filter(Resolved::is_active).ok_or(KeyError::RevokedToken)?;
        if caller.session.is_none_or(|session| session.expires_ms <= now_ms) {
            return Err(KeyError::ExpiredToken);
        }
        let of_user = caller.user.and_then(|user| user.row.revoke_before_ms);
        let of_subject = of_user.or(caller.role.and_then(|role| role.row.revoke_before_ms));
        let holds = basis.revocations == (caller.account.and_then(|account| account.row.revoke_before_ms), of_subject)
            && directory.session_keys().get(&basis.kid).is_some()
            && basis.parent_key.as_deref().is_none_or(works);
        holds.then_some(()).ok_or(KeyError::RevokedToken)
    }

    /// Returns the signature of version 2 for a text. That version derives no key from the secret.
    pub fn sign_v2(&self, text: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, self.secret.as_bytes()), text.as_bytes())
    }

    /// Compares the secret with one that a client has sent, in constant time.
    pub fn has_secret(&self, sent: &str) -> bool {
        aws_lc_rs::constant_time::verify_slices_are_equal(self.secret.as_bytes(), sent.as_bytes()).is_ok()
    }

    /// Returns whether the directory records uses and failures of this credential.
    pub fn is_tracked(&self) -> bool {
        self.sources.is_some()
    }

    pub(crate) fn activity(&self, source: IpAddr) -> Option<&SourceActivity> {
        self.sources.as_ref()?.iter().find(|(address, _)| *address == source).map(|(_, row)| row)
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("access_key", &self.access_key).finish_non_exhaustive()
    }
}

/// A key that has ended by itself, and how.
pub type EndedKey = (Arc<Credential>, KeyState);

/// A future that a trait object returns.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Where access keys come from: the system group, in a running cluster.
pub trait KeyRing: Send + Sync + 'static {
    /// Finds the credential that a request names. The same `Arc` for the same key spares comparing secrets.
    fn find<'a>(&'a self, attempt: &'a Attempt<'a>) -> BoxFuture<'a, Result<Arc<Credential>, KeyError>>;

    /// Finds a key that [`KeyRing::find`] refuses because it has expired or is idle.
    fn find_ended<'a>(&'a self, _attempt: &'a Attempt<'a>) -> BoxFuture<'a, Option<EndedKey>> {
        Box::pin(std::future::ready(None))
    }

    /// Notes whether the request's signature was correct.
    fn record(&self, _credential: &Credential, _attempt: &Attempt<'_>, _is_correct: bool) {}
}

/// A fixed set of access keys.
#[derive(Default)]
pub struct StaticKeys {
    keys: HashMap<Arc<str>, Arc<Credential>>,
}

impl StaticKeys {
    /// Makes a key ring of these credentials.
    pub fn new(credentials: impl IntoIterator<Item = Credential>) -> Self {
        let keys = credentials.into_iter().map(|known| (known.access_key.clone(), Arc::new(known))).collect();
        StaticKeys { keys }
    }
}

impl KeyRing for StaticKeys {
    fn find<'a>(&'a self, attempt: &'a Attempt<'a>) -> BoxFuture<'a, Result<Arc<Credential>, KeyError>> {
        Box::pin(std::future::ready(match attempt.token {
            Some(_) => Err(KeyError::InvalidToken),
            None => self.keys.get(attempt.access_key).cloned().ok_or(KeyError::UnknownKey),
        }))
    }
}

/// Signing keys by `access-key/date/region/service`: deriving one costs four HMACs, finding it none.
#[derive(Default)]
pub struct DerivedKeys {
    known: ShardedLock<HashMap<String, Derived>>,
}

struct Derived {
    credential: Arc<Credential>,
    key: Arc<hmac::Key>,
}

impl Derived {
    /// A rotated secret under the same id must not be served by its predecessor's key.
    fn belongs_to(&self, credential: &Arc<Credential>) -> bool {
        Arc::ptr_eq(&self.credential, credential) || *self.credential.secret == *credential.secret
    }
}

impl DerivedKeys {
    /// Returns the signing key of a credential for a day, region and service.
    pub fn get(
        &self,
        credential: &Arc<Credential>,
        name: &str,
        date: &str,
        region: &str,
        service: Service,
    ) -> Arc<hmac::Key> {
        {
            let known = self.known.read().expect("no holder of this lock panics");
            if let Some(found) = known.get(name).filter(|found| found.belongs_to(credential)) {
                return Arc::clone(&found.key);
            }
        }
        let key = Arc::new(derive(&credential.secret, date, region, service));
        let mut known = self.known.write().expect("no holder of this lock panics");
        if known.len() >= DERIVED_KEYS_MAX {
            known.clear();
        }
        known.insert(name.to_owned(), Derived { credential: Arc::clone(credential), key: Arc::clone(&key) });
        key
    }
}

fn derive(secret: &str, date: &str, region: &str, service: Service) -> hmac::Key {
    let start = Zeroizing::new(["AWS4", secret].concat());
    let step = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes());
    let day = step(start.as_bytes(), date);
    let place = step(day.as_ref(), region);
    let service = step(place.as_ref(), service.name());
    let last = step(service.as_ref(), "aws4_request");
    hmac::Key::new(hmac::HMAC_SHA256, last.as_ref())
}
