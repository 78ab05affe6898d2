//! An agency's access key that its browser remembers, so that the person does not paste it at each sign-in.
//!
//! The browser keeps the key encrypted, in a cookie. The console keeps only the secrets from which the wrapping key
//! derives. Neither half is of use alone.

use super::broken;
use crate::accounts::Account;
use crate::console::{Caller, Console, lock};
use crate::refusal::Refusal;
use crate::sessions::{Session, Stage};
use crate::settings::Role;
use data_encoding::BASE64URL_NOPAD;
use plinth_iam::secret::{sha256, unwrap, wrap};
use std::sync::Arc;
use zeroize::Zeroizing;

/// Returns a person's wrapping key. A reset and a new password each change it, as they change the generation.
fn wrapping_key(name: &str, account: &Account) -> Zeroizing<[u8; 32]> {
    let secrets = Zeroizing::new(format!("remembered access key {name} {} {}", account.generation, account.factor));
    Zeroizing::new(sha256(secrets.as_bytes()))
}

impl Console {
    /// Encrypts an access key for a person's browser.
    pub(crate) fn seal_key(&self, name: &str, [id, secret]: [&str; 2]) -> Result<String, Refusal> {
        let account = self.accounts.get(name).map_err(broken)?;
        let account = account.ok_or_else(|| Refusal::invalid("only a person's browser remembers a key"))?;
        let key = Zeroizing::new(format!("{} {}", id.trim(), secret.trim()));
        let sealed = wrap(wrapping_key(name, &account).as_slice(), &key).map_err(broken)?;
        Ok(BASE64URL_NOPAD.encode(&sealed))
    }

    /// Gives an agency's complete session the key that was sealed for the same person, if it has none yet.
    pub(super) fn use_remembered_key(&self, caller: &Caller, account: &Account, session: &mut Session) -> Option<()> {
        if session.key.is_some() || session.role != Role::Agency || session.stage != Stage::Complete {
            return None;
        }
        let sealed = BASE64URL_NOPAD.decode(caller.sealed_key.as_bytes()).ok().filter(|it| !it.is_empty())?;
        let key = Zeroizing::new(unwrap(wrapping_key(&session.name, account).as_slice(), &sealed).ok()?);
        let (id, secret) = key.split_once(' ')?;
        session.key = Some(Arc::new(self.objects.as_ref()?.with_key(id, secret, &self.world).ok()?));
        lock(&self.sessions).find(&caller.token, self.now_ms())?.key.clone_from(&session.key);
        self.record(caller, &session.name, ("UseKey", &format!("{id}, which the browser has remembered")), "");
        Some(())
    }
}
