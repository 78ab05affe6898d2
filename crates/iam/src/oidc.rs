//! Verifies identity tokens of OpenID Connect issuers. The caller fetches the issuers' keys, by implementing
//! [`Issuers`].

use crate::keys::BoxFuture;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

pub use jsonwebtoken::Algorithm;

/// Longest identity token, in bytes.
pub const WEB_TOKEN_BYTES_MAX: usize = 20_000;
/// Most keys of an issuer.
pub const ISSUER_KEYS_MAX: usize = 100;
/// By how many seconds an issuer's clock may be ahead. Expiry has no allowance.
const ISSUER_AHEAD_S_MAX: f64 = 60.0;
/// Longest subject, in bytes (OpenID Connect Core, section 2).
const SUBJECT_BYTES_MAX: usize = 255;

/// Why an identity token is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WebTokenError {
    /// The token is malformed, forged, or not meant for this use.
    #[error("The web identity token is not valid: {0}.")]
    Invalid(&'static str),
    /// The token is genuine, but too old.
    #[error("The web identity token has expired.")]
    Expired,
    /// The issuer's keys can't be fetched.
    #[error("The keys of the identity provider could not be retrieved.")]
    Unreachable,
}

use WebTokenError::Invalid;

/// The refusal of an issuer that the operator has not named.
pub const UNKNOWN_ISSUER: WebTokenError = Invalid("the gateway's configuration does not name its issuer");
const MALFORMED: WebTokenError = Invalid("it is not a signed JWT with the claims iss, sub, aud and exp");

/// The issuers that the operator trusts.
pub trait Issuers: Send + Sync + 'static {
    /// Returns an issuer's keys. `replaces` is an earlier answer that had no key for a token: newer keys are wanted.
    fn keys<'a>(
        &'a self,
        issuer: &'a str,
        replaces: Option<&'a Arc<KeySet>>,
    ) -> BoxFuture<'a, Result<Arc<KeySet>, WebTokenError>>;
}

/// Reads the name of an algorithm that issuers may use: any with a public key.
pub fn algorithm(name: &str) -> Option<Algorithm> {
    name.parse().ok().filter(|algorithm: &Algorithm| algorithm.family() != AlgorithmFamily::Hmac)
}

/// The public keys of an issuer, and the algorithms that the operator allows it.
pub struct KeySet {
    algorithms: Vec<Algorithm>,
    keys: Vec<(Option<String>, DecodingKey)>,
}

impl KeySet {
    /// Reads the signing keys of a JSON Web Key Set. Keys of other types and uses are skipped, as RFC 7517 asks.
    pub fn parse(document: &Value, algorithms: &[Algorithm]) -> Option<KeySet> {
        let read = |value: &Value| {
            let jwk = Jwk::deserialize(value).ok()?;
            let key = DecodingKey::from_jwk(&jwk).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
            matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature))
                .then_some((jwk.common.key_id, key))
        };
        let listed = document["keys"].as_array().filter(|keys| keys.len() <= ISSUER_KEYS_MAX)?;
        Some(KeySet { algorithms: algorithms.to_vec(), keys: listed.iter().filter_map(read).collect() })
    }

    /// Returns the claims of a token that one of the keys has signed. It need not name an issuer's only key.
    fn open(&self, token: &str, kid: Option<&str>, algorithm: Algorithm) -> Option<Claims> {
        let is_named = |id: &Option<String>| if kid.is_some() { id.as_deref() == kid } else { self.keys.len() == 1 };
        let (_, key) = self.keys.iter().find(|(id, key)| is_named(id) && key.family() == algorithm.family())?;
        // Times and audiences are checked by the callers: the library would read the system's clock.
        let validation = Validation { validate_exp: false, validate_aud: false, ..Validation::new(algorithm) };
        jsonwebtoken::decode(token, key, &validation).ok().map(|data| data.claims)
    }
}

#[derive(Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    aud: Value,
    exp: f64,
    nbf: Option<f64>,
    iat: Option<f64>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// What an issuer has signed. Only [`verify`] makes one.
pub struct WebIdentity(Claims);

impl WebIdentity {
    /// Returns the issuer's URL.
    pub fn issuer(&self) -> &str {
        &self.0.iss
    }

    /// Returns the issuer's name for the holder.
    pub fn subject(&self) -> &str {
        &self.0.sub
    }

    /// Returns the claims other than times, as values of condition keys.
    pub fn claims(&self) -> BTreeMap<String, Vec<String>> {
        let own = [("iss", vec![self.0.iss.clone()]), ("sub", vec![self.0.sub.clone()]), ("aud", strings(&self.0.aud))];
        let others = self.0.others.iter().map(|(name, value)| (name.as_str(), strings(value)));
        others.chain(own).map(|(name, values)| (name.to_owned(), values)).collect()
    }

    /// Returns a claim other than issuer, subject, audience and times.
    pub fn claim(&self, name: &str) -> Option<&Value> {
        self.0.others.get(name)
    }
}

/// Returns a claim's string, number or Boolean as text, or those of its array.
pub(crate) fn strings(value: &Value) -> Vec<String> {
    let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    };
    values.iter().filter_map(text).collect()
}

/// Verifies a token's signature and times. Its audience is for the account to judge.
///
/// # Errors
/// See [`WebTokenError`].
pub async fn verify(issuers: &dyn Issuers, token: &str, now_ms: u64) -> Result<WebIdentity, WebTokenError> {
    let header = jsonwebtoken::decode_header(token).map_err(|_| MALFORMED)?;
    // The unverified issuer only selects the keys. Keys and addresses in the header are never used.
    let Claims { iss, .. } = jsonwebtoken::dangerous::insecure_decode_claims(token).map_err(|_| MALFORMED)?;
    let keys = issuers.keys(&iss, None).await?;
    if !keys.algorithms.contains(&header.alg) || header.crit.is_some() {
        return Err(Invalid("its algorithm or a critical extension is not allowed"));
    }
    let open = |keys: &KeySet| keys.open(token, header.kid.as_deref(), header.alg);
    let mut claims = open(&keys);
    if claims.is_none() {
        let newer = issuers.keys(&iss, Some(&keys)).await?;
        claims = Some(newer).filter(|newer| !Arc::ptr_eq(newer, &keys)).and_then(|newer| open(&newer));
    }
    let claims = claims.ok_or(Invalid("no key of its issuer has signed it"))?;
    let now_s = now_ms as f64 / 1000.0;
    if claims.exp <= now_s {
        return Err(WebTokenError::Expired);
    }
    if [claims.nbf, claims.iat].into_iter().flatten().any(|from| from > now_s + ISSUER_AHEAD_S_MAX) {
        return Err(Invalid("its time has not begun"));
    }
    if !(1..=SUBJECT_BYTES_MAX).contains(&claims.sub.len()) || claims.sub.contains(char::is_control) {
        return Err(MALFORMED);
    }
    Ok(WebIdentity(claims))
}
