//! A gateway's cache of sealed frames.
//!
//! A stripe never changes, so nothing is ever invalidated. The cache grants nothing: every request still reads its row,
//! is authorised, and needs the object's key to open the frames. Only frames that have opened are admitted.
//!
//! Short reads, such as a Parquet footer, are admitted at once. Long ones are admitted at their second read, so that a
//! scan neither pays for copies nor displaces anything. The library's policy (CLOCK-Pro) resists scans of small objects.

use bytes::Bytes;
use plinth_protocol::FragmentId;
use plinth_protocol::frame::FRAME_BYTES;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use std::collections::HashSet;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// Longest read that is admitted at once. Any range of up to 64 KiB fits.
const ADMITTED_AT_ONCE_BYTES_MAX: usize = 2 * FRAME_BYTES;
/// What a frame counts beyond its bytes: its entry in the tables, and the allocator's padding.
const ENTRY_BYTES: usize = 4 << 10;
/// The parts of the cache that have a lock of their own. Not by the number of processors, so that simulations repeat.
const SHARDS_MAX: usize = 64;
/// Smallest such part.
const SHARD_BYTES_MIN: usize = 16 << 20;
/// The share of the cache for frames that have been read again. The rest holds new ones until they are.
const HOT_SHARE: f64 = 0.9;

/// A fragment, and the number of a frame in it.
type FrameKey = (FragmentId, u16);

/// The cache.
pub(crate) struct FrameCache {
    /// The hasher has no random key, so that simulations repeat. No client can choose a stripe's id.
    frames: Cache<FrameKey, Bytes, Weight, BuildHasherDefault<DefaultHasher>>,
    seen: Mutex<Seen>,
}

#[derive(Clone)]
struct Weight;

impl Weighter<FrameKey, Bytes> for Weight {
    fn weight(&self, _: &FrameKey, frame: &Bytes) -> u64 {
        (frame.len() + ENTRY_BYTES) as u64
    }
}

/// The frames that were read lately and not admitted, in two generations.
struct Seen {
    new: HashSet<FrameKey>,
    old: HashSet<FrameKey>,
    /// As many as the cache holds: a scan that repeats only after many more would not fit into it.
    generation_max: usize,
}

impl Seen {
    /// Notes a read. Returns whether it is the frame's second.
    fn note(&mut self, key: FrameKey) -> bool {
        if self.new.remove(&key) || self.old.remove(&key) {
            return true;
        }
        if self.new.len() >= self.generation_max {
            std::mem::swap(&mut self.new, &mut self.old);
            self.new.clear();
        }
        self.new.insert(key);
        false
    }
}

impl FrameCache {
    /// Makes a cache of so many bytes; none for 0. It takes its memory as it fills.
    pub(crate) fn new(bytes_max: usize) -> Option<FrameCache> {
        if bytes_max == 0 {
            return None;
        }
        let mut options = OptionsBuilder::new();
        options.weight_capacity(bytes_max as u64).hot_allocation(HOT_SHARE);
        let options = options.shards((bytes_max / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX)).build();
        let options = options.expect("the capacity is set");
        let frames = Cache::with_options(options, Weight, BuildHasherDefault::default(), DefaultLifecycle::default());
        let seen = Seen { new: HashSet::new(), old: HashSet::new(), generation_max: bytes_max / FRAME_BYTES };
        Some(FrameCache { frames, seen: Mutex::new(seen) })
    }

    /// Passes the cached frames at both ends of a range to `open`, with their numbers. Returns the range between them,
    /// which one read can fetch. A frame that does not open is dropped, and counts as missing.
    pub(crate) fn serve(
        &self,
        fragment: FragmentId,
        mut wanted: Range<usize>,
        mut open: impl FnMut(usize, &[u8]) -> bool,
    ) -> Range<usize> {
        let mut serves = |number: usize| {
            let key = (fragment, number as u16);
            let Some(frame) = self.frames.get(&key) else { return false };
            let has_opened = open(number, &frame);
            if !has_opened {
                self.frames.remove(&key);
            }
            has_opened
        };
        while !wanted.is_empty() && serves(wanted.start) {
            wanted.start += 1;
        }
        while wanted.len() > 1 && serves(wanted.end - 1) {
            wanted.end -= 1;
        }
        wanted
    }

    /// Admits frames that were fetched and have opened, if they are due. Each is copied, so that it pins no larger buffer.
    pub(crate) fn offer(&self, fragment: FragmentId, first: usize, frames: &[u8]) {
        let keyed = (first as u16..).map(|number| (fragment, number)).zip(frames.chunks(FRAME_BYTES));
        let is_short = frames.len() <= ADMITTED_AT_ONCE_BYTES_MAX;
        let due: Vec<_> = if is_short {
            keyed.collect()
        } else {
            let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
            keyed.filter(|(key, _)| seen.note(*key)).collect()
        };
        for (key, frame) in due {
            if !self.frames.contains_key(&key) {
                self.frames.insert(key, Bytes::copy_from_slice(frame));
            }
            if !is_short {
                // This is its second read. The policy must know, or a full cache would take it for part of a scan.
                self.frames.get(&key);
            }
        }
    }

    /// Returns the bytes that the cache holds.
    pub(crate) fn bytes(&self) -> u64 {
        self.frames.weight()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::StripeId;

    const CAPACITY: usize = 8 << 20;

    fn fragment(stripe: u128) -> FragmentId {
        FragmentId { stripe: StripeId(stripe), index: 0 }
    }

    /// Reads the first frames of a stripe as a reader does. Returns whether all were cached.
    fn read(cache: &FrameCache, stripe: u128, count: usize) -> bool {
        let missing = cache.serve(fragment(stripe), 0..count, |_, _| true);
        cache.offer(fragment(stripe), missing.start, &vec![0; missing.len() * FRAME_BYTES]);
        missing.is_empty()
    }

    #[test]
    fn scans_of_large_and_of_small_objects_displace_nothing_and_stay_within_the_bound() {
        let cache = FrameCache::new(CAPACITY).unwrap();
        let hot = || [read(&cache, 0, 16), read(&cache, 1, 1)];
        assert_eq!([hot(), hot(), hot()], [[false, false], [false, true], [true, true]]);
        for stripe in 100..2000 {
            assert!(!read(&cache, stripe, if stripe % 8 == 0 { 16 } else { 1 }));
            assert!(cache.bytes() <= CAPACITY as u64);
        }
        assert_eq!(hot(), [true, true]);
    }

    #[test]
    fn a_full_cache_takes_a_new_working_set_at_its_second_read() {
        let cache = FrameCache::new(CAPACITY).unwrap();
        let cached = |stripes: Range<u128>| stripes.filter(|stripe| read(&cache, *stripe, 4)).count();
        for stripes in [0..24, 100..124] {
            let passes = [(); 3].map(|()| cached(stripes.clone()));
            assert!(passes[..2] == [0, 0] && passes[2] >= 20, "{passes:?} of 24");
        }
    }

    #[test]
    fn a_frame_that_does_not_open_is_dropped_and_fetched_again() {
        let cache = FrameCache::new(CAPACITY).unwrap();
        assert!(!read(&cache, 0, 5) && !read(&cache, 0, 5));
        assert_eq!(cache.serve(fragment(0), 0..5, |number, _| number != 2), 2..3);
        assert_eq!(cache.serve(fragment(0), 0..5, |_, _| true), 2..3);
        assert!(!read(&cache, 0, 5) && read(&cache, 0, 5));
    }
}
