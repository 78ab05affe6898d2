//! The console's listening socket: TLS 1.3, and limits on the resources that a peer can hold before it has signed in.

use crate::capacity::SAMPLE_EVERY_MS;
use crate::console::{Caller, Console, in_file};
use crate::refusal::Refusal;
use crate::{routes, traffic};
use axum::Router;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use plinth_transport::{refuse_plain_http, source_of, tls_provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use std::collections::HashMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

/// Connections at a time, and of these from one address.
const CONNECTIONS_MAX: usize = 1_024;
const CONNECTIONS_OF_ADDRESS_MAX: usize = 32;
/// How long a handshake may take, and the wait for a request's head.
const HEAD_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a connection lasts: a reader that takes nothing is left.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(300);
/// Largest head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// Pause after the listener has failed, typically for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A console with its socket.
pub struct Server {
    console: Arc<Console>,
    listener: TcpListener,
    /// None in a demo.
    tls: Option<TlsAcceptor>,
}

fn acceptor(console: &Console) -> Result<TlsAcceptor, String> {
    let (settings, files) = (&console.settings, &console.world.files);
    let chain = |file: &Path| {
        in_file(
            file,
            CertificateDer::pem_slice_iter(in_file(file, files.read(file))?.as_bytes()).collect::<Result<Vec<_>, _>>(),
        )
    };
    let clients = match &settings.client_ca {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(file) => {
            let mut roots = rustls::RootCertStore::empty();
            chain(file)?.into_iter().try_for_each(|certificate| in_file(file, roots.add(certificate)))?;
            in_file(
                file,
                WebPkiClientVerifier::builder_with_provider(roots.into(), tls_provider())
                    .allow_unauthenticated()
                    .build(),
            )?
        }
    };
    let (certificate, key_file) = (&settings.tls_certificate, &settings.tls_private_key);
    let key =
        in_file(key_file, PrivateKeyDer::from_pem_slice(in_file(key_file, files.read_secret(key_file))?.as_bytes()))?;
    let builder =
        rustls::ServerConfig::builder_with_provider(tls_provider()).with_protocol_versions(&[&rustls::version::TLS13]);
    let builder = in_file(certificate, builder)?.with_client_cert_verifier(clients);
    let mut config = in_file(certificate, builder.with_single_cert(chain(certificate)?, key))?;
    // Each connection shows its certificate anew, so that one that has ended opens none.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config).into())
}

impl Server {
    /// Reads the certificates, and opens the socket.
    pub async fn open(console: Console) -> Result<Server, String> {
        let (tls, address) = (Some(acceptor(&console)?), &console.settings.listen);
        let listener =
            TcpListener::bind(address).await.map_err(|error| format!("can't listen on {address}: {error}"))?;
        Ok(Server { console: Arc::new(console), listener, tls })
    }

    /// Opens the console of a demo on a free port of loopback, without TLS. Also returns the link that signs in once.
    pub async fn of_demo(mut console: Console) -> std::io::Result<(Server, String)> {
        let (listener, (entrance, secret)) = (TcpListener::bind("127.0.0.1:0").await?, crate::demo::Entrance::open());
        (console.settings.url, console.entrance) = (format!("http://{}", listener.local_addr()?), entrance.into());
        let link = format!("{}/demo?{secret}", console.settings.url);
        Ok((Server { console: Arc::new(console), listener, tls: None }, link))
    }

    /// Serves until it is dropped.
    pub async fn run(self) {
        tokio::join!(self.accept(), self.sample_capacity(), self.sample_traffic());
    }

    async fn sample_traffic(&self) {
        loop {
            // The overview names what is wrong with a cluster that does not answer.
            let (sampled, ()) = tokio::join!(self.console.sample_traffic(), tokio::time::sleep(traffic::SAMPLE_EVERY));
            if let Err(refusal) = sampled {
                tracing::debug!(%refusal, "traffic is not sampled");
            }
        }
    }

    async fn sample_capacity(&self) {
        loop {
            if let Err(refusal) = self.console.sample_capacity().await {
                tracing::warn!(%refusal, "capacity is not sampled");
            }
            tokio::time::sleep(Duration::from_millis(SAMPLE_EVERY_MS / 4)).await;
        }
    }

    async fn accept(&self) {
        let (router, places) = (routes::router(self.console.clone()), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        let router = if self.tls.is_some() {
            router
        } else {
            router.layer(axum::middleware::from_fn(crate::demo::plain_cookies))
        };
        // Each connection holds a reference to the entry of its address.
        let mut addresses: HashMap<IpAddr, Arc<()>> = HashMap::new();
        while let Ok(place) = places.clone().acquire_owned().await {
            let Ok((stream, from)) = self.listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            addresses.retain(|_, held| Arc::strong_count(held) > 1);
            let source = source_of(from.ip());
            let held = addresses.entry(source).or_default();
            if Arc::strong_count(held) <= CONNECTIONS_OF_ADDRESS_MAX {
                let (held, serving) = (held.clone(), serve(stream, source, self.tls.clone(), router.clone()));
                tokio::spawn(async move {
                    let _ = tokio::time::timeout(CONNECTION_TIME_MAX, serving).await;
                    drop((place, held));
                });
            }
        }
    }
}

/// Returns the API's error for a client that speaks plain HTTP.
fn plain_http_error() -> Vec<u8> {
    let text = "the console speaks only HTTPS: use https://, and trust the CA file s3-ca.crt that plinth console init \
                has printed. The option --plain-http applies only to gateways";
    Refusal::invalid(text).to_json().to_string().into_bytes()
}

async fn serve(stream: TcpStream, source: IpAddr, tls: Option<TlsAcceptor>, router: Router) {
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else { return answer(Box::new(stream), Caller::of_connection(source, None), router).await };
    let handshake = async {
        let stream = refuse_plain_http(stream, "application/json", plain_http_error).await?;
        tls.accept(stream).await
    };
    let Ok(Ok(stream)) = tokio::time::timeout(HEAD_TIME_MAX, handshake).await else { return };
    let certificate =
        stream.get_ref().1.peer_certificates().and_then(<[_]>::first).map(|leaf| plinth_sigv4::sha256_hex(leaf));
    answer(Box::new(stream), Caller::of_connection(source, certificate), router).await;
}

async fn answer(stream: Box<dyn plinth_remote::connection::Stream>, caller: Caller, router: Router) {
    let routes = TowerToHyperService::new(router);
    let service = service_fn(|mut request: http::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(caller.clone());
        routes.call(request)
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIME_MAX).max_buf_size(HEAD_BYTES_MAX);
    // One request a connection: a sender that hangs up can't pile up work beyond the bounds on connections.
    builder.keep_alive(false).half_close(true);
    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
}
