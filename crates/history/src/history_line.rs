//! One line of a history file: a request and its response. `DESIGN.md` has the table of all fields.

use serde::{Deserialize, Serialize};

/// One attempt of one request, as its client saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Operation {
    /// When the client began to send, in nanoseconds of the history's clock.
    #[serde(rename = "t0")]
    pub began_ns: u64,
    /// When the client had the whole answer; none where the outcome is unknown.
    #[serde(rename = "t1")]
    pub ended_ns: Option<u64>,
    /// Which client sent it; for readers only.
    #[serde(rename = "p")]
    pub client: u32,
    /// What was asked.
    #[serde(rename = "op")]
    pub verb: Verb,
    /// The bucket.
    #[serde(rename = "b")]
    pub bucket: String,
    /// The key; empty for a LIST.
    #[serde(rename = "k", default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// What was sent.
    #[serde(rename = "in", default)]
    pub input: Input,
    /// What was answered.
    #[serde(rename = "out", default)]
    pub output: Output,
    /// What is known of the outcome.
    #[serde(rename = "res")]
    pub outcome: Outcome,
}

/// The S3 operations that a history can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verb {
    /// PutObject.
    Put,
    /// CopyObject.
    Copy,
    /// CompleteMultipartUpload: the step that makes the object visible.
    MpuComplete,
    /// DeleteObject.
    Del,
    /// GetObject, the whole object.
    Get,
    /// HeadObject.
    Head,
    /// One page of ListObjectsV2.
    List,
}

/// What is known of an outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The request was decided, and its answer says something about the key: also 404 and 412.
    Ok,
    /// The request had no effect and never will; the answer says nothing about the key.
    Fail,
    /// Nobody knows. The request may have taken effect, may do so at any later time, or never.
    Info,
}

/// What a request sent. Writes name the object that they write: `etag`, `size` and `sha`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Input {
    /// The ETag that the written object must have, without quotes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    /// The written object's length in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The written object's SHA-256, or any other digest that the whole history uses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha: Option<String>,
    /// `If-Match`: an ETag without quotes, or `*`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_match: Option<String>,
    /// `If-None-Match`: only `*`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_none_match: Option<String>,
    /// The client token, which all attempts of one request share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// What a copy copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
    /// The prefix of a LIST.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The continuation token of a LIST page that is not the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
}

/// The source of a copy, pinned by `x-amz-copy-source-if-match`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    /// The source's key, in the same bucket.
    #[serde(rename = "k")]
    pub key: String,
    /// The source's ETag.
    pub etag: String,
}

/// What a request was answered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Output {
    /// The HTTP status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The object's ETag, without quotes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    /// The object's length in bytes: what a GET received, what a HEAD was told.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The digest of the bytes that a GET received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha: Option<String>,
    /// A LIST page's objects in their order, each with its ETag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<(String, String)>>,
    /// The continuation token of the next LIST page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Why the outcome is `fail` or `info`; for readers only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl Verb {
    /// Whether the request may change its key.
    pub fn writes(self) -> bool {
        matches!(self, Verb::Put | Verb::Copy | Verb::MpuComplete | Verb::Del)
    }
}

impl Operation {
    /// Says what is wrong with the record itself, whatever the store did.
    pub(crate) fn flaw(&self) -> Option<&'static str> {
        let Operation { began_ns, ended_ns, verb, key, input, output, outcome, .. } = self;
        let stores = verb.writes() && *verb != Verb::Del;
        let named = input.etag.is_some() && input.size.is_some() && input.sha.is_some();
        let answered = *outcome == Outcome::Ok;
        let found = answered && output.status == Some(200);
        let described = output.etag.is_some() && output.size.is_some() && (*verb == Verb::Head || output.sha.is_some());
        let flaws = [
            (ended_ns.is_none() != (*outcome == Outcome::Info), "`t1` is null exactly where `res` is info"),
            (ended_ns.is_some_and(|ended| ended < *began_ns), "`t1` lies before `t0`"),
            (key.is_empty() != (*verb == Verb::List), "every operation but list has a key `k`"),
            (stores && !named, "a write names its object in `in`: etag, size and sha"),
            (*verb == Verb::Copy && input.source.is_none(), "a copy has a source"),
            (*input != self.input_of_verb(), "`in` has a field that does not belong to this operation"),
            (input.if_none_match.as_deref().is_some_and(|value| value != "*"), "`if_none_match` is always \"*\""),
            (input.if_match.is_some() && input.if_none_match.is_some(), "a write has one condition at most"),
            (answered && output.status.is_none(), "an operation that is ok has a status"),
            (found && matches!(verb, Verb::Get | Verb::Head) && !described, "a read names what it found in `out`"),
            (answered && *verb == Verb::List && (!found || output.keys.is_none()), "a LIST page that is ok has keys"),
            (answered && output.error.is_some(), "an operation that is ok has no error"),
        ];
        flaws.into_iter().find_map(|(found, flaw)| found.then_some(flaw))
    }

    /// The input without what means nothing for this operation.
    fn input_of_verb(&self) -> Input {
        let Input { if_match, token, prefix, page, .. } = self.input.clone();
        match self.verb {
            Verb::Get | Verb::Head => Input::default(),
            Verb::List => Input { prefix, page, ..Input::default() },
            Verb::Del => Input { if_match, token, ..Input::default() },
            Verb::Put | Verb::MpuComplete => Input { prefix: None, page: None, source: None, ..self.input.clone() },
            Verb::Copy => Input { prefix: None, page: None, ..self.input.clone() },
        }
    }
}
