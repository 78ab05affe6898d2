//! One S3 client of the test load. Its requests are recorded in the history for the consistency check.

use super::recorder::Recorder;
use crate::body::{Name, Object};
use crate::http::Answer;
use crate::s3::{Access, Request, S3, Silence, element};
use plinth_history::{Input, Operation, Outcome, Output, Source, Verb};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

/// Attempts of a request in the standard mode of the AWS SDKs. They wait up to 1 s, then up to 2 s.
const SDK_ATTEMPTS: u32 = 3;
/// The smallest part that S3 allows before the last one.
pub(crate) const PART_BYTES: usize = 5 << 20;

/// What a client does when a request fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Manner {
    /// It gives up.
    Once,
    /// It repeats the request as an SDK does.
    Retries,
    /// The same, with a client token on each write, so that the write takes effect at most once.
    RetriesWithToken,
    /// It gives up, and is not measured: the tool's own requests.
    Unmeasured,
}

/// A client of one bucket.
pub(crate) struct Client {
    pub(crate) s3: S3,
    pub(crate) rng: StdRng,
    pub(crate) number: u32,
    /// Whether the last request was left without a decision.
    pub(crate) has_failed: bool,
    recorder: Arc<Recorder>,
    manner: Manner,
    serial: u64,
}

impl Client {
    pub(crate) fn new(recorder: &Arc<Recorder>, access: &Access, number: u32, manner: Manner, seed: u64) -> Client {
        Client {
            // Neighbours differ in manner: each gateway gets clients of both kinds.
            s3: S3::new(access, number as usize / 2),
            rng: StdRng::seed_from_u64(seed ^ u64::from(number) << 32),
            number,
            has_failed: false,
            recorder: recorder.clone(),
            manner,
            serial: 0,
        }
    }

    pub(crate) fn request(&self, method: &'static str, key: &str) -> Request {
        Request::new(method, format!("/{}/{key}", self.recorder.bucket))
    }

    /// Returns bytes that no other write has.
    pub(crate) fn body(&mut self, size: u32) -> Vec<u8> {
        self.serial += 1;
        Name { run: self.recorder.clock.began_unix_ms, client: self.number, serial: self.serial, size }.body()
    }

    /// Returns a PUT that the caller sends, and its record.
    pub(crate) fn draft(&mut self, key: &str, size: u32, token: Option<&str>) -> (Request, Input) {
        let mut request = self.request("PUT", key).body(self.body(size));
        request.headers.extend(token.map(|token| ("x-amz-client-token", token.to_string())));
        let input = Input { token: token.map(String::from), ..Object::of(&request.body).input() };
        (request, input)
    }

    /// Sends such a PUT once, and returns whether it was answered with success.
    pub(crate) fn send(&mut self, key: &str, (request, input): &(Request, Input)) -> bool {
        self.call(Verb::Put, key, input.clone(), request.clone()).is_some()
    }

    /// Returns the record of an attempt that begins now.
    pub(crate) fn begin(&self, verb: Verb, key: &str, input: Input) -> Operation {
        Operation {
            began_ns: self.recorder.clock.ns(),
            ended_ns: None,
            client: self.number,
            verb,
            bucket: self.recorder.bucket.clone(),
            key: key.to_string(),
            input,
            output: Output::default(),
            outcome: Outcome::Info,
        }
    }

    fn retries(&self) -> bool {
        matches!(self.manner, Manner::Retries | Manner::RetriesWithToken)
    }

    /// Waits before another attempt and returns true, if there is to be one.
    fn backs_off(&mut self, attempts: u32, answer: &Result<Answer, Silence>) -> bool {
        let may_pass = answer.as_ref().map_or(true, |answer| matches!(answer.status, 200 | 408 | 429 | 500..=504));
        let repeats = self.retries() && attempts < SDK_ATTEMPTS && may_pass;
        if repeats {
            std::thread::sleep(Duration::from_millis(self.rng.random_range(0..500 << attempts)));
        }
        repeats
    }

    /// Sends a request, records each attempt, and returns the answer if one has decided it.
    fn call(&mut self, verb: Verb, key: &str, mut input: Input, mut request: Request) -> Option<Output> {
        if self.manner == Manner::RetriesWithToken && verb.writes() {
            self.serial += 1;
            let token = format!("{}-{}", self.number, self.serial);
            request = request.header("x-amz-client-token", &token);
            input.token = Some(token);
        }
        let (began, mut attempts) = (self.recorder.clock.seconds(), 0);
        let last = loop {
            let begun = self.begin(verb, key, input.clone());
            let answer = self.s3.attempt(&request);
            let operation = self.recorder.add(begun, &answer);
            attempts += 1;
            if operation.outcome == Outcome::Ok || !self.backs_off(attempts, &answer) {
                break operation;
            }
        };
        if self.manner != Manner::Unmeasured {
            self.recorder.sample(began, &last, self.retries());
        }
        self.has_failed = last.outcome != Outcome::Ok;
        (!self.has_failed).then_some(last.output)
    }

    /// Sends a step of an upload in parts. It changes no object, so the history does not have it.
    fn step(&mut self, request: &Request) -> Option<Answer> {
        for attempts in 1.. {
            match self.s3.attempt(request) {
                Ok(answer) if answer.status == 200 => return Some(answer),
                answer if !self.backs_off(attempts, &answer) => break,
                _ => {}
            }
        }
        self.has_failed = true;
        None
    }

    /// Returns the object if it was acknowledged. `replaces`: an ETag, or `None` for "only if there is no object".
    pub(crate) fn put_if(&mut self, key: &str, size: u32, replaces: Option<Option<String>>) -> Option<Object> {
        let mut request = self.request("PUT", key).body(self.body(size));
        let object = Object::of(&request.body);
        let mut input = object.input();
        match replaces {
            Some(Some(etag)) => {
                request = request.header("if-match", format!("\"{etag}\""));
                input.if_match = Some(etag);
            }
            Some(None) => {
                request = request.header("if-none-match", "*");
                input.if_none_match = Some("*".into());
            }
            None => {}
        }
        (self.call(Verb::Put, key, input, request)?.status == Some(200)).then_some(object)
    }

    pub(crate) fn put(&mut self, key: &str, size: u32) -> Option<Object> {
        self.put_if(key, size, None)
    }

    /// Uploads in parts. `before` is called with the number of each step: creation, each part, completion.
    pub(crate) fn put_parts(&mut self, key: &str, size: u32, mut before: impl FnMut(usize)) -> Option<()> {
        let body = self.body(size);
        before(0);
        let upload = element(&self.step(&self.request("POST", key).query("uploads", ""))?.text(), "UploadId")?;
        let mut parts = String::new();
        for (number, part) in (1..).zip(body.chunks(PART_BYTES)) {
            let request = self.request("PUT", key).query("partNumber", number).query("uploadId", &upload).body(part);
            before(number);
            let etag = self.step(&request)?.header("etag")?.to_string();
            parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let request = self.request("POST", key).query("uploadId", &upload).body(document);
        let input = Object::of_parts(&body, PART_BYTES).input();
        before(body.len().div_ceil(PART_BYTES) + 1);
        self.call(Verb::MpuComplete, key, input, request).map(drop)
    }

    pub(crate) fn copy(&mut self, source: &str, object: &Object, key: &str) -> Option<Output> {
        let request = self
            .request("PUT", key)
            .header("x-amz-copy-source", format!("{}/{source}", self.recorder.bucket))
            .header("x-amz-copy-source-if-match", format!("\"{}\"", object.etag));
        let source = Some(Source { key: source.to_string(), etag: object.etag.clone() });
        self.call(Verb::Copy, key, Input { source, ..object.input() }, request)
    }

    pub(crate) fn get(&mut self, key: &str) -> Option<Output> {
        self.call(Verb::Get, key, Input::default(), self.request("GET", key))
    }

    pub(crate) fn head(&mut self, key: &str) -> Option<Output> {
        self.call(Verb::Head, key, Input::default(), self.request("HEAD", key))
    }

    pub(crate) fn delete(&mut self, key: &str) -> Option<Output> {
        self.call(Verb::Del, key, Input::default(), self.request("DELETE", key))
    }

    /// Lists a prefix page by page, and returns its keys if every page came.
    pub(crate) fn list(&mut self, prefix: &str, page_keys_max: u32) -> Option<Vec<String>> {
        let (mut keys, mut page) = (Vec::new(), None);
        loop {
            let mut request = Request::new("GET", format!("/{}", self.recorder.bucket));
            request = request.query("list-type", 2).query("prefix", prefix).query("max-keys", page_keys_max);
            if let Some(token) = &page {
                request = request.query("continuation-token", token);
            }
            let input = Input { prefix: Some(prefix.to_string()), page, ..Input::default() };
            let output = self.call(Verb::List, "", input, request)?;
            keys.extend(output.keys.into_iter().flatten().map(|(key, _)| key));
            page = output.next;
            if page.is_none() {
                return Some(keys);
            }
        }
    }
}
