//! The messages of repair: the query for the most endangered stripes, the repair tokens of
//! storage nodes, and the calls by which these nodes rebuild fragments.
//!
//! A gateway asks the node that has a fragment's disk to rebuild the fragment. That node, the *worker*, reads from
//! other nodes under a repair token from the system group, and writes only to its own disk.

pub mod damage;
pub mod renamed;
pub mod scrub;

use crate::ids::{DiskId, HybridTime, Incarnation, NodeId, PgId, StripeId};
use crate::storage::StorageRequest;
use crate::stripe::{FragmentHeader, Owner, StripeRef};
use crate::wire::WireError;
use crate::{choice, numbered, record};
use bytes::Bytes;
use std::collections::BTreeMap;

/// How long a repair token is valid, in milliseconds of the system group's time.
pub const TOKEN_MS: u64 = 15_000;
/// Most stripes that one repair token names.
pub const TOKEN_STRIPES_MAX: usize = 256;

numbered! {
    /// The action that a repair token allows on the disks of other nodes.
    pub enum TokenAction {
        /// Reading frames.
        Read = 1,
    }
}

record! {
    /// The scope of a repair token: its gateway, worker, action and stripes.
    pub struct TokenScope {
        /// The gateway that directs the worker. No other gateway gets a token for the worker while this one is valid.
        1 => gateway: NodeId,
        2 => worker: NodeId,
        3 => action: TokenAction,
        /// At most [`TOKEN_STRIPES_MAX`] in all. The worker must have a disk in each of the placement groups.
        4 => stripes: BTreeMap<PgId, Vec<StripeId>>,
    }
}

impl TokenScope {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        let count: usize = self.stripes.values().map(|stripes| stripes.len().max(1)).sum();
        if count <= TOKEN_STRIPES_MAX { Ok(()) } else { Err(WireError::OutOfRange("stripes")) }
    }

    /// Returns whether the token names a stripe.
    pub fn names(&self, stripe: StripeId) -> bool {
        self.stripes.values().any(|stripes| stripes.contains(&stripe))
    }
}

record! {
    /// A worker's repair token, as the system group stores it. Workers present only its number, so they can't change
    /// the rest.
    pub struct RepairToken {
        /// The fencing number: a worker's next token has a higher one, and ends this one.
        1 => fence: u64,
        /// When it expires, in the time of the system group.
        2 => until: HybridTime,
        3 => scope: TokenScope,
    }
}

choice! {
    /// The header of [`Method::Repair`](crate::Method::Repair).
    pub enum RepairRequest {
        /// From a gateway to a worker; answered with [`Rebuilt`].
        1 => Rebuild(RebuildFragment),
        /// From a worker to another node; answered as the request inside.
        2 => WithToken(RequestWithToken),
    }
}

record! {
    /// A request to rebuild or copy one fragment, and to store it durably.
    pub struct RebuildFragment {
        /// The fencing number of the worker's repair token.
        1 => fence: u64,
        /// A disk of the worker.
        2 => disk: DiskId,
        3 => incarnation: Incarnation,
        /// The generation of the placement group in which the fragment belongs on that disk.
        4 => generation: u32,
        /// The stripe as its row has it, with the marks of missing and away fragments.
        5 => stripe: StripeRef,
        /// The header to store with the fragment.
        6 => header: FragmentHeader,
    }
}

record! {
    /// A worker's request to a disk of another node.
    pub struct RequestWithToken {
        /// The fencing number of the worker's repair token.
        1 => fence: u64,
        2 => request: StorageRequest,
    }
}

record! {
    /// A worker's answer: the fragment is durable.
    pub struct Rebuilt {
        /// Bit i: fragment i was found damaged or absent on the way.
        1 => damaged: u32,
        /// The client load on the worker's disks.
        2 => foreground: Foreground,
    }
}

record! {
    /// Disk requests for which clients have waited, since the start of a process.
    pub struct Foreground {
        1 => requests: u64,
        /// Their durations together, in microseconds.
        2 => sum_us: u64,
    }
}

record! {
    /// A fragment that is damaged or absent although its row lists it as stored.
    pub struct MarkMissing {
        1 => owner: Owner,
        /// The stripe as it was read. Nothing is recorded if the row has it in another generation by now.
        2 => stripe: StripeRef,
        3 => index: u8,
    }
}

record! {
    /// Asks for a page of the stripes that have fragments to be written, and tolerate a given number of further losses.
    pub struct RepairsQuery {
        /// Only rows older than this, in the shard's time.
        1 => before: HybridTime,
        /// Row key after which the page starts.
        2 => after: Option<Bytes>,
        /// How many further losses the stripes would survive.
        3 => spare: u8,
        /// Slots, as bits, whose disks do not serve: their fragments don't count, and work for them waits.
        4 => parked: BTreeMap<PgId, u32>,
    }
}

impl RepairsQuery {
    fn is_parked(&self, stripe: &StripeRef, index: u8) -> bool {
        let slots = self.parked.get(&stripe.pg).copied().unwrap_or(0);
        slots.checked_shr(stripe.slot(index) as u32).is_some_and(|bits| bits & 1 == 1)
    }

    /// Returns the fragments of a stripe that are to be written, and can be.
    pub fn writable(&self, stripe: &StripeRef) -> impl Iterator<Item = u8> {
        let has_work = |index: &u8| stripe.is_missing(*index) || stripe.is_away(*index);
        stripe.indexes().filter(has_work).filter(|index| !self.is_parked(stripe, *index))
    }

    /// Returns how many further losses a stripe would survive; none if no fragment of it can be written now. A stripe
    /// that seems to have too few fragments counts as `u8::MAX`, so that it is tried last. `bad` has the bits of its
    /// damage record.
    pub fn spare_of(&self, stripe: &StripeRef, bad: u32) -> Option<u8> {
        self.writable(stripe).next()?;
        let is_gone = |index: &u8| {
            stripe.is_missing(*index)
                || bad.checked_shr((*index).into()).is_some_and(|bits| bits & 1 == 1)
                || !stripe.is_away(*index) && self.is_parked(stripe, *index)
        };
        Some(stripe.code.m.checked_sub(stripe.indexes().filter(is_gone).count() as u8).unwrap_or(u8::MAX))
    }
}

record! {
    /// Stripes to be repaired. There may be none although others follow: a page is bounded in the rows that it reads.
    pub struct RepairsPage {
        1 => stripes: Vec<(Owner, StripeRef)>,
        /// Where the next page starts; absent after the last one.
        2 => next: Option<Bytes>,
        /// The lowest `spare` among the stripes that were skipped because they have more.
        3 => next_spare: Option<u8>,
    }
}

impl RepairsPage {
    /// A page without stripes, after which none follows.
    pub const EMPTY: RepairsPage = RepairsPage { stripes: Vec::new(), next: None, next_spare: None };

    /// Adds a stripe if the query asks for it; returns whether it does.
    pub fn offer(&mut self, query: &RepairsQuery, owner: Owner, stripe: StripeRef, bad: u32) -> bool {
        let Some(spare) = query.spare_of(&stripe, bad) else { return false };
        if spare > query.spare {
            self.next_spare = Some(self.next_spare.map_or(spare, |least| least.min(spare)));
        } else if spare == query.spare {
            self.stripes.push((owner, stripe));
        }
        spare == query.spare
    }
}
