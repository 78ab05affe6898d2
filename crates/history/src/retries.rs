//! Groups the recorded attempts into requests. Attempts with the same client token are one request: it takes effect at
//! most once, and each of its responses repeats the first. An attempt without a token is a request of its own.

use crate::history_line::{Operation, Outcome};
use std::collections::BTreeMap;

/// One request: its attempts, and the time in which it took effect.
#[derive(Debug, Clone)]
pub struct Request {
    /// Attempts that may have had an effect, by their place in the history.
    pub attempts: Vec<usize>,
    /// The attempt whose answer came first; the first attempt where none was answered.
    pub decisive: usize,
    /// When the first attempt began.
    pub began_ns: u64,
    /// When the first answer came; none where the outcome is unknown.
    pub ended_ns: Option<u64>,
}

/// Joins the attempts of each request.
pub fn requests(operations: &[Operation]) -> Vec<Request> {
    let mut by_token: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    let mut requests = Vec::new();
    for (index, operation) in operations.iter().enumerate().filter(|(_, operation)| operation.outcome != Outcome::Fail)
    {
        match &operation.input.token {
            // The scope of a token in S3.
            Some(token) => {
                let scope = (&operation.bucket, &operation.key, operation.verb, token);
                by_token.entry(scope).or_default().push(index);
            }
            None => requests.push(request(operations, vec![index])),
        }
    }
    requests.extend(by_token.into_values().map(|attempts| request(operations, attempts)));
    requests
}

fn request(operations: &[Operation], attempts: Vec<usize>) -> Request {
    let answered = attempts.iter().filter_map(|&attempt| Some((operations[attempt].ended_ns?, attempt)));
    let first = answered.min();
    let began_ns = attempts.iter().map(|&attempt| operations[attempt].began_ns).min();
    Request {
        decisive: first.map_or(attempts[0], |(_, attempt)| attempt),
        began_ns: began_ns.expect("a request has an attempt"),
        ended_ns: first.map(|(ended, _)| ended),
        attempts,
    }
}

impl Request {
    /// Returns an attempt whose answer differs from the first.
    pub fn contradiction(&self, operations: &[Operation]) -> Option<usize> {
        let answer = |attempt: usize| (operations[attempt].output.status, &operations[attempt].output.etag);
        let answered = self.attempts.iter().copied().filter(|&attempt| operations[attempt].outcome == Outcome::Ok);
        answered.into_iter().find(|&attempt| answer(attempt) != answer(self.decisive))
    }
}
