//! An endpoint with its connections: sending, waiting and repeating.

use crate::body::{Outgoing, Progress};
use crate::connection::{self, Stream};
use crate::error::RemoteError;
use crate::request::Request;
use crate::response::{Answer, Response, broken};
use crate::xml;
use futures_util::future::BoxFuture;
use http::Uri;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use plinth_env::WallClock;
use plinth_sigv4::Signer;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384};
use rustls::crypto::aws_lc_rs::default_provider;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use zeroize::Zeroizing;

/// Connections that are kept while nobody uses them.
const IDLE_CONNECTIONS_MAX: usize = 64;
/// How long they are kept: less than servers keep them.
const IDLE_TIME_MAX: Duration = Duration::from_secs(4);
/// How long making a connection may take.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// Bytes of an error's body that are read.
const ERROR_BYTES_MAX: usize = 64 << 10;
/// The pause before the second try. It doubles.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Makes a connection.
pub type Dialer = Arc<dyn Fn() -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync>;

/// Where an endpoint is, and how to be let in.
#[derive(Clone)]
pub struct Settings {
    /// `https://host[:port]`, or `http://` on loopback.
    pub url: String,
    /// The certificates of the CAs that may sign the endpoint's, PEM. Required for `https`.
    pub ca_pem: Option<String>,
    /// The region that signatures name.
    pub region: String,
    /// The id of the access key.
    pub access_key: String,
    /// Its secret.
    pub secret_key: Zeroizing<String>,
    /// How long an exchange may make no progress.
    pub stall: Duration,
    /// How often [`Remote::call`] tries.
    pub tries: u32,
}

impl Settings {
    /// Returns settings without a CA, for `us-east-1`, with stalls of 60 s and 10 tries, which take about 20 s.
    pub fn new(url: &str, access_key: &str, secret_key: &str) -> Self {
        Settings {
            url: url.into(),
            ca_pem: None,
            region: "us-east-1".into(),
            access_key: access_key.into(),
            secret_key: Zeroizing::new(secret_key.into()),
            stall: Duration::from_secs(60),
            tries: 10,
        }
    }

    fn uri(&self) -> Result<Uri, RemoteError> {
        let uri = self.url.parse::<Uri>().ok();
        let uri = uri.filter(|uri| uri.host().is_some() && uri.path() == "/" && !self.url.contains(['@', '?', '#']));
        // Not repeated: it may hold a password.
        uri.ok_or_else(|| RemoteError::Invalid("the URL must have a scheme, a host and at most a port".into()))
    }
}

struct Connection {
    sender: SendRequest<Outgoing>,
    /// Dropping the set closes the connection. Its errors reach the request.
    _driver: JoinSet<hyper::Result<()>>,
}

struct Shared {
    host: String,
    dialer: Dialer,
    clock: WallClock,
    signer: Mutex<Signer>,
    stall: Duration,
    tries: u32,
    /// The one that was used last is at the end.
    idle: Mutex<Vec<(Instant, Connection)>>,
}

/// An S3 endpoint. Clones share their connections. The caller bounds the requests that are under way.
#[derive(Clone)]
pub struct Remote(Arc<Shared>);

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Remote {
    /// Checks the settings. Connections are made when requests need them.
    pub fn open(settings: &Settings, clock: WallClock) -> Result<Remote, RemoteError> {
        let uri = settings.uri()?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let (port, tls) = match (uri.scheme_str(), &settings.ca_pem) {
            (Some("https"), Some(pem)) => {
                // AES-GCM only, as between nodes.
                let cipher_suites = vec![TLS13_AES_256_GCM_SHA384, TLS13_AES_128_GCM_SHA256];
                let tls = connection::connector(pem, CryptoProvider { cipher_suites, ..default_provider() }.into());
                (443, Some(tls.map_err(|error| RemoteError::Invalid(format!("ca_certificate {error}")))?))
            }
            (Some("http"), None) if connection::is_loopback(&host) => (80, None),
            _ => {
                let text = "the URL must be https with ca_certificate, or http on loopback without it";
                return Err(RemoteError::Invalid(text.into()));
            }
        };
        let port = uri.port_u16().unwrap_or(port);
        let dialer: Dialer = Arc::new(move || {
            let (host, tls) = (host.clone(), tls.clone());
            Box::pin(async move { connection::connect(&host, port, tls.as_ref()).await })
        });
        Remote::with_dialer(settings, clock, dialer)
    }

    /// As [`Remote::open`], over the caller's connections: for endpoints in the same process.
    pub fn with_dialer(settings: &Settings, clock: WallClock, dialer: Dialer) -> Result<Remote, RemoteError> {
        let host = settings.uri()?.authority().map(ToString::to_string).unwrap_or_default();
        let signer = Mutex::new(Signer::new(&settings.access_key, &settings.secret_key, &settings.region));
        let (stall, tries) = (settings.stall, settings.tries);
        Ok(Remote(Arc::new(Shared { host, dialer, clock, signer, stall, tries, idle: Mutex::default() })))
    }

    /// Sends a request and reads its answer. After a transient error it tries again, unless the body is a stream.
    ///
    /// An earlier try may have taken effect: a conditional write may then fail on its own result, and a write to a bucket
    /// with versions may make two.
    pub async fn call(&self, mut request: Request) -> Result<Answer, RemoteError> {
        let (mut pause, mut tries) = (PAUSE_FIRST, 1);
        loop {
            let again = request.again().filter(|_| tries < self.0.tries);
            match (self.call_once(request).await, again) {
                (Err(error), Some(again)) if error.is_transient() => request = again,
                (result, _) => return result,
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
            tries += 1;
        }
    }

    /// Sends a request once and reads its answer.
    pub async fn call_once(&self, request: Request) -> Result<Answer, RemoteError> {
        let (bytes_max, may_fail_late) = (request.answer_bytes_max, request.may_fail_late());
        let answer = self.send(request).await?.whole(bytes_max).await?;
        if may_fail_late && xml::parse(answer.body.trim_ascii()).is_some_and(|root| root.name == "Error") {
            return Err(RemoteError::refused(answer.status, answer.headers, answer.body.trim_ascii()));
        }
        Ok(answer)
    }

    /// Sends a request once, and returns when the head of the answer has come. Any status but 2xx is an error.
    pub async fn send(&self, request: Request) -> Result<Response, RemoteError> {
        let shared = &self.0;
        let progress = Arc::<Progress>::default();
        let request = request.sign(&mut locked(&shared.signer), &shared.host, (shared.clock)(), progress.clone())?;
        let connection = timeout(CONNECT_TIME_MAX, self.connection()).await;
        let connection = connection.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let mut connection =
            connection.map_err(|error| RemoteError::Unreachable(format!("{}: {error}", shared.host)))?;
        let mut exchange = std::pin::pin!(connection.sender.send_request(request));
        let response = loop {
            let sent = progress.bytes.load(Ordering::Relaxed);
            match timeout(shared.stall, &mut exchange).await {
                Ok(Ok(response)) => break response,
                Ok(Err(error)) => {
                    return Err(progress.failure.get().cloned().map_or_else(|| broken(&error), RemoteError::Source));
                }
                Err(_) if progress.bytes.load(Ordering::Relaxed) > sent => {}
                Err(_) => return Err(RemoteError::Broken(format!("no progress for {:?}", shared.stall))),
            }
        };
        // After an early refusal the connection may still be busy with the body.
        let is_reusable = response.status().is_success() || progress.is_complete.load(Ordering::Relaxed);
        let remote = self.clone();
        let release = move || {
            let mut idle = locked(&remote.0.idle);
            if is_reusable && idle.len() < IDLE_CONNECTIONS_MAX {
                idle.push((Instant::now(), connection));
            }
        };
        let response = Response::new(response, shared.stall, Box::new(release));
        if response.status.is_success() {
            return Ok(response);
        }
        let (status, headers) = (response.status, response.headers.clone());
        let body = response.whole(ERROR_BYTES_MAX).await.map(|answer| answer.body).unwrap_or_default();
        Err(RemoteError::refused(status, headers, &body))
    }

    async fn connection(&self) -> io::Result<Connection> {
        while let Some(mut connection) = self.take_idle() {
            if connection.sender.ready().await.is_ok() {
                return Ok(connection);
            }
        }
        let (sender, connection) = handshake(TokioIo::new((self.0.dialer)().await?)).await.map_err(io::Error::other)?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Ok(Connection { sender, _driver: driver })
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = locked(&self.0.idle);
        idle.retain(|(since, _)| since.elapsed() < IDLE_TIME_MAX);
        idle.pop().map(|(_, connection)| connection)
    }
}
