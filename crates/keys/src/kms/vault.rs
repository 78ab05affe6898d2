//! The Vault provider of the KMS, which uses Vault's transit engine. Each request has its own connection, and redirects
//! are not followed.

use super::settings::VaultSection;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use plinth_iam::keys::BoxFuture;
use plinth_iam::kms::{BadKey, Kms, KmsError, SecretKey};
use plinth_local::files;
use plinth_local::tls::connector;
use plinth_remote::connection::{connect, is_loopback};
use serde::Deserialize;
use serde_json::json;
use std::path::PathBuf;
use tokio::sync::Semaphore;
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

/// Largest answer in bytes. That about a key lists its versions.
const ANSWER_BYTES_MAX: usize = 256 << 10;
/// Requests that are under way at once.
const REQUESTS_MAX: usize = 16;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Transit {
    engine: Uri,
    host: String,
    port: u16,
    /// Absent for an agent on loopback that speaks plain HTTP.
    tls: Option<TlsConnector>,
    token_file: PathBuf,
    turns: Semaphore,
}

/// The body of an answer. Neither it nor an error about it is shown: it may repeat what was sent.
#[derive(Default, Deserialize)]
struct Body {
    errors: Option<Vec<String>>,
    data: Option<Data>,
}

#[derive(Deserialize)]
struct Data {
    ciphertext: Option<String>,
    plaintext: Option<String>,
}

fn unavailable(text: impl ToString) -> KmsError {
    KmsError::Unavailable(text.to_string())
}

fn unexpected(what: &str, status: StatusCode) -> KmsError {
    unavailable(format!("Vault has answered {what} with {status}"))
}

impl Transit {
    pub(super) fn open(settings: &VaultSection) -> Result<Transit, KmsError> {
        let engine: Uri = settings.url.parse().map_err(unavailable)?;
        let host = engine.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let (port, tls) = match (engine.scheme_str(), &settings.ca_certificate) {
            (Some("https"), Some(file)) => (443, Some(connector(file).map_err(unavailable)?)),
            (Some("http"), None) if is_loopback(&host) => (80, None),
            _ => return Err(unavailable("the URL must be https with ca_certificate, or http on loopback without it")),
        };
        if !engine.path().starts_with("/v1/") || engine.query().is_some() || settings.url.contains('@') {
            return Err(unavailable("the URL must have a host and the path of the engine, such as /v1/transit"));
        }
        let (port, token_file) = (engine.port_u16().unwrap_or(port), settings.token_file.clone());
        Ok(Transit { engine, host, port, tls, token_file, turns: Semaphore::new(REQUESTS_MAX) })
    }

    async fn token(&self) -> Result<HeaderValue, AnyError> {
        let file = self.token_file.clone();
        let line = tokio::task::spawn_blocking(move || files::read_secret_text(&file)).await?;
        let line = line.map_err(|error| format!("{}: {error}", self.token_file.display()))?;
        let line = line.trim();
        if line.is_empty() || line.contains(char::is_control) {
            return Err(format!("{}: it must hold one line", self.token_file.display()).into());
        }
        let mut token = HeaderValue::from_maybe_shared(Bytes::from_owner(Zeroizing::new(line.as_bytes().to_vec())))?;
        token.set_sensitive(true);
        Ok(token)
    }

    async fn exchange(&self, method: Method, path: &str, body: Bytes) -> Result<(StatusCode, Body), AnyError> {
        let _turn = self.turns.acquire().await?;
        let request = Request::builder()
            .method(method)
            .uri(format!("{}/{path}", self.engine.path().trim_end_matches('/')))
            .header(header::HOST, self.engine.authority().map_or("", |authority| authority.as_str()))
            .header(header::USER_AGENT, "Plinth")
            .header(header::CONTENT_TYPE, "application/json")
            .header("x-vault-token", self.token().await?)
            .body(Full::new(body))?;
        let stream = connect(&self.host, self.port, self.tls.as_ref()).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // Dropping the set closes the connection. Its errors reach the request.
        let mut driver = tokio::task::JoinSet::new();
        driver.spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?.to_bytes();
        Ok((head.status, serde_json::from_slice(&Zeroizing::new(Vec::from(body))).unwrap_or_default()))
    }

    async fn ask(&self, method: Method, path: String, body: Bytes) -> Result<(StatusCode, Body), KmsError> {
        self.exchange(method, &path, body).await.map_err(|error| unavailable(format!("{}: {error}", self.engine)))
    }

    async fn send_command(&self, what: &str, method: Method, path: String, body: &'static str) -> Result<(), KmsError> {
        let (status, _) = self.ask(method, path, body.into()).await?;
        if status.is_success() { Ok(()) } else { Err(unexpected(what, status)) }
    }

    async fn has(&self, name: &str) -> Result<bool, KmsError> {
        match self.ask(Method::GET, format!("keys/{name}"), Bytes::new()).await? {
            (StatusCode::OK, Body { data: Some(_), .. }) => Ok(true),
            // Where no engine is mounted, there is an error in the list; a proxy's page has no list.
            (StatusCode::NOT_FOUND, Body { errors: Some(errors), .. }) if errors.is_empty() => Ok(false),
            (status, _) => Err(unexpected("the question for a key", status)),
        }
    }

    async fn require(&self, name: &str) -> Result<(), KmsError> {
        self.has(name).await?.then_some(()).ok_or_else(|| KmsError::NoSuchKey(name.into()))
    }
}

impl Kms for Transit {
    fn create<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), KmsError>> {
        let key = r#"{"type":"aes256-gcm96","exportable":false,"allow_plaintext_backup":false}"#;
        Box::pin(self.send_command("the creation of a key", Method::POST, format!("keys/{name}"), key))
    }

    fn wrap<'a>(&'a self, name: &'a str, key: &'a SecretKey) -> BoxFuture<'a, Result<Bytes, KmsError>> {
        Box::pin(async move {
            // Vault would make a key that is missing, if the token's policy lets it.
            self.require(name).await?;
            let text = Zeroizing::new(STANDARD.encode(key.expose()));
            let body = Zeroizing::new([br#"{"plaintext":""#, text.as_bytes(), br#""}"#].concat());
            match self.ask(Method::POST, format!("encrypt/{name}"), Bytes::from_owner(body)).await? {
                (StatusCode::OK, Body { data: Some(Data { ciphertext: Some(text), .. }), .. }) => Ok(text.into()),
                (status, _) => Err(unexpected("encrypt", status)),
            }
        })
    }

    fn unwrap_key<'a>(&'a self, name: &'a str, wrapped: &'a [u8]) -> BoxFuture<'a, Result<SecretKey, KmsError>> {
        Box::pin(async move {
            let body = json!({"ciphertext": std::str::from_utf8(wrapped).map_err(|_| BadKey::Unwrap)?});
            match self.ask(Method::POST, format!("decrypt/{name}"), body.to_string().into()).await? {
                (StatusCode::OK, Body { data: Some(Data { plaintext: Some(text), .. }), .. }) => {
                    let bytes = STANDARD.decode(Zeroizing::new(text).as_bytes()).map_err(|_| BadKey::Length)?;
                    Ok(SecretKey::new(&Zeroizing::new(bytes))?)
                }
                (StatusCode::BAD_REQUEST, Body { errors: Some(errors), .. })
                    if errors.iter().any(|error| error.contains("too old")) =>
                {
                    Err(unavailable(format!(
                        "Vault refuses an older version of {name}: lower its min_decryption_version"
                    )))
                }
                (StatusCode::BAD_REQUEST, _) => self.require(name).await.and(Err(BadKey::Unwrap.into())),
                (status, _) => Err(unexpected("decrypt", status)),
            }
        })
    }

    fn destroy<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), KmsError>> {
        Box::pin(async move {
            if !self.has(name).await? {
                return Ok(());
            }
            let (what, allow) = ("the deletion of a key", r#"{"deletion_allowed":true}"#);
            self.send_command(what, Method::POST, format!("keys/{name}/config"), allow).await?;
            self.send_command(what, Method::DELETE, format!("keys/{name}"), "").await
        })
    }
}
