//! Fetches and caches the keys of the OpenID Connect issuers that the configuration names.
//!
//! No request of a tenant makes a gateway connect anywhere else. Redirects are not followed.

use bytes::Bytes;
use http::Request;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::oidc::{self, Algorithm, Issuers, KeySet, UNKNOWN_ISSUER, WebTokenError};
use plinth_local::tls::connector;
use plinth_remote::connection::{self, AnyError};
use plinth_transport::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

/// How long fetching both may take.
const FETCH_TIME_MAX: Duration = Duration::from_secs(5);
/// Least time between two fetches from one issuer.
const FETCH_PAUSE: Duration = Duration::from_secs(5);
/// Age at which keys are fetched again.
const KEYS_FRESH_FOR: Duration = Duration::from_secs(300);
/// Age up to which they are used while the issuer does not answer.
const KEYS_AGE_MAX: Duration = Duration::from_secs(3600);

/// An OpenID Connect issuer whose tokens accounts may trust.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IssuerSection {
    /// The issuer, exactly as its tokens name it: `https`, or `http` on loopback.
    pub url: String,
    /// The algorithms that its tokens may be signed with.
    pub algorithms: Vec<String>,
    /// The certificates of the CAs that may sign its HTTPS certificate, PEM. Required for `https`.
    pub ca_certificate: Option<PathBuf>,
}

/// The issuers of a gateway's configuration.
pub struct PinnedIssuers(Vec<Arc<Issuer>>);

struct Issuer {
    url: String,
    algorithms: Vec<Algorithm>,
    /// Absent for an issuer on loopback that speaks plain HTTP.
    tls: Option<TlsConnector>,
    keys: watch::Sender<Option<(Instant, Arc<KeySet>)>>,
    /// Held during a fetch; when the last one ended.
    fetched: Arc<Mutex<Option<Instant>>>,
}

impl PinnedIssuers {
    /// Checks the settings and reads the CAs' certificates. Keys are fetched when a token needs them.
    pub fn open(sections: &[IssuerSection]) -> Result<Self, Error> {
        let open = |section: &IssuerSection| {
            let is_twice = sections.iter().filter(|other| other.url == section.url).count() > 1;
            let issuer = if is_twice { Err("it is named twice".into()) } else { Issuer::open(section) };
            let text = |error| format!("gateway.oidc_issuers: {}: {error}", section.url);
            issuer.map(Arc::new).map_err(|error| Error::new(ErrorCode::Configuration, text(error)))
        };
        sections.iter().map(open).collect::<Result<_, _>>().map(PinnedIssuers)
    }
}

impl Issuers for PinnedIssuers {
    fn keys<'a>(
        &'a self,
        issuer: &'a str,
        replaces: Option<&'a Arc<KeySet>>,
    ) -> BoxFuture<'a, Result<Arc<KeySet>, WebTokenError>> {
        Box::pin(async move {
            let issuer = self.0.iter().find(|known| known.url == issuer).ok_or(UNKNOWN_ISSUER)?;
            let is_new = |keys: &Arc<KeySet>| replaces.is_none_or(|old| !Arc::ptr_eq(old, keys));
            if let Some(keys) = issuer.cached(KEYS_FRESH_FOR).filter(is_new) {
                return Ok(keys);
            }
            issuer.clone().refresh().await;
            issuer.cached(KEYS_AGE_MAX).ok_or(WebTokenError::Unreachable)
        })
    }
}

impl Issuer {
    fn open(section: &IssuerSection) -> Result<Issuer, AnyError> {
        let algorithms: Option<Vec<_>> = section.algorithms.iter().map(|name| oidc::algorithm(name)).collect();
        let algorithms = algorithms
            .filter(|algorithms| !algorithms.is_empty())
            .ok_or("algorithms must be some of RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA")?;
        let tls = section.ca_certificate.as_deref().map(connector).transpose()?;
        let keys = watch::Sender::new(None);
        let issuer = Issuer { url: section.url.clone(), algorithms, tls, keys, fetched: Arc::default() };
        connection::address(&section.url.parse()?, issuer.tls.is_some())?;
        Ok(issuer)
    }

    fn cached(&self, age_max: Duration) -> Option<Arc<KeySet>> {
        self.keys.borrow().as_ref().filter(|(at, _)| at.elapsed() < age_max).map(|(_, keys)| keys.clone())
    }

    async fn refresh(self: Arc<Self>) {
        let mut fetched = self.fetched.clone().lock_owned().await;
        if fetched.is_some_and(|at| at.elapsed() < FETCH_PAUSE) {
            return;
        }
        // In a task of its own, so that a client that hangs up neither cancels the fetch nor avoids the pause.
        let fetching = tokio::spawn(async move {
            match tokio::time::timeout(FETCH_TIME_MAX, self.fetch()).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(keys) => drop(self.keys.send_replace(Some((Instant::now(), Arc::new(keys))))),
                Err(error) => tracing::warn!(event = "oidc_failed", issuer = self.url, %error, "keys not fetched"),
            }
            *fetched = Some(Instant::now());
        });
        let _ = fetching.await;
    }

    async fn fetch(&self) -> Result<KeySet, AnyError> {
        let discovery =
            self.get(&format!("{}/.well-known/openid-configuration", self.url.trim_end_matches('/'))).await?;
        if discovery["issuer"] != self.url {
            return Err("the discovery document names another issuer".into());
        }
        let keys = self.get(discovery["jwks_uri"].as_str().ok_or("the discovery document has no jwks_uri")?).await?;
        Ok(KeySet::parse(&keys, &self.algorithms).ok_or("the key set is malformed or has too many keys")?)
    }

    async fn get(&self, url: &str) -> Result<Value, AnyError> {
        let body = connection::fetch(Request::get(url).body(Bytes::new())?, self.tls.as_ref(), FETCH_TIME_MAX).await?;
        Ok(serde_json::from_slice(&body)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_settings_are_refused() {
        let opens = |url: &str, algorithms: &[&str]| {
            let algorithms = algorithms.iter().map(ToString::to_string).collect();
            PinnedIssuers::open(&[IssuerSection { url: url.into(), algorithms, ca_certificate: None }]).is_ok()
        };
        assert!(opens("http://127.0.0.1:1/realm", &["RS256", "EdDSA"]) && opens("http://[::1]", &["ES256"]));
        for url in ["http://id.example.com", "http://127.0.0.1@id.example.com", "https://id.example.com", "localhost"] {
            assert!(!opens(url, &["RS256"]), "{url}");
        }
        for algorithms in [&[][..], &["none"], &["RS256", "HS256"]] {
            assert!(!opens("http://localhost", algorithms), "{algorithms:?}");
        }
    }
}
