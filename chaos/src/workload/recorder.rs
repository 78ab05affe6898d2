//! The recorder of the test clients' requests and responses: every attempt for the consistency check's history, every
//! request for the measurements.

use crate::body::{self, Object};
use crate::clock::{Clock, lock};
use crate::http::Answer;
use crate::s3::{Silence, code_of, element, elements, unquoted};
use plinth_history::{Input, Operation, Outcome, Output, Verb};
use plinth_sigv4::sha256_hex;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// Wrong bodies that are described. The checker names every key.
const FLAWS_MAX: usize = 20;
/// Objects up to this size are stored with the metadata, and say nothing about storage nodes.
const INLINE_BYTES_MAX: u64 = 4096;

/// One request with all its attempts, as the program that made it saw it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) began: f64,
    pub(crate) ended: f64,
    pub(crate) verb: Verb,
    /// Whether the object is large enough to lie on storage nodes.
    pub(crate) is_stored: bool,
    /// Whether its client repeats requests as an SDK does.
    pub(crate) retries: bool,
    pub(crate) ok: bool,
}

/// Shared by all clients of a run.
pub(crate) struct Recorder {
    pub(crate) clock: Clock,
    pub(crate) bucket: String,
    pub(crate) operations: Mutex<Vec<Operation>>,
    pub(crate) samples: Mutex<Vec<Sample>>,
    pub(crate) flaws: Mutex<Vec<String>>,
    answered: AtomicU64,
}

impl Recorder {
    pub(crate) fn new(clock: Clock, bucket: &str) -> Recorder {
        let (operations, samples, flaws, answered) = Default::default();
        Recorder { clock, bucket: bucket.to_string(), operations, samples, flaws, answered }
    }

    pub(crate) fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// Returns every key that a request has named.
    pub(crate) fn keys(&self) -> Vec<String> {
        let operations = lock(&self.operations);
        let keys: BTreeSet<&String> = operations.iter().map(|operation| &operation.key).collect();
        keys.into_iter().filter(|key| !key.is_empty()).cloned().collect()
    }

    /// Adds an attempt that has just ended, and returns it.
    pub(crate) fn add(&self, mut operation: Operation, answer: &Result<Answer, Silence>) -> Operation {
        let ended_ns = self.clock.ns();
        (operation.outcome, operation.output) = meaning(operation.verb, &operation.input, answer);
        operation.ended_ns = (operation.outcome != Outcome::Info).then_some(ended_ns);
        let read = answer.as_ref().ok().filter(|answer| operation.verb == Verb::Get && answer.status == 200);
        if let Some(flaw) = read.and_then(|answer| body::flaw(&answer.body)) {
            let mut flaws = lock(&self.flaws);
            flaws.push(format!("at {:.3} s, GET {} returned {flaw}", ended_ns as f64 / 1e9, operation.key));
            flaws.truncate(FLAWS_MAX);
        }
        self.answered.fetch_add(u64::from(operation.outcome == Outcome::Ok), Ordering::Relaxed);
        lock(&self.operations).push(operation.clone());
        operation
    }

    /// Adds a request by its last attempt.
    pub(crate) fn sample(&self, began: f64, last: &Operation, retries: bool) {
        let is_stored = last.input.size.or(last.output.size).is_some_and(|size| size > INLINE_BYTES_MAX);
        let (ended, ok) = (self.clock.seconds(), last.outcome == Outcome::Ok);
        lock(&self.samples).push(Sample { began, ended, verb: last.verb, is_stored, retries, ok });
    }
}

impl Object {
    pub(crate) fn input(&self) -> Input {
        Input { etag: Some(self.etag.clone()), size: Some(self.size), sha: Some(self.sha.clone()), ..Input::default() }
    }
}

/// Returns what an answer says about its key.
fn meaning(verb: Verb, input: &Input, answer: &Result<Answer, Silence>) -> (Outcome, Output) {
    let undecided = |may_have_effect: bool, error: String| {
        let outcome = if may_have_effect && verb.writes() { Outcome::Info } else { Outcome::Fail };
        (outcome, Output { error: Some(error), ..Output::default() })
    };
    let answer = match answer {
        Ok(answer) => answer,
        Err(Silence::NotSent(problem)) => return undecided(false, problem.clone()),
        Err(Silence::Lost(problem)) => return undecided(true, problem.clone()),
    };
    let mut output = Output { status: Some(answer.status), ..Output::default() };
    let is_conditional = input.if_match.is_some() || input.if_none_match.is_some();
    let code = code_of(answer);
    let is_absent = verb == Verb::Head || code == "NoSuchKey" && (verb == Verb::Get || is_conditional);
    match (answer.status, verb) {
        (200, Verb::List) => {
            let xml = answer.text();
            let text = |entry, name| unquoted(&element(entry, name).unwrap_or_default());
            let entries = elements(&xml, "Contents").into_iter();
            output.keys = Some(entries.map(|entry| (text(entry, "Key"), text(entry, "ETag"))).collect());
            output.next = element(&xml, "NextContinuationToken");
        }
        // A late error comes with status 200.
        (200, Verb::Copy | Verb::MpuComplete) => match element(&answer.text(), "ETag") {
            Some(etag) => output.etag = Some(unquoted(&etag)),
            None => return undecided(true, format!("200 {}", element(&answer.text(), "Code").unwrap_or_default())),
        },
        (200, Verb::Put | Verb::Get | Verb::Head) => {
            output.etag = Some(unquoted(answer.header("etag").unwrap_or_default()));
            if verb != Verb::Put {
                let length = answer.header("content-length").and_then(|length| length.parse().ok());
                output.size = length.or(Some(answer.body.len() as u64));
            }
            output.sha = (verb == Verb::Get).then(|| sha256_hex(&answer.body));
        }
        (204, Verb::Del) => {}
        (404, _) if is_absent => {}
        (412, _) if is_conditional => {}
        (status, _) => return undecided(status >= 500, format!("{status} {code}")),
    }
    (Outcome::Ok, output)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(verb: Verb, is_conditional: bool, status: u16, body: &str) -> Outcome {
        let input = Input { if_match: is_conditional.then(|| "e".into()), ..Input::default() };
        meaning(verb, &input, &Ok(Answer { status, body: body.into(), ..Answer::default() })).0
    }

    #[test]
    fn only_a_write_that_can_have_arrived_is_unknown() {
        let of = |verb, silence| meaning(verb, &Input::default(), &Err(silence)).0;
        assert_eq!(of(Verb::Put, Silence::Lost("reset".into())), Outcome::Info);
        assert_eq!(of(Verb::Put, Silence::NotSent("refused".into())), Outcome::Fail);
        assert_eq!(of(Verb::Get, Silence::Lost("reset".into())), Outcome::Fail);
        assert_eq!(outcome(Verb::Del, false, 503, ""), Outcome::Info);
        assert_eq!(outcome(Verb::Put, false, 403, ""), Outcome::Fail);
        assert_eq!(outcome(Verb::MpuComplete, false, 200, "<Code>InternalError</Code>"), Outcome::Info);
    }

    #[test]
    fn a_refusal_counts_only_where_it_speaks_of_the_key() {
        assert_eq!(outcome(Verb::Get, false, 404, "<Code>NoSuchKey</Code>"), Outcome::Ok);
        assert_eq!(outcome(Verb::Get, false, 404, "<Code>NoSuchBucket</Code>"), Outcome::Fail);
        assert_eq!(outcome(Verb::Put, true, 412, ""), Outcome::Ok);
        assert_eq!(outcome(Verb::Copy, false, 412, ""), Outcome::Fail);
        assert_eq!(outcome(Verb::Copy, false, 404, "<Code>NoSuchKey</Code>"), Outcome::Fail);
    }

    #[test]
    fn a_page_gives_its_keys_and_its_token() {
        let body = "<Contents><Key>a</Key><ETag>&quot;e&quot;</ETag></Contents>\
                    <NextContinuationToken>t</NextContinuationToken>";
        let answer = Ok(Answer { status: 200, body: body.into(), ..Answer::default() });
        let (_, output) = meaning(Verb::List, &Input::default(), &answer);
        assert_eq!((output.keys, output.next), (Some(vec![("a".into(), "e".into())]), Some("t".into())));
    }
}
