//! The connection code that all event sinks share: a target's addresses, TLS and credentials, and the choice among its
//! brokers.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::Uri;
use plinth_iam::secret::draw;
use plinth_jobs::events::SinkError;
use plinth_remote::connection::{self, Stream};
use serde::{Deserialize, Serialize};
use std::sync::{Mutex, Weak};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

/// Messages that a broker gets before it must have confirmed them.
pub(super) const BROKER_MESSAGES_MAX: usize = 128;
/// How long a broker has to let a client in before the next one is tried beside it.
const HEAD_START: Duration = Duration::from_secs(1);

/// Host and port.
pub(super) type Address = (String, u16);

/// How a user proves its password to a broker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SaslMechanism {
    /// The password is sent (RFC 4616).
    #[default]
    #[serde(rename = "PLAIN", alias = "plain")]
    Plain,
    /// SCRAM with SHA-256.
    #[serde(rename = "SCRAM-SHA-256", alias = "scram-sha-256")]
    ScramSha256,
    /// SCRAM with SHA-512.
    #[serde(rename = "SCRAM-SHA-512", alias = "scram-sha-512")]
    ScramSha512,
}

/// Where a target is, and how to be let in.
pub(super) struct Endpoint {
    /// The URL with the first address only.
    pub uri: Uri,
    /// At least one; a webhook has no more.
    pub addresses: Vec<Address>,
    pub topic: String,
    pub exchange: String,
    pub user: Option<String>,
    pub secret: Option<Zeroizing<String>>,
    pub mechanism: SaslMechanism,
    pub tls: Option<TlsConnector>,
    pub is_tls_first: bool,
    /// Why an AMQP broker takes no messages. The text lives as long as a connection is blocked.
    pub blocked: Mutex<Weak<String>>,
}

/// Fails with a text unless something holds.
pub(super) fn demand(holds: bool, otherwise: &str) -> Result<(), SinkError> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

pub(super) async fn dial((host, port): &Address) -> Result<TcpStream, SinkError> {
    let stream = TcpStream::connect((&**host, *port)).await.map_err(|error| format!("{host}:{port}: {error}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Returns the first success of attempts. Each begins when one before it has failed, or has had its head start.
async fn first_success<T>(attempts: Vec<impl Future<Output = Result<T, SinkError>>>) -> Result<T, SinkError> {
    let (mut waiting, mut running, mut errors) = (attempts.into_iter(), FuturesUnordered::new(), Vec::new());
    loop {
        running.extend(waiting.next());
        match tokio::time::timeout(HEAD_START, running.next()).await {
            Ok(Some(Ok(found))) => return Ok(found),
            Ok(Some(Err(error))) => errors.push(error.to_string()),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    errors.sort();
    errors.dedup();
    Err(errors.join("; ").into())
}

impl Endpoint {
    /// Opens a connection to one of the brokers. The first to be tried is drawn, so that a broker which lets clients in
    /// and then fails them does not get every try.
    pub(super) async fn any_broker<'a, T, F: Future<Output = Result<T, SinkError>>>(
        &'a self,
        open: impl Fn(&'a Address) -> F,
    ) -> Result<T, SinkError> {
        let mut attempts: Vec<F> = self.addresses.iter().map(open).collect();
        attempts.rotate_left(usize::from_le_bytes(draw()) % self.addresses.len());
        first_success(attempts).await
    }

    /// Connects to a host of the target, with TLS if it has that.
    pub(super) async fn connect(&self, address: &Address) -> Result<Box<dyn Stream>, SinkError> {
        Ok(connection::secure(&address.0, dial(address).await?, self.tls.as_ref()).await?)
    }

    /// Returns user and password as the SASL mechanism PLAIN sends them (RFC 4616).
    pub(super) fn sasl_plain(&self) -> Option<Vec<u8>> {
        Some([b"\0", self.user.as_ref()?.as_bytes(), b"\0", self.secret.as_ref()?.as_bytes()].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    /// Each broker gives its result after so many seconds. Returns the outcome, and after how many seconds it came.
    async fn race(brokers: &[(u64, Result<u8, &'static str>)]) -> (Result<u8, String>, u64) {
        let attempt = |(seconds, result): (u64, Result<u8, &'static str>)| async move {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            result.map_err(SinkError::from)
        };
        let began = Instant::now();
        let outcome = first_success(brokers.iter().copied().map(attempt).collect()).await;
        (outcome.map_err(|error| error.to_string()), began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_broker_costs_no_time_a_silent_one_a_second_and_a_slow_one_still_counts() {
        assert_eq!(race(&[(0, Err("dead")), (0, Ok(2))]).await, (Ok(2), 0));
        assert_eq!(race(&[(999, Err("silent")), (0, Ok(2))]).await, (Ok(2), 1));
        assert_eq!(race(&[(7, Ok(1)), (0, Err("dead"))]).await, (Ok(1), 7));
        assert_eq!(race(&[(0, Err("b")), (3, Err("a")), (0, Err("b"))]).await, (Err("a; b".into()), 3));
    }
}
