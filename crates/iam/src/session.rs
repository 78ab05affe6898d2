//! Session tokens, and the keys that sign them.
//!
//! A token is a JWT, signed with ES256 by the key that its `kid` names. It is no secret: presigned URLs show it. The
//! session's secret key is an HMAC of its access key id under the signing key's seed, so nothing is stored per session.

pub mod catalog;

use crate::arn::Arn;
use crate::directory::{Account, Directory};
use crate::keys::{Attempt, Credential, KeyError, Revocations, SessionBasis, key_ends_ms};
use crate::policy::{Policy, PolicyKind};
use crate::principal::{Claims, Folder, Identity, Session};
use crate::secret::{self, SecretError, WrappingKey};
use aws_lc_rs::hmac;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use plinth_protocol::Hidden;
use plinth_protocol::iam::{Edit, Entity, EntityKind, SessionKeyRow, Subject};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// Longest token, in bytes.
pub const TOKEN_BYTES_MAX: usize = 4096;
/// Longest session, in seconds.
pub const SESSION_S_MAX: u64 = 12 * 3600;
/// Most signing keys.
pub const SESSION_KEYS_MAX: usize = 16;
/// How long a replaced key is kept: twice the longest session.
const REPLACED_KEY_KEPT_MS: u64 = 2 * SESSION_S_MAX * 1000;
/// By how many seconds the issuing gateway's clock may be ahead, as a client's may.
const ISSUER_AHEAD_S_MAX: u64 = 15 * 60;
const ALGORITHM: Algorithm = Algorithm::ES256;
const ISSUER: &str = "plinth-sts";
const AUDIENCE: &str = "plinth";
/// What the access key id of a session begins with, and its length in bytes.
const ID_PREFIX: &str = "PLS";
const ID_BYTES: usize = 20;

/// Returns whether an access key id has the form of a session's.
pub fn is_session_id(id: &str) -> bool {
    id.len() == ID_BYTES && id.starts_with(ID_PREFIX)
}

/// Draws a signing key.
pub fn draw_session_key(wrapping_key: &WrappingKey, now_ms: u64) -> Result<SessionKeyRow, SecretError> {
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("the random generator never fails");
    let private = pair.to_pkcs8v1().expect("a new key has a PKCS #8 form");
    let wrap = |bytes: &[u8]| wrapping_key.wrap(&Zeroizing::new(STANDARD.encode(bytes))).map(Hidden);
    Ok(SessionKeyRow {
        id: format!("{:016x}", u64::from_be_bytes(secret::draw())),
        created_ms: now_ms,
        public_key: Bytes::copy_from_slice(pair.public_key().as_ref()),
        wrapped_private_key: wrap(private.as_ref())?,
        wrapped_seed: wrap(&secret::draw::<32>())?,
    })
}

fn unwrap_bytes(wrapping_key: &[u8], wrapped: &[u8]) -> Result<Zeroizing<Vec<u8>>, SecretError> {
    let text = Zeroizing::new(secret::unwrap(wrapping_key, wrapped)?);
    STANDARD.decode(&*text).map(Zeroizing::new).map_err(|_| SecretError::Unwrap)
}

/// Returns the key that signs new sessions: the newest.
pub fn signing_key(directory: &Directory) -> Option<&SessionKeyRow> {
    directory.session_keys().iter().map(|entry| &entry.row).max_by_key(|key| key.created_ms)
}

/// Returns the edits that make a new key sign, and remove keys whose sessions are over. Nothing if too many keys remain.
pub fn rotate(directory: &Directory, mut new: SessionKeyRow) -> Option<Vec<Edit>> {
    let keys = || directory.session_keys().iter().map(|entry| &entry.row);
    let long_ago = new.created_ms.saturating_sub(REPLACED_KEY_KEPT_MS);
    let signed_then = keys().map(|key| key.created_ms).filter(|created_ms| *created_ms < long_ago).max();
    let unused = keys().filter(|key| Some(key.created_ms) < signed_then);
    let mut edits: Vec<Edit> = unused.map(|key| Edit::Remove((EntityKind::SessionKey, key.id.clone()))).collect();
    if keys().count() - edits.len() >= SESSION_KEYS_MAX {
        return None;
    }
    new.created_ms = keys().fold(new.created_ms, |newest, key| newest.max(key.created_ms.saturating_add(1)));
    edits.push(Edit::Put(Entity::SessionKey(new)));
    Some(edits)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What a token says. An unknown field is refused: it may be a later version's restriction.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SessionClaims {
    iss: String,
    aud: String,
    /// The session's access key id.
    pub(crate) jti: String,
    nbf: u64,
    pub(crate) exp: u64,
    pub(crate) issued_ms: u64,
    pub(crate) revocations: Revocations,
    /// The history and the number of the directory that allowed the session.
    pub(crate) epoch: (u64, u64),
    account: String,
    parent: Option<Parent>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) policy: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) policy_arns: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) tags: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) transitive: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) source: Option<String>,
    /// The ARN and the unique id of the OpenID Connect provider.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) provider: Option<(String, String)>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) claims: Claims,
    #[serde(skip_serializing_if = "is_default")]
    folder: Option<Folder>,
}

/// Whose permissions a session has.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Parent {
    /// A role, by its unique id.
    Role(String),
    /// The subject of an access key, for as long as the key works.
    Key(String),
}

impl SessionClaims {
    /// Describes a session that begins now, and draws its access key id.
    pub fn new(account: &str, parent: Parent, now_ms: u64, duration_s: u64) -> Self {
        SessionClaims {
            iss: ISSUER.into(),
            aud: AUDIENCE.into(),
            jti: secret::draw_access_key().id.replacen("PLK", ID_PREFIX, 1),
            nbf: now_ms / 1000,
            exp: now_ms / 1000 + duration_s,
            issued_ms: now_ms,
            account: account.into(),
            parent: Some(parent),
            ..SessionClaims::default()
        }
    }

    /// Returns the session's access key id.
    pub fn id(&self) -> &str {
        &self.jti
    }

    /// Returns when the session ends.
    pub fn expires_ms(&self) -> u64 {
        self.exp.saturating_mul(1000)
    }

    /// Ties a new session to the directory that allows it. `revoked_ms` is the revoke-before time of its user or role.
    pub(crate) fn allowed_by(mut self, directory: &Directory, account: &Account, revoked_ms: Option<u64>) -> Self {
        self.epoch = (directory.epoch().history, directory.epoch().number);
        self.revocations = (account.row.revoke_before_ms, revoked_ms);
        // A clock that is behind must not put the session under an earlier revocation.
        self.issued_ms = self.issued_ms.max(revoked_ms.max(account.row.revoke_before_ms).unwrap_or(0));
        self
    }

    /// Returns the session's token.
    pub fn sign(&self, key: &SessionKeyRow, wrapping_key: &[u8]) -> Result<String, SecretError> {
        let private = EncodingKey::from_ec_der(&unwrap_bytes(wrapping_key, &key.wrapped_private_key)?);
        let header = Header { kid: Some(key.id.clone()), ..Header::new(ALGORITHM) };
        jsonwebtoken::encode(&header, self, &private).map_err(|_| SecretError::Unwrap)
    }

    /// Returns the session's secret key.
    pub fn secret(&self, key: &SessionKeyRow, wrapping_key: &[u8]) -> Result<String, SecretError> {
        let seed = hmac::Key::new(hmac::HMAC_SHA256, &unwrap_bytes(wrapping_key, &key.wrapped_seed)?);
        Ok(STANDARD.encode(&hmac::sign(&seed, self.jti.as_bytes()).as_ref()[..30]))
    }

    /// Returns the subject, and until when its access key works. Nothing if that key or the provider is gone.
    fn subject(&self, account: &Account) -> Option<(Subject, u64)> {
        if let Some((arn, id)) = &self.provider {
            account.providers.get(Arn::parse(arn)?.entity()?.1).filter(|provider| provider.row.label.id == *id)?;
        }
        match self.parent.as_ref()? {
            Parent::Role(id) => Some((Subject::Role(id.clone()), u64::MAX)),
            Parent::Key(id) => {
                let key = &account.keys.get(id)?.row;
                Some((key.subject.clone(), key_ends_ms(account, key)))
            }
        }
    }
}

/// A token whose signature is right. Whether it works is for [`SessionToken::credential`] to say.
pub struct SessionToken {
    text: String,
    kid: String,
    public_key: Bytes,
    claims: SessionClaims,
    policy: Option<Policy>,
}

impl SessionToken {
    /// Checks a token's form and signature.
    pub fn verify(directory: &Directory, text: &str) -> Result<Self, KeyError> {
        Self::verify_for(AUDIENCE, directory, text)
    }

    fn verify_for(audience: &str, directory: &Directory, text: &str) -> Result<Self, KeyError> {
        let header = (text.len() <= TOKEN_BYTES_MAX).then(|| jsonwebtoken::decode_header(text).ok()).flatten();
        let kid = header.and_then(|header| header.kid).ok_or(KeyError::InvalidToken)?;
        let public_key = directory.session_keys().get(&kid).ok_or(KeyError::RevokedToken)?.row.public_key.clone();
        // The library would read the system's clock.
        let validation = Validation { validate_exp: false, validate_aud: false, ..Validation::new(ALGORITHM) };
        let decoded = jsonwebtoken::decode::<SessionClaims>(text, &DecodingKey::from_ec_der(&public_key), &validation);
        let claims = decoded.map_err(|_| KeyError::InvalidToken)?.claims;
        if claims.iss != ISSUER || claims.aud != audience || claims.exp.saturating_sub(claims.nbf) > SESSION_S_MAX {
            return Err(KeyError::InvalidToken);
        }
        let policy = claims.policy.as_ref().map(|document| Policy::parse(document, PolicyKind::Identity));
        let policy = policy.transpose().map_err(|_| KeyError::InvalidToken)?;
        Ok(SessionToken { text: text.to_owned(), kid, public_key, claims, policy })
    }

    /// Returns the token as it was sent.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the id of the key that has signed it.
    pub fn signer(&self) -> &str {
        &self.kid
    }

    /// Returns the session's credential if it is the one that a request names, and works now.
    pub fn credential(
        &self,
        directory: &Directory,
        attempt: &Attempt<'_>,
        wrapping_key: &[u8],
    ) -> Result<Credential, KeyError> {
        if self.claims.jti != attempt.access_key {
            return Err(KeyError::InvalidToken);
        }
        match self.credential_at(directory, attempt.now_ms, |key| self.claims.secret(key, wrapping_key)) {
            // Credentials for a table get 403 however their rights have ended. Those of STS keep their 400.
            Err(KeyError::RevokedToken) if self.claims.folder.is_some() => Err(KeyError::UnknownKey),
            found => found,
        }
    }

    fn credential_at(
        &self,
        directory: &Directory,
        now_ms: u64,
        secret: impl FnOnce(&SessionKeyRow) -> Result<String, SecretError>,
    ) -> Result<Credential, KeyError> {
        let (claims, expires_ms) = (&self.claims, self.claims.expires_ms());
        if claims.nbf > now_ms / 1000 + ISSUER_AHEAD_S_MAX {
            return Err(KeyError::InvalidToken);
        }
        if expires_ms <= now_ms {
            return Err(KeyError::ExpiredToken);
        }
        // An older copy may have the role without its policies. The caller then tries the newest.
        if directory.epoch().history == claims.epoch.0 && directory.epoch().number < claims.epoch.1 {
            return Err(KeyError::RevokedToken);
        }
        let key = directory.session_keys().get(&self.kid).filter(|key| key.row.public_key == self.public_key);
        let (key, account) = key.zip(directory.account(&claims.account)).ok_or(KeyError::RevokedToken)?;
        let (subject, ends_ms) = claims.subject(account).ok_or(KeyError::RevokedToken)?;
        let session = Session {
            name: claims.name.clone(),
            issued_ms: claims.issued_ms,
            expires_ms,
            policy: self.policy.clone(),
            policy_arns: claims.policy_arns.clone(),
            tags: claims.tags.clone(),
            transitive_tags: claims.transitive.clone(),
            source_identity: claims.source.clone(),
            provider_arn: claims.provider.as_ref().map(|(arn, _)| arn.clone()),
            claims: claims.claims.clone(),
            folder: claims.folder.clone(),
        };
        let identity = Identity { account: account.name.clone(), subject, session: Some(session) };
        let secret = secret(&key.row)?;
        let mut credential = Credential::of_identity(directory, identity, &claims.jti, secret, ends_ms.min(expires_ms));
        let parent_key = if let Some(Parent::Key(id)) = &claims.parent { Some(id.clone()) } else { None };
        credential.session = Some(SessionBasis { kid: self.kid.clone(), parent_key, revocations: claims.revocations });
        credential.check(directory, now_ms).map(|()| credential)
    }
}

#[cfg(test)]
mod tests;
