//! The sessions of signed-in users. They are kept in memory, so a restart of the console ends them all. Only digests of
//! their tokens are stored.

use crate::objects::Objects;
use crate::settings::Role;
use data_encoding::BASE64URL_NOPAD;
use plinth_iam::secret::{draw, sha256};
use std::collections::HashMap;
use std::sync::Arc;

/// After how long without a request a session ends, in milliseconds: in a browser, and of the API.
pub const IDLE_MS_IN_BROWSER: u64 = 15 * 60_000;
/// See [`IDLE_MS_IN_BROWSER`].
pub const IDLE_MS_OF_API: u64 = 5 * 60_000;
/// After how long it ends in any case.
pub const LIFE_MS: u64 = 8 * 3_600_000;
/// How old the last one-time code may be for a request that destroys something.
pub const PROOF_MS_MAX: u64 = 5 * 60_000;
/// Sessions of one person; the least recently used one gives way.
const SESSIONS_OF_ONE_MAX: usize = 16;

/// What a session may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Only give its one-time code: the identity provider has vouched for it.
    NeedsCode,
    /// Only choose a new password.
    NeedsPassword,
    /// All that its role may.
    Complete,
}

/// Somebody who has signed in.
#[derive(Clone)]
pub struct Session {
    /// The account's name.
    pub name: String,
    /// Its role when it signed in.
    pub role: Role,
    /// The account's generation.
    pub generation: u32,
    /// Who the identity provider says it is.
    pub subject: Option<String>,
    /// What it may do.
    pub stage: Stage,
    /// After how long without a request it ends.
    pub idle_ms: u64,
    /// When it began.
    pub begun_ms: u64,
    /// When it was last used.
    pub used_ms: u64,
    /// When it last gave a one-time code.
    pub proved_ms: u64,
    /// The gateway under the person's own access key, once that is given.
    pub key: Option<Arc<Objects>>,
}

impl Session {
    fn lasts(&self, now_ms: u64) -> bool {
        let life_ms = if self.stage == Stage::Complete { LIFE_MS } else { PROOF_MS_MAX };
        // A clock that is set back does not lengthen it.
        now_ms.abs_diff(self.used_ms) < self.idle_ms && now_ms.abs_diff(self.begun_ms) < life_ms
    }
}

/// All sessions.
#[derive(Default)]
pub struct Sessions(HashMap<[u8; 32], Session>);

impl Sessions {
    /// Keeps a new session, and returns its token.
    pub fn begin(&mut self, session: Session) -> String {
        self.0.retain(|_, other| other.lasts(session.used_ms));
        // Who has only the password does not push out the sessions of who has the code.
        let own = || self.0.iter().filter(|(_, other)| other.name == session.name && other.stage == session.stage);
        let oldest = own().min_by_key(|(_, other)| other.used_ms).map(|(digest, _)| *digest);
        if let Some(oldest) = oldest.filter(|_| own().count() >= SESSIONS_OF_ONE_MAX) {
            self.0.remove(&oldest);
        }
        let token = BASE64URL_NOPAD.encode(&draw::<32>());
        self.0.insert(sha256(token.as_bytes()), session);
        token
    }

    /// Returns the session of a token unless it has ended.
    pub fn find(&mut self, token: &str, now_ms: u64) -> Option<&mut Session> {
        let digest = sha256(token.as_bytes());
        if !self.0.get(&digest)?.lasts(now_ms) {
            self.0.remove(&digest);
        }
        self.0.get_mut(&digest)
    }

    /// Ends a session, and returns it.
    pub fn end(&mut self, token: &str) -> Option<Session> {
        self.0.remove(&sha256(token.as_bytes()))
    }
}
