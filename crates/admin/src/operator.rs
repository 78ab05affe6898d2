//! `Operator`: the cluster client, under an operator's certificate, through which all operators' commands send their
//! requests.

pub mod behalf;
pub(crate) mod leader;
pub mod look;

use crate::report::Report;
use bytes::Bytes;
use plinth_client::Client;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::access::{Behalf, FIRST_OPERATOR};
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord};
use plinth_protocol::meta::{AdminReply, AdminRequest, Command as Change, Outcome, Refusal, RefusalKind, Reply};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, GROUP_SYSTEM, HybridTime, Method};
use plinth_transport::authority::NodeCertificate;
use plinth_transport::{Call, Link, Peer};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a command may take before it gives up with exit code 3.
pub const COMMAND_TIME_MAX: Duration = Duration::from_secs(30);

/// An operator: a client under an operator's certificate, and what only operators hold.
#[derive(Clone)]
pub struct Operator {
    /// The cluster's client. Its times are dates: see [`Client::in_dates`].
    pub client: Client,
    /// The same client's link, for calls to one node.
    pub link: Arc<dyn Link>,
    /// The metadata nodes of the operator's profile.
    pub bootstrap: Vec<Peer>,
    /// Whether the cluster is a demo: its nodes are stopped and started by command.
    pub demo: bool,
    /// The key that wraps new secrets below feature level 7.
    pub wrapping_key: Option<plinth_iam::secret::WrappingKey>,
    /// SHA-256 of the cluster's CA certificate.
    pub ca_fingerprint: [u8; 32],
    /// Serial number of the operator's own certificate.
    pub serial: u128,
    /// That certificate with its key and its CA; none in a test.
    pub certificate: Option<Arc<NodeCertificate>>,
    /// Who sends the requests, if that is not the certificate's holder: a user of the console.
    pub acts_for: Option<String>,
    /// The wall clock in milliseconds since 1970.
    pub now_ms: u64,
    /// Who follows operations that take long.
    pub observer: Arc<dyn Observer>,
}

/// Follows an operation while it runs. The defaults are those of a program that only wants the final answer.
///
/// A method that shows a report returns whether anybody still reads; if not, the operation ends.
pub trait Observer: Send + Sync {
    /// Returns whether a person reads, who wants to see progress.
    fn is_person(&self) -> bool {
        false
    }

    /// Shows the next report of a series.
    fn append(&self, _: &Report) -> bool {
        false
    }

    /// Shows a report in place of the last one.
    fn replace(&self, _: &Report) -> bool {
        false
    }

    /// Shows how far a job is. The report's text is one line.
    fn progress(&self, _: &Report, _is_last: bool) -> bool {
        true
    }

    /// Names the step that begins now.
    fn step(&self, _: &str) {}

    /// Asks a person at a terminal whether to go on. Anybody else has consented by sending the request.
    fn confirm(&self, _question: &str) -> bool {
        true
    }
}

impl Observer for () {}

impl Operator {
    /// Returns who sends the requests, as the cluster names them: `mai`, or `mai (console)`.
    pub fn name(&self) -> String {
        let own = self.certificate.as_ref().and_then(|it| it.facts().operator.as_deref()).unwrap_or(FIRST_OPERATOR);
        self.acts_for.as_ref().map_or_else(|| own.into(), |person| format!("{person} ({own})"))
    }

    /// Returns an operator whose calls name a user of the console, and the reason for a second person.
    pub fn acting_for(&self, person: &str, reason: Option<String>) -> Operator {
        let link = behalf::link(self.link.clone(), &Behalf { person: Some(person.into()), reason });
        let client = Client::unconnected(self.client.config().clone(), link.clone()).in_dates();
        Operator { client, link, acts_for: Some(person.into()), ..self.clone() }
    }

    /// Returns the certificate that signs the operator's documents.
    pub(crate) fn signer(&self) -> Result<&NodeCertificate, Error> {
        self.certificate.as_deref().ok_or_else(|| Error::new(ErrorCode::Secrets, "the operator has no certificate"))
    }

    /// Returns the cluster's time in milliseconds since 1970: what expires there goes by it, not by a clock here.
    pub fn cluster_ms(&self) -> u64 {
        self.client.group_time(GROUP_SYSTEM).map_or(self.now_ms, HybridTime::millis)
    }

    /// Returns the newest map; fails within seconds where no majority confirms it.
    pub async fn map(&self) -> Result<ClusterMap, Error> {
        Ok(self.look_confirmed().await?.map)
    }

    /// Sends a request to one node.
    pub async fn ask(&self, node: &NodeRecord, request: &AdminRequest, time: Duration) -> Result<AdminReply, Error> {
        AdminReply::decode(&self.call(node, request, time).await?.header)
            .map_err(|error| Error::new(ErrorCode::UnexpectedAnswer, format!("{}: {error}", node.name)))
    }

    /// As [`Operator::ask`], for an answer with a payload.
    pub async fn call(
        &self,
        node: &NodeRecord,
        request: &AdminRequest,
        time: Duration,
    ) -> Result<plinth_transport::Reply, Failure> {
        let peer = Peer { node: node.node, incarnation: Some(node.incarnation), address: node.address.clone() };
        let call =
            Call { method: Method::Admin, header: request.to_bytes(), payload: Vec::<Bytes>::new(), deadline: time };
        self.link.call(&peer, call).await
    }

    /// Commits a change and turns a refusal into an error.
    pub async fn change(&self, command: Change) -> Result<Outcome, Error> {
        match self.client.mutate(GROUP_SYSTEM, command, None, deadline()).await? {
            Outcome::Refused(refusal) => Err(refused(&refusal)),
            outcome => Ok(outcome),
        }
    }
}

/// Returns when a request that begins now times out.
pub fn deadline() -> Instant {
    Instant::now() + COMMAND_TIME_MAX
}

/// Returns the names of all buckets.
pub async fn bucket_names(operator: &Operator) -> Result<HashMap<BucketId, String>, Error> {
    let (mut buckets, mut names) = (operator.client.all_buckets(None).patience(COMMAND_TIME_MAX), HashMap::new());
    while let Some(row) = buckets.next().await? {
        names.insert(row.bucket, row.name);
    }
    names.insert(plinth_protocol::packs::PACKS, plinth_protocol::packs::PACKS_NAME.into());
    Ok(names)
}

/// Returns the error of a reply of the wrong kind.
pub fn unexpected(reply: &Reply) -> Error {
    Error::new(
        ErrorCode::UnexpectedAnswer,
        format!("the cluster gave an answer that this command does not know: {reply:?}"),
    )
}

/// Returns the error of a change that the cluster refused.
pub fn refused(refusal: &Refusal) -> Error {
    let code = match refusal.kind {
        RefusalKind::NoSuchNode
        | RefusalKind::NoSuchDisk
        | RefusalKind::NoSuchAccessKey
        | RefusalKind::NoSuchCertificate
        | RefusalKind::NoSuchAccount
        | RefusalKind::NoSuchJob
        | RefusalKind::NoSuchQueue
        | RefusalKind::NoSuchVeto
        | RefusalKind::NoSuchAccess
        | RefusalKind::InvalidToken => ErrorCode::NotFound,
        RefusalKind::AlreadyExists
        | RefusalKind::NotShreddable
        | RefusalKind::BucketExists
        | RefusalKind::WrongBucketState
        | RefusalKind::StaleEpoch
        | RefusalKind::JobConflict => ErrorCode::Conflict,
        RefusalKind::NeedsApproval | RefusalKind::Forbidden => ErrorCode::Denied,
        _ => ErrorCode::Refused,
    };
    Error::new(code, refusal.text.clone())
}

/// Finds a node by its name, or else by its id. A name such as `n7` may also be the id of another node.
pub fn find_node<'a>(map: &'a ClusterMap, name: &str) -> Result<&'a NodeRecord, Error> {
    let by_name = map.nodes.iter().find(|node| node.name == name);
    by_name.or_else(|| map.nodes.iter().find(|node| node.node.to_string() == name)).ok_or_else(|| {
        let names: Vec<&str> = map.nodes.iter().map(|node| node.name.as_str()).collect();
        Error::new(ErrorCode::NotFound, format!("there is no node {name}; nodes are {}", names.join(", ")))
    })
}
