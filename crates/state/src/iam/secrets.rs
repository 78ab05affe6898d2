//! Checks and rewraps the secrets in the IAM directory. New secrets are accepted only under the newest version of their
//! key-encryption key (KEK).

use crate::StateError;
use crate::keys::keks;
use crate::machine::apply::{Apply, Decided, decided, refusal};
use crate::store::View;
use bytes::Bytes;
use plinth_protocol::Hidden;
use plinth_protocol::iam::Entity;
use plinth_protocol::iam::secrets::{NewSecrets, split_version};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::{Outcome, RefusalKind};

impl<V: View> Apply<'_, V> {
    /// Refuses secrets under another version than the newest: a rotation may have passed, and older ones are destroyed after it.
    pub(crate) fn check_new_secrets(&self, secrets: &[Hidden<Bytes>]) -> Decided<()> {
        // Below feature level 7 there is no version, and all voters must decide alike.
        let newest = keks::ring(self, KekScope::Secrets)?.and_then(|ring| Some(ring.versions.last()?.number));
        Ok(match newest {
            Some(newest) if secrets.iter().any(|secret| split_version(secret).0 != newest) => {
                Err(refusal(RefusalKind::KekTooOld, format!("new secrets must be under version {newest} of their KEK")))
            }
            _ => Ok(()),
        })
    }

    /// The same for an entity that is written. It may keep the secrets that it has.
    pub(crate) fn check_secrets_of(&self, account: &str, entity: &Entity) -> Decided<()> {
        let secrets = entity.secrets();
        if secrets.is_empty() || self.entity(&entity.key(account))?.is_some_and(|known| known.secrets() == secrets) {
            return Ok(Ok(()));
        }
        self.check_new_secrets(&secrets)
    }

    /// No budget applies: a full account must not hold up a rotation.
    pub(crate) fn rewrap_secrets(&mut self, changes: &[NewSecrets]) -> Result<Outcome, StateError> {
        for change in changes {
            decided!(self.check_new_secrets(&change.new));
        }
        for NewSecrets { key, old, new } in changes {
            if let Some(mut entity) = self.entity(key)?.filter(|entity| entity.secrets() == *old) {
                entity.secrets_mut().into_iter().zip(new).for_each(|(secret, new)| *secret = new.clone());
                // A change that was decided before would bring the old secrets back.
                self.edit_entity(key.clone(), Some(entity))?;
            }
        }
        Ok(Outcome::Done)
    }
}
