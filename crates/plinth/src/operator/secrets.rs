//! The KEK of the secrets of access keys and session keys.

use crate::operator::client::Operator;
use plinth_iam::secret::WrappingKey;
use plinth_node::error::Error;

/// Returns the key that wraps new secrets.
pub async fn wrapping_key(operator: &Operator) -> Result<WrappingKey, Error> {
    // It says more than that nobody answers.
    operator.look_confirmed().await?;
    Ok(operator.client.wrapping_key(None, operator.wrapping_key.as_ref()).await?)
}
