//! The event sink for Kafka. Each event is a record whose key is `bucket/key`, confirmed by all in-sync replicas.
//!
//! `kafka-protocol` encodes the messages. The versions are those that Kafka 2.1 to 4 have in common.

use super::endpoint::{Address, BROKER_MESSAGES_MAX, Endpoint, SaslMechanism, demand};
use super::scram::Scram;
use Field::{Fixed, List, Text};
use aws_lc_rs::{hmac, pbkdf2};
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiKey, MetadataRequest, MetadataResponse, ProduceRequest, ProduceResponse, RequestHeader, ResponseHeader,
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use kafka_protocol::records::{
    Compression, NO_PARTITION_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, Record, RecordBatchEncoder,
    RecordEncodeOptions, TimestampType,
};
use plinth_iam::secret::{draw, sha256};
use plinth_jobs::events::{Message, Sink, SinkError};
use plinth_remote::connection::Stream;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Longest answer of a broker in bytes.
const ANSWER_BYTES_MAX: u32 = 4 << 20;
/// Longest name of a broker in bytes, as in the DNS. Each partition holds a copy.
const HOST_BYTES_MAX: usize = 253;
/// How long a leader waits for its replicas, in milliseconds.
const REPLICAS_WAIT_MS: i32 = 8_000;
const ALL_REPLICAS: i16 = -1;

/// A field of an answer, as far as it matters for finding the next one.
enum Field {
    Fixed(usize),
    Text,
    List(&'static [Field]),
}

/// A request, its version, and the fields of its answer up to the last list.
type Api = (ApiKey, i16, &'static [Field]);
const HANDSHAKE: Api = (ApiKey::SaslHandshake, 1, &[Fixed(2), List(&[Text])]);
const AUTHENTICATE: Api = (ApiKey::SaslAuthenticate, 0, &[]);
const METADATA: Api = (ApiKey::Metadata, 4, &[Fixed(4), BROKERS, Text, Fixed(4), TOPICS]);
const PRODUCE: Api = (ApiKey::Produce, 7, &[List(&[Text, List(&[Fixed(30)])])]);
const BROKERS: Field = List(&[Fixed(4), Text, Fixed(4), Text]);
const TOPICS: Field = List(&[Fixed(2), Text, Fixed(1), List(&[Fixed(10), REPLICAS, REPLICAS])]);
const REPLICAS: Field = List(&[Fixed(4)]);

/// Returns what follows the fields, if they are all there. The library allocates for as many entries as a list claims
/// before it reads one, so it gets only answers that pass this.
fn skip<'a>(bytes: &'a [u8], fields: &[Field]) -> Option<&'a [u8]> {
    fields.iter().try_fold(bytes, |bytes, field| match field {
        Fixed(length) => bytes.get(*length..),
        Text => {
            let (length, rest) = bytes.split_first_chunk()?;
            rest.get(i16::from_be_bytes(*length).max(0) as usize..)
        }
        List(entry) => {
            let (count, rest) = bytes.split_first_chunk()?;
            (0..i32::from_be_bytes(*count)).try_fold(rest, |rest, _| skip(rest, entry))
        }
    })
}

struct Kafka {
    endpoint: Arc<Endpoint>,
    /// The leader of each partition; empty until the first message.
    leaders: Vec<Option<Address>>,
    connections: BTreeMap<Address, Connection>,
}

struct Connection {
    stream: Box<dyn Stream>,
    requests: i32,
}

pub(super) fn sink(endpoint: Arc<Endpoint>) -> Box<dyn Sink> {
    Box::new(Kafka { endpoint, leaders: Vec::new(), connections: BTreeMap::new() })
}

impl Sink for Kafka {
    fn messages_max(&self) -> usize {
        BROKER_MESSAGES_MAX
    }

    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<(), SinkError>> {
        Box::pin(async move {
            if self.leaders.is_empty() {
                self.leaders = self.find_leaders().await?;
            }
            let mut brokers: BTreeMap<Address, BTreeMap<usize, Vec<&Message>>> = BTreeMap::new();
            for message in messages {
                let [a, b, c, d, ..] = sha256(message.key.as_bytes());
                let partition = u32::from_be_bytes([a, b, c, d]) as usize % self.leaders.len();
                let leader = self.leaders[partition].clone().ok_or("a partition has no leader")?;
                brokers.entry(leader).or_default().entry(partition).or_default().push(message);
            }
            for (leader, partitions) in brokers {
                self.produce(leader, partitions).await?;
            }
            Ok(())
        })
    }
}

fn check(code: i16) -> Result<(), SinkError> {
    ResponseError::try_from_code(code).map_or(Ok(()), |error| Err(format!("the broker answered {error}").into()))
}

impl Kafka {
    fn topic(&self) -> TopicName {
        TopicName(StrBytes::from_string(self.endpoint.topic.clone()))
    }

    async fn connection(&mut self, address: Address) -> Result<&mut Connection, SinkError> {
        let place = match self.connections.entry(address) {
            Entry::Occupied(known) => return Ok(known.into_mut()),
            Entry::Vacant(place) => place,
        };
        let connection = Connection::open(&self.endpoint, place.key()).await?;
        Ok(place.insert(connection))
    }

    async fn find_leaders(&mut self) -> Result<Vec<Option<Address>>, SinkError> {
        let topic = MetadataRequestTopic::default().with_name(Some(self.topic()));
        let request = MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false);
        let (endpoint, request) = (&*self.endpoint, &request);
        let asked = endpoint.any_broker(|address| async move {
            let mut connection = Connection::open(endpoint, address).await?;
            let answer: MetadataResponse = connection.ask(METADATA, request.clone()).await?;
            Ok((address.clone(), connection, answer))
        });
        let (address, connection, answer) = asked.await?;
        self.connections.insert(address, connection);
        let topic = answer.topics.first().ok_or("the broker does not know the topic")?;
        check(topic.error_code)?;
        demand(!topic.partitions.is_empty(), "the topic has no partitions")?;
        let brokers: BTreeMap<_, _> = answer.brokers.iter().map(|broker| (broker.node_id, broker)).collect();
        let leaders: BTreeMap<_, _> = topic
            .partitions
            .iter()
            .map(|partition| (partition.partition_index as usize, partition.leader_id))
            .collect();
        let leader = |index: usize| {
            let broker = brokers.get(leaders.get(&index)?).filter(|broker| broker.host.len() <= HOST_BYTES_MAX)?;
            Some((broker.host.to_string(), u16::try_from(broker.port).ok()?))
        };
        Ok((0..topic.partitions.len()).map(leader).collect())
    }

    async fn produce(&mut self, leader: Address, partitions: BTreeMap<usize, Vec<&Message>>) -> Result<(), SinkError> {
        let mut topic = TopicProduceData::default().with_name(self.topic());
        for (index, messages) in &partitions {
            let data = PartitionProduceData::default().with_index(*index as i32).with_records(Some(batch(messages)?));
            topic.partition_data.push(data);
        }
        let request = ProduceRequest::default().with_acks(ALL_REPLICAS).with_timeout_ms(REPLICAS_WAIT_MS);
        let answer: ProduceResponse =
            self.connection(leader).await?.ask(PRODUCE, request.with_topic_data(vec![topic])).await?;
        let results: Vec<_> = answer.responses.iter().flat_map(|topic| &topic.partition_responses).collect();
        demand(results.len() == partitions.len(), "the broker has not answered for every partition")?;
        results.into_iter().try_for_each(|result| check(result.error_code))
    }
}

fn batch(messages: &[&Message]) -> Result<Bytes, SinkError> {
    let record = |(message, at): (&&Message, i32)| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: NO_PARTITION_LEADER_EPOCH,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        timestamp_type: TimestampType::Creation,
        offset: at.into(),
        // The encoder begins another batch unless sequence and offset rise together.
        sequence: NO_SEQUENCE + at,
        timestamp: message.at_ms as i64,
        key: Some(message.key.clone().into()),
        value: Some(message.body.clone()),
        headers: Default::default(),
    };
    let (records, mut bytes) = (messages.iter().zip(0..).map(record).collect::<Vec<_>>(), BytesMut::new());
    RecordBatchEncoder::encode(
        &mut bytes,
        &records,
        &RecordEncodeOptions { version: 2, compression: Compression::None },
    )?;
    Ok(bytes.freeze())
}

impl Connection {
    async fn open(endpoint: &Endpoint, address: &Address) -> Result<Connection, SinkError> {
        let mut this = Connection { stream: endpoint.connect(address).await?, requests: 0 };
        let (Some(user), Some(password)) = (&endpoint.user, &endpoint.secret) else { return Ok(this) };
        let (name, hash) = match endpoint.mechanism {
            SaslMechanism::Plain => ("PLAIN", None),
            SaslMechanism::ScramSha256 => ("SCRAM-SHA-256", Some((hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256))),
            SaslMechanism::ScramSha512 => ("SCRAM-SHA-512", Some((hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512))),
        };
        let handshake = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(name));
        let answer: SaslHandshakeResponse = this.ask(HANDSHAKE, handshake).await?;
        if answer.error_code == ResponseError::UnsupportedSaslMechanism.code() {
            let offered: Vec<&str> = answer.mechanisms.iter().map(|name| name.as_str()).collect();
            return Err(format!("sasl_mechanism is {name}, but the broker offers {}", offered.join(", ")).into());
        }
        check(answer.error_code)?;
        if let Some(hash) = hash {
            let (scram, first) = Scram::begin(hash, user, format!("{:032x}", u128::from_le_bytes(draw())));
            let (expected, proof) = scram.prove(password, &this.authenticate(first.into()).await?)?;
            expected.verify(&this.authenticate(proof.into()).await?)?;
        } else {
            this.authenticate(endpoint.sasl_plain().unwrap_or_default().into()).await?;
        }
        Ok(this)
    }

    /// Sends one message of SASL, and returns the broker's.
    async fn authenticate(&mut self, message: Bytes) -> Result<Bytes, SinkError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message);
        let answer: SaslAuthenticateResponse = self.ask(AUTHENTICATE, request).await?;
        check(answer.error_code).map(|()| answer.auth_bytes)
    }

    async fn ask<R: Decodable>(
        &mut self,
        (key, version, fields): Api,
        request: impl Encodable,
    ) -> Result<R, SinkError> {
        self.requests = self.requests.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(key as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.requests)
            .with_client_id(Some(StrBytes::from_static_str("plinth")));
        let mut bytes = BytesMut::new();
        header.encode(&mut bytes, key.request_header_version(version))?;
        request.encode(&mut bytes, version)?;
        self.stream.write_all(&[&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()).await?;
        self.stream.flush().await?;
        let length = self.stream.read_u32().await?;
        demand(length <= ANSWER_BYTES_MAX, "this is not a Kafka broker, or it demands TLS")?;
        let mut answer = vec![0; length as usize];
        self.stream.read_exact(&mut answer).await?;
        let mut answer = Bytes::from(answer);
        let header = ResponseHeader::decode(&mut answer, key.response_header_version(version))?;
        demand(header.correlation_id == self.requests, "the broker has answered another request")?;
        demand(skip(&answer, fields).is_some(), "the broker's answer is shorter than it claims")?;
        Ok(R::decode(&mut answer, version)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn receive<R: Decodable>(api: Api, answer: &[u8]) -> Result<R, SinkError> {
        let (near, mut broker) = tokio::io::duplex(4096);
        let frame = [&(answer.len() as u32 + 4).to_be_bytes(), &1_i32.to_be_bytes(), answer].concat();
        broker.write_all(&frame).await.unwrap();
        // The broker reads nothing, so any request will do that has this version.
        let mut connection = Connection { stream: Box::new(near), requests: 0 };
        match api.0 {
            ApiKey::SaslHandshake => connection.ask(api, SaslHandshakeRequest::default()).await,
            _ => connection.ask(api, MetadataRequest::default()).await,
        }
    }

    fn list(entry: &[&[u8]]) -> Vec<u8> {
        [&2_i32.to_be_bytes()[..], &entry.concat().repeat(2)].concat()
    }

    /// Writes the largest count over each place of a true answer. Returns how many of these are refused for it.
    async fn forge<R: Decodable>(api: Api, answer: &[&[u8]]) -> usize {
        let (answer, mut refused) = (answer.concat(), 0);
        receive::<R>(api, &answer).await.unwrap();
        for at in 0..=answer.len() - 4 {
            let mut forged = answer.clone();
            forged[at..at + 4].copy_from_slice(&i32::MAX.to_be_bytes());
            let error = receive::<R>(api, &forged).await.err();
            refused += usize::from(error.is_some_and(|error| error.to_string().contains("shorter than it claims")));
        }
        refused
    }

    #[tokio::test]
    async fn a_list_that_claims_more_entries_than_it_has_is_refused_before_they_are_allocated() {
        let (number, name, null): (&[u8], &[u8], &[u8]) = (&[0, 0, 0, 1], b"\0\x02ab", &[0xff; 2]);
        let (brokers, replicas) = (list(&[number, name, number, null]), list(&[number]));
        let topics = list(&[&[0; 2], name, &[0], &list(&[&[0; 10], &replicas, &replicas])]);
        assert!(forge::<MetadataResponse>(METADATA, &[number, &brokers, null, number, &topics]).await >= 12);
        assert!(forge::<ProduceResponse>(PRODUCE, &[&list(&[name, &list(&[&[0; 30]])]), number]).await >= 3);
        assert!(forge::<SaslHandshakeResponse>(HANDSHAKE, &[&[0; 2], &list(&[name])]).await >= 1);
    }
}
