//! The event sink for AMQP 0-9-1. It publishes persistent, mandatory messages, and waits for RabbitMQ's publisher
//! confirms.
//!
//! A frame is its type (1 byte), channel (2), length (4), payload and the byte CE. A method's payload begins with its
//! class (2) and its number (2). All numbers are big-endian.
//!
//! RabbitMQ blocks publishers while it lacks memory or disk space. It then reads nothing from them, not even the end of
//! their connection. So a blocked connection is kept until the broker unblocks it, and no other is made meanwhile.

use super::endpoint::{Address, BROKER_MESSAGES_MAX, Endpoint, demand};
use futures_util::future::BoxFuture;
use plinth_jobs::events::{Message, Sink, SinkError};
use plinth_remote::connection::Stream;
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};

/// Longest frame that is read, in bytes.
const FRAME_BYTES_MAX: u32 = 128 << 10;
/// Bytes of a body in one frame: what the smallest frame that a broker may demand holds.
const BODY_FRAME_BYTES: usize = 4096 - 8;
/// The heartbeat interval in seconds. A connection ends with its turn, before the client must send one; the broker's
/// own heartbeats show it which blocked clients have gone.
const HEARTBEAT_SECONDS: u16 = 30;
/// How long a blocked connection waits for a heartbeat.
const SILENCE_MAX: Duration = Duration::from_secs(2 * HEARTBEAT_SECONDS as u64);
const FRAME_END: u8 = 0xce;
const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
/// The one channel that is opened. 0 is the connection itself.
const CHANNEL: u16 = 1;

/// Class and number.
type Method = [u8; 4];
const START: Method = [0, 10, 0, 10];
const START_OK: Method = [0, 10, 0, 11];
const TUNE: Method = [0, 10, 0, 30];
const TUNE_OK: Method = [0, 10, 0, 31];
const OPEN: Method = [0, 10, 0, 40];
const OPEN_OK: Method = [0, 10, 0, 41];
const CLOSE: Method = [0, 10, 0, 50];
const BLOCKED: Method = [0, 10, 0, 60];
const UNBLOCKED: Method = [0, 10, 0, 61];
const CHANNEL_OPEN: Method = [0, 20, 0, 10];
const CHANNEL_OPEN_OK: Method = [0, 20, 0, 11];
const CHANNEL_CLOSE: Method = [0, 20, 0, 40];
const PUBLISH: Method = [0, 60, 0, 40];
const RETURN: Method = [0, 60, 0, 50];
const ACK: Method = [0, 60, 0, 80];
const NACK: Method = [0, 60, 0, 120];
const CONFIRM_SELECT: Method = [0, 85, 0, 10];
const CONFIRM_SELECT_OK: Method = [0, 85, 0, 11];

struct Amqp {
    endpoint: Arc<Endpoint>,
    connection: Option<Connection>,
}

struct Connection {
    stream: BufStream<Box<dyn Stream>>,
    /// Messages so far. The broker numbers them from 1.
    published: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("the broker blocks publishers: {0}")]
struct Blocked(Arc<String>);

pub(super) fn sink(endpoint: Arc<Endpoint>) -> Box<dyn Sink> {
    Box::new(Amqp { endpoint, connection: None })
}

impl Sink for Amqp {
    fn messages_max(&self) -> usize {
        BROKER_MESSAGES_MAX
    }

    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<(), SinkError>> {
        Box::pin(async move {
            let endpoint = &*self.endpoint;
            let blocked = || endpoint.blocked.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(reason) = blocked().upgrade() {
                return Err(Blocked(reason).into());
            }
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => endpoint.any_broker(|address| Connection::open(endpoint, address)).await?,
            };
            let sent = connection.send(endpoint, messages).await;
            match sent.as_ref().err().and_then(|error| error.downcast_ref()) {
                Some(Blocked(reason)) => {
                    *blocked() = Arc::downgrade(reason);
                    tokio::spawn(connection.outlast_block(reason.clone()));
                }
                None => self.connection = Some(connection),
            }
            sent
        })
    }
}

/// Decodes the string of at most 255 bytes with which arguments begin.
fn text_of(arguments: &[u8]) -> String {
    let (length, rest) = arguments.split_first().unwrap_or((&0, &[]));
    String::from_utf8_lossy(rest.get(..usize::from(*length)).unwrap_or(rest)).into_owned()
}

/// Encodes a string of at most 255 bytes; the configuration has no longer names.
fn short(text: impl AsRef<[u8]>) -> Vec<u8> {
    [&[text.as_ref().len() as u8], text.as_ref()].concat()
}

/// Encodes a long string or a table.
fn long(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

impl Connection {
    async fn open(endpoint: &Endpoint, address: &Address) -> Result<Connection, SinkError> {
        let stream = BufStream::new(endpoint.connect(address).await?);
        let mut this = Connection { stream, published: 0 };
        this.stream.write_all(b"AMQP\0\0\x09\x01").await?;
        this.expect(START).await?;
        // With these the broker says that a password is wrong instead of hanging up, and why it has stopped reading.
        let capabilities = ["authentication_failure_close", "connection.blocked"];
        let capabilities = long(&capabilities.map(|name| [&short(name)[..], b"t\x01"].concat()).concat());
        let properties = long(&[&short("capabilities")[..], b"F", &capabilities].concat());
        let response = long(&endpoint.sasl_plain().unwrap_or_default());
        this.write(METHOD, 0, &[&START_OK, &properties, &short("PLAIN"), &response, &short("en_US")]).await?;
        let tune = this.expect(TUNE).await?;
        // The broker's limits of channels and frames.
        let limits = tune.get(..6).ok_or("a malformed tune")?;
        this.write(METHOD, 0, &[&TUNE_OK, limits, &HEARTBEAT_SECONDS.to_be_bytes()]).await?;
        let virtual_host = endpoint.uri.path().get(1..).filter(|name| !name.is_empty()).unwrap_or("/");
        let virtual_host: Vec<u8> = percent_encoding::percent_decode_str(virtual_host).collect();
        this.write(METHOD, 0, &[&OPEN, &short(virtual_host), &[0, 0]]).await?;
        this.expect(OPEN_OK).await?;
        this.write(METHOD, CHANNEL, &[&CHANNEL_OPEN, &[0]]).await?;
        this.expect(CHANNEL_OPEN_OK).await?;
        this.write(METHOD, CHANNEL, &[&CONFIRM_SELECT, &[0]]).await?;
        this.expect(CONFIRM_SELECT_OK).await?;
        Ok(this)
    }

    async fn send(&mut self, endpoint: &Endpoint, messages: &[Message]) -> Result<(), SinkError> {
        let mut waiting = BTreeSet::new();
        for message in messages {
            waiting.insert(self.publish(endpoint, &message.body).await?);
        }
        while !waiting.is_empty() {
            let arguments = self.expect(ACK).await?;
            let Some((tag, [flags])) = arguments.split_first_chunk() else { return Err("a malformed ack".into()) };
            let (tag, with_earlier) = (u64::from_be_bytes(*tag), flags & 1 == 1);
            waiting.retain(|number| *number > tag || (*number < tag && !with_earlier));
        }
        Ok(())
    }

    /// Keeps the connection and the reason of its block until the broker unblocks it, closes it or falls silent.
    async fn outlast_block(mut self, _reason: Arc<String>) {
        while let Ok(Ok(frame)) = tokio::time::timeout(SILENCE_MAX, self.read()).await {
            if matches!(frame, Some((UNBLOCKED | CLOSE, _))) {
                return;
            }
        }
    }

    /// Sends a message, and returns its number.
    async fn publish(&mut self, endpoint: &Endpoint, body: &[u8]) -> Result<u64, SinkError> {
        const MANDATORY: u8 = 1;
        const HAS_TYPE_AND_MODE: [u8; 2] = [0x90, 0];
        const PERSISTENT: u8 = 2;
        let (exchange, key) = (short(&endpoint.exchange), short(&endpoint.topic));
        self.write(METHOD, CHANNEL, &[&PUBLISH, &[0, 0], &exchange, &key, &[MANDATORY]]).await?;
        let (size, json) = ((body.len() as u64).to_be_bytes(), short("application/json"));
        self.write(HEADER, CHANNEL, &[&PUBLISH[..2], &[0, 0], &size, &HAS_TYPE_AND_MODE, &json, &[PERSISTENT]]).await?;
        for piece in body.chunks(BODY_FRAME_BYTES) {
            self.write(BODY, CHANNEL, &[piece]).await?;
        }
        self.published += 1;
        Ok(self.published)
    }

    async fn write(&mut self, kind: u8, channel: u16, payload: &[&[u8]]) -> Result<(), SinkError> {
        let frame = [&[kind][..], &channel.to_be_bytes(), &long(&payload.concat()), &[FRAME_END]].concat();
        Ok(self.stream.write_all(&frame).await?)
    }

    /// Reads a frame, and returns its method with the arguments, if it has one.
    async fn read(&mut self) -> Result<Option<(Method, Vec<u8>)>, SinkError> {
        let (kind, _channel) = (self.stream.read_u8().await?, self.stream.read_u16().await?);
        let length = self.stream.read_u32().await?;
        demand(length <= FRAME_BYTES_MAX, "this is not an AMQP 0-9-1 broker")?;
        let mut payload = vec![0; length as usize];
        self.stream.read_exact(&mut payload).await?;
        demand(self.stream.read_u8().await? == FRAME_END, "this is not an AMQP 0-9-1 broker")?;
        Ok(payload.split_first_chunk().filter(|_| kind == METHOD).map(|(method, rest)| (*method, rest.to_vec())))
    }

    /// Reads the next method, which must be the wanted one, and returns its arguments.
    async fn expect(&mut self, wanted: Method) -> Result<Vec<u8>, SinkError> {
        self.stream.flush().await?;
        loop {
            let Some((method, arguments)) = self.read().await? else { continue };
            return match (method, &arguments[..]) {
                _ if method == wanted => Ok(arguments),
                // A message that no queue takes is returned first, and acknowledged afterwards.
                (CLOSE | CHANNEL_CLOSE | RETURN, [_, _, text @ ..]) => {
                    Err(format!("the broker answered {}", text_of(text)).into())
                }
                (BLOCKED, reason) => Err(Blocked(text_of(reason).into()).into()),
                (NACK, _) => Err("the broker has refused a message".into()),
                _ => Err(format!("the broker sent the unexpected method {method:?}").into()),
            };
        }
    }
}
