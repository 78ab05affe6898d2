//! Connections to other systems, with TLS or without.

use bytes::Bytes;
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CipherSuite, ClientConfig};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A connection, with TLS or without.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The suites of TLS 1.3: AES-GCM only, as between nodes.
const SUITES: [CipherSuite; 2] = [CipherSuite::TLS13_AES_256_GCM_SHA384, CipherSuite::TLS13_AES_128_GCM_SHA256];
/// The suites of TLS 1.2: the same ciphers, with forward secrecy.
const SUITES_OF_TLS12: [CipherSuite; 4] = [
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
];

/// Returns what makes TLS connections that trust only the CAs in a PEM text. They offer TLS 1.3, and 1.2 if it is allowed.
pub fn connector(pem: &str, allow_tls12: bool) -> io::Result<TlsConnector> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let added = certificate.ok().and_then(|certificate| roots.add(certificate).ok());
        added.ok_or_else(|| io::Error::other("holds a malformed certificate"))?;
    }
    if roots.is_empty() {
        return Err(io::Error::other("holds no certificate"));
    }
    let mut provider: CryptoProvider = aws_lc_rs::default_provider();
    provider
        .cipher_suites
        .retain(|one| SUITES.contains(&one.suite()) || (allow_tls12 && SUITES_OF_TLS12.contains(&one.suite())));
    let versions = if allow_tls12 { rustls::ALL_VERSIONS } else { &[&rustls::version::TLS13][..] };
    let builder = ClientConfig::builder_with_provider(provider.into());
    let builder = builder.with_protocol_versions(versions).map_err(io::Error::other)?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()).into())
}

/// Returns a connector that also shows a client certificate. Chain and key are PEM.
pub fn with_certificate(tls: &TlsConnector, chain: &str, key: &str) -> io::Result<TlsConnector> {
    let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<_, _>>().map_err(io::Error::other)?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| io::Error::other("its key is not PEM"))?;
    let mut config = ClientConfig::clone(tls.config());
    let certified = CertifiedKey::from_der(chain, key, config.crypto_provider()).map_err(io::Error::other)?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
    Ok(Arc::new(config).into())
}

/// Returns whether a host is this machine.
pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Connects to a host, with TLS if there is a connector.
pub async fn connect(host: &str, port: u16, tls: Option<&TlsConnector>) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    secure(host, stream, tls).await
}

/// Begins TLS on a connection to a host, if there is a connector.
pub async fn secure(host: &str, stream: TcpStream, tls: Option<&TlsConnector>) -> io::Result<Box<dyn Stream>> {
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    Ok(Box::new(tls.connect(name, stream).await.map_err(|error| with_versions(error, tls.config()))?))
}

/// Adds to the error of a handshake that TLS 1.2 was not offered, where that may be the cause. A server without TLS 1.3
/// sends an alert, or just hangs up.
pub fn with_versions(error: io::Error, tls: &ClientConfig) -> io::Error {
    let may_be_cause = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(inner) => matches!(inner, rustls::Error::AlertReceived(_) | rustls::Error::PeerIncompatible(_)),
        None => matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof),
    };
    if may_be_cause && tls.crypto_provider().cipher_suites.iter().all(|one| SUITES.contains(&one.suite())) {
        return io::Error::new(error.kind(), format!("{error} (only TLS 1.3 was offered)"));
    }
    error
}

/// Any error of an exchange; it is only told.
pub type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Largest body that [`fetch`] reads, in bytes.
const DOCUMENT_BYTES_MAX: usize = 256 << 10;

/// Returns the host and port of a URL, which must be `https` if there are CAs to trust, and else `http` on loopback.
pub fn address(uri: &Uri, has_tls: bool) -> Result<(&str, u16), AnyError> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    match (uri.scheme_str(), has_tls) {
        (Some("https"), true) => Ok((host, uri.port_u16().unwrap_or(443))),
        (Some("http"), false) if is_loopback(host) => Ok((host, uri.port_u16().unwrap_or(80))),
        _ => Err("a URL must be https with ca_certificate, or http on loopback without it".into()),
    }
}

/// Sends a request for a whole URL on a connection of its own, and returns the body of an answer with status 200.
pub async fn fetch(request: Request<Bytes>, tls: Option<&TlsConnector>, time_max: Duration) -> Result<Bytes, AnyError> {
    let uri = request.uri().clone();
    match exchange(request, tls, time_max).await? {
        (StatusCode::OK, body) => Ok(body),
        (status, _) => Err(format!("{uri} answered {status}").into()),
    }
}

/// As [`fetch`], for an answer with any status.
pub async fn exchange(
    request: Request<Bytes>,
    tls: Option<&TlsConnector>,
    time_max: Duration,
) -> Result<(StatusCode, Bytes), AnyError> {
    let (mut request, exchange) = (request.map(Full::new), |stream| handshake(TokioIo::new(stream)));
    let uri = request.uri().clone();
    *request.uri_mut() = uri.path_and_query().map_or("/", |target| target.as_str()).parse()?;
    request.headers_mut().insert(header::HOST, uri.authority().map_or("", |authority| authority.as_str()).parse()?);
    request.headers_mut().insert(header::USER_AGENT, "Plinth".parse()?);
    let answer = async {
        let (host, port) = address(&uri, tls.is_some())?;
        let (mut sender, connection) = exchange(connect(host, port, tls).await?).await?;
        // Dropping the set closes the connection. Its errors reach the request.
        let mut driver = tokio::task::JoinSet::new();
        driver.spawn(connection);
        let response = sender.send_request(request).await?;
        Ok((response.status(), Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await?.to_bytes()))
    };
    tokio::time::timeout(time_max, answer).await?
}
