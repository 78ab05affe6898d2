//! The contents of a backup: the records for each Raft group's rows and archived changes, and the names of stripes and
//! KEK versions.
//!
//! A group's rows are read page by page while the group keeps changing, so the pages are not consistent with each
//! other. Replaying the log entries that were archived meanwhile makes them consistent, and each later entry advances
//! them in time.

use plinth_iam::secret::sha256;
use plinth_protocol::backup::archive::{ArchivedEntry, Location, RowChange};
use plinth_protocol::backup::joint::AgentRange;
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::cluster::ranges::ShardRange;
use plinth_protocol::keys::destruction::Veto;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::{Wire, WireError};
use plinth_protocol::{ClusterId, Epoch, GroupId, HybridTime, StripeId, choice, record};

choice! {
    /// The name of a blob in a repository.
    #[derive(Copy, PartialOrd, Ord, Hash)]
    pub enum BlobId {
        /// [`Rows`] or [`Changes`], by a keyed hash of their bytes: what has not changed is stored once.
        1 => Content([u8; 32]),
        /// The payload of a stripe: its blocks in order, each followed by its seal if the stripe is sealed.
        2 => Stripe(StripeName),
    }
}

impl BlobId {
    /// Returns the name of the stripe that a row refers to.
    pub fn of_stripe(stripe: &StripeRef) -> BlobId {
        BlobId::Stripe(StripeName::of(stripe))
    }
}

/// What a repository calls a stripe: the first half of SHA-256 over these bytes, big-endian.
///
/// | bytes | content |
/// | --- | --- |
/// | 16 | the stripe's id |
/// | 8 | the bytes of its payload |
/// | 24, if it is sealed | the name of its DEK, and the id of its write |
///
/// Ids of stripes can be foreseen, but that of a write is random. So no source can claim the name of a sealed stripe in advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StripeName(pub u128);

impl StripeName {
    /// Returns the name of a stripe. It stays when fragments move.
    pub fn of(stripe: &StripeRef) -> StripeName {
        let mut bytes = [&stripe.stripe.0.to_be_bytes()[..], &stripe.payload_bytes.to_be_bytes()].concat();
        if let Some(sealing) = stripe.sealing {
            bytes.extend(sealing.key.to_be_bytes().into_iter().chain(sealing.id.to_be_bytes()));
        }
        StripeName(u128::from_be_bytes(*sha256(&bytes).first_chunk().expect("SHA-256 has 32 bytes")))
    }
}

impl Wire for StripeName {
    const MAY_BE_EMPTY: bool = false;

    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(input: &[u8]) -> Result<Self, WireError> {
        u128::decode(input).map(StripeName)
    }
}

record! {
    /// A run of a group's rows, in the order of families and keys. Its bytes are those that the group's digest is over.
    pub struct Rows {
        1 => rows: Vec<RowChange>,
    }
}

record! {
    /// Archived entries of a group, in order and without a gap.
    pub struct Changes {
        1 => entries: Vec<ArchivedEntry>,
    }
}

record! {
    /// What a backup has of one group.
    pub struct GroupContents {
        1 => group: GroupId,
        /// Blobs of [`Rows`], in order.
        2 => rows: Vec<BlobId>,
        /// Blobs of [`Changes`], in order: all from before the first page of rows was read.
        3 => changes: Vec<BlobId>,
        /// The number of the entry that follows the last one of `changes`.
        4 => next_entry: u64,
        /// Once a shard of the cluster has split: the keys that count. A new shard begins with its parent's rows and changes.
        5 => range: Option<ShardRange>,
    }
}

record! {
    /// A version of a KEK. The repository keeps each apart from the blobs, so that it can be destroyed alone.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct KekName {
        1 => scope: KekScope,
        2 => number: u32,
    }
}

record! {
    /// What one backup can restore: the cluster at any time from `earliest` to `latest`.
    pub struct Contents {
        1 => cluster: ClusterId,
        2 => cluster_name: String,
        /// When the last page of rows had been read.
        3 => earliest: HybridTime,
        /// No group has an entry up to this time that the backup lacks.
        4 => latest: HybridTime,
        5 => groups: Vec<GroupContents>,
        6 => keks: Vec<KekName>,
        /// Stripes that rows refer to and that the cluster could not read.
        7 => unreadable: Vec<StripeId>,
        /// That of the cluster's map at about `latest`. A successor raises its own above it.
        8 -> epoch: Option<Epoch>,
        /// Where the cluster stood, and where copies and restores of the backup may go.
        9 => location: Option<Location>,
        /// At about `latest`. From feature level 19 on.
        10 -> controls: Option<Controls>,
        /// The shards that the backup has, beside the system group. Absent if it has all of them. The field is required,
        /// so that an older program refuses the backup and does not take it for the whole cluster.
        11 => shards: Option<ShardSpan>,
        /// If any agent had a range: all backup agents of the cluster at about `latest`, including the one that made it.
        12 -> agents: Vec<AgentRange>,
        /// Gives the dates of all times. An older program would restore another time than the one that is asked for.
        13 => calendar: Calendar,
    }
}

impl Contents {
    /// Returns the shards that the backup has.
    pub fn span(&self) -> &ShardSpan {
        ShardSpan::or_whole(&self.shards)
    }
}

record! {
    /// The controls of a cluster whose rows are not backed up.
    pub struct Controls {
        1 => has_roles: bool,
        2 => profile: Option<u8>,
        /// Each with the time that it has left, as in a command.
        3 => vetoes: Vec<Veto>,
    }
}
