//! The voter registry: detects and refuses voters whose Raft log was wiped or rolled back.
//!
//! For every voter, the system group keeps the id of its log, its boot counter, and its durable floor: a position that
//! its log had reached ([`VoterRecord`]). Every Raft message carries the sender's current values. A voter whose log was
//! wiped presents another log id; one that was restored from an old image presents an old boot counter or a floor below
//! the recorded one. Either has forgotten its Raft promises, so its requests and replies are refused before they reach
//! openraft. A start raises counter and floor itself, so a small setback shows only in the voter's [starts](crate::voter_starts).
//!
//! The registry also remembers the values that this node has seen, so that a rolled-back voter is refused even if the
//! system group's floor lags behind. Within one session (one start of the peer's process) the floor may seem to fall,
//! because messages overtake each other. So it is checked only on the first message of a session.

use crate::voter_contacts::VoterContacts;
use crate::voter_starts::{self, Start};
use plinth_protocol::meta::{LOST_LOG, VoterRecord, VoterSight};
use plinth_protocol::{Failure, FailureCause, FailureKind, NodeId, record};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// After so long without a message of a voter, its last floor is recorded exactly.
const RECORD_AFTER_SILENCE: Duration = Duration::from_secs(1);

record! {
    /// Who sends a Raft message, and what its log has reached.
    pub struct VoterIdentity {
        1 => node: NodeId,
        /// Drawn at random when the log was formatted.
        2 => log: u128,
        /// Counts the node's starts on this log.
        3 => boot: u64,
        /// Drawn at random at each start.
        4 => session: u64,
        /// Every record of the log below this sequence number is durable.
        5 => floor: u64,
        /// Its last starts, until the system group has recorded the present one.
        6 -> starts: Vec<Start>,
    }
}

/// What is known of the voters. Shared by all groups of a node.
pub(crate) struct VoterRegistry {
    node: NodeId,
    log: u128,
    boot: u64,
    session: u64,
    floor: Arc<AtomicU64>,
    starts: Vec<Start>,
    /// Whether the system group has recorded this start.
    is_recorded: AtomicBool,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// What group 0 holds, as far as this node has applied it.
    recorded: BTreeMap<NodeId, VoterRecord>,
    /// What this process has heard.
    heard: BTreeMap<NodeId, VoterIdentity>,
    /// Where the nodes are, by the cluster map.
    addresses: BTreeMap<NodeId, String>,
    /// What people call them.
    names: BTreeMap<NodeId, String>,
    refused: u64,
    contacts: VoterContacts,
    /// The feature levels that the others have told last.
    levels: BTreeMap<NodeId, u32>,
    /// Voters that a recovery has given up, as this voter's own file names them: group 0 says the same once its log is
    /// applied.
    lost: BTreeSet<NodeId>,
    /// The leader whose log lacks entries that this voter knows to be committed.
    forked_by: Option<NodeId>,
}

impl Known {
    fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }
}

impl VoterRegistry {
    /// Makes the registry of a node that has just started.
    pub(crate) fn new(node: NodeId, log: u128, boot: u64, session: u64, floor: Arc<AtomicU64>) -> Self {
        VoterRegistry {
            node,
            log,
            boot,
            session,
            floor,
            starts: Vec::new(),
            is_recorded: false.into(),
            known: Mutex::default(),
        }
    }

    /// Has this voter show its last starts to the others.
    pub(crate) fn with_starts(self, starts: Vec<Start>) -> Self {
        VoterRegistry { starts, ..self }
    }

    /// Returns this node's own identity, with its present floor.
    pub(crate) fn identity(&self) -> VoterIdentity {
        VoterIdentity {
            node: self.node,
            log: self.log,
            boot: self.boot,
            session: self.session,
            floor: self.floor.load(Ordering::Acquire),
            starts: if self.is_recorded.load(Ordering::Relaxed) { Vec::new() } else { self.starts.clone() },
        }
    }

    /// Returns the log id that a peer must have, where one is known.
    pub(crate) fn expected(&self, node: NodeId) -> Option<u128> {
        let known = self.lock();
        known.recorded.get(&node).map(|record| record.log).or_else(|| known.heard.get(&node).map(|heard| heard.log))
    }

    /// Returns where a node is, by the cluster map.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.lock().addresses.get(&node).cloned()
    }

    /// Takes over what group 0 holds.
    pub(crate) fn set_recorded(&self, records: Vec<VoterRecord>) {
        let is_own = |record: &VoterRecord| (record.node, record.boot) == (self.node, self.boot);
        self.is_recorded.store(records.iter().any(is_own), Ordering::Relaxed);
        self.lock().recorded = records.into_iter().map(|record| (record.node, record)).collect();
    }

    /// Takes over which voters a recovery has given up. Before the first message.
    pub(crate) fn set_lost(&self, lost: Vec<NodeId>) {
        self.lock().lost = lost.into_iter().collect();
    }

    /// Returns whether a recovery from this very voter has given a node up.
    pub(crate) fn has_given_up(&self, node: NodeId) -> bool {
        self.lock().lost.contains(&node)
    }

    /// Returns whether group 0 has recorded that some recovery has given a node up.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.lock().recorded.get(&node).is_some_and(|record| record.log == LOST_LOG)
    }

    /// Takes over where the nodes are.
    pub(crate) fn set_addresses(&self, addresses: BTreeMap<NodeId, String>) {
        self.lock().addresses = addresses;
    }

    /// Takes over what people call the nodes.
    pub(crate) fn set_names(&self, names: BTreeMap<NodeId, String>) {
        self.lock().names = names;
    }

    /// Returns what people call a node.
    pub(crate) fn name(&self, node: NodeId) -> String {
        self.lock().name(node)
    }

    /// Takes the feature level that a voter tells with its messages; versions that know the first one alone tell none.
    pub(crate) fn note_level(&self, node: NodeId, level: Option<u32>) {
        self.lock().levels.insert(node, level.unwrap_or(1));
    }

    /// Returns whether a voter has told that it knows a feature level: this one does.
    pub(crate) fn knows_level(&self, node: NodeId, level: u32) -> bool {
        node == self.node || self.lock().levels.get(&node).is_some_and(|known| *known >= level)
    }

    /// Returns how long a node has not been heard, where it ever was.
    pub(crate) fn silence(&self, node: NodeId) -> Option<Duration> {
        self.lock().contacts.silence(node, Instant::now())
    }

    /// Returns how many messages have been refused.
    pub(crate) fn refused(&self) -> u64 {
        self.lock().refused
    }

    /// Checks the sender of a message against what is known; fails with `Denied`.
    pub(crate) fn admit(&self, from: &VoterIdentity) -> Result<(), Failure> {
        let mut known = self.lock();
        if known.forked_by.is_some() {
            return Err(forked());
        }
        let judged = match known.lost.contains(&from.node) {
            true => Err(LOST.to_owned()),
            false => judge(known.recorded.get(&from.node), known.heard.get(&from.node), from),
        };
        match judged {
            Ok(()) => {
                let floor = known.heard.get(&from.node).filter(|heard| heard.session == from.session);
                let floor = floor.map_or(from.floor, |heard| heard.floor.max(from.floor));
                known.heard.insert(from.node, VoterIdentity { floor, starts: Vec::new(), ..*from });
                known.contacts.note_heard(from.node, Instant::now());
                Ok(())
            }
            Err(reason) => {
                known.refused += 1;
                note_refused(&mut known, from.node, &reason);
                Err(refusal(FailureCause::CallingVoterRefused, from.node, &reason))
            }
        }
    }

    /// Has this voter hear nobody any more, because a leader's log lacks committed entries. Only a majority with a voter that was
    /// set back can elect such a leader. Following it would destroy what may be the last copy of acknowledged writes.
    pub(crate) fn note_fork(&self, leader: NodeId) -> Failure {
        let mut known = self.lock();
        if known.forked_by.replace(leader).is_none() {
            let leader = known.name(leader);
            tracing::error!(
                event = "log_forked",
                leader,
                "the leader lacks committed entries; this voter does not follow it"
            );
        }
        forked()
    }

    /// Returns whether the system group's record shows that a voter was set back.
    pub(crate) fn is_set_back(&self, from: &VoterIdentity) -> bool {
        let known = self.lock();
        let record =
            known.recorded.get(&from.node).filter(|record| record.log == from.log && !known.lost.contains(&from.node));
        record.is_some() && judge(record, None, from).is_err()
    }

    /// Fails once this voter has noticed a fork. It then calls nobody either, so that the other side keeps its log too.
    pub(crate) fn check_not_forked(&self) -> Result<(), Failure> {
        self.lock().forked_by.map_or(Ok(()), |_| Err(forked()))
    }

    /// Returns the name of that leader.
    pub(crate) fn forked_by(&self) -> Option<String> {
        let known = self.lock();
        known.forked_by.map(|leader| known.name(leader))
    }

    /// Notes what a peer thinks of this voter: why it refuses to hear it, or that it does hear it.
    pub(crate) fn note_standing(&self, peer: NodeId, refused: Option<&str>) {
        let mut known = self.lock();
        let Some(reason) = refused else { return known.contacts.note_heard_by(peer) };
        if known.contacts.note_refused_by(peer, reason, Instant::now()) {
            let (peer, name) = (known.name(peer), known.name(self.node));
            let remedy = remedy(&name);
            tracing::error!(
                event = "voter_refused",
                peer,
                reason,
                remedy,
                "this voter is refused and does not take part"
            );
        }
    }

    /// Notes what a failed call to a peer says: that it refuses this voter, or that it is not the voter that was meant.
    pub(crate) fn note_failure(&self, peer: NodeId, failure: &Failure) {
        let parsed = parse_refusal(failure);
        let reason = parsed.map_or(failure.text.as_str(), |(_, reason)| reason);
        // Releases up to 0.4.0 send no cause, and name the refused voter only in the text.
        let refused = match failure.cause() {
            Some(FailureCause::CallingVoterRefused) => Some(self.node),
            Some(FailureCause::CalledVoterRefused) => Some(peer),
            _ => parsed.map(|(node, _)| node),
        };
        match refused {
            Some(node) if node == self.node => self.note_standing(peer, Some(reason)),
            Some(node) if node == peer => note_refused(&mut self.lock(), peer, reason),
            _ => {}
        }
    }

    /// Returns why a peer is refused at present, where it is.
    pub(crate) fn refusal_of(&self, peer: NodeId) -> Option<String> {
        self.lock().contacts.refusal(peer, Instant::now()).map(str::to_owned)
    }

    /// Returns the peers that refuse this voter at present, each with why.
    pub(crate) fn refused_by(&self) -> Vec<(NodeId, String)> {
        self.lock().contacts.refused_by(Instant::now())
    }

    /// Returns what is known of each other voter.
    pub(crate) fn sights(&self) -> Vec<VoterSight> {
        self.lock().contacts.sights(Instant::now())
    }

    /// Checks that a peer's message was meant for this log. Otherwise notes that the peer refuses this voter, and fails
    /// with `Denied`.
    pub(crate) fn check_addressee(&self, peer: NodeId, expected: Option<u128>) -> Result<(), Failure> {
        match expected {
            Some(log) if log != self.log => {
                self.note_standing(peer, Some(WIPED));
                Err(refusal(FailureCause::CalledVoterRefused, self.node, WIPED))
            }
            _ => Ok(()),
        }
    }

    /// Checks this node's own log against what group 0 holds of it.
    pub(crate) fn check_self(&self, records: &[VoterRecord]) -> Result<(), String> {
        let record = records.iter().find(|record| record.node == self.node);
        judge(record, None, &self.identity())
    }

    /// Returns the records that group 0 should hold but does not: new voters and boots, and floors
    /// that have moved by at least `floor_step`, or at all if their voter has fallen silent.
    ///
    /// A silent voter may come back from an old image. Followers don't hear each other, so only the record tells them
    /// how far its log had got.
    pub(crate) fn unrecorded(&self, floor_step: u64) -> Vec<VoterRecord> {
        let known = self.lock();
        let own = self.identity();
        std::iter::once(&own)
            .chain(known.heard.values())
            .filter(|heard| match known.recorded.get(&heard.node) {
                None => true,
                Some(record) => {
                    let is_silent = known.contacts.silence(heard.node, Instant::now()) >= Some(RECORD_AFTER_SILENCE);
                    let step = if is_silent { 1 } else { floor_step };
                    heard.boot > record.boot || heard.floor >= record.floor.saturating_add(step)
                }
            })
            .map(|heard| VoterRecord {
                node: heard.node,
                log: heard.log,
                boot: heard.boot,
                floor: heard.floor,
                session: Some(heard.session),
            })
            .collect()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a voter that a recovery has given up is refused.
const LOST: &str = "the cluster was recovered without it";
/// Why a voter with another log than the recorded one is refused.
const WIPED: &str = "its log is not the one that the cluster knows; it was wiped";

fn forked() -> Failure {
    Failure::new(FailureKind::Unavailable, "it has committed entries that the leader lacks; see M121")
}

/// What an operator does about a voter that must not vote again.
pub(crate) fn remedy(name: &str) -> String {
    format!("plinth raft remove {name}, then join a new node: plinth cluster token create --roles meta")
}

/// Makes the failure that says who is refused and why. Releases up to 0.4.0 parse this text.
fn refusal(cause: FailureCause, node: NodeId, reason: &str) -> Failure {
    Failure::denied(cause, format!("voter {node} refused: {reason}"))
}

/// Reads who is refused, and why, from the failure of a call.
fn parse_refusal(failure: &Failure) -> Option<(NodeId, &str)> {
    let text = failure.text.strip_prefix("voter n").filter(|_| failure.kind == FailureKind::Denied)?;
    let (node, reason) = text.split_once(" refused: ")?;
    Some((NodeId(node.parse().ok()?), reason))
}

fn note_refused(known: &mut Known, node: NodeId, reason: &str) {
    if known.contacts.note_refused(node, reason, Instant::now()) {
        let name = known.name(node);
        let remedy = remedy(&name);
        tracing::error!(event = "voter_refused", voter = name, reason, remedy, "messages of a voter are refused");
    }
}

/// Decides whether a sender is the voter that is known.
fn judge(recorded: Option<&VoterRecord>, heard: Option<&VoterIdentity>, from: &VoterIdentity) -> Result<(), String> {
    if let Some(record) = recorded {
        if record.log == LOST_LOG {
            return Err(LOST.into());
        }
        if record.log != from.log {
            return Err(WIPED.into());
        }
        if from.boot < record.boot {
            return Err(format!("boot {} is older than boot {}; it was rolled back", from.boot, record.boot));
        }
        if from.boot == record.boot && record.session.is_some_and(|session| session != from.session) {
            return Err(format!("another copy of it has run as boot {}; it was rolled back", from.boot));
        }
    }
    match heard {
        Some(heard) if heard.log != from.log => {
            return Err("its log is not the one heard before; it was wiped".into());
        }
        Some(heard) if heard.session == from.session => return Ok(()),
        Some(heard) if from.boot <= heard.boot => {
            return Err(format!("boot {} is not newer than boot {}; it was rolled back", from.boot, heard.boot));
        }
        _ => {}
    }
    let floor = recorded.map_or(0, |record| record.floor).max(heard.map_or(0, |heard| heard.floor));
    if from.floor < floor {
        return Err(format!("its log ends at {}, below {floor} which it had reached; it was rolled back", from.floor));
    }
    recorded.map_or(Ok(()), |record| voter_starts::check(&from.starts, record.boot, record.session, record.floor))?;
    heard.map_or(Ok(()), |heard| voter_starts::check(&from.starts, heard.boot, Some(heard.session), heard.floor))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter_registry() -> VoterRegistry {
        VoterRegistry::new(NodeId(1), 11, 1, 1, Arc::new(AtomicU64::new(5)))
    }

    fn voter(log: u128, boot: u64, session: u64, floor: u64) -> VoterIdentity {
        VoterIdentity { node: NodeId(2), log, boot, session, floor, starts: Vec::new() }
    }

    fn record(log: u128, boot: u64, floor: u64) -> VoterRecord {
        VoterRecord { node: NodeId(2), log, boot, floor, session: None }
    }

    #[test]
    fn wiped_voter_is_refused() {
        let voter_registry = voter_registry();
        voter_registry.admit(&voter(7, 1, 1, 10)).unwrap();
        assert!(voter_registry.admit(&voter(8, 1, 2, 99)).is_err());
        voter_registry.set_recorded(vec![record(7, 1, 10)]);
        assert!(voter_registry.admit(&voter(8, 2, 3, 99)).unwrap_err().text.contains("wiped"));
        assert_eq!(voter_registry.refused(), 2);
    }

    #[test]
    fn voters_that_a_recovery_gave_up_are_refused_whatever_they_present() {
        let own = voter_registry();
        own.set_lost(vec![NodeId(2)]);
        assert!(own.admit(&voter(7, 1, 1, 10)).unwrap_err().text.contains(LOST));
        // One that joined later knows it from group 0.
        let later = voter_registry();
        later.set_recorded(vec![record(LOST_LOG, u64::MAX, u64::MAX)]);
        assert!(later.admit(&voter(7, 1, 1, 10)).unwrap_err().text.contains(LOST));
    }

    #[test]
    fn rolled_back_voter_is_refused_by_boot_or_by_floor() {
        let voter_registry = voter_registry();
        voter_registry.set_recorded(vec![record(7, 3, 100)]);
        assert!(voter_registry.admit(&voter(7, 2, 1, 200)).unwrap_err().text.contains("rolled back"));
        assert!(voter_registry.admit(&voter(7, 4, 1, 99)).unwrap_err().text.contains("rolled back"));
        voter_registry.admit(&voter(7, 4, 1, 100)).unwrap();
        assert!(voter_registry.admit(&voter(7, 4, 2, 500)).is_err(), "another start under the same boot");
        voter_registry.admit(&voter(7, 5, 2, 100)).unwrap();
    }

    #[test]
    fn refusals_are_known_on_both_sides_until_they_end() {
        let (voter_registry, peer) = (voter_registry(), NodeId(2));
        voter_registry.admit(&voter(7, 3, 1, 10)).unwrap();
        let denied = voter_registry.admit(&voter(7, 3, 2, 10)).unwrap_err();
        let reason = "boot 3 is not newer than boot 3; it was rolled back";
        assert_eq!(parse_refusal(&denied), Some((peer, reason)));
        assert_eq!(voter_registry.refusal_of(peer).as_deref(), Some(reason));
        voter_registry.admit(&voter(7, 4, 3, 10)).unwrap();
        assert_eq!(voter_registry.refusal_of(peer), None);
        // The other side learns of it from the failed call, or from the next message that it is sent.
        voter_registry.note_failure(peer, &refusal(FailureCause::CallingVoterRefused, NodeId(1), reason));
        assert_eq!(voter_registry.refused_by(), [(peer, reason.to_owned())]);
        voter_registry.note_standing(peer, None);
        assert_eq!(voter_registry.refused_by(), []);
        voter_registry.check_addressee(peer, Some(12)).unwrap_err();
        assert_eq!(voter_registry.refused_by(), [(peer, WIPED.to_owned())]);
        // A peer that says so of itself is not the voter that was meant.
        voter_registry.note_failure(peer, &refusal(FailureCause::CalledVoterRefused, peer, WIPED));
        assert_eq!(voter_registry.refusal_of(peer).as_deref(), Some(WIPED));
        voter_registry.note_failure(peer, &Failure::new(FailureKind::Denied, "voter n refused"));
    }

    #[test]
    fn a_refusal_is_known_by_its_cause_or_by_the_text_of_an_older_release() {
        let peer = NodeId(2);
        for failure in [
            Failure::denied(FailureCause::CallingVoterRefused, "other words"),
            Failure::new(FailureKind::Denied, "voter n1 refused: other words"),
        ] {
            let voter_registry = voter_registry();
            voter_registry.note_failure(peer, &failure);
            assert_eq!(voter_registry.refused_by(), [(peer, "other words".to_owned())]);
        }
        for failure in [
            Failure::denied(FailureCause::CalledVoterRefused, "other words"),
            Failure::new(FailureKind::Denied, "voter n2 refused: other words"),
        ] {
            let voter_registry = voter_registry();
            voter_registry.note_failure(peer, &failure);
            assert_eq!(voter_registry.refusal_of(peer).as_deref(), Some("other words"));
        }
    }

    #[test]
    fn messages_of_one_session_may_overtake_each_other() {
        let voter_registry = voter_registry();
        voter_registry.admit(&voter(7, 1, 1, 10)).unwrap();
        voter_registry.admit(&voter(7, 1, 1, 50)).unwrap();
        voter_registry.admit(&voter(7, 1, 1, 20)).unwrap();
        assert!(voter_registry.admit(&voter(7, 2, 2, 40)).is_err(), "the next session starts below what was heard");
    }

    #[test]
    fn another_copy_that_has_counted_to_the_recorded_boot_is_refused() {
        let voter_registry = voter_registry();
        voter_registry.set_recorded(vec![VoterRecord { session: Some(1), ..record(7, 3, 10) }]);
        assert!(voter_registry.is_set_back(&voter(7, 3, 2, 10)) && voter_registry.admit(&voter(7, 3, 2, 10)).is_err());
        voter_registry.admit(&voter(7, 3, 1, 10)).unwrap();
    }

    #[test]
    fn leader_records_new_voters_new_boots_and_moved_floors() {
        let voter_registry = voter_registry();
        voter_registry.admit(&voter(7, 1, 1, 10)).unwrap();
        let own = VoterRecord { node: NodeId(1), log: 11, boot: 1, floor: 5, session: Some(voter_registry.session) };
        let record = |log, boot, floor| VoterRecord { session: Some(boot), ..record(log, boot, floor) };
        assert_eq!(voter_registry.unrecorded(100), vec![own.clone(), record(7, 1, 10)]);
        voter_registry.set_recorded(vec![own, record(7, 1, 10)]);
        assert!(voter_registry.unrecorded(100).is_empty());
        voter_registry.admit(&voter(7, 1, 1, 110)).unwrap();
        assert_eq!(voter_registry.unrecorded(100), vec![record(7, 1, 110)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_never_heard_a_voter_refuses_its_old_image() {
        let (leader, follower) = (voter_registry(), voter_registry());
        let own = VoterRecord { node: NodeId(1), log: 11, boot: 1, floor: 5, session: None };
        leader.set_recorded(vec![own, record(7, 2, 10)]);
        leader.admit(&voter(7, 2, 1, 60)).unwrap();
        assert!(leader.unrecorded(100).is_empty());
        tokio::time::advance(RECORD_AFTER_SILENCE).await;
        follower.set_recorded(leader.unrecorded(u64::MAX));
        // The image is from before boot 2, and so starts under that number too.
        assert!(follower.admit(&voter(7, 2, 2, 10)).unwrap_err().text.contains("rolled back"));
        follower.admit(&voter(7, 3, 3, 60)).unwrap();
    }

    #[test]
    fn node_recognises_its_own_lost_log() {
        let voter_registry = voter_registry();
        voter_registry.check_self(&[]).unwrap();
        voter_registry
            .check_self(&[VoterRecord { node: NodeId(1), log: 11, boot: 1, floor: 5, session: None }])
            .unwrap();
        assert!(
            voter_registry
                .check_self(&[VoterRecord { node: NodeId(1), log: 12, boot: 1, floor: 0, session: None }])
                .is_err()
        );
        assert!(
            voter_registry
                .check_self(&[VoterRecord { node: NodeId(1), log: 11, boot: 1, floor: 6, session: None }])
                .is_err()
        );
    }

    #[test]
    fn wiped_voter_learns_it_from_a_peer() {
        assert!(voter_registry().check_addressee(NodeId(2), Some(12)).unwrap_err().text.contains("wiped"));
        voter_registry().check_addressee(NodeId(2), Some(11)).unwrap();
        voter_registry().check_addressee(NodeId(2), None).unwrap();
    }
}
