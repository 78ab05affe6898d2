//! Re-encryption of objects under new data keys (DEKs): the command that changes a row, and the cursor of the job that
//! sends it.

use crate::bucket::lifecycle::BucketScanCursor;
use crate::ids::{BucketId, HybridTime, RequestId, UploadId, VersionId};
use crate::object::{Checksum, Content};
use crate::{choice, record};

record! {
    /// Gives a row the same bytes under a new DEK, by compare-and-set. The outcome is how many rows have changed. The stripes
    /// that the row does not refer to afterwards, old or new, are deleted.
    pub struct Reseal {
        1 => bucket: BucketId,
        /// For a part: the key that its row is stored under.
        2 => key: String,
        3 => target: ResealTarget,
        /// The request that made the row.
        4 => request: RequestId,
        /// The DEK that the row's own envelope has named, if it had one.
        5 => old: Option<u64>,
        6 => size_bytes: u64,
        /// The new content, with its envelope. A multipart object keeps its body, and takes the envelope only if it has
        /// none.
        7 => content: Content,
        /// Takes the place of an object's checksum, which was sealed with the old DEK.
        8 => checksum: Option<Checksum>,
    }
}

choice! {
    /// The row to re-encrypt.
    pub enum ResealTarget {
        /// A version of an object, which may be `null`.
        1 => Object(VersionId),
        /// A part of an upload, open or finished.
        2 => Part((UploadId, u16)),
    }
}

record! {
    /// The cursor of a job that encrypts.
    #[derive(Default)]
    pub struct EncryptCursor {
        1 => bucket_scan: BucketScanCursor,
        /// Only keys that begin with this.
        2 => prefix: String,
        /// Objects that are already encrypted get new DEKs too.
        3 => is_for_all: bool,
        4 => place: EncryptPlace,
        /// Counts of re-encrypted objects, of SSE-C objects that could not be re-encrypted, and of failed objects and
        /// uploads.
        5 => sealed: u64,
        6 => of_customers: u64,
        7 => failed: u64,
    }
}

record! {
    /// The position of an encryption job within a bucket.
    #[derive(Default)]
    pub struct EncryptPlace {
        /// The open uploads are done.
        1 => is_at_versions: bool,
        /// The last upload or version that is done.
        2 => key: Option<String>,
        3 => upload: Option<UploadId>,
        4 => modified: Option<HybridTime>,
        /// How often the next upload has changed while it was tried.
        5 => tries: u32,
        /// The last page had work, so the next one can be short.
        6 => is_dense: bool,
    }
}
