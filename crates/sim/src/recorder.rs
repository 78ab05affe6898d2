//! A client in a simulated run, which sends requests and records them with their responses for the history check.

use crate::invariant::v06_write_quorum::Durability;
use crate::run_log::Trace;
use data_encoding::HEXLOWER;
use md5::{Digest, Md5};
use plinth_client::{Client, DataKey};
use plinth_history::{History, Input, Operation, Outcome, Output, Verb};
use plinth_journal::sim::SeededRng;
use plinth_protocol::meta::{
    ClientToken, Command, CompletePart, CompleteUpload, CreateUpload, DeleteObject, Expectation, ExpectationKind,
    ListQuery, ObjectCommand, ObjectQuery, Outcome as Decided, PutObject, PutPart, Query, RefusalKind, Reply,
};
use plinth_protocol::object::{Content, Etag, ObjectBody, PartRow, StoredHeaders};
use plinth_protocol::stripe::Owner;
use plinth_protocol::{BucketId, Failure, FailureKind, HybridTime, RequestId, UploadId};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// The bucket that all clients work in.
pub(crate) const BUCKET: &str = "warehouse";
/// How long one request may take.
pub(crate) const REQUEST_MAX: Duration = Duration::from_secs(20);
/// How long a client token is remembered.
const TOKEN_RETENTION_MS: u64 = 600_000;

/// What a run's clients have written down so far.
#[derive(Clone, Default)]
pub struct Records(Rc<RefCell<Vec<Operation>>>);

impl Records {
    /// Returns the history of the run.
    pub fn history(&self) -> History {
        History::new(self.0.borrow().clone()).expect("the clients write down what they mean")
    }

    /// Returns whether some request was answered with 200.
    pub(crate) fn has_success(&self) -> bool {
        self.0.borrow().iter().any(|operation| operation.output.status == Some(200))
    }

    /// Returns the ETag of a client's last acknowledged write of a key.
    fn last_etag(&self, key: &str) -> Option<String> {
        let records = self.0.borrow();
        let written = |operation: &&Operation| operation.key == key && operation.output.status == Some(200);
        records.iter().rev().find(written).and_then(|operation| operation.output.etag.clone())
    }
}

/// The time of the whole world, which every client's records share.
pub(crate) type WorldClock = Rc<dyn Fn() -> u64>;

/// The condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    None,
    /// `If-None-Match: *`.
    Absent,
    /// `If-Match` with an ETag that the key has had.
    Matches,
}

pub(crate) struct Recorder {
    pub(crate) client: Client,
    pub(crate) number: u32,
    pub(crate) bucket: BucketId,
    pub(crate) records: Records,
    pub(crate) clock: WorldClock,
    pub(crate) trace: Trace,
    pub(crate) durability: Durability,
}

/// What a request is answered, or that nobody knows.
type Answered = Result<Output, Failure>;

fn status(status: u16) -> Output {
    Output { status: Some(status), ..Output::default() }
}

/// The bytes of a write: they tell their writer and its serial number, and no two writes have the same.
pub fn content(client: u32, serial: u64, size: usize) -> Vec<u8> {
    let mut rng = SeededRng::new(u64::from(client) << 32 | serial);
    let mut bytes = format!("{client}.{serial};").into_bytes();
    while bytes.len() < size {
        bytes.extend_from_slice(&rng.draw().to_le_bytes());
    }
    bytes
}

fn md5(bytes: &[u8]) -> [u8; 16] {
    Md5::digest(bytes).into()
}

/// Nothing names an object before its commit: a failure before it has had no effect. A fence keeps its kind, because the
/// invariants expect it to fail one write of each client.
fn without_effect(failure: Failure) -> Failure {
    if failure.kind == FailureKind::Fenced { failure } else { Failure { kind: FailureKind::Unavailable, ..failure } }
}

/// What a write with a condition is answered.
fn written(decided: Decided, etag: &str) -> Answered {
    match decided {
        Decided::Object(_) => Ok(Output { etag: Some(etag.into()), ..status(200) }),
        Decided::Replayed(first) => written(*first, etag),
        Decided::Refused(refusal) if refusal.kind == RefusalKind::PreconditionFailed => Ok(status(412)),
        Decided::Refused(refusal) if refusal.kind == RefusalKind::NoSuchKey => Ok(status(404)),
        Decided::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
        other => panic!("a write is answered with {other:?}"),
    }
}

impl Recorder {
    fn deadline(&self) -> Instant {
        Instant::now() + REQUEST_MAX
    }

    fn owner(&self, key: &str, upload: Option<(UploadId, u16)>) -> Owner {
        let (upload, part) = (upload.map(|(upload, _)| upload), upload.map(|(_, part)| part));
        Owner { bucket: self.bucket, key: key.into(), upload, part, ordinal: 0, offset: 0, version: None }
    }

    /// Makes bytes durable; nothing names them yet.
    async fn store(&self, owner: Owner, bytes: &[u8], key: Option<DataKey>) -> Result<Content, Failure> {
        let mut writer = self.client.write(owner, Some(bytes.len() as u64), key.into());
        writer.write(bytes).await.map_err(without_effect)?;
        let content = writer.finish().await.map_err(without_effect)?;
        self.durability.check(&content.body);
        Ok(content)
    }

    /// Returns the condition as the history and as the command have it.
    fn expectation(&self, key: &str, condition: Condition, input: &mut Input) -> Option<Expectation> {
        match condition {
            Condition::None => None,
            Condition::Absent => {
                input.if_none_match = Some("*".into());
                Some(Expectation { kind: ExpectationKind::Absent, etag: None })
            }
            Condition::Matches => {
                let etag = self.records.last_etag(key)?;
                input.if_match = Some(etag.clone());
                Some(Expectation { kind: ExpectationKind::Matches, etag: Some(etag) })
            }
        }
    }

    /// Has the key's shard decide a command about it.
    async fn decide(&self, key: &str, command: ObjectCommand, token: Option<ClientToken>) -> Result<Decided, Failure> {
        let group = self.client.group_of(self.bucket, key);
        self.client.mutate(group, Command::Object(command), token, self.deadline()).await
    }

    /// Writes an object. With a client token, a request of unknown outcome is repeated once.
    pub(crate) async fn put(&self, key: &str, bytes: &[u8], condition: Condition, has_token: bool) {
        let etag = Etag { md5: md5(bytes), parts: None };
        let named = etag.to_string();
        let token = ClientToken {
            scope: self.client.draw(),
            parameters: u128::from_be_bytes(etag.md5),
            retention_ms: TOKEN_RETENTION_MS,
            strict: true,
        };
        let mut input = Input {
            etag: Some(named.clone()),
            size: Some(bytes.len() as u64),
            sha: Some(HEXLOWER.encode(&etag.md5)),
            token: has_token.then(|| format!("{:x}", token.scope)),
            ..Input::default()
        };
        let expectation = self.expectation(key, condition, &mut input);
        for _ in 0..2 {
            let asked = async {
                let data_key = self.client.default_key(self.bucket).await.map_err(without_effect)?;
                let content = self.store(self.owner(key, None), bytes, data_key).await?;
                let put = PutObject {
                    bucket: self.bucket,
                    key: key.into(),
                    size_bytes: bytes.len() as u64,
                    etag: etag.clone(),
                    checksum: None,
                    body: ObjectBody::new(StoredHeaders { standard: vec![], user: vec![] }, content),
                    expectation: expectation.clone(),
                    acl: None,
                    lock: None,
                    tags: Vec::new(),
                    version: None,
                    via: None,
                    replica: None,
                    class: Default::default(),
                };
                written(
                    self.decide(key, ObjectCommand::PutObject(put), has_token.then(|| token.clone())).await?,
                    &named,
                )
            };
            if self.record(Verb::Put, key, input.clone(), asked).await != Outcome::Info || !has_token {
                return;
            }
        }
    }

    /// Writes an object by a multipart upload of one part.
    pub(crate) async fn upload(&self, key: &str, bytes: &[u8], condition: Condition) {
        let (part, upload) = (md5(bytes), UploadId(self.client.draw()));
        let etag = Etag { md5: md5(&part), parts: Some(1) }.to_string();
        let mut input = Input {
            etag: Some(etag.clone()),
            size: Some(bytes.len() as u64),
            sha: Some(HEXLOWER.encode(&part)),
            ..Input::default()
        };
        let expectation = self.expectation(key, condition, &mut input);
        let asked = async {
            let headers = StoredHeaders { standard: vec![], user: vec![] };
            let (bucket, key_text) = (self.bucket, key.to_string());
            let data_key = self.client.default_key(bucket).await.map_err(without_effect)?;
            let create = CreateUpload {
                envelope: data_key.as_ref().map(|key| Box::new(key.envelope().clone())),
                bucket,
                key: key_text.clone(),
                upload,
                headers,
                algorithm: None,
                kind: None,
                acl: None,
                initiator: None,
                lock: None,
                tags: Vec::new(),
                replica: None,
                class: Default::default(),
            };
            self.decide(key, ObjectCommand::CreateUpload(create), None).await.map_err(without_effect)?;
            let body = self.store(self.owner(key, Some((upload, 1))), bytes, data_key).await?.body;
            let row = PartRow {
                size_bytes: bytes.len() as u64,
                md5: part,
                modified: HybridTime(0),
                checksum: None,
                body,
                request: RequestId(0),
                compression: None,
                envelope: None,
            };
            let put = PutPart { bucket, key: key_text.clone(), upload, number: 1, part: row };
            self.decide(key, ObjectCommand::PutPart(put), None).await.map_err(without_effect)?;
            let complete = CompleteUpload {
                bucket,
                key: key_text,
                upload,
                parts: vec![CompletePart { number: 1, etag: HEXLOWER.encode(&part), checksum: None }],
                expectation,
                size_bytes: None,
                checksum: None,
            };
            written(self.decide(key, ObjectCommand::CompleteUpload(complete), None).await?, &etag)
        };
        self.record(Verb::MpuComplete, key, input.clone(), asked).await;
    }

    pub(crate) async fn delete(&self, key: &str, condition: Condition) {
        let mut input = Input::default();
        let condition = if condition == Condition::Absent { Condition::None } else { condition };
        let expectation = self.expectation(key, condition, &mut input);
        let asked = async {
            let delete = DeleteObject {
                bucket: self.bucket,
                key: key.into(),
                expectation,
                bypass: false,
                version: None,
                replica: None,
            };
            match self.decide(key, ObjectCommand::DeleteObject(delete), None).await? {
                Decided::Deleted(_) => Ok(status(204)),
                other => written(other, ""),
            }
        };
        self.record(Verb::Del, key, input.clone(), asked).await;
    }

    /// Reads an object, or only what describes it.
    pub(crate) async fn get(&self, key: &str, verb: Verb) {
        let asked = async {
            let query = Query::Object(ObjectQuery {
                bucket: self.bucket,
                key: key.into(),
                body: verb == Verb::Get,
                version: None,
            });
            let group = self.client.group_of(self.bucket, key);
            let view = match self.client.query(group, query, self.deadline()).await? {
                Reply::Object(view) => view,
                Reply::Absent(_) => return Ok(status(404)),
                other => panic!("a read is answered with {other:?}"),
            };
            let (etag, size) = (Some(view.row.etag.to_string()), Some(view.row.size_bytes));
            if verb == Verb::Head {
                return Ok(Output { etag, size, ..status(200) });
            }
            let data_key = self.client.key_of(self.bucket, &view, None).await?;
            let mut reader = self.client.open(self.bucket, key, &view, 0..view.row.size_bytes, data_key).cached();
            let mut bytes = Vec::new();
            while let Some(piece) = reader.next().await {
                bytes.extend_from_slice(&piece?);
            }
            Ok(Output { etag, size: Some(bytes.len() as u64), sha: Some(HEXLOWER.encode(&md5(&bytes))), ..status(200) })
        };
        self.record(verb, key, Input::default(), asked).await;
    }

    pub(crate) async fn list(&self) {
        let asked = async {
            let query = ListQuery {
                bucket: self.bucket,
                prefix: String::new(),
                delimiter: None,
                after: None,
                after_prefix: false,
                limit: 1000,
            };
            let page = self.client.list(query).await?;
            let keys = page.entries.into_iter().map(|(key, row)| (key, row.etag.to_string()));
            Ok(Output { keys: Some(keys.collect()), ..status(200) })
        };
        self.record(Verb::List, "", Input::default(), asked).await;
    }

    /// Writes down a request with its times and what came of it.
    async fn record(&self, verb: Verb, key: &str, input: Input, asked: impl Future<Output = Answered>) -> Outcome {
        let began_ns = (self.clock)();
        let answered = asked.await;
        let ended_ns = Some((self.clock)());
        // A read has no effect, whatever became of it.
        let is_known = |failure: &Failure| !verb.writes() || failure.kind != FailureKind::Unknown;
        let (outcome, ended_ns, output) = match answered {
            Ok(output) => (Outcome::Ok, ended_ns, output),
            Err(failure) => {
                let output = Output { error: Some(failure.to_string()), ..Output::default() };
                match is_known(&failure) {
                    true => (Outcome::Fail, ended_ns, output),
                    false => (Outcome::Info, None, output),
                }
            }
        };
        let answer =
            output.error.clone().or_else(|| output.status.map(|status| status.to_string())).unwrap_or_default();
        self.trace.note(format_args!("client{} {verb:?} {key} → {answer}", self.number));
        let (bucket, key) = (BUCKET.into(), key.into());
        let operation =
            Operation { began_ns, ended_ns, client: self.number, verb, bucket, key, input, output, outcome };
        self.records.0.borrow_mut().push(operation);
        outcome
    }
}
