//! Sends an inspection request to all nodes at once. It works without a majority, since each node answers from its own
//! state.

use crate::operator::Operator;
use crate::operator::look::Look;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::inspection::facts::answer_bytes_max;
use plinth_protocol::FailureCause;
use plinth_protocol::cluster::inspection::Inspection;
use plinth_protocol::cluster::map::{NodeRecord, State};
use plinth_protocol::meta::AdminRequest;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// How long a node may take.
pub const INSPECTION_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a node may take to look at its installed program: it may hash the whole file, and then runs it.
const PROGRAM_TIME_MAX: Duration = Duration::from_secs(30);
/// Bytes of an answer around its lines, at most.
const FRAMING_BYTES: usize = 64;
/// Nodes that are asked at the same time: an answer may have megabytes.
const AT_ONCE_MAX: usize = 32;

/// What each node has answered, in the order of the map.
pub type Inspected<'a, T> = Vec<(&'a NodeRecord, Result<T, Error>)>;

impl Operator {
    /// Returns the URL and the region of the first gateway that answers.
    pub async fn s3_endpoint(&self) -> Result<(String, String), Error> {
        use plinth_diagnostics::inspection::facts::Machine;
        let look = self.look().await?;
        let machines = self.inspect_all::<Machine>(&look, INSPECTION_TIME_MAX, |_| Inspection::Machine).await;
        let found = machines.into_iter().find_map(|(node, machine)| {
            let ((url, region), (host, _)) = (machine.ok()?.s3?, node.address.rsplit_once(':').unwrap_or_default());
            Some((
                ["//0.0.0.0:", "//[::]:"].iter().fold(url, |url, any| url.replace(any, &format!("//{host}:"))),
                region,
            ))
        });
        found.ok_or_else(|| {
            Error::new(ErrorCode::Unreachable, "no gateway has told its address: give --endpoint and --region")
        })
    }

    /// Returns the names of the CAs that have signed the gateways' certificates. Fails unless every gateway tells.
    pub async fn s3_issuers(&self) -> Result<Vec<String>, Error> {
        use plinth_diagnostics::inspection::facts::Machine;
        let look = self.look().await?;
        let machines = self.inspect_all::<Machine>(&look, INSPECTION_TIME_MAX, |_| Inspection::Machine).await;
        let mut issuers = Vec::new();
        for (node, machine) in
            machines.into_iter().filter(|(node, _)| node.roles.contains(&plinth_protocol::Role::Gateway))
        {
            match machine? {
                Machine { s3_issuer: Some((name, _)), .. } => issuers.push(name),
                Machine { s3: Some((url, _)), .. } if url.starts_with("http://") => {}
                _ => {
                    return Err(Error::new(ErrorCode::UnexpectedAnswer, format!("{} does not name its CA", node.name)));
                }
            }
        }
        Ok(issuers)
    }

    /// Asks one node. One of a version that does not know the question fails with `UnexpectedAnswer`.
    pub async fn inspect<T: DeserializeOwned>(
        &self,
        node: &NodeRecord,
        question: Inspection,
        time: Duration,
    ) -> Result<T, Error> {
        let unknown = |text: String| Error::new(ErrorCode::UnexpectedAnswer, text);
        let bytes_max = match &question {
            // What is parsed takes many times its size, and a node may be stolen.
            Inspection::Lines(query) => answer_bytes_max(query) + query.limit as usize + FRAMING_BYTES,
            _ => usize::MAX,
        };
        let time = if question == Inspection::Program { time.max(PROGRAM_TIME_MAX) } else { time };
        match self.call(node, &AdminRequest::Inspect(question), time).await {
            Ok(reply) if reply.payload.len() > bytes_max => {
                Err(unknown("its answer is longer than was asked for".into()))
            }
            Ok(reply) => serde_json::from_slice(&reply.payload).map_err(|error| unknown(error.to_string())),
            Err(failure) if failure.cause() == Some(FailureCause::UnknownVariant) => {
                Err(unknown("it runs a version from before feature level 10".into()))
            }
            Err(failure) => Err(failure.into()),
        }
    }

    /// Asks all nodes that are not retired. Those that were silent a moment ago are not waited for again. A demo is one
    /// process, which is asked once.
    pub async fn inspect_all<'a, T: DeserializeOwned>(
        &self,
        look: &'a Look,
        time: Duration,
        question: impl Fn(&NodeRecord) -> Inspection,
    ) -> Inspected<'a, T> {
        let mut nodes: Vec<&NodeRecord> = look.map.nodes.iter().filter(|node| node.state != State::Retired).collect();
        if self.demo {
            nodes = look.voters_reports().map(|(node, _)| node).take(1).collect();
        }
        let mut answers = Vec::new();
        for some in nodes.chunks(AT_ONCE_MAX) {
            let mut asked = Vec::new();
            for &node in some {
                let question = question(node);
                asked.push(async move {
                    match look.answers.get(&node.node) {
                        Some(Err(why)) => (node, Err(Error::new(ErrorCode::Unreachable, why.clone()))),
                        _ => (node, self.inspect(node, question, time).await),
                    }
                });
            }
            answers.extend(futures_util::future::join_all(asked).await);
        }
        answers
    }
}

/// Returns the names of the nodes that have not answered.
pub fn silent<T>(answers: &Inspected<'_, T>) -> Vec<String> {
    answers.iter().filter(|(_, answer)| answer.is_err()).map(|(node, _)| node.name.clone()).collect()
}

/// Returns the line that names them, if there are any.
pub fn silent_line(names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!("NOT COMPLETE: no answer from {}\n", names.join(", ")) }
}
