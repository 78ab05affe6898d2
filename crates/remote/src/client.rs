//! The client for one S3 endpoint: its connection pool, time-outs and retries.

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
use plinth_env::{Backoff, WallClock};
use plinth_sigv4::Signer;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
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
/// Pauses between the tries of a request.
const BACKOFF: Backoff = Backoff { first_ms: 100, max_ms: 5_000 };
/// How long a key is used before its renewal is asked again.
const RENEW_EVERY: Duration = Duration::from_secs(1);

/// Makes a connection.
pub type Dialer = Arc<dyn Fn() -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync>;

/// Makes a connection for a subdomain, which is empty or ends in a dot.
type SubdomainDialer = Box<dyn Fn(&str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync>;

/// Returns the key that holds now; none to keep the last one.
pub type Renewal = Arc<dyn Fn() -> Option<Credentials> + Send + Sync>;

/// An access key.
#[derive(Clone)]
pub struct Credentials {
    /// Its id.
    pub access_key: String,
    /// Its secret.
    pub secret_key: Zeroizing<String>,
    /// The token of a temporary key.
    pub session_token: Option<Zeroizing<String>>,
}

/// Where an endpoint is, and how to be let in.
#[derive(Clone)]
pub struct Settings {
    /// `https://host[:port]`, or `http://` on loopback.
    pub url: String,
    /// The certificates of the CAs that may sign the endpoint's, PEM. Required for `https`.
    pub ca_pem: Option<String>,
    /// Whether TLS 1.2 is offered beside TLS 1.3.
    pub allow_tls12: bool,
    /// Whether the host names the bucket, as in `bucket.s3.example.com`, instead of the path.
    pub virtual_hosted: bool,
    /// The region that signatures name.
    pub region: String,
    /// The key that signs.
    pub credentials: Credentials,
    /// What replaces a temporary key.
    pub renewal: Option<Renewal>,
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
            allow_tls12: false,
            virtual_hosted: false,
            region: "us-east-1".into(),
            credentials: Credentials {
                access_key: access_key.into(),
                secret_key: Zeroizing::new(secret_key.into()),
                session_token: None,
            },
            renewal: None,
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
    subdomain: String,
    sender: SendRequest<Outgoing>,
    /// Dropping the set closes the connection. Its errors reach the request.
    _driver: JoinSet<hyper::Result<()>>,
}

/// The key in use.
struct Signing {
    signer: Signer,
    session_token: Option<Zeroizing<String>>,
    checked: Instant,
}

impl Signing {
    fn new(key: Credentials, region: &str) -> Self {
        let signer = Signer::new(&key.access_key, &key.secret_key, region);
        Signing { signer, session_token: key.session_token, checked: Instant::now() }
    }
}

struct Shared {
    host: String,
    virtual_hosted: bool,
    dialer: SubdomainDialer,
    clock: WallClock,
    region: String,
    renewal: Option<Renewal>,
    signing: Mutex<Signing>,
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
                let tls = connection::connector(pem, settings.allow_tls12);
                (443, Some(tls.map_err(|error| RemoteError::Invalid(format!("ca_certificate {error}")))?))
            }
            (Some("http"), None) if connection::is_loopback(&host) => (80, None),
            _ => {
                let text = "the URL must be https with ca_certificate, or http on loopback without it";
                return Err(RemoteError::Invalid(text.into()));
            }
        };
        if settings.virtual_hosted && host.parse::<IpAddr>().is_ok() {
            return Err(RemoteError::Invalid("virtual_hosted needs a host name in the URL, not an address".into()));
        }
        let port = uri.port_u16().unwrap_or(port);
        let dialer: SubdomainDialer = Box::new(move |subdomain| {
            let (name, tls) = (format!("{subdomain}{host}"), tls.clone());
            // Names below localhost are this machine (RFC 6761). A resolver might say otherwise, and plain HTTP would leave it.
            let dialled = if connection::is_loopback(&host) { host.clone() } else { name.clone() };
            Box::pin(async move {
                let stream = TcpStream::connect((dialled, port)).await?;
                stream.set_nodelay(true)?;
                connection::secure(&name, stream, tls.as_ref()).await
            })
        });
        Remote::new(settings, clock, dialer)
    }

    /// As [`Remote::open`], over the caller's connections: for endpoints in the same process.
    pub fn with_dialer(settings: &Settings, clock: WallClock, dialer: Dialer) -> Result<Remote, RemoteError> {
        Remote::new(settings, clock, Box::new(move |_| dialer()))
    }

    fn new(settings: &Settings, clock: WallClock, dialer: SubdomainDialer) -> Result<Remote, RemoteError> {
        Ok(Remote(Arc::new(Shared {
            host: settings.uri()?.authority().map(ToString::to_string).unwrap_or_default(),
            virtual_hosted: settings.virtual_hosted,
            dialer,
            clock,
            region: settings.region.clone(),
            renewal: settings.renewal.clone(),
            signing: Mutex::new(Signing::new(settings.credentials.clone(), &settings.region)),
            stall: settings.stall,
            tries: settings.tries,
            idle: Mutex::default(),
        })))
    }

    /// Sends a request and reads its answer. After a transient error it tries again, unless the body is a stream.
    ///
    /// An earlier try may have taken effect: a conditional write may then fail on its own result, and a write to a bucket
    /// with versions may make two.
    pub async fn call(&self, mut request: Request) -> Result<Answer, RemoteError> {
        let mut tries = 1;
        loop {
            let again = request.again().filter(|_| tries < self.0.tries);
            match (self.call_once(request).await, again) {
                (Err(error), Some(again)) if error.is_transient() => request = again,
                (result, _) => return result,
            }
            sleep(BACKOFF.pause(tries - 1)).await;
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
        let subdomain = shared.virtual_hosted.then(|| request.subdomain()).flatten().unwrap_or_default();
        let request = self.sign(request, &subdomain, progress.clone())?;
        let connection = timeout(CONNECT_TIME_MAX, self.connection(&subdomain)).await;
        let connection = connection.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let mut connection =
            connection.map_err(|error| RemoteError::Unreachable(format!("{subdomain}{}: {error}", shared.host)))?;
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

    fn sign(
        &self,
        mut request: Request,
        subdomain: &str,
        progress: Arc<Progress>,
    ) -> Result<http::Request<Outgoing>, RemoteError> {
        let shared = &self.0;
        let mut signing = locked(&shared.signing);
        if let Some(renewal) = shared.renewal.as_ref().filter(|_| signing.checked.elapsed() >= RENEW_EVERY) {
            match renewal() {
                Some(key) => *signing = Signing::new(key, &shared.region),
                None => signing.checked = Instant::now(),
            }
        }
        if let Some(token) = &signing.session_token {
            request = request.header("x-amz-security-token", token.as_str());
        }
        request.sign(&mut signing.signer, subdomain, &shared.host, (shared.clock)(), progress)
    }

    async fn connection(&self, subdomain: &str) -> io::Result<Connection> {
        while let Some(mut connection) = self.take_idle(subdomain) {
            if connection.sender.ready().await.is_ok() {
                return Ok(connection);
            }
        }
        let stream = (self.0.dialer)(subdomain).await?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Ok(Connection { subdomain: subdomain.into(), sender, _driver: driver })
    }

    fn take_idle(&self, subdomain: &str) -> Option<Connection> {
        let mut idle = locked(&self.0.idle);
        idle.retain(|(since, _)| since.elapsed() < IDLE_TIME_MAX);
        let at = idle.iter().rposition(|(_, connection)| connection.subdomain == subdomain)?;
        Some(idle.remove(at).1)
    }
}
