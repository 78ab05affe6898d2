//! The event sink for webhooks: one POST for each event. Any 2xx status confirms it. Redirects are not followed.

use super::endpoint::Endpoint;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use http::{Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use plinth_jobs::events::{Message, Sink, SinkError};
use std::sync::Arc;
use tokio::task::JoinSet;

/// Connections of one queue.
const CONNECTIONS_MAX: usize = 8;
/// Bytes of an answer's body that are read to keep its connection.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Dropping the set closes the connection.
type Connection = (SendRequest<Full<Bytes>>, JoinSet<hyper::Result<()>>);

struct Webhook {
    endpoint: Arc<Endpoint>,
    connections: [Option<Connection>; CONNECTIONS_MAX],
}

pub(super) fn sink(endpoint: Arc<Endpoint>) -> Box<dyn Sink> {
    Box::new(Webhook { endpoint, connections: Default::default() })
}

impl Sink for Webhook {
    fn messages_max(&self) -> usize {
        CONNECTIONS_MAX
    }

    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<(), SinkError>> {
        let pairs = self.connections.iter_mut().zip(messages);
        let posts = try_join_all(pairs.map(|(connection, message)| post(&self.endpoint, connection, message)));
        Box::pin(async move { posts.await.map(drop) })
    }
}

async fn post(endpoint: &Endpoint, kept: &mut Option<Connection>, message: &Message) -> Result<(), SinkError> {
    if let Some((sender, _)) = kept
        && sender.ready().await.is_err()
    {
        *kept = None;
    }
    let (sender, _) = match kept {
        Some(connection) => connection,
        None => {
            let stream = endpoint.connect(&endpoint.addresses[0]).await?;
            let ((sender, connection), mut driver) = (handshake(TokioIo::new(stream)).await?, JoinSet::new());
            driver.spawn(connection);
            kept.insert((sender, driver))
        }
    };
    let query = endpoint.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut request = Request::post(format!("{}{query}", endpoint.uri.path()))
        .header(header::HOST, endpoint.uri.authority().map_or("", |authority| authority.as_str()))
        .header(header::USER_AGENT, "Plinth")
        .header(header::CONTENT_TYPE, "application/json");
    if let Some(secret) = endpoint.secret.as_deref() {
        let value = match &endpoint.user {
            Some(user) => format!("Basic {}", STANDARD.encode(format!("{user}:{secret}"))),
            None => format!("Bearer {secret}"),
        };
        request = request.header(header::AUTHORIZATION, value);
    }
    let response = sender.send_request(request.body(Full::new(message.body.clone()))?).await?;
    if !response.status().is_success() {
        return Err(format!("the webhook answered {}", response.status()).into());
    }
    if Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await.is_err() {
        *kept = None;
    }
    Ok(())
}
