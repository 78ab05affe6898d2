//! The event sink for NATS. Each event is a request to its subject, confirmed by the acknowledgement of a JetStream
//! stream.
//!
//! The verbs are those of "Client Protocol" in the reference of NATS.

use super::endpoint::{Address, BROKER_MESSAGES_MAX, Endpoint, demand, dial};
use futures_util::future::BoxFuture;
use plinth_iam::secret::draw;
use plinth_jobs::events::{Message, Sink, SinkError};
use plinth_remote::connection::{Stream, secure};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, BufStream};

/// Longest line and longest answer of the server, in bytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// How long a server may take to greet: less than a round, so that the error can name the likely cause.
const GREETING_TIME_MAX: Duration = Duration::from_secs(8);

struct Nats {
    endpoint: Arc<Endpoint>,
    /// What the subjects of acknowledgements begin with.
    inbox: String,
    stream: Option<BufStream<Box<dyn Stream>>>,
}

pub(super) fn sink(endpoint: Arc<Endpoint>) -> Box<dyn Sink> {
    Box::new(Nats { endpoint, inbox: format!("_INBOX.{:032x}.", u128::from_le_bytes(draw())), stream: None })
}

impl Sink for Nats {
    fn messages_max(&self) -> usize {
        BROKER_MESSAGES_MAX
    }

    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<(), SinkError>> {
        Box::pin(async move {
            let stream = match &mut self.stream {
                Some(stream) => stream,
                None => {
                    let (endpoint, inbox) = (&*self.endpoint, &*self.inbox);
                    self.stream.insert(endpoint.any_broker(|address| connect(endpoint, address, inbox)).await?)
                }
            };
            // Each request has a subject of its own for its answer, so that no answer counts for another one.
            let round = format!("{}{:016x}.", self.inbox, u64::from_le_bytes(draw()));
            let mut waiting: Vec<String> = (0..messages.len()).map(|at| format!("{round}{at}")).collect();
            for (message, reply) in messages.iter().zip(&waiting) {
                let head = format!("PUB {} {reply} {}\r\n", self.endpoint.topic, message.body.len());
                stream.write_all(&[head.as_bytes(), &message.body, b"\r\n"].concat()).await?;
            }
            stream.flush().await?;
            while !waiting.is_empty() {
                if let Some(subject) = acknowledged(stream).await? {
                    waiting.retain(|reply| *reply != subject);
                }
            }
            Ok(())
        })
    }
}

async fn connect(endpoint: &Endpoint, address: &Address, inbox: &str) -> Result<BufStream<Box<dyn Stream>>, SinkError> {
    let mut stream = if endpoint.is_tls_first {
        let mut stream = BufStream::new(endpoint.connect(address).await?);
        greeting(&mut stream).await?;
        stream
    } else {
        let mut plain = BufReader::new(dial(address).await?);
        let info = tokio::time::timeout(GREETING_TIME_MAX, greeting(&mut plain)).await;
        let info = info.unwrap_or_else(|_| Err("the server is silent".into()));
        let info = info.map_err(|error| format!("{error}; one with handshake_first needs tls_first"))?;
        demand(endpoint.tls.is_some() || info["tls_required"] != true, "the server demands TLS: set ca_certificate")?;
        BufStream::new(secure(&address.0, plain.into_inner(), endpoint.tls.as_ref()).await?)
    };
    let mut options = json!({ "name": "Plinth", "verbose": false, "headers": true, "no_responders": true });
    match (&endpoint.user, endpoint.secret.as_deref()) {
        (Some(user), Some(secret)) => (options["user"], options["pass"]) = (json!(user), json!(secret)),
        (None, Some(secret)) => options["auth_token"] = json!(secret),
        (_, None) => {}
    }
    stream.write_all(format!("CONNECT {options}\r\nSUB {inbox}> 1\r\n").as_bytes()).await?;
    Ok(stream)
}

async fn greeting(stream: &mut (impl AsyncBufRead + Unpin)) -> Result<Value, SinkError> {
    Ok(serde_json::from_str(line(stream).await?.strip_prefix("INFO ").ok_or("this is not a NATS server")?)?)
}

async fn line(stream: &mut (impl AsyncBufRead + Unpin)) -> Result<String, SinkError> {
    let mut line = String::new();
    stream.take(ANSWER_BYTES_MAX as u64).read_line(&mut line).await?;
    Ok(line.strip_suffix("\r\n").ok_or("the server has closed the connection")?.to_owned())
}

/// Reads what the server says next, and returns the subject if that is a stream's acknowledgement.
async fn acknowledged(stream: &mut BufStream<Box<dyn Stream>>) -> Result<Option<String>, SinkError> {
    let line = line(stream).await?;
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["PING"] => {
            stream.write_all(b"PONG\r\n").await?;
            stream.flush().await?;
            Ok(None)
        }
        ["INFO" | "PONG" | "+OK", ..] => Ok(None),
        ["MSG", subject, .., length] => {
            let length: usize = length.parse()?;
            demand(length <= ANSWER_BYTES_MAX, "the server's answer is too long")?;
            let mut body = vec![0; length + 2];
            stream.read_exact(&mut body).await?;
            let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
            match &answer["error"] {
                // Whoever else listens on the subject may answer too.
                Value::Null => Ok(answer["seq"].is_u64().then(|| subject.to_owned())),
                error => Err(format!("JetStream answered {error}").into()),
            }
        }
        // Only the status 503, "no responders", comes with headers.
        ["HMSG", ..] => Err("no JetStream stream stores the subject".into()),
        _ => Err(format!("the server answered {line}").into()),
    }
}
