//! Keeps a copy of a node, such as a cloned virtual machine, from displacing the process that runs.
//!
//! Before a process acts as its node, it pings the addresses at which the cluster expects that node. If another process answers
//! with the node's certificate, the newcomer is a copy. It closes its socket, stays up without serving, and goes on pinging, so that the running
//! process reports the conflict for as long as it lasts. It never takes over by itself, because its data grows older meanwhile.

use crate::config::parse_meta_peer;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use plinth_diagnostics::health::verdict::advice::is_plain;
use plinth_iam::secret::draw;
use plinth_protocol::meta::{GroupQuery, MetaRequest, NodeReason, Query, Reply};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, Method, NodeId, record};
use plinth_transport::{Call, Credentials, Link, Peer, TlsLink};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long another process may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
/// How long the start of a metadata node waits for the map.
const MAP_TIME_MAX: Duration = Duration::from_secs(1);
/// Pause between two pings of a refused copy.
const TELL_EVERY: Duration = Duration::from_secs(2);
/// For how long the running process reports a copy after its last ping.
const REPORTED_FOR: Duration = Duration::from_secs(10);

record! {
    /// The header of a ping to the sender's own node. Older programs ignore it, and answer.
    pub struct Knock {
        /// Drawn at each start, so that a process knows its own ping.
        1 => session: u64,
        2 => address: String,
    }
}

/// What a process knows of others with its identity.
#[derive(Default)]
pub struct Twins {
    own: OnceLock<Own>,
    /// Where the process runs that this one is a copy of.
    original: OnceLock<String>,
    /// The address of a copy of this process, and when it last pinged.
    copy: Mutex<Option<(String, Instant)>>,
}

struct Own {
    node: NodeId,
    knock: Knock,
    credentials: Arc<Credentials>,
}

impl Twins {
    /// Takes the identity of this process, and the address that it wants to announce.
    pub(crate) fn introduce(&self, credentials: Arc<Credentials>, address: String) {
        let knock = Knock { session: u64::from_le_bytes(draw()), address };
        let _ = self.own.set(Own { node: credentials.identity().node, knock, credentials });
    }

    /// Pings an address at which the cluster expects this node. If another process answers there, this one is a copy from then on.
    pub(crate) async fn look_at(&self, address: &str) {
        if !self.is_copy() && self.answers(address).await {
            tracing::error!(
                event = "copy_refused",
                original = address,
                "this node runs already, so this process is a copy and does not serve: stop it"
            );
            let _ = self.original.set(address.into());
        }
    }

    /// Returns whether this process was found to be a copy.
    pub(crate) fn is_copy(&self) -> bool {
        self.original.get().is_some()
    }

    /// Has a copy tell the original of itself again and again. Returns at once in any other process.
    pub(crate) async fn keep_telling(&self) {
        while let Some(original) = self.original.get() {
            tokio::time::sleep(TELL_EVERY).await;
            self.answers(original).await;
        }
    }

    async fn answers(&self, address: &str) -> bool {
        let Some(own) = self.own.get() else { return false };
        // The node's usual link knows other addresses of it, and may be connected to this very process.
        let link = TlsLink::new(own.credentials.clone());
        let peer = Peer { node: own.node, incarnation: None, address: address.into() };
        let call =
            Call { method: Method::Ping, header: own.knock.to_bytes(), payload: Vec::new(), deadline: ANSWER_TIME_MAX };
        // A process that is too busy to answer is alive.
        link.call(&peer, call).await.err().is_none_or(|failure| failure.kind == FailureKind::Busy)
    }

    /// Takes a ping. Fails if the caller must not take this process for the running node.
    pub(crate) fn handle_ping(&self, caller: NodeId, header: &Bytes) -> Result<(), Failure> {
        if self.is_copy() {
            return Err(Failure::new(FailureKind::Unavailable, "this process is a copy of the node"));
        }
        let Some(own) = self.own.get().filter(|own| own.node == caller && !header.is_empty()) else { return Ok(()) };
        let knock = Knock::decode(header)?;
        if knock.session == own.knock.session {
            return Err(Failure::new(FailureKind::Conflict, "this is the caller's own process"));
        }
        let address = if is_plain(&knock.address) { knock.address } else { "an unknown address".into() };
        let mut copy = self.copy.lock().unwrap_or_else(PoisonError::into_inner);
        if copy.as_ref().is_none_or(|(_, at)| at.elapsed() >= REPORTED_FOR) {
            tracing::warn!(event = "copy_started", address, "a copy of this node was started, and is refused");
        }
        *copy = Some((address, Instant::now()));
        Ok(())
    }

    /// Says why this process is not ready, if it is a copy.
    pub(crate) fn refusal(&self) -> Option<NodeReason> {
        let text =
            format!("this process is a copy of the node that runs at {}, and does not serve", self.original.get()?);
        Some(NodeReason { code: "S213".into(), text, next: "plinth explain S213".into() })
    }

    /// Warns of a copy of this process.
    pub(crate) fn warning(&self) -> Option<NodeReason> {
        let copy = self.copy.lock().unwrap_or_else(PoisonError::into_inner);
        let (address, _) = copy.as_ref().filter(|(_, at)| at.elapsed() < REPORTED_FOR)?;
        let text = format!("a copy of it runs at {address}, and is refused: stop that process");
        Some(NodeReason { code: "S217".into(), text, next: "plinth explain S217".into() })
    }
}

/// Returns where the cluster expects a metadata node: by the map if one of the `voters` leads, and else by that list. Each is asked
/// once, so that a cluster whose nodes all start together does not wait.
pub(crate) async fn address_of_voter(node: NodeId, voters: &[String], link: &dyn Link) -> Option<String> {
    let peers = voters.iter().filter_map(|line| parse_meta_peer(line));
    let peers = peers.map(|(node, address)| Peer { node: NodeId(node), incarnation: None, address });
    let (own, others): (Vec<Peer>, Vec<Peer>) = peers.partition(|peer| peer.node == node);
    let header = MetaRequest::Query(GroupQuery { group: GROUP_SYSTEM, query: Query::Map(None), seen: None }).to_bytes();
    let mut answers = FuturesUnordered::new();
    for peer in &others {
        let call = Call { method: Method::Meta, header: header.clone(), payload: Vec::new(), deadline: MAP_TIME_MAX };
        answers.push(link.call(peer, call));
    }
    while let Some(answer) = answers.next().await {
        if let Some(Reply::Map(map)) = answer.ok().and_then(|answer| Reply::decode(&answer.header).ok()) {
            return map.node(node).map(|record| record.address.clone());
        }
    }
    own.into_iter().next().map(|peer| peer.address)
}
