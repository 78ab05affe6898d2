//! Opens the replicas that splits have made, and has them elect a leader at once.

use crate::node::groups;
use crate::node::voter::Inner;
use plinth_protocol::cluster::ranges::Split;
use std::sync::Weak;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;

/// Pause between two calls for votes. The other voters may not have made their replicas yet.
const ELECTION_PAUSE: Duration = Duration::from_millis(40);

/// Opens the replicas that splits make, for as long as the node lives.
pub(crate) async fn open(node: Weak<Inner>, mut made: UnboundedReceiver<Split>) {
    while let Some(split) = made.recv().await {
        let Some(inner) = node.upgrade() else { return };
        match groups::join(&inner, split.child).await {
            Ok(open) if inner.group(split.parent).is_ok_and(|parent| parent.raft.is_leader()) => {
                let end = Instant::now() + Duration::from_millis(inner.config.limits.election_ms_min);
                while open.raft.moment().leader.is_none() && Instant::now() < end {
                    open.raft.stand_for_election().await;
                    tokio::time::sleep(ELECTION_PAUSE).await;
                }
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(group = %split.child, %error, "a new shard is opened at its next message"),
        }
    }
}
