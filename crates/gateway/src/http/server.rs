//! The gateway's HTTP/1.1 server: accepts connections within limits, serves them, and shuts down gracefully.

use http::{HeaderMap, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use plinth_transport::trace;
use std::collections::HashMap;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_rustls::rustls::ProtocolVersion;

use crate::config::GatewayConfig;
use crate::error::{Code, S3Result};
use crate::fairness::body_budget::slow_down;
use crate::gateway::{DRAIN_BYTES_MAX, Gateway, Origin};
use crate::http::guard::{Guarded, Watch};
use crate::http::head::HEADER_COUNT_MAX;
use crate::http::proxies::{Forwarded, is_proxy};
use crate::xml::Writer;
use plinth_transport::{BoxFuture, HandshakeGate, Pass, refuse_plain_http, source_of};

/// How long a TLS handshake may take.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a closing connection waits for the client to stop sending, so that the last answer is
/// not lost to a reset.
const LINGER_TIME_MAX: Duration = Duration::from_secs(2);
/// TLS handshakes that the socket begins per second; each address gets three quarters. More than one address may have
/// connections, so that clients behind one address can all come at once, as after a restart.
const HANDSHAKES_PER_SECOND_MAX: u32 = 2_000;
/// How often refused connections are told of.
const REFUSALS_TOLD_EVERY: Duration = Duration::from_secs(10);
/// How long a gateway that stops waits for its access logs to be delivered.
const LAST_DELIVERY_TIME_MAX: Duration = Duration::from_secs(4);
/// Pause after the listener failed, typically for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// hyper's read buffer of one connection: the memory of a body that nobody takes.
const READ_BUFFER_BYTES_MAX: usize = 256 << 10;
/// Bytes that the kernel keeps for a connection before it can send them. Otherwise each slow download would hold 4 MiB there.
const UNSENT_BYTES_MAX: u32 = 512 << 10;

/// Serves S3 on a listener until `shutdown` is ready; then takes no more connections, lets requests
/// in flight finish within the configured time, delivers the access logs, and returns.
pub fn serve(
    listener: TcpListener,
    tls: Option<tokio_rustls::TlsAcceptor>,
    gateway: Gateway,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, ()> {
    serve_boxed(listener, tls, gateway, Box::pin(shutdown))
}

/// Neither generic nor `async`, so that the path of a request is compiled in this crate, and not again in each caller's.
#[inline(never)]
fn serve_boxed(
    listener: TcpListener,
    tls: Option<tokio_rustls::TlsAcceptor>,
    gateway: Gateway,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (stop_log, log_stopped) = oneshot::channel();
        let log =
            tokio::spawn(gateway.inner.access_log.clone().run(gateway.inner.config.access_log_every, log_stopped));
        serve_connections(listener, tls, gateway, shutdown).await;
        drop(stop_log);
        if tokio::time::timeout(LAST_DELIVERY_TIME_MAX, log).await.is_err() {
            tracing::warn!("the last lines of access logs may not have been delivered");
        }
    })
}

async fn serve_connections(
    listener: TcpListener,
    tls: Option<tokio_rustls::TlsAcceptor>,
    gateway: Gateway,
    shutdown: impl Future<Output = ()> + Send,
) {
    // Connections inherit it from their listener.
    if let Err(error) = socket2::SockRef::from(&listener).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
        tracing::warn!(%error, "the kernel's buffers for slow downloads can't be bounded");
    }
    let (stop, stopped) = watch::channel(false);
    let stopping = Arc::new(AtomicBool::new(false));
    let sources = Sources::default();
    // Of connections half open there may be as many as of connections: `Sources` bounds each address.
    let at_once_max = u32::try_from(gateway.inner.config.connections_max).unwrap_or(u32::MAX);
    let gate = HandshakeGate::with_bounds(HANDSHAKES_PER_SECOND_MAX, at_once_max);
    let mut connections = JoinSet::new();
    // A flood must not fill the log: one line for all that was refused since the last.
    let (mut refused, mut told) = (0u64, None::<Instant>);
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        let accepted = tokio::select! {
            () = &mut shutdown => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let config = &gateway.inner.config;
        // A proxy connects for many clients: their requests count instead.
        let clients = is_proxy(&config.trusted_proxies, address.ip()).then(|| sources.clone());
        let max = if clients.is_some() { usize::MAX } else { config.connections_per_source_max };
        let place = sources.enter(address.ip(), max);
        let place = place.filter(|_| connections.len() < config.connections_max);
        let pass = match (&place, &tls) {
            (Some(_), Some(_)) => gate.admit(address.ip(), Instant::now()).map(Some),
            _ => Some(None),
        };
        // Beyond the limits the connection is closed at once: clients try again.
        let (Some(place), Some(pass)) = (place, pass) else {
            refused += 1;
            if told.is_none_or(|told| told.elapsed() >= REFUSALS_TOLD_EVERY) {
                tracing::warn!(source = %address.ip(), refused, "too many connections");
                (told, refused) = (Some(Instant::now()), 0);
            }
            continue;
        };
        let (gateway, tls, stopped) = (gateway.clone(), tls.clone(), stopped.clone());
        let stopping = Arc::clone(&stopping);
        connections.spawn(async move {
            let _place = place;
            accept(stream, tls, pass, clients, gateway, stopped, stopping).await;
        });
    }
    drop(listener);
    stopping.store(true, Ordering::Relaxed);
    stop.send_replace(true);
    let all = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(gateway.inner.config.drain, all).await.is_err() {
        tracing::warn!("aborting requests that are still in flight");
        connections.shutdown().await;
    }
}

async fn accept(
    stream: TcpStream,
    tls: Option<tokio_rustls::TlsAcceptor>,
    pass: Option<Pass>,
    clients: Option<Sources>,
    gateway: Gateway,
    stopped: watch::Receiver<bool>,
    stopping: Arc<AtomicBool>,
) {
    // Head and body may leave in two writes: without this, small answers wait 40 ms for an
    // acknowledgement.
    let (Ok(()), Ok(source)) = (stream.set_nodelay(true), stream.peer_addr()) else { return };
    let watch = Arc::new(Watch::default());
    let encrypted = tls.is_some();
    let origin = |tls_version| Arc::new(Origin { watch, encrypted, tls_version, address: source.ip(), stopping });
    match tls {
        None => serve_stream(stream, origin(None), clients, gateway, stopped).await,
        Some(acceptor) => {
            let handshake = async {
                let stream = refuse_plain_http(stream, "application/xml", plain_http_error).await?;
                acceptor.accept(stream).await
            };
            let shaken = tokio::time::timeout(HANDSHAKE_TIME_MAX, handshake).await;
            drop(pass);
            match shaken {
                Ok(Ok(stream)) => {
                    // rustls speaks these two only.
                    let is_newest = stream.get_ref().1.protocol_version() == Some(ProtocolVersion::TLSv1_3);
                    let version = if is_newest { "1.3" } else { "1.2" };
                    serve_stream(stream, origin(Some(version)), clients, gateway, stopped).await;
                }
                Ok(Err(error)) => tracing::debug!(%error, "handshake failed"),
                Err(_) => tracing::debug!("handshake timed out"),
            }
        }
    }
}

/// Returns the S3 error document for a client that speaks plain HTTP to the HTTPS port.
fn plain_http_error() -> Vec<u8> {
    let error = Code::InvalidRequest.with(
        "This port speaks only HTTPS. Use https://, and trust the CA file, for example by AWS_CA_BUNDLE: plinth init \
         writes s3-ca.crt into the operator's folder. For gateways without TLS, give plinth init cluster --plain-http.",
    );
    let mut xml = Writer::document(512);
    error.write_xml(&mut xml, "/", "", "");
    xml.into_vec()
}

/// Serves S3 on one connection within this process, until the client closes it. The simulator has no sockets.
pub fn serve_pipe(pipe: tokio::io::DuplexStream, gateway: Gateway) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let address = std::net::Ipv4Addr::LOCALHOST.into();
        let origin =
            Origin { watch: Arc::default(), encrypted: true, tls_version: None, address, stopping: Arc::default() };
        let (_running, stopped) = watch::channel(false);
        serve_stream(pipe, Arc::new(origin), None, gateway, stopped).await;
    })
}

/// Serves one connection over any stream. One from a trusted proxy has `clients`, where its requests count.
async fn serve_stream(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    origin: Arc<Origin>,
    clients: Option<Sources>,
    gateway: Gateway,
    mut stopped: watch::Receiver<bool>,
) {
    let io = TokioIo::new(Guarded::new(stream, Arc::clone(&origin.watch), gateway.inner.config.patience));
    let service = service_fn(|request: Request<Incoming>| {
        // Read here, not in the future: what the guard says belongs to this very head.
        let mut refusal = origin.watch.refusal();
        origin.watch.set_busy(true);
        let (gateway, mut origin, mut place) = (gateway.clone(), Arc::clone(&origin), None);
        if let Some(clients) = clients.as_ref().filter(|_| refusal.is_none()) {
            match enter_forwarded(Arc::make_mut(&mut origin), request.headers(), clients, &gateway.inner.config) {
                Ok(entered) => place = entered,
                Err(error) => refusal = Some(error),
            }
        }
        Box::pin(async move {
            let span = gateway.begin_span(request.headers()).map(Box::new);
            let context = span.as_ref().map(|span| span.context());
            let mut answer = std::pin::pin!(gateway.handle(request, &origin, refusal, span));
            let mut response = poll_fn(|cx| trace::poll_within(context, || answer.as_mut().poll(cx))).await;
            response.body_mut().trace = context;
            super::spelling::apply(&mut response);
            if let Some(place) = place {
                response.body_mut().hold(place);
            }
            Ok::<_, Infallible>(response)
        })
    });
    let mut builder = http1::Builder::new();
    builder.header_read_timeout(None).max_headers(HEADER_COUNT_MAX).max_buf_size(READ_BUFFER_BYTES_MAX).writev(true);
    let mut connection = builder.serve_connection(io, service);
    let served = tokio::select! {
        served = poll_fn(|cx| connection.poll_without_shutdown(cx)) => Some(served),
        _ = stopped.wait_for(|stopped| *stopped) => None,
    };
    let served = match served {
        Some(served) => served,
        None => {
            Pin::new(&mut connection).graceful_shutdown();
            poll_fn(|cx| connection.poll_without_shutdown(cx)).await
        }
    };
    if let Err(error) = served {
        tracing::debug!(%error, "connection ended");
        // An answer that broke off must not look like one that ended: no orderly close follows.
        return;
    }
    linger(connection.into_parts().io.into_inner().into_inner()).await;
}

/// Puts the client that a trusted proxy names in the proxy's stead, and counts the request like a connection of its own.
fn enter_forwarded(
    origin: &mut Origin,
    headers: &HeaderMap,
    clients: &Sources,
    config: &GatewayConfig,
) -> S3Result<Option<Place>> {
    let forwarded = Forwarded::read(&config.trusted_proxies, headers)?;
    if let Some(encrypted) = forwarded.encrypted {
        (origin.encrypted, origin.tls_version) = (encrypted, None);
    }
    origin.address = forwarded.address.unwrap_or(origin.address);
    if is_proxy(&config.trusted_proxies, origin.address) {
        return Ok(None);
    }
    clients.enter(origin.address, config.connections_per_source_max).map(Some).ok_or_else(slow_down)
}

/// Closes our side and takes a little of what the client still sends (H2).
async fn linger<T: AsyncRead + AsyncWrite + Unpin>(mut stream: T) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let mut left = DRAIN_BYTES_MAX as usize;
    let mut space = [0u8; 8 << 10];
    let _ = tokio::time::timeout(LINGER_TIME_MAX, async {
        while left > 0 {
            match stream.read(&mut space).await {
                Ok(0) | Err(_) => return,
                Ok(count) => left = left.saturating_sub(count),
            }
        }
    })
    .await;
}

/// Counts connections by address; of IPv6 the 64 bits in front count, as everywhere.
#[derive(Clone, Default)]
struct Sources {
    counts: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// One connection's place; given back when dropped.
struct Place {
    sources: Sources,
    address: IpAddr,
}

impl Sources {
    fn enter(&self, address: IpAddr, max: usize) -> Option<Place> {
        let address = source_of(address);
        let mut counts = self.counts.lock().expect("no holder of this lock panics");
        let count = counts.entry(address).or_default();
        if *count >= max {
            return None;
        }
        *count += 1;
        Some(Place { sources: self.clone(), address })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counts = self.sources.counts.lock().expect("no holder of this lock panics");
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_ipv6_network_share_their_connections() {
        let sources = Sources::default();
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        let first = sources.enter(address("2001:db8::1"), 2).expect("free");
        let _second = sources.enter(address("2001:db8::ffff:1"), 2).expect("free");
        assert!(sources.enter(address("2001:db8:0:0:7::1"), 2).is_none(), "the same /64");
        let _other = sources.enter(address("2001:db8:0:1::1"), 2).expect("another /64");
        drop(first);
        let _again = sources.enter(address("2001:db8:0:0:7::1"), 2).expect("free again");
        let _mapped = sources.enter(address("::ffff:10.0.0.1"), 1).expect("free");
        assert!(sources.enter(address("10.0.0.1"), 1).is_none(), "the same IPv4 address");
    }
}
