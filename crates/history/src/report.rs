//! The result of a history check, with its violations, for people and for programs.

use crate::history_line::{Operation, Outcome, Verb};
use serde::Serialize;
use std::fmt;

/// What a history proves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// Every answer is one that a correct store gives.
    Pass,
    /// At least one answer breaks a promise.
    Broken,
    /// The search was given up for a key: neither pass nor broken.
    Unknown,
    /// Nothing is broken, but too little was tried to prove anything.
    NotMeaningful,
}

/// The promises, each named after its breach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Breach {
    /// An acknowledged object is there until it is deleted.
    LostWrite,
    /// A deleted object does not come back.
    DeletedReturned,
    /// A read sees the newest acknowledged object, and never an older one than a read before it.
    StaleRead,
    /// Only objects that somebody wrote can be read.
    NeverWritten,
    /// An object cannot be read before its write began.
    ReadBeforeWrite,
    /// A refused write has no effect.
    RefusedTookEffect,
    /// All attempts with one client token take effect once.
    RepeatedEffect,
    /// All attempts with one client token get the same answer.
    RetryAnsweredDifferently,
    /// A conditional write succeeds only if its condition holds.
    ConditionIgnored,
    /// A conditional write is refused only if its condition does not hold.
    WrongRefusal,
    /// A read returns exactly the bytes that were written.
    WrongBytes,
    /// A write is acknowledged with the ETag of its bytes.
    WrongEtag,
    /// LIST shows every object that was acknowledged before.
    ListMissesObject,
    /// LIST shows no object that was deleted or replaced before.
    ListOutdated,
    /// LIST shows keys in the order of their UTF-8 bytes, across pages too.
    ListDisorder,
    /// LIST shows each key once, across pages too.
    ListDuplicate,
    /// LIST shows only keys with the wanted prefix.
    ListOutsidePrefix,
}

impl Breach {
    /// Says in a sentence what went wrong.
    pub fn sentence(self) -> &'static str {
        match self {
            Breach::LostWrite => "an acknowledged object was not there",
            Breach::DeletedReturned => "an object was read after its deletion was acknowledged",
            Breach::StaleRead => "an object was read after another one had replaced it",
            Breach::NeverWritten => "an object was read that nobody wrote",
            Breach::ReadBeforeWrite => "an object was read before its write began",
            Breach::RefusedTookEffect => "an object was read whose write had been refused",
            Breach::RepeatedEffect => {
                "the object of a repeated request came back after it had been replaced or deleted"
            }
            Breach::RetryAnsweredDifferently => "a repeated request was not given its first answer",
            Breach::ConditionIgnored => "a conditional write succeeded although its condition did not hold",
            Breach::WrongRefusal => "a conditional write was refused although its condition held",
            Breach::WrongBytes => "a read returned other bytes than were written under this ETag",
            Breach::WrongEtag => "a write was acknowledged with another ETag than that of its bytes",
            Breach::ListMissesObject => "LIST left out an acknowledged object",
            Breach::ListOutdated => "LIST showed an object that had been deleted or replaced",
            Breach::ListDisorder => "LIST showed keys out of order",
            Breach::ListDuplicate => "LIST showed a key twice",
            Breach::ListOutsidePrefix => "LIST showed a key without the wanted prefix",
        }
    }
}

/// A broken promise, and the fewest requests that show it.
#[derive(Debug, Clone, Serialize)]
pub struct Violation {
    /// Which promise.
    pub breach: Breach,
    /// The bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// The requests, in the order in which they began.
    pub evidence: Vec<Evidence>,
}

/// One request of a violation.
#[derive(Debug, Clone, Serialize)]
pub struct Evidence {
    /// Its line in the history's file, from 1.
    pub line: usize,
    /// Its times, client, request and answer.
    pub text: String,
}

/// The result of a check.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// What the history proves.
    pub verdict: Verdict,
    /// Requests whose answers were checked.
    pub answered: u64,
    /// Requests that were refused.
    pub refused: u64,
    /// Requests whose outcome is unknown.
    pub unknown: u64,
    /// Keys that were written, read or listed.
    pub keys: u64,
    /// The broken promises, at most one for each key and kind of check.
    pub violations: Vec<Violation>,
    /// Why the verdict is unknown or not meaningful.
    pub doubts: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        for violation in &self.violations {
            let Violation { breach, bucket, key, evidence } = violation;
            writeln!(out, "{bucket}/{key}: {}", breach.sentence())?;
            for Evidence { line, text } in evidence {
                writeln!(out, "  line {line:<7} {text}")?;
            }
        }
        for doubt in &self.doubts {
            writeln!(out, "{doubt}")?;
        }
        let Report { answered, refused, unknown, keys, .. } = self;
        let verdict = match self.verdict {
            Verdict::Pass => "PASS",
            Verdict::Broken => "BROKEN PROMISE",
            Verdict::Unknown => "UNKNOWN",
            Verdict::NotMeaningful => "NOT MEANINGFUL",
        };
        write!(out, "{verdict}: {answered} requests answered, {refused} refused, {unknown} unknown, {keys} keys")
    }
}

/// Describes a request as far as it concerns one key. Times are seconds since `start_ns`.
pub(crate) fn describe(operation: &Operation, key: &str, start_ns: u64) -> String {
    let Operation { began_ns, ended_ns, client, verb, input, output, outcome, .. } = operation;
    let seconds = |ns: u64| format!("{:.6}", ns.saturating_sub(start_ns) as f64 / 1e9);
    let ended = ended_ns.map_or("…".to_string(), seconds);
    let mut text = format!("{}–{ended} s  client {client}  ", seconds(*began_ns));
    text += match verb {
        Verb::Put => "PUT",
        Verb::Copy => "copy",
        Verb::MpuComplete => "complete",
        Verb::Del => "DELETE",
        Verb::Get => "GET",
        Verb::Head => "HEAD",
        Verb::List => "LIST",
    };
    let sent = [
        ("", &input.etag),
        ("If-Match: ", &input.if_match),
        ("If-None-Match: ", &input.if_none_match),
        ("token ", &input.token),
        ("prefix ", &input.prefix),
    ];
    for (name, value) in sent {
        text += &value.as_ref().map(|value| format!(" {name}{value}")).unwrap_or_default();
    }
    text += " → ";
    text += &match (outcome, output.status) {
        (Outcome::Ok, Some(status)) => status.to_string(),
        (Outcome::Fail, _) => "refused".to_string(),
        _ => "no answer".to_string(),
    };
    let listed = output.keys.iter().flatten().find(|(listed, _)| listed == key);
    match (verb, listed) {
        (Verb::List, Some((_, etag))) => text + " with this key, " + etag,
        (Verb::List, None) => text + " without this key",
        _ => text + &output.etag.as_ref().map(|etag| format!(" {etag}")).unwrap_or_default(),
    }
}
