//! Leases the KEK that wraps the secrets of access keys and session keys, and rotates it for
//! `plinth kms rekey-secrets`.

use super::answers;
use crate::operator::Operator;
use crate::operator::leader::unexpected_answer;
use crate::report::Report;
use plinth_diagnostics::error::Error;
use plinth_iam::secret::WrappingKey;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::{AdminReply, AdminRequest};

/// Returns the key that wraps new secrets.
pub async fn wrapping_key(operator: &Operator) -> Result<WrappingKey, Error> {
    // It says more than that nobody answers.
    if operator.look_confirmed().await?.map.has(plinth_protocol::cluster::map::Feature::Operators) {
        // The metadata node wraps them, so that no person gets the KEK.
        return Ok(WrappingKey::in_transit());
    }
    Ok(operator.client.wrapping_key(None, operator.wrapping_key.as_ref()).await?)
}

/// Adds a version, has all secrets wrapped under it, and retires the others. If it is interrupted, all keys go on
/// working.
pub(crate) async fn rekey(operator: &Operator) -> Result<Report<answers::SecretsRekey>, Error> {
    let (scope, mut version) = (KekScope::Secrets, 0);
    // Version 0 is not in the ring: it is retired with version 1.
    while version < 2 {
        let AdminReply::KekVersion(added) = operator.ask_leader(AdminRequest::AddKekVersion(scope)).await? else {
            return Err(unexpected_answer());
        };
        version = added;
    }
    let AdminReply::Rewrapped(keys) = operator.ask_leader(AdminRequest::RewrapSecrets).await? else {
        return Err(unexpected_answer());
    };
    let text = format!("Secrets that are under version {version} now: {keys}. Older versions are retired.");
    Ok(Report::done(answers::SecretsRekey { version, keys }, text))
}
