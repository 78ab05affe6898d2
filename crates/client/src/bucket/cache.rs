//! A short-lived cache of bucket rows and their configuration documents, so that not every request queries the system
//! group.

use crate::share::Tenant;
use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};
use plinth_protocol::BucketId;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::object::BucketRow;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Most buckets remembered; beyond them the memory starts anew.
const CACHE_ENTRIES_MAX: usize = 10_000;
/// How long a bucket is remembered. The shard refuses a bucket that is closed, so that an old entry
/// costs a wasted request, not a wrong answer. But a new bucket of the name is authorised as the old one until then.
const CACHE_FOR: Duration = Duration::from_secs(4);
/// Most encoded bytes of the documents that are remembered; beyond them the largest go, so that one tenant
/// cannot push out the small ones of all others.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;
/// What a document counts with beside its bytes.
const DOCUMENT_ENTRY_BYTES: usize = 128;

/// Is told for whom a document was fetched, and its bytes.
type DocumentMeter = Box<dyn Fn(&Tenant, u64) + Send + Sync>;
type Entries = HashMap<String, (Arc<BucketRow>, Instant)>;
type DocumentKey = (BucketId, DocumentKind);

/// A decoded document.
struct Known {
    /// The revision at which it was read.
    revision: u64,
    content: Arc<dyn Any + Send + Sync>,
    bytes: usize,
}

#[derive(Default)]
struct Documents {
    known: BTreeMap<DocumentKey, Known>,
    by_size: BTreeSet<(usize, DocumentKey)>,
    bytes: usize,
}

impl Documents {
    fn remove(&mut self, name: DocumentKey) {
        if let Some(known) = self.known.remove(&name) {
            self.by_size.remove(&(known.bytes, name));
            self.bytes -= known.bytes;
        }
    }
}

/// Buckets that were seen active, by name. What was absent is never remembered.
#[derive(Default)]
pub(crate) struct BucketCache {
    entries: ShardedLock<Entries>,
    documents: ShardedLock<Documents>,
    /// What snapshots and clones descend from. That never changes.
    sources: ShardedLock<HashMap<BucketId, Arc<str>>>,
    pub(crate) meter: OnceLock<DocumentMeter>,
    pub(crate) unknown: crate::bucket::unknown::UnknownBuckets,
}

impl BucketCache {
    fn read(&self) -> ShardedLockReadGuard<'_, Entries> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> ShardedLockWriteGuard<'_, Entries> {
        self.entries.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a bucket that was seen within the last seconds.
    pub(crate) fn get(&self, name: &str) -> Option<Arc<BucketRow>> {
        let entries = self.read();
        let (row, seen) = entries.get(name)?;
        (seen.elapsed() < CACHE_FOR).then(|| row.clone())
    }

    /// Returns whether the name had a bucket when it was last looked up, however long ago.
    pub(crate) fn has_seen(&self, name: &str) -> bool {
        self.read().contains_key(name)
    }

    /// Remembers an active bucket.
    pub(crate) fn put(&self, row: Arc<BucketRow>) {
        let mut entries = self.write();
        if entries.len() >= CACHE_ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(row.name.clone(), (row, Instant::now()));
    }

    /// Returns a document that is at least as new as the row.
    pub(crate) fn document<T: Send + Sync + 'static>(&self, row: &BucketRow, kind: DocumentKind) -> Option<Arc<T>> {
        let documents = self.documents.read().unwrap_or_else(PoisonError::into_inner);
        let Known { revision, content, .. } = documents.known.get(&(row.bucket, kind))?;
        content.clone().downcast().ok().filter(|_| *revision >= row.rules().revision)
    }

    /// Remembers a document of so many encoded bytes.
    pub(crate) fn put_document(
        &self,
        name: DocumentKey,
        revision: u64,
        content: Arc<dyn Any + Send + Sync>,
        bytes: usize,
    ) {
        let mut documents = self.documents.write().unwrap_or_else(PoisonError::into_inner);
        let bytes = bytes + DOCUMENT_ENTRY_BYTES;
        documents.remove(name);
        while documents.bytes + bytes > DOCUMENT_BYTES_MAX
            && let Some(&(_, largest)) = documents.by_size.last()
        {
            documents.remove(largest);
        }
        documents.bytes += bytes;
        documents.by_size.insert((bytes, name));
        documents.known.insert(name, Known { revision, content, bytes });
    }

    pub(crate) fn sources(&self, bucket: BucketId) -> Option<Arc<str>> {
        self.sources.read().unwrap_or_else(PoisonError::into_inner).get(&bucket).cloned()
    }

    pub(crate) fn put_sources(&self, bucket: BucketId, names: Arc<str>) {
        let mut sources = self.sources.write().unwrap_or_else(PoisonError::into_inner);
        if sources.len() >= CACHE_ENTRIES_MAX {
            sources.clear();
        }
        sources.insert(bucket, names);
    }

    /// Forgets a bucket.
    pub(crate) fn forget(&self, name: &str) {
        self.write().remove(name);
    }

    /// Forgets everything: a shard refused a bucket that was thought to be there.
    pub(crate) fn clear(&self) {
        self.write().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_documents_do_not_push_out_a_small_one() {
        let (cache, name) = (BucketCache::default(), |number| (BucketId(number), DocumentKind::Cors));
        cache.put_document(name(0), 1, Arc::new(()), 100);
        (1..40).chain(1..40).for_each(|number| cache.put_document(name(number), 1, Arc::new(()), 900 << 10));
        let documents = cache.documents.read().unwrap();
        assert!(documents.known.contains_key(&name(0)) && documents.known.contains_key(&name(39)));
        assert_eq!((documents.known.len(), documents.by_size.len()), (19, 19));
        assert_eq!(documents.bytes, documents.known.values().map(|known| known.bytes).sum::<usize>());
    }
}
