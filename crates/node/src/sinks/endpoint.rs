//! What all sinks share: where their target is, and how a connection to it is made.

use http::Uri;
use plinth_jobs::events::SinkError;
use plinth_remote::connection::Stream;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

/// Messages that a broker gets before it must have confirmed them.
pub(super) const BROKER_MESSAGES_MAX: usize = 128;

/// Where a target is, and how to be let in.
pub(super) struct Endpoint {
    pub uri: Uri,
    pub host: String,
    pub port: u16,
    pub topic: String,
    pub exchange: String,
    pub user: Option<String>,
    pub secret: Option<Zeroizing<String>>,
    pub tls: Option<TlsConnector>,
}

/// Fails with a text unless something holds.
pub(super) fn demand(holds: bool, otherwise: &str) -> Result<(), SinkError> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

pub(super) async fn dial(host: &str, port: u16) -> Result<TcpStream, SinkError> {
    let stream = TcpStream::connect((host, port)).await.map_err(|error| format!("{host}:{port}: {error}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Endpoint {
    /// Connects to a host of the target, with TLS if it has that.
    pub(super) async fn connect(&self, host: &str, port: u16) -> Result<Box<dyn Stream>, SinkError> {
        self.secure(host, dial(host, port).await?).await
    }

    pub(super) async fn secure(&self, host: &str, stream: TcpStream) -> Result<Box<dyn Stream>, SinkError> {
        Ok(match &self.tls {
            Some(tls) => Box::new(tls.connect(ServerName::try_from(host.to_owned())?, stream).await?),
            None => Box::new(stream),
        })
    }

    /// Returns user and password as the SASL mechanism PLAIN sends them (RFC 4616).
    pub(super) fn sasl_plain(&self) -> Option<Vec<u8>> {
        Some([b"\0", self.user.as_ref()?.as_bytes(), b"\0", self.secret.as_ref()?.as_bytes()].concat())
    }
}
