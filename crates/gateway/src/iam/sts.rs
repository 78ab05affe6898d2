//! Performs STS actions, which issue temporary credentials: fetches the data that [`plinth_iam::sts`] needs to
//! authorise and sign a session.

use plinth_client::Client;
use plinth_iam::api::{ApiError, ApiResult, Params, Value};
use plinth_iam::policy::Context;
use plinth_iam::secret::WrappingKey;
use plinth_iam::session::{draw_session_key, signing_key};
use plinth_iam::sts::{self, SessionRequest};
use plinth_iam::{Directory, oidc};
use plinth_protocol::Failure;
use plinth_protocol::iam::secrets::split_version;
use plinth_protocol::iam::{ACCOUNT_NONE, Edit, Entity, SessionKeyRow};

use crate::auth::signature::Verified;
use crate::call::Inner;

/// Performs an action of STS.
pub(crate) async fn perform(
    inner: &Inner,
    client: &Client,
    verified: &Verified,
    params: &Params,
    context: &(dyn Context + Sync),
) -> ApiResult<Value> {
    let (caller, now) = (&*verified.principal, client.now());
    let web_identity = match params.action() {
        "GetCallerIdentity" => return sts::caller_identity(&*client.directory().await?, caller, params),
        "AssumeRole" | "GetSessionToken" if caller.identity().is_none() => return Err(ApiError::unsigned()),
        "AssumeRole" | "GetSessionToken" => None,
        "AssumeRoleWithWebIdentity" => {
            let issuers = inner.config.issuers.as_deref().ok_or(oidc::UNKNOWN_ISSUER)?;
            Some(oidc::verify(issuers, sts::web_token(params)?, now.millis()).await?)
        }
        other => return Err(ApiError::invalid_action(other)),
    };
    let directory = client.directory_now().await?;
    verified.check(&directory, client.now().millis())?;
    if !directory.is_adopted() {
        return Err(ApiError::new(
            503,
            "ServiceUnavailable",
            "Sessions are not available until the cluster is upgraded.",
        ));
    }
    let session = {
        let request = SessionRequest { directory: &directory, params, context, now_ms: now.millis() };
        match &web_identity {
            Some(identity) => request.assume_role_with_web_identity(identity)?,
            None if params.action() == "AssumeRole" => request.assume_role(caller)?,
            None => request.get_session_token(caller, verified.access_key())?,
        }
    };
    let (key, wrapping_key) = signer(inner, client, &directory).await?;
    session.sign(&key, wrapping_key.expose())
}

/// Returns the key that signs new sessions, and the key that opens it.
pub(crate) async fn signer(
    inner: &Inner,
    client: &Client,
    directory: &Directory,
) -> ApiResult<(SessionKeyRow, WrappingKey)> {
    let own = inner.config.wrapping_key.as_ref();
    let key = match signing_key(directory) {
        Some(key) => key.clone(),
        None => first_key(client, &client.wrapping_key(None, own).await?, client.now().millis()).await?,
    };
    let wrapping_key = client.wrapping_key(Some(split_version(&key.wrapped_seed).0), own).await?;
    Ok((key, wrapping_key))
}

/// Creates the cluster's signing key, unless another request has done so meanwhile.
async fn first_key(client: &Client, wrapping_key: &WrappingKey, now_ms: u64) -> ApiResult<SessionKeyRow> {
    let new = draw_session_key(wrapping_key, now_ms).map_err(Failure::from)?;
    let decide = |directory: &Directory| match signing_key(directory) {
        Some(key) => Ok((Vec::new(), key.clone())),
        None => Ok((vec![Edit::Put(Entity::SessionKey(new.clone()))], new.clone())),
    };
    client.change_directory(ACCOUNT_NONE, decide).await
}
