//! Counts a shard's requests, and samples their keys.

use crate::mutex::lock;
use plinth_protocol::BucketId;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// One request in so many gives its key. A prime, so that a client's cycle of requests does not always give the same.
const SAMPLE_EVERY: u64 = 61;
/// Keys that are kept; a newer one replaces the oldest.
const SAMPLES_MAX: usize = 256;

/// The requests for keys that a shard's leader has had in this window.
#[derive(Default)]
pub(crate) struct Load {
    requests: AtomicU64,
    samples: Mutex<Vec<(BucketId, String)>>,
}

impl Load {
    pub(crate) fn note(&self, bucket: BucketId, key: &str) {
        let count = self.requests.fetch_add(1, Ordering::Relaxed);
        if count.is_multiple_of(SAMPLE_EVERY) {
            let mut samples = lock(&self.samples);
            match samples.get_mut((count / SAMPLE_EVERY) as usize % SAMPLES_MAX) {
                Some(oldest) => *oldest = (bucket, key.into()),
                None => samples.push((bucket, key.into())),
            }
        }
    }

    pub(super) fn take(&self) -> (u64, Vec<(BucketId, String)>) {
        (self.requests.swap(0, Ordering::Relaxed), std::mem::take(&mut lock(&self.samples)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_samples_are_bounded_and_the_newest() {
        let load = Load::default();
        (0..100_000).for_each(|key| load.note(BucketId(1), &format!("{key:06}")));
        let (requests, samples) = load.take();
        assert_eq!((requests, samples.len()), (100_000, SAMPLES_MAX));
        assert!(samples.iter().all(|(_, key)| key.as_str() > "080000"));
    }
}
