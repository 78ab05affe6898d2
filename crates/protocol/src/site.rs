//! The records of a pair of sites: two clusters, one of which keeps a copy of the other's accounts as a standby.
//!
//! Only one site should accept the writes of these accounts, but the sites share no Raft group that could decide which.
//! So each site stores its own [`Position`], learns the position of the other site (its *peer*), and moves by the rules
//! of [`Position::next`]. `docs/internals/standby.md` has the design.
//!
//! The code of a pair uses these terms:
//!
//! | term | meaning |
//! | --- | --- |
//! | source, or *home* | the site that had the accounts when the pair was made. A failover does not change it |
//! | active | the site that accepts the writes now |
//! | to lead | to send replicas: a site leads while it is active or yielding, and otherwise *follows* |
//! | copy | a message with the accounts' identities and bucket settings. A copied version is a *replica* |
//! | note | an entry in a replication queue which says that a key may differ between the sites |
//! | gap | something that differs between the sites, and that replication will not mend by itself |
//! | unsent version | a version that a site had not replicated when its peer took over |
//! | shared version | a version that both sites have had |
//! | surplus version | a version that the standby still has, although the active site has deleted it |

pub mod buckets;
pub mod calls;
pub mod gaps;
pub mod keys;
pub mod rewind;
pub mod state;

use crate::hidden::Hidden;
use crate::sharing::{check_place, is_place_name};
use crate::wire::{Wire, WireError};
use crate::{numbered, record};
use bytes::Bytes;

/// The id of the access key with which each site calls the other.
pub const SITE_ACCESS_KEY: &str = "PLINTHSITE";
/// The account of that key. No real account can have this name.
pub const SITE_ACCOUNT: &str = "(site)";
/// Most accounts of a pair.
pub const SITE_ACCOUNTS_MAX: usize = 256;
/// Longest name of a peer, in bytes. It is part of a target's name.
pub const PEER_BYTES_MAX: usize = 48;
/// Largest encoded [`SiteRow`], in bytes.
const SITE_BYTES_MAX: usize = 64 << 10;
/// How far a peer's generation may be ahead of the clock, in seconds. A failover sets the generation to at least the
/// seconds since 1970. Without this bound, a peer could report a generation that no later failover would exceed.
const GENERATION_AHEAD_MAX: u64 = 24 * 60 * 60;

numbered! {
    /// What a site does for the accounts of its pair.
    pub enum SiteRole {
        /// The site accepts the accounts' writes.
        Active = 1,
        /// The site has stopped accepting writes for a failback, and sends what the peer still lacks.
        Yielding = 2,
        /// It follows the peer.
        Standby = 3,
        /// It follows the peer, and its operator has started a failback to make it active.
        Claiming = 4,
    }
}

impl SiteRole {
    /// Returns whether the site leads, which means that it replicates to its peer. A site that does not lead *follows*.
    pub fn leads(self) -> bool {
        self <= SiteRole::Yielding
    }

    /// Returns the name by which operators know it.
    pub fn name(self) -> &'static str {
        ["active", "yielding", "standby", "claiming"][self as usize - 1]
    }
}

record! {
    /// A site's role in its pair, with the counters that order the changes of roles.
    #[derive(Copy)]
    pub struct Position {
        1 => role: SiteRole,
        /// Rises whenever the writes move.
        2 => generation: u64,
        /// The generation that the last failover began. Buckets refuse replicas of an earlier generation.
        3 => fence: u64,
        /// Set while claiming, if the operator has allowed the failback to go ahead although some data is not
        /// replicated.
        4 => leaves_gaps: bool,
        /// The deadline of a claiming or yielding site, in milliseconds since 1970 by its own clock. After it, the site
        /// stops waiting for its peer. The value is 0 once a claim has lapsed. The field exists from feature level 20
        /// on.
        5 -> until_ms: Option<u64>,
    }
}

impl Position {
    /// Returns the position of a site that has just been paired.
    pub fn first(role: SiteRole) -> Self {
        Position { role, generation: 0, fence: 0, leaves_gaps: false, until_ms: None }
    }

    /// Returns the same position in another role.
    pub fn with(self, role: SiteRole) -> Self {
        Position { role, leaves_gaps: false, until_ms: None, ..self }
    }

    /// Returns whether it is a claim whose deadline has passed.
    ///
    /// The other site may have handed the writes over in the last moment, and then neither site would take them. So a lapsed
    /// claim still accepts a handover, and ends only when the other site is seen to be active again.
    pub fn has_lapsed(self) -> bool {
        self.role == SiteRole::Claiming && self.until_ms == Some(0)
    }

    /// Returns the position that the peer and operators are shown. A site whose claim has lapsed appears as a plain
    /// standby.
    pub fn shown(self) -> Self {
        if self.has_lapsed() { self.with(SiteRole::Standby) } else { self }
    }

    /// Returns the position that a claiming or yielding site must take if its deadline has passed. A position that an
    /// older release has stored has no deadline, and counts as overdue.
    pub fn after_deadline(self, now_ms: u64) -> Option<Position> {
        match self.role {
            _ if self.has_lapsed() || self.until_ms > Some(now_ms) => None,
            SiteRole::Claiming => Some(Position { until_ms: Some(0), ..self }),
            SiteRole::Yielding => Some(self.with(SiteRole::Active)),
            SiteRole::Active | SiteRole::Standby => None,
        }
    }

    /// Returns the position after a failover. The new generation is at least the current time in seconds, so that it
    /// also exceeds generations of the peer that this site has never heard of.
    pub fn after_failover(self, now_s: u64) -> Self {
        let generation = self.generation.saturating_add(1).max(now_s);
        // A site that already leads keeps its fence, so that the entries in its replication queues stay valid.
        let fence = if self.role.leads() { self.fence } else { generation };
        Position { generation, fence, ..Position::first(SiteRole::Active) }
    }

    /// Returns whether this site accepts replicas and copies from a peer in the given position.
    pub fn follows(self, peer: Position) -> bool {
        !self.role.leads() && peer.role.leads() && self.generation == peer.generation
    }

    /// Returns the position that this site must take after learning the peer's position, or `None` if it stays as it
    /// is. `is_drained` says that the peer has received all of this site's writes.
    pub fn next(self, peer: Position, is_drained: bool, now_s: u64) -> Option<Position> {
        use SiteRole::*;
        let is_ahead = peer.generation > self.generation
            && peer.generation <= now_s.saturating_add(GENERATION_AHEAD_MAX)
            && (self.fence..=peer.generation).contains(&peer.fence);
        let is_same_generation = peer.generation == self.generation;
        match (self.role, peer.role) {
            // The peer leads in a later generation, as after a failover there.
            (_, Active | Yielding) if is_ahead => Some(peer.with(Standby)),
            // The peer has handed the writes over.
            (Claiming, Standby) if is_ahead => Some(peer.with(Active)),
            // The claim has lapsed, and the peer has kept the writes.
            (Claiming, Active) if is_same_generation && self.has_lapsed() => Some(self.with(Standby)),
            // The peer asks for the writes.
            (Active, Claiming) if is_same_generation => Some(self.with(Yielding)),
            // The peer's claim was withdrawn or has lapsed.
            (Yielding, Standby) if is_same_generation => Some(self.with(Active)),
            // The peer has everything, so this site hands the writes over in a new generation.
            (Yielding, Claiming) if is_same_generation && is_drained => {
                Some(Position { generation: self.generation.saturating_add(1), ..self.with(Standby) })
            }
            _ => None,
        }
    }
}

record! {
    /// A cluster's side of its pair. It is an entity of the IAM directory, and only the commands for sites change it.
    pub struct SiteRow {
        /// The name of the other site.
        1 => peer: String,
        /// Its S3 endpoint.
        2 => url: String,
        /// The CAs that may sign the endpoint's certificate.
        3 => ca_pem: Option<String>,
        /// The place of the other site, such as `VN/saigon`.
        4 => place: Option<String>,
        5 => accounts: Vec<String>,
        /// The secret of [`SITE_ACCESS_KEY`], encrypted in the same way as the secrets of other access keys.
        6 => wrapped_secret: Hidden<Bytes>,
        /// This site was paired as the source.
        7 => is_home: bool,
        8 => position: Position,
        /// When this site was paired, in seconds since 1970. It distinguishes the pair from an earlier one whose peer
        /// had the same name.
        9 => paired_s: u64,
    }
}

impl SiteRow {
    /// Returns whether the pair has an account.
    pub fn has(&self, account: &str) -> bool {
        self.accounts.iter().any(|own| own == account)
    }

    /// Returns whether an account is read-only here, because it belongs to the pair and this site is not active.
    pub fn freezes(&self, account: &str) -> bool {
        self.position.role != SiteRole::Active && self.has(account)
    }

    /// Checks the limits.
    pub fn check(&self) -> Result<(), WireError> {
        let is_account = |name: &String| !name.is_empty() && !name.starts_with('_') && name != SITE_ACCOUNT;
        let is_sound = is_place_name(&self.peer)
            && self.peer.len() <= PEER_BYTES_MAX
            && self.place.as_deref().is_none_or(|place| check_place(place).is_ok())
            && (1..=SITE_ACCOUNTS_MAX).contains(&self.accounts.len())
            && self.accounts.iter().all(is_account)
            && self.to_wire().len() <= SITE_BYTES_MAX;
        is_sound.then_some(()).ok_or(WireError::OutOfRange("site"))
    }
}

record! {
    /// Replaces a site's position. It is refused with `PreconditionFailed` unless the current position is `from`.
    pub struct MoveSite {
        1 => from: Position,
        2 => to: Position,
    }
}

#[cfg(test)]
mod tests {
    use super::SiteRole::*;
    use super::*;

    fn at(role: SiteRole, generation: u64) -> Position {
        Position { generation, ..Position::first(role) }
    }

    #[test]
    fn nothing_that_the_peer_says_makes_a_standby_active() {
        for role in SiteRole::ALL {
            for generation in [4, 5, 6, u64::MAX] {
                let next = at(Standby, 5).next(at(*role, generation), true, 100);
                assert!(next.is_none_or(|next| next.role == Standby && next.generation == 6), "{role:?} {generation}");
            }
        }
    }

    #[test]
    fn a_claim_moves_the_writes_only_once_all_is_sent() {
        let claiming = at(Claiming, 5);
        let yielding = at(Active, 5).next(claiming, false, 100).unwrap();
        assert_eq!((yielding.next(claiming, false, 100), claiming.next(yielding, true, 100)), (None, None));
        assert_eq!(yielding.next(at(Standby, 5), true, 100), Some(at(Active, 5)), "the claim is withdrawn");
        let yielded = yielding.next(claiming, true, 100).unwrap();
        assert_eq!((yielded, claiming.next(yielded, false, 100)), (at(Standby, 6), Some(at(Active, 6))));
    }

    #[test]
    fn a_lapsed_claim_takes_a_late_handover_and_otherwise_ends() {
        let claiming = Position { until_ms: Some(500), ..at(Claiming, 5) };
        assert_eq!(claiming.after_deadline(499), None);
        let lapsed = claiming.after_deadline(500).unwrap();
        assert_eq!((lapsed.shown(), lapsed.after_deadline(900)), (at(Standby, 5), None));
        assert_eq!(lapsed.next(at(Yielding, 5), false, 100), None, "the other site may be handing over");
        assert_eq!(lapsed.next(at(Standby, 6), false, 100), Some(at(Active, 6)));
        assert_eq!(lapsed.next(at(Active, 5), false, 100), Some(at(Standby, 5)));
        let yielding = Position { until_ms: Some(500), ..at(Yielding, 5) };
        assert_eq!(yielding.after_deadline(500), Some(at(Active, 5)), "it needs no answer of the other site");
    }

    #[test]
    fn a_failover_fences_the_old_source_and_makes_it_follow() {
        let (old, new) = (at(Active, 0), at(Standby, 0).after_failover(100));
        assert_eq!((new.fence, new.next(old, true, 100), new.follows(old)), (100, None, false));
        assert!(old.next(new, false, 100).unwrap().follows(new));
    }
}
