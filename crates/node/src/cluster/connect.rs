//! Builds the client configuration and the network link with which a node or an operator reaches the metadata nodes.

use crate::clock::wall_clock_ms;
use crate::config::parse_meta_peer;
use plinth_client::ClientConfig;
use plinth_iam::secret::draw;
use plinth_protocol::NodeId;
use plinth_transport::{Credentials, Link, Peer, TlsLink};
use std::sync::Arc;
use std::time::Duration;

/// Makes the configuration of a client.
pub fn client_config(node: NodeId, meta: &[String], deferred_delete: Option<u64>) -> ClientConfig {
    let peers = meta
        .iter()
        .filter_map(|peer| parse_meta_peer(peer))
        .map(|(node, address)| Peer { node: NodeId(node), incarnation: None, address })
        .collect();
    let mut config = ClientConfig::new(node, peers, Arc::new(wall_clock_ms), draw());
    if let Some(seconds) = deferred_delete {
        config.deferred_delete_after = Duration::from_secs(seconds);
    }
    config
}

/// Makes a link over the network that knows where the metadata nodes may be: `<node id>@<host>:<port>` each, the likelier
/// ones first.
pub fn wire_link<'a>(
    credentials: Arc<Credentials>,
    own_address: Option<String>,
    peers: impl DoubleEndedIterator<Item = &'a String>,
) -> TlsLink {
    let own = credentials.identity().node;
    let link = TlsLink::new(credentials).with_own_address(own_address.clone());
    // What is learned last is tried first.
    for (node, address) in peers.rev().filter_map(|line| parse_meta_peer(line)) {
        link.learn_address(NodeId(node), &address);
    }
    // The registry may still have this node where it was.
    if let Some(address) = own_address {
        link.learn_address(own, &address);
    }
    link
}
