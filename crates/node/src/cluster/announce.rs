//! Announces a node's network address to the cluster's registry.
//!
//! Nodes move to other machines and addresses. Once per start, a node compares its entry in the registry with its
//! configuration, and announces a new address under its certificate; the registry accepts that only from the node
//! itself. A copy of a running node does not get this far (`twins`), unless it can't reach that node.
//!
//! If the registry later names another address, a second process is running under the same certificate. The
//! node then reports that, is not ready, and leaves the entry alone. It announces itself again once the other address
//! accepts no connections, or the cluster has marked the node as down.

use crate::service::Parts;
use crate::stopping::unless_stopped;
use plinth_client::Client;
use plinth_protocol::cluster::map::{Feature, State};
use plinth_protocol::meta::{ClusterCommand, Command, NodeAddress, Outcome};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, NodeId};
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often a node looks at its own entry.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long one announcement may take.
const ANNOUNCE_TIME_MAX: Duration = Duration::from_secs(10);
/// Looks at which the registry must name another address before it is believed: a map may be a moment old.
const ELSEWHERE_LOOKS: u32 = 5;

/// Looks in a row at which nobody takes a connection at the other address before the other process counts as gone.
const GONE_LOOKS: u32 = 3;
/// How long a connection to the other address may take.
const KNOCK_TIME_MAX: Duration = Duration::from_millis(800);

/// Announces a node's address.
pub struct Announcer {
    /// The node's client.
    pub client: Client,
    /// The node.
    pub node: NodeId,
    /// Where others reach it.
    pub address: String,
    /// The node's parts, which are told where it runs elsewhere.
    pub parts: Arc<Parts>,
}

/// What has been done so far.
#[derive(Debug, Default)]
struct Progress {
    is_announced: bool,
    elsewhere: u32,
    /// Looks in a row at which nobody was at the other address.
    gone: u32,
}

/// What a look at the registry asks for.
#[derive(Debug, PartialEq, Eq)]
enum Deed {
    Nothing,
    Announce,
    TellElsewhere,
}

impl Progress {
    fn judge(&mut self, registered: Option<(&str, State)>, own: &str) -> Deed {
        match registered {
            // Not in the map yet.
            None => Deed::Nothing,
            Some((address, _)) if address == own => {
                *self = Progress { is_announced: true, ..Progress::default() };
                Deed::Nothing
            }
            Some(_) if !self.is_announced => Deed::Announce,
            // The other is there no more: this one is the node again.
            Some((_, state)) if self.is_elsewhere() && (state == State::Down || self.gone >= GONE_LOOKS) => {
                Deed::Announce
            }
            Some(_) => {
                self.elsewhere = self.elsewhere.saturating_add(1);
                if self.elsewhere == ELSEWHERE_LOOKS { Deed::TellElsewhere } else { Deed::Nothing }
            }
        }
    }
}

impl Progress {
    fn is_elsewhere(&self) -> bool {
        self.elsewhere >= ELSEWHERE_LOOKS
    }

    /// Takes whether somebody takes connections at the other address.
    fn knocked(&mut self, is_answered: bool) {
        self.gone = if is_answered { 0 } else { self.gone.saturating_add(1) };
    }
}

impl Announcer {
    /// Sees to the node's entry until the node stops.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut progress = Progress::default();
        let looking = async {
            loop {
                self.look(&mut progress).await;
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        unless_stopped(&mut stop, looking).await;
    }

    async fn look(&self, progress: &mut Progress) {
        let map = self.client.map();
        // Voters of an older version can't be told.
        let record = map
            .node(self.node)
            .filter(|_| map.has(Feature::AnnouncedAddresses))
            .map(|node| (node.address.as_str(), node.state));
        let registered = record.map(|(address, _)| address);
        if let Some(address) = registered.filter(|_| progress.is_elsewhere()) {
            let knock = tokio::time::timeout(KNOCK_TIME_MAX, TcpStream::connect(address)).await;
            progress.knocked(matches!(knock, Ok(Ok(_))));
        }
        let deed = progress.judge(record, &self.address);
        let elsewhere = registered.filter(|_| progress.is_elsewhere()).map(str::to_owned);
        *self.parts.elsewhere.lock().unwrap_or_else(PoisonError::into_inner) = elsewhere;
        match deed {
            Deed::Nothing => {}
            Deed::Announce => match self.announce().await {
                Ok(()) => {
                    progress.is_announced = true;
                    tracing::info!(from = registered, to = self.address, "address announced");
                }
                Err(failure) => {
                    tracing::error!(from = registered, to = self.address, %failure, "address not announced")
                }
            },
            Deed::TellElsewhere => tracing::error!(
                here = self.address,
                registered,
                "another process announced this node at another address: is one configuration started twice?"
            ),
        }
    }

    async fn announce(&self) -> Result<(), Failure> {
        let announced = NodeAddress { node: self.node, address: self.address.clone() };
        let deadline = Instant::now() + ANNOUNCE_TIME_MAX;
        match self
            .client
            .mutate(GROUP_SYSTEM, Command::Cluster(ClusterCommand::AnnounceAddress(announced)), None, deadline)
            .await?
        {
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            // The map that follows is only a little later than this.
            _ => self.client.refresh_map().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fake;
    use std::sync::Mutex;

    #[test]
    fn an_address_is_announced_once_a_start_and_another_process_is_told_of() {
        let mut progress = Progress::default();
        let up = |address| Some((address, State::Up));
        assert_eq!(progress.judge(None, "b:1"), Deed::Nothing, "no map yet");
        assert_eq!(progress.judge(up("a:1"), "b:1"), Deed::Announce);
        assert_eq!(progress.judge(Some(("a:1", State::Down)), "b:1"), Deed::Announce, "again where it failed");
        assert_eq!(progress.judge(up("b:1"), "b:1"), Deed::Nothing);
        for _ in 1..ELSEWHERE_LOOKS {
            assert_eq!(progress.judge(up("c:1"), "b:1"), Deed::Nothing);
        }
        assert!(!progress.is_elsewhere());
        assert_eq!(progress.judge(up("c:1"), "b:1"), Deed::TellElsewhere);
        assert_eq!(progress.judge(up("c:1"), "b:1"), Deed::Nothing, "told once");
        assert!(progress.is_elsewhere());
    }

    #[test]
    fn a_node_whose_copy_has_gone_announces_itself_again() {
        let mut progress = Progress { is_announced: true, ..Progress::default() };
        for _ in 0..ELSEWHERE_LOOKS {
            progress.judge(Some(("c:1", State::Up)), "b:1");
        }
        assert_eq!(progress.judge(Some(("c:1", State::Suspect)), "b:1"), Deed::Nothing, "it may come back");
        assert_eq!(progress.judge(Some(("c:1", State::Down)), "b:1"), Deed::Announce);
        // The cluster may take this process for the other: it is up then, and the other's door is shut.
        for is_answered in [false, true, false, false] {
            progress.knocked(is_answered);
            assert_eq!(progress.judge(Some(("c:1", State::Up)), "b:1"), Deed::Nothing);
        }
        progress.knocked(false);
        assert_eq!(progress.judge(Some(("c:1", State::Up)), "b:1"), Deed::Announce);
        assert_eq!(progress.judge(Some(("b:1", State::Up)), "b:1"), Deed::Nothing);
        assert!(!progress.is_elsewhere());
    }

    #[tokio::test]
    async fn a_node_whose_entry_differs_announces_its_own_address() {
        let heard = Arc::new(Mutex::new(Vec::new()));
        let taken = heard.clone();
        let client = fake::client(vec![], move |command| {
            taken.lock().unwrap().push(command);
            Ok(Outcome::Done)
        });
        let announcer = Announcer {
            client: client.await,
            node: fake::VOTER,
            address: "10.0.0.9:7000".into(),
            parts: Arc::default(),
        };
        let mut progress = Progress::default();
        announcer.look(&mut progress).await;
        let expected = NodeAddress { node: fake::VOTER, address: "10.0.0.9:7000".into() };
        assert_eq!(*heard.lock().unwrap(), [Command::Cluster(ClusterCommand::AnnounceAddress(expected))]);
        assert!(progress.is_announced);
    }
}
