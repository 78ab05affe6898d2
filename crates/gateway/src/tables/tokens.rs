//! The catalog's credentials: OAuth2 sign-in, bearer tokens, and the S3 credentials that are vended for a table.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{StatusCode, header};
use plinth_iam::Credential;
use plinth_iam::keys::KeyError;
use plinth_iam::principal::Folder;
use plinth_iam::session::SessionClaims;
use plinth_iam::session::catalog::{Bearer, CATALOG_SESSION_S_MAX};
use plinth_protocol::Failure;
use plinth_transport::source_of;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;

use super::error::{CatalogError, CatalogResult};
use crate::auth::signature::refusal;
use crate::call::Inner;
use crate::error::{Code, S3Error, S3Result};
use crate::http::dates::Seconds;
use crate::http::head::{Head, Query, decode};
use crate::iam::sts::signer;

const TOKEN_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";
const ACCESS_TOKEN: &str = "urn:ietf:params:oauth:token-type:access_token";

/// Returns what follows a scheme in the header `Authorization`.
pub(super) fn authorization<'a>(head: &'a Head, scheme: &str) -> Option<&'a str> {
    let (sent, rest) = head.headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    sent.eq_ignore_ascii_case(scheme).then_some(rest.trim())
}

/// Checks a bearer token.
pub(super) async fn verify(inner: &Inner, token: &str, address: IpAddr) -> S3Result<Bearer> {
    let now_ms = inner.client.now().millis();
    let mut bearer = Bearer::verify(&*inner.client.directory().await?, token, now_ms);
    if matches!(bearer, Err(KeyError::RevokedToken)) {
        // It may be newer than this gateway's copy.
        bearer = Bearer::verify(&*inner.client.directory_now().await?, token, now_ms);
    }
    bearer.map_err(|error| refusal(error, "", address))
}

/// Returns the token and the secret key of a session.
pub(super) async fn sign(inner: &Inner, claims: &SessionClaims) -> CatalogResult<(String, String)> {
    let directory = inner.client.directory().await?;
    let signer = signer(inner, &inner.client, &directory).await;
    let (key, wrapping_key) = signer.map_err(|error| S3Error::from(Code::ServiceUnavailable).because(error))?;
    let token = claims.sign(&key, wrapping_key.expose()).map_err(Failure::from)?;
    Ok((token, claims.secret(&key, wrapping_key.expose()).map_err(Failure::from)?))
}

/// Returns the settings of S3 credentials that have the bearer's rights in one folder.
pub(super) async fn vend(inner: &Inner, bearer: &Bearer, folder: Folder) -> CatalogResult<Value> {
    let claims = bearer.vend(folder, inner.client.now().millis());
    let (token, secret) = sign(inner, &claims).await?;
    Ok(json!({
        "s3.access-key-id": claims.id(),
        "s3.secret-access-key": secret,
        "s3.session-token": token,
        "s3.session-token-expires-at-ms": claims.expires_ms().to_string(),
    }))
}

fn refused(code: &'static str, message: &str) -> CatalogError {
    CatalogError::new(StatusCode::BAD_REQUEST, code, message)
}

/// What a request for a token shows.
enum Proof {
    Key { id: String, secret: String },
    Token(String),
}

/// A request for a token.
pub(super) struct TokenRequest {
    proof: Proof,
    duration_s: u64,
}

/// Who asks for a token.
pub(super) enum Holder {
    Key(Arc<Credential>),
    Token(Box<Bearer>),
}

impl TokenRequest {
    /// Reads the form of a request. No error quotes it.
    pub fn read(head: &Head, body: &[u8]) -> CatalogResult<Self> {
        let form = str::from_utf8(body).ok().and_then(|text| Query::parse(text).ok());
        let form = form.ok_or_else(|| refused("invalid_request", "The body is not a URL-encoded form."))?;
        // RFC 6749, section 3.2: no parameter is repeated, and one without a value counts as absent.
        let names = body.split(|byte| *byte == b'&').filter_map(|pair| pair.split(|byte| *byte == b'=').next());
        if ["grant_type", "client_id", "client_secret", "scope"]
            .iter()
            .any(|once| names.clone().filter(|it| *it == once.as_bytes()).count() > 1)
        {
            return Err(refused("invalid_request", "A parameter is repeated."));
        }
        let get = |name: &str| form.get(name).filter(|value| !value.is_empty());
        let basic = authorization(head, "Basic").and_then(|text| String::from_utf8(STANDARD.decode(text).ok()?).ok());
        // By section 2.3.1 the pair is URL-encoded. Most clients send it as it is, so a plus sign stays one.
        let basic = basic.map(|pair| decode(&pair, false).unwrap_or(pair));
        let key = basic.as_deref().and_then(|pair| pair.split_once(':'));
        let key = key.or(get("client_id").zip(get("client_secret")));
        let proof = match (get("grant_type"), key, form.get("subject_token")) {
            // Java exchanges an expired token too, and then sends its key along.
            (Some("client_credentials" | TOKEN_EXCHANGE), Some((id, secret)), _) => {
                Proof::Key { id: id.into(), secret: secret.into() }
            }
            (Some(TOKEN_EXCHANGE), None, Some(token)) => Proof::Token(token.into()),
            (Some("client_credentials" | TOKEN_EXCHANGE), ..) => {
                return Err(refused("invalid_client", "Send an access key as client_id and client_secret."));
            }
            (None, ..) => return Err(refused("invalid_request", "The parameter grant_type is missing.")),
            _ => return Err(refused("unsupported_grant_type", "Use client_credentials, or a token exchange.")),
        };
        let asked = form.get("scope").unwrap_or_default().split(' ').find_map(|word| word.strip_prefix("seconds:"));
        let duration_s = asked.map_or(Some(CATALOG_SESSION_S_MAX), |text| text.parse().ok());
        let duration_s = duration_s.filter(|seconds| (1..=CATALOG_SESSION_S_MAX).contains(seconds));
        let too_long = || refused("invalid_scope", &format!("A token lasts 1 to {CATALOG_SESSION_S_MAX} seconds."));
        Ok(TokenRequest { proof, duration_s: duration_s.ok_or_else(too_long)? })
    }

    /// Checks its key or its token.
    pub async fn prove(&self, inner: &Inner, address: IpAddr) -> S3Result<Holder> {
        let now = Seconds::from_millis(inner.client.now().millis());
        Ok(match &self.proof {
            Proof::Key { id, secret } => {
                Holder::Key(inner.verifier.verify_secret(id, secret, source_of(address), now).await?)
            }
            Proof::Token(token) => Holder::Token(Box::new(verify(inner, token, address).await?)),
        })
    }

    /// Returns the answer with the new token.
    pub async fn grant(&self, inner: &Inner, holder: &Holder, address: IpAddr) -> CatalogResult<Value> {
        let (directory, now_ms) = (inner.client.directory_now().await?, inner.client.now().millis());
        let (credential, access_key) = holder.credential();
        credential.check(&directory, now_ms).map_err(|error| refusal(error, access_key, address))?;
        let claims = match holder {
            Holder::Key(key) => Bearer::sign_in(&directory, key, now_ms, self.duration_s),
            Holder::Token(bearer) => bearer.renew(now_ms, self.duration_s),
        };
        let claims = claims.ok_or_else(|| refused("invalid_grant", "Sign in again with an access key."))?;
        let (token, _) = sign(inner, &claims).await?;
        Ok(json!({
            "access_token": token,
            "token_type": "bearer",
            "expires_in": self.duration_s,
            "issued_token_type": ACCESS_TOKEN,
            // No scope narrows a token, and section 3.3 wants a client to be told so.
            "scope": "catalog",
        }))
    }
}

impl Holder {
    /// Returns its credential, and the id of the access key behind that.
    pub fn credential(&self) -> (&Arc<Credential>, &str) {
        match self {
            Holder::Key(key) => (key, &*key.access_key),
            Holder::Token(bearer) => (&bearer.credential, bearer.access_key()),
        }
    }
}
