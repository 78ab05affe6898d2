//! Obtains the key-encryption keys that wrap the secrets of access keys and session keys, and wraps the secrets of a
//! command again after a rotation.

use crate::client::Client;
use plinth_iam::secret::WrappingKey;
use plinth_protocol::iam::secrets::{VERSION_IN_TRANSIT, split_version};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::IamCommand;
use plinth_protocol::{Failure, FailureKind};

/// Pause before a command is sent again whose secrets a metadata node has wrapped during a rotation.
const ROTATION_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

impl Client {
    /// Returns a version of the KEK of the secrets, or without one that for new secrets. `own` is version 0, if the caller has
    /// it in a file: nothing is lent while nodes of an older version are in the cluster.
    ///
    /// Fails as [`Client::kek`] does, and with `Conflict` if nothing is lent and there is no such file.
    pub async fn wrapping_key(&self, version: Option<u32>, own: Option<&WrappingKey>) -> Result<WrappingKey, Failure> {
        if let Some(own) = own.filter(|_| version == Some(0)) {
            return Ok(own.clone());
        }
        // A secret under a later version shows that the map is old.
        let needs_level = version.unwrap_or(0) == 0 && !self.can_encrypt();
        if needs_level && self.refresh_map().await.map(|()| !self.can_encrypt())? {
            let text = "some nodes run an older version: until all are upgraded, secrets need the file wrapping.key";
            return own.cloned().ok_or_else(|| Failure::new(FailureKind::Conflict, text));
        }
        let kek = self.kek(KekScope::Secrets, version).await?;
        Ok(WrappingKey::new(kek.version, kek.key.expose()))
    }

    /// Wraps the secrets that an operator has handed over under the newest version.
    pub async fn wrap_handed_secrets(&self, command: &mut IamCommand) -> Result<(), Failure> {
        let mut secrets = command.secrets_mut();
        secrets.retain(|secret| split_version(secret).0 == VERSION_IN_TRANSIT);
        if !secrets.is_empty() {
            self.forget_current_kek(KekScope::Secrets);
            let newest = self.wrapping_key(None, None).await?;
            for secret in secrets {
                secret.0 = newest.rewrap(&WrappingKey::in_transit(), secret)?;
            }
        }
        Ok(())
    }

    /// Wraps the secrets of a command under the newest version: a rotation has overtaken it. Returns whether any has changed.
    pub(crate) async fn renew_secrets(&self, command: &mut IamCommand) -> Result<bool, Failure> {
        let secrets = command.secrets_mut();
        // The metadata node wraps them anew.
        if secrets.iter().any(|secret| split_version(secret).0 == VERSION_IN_TRANSIT) {
            tokio::time::sleep(ROTATION_PAUSE).await;
            return Ok(true);
        }
        self.forget_current_kek(KekScope::Secrets);
        let (new, mut has_changed) = (self.wrapping_key(None, None).await?, false);
        for secret in secrets {
            // Not everybody may borrow version 0.
            let version = split_version(secret).0;
            if (1..new.version).contains(&version) {
                secret.0 = new.rewrap(&self.wrapping_key(Some(version), None).await?, secret)?;
                has_changed = true;
            }
        }
        Ok(has_changed)
    }
}
