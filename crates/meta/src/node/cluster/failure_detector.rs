//! The failure detector: decides from pings whether a node is up, suspect or down.
//!
//! The leader of the system group pings all nodes and records the detector's decisions in the cluster map.

use crate::MetaLimits;
use plinth_protocol::NodeId;
use plinth_protocol::cluster::map::State;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Pings in a row that nobody at a node's address took, after which it is `Suspect` without waiting for its silence:
/// its process has ended.
const REFUSED_PINGS_MAX: u32 = 2;

/// How a node answered a ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ping {
    Answered,
    /// Failed before its time was up: nobody listens there, or the node says that it stops.
    Refused,
    Silent,
}

/// What a leader has observed of the nodes since it was elected.
pub(crate) struct FailureDetector {
    since: Instant,
    /// When each node last answered.
    heard: BTreeMap<NodeId, Instant>,
    /// Pings in a row that were refused at once.
    refused: BTreeMap<NodeId, u32>,
    /// The last round.
    pings: BTreeMap<NodeId, Ping>,
}

impl FailureDetector {
    pub(crate) fn new(now: Instant) -> Self {
        FailureDetector { since: now, heard: BTreeMap::new(), refused: BTreeMap::new(), pings: BTreeMap::new() }
    }

    /// Takes note of a round of pings.
    pub(crate) fn handle_pings(&mut self, pings: BTreeMap<NodeId, Ping>, now: Instant) {
        for (node, ping) in &pings {
            let refused = self.refused.remove(node).unwrap_or(0);
            match ping {
                Ping::Answered => drop(self.heard.insert(*node, now)),
                Ping::Refused => drop(self.refused.insert(*node, refused.saturating_add(1))),
                Ping::Silent => {}
            }
        }
        self.pings = pings;
    }

    /// Says what the pings have shown of a node.
    pub(crate) fn reason(&self, node: NodeId, now: Instant) -> String {
        let silent = now.duration_since(self.heard.get(&node).copied().unwrap_or(self.since)).as_secs();
        match self.pings.get(&node) {
            Some(Ping::Answered) => "it answers the leader again".into(),
            Some(Ping::Refused) => format!("it had not answered for {silent} s, and connections to it were refused"),
            _ => format!("it had not answered for {silent} s"),
        }
    }

    /// Returns the state of a node, given the one that the map has.
    pub(crate) fn state(&self, node: NodeId, known: State, limits: &MetaLimits, now: Instant) -> State {
        let seen = Seen {
            answered: self.pings.get(&node) == Some(&Ping::Answered),
            silent: now.duration_since(self.heard.get(&node).copied().unwrap_or(self.since)),
            refused: self.refused.get(&node).copied().unwrap_or(0),
        };
        next_state(known, &seen, limits)
    }
}

/// What a round of pings has shown of a node.
struct Seen {
    answered: bool,
    /// How long it has not answered.
    silent: Duration,
    /// Pings in a row, this round's the last, that were refused at once.
    refused: u32,
}

/// Decides a node's state. Only an answer makes it `Up`: one that said that it stops stays `Down`, and a new leader
/// takes its predecessor's word until it knows better.
fn next_state(known: State, seen: &Seen, limits: &MetaLimits) -> State {
    if seen.answered {
        State::Up
    } else if known == State::Down || seen.silent >= Duration::from_millis(limits.down_ms) {
        State::Down
    } else if seen.silent >= Duration::from_millis(limits.suspect_ms) || seen.refused >= REFUSED_PINGS_MAX {
        State::Suspect
    } else {
        known
    }
}

/// Whether the state is one that pings decide.
pub(crate) fn watched(state: State) -> bool {
    matches!(state, State::Up | State::Suspect | State::Down)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_answer_brings_a_node_up() {
        let limits = MetaLimits::default();
        let seen = |answered, silent_ms, refused| Seen { answered, silent: Duration::from_millis(silent_ms), refused };
        for (known, seen, expected) in [
            (State::Up, seen(true, 0, 0), State::Up),
            (State::Down, seen(true, 0, 0), State::Up),
            // It said a moment ago that it stops.
            (State::Down, seen(false, 500, 1), State::Down),
            (State::Up, seen(false, 1_000, 1), State::Up),
            (State::Up, seen(false, 2_000, REFUSED_PINGS_MAX), State::Suspect),
            (State::Up, seen(false, limits.suspect_ms, 0), State::Suspect),
            (State::Suspect, seen(false, 1_000, 0), State::Suspect),
            (State::Suspect, seen(false, limits.down_ms, 0), State::Down),
        ] {
            assert_eq!(next_state(known, &seen, &limits), expected, "{known:?}");
        }
    }
}
