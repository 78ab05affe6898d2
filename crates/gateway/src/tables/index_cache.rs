//! Keeps the parsed indexes of warehouses, so that a request costs the same however many tables there are.
//!
//! Each request still reads the index's row, and compares its ETag. It also opens the index's key, which a shred destroys.

use plinth_protocol::BucketId;
use plinth_protocol::meta::ObjectView;
use plinth_protocol::object::Etag;
use plinth_tables::Index;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Most memory of all kept indexes, in bytes. Beyond it all are forgotten.
const CACHE_BYTES_MAX: u64 = 128 << 20;

/// An index as it was read.
pub(crate) struct StoredIndex {
    pub index: Index,
    /// Its row, with the envelope of its key.
    pub view: ObjectView,
    /// The memory that it takes at most.
    pub bytes: u64,
}

/// The last index that was read of each warehouse, and the sum of their bytes.
#[derive(Default)]
pub(crate) struct IndexCache(Mutex<(HashMap<BucketId, Arc<StoredIndex>>, u64)>);

impl IndexCache {
    /// Returns a bucket's index, if the one with this ETag is kept.
    pub fn get(&self, bucket: BucketId, etag: &Etag) -> Option<Arc<StoredIndex>> {
        let cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache.0.get(&bucket).filter(|stored| stored.view.row.etag == *etag).cloned()
    }

    /// Forgets a bucket's index.
    pub fn forget(&self, bucket: BucketId) {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache.1 -= cache.0.remove(&bucket).map_or(0, |old| old.bytes);
    }

    /// Keeps a bucket's index.
    pub fn keep(&self, bucket: BucketId, stored: &Arc<StoredIndex>) {
        if stored.bytes > CACHE_BYTES_MAX {
            return;
        }
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (indexes, bytes) = &mut *cache;
        *bytes -= indexes.remove(&bucket).map_or(0, |old| old.bytes);
        if *bytes + stored.bytes > CACHE_BYTES_MAX {
            indexes.clear();
            *bytes = 0;
        }
        *bytes += stored.bytes;
        indexes.insert(bucket, stored.clone());
    }
}
