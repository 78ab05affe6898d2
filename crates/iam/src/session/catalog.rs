//! The sessions of the Iceberg catalog: its bearer tokens, and the credentials that it vends for one table.
//!
//! A bearer token is a secret, and the token of an STS session is not. So each has its own audience, and is refused as
//! the other. A vended session has the claim `folder`, which versions without the catalog refuse as unknown.

use super::{Parent, SESSION_S_MAX, SessionClaims, SessionToken};
use crate::directory::Directory;
use crate::keys::{Credential, KeyError};
use crate::principal::{Folder, Resolved};
use std::sync::Arc;

/// How long a bearer token and vended credentials last at most, in seconds.
pub const CATALOG_SESSION_S_MAX: u64 = 3600;
const AUDIENCE: &str = "plinth-catalog";
/// The audience of a receipt for a staged table, which admits no request.
const STAGING_AUDIENCE: &str = "plinth-staging";
/// How long such a receipt counts, in seconds.
const STAGING_S_MAX: u64 = 7 * 24 * 3600;

/// A bearer token that works.
pub struct Bearer {
    token: SessionToken,
    access_key: String,
    /// Its holder. The credential has no secret, and must never check a signature.
    pub credential: Arc<Credential>,
}

impl Bearer {
    /// Describes the token for the holder of an access key. Nothing if the credential is not a key of the directory.
    pub fn sign_in(directory: &Directory, key: &Credential, now_ms: u64, duration_s: u64) -> Option<SessionClaims> {
        let caller = Resolved::find(directory, &key.principal).filter(|_| key.is_tracked())?;
        let (account, parent) = (caller.account?, Parent::Key(key.access_key.to_string()));
        let claims = SessionClaims::new(&account.name, parent, now_ms, duration_s.min(CATALOG_SESSION_S_MAX));
        let revoked_ms = caller.user.and_then(|user| user.row.revoke_before_ms);
        Some(SessionClaims { aud: AUDIENCE.into(), ..claims.allowed_by(directory, account, revoked_ms) })
    }

    /// Checks a token.
    ///
    /// # Errors
    /// `InvalidToken`, `ExpiredToken`; `RevokedToken`, also if it is newer than the directory.
    pub fn verify(directory: &Directory, text: &str, now_ms: u64) -> Result<Self, KeyError> {
        let token = SessionToken::verify_for(AUDIENCE, directory, text)?;
        let Some(Parent::Key(access_key)) = &token.claims.parent else { return Err(KeyError::InvalidToken) };
        let access_key = access_key.clone();
        let credential = Arc::new(token.credential_at(directory, now_ms, |_| Ok(String::new()))?);
        Ok(Bearer { token, access_key, credential })
    }

    /// Returns the id of the access key that has signed in.
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// Describes a session that every revocation of this token ends too.
    fn successor(&self, now_ms: u64, duration_s: u64) -> SessionClaims {
        let (old, parent) = (&self.token.claims, Parent::Key(self.access_key.clone()));
        let new = SessionClaims::new(&old.account, parent, now_ms, duration_s.min(CATALOG_SESSION_S_MAX));
        SessionClaims { issued_ms: old.issued_ms, revocations: old.revocations, epoch: old.epoch, ..new }
    }

    /// Describes the next token. Nothing if that would outlast the longest session: a stolen token must end.
    pub fn renew(&self, now_ms: u64, duration_s: u64) -> Option<SessionClaims> {
        let next = SessionClaims { aud: AUDIENCE.into(), ..self.successor(now_ms, duration_s) };
        (next.exp <= next.issued_ms / 1000 + SESSION_S_MAX).then_some(next)
    }

    /// Describes the receipt that says that a folder was empty when the holder staged a table in it.
    pub fn stage(&self, folder: Folder, now_ms: u64) -> SessionClaims {
        SessionClaims { aud: STAGING_AUDIENCE.into(), ..self.vend(folder, now_ms) }
    }

    /// Returns whether a text is a receipt of [`Bearer::stage`] for this folder and this account that still counts.
    pub fn has_staged(&self, directory: &Directory, receipt: &str, folder: &Folder, now_ms: u64) -> bool {
        SessionToken::verify_for(STAGING_AUDIENCE, directory, receipt).is_ok_and(|SessionToken { claims, .. }| {
            claims.folder.as_ref() == Some(folder)
                && claims.account == self.token.claims.account
                && now_ms / 1000 <= claims.nbf.saturating_add(STAGING_S_MAX)
        })
    }

    /// Describes credentials for S3 with the holder's rights in one folder.
    pub fn vend(&self, folder: Folder, now_ms: u64) -> SessionClaims {
        SessionClaims { folder: Some(folder), ..self.successor(now_ms, CATALOG_SESSION_S_MAX) }
    }
}
