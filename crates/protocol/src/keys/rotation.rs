//! Records for rotating a bucket's key-encryption key (KEK): finding the envelopes under older versions, and rewrapping
//! their data keys (DEKs).

use crate::ids::{BucketId, GroupId};
use crate::keys::encryption::{Envelope, KekRing, KekScope, WRAPPED_KEY_BYTES};
use crate::{choice, numbered, record};
use bytes::Bytes;

/// Most envelopes in one page, and in one command.
pub const ENVELOPES_MAX: usize = 200;

choice! {
    /// The KEKs that a command applies to.
    pub enum KeyTarget {
        1 => All,
        /// Those of an account's buckets, deleted ones included.
        2 => Account(String),
        3 => Bucket(BucketId),
    }
}

impl KeyTarget {
    /// Returns whether it includes a KEK of this account.
    pub fn covers(&self, scope: KekScope, account: &str) -> bool {
        match self {
            KeyTarget::All => true,
            KeyTarget::Account(name) => name == account && scope != KekScope::Secrets,
            KeyTarget::Bucket(bucket) => scope == KekScope::Bucket(*bucket),
        }
    }
}

record! {
    /// A page of KEKs: that of the secrets, then those of buckets by id.
    pub struct RingsQuery {
        1 => target: KeyTarget,
        2 => after: Option<KekScope>,
        3 => limit: u32,
    }
}

record! {
    /// KEKs. There may be none although others follow: a page is bounded in the rows that it reads.
    pub struct RingsPage {
        1 => rings: Vec<KekRing>,
        /// The cursor for the next page; absent after the last page.
        2 => next: Option<KekScope>,
    }
}

numbered! {
    /// The kinds of a bucket's rows that a scan visits.
    pub enum RowKind {
        Upload = 1,
        Part = 2,
        Body = 3,
        /// The row of a current object.
        Object = 4,
        /// The row of a noncurrent version or of a delete marker.
        History = 5,
    }
}

record! {
    /// A row of a shard.
    pub struct RowPlace {
        1 => kind: RowKind,
        2 => row: Bytes,
    }
}

record! {
    /// A page of a bucket's envelopes under older versions of its KEK: those of uploads, then of parts, then of bodies.
    /// An envelope only ever passes from an upload to a body, so one scan sees every envelope that exists throughout.
    pub struct EnvelopesQuery {
        /// The bucket, which need not be open.
        1 => bucket: BucketId,
        2 => below: u32,
        3 => after: Option<RowPlace>,
    }
}

record! {
    /// Envelopes. There may be none although others follow: a page is bounded in the rows that it reads.
    pub struct EnvelopesPage {
        1 => rows: Vec<(RowPlace, Envelope)>,
        /// Bodies that were looked at.
        2 => bodies: u64,
        /// The cursor for the next page; absent after the last page.
        3 => next: Option<RowPlace>,
    }
}

record! {
    /// The DEK of an envelope under a later version of the KEK.
    pub struct Rewrapped {
        1 => place: RowPlace,
        /// Nothing happens unless the row has this envelope.
        2 => old: Envelope,
        3 => wrapped: [u8; WRAPPED_KEY_BYTES],
    }
}

record! {
    /// Replaces envelopes by compare-and-set, also those of locked versions. The outcome is how many it has replaced.
    pub struct Rewrap {
        1 => bucket: BucketId,
        /// The KEK version of all new envelopes; refused as `KekTooOld` below the bucket's minimum version.
        2 => version: u32,
        /// At most [`ENVELOPES_MAX`].
        3 => rows: Vec<Rewrapped>,
    }
}

record! {
    /// The cursor of a rotation job. A job without a cursor rotates all KEKs that are older than a year.
    pub struct RekeyCursor {
        1 => target: KeyTarget,
        /// Only KEKs whose newest version is at least so old, in milliseconds.
        2 => age_ms: u64,
        /// The last KEK that has been looked at.
        3 => after: Option<KekScope>,
        4 => turn: Option<RekeyTurn>,
        /// About how many objects it has to look at; absent until they are counted.
        5 => total: Option<u64>,
        6 => objects: u64,
        7 => envelopes: u64,
        /// Buckets that are done.
        8 => buckets: u64,
        /// Buckets that could not be rotated, and why the first one.
        9 => failed: u64,
        10 => failure: Option<String>,
    }
}

impl RekeyCursor {
    /// Returns the cursor of a rotation that has not begun.
    pub fn new(target: KeyTarget, age_ms: u64) -> Self {
        let (after, turn, total, failure) = (None, None, None, None);
        RekeyCursor { target, age_ms, after, turn, total, objects: 0, envelopes: 0, buckets: 0, failed: 0, failure }
    }
}

record! {
    /// The progress of one bucket's rotation.
    pub struct RekeyTurn {
        1 => bucket: BucketId,
        /// The new version.
        2 => version: u32,
        /// The shard being scanned; absent until the new version exists and is the minimum version in all shards.
        3 => shard: Option<GroupId>,
        4 => after: Option<RowPlace>,
        /// This is the second pass, which must find nothing.
        5 => verifies: bool,
    }
}

record! {
    /// A metadata node's view of the KMS provider that wraps new KEK versions.
    pub struct ProviderState {
        1 => name: String,
        /// Each version gets a key of its own.
        2 => has_own_keys: bool,
        /// Why it is not available.
        3 => error: Option<String>,
    }
}
