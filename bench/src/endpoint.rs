//! `Endpoint`: the address and keys of an S3 server under test.

use plinth_remote::{Dialer, Remote, Settings, connection};
use std::sync::Arc;

/// An S3 server as its clients see it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// `http://HOST:PORT` or `https://HOST:PORT`.
    pub url: String,
    /// The CA that has signed the certificate of an `https` endpoint, PEM.
    pub ca_pem: Option<String>,
    /// Access key id.
    pub access_key: String,
    /// Secret key.
    pub secret_key: String,
    /// Region to sign for.
    pub region: String,
}

impl Endpoint {
    /// Names an endpoint of the region `us-east-1`.
    pub fn new(url: &str, ca_pem: Option<String>, access_key: &str, secret_key: &str) -> Endpoint {
        let (access_key, secret_key) = (access_key.into(), secret_key.into());
        Endpoint { url: url.into(), ca_pem, access_key, secret_key, region: "us-east-1".into() }
    }

    /// Makes a client. Unlike the product's own, it speaks plain HTTP to any host: its bodies are random bytes.
    ///
    /// # Errors
    /// When the URL or the CA is malformed, or `https` lacks a CA.
    pub fn client(&self) -> Result<Remote, String> {
        let wrong = |why: &dyn std::fmt::Display| format!("endpoint {}: {why}", self.url);
        let uri: http::Uri = self.url.parse().map_err(|error| wrong(&error))?;
        let (port, tls) = match (uri.scheme_str(), &self.ca_pem) {
            (Some("http"), _) => (80, None),
            (Some("https"), Some(pem)) => {
                let tls = connection::connector(pem, true);
                (443, Some(tls.map_err(|error| wrong(&format!("the CA file {error}")))?))
            }
            _ => return Err(wrong(&"wanted http://HOST:PORT, or https://HOST:PORT with --ca-file")),
        };
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = uri.port_u16().unwrap_or(port);
        let dialer: Dialer = Arc::new(move || {
            let (host, tls) = (host.clone(), tls.clone());
            Box::pin(async move { connection::connect(&host, port, tls.as_ref()).await })
        });
        let settings =
            Settings { region: self.region.clone(), ..Settings::new(&self.url, &self.access_key, &self.secret_key) };
        Remote::with_dialer(&settings, Arc::new(now_ms), dialer).map_err(|error| wrong(&error))
    }
}

// Signatures need the wall clock.
#[allow(clippy::disallowed_methods)]
fn now_ms() -> u64 {
    time::OffsetDateTime::now_utc().unix_timestamp() as u64 * 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_that_can_never_work_is_refused_with_the_reason() {
        let refusal = |url, ca: Option<&str>| Endpoint::new(url, ca.map(Into::into), "a", "b").client().err();
        assert_eq!(refusal("http://192.0.2.1:9000/", None), None);
        assert!(refusal("https://127.0.0.1:9000", None).unwrap().contains("--ca-file"));
        assert!(refusal("https://127.0.0.1:9000", Some("text")).unwrap().contains("holds no certificate"));
        assert!(refusal("127.0.0.1:9000", None).unwrap().contains("wanted http://HOST:PORT"));
        assert!(refusal("http://127.0.0.1:9000/bucket", None).unwrap().contains("at most a port"));
    }
}
