//! Adds to an operator's calls for whom they are made, and why.

use bytes::Bytes;
use plinth_protocol::access::Behalf;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, Method, NodeId};
use plinth_transport::{BoxFuture, Call, Link, Peer, Reply};
use std::sync::Arc;

struct BehalfLink {
    link: Arc<dyn Link>,
    payload: Bytes,
}

/// Returns a link whose calls carry a person or a reason.
pub fn link(link: Arc<dyn Link>, behalf: &Behalf) -> Arc<dyn Link> {
    if *behalf == Behalf::default() { link } else { Arc::new(BehalfLink { link, payload: behalf.to_bytes() }) }
}

impl Link for BehalfLink {
    fn call<'a>(&'a self, peer: &'a Peer, mut call: Call) -> BoxFuture<'a, Result<Reply, Failure>> {
        if matches!(call.method, Method::Meta | Method::Admin | Method::Audit) {
            call.payload = vec![self.payload.clone()];
        }
        self.link.call(peer, call)
    }

    fn learn_address(&self, node: NodeId, address: &str) {
        self.link.learn_address(node, address);
    }
}
