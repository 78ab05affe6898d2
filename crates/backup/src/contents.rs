//! What a backup consists of (decision 114).
//!
//! The rows of a group are read page by page while it goes on, so they are of no single moment. Replaying the entries that
//! were archived meanwhile makes them so, and each later entry moves them on.

use plinth_protocol::archive::{ArchivedEntry, Location, RowChange};
use plinth_protocol::encryption::KekScope;
use plinth_protocol::{ClusterId, Epoch, GroupId, HybridTime, StripeId, choice, record};

choice! {
    /// The name of a blob in a repository.
    #[derive(Copy, PartialOrd, Ord, Hash)]
    pub enum BlobId {
        /// [`Rows`] or [`Changes`], by a keyed hash of their bytes: what has not changed is stored once.
        1 => Content([u8; 32]),
        /// The payload of a stripe: its blocks in order, each followed by its seal if the stripe is sealed.
        2 => Stripe(StripeId),
    }
}

record! {
    /// A page of a group's rows, in the order of families and keys.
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
    }
}
